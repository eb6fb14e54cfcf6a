//! Every place where a checker accepts less than the contract promises, and how often a run has needed each.
//!
//! `detcd-sim contract` prints this list with the counts.

/// Declares [`Excuse`]. Each entry has a description, an [`ExcuseKind`], a variant, and the text `CHECKER: LABEL`.
/// The retired variants stay for the programs that name them.
macro_rules! excuses {
    (
        $($(#[doc = $what:literal])+ $kind:ident $name:ident = $text:literal,)+
        @retired $($retired:ident = $former:literal,)+
    ) => {
        detcd_core::marks! {
            /// A reason for which a checker does not apply a rule in full.
            pub enum Excuse {
                $($(#[doc = $what])+ $name = $text,)+
                $(#[doc = " No checker uses this any more."] $retired = $former,)+
            }
        }

        impl Excuse {
            /// Returns the way in which the checker accepts less.
            pub const fn kind(self) -> ExcuseKind {
                match self {
                    $(Excuse::$name => ExcuseKind::$kind,)+
                    $(Excuse::$retired)|+ => ExcuseKind::Retired,
                }
            }
        }
    };
}

excuses! {
    /// "no space left on device" is accepted for a write while a member reports a full disk, and for an election
    /// timeout afterwards while a leader may still believe that. For a deletion, a compaction, a revocation or a
    /// deleting transaction of up to 256 bytes, the leader must also have little WAL space or unwritten entries.
    Excuses DiskFull = "alarms: full disk",
    /// A member may raise NOSPACE if its store, with the most leases and the costliest request so far, reaches its
    /// quota, or if a member was low on memory before cluster version 5.
    Excuses NoSpace = "alarms: quota",
    /// Once any member has been low on memory, "a member is low on memory" is accepted in a step that applies three
    /// entries or more, because these may raise and clear the alarm.
    Excuses NoMemory = "alarms: low memory",

    /// A leader has proposed an auto-compaction if it reports so.
    Trusts ReportedAutoCompactions = "compactions: reported proposals",

    /// Only a sample of the hashes and stores is compared with the history, and none once that exceeds 32 MiB.
    Skips ContentsSampled = "contents: sampling",

    /// Nothing has to converge if the members that neither halted nor are in repair are no quorum, of the newest
    /// configuration or of any that they have applied. A member without an incarnation ID gets no vote from one that
    /// binds directories.
    Excuses QuorumLost = "convergence: quorum lost",
    /// A member need not publish a directory ID if it has no ID file, and its own disk has refused an allocation.
    Skips DirectoryIdOnFullDisk = "convergence: full disk",
    /// A member may keep a file with a flipped bit if it has repaired that value, and has restarted since the repair.
    /// It does not store which files were damaged.
    Excuses RepairedBeforeRestart = "convergence: repaired before a restart",
    /// An initial member that starts late does not count towards a quorum until it is bound or has published itself.
    Excuses LateStarter = "convergence: late starter",
    /// Nothing has to be archived while no member has a cluster incarnation ID. The cluster may lack one only at
    /// cluster version 1, or below version 6 while a member is absent.
    Excuses ArchiveWithoutIncarnationId = "convergence: no incarnation ID",

    /// A copy of an entry still counts if it was in the WAL when that disk was corrupted or wiped.
    Excuses DamagedCopyCounts = "durability: damaged copy",

    /// Before version 6, an added member that is wiped before all peers know its data directory may vote again.
    Excuses UndetectedWipe = "elections: undetected wipe",

    /// A write may fail with "too many requests" if a leader's entries in flight could reach a limit while it was
    /// pending, each counted at the request size limit. One that compares several ranges or values, or keeps a value in
    /// a run with a quota, may do so at any time.
    Excuses LeaderBusy = "errors: busy leader",

    /// Lateness is not judged for a second after a leader had over 200 leases or postponed a proposal, while a new
    /// leader loads its leases in slices, or on a removed leader.
    Skips LeaseLateness = "leases: rate limit",
    /// The time of a renewal, the proposals of a leader and the checkpoints of a lease are those that members report.
    Trusts ReportedLeases = "leases: reported leases",

    /// An observer may miss a short-lived leader, and values after a compaction has cancelled its own watcher.
    Excuses ObserverMisses = "locks: missed leader",

    /// A corrupt member may refuse to start if its watermark is corrupt, or it was disturbed just before.
    Excuses RefusalInsteadOfRepair = "no-halt: refusal instead of repair",
    /// A member with a wiped disk may halt until it has applied the entry that binds its new directory.
    Excuses HaltAfterWipe = "no-halt: wiped disk",

    /// A token's use does not count until its member has been undisturbed for long enough to report it.
    Excuses TokenUseDuringFault = "permissions: token use during a fault",
    /// On a member of the previous release, a watcher may outlast its permission.
    Excuses WatcherOfPreviousRelease = "permissions: previous release",
    /// A token may expire just after a use, before the report of that use is due.
    Excuses TokenUseUnreported = "permissions: unreported token use",
    /// A request may be authorized by any state that its member had in the step that answers it. A keepalive,
    /// TimeToLive, a compaction, Defragment, HashKV, MoveLeader, Downgrade and a membership change may be by any state
    /// while they are pending.
    Excuses AuthorizedByAnyState = "permissions: any state",

    /// Progress is required only under load, and under either partitions and crashes, or full disks. A very lossy
    /// `[[links]]` entry counts as a cut.
    Skips ProgressNotRequired = "progress: not required",
    /// Nothing has to commit if too many WALs lack the space for a deletion, or for a put that several members have.
    Excuses NoWalSpace = "progress: no WAL space",
    /// A snapshot that the quorum needs may wait for bandwidth.
    Excuses SnapshotWaitsForBandwidth = "progress: bandwidth",

    /// The strict check may refuse a change if a voter lagged, a learner had reported a shortage of memory, or a clock
    /// may have jumped, while it was pending.
    Excuses StrictCheckRefuses = "reconfiguration: strict check",

    /// `--force-new-cluster` may refuse a disk that was ever corrupted, and a member that has no data yet, is too old,
    /// or may have been removed. It is not tried on a disk with a damaged value.
    Skips NotForced = "recovery: not forced",

    /// A request that is pending during a change of leader or configuration is checked only against its deadline.
    Skips RequestDuringTransition = "requests: transition",
    /// Any write that times out may fail with DeadlineExceeded.
    Excuses WriteMayBeUnsent = "requests: unsent write",
    /// After a fault in a value file, a put with `prev_kv` may time out early. It has been applied then.
    Excuses PreviousValueUnreadable = "requests: unreadable previous value",
    /// The rules for a pending request follow the readiness and the authorization that its member reports.
    Trusts ReportedReadiness = "requests: reported state",

    /// A watch stream may time out in a step after which one of its watchers is denied, even if its member did not lag.
    /// With 64 watchers, or several auth changes in the step, no denial is required.
    Excuses StreamEnds = "responses: stream ends",

    /// Responses older than the retained states are not compared with the model.
    Skips StateForgotten = "serializability: forgotten state",

    /// Files and due checkpoints are checked only while the disk is idle and has space, and no snapshot is arriving.
    /// A step that only adds a call to a batch leaves them to the next.
    Skips StorageNotAtRest = "storage: not at rest",
    /// From 89 % of its memory limit, or 87 % if its use has grown, a leader may end a transfer during which it has
    /// swept over 1 % of the limit, and drop a log that exceeds its budget by as much.
    Excuses TransferNearAlarm = "storage: transfer near the alarm",
    /// A leader may end a transfer when it has read a value from a file that a fault has affected. It may drop the log
    /// for the transfer only if that file holds a part of the log.
    Excuses TransferOfDamagedValue = "storage: transfer of a damaged value",
    /// A leader whose disk is full may drop the log that it has written to disk for a snapshot's recipient.
    Excuses LogOnFullDisk = "storage: log for a snapshot on a full disk",
    /// A member reports where its in-memory log begins, when a checkpoint starts, and when snapshot transfers start and
    /// end.
    Trusts ReportedLogBase = "storage: reported log",
    /// A member reports the compressed size of its store, and how much of it waits for compression.
    Trusts ReportedCompression = "storage: reported compression",

    /// A member that has seen a simple token may use both election timeouts of its shutdown to report it.
    Skips ShutdownWithToken = "timers: token report",
    /// A stopping leader need not transfer its leadership while any voter lacks a part of its log, or in the last
    /// two heartbeat intervals of its election timeout, when Raft has given up its first attempt.
    Skips NoSuccessor = "timers: no successor",

    /// The number of scanned keys, and the slices of a deletion, are those that members report. Other work is not
    /// counted.
    Trusts ReportedWork = "work: reported work",

    /// An alarm may change and change back within a step of several entries, if requests for both are open or unknown.
    Skips AlarmChangedBack = "alarms: changed back",
    /// A leader need not append a write during a possible leadership transfer, or once its removal was requested.
    Skips AppendDuringTransfer = "requests: transfer",
    /// A sole voter need not append a write while it reads from a value file.
    Skips AppendAfterValueRead = "requests: value read",
    /// A write may succeed beyond the quota during a sweep, or if the store has shrunk while it was pending.
    Skips QuotaWhileShrinking = "responses: shrinking store",
    /// A member of the previous release does not show the reads that it executes, so only `serializability` judges
    /// their errors about revisions.
    Skips ReadOfPreviousRelease = "errors: previous release",
    /// After an object is lost or a clone has written, a running member may report a revision that cannot be restored,
    /// until it has begun three audits.
    Excuses ArchiveNotAudited = "archive: not audited yet",
    /// In a history that a clone has written to, only shared revisions and new reports are restored.
    Skips ArchiveOfClone = "archive: clone",
    /// A full store need not shrink while a wall clock is behind, or if the base that would stay was read and may be
    /// damaged or have another key.
    Excuses ArchiveCannotExpire = "archive: no proof of expiry",
    /// A read-through is not judged if the member reports at the same time that the archive cannot be restored.
    Skips ArchiveUnhealthy = "archive: reported as unhealthy",
    /// Latencies are not judged at a member that is not ready or has no leader, behind 1,024 pending requests or one of
    /// over 16 KiB, or once a message was lost or a member has stopped.
    Skips LatencyNotJudged = "latency: overload or loss",

    /// A request may time out after a fault of the process, clock or disk of its member, the leader, or too many
    /// voters.
    Excuses FaultOnPath = "answers: fault",
    /// A request may time out after the leader was cut off from its member, or from too many voters.
    Excuses PartitionOnPath = "answers: partition",
    /// A request may time out after any peer message was lost at random, or waited for bandwidth for over an
    /// eightieth of the election timeout.
    Excuses LossOnPath = "answers: loss",
    /// A request may time out after its member, the leader, or too many voters were down, removed or not ready.
    Excuses RestartOnPath = "answers: restart",
    /// A request may time out after an election, or a request that may start a leadership transfer.
    Excuses ElectionOnPath = "answers: election",
    /// A request may time out while a member is catching up: by a snapshot, by old entries, or by applying in slices.
    Excuses BacklogOnPath = "answers: backlog",
    /// A write may time out if its member installs a snapshot, which may contain the entry but not its result.
    Excuses WriteInSnapshot = "answers: snapshot",
    /// A write may time out if a leader's refusal to its member was lost. The leader does not repeat it.
    Excuses RefusalLost = "answers: lost refusal",
    /// A request may time out if its deadline is shorter than the run's worst latencies and one retry.
    Excuses ShortDeadline = "answers: short deadline",

    /// A pre-vote of an older term need not be refused if its sender's log is from before the first election. Such a
    /// frame has no incarnation ID.
    Skips PreVoteWithoutIncarnation = "raft-messages: no incarnation",
    /// A stopping leader need not transfer its leadership again if its successor has handed it back.
    Skips LeadershipHandedBack = "timers: handed back",
    /// A change of users, roles or auth waits for cluster version 4, so `answers` does not judge it before then.
    Skips AwaitsVersion = "answers: cluster version",
    /// A member may upload entries again if a segment that begins at or before them was lost, and was not replaced
    /// before the member started. It continues from the last segment before the hole.
    Excuses UploadAfterHole = "archive: upload after a hole",
    /// A member need not close a gap if all bases before it were lost, because no restore could use those entries.
    Excuses GapWithoutBase = "archive: gap without a base",
    /// A member of the previous release may exceed its memory limit while it installs a snapshot.
    Excuses StoresOfPreviousRelease = "alarms: previous release",
    /// After a rewrite, a file may have data behind a hole, if the running member has written that under the same key.
    Excuses OwnWritesBehindHole = "encryption: writes behind a hole",
    /// A restore to a time inside the archive may be refused if the timestamps around it are out of order, or if the
    /// next entry lacks a leader's timestamp.
    Skips TimeRefused = "archive: refused time",

    @retired
    TimeoutAtDeadline = "requests: timeout",
    AcknowledgedThenOverwritten = "acknowledgements: overwritten since",
    AcknowledgedTermUnknown = "acknowledgements: unknown term",
    DurableWhileInstalling = "acknowledgements: during an installation",
    SnapshotRecord = "acknowledgements: snapshot record",
    AlarmChangeUnknown = "alarms: unknown change",
    LostCopyCommits = "commit-rule: lost copy",
    ReportedCommits = "commit-rule: reported commits",
    CompactionClockError = "compactions: clock error",
    ReportedConvergence = "convergence: reported state",
    ReportedDurableIndexes = "durability: reported indexes",
    WipedMembersTerm = "elections: term after a wipe",
    ReportedRoles = "elections: reported roles",
    LearnerChanged = "errors: role changed",
    ReportedPhase = "errors: reported phase",
    RevocationUnknown = "leases: unknown revocation",
    LeaseClockError = "leases: clock error",
    LeaseIdReused = "leases: reused ID",
    OwnerMayHaveExpired = "locks: expired owner",
    ReportedLeaseEnds = "locks: reported ends of leases",
    LogLostToDamage = "log-matching: log lost to damage",
    InstallInterrupted = "log-matching: interrupted installation",
    LeadersTermUnknown = "log-matching: unknown term",
    ReportedEntries = "log-matching: reported entries",
    ReportedConfigurations = "members: reported configurations",
    HaltAfterIoError = "no-halt: I/O error",
    TokenUseBeforeCrash = "permissions: token use before a crash",
    ErrorNeedsNoPermission = "permissions: harmless error",
    ReportedAuthChanges = "permissions: reported changes",
    ReportedCommitIndexes = "progress: reported commits",
    ReportedLeadership = "read-quorum: reported leadership",
    BackupOfOwnStore = "recovery: own store",
    ReportedDigests = "replicas-agree: reported digests",
    RequestWithoutDeadline = "requests: no deadline",
    LastStep = "responses: last step",
    RevisionAcrossRestart = "revisions: restart",
    UnknownOutcome = "serializability: unknown outcome",
    TooLargeOrNotCapable = "serializability: too large or not capable",
    CompactionOnlyRequested = "serializability: compaction only requested",
    FutureRevisionOfStaleRead = "serializability: future revision",
    GrantWithoutId = "serializability: grant without an ID",
    RevisionOfLeaseEnd = "serializability: end of a lease",
    EntrySizeUnknown = "storage: unknown size",
    WatcherTooOld = "watches: old watcher",
    WatchResponseLate = "watches: busy member",
    EventsOfFirstMember = "witness: first member",
    FollowersCommit = "commit-rule: follower",
    WriteWithoutRevision = "durability: no revision",
    MoveLeaderError = "errors: MoveLeader",
    FailedRead = "read-quorum: failed read",
    RevisionsAfterLeap = "revisions: old revisions",
    LeaseNotFound = "serializability: lease not found",
    FirstVersionRise = "versions: first rise",
}

impl Excuse {
    /// Returns the excuses that are not [retired](ExcuseKind::Retired).
    pub fn in_use() -> impl Iterator<Item = Excuse> + Clone {
        Excuse::ALL.iter().copied().filter(|excuse| excuse.kind() != ExcuseKind::Retired)
    }

    /// Returns the name of the checker that has this excuse.
    pub fn checker(self) -> &'static str {
        self.text().split_once(':').map_or(self.text(), |(checker, _)| checker)
    }
}

/// The way in which a checker accepts less.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExcuseKind {
    /// It accepts an error or a loss because something may explain it.
    Excuses,
    /// It does not judge a case.
    Skips,
    /// It relies on what a member says about itself. That holds for the whole run, so there is nothing to count.
    Trusts,
    /// It no longer does. The variant of [`Excuse`] stays for the programs that name it.
    Retired,
}

impl ExcuseKind {
    /// Returns the kind's name in tables.
    pub const fn name(self) -> &'static str {
        match self {
            ExcuseKind::Excuses => "excuses",
            ExcuseKind::Skips => "skips",
            ExcuseKind::Trusts => "trusts",
            ExcuseKind::Retired => "retired",
        }
    }
}

/// How often each excuse was used.
#[derive(Clone, Debug)]
pub struct Excuses(Box<[u64; Excuse::ALL.len()]>);

impl Default for Excuses {
    fn default() -> Excuses {
        Excuses(Box::new([0; Excuse::ALL.len()]))
    }
}

impl Excuses {
    /// Counts one use of `excuse`.
    pub fn count(&mut self, excuse: Excuse) {
        self.add(excuse, 1);
    }

    /// Counts one use of `excuse` if `is_used`.
    pub fn count_if(&mut self, is_used: bool, excuse: Excuse) {
        self.add(excuse, is_used.into());
    }

    /// Counts several uses of `excuse`.
    pub fn add(&mut self, excuse: Excuse, uses: u64) {
        self.0[excuse as usize] += uses;
    }

    /// Adds all counts of `other`.
    pub fn merge(&mut self, other: &Excuses) {
        other.iter().for_each(|(excuse, uses)| self.add(excuse, uses));
    }

    /// Returns how often `excuse` was used.
    pub fn get(&self, excuse: Excuse) -> u64 {
        self.0[excuse as usize]
    }

    /// Returns the excuses that were used, each with its count.
    pub fn iter(&self) -> impl Iterator<Item = (Excuse, u64)> {
        Excuse::ALL.iter().map(|excuse| (*excuse, self.get(*excuse))).filter(|(_, uses)| *uses > 0)
    }
}
