//! A model of the leader's checks of a membership change (contract, section 1.4), based on what was delivered to it.
//!
//! The checker knows neither the leader's clock nor the moment within a step at which it decides. So the model has two
//! bounds: a refusal needs a cause in the worst case, and an accepted change must be safe in the best case.
//! [`LeaderStep`] applies them to a pending request. [`Silences`] and [`Laggards`] apply the second to every change in
//! the log.

use std::ops::RangeInclusive;

use detcd_core::api::Status;
use detcd_core::log::ConfState;
use detcd_core::time::nanos;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::voters::Binding;
use detcd_core::{NodeConfig, NodeStatus, Note};

use super::change::{Action, Change};
use crate::check::cluster_model::{ClusterModel, MemberModel};
use crate::check::elapsed::Clocks;
use crate::check::{Finding, Source};
use crate::history::Nanos;
use crate::sorted::SortedMap;

/// An entry of a member list.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub id: NodeId,
    pub is_learner: bool,
    pub has_started: bool,
    /// Its binding, from cluster version 6 on.
    pub binding: Option<Binding>,
}

/// What was delivered to a member from or about one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    heard_at: Option<Nanos>,
    /// The last frame while the peer was not in repair, so that it could have voted.
    heard_as_voter_at: Option<Nanos>,
    /// The highest index that the peer acknowledged in the latest term.
    pub acknowledged: (Term, LogIndex),
    /// Whether the link is up, and since when. A link without a notification counts as up.
    pub link: Option<(bool, Nanos)>,
    /// When it last reported a shortage of memory, and the commit index then, unless it has acknowledged that index
    /// since the report expired. A leader ignores its acknowledgements until then.
    pub short_at: Option<(Nanos, LogIndex)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Worst,
    Best,
}

impl Peer {
    pub fn record_frame(&mut self, now: Nanos, is_repairing: bool) {
        self.heard_at = Some(now);
        if !is_repairing {
            self.heard_as_voter_at = Some(now);
        }
    }

    pub fn record_link(&mut self, now: Nanos, is_up: bool) {
        if self.link.is_none_or(|(was_up, _)| was_up != is_up) {
            self.link = Some((is_up, now));
        }
    }
}

/// Returns whether so many `members` are no quorum of `voters`.
fn is_short(members: usize, voters: usize) -> bool {
    members <= voters / 2
}

/// What a leader has received from its peers up to `now`.
pub(super) struct Contacts<'a> {
    pub now: Nanos,
    pub clocks: Clocks,
    pub config: &'a NodeConfig,
    pub peers: &'a SortedMap<NodeId, Peer>,
}

impl Contacts<'_> {
    /// Returns whether the leader has received a frame from `id` within an election timeout, or is that member.
    pub fn has_heard(&self, id: NodeId, case: Case) -> bool {
        id == self.config.node_id || self.is_recent(self.peer(id).heard_at, case)
    }

    /// Returns whether the leader has no reason to count on the vote of `id`, even in the best case.
    pub fn is_silent(&self, id: NodeId) -> bool {
        id != self.config.node_id && !self.is_recent(self.peer(id).heard_as_voter_at, Case::Best)
    }

    /// Returns the highest index that `id` has acknowledged in `term`, or 0.
    pub fn acknowledged(&self, id: NodeId, term: Term) -> LogIndex {
        let (of_term, index) = self.peer(id).acknowledged;
        if of_term == term { index } else { LogIndex(0) }
    }

    fn is_recent(&self, at: Option<Nanos>, case: Case) -> bool {
        at.map(|at| self.now - at).is_some_and(|elapsed| {
            let age = if case == Case::Worst { self.clocks.at_most(elapsed) } else { self.clocks.at_least(elapsed) };
            age <= nanos(self.config.election_timeout)
        })
    }

    fn peer(&self, id: NodeId) -> Peer {
        self.peers.get(&id).copied().unwrap_or_default()
    }

    fn is_linked(&self, id: NodeId, case: Case) -> bool {
        self.peer(id).link.is_none_or(|(is_up, since)| {
            let elapsed = self.now - since;
            let age = if case == Case::Worst { self.clocks.at_least(elapsed) } else { self.clocks.at_most(elapsed) };
            is_up && age >= nanos(self.config.healthy_after)
        })
    }
}

/// The members that were silent when a leader appended its entries. An entry shows that it is a change only when it is
/// applied, so they are kept for all entries, as runs of entries with the same silent members.
#[derive(Debug, Default)]
pub(super) struct Silences(SortedMap<Term, Vec<SilentDuring>>);

/// Consecutive entries, and the members that were silent when they were appended.
type SilentDuring = (RangeInclusive<LogIndex>, Vec<NodeId>);

impl Silences {
    /// Records that the leader of `term` has appended an entry.
    pub fn record(&mut self, (index, term): (LogIndex, Term), silent: impl Iterator<Item = NodeId> + Clone) {
        let runs = self.0.entry(term).or_default();
        // A sole voter that has crashed before its first fsync leads the same term again, with other entries.
        while runs.pop_if(|(entries, _)| *entries.start() >= index).is_some() {}
        match runs.last_mut() {
            Some((entries, known)) if silent.clone().eq(known.iter().copied()) => *entries = *entries.start()..=index,
            _ => runs.push((index..=index, silent.collect())),
        }
    }

    /// Checks that a change, which a step with these `notes` has applied, leaves a quorum that was not silent.
    pub fn check(
        &self,
        cluster: &ClusterModel,
        (index, before, after): (LogIndex, &ConfState, &ConfState),
        notes: &[Note],
    ) -> Result<(), Finding> {
        // The entry need not be the one with the newest term (Raft, figure 8). Recovery reports no terms, so there the
        // newest is assumed.
        let term = applied_term(notes, index);
        let mut runs = self.0.range(..=term.unwrap_or(Term(u64::MAX))).rev().flat_map(|(_, runs)| runs.iter().rev());
        let Some((_, silent)) = runs.find(|(entries, _)| entries.contains(&index)) else { return Ok(()) };
        // A second voter cannot start before it has been added.
        let is_exempt = |id| before.voters.len() == 1 && cluster.member(id).is_some_and(|it| !it.has_started);
        let silent = after.voters.iter().filter(|id| silent.contains(id) && !is_exempt(**id));
        let silent: Vec<String> = silent.map(|id| cluster.ids.name(*id).to_string()).collect();
        let voters = after.voters.len();
        if voters != before.voters.len() && is_short(voters - silent.len(), voters) {
            let silent = silent.join(", ");
            return Err(finding!(
                "the change at index {index} risks the quorum: of {voters} voters, {silent} were silent"
            )
            .about(index));
        }
        Ok(())
    }
}

/// Returns whether a learner with `matched` of the leader's `last` entries is too far behind to be promoted.
fn lags(matched: u64, last: u64) -> bool {
    matched * 10 < last * 9
}

/// For each entry and each learner that lagged when it was appended: the learner's last index, and the leader's.
#[derive(Debug, Default)]
pub(super) struct Laggards(SortedMap<(LogIndex, Term, NodeId), (LogIndex, LogIndex)>);

impl Laggards {
    /// Records that `leader` has appended an entry.
    pub fn record(&mut self, (index, term): (LogIndex, Term), leader: &MemberModel, contacts: &Contacts<'_>) {
        let last = leader.status_before.last.min(LogIndex(index.0 - 1));
        for id in &leader.conf().learners {
            let matched = contacts.acknowledged(*id, term);
            if lags(matched.0, last.0) {
                self.0.insert((index, term, *id), (matched, last));
            } else {
                self.0.remove(&(index, term, *id));
            }
        }
    }

    /// Checks that a change, which a step with these `notes` has applied, promotes no learner that lagged.
    pub fn check(
        &mut self,
        (index, before, after): (LogIndex, &ConfState, &ConfState),
        notes: &[Note],
    ) -> Result<(), Finding> {
        self.0.retain(|(at, ..), _| *at >= index);
        if let Some(id) = before.learners.iter().find(|id| after.voters.contains(id))
            && let Some((matched, last)) = applied_term(notes, index).and_then(|term| self.0.get(&(index, term, *id)))
        {
            let lag = format!("it had acknowledged only {matched} of the leader's {last} entries");
            return Err(finding!("entry {index} promotes the learner m{}", id.0).but(Source::Frames, lag).about(index));
        }
        Ok(())
    }
}

/// Returns the term of the entry at `index`, if a step with these `notes` has applied it.
fn applied_term(notes: &[Note], index: LogIndex) -> Option<Term> {
    notes.iter().find_map(|note| match note {
        Note::Applied { index: at, term, .. } if *at == index => Some(*term),
        _ => None,
    })
}

/// One step of a leader.
pub(super) struct LeaderStep<'a> {
    pub contacts: Contacts<'a>,
    /// The members whose acknowledgements the leader may have dropped or forgotten.
    pub is_doubtful: &'a dyn Fn(NodeId) -> bool,
    /// The status before and after the step.
    pub statuses: [&'a NodeStatus; 2],
    /// The member list before and after the step.
    pub lists: [&'a [Listed]; 2],
}

impl LeaderStep<'_> {
    /// Returns the errors with which the leader may refuse `change` in this step.
    pub fn possible_refusals(&self, change: &Change) -> Vec<Status> {
        self.lists.iter().flat_map(|list| self.refusals(change, list, Case::Worst)).collect()
    }

    /// Returns whether the leader may accept `change` in this step.
    pub fn may_accept(&self, change: &Change) -> bool {
        // A list that already shows the change says nothing about whether it was safe.
        let precedes = |list: &&&[Listed]| match list.iter().find(|member| member.id == change.id) {
            Some(target) => !change.adds() && (change.action != Action::Promote || target.is_learner),
            None => change.adds(),
        };
        let [before, after] = self.statuses;
        after.last > before.last
            && self.lists.iter().filter(precedes).any(|list| self.refusals(change, list, Case::Best).is_empty())
    }

    fn refusals(&self, change: &Change, list: &[Listed], case: Case) -> Vec<Status> {
        let target = list.iter().find(|member| member.id == change.id);
        let stays = |member: &&Listed| change.action != Action::Remove || member.id != change.id;
        let voters = || list.iter().filter(|member| !member.is_learner).filter(stays).map(|member| member.id);
        let count = voters().count();
        let started = voters().filter(|id| self.has_started(*id, case)).count();
        let active = voters().filter(|id| self.is_active(*id, case)).count();
        let connected = voters().filter(|id| self.is_active(*id, case) && self.contacts.is_linked(*id, case)).count();
        let lacks = |members, voters| change.is_strict && is_short(members, voters);
        let cannot_grow = count != 1 && lacks(connected, count + 1);
        let rules = match (change.action, target.map(|member| member.is_learner)) {
            (Action::AddLearner, _) => [
                (cannot_grow, Status::Unhealthy),
                (list.len() - count >= self.contacts.config.learners_max, Status::TooManyLearners),
            ]
            .to_vec(),
            (Action::AddVoter, _) => [
                (cannot_grow, Status::Unhealthy),
                ((count, started) != (1, 1) && lacks(started, count + 1), Status::NotEnoughStarted),
            ]
            .to_vec(),
            (Action::Promote, Some(true)) => {
                let is_active = self.is_active(change.id, case);
                let lacks_quorum = lacks(active + usize::from(is_active), count + 1);
                vec![
                    (lacks_quorum, Status::Unhealthy),
                    (lacks_quorum && !is_active || self.is_behind(change.id, case), Status::LearnerNotReady),
                    (lacks(started + 1, count + 1), Status::NotEnoughStarted),
                ]
            }
            (Action::Remove, Some(false)) if target.is_some_and(|it| it.binding != Some(Binding::Unbound)) => {
                // The removal of an active member is the harder one, so here the cases are swapped.
                let is_active = self.is_active(change.id, if case == Case::Worst { Case::Best } else { Case::Worst });
                vec![
                    (lacks(if is_active { connected } else { active }, count), Status::Unhealthy),
                    (lacks(started, count), Status::NotEnoughStarted),
                ]
            }
            _ => Vec::new(),
        };
        rules.into_iter().filter(|(applies, _)| *applies).map(|(_, status)| status).collect()
    }

    fn has_started(&self, id: NodeId, case: Case) -> bool {
        let lists = if case == Case::Worst { &self.lists[..1] } else { &self.lists[..] };
        lists.iter().copied().flatten().any(|member| member.id == id && member.has_started)
    }

    /// Returns the index that `id` has acknowledged in the leader's term, or 0.
    fn matched(&self, id: NodeId, case: Case) -> u64 {
        let is_lost = case == Case::Worst && ((self.is_doubtful)(id) || self.contacts.peer(id).short_at.is_some());
        if is_lost { 0 } else { self.contacts.acknowledged(id, self.statuses[0].term).0 }
    }

    fn is_active(&self, id: NodeId, case: Case) -> bool {
        // Entries before the commit index may have been evicted from the log, or be of an earlier term.
        let commit = self.statuses[0].commit.max(self.statuses[1].commit);
        let needed = if case == Case::Worst { commit.0.max(1) } else { 1 };
        let is_bound = |it: &Listed| it.id == id && matches!(it.binding, None | Some(Binding::Bound(_)));
        let [before, after] = self.lists.map(|list| list.iter().any(is_bound));
        let counts = if case == Case::Worst { before && after } else { before || after };
        id == self.contacts.config.node_id
            || counts && self.contacts.has_heard(id, case) && self.matched(id, case) >= needed
    }

    fn is_behind(&self, id: NodeId, case: Case) -> bool {
        let [before, after] = self.statuses.map(|status| status.last.0);
        lags(self.matched(id, case), if case == Case::Worst { before.max(after) } else { before })
    }
}
