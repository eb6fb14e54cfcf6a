//! The nemesis of the server level. It applies and reverts the strikes of the fault [`Schedule`], and adds the faults
//! that a user asks for.

mod following;
mod for_programs;
mod strike;

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use detcd_core::types::{LogIndex, NodeId};
use detcd_sim::faults::{Change, ClusterView, Driver, Episode, Schedule, Strike};
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::nth;
use detcd_sim::scenario::{FaultKind, FaultSpec, Group};
use detcd_sim::sorted::SortedMap;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) use self::following::Followed;
pub(crate) use self::for_programs::SCRATCH_KEY;
use self::strike::StrikeTask;
use crate::clients::Clients;
use crate::event::Event;
use crate::host::executor::spawn;
use crate::host::tap::FIRST_OF_CALLS;
use crate::host::world::{MS, Machine, SECOND, World, sleep, within};

/// The IDs of the steps' faults start here, above those of the first template and below those of the second. Those of
/// faults on demand follow them.
pub(crate) const FIRST_DEMANDED: u64 = 1_000_000_000;

pub(crate) struct Nemesis {
    operator: Rc<Clients>,
    driver: RefCell<Driver>,
    /// Notified when a fault on demand has set timers.
    timers_changed: Notify,
    /// By the number of its strike, the fault ID of each running [`StrikeTask`] and the token that ends it.
    tasks: RefCell<SortedMap<usize, (u64, CancellationToken)>>,
    /// Why faults had no effect, by their ID.
    errors: RefCell<SortedMap<u64, String>>,
    /// The number of IDs that the steps and the faults on demand have taken.
    demanded: Cell<u64>,
    /// Under `serve`, whether time follows the real clock now.
    is_paced: Cell<Option<bool>>,
    program: Followed,
    /// By how much the fault phase is later than planned, once it has begun.
    delay: Cell<Option<Nanos>>,
    /// When the program first asked for the faults to end.
    healed_at: Cell<Option<Nanos>>,
    /// When a fault last stopped withholding the keepalives of one lease.
    expired_at: Cell<Nanos>,
}

/// Returns whether the user has asked for this fault in a step, or during the run.
pub(crate) fn is_demanded(fault: &Episode) -> bool {
    (FIRST_DEMANDED..FIRST_OF_CALLS.into()).contains(&fault.id)
}

impl ClusterView for World {
    fn machine_count(&self) -> usize {
        self.plan.nodes.count()
    }

    fn candidates(&self, spec: &FaultSpec) -> Vec<MachineId> {
        let mut members = self.members();
        let leader = self.leader();
        let reader = self.tap.lock().serializable_at;
        // A member that has been removed can be struck by its name for as long as it runs.
        let is_leaving = |machine: &MachineId| !members.contains(machine) && self.is_running(*machine);
        let named = self.plan.nodes.machines().filter(|machine| spec.place.of.contains(&Group::Machine(*machine)));
        members.extend(Vec::from_iter(named.filter(is_leaving)));
        let is_unplaced = spec.place == Default::default() && spec.to.is_none();
        members.retain(|machine| match spec.kind {
            FaultKind::CertificateExpiry => self.settings.has_tls,
            FaultKind::LeaderChange => Some(*machine) != leader && self.lock().machines[*machine].is_ready,
            FaultKind::StaleMember if is_unplaced => reader.is_none_or(|reader| reader == *machine),
            _ => true,
        });
        members
    }

    fn leader(&self) -> Option<MachineId> {
        World::leader(self)
    }

    fn is_member(&self, machine: MachineId) -> bool {
        self.members().contains(&machine) && !self.amendments().unstarted.contains(&machine)
    }

    fn is_running(&self, machine: MachineId) -> bool {
        self.lock().machines[machine].process.is_some()
    }

    fn commit_index(&self) -> LogIndex {
        self.lock().machines.iter().filter_map(|host| Some(host.status?.commit)).max().unwrap_or(LogIndex(0))
    }

    fn has_recovered(&self, machine: MachineId, index: LogIndex) -> bool {
        let Machine { is_ready, status, signalled_at, .. } = self.lock().machines[machine];
        let has_caught_up = status.is_some_and(|status| status.leader != NodeId(0) && status.applied >= index);
        is_ready && signalled_at.is_none() && has_caught_up || !self.is_member(machine)
    }

    fn hits_on(&self, kind: FaultKind, machine: MachineId) -> u64 {
        let state = self.lock();
        let host = &state.machines[machine];
        host.hits.of(kind) + host.volume.drive.met.hits.of(kind) + state.tcp.hosts[machine].hits.of(kind)
    }

    fn hits_between(&self, kind: FaultKind, from: MachineId, to: MachineId) -> u64 {
        self.lock().tcp.network.hits(kind, from, to)
    }
}

impl Nemesis {
    /// Spawns the task that follows the schedule of the plan.
    pub fn start(operator: &Rc<Clients>) -> Rc<Nemesis> {
        let nemesis = Nemesis::on_hold(operator, Followed::default());
        nemesis.driver.borrow_mut().begin(0);
        nemesis
    }

    /// Like [`Nemesis::start`], for a user's program. No planned fault starts before [`Nemesis::begin`].
    pub fn on_hold(operator: &Rc<Clients>, program: Followed) -> Rc<Nemesis> {
        let nemesis = Rc::new(Nemesis {
            operator: Rc::clone(operator),
            driver: RefCell::new(Driver::on_hold(operator.world().plan.fault_schedule())),
            timers_changed: Notify::new(),
            tasks: RefCell::default(),
            errors: RefCell::default(),
            demanded: Cell::new(operator.world().plan.script.steps.len() as u64),
            is_paced: Cell::new(None),
            program,
            delay: Cell::new(None),
            healed_at: Cell::new(None),
            expired_at: Cell::new(0),
        });
        spawn(Rc::clone(&nemesis).follow_schedule());
        nemesis
    }

    async fn follow_schedule(self: Rc<Self>) {
        let world = &**self.world();
        loop {
            let wakeup = self.driver.borrow().next_wakeup();
            tokio::select! {
                biased;
                () = self.timers_changed.notified() => {}
                () = world.sleep_until(wakeup.unwrap_or(0)), if wakeup.is_some() => {}
            }
            let changes = self.driver.borrow_mut().poll(world.now(), world);
            self.make(changes);
        }
    }

    /// A partition takes effect at once. Other strikes may have to wait for something, so each gets a task.
    fn make(self: &Rc<Self>, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Apply(strike) if strike.fault.kind.cuts_links() => self.partition(&strike, true),
                Change::Revert(strike) if strike.fault.kind.cuts_links() => self.partition(&strike, false),
                Change::Apply(strike) => {
                    let (nemesis, ended) = (Rc::clone(self), CancellationToken::new());
                    self.tasks.borrow_mut().insert(strike.number, (strike.fault.id, ended.clone()));
                    spawn(StrikeTask { nemesis, strike, ended }.run());
                }
                Change::Revert(strike) => self.tasks.borrow()[&strike.number].1.cancel(),
            }
        }
        self.settle();
    }

    /// Judges the effects of the strikes that are over.
    fn settle(&self) {
        let is_reverting = |number| self.tasks.borrow().contains_key(&number);
        let idle = self.driver.borrow_mut().settle(&**self.world(), is_reverting);
        idle.into_iter().for_each(|number| self.world().emit(Event::FaultHadNoEffect(number)));
    }

    /// Judges the effects of all strikes, at the end of a run.
    pub fn settle_all(&self) {
        let world = self.world();
        let idle = self.driver.borrow_mut().settle_all(&**world);
        idle.into_iter().for_each(|number| world.emit(Event::FaultHadNoEffect(number)));
    }

    fn partition(&self, strike: &Strike, is_cut: bool) {
        if !self.world().plan.has_inert_faults {
            self.world().lock().tcp.network.set_cut(&strike.links, is_cut);
        }
        self.report(strike, is_cut);
    }

    /// Reports to the checkers and the trace that a strike was applied or reverted.
    fn report(&self, strike: &Strike, is_active: bool) {
        let (index, fault, machine) = (strike.number, strike.fault, strike.target());
        let cut = if is_active { strike.links.clone() } else { Vec::new() };
        self.world().emit(Event::Fault { index, fault, variant: strike.variant, machine, is_active, cut });
    }

    pub fn world(&self) -> &Arc<World> {
        self.operator.world()
    }

    /// Returns the schedule, which knows the active strikes.
    pub fn schedule(&self) -> Ref<'_, Schedule> {
        Ref::map(self.driver.borrow(), Driver::schedule)
    }

    /// Starts a validated fault now, and returns its machines once it has taken effect.
    pub async fn inject(self: &Rc<Self>, spec: &FaultSpec) -> Result<Vec<MachineId>, String> {
        let (world, kind) = (&**self.world(), spec.kind);
        let id = FIRST_DEMANDED + self.demanded.replace(self.demanded.get() + 1);
        let fault = Episode::on_demand(spec, id, world.now(), nth(world.settings.draw, id));
        let Some(struck) = self.start_unplanned(spec, fault) else {
            let place = String::from(spec.place.clone());
            return Err(format!("fault `{}` on `{place}` has no target in this cluster", kind.name()));
        };
        sleep(MS).await;
        if kind.is_instant() || kind == FaultKind::FastForward {
            world.wait_until(Nanos::MAX, || self.tasks.borrow().values().all(|(running, _)| *running != id)).await;
        }
        self.errors.borrow_mut().remove(&id).map_or(Ok(if spec.affects_all() { world.members() } else { struck }), Err)
    }

    /// Starts a fault that is not in the schedule, and returns its machines.
    pub fn start_unplanned(self: &Rc<Self>, spec: &FaultSpec, fault: Episode) -> Option<Vec<MachineId>> {
        let (struck, changes) = self.driver.borrow_mut().inject(spec.clone(), fault, &**self.world())?;
        self.make(changes);
        self.timers_changed.notify_one();
        Some(struck)
    }

    /// Ends the strike with this number before its time.
    pub fn end(self: &Rc<Self>, number: usize) {
        let changes = self.driver.borrow_mut().end(number, self.world().now());
        self.make(changes);
    }

    /// Ends all faults, cancels the planned ones, and waits until the cluster is healthy.
    pub async fn heal(self: &Rc<Self>) -> Result<(), String> {
        let world = self.world();
        self.healed_at.update(|at| at.or(Some(world.now())));
        world.tap.lock().calls.heal();
        let changes = self.driver.borrow_mut().heal(world.now(), FaultKind::can_end_early);
        self.make(changes);
        let has_faults = || self.schedule().active().next().is_some() || !self.tasks.borrow().is_empty();
        let recovery = async {
            while has_faults() || !world.is_healthy() || self.read_everywhere().await.is_none() {
                sleep(20 * MS).await;
            }
        };
        let limit = world.plan.converge_within_ns;
        within(limit, recovery).await.ok_or_else(|| format!("the cluster has not recovered within {} ms", limit / MS))
    }

    /// Makes a linearizable read at each member. If the program has enabled authentication, a refusal has to do.
    async fn read_everywhere(&self) -> Option<()> {
        for machine in self.world().members() {
            let read = within(SECOND, self.operator.connect(machine, 0).await?.client.get("health", None)).await?;
            if matches!(read, Err(etcd_client::Error::GRpcStatus(status)) if status.code() == tonic::Code::Unavailable)
            {
                return None;
            }
        }
        Some(())
    }

    /// Lets time follow the real clock from now on, except during a `fast-forward`.
    pub fn use_real_clock(&self) {
        self.is_paced.set(Some(false));
        self.pace();
    }

    fn pace(&self) {
        let should_pace = !self.world().tap.is_fast_forwarding();
        if self.is_paced.get() == Some(!should_pace) {
            self.is_paced.set(Some(should_pace));
            if should_pace { tokio::time::resume() } else { tokio::time::pause() }
        }
    }
}
