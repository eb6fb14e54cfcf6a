//! The checkers that watch clients, on a history that was recorded elsewhere.

use detcd_core::types::NodeId;
use detcd_sim::check::{self, CheckConfig, Checker, Violation};
use detcd_sim::history::Nanos;
use detcd_sim::members::Members;
use detcd_sim::observe::{Observation, Observed};

use crate::format::{Header, Line, What};
use crate::lease_times::LeaseTimes;

/// Judges a history line by line. Nothing is said about progress: nobody knows what the network did.
pub struct Judge {
    members: Members,
    checkers: Vec<Box<dyn Checker>>,
    now: Nanos,
}

impl Judge {
    /// For a history that begins so, on a cluster that was empty.
    pub fn new(header: &Header) -> Judge {
        let members = Members::of_real_cluster(header.members.iter().copied());
        let mut config = CheckConfig::new(members.count());
        config.members = members.clone();
        config.witness = header.witness;
        config.txn_ops_max = header.txn_ops_max;
        config.clock_skew_ppm_max = header.clock_skew_ppm_max;
        config.clock_steps = header.clock_steps;
        // Nobody knows what quotas and disks the members had, and whether they compacted by themselves.
        (config.has_quota, config.has_full_disks) = (true, true);
        config.auto_compactions = None;
        // Nor who was allowed what.
        config.token_ttl = header.has_users.then_some(0);
        let mut checkers = check::all(&config);
        checkers.retain(|checker| checker.interest().needs_clients() && checker.name() != check::permissions::NAME);
        checkers.push(Box::new(LeaseTimes::new(header)));
        Judge { members, checkers, now: 0 }
    }

    /// Takes the next line.
    ///
    /// # Errors
    /// The violation that it proves; the history is judged then.
    ///
    /// # Panics
    /// A member that died is none of the header's; a reader refuses such a line.
    pub fn take(&mut self, line: &Line) -> Result<(), Violation> {
        self.now = line.at;
        let what = match &line.what {
            What::History(event) => Observation::History(event),
            What::Died(member) => {
                let machine = self.members.machine_of(NodeId(*member)).expect("members that die are in the header");
                Observation::Crashed { machine }
            }
        };
        let seen = Observed { at: line.at, what };
        self.checkers.iter_mut().try_for_each(|checker| checker.observe(&seen))
    }

    /// What could not be judged, and how many of each.
    pub fn passed_over(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.checkers.iter().filter_map(|checker| checker.passed_over())
    }

    /// The history is over.
    ///
    /// # Errors
    /// The violation that its end proves.
    pub fn end(&mut self) -> Result<(), Violation> {
        let now = self.now;
        self.checkers.iter_mut().try_for_each(|checker| checker.finish(now))
    }
}
