//! The simulator's coverage marks: rare situations that no single member can detect.

detcd_core::marks! {
    /// A coverage mark that the simulator records. [`detcd_core::Mark`] has those that members record.
    pub enum Mark {
        /// A client assembled a range response from several streamed chunks.
        RangeInChunks = "range: told in several chunks",
        /// A lease expired under a different leader than the one that granted it.
        LeaseExpiredUnderNextLeader = "lease: expired after a change of leader",
        /// A linearizable read was confirmed by a leader that was elected after the read had arrived.
        ReadAcrossElection = "read: confirmed across an election",
        /// A client saw the value of a write whose outcome was indeterminate.
        UnknownWriteSeen = "client: a write of unknown outcome was seen later",
        /// A watcher was disconnected before a compaction, and resumed after it with the next event.
        WatchResumedAcrossCompaction = "watch: resumed across a compaction",
        /// A write or an fsync failed, and the member halted.
        HaltedOverDisk = "disk: a member halted over a failed operation",
        /// A member detected corruption, reported its file and offset, and halted without writing anything.
        DamagedDiskRefused = "disk: a member refused a damaged disk",
        /// A member with a wiped disk halted because its peers knew it with a different data directory.
        EmptiedDiskRefused = "disk: a member refused to go on with an emptied disk",
        /// A connected majority kept committing entries throughout a long partition.
        WentOnThroughPartition = "partition: a core went on throughout a long one",
        /// A worker queued behind others and then acquired the lock.
        LockAfterWaiting = "lock: owned after waiting for others",
        /// A worker's lease expired without its knowledge, usually during a pause, and its fenced write failed.
        FormerOwnerFencedOff = "lock: a former owner could not write",
        /// A worker reached the head of the queue, found that its lease had expired, and did not take the lock.
        WaiterLostLease = "lock: a waiter lost its lease in the queue",
        /// A `Lock` call waited behind other contenders and then acquired the lock.
        ServiceLockAfterWaiting = "lock service: owned after waiting",
        /// A `Campaign` call waited behind other candidates and then won the election.
        ElectedAfterWaiting = "election service: elected after waiting",
        /// A `Lock` or `Campaign` call without a lease succeeded, and the worker learned the new lease from its key.
        LockWithNewLease = "lock service: owned by a lease that was made for it",
        /// The leader of an election changed the value of its key with `Proclaim`.
        LeaderProclaimed = "election service: a leader proclaimed something",
        /// `Proclaim` failed because the former leader's key had been deleted without its knowledge.
        FormerLeaderFencedOff = "election service: a former leader could not proclaim",
        /// A `Leader` call returned the leader of an election, or reported that there is none.
        LeaderAskedFor = "election service: a leader was asked for",
        /// An `Observe` stream delivered a leader.
        ObserverTold = "election service: an observer was told of a leader",
        /// An `Observe` stream was still open at the end of the run, and was checked to know the current leader.
        ObserverAtTheEnd = "election service: an observer was there at the end",
        /// The lease of a waiting `Lock` or `Campaign` call expired, and the member returned an error to the client.
        ServiceWaiterLostLease = "lock service: a waiter lost its lease in the queue",
        /// A client abandoned its call, and the member deleted the key that it had created for it.
        CallerWentAway = "lock service: a caller went away and its key was taken back",
        /// A client abandoned a `Lock` or `Campaign` call, and repeated it with the same lease.
        LockCallRepeated = "lock service: a call was repeated with the same lease",
        /// A member with a wiped disk moved its data aside, and joined again under its ID.
        DirectoryReplaced = "members: a data directory was replaced",
        /// A member installed a snapshot, and had compressed values afterwards.
        CompressedSnapshotInstalled = "snapshot: installed with compressed values",
        /// A member that had been added started with an empty disk.
        MemberJoined = "members: one that was added was started",
        /// A removed member shut down permanently.
        MemberLeft = "members: one that was removed went for good",
        /// A member that had run the previous release restarted with the current one.
        Upgraded = "releases: a member was upgraded",
        /// A member that had run the current release restarted with the previous one.
        RolledBack = "releases: a member was rolled back",
        /// The same in a cluster whose members had all been upgraded, and held the cluster version.
        RolledBackWhileHeld = "releases: a held upgrade was rolled back",
        /// The same after the cluster version had risen.
        RolledBackTooLate = "releases: a finalized upgrade was rolled back",
        /// A member of the previous release was upgraded because it does not support the cluster version.
        TooOld = "releases: a member was too old for the cluster version",
        /// The cluster version rose above what the previous release supports.
        VersionCrossed = "releases: the cluster left the version of the previous release",
        /// A request of a non-root user succeeded while authentication was enabled.
        UserLetIn = "auth: a user was let in",
        /// A request was denied because the user's roles did not permit it.
        PermissionDenied = "auth: a user was denied a permission",
        /// A request was rejected because users or roles had changed since its caller was authenticated.
        CallerStale = "auth: a caller was refused as stale",
        /// The object store executed a request, and the archiver got an error.
        ArchiveReplyLost = "archive: a reply was lost",
        /// An archiver began a base because the log before its backlog is not archived.
        ArchiveGap = "archive: a base followed a gap",
        /// An archiver gave up a base that made no progress.
        ArchiveBaseAbandoned = "archive: a base was abandoned",
        /// An object was deleted because of its age.
        ArchiveObjectExpired = "archive: an object expired",
        /// The object store refused an upload, because it was full.
        ArchiveFull = "archive: the store was full",
        /// An object was deleted from such a store.
        ArchiveSpaceFreed = "archive: space was freed in a full store",
        /// The object store lost an object.
        ArchiveObjectLost = "archive: an object was lost",
        /// A member has read an object that the store has damaged.
        ArchiveDamageRead = "archive: a damaged object was read",
        /// An audit found that the chain from the newest base is broken.
        ArchiveBroken = "archive: a break was found",
        /// An audit found that the member's keys do not open the archive.
        ArchiveWrongKey = "archive: a member lacked a key",
        /// A member continued in a new branch after a clone had written to the archive.
        ArchiveBranched = "archive: a new branch began",
        /// A member reported a base that the operator had asked for.
        ArchiveDemandMet = "archive: a base was stored on demand",
        /// So many members lost synced data that quorum was lost. Liveness is not required then, so the run ended.
        EntitledToBeStuck = "run: entitled to be stuck",
    }
}
