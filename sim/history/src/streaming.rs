//! Checks a complete recorded history in one pass, with those of the simulator's checkers that only observe clients.

use detcd_core::types::NodeId;
use detcd_sim::check::{self, CheckConfig, Checker, Violation};
use detcd_sim::history::Nanos;
use detcd_sim::members::Members;
use detcd_sim::observe::{Observation, Observed};

use crate::format::{Header, Line, What};
use crate::lease_times::LeaseTimes;

/// Checks the safety of a history line by line. Liveness is not checked, because the network faults are unknown.
pub struct StreamingChecker {
    members: Members,
    checkers: Vec<Box<dyn Checker>>,
    now: Nanos,
}

impl StreamingChecker {
    /// Creates a checker for a history with this header. The cluster must have been empty when the history began.
    pub fn new(header: &Header) -> StreamingChecker {
        let members = Members::of_real_cluster(header.members.iter().copied());
        let mut config = CheckConfig::new(members.count());
        config.members = members.clone();
        config.witness = header.witness;
        config.txn_ops_max = header.txn_ops_max;
        config.clock_skew_ppm_max = header.clock_skew_ppm_max;
        config.clock_steps = header.clock_steps;
        config.dialect = header.dialect();
        // The members' quotas, disk space, memory and auto-compaction are unknown, so assume that any may apply.
        (config.has_quota, config.has_full_disks, config.has_low_memory) = (true, true, true);
        config.auto_compactions = None;
        // So are the users' permissions.
        config.token_ttl = header.has_users.then_some(0);
        let mut checkers = check::all(&config);
        checkers.retain(|checker| checker.interest().needs_clients() && checker.name() != check::permissions::NAME);
        checkers.push(Box::new(LeaseTimes::new(header)));
        StreamingChecker { members, checkers, now: 0 }
    }

    /// Checks the next line of the history.
    ///
    /// # Errors
    /// Returns the violation that this line proves. No further lines should be passed after that.
    ///
    /// # Panics
    /// Panics if the line reports the crash of a member that is not in the header. The file reader rejects such lines.
    pub fn take(&mut self, line: &Line) -> Result<(), Violation> {
        self.take_each(line).into_iter().next().map_or(Ok(()), Err)
    }

    /// Like [`StreamingChecker::take`], but returns the violation of each checker.
    pub(crate) fn take_each(&mut self, line: &Line) -> Vec<Violation> {
        self.now = line.at;
        let what = match &line.what {
            What::History(event) => Observation::History(event),
            What::Cluster(_) => return Vec::new(),
            What::Died(member) => {
                let machine = self.members.machine_of(NodeId(*member)).expect("members that die are in the header");
                Observation::Crashed { machine }
            }
        };
        let seen = Observed { at: line.at, what };
        self.checkers.iter_mut().filter_map(|checker| checker.observe(&seen).err()).collect()
    }

    /// Removes the checkers that have this name.
    pub(crate) fn retire(&mut self, name: &str) {
        self.checkers.retain(|checker| checker.name() != name);
    }

    /// Like [`StreamingChecker::end`], but returns the violation of each checker.
    pub(crate) fn end_each(&mut self) -> Vec<Violation> {
        self.checkers.iter_mut().filter_map(|checker| checker.finish(self.now).err()).collect()
    }

    /// Returns the kinds of events that the checkers had to skip, with a count for each.
    pub fn passed_over(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.checkers.iter().filter_map(|checker| checker.passed_over())
    }

    /// Runs the final checks after the last line.
    ///
    /// # Errors
    /// Returns a violation that only the end of the history proves.
    pub fn end(&mut self) -> Result<(), Violation> {
        let now = self.now;
        self.checkers.iter_mut().try_for_each(|checker| checker.finish(now))
    }
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::StreamingChecker as Judge;
