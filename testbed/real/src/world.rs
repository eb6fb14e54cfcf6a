//! The state that the tasks of a run share. They all run on one thread.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::AlarmType;
use detcd_core::types::Revision;
use detcd_history::format::{ClusterEvent, What};
use detcd_history::recorder::{Connection, Log, TIMEOUT};
use detcd_sim::check::{Finding, Violation, ViolationKind};
use detcd_sim::faults::{Deviation, Strike};
use detcd_sim::history::{HistoryEvent, Nanos, OpId};
use detcd_sim::impact::overview::Sample;
use detcd_sim::impact::{Due, StepResult};
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::network::Activity;
use detcd_sim::plan::{Plan, Throttle};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::relay::{Relays, dial};
use crate::replicas::Replicas;
use crate::servers::{Change, Member, Servers};
use crate::users;
use crate::watchers::Debts;

/// The interval at which processes, leaders and conditions are polled.
pub const POLL: Duration = Duration::from_millis(50);

/// How a run relates to its plan. The history does not have that.
#[derive(Default)]
pub struct Account {
    /// By its ID in the history, the planned operation of each call and watcher that has one.
    pub assigned: BTreeMap<u64, Due>,
    /// The IDs of the planned operations that this level leaves out, once their requests are known.
    pub skipped: BTreeSet<u64>,
    /// How many of those are watches whose end had passed before they could be opened.
    pub late_watches: u64,
    /// From when each call has waited for which member, in the order of time.
    pub attempts: Vec<(Nanos, OpId, MachineId)>,
    pub deviations: Vec<Deviation>,
    /// By its number in the history, the scenario's word for each fault.
    pub verbs: BTreeMap<u64, String>,
    /// The numbers of those that have had no effect so far.
    pub idle_faults: Vec<u64>,
    /// The number of faults of each kind that had an effect.
    pub faults: BTreeMap<&'static str, u64>,
    pub throttle: Throttle,
    pub steps: Vec<StepResult>,
    /// The members' statuses, for the overview.
    pub samples: Vec<Sample>,
    /// The voters, once a step has learned them.
    pub voters: Vec<MachineId>,
    /// The last lines of the log of a member that has exited by itself.
    pub last_lines: Vec<String>,
    /// Each strike that was applied, with its start and its end.
    pub strikes: Vec<(Strike, Nanos, Option<Nanos>)>,
}

pub struct World {
    pub account: RefCell<Account>,
    pub plan: Plan,
    pub program: PathBuf,
    /// The version in the members' `Status`.
    pub version: String,
    pub log: Log,
    pub servers: RefCell<Servers>,
    pub relays: Rc<Relays>,
    /// The IDs of the initial members.
    pub ids: PerMachine<u64>,
    /// The IDs of the members that have joined since. Until a spare is added, its number stands in for its ID.
    pub joined: RefCell<Vec<u64>>,
    /// The members to which clients connect, and which must converge.
    pub endpoints: RefCell<Vec<MachineId>>,
    /// The relays to the members' client ports, for each region with clients. Empty in a run without relays.
    pub relay_ports: Vec<PerMachine<u16>>,
    /// The term and the leader's ID that each running member has reported last.
    pub statuses: RefCell<BTreeMap<MachineId, (u64, u64)>>,
    /// When the clients stop: at the end of the faults, or at [`World::end_load`].
    pub load_ends_at: Cell<Nanos>,
    /// Notified by [`World::end_load`].
    pub load_ended: Notify,
    /// How many puts, deletions and transactions of the plan have succeeded.
    pub acknowledged_writes: Cell<u64>,
    /// How often a member's process has exited.
    pub deaths: Cell<u64>,
    /// The newest revision that the reference watcher has reported.
    pub reported: Cell<Revision>,
    pub(crate) replicas: RefCell<Replicas>,
    pub(crate) debts: RefCell<Debts>,
    /// A violation that the history does not show. It ends the run.
    pub violation: RefCell<Option<Violation>>,
}

impl World {
    /// Returns an unused ID for a call or a watcher, which belongs to a planned operation if it is `due`.
    pub(crate) fn new_id(&self, due: Option<Due>) -> u64 {
        let id = self.log.new_id().into();
        self.account.borrow_mut().assigned.extend(due.map(|due| (id, due)));
        id
    }

    /// Notes that a call waits for this member from now on.
    pub(crate) fn attempt(&self, op: OpId, machine: MachineId) {
        self.account.borrow_mut().attempts.push((self.log.now(), op, machine));
    }

    /// Appends an event of a client to the history.
    pub(crate) fn record(&self, event: HistoryEvent) {
        self.debts.borrow_mut().take(self.log.now(), &event);
        self.log.event(event);
    }

    /// Returns root, if the run has users.
    pub(crate) fn root(&self) -> Option<&'static str> {
        self.plan.users.as_ref().map(|_| users::ROOT)
    }

    /// Connects to a member as root, bypassing the relays.
    pub(crate) async fn connect_directly(&self, machine: MachineId) -> Option<Connection> {
        let port = self.servers.borrow().client_ports()[machine];
        users::connect(&[port], TIMEOUT, self.root()).await
    }

    /// Returns whether the clients have stopped making calls.
    pub(crate) fn is_load_over(&self) -> bool {
        self.log.now() >= self.load_ends_at.get()
    }

    /// Returns the ports on which `client` reaches `members`, or `None` if the first of them does not listen.
    pub(crate) async fn ports_for(&self, client: u32, members: &[MachineId]) -> Option<Vec<u16>> {
        let connect_timeout = Duration::from_nanos(self.plan.workload.timeout_ns);
        timeout(connect_timeout, self.relays.wait_for_host(members[0])).await.ok()?;
        let own_ports = self.servers.borrow().client_ports();
        // A relay accepts connections while its member refuses them, which would make a call indeterminate.
        dial(own_ports[members[0]]).await.ok()?;
        let ports = self.relay_ports.iter().cycle().nth(client as usize).unwrap_or(&own_ports);
        Some(members.iter().map(|machine| ports[*machine]).collect())
    }

    /// Sleeps until a time of the plan.
    pub async fn sleep_until(&self, at: Nanos) {
        sleep(Duration::from_nanos(at.saturating_sub(self.log.now()))).await;
    }

    /// Sleeps until a time of the plan, or until the load ends.
    pub async fn sleep_during_load(&self, at: Nanos) {
        tokio::select! {
            () = self.sleep_until(at.min(self.load_ends_at.get())) => {}
            () = self.load_ended.notified() => {}
        }
    }

    /// Ends the load before the end of the plan.
    pub fn end_load(&self) {
        self.load_ends_at.update(|at| at.min(self.log.now()));
        self.load_ended.notify_waiters();
    }

    /// Polls until `condition` holds.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            sleep(POLL).await;
        }
    }

    pub fn fail(&self, kind: ViolationKind, checker: &'static str, detail: String) {
        self.violation.borrow_mut().get_or_insert(Finding::from(detail).violation(kind, checker, self.log.now()));
    }

    /// Returns the IDs of all members that the cluster has ever had.
    pub fn all_ids(&self) -> PerMachine<u64> {
        self.ids.iter().chain(self.joined.borrow().iter()).copied().collect()
    }

    /// Returns the running member that claims to lead the newest term.
    pub fn leader(&self) -> Option<MachineId> {
        let (statuses, ids) = (self.statuses.borrow(), self.all_ids());
        let leaders = statuses.iter().filter(|(machine, (_, leader))| *leader == ids[**machine]);
        leaders.max_by_key(|(_, status)| **status).map(|(machine, _)| *machine)
    }

    /// Returns whether no fault keeps a member down or paused.
    pub fn has_no_process_faults(&self) -> bool {
        self.servers.borrow().members.iter().all(|member| member.crashes + member.restarts + member.pauses == 0)
    }

    /// Returns whether a member's process has been asked to shut down, and still runs.
    pub(crate) fn is_stopping(&self, machine: MachineId) -> bool {
        let servers = self.servers.borrow();
        servers.process(machine).pid().is_some() && servers.members[machine].is_stopping()
    }

    /// Returns whether a machine waits for a step to start it.
    pub(crate) fn is_spare(&self, machine: MachineId) -> bool {
        self.servers.borrow().spares.contains(&machine)
    }

    /// Returns whether an operation that is due takes place, at the rate that the steps have set.
    pub(crate) fn admits(&self, op: &detcd_sim::workload::PlannedOp) -> bool {
        self.account.borrow().throttle.admits(op)
    }

    /// Returns whether a member has been removed, and its process has exited.
    pub fn has_left(&self, machine: MachineId) -> bool {
        let servers = self.servers.borrow();
        servers.leaving.contains(&machine) && servers.process(machine).pid().is_none()
    }

    /// Kills a member outside the plan, and starts it again after `downtime`.
    pub async fn crash(&self, machine: MachineId, downtime: Duration) {
        self.servers.borrow_mut().members[machine].crashes += 1;
        self.reconcile(machine);
        sleep(downtime).await;
        self.servers.borrow_mut().members[machine].crashes -= 1;
        self.reconcile(machine);
    }

    /// Starts the member that was prepared last, after MemberAdd has returned its `id`.
    pub(crate) fn start_joining(&self, machine: MachineId, id: u64) {
        let members = self.servers.borrow().members.iter().cloned().chain([Member::default()]).collect();
        self.servers.borrow_mut().members = members;
        self.joined.borrow_mut().push(id);
        self.reconcile(machine);
    }

    /// Brings a member's process in line with its faults, and records what has changed.
    pub fn reconcile(&self, machine: MachineId) {
        let change = self.servers.borrow_mut().reconcile(machine);
        let Some(change) = change.unwrap_or_else(|error| Some(Change::Failed(error.to_string(), Vec::new()))) else {
            return;
        };
        self.statuses.borrow_mut().remove(&machine);
        let activity = if matches!(change, Change::Started) { Activity::Active } else { Activity::Down };
        self.relays.network.borrow_mut().set_activity(machine, activity);
        let id = self.all_ids()[machine];
        self.log.append(match change {
            Change::Started => What::Cluster(ClusterEvent::Started(id)),
            Change::Stopped | Change::Failed(..) => {
                self.deaths.update(|count| count + 1);
                What::Died(id)
            }
        });
        if let Change::Failed(why, lines) = change
            && self.violation.borrow().is_none()
        {
            self.account.borrow_mut().last_lines = lines;
            self.fail(ViolationKind::Crash, "no-halt", why);
        }
    }

    /// Supervises the processes until the run has failed.
    pub async fn supervise(&self) {
        while self.violation.borrow().is_none() && self.log.is_open() {
            sleep(POLL).await;
            self.all_ids().machines().for_each(|machine| self.reconcile(machine));
        }
    }

    /// Polls a member's `Status`, and records each change of its term or leader.
    pub async fn poll_status(self: Rc<Self>, machine: MachineId) {
        let member = self.all_ids()[machine];
        while !self.has_left(machine) {
            let mut connection = self.connect_directly(machine).await;
            while let Some(connection) = &mut connection
                && let Ok(Response::Status(status)) = connection.call(Request::Status(Default::default())).await
                // A response can outlive its sender.
                && self.servers.borrow().members[machine].crashes == 0
            {
                self.servers.borrow_mut().joining.remove(&machine);
                let term = status.raft_term;
                let leader = status.leader;
                let activity = if [0, member].contains(&leader) { Activity::Active } else { Activity::Following };
                self.relays.network.borrow_mut().set_activity(machine, activity);
                if self.statuses.borrow_mut().insert(machine, (term, leader)) != Some((term, leader)) {
                    self.log.append(What::Cluster(ClusterEvent::Status { member, term, leader }));
                }
                let alarm_in = |error: &String| AlarmType::from_str_name(error.split_once("alarm:")?.1.trim());
                let sample = Sample {
                    at: self.log.now(),
                    machine,
                    applied: status.raft_applied_index,
                    alarm: status.errors.iter().find_map(alarm_in),
                    voters: self.account.borrow().voters.clone(),
                };
                self.account.borrow_mut().samples.push(sample);
                sleep(2 * POLL).await;
            }
            sleep(POLL).await;
        }
    }
}
