//! What `serve` and Rust tests share: a cluster whose only client is a user's program.

mod connections;
pub(crate) mod demand;
pub(crate) mod scenario;
pub(crate) mod tested;
pub(crate) mod users;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use detcd_sim::Scenario;
use detcd_sim::check::ViolationKind;
use detcd_sim::steps::Interpreter;

pub(crate) use self::connections::{ProgramStream, connect};
use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::host::executor::spawn;
use crate::host::world::{MS, World, within};
use crate::nemesis::{Followed, Nemesis};
use crate::steps::run_beside_program;

pub(crate) const DEFAULT_SCENARIO: &str = "clients";
/// TCP keepalive, by which a client notices that a member has lost power.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(5);
/// The name of the checker in a program's own failure.
pub(crate) const CHECKER: &str = "program";

/// Starts the cluster, and waits until the program can start: at the end of the warm-up, or else as soon as the cluster
/// is healthy. With `has_startup_faults`, the faults begin as planned, and it waits no longer than the first of them.
pub(crate) async fn warm_up(
    world: &Arc<World>,
    scenario: &Scenario,
    program: Followed,
    has_startup_faults: bool,
) -> Rc<Nemesis> {
    let operator = Clients::new(&Cluster::start(world));
    let nemesis = Nemesis::on_hold(&operator, program);
    spawn(connections::report_stalls(Arc::clone(world)));
    if has_startup_faults {
        nemesis.begin(0);
    }
    if within(world.plan.converge_within_ns, users::enable_auth(&operator)).await.is_none() {
        world.fail(ViolationKind::Liveness, "convergence", "failed to create the users");
    }
    world.sleep_until(scenario.phases.warmup_ms.min.saturating_sub(1) * MS).await;
    let first_fault = world.plan.faults.first().filter(|_| has_startup_faults);
    let deadline = first_fault.map_or(world.plan.converge_within_ns, |fault| fault.start);
    world.wait_until(deadline, || world.is_healthy()).await;
    if let Some(steps) = Interpreter::of(&world.plan) {
        spawn(run_beside_program(steps, operator, Rc::clone(&nemesis)));
    }
    nemesis
}

/// Describes the mistakes of a run for its report, if there were any.
pub(crate) fn summary(warnings: &[String]) -> Option<String> {
    let more = if warnings.len() > 1 { format!(" (and {} more)", warnings.len() - 1) } else { String::new() };
    warnings.first().map(|first| format!("{first}{more}"))
}
