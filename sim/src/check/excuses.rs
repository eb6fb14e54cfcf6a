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
    /// A response from an earlier term may refer to an entry that was overwritten after its fsync.
    Excuses AcknowledgedThenOverwritten = "acknowledgements: overwritten since",
    /// If no append shows the term of an acknowledged entry, only its index is checked.
    Skips AcknowledgedTermUnknown = "acknowledgements: unknown term",
    /// A durable index is not checked while a snapshot replaces the log.
    Skips DurableWhileInstalling = "acknowledgements: during an installation",
    /// A snapshot record in the WAL is taken as proof that its checkpoint is durable.
    Trusts SnapshotRecord = "acknowledgements: snapshot record",

    /// "no space left on device" is accepted for a write while any member reports a full disk, and for an election
    /// timeout afterwards. For a deletion, a compaction or a revocation, the leader must also have little WAL space or
    /// unwritten entries.
    Excuses DiskFull = "alarms: full disk",
    /// "database space exceeded" is accepted for a put or a grant once any store has come within one request of the
    /// smallest quota, or a member was low on memory before cluster version 5.
    Excuses NoSpace = "alarms: quota",
    /// Once any member has been low on memory, "a member is low on memory" is accepted in a step that applies three
    /// entries or more, because these may raise and clear the alarm.
    Excuses NoMemory = "alarms: low memory",
    /// An alarm's state stays unknown after a change with an unknown outcome.
    Skips AlarmChangeUnknown = "alarms: unknown change",

    /// A copy counts once it was fsynced, even if it was lost since.
    Excuses LostCopyCommits = "commit-rule: lost copy",
    /// The commit index, the term and the voters are those that the leader reports.
    Trusts ReportedCommits = "commit-rule: reported commits",

    /// A period may be shorter by the largest clock skew and the sum of all clock steps in the run.
    Excuses CompactionClockError = "compactions: clock error",
    /// An auto-compaction is one that its proposer reports as such.
    Trusts ReportedAutoCompactions = "compactions: reported proposals",

    /// Only a sample of the hashes and stores is compared with the history, and none once that exceeds 32 MiB.
    Skips ContentsSampled = "contents: sampling",

    /// Nothing has to converge if the members that neither halted nor are in repair are no quorum, of the newest
    /// configuration or of any that they have applied.
    Excuses QuorumLost = "convergence: quorum lost",
    /// Phases, indexes and digests are those that members report.
    Trusts ReportedConvergence = "convergence: reported state",
    /// Directory IDs need not be published in a run with a full disk.
    Skips DirectoryIdOnFullDisk = "convergence: full disk",
    /// An initial member that starts late does not count towards a quorum until it is bound or has published itself.
    Excuses LateStarter = "convergence: late starter",

    /// A copy still counts after its disk was corrupted.
    Excuses DamagedCopyCounts = "durability: damaged copy",
    /// Durable indexes are those that members report. `acknowledgements` compares them with the disks.
    Trusts ReportedDurableIndexes = "durability: reported indexes",

    /// The terms of a member whose disk was wiped are ignored until the cluster has version 6.
    Skips WipedMembersTerm = "elections: term after a wipe",
    /// Before version 6, an added member that is wiped before all peers know its data directory may vote again.
    Excuses UndetectedWipe = "elections: undetected wipe",
    /// Roles, terms and voters are those that members report.
    Trusts ReportedRoles = "elections: reported roles",

    /// A write may fail with "too many requests" if a leader's entries in flight could reach a limit while it was
    /// pending, each counted at the request size limit. One that compares ranges or keeps values may do so at any time.
    Excuses LeaderBusy = "errors: busy leader",
    /// A member whose role changes during a call may refuse it as a learner.
    Excuses LearnerChanged = "errors: role changed",
    /// A member's phase, and whether it is a learner, are those that it reports.
    Trusts ReportedPhase = "errors: reported phase",

    /// A pending or indeterminate revocation lets that lease ID end at any time, also after a new grant.
    Excuses RevocationUnknown = "leases: unknown revocation",
    /// A lease may end early by the largest clock skew and the sum of all clock steps in the run.
    Excuses LeaseClockError = "leases: clock error",
    /// Renewals of a reused lease ID are not judged if its former lease ended while the new grant was open.
    Skips LeaseIdReused = "leases: reused ID",
    /// Lateness is not judged with over 200 leases, for a second after a postponed proposal, or on a removed leader.
    Skips LeaseLateness = "leases: rate limit",
    /// The end of a lease, its checkpoints, and the time of a renewal are those that members report.
    Trusts ReportedLeases = "leases: reported leases",

    /// An owner whose lease may have expired does not conflict with its successor.
    Excuses OwnerMayHaveExpired = "locks: expired owner",
    /// An observer may miss a short-lived leader, and values that a compaction removed.
    Excuses ObserverMisses = "locks: missed leader",
    /// The end of a lease is the one that members report.
    Trusts ReportedLeaseEnds = "locks: reported ends of leases",

    /// A member may lose durable entries at the first start after its disk was corrupted or wiped.
    Excuses LogLostToDamage = "log-matching: log lost to damage",
    /// A crash during a snapshot installation may leave the snapshot or the old log.
    Excuses InstallInterrupted = "log-matching: interrupted installation",
    /// If the term of a new leader's entry is unknown, only the length of its log is checked.
    Skips LeadersTermUnknown = "log-matching: unknown term",
    /// The entries in a log are those that its member reports.
    Trusts ReportedEntries = "log-matching: reported entries",

    /// Configurations are those that members report.
    Trusts ReportedConfigurations = "members: reported configurations",

    /// A member may halt after an I/O error.
    Excuses HaltAfterIoError = "no-halt: I/O error",
    /// A corrupt member may refuse to start if its watermark is corrupt, or it was disturbed just before.
    Excuses RefusalInsteadOfRepair = "no-halt: refusal instead of repair",
    /// A member with a wiped disk may halt.
    Excuses HaltAfterWipe = "no-halt: wiped disk",

    /// A token's use does not count until its member has been undisturbed for long enough to report it.
    Excuses TokenUseDuringFault = "permissions: token use during a fault",
    /// A token may expire just after a use, before the report of that use is due.
    Excuses TokenUseUnreported = "permissions: unreported token use",
    /// A token's use never counts if its member crashed before its report was due.
    Excuses TokenUseBeforeCrash = "permissions: token use before a crash",
    /// A request may be authorized by any state between its invocation and its return.
    Excuses AuthorizedByAnyState = "permissions: any state",
    /// An error that reveals nothing about the store needs no permission.
    Skips ErrorNeedsNoPermission = "permissions: harmless error",
    /// Auth changes and their callers are taken from the log entries that members report.
    Trusts ReportedAuthChanges = "permissions: reported changes",

    /// Progress is required only under load, and under either partitions and crashes, or full disks. A very lossy
    /// `[[links]]` entry counts as a cut.
    Skips ProgressNotRequired = "progress: not required",
    /// Nothing has to commit if too many WALs lack the space for a deletion, or for a put that several members have.
    Excuses NoWalSpace = "progress: no WAL space",
    /// A snapshot that the quorum needs may wait for bandwidth.
    Excuses SnapshotWaitsForBandwidth = "progress: bandwidth",
    /// Progress is an increase of a commit index that a member reports, not a response to a client.
    Trusts ReportedCommitIndexes = "progress: reported commits",

    /// The role, the term and the voters are those that the leader reports.
    Trusts ReportedLeadership = "read-quorum: reported leadership",

    /// The strict check may refuse a change if a voter lagged, or a clock may have jumped, while it was pending.
    Excuses StrictCheckRefuses = "reconfiguration: strict check",

    /// No new cluster is forced from a member that is damaged, alone, or not in its own committed member list.
    Skips NotForced = "recovery: not forced",
    /// A backup is compared with its member's store, and entries beyond the member's durable index may be lost.
    Trusts BackupOfOwnStore = "recovery: own store",

    /// State digests are those that members report.
    Trusts ReportedDigests = "replicas-agree: reported digests",

    /// Timeouts and "no leader" are accepted at a call's deadline, whether or not a fault is active.
    Excuses TimeoutAtDeadline = "requests: timeout",
    /// A request that is pending during a change of leader or configuration is checked only against its deadline.
    Skips RequestDuringTransition = "requests: transition",
    /// A physical compaction and HashKV may outlast their deadlines.
    Skips RequestWithoutDeadline = "requests: no deadline",
    /// Any write that times out may fail with DeadlineExceeded.
    Excuses WriteMayBeUnsent = "requests: unsent write",
    /// Roles, indexes, readiness and the authorization of a request are those that the member reports.
    Trusts ReportedReadiness = "requests: reported state",

    /// A watch stream may time out in any step that installs a snapshot, or applies a change of users, roles or tokens.
    Excuses StreamEnds = "responses: stream ends",
    /// A member reports no status after the step in which it halts, so its responses are not compared with one.
    Skips LastStep = "responses: last step",

    /// Header revisions may decrease across the restart of a member.
    Excuses RevisionAcrossRestart = "revisions: restart",

    /// An operation with an unknown outcome may take effect at any later time, or never.
    Excuses UnknownOutcome = "serializability: unknown outcome",
    /// "request is too large" is accepted from 1 KiB below the limit, and "not capable" for any request but those of
    /// the KV and Lease services. A recorded history may have both for any request.
    Excuses TooLargeOrNotCapable = "serializability: too large or not capable",
    /// "has been compacted" is accepted once the compaction was requested, even if it is never applied. `responses`
    /// judges reads exactly.
    Excuses CompactionOnlyRequested = "serializability: compaction only requested",
    /// "future revision" is accepted for any revision of a serializable read or a hash. `responses` judges it exactly.
    Excuses FutureRevisionOfStaleRead = "serializability: future revision",
    /// Any lease may exist while a grant without an ID is open or has an unknown outcome.
    Excuses GrantWithoutId = "serializability: grant without an ID",
    /// A revision that deletes exactly the keys of a lease needs no operation.
    Excuses RevisionOfLeaseEnd = "serializability: end of a lease",
    /// Responses older than the retained states are not compared with the model.
    Skips StateForgotten = "serializability: forgotten state",

    /// Files and due checkpoints are checked only while the disk is idle and has space, and no snapshot is arriving.
    Skips StorageNotAtRest = "storage: not at rest",
    /// Rules that count bytes are suspended for a member that has applied an entry whose size is no longer known.
    Skips EntrySizeUnknown = "storage: unknown size",
    /// A member reports where its in-memory log begins, and when its checkpoints and snapshot transfers start and end.
    Trusts ReportedLogBase = "storage: reported log",
    /// A member reports the compressed size of its store, and how much of it waits for compression.
    Trusts ReportedCompression = "storage: reported compression",

    /// A member that has seen a simple token may use both election timeouts of its shutdown to report it.
    Skips ShutdownWithToken = "timers: token report",
    /// A stopping leader need not transfer its leadership while any voter lacks a part of its log.
    Skips NoSuccessor = "timers: no successor",

    /// A watcher that starts before the retained revisions is not judged.
    Skips WatcherTooOld = "watches: old watcher",
    /// Late responses are not judged while a member catches up after its start, or asks to be woken at once.
    Skips WatchResponseLate = "watches: busy member",

    /// The events of a revision are those of the first member that applies it.
    Trusts EventsOfFirstMember = "witness: first member",

    /// The numbers of scanned and deleted keys are those that members report. Other work is not counted.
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
