//! Drives a [`Schedule`] for the runners that have no event queue of their own: the server level, real processes and
//! madsim. Such a runner sleeps until [`Driver::next_wakeup`], calls [`Driver::poll`], and makes the [`Change`]s.

use std::collections::BTreeMap;

use super::schedule::{Action, Schedule, Timer};
use super::{ClusterView, Episode, Strike};
use crate::machine::MachineId;
use crate::scenario::{FaultKind, FaultSpec, FaultTarget, Group, When};

/// A change that a runner makes to its cluster. A flapping partition is applied and reverted repeatedly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Put the strike into effect.
    Apply(Strike),
    /// Undo the strike.
    Revert(Strike),
}

/// A schedule together with its timers.
#[derive(Debug)]
pub struct Driver {
    schedule: Schedule,
    /// The timers by their time and the order in which they were set.
    timers: BTreeMap<(u64, u64), Timer>,
    timers_set: u64,
}

impl Driver {
    /// Begins the run of `schedule`.
    pub fn new(schedule: Schedule) -> Driver {
        let mut driver = Driver::on_hold(schedule);
        driver.begin(0);
        driver
    }

    /// Creates a driver that starts no planned fault before [`Driver::begin`].
    #[doc(hidden)]
    pub fn on_hold(mut schedule: Schedule) -> Driver {
        schedule.templates.iter_mut().for_each(widen_power_loss);
        Driver { schedule, timers: BTreeMap::new(), timers_set: 0 }
    }

    /// Ends the hold. Each planned fault is `delay` nanoseconds later than in the plan.
    #[doc(hidden)]
    pub fn begin(&mut self, delay: u64) {
        self.schedule.postpone(delay);
        let actions = self.schedule.begin();
        self.perform(actions, 0);
    }

    /// Like [`Schedule::notify`].
    #[doc(hidden)]
    pub fn notify(&mut self, event: When, machine: MachineId, now: u64) {
        let actions = self.schedule.notify(event, machine, now);
        self.perform(actions, now);
    }

    /// Like [`Schedule::dismiss`].
    #[doc(hidden)]
    pub fn dismiss(&mut self, strike: &Strike, why: &str) {
        self.schedule.dismiss(strike, why);
    }

    /// Returns the schedule, which knows the active strikes.
    pub fn schedule(&self) -> &Schedule {
        &self.schedule
    }

    /// Returns the time of the next timer, or `None` if nothing more will happen by itself.
    pub fn next_wakeup(&self) -> Option<u64> {
        self.timers.first_key_value().map(|((at, _), _)| *at)
    }

    /// Fires the next timer if it is due at `now`. The schedule sees the time for which the timer was set, so a runner
    /// that wakes up late neither skips a fault nor shifts the later ones.
    pub fn poll(&mut self, now: u64, cluster: &dyn ClusterView) -> Vec<Change> {
        let Some(entry) = self.timers.first_entry().filter(|entry| entry.key().0 <= now) else { return Vec::new() };
        let ((at, _), timer) = entry.remove_entry();
        let actions = self.schedule.fire(timer, at, cluster);
        self.admit_and_perform(actions, at, cluster)
    }

    /// Starts a fault that is not in the plan, at `fault.start`. Returns its targets and the changes, or `None` if it
    /// has no target.
    pub fn inject(
        &mut self,
        mut spec: FaultSpec,
        fault: Episode,
        cluster: &dyn ClusterView,
    ) -> Option<(Vec<MachineId>, Vec<Change>)> {
        spec.resolve_majorities(|name| self.schedule.has_group(name));
        widen_power_loss(&mut spec);
        let (machines, strikes) = self.schedule.draw_unplanned(&spec, fault, cluster)?;
        let starts = strikes.into_iter().map(Action::Start).collect();
        Some((machines, self.admit_and_perform(starts, fault.start, cluster)))
    }

    /// Ends the strike with this number before its time, if it is active.
    pub fn end(&mut self, number: usize, now: u64) -> Vec<Change> {
        let actions = Vec::from_iter(self.schedule.end(number));
        self.perform(actions, now)
    }

    /// Cancels all faults that have not started, and ends the active ones whose kind `can_end_early`.
    pub fn heal(&mut self, now: u64, can_end_early: fn(FaultKind) -> bool) -> Vec<Change> {
        self.timers.retain(|_, timer| matches!(timer, Timer::Flap(_) | Timer::End(_)));
        self.schedule.awaiting_event.clear();
        let ending = self.schedule.active().filter(|strike| can_end_early(strike.fault.kind));
        let numbers: Vec<usize> = ending.map(|strike| strike.number).collect();
        let interrupted = Vec::from_iter(self.schedule.active().map(|strike| strike.fault.id));
        self.schedule.healed.extend(interrupted);
        numbers.into_iter().flat_map(|number| self.end(number, now)).collect()
    }

    /// Judges the effects of the strikes that have ended, except for those that the runner `is_reverting`. Returns the
    /// numbers of those that had none.
    #[doc(hidden)]
    pub fn settle(&mut self, cluster: &dyn ClusterView, is_reverting: impl Fn(usize) -> bool) -> Vec<usize> {
        let mut numbers = self.schedule.unsettled();
        numbers.retain(|number| !self.schedule.is_active(*number) && !is_reverting(*number));
        numbers.retain(|number| !self.schedule.settle(*number, cluster));
        numbers
    }

    /// Does the same for all strikes, at the end of a run.
    #[doc(hidden)]
    pub fn settle_all(&mut self, cluster: &dyn ClusterView) -> Vec<usize> {
        let mut numbers = self.schedule.unsettled();
        numbers.retain(|number| !self.schedule.settle(*number, cluster));
        numbers
    }

    fn admit_and_perform(&mut self, mut actions: Vec<Action>, now: u64, cluster: &dyn ClusterView) -> Vec<Change> {
        actions.retain(|action| match action {
            Action::Start(strike) => self.schedule.admit(strike, cluster).is_ok(),
            _ => true,
        });
        self.perform(actions, now)
    }

    /// Sets the timers among `actions`, and turns the others into changes.
    fn perform(&mut self, actions: Vec<Action>, now: u64) -> Vec<Change> {
        let mut changes = Vec::new();
        for action in actions {
            match action {
                Action::SetTimer(at, timer) => {
                    self.timers.insert((at, self.timers_set), timer);
                    self.timers_set += 1;
                }
                Action::Start(strike) => {
                    changes.push(Change::Apply(strike.clone()));
                    let timers = self.schedule.applied(strike, now);
                    changes.extend(self.perform(timers, now));
                }
                Action::Flap { strike, is_cut: true } => changes.push(Change::Apply(strike)),
                Action::Flap { strike, is_cut: false } => changes.push(Change::Revert(strike)),
                Action::End { strike, is_applied } => changes.extend(is_applied.then_some(Change::Revert(strike))),
            }
        }
        // The timers of a strike that has ended must not keep the runner waiting.
        while let Some(entry) = self.timers.first_entry()
            && matches!(*entry.get(), Timer::Flap(number) | Timer::End(number) if !self.schedule.is_active(number))
        {
            entry.remove();
        }
        changes
    }
}

/// Makes all members the targets of a power loss, whatever its `place` says. Only the core level has a use for that
/// field: there, a power loss may wait for a disk operation of one member.
fn widen_power_loss(spec: &mut FaultSpec) {
    if spec.kind == FaultKind::PowerLoss {
        spec.place = FaultTarget::all_of(Group::Any);
    }
}
