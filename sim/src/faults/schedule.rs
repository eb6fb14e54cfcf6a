//! The fault schedule: a pure state machine that decides, at every level, when each planned fault starts, whom it
//! strikes, when it flaps and when it ends. A runner passes timers in, and performs the [`Action`]s that come out.
//!
//! * **Start.** A fault starts at its planned time. With `after`, it starts when its trigger starts, ends or is back;
//!   if the run lacks that trigger, as a shrunk one may, the planned time applies. With `when`, it starts shortly after
//!   the next such event in the cluster. No fault starts once the fault phase is over.
//! * **Targets** are resolved when the fault starts. Each target gets a [`Strike`]. The name of a fault that has not
//!   started selects nobody, and a fault without a target ends at once.
//! * **Exact faults.** With `phases.exact_faults`, a fault that has `at_ms` or `after` waits for a leader if it names
//!   one, avoids members that are down, and draws its partition again if that cuts nothing.
//! * **Variants.** Such a fault, and that of a step, has the plain variant of its kind unless it names another. Any
//!   other fault draws a variant.
//! * **Flapping.** A partition with `flap_ms` alternates between cut and healed until it ends.
//! * **Overlap.** Strikes are independent. A machine is affected until the last strike on it has ended, and the loss
//!   and delay of a link add up.

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::types::LogIndex;

use super::deviation::Outcomes;
use super::effects::Effects;
use super::partition::{flap_ns, links_to_cut};
use super::targets::{Links, Targets};
use super::{ClusterView, Episode, MS, Strike, delay_ns, some_of};
use crate::machine::MachineId;
use crate::network::Impairment;
use crate::prng::{below, nth};
use crate::scenario::{Count, Cue, FaultKind, FaultSpec, Group, Variant, When};

/// The interval at which the schedule checks whether the targets of a fault have recovered, or there is a leader.
const POLL_NS: u64 = 10 * MS;
/// How often a partition is drawn before it is given up. A draw may yield sides between which nothing is cut.
const DRAWS_MAX: u64 = 32;

/// A timer of the schedule, to be passed to [`Schedule::fire`] when it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    /// Starts the planned fault with this index.
    Start(usize),
    /// Flips the partition of the strike with this number.
    Flap(usize),
    /// Ends the strike with this number.
    End(usize),
    /// Checks whether the targets of the planned fault with this index have recovered.
    Recovery(usize),
}

/// What a runner has to do. It performs the actions of a list in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Fire the timer at this time. Timers with equal times fire in the order in which they were set.
    SetTimer(u64, Timer),
    /// Apply the strike, and then call [`Schedule::applied`] if it has to be reverted later.
    Start(Strike),
    /// Cut the links of a flapping partition again, or heal them.
    Flap {
        /// The partition.
        strike: Strike,
        /// Whether its links are to be cut.
        is_cut: bool,
    },
    /// The strike ends.
    End {
        /// The strike.
        strike: Strike,
        /// Whether it has to be reverted. A flapping partition may end while it is healed.
        is_applied: bool,
    },
}

/// The state of the faults of one run. All times are nanoseconds since the start of the run.
#[derive(Debug)]
pub struct Schedule {
    pub(super) templates: Vec<FaultSpec>,
    racks: BTreeMap<String, Vec<String>>,
    /// The end of the fault phase.
    heal_at: u64,
    planned: Vec<Episode>,
    /// For the ID of a trigger, the indexes of the planned faults that wait for it (`after`).
    followers: BTreeMap<u64, Vec<usize>>,
    /// The indexes of the planned faults that wait for an event in the cluster (`when`).
    pub(super) awaiting_event: Vec<usize>,
    /// By index, the machine of the event that a fault has waited for. It is the target if `place` allows that.
    preferred: BTreeMap<usize, MachineId>,
    /// The targets that each named fault chose last.
    chosen: BTreeMap<String, Vec<MachineId>>,
    /// By index, the scripted faults whose targets have not all recovered.
    scripts: BTreeMap<usize, Script>,
    /// By number, the strikes that have been applied and have not ended.
    active: BTreeMap<usize, Active>,
    /// The strike of a plain fault has that fault's index as its number. All others are numbered from here.
    next_number: usize,
    /// The value of `phases.exact_faults`.
    pub(crate) has_exact_faults: bool,
    /// Whether any fault has found a leader at its start.
    has_had_leader: bool,
    /// By index, since when faults have been waiting for a leader.
    awaiting_leader: BTreeMap<usize, u64>,
    /// The IDs of the faults that were active when a program called `heal`, which ends them or waits for their end.
    pub(super) healed: Vec<u64>,
    outcomes: Outcomes,
    effects: Effects,
}

/// The progress of a scripted fault: one that has a name, a trigger, several targets or explicit sides.
#[derive(Debug, Default)]
struct Script {
    /// The targets of `each` that have not been struck yet.
    remaining: Vec<MachineId>,
    /// The targets of the latest strikes.
    struck: Vec<MachineId>,
    via: Vec<MachineId>,
    /// The commit index when the latest strikes ended. Their targets have recovered when they have applied it.
    commit_at_end: Option<LogIndex>,
}

#[derive(Debug)]
struct Active {
    strike: Strike,
    flips: u64,
}

impl Active {
    fn is_applied(&self) -> bool {
        self.flips.is_multiple_of(2)
    }
}

impl Schedule {
    /// Creates the schedule of the `planned` faults, which were drawn from `templates`. `heal_at` is the end of the
    /// fault phase.
    pub fn new(
        templates: Vec<FaultSpec>,
        planned: Vec<Episode>,
        racks: BTreeMap<String, Vec<String>>,
        heal_at: u64,
    ) -> Schedule {
        Schedule {
            templates,
            racks,
            heal_at,
            next_number: planned.len(),
            planned,
            followers: BTreeMap::new(),
            awaiting_event: Vec::new(),
            preferred: BTreeMap::new(),
            chosen: BTreeMap::new(),
            scripts: BTreeMap::new(),
            active: BTreeMap::new(),
            healed: Vec::new(),
            has_exact_faults: false,
            has_had_leader: false,
            awaiting_leader: BTreeMap::new(),
            outcomes: Outcomes::default(),
            effects: Effects::default(),
        }
    }

    /// Moves the whole fault phase to a later time. The run must not have begun.
    pub(super) fn postpone(&mut self, delay: u64) {
        self.heal_at += delay;
        for fault in &mut self.planned {
            fault.start += delay;
            fault.end += delay;
        }
    }

    /// Begins the run: each planned fault waits for its trigger, its event or its time.
    pub fn begin(&mut self) -> Vec<Action> {
        let ids: BTreeSet<u64> = self.planned.iter().map(|fault| fault.id).collect();
        let mut actions = Vec::new();
        for (index, fault) in self.planned.iter().enumerate() {
            match fault.after.filter(|trigger| ids.contains(trigger)) {
                Some(trigger) => self.followers.entry(trigger).or_default().push(index),
                None if self.templates[fault.template()].when.is_some() => self.awaiting_event.push(index),
                None => actions.push(Action::SetTimer(fault.start, Timer::Start(index))),
            }
        }
        actions
    }

    /// Reports an event on `machine`. Of each template that waits for it, the first fault that is due starts soon.
    pub fn notify(&mut self, event: When, machine: MachineId, now: u64) -> Vec<Action> {
        let mut served_templates = BTreeSet::new();
        let is_due = |index: &mut usize| {
            let fault = &self.planned[*index];
            let template = fault.template();
            fault.start <= now && self.templates[template].when == Some(event) && served_templates.insert(template)
        };
        let mut actions = Vec::new();
        for index in Vec::from_iter(self.awaiting_event.extract_if(.., is_due)) {
            let fault = &mut self.planned[index];
            // The windows of races range from one fsync to a whole election: 100 µs to 1 s.
            let window_ns = 100_000 * 10u64.pow(u32::try_from(below(nth(fault.draw, 7), 5)).expect("below five"));
            let start = now + below(nth(fault.draw, 8), window_ns);
            if start >= self.heal_at {
                continue;
            }
            fault.end = (start + fault.duration_ns()).min(self.heal_at);
            fault.start = start;
            let hits_the_trigger = nth(fault.draw, 9).is_multiple_of(2);
            if hits_the_trigger {
                self.preferred.insert(index, machine);
            }
            actions.push(Action::SetTimer(start, Timer::Start(index)));
        }
        actions
    }

    /// Fires a timer that is due.
    pub fn fire(&mut self, timer: Timer, now: u64, cluster: &dyn ClusterView) -> Vec<Action> {
        match timer {
            Timer::Start(index) => self.start(index, now, cluster),
            Timer::Flap(number) => self.flap(number, now),
            Timer::End(number) => Vec::from_iter(self.end(number)),
            Timer::Recovery(index) => self.check_recovery(index, now, cluster),
        }
    }

    /// Draws the targets and strikes of a fault that is not in the plan. Returns `None` if it would have no effect.
    pub(crate) fn draw_unplanned(
        &mut self,
        spec: &FaultSpec,
        fault: Episode,
        cluster: &dyn ClusterView,
    ) -> Option<(Vec<MachineId>, Vec<Strike>)> {
        let spec = &FaultSpec { variant: spec.variant.or(spec.kind.plain_variant()), ..spec.clone() };
        let (machines, strikes) = (0..DRAWS_MAX).find_map(|attempt| {
            let fault = Episode { draw: nth(fault.draw, attempt), ..fault };
            let (machines, via) = self.choose(spec, fault.draw, cluster);
            let strikes = self.strikes(spec, fault, &machines, &via, cluster);
            (!strikes.iter().all(Strike::cuts_nothing)).then_some((machines, strikes))
        })?;
        self.outcomes.add_unplanned(spec, fault, strikes.len());
        Some((machines, strikes))
    }

    /// Returns whether a rack or a fault has this name.
    pub(super) fn has_group(&self, name: &str) -> bool {
        self.racks.contains_key(name) || self.templates.iter().any(|it| it.name.as_deref() == Some(name))
    }

    /// Records that `strike` is in effect, and sets its timers. One that was applied late keeps its duration.
    pub fn applied(&mut self, strike: Strike, now: u64) -> Vec<Action> {
        let Strike { number, fault, .. } = strike;
        self.active.insert(number, Active { strike, flips: 0 });
        let end = if now > fault.start { (now + fault.duration_ns()).min(self.heal_at) } else { fault.end };
        let flap = (fault.flap_ns > 0).then(|| Action::SetTimer(now + flap_ns(&fault, 0), Timer::Flap(number)));
        let end = (end != Episode::ENDLESS).then_some(Action::SetTimer(end, Timer::End(number)));
        flap.into_iter().chain(end).collect()
    }

    fn flap(&mut self, number: usize, now: u64) -> Vec<Action> {
        let Some(active) = self.active.get_mut(&number) else { return Vec::new() };
        active.flips += 1;
        vec![
            Action::Flap { strike: active.strike.clone(), is_cut: active.is_applied() },
            Action::SetTimer(now + flap_ns(&active.strike.fault, active.flips), Timer::Flap(number)),
        ]
    }

    /// Ends the strike with this number, if it is active.
    pub(crate) fn end(&mut self, number: usize) -> Option<Action> {
        let active = self.active.remove(&number)?;
        Some(Action::End { is_applied: active.is_applied(), strike: active.strike })
    }
}

/// Targets and triggers.
impl Schedule {
    fn template_of(&self, index: usize) -> &FaultSpec {
        &self.templates[self.planned[index].template()]
    }

    fn targets(&self, spec: &FaultSpec, cluster: &dyn ClusterView) -> Targets<'_> {
        let groups = || [&spec.place].into_iter().chain(&spec.to).chain(&spec.via).flat_map(|side| &side.of);
        // A removed member runs on for a while. Only its name, or a random fault on any machine, still selects it.
        let takes_removed = !self.is_exact(spec) && groups().all(|group| *group != Group::Follower);
        let mut members = cluster.candidates(spec);
        members.retain(|it| takes_removed || cluster.is_member(*it) || groups().any(|of| *of == Group::Machine(*it)));
        let leader = cluster.leader();
        let is_down = |machine| self.active().any(|it| it.fault.kind.stops_members() && it.affects(machine));
        let avoided = members.iter().copied().filter(|machine| self.is_exact(spec) && is_down(*machine)).collect();
        Targets { members, avoided, leader, racks: &self.racks, chosen: &self.chosen }
    }

    fn is_exact(&self, spec: &FaultSpec) -> bool {
        self.has_exact_faults && spec.per_minute.is_none() && spec.when.is_none()
    }

    /// Returns whether the times of a template are drawn, or are those of such a template.
    fn is_random(&self, spec: &FaultSpec) -> bool {
        let is_trigger =
            |other: &&FaultSpec| spec.after.as_ref().is_some_and(|it| other.name.as_ref() == Some(&it.fault));
        let mut triggers = self.templates.iter().filter(is_trigger);
        !self.has_exact_faults || spec.per_minute.is_some() || triggers.any(|trigger| self.is_random(trigger))
    }

    /// Returns the variant of a planned fault.
    pub fn planned_variant(&self, fault: &Episode) -> Option<Variant> {
        self.variant_of(&self.templates[fault.template()], fault)
    }

    fn variant_of(&self, spec: &FaultSpec, fault: &Episode) -> Option<Variant> {
        match spec.variant {
            _ if spec.names_sides() => None,
            Some(named) => Some(named),
            None if self.is_random(spec) => spec.kind.draw_variant(nth(fault.draw, 1)),
            None => spec.kind.plain_variant(),
        }
    }

    /// Returns whether a fault must wait while there is no leader. Followers exist from the first election on.
    fn needs_leader(&self, spec: &FaultSpec) -> bool {
        let sides = [&spec.place].into_iter().chain(&spec.to).chain(&spec.via);
        let mut groups = sides.flat_map(|side| side.of.iter().chain(&side.but));
        let is_role = |group: &Group| *group == Group::Leader || *group == Group::Follower && !self.has_had_leader;
        self.is_exact(spec) && !spec.affects_all() && groups.any(is_role)
    }

    fn start(&mut self, index: usize, now: u64, cluster: &dyn ClusterView) -> Vec<Action> {
        let fault = self.planned[index];
        self.has_had_leader |= cluster.leader().is_some();
        if cluster.leader().is_none() && self.needs_leader(self.template_of(index)) {
            self.awaiting_leader.entry(index).or_insert(now);
            if now + POLL_NS < self.heal_at {
                return vec![Action::SetTimer(now + POLL_NS, Timer::Start(index))];
            }
            self.outcomes.omit(&fault, "did not start: there was no leader until the fault phase ended".into());
            return Vec::new();
        }
        let end = now + fault.duration_ns();
        if let Some(since) = self.awaiting_leader.remove(&index) {
            self.outcomes.add_wait(&fault, now - since);
            self.planned[index] = Episode { start: now, end: end.min(self.heal_at), ..fault };
        }
        let spec = self.template_of(index);
        if self.is_exact(spec) && !spec.is_endless() && (now..end).contains(&self.heal_at) {
            let left_ms = (self.heal_at - now) / MS;
            self.outcomes.omit(&fault, format!("started so late that it lasted only {left_ms} ms"));
        }
        if self.template_of(index).is_scripted() {
            return self.start_script(index, now, cluster);
        }
        let strikes = Vec::from_iter(self.plain_strike(index, cluster));
        self.count_strikes(&fault, &strikes);
        strikes.into_iter().map(Action::Start).collect()
    }

    fn count_strikes(&mut self, fault: &Episode, strikes: &[Strike]) {
        if strikes.is_empty() {
            self.outcomes.omit(fault, "had no target: no member matched `place`".into());
        }
        strikes.iter().for_each(|_| self.outcomes.add_strike(fault));
    }

    /// Draws the links that a fault without explicit sides cuts.
    fn draw_links(&self, spec: &FaultSpec, strike: &Strike, cluster: &dyn ClusterView) -> Links {
        let Strike { fault, machine, variant, .. } = *strike;
        let redraws = if self.is_exact(spec) { DRAWS_MAX } else { 0 };
        let draws = [fault.draw].into_iter().chain((0..redraws).map(|n| nth(fault.draw, 400 + n)));
        let machines = cluster.machine_count();
        let mut cuts = draws.map(|draw| links_to_cut(machines, machine, &Episode { draw, ..fault }, variant));
        cuts.find(|links| !links.is_empty()).unwrap_or_default()
    }

    /// Chooses the one target of a fault that is not scripted.
    fn plain_strike(&self, index: usize, cluster: &dyn ClusterView) -> Option<Strike> {
        let fault = self.planned[index];
        let spec = self.template_of(index);
        let fitting = self.targets(spec, cluster).fitting(&spec.place, &[]);
        let preferred = self.preferred.get(&index).copied().filter(|machine| fitting.contains(machine));
        let machine = preferred.or_else(|| some_of(fitting, Count::One, nth(fault.draw, 0)).pop())?;
        let variant = self.variant_of(spec, &fault);
        let strike =
            Strike { number: index, fault, machine, affects_all: spec.affects_all(), links: Links::new(), variant };
        Some(Strike { links: self.draw_links(spec, &strike, cluster), ..strike })
    }

    fn start_script(&mut self, index: usize, now: u64, cluster: &dyn ClusterView) -> Vec<Action> {
        let fault = self.planned[index];
        let spec = self.template_of(index).clone();
        let (remaining, via) = self.choose(&spec, fault.draw, cluster);
        let mut actions = self.trigger_followers(index, Cue::Starts, now);
        actions.extend(self.strike_next(index, Script { remaining, via, ..Script::default() }, now, cluster));
        actions
    }

    /// Draws the machines of `place` and those of `via`, and records the former under the fault's name.
    fn choose(&mut self, spec: &FaultSpec, draw: u64, cluster: &dyn ClusterView) -> (Vec<MachineId>, Vec<MachineId>) {
        let (machines, via) = self.targets(spec, cluster).choose(spec, draw);
        self.chosen.extend(spec.name.clone().map(|name| (name, machines.clone())));
        (machines, via)
    }

    /// Strikes the next target of `each`, or else all targets.
    fn strike_next(&mut self, index: usize, mut script: Script, now: u64, cluster: &dyn ClusterView) -> Vec<Action> {
        if now >= self.heal_at {
            self.omit_remaining(index, &script);
            return Vec::new();
        }
        let fault = self.planned[index];
        let spec = self.template_of(index).clone();
        let later = if spec.place.count == Count::Each { script.remaining.len().saturating_sub(1) } else { 0 };
        script.struck = script.remaining.split_off(later);
        script.commit_at_end = None;
        let end = if script.struck.is_empty() { now } else { (now + fault.duration_ns()).min(self.heal_at) };
        let strikes = self.strikes(&spec, Episode { start: now, end, ..fault }, &script.struck, &script.via, cluster);
        self.count_strikes(&fault, &strikes);
        self.scripts.insert(index, script);
        strikes.into_iter().map(Action::Start).chain([Action::SetTimer(end, Timer::Recovery(index))]).collect()
    }

    /// Records the targets that a script has not reached when the fault phase ends.
    fn omit_remaining(&mut self, index: usize, script: &Script) {
        let names = Vec::from_iter(script.remaining.iter().map(MachineId::to_string)).join(", ");
        if !names.is_empty() {
            self.outcomes.omit(&self.planned[index], format!("did not reach {names} before the fault phase ended"));
        }
    }

    /// Returns a strike for each of `machines`. A partition with explicit sides and a fault of the whole cluster are
    /// one strike.
    fn strikes(
        &mut self,
        spec: &FaultSpec,
        fault: Episode,
        machines: &[MachineId],
        via: &[MachineId],
        cluster: &dyn ClusterView,
    ) -> Vec<Strike> {
        let affects_all = spec.affects_all();
        let variant = self.variant_of(spec, &fault);
        let mut strikes = Vec::new();
        for &machine in machines.iter().take(if affects_all || spec.names_sides() { 1 } else { usize::MAX }) {
            let fault = Episode { draw: nth(fault.draw, 300 + machine.word()), ..fault };
            let strike = Strike { number: self.next_number, fault, machine, affects_all, links: Links::new(), variant };
            let links = match spec.names_sides() {
                true => self.targets(spec, cluster).links_between_sides(spec, machines, via, fault.draw),
                false => self.draw_links(spec, &strike, cluster),
            };
            strikes.push(Strike { links, ..strike });
            self.next_number += 1;
        }
        strikes
    }

    /// Continues a scripted fault whose latest strikes have ended, as soon as their targets have recovered.
    fn check_recovery(&mut self, index: usize, now: u64, cluster: &dyn ClusterView) -> Vec<Action> {
        let mut script = self.scripts.remove(&index).expect("a script has one timer at a time");
        let has_just_ended = script.commit_at_end.is_none() && script.remaining.is_empty();
        let mut actions = if has_just_ended { self.trigger_followers(index, Cue::Ends, now) } else { Vec::new() };
        let commit = *script.commit_at_end.get_or_insert(cluster.commit_index());
        match script.struck.iter().all(|machine| cluster.has_recovered(*machine, commit)) {
            true if script.remaining.is_empty() => actions.extend(self.trigger_followers(index, Cue::IsBack, now)),
            true => actions.extend(self.strike_next(index, script, now, cluster)),
            false if now < self.heal_at => {
                self.scripts.insert(index, script);
                actions.push(Action::SetTimer(now + POLL_NS, Timer::Recovery(index)));
            }
            false => self.omit_remaining(index, &script),
        }
        actions
    }

    /// Sets the start timers of the faults that wait for this `cue` of the planned fault `trigger`.
    fn trigger_followers(&self, trigger: usize, cue: Cue, now: u64) -> Vec<Action> {
        let followers = self.followers.get(&self.planned[trigger].id).into_iter().flatten();
        let waiting =
            followers.filter(|index| self.template_of(**index).after.as_ref().is_some_and(|it| it.cue == cue));
        waiting.map(|index| Action::SetTimer(now + delay_ns(self.template_of(*index)), Timer::Start(*index))).collect()
    }
}

/// The combined effect of overlapping strikes.
impl Schedule {
    /// Returns the strikes that have been applied and have not ended, including partitions that have flapped open.
    pub fn active(&self) -> impl Iterator<Item = &Strike> {
        self.active.values().map(|active| &active.strike)
    }

    /// Returns whether the strike with this number is active.
    pub fn is_active(&self, number: usize) -> bool {
        self.active.contains_key(&number)
    }

    /// Returns whether any active strike of this kind affects `machine`.
    pub fn affects(&self, kind: FaultKind, machine: MachineId) -> bool {
        self.active().any(|strike| strike.fault.kind == kind && strike.affects(machine))
    }

    /// Returns whether the strike with this number cuts the link from `from` to `to` now.
    pub fn cuts(&self, number: usize, from: MachineId, to: MachineId) -> bool {
        self.active.get(&number).is_some_and(|active| active.is_applied() && active.strike.links.contains(&(from, to)))
    }

    /// Returns the active `loss` and `delay` strikes, for [`Network::impair`](crate::network::Network::impair).
    pub fn impairments(&self) -> impl Iterator<Item = (Option<MachineId>, Impairment)> {
        self.active().filter_map(|strike| {
            let impairment = match strike.fault.kind {
                FaultKind::Loss => Impairment { loss_permille: strike.fault.strength, delay_ns: 0 },
                FaultKind::Delay => Impairment { loss_permille: 0, delay_ns: strike.fault.strength * MS },
                _ => return None,
            };
            Some((strike.target(), impairment))
        })
    }

    /// Returns whether a fault waits for nothing but `event`.
    #[doc(hidden)]
    pub fn is_due(&self, event: When, now: u64) -> bool {
        let mut due = self.awaiting_event.iter().take_while(|index| self.planned[**index].start <= now);
        due.any(|index| self.template_of(*index).when == Some(event))
    }

    /// Returns whether any fault still waits for an event in the cluster.
    pub fn awaits_events(&self) -> bool {
        !self.awaiting_event.is_empty()
    }
}

mod results;
#[cfg(test)]
mod tests;
