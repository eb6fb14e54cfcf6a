//! One run of a Rust test.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use detcd_sim::check::ViolationKind;
use detcd_sim::history::Nanos;
use detcd_sim::record::Sink;
use detcd_sim::sorted::SortedMap;
use detcd_sim::{RunOptions, RunReport, Scenario};
use futures_util::future::LocalBoxFuture;
use tokio::runtime::{Builder, Runtime};

use super::Outcome;
use super::guests::{Guests, fail};
use crate::check::Account;
use crate::event::Event;
use crate::host::world::MS;
use crate::nemesis::Followed;
use crate::program::warm_up;
use crate::run::{Simulation, drive, paused_runtime};
use crate::settings::Settings;

/// How often guests are stepped while no data arrives for them. tokio does not say when their next timer is due.
const TICK: Nanos = 5 * MS;

/// The code of a test.
#[derive(Clone)]
pub(super) struct Body {
    pub main: Arc<dyn Fn() -> LocalBoxFuture<'static, Outcome> + Send + Sync>,
    pub denies_warnings: bool,
    pub has_real_ttl: bool,
    pub allowed: Vec<String>,
}

/// The tests of this process. The shrinker and the report find one by the name in its scenario.
static TESTS: Mutex<SortedMap<String, Body>> = Mutex::new(SortedMap::new());

/// Registers a test, and returns `name`, with a suffix if another test has taken it.
pub(super) fn register(name: &str, body: Body) -> String {
    let mut tests = TESTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut names = [name.to_string()].into_iter().chain((2u64..).map(|number| format!("{name}-{number}")));
    let name = names.find(|name| !tests.contains_key(name)).expect("there is a free name");
    tests.insert(name.clone(), body);
    name
}

pub(crate) fn run_registered(
    scenario: &Scenario,
    seed: u64,
    options: &RunOptions,
    sink: Option<Sink<'_>>,
) -> RunReport {
    run(scenario, seed, options, sink).0
}

/// Runs the test that `scenario` names, and also returns the warnings about it and what it has met.
pub(super) fn run(
    scenario: &Scenario,
    seed: u64,
    options: &RunOptions,
    sink: Option<Sink<'_>>,
) -> (RunReport, Vec<String>, Account) {
    let name = &scenario.program.as_ref().expect("a scenario for a program").test;
    let Body { main, denies_warnings, has_real_ttl, allowed } =
        TESTS.lock().unwrap_or_else(PoisonError::into_inner)[name].clone();
    let runtime = paused_runtime(&mut Builder::new_current_thread());
    let _context = runtime.enter();
    let mut simulation = Simulation::new(scenario, seed, Settings::draw(scenario, seed), options, sink);
    simulation.checkers.denies_warnings = denies_warnings;
    simulation.checkers.allow(&allowed);
    let world = Arc::clone(&simulation.world);
    let program = Followed { encounters: simulation.checkers.encounters(), has_real_ttl };
    if let Some(nemesis) = simulation.run_until(&runtime, warm_up(&world, scenario, program, true)) {
        let guests = Guests::new(nemesis);
        guests.add("test".into(), Box::new(move || main()));
        while advance(&runtime, &mut simulation) {
            guests.enter(0, |_| guests.invariants.check(simulation.checkers.revisions()));
            guests.step();
            let limit_ms = world.plan.converge_within_ns / MS;
            if guests.get(0).finished.is_cancelled() {
                world.emit(Event::Deviated(guests.nemesis.schedule().unfinished()));
                world.emit(Event::HistoryEnded);
                world.finish();
            } else if world.now() > world.plan.heal_at + limit_ms * MS {
                let detail = format!("the test still runs {limit_ms} ms (`converge_within_ms`) after the fault phase");
                fail(&world, ViolationKind::Liveness, &detail);
            }
        }
        guests.nemesis.confirm_effects();
        guests.stop();
    }
    let (warnings, account) = simulation.checkers.findings(&world);
    (simulation.checkers.report(scenario, seed, &world), warnings, account)
}

/// Runs the cluster for at least a millisecond, until the guests are due. Returns false if the run has ended.
fn advance(runtime: &Runtime, simulation: &mut Simulation<'_>) -> bool {
    let began = simulation.world.now();
    let mut tick = pin!(simulation.world.sleep_until(began + TICK));
    drive(runtime, |context| {
        if simulation.poll(context).is_ready() {
            return Poll::Ready(false);
        }
        if std::mem::take(&mut simulation.checkers.has_client_input) {
            tick.set(simulation.world.sleep_until(began + MS));
        }
        tick.as_mut().poll(context).map(|()| true)
    })
}
