//! The rules of `alarms` for full disks and low memory. They are checked at the member that returns the error, so a
//! fault explains only the requests that were pending while it had its effect (contract, section 1.5).
//!
//! * A member that has measured 90 % of its memory limit accepts no request that adds data.
//! * It refuses one with "a member is low on memory" only from then on until it has measured less than 85 %, or while
//!   its store has the NOMEMORY alarm. Only a member that has measured 90 % has that alarm.
//! * The shares include the reserve for deleting all keys, beyond the 5 % that the limit leaves for it.
//! * A member that has never had a vote does not have that alarm.
//! * A learner reports a shortage only while it may be low on memory, or after a snapshot did not fit.
//!
//! `disk_space` has the rules for disks.

use detcd_core::api::{Request, Status};
use detcd_core::types::{CallId, NodeId};
use detcd_core::{Mark, MemoryUse, Note, StoreView};

use super::disk_space::DiskSpace;
use super::peaks::Peaks;
use super::{Demand, NOMEMORY};
use crate::check::cluster_model::{ClusterModel, MemberModel};
use crate::check::{CheckConfig, Excuse, Excuses, Finding, Source};
use crate::history::Nanos;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed};
use crate::sorted::SortedMap;

const LOW_PERCENT: u64 = 90;
const NORMAL_PERCENT: u64 = 85;
const DELETION_PERCENT: u64 = 5;
/// Before this cluster version, a member that is low on memory raises NOSPACE.
const NOMEMORY_SINCE: u64 = 5;

#[derive(Debug)]
struct Call {
    name: &'static str,
    arrived_at: Nanos,
    demand: Demand,
    /// Whether the member has been low on memory for all of the time since, or may have been for some of it.
    was_always_low: bool,
    was_ever_low: bool,
    /// Whether the member's last step may have applied an activation of the alarm, this call and a deactivation.
    may_have_met_alarm: bool,
}

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    calls: SortedMap<CallId, Call>,
    is_low: bool,
    may_be_low: bool,
    has_alarm: bool,
    version: u64,
    deletion_bytes: u64,
    peaks: Peaks,
    has_refused_snapshot: bool,
}

impl Member {
    /// Checks that a shortage which begins in a step with these `notes` has a cause.
    fn check_shortage(&mut self, notes: &[Note]) -> Result<(), Finding> {
        let has = |mark: Mark| notes.contains(&Note::Mark(mark.text()));
        self.has_refused_snapshot |= has(Mark::SnapshotTooLarge);
        if has(Mark::LearnerShortOfMemory) && !self.may_be_low && !self.has_refused_snapshot {
            return Err(finding!("reports a shortage of memory").but(Source::State, "it is not low on memory"));
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Resources {
    has_low_memory: bool,
    pub has_previous_release: bool,
    members: PerMachine<Member>,
    /// Whether each member has been low on memory in any incarnation.
    has_been_low: PerMachine<bool>,
    /// Whether a store has had each member as a voter, or it may run a release whose learners raise the alarm.
    may_raise: PerMachine<bool>,
    disk_space: DiskSpace,
    /// Whether a member may have raised NOSPACE for lack of memory.
    pub may_have_raised_nospace: bool,
}

impl Resources {
    pub fn new(config: &CheckConfig) -> Resources {
        let machines = config.members.count();
        Resources {
            has_low_memory: config.has_low_memory,
            has_previous_release: config.simulation.has_previous_release,
            members: PerMachine::new(machines, |_| Member::default()),
            has_been_low: PerMachine::new(machines, |_| false),
            may_raise: PerMachine::new(machines, |_| config.simulation.has_previous_release),
            disk_space: DiskSpace::new(machines, config.message_life),
            may_have_raised_nospace: false,
        }
    }

    pub fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel, excuses: &mut Excuses) -> Result<(), Finding> {
        let (machine, checked) = match seen.what {
            Observation::Stepped { machine, view, notes, .. } => {
                let checked = self.disk_space.stepped(seen.at, machine, &cluster[machine], view);
                let peaks = &mut self.members[machine].peaks;
                let member = &cluster[machine];
                let may_be_previous = self.has_previous_release && !member.is_of_this_release;
                let checked =
                    checked.and_then(|()| peaks.stepped(member, may_be_previous, notes.with_rare(), view, excuses));
                let checked = checked.and_then(|()| self.members[machine].check_shortage(notes.with_rare()));
                (machine, checked.and_then(|()| self.stepped(machine, cluster, view)))
            }
            Observation::Io { machine, event } => {
                (machine, self.io(seen.at, machine, &cluster[machine], event, excuses))
            }
            Observation::Crashed { machine } => {
                self.members[machine] = Member::default();
                self.disk_space.crashed(seen.at, machine);
                return Ok(());
            }
            Observation::Opened { machine } => {
                self.disk_space.opened(seen.at, machine);
                return Ok(());
            }
            _ => return Ok(()),
        };
        checked.map_err(|what| what.by(machine))
    }

    fn stepped(&mut self, machine: MachineId, cluster: &ClusterModel, view: &StoreView) -> Result<(), Finding> {
        if !self.has_low_memory {
            return Ok(());
        }
        let owners = view.alarms().into_iter().filter(|alarm| alarm.alarm == NOMEMORY).map(|it| NodeId(it.member_id));
        let owners: Vec<NodeId> = owners.collect();
        let was_low = |id: &&NodeId| cluster.ids.machine_of(**id).is_some_and(|owner| self.has_been_low[owner]);
        if let Some(owner) = owners.iter().find(|owner| !was_low(owner)) {
            return Err(finding!(
                "has the alarm NOMEMORY of {}, which was never low on memory",
                cluster.ids.name(*owner)
            ));
        }
        let MemberModel { status, status_before, .. } = &cluster[machine];
        if status.members != status_before.members && view.applied().0 > 0 {
            let voters = view.conf_state().voters;
            voters.iter().filter_map(|id| cluster.ids.machine_of(*id)).for_each(|voter| self.may_raise[voter] = true);
        }
        let has_voted = |id: &&NodeId| cluster.ids.machine_of(**id).is_some_and(|owner| self.may_raise[owner]);
        if let Some(owner) = owners.iter().find(|owner| !has_voted(owner)) {
            return Err(finding!("has the alarm NOMEMORY of {}, which has no vote", cluster.ids.name(*owner)));
        }
        let member = &mut self.members[machine];
        member.has_alarm = !owners.is_empty();
        member.version = view.version();
        member.deletion_bytes = view.deletion_bytes();
        let may_hide_alarm = status.applied.0 > status_before.applied.0 + 2 && self.has_been_low.iter().any(|it| *it);
        for call in member.calls.values_mut() {
            (call.was_ever_low, call.may_have_met_alarm) = (call.was_ever_low || member.has_alarm, may_hide_alarm);
        }
        Ok(())
    }

    fn measured(&mut self, machine: MachineId, model: &MemberModel, memory: MemoryUse) {
        let member = &mut self.members[machine];
        let percent_bytes = memory.limit_bytes / 100;
        let reserve_bytes = member.deletion_bytes.saturating_sub(DELETION_PERCENT * percent_bytes);
        let percent = (memory.used_bytes + reserve_bytes) / percent_bytes;
        if model.status.phase.takes_part() {
            member.peaks.measured(memory.limit_bytes);
        }
        member.is_low = percent >= LOW_PERCENT && model.status.phase.takes_part();
        member.may_be_low = percent >= LOW_PERCENT || member.may_be_low && percent >= NORMAL_PERCENT;
        self.has_been_low[machine] |= member.may_be_low;
        self.may_have_raised_nospace |= member.may_be_low && member.version < NOMEMORY_SINCE;
        for call in member.calls.values_mut() {
            call.was_always_low &= member.is_low;
            call.was_ever_low |= member.may_be_low;
        }
    }

    fn io(
        &mut self,
        now: Nanos,
        machine: MachineId,
        model: &MemberModel,
        event: IoEvent<'_>,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        if let IoEvent::DiskIssued { action, .. } = event {
            member.peaks.issued(action);
        }
        match event {
            IoEvent::MemoryMeasured(memory) => self.measured(machine, model, memory),
            IoEvent::Called { call, request, .. } => {
                let pending = Call::new(now, request, member);
                member.calls.insert(call, pending);
            }
            IoEvent::Canceled(call) => drop(member.calls.remove(&call)),
            IoEvent::Answered { call, error } => {
                let Some(call) = member.calls.remove(&call) else { return Ok(()) };
                let (name, adds_data) = (|| call.name.replace('_', " "), call.demand == Demand::Data);
                let checked = match error {
                    None if adds_data && call.was_always_low => {
                        return Err(finding!("accepts a {} request although it is low on memory", name()));
                    }
                    Some(Status::NoMemory) if !call.was_ever_low && call.may_have_met_alarm => {
                        excuses.count(Excuse::NoMemory);
                        Ok(())
                    }
                    Some(Status::NoMemory) if !call.was_ever_low => {
                        Err("it has neither the alarm nor a reason for one")
                    }
                    Some(Status::DiskFull) => {
                        excuses.count(Excuse::DiskFull);
                        self.disk_space.check_refusal(machine, call.arrived_at, now, call.demand)
                    }
                    _ => Ok(()),
                };
                let error = error.map(Status::message).unwrap_or_default();
                return checked
                    .map_err(|why| finding!("fails a {} request with \"{error}\"", name()).but(Source::State, why));
            }
            _ => self.disk_space.io(now, machine, model, event),
        }
        Ok(())
    }
}

impl Call {
    fn new(arrived_at: Nanos, request: &Request, member: &Member) -> Call {
        let (was_always_low, was_ever_low) = (member.is_low, member.may_be_low || member.has_alarm);
        Call {
            name: request.name(),
            arrived_at,
            demand: Demand::of(request),
            was_always_low,
            was_ever_low,
            may_have_met_alarm: false,
        }
    }
}
