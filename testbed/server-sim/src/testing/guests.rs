//! Runs a Rust test and the programs that it spawns, in lockstep with the cluster.
//!
//! Each of these guests has a tokio runtime of its own, with a paused clock. Its code can thus use `tokio::spawn` and
//! `tokio::time`, a crash drops the runtime, and a pause only stops stepping it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Once};
use std::time::Duration;

use detcd_sim::check::ViolationKind;
use detcd_sim::history::{ClientId, Nanos};
use detcd_sim::prng::below;
use detcd_sim::scenario::FaultKind;
use detcd_sim::sorted::SortedMap;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;
use tokio_util::sync::CancellationToken;

use super::Outcome;
use super::keys::Invariants;
use crate::event::{Encounter, Event};
use crate::host::tap::FaultKey;
use crate::host::world::{MS, Stream, World, frozen_at};
use crate::nemesis::Nemesis;
use crate::program::CHECKER;
use crate::run::paused_runtime;

pub(super) type Main = Box<dyn Fn() -> LocalBoxFuture<'static, Outcome>>;

/// All guests of a run. The first one is the test itself.
pub(super) struct Guests {
    pub nemesis: Rc<Nemesis>,
    pub all: RefCell<Vec<Rc<Guest>>>,
    pub invariants: Invariants,
    /// The guest that each fault has struck.
    victims: RefCell<SortedMap<FaultKey, Option<usize>>>,
    starts: Cell<u32>,
}

pub(super) struct Guest {
    pub name: String,
    /// The guest's client ID, which changes with each start.
    pub client: Cell<ClientId>,
    pub finished: CancellationToken,
    pub paused_until: Cell<Nanos>,
    /// Set by the test to crash the guest, and to keep it down until then.
    pub down_until: Cell<Option<Nanos>>,
    main: Main,
    instance: RefCell<Option<Instance>>,
}

struct Instance {
    tasks: LocalSet,
    runtime: Runtime,
    /// The virtual time up to which the guest's paused clock has been advanced.
    clock: Nanos,
}

thread_local! {
    static CURRENT: RefCell<Option<(Rc<Guests>, Rc<Guest>)>> = const { RefCell::new(None) };
}

/// Returns the guest whose code is running.
pub(super) fn current() -> (Rc<Guests>, Rc<Guest>) {
    CURRENT.with_borrow(Clone::clone).expect("`Sim` works only on the thread of its simulation")
}

pub(super) fn fail(world: &World, kind: ViolationKind, detail: &str) {
    world.emit(Event::HistoryEnded);
    world.fail(kind, CHECKER, detail.split_whitespace().collect::<Vec<_>>().join(" "));
}

/// Makes each panic of a guest a violation, also in a task that nobody joins.
fn report_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let Ok(Some((guests, guest))) = CURRENT.try_with(|it| it.borrow().clone()) else { return previous(panic) };
            let location = panic.location().map_or("?".into(), ToString::to_string);
            let detail = format!("{location}: {} panicked: {}", guest.name, panic.payload_as_str().unwrap_or("?"));
            fail(guests.world(), ViolationKind::Safety, &detail);
        }));
    });
}

impl Guests {
    pub fn new(nemesis: Rc<Nemesis>) -> Rc<Guests> {
        report_panics();
        let (all, invariants, victims, starts) = Default::default();
        Rc::new(Guests { nemesis, all, invariants, victims, starts })
    }

    pub fn world(&self) -> &Arc<World> {
        self.nemesis.world()
    }

    /// Adds a guest, which starts with the next step, and returns its index.
    pub fn add(&self, name: String, main: Main) -> usize {
        let (client, finished, paused_until, down_until, instance) = Default::default();
        let mut all = self.all.borrow_mut();
        all.push(Rc::new(Guest { name, client, finished, paused_until, down_until, main, instance }));
        all.len() - 1
    }

    pub fn get(&self, index: usize) -> Rc<Guest> {
        Rc::clone(&self.all.borrow()[index])
    }

    /// Runs code of the guest with this index.
    pub fn enter(self: &Rc<Self>, index: usize, work: impl FnOnce(&Rc<Guest>)) {
        let guest = self.get(index);
        CURRENT.set(Some((Rc::clone(self), Rc::clone(&guest))));
        frozen_at(self.world().now(), || work(&guest));
        CURRENT.set(None);
    }

    /// Advances all guests that are neither paused nor down to the present, and runs each until it is idle.
    pub fn step(self: &Rc<Self>) {
        let (now, count, faults) =
            (self.world().now(), self.all.borrow().len(), self.world().tap.lock().faults.clone());
        if self.world().tap.is_fast_forwarding() {
            return;
        }
        let struck: Vec<_> =
            faults.into_iter().map(|(key, (kind, draw))| (kind, self.victim(key, kind, draw))).collect();
        for index in 0..count {
            self.enter(index, |guest| {
                let is_down =
                    guest.down_until.get().is_some() || struck.contains(&(FaultKind::ProgramCrash, Some(index)));
                guest.down_until.update(|until| until.filter(|until| *until > now));
                if is_down || guest.finished.is_cancelled() {
                    guest.stop();
                } else if guest.paused_until.get() <= now && !struck.contains(&(FaultKind::ProgramPause, Some(index))) {
                    guest.instance.borrow_mut().get_or_insert_with(|| self.start(guest)).step(now);
                }
            });
        }
    }

    fn victim(&self, key: FaultKey, kind: FaultKind, draw: u64) -> Option<usize> {
        let what = match kind {
            FaultKind::ProgramCrash => "crashes",
            FaultKind::ProgramPause => "is paused",
            _ => return None,
        };
        *self.victims.borrow_mut().entry(key).or_insert_with(|| {
            let all = self.all.borrow();
            let running: Vec<usize> = (1..all.len()).filter(|index| !all[*index].finished.is_cancelled()).collect();
            let victim = *running.get(below(draw, running.len() as u64) as usize)?;
            self.world().emit(Event::Noted(format!("{} {what}", all[victim].name)));
            self.world().emit(Event::Encountered(Encounter::Halted(key.0, Some(all[victim].client.get()))));
            Some(victim)
        })
    }

    fn start(&self, guest: &Rc<Guest>) -> Instance {
        let (world, guest, tasks) = (Arc::clone(self.world()), Rc::clone(guest), LocalSet::new());
        guest.client.set(ClientId(self.starts.replace(self.starts.get() + 1)));
        world.emit(Event::Noted(format!("{} starts as c{}", guest.name, guest.client.get().0)));
        let (runtime, clock) = (seeded_runtime(world.draw(Stream::Program)), world.now());
        tasks.spawn_local(async move {
            match (guest.main)().await {
                Ok(()) => guest.finished.cancel(),
                Err(error) => fail(&world, ViolationKind::Crash, &format!("{} returned an error: {error}", guest.name)),
            }
        });
        Instance { tasks, runtime, clock }
    }

    /// Drops the tasks of all guests.
    pub fn stop(self: &Rc<Self>) {
        let count = self.all.borrow().len();
        (0..count).for_each(|index| self.enter(index, |guest| guest.stop()));
    }
}

/// Only a build with `--cfg tokio_unstable` can seed the order in which `select!` polls its branches.
#[allow(unexpected_cfgs, unused_variables, reason = "users set this flag")]
fn seeded_runtime(seed: u64) -> Runtime {
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    paused_runtime(&mut builder)
}

impl Guest {
    fn stop(&self) {
        if let Some(Instance { tasks, runtime, .. }) = self.instance.take() {
            // A destructor may spawn a task, which never runs.
            let _context = runtime.enter();
            drop(tasks);
        }
    }
}

impl Instance {
    fn step(&mut self, now: Nanos) {
        let behind = now - std::mem::replace(&mut self.clock, now + MS);
        self.tasks.block_on(&self.runtime, async {
            tokio::time::advance(Duration::from_nanos(behind)).await;
            // A paused clock advances only when all tasks are idle.
            tokio::time::sleep(Duration::from_nanos(MS)).await;
        });
    }
}
