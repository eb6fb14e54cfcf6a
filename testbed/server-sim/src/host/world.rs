//! The state that all tasks of a run share. Everything runs on one thread; the lock only satisfies the `Send` bounds of
//! the server.

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use detcd_core::config::{AutoCompaction, CLUSTER_VERSION};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::LogIndex;
use detcd_core::{NodeStatus, Phase, Role, StoreView};
use detcd_sim::check::{Finding, ServerExcuse, ViolationKind};
use detcd_sim::clock::Clock;
use detcd_sim::faults::Hits;
pub(crate) use detcd_sim::history::MS;
use detcd_sim::history::Nanos;
use detcd_sim::key_file::KeyFile;
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::plan::{Plan, Throttle};
use detcd_sim::prng::{Domain, Position, Prng};
use detcd_sim::scenario::Variant;
use detcd_sim::sorted::SortedMap;

use super::scratch::Scratch;
use super::tap::Tap;
use crate::event::Event;
use crate::host::audit::{DiskAudit, FrameAudit};
use crate::host::executor::{Owner, Scheduler};
use crate::host::kubernetes::Api;
use crate::host::memory::LiveMemory;
use crate::host::process::Process;
use crate::host::tcp::{PEER_PORT, Tcp};
use crate::host::volume::Volume;
use crate::settings::{ORIGINAL, Settings};

pub(crate) const SECOND: u64 = 1_000 * MS;
/// The wall-clock time at which every run begins: 2030-01-01.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_893_456_000);

/// Independent streams of draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stream {
    Scheduling,
    Socket,
    Entropy,
    Blocking,
    Program,
}

thread_local! {
    static FROZEN_AT: Cell<Option<Nanos>> = const { Cell::new(None) };
}

/// Runs `work` with [`World::now`] fixed at `now`, so that it can enter a tokio runtime with another clock.
pub(crate) fn frozen_at<T>(now: Nanos, work: impl FnOnce() -> T) -> T {
    let outer = FROZEN_AT.replace(Some(now));
    let result = work();
    FROZEN_AT.set(outer);
    result
}

pub(crate) struct World {
    pub plan: Plan,
    amendments: Mutex<Amendments>,
    pub settings: Settings,
    pub scheduler: Scheduler,
    pub tap: Tap,
    /// `Some` if this is the world of a scratch cluster, inside that of a run.
    pub scratch: Option<Scratch>,
    is_over: AtomicBool,
    began: tokio::time::Instant,
    state: Mutex<State>,
    events: Mutex<Vec<Event>>,
}

pub(crate) struct State {
    pub draws: Draws,
    pub machines: PerMachine<Machine>,
    pub tcp: Tcp,
    /// The newest member list that any node has applied, with its index.
    pub roster: (LogIndex, Vec<pb::Member>),
    /// The members of the cluster that an operator tends. They replace the roster, which follows only one cluster.
    pub tended: Vec<MachineId>,
    pub api: Api,
    pub frames: FrameAudit,
}

/// The parts of the plan that the steps of a scenario change.
pub(crate) struct Amendments {
    pub throttle: Throttle,
    /// The configuration with which each member starts.
    pub nodes: PerMachine<detcd_core::NodeConfig>,
    /// The machines whose added members wait for their `start`.
    pub unstarted: Vec<MachineId>,
    pub steps: StepsSoFar,
}

/// How far the steps have come beside a user's program.
#[derive(Clone, Default)]
pub(crate) struct StepsSoFar {
    pub begun: Vec<detcd_sim::steps::Progress>,
    /// Whether one of their faults has a duration, and has not run out.
    pub has_timed_fault: bool,
    /// By machine, the index of the last step that has asked for its member's removal.
    pub removals: SortedMap<MachineId, usize>,
}

pub(crate) struct Draws {
    pub prng: Prng,
    positions: SortedMap<Stream, Position>,
}

pub(crate) struct Machine {
    pub volume: Volume,
    pub clock: Clock,
    /// The running process.
    pub process: Option<Owner>,
    /// The environment of the running process.
    pub environment: Weak<Process>,
    /// How many processes have been started.
    pub boots: u32,
    /// The status of the running node.
    pub status: Option<NodeStatus>,
    /// The store after the node's last step. `is_settled` says whether the node had applied and fsynced its whole log.
    pub view: StoreView,
    pub is_settled: bool,
    /// The node's last log index when it first served. `first_view` is its store once it had applied that index.
    pub first_log_end: Option<LogIndex>,
    pub first_view: Option<StoreView>,
    /// Whether those two are recorded. Otherwise the view would keep its value files open.
    pub is_recovering: bool,
    /// Whether the running node has received a frame.
    pub has_heard: bool,
    pub disk_audit: DiskAudit,
    /// The name of the cluster whose data directory the member uses.
    pub cluster: &'static str,
    /// The newest cluster version that the installed release supports.
    pub version: u64,
    pub peer_port: u16,
    /// The master keys, if the run has encryption.
    pub keys: Option<KeyFile>,
    /// The CPU time of the node's steps that has not passed yet.
    pub cpu_debt: Nanos,
    pub memory: LiveMemory,
    /// The effects of faults, other than those that the drive and the network count.
    pub hits: Hits,
    /// How many `low-memory` faults are active.
    pub memory_faults: u32,
    /// The number of active faults that keep the member down. `pauses` counts those that pause it.
    pub downs: u32,
    pub pauses: u32,
    /// The end of the last fault that may delay the member's disk or threads.
    pub slowed_until: Nanos,
    /// The time that each active `slow-dns` fault adds to a lookup, and the variant of each `wrong-dns` fault.
    pub dns_delays: Vec<Nanos>,
    pub dns_errors: Vec<Variant>,
    /// When all lookups that have begun will have ended. A slow one outlasts its fault.
    pub looks_up_until: Nanos,
    /// Whether the member's process has logged that it is ready.
    pub is_ready: bool,
    /// The advice that its processes have logged, until the operator clears it.
    pub advice: Vec<String>,
    /// Sends termination signals to the running process.
    pub signals: Option<tokio::sync::mpsc::UnboundedSender<()>>,
    /// When the running process was first sent a signal.
    pub signalled_at: Option<Nanos>,
}

impl Machine {
    /// Records the state of the node after a step.
    pub fn record_step(&mut self, status: &NodeStatus, view: &StoreView) {
        if status.phase == Phase::Serving {
            if self.is_recovering && status.applied >= *self.first_log_end.get_or_insert(status.last) {
                self.first_view.get_or_insert_with(|| view.clone());
            }
            self.view = view.clone();
            self.is_settled = status.applied == status.last && status.durable == status.last;
            self.retire_keys();
        }
    }

    /// Sends SIGTERM to the running process, if there is one.
    pub fn terminate(&mut self, now: Nanos) {
        self.signals.iter().for_each(|signals| _ = signals.send(()));
        self.signalled_at.get_or_insert(now);
    }
}

impl Draws {
    /// Returns the next draw of `stream` in the millisecond of `now`.
    pub fn next(&mut self, stream: Stream, now: Nanos) -> u64 {
        let position = self.positions.entry(stream).or_default().next(now / MS);
        self.prng.draw(Domain::Host, &[stream as u64, now / MS, position])
    }
}

impl World {
    pub fn new(plan: Plan, settings: Settings, prng: Prng) -> Arc<World> {
        World::with_scratch(plan, settings, prng, None)
    }

    /// Creates the world of a run, or a scratch world, whose tasks run on the executor of its run.
    pub fn with_scratch(plan: Plan, settings: Settings, prng: Prng, scratch: Option<Scratch>) -> Arc<World> {
        let scheduler = scratch.as_ref().map_or_else(Scheduler::default, |it| it.outer.scheduler.clone());
        let boots = scheduler.reserve_boots();
        let machine = |id: MachineId| Machine {
            volume: Volume::new(id, plan.disk),
            clock: Clock::new(0, 0, plan.clock_ppm[id]),
            process: None,
            environment: Weak::new(),
            boots,
            status: None,
            view: StoreView::default(),
            is_settled: false,
            first_log_end: None,
            first_view: None,
            is_recovering: false,
            has_heard: false,
            disk_audit: DiskAudit::default(),
            cluster: ORIGINAL,
            version: CLUSTER_VERSION,
            peer_port: PEER_PORT,
            keys: None,
            cpu_debt: 0,
            memory: LiveMemory::default(),
            hits: Hits::default(),
            memory_faults: 0,
            downs: 0,
            pauses: 0,
            slowed_until: 0,
            dns_delays: Vec::new(),
            dns_errors: Vec::new(),
            looks_up_until: 0,
            is_ready: false,
            advice: Vec::new(),
            signals: None,
            signalled_at: None,
        };
        let state = State {
            draws: Draws { prng, positions: SortedMap::new() },
            machines: PerMachine::new(plan.nodes.count(), machine),
            tcp: Tcp::new(&plan, &settings, prng),
            roster: Default::default(),
            tended: Vec::new(),
            api: Api::default(),
            frames: FrameAudit::default(),
        };
        let began = tokio::time::Instant::now();
        let state = Mutex::new(state);
        let (tap, is_over, events) = Default::default();
        let unstarted = plan.script.added.clone();
        let amendments = Mutex::new(Amendments {
            throttle: plan.script.throttle(),
            nodes: plan.nodes.clone(),
            unstarted,
            steps: StepsSoFar::default(),
        });
        Arc::new(World { plan, amendments, settings, scheduler, tap, scratch, is_over, began, state, events })
    }

    pub fn amendments(&self) -> MutexGuard<'_, Amendments> {
        self.amendments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how many steps beside a user's program have not ended.
    pub fn steps_left(&self) -> usize {
        self.plan.script.steps.len() - self.amendments().steps.begun.iter().filter(|it| it.ended_at.is_some()).count()
    }

    /// Returns the end of the fault phase, which the last step may have brought forward.
    pub fn heal_at(&self) -> Nanos {
        self.amendments().throttle.ended_at.unwrap_or(self.plan.heal_at)
    }

    pub fn now(&self) -> Nanos {
        FROZEN_AT.get().unwrap_or_else(|| detcd_core::time::nanos(self.began.elapsed()))
    }

    /// Returns the election timeout of the member on `machine`, by that machine's clock.
    pub fn election_timeout(&self, machine: MachineId) -> Nanos {
        detcd_core::time::nanos(self.amendments().nodes[machine].election_timeout)
    }

    /// Counts one use of an excuse.
    pub fn excuse(&self, excuse: ServerExcuse) {
        self.mark(excuse.text());
    }

    /// Ends the run.
    pub fn finish(&self) {
        self.is_over.store(true, Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    /// Returns whether all members are ready and follow the same leader.
    pub fn is_healthy(&self) -> bool {
        let (members, leader, state) = (self.members(), self.leader(), self.lock());
        let leader_of = |machine: MachineId| state.machines[machine].status.map(|status| status.leader);
        let follows = |it: &MachineId| state.machines[*it].is_ready && leader_of(*it) == leader.and_then(leader_of);
        let is_stranded = |it: &MachineId| state.machines[*it].status.is_some_and(|status| status.is_stranded);
        members.iter().all(follows) && !members.iter().any(is_stranded)
    }

    /// Returns whether any member has auto-compaction.
    pub fn compacts_itself(&self) -> bool {
        self.plan.nodes.iter().any(|node| node.auto_compaction != AutoCompaction::Off)
    }

    pub fn sleep_until(&self, at: Nanos) -> tokio::time::Sleep {
        tokio::time::sleep_until(self.began + Duration::from_nanos(at))
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn draw(&self, stream: Stream) -> u64 {
        self.lock().draws.next(stream, self.now())
    }

    pub fn emit(&self, event: Event) {
        match &self.scratch {
            Some(scratch) => scratch.pass_on(event),
            None => self.events.lock().unwrap_or_else(PoisonError::into_inner).push(event),
        }
    }

    pub fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut self.events.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn mark(&self, mark: &'static str) {
        self.emit(Event::Mark(mark));
    }

    pub fn fail(&self, kind: ViolationKind, checker: &'static str, finding: impl Into<Finding>) {
        self.emit(Event::Violation(kind, checker, finding.into()));
    }

    /// Returns the machines of the members that are tended or in the roster, or else of the initial members.
    pub fn members(&self) -> Vec<MachineId> {
        let State { roster, tended, .. } = &*self.lock();
        let mut listed =
            if tended.is_empty() { roster.1.iter().filter_map(machine_of).collect() } else { tended.clone() };
        listed.sort();
        if listed.is_empty() { MachineId::first(self.plan.founders).collect() } else { listed }
    }

    /// Returns the machine whose node leads in the highest term.
    pub fn leader(&self) -> Option<MachineId> {
        let state = self.lock();
        let running = state.machines.by_machine().filter_map(|(id, machine)| Some((id, machine.status?)));
        running.filter(|(_, status)| status.role == Role::Leader).max_by_key(|(_, status)| status.term).map(|it| it.0)
    }

    /// Waits until `holds` is true, but at most until `deadline`. Returns whether it became true.
    pub async fn wait_until(&self, deadline: Nanos, holds: impl Fn() -> bool) -> bool {
        while !holds() {
            if self.now() >= deadline {
                return false;
            }
            sleep(20 * MS).await;
        }
        true
    }
}

pub(crate) fn sleep(duration: Nanos) -> tokio::time::Sleep {
    tokio::time::sleep(Duration::from_nanos(duration))
}

/// Runs a future with a timeout, and returns `None` if it times out.
pub(crate) async fn within<F: Future>(limit: Nanos, future: F) -> Option<F::Output> {
    tokio::time::timeout(Duration::from_nanos(limit), future).await.ok()
}

pub(crate) fn host_name(machine: MachineId) -> String {
    format!("{machine}.sim")
}

/// Returns the machine that a member's peer URL names.
pub(crate) fn machine_of(member: &pb::Member) -> Option<MachineId> {
    member.peer_ur_ls.first()?.split_once("://")?.1.split_once('.')?.0.parse().ok()
}

/// Returns the address of a machine after it has moved `moves` times.
pub(crate) fn address(machine: MachineId, moves: u8) -> IpAddr {
    Ipv4Addr::new(10, 0, moves, machine.number() as u8).into()
}
