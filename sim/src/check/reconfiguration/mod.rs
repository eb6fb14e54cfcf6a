//! The `reconfiguration` checker: each membership request has the result that contract section 1.4 gives it (MEMB).
//!
//! * The configuration changes only by a request that was not refused, or by a learner's own promotion.
//! * A request succeeds in the step in which its member applies the change, and the response shows the change.
//! * An error about the member list is true of the list at that step. No two members share a peer URL.
//! * An error of the strict check has a cause at a leader while the request is pending, and an accepted change passes
//!   that check at a leader. `strict.rs` has the model.
//! * A change of the voters leaves a quorum that the leader had heard when it appended the change, whether or not a
//!   client gets a response. A violation of this rule has the name of [`super::members`].
//! * A learner is promoted only if it had nine tenths of the log at that time. This rule has the same name.
//! * Below cluster version 3, a change waits three election timeouts and then fails with "not capable". Only a silent
//!   member can be removed.
//! * A linearizable `MemberList` returns a configuration that was the newest at some time during the call.
//! * Before cluster version 6 and among an odd number of voters, no leader is elected by the vote of the only added
//!   member without data (`core/src/node/member/older_versions.rs`).
//!
//! The checker does nothing without [`IoEvent`]s.

// `reconfiguration` requires: 1.4 MemberList; 1.4 One change at a time; 1.4 Add, Update; 1.4 Remove, Update, Promote
// `reconfiguration` requires: 1.4 Promote; 1.4 Learners; 1.4 --strict-reconfig-check; 2 NotFound; 2 FailedPrecondition
// `reconfiguration` requires: 2 Unknown; 2 Unavailable
// `reconfiguration` forbids: 1.4 MemberList; 1.4 Add, Update; 1.4 Remove, Update, Promote; 1.4 Promote; 1.4 Learners
// `reconfiguration` forbids: 1.4 --strict-reconfig-check; 2 InvalidArgument; 2 NotFound; 2 FailedPrecondition
// `reconfiguration` forbids: 2 Unavailable

mod change;
mod strict;
#[cfg(test)]
mod tests;

use detcd_core::api::{Caller, Request, Status};
use detcd_core::digest::Digest;
use detcd_core::log::ConfState;
use detcd_core::time::nanos;
use detcd_core::types::{CallId, LogIndex, NodeId, Term};
use detcd_core::voters::{BINDINGS_SINCE, Binding};
use detcd_core::{Note, Phase, Readiness, Role, StoreView};
use raft::eraftpb::MessageType;

use self::change::{Action, Change, members_in};
use self::strict::{Case, Contacts, Laggards, LeaderStep, Listed, Peer, Silences};
use super::cluster_model::{ClusterModel, MemberModel};
use super::configurations::show;
use super::elapsed::Clocks;
use super::{
    CheckConfig, Detail, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic,
    Violation, members,
};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome, says_nothing_was_done};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, RaftHeader};
use crate::sorted::{SortedMap, SortedSet};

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
    counted: SortedSet<NodeId>,
    /// A voter that the candidate had to ignore, and the digest of its member list at that time.
    ignored: Option<(NodeId, Digest)>,
}

/// What the [`ClusterModel`] lacks about a member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    version: u64,
    list: Vec<Listed>,
    peers: SortedMap<NodeId, Peer>,
    ballot: Ballot,
}

/// Checks the results of membership requests.
pub type Reconfiguration = Standalone<ReconfigurationCheck>;

#[derive(Debug)]
pub struct ReconfigurationCheck {
    clocks: Clocks,
    members: PerMachine<Member>,
    /// Whether each member has ever applied an entry.
    has_had_data: PerMachine<bool>,
    calls: SortedMap<(MachineId, CallId), Call>,
    /// The changes that have arrived at a member and were not refused.
    requested: Vec<Change>,
    silences: Silences,
    laggards: Laggards,
    /// The clients' open changes and linearizable lists, each with the index of the newest configuration at its start.
    open: SortedMap<OpId, (Option<Change>, LogIndex)>,
    excuses: Excuses,
}

impl FromConfig for ReconfigurationCheck {
    fn new(config: &CheckConfig) -> ReconfigurationCheck {
        ReconfigurationCheck {
            clocks: Clocks::of(config),
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            has_had_data: PerMachine::new(config.members.count(), |_| false),
            calls: SortedMap::new(),
            requested: Vec::new(),
            silences: Silences::default(),
            laggards: Laggards::default(),
            open: SortedMap::new(),
            excuses: Excuses::default(),
        }
    }
}

impl ReconfigurationCheck {
    /// Returns, for each request that may have turned `before` into `after`, whether it had the strict check.
    fn origins(&self, cluster: &ClusterModel, before: &ConfState, after: &ConfState) -> impl Iterator<Item = bool> {
        let promoted = before.learners.iter().filter(|id| after.voters.contains(id));
        let seeking = promoted.filter_map(|id| cluster.member(*id)?.config.as_ref()).filter(|it| it.seeks_promotion);
        let requested = self.requested.iter().filter(|change| change.explains(before, after));
        seeking.map(|config| config.strict_reconfiguration).chain(requested.map(|change| change.is_strict))
    }

    fn stepped(
        &mut self,
        cluster: &ClusterModel,
        (at, machine): (Nanos, MachineId),
        notes: &[Note],
        view: &StoreView,
    ) -> Result<(), Finding> {
        if let Some((index, before, after)) =
            cluster.list_changes().find(|(_, old, new)| self.origins(cluster, old, new).count() == 0)
        {
            let (before, after) = (show(before), show(after));
            return Err(
                finding!("index {index} changes the members from {before} to {after} without a request").about(index)
            );
        }
        let MemberModel { status, status_before: before, .. } = &cluster[machine];
        let list = (status.members != before.members || view.version() != self.members[machine].version)
            .then(|| list_of(machine, view))
            .transpose()?;
        if !self.calls.is_empty() {
            let mut calls = std::mem::take(&mut self.calls);
            let has_installed = notes.iter().any(|note| matches!(note, Note::Installed { .. }));
            for ((receiver, _), call) in &mut calls {
                if *receiver == machine {
                    self.receiver_stepped(cluster, (at, machine), call, view.version(), has_installed)?;
                }
                let after = (view.version(), list.as_deref().unwrap_or(&self.members[machine].list));
                self.leader_stepped(cluster, (at, machine), call, after);
            }
            self.calls = calls;
        }
        let member = &mut self.members[machine];
        if status.role == Role::Leader && before.role != Role::Leader {
            member.check_ballot(machine, status.term, before.members)?;
        }
        member.version = view.version();
        if let Some(list) = list {
            member.list = list;
        }
        self.has_had_data[machine] |= status.applied > LogIndex(0);
        Ok(())
    }

    /// Records who was silent when a leader appended entries, and checks the changes that this step applied first.
    fn check_quorums(
        &mut self,
        cluster: &ClusterModel,
        (now, machine): (Nanos, MachineId),
        notes: &[Note],
    ) -> Result<(), Finding> {
        let member = &cluster[machine];
        // Without a request there is no change, and no learner that could promote itself.
        let Some(config) = member.config.as_ref().filter(|_| !self.requested.is_empty()) else { return Ok(()) };
        let contacts = Contacts { now, clocks: self.clocks, config, peers: &self.members[machine].peers };
        let leads =
            |term| [&member.status_before, &member.status].iter().any(|it| it.role == Role::Leader && it.term == term);
        for note in notes {
            if let Note::Appended { index, term, .. } = *note
                && leads(term)
            {
                self.laggards.record((index, term), member, &contacts);
                self.silences
                    .record((index, term), cluster.members().map(|it| it.id).filter(|id| contacts.is_silent(*id)));
            }
        }
        cluster.list_changes().try_for_each(|change| self.laggards.check(change, notes))?;
        let may_be_lenient = |index| {
            cluster
                .list_changes()
                .any(|(at, old, new)| at == index && self.origins(cluster, old, new).any(|is_strict| !is_strict))
        };
        cluster
            .changes()
            .filter(|(index, ..)| !may_be_lenient(*index))
            .try_for_each(|change| self.silences.check(cluster, change, notes))
    }

    /// Updates a pending call after a step of the member that has it.
    fn receiver_stepped(
        &self,
        cluster: &ClusterModel,
        (at, machine): (Nanos, MachineId),
        call: &mut Call,
        version: u64,
        has_installed: bool,
    ) -> Result<(), Finding> {
        if let Some(why) = call.due {
            return Err(finding!("{machine} does not answer {}", call.change).although(Source::Log, why));
        }
        let (member, model) = (&self.members[machine], &cluster[machine]);
        let MemberModel { status, status_before: before, config: Some(config), .. } = model else { return Ok(()) };
        let is_own = |pair: &[ConfState]| {
            call.change.explains(&pair[0], &pair[1]) && self.origins(cluster, &pair[0], &pair[1]).count() == 1
        };
        if !has_installed && model.lists_of_step().windows(2).any(is_own) {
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
        let is_cut_off = model.confs_of_step().iter().any(|conf| {
            let is_linked = |id: &&NodeId| member.peers.get(id).and_then(|peer| peer.link).is_none_or(|(up, _)| up);
            conf.voters.iter().filter(is_linked).count() <= conf.voters.len() / 2
        });
        if call.change.is_strict
            && call.change.adds()
            && is_cut_off
            && [status.leader, before.leader].contains(&NodeId(0))
        {
            call.add_cause(Status::Unhealthy);
        }
        Ok(())
    }

    /// Updates a pending call after a step of any member, which may have checked the change if it was a leader.
    fn leader_stepped(
        &self,
        cluster: &ClusterModel,
        (now, machine): (Nanos, MachineId),
        call: &mut Call,
        (version, list): (u64, &[Listed]),
    ) {
        let (leader, model) = (&self.members[machine], &cluster[machine]);
        let MemberModel { status, status_before: before, config: Some(config), .. } = model else { return };
        if before.role != Role::Leader {
            return;
        }
        let step = LeaderStep {
            contacts: Contacts { now, clocks: self.clocks, config, peers: &leader.peers },
            is_doubtful: &|id| model.has_rejected_peer || cluster.member(id).is_none_or(|it| it.is_damaged),
            statuses: [before, status],
            lists: [&leader.list, list],
        };
        step.possible_refusals(&call.change).into_iter().for_each(|cause| call.add_cause(cause));
        let removes = call.change.action == Action::Remove;
        if leader.version < CHANGES_SINCE && removes {
            call.add_cause(Status::NotCapable);
        }
        let is_capable = version >= CHANGES_SINCE || removes && !step.contacts.has_heard(call.change.id, Case::Worst);
        call.is_acceptable = call.is_acceptable || is_capable && step.may_accept(&call.change);
    }

    fn answered(
        &mut self,
        cluster: &ClusterModel,
        machine: MachineId,
        call: &Call,
        error: Option<Status>,
    ) -> Result<(), Finding> {
        let (change, confs) = (&call.change, cluster[machine].lists_of_step());
        let Some(error) = error else {
            let is_applied = match change.action {
                Action::Update => confs.iter().any(|conf| conf.has(change.id)),
                _ => confs.windows(2).any(|pair| change.explains(&pair[0], &pair[1])),
            };
            if !is_applied || change.has_bad_urls() {
                return Err(finding!("{machine} acknowledges {change}, which is invalid or was not applied"));
            } else if !call.is_acceptable && change.action != Action::Update {
                return Err(finding!("{machine} acknowledges {change}, which the leader had to refuse"));
            }
            return Ok(());
        };
        let is_voter = |conf: &ConfState| conf.voters.contains(&change.id);
        // The last voter stays even without the strict check. That is decided when the change is applied.
        let can_vote = |it: &&Listed| !it.is_learner && matches!(it.binding, None | Some(Binding::Bound(_)));
        let is_last = self.members[machine].list.iter().filter(can_vote).all(|it| it.id == change.id)
            || cluster[machine].confs_of_step().iter().any(|conf| conf.voters == [change.id]);
        let has_cause = match error {
            Status::NotEnoughStarted if change.action == Action::Remove && is_last => true,
            Status::MemberBadUrls => change.has_bad_urls(),
            Status::MemberNotFound if change.adds() => cluster.member(change.id).is_some_and(|it| it.is_removed),
            Status::MemberNotFound => confs.iter().any(|conf| !conf.has(change.id)),
            Status::MemberExists => change.adds() && confs.iter().any(|conf| conf.has(change.id)),
            Status::MemberNotLearner => change.action == Action::Promote && confs.iter().any(is_voter),
            Status::PeerUrlExists => change.peer_urls.iter().any(|url| self.may_be_in_use(cluster, url, change.id)),
            Status::NotEnoughStarted
            | Status::Unhealthy
            | Status::LearnerNotReady
            | Status::TooManyLearners
            | Status::NotCapable => call.causes.contains(&error),
            _ => true,
        };
        if !has_cause {
            let cause = if change.is_strict {
                "nothing explains that"
            } else {
                "nothing explains that, and its strict check is off"
            };
            return Err(finding!("{machine} refuses {change} with \"{error}\"").but(Source::Frames, cause));
        }
        self.excuses.count_if(matches!(error, Status::LearnerNotReady | Status::Unhealthy), Excuse::StrictCheckRefuses);
        if says_nothing_was_done(error)
            && let Some(place) = self.requested.iter().position(|other| other == change)
        {
            self.requested.swap_remove(place);
        }
        Ok(())
    }

    /// Returns whether a member other than `id` may have, or have had, the peer URL `url`.
    fn may_be_in_use(&self, cluster: &ClusterModel, url: &String, id: NodeId) -> bool {
        let configured = cluster.members().flat_map(|member| &member.config).flat_map(|config| &config.members);
        let requested = self.requested.iter().map(|change| (change.id, &change.peer_urls));
        let mut known = configured.map(|member| (member.id, &member.peer_urls)).chain(requested);
        known.any(|(other, urls)| other != id && urls.contains(url))
    }

    fn received(
        &mut self,
        cluster: &ClusterModel,
        (at, machine): (Nanos, MachineId),
        from: NodeId,
        header: &RaftHeader<'_>,
    ) {
        let MemberModel { status, config, .. } = &cluster[machine];
        if header.kind == MessageType::MsgAppendResponse && header.term == status.term {
            let peer = self.members[machine].peers.entry(from).or_default();
            peer.acknowledged = peer.acknowledged.max((header.term, header.index));
            let timeout = config.as_ref().map_or(0, |config| nanos(config.election_timeout));
            let is_newest = peer.acknowledged == (header.term, header.index);
            peer.short_at.take_if(|(since, commit)| {
                is_newest && header.index >= *commit && self.clocks.at_least(at - *since) > timeout
            });
        } else if header.kind == MessageType::MsgRequestVoteResponse && self.members[machine].version < BINDINGS_SINCE {
            let is_empty = cluster.ids.machine_of(from).is_some_and(|voter| !self.has_had_data[voter]);
            let Member { list, ballot, .. } = &mut self.members[machine];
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

    fn io(&mut self, cluster: &ClusterModel, at: Nanos, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        let (peers, member) = (&mut self.members[machine].peers, &cluster[machine]);
        let is_repairing = |id| cluster.member(id).is_some_and(|it| it.status.phase == Phase::Repairing);
        match event {
            IoEvent::Received { from, frame } => {
                peers.entry(from).or_default().record_frame(at, is_repairing(from));
                if let PeerFrame::Raft(header @ RaftHeader { reject: false, .. }) = frame {
                    self.received(cluster, (at, machine), from, header);
                }
            }
            IoEvent::ReceivedOther { from } => peers.entry(from).or_default().record_frame(at, is_repairing(from)),
            IoEvent::ShortageReported { from } => {
                peers.entry(from).or_default().short_at = Some((at, member.status.commit))
            }
            IoEvent::LinkChanged { peer, is_up } if member.status.phase.takes_part() => {
                peers.entry(peer).or_default().record_link(at, is_up);
            }
            IoEvent::Called { call, caller, request } => {
                let Some(mut change) = Change::of(request) else { return Ok(()) };
                change.is_strict = member.config.as_ref().is_none_or(|config| config.strict_reconfiguration);
                let waits = !matches!(change.action, Action::Remove | Action::Update);
                // A request first waits for a first snapshot, the initial corruption check, or a token's confirmation.
                let compares = member.config.as_ref().is_some_and(|config| config.compares_itself);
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
                let call = self.calls.remove(&(machine, call));
                return call.map_or(Ok(()), |call| self.answered(cluster, machine, &call, error));
            }
            IoEvent::Canceled(call) => drop(self.calls.remove(&(machine, call))),
            _ => {}
        }
        Ok(())
    }

    fn returned(&mut self, cluster: &ClusterModel, op: OpId, outcome: &Outcome) -> Result<(), Finding> {
        let (Some((change, known)), Outcome::Ok(response)) = (self.open.remove(&op), outcome) else { return Ok(()) };
        let ids = |role| members_in(response).iter().filter(move |it| it.is_learner == role).map(|it| NodeId(it.id));
        let is_listed = |conf: &ConfState| {
            ids(false).eq(conf.voters.iter().copied()) && ids(true).eq(conf.learners.iter().copied())
        };
        let is_right = cluster.lists.since(known).any(is_listed) && change.is_none_or(|it| it.is_shown_by(response));
        if is_right {
            Ok(())
        } else {
            Err(finding!("operation {} returns a stale or wrong member list", op.0).about(op))
        }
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
    /// `members` is the digest of its member list.
    fn check_ballot(&self, machine: MachineId, term: Term, members: Digest) -> Result<(), Finding> {
        let Ballot { counted, ignored: Some((ignored, digest)), .. } = &self.ballot else { return Ok(()) };
        let voters = || self.list.iter().filter(|member| !member.is_learner);
        let votes = 1 + voters().filter(|member| counted.contains(&member.id)).count();
        if self.ballot.term == term && *digest == members && votes <= voters().count() / 2 {
            return Err(finding!("{machine} wins term {term} by the vote of m{}, which has no data", ignored.0)
                .about(Topic::Votes));
        }
        Ok(())
    }
}

/// Returns the member list of `view`, after checking that its peer URLs are distinct.
fn list_of(machine: MachineId, view: &StoreView) -> Result<Vec<Listed>, Finding> {
    let mut urls = SortedSet::new();
    if let Some(url) = view.members().flat_map(|member| &member.peer_ur_ls).find(|url| !urls.insert(*url)) {
        return Err(finding!("{machine} lists the peer URL {url} twice"));
    }
    let listed = view.members().map(|member| Listed {
        id: NodeId(member.id),
        is_learner: member.is_learner,
        has_started: !member.name.is_empty(),
        binding: view.binds().then(|| view.binding_of(NodeId(member.id))),
    });
    Ok(listed.collect())
}

impl ModelChecker for ReconfigurationCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{
            AppendResponseSent, AppendSent, Call, CallEnd, HeartbeatResponseSent, HeartbeatSent, Invoke, Return,
        };
        Interest::MEMBERS
            .and(Interest::FRAMES.without(&[AppendSent, AppendResponseSent, HeartbeatSent, HeartbeatResponseSent]))
            .with(&[Call, CallEnd, Invoke, Return])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let judged = match seen.what {
            Observation::Io { machine, event } => self.io(cluster, seen.at, machine, event),
            Observation::Stepped { machine, notes, view, .. } if cluster[machine].config.is_some() => {
                let (step, violation) =
                    ((seen.at, machine), |name| move |finding: Finding| finding.safety(name, seen.at));
                self.stepped(cluster, step, notes.with_rare(), view).map_err(violation(NAME))?;
                return self.check_quorums(cluster, step, notes.all()).map_err(violation(members::NAME));
            }
            Observation::Crashed { machine } => {
                self.members[machine] = Member::default();
                self.calls.retain(|(receiver, _), _| *receiver != machine);
                Ok(())
            }
            Observation::History(HistoryEvent::Invoke { op, request, .. }) => {
                let change = Change::of(request);
                if (change.is_some() || matches!(request, Request::MemberList(list) if list.linearizable))
                    && cluster.members().any(|member| member.config.is_some())
                    && let Some((newest, _)) = cluster.lists.newest()
                {
                    self.open.insert(*op, (change, newest));
                }
                Ok(())
            }
            Observation::History(HistoryEvent::Return { op, outcome }) => self.returned(cluster, *op, outcome),
            _ => Ok(()),
        };
        judged.map_err(|finding| finding.safety(NAME, seen.at))
    }
}
