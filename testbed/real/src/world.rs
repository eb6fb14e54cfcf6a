//! The state that the tasks of a run share. They all run on one thread.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::{Request, Response};
use detcd_core::types::Revision;
use detcd_history::format::{ClusterEvent, What};
use detcd_history::recorder::{Endpoints, Log};
use detcd_sim::check::{Violation, ViolationKind};
use detcd_sim::history::Nanos;
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::plan::Plan;
use tokio::time::sleep;

use crate::relay::Relays;
use crate::servers::{Change, Servers};

/// The interval at which processes, leaders and conditions are polled.
pub const POLL: Duration = Duration::from_millis(50);

pub struct World {
    pub plan: Plan,
    pub log: Log,
    pub servers: RefCell<Servers>,
    pub relays: Rc<Relays>,
    pub ids: PerMachine<u64>,
    /// The members' own client ports, which no network fault affects.
    pub direct: Endpoints,
    /// The relays to those ports, for each region with clients.
    pub relayed: Vec<Endpoints>,
    /// The term and the leader's ID that each running member has reported last.
    pub statuses: RefCell<PerMachine<Option<(u64, u64)>>>,
    /// The newest revision that the reference watcher has reported.
    pub reported: Cell<Revision>,
    /// A violation that the history does not show. It ends the run.
    pub violation: RefCell<Option<Violation>>,
}

impl World {
    /// Sleeps until a time of the plan.
    pub async fn sleep_until(&self, at: Nanos) {
        sleep(Duration::from_nanos(at.saturating_sub(self.log.now()))).await;
    }

    pub fn fail(&self, kind: ViolationKind, checker: &'static str, detail: String) {
        self.violation.borrow_mut().get_or_insert(Violation { kind, checker, at: self.log.now(), detail });
    }

    /// Returns the running member that claims to lead the newest term.
    pub fn leader(&self) -> Option<MachineId> {
        let statuses = self.statuses.borrow();
        let leads = |machine: &MachineId| statuses[*machine].is_some_and(|(_, leader)| leader == self.ids[*machine]);
        self.ids.machines().filter(leads).max_by_key(|machine| statuses[*machine])
    }

    /// Brings a member's process in line with its faults, and records what has changed.
    pub fn reconcile(&self, machine: MachineId) {
        let change = self.servers.borrow_mut().reconcile(machine);
        let Some(change) = change.unwrap_or_else(|error| Some(Change::Failed(error.to_string()))) else { return };
        self.statuses.borrow_mut()[machine] = None;
        self.log.append(match change {
            Change::Started => What::Cluster(ClusterEvent::Started(self.ids[machine])),
            Change::Stopped | Change::Failed(_) => What::Died(self.ids[machine]),
        });
        if let Change::Failed(why) = change {
            self.fail(ViolationKind::Crash, "no-halt", why);
        }
    }

    /// Supervises the processes until the run has failed.
    pub async fn supervise(&self) {
        while self.violation.borrow().is_none() && self.log.is_open() {
            sleep(POLL).await;
            self.ids.machines().for_each(|machine| self.reconcile(machine));
        }
    }

    /// Polls a member's `Status`, and records each change of its term or leader.
    pub async fn poll_status(self: Rc<Self>, machine: MachineId) {
        loop {
            let mut connection = self.direct.connect(machine.place()).await;
            while let Ok(connection) = &mut connection
                && let Ok(Response::Status(status)) = connection.call(Request::Status(Default::default())).await
                // A response can outlive its sender.
                && self.servers.borrow().members[machine].crashes == 0
            {
                let (member, term, leader) = (self.ids[machine], status.raft_term, status.leader);
                if self.statuses.borrow_mut()[machine].replace((term, leader)) != Some((term, leader)) {
                    self.log.append(What::Cluster(ClusterEvent::Status { member, term, leader }));
                }
                sleep(2 * POLL).await;
            }
            sleep(POLL).await;
        }
    }
}
