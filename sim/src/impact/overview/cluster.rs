//! Follows the members and the faults, to say at any moment what keeps the cluster from serving.

use std::fmt;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::AlarmType;
use detcd_core::{NodeStatus, Note, Phase, Role, Standing};

use super::{Bucket, MemberSummary, State};
use crate::facts::Facts;
use crate::history::Nanos;
use crate::impact::tally::Class;
use crate::machine::MachineId;
use crate::scenario::FaultKind;
use crate::scenario::kinds::Victim;
use crate::sorted::SortedMap;

/// A member that has this many entries more to apply than another is catching up.
const BEHIND_ENTRIES: u64 = 50;

/// What a real member has reported in a `Status` response, and a history does not have.
#[derive(Clone, Debug)]
pub struct Sample {
    /// When the response arrived.
    pub at: Nanos,
    /// The member.
    pub machine: MachineId,
    /// Its applied index.
    pub applied: u64,
    /// An active alarm.
    pub alarm: Option<AlarmType>,
    /// The voters, if they are not the founders.
    pub voters: Vec<MachineId>,
}

/// A set of machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Machines(u128);

impl Machines {
    fn iter(self) -> impl Iterator<Item = MachineId> {
        MachineId::first(128 - self.0.leading_zeros() as usize).filter(move |it| self.0 >> it.place() & 1 == 1)
    }

    fn filter(self, keep: impl Fn(MachineId) -> bool) -> Machines {
        self.iter().filter(|machine| keep(*machine)).collect()
    }

    pub fn count(self) -> u32 {
        self.0.count_ones()
    }
}

impl FromIterator<MachineId> for Machines {
    fn from_iter<I: IntoIterator<Item = MachineId>>(all: I) -> Machines {
        Machines(all.into_iter().fold(0, |set, it| set | 1_u128.unbounded_shl(it.place() as u32)))
    }
}

impl fmt::Display for Machines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(|machine| machine.to_string())).join(", "))
    }
}

/// What keeps an operation from succeeding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// These voters are not running, and the others are no quorum.
    NoQuorum(Machines),
    Partitioned,
    NoLeader,
    LeaderPaused(MachineId),
    LeaderCutOff(MachineId),
    Alarm(AlarmType),
    DiskFull(Machines),
    Refused(Status),
    ClientsCutOff,
    Fsync(Machines),
    Replication,
    /// The others serve, but the clients of these members wait.
    Leaderless(Machines),
    /// Likewise, until the cluster has bound their data directories.
    Joining(Machines),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::NoQuorum(missing) => write!(f, "no quorum ({missing} not running)"),
            Cause::Partitioned => f.write_str("no member connected to a quorum"),
            Cause::NoLeader => f.write_str("no leader"),
            Cause::LeaderPaused(leader) => write!(f, "leader {leader} paused and not yet replaced"),
            Cause::LeaderCutOff(leader) => write!(f, "leader {leader} cut off and not yet replaced"),
            Cause::Alarm(alarm) => write!(f, "{} alarm", alarm.as_str_name()),
            Cause::DiskFull(members) => write!(f, "disk full on {members}"),
            Cause::Refused(status) => write!(f, "refused with \"{}\"", status.message()),
            Cause::ClientsCutOff => f.write_str("clients cut off from the quorum"),
            Cause::Fsync(member) if member.count() == 1 => write!(f, "waiting for {member}'s fsync"),
            Cause::Fsync(members) => write!(f, "waiting for the fsyncs of {members}"),
            Cause::Replication => f.write_str("waiting for replication"),
            Cause::Leaderless(members) => write!(f, "clients waiting for {members} to find the leader"),
            Cause::Joining(members) => write!(f, "clients waiting for {members} to finish joining"),
        }
    }
}

impl Cause {
    /// Returns whether it stops the clients of every member, however often they try.
    pub fn is_total(self) -> bool {
        !matches!(self, Cause::Replication | Cause::Leaderless(_) | Cause::Joining(_))
    }
}

/// What keeps one member from serving its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    Down,
    Paused,
    ClientsCutOff,
    NoQuorum,
    NoLinkToLeader,
    DiskFull,
    Disk,
    Network,
    Cpu,
    Memory,
    Leaderless,
    Joining,
    Behind,
}

impl Obstacle {
    /// Returns the predicate of a sentence about these members.
    pub fn of(self, members: Machines) -> String {
        let was = if members.count() == 1 { "was" } else { "were" };
        match self {
            Obstacle::Down => format!("{was} down"),
            Obstacle::Paused => format!("{was} paused"),
            Obstacle::ClientsCutOff => format!("{was} cut off from the clients"),
            Obstacle::NoQuorum => "could not reach a quorum".into(),
            Obstacle::NoLinkToLeader => "could not reach the leader".into(),
            Obstacle::DiskFull => "had a full disk".into(),
            Obstacle::Disk => "had a slow or failing disk".into(),
            Obstacle::Network => "had a slow or lossy network".into(),
            Obstacle::Cpu => "had too little CPU time".into(),
            Obstacle::Memory => "had too little memory".into(),
            Obstacle::Leaderless => "had not found the leader".into(),
            Obstacle::Joining => format!("{was} still joining"),
            Obstacle::Behind => format!("{was} catching up"),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Member {
    /// Never [`State::Paused`], which the faults decide.
    state: State,
    term: u64,
    applied: u64,
    /// A real member has none.
    status: Option<NodeStatus>,
    voters: Option<Machines>,
}

/// A fault that is active.
#[derive(Clone, Debug)]
pub(super) struct ActiveFault {
    pub kind: FaultKind,
    pub machine: Option<MachineId>,
    pub cut: Vec<(MachineId, MachineId)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Cluster {
    members: SortedMap<MachineId, Member>,
    pub faults: SortedMap<usize, ActiveFault>,
    /// The links that stay cut after the faults.
    lasting_cut: Vec<(MachineId, MachineId)>,
    /// An alarm of the running member that has applied the most.
    alarm: Option<AlarmType>,
    /// For each class, the error with which the cluster has refused an operation since the last success.
    pub refusals: [Option<Status>; 2],
}

impl Cluster {
    pub fn observe(&mut self, machine: Option<MachineId>, facts: &Facts) {
        if facts.fault.is_none() {
            self.lasting_cut.extend(&facts.cut);
        }
        match (machine, facts.status) {
            (Some(machine), Some(status)) => self.inspect(machine, status, facts),
            // In a history, a member's status is a timer event. It has a role if the member knows a leader.
            (Some(machine), None) if facts.kind == "timer" => {
                let member = self.members.entry(machine).or_default();
                if let [Note::Role { role, term, .. }] = facts.notes[..] {
                    member.state = if role == Role::Leader { State::Leader } else { State::Follower };
                    member.term = term.0;
                } else if member.status.is_none() {
                    member.state = State::Leaderless;
                }
            }
            _ => {}
        }
        for machine in &facts.died {
            self.members.entry(*machine).and_modify(|member| member.state = State::Down);
        }
    }

    fn inspect(&mut self, machine: MachineId, status: NodeStatus, facts: &Facts) {
        let member = self.members.entry(machine).or_default();
        member.state = match (status.phase, status.role) {
            (Phase::Loading { .. } | Phase::Halted, _) => State::Down,
            (_, Role::Leader) => State::Leader,
            (_, Role::Follower) if status.leader.0 != 0 => State::Follower,
            _ => State::Leaderless,
        };
        member.term = status.term.0;
        member.status = Some(status);
        if let Some(names) = &facts.voters {
            // A voter that has no machine makes the set unknown.
            member.voters = names.iter().map(|name| name.parse().ok()).collect();
        }
        if member.state != State::Down {
            self.set_applied(machine, status.applied.0, facts.alarm);
        }
    }

    pub fn sample(&mut self, sample: &Sample) {
        self.set_applied(sample.machine, sample.applied, sample.alarm);
        if !sample.voters.is_empty() {
            self.members.values_mut().for_each(|it| it.voters = Some(sample.voters.iter().copied().collect()));
        }
    }

    fn set_applied(&mut self, machine: MachineId, applied: u64, alarm: Option<AlarmType>) {
        self.members.entry(machine).and_modify(|member| member.applied = applied);
        if applied >= self.newest_applied() {
            self.alarm = alarm;
        }
    }

    fn newest_applied(&self) -> u64 {
        self.members.values().filter(|it| it.state != State::Down).map(|it| it.applied).max().unwrap_or(0)
    }

    fn has_fault(&self, kind: FaultKind, machine: MachineId) -> bool {
        self.faults.values().any(|fault| fault.kind == kind && fault.machine.is_none_or(|it| it == machine))
    }

    fn state(&self, machine: MachineId) -> State {
        let state = self.members.get(&machine).map_or(State::Down, |member| member.state);
        if self.has_fault(FaultKind::Pause, machine) { state.max(State::Paused) } else { state }
    }

    fn are_connected(&self, one: MachineId, other: MachineId) -> bool {
        let mut cut = self.faults.values().flat_map(|fault| &fault.cut).chain(&self.lasting_cut);
        !cut.any(|link| *link == (one, other) || *link == (other, one))
    }

    /// Returns the member that leads the newest term that has a leader.
    pub fn leader(&self) -> Option<MachineId> {
        let following = self.members.iter().filter(|(_, member)| member.state <= State::Leader);
        let (machine, member) = following.max_by_key(|(_, member)| (member.term, member.state))?;
        (member.state == State::Leader).then_some(*machine)
    }

    /// Returns whether anything is known about the members.
    pub fn is_observed(&self) -> bool {
        !self.members.is_empty()
    }

    /// Adds the current state to `bucket`.
    pub fn add_to(&self, bucket: &mut Bucket) {
        let newest = self.newest_applied();
        for (machine, member) in &self.members {
            let lag = if member.state == State::Down || member.applied == 0 { 0 } else { newest - member.applied };
            bucket.add_member(*machine, MemberSummary { state: self.state(*machine), lag });
        }
        bucket.alarm = bucket.alarm.or(self.alarm);
    }

    /// Returns the first obstacle that an operation of this class would meet now.
    pub fn cause(&self, class: Class) -> Option<Cause> {
        let leader = self.leader();
        let (_, newest) = self.members.iter().max_by_key(|(machine, it)| (Some(**machine) == leader, it.applied))?;
        let voters = newest.voters.unwrap_or_else(|| self.members.keys().copied().collect());
        let quorum = voters.count() / 2 + 1;
        // A recording may lack some members.
        if newest.status.is_some() && voters.filter(|it| self.members.contains_key(&it)).count() < quorum {
            return (newest.state == State::Leaderless).then_some(Cause::NoLeader);
        }
        let running = voters.filter(|it| self.state(it) < State::Paused);
        let reached_by = |machine| running.filter(|other| self.are_connected(machine, other));
        if running.count() < quorum {
            return Some(Cause::NoQuorum(voters.filter(|it| self.state(it) >= State::Paused)));
        }
        if running.iter().all(|machine| reached_by(machine).count() < quorum) {
            return Some(Cause::Partitioned);
        }
        let Some(leader) = leader else { return Some(Cause::NoLeader) };
        let reached = reached_by(leader);
        let is_write = matches!(class, Class::Write);
        let full = reached.filter(|it| self.members[&it].status.is_some_and(|status| status.is_disk_full));
        match (self.alarm, self.refusals[class as usize]) {
            _ if self.state(leader) == State::Paused => Some(Cause::LeaderPaused(leader)),
            _ if reached.count() < quorum => Some(Cause::LeaderCutOff(leader)),
            _ if reached.iter().all(|it| self.has_fault(FaultKind::ClientCut, it)) => Some(Cause::ClientsCutOff),
            _ if is_write && reached.count() - full.count() < quorum => Some(Cause::DiskFull(full)),
            (Some(alarm), _) if is_write || alarm == AlarmType::Corrupt => Some(Cause::Alarm(alarm)),
            (_, Some(status)) => Some(Cause::Refused(status)),
            _ => newest
                .status
                .and_then(|it| self.commit_obstacle(&it, reached, quorum))
                .or_else(|| self.unready_members()),
        }
    }

    /// Returns what would keep this member from serving a client now, apart from what stops the whole cluster.
    pub fn obstacle_at(&self, machine: MachineId) -> Option<Obstacle> {
        let member = self.members.get(&machine)?;
        let has_fault_of = |victim: Victim| {
            self.faults.values().any(|fault| fault.kind.victim() == victim && fault.machine == Some(machine))
        };
        let reached = self.members.keys().filter(|other| self.are_connected(machine, **other)).count();
        let leader = self.leader().filter(|leader| *leader != machine);
        Some(match self.state(machine) {
            State::Down => Obstacle::Down,
            State::Paused => Obstacle::Paused,
            _ if has_fault_of(Victim::Clients) => Obstacle::ClientsCutOff,
            _ if reached * 2 <= self.members.len() => Obstacle::NoQuorum,
            _ if leader.is_some_and(|leader| !self.are_connected(machine, leader)) => Obstacle::NoLinkToLeader,
            _ if member.status.is_some_and(|status| status.is_disk_full) => Obstacle::DiskFull,
            _ if self.has_fault(FaultKind::NoSpace, machine) => Obstacle::DiskFull,
            _ if has_fault_of(Victim::Disk) => Obstacle::Disk,
            _ if has_fault_of(Victim::Messages) => Obstacle::Network,
            _ if has_fault_of(Victim::Cpu) => Obstacle::Cpu,
            _ if has_fault_of(Victim::Memory) => Obstacle::Memory,
            State::Leaderless if leader.is_some() => Obstacle::Leaderless,
            _ if member.status.is_some_and(|status| status.standing == Standing::Unbound) => Obstacle::Joining,
            _ if member.applied > 0 && member.applied + BEHIND_ENTRIES < self.newest_applied() => Obstacle::Behind,
            _ => return None,
        })
    }

    fn unready_members(&self) -> Option<Cause> {
        let running = Machines::from_iter(self.members.keys().copied()).filter(|it| self.state(it) < State::Paused);
        let leaderless = running.filter(|it| self.state(it) == State::Leaderless);
        let joining = running.filter(|it| self.members[&it].status.is_some_and(|it| it.standing == Standing::Unbound));
        match (leaderless.count(), joining.count()) {
            (0, 0) => None,
            (0, _) => Some(Cause::Joining(joining)),
            _ => Some(Cause::Leaderless(leaderless)),
        }
    }

    /// Returns what the leader's first uncommitted entry waits for, if there is one.
    fn commit_obstacle(&self, leader: &NodeStatus, reached: Machines, quorum: u32) -> Option<Cause> {
        let status = |machine| self.members[&machine].status.filter(|status| status.term == leader.term);
        let appended = reached.filter(|it| status(it).is_some_and(|status| status.last > leader.commit));
        let unsynced = appended.filter(|it| status(it).is_some_and(|status| status.durable <= leader.commit));
        if leader.last == leader.commit {
            None
        } else if appended.count() >= quorum && appended.count() - unsynced.count() < quorum {
            Some(Cause::Fsync(unsynced))
        } else {
            Some(Cause::Replication)
        }
    }
}
