//! The kinds of faults, and the `[[faults]]` templates from which the faults of a run are drawn.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::bounds::Broken;
use super::levels::Level;
use super::{After, Count, Cue, FaultTarget, Group, Span};
use crate::disk::Damage;

/// One fault every 10 ms.
const PER_MINUTE_MAX: u64 = 6_000;
const EVERY_MS_MIN: u64 = 10;
pub(super) const REPETITIONS_MAX: u64 = 100_000;
/// A day.
const DURATION_MS_MAX: u64 = 86_400_000;
/// In nanoseconds, each of these is above every factor of `slow-disk`, so that one strength can hold either.
const DISK_LATENCIES_US: RangeInclusive<u64> = 100..=60_000_000;

/// Defines [`FaultKind`] from a table. A line has the kind's name in scenarios and reports, and its range of
/// `strength`, if it has one.
macro_rules! kinds {
    ($(
        $(#[doc = $means:literal])+
        $Kind:ident = $name:literal $(or $alias:literal)? $(, strength $strengths:expr)?;
    )+) => {
        /// A kind of fault that the simulator can inject.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
        pub enum FaultKind {
            $($(#[doc = $means])+ #[serde(rename = $name $(, alias = $alias)?)] $Kind,)+
        }

        impl FaultKind {
            /// All kinds of faults.
            pub const ALL: &'static [FaultKind] = &[$(FaultKind::$Kind),+];

            /// Returns the name of this kind in scenarios and reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(FaultKind::$Kind => $name,)+
                }
            }

            /// Returns the description of this kind, which is its doc comment.
            pub fn means(self) -> &'static str {
                match self {
                    $(FaultKind::$Kind => concat!($($means),+).trim_ascii(),)+
                }
            }

            /// Returns the valid range of `strength`, or `None` if this kind has no strength.
            pub fn strengths(self) -> Option<RangeInclusive<u64>> {
                match self {
                    $(FaultKind::$Kind => None$(.or(Some($strengths)))?,)+
                }
            }
        }
    };
}

kinds! {
    /// Partitions the member from all other members, in both directions. Alias: `partition`.
    Isolate = "isolate" or "partition";
    /// Partitions the members into two groups that cannot reach each other.
    Split = "split";
    /// Partitions the members into two groups, except for one member that reaches both.
    Bridge = "bridge";
    /// Arranges the members in a ring in which each reaches only its two neighbours.
    Ring = "ring";
    /// Drops either the member's outgoing or its incoming peer messages, but not both. Three in ten of these faults
    /// cut only the link to one peer. With `to`, it drops exactly the messages from `place` to `to`.
    OneWayCut = "one-way-cut";
    /// Crashes the member: it loses its memory, and its disk may lose unsynced writes. It restarts when the fault ends.
    /// A crash whose time is drawn at random may be delayed by up to five seconds so that it hits a critical moment: a
    /// WAL write, a directory change or a snapshot. Alias: `kill`.
    Crash = "crash" or "kill";
    /// Crashes all members at once. They restart when the fault ends. It may be delayed like a `crash`.
    PowerLoss = "power-loss";
    /// Shuts the member down gracefully, and starts it again when the fault ends.
    Restart = "restart";
    /// Freezes the member's process, as SIGSTOP would.
    Pause = "pause";
    /// The member's timers fire only every `strength` ms, and all that are due by then fire together.
    LateWakeups = "late-wakeups", strength 1..=60_000;
    /// The member's disk is `strength` times slower, or each fsync takes `latency_us` longer.
    SlowDisk = "slow-disk", strength 2..=10_000;
    /// No operation on the member's disk completes.
    DiskStall = "disk-stall";
    /// The next fsync on the member's disk completes only when the fault ends. Other operations are not affected.
    SyncStall = "sync-stall";
    /// The member's disk is full. In half of these faults, the member can reuse the space that it frees.
    NoSpace = "no-space";
    /// The next write to the member's disk fails, and the unsynced data of that file is lost. The member must halt. It
    /// restarts when the fault ends.
    WriteError = "write-error";
    /// The next fsync of a file on the member's disk fails, and the data that it covered is lost. The member must halt.
    /// It restarts when the fault ends.
    SyncError = "sync-error";
    /// The member loses power and the tail of its WAL is corrupted: a bit flips, or sectors below the durability
    /// watermark are lost. The member restarts when the fault ends, and may refuse to start. At most
    /// `damaged_members_max` members are affected.
    RotTail = "rot-tail";
    /// Like `rot-tail`, but flips a bit in older data: in the WAL, in a checkpoint or in a durability watermark.
    Rot = "rot";
    /// Like `rot-tail`, but moves sectors of the WAL or of a checkpoint to the wrong location.
    MisdirectedWrite = "misdirected-write";
    /// The member loses power, and its disk comes back empty. It restarts when the fault ends, and its responses must
    /// not count until it is bound again. An initial member halts; most then rejoin, as by `--auto-replace`. At most a
    /// minority is wiped. An initial member is wiped only once all other members know its data directory, and not if it
    /// was the only one.
    Wipe = "wipe";
    /// The member's clock runs `strength` permille fast or slow.
    ClockSkew = "clock-skew", strength 1..=500;
    /// The member's clock jumps ahead by `strength` ms, at once. It never goes back.
    ClockStep = "clock-step", strength 1..=3_600_000;
    /// Drops `strength` permille of the messages between members: those to and from `place`, or all of them if `place`
    /// is `any`.
    Loss = "loss", strength 1..=1_000;
    /// Delays messages between members by up to `strength` ms. `place` works as for `loss`.
    Delay = "delay", strength 1..=60_000;
    /// Clients cannot reach the member.
    ClientCut = "client-cut";
    /// The member's memory is nearly used up, so it must raise an alarm that rejects writes until the fault ends.
    LowMemory = "low-memory";
    /// The member gets another master key, or turns encryption off. In a run with this fault, most members start
    /// encrypted.
    KeyChange = "key-change";
    /// Server level. Connections of the member are reset at a random byte: `strength` permille of those that are open,
    /// and of those that are opened during the fault.
    ConnectionReset = "connection-reset", strength 1..=1_000;
    /// Server level. Like `connection-reset`, but one direction delivers nothing more until the fault ends.
    ConnectionStall = "connection-stall", strength 1..=1_000;
    /// Server level. Like `connection-reset`, but one direction ends with a FIN.
    HalfClose = "half-close", strength 1..=1_000;
    /// Server level. Like `connection-reset`, but all later packets are dropped, as if a NAT had lost its state.
    ConnectionVanish = "connection-vanish", strength 1..=1_000;
    /// Server level. The member's name lookups take `strength` ms.
    SlowDns = "slow-dns", strength 1..=60_000;
    /// Server level. The member's lookups of other members fail, or return the address of a wrong member.
    WrongDns = "wrong-dns";
    /// Server level. The member loses power, and restarts at a new IP address when the fault ends.
    NewAddress = "new-address";
    /// Server level. The member's certificate expires, and is renewed when the fault ends. It needs TLS.
    CertificateExpiry = "certificate-expiry";
    /// For programs. The leader transfers its leadership to another member of `place`.
    LeaderChange = "leader-change";
    /// For programs. The next write that commits during the fault is answered with "request timed out". `place` limits
    /// this to one member, as it does for the next three kinds.
    LostReply = "lost-reply";
    /// For programs. Watch streams end with "server stopped", and new ones wait until the fault ends.
    WatchCut = "watch-cut";
    /// For programs. Like `watch-cut`, but all members compact their history before the watches can resume.
    WatchCompact = "watch-compact";
    /// For programs. Lease keepalives are not processed until the fault ends.
    WithheldKeepalives = "withheld-keepalives";
    /// For programs. Like `isolate`, but it prefers the member that has served the latest serializable read.
    StaleMember = "stale-member";
    /// For programs. The cluster's time advances by the duration of the fault, while all programs stand still.
    FastForward = "fast-forward";
    /// For programs in Rust tests. One of the programs is frozen.
    ProgramPause = "program-pause";
    /// For programs in Rust tests. One of the programs crashes. It starts again when the fault ends.
    ProgramCrash = "program-crash";
    /// For programs. The next call during the fault, other than a keepalive, has no effect and is answered with
    /// "request timed out". `place` limits this to one member.
    LostRequest = "lost-request";
    /// For programs. All leases end at once, as if their holders had been paused for their TTL. With a `when` of
    /// `lease`, `lock-holder` or `lock-waiter`, one such lease expires.
    LeaseExpiry = "lease-expiry";
    /// Each step of the member takes up to `strength` µs, as on a starved CPU. Its inputs queue up meanwhile.
    SlowMember = "slow-member", strength 1..=60_000_000;
    /// The member's disk acknowledges fsyncs from a volatile cache, so a power loss during the fault undoes all writes
    /// since its start. That breaks an assumption of Raft: a run may fail without any bug.
    SyncIgnored = "sync-ignored";
    /// The member gets a memory limit of which the cluster's largest store takes `strength` permille, as that grows and
    /// shrinks. Its use is its own store and the state of an incoming snapshot.
    MemoryLimit = "memory-limit", strength 100..=10_000;
}

impl FaultKind {
    /// Returns whether the core level can inject this kind. It has no connections, names or certificates.
    pub fn is_of_core_level(self) -> bool {
        Level::Core.supports(self)
    }

    /// Returns whether the server level can inject this kind without a user's program.
    pub fn is_of_server_level(self) -> bool {
        Level::Server.supports(self)
    }

    /// Returns whether this kind can strike a cluster that serves a user's program, whose members have ordinary flags.
    pub fn is_allowed_with_programs(self) -> bool {
        Level::Program.supports(self)
    }

    /// Returns whether this kind requires a `[program]` section.
    pub fn is_for_programs(self) -> bool {
        !self.is_of_core_level() && !self.is_of_server_level()
    }

    /// Returns how this kind corrupts the disk, beyond the loss of unsynced writes, or `None` if it does not.
    pub fn damage(self) -> Option<Damage> {
        match self {
            FaultKind::RotTail => Some(Damage::LogEnd),
            FaultKind::Rot => Some(Damage::Older),
            FaultKind::MisdirectedWrite => Some(Damage::Misdirected),
            FaultKind::Wipe => Some(Damage::Everything),
            _ => None,
        }
    }

    /// Returns whether this kind is a network partition, which cuts links between members.
    pub fn cuts_links(self) -> bool {
        use FaultKind::{Bridge, Isolate, OneWayCut, Ring, Split, StaleMember};
        matches!(self, Isolate | Split | Bridge | Ring | OneWayCut | StaleMember)
    }

    /// Returns whether this kind stops its targets, and keeps them down until it ends.
    #[doc(hidden)]
    pub fn stops_members(self) -> bool {
        use FaultKind::{Crash, NewAddress, PowerLoss, Restart};
        matches!(self, Crash | PowerLoss | Restart | NewAddress) || self.damage().is_some()
    }

    /// Returns whether a fault can end before its time. The others fix when disks, sockets or timers go on.
    #[doc(hidden)]
    pub fn can_end_early(self) -> bool {
        use FaultKind::{ConnectionStall, DiskStall, LateWakeups, SlowDisk, SlowMember, SyncStall};
        !matches!(self, SlowDisk | DiskStall | SyncStall | ConnectionStall | SlowMember | LateWakeups)
    }

    /// Returns whether `strength` is in permille.
    pub(super) fn has_permille_strength(self) -> bool {
        self.strengths().is_some() && self.strength_unit().is_none() && self != FaultKind::SlowDisk
    }

    /// Returns the unit of `strength`, if that is a time.
    pub(super) fn strength_unit(self) -> Option<&'static str> {
        match self {
            FaultKind::LateWakeups | FaultKind::ClockStep | FaultKind::Delay | FaultKind::SlowDns => Some("ms"),
            FaultKind::SlowMember => Some("us"),
            _ => None,
        }
    }

    /// Returns whether this kind takes effect instantly and so has no duration.
    pub fn is_instant(self) -> bool {
        matches!(self, FaultKind::ClockStep | FaultKind::KeyChange | FaultKind::LeaderChange | FaultKind::LeaseExpiry)
    }
}

/// An event in the cluster, or a state of a user's program, that a fault can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum When {
    /// A member becomes leader.
    Election,
    /// The first member applies a membership change.
    MembershipChange,
    /// An added member starts for the first time.
    Join,
    /// A member begins to repair its log.
    Repair,
    /// A member has installed a snapshot.
    Snapshot,
    /// A member reaches a coverage mark for the first time in the run, for example by overwriting its log or by
    /// installing a snapshot.
    RareBranch,
    /// The program has a watch.
    Watch,
    /// The program has a lease.
    Lease,
    /// The program holds a lock, or leads an election.
    LockHolder,
    /// The program waits in the queue of a lock or an election.
    LockWaiter,
}

impl When {
    /// The states of a user's program.
    #[doc(hidden)]
    pub const OF_PROGRAMS: [When; 4] = [When::Watch, When::Lease, When::LockHolder, When::LockWaiter];
}

/// One `[[faults]]` entry of a scenario: a template from which each seed draws concrete faults.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct FaultSpec {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The members that the fault targets.
    #[serde(default)]
    pub place: FaultTarget,
    /// For partitions: the members on the other side.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<FaultTarget>,
    /// For a `bridge`: the members that reach both sides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<FaultTarget>,
    /// A name by which later faults refer to this fault, and to the members that it chose.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Triggers this fault each time the named earlier fault starts, ends or is recovered from. `at_ms` is then
    /// relative to that event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<After>,
    /// Delays each fault until shortly after the next event of this kind. The fault is skipped if none follows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<When>,
    /// The average number of faults per minute. It cannot be combined with `at_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_minute: Option<Span>,
    /// Exact start times, counted from the end of the warm-up. They cannot be combined with `per_minute`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<Vec<u64>>,
    /// Repeats the fault at this interval, from `at_ms` or else after one interval. The parser turns it into `at_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// How long the fault lasts. Without it, one that starts once lasts until the end of the fault phase. Instant kinds
    /// have no duration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<Span>,
    /// The intensity of the fault. Its unit depends on the [`FaultKind`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strength: Option<Span>,
    /// For partitions: makes the partition flap, alternating between cut and healed at about this interval. By default
    /// the links stay cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flap_ms: Option<Span>,
    /// For `slow-disk`, instead of `strength`: the time that is added to each fsync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_us: Option<Span>,
}

impl FaultSpec {
    /// Creates a template with only a kind and a target.
    pub fn new(kind: FaultKind, place: FaultTarget) -> FaultSpec {
        FaultSpec {
            kind,
            place,
            to: None,
            via: None,
            name: None,
            after: None,
            when: None,
            per_minute: None,
            at_ms: None,
            every_ms: None,
            duration_ms: None,
            strength: None,
            flap_ms: None,
            latency_us: None,
        }
    }

    /// Turns a valid `every_ms` into the times within a fault phase of `phase_ms`.
    pub(super) fn expand_interval(&mut self, phase_ms: u64) {
        let has_other_times =
            self.per_minute.is_some() || self.after.is_some() || self.at_ms.iter().any(|at| at.len() != 1);
        let is_valid = |ms: &mut u64| (EVERY_MS_MIN..phase_ms).contains(ms) && phase_ms / *ms <= REPETITIONS_MAX;
        if !has_other_times && let Some(interval) = self.every_ms.take_if(is_valid) {
            let first = self.at_ms.as_ref().map_or(interval, |at| at[0]);
            // A repetition that the end of the phase would cut short is left out.
            let last = phase_ms.saturating_sub(self.duration_ms.map_or(1, |span| span.max.max(1)));
            self.at_ms = Some((first..=last.max(first)).step_by(interval as usize).collect());
        }
    }

    /// Returns whether this fault lasts until the end of the fault phase, because it has no duration.
    pub(crate) fn is_endless(&self) -> bool {
        self.duration_ms.is_none() && !self.kind.is_instant()
    }

    fn may_be_endless(&self) -> bool {
        let starts_once = self.per_minute.is_none() && self.at_ms.iter().all(|at| at.len() <= 1);
        starts_once && self.place.count != Count::Each && self.kind != FaultKind::FastForward
    }

    /// Draws the strength of an [`Episode`](crate::faults::Episode).
    pub(crate) fn pick_strength(&self, draw: u64) -> u64 {
        let latency_ns = self.latency_us.map(|span| span.pick(draw) * 1_000);
        latency_ns.or(self.strength.map(|span| span.pick(draw))).unwrap_or(0)
    }

    /// Returns whether this is a partition that states exactly which members are on each side.
    pub(crate) fn names_sides(&self) -> bool {
        let has_group = !matches!(self.place.count, Count::One | Count::Each);
        self.kind.cuts_links() && (has_group || self.to.is_some() || self.via.is_some())
    }

    /// Returns whether this fault refers to other faults or targets more than one member.
    pub(crate) fn is_scripted(&self) -> bool {
        self.names_sides() || self.place.count != Count::One || self.name.is_some() || self.after.is_some()
    }

    /// Returns whether this fault affects the whole cluster rather than chosen members.
    pub fn affects_all(&self) -> bool {
        use FaultKind::{Delay, Loss, LostReply, LostRequest, WatchCompact, WatchCut, WithheldKeepalives};
        match self.kind {
            Loss | Delay | LostReply | LostRequest | WatchCut | WatchCompact | WithheldKeepalives => {
                self.place == FaultTarget::default()
            }
            _ => self.takes_no_place(),
        }
    }

    fn takes_no_place(&self) -> bool {
        use FaultKind::{FastForward, LeaseExpiry, PowerLoss, ProgramCrash, ProgramPause, Ring};
        matches!(self.kind, Ring | PowerLoss | FastForward | LeaseExpiry | ProgramPause | ProgramCrash)
    }

    /// Returns the field that makes this fault wait for an event in the cluster, with its wording for a message. Only
    /// the core level observes those events.
    pub fn waits_for(&self) -> Option<(&'static str, &'static str)> {
        let fields = [
            (self.when.is_some() && !self.waits_for_program(), "when", "`when`"),
            (self.after.as_ref().is_some_and(|after| after.cue == Cue::IsBack), "after", "`is back`"),
            (self.place.count == Count::Each, "place", "`each`"),
        ];
        fields.into_iter().find_map(|(is_set, field, what)| is_set.then_some((field, what)))
    }

    pub(super) fn waits_for_program(&self) -> bool {
        self.when.is_some_and(|when| When::OF_PROGRAMS.contains(&when))
    }

    fn check_places(&self) -> Result<(), (&'static str, String)> {
        use FaultKind::Bridge;
        let name = self.kind.name();
        let is_of_all = self.takes_no_place();
        // Released versions accepted these three, so they only get a warning.
        if is_of_all && ![Group::Any, Group::Leader, Group::Follower].map(FaultTarget::one_of).contains(&self.place) {
            return Err(("place", format!("fault `{name}` affects all members, so it takes no `place`")));
        }
        let takes_to = self.kind.cuts_links() && !is_of_all;
        for (field, place, takes) in [("to", &self.to, takes_to), ("via", &self.via, self.kind == Bridge)] {
            match place {
                Some(_) if !takes => return Err((field, format!("fault `{name}` takes no `{field}`"))),
                Some(place) if place.count == Count::Each => {
                    return Err((field, "`each` is only allowed in `place`".into()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_latency(&self, latency_us: Span) -> Result<(), String> {
        let (least, most) = DISK_LATENCIES_US.into_inner();
        if self.kind != FaultKind::SlowDisk {
            Err(format!("fault `{}` takes no `latency_us`", self.kind.name()))
        } else if self.strength.is_some() {
            Err("fault `slow-disk` takes `strength` or `latency_us`, but not both".into())
        } else if latency_us.min < least || latency_us.max > most {
            Err(format!("`latency_us` must be between {least} and {most}"))
        } else {
            Ok(())
        }
    }

    /// Validates what the types cannot express.
    ///
    /// # Errors
    /// Returns the offending field and the message.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        self.problems().into_iter().next().map_or(Ok(()), Err)
    }

    pub(super) fn problems(&self) -> Vec<Broken> {
        let name = self.kind.name();
        let mut errors = Vec::from_iter(self.check_places().err());
        if self.after.is_some() && self.when.is_some() {
            errors.push(("when", "a fault cannot have both `after` and `when`".into()));
        }
        if self.after.is_some() && (self.per_minute.is_some() || self.at_ms.as_ref().is_some_and(|at| at.len() != 1)) {
            let what = "a fault with `after` cannot have `per_minute`, and `at_ms` must be one delay if it is set";
            errors.push(("after", what.into()));
        }
        if self.every_ms.is_some() {
            let what = format!(
                "`every` must be at least {EVERY_MS_MIN}ms and fit 1 to {REPETITIONS_MAX} times into the fault phase; \
                 it excludes `per_minute`, `after` and a list in `at`"
            );
            errors.push(("every_ms", what));
        } else if self.after.is_none() && self.per_minute.is_some() == self.at_ms.is_some() {
            errors.push(("kind", format!("fault `{name}` requires exactly one of `per_minute` and `at_ms`")));
        }
        match (self.kind.is_instant(), &self.duration_ms) {
            (true, Some(_)) => errors.push(("duration_ms", format!("fault `{name}` takes no `duration_ms`"))),
            (false, None) if !self.may_be_endless() => {
                errors.push(("kind", format!("fault `{name}` requires `duration_ms`")))
            }
            _ => {}
        }
        match self.flap_ms {
            Some(_) if !self.kind.cuts_links() => {
                errors.push(("flap_ms", format!("fault `{name}` takes no `flap_ms`")))
            }
            Some(span) if span.min < 1 => errors.push(("flap_ms", "`flap_ms` must be at least 1".into())),
            _ => {}
        }
        if self.per_minute.is_some_and(|span| span.max > PER_MINUTE_MAX) {
            errors.push(("per_minute", format!("`per_minute` must be between 0 and {PER_MINUTE_MAX}")));
        }
        if self.duration_ms.is_some_and(|span| span.max > DURATION_MS_MAX) {
            errors.push(("duration_ms", format!("`duration_ms` must be between 0 and {DURATION_MS_MAX}")));
        }
        match (self.kind.strengths(), &self.strength) {
            _ if let Some(span) = self.latency_us => {
                errors.extend(self.check_latency(span).err().map(|what| ("latency_us", what)))
            }
            (None, None) => {}
            (None, Some(_)) => errors.push(("strength", format!("fault `{name}` takes no `strength`"))),
            (Some(takes), Some(span)) if takes.contains(&span.min) && takes.contains(&span.max) => {}
            (Some(takes), _) => {
                let (least, most) = takes.into_inner();
                let rest = match self.kind.strength_unit() {
                    Some(unit) => format!(" {unit}"),
                    None if self.kind == FaultKind::SlowDisk => ", or a `latency` such as \"50ms\"".into(),
                    None => String::new(),
                };
                let what = format!("fault `{name}` requires a `strength` between {least} and {most}{rest}");
                errors.push(("strength", what));
            }
        }
        errors
    }
}
