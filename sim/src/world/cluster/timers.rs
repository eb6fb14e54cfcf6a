//! Schedules members' wake-ups by their own clocks and link up/down notifications, and defers the events of paused
//! and slow members.

use std::collections::VecDeque;

use detcd_core::Instant;

use super::Cluster;
use crate::history::MS;
use crate::machine::MachineId;
use crate::observe::Delay;
use crate::prng::{Domain, below};
use crate::scenario::FaultKind;
use crate::world::event::Event;
use crate::world::run::Run;

/// A node that wants to be woken at once is woken this much later, so that time always advances.
const WAKE_STEP_NS: u64 = 1_000;
/// Until the faults end, a slice of work may take this long, so that inputs arrive between the slices.
const SLICE_NS_MAX: u64 = 5 * MS;

impl Cluster {
    /// Plans the wake-up that the node asks for, if it is earlier than the one that is planned.
    pub fn plan_wakeup(&mut self, run: &mut Run<'_>, machine: MachineId) {
        if let Some(node) = &self[machine].process.node {
            self.plan_wakeup_at(run, machine, node.next_wakeup().at);
        }
    }

    /// Schedules a wakeup at this time of the member's clock.
    pub fn plan_wakeup_at(&mut self, run: &mut Run<'_>, machine: MachineId, wakeup: Instant) {
        let host = &mut self[machine];
        let at = host.clock.when(wakeup);
        let mut step_ns = WAKE_STEP_NS;
        if at <= run.now() && run.now() < run.plan.heal_at {
            let draw = run.prng.draw(Domain::Read, &[machine.word(), run.now(), 0, 3]);
            step_ns += below(draw, 2 * SLICE_NS_MAX).saturating_sub(SLICE_NS_MAX);
            run.report_delay(Delay::Wakeup, step_ns);
        }
        let due_at = at.max(run.now() + step_ns);
        if at < u64::MAX
            && let Some((at, token)) = host.wakeups.plan(due_at)
        {
            if at > due_at {
                host.hits.record(FaultKind::LateWakeups);
            }
            run.at(at, Event::Wake { machine, token });
        }
    }

    /// Changes the rate of the machine's clock.
    pub fn set_clock_rate(&mut self, run: &mut Run<'_>, machine: MachineId, rate_ppm: u64) {
        let host = &mut self[machine];
        host.clock.set_rate(run.now(), rate_ppm);
        host.wakeups.reschedule();
        self.plan_wakeup(run, machine);
    }

    /// Makes the machine's clock jump ahead.
    pub fn step_clock(&mut self, run: &mut Run<'_>, machine: MachineId, ahead_ns: u64) {
        let host = &mut self[machine];
        host.clock.step(run.now(), ahead_ns);
        if host.is_up() {
            host.hits.record(FaultKind::ClockStep);
        }
        host.wakeups.reschedule();
        self.plan_wakeup(run, machine);
    }

    /// Ends the delay of the member's wakeups, unless another fault still delays them.
    pub fn wake_in_time(&mut self, run: &mut Run<'_>, machine: MachineId) {
        if self[machine].wakeups.come_in_time(run.now()) {
            self.plan_wakeup(run, machine);
        }
    }

    /// Returns the queue in which `event` must wait because its member is paused or busy, if it must.
    pub fn deferral_queue(&mut self, event: &Event, now: u64) -> Option<&mut VecDeque<Event>> {
        let machine = match event {
            Event::Wake { machine, .. }
            | Event::ReadDue { machine, .. }
            | Event::JobDue { machine, .. }
            | Event::HashDue { machine, .. }
            | Event::KeysDue { machine }
            | Event::Archiver { machine, .. }
            | Event::MemoryDue { machine, .. }
            | Event::LinkHint { machine, .. }
            | Event::LinkReport { machine, .. }
            | Event::Arrive { machine, .. }
            | Event::Probe { machine, .. }
            | Event::Hangup { machine, .. }
            | Event::StreamIn { machine, .. }
            | Event::Conversation { machine, .. } => *machine,
            Event::Frame { to, .. } => *to,
            _ => return None,
        };
        let host = &mut self[machine];
        (host.is_up() && host.holds_up_input(now)).then_some(&mut host.faults.deferred)
    }

    /// Lets the step that a member has just taken last for a while, if the member is slow.
    pub fn occupy(&mut self, run: &mut Run<'_>, machine: MachineId) {
        let draw = || run.prng.draw(Domain::Read, &[machine.word(), run.now(), 0, 4]);
        if let Some(until) = self[machine].faults.occupy(run.now(), draw) {
            self[machine].hits.record(FaultKind::SlowMember);
            run.at(until, Event::Idle { machine });
        }
    }

    /// Takes the oldest deferred event of a member that is no longer busy, and schedules a look for the next. The event
    /// must happen at once: if it were scheduled, it could be deferred again, behind younger ones.
    pub fn take_deferred(&mut self, run: &mut Run<'_>, machine: MachineId) -> Option<Event> {
        let faults = &mut self[machine].faults;
        let event = if faults.is_blocked(run.now()) { None } else { faults.deferred.pop_front() }?;
        run.at(run.now(), Event::Idle { machine });
        Some(event)
    }

    /// Schedules the events that were deferred while the member was paused.
    pub fn resume(&mut self, run: &mut Run<'_>, machine: MachineId) {
        while let Some(event) = self[machine].faults.deferred.pop_front() {
            run.at(run.now(), event);
        }
    }
}
