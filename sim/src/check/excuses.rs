//! Every place where a checker accepts less than the contract promises, and how often a run has needed each.
//!
//! `docs/reference/excuses.md` is generated from this list, and `detcd-sim contract` prints it with the counts.

/// Declares [`Excuse`]. Each entry has a description, an [`ExcuseKind`], a variant, and the text `CHECKER: LABEL`.
macro_rules! excuses {
    ($($(#[doc = $what:literal])+ $kind:ident $name:ident = $text:literal,)+) => {
        detcd_core::marks! {
            /// A reason for which a checker does not apply a rule in full.
            pub enum Excuse {
                $($(#[doc = $what])+ $name = $text,)+
            }
        }

        impl Excuse {
            /// Returns the way in which the checker accepts less.
            pub const fn kind(self) -> ExcuseKind {
                match self {
                    $(Excuse::$name => ExcuseKind::$kind,)+
                }
            }
        }
    };
}

excuses! {
    /// `acknowledgements` requires an earlier fsync of exactly that entry, as the contract does.
    Retired AcknowledgedThenOverwritten = "acknowledgements: overwritten since",
    /// `acknowledgements` knows the term of every entry.
    Retired AcknowledgedTermUnknown = "acknowledgements: unknown term",
    /// `acknowledgements` checks the durable index during an installation, too.
    Retired DurableWhileInstalling = "acknowledgements: during an installation",
    /// `storage` checks that the checkpoint is durable.
    Retired SnapshotRecord = "acknowledgements: snapshot record",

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
    /// `alarms` takes the state from the newest store.
    Retired AlarmChangeUnknown = "alarms: unknown change",

    /// `commit-rule` counts acknowledgements, each of which is compared with its disk.
    Retired LostCopyCommits = "commit-rule: lost copy",
    /// `reports` compares them with frames, WAL and store.
    Retired ReportedCommits = "commit-rule: reported commits",

    /// `compactions` uses the proposer's own clock.
    Retired CompactionClockError = "compactions: clock error",
    /// A leader has proposed an auto-compaction if it reports so.
    Trusts ReportedAutoCompactions = "compactions: reported proposals",

    /// Only a sample of the hashes and stores is compared with the history, and none once that exceeds 32 MiB.
    Skips ContentsSampled = "contents: sampling",

    /// Nothing has to converge if the members that neither halted nor are in repair are no quorum, of the newest
    /// configuration or of any that they have applied.
    Excuses QuorumLost = "convergence: quorum lost",
    /// `reports` compares them with the WAL and the store.
    Retired ReportedConvergence = "convergence: reported state",
    /// A member need not publish a directory ID if it has no ID file, and its own disk has refused an allocation.
    Skips DirectoryIdOnFullDisk = "convergence: full disk",
    /// An initial member that starts late does not count towards a quorum until it is bound or has published itself.
    Excuses LateStarter = "convergence: late starter",

    /// A copy of an entry still counts if it was in the WAL when that disk was corrupted or wiped.
    Excuses DamagedCopyCounts = "durability: damaged copy",
    /// `durability` reads the WALs.
    Retired ReportedDurableIndexes = "durability: reported indexes",

    /// `elections` judges these terms like any others.
    Retired WipedMembersTerm = "elections: term after a wipe",
    /// Before version 6, an added member that is wiped before all peers know its data directory may vote again.
    Excuses UndetectedWipe = "elections: undetected wipe",
    /// `reports` compares them with frames and the WAL.
    Retired ReportedRoles = "elections: reported roles",

    /// A write may fail with "too many requests" if a leader's entries in flight could reach a limit while it was
    /// pending, each counted at the request size limit. One that compares several ranges or values, or keeps a value in
    /// a run with a quota, may do so at any time.
    Excuses LeaderBusy = "errors: busy leader",
    /// `errors` requires a learner in the step that refuses.
    Retired LearnerChanged = "errors: role changed",
    /// `responses` requires a cause for "server stopped", and `reports` checks configurations.
    Retired ReportedPhase = "errors: reported phase",

    /// `leases` lets a revocation end at most one lease.
    Retired RevocationUnknown = "leases: unknown revocation",
    /// `leases` uses the leaders' own clocks.
    Retired LeaseClockError = "leases: clock error",
    /// `leases` follows each lease from its grant to its end.
    Retired LeaseIdReused = "leases: reused ID",
    /// Lateness is not judged for a second after a leader had over 200 leases or postponed a proposal, while a new
    /// leader loads its leases in slices, or on a removed leader.
    Skips LeaseLateness = "leases: rate limit",
    /// The time of a renewal, the proposals of a leader and the checkpoints of a lease are those that members report.
    Trusts ReportedLeases = "leases: reported leases",

    /// `locks` uses the true end of the lease.
    Retired OwnerMayHaveExpired = "locks: expired owner",
    /// An observer may miss a short-lived leader, and values after a compaction has cancelled its own watcher.
    Excuses ObserverMisses = "locks: missed leader",
    /// `leases` compares them with the store and with requests.
    Retired ReportedLeaseEnds = "locks: reported ends of leases",

    /// The contract requires this repair, and `reports` compares the remaining log with the WAL.
    Retired LogLostToDamage = "log-matching: log lost to damage",
    /// `log-matching` reads from the WAL which of the two is left.
    Retired InstallInterrupted = "log-matching: interrupted installation",
    /// `log-matching` knows the terms of a leader's whole log.
    Retired LeadersTermUnknown = "log-matching: unknown term",
    /// `reports` compares them with the WAL and with appends.
    Retired ReportedEntries = "log-matching: reported entries",

    /// `reports` compares them with the store.
    Retired ReportedConfigurations = "members: reported configurations",

    /// `no-halt` requires this halt, in the step of the error.
    Retired HaltAfterIoError = "no-halt: I/O error",
    /// A corrupt member may refuse to start if its watermark is corrupt, or it was disturbed just before.
    Excuses RefusalInsteadOfRepair = "no-halt: refusal instead of repair",
    /// A member with a wiped disk may halt until it has applied the entry that binds its new directory.
    Excuses HaltAfterWipe = "no-halt: wiped disk",

    /// A token's use does not count until its member has been undisturbed for long enough to report it.
    Excuses TokenUseDuringFault = "permissions: token use during a fault",
    /// A token may expire just after a use, before the report of that use is due.
    Excuses TokenUseUnreported = "permissions: unreported token use",
    /// Section 1.6 of the contract allows exactly this.
    Retired TokenUseBeforeCrash = "permissions: token use before a crash",
    /// A request may be authorized by any state that its member had in the step that answers it. A keepalive,
    /// TimeToLive, a compaction, HashKV, MoveLeader, Downgrade and a membership change may be by any state while they
    /// are pending.
    Excuses AuthorizedByAnyState = "permissions: any state",
    /// `permissions` judges every error that follows the authorization.
    Retired ErrorNeedsNoPermission = "permissions: harmless error",
    /// `permissions` matches each change with a call.
    Retired ReportedAuthChanges = "permissions: reported changes",

    /// Progress is required only under load, and under either partitions and crashes, or full disks. A very lossy
    /// `[[links]]` entry counts as a cut.
    Skips ProgressNotRequired = "progress: not required",
    /// Nothing has to commit if too many WALs lack the space for a deletion, or for a put that several members have.
    Excuses NoWalSpace = "progress: no WAL space",
    /// A snapshot that the quorum needs may wait for bandwidth.
    Excuses SnapshotWaitsForBandwidth = "progress: bandwidth",
    /// `commit-rule` checks each increase, and `requests` that applied writes are answered.
    Retired ReportedCommitIndexes = "progress: reported commits",

    /// `reports` compares them with frames, WAL and store.
    Retired ReportedLeadership = "read-quorum: reported leadership",

    /// The strict check may refuse a change if a voter lagged, or a clock may have jumped, while it was pending.
    Excuses StrictCheckRefuses = "reconfiguration: strict check",

    /// `--force-new-cluster` may refuse a disk that was ever corrupted, and a member that has no data yet, is too old,
    /// or may have been removed.
    Skips NotForced = "recovery: not forced",
    /// `recovery` takes what must survive from the WAL.
    Retired BackupOfOwnStore = "recovery: own store",

    /// `reports` compares them with the stores, and `replicas-agree` compares the stores.
    Retired ReportedDigests = "replicas-agree: reported digests",

    /// Timeouts and "no leader" are accepted at a call's deadline, whether or not a fault is active.
    Excuses TimeoutAtDeadline = "requests: timeout",
    /// A request that is pending during a change of leader or configuration is checked only against its deadline.
    Skips RequestDuringTransition = "requests: transition",
    /// `requests` lets them wait only for their sweep or their hash.
    Retired RequestWithoutDeadline = "requests: no deadline",
    /// Any write that times out may fail with DeadlineExceeded.
    Excuses WriteMayBeUnsent = "requests: unsent write",
    /// The rules for a pending request follow the readiness and the authorization that its member reports.
    Trusts ReportedReadiness = "requests: reported state",

    /// A watch stream may time out in a step after which one of its watchers is denied, even if its member did not lag.
    /// With 64 watchers, or several auth changes in the step, no denial is required.
    Excuses StreamEnds = "responses: stream ends",
    /// `responses` judges that step, too.
    Retired LastStep = "responses: last step",

    /// The contract promises this only on one connection, and `lives` judges restarts.
    Retired RevisionAcrossRestart = "revisions: restart",

    /// Section 2 of the contract allows exactly this.
    Retired UnknownOutcome = "serializability: unknown outcome",
    /// `responses` judges both errors exactly.
    Retired TooLargeOrNotCapable = "serializability: too large or not capable",
    /// `serializability` counts only applied compactions.
    Retired CompactionOnlyRequested = "serializability: compaction only requested",
    /// `responses` judges each executed read, and `errors` rejects the error elsewhere.
    Retired FutureRevisionOfStaleRead = "serializability: future revision",
    /// `serializability` knows the applied grants.
    Retired GrantWithoutId = "serializability: grant without an ID",
    /// `serializability` requires that the lease has ended, and `leases` judges the cause.
    Retired RevisionOfLeaseEnd = "serializability: end of a lease",
    /// Responses older than the retained states are not compared with the model.
    Skips StateForgotten = "serializability: forgotten state",

    /// Files and due checkpoints are checked only while the disk is idle and has space, and no snapshot is arriving.
    Skips StorageNotAtRest = "storage: not at rest",
    /// `storage` keeps all sizes.
    Retired EntrySizeUnknown = "storage: unknown size",
    /// A member reports where its in-memory log begins, when a checkpoint starts, and when snapshot transfers start and
    /// end.
    Trusts ReportedLogBase = "storage: reported log",
    /// A member reports the compressed size of its store, and how much of it waits for compression.
    Trusts ReportedCompression = "storage: reported compression",

    /// A member that has seen a simple token may use both election timeouts of its shutdown to report it.
    Skips ShutdownWithToken = "timers: token report",
    /// A stopping leader need not transfer its leadership while any voter lacks a part of its log.
    Skips NoSuccessor = "timers: no successor",

    /// `watches` requires that such a watcher is canceled.
    Retired WatcherTooOld = "watches: old watcher",
    /// `watches` judges what is owed at the first idle step.
    Retired WatchResponseLate = "watches: busy member",

    /// `serializability` checks each event against its model, and `revisions` against the other members.
    Retired EventsOfFirstMember = "witness: first member",

    /// The number of scanned keys, and the slices of a deletion, are those that members report. Other work is not
    /// counted.
    Trusts ReportedWork = "work: reported work",

    /// `commit-rule` compares a follower's commit index with those of the leaders.
    Retired FollowersCommit = "commit-rule: follower",
    /// `durability` checks such a write at its member.
    Retired WriteWithoutRevision = "durability: no revision",
    /// `responses` judges each result of MoveLeader.
    Retired MoveLeaderError = "errors: MoveLeader",
    /// `read-quorum` checks denials like responses.
    Retired FailedRead = "read-quorum: failed read",
    /// `revisions` compares all revisions after a restart or a snapshot.
    Retired RevisionsAfterLeap = "revisions: old revisions",
    /// `leases` judges transactions, too.
    Retired LeaseNotFound = "serializability: lease not found",
    /// `versions` checks the first rise like the others.
    Retired FirstVersionRise = "versions: first rise",

    /// An alarm may change and change back within a step of several entries, if requests for both are open or unknown.
    Skips AlarmChangedBack = "alarms: changed back",
    /// A leader need not append a write during a possible leadership transfer, or once its removal was requested.
    Skips AppendDuringTransfer = "requests: transfer",
    /// A write may succeed beyond the quota during a sweep, or if the store has shrunk while it was pending.
    Skips QuotaWhileShrinking = "responses: shrinking store",
    /// A member of the previous release does not show the reads that it executes, so only `serializability` judges
    /// their errors about revisions.
    Skips ReadOfPreviousRelease = "errors: previous release",
    /// After an object is lost or a clone has written, a running member may report a revision that cannot be restored,
    /// until it has listed the bases three times.
    Excuses ArchiveNotAudited = "archive: not audited yet",
    /// In a history that a clone has written to, only shared revisions and new reports are restored.
    Skips ArchiveOfClone = "archive: clone",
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
