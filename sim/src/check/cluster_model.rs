//! What the observations so far say about the members and their configurations.
//!
//! The [`super::Suite`] updates one model before it passes an observation on, so a checker sees the state *after* that
//! observation. The model only records what members report and what their disks have. It is the checkers that judge
//! it, and [`super::reports`] that compares the two.

use std::collections::VecDeque;
use std::ops::Index;

use detcd_core::digest::Digest;
use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{NodeConfig, NodeStatus, Note, Phase, StoreView};

use super::Finding;
use super::configurations::Configurations;
use super::lineage::{Lineage, Position};
use crate::disk::WalRecord;
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{IoEvent, KernelEvent, Notes, Observation};

/// The state of the cluster that several checkers need. It follows [`super::Interest::CHANGES`] and
/// [`super::Interest::WALS`].
#[derive(Clone, Debug)]
pub struct ClusterModel {
    pub(super) ids: Members,
    members: PerMachine<MemberModel>,
    pub(super) configurations: Configurations,
    pub(super) logs: Lineage,
    /// The configurations as clients see them, in which an unbound member is a voter.
    pub(super) lists: Configurations,
    /// The indexes of the membership changes that the last step was the first to apply.
    changed_at: Vec<LogIndex>,
    /// Whether any member has applied cluster version 6, from which on voters are bound to their directories.
    pub(super) binds: bool,
    /// How a configuration of the last step contradicts that of another member, if it does.
    pub(super) conflict: Option<Finding>,
}

/// The members and the directories to which an applied state binds them, or `None` before cluster version 6.
type Bindings = Option<Vec<(NodeId, u64)>>;

/// The member on one machine.
#[derive(Clone, Debug)]
pub struct MemberModel {
    /// Its ID.
    pub id: NodeId,
    /// Its status after its last step in this incarnation. The phase is `Halted` if there was none. A member reports
    /// only its phase after the step in which it halts, so the rest then follows from its notes and its store.
    pub status: NodeStatus,
    /// Whether this incarnation has left recovery, so that `status` has more than a phase.
    pub has_status: bool,
    /// The last entry of its log.
    pub(super) log_end: Position,
    /// The last entry of the log that a power loss would leave, and the term in that WAL.
    pub(super) disk_end: Position,
    pub(super) disk_term: Term,
    /// The entries that it has appended, and that are not fsynced yet.
    pub(super) unsynced: VecDeque<Position>,
    /// An fsynced entry that was not the first of `unsynced`.
    pub(super) unreported: Option<Position>,
    /// Its status before that step.
    pub status_before: NodeStatus,
    /// The settings with which it last finished recovery. Only the simulator reports them.
    pub config: Option<NodeConfig>,
    /// Whether this incarnation has reported its settings.
    pub has_recovered: bool,
    /// Whether this incarnation is known to run this release. The kernel shows only such members' steps.
    pub(super) is_of_this_release: bool,
    /// The term of the last entry that this incarnation applied, or 0.
    pub applied_term: Term,
    /// Whether a snapshot is replacing its log.
    pub is_installing: bool,
    /// Whether this incarnation has rejected a peer.
    pub has_rejected_peer: bool,
    /// Whether it has ever been started.
    pub has_started: bool,
    /// Whether its disk has ever been corrupted or wiped.
    pub is_damaged: bool,
    /// Whether any member has applied its removal.
    pub is_removed: bool,
    /// Its configuration before its last step, followed by those that the step applied.
    confs: Vec<ConfState>,
    /// The same configurations as clients see them.
    lists: Vec<ConfState>,
    /// The bound directories before and after its last step that changed them.
    bindings: [Bindings; 2],
    /// Whether the first of `confs` is from an earlier incarnation, or is the assumed initial one.
    is_first_conf_stale: bool,
}

impl ClusterModel {
    /// Creates the model of a cluster that has not started. All of `ids` are voters until a member reports otherwise.
    pub(super) fn new(ids: &Members) -> ClusterModel {
        let initial = ConfState { voters: ids.ids().collect(), ..ConfState::default() };
        ClusterModel {
            ids: ids.clone(),
            members: ids.ids().map(|id| MemberModel::new(id, initial.clone())).collect(),
            configurations: Configurations::new(initial.clone()),
            lists: Configurations::new(initial),
            logs: Lineage::default(),
            binds: false,
            changed_at: Vec::new(),
            conflict: None,
        }
    }

    pub(super) fn update(&mut self, what: &Observation<'_>) {
        match *what {
            Observation::Stepped { machine, notes, status, view } => {
                self.record_step(machine, notes, status, view);
                self.members[machine].record_bindings(view);
                self.binds |= view.binds();
            }
            Observation::Opened { machine } => {
                self.members[machine].end_incarnation();
                self.members[machine].has_started = true;
            }
            Observation::Kernel(KernelEvent::Output(step)) => self.members[step.machine].is_of_this_release = true,
            Observation::Crashed { machine } => self.members[machine].end_incarnation(),
            Observation::Damaged { machine, .. } => self.members[machine].is_damaged = true,
            Observation::Io { machine, event: IoEvent::Fsynced(records) } => {
                records.iter().for_each(|record| self.members[machine].record_fsync(&mut self.logs, *record));
            }
            Observation::Io { machine, event: IoEvent::Recovered(config) } => {
                let member = &mut self.members[machine];
                (member.config, member.has_recovered) = (Some(config.clone()), true);
            }
            _ => {}
        }
    }

    /// Returns the member with this ID, or `None` if no machine has it.
    pub(super) fn member(&self, id: NodeId) -> Option<&MemberModel> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &MemberModel> + Clone {
        self.members.iter()
    }

    /// Returns the membership changes that the last step was the first to apply: the index of each, and the
    /// configurations before and after it.
    pub(super) fn changes(&self) -> impl Iterator<Item = (LogIndex, &ConfState, &ConfState)> {
        self.changed_at.iter().filter_map(|index| {
            let (before, after) = self.configurations.change_at(*index)?;
            Some((*index, before, after))
        })
    }

    /// Like [`ClusterModel::changes`], for the changes that clients can see.
    pub(super) fn list_changes(&self) -> impl Iterator<Item = (LogIndex, &ConfState, &ConfState)> {
        self.changed_at.iter().filter_map(|index| {
            let (before, after) = self.lists.change_at(*index)?;
            Some((*index, before, after))
        })
    }

    fn record_step(&mut self, machine: MachineId, notes: Notes<'_>, status: &NodeStatus, view: &StoreView) {
        self.changed_at.clear();
        self.conflict = None;
        let member = &mut self.members[machine];
        member.keep_only_last_conf();
        member.status_before = std::mem::replace(&mut member.status, *status);
        if status.phase == Phase::Halted && member.has_status {
            member.status = last_status(member.status_before, notes.all(), view);
        } else if status.phase.takes_part() && !member.has_status {
            (member.has_status, member.log_end) = (true, member.disk_end);
        }
        member.has_rejected_peer |= status.unheard.is_some();
        let mut unbound: &[NodeId] = &[];
        for note in notes.all() {
            let member = &mut self.members[machine];
            match note {
                Note::Applied { term, .. } => member.applied_term = *term,
                Note::Appended { index, term, .. } => {
                    self.logs.record(member.log_end, (*index, *term));
                    member.log_end = (*index, *term);
                    member.unsynced.extend(member.has_recovered.then_some(member.log_end));
                }
                Note::Installing { index, term } => (member.is_installing, member.log_end) = (true, (*index, *term)),
                Note::Installed { term, .. } => (member.is_installing, member.applied_term) = (false, *term),
                Note::Unbound { members } => unbound = members,
                Note::Configured { index, conf } => {
                    let list = as_listed(conf, std::mem::take(&mut unbound));
                    member.confs.push(conf.clone());
                    member.lists.push(list.clone());
                    self.record_configuration(*index, conf, &list);
                }
                _ => {}
            }
        }
    }

    fn record_configuration(&mut self, index: LogIndex, conf: &ConfState, list: &ConfState) {
        match (self.configurations.learn(index, conf), self.lists.learn(index, list)) {
            (Err(conflict), _) | (_, Err(conflict)) => _ = self.conflict.get_or_insert(conflict),
            (Ok(false), Ok(false)) => {}
            (Ok(_), Ok(_)) => {
                self.changed_at.push(index);
                for member in self.members.iter_mut() {
                    member.is_removed |= self.configurations.was_removed(member.id, index);
                }
            }
        }
    }
}

/// Returns the digest of the member list in `view`, as a status has it.
pub(super) fn members_digest(view: &StoreView) -> Digest {
    view.digests().into_iter().find(|(part, _)| *part == "member list").expect("the list has a digest").1
}

/// Returns the status of a member after the step in which it has halted, given the one before.
fn last_status(mut status: NodeStatus, notes: &[Note], view: &StoreView) -> NodeStatus {
    for note in notes {
        match *note {
            Note::Role { role, term, leader } => (status.role, status.term, status.leader) = (role, term, leader),
            Note::Appended { index, .. } => {
                (status.last, status.durable) = (index, status.durable.min(LogIndex(index.0 - 1)));
            }
            Note::Installing { index, .. } => (status.last, status.commit) = (index, index),
            Note::Durable { index, .. } => status.durable = index,
            _ => {}
        }
    }
    let (applied, state, members) = (view.applied(), view.digest(), members_digest(view));
    NodeStatus { phase: Phase::Halted, commit: status.commit.max(applied), applied, state, members, ..status }
}

/// Returns `conf` as clients see it: with the `unbound` learners as voters.
fn as_listed(conf: &ConfState, unbound: &[NodeId]) -> ConfState {
    let mut list = conf.clone();
    list.learners.retain(|id| !unbound.contains(id));
    list.voters.extend(unbound);
    list.voters.sort_unstable();
    list
}

impl Index<MachineId> for ClusterModel {
    type Output = MemberModel;

    fn index(&self, machine: MachineId) -> &MemberModel {
        &self.members[machine]
    }
}

impl MemberModel {
    fn new(id: NodeId, conf: ConfState) -> MemberModel {
        MemberModel {
            id,
            status: NodeStatus::of_phase(Phase::Halted),
            status_before: NodeStatus::of_phase(Phase::Halted),
            has_status: false,
            log_end: Position::default(),
            disk_end: Position::default(),
            disk_term: Term(0),
            unsynced: VecDeque::new(),
            unreported: None,
            config: None,
            has_recovered: false,
            is_of_this_release: false,
            applied_term: Term(0),
            is_installing: false,
            has_rejected_peer: false,
            has_started: false,
            is_damaged: false,
            is_removed: false,
            confs: vec![conf.clone()],
            lists: vec![conf],
            bindings: [None, None],
            is_first_conf_stale: true,
        }
    }

    /// Returns the last configuration that it applied, in this incarnation or an earlier one.
    pub fn conf(&self) -> &ConfState {
        self.confs.last().expect("a member starts with a configuration")
    }

    /// Returns the configurations that this incarnation had during its last step, in order.
    pub fn confs_of_step(&self) -> &[ConfState] {
        &self.confs[usize::from(self.is_first_conf_stale)..]
    }

    /// Returns the configurations that its last step applied or recovered, in order.
    pub fn applied_confs(&self) -> &[ConfState] {
        &self.confs[1..]
    }

    /// Like [`MemberModel::confs_of_step`], as clients see them.
    pub(super) fn lists_of_step(&self) -> &[ConfState] {
        &self.lists[usize::from(self.is_first_conf_stale)..]
    }

    /// Like [`MemberModel::applied_confs`], as clients see them.
    pub(super) fn applied_lists(&self) -> &[ConfState] {
        &self.lists[1..]
    }

    /// Returns whether it may count a response that `directory` sends for `member`.
    pub(super) fn counts(&self, member: NodeId, directory: u64) -> bool {
        self.bindings[1].as_ref().is_none_or(|bound| bound.contains(&(member, directory)))
    }

    /// Returns the directories that were bound to `member` during its last step, or `None` if any directory counted.
    pub(super) fn directories_of_step(&self, member: NodeId) -> Option<[u64; 2]> {
        let of = |bindings: &Bindings| Some(bindings.as_ref()?.iter().find(|it| it.0 == member).map_or(0, |it| it.1));
        let has_changed = self.status.members != self.status_before.members;
        Some([of(&self.bindings[usize::from(!has_changed)])?, of(&self.bindings[1])?])
    }

    fn record_fsync(&mut self, logs: &mut Lineage, record: WalRecord) {
        match record {
            WalRecord::Entry(index, term) => {
                if !self.has_status && !logs.knows(term) {
                    logs.record(self.disk_end, (index, term));
                }
                self.disk_end = (index, term);
                if self.has_status && self.unsynced.pop_front() != Some(self.disk_end) {
                    self.unreported.get_or_insert(self.disk_end);
                }
            }
            WalRecord::Snapshot(index, term) if logs.has(self.disk_end, (index, term)) => {}
            WalRecord::Snapshot(index, term) => self.disk_end = (index, term),
            WalRecord::HardState(term, _) => self.disk_term = term,
            WalRecord::Commit(_) => {}
        }
    }

    fn record_bindings(&mut self, view: &StoreView) {
        if self.status.members != self.status_before.members || view.binds() != self.bindings[1].is_some() {
            let bound = view.members().map(|it| (NodeId(it.id), view.directory_of(NodeId(it.id))));
            self.bindings.swap(0, 1);
            self.bindings[1] = view.binds().then(|| bound.filter(|(_, directory)| *directory != 0).collect());
        }
    }

    /// Pairs the notes of its last step with the configuration that it had at each.
    pub fn confs_at<'a>(&'a self, notes: &'a [Note]) -> impl Iterator<Item = (&'a Note, &'a ConfState)> {
        let mut applied = 0;
        notes.iter().map(move |note| {
            applied += usize::from(matches!(note, Note::Configured { .. }));
            (note, &self.confs[applied])
        })
    }

    /// Returns whether it is listed as a learner, or `None` during recovery and while a snapshot is installed.
    pub fn is_learner(&self) -> Option<bool> {
        self.lists_of_step().last().filter(|_| !self.is_installing).map(|conf| conf.learners.contains(&self.id))
    }

    fn keep_only_last_conf(&mut self) {
        if self.confs.len() > 1 {
            self.confs.drain(..self.confs.len() - 1);
            self.lists.drain(..self.lists.len() - 1);
            self.is_first_conf_stale = false;
        }
    }

    fn end_incarnation(&mut self) {
        let MemberModel { id, has_started, is_damaged, is_removed, .. } = *self;
        let (config, conf) = (self.config.take(), self.conf().clone());
        *self = MemberModel { config, has_started, is_damaged, is_removed, ..MemberModel::new(id, conf) };
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::Role;

    use super::*;
    use crate::check::observations::{appended, configured};
    use crate::machine::{M1, M2, M3};

    fn step(model: &mut ClusterModel, machine: MachineId, notes: &[Note]) {
        let (status, view) = (NodeStatus::of_phase(Phase::Serving), Default::default());
        model.update(&Observation::Stepped { machine, notes: Notes::new(notes), status: &status, view: &view });
    }

    #[test]
    fn only_the_first_member_to_apply_a_change_reports_it() {
        let mut model = ClusterModel::new(&Members::simulated(3));
        let notes = [configured(3, &[1, 2, 3], &[]), configured(9, &[1, 2], &[])];
        step(&mut model, M1, &notes);
        assert!(
            model
                .changes()
                .map(|(index, before, after)| (index.0, before.voters.len(), after.voters.len()))
                .eq([(9, 3, 2)])
        );
        assert!(model[M3].is_removed && !model[M2].is_removed);
        step(&mut model, M2, &notes);
        assert_eq!((model.changes().count(), &model.conflict), (0, &None));
    }

    #[test]
    fn a_member_keeps_its_status_in_the_step_in_which_it_halts() {
        let mut model = ClusterModel::new(&Members::simulated(1));
        let leads = NodeStatus { role: Role::Leader, commit: LogIndex(4), ..NodeStatus::of_phase(Phase::Serving) };
        for (status, notes) in [(leads, vec![]), (NodeStatus::of_phase(Phase::Halted), vec![appended(5, 1)])] {
            let (notes, view) = (Notes::new(&notes), &StoreView::default());
            model.update(&Observation::Stepped { machine: M1, notes, status: &status, view });
        }
        let NodeStatus { phase, role, commit, last, .. } = model[M1].status;
        assert_eq!((phase, role, commit.0, last.0), (Phase::Halted, Role::Leader, 4, 5));
    }

    #[test]
    fn a_restarted_member_has_no_role_until_it_has_recovered_its_configuration() {
        let mut model = ClusterModel::new(&Members::simulated(2));
        step(&mut model, M2, &[configured(3, &[1], &[2])]);
        assert_eq!(model[M2].is_learner(), Some(true));
        model.update(&Observation::Crashed { machine: M2 });
        assert_eq!((model[M2].is_learner(), model[M2].conf().learners.len()), (None, 1));
        step(&mut model, M2, &[configured(3, &[1], &[2]), configured(4, &[1, 2], &[])]);
        assert_eq!((model[M2].is_learner(), model[M2].confs_of_step().len()), (Some(false), 2));
        step(&mut model, M2, &[]);
        assert_eq!((model[M2].confs_of_step().len(), model[M2].applied_confs().len()), (1, 0));
    }
}
