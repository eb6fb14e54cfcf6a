//! What `serve` and Rust tests share: a cluster whose only client is a user's program.

pub(crate) mod demand;
pub(crate) mod scenario;
pub(crate) mod users;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use detcd_sim::Scenario;
use detcd_sim::check::ViolationKind;
use detcd_sim::history::ClientId;
use detcd_sim::machine::MachineId;
use detcd_sim::steps::Interpreter;

use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::host::executor::spawn;
use crate::host::socket::{self, TcpStream};
use crate::host::tcp::{CLIENT_PORT, RETRIES_TIMEOUT};
use crate::host::world::{MS, SECOND, World, within};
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

/// Connects a client of the program to a member.
pub(crate) async fn connect(
    world: &Arc<World>,
    machine: MachineId,
    client: ClientId,
    keepalive: Option<Duration>,
) -> io::Result<TcpStream> {
    let address = SocketAddr::new(world.lock().tcp.address_of(Some(machine)), CLIENT_PORT);
    let stream = socket::connect(Arc::clone(world), None, address, RETRIES_TIMEOUT).await?;
    world.tap.lock().clients.insert(stream.dialler_port(), client);
    // Linux takes whole seconds in this range.
    keepalive.iter().for_each(|idle| stream.keep_alive(idle.as_secs().clamp(1, 32_767) * SECOND));
    Ok(stream)
}

/// Describes the mistakes of a run for its report, if there were any.
pub(crate) fn summary(warnings: &[String]) -> Option<String> {
    let more = if warnings.len() > 1 { format!(" (and {} more)", warnings.len() - 1) } else { String::new() };
    warnings.first().map(|first| format!("{first}{more}"))
}
