//! The `[[faults]]` templates from which the faults of a run are drawn.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::bounds::Broken;
use super::kinds::Placing;
use super::steps::Command;
use super::{After, Count, FaultKind, FaultTarget, Group, Scenario, Span, Variant};

/// One fault every 10 ms.
const PER_MINUTE_MAX: u64 = 6_000;
const EVERY_MS_MIN: u64 = 10;
pub(super) const REPETITIONS_MAX: u64 = 100_000;
/// A day.
const DURATION_MS_MAX: u64 = 86_400_000;
/// In nanoseconds, each of these is above every factor of `slow-disk`, so that one strength can hold either.
const DISK_LATENCIES_US: RangeInclusive<u64> = 100..=60_000_000;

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
    /// A member reaches a coverage mark that none has reached for half a second, for example by cutting a torn tail.
    RareBranch,
    /// The program has a watch.
    Watch,
    /// The program has a lease.
    Lease,
    /// The program holds a lock, or leads an election.
    LockHolder,
    /// The program waits in the queue of a lock or an election.
    LockWaiter,
    /// A member receives a request other than a range, a put, a deletion, a transaction or a keepalive.
    Request,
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
    /// The variant of the kind. By default, a timed fault has the plain variant, and a random fault draws one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variant: Option<Variant>,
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
            variant: None,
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
        match self.kind.placing() {
            Placing::Member => false,
            Placing::MemberOrAll => self.place == FaultTarget::default(),
            Placing::All => true,
        }
    }

    /// Returns whether this entry asks for no fault, which is how a sweep turns it off.
    #[doc(hidden)]
    pub fn is_off(&self) -> bool {
        self.per_minute.is_some_and(|rate| rate.max == 0) || self.at_ms.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns the field that makes this fault wait for an event in the cluster, with its wording for a message. Only
    /// the core level observes those events.
    pub fn waits_for(&self) -> Option<(&'static str, &'static str)> {
        (self.when.is_some() && !self.waits_for_program()).then_some(("when", "`when`"))
    }

    pub(super) fn waits_for_program(&self) -> bool {
        self.when.is_some_and(|when| When::OF_PROGRAMS.contains(&when))
    }

    fn check_places(&self) -> Result<(), (&'static str, String)> {
        use FaultKind::Bridge;
        let name = self.kind.name();
        let is_of_all = self.kind.placing() == Placing::All;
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

    fn check_variant(&self, variant: Variant) -> Result<(), String> {
        let name = self.kind.name();
        let known = Vec::from_iter(self.kind.variants().iter().map(|it| it.variant.name()));
        if known.is_empty() {
            Err(format!("fault `{name}` has no variants"))
        } else if !known.contains(&variant.name()) {
            Err(format!("the variants of fault `{name}` are `{}`", known.join("`, `")))
        } else if self.names_sides() {
            Err(format!("fault `{name}` with `to` or several members cuts exactly those links, so it has no variants"))
        } else {
            Ok(())
        }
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
        errors.extend(self.variant.and_then(|variant| self.check_variant(variant).err()).map(|what| ("variant", what)));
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

impl Scenario {
    /// Returns the kind of each fault that `[[faults]]` or a step asks for.
    pub(crate) fn written_kinds(&self) -> Vec<FaultKind> {
        let of_steps = self.commands().filter_map(|(_, command)| match command {
            Command::Fault { spec, .. } => Some(spec.kind),
            _ => None,
        });
        let of_entries = self.faults.iter().flatten().filter(|spec| !spec.is_off()).map(|spec| spec.kind);
        of_entries.chain(of_steps).collect()
    }

    /// Returns whether the scenario's author has written a fault of this kind, rather than a swarm having drawn it.
    #[doc(hidden)]
    pub fn asks_for(&self, kind: FaultKind) -> bool {
        self.phases.exact_faults.unwrap_or(self.only.is_none() && !self.swarm) && self.written_kinds().contains(&kind)
    }

    /// Returns whether a run should have a fault, even if its seed draws none.
    pub(crate) fn expects_faults(&self) -> bool {
        match &self.only {
            Some(only) if self.steps.is_empty() => !only.faults.is_empty(),
            _ => self.swarm && self.faults.is_none() || !self.written_kinds().is_empty(),
        }
    }
}
