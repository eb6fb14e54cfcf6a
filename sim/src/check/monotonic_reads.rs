//! The `lives` checker: reads from one member are monotonic across its restarts (LIVES).
//!
//! A client that reads from the same member twice sees at least the revision that it saw before, even if the member
//! restarted in between. An etcd member serves no client until it has re-applied what it had applied before (contract,
//! section 1, "Ready"). A detcd member reports in its status when it has caught up. Real members are
//! judged by the headers of their reads.

// `lives` forbids: 1 Readiness

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::RangeResponse;
use detcd_core::types::{NodeId, Revision};
use detcd_core::{NodeStatus, Readiness};

use super::{CheckConfig, Checker, Finding, Interest, Source, Violation};
use crate::history::{HistoryEvent, OpId, Outcome};
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{Observation, Observed};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "lives";

/// Checks that a restarted member never serves an older revision than it served before.
#[derive(Debug)]
pub struct MonotonicReads {
    shown: PerMachine<Revision>,
    /// The members, if they are real ones of a known version.
    real_members: Option<Members>,
    /// For each pending read on those, what each member had shown before it began.
    reads: SortedMap<OpId, PerMachine<Revision>>,
}

impl MonotonicReads {
    /// Creates the checker.
    pub fn new(config: &CheckConfig) -> MonotonicReads {
        MonotonicReads {
            shown: PerMachine::new(config.members.count(), |_| 0),
            real_members: config.dialect.is_known().then(|| config.members.clone()),
            reads: SortedMap::new(),
        }
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome) -> Result<(), Finding> {
        let Some(before) = self.reads.remove(&op) else { return Ok(()) };
        let Outcome::Ok(Response::Range(RangeResponse { header: Some(header), .. })) = outcome else { return Ok(()) };
        let machine = self.real_members.as_ref().and_then(|members| members.machine_of(NodeId(header.member_id)));
        let Some(machine) = machine else { return Ok(()) };
        self.shown[machine] = self.shown[machine].max(header.revision);
        check_revision(machine, header.revision, before[machine]).map_err(|finding| finding.about(op))
    }

    fn stepped(&mut self, machine: MachineId, status: &NodeStatus, revision: Revision) -> Result<(), Finding> {
        if !status.phase.takes_part() || status.readiness == Readiness::CatchingUp {
            return Ok(());
        }
        check_revision(machine, revision, self.shown[machine])?;
        self.shown[machine] = revision;
        Ok(())
    }
}

fn check_revision(machine: MachineId, revision: Revision, shown: Revision) -> Result<(), Finding> {
    if revision < shown {
        return Err(finding!("{machine} serves clients at revision {revision}")
            .but(Source::History, format!("has shown revision {shown} before"))
            .about_revision(shown));
    }
    Ok(())
}

impl Checker for MonotonicReads {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        if self.real_members.is_some() { Interest::OPERATIONS } else { Interest::STATES }
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let judged = match seen.what {
            Observation::Stepped { machine, status, view, .. } => self.stepped(machine, status, view.revision()),
            Observation::History(HistoryEvent::Invoke { op, request: Request::Range(_), .. })
                if self.real_members.is_some() =>
            {
                self.reads.insert(*op, self.shown.clone());
                Ok(())
            }
            Observation::History(HistoryEvent::Return { op, outcome }) => self.returned(*op, outcome),
            _ => Ok(()),
        };
        judged.map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::dialect::Dialect;
    use crate::check::observations::{Replica, answered, header, invoke, judge};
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
    fn a_read_on_a_real_member_has_every_revision_that_the_member_had_returned_before_it_began() {
        let checked = |second_member, is_concurrent| {
            let read = |op| invoke(op, 1, Request::Range(Default::default()));
            let response = |op, member, revision| {
                answered(op, Response::Range(RangeResponse { header: header(member, revision), ..Default::default() }))
            };
            let mut events = [read(1), response(1, 1, 5), read(2), response(2, second_member, 4)];
            if is_concurrent {
                events.swap(1, 2);
            }
            let config = CheckConfig { dialect: Dialect::of("3.5.1"), ..CheckConfig::new(3) };
            judge(MonotonicReads::new(&config), |run| events.iter().for_each(|event| _ = run.history(event))).is_ok()
        };
        assert_eq!([checked(1, false), checked(1, true), checked(2, false)], [false, true, true]);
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
