//! The `lives` checker: reads from one member are monotonic across its restarts (LIVES).
//!
//! A client that reads from the same member twice sees at least the revision that it saw before, even if the member
//! restarted in between. An etcd member serves no client until it has re-applied what it had applied before (contract,
//! section 1, "Ready"). A detcd member reports in its status when it has caught up.

// `lives` forbids: 1 Readiness

use detcd_core::types::Revision;
use detcd_core::{NodeStatus, Readiness};

use super::{CheckConfig, Checker, Finding, Interest, Source, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{Observation, Observed};

/// The checker's name.
pub const NAME: &str = "lives";

/// Checks that a restarted member never serves an older revision than it served before.
#[derive(Debug)]
pub struct MonotonicReads {
    shown: PerMachine<Revision>,
}

impl MonotonicReads {
    /// Creates the checker.
    pub fn new(config: &CheckConfig) -> MonotonicReads {
        MonotonicReads { shown: PerMachine::new(config.members.count(), |_| 0) }
    }

    fn stepped(&mut self, machine: MachineId, status: &NodeStatus, revision: Revision) -> Result<(), Finding> {
        if !status.phase.takes_part() || status.readiness == Readiness::CatchingUp {
            return Ok(());
        }
        let shown = self.shown[machine];
        if revision < shown {
            return Err(finding!("{machine} serves clients at revision {revision}")
                .but(Source::History, format!("has shown revision {shown} before"))
                .about_revision(shown));
        }
        self.shown[machine] = revision;
        Ok(())
    }
}

impl Checker for MonotonicReads {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let Observation::Stepped { machine, status, view, .. } = seen.what else { return Ok(()) };
        self.stepped(machine, status, view.revision()).map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::{Replica, judge};
    use crate::machine::{M1, M2};

    #[test]
    fn a_member_serves_nobody_before_it_has_what_it_had_shown() {
        let restarted = |readiness: Readiness| {
            judge(MonotonicReads::new(&CheckConfig::new(3)), |run| {
                let mut replica = Replica::new();
                run.status(M1).readiness = Readiness::Ready;
                let empty = replica.view();
                replica.put("k", "v");
                run.view(M1, replica.view()).notes(M1, &[]).crash(M1).open(M1);
                run.status(M1).readiness = readiness;
                run.view(M1, empty).notes(M1, &[]);
            })
        };
        assert_eq!(restarted(Readiness::CatchingUp), Ok(()));
        let why = restarted(Readiness::CaughtUp).expect_err("its clients see less than before");
        assert_eq!(why.detail, "m1 serves clients at revision 1, but has shown revision 2 before");
        assert!(restarted(Readiness::Ready).is_err());
    }

    #[test]
    fn members_may_differ_in_what_they_show() {
        let verdict = judge(MonotonicReads::new(&CheckConfig::new(3)), |run| {
            let mut replica = Replica::new();
            (run.status(M1).readiness, run.status(M2).readiness) = (Readiness::Ready, Readiness::Ready);
            run.view(M2, replica.view());
            replica.put("k", "v");
            run.view(M1, replica.view()).notes(M1, &[]).notes(M2, &[]);
        });
        assert_eq!(verdict, Ok(()));
    }
}
