//! Marks: rare places in the code that say when they are reached, so that a test or a campaign can tell whether it got
//! there. `scenarios/MARKS.md` lists them all.

/// Makes an enum of marks from a table: what each shows, its name, and the text by which people and files call it.
/// What no run can bring about has `in tests` behind its text.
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
            /// All of them, in the order of the table.
            pub const ALL: &'static [$Mark] = &[$($Mark::$name),+];

            /// What it is called in results, scenarios and on command lines: its subject, a colon, what happened.
            pub const fn text(self) -> &'static str {
                match self {
                    $($Mark::$name => $text,)+
                }
            }

            /// What it is called in the code.
            pub const fn name(self) -> &'static str {
                match self {
                    $($Mark::$name => stringify!($name),)+
                }
            }

            /// What a run shows that reaches it, in a sentence.
            pub const fn shows(self) -> &'static str {
                match self {
                    $($Mark::$name => concat!($($shows),+).trim_ascii(),)+
                }
            }

            /// Whether only tests bring it about, and no run of the simulator.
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

        // Traces say it as results do.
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
    /// The marks that a member makes.
    pub enum Mark {
        /// A record that a crash tore was cut off.
        TornTailCut = "wal: a torn tail was cut",
        /// The end of a log rotted, and its member went into repair.
        RottenTailCut = "wal: a rotten tail was cut",
        /// A member in repair got everything back.
        RepairOver = "repair: over",
        /// Its log or its checkpoint was damaged, and the others have it all.
        BegunAnew = "repair: a member began anew",
        /// The log goes on in a new segment, whose name is durable.
        SegmentRotated = "wal: a segment was rotated",
        /// A member refused what found no room in its log, and got room.
        RoomCameBack = "wal: room ran out and came back",
        /// A member began to write its state down.
        CheckpointBegun = "checkpoint: begun",
        /// A checkpoint was written, named and marked.
        CheckpointDurable = "checkpoint: durable",
        /// A checkpoint found no room, and was tried again later.
        CheckpointWithoutRoom = "checkpoint: given up without room",
        /// A full disk had no room for one, and the room that is kept for such a case was given up.
        ReserveSpent = "checkpoint: the reserve was spent on it",
        /// What a follower was sent did not add up, and is asked for again.
        SnapshotChunkDamaged = "snapshot: a damaged chunk was refused" in tests,
        /// What a follower had fetched was no state, and is fetched again.
        SnapshotDamaged = "snapshot: a damaged one was refused" in tests,
        /// The log had caught up by itself meanwhile.
        SnapshotNotNeeded = "snapshot: fetched and not needed any more",
        /// It gave nothing for four election timeouts, while nothing but a chunk of it was waited for.
        SnapshotSenderGivenUp = "snapshot: its sender was given up",
        /// It went on with an attempt before, of the same state.
        SnapshotAttemptOutdated = "snapshot: an attempt was ended because its follower was ahead of it",
        /// A follower took a state in the place of its own; its log reached no further.
        SnapshotInstalled = "snapshot: installed",
        /// The log that a snapshot replaced reached further.
        SnapshotOverLongerLog = "snapshot: installed over a longer log",
        /// A write would have reached its member's quota; an alarm is proposed.
        QuotaReached = "quota: a write was refused",
        /// A leader compacted by itself, by time or by the number of revisions.
        AutoCompactionProposed = "compaction: proposed without being asked",
        /// It was answered when its records were gone.
        PhysicalCompactionWaited = "compaction: a physical one waited for its sweep",
        /// A client was told what a compaction had left behind.
        HashOfCompaction = "hash: that of a compaction was told",
        /// The leader compared what they have.
        MembersAgree = "hash: all members had the same",
        /// An alarm is raised.
        MembersDiffer = "hash: members had different ones" in tests,
        /// A leader knew a proposal that came again.
        ForwardedTwice = "forward: a duplicate was not appended twice",
        /// Who was asked leads no more; the proposal goes on.
        ForwardedProposalRefused = "forward: a refused proposal waits for another leader",
        /// A leader that hands on may have to take it yet.
        ForwardedDuringHandover = "forward: a proposal waits for the end of a handover",
        /// A follower's client is told so, or asks again.
        ForwardedReadRefused = "forward: a read was refused by a leader with too many",
        /// A busy follower gathered its clients' proposals.
        ForwardedTogether = "forward: proposals left together",
        /// It answers whoever does not know yet that it is none any more.
        RemovedMemberStays = "members: one that was removed stayed for who may need its vote",
        /// A leader's clock ended it after what a former leader's had left it.
        LeaseResumed = "lease: resumed from a checkpoint",
        /// A renewal waited, so that the next leader knows of it.
        LeaseCheckpointCleared = "lease: a checkpoint was cleared before a renewal",
        /// A leader with a stalled or full disk stepped back.
        LeaderWithoutDisk = "leader: handed on because its disk could not write",
        /// It cannot be read, or is of another cluster or member.
        MalformedFrame = "peer: a malformed frame was dropped" in tests,
        /// It says what no member may say.
        MalformedRaftMessage = "peer: a malformed raft message was dropped",
        /// It does not know the version that all others have.
        OlderMember = "peer: a member of an older version was not listened to" in tests,
        /// There are two histories under one name.
        OtherFounding = "peer: a member of another founding was not listened to" in tests,
        /// A disk came back as it was a while ago, and others went on without what it had.
        LostHistory = "peer: a leader that lacks what is committed was not listened to" in tests,
        /// The same, but a term came twice, so that Raft does not tell.
        OtherState = "peer: a leader had another state at the same place" in tests,
        /// It is empty, and its member was not.
        OtherDirectory = "peer: a member with another data directory was not listened to" in tests,
        /// A follower's log had no room, and its leader sends them again.
        EntriesWithoutRoom = "peer: entries were dropped without room for them",
        /// A member would have refused a caller by what it had applied, and knew better when it had caught up.
        RefusalWithdrawn = "auth: a member that lagged let a caller in after it had asked its leader",
        /// A member let a watcher in by what it had applied, and ended its stream when it had caught up.
        WatcherWithdrawn = "auth: a member that lagged took a watcher back",
        /// A leader proposed that simple tokens end.
        TokensIdle = "auth: tokens were not used for too long",
        /// A client did not take what its stream had.
        WatchWaitsForCredit = "watch: waits for credit",
        /// A snapshot brought a history that begins later than watchers stood.
        WatchedStoreJumped = "watch: the store jumped over a compaction",
        /// A watcher was behind a compaction and was told.
        WatchCompacted = "watch: canceled because its position is compacted",
        /// The others heard of it in a later slice.
        WatchersInSlices = "watch: an event has more watchers than a slice of work",
        /// A watcher that fell behind got everything.
        WatchCaughtUp = "watch: caught up from history",
    }
}
