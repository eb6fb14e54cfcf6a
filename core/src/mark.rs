//! Coverage marks: rarely executed code paths report when they are reached, so that a test or a simulation campaign can
//! verify that it exercised them. `docs/reference/coverage-marks.md` lists them all.

/// Defines an enum of coverage marks from a table. Each row has a description (the doc comment), a variant name, and
/// the text that identifies the mark in files and on the command line. A mark that the simulator cannot reach has `in
/// tests` after its text.
#[macro_export]
macro_rules! marks {
    (
        $(#[$about:meta])*
        pub enum $Mark:ident {
            $($(#[doc = $shows:literal])+ $name:ident = $text:literal $(in $tests:ident)?,)+
        }
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $Mark {
            $($(#[doc = $shows])+ $name,)+
        }

        impl $Mark {
            /// All marks, in table order.
            pub const ALL: &'static [$Mark] = &[$($Mark::$name),+];

            /// Returns the mark's name in results, scenarios and command lines, of the form `subject: event`.
            #[inline]
            pub const fn text(self) -> &'static str {
                match self {
                    $($Mark::$name => $text,)+
                }
            }

            /// Returns the name of the enum variant.
            pub const fn name(self) -> &'static str {
                match self {
                    $($Mark::$name => stringify!($name),)+
                }
            }

            /// Returns a one-sentence description of what reaching the mark demonstrates.
            pub const fn shows(self) -> &'static str {
                match self {
                    $($Mark::$name => concat!($($shows),+).trim_ascii(),)+
                }
            }

            /// Returns whether only tests, and no simulator run, can reach the mark.
            pub const fn is_only_in_tests(self) -> bool {
                match self {
                    $($Mark::$name => $crate::marks!(@is_in $($tests)?),)+
                }
            }
        }

        impl std::fmt::Display for $Mark {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.text())
            }
        }

        // Traces print a mark by the same text as results do.
        impl std::fmt::Debug for $Mark {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, "{:?}", self.text())
            }
        }
    };
    (@is_in) => { false };
    (@is_in tests) => { true };
}

marks! {
    /// The coverage marks that a member can reach.
    pub enum Mark {
        /// Recovery truncated a WAL record that a crash had torn.
        TornTailCut = "wal: a torn tail was cut",
        /// Recovery read the WAL a second time, to apply entries that did not fit into the in-memory log.
        LongWalReplayed = "wal: a long log was replayed from the disk",
        /// Recovery truncated a corrupt WAL tail, and the member entered repair.
        RottenTailCut = "wal: a rotten tail was cut",
        /// A member in repair received all the entries that it may have lost.
        RepairOver = "repair: over",
        /// A member's WAL or checkpoint was corrupt, and it started to rebuild from its peers.
        BegunAnew = "repair: a member began anew",
        /// The WAL switched to a new segment whose directory entry is durable.
        SegmentRotated = "wal: a segment was rotated",
        /// A member rejected writes because its disk was full, and later regained space.
        RoomCameBack = "wal: room ran out and came back",
        /// A member started to write a checkpoint.
        CheckpointBegun = "checkpoint: begun",
        /// A checkpoint was written, renamed and recorded in the WAL.
        CheckpointDurable = "checkpoint: durable",
        /// A checkpoint ran out of disk space and was postponed.
        CheckpointWithoutRoom = "checkpoint: given up without room",
        /// The disk was too full for a checkpoint, so the reserved space was released for it.
        ReserveSpent = "checkpoint: the reserve was spent on it",
        /// A follower received a corrupt snapshot chunk and requests it again.
        SnapshotChunkDamaged = "snapshot: a damaged chunk was refused" in tests,
        /// A follower fetched a snapshot that was not a valid state, and fetches it again.
        SnapshotDamaged = "snapshot: a damaged one was refused" in tests,
        /// A follower's log caught up while it was fetching a snapshot.
        SnapshotNotNeeded = "snapshot: fetched and not needed any more",
        /// A follower abandoned a snapshot transfer after waiting four election timeouts for a chunk.
        SnapshotSenderGivenUp = "snapshot: its sender was given up",
        /// A snapshot transfer was restarted, because the follower was continuing an earlier transfer of the same
        /// snapshot.
        SnapshotAttemptOutdated = "snapshot: an attempt was ended because its follower was ahead of it",
        /// A follower installed a snapshot, and its log did not extend beyond it.
        SnapshotInstalled = "snapshot: installed",
        /// A follower installed a snapshot over a log that extended beyond it.
        SnapshotOverLongerLog = "snapshot: installed over a longer log",
        /// A snapshot did not fit into memory beside the follower's store, and was only written to disk.
        SnapshotSpilled = "snapshot: written to disk only",
        /// A follower dropped its store, to load a snapshot from disk.
        StoreUnloaded = "snapshot: the old store was dropped for it",
        /// A learner gave up a snapshot that did not fit into its memory.
        SnapshotTooLarge = "snapshot: too large for a learner",
        /// A cold value was compressed without a base.
        CompressedAlone = "compression: a value alone",
        /// A cold value was compressed against a similar value of another key.
        CompressedByTemplate = "compression: a value against a template",
        /// A cold value was compressed against an earlier version of its key.
        CompressedAsDelta = "compression: a value as a delta",
        /// Committed entries waited because compression had fallen behind.
        ApplyWaitsForCompression = "compression: apply waits for it",
        /// A follower dropped an append because too many entries were not written or not applied yet.
        AppendBehindApply = "apply: a follower with a backlog drops an append",
        /// A write would have reached the member's quota, and the NOSPACE alarm was proposed.
        QuotaReached = "quota: a write was refused",
        /// A member came close to its memory limit, and proposed an alarm.
        MemoryAlarmProposed = "memory: an alarm was proposed",
        /// A learner asked the leader to stop replicating to it, instead of raising the alarm.
        LearnerShortOfMemory = "memory: a learner reported a shortage",
        /// The store had shrunk enough for such a learner, and the leader announced a snapshot to it.
        ShortLearnerOfferedSnapshot = "memory: a short learner was offered a snapshot",
        /// The leader proposed an automatic compaction, in periodic or revision mode.
        AutoCompactionProposed = "compaction: proposed without being asked",
        /// A physical compaction was answered only after its records had been removed.
        PhysicalCompactionWaited = "compaction: a physical one waited for its sweep",
        /// A client received the key-value hash as of a compaction.
        HashOfCompaction = "hash: that of a compaction was told",
        /// The leader compared the members' key-value hashes, and all matched.
        MembersAgree = "hash: all members had the same",
        /// The members' key-value hashes differed, and the CORRUPT alarm is raised.
        MembersDiffer = "hash: members had different ones" in tests,
        /// The leader recognized a forwarded proposal as a duplicate.
        ForwardedTwice = "forward: a duplicate was not appended twice",
        /// A proposal was forwarded to a former leader, and waits for the next one.
        ForwardedProposalRefused = "forward: a refused proposal waits for another leader",
        /// The leader held a forwarded proposal during a leadership transfer, in case the transfer fails.
        ForwardedDuringHandover = "forward: a proposal waits for the end of a handover",
        /// An overloaded leader rejected a forwarded read; the follower returns an error or retries.
        ForwardedReadRefused = "forward: a read was refused by a leader with too many",
        /// A busy follower forwarded several proposals in one batch.
        ForwardedTogether = "forward: proposals left together",
        /// A member began to fsync its commit index, in order to apply a change of the voters.
        ChangeWaitsForFsync = "members: a change waits for the fsync of its commit",
        /// A removed member kept responding to peers that did not know of its removal yet.
        RemovedMemberStays = "members: one that was removed stayed for who may need its vote",
        /// A lease's deadline passed while its revocation was in flight, so the leader did not propose an expiry.
        ExpiryDuringRevocation = "lease: the deadline passed during a revocation",
        /// A leader stepped down because a quorum of voters had no disk space for its entries.
        LeaderBlockedByFullDisks = "disk: a leader stepped down for a quorum of full disks",
        /// A candidate ignored the vote of an added member that had no data yet, because it may have been wiped.
        EmptyVoteIgnored = "election: the vote of an empty member was not counted",
        /// A vote or an acknowledgement was ignored, because its sender's data directory is not bound.
        UnboundResponse = "voters: the response of an unbound directory was not counted",
        /// A Raft message was dropped, because it was meant for another data directory of this member.
        MessageForOtherDirectory = "voters: a message for another directory was dropped",
        /// The leader proposed to bind a member to its data directory.
        DirectoryBound = "voters: a directory was bound",
        /// The leader proposed to unbind a lost data directory, so that a new one can replace it.
        LostDirectoryUnbound = "voters: a lost directory was unbound",
        /// The leader proposed to unbind an initial member that was absent when the others were bound.
        AbsentFounderUnbound = "voters: an absent initial member was unbound",
        /// An entry deleted or compared so many keys that it was applied over several steps.
        EntryInSlices = "apply: an entry was applied in slices",
        /// A snapshot arrived while an entry was being applied in slices.
        SlicedEntryAbandoned = "apply: a snapshot replaced a partly applied entry" in tests,
        /// The leader served a keepalive without waiting for costly entries that cannot affect it.
        RenewalBeforeApply = "lease: a renewal did not wait for costly entries",
        /// A new leader expired a lease based on the remaining TTL that a former leader had checkpointed.
        LeaseResumed = "lease: resumed from a checkpoint",
        /// A lease renewal waited until its TTL checkpoint was cleared, so that the next leader honors the renewal.
        LeaseCheckpointCleared = "lease: a checkpoint was cleared before a renewal",
        /// A leader with a stalled or full disk transferred leadership.
        LeaderWithoutDisk = "leader: handed on because its disk could not write",
        /// A member changed its key while it was still rewriting its files for the previous change.
        KeyChangedAgain = "encryption: the key changed during a rewrite",
        /// All of a member's files match its active key.
        RewriteComplete = "encryption: all files match the active key",
        /// A peer frame could not be decoded, or named the wrong cluster or member.
        MalformedFrame = "peer: a malformed frame was dropped" in tests,
        /// A peer sent a Raft message that no correct member would send.
        MalformedRaftMessage = "peer: a malformed raft message was dropped",
        /// A peer was rejected because it does not support the cluster version.
        OlderMember = "peer: a member of an older version was not listened to" in tests,
        /// A peer from another incarnation of the cluster was rejected (split brain).
        OtherFounding = "peer: a member of another founding was not listened to" in tests,
        /// A leader that lacks a committed entry was rejected; it was elected after a disk rollback.
        LostHistory = "peer: a leader that lacks what is committed was not listened to" in tests,
        /// A peer's committed history conflicted with this member's.
        HistoriesConflict = "peer: two committed histories conflicted" in tests,
        /// After a disk rollback a term was reused, so that only the state digest revealed the diverged history.
        OtherState = "peer: a leader had another state at the same place" in tests,
        /// A peer was rejected because its data directory was wiped and no longer matches the one on record.
        OtherDirectory = "peer: a member with another data directory was not listened to" in tests,
        /// A follower dropped entries because its disk was full; the leader sends them again.
        EntriesWithoutRoom = "peer: entries were dropped without room for them",
        /// A lagging member would have denied a request, but allowed it after catching up with the leader.
        RefusalWithdrawn = "auth: a member that lagged let a caller in after it had asked its leader",
        /// A lagging member accepted a watcher's expired token, and closed its stream after catching up.
        WatcherWithdrawn = "auth: a member that lagged took a watcher back",
        /// A watcher was canceled, because its user had lost the permission.
        WatcherRevoked = "auth: a watcher lost its permission",
        /// A watch stream was closed, because authentication had been enabled or its user's password had changed.
        WatcherLoggedOut = "auth: a watcher lost its login",
        /// There were more watchers to check after an auth change than fit into a slice of work.
        ReauthorizedInSlices = "auth: watchers were checked in slices",
        /// The leader proposed to expire idle simple tokens.
        TokensIdle = "auth: tokens were not used for too long",
        /// A watch stream ran out of credit because its client read too slowly.
        WatchWaitsForCredit = "watch: waits for credit",
        /// A snapshot moved the compacted revision past the position of existing watchers.
        WatchedStoreJumped = "watch: the store jumped over a compaction",
        /// A watcher was canceled because its next revision had been compacted.
        WatchCompacted = "watch: canceled because its position is compacted",
        /// A compaction was applied while events were still being delivered, so the history was kept for them.
        WatchHistoryRetained = "watch: compacted history was retained",
        /// An event had so many watchers that some were notified in a later slice of work.
        WatchersInSlices = "watch: an event has more watchers than a slice of work",
        /// A revision had so many events that a response was collected over several slices of work.
        RevisionInSlices = "watch: a revision has more events than a slice of work",
        /// A lagging watcher of a few keys read their versions, and skipped the rest of the history.
        WatchCaughtUpByKey = "watch: caught up from the versions of its keys",
        /// A lagging watcher caught up from the stored history.
        WatchCaughtUp = "watch: caught up from history",
        /// A follower suspected its leader, because their link had been down for a heartbeat interval.
        LeaderLinkLost = "failover: the link to the leader was lost",
        /// A follower suspected its leader, because that had resigned.
        LeaderResigned = "failover: the leader resigned",
        /// A member began to refuse requests, because it could not serve while a quorum could.
        Stranded = "failover: a member was stranded",
        /// A leader started a transfer to a voter with a higher priority.
        PriorityTransfer = "failover: a transfer to a higher priority",
        /// Values were compressed again, because their base had been compacted.
        Rebased = "erasure: values got other bases",
        /// An erasure began the checkpoint stage, which replaces the WAL.
        ErasureRewrites = "erasure: the WAL was retired",
        /// A member's files no longer have any value that was compacted when the erasure began.
        Erased = "erasure: complete",
        /// A `Defragment` call failed, because its erasure lacked a leader, disk space or a damaged value.
        ErasureBlocked = "erasure: blocked",
        /// Values moved from memory into a new value file.
        ValueFileWritten = "values: a file was written",
        /// A member wrote a value file while it loaded a checkpoint or a snapshot, or replayed its WAL.
        ValueFileWrittenWhileLoading = "values: a file was written while loading",
        /// A follower wrote the large values of a snapshot only into value files, and not into its checkpoint.
        SnapshotIntoValueFiles = "values: a snapshot went straight into files",
        /// The values that were still in use in one or more value files moved into a new one.
        ValueFilesCollected = "values: files were collected",
        /// A value file did not fit on the disk.
        ValueFileDenied = "values: a file did not fit",
        /// Apply paused, because values were written faster than they moved to disk.
        ApplyWaitsForValueFile = "values: apply waits for a file",
        /// An entry needed values that were on disk.
        ValuesPrefetched = "values: fetched for an entry",
        /// A leader moved entries that the recipient of a snapshot needs from memory into a file.
        LogSpilled = "values: the log for a snapshot was written",
        /// It read such entries, to send them.
        SpilledLogRead = "values: the log for a snapshot was read",
        /// It dropped such entries, because its disk was full or a read had failed.
        SpilledLogDropped = "values: the log for a snapshot was dropped",
        /// A value was found to be damaged.
        ValueDamaged = "values: damage was found",
        /// A damaged value was replaced by a peer's.
        ValueRepaired = "values: repaired from a peer",
        /// A sole member refused a write that needs a damaged value.
        WriteNeedsDamagedValue = "values: a write was refused",
        /// An entry needed a damaged value that the peers had compacted, so the member began to rebuild from them.
        ValueLost = "values: the peers had compacted a damaged value",
    }
}
