//! Passes the observations of a run to its checkers, and keeps the first violation.

use super::cluster_model::ClusterModel;
use super::{CheckConfig, Checker, Ending, Excuse, Excuses, Kind, Violation, ViolationKind};
use crate::history::Nanos;
use crate::observe::Observed;

/// The checkers of a run, in the order in which they are notified, and the model that they share.
pub(crate) struct Suite<'a> {
    cluster: ClusterModel,
    all: Vec<Box<dyn Checker + 'a>>,
    /// For each kind of observation, the positions in `all` of the checkers that need it.
    interested: [Vec<usize>; Kind::COUNT],
    /// The uses of the excuses that apply to all checkers.
    excuses: Excuses,
    /// The first violation that was found.
    pub violation: Option<Violation>,
}

impl<'a> Suite<'a> {
    pub fn new(config: &CheckConfig, checkers: Vec<Box<dyn Checker>>) -> Suite<'a> {
        let cluster = ClusterModel::new(&config.members);
        let mut suite = Suite {
            cluster,
            all: Vec::new(),
            interested: Default::default(),
            excuses: Excuses::default(),
            violation: None,
        };
        checkers.into_iter().for_each(|checker| suite.add(checker));
        suite
    }

    /// Adds a checker, which receives the observations that it is interested in.
    pub fn add(&mut self, checker: Box<dyn Checker + 'a>) {
        for kind in Kind::ALL.into_iter().filter(|kind| checker.interest().includes(*kind)) {
            self.interested[kind as usize].push(self.all.len());
        }
        self.all.push(checker);
    }

    /// Updates the model, and passes the observation to the interested checkers.
    pub fn dispatch(&mut self, seen: &Observed<'_>) {
        self.cluster.update(&seen.what);
        for place in &self.interested[Kind::of(&seen.what) as usize] {
            if let Err(mut found) = self.all[*place].check(seen, &self.cluster) {
                found.finding.locate(&seen.what);
                self.violation.get_or_insert(found);
            }
        }
    }

    /// Returns why the run may end without a violation, if it may.
    pub fn ending(&self) -> Option<Ending> {
        self.all.iter().find_map(|checker| checker.ending())
    }

    /// Returns how often the checkers have used each excuse.
    pub fn excuses(&self) -> Excuses {
        let mut all = self.excuses.clone();
        self.all.iter().filter_map(|checker| checker.excuses()).for_each(|excuses| all.merge(excuses));
        all
    }

    /// Runs the end-of-run check of every checker. A cluster that has lost its quorum owes no liveness.
    pub fn finish(&mut self, at: Nanos, is_quorum_lost: bool) {
        self.excuses.count_if(is_quorum_lost, Excuse::QuorumLost);
        let counts = |violation: &Violation| !is_quorum_lost || violation.kind != ViolationKind::Liveness;
        for found in self.all.iter_mut().filter_map(|checker| checker.finish(at).err()).filter(counts) {
            self.violation.get_or_insert(found);
        }
    }
}
