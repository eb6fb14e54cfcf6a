//! The `answers` checker: a missing answer is as wrong as a false one.
//!
//! The *path* of a request consists of its member, the leader, a quorum, and the links between them. While nothing
//! obstructs that path, the request must be answered within [`bound`]. Each obstacle is an [`Excuse`], and restarts the
//! wait. So a timeout is accepted only with an obstacle, or if the client's deadline was shorter than the bound.
//!
//! Requests that wait for something else, such as a sweep or a leadership transfer, are left to `requests`,
//! `reconfiguration` and `versions`.

// `answers` requires: 1 Duration of a write or a linearizable read

use std::collections::VecDeque;

use detcd_core::api::Request;
use detcd_core::types::{CallId, DiskOp, LogIndex};
use detcd_core::{Note, Phase, Readiness, Role};

use super::cluster_model::ClusterModel;
use super::requests::is_timeout;
use super::responses::entry_of;
use super::{CheckConfig, Detail, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, SimulationConfig};
use super::{Source, Standalone, Violation};
use crate::history::{MS, Nanos};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{Conditions, IoEvent, KernelEvent, Observation, Observed, PeerFrame};
use crate::plan::USERS_SINCE;
use crate::sorted::SortedMap;

const NAME: &str = "answers";

/// Both ends give up a snapshot transfer that has been silent for this many election timeouts.
const SNAPSHOT_ELECTION_TIMEOUTS: u64 = 4;

/// The longest chain of messages for one request: three ReadIndex rounds of a follower (the one in flight, one for a
/// token, and its own), each of which waits for a round of the leader, and the notice of a commit.
const MESSAGES_MAX: u64 = 20;
/// So many of them may have tail latency.
const TAILS_MAX: u64 = 4;

/// Returns the election timeout by the slowest clock.
fn election_timeout(config: &SimulationConfig) -> Nanos {
    config.election_timeout * 1_000_000 / 1_000_000_u64.saturating_sub(config.clock_lag_ppm_max.unwrap_or(0)).max(1)
}

/// Returns how long an answer may take: for the retry of what an earlier fault has dropped, for its messages, and for
/// two fsyncs in turn. Half an election timeout covers heartbeat intervals and short waits for bandwidth.
fn bound(config: &SimulationConfig) -> Nanos {
    let messages = MESSAGES_MAX * config.delivered_within + TAILS_MAX * config.tail_latency;
    3 * election_timeout(config) / 2 + messages + 2 * config.durable_within
}

/// Returns whether a request needs no more than a log entry or a ReadIndex round.
fn is_judged(request: &Request) -> bool {
    use Request::{Defragment, Downgrade, HashKv, MemberAdd, MemberPromote, MemberRemove, MemberUpdate, MoveLeader};
    match request {
        Request::Compact(compact) => !compact.physical,
        Defragment(_) | Downgrade(_) | HashKv(_) | MoveLeader(_) => false,
        MemberAdd(_) | MemberPromote(_) | MemberRemove(_) | MemberUpdate(_) => false,
        _ => true,
    }
}

#[derive(Clone, Copy, Debug)]
struct Call {
    name: &'static str,
    arrived_at: Nanos,
    is_write: bool,
}

/// One incarnation of a member.
#[derive(Debug, Default)]
struct Member {
    /// The pending calls. Their IDs rise with their arrival.
    calls: SortedMap<CallId, Call>,
    /// The last obstacle on its path, and until when it lasts.
    obstacle: Option<(Nanos, Excuse)>,
    /// Whether there was one when the path was last examined.
    is_obstructed: bool,
    /// When a leader has sent it the refusals that have not arrived, by the IDs of their requests.
    refusals: SortedMap<(u64, u64), Nanos>,
    /// The disk operations in flight, oldest first. One that a fault has slowed may outlast the fault.
    disk_ops: VecDeque<(DiskOp, Nanos)>,
}

/// Checks that requests are answered in time.
pub(super) type Answers = Standalone<AnswersCheck>;

#[derive(Debug)]
pub(super) struct AnswersCheck {
    config: SimulationConfig,
    conditions: Conditions,
    members: PerMachine<Member>,
    /// Until when each member may be waiting for a snapshot, unless it catches up by appends.
    snapshot_until: PerMachine<Nanos>,
    /// The requests that may cause a leadership transfer, and when they time out.
    transfers: SortedMap<(MachineId, CallId), Nanos>,
    /// The last index of a leader's log at recent times.
    appended: VecDeque<(Nanos, LogIndex)>,
    /// The entries up to this one were appended more than a quarter of the bound ago.
    old: LogIndex,
    excuses: Excuses,
}

impl FromConfig for AnswersCheck {
    fn new(config: &CheckConfig) -> AnswersCheck {
        AnswersCheck {
            config: config.simulation.clone(),
            conditions: Conditions::default(),
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            snapshot_until: PerMachine::new(config.members.count(), |_| 0),
            transfers: SortedMap::new(),
            appended: VecDeque::new(),
            old: LogIndex(0),
            excuses: Excuses::default(),
        }
    }
}

impl AnswersCheck {
    /// Returns what keeps `machine` from working with `leader`, if anything.
    fn obstacle_at(&self, cluster: &ClusterModel, now: Nanos, machine: MachineId, leader: MachineId) -> Option<Excuse> {
        let status = &cluster[machine].status;
        let is_cut = |link| self.conditions.cut_links.contains(link);
        let is_slow = |(_, issued_at): &(DiskOp, Nanos)| now - issued_at > self.config.durable_within;
        if self.conditions.faulty.contains(&machine) || self.members[machine].disk_ops.front().is_some_and(is_slow) {
            Some(Excuse::FaultOnPath)
        } else if [(machine, leader), (leader, machine)].iter().any(is_cut) {
            Some(Excuse::PartitionOnPath)
        } else if status.phase != Phase::Serving || status.readiness < Readiness::Ready || cluster[machine].is_removed {
            Some(Excuse::RestartOnPath)
        } else if (status.term, status.leader) != (cluster[leader].status.term, cluster[leader].id)
            || self.transfers.values().any(|until| now < *until)
        {
            Some(Excuse::ElectionOnPath)
        } else {
            let awaits_snapshot = cluster[machine].is_installing || now < self.snapshot_until[machine];
            let is_writing = status.durable < status.last && !self.members[machine].disk_ops.is_empty();
            let is_working = is_writing || status.applied < status.commit.min(status.durable);
            (awaits_snapshot || is_working && status.applied < self.old).then_some(Excuse::BacklogOnPath)
        }
    }

    /// Returns an obstacle on the path of the requests to `machine`, if there is one.
    fn obstacle_on_path(&self, cluster: &ClusterModel, now: Nanos, machine: MachineId) -> Option<Excuse> {
        let leader = cluster.ids.machine_of(cluster[machine].status.leader).unwrap_or(machine);
        let obstacle_at = |machine| self.obstacle_at(cluster, now, machine, leader);
        obstacle_at(machine).or_else(|| obstacle_at(leader)).or_else(|| {
            let voters = &cluster[leader].conf().voters;
            let spare = voters.len().saturating_sub(1) / 2;
            voters.iter().filter_map(|id| obstacle_at(cluster.ids.machine_of(*id)?)).nth(spare)
        })
    }

    fn obstruct(&mut self, machine: MachineId, until: Nanos, excuse: Excuse) {
        let obstacle = &mut self.members[machine].obstacle;
        *obstacle = obstacle.filter(|(known, _)| *known > until).or(Some((until, excuse)));
    }

    fn obstruct_all(&mut self, until: Nanos, excuse: Excuse) {
        self.members.machines().for_each(|machine| self.obstruct(machine, until, excuse));
    }

    /// Examines the path of a member, and checks its oldest call.
    fn check_member(&mut self, cluster: &ClusterModel, now: Nanos, machine: MachineId) -> Result<(), Finding> {
        let Some((&id, &call)) = self.members[machine].calls.first_key_value() else {
            self.members[machine].is_obstructed = false;
            self.members[machine].refusals.clear();
            return Ok(());
        };
        let current = self.obstacle_on_path(cluster, now, machine);
        let member = &mut self.members[machine];
        let was_obstructed = std::mem::replace(&mut member.is_obstructed, current.is_some());
        let (until, last) = member.obstacle.unzip();
        if let Some(excuse) = current.or(last.filter(|_| was_obstructed)) {
            self.obstruct(machine, now, excuse);
            return Ok(());
        }
        let clear_ns = now.saturating_sub(call.arrived_at.max(until.unwrap_or(0)));
        if clear_ns <= bound(&self.config) {
            return Ok(());
        }
        if call.is_write && member.refusals.values().any(|sent_at| *sent_at >= call.arrived_at) {
            member.calls.remove(&id);
            self.excuses.count(Excuse::RefusalLost);
            return Ok(());
        }
        let name = call.name.replace('_', " ");
        let leader = cluster.ids.name(cluster[machine].status.leader);
        let path = format!("it, the leader {leader} and a quorum have had no fault for {} ms", clear_ns / MS);
        Err(finding!("does not answer a {name} request").although(Source::Faults, path).about(id).by(machine))
    }

    /// Notes a backlog if a step has made progress on entries that were appended long ago.
    fn record_progress(&mut self, cluster: &ClusterModel, now: Nanos, machine: MachineId) {
        let status = &cluster[machine].status;
        let before = &cluster[machine].status_before;
        if status.role == Role::Leader && status.last > before.last {
            self.appended.push_back((now, status.last));
        }
        while let Some((_, last)) = self.appended.pop_front_if(|(at, _)| now - *at > bound(&self.config) / 4) {
            self.old = last;
        }
        let advances = |from, to| from < to && from < self.old;
        if advances(before.applied, status.applied) || advances(before.durable, status.durable) {
            self.obstruct_all(now, Excuse::BacklogOnPath);
        }
    }

    fn finish_call(&mut self, machine: MachineId, id: CallId, has_timed_out: bool) {
        if !has_timed_out {
            self.transfers.remove(&(machine, id));
        }
        let member = &mut self.members[machine];
        let Some(call) = member.calls.remove(&id).filter(|_| has_timed_out) else { return };
        let obstacle = member.obstacle.filter(|(until, _)| *until >= call.arrived_at);
        self.excuses.count(obstacle.map_or(Excuse::ShortDeadline, |(_, excuse)| excuse));
    }

    fn record_io(&mut self, cluster: &ClusterModel, now: Nanos, machine: MachineId, event: IoEvent<'_>) {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Called { caller, request, .. }
                if cluster[machine].status.version < USERS_SINCE
                    && entry_of(request, caller).is_some_and(|entry| entry.auth.is_some()) =>
            {
                self.excuses.count(Excuse::AwaitsVersion)
            }
            IoEvent::Called { call, request, .. } if is_judged(request) => {
                member.calls.insert(call, Call { name: request.name(), arrived_at: now, is_write: request.is_write() });
            }
            IoEvent::Called { call, request: Request::MoveLeader(_) | Request::MemberRemove(_), .. } => {
                // A leader appends nothing during a transfer, and retries that until the request times out.
                self.transfers.retain(|_, until| *until > now);
                self.transfers.insert((machine, call), now + self.config.request_timeout());
            }
            IoEvent::Answered { call, error } => self.finish_call(machine, call, error.is_some_and(is_timeout)),
            IoEvent::Canceled(call) => self.finish_call(machine, call, true),
            IoEvent::Sent { to, frame: PeerFrame::ForwardReply { id, refusal: Some(_) } } => {
                let Some(follower) = cluster.ids.machine_of(to) else { return };
                self.members[follower].refusals.insert(*id, now);
            }
            IoEvent::Received { frame: PeerFrame::ForwardReply { id, .. }, .. } => _ = member.refusals.remove(id),
            IoEvent::DiskIssued { op, .. } => member.disk_ops.push_back((op, now)),
            IoEvent::DiskDone { op, .. } => member.disk_ops.retain(|(other, _)| *other != op),
            _ => {}
        }
    }
}

impl ModelChecker for AnswersCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{ForwardReply, Kernel, MessageFate};
        Interest::MEMBERS.and(Interest::CALLS).and(Interest::DISKS).with(&[ForwardReply, Kernel, MessageFate])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let now = seen.at;
        let violation = |finding: Finding| finding.liveness(NAME, now);
        match seen.what {
            _ if !self.config.is_core_level => {}
            Observation::Stepped { machine, notes, .. } => {
                if notes.with_rare().iter().any(|note| matches!(note, Note::Installed { .. })) {
                    let calls = &mut self.members[machine].calls;
                    let writes = calls.values().filter(|call| call.is_write).count();
                    calls.retain(|_, call| !call.is_write);
                    self.excuses.add(Excuse::WriteInSnapshot, writes as u64);
                }
                // An append may still be in flight when a snapshot is announced.
                let is_current =
                    cluster[machine].status.last >= self.appended.back().map_or(self.old, |(_, last)| *last);
                if is_current && notes.all().iter().any(|note| matches!(note, Note::Appended { .. })) {
                    self.snapshot_until[machine] = 0;
                }
                self.record_progress(cluster, now, machine);
                self.check_member(cluster, now, machine).map_err(violation)?;
            }
            Observation::Kernel(KernelEvent::ConditionsChanged { conditions, .. }) => {
                self.conditions.clone_from(conditions);
                self.members.machines().try_for_each(|it| self.check_member(cluster, now, it)).map_err(violation)?;
            }
            Observation::Kernel(KernelEvent::MessageLost) => self.obstruct_all(now, Excuse::LossOnPath),
            Observation::Kernel(KernelEvent::MessageQueued(until))
                if 4 * MESSAGES_MAX * (until - now) > self.config.election_timeout =>
            {
                self.obstruct_all(until, Excuse::LossOnPath)
            }
            Observation::Kernel(KernelEvent::SnapshotSent(to)) => {
                self.snapshot_until[to] = now + SNAPSHOT_ELECTION_TIMEOUTS * election_timeout(&self.config)
            }
            Observation::Io { machine, event } => self.record_io(cluster, now, machine, event),
            Observation::Crashed { machine } => self.members[machine] = Member::default(),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::api::Caller;
    use detcd_core::types::NodeId;

    use super::*;
    use crate::check::observations::{Script, judge};
    use crate::machine::{M1, M2, M3};

    /// Returns whether a put may be pending on the follower m2 for 2 s, if `meanwhile` happens after 1 s.
    fn may_wait(meanwhile: impl FnOnce(&mut Script)) -> bool {
        let simulation = SimulationConfig { is_core_level: true, election_timeout: 1_000 * MS, ..Default::default() };
        let verdict = judge(Answers::new(&CheckConfig { simulation, ..CheckConfig::new(3) }), |run| {
            for machine in [M1, M2, M3] {
                run.status(machine).leader = NodeId(1);
                run.status(machine).readiness = Readiness::Ready;
                run.notes(machine, &[]);
            }
            let request = &Request::Put(Default::default());
            run.lead(M1, 1).io(M2, IoEvent::Called { call: CallId(1), caller: &Caller::Nobody, request });
            meanwhile(run.at_ms(1_000));
            run.at_ms(2_000).notes(M2, &[]);
        });
        verdict.is_ok()
    }

    fn may_wait_under(faulty: &[MachineId], cut_links: &[(MachineId, MachineId)]) -> bool {
        let conditions = &Conditions { faulty: faulty.into(), cut_links: cut_links.into(), ..Conditions::default() };
        may_wait(|run| _ = run.kernel(KernelEvent::ConditionsChanged { conditions, voters: &[] }))
    }

    #[test]
    fn only_a_fault_on_the_path_of_a_request_excuses_a_missing_answer() {
        assert!(!may_wait(|_| {}));
        assert!(!may_wait_under(&[M3], &[(M1, M3), (M2, M3)]));
        assert!(may_wait_under(&[M1], &[]));
        assert!(may_wait_under(&[], &[(M2, M1)]));
        assert!(may_wait(|run| _ = run.kernel(KernelEvent::MessageLost)));
        assert!(may_wait(|run| _ = run.kernel(KernelEvent::MessageQueued(1_100 * MS))));
        assert!(!may_wait(|run| _ = run.kernel(KernelEvent::MessageQueued(1_001 * MS))));
    }
}
