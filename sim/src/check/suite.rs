//! Passes the observations of a run to its checkers, and keeps the first violation.

use super::cluster_model::ClusterModel;
use super::{CheckConfig, Checker, Detail, Ending, Excuse, Excuses, Interest, Violation, ViolationKind};
use crate::history::Nanos;
use crate::observe::Observed;

/// The checkers of a run, in the order in which they are notified, and the model that they share.
pub(crate) struct Suite<'a> {
    cluster: ClusterModel,
    all: Vec<Box<dyn Checker + 'a>>,
    /// For each detail, the positions in `all` of the checkers that need it.
    interested: [Vec<usize>; Detail::ALL.len()],
    /// How often a checker has been called.
    #[cfg(test)]
    pub calls: u64,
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
            interested: std::array::from_fn(|_| Vec::new()),
            #[cfg(test)]
            calls: 0,
            excuses: Excuses::default(),
            violation: None,
        };
        checkers.into_iter().for_each(|checker| suite.add(checker));
        suite
    }

    /// Adds a checker, which receives the observations that it is interested in.
    pub fn add(&mut self, checker: Box<dyn Checker + 'a>) {
        let interest = checker.interest_with_model();
        for detail in Detail::ALL.iter().filter(|detail| interest.has(**detail)) {
            self.interested[*detail as usize].push(self.all.len());
        }
        self.all.push(checker);
    }

    /// Updates the model, and passes the observation to the interested checkers.
    #[inline(always)]
    pub fn dispatch(&mut self, seen: &Observed<'_>) {
        let detail = Detail::of(&seen.what);
        if Interest::MEMBERS.and(Interest::WALS).has(detail) || detail == Detail::Output {
            self.cluster.update(&seen.what);
        }
        self.notify(seen, detail);
    }

    fn notify(&mut self, seen: &Observed<'_>, detail: Detail) {
        let interested = &self.interested[detail as usize];
        #[cfg(test)]
        {
            self.calls += interested.len() as u64;
        }
        for place in interested {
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
