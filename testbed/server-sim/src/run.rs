//! One run: sets up the world, and runs its tasks until the script ends or a checker fails.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use detcd_sim::check::ViolationKind;
use detcd_sim::history::Nanos;
use detcd_sim::plan::Plan;
use detcd_sim::prng::{Prng, nth, permille};
use detcd_sim::record::Sink;
use detcd_sim::run::{Monitor, Turn};
use detcd_sim::{RunOptions, RunReport, Scenario};
use tokio::runtime::{Builder, Runtime};
use tracing::subscriber::DefaultGuard;

use crate::check::Checkers;
use crate::clients::{self, Clients};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::host::executor::{Executor, spawn};
use crate::host::logs::Logs;
use crate::host::socket;
use crate::host::world::World;
use crate::nemesis::Nemesis;
use crate::settings::Settings;
use crate::{disaster, drills, ending, overload, procedures, steps};

/// More polls than this without the clock advancing are a busy loop.
const POLLS_PER_INSTANT_MAX: u64 = 1_000_000;

/// Runs `scenario` with `seed` at the server level, and calls `sink` with a trace line for every event.
///
/// Of the `options`, `crash`, `lost_message` and `record_fates` apply only to the core level.
///
/// # Panics
/// If it is called inside a tokio runtime.
pub fn run(scenario: &Scenario, seed: u64, options: &RunOptions, sink: Option<Sink<'_>>) -> RunReport {
    let runtime = paused_runtime(&mut Builder::new_current_thread());
    let _context = runtime.enter();
    let mut simulation = Simulation::new(scenario, seed, Settings::draw(scenario, seed), options, sink);
    spawn(script(Arc::clone(&simulation.world)));
    drive(&runtime, |context| simulation.poll(context));
    simulation.checkers.report(scenario, seed, &simulation.world)
}

/// Builds a runtime whose clock advances only when all its tasks are idle.
pub(crate) fn paused_runtime(builder: &mut Builder) -> Runtime {
    builder.enable_time().start_paused(true).build().expect("the process can have another runtime")
}

/// Calls `poll` until it is ready.
pub(crate) fn drive<T>(runtime: &Runtime, poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
    runtime.block_on(async {
        // All simulated tasks run in one tokio task, so turn off its cooperative budget, which they would share.
        let output = tokio::task::unconstrained(poll_fn(poll)).await;
        // Yield once more, because `block_on` would otherwise drop the wakers of the tasks that have just yielded.
        tokio::task::yield_now().await;
        output
    })
}

/// A world with its tasks and checkers. It must be created and dropped in the context of its runtime.
pub(crate) struct Simulation<'a> {
    pub world: Arc<World>,
    pub checkers: Checkers<'a>,
    executor: Executor,
    turn: Option<Turn>,
    until: Option<Nanos>,
    monitor: Option<Arc<dyn Monitor>>,
    /// The time of the last poll, and the number of polls at that time.
    polls: (Nanos, u64),
    _logs: DefaultGuard,
}

impl<'a> Simulation<'a> {
    pub fn new(
        scenario: &Scenario,
        seed: u64,
        settings: Settings,
        options: &RunOptions,
        sink: Option<Sink<'a>>,
    ) -> Self {
        let _logs = tracing::subscriber::set_default(Logs { is_traced: sink.is_some() });
        let world = World::new(Plan::draw(scenario, seed, options), settings, Prng::new(seed));
        let executor = Executor::new(Arc::clone(&world));
        let checkers = Checkers::new(&world, options, sink);
        let monitor = options.monitor.clone();
        spawn(socket::pump(Arc::clone(&world)));
        Simulation {
            world,
            checkers,
            executor,
            turn: options.turn,
            until: options.until,
            monitor,
            polls: (0, 0),
            _logs,
        }
    }

    /// Runs the simulation until `future` is ready. Returns `None` if the run ends first.
    pub fn run_until<F: Future>(&mut self, runtime: &Runtime, future: F) -> Option<F::Output> {
        let mut future = std::pin::pin!(future);
        drive(runtime, |context| {
            let output = future.as_mut().poll(context);
            if self.poll(context).is_ready() { Poll::Ready(None) } else { output.map(Some) }
        })
    }

    /// Runs tasks until none is ready, or the run has ended.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let world = &self.world;
        loop {
            let now = world.now();
            world.take_events().into_iter().for_each(|event| self.checkers.observe(now, event));
            if world.is_over() || self.checkers.has_failed() || self.until.is_some_and(|until| until <= now) {
                return Poll::Ready(());
            }
            if now != self.polls.0 && self.monitor.as_ref().is_some_and(|it| it.should_stop(now, world.plan.heal_at)) {
                return Poll::Ready(());
            }
            if let Some(turn) = self.turn.take_if(|turn| turn.at <= now) {
                let state = &mut *world.lock();
                state.draws.prng = state.draws.prng.other(turn.weather);
                state.tcp.reseed(state.draws.prng);
            }
            if !self.executor.step(context) {
                return Poll::Pending;
            }
            self.polls = (now, if now == self.polls.0 { self.polls.1 + 1 } else { 0 });
            if self.polls.1 == POLLS_PER_INSTANT_MAX {
                world.fail(ViolationKind::Liveness, "kernel", "a task is in a busy loop");
            }
        }
    }
}

/// The phases of a run. A phase that fails reports a violation, which ends the run.
async fn script(world: Arc<World>) {
    if let Some(spec) = world.settings.spec.operator.clone() {
        Box::pin(procedures::run(&world, spec)).await;
        return world.finish();
    }
    if let Some(load) = world.settings.load {
        Box::pin(overload::run(&world, load)).await;
        return world.finish();
    }
    let cluster = Cluster::start(&world);
    let clients = Clients::new(&cluster);
    let nemesis = Nemesis::start(&clients);
    clients::start(&clients);
    Box::pin(steps::run(&clients, &nemesis)).await;
    ending::converge(&clients).await;
    ending::check_links(&world).await;
    clients.finish().await;
    nemesis.settle_all();
    world.emit(Event::Deviated(nemesis.schedule().deviations()));
    world.emit(Event::HistoryEnded);
    clients::locks::abandon(&clients, nth(world.settings.draw, 3)).await;
    ending::check_leaks(&clients, permille(nth(world.settings.draw, 0), 200)).await;
    drills::run(&clients).await;
    ending::check_leaks(&clients, false).await;
    if world.settings.has_disaster {
        disaster::recover(&clients).await;
    }
    world.finish();
}
