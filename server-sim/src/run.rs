//! One run: sets up the world, and runs its tasks until the script ends or a checker fails.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use detcd_sim::check::ViolationKind;
use detcd_sim::plan::Plan;
use detcd_sim::record::Sink;
use detcd_sim::weather::{Weather, nth};
use detcd_sim::{RunOptions, RunReport, Scenario};

use crate::check::Checkers;
use crate::clients::{self, Clients};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::host::executor::{Executor, spawn};
use crate::host::socket;
use crate::logs::Logs;
use crate::settings::Settings;
use crate::world::World;
use crate::{disaster, ending, nemesis};

/// More polls than this without the clock advancing are a busy loop.
const POLLS_PER_INSTANT_MAX: u64 = 1_000_000;

/// Runs `scenario` with `seed` at the server level, and calls `sink` with a trace line for every event.
///
/// Of the `options`, `crash`, `lost_message` and `record_fates` apply only to the core level.
///
/// # Panics
/// If it is called inside a tokio runtime.
pub fn run(scenario: &Scenario, seed: u64, options: &RunOptions, sink: Option<Sink<'_>>) -> RunReport {
    let _logs = tracing::subscriber::set_default(Logs { is_traced: sink.is_some() });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    // All tasks share one task of tokio's, and so would share its budget.
    let simulation = tokio::task::unconstrained(simulate(scenario, seed, options, sink));
    runtime.expect("a runtime without I/O needs no resources").block_on(simulation)
}

async fn simulate(scenario: &Scenario, seed: u64, options: &RunOptions, sink: Option<Sink<'_>>) -> RunReport {
    let world = World::new(Plan::draw(scenario, seed, options), Settings::draw(scenario, seed), Weather::new(seed));
    let (mut executor, mut checkers) = (Executor::new(Arc::clone(&world)), Checkers::new(&world, options, sink));
    let is_over = Rc::new(Cell::new(false));
    spawn(socket::pump(Arc::clone(&world)));
    spawn(script(Arc::clone(&world), Rc::clone(&is_over)));
    let (mut turn, mut instant, mut polls) = (options.turn, 0, 0);
    poll_fn(|context| {
        while !is_over.get() && !checkers.has_failed() {
            let now = world.now();
            if options.until.is_some_and(|until| until <= now) {
                break;
            }
            if let Some(turn) = turn.take_if(|turn| turn.at <= now) {
                let state = &mut *world.lock();
                state.draws.weather = state.draws.weather.other(turn.weather);
                state.tcp.reseed(state.draws.weather);
            }
            if !executor.step(context) {
                return Poll::Pending;
            }
            (instant, polls) = (now, if now == instant { polls + 1 } else { 0 });
            if polls == POLLS_PER_INSTANT_MAX {
                world.fail(ViolationKind::Liveness, "kernel", "a task is in a busy loop".into());
            }
            world.take_events().into_iter().for_each(|event| checkers.observe(now, event));
        }
        Poll::Ready(())
    })
    .await;
    checkers.report(scenario, seed, &world)
}

/// The phases of a run. A phase that fails reports a violation, which ends the run.
async fn script(world: Arc<World>, is_over: Rc<Cell<bool>>) {
    let cluster = Cluster::start(&world);
    let clients = Clients::new(&cluster);
    nemesis::start(&cluster);
    clients::start(&clients);
    world.sleep_until(world.plan.heal_at).await;
    ending::converge(&clients).await;
    ending::check_links(&world).await;
    clients.finish().await;
    world.emit(Event::HistoryEnded);
    clients::locks::abandon(&clients, nth(world.settings.draw, 3)).await;
    ending::check_leaks(&clients).await;
    if world.settings.has_disaster {
        disaster::recover(&clients).await;
    }
    is_over.set(true);
}
