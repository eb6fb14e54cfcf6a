//! The `reconfiguration` checker: each membership request has the result that contract section 1.4 gives it (MEMB).
//!
//! * The configuration changes only by a request that was not refused, or by a learner's own promotion.
//! * A request succeeds in the step in which its member applies the change, and the response shows the change.
//! * An error about the member list is true of the list at that step. No two members share a peer URL.
//! * An error of the strict check has a cause at a leader while the request is pending, and an accepted change passes
//!   that check at a leader. `strict.rs` has the model.
//! * Below cluster version 3, a change waits three election timeouts and then fails with "not capable". Only a silent
//!   member can be removed.
//! * A linearizable `MemberList` returns a configuration that was the newest at some time during the call.
//! * Among an odd number of voters, no leader is elected by the vote of the only added member without data
//!   (ARCHITECTURE.md, "Member identity").
//!
//! The checker does nothing without [`IoEvent`]s. It assumes `--strict-reconfig-check`.

mod change;
mod strict;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::digest::Digest;
use detcd_core::log::ConfState;
use detcd_core::time::nanos;
use detcd_core::types::{CallId, LogIndex, NodeId, Term};
use detcd_core::{NodeConfig, NodeStatus, Note, Phase, Readiness, Role, StoreView};
use raft::eraftpb::MessageType;

use self::change::{Action, Change};
use self::strict::{Case, LeaderStep, Listed, Peer};
use super::configurations::show;
use super::elapsed::Clocks;
use super::{CheckConfig, Checker, Interest, Violation};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome, says_nothing_was_done};
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, RaftHeader};

/// The checker's name.
pub const NAME: &str = "reconfiguration";

/// The first cluster version with membership changes.
pub(crate) const CHANGES_SINCE: u64 = 3;

/// A membership request that is pending at a member.
#[derive(Debug)]
struct Call {
    change: Change,
    arrived_at: Nanos,
    /// Whether it has to wait for the cluster version from its arrival on.
    is_deferred: bool,
    /// The errors that have had a cause at some time since it arrived.
    causes: Vec<Status>,
    /// Whether a leader may have accepted it.
    is_acceptable: bool,
    /// Why the member's last step had to answer it, if it had to.
    due: Option<&'static str>,
}

/// The votes that a candidate has received in one term.
#[derive(Debug, Default)]
struct Ballot {
    term: Term,
    counted: BTreeSet<NodeId>,
    /// A voter that the candidate had to ignore, and the digest of its member list at that time.
    ignored: Option<(NodeId, Digest)>,
}

/// A member in its current incarnation.
#[derive(Debug)]
struct Member {
    status: NodeStatus,
    version: u64,
    list: Vec<Listed>,
    /// Its configuration before its last step, followed by those that the step applied.
    confs: Vec<ConfState>,
    peers: BTreeMap<NodeId, Peer>,
    has_rejected_peer: bool,
    ballot: Ballot,
}

impl Default for Member {
    fn default() -> Member {
        Member {
            status: NodeStatus::of_phase(Phase::Halted),
            version: 0,
            list: Vec::new(),
            confs: Vec::new(),
            peers: BTreeMap::new(),
            has_rejected_peer: false,
            ballot: Ballot::default(),
        }
    }
}

/// What is known about a machine across restarts.
#[derive(Debug, Default)]
struct Machine {
    config: Option<NodeConfig>,
    is_damaged: bool,
    has_had_data: bool,
}

/// Checks the results of membership requests.
#[derive(Debug)]
pub struct Reconfiguration {
    ids: Members,
    clocks: Clocks,
    machines: PerMachine<Machine>,
    members: PerMachine<Member>,
    calls: BTreeMap<(MachineId, CallId), Call>,
    /// The changes that have arrived at a member and were not refused.
    requested: Vec<Change>,
    /// All configurations in order, each with the index that created it.
    confs: Vec<(LogIndex, ConfState)>,
    removed: BTreeSet<NodeId>,
    /// The clients' open changes and linearizable lists, each with the number of configurations at its start.
    open: BTreeMap<OpId, (Option<Change>, usize)>,
}

impl Reconfiguration {
    /// Creates the checker.
    pub fn new(config: &CheckConfig) -> Reconfiguration {
        Reconfiguration {
            ids: config.members.clone(),
            clocks: Clocks::of(config),
            machines: PerMachine::new(config.members.count(), |_| Machine::default()),
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            calls: BTreeMap::new(),
            requested: Vec::new(),
            confs: Vec::new(),
            removed: BTreeSet::new(),
            open: BTreeMap::new(),
        }
    }

    fn machine(&self, id: NodeId) -> Option<&Machine> {
        self.ids.machine_of(id).map(|machine| &self.machines[machine])
    }

    /// Returns how many requests may have turned `before` into `after`.
    fn origins(&self, before: &ConfState, after: &ConfState) -> usize {
        let seeks = |id| self.machine(id).and_then(|it| it.config.as_ref()).is_some_and(|it| it.seeks_promotion);
        let promoted = before.learners.iter().filter(|id| after.voters.contains(id) && seeks(**id));
        promoted.count() + self.requested.iter().filter(|change| change.explains(before, after)).count()
    }

    fn configured(&mut self, index: LogIndex, conf: &ConfState) -> Result<(), String> {
        match self.confs.last() {
            _ if conf.voters.is_empty() => return Ok(()),
            Some((newest, before)) if index <= *newest || before == conf => return Ok(()),
            Some((_, before)) if self.origins(before, conf) == 0 => {
                let (before, after) = (show(before), show(conf));
                return Err(format!("index {index} changes the members from {before} to {after} without a request"));
            }
            Some((_, before)) => {
                self.removed.extend(before.voters.iter().chain(&before.learners).filter(|id| !conf.has(**id)));
            }
            None => {}
        }
        self.confs.push((index, conf.clone()));
        Ok(())
    }

    fn stepped(
        &mut self,
        (at, machine): (Nanos, MachineId),
        notes: &[Note],
        status: &NodeStatus,
        view: &StoreView,
    ) -> Result<(), String> {
        let confs = &mut self.members[machine].confs;
        if confs.len() > 1 {
            confs.drain(..confs.len() - 1);
        }
        for note in notes {
            if let Note::Configured { index, conf } = note {
                self.configured(*index, conf)?;
                self.members[machine].confs.push(conf.clone());
            }
        }
        let list = (status.members != self.members[machine].status.members).then(|| list_of(machine, view));
        let list = list.transpose()?;
        self.members[machine].has_rejected_peer |= status.unheard.is_some();
        if !self.calls.is_empty() {
            let mut calls = std::mem::take(&mut self.calls);
            let has_installed = notes.iter().any(|note| matches!(note, Note::Installed { .. }));
            for ((receiver, _), call) in &mut calls {
                if *receiver == machine {
                    self.receiver_stepped((at, machine), call, (status, view.version()), has_installed)?;
                }
                let after = (status, view.version(), list.as_deref().unwrap_or(&self.members[machine].list));
                self.leader_stepped((at, machine), (*receiver, call), after);
            }
            self.calls = calls;
        }
        let member = &mut self.members[machine];
        if status.role == Role::Leader && member.status.role != Role::Leader {
            member.check_ballot(machine, status.term)?;
        }
        (member.status, member.version) = (*status, view.version());
        if let Some(list) = list {
            member.list = list;
        }
        self.machines[machine].has_had_data |= status.applied > LogIndex(0);
        Ok(())
    }

    /// Updates a pending call after a step of the member that has it.
    fn receiver_stepped(
        &self,
        (at, machine): (Nanos, MachineId),
        call: &mut Call,
        (status, version): (&NodeStatus, u64),
        has_installed: bool,
    ) -> Result<(), String> {
        if let Some(why) = call.due {
            return Err(format!("{machine} does not answer {}, although {why}", call.change));
        }
        let (member, Some(config)) = (&self.members[machine], &self.machines[machine].config) else { return Ok(()) };
        let is_own =
            |pair: &[ConfState]| call.change.explains(&pair[0], &pair[1]) && self.origins(&pair[0], &pair[1]) == 1;
        if !has_installed && member.confs.windows(2).any(is_own) {
            call.due = Some("it has applied that");
        }
        let (elapsed, timeout) = (at - call.arrived_at, 3 * nanos(config.election_timeout));
        if member.version < CHANGES_SINCE && self.clocks.at_most(elapsed) >= timeout {
            call.add_cause(Status::NotCapable);
        }
        let is_overdue = self.clocks.at_least(elapsed) >= timeout + nanos(config.heartbeat_interval);
        if call.is_deferred && is_overdue && version < CHANGES_SINCE && status.phase == Phase::Serving {
            call.due = Some("it has waited three election timeouts for the cluster version");
        }
        // A member that has neither a leader nor links to a quorum refuses an addition by itself.
        let is_cut_off = member.confs.iter().any(|conf| {
            let is_linked = |id: &&NodeId| member.peers.get(id).and_then(|peer| peer.link).is_none_or(|(up, _)| up);
            conf.voters.iter().filter(is_linked).count() <= conf.voters.len() / 2
        });
        if call.change.adds() && is_cut_off && [status.leader, member.status.leader].contains(&NodeId(0)) {
            call.add_cause(Status::Unhealthy);
        }
        Ok(())
    }

    /// Updates a pending call after a step of any member, which may have checked the change if it was a leader.
    fn leader_stepped(
        &self,
        (now, machine): (Nanos, MachineId),
        (receiver, call): (MachineId, &mut Call),
        (status, version, list): (&NodeStatus, u64, &[Listed]),
    ) {
        let (leader, Some(config)) = (&self.members[machine], &self.machines[machine].config) else { return };
        if leader.status.role != Role::Leader {
            return;
        }
        let step = LeaderStep {
            now,
            clocks: self.clocks,
            config,
            peers: &leader.peers,
            is_doubtful: &|id| leader.has_rejected_peer || self.machine(id).is_none_or(|it| it.is_damaged),
            statuses: [&leader.status, status],
            lists: [&leader.list, list],
        };
        step.possible_refusals(&call.change).into_iter().for_each(|cause| call.add_cause(cause));
        let removes = call.change.action == Action::Remove;
        if leader.version < CHANGES_SINCE && (removes || self.members[receiver].version >= CHANGES_SINCE) {
            call.add_cause(Status::NotCapable);
        }
        let is_capable = version >= CHANGES_SINCE || removes && !step.has_heard(call.change.id, Case::Worst);
        call.is_acceptable = call.is_acceptable || is_capable && step.may_accept(&call.change);
    }

    fn answered(&mut self, machine: MachineId, call: &Call, error: Option<Status>) -> Result<(), String> {
        let (change, confs) = (&call.change, &self.members[machine].confs);
        let Some(error) = error else {
            let is_applied = match change.action {
                Action::Update => confs.iter().any(|conf| conf.has(change.id)),
                _ => confs.windows(2).any(|pair| change.explains(&pair[0], &pair[1])),
            };
            if !is_applied || change.has_bad_urls() {
                return Err(format!("{machine} acknowledges {change}, which is invalid or was not applied"));
            } else if !call.is_acceptable && change.action != Action::Update {
                return Err(format!("{machine} acknowledges {change}, which the leader had to refuse"));
            }
            return Ok(());
        };
        let is_voter = |conf: &ConfState| conf.voters.contains(&change.id);
        let has_cause = match error {
            Status::MemberBadUrls => change.has_bad_urls(),
            Status::MemberNotFound if change.adds() => self.removed.contains(&change.id),
            Status::MemberNotFound => confs.iter().any(|conf| !conf.has(change.id)),
            Status::MemberExists => change.adds() && confs.iter().any(|conf| conf.has(change.id)),
            Status::MemberNotLearner => change.action == Action::Promote && confs.iter().any(is_voter),
            Status::PeerUrlExists => change.peer_urls.iter().any(|url| self.may_be_in_use(url, change.id)),
            Status::NotEnoughStarted
            | Status::Unhealthy
            | Status::LearnerNotReady
            | Status::TooManyLearners
            | Status::NotCapable => call.causes.contains(&error),
            _ => true,
        };
        if !has_cause {
            return Err(format!("{machine} refuses {change} with \"{error}\", which nothing explains"));
        }
        if (says_nothing_was_done(error) || error == Status::Unhealthy)
            && let Some(place) = self.requested.iter().position(|other| other == change)
        {
            self.requested.swap_remove(place);
        }
        Ok(())
    }

    /// Returns whether a member other than `id` may have, or have had, the peer URL `url`.
    fn may_be_in_use(&self, url: &String, id: NodeId) -> bool {
        let configured = self.machines.iter().flat_map(|machine| &machine.config).flat_map(|config| &config.members);
        let requested = self.requested.iter().map(|change| (change.id, &change.peer_urls));
        let mut known = configured.map(|member| (member.id, &member.peer_urls)).chain(requested);
        known.any(|(other, urls)| other != id && urls.contains(url))
    }

    fn received(&mut self, machine: MachineId, from: NodeId, header: &RaftHeader<'_>) {
        if header.kind == MessageType::MsgAppendResponse && header.term == self.members[machine].status.term {
            let peer = self.members[machine].peers.entry(from).or_default();
            peer.acknowledged = peer.acknowledged.max((header.term, header.index));
        } else if header.kind == MessageType::MsgRequestVoteResponse {
            let is_empty = self.machine(from).is_some_and(|voter| !voter.has_had_data);
            let Member { status, list, ballot, .. } = &mut self.members[machine];
            if header.term > ballot.term {
                *ballot = Ballot { term: header.term, ..Ballot::default() };
            }
            let voters = || list.iter().filter(|member| !member.is_learner);
            let is_only_new_voter = voters().filter(|member| !member.has_started).map(|member| member.id).eq([from]);
            if header.term == ballot.term && is_empty && is_only_new_voter && voters().count() % 2 == 1 {
                ballot.ignored = Some((from, status.members));
            } else if header.term == ballot.term {
                ballot.counted.insert(from);
            }
        }
    }

    fn io(&mut self, at: Nanos, machine: MachineId, event: IoEvent<'_>) -> Result<(), String> {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Recovered(config) => self.machines[machine].config = Some(config.clone()),
            IoEvent::Received { from, frame } => {
                member.peers.entry(from).or_default().heard_at = Some(at);
                if let PeerFrame::Raft(header @ RaftHeader { reject: false, .. }) = frame {
                    self.received(machine, from, header);
                }
            }
            IoEvent::ReceivedOther { from } => member.peers.entry(from).or_default().heard_at = Some(at),
            IoEvent::LinkChanged { peer, is_up } if member.status.phase.takes_part() => {
                member.peers.entry(peer).or_default().link = Some((is_up, at));
            }
            IoEvent::Called { call, caller, request } => {
                let Some(change) = Change::of(request) else { return Ok(()) };
                let waits = !matches!(change.action, Action::Remove | Action::Update);
                // A request first waits for a first snapshot, the initial corruption check, or a token's confirmation.
                let compares = self.machines[machine].config.as_ref().is_some_and(|config| config.compares_itself);
                let is_held = matches!(caller, Caller::Token(_))
                    || member.status.applied == LogIndex(0)
                    || compares && member.status.readiness == Readiness::CatchingUp;
                let is_deferred = waits && !is_held && member.status.phase == Phase::Serving;
                self.requested.push(change.clone());
                let pending =
                    Call { change, arrived_at: at, is_deferred, causes: Vec::new(), is_acceptable: false, due: None };
                self.calls.insert((machine, call), pending);
            }
            IoEvent::Answered { call, error } => {
                return self.calls.remove(&(machine, call)).map_or(Ok(()), |call| self.answered(machine, &call, error));
            }
            IoEvent::Canceled(call) => drop(self.calls.remove(&(machine, call))),
            _ => {}
        }
        Ok(())
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome) -> Result<(), String> {
        let (Some((change, known)), Outcome::Ok(response)) = (self.open.remove(&op), outcome) else { return Ok(()) };
        let is_right = match (&change, response) {
            (Some(change), _) => change.is_shown_by(response),
            (None, Response::MemberList(list)) => self.confs[known - 1..].iter().any(|(_, conf)| {
                let ids = |role| list.members.iter().filter(move |it| it.is_learner == role).map(|it| NodeId(it.id));
                ids(false).eq(conf.voters.iter().copied()) && ids(true).eq(conf.learners.iter().copied())
            }),
            (None, _) => false,
        };
        if is_right { Ok(()) } else { Err(format!("operation {} returns a stale or wrong member list", op.0)) }
    }
}

impl Call {
    fn add_cause(&mut self, cause: Status) {
        if !self.causes.contains(&cause) {
            self.causes.push(cause);
        }
    }
}

impl Member {
    /// Checks that this member, which has just won `term`, did not need a vote that it had to ignore.
    fn check_ballot(&self, machine: MachineId, term: Term) -> Result<(), String> {
        let Ballot { counted, ignored: Some((ignored, digest)), .. } = &self.ballot else { return Ok(()) };
        let voters = || self.list.iter().filter(|member| !member.is_learner);
        let votes = 1 + voters().filter(|member| counted.contains(&member.id)).count();
        if self.ballot.term == term && *digest == self.status.members && votes <= voters().count() / 2 {
            return Err(format!("{machine} wins term {term} by the vote of m{}, which has no data", ignored.0));
        }
        Ok(())
    }
}

/// Returns the member list of `view`, after checking that its peer URLs are distinct.
fn list_of(machine: MachineId, view: &StoreView) -> Result<Vec<Listed>, String> {
    let mut urls = BTreeSet::new();
    if let Some(url) = view.members().flat_map(|member| &member.peer_ur_ls).find(|url| !urls.insert(*url)) {
        return Err(format!("{machine} lists the peer URL {url} twice"));
    }
    let listed = view.members().map(|member| Listed {
        id: NodeId(member.id),
        is_learner: member.is_learner,
        has_started: !member.name.is_empty(),
    });
    Ok(listed.collect())
}

impl Checker for Reconfiguration {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::MEMBERS.and(Interest::IO).and(Interest::OPERATIONS)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let judged = match seen.what {
            Observation::Io { machine, event } => self.io(seen.at, machine, event),
            Observation::Stepped { machine, notes, status, view } if self.machines[machine].config.is_some() => {
                self.stepped((seen.at, machine), notes.with_rare(), status, view)
            }
            Observation::Crashed { machine } => {
                self.members[machine] = Member::default();
                self.calls.retain(|(receiver, _), _| *receiver != machine);
                Ok(())
            }
            Observation::Damaged { machine, .. } => {
                self.machines[machine].is_damaged = true;
                Ok(())
            }
            Observation::History(HistoryEvent::Invoke { op, request, .. }) if !self.confs.is_empty() => {
                let change = Change::of(request);
                if change.is_some() || matches!(request, Request::MemberList(list) if list.linearizable) {
                    self.open.insert(*op, (change, self.confs.len()));
                }
                Ok(())
            }
            Observation::History(HistoryEvent::Return { op, outcome }) => self.returned(*op, outcome),
            _ => Ok(()),
        };
        judged.map_err(|detail| Violation::safety(NAME, seen.at, detail))
    }
}
