//! What the code of a test and of its programs can ask of the simulation.

use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::time::nanos;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultSpec;
use detcd_sim::scenario::levels::Level;
use etcd_client::{Client, ConnectOptions};
use tokio::sync::oneshot;

use super::channel::Dialler;
use super::guests::{Guest, current};
use super::{Keys, Outcome};
use crate::event::Event;
use crate::host::executor::spawn;
use crate::host::tcp::CLIENT_PORT;
use crate::host::world::{Stream, World, host_name, sleep};
use crate::nemesis::Nemesis;
use crate::program::{KEEPALIVE, demand};

/// A handle to the running simulation. Its methods act for the test or program that calls them.
#[derive(Clone, Copy, Debug)]
pub struct Sim(pub(super) ());

/// A program that [`Sim::spawn`] has started.
#[derive(Clone, Copy, Debug)]
pub struct Program(usize);

fn world() -> Arc<World> {
    Arc::clone(current().0.world())
}

/// Runs `work` in the cluster's runtime.
async fn on_cluster(work: impl AsyncFnOnce(Rc<Nemesis>) -> Result<(), String> + 'static) -> Outcome {
    let (sender, result) = oneshot::channel();
    {
        let nemesis = Rc::clone(&current().0.nemesis);
        spawn(async move { drop(sender.send(work(nemesis).await)) });
    }
    Ok(result.await??)
}

impl Sim {
    /// Returns a client of all members, with TCP keepalive and no timeout. Each call goes to a random member.
    pub async fn client(self) -> Client {
        let options = ConnectOptions::new().with_tcp_keepalive(KEEPALIVE);
        self.connect(self.endpoints(), Some(options)).await.expect("a client without a user makes no call to connect")
    }

    /// Stands for `Client::connect`. The endpoints must be among [`Sim::endpoints`].
    ///
    /// # Errors
    /// Fails like `Client::connect`.
    pub async fn connect<E: AsRef<str>>(
        self,
        endpoints: impl AsRef<[E]>,
        options: Option<ConnectOptions>,
    ) -> Result<Client, etcd_client::Error> {
        let dialler = Dialler { world: world(), client: current().1.client.get() };
        Client::connect_with_balanced_channel(endpoints, options, dialler).await
    }

    /// Returns the client URLs of m1, m2 and so on, without the members that steps add.
    pub fn endpoints(self) -> Vec<String> {
        MachineId::first(world().plan.founders)
            .map(|machine| format!("http://{}:{CLIENT_PORT}", host_name(machine)))
            .collect()
    }

    /// Starts a program. Faults may pause or crash it, together with all tasks that it spawns. After a crash, `main` is
    /// called again. The test fails if it panics or returns an error.
    pub fn spawn(self, name: impl Into<String>, main: impl AsyncFn() -> Outcome + 'static) -> Program {
        let main = Rc::new(main);
        Program(current().0.add(
            name.into(),
            Box::new(move || {
                let main = Rc::clone(&main);
                Box::pin(async move { main().await })
            }),
        ))
    }

    /// Adds a checker, which is called for every revision that commits from now on. It fails the test by panicking.
    pub fn check(self, checker: impl FnMut(&Keys) + 'static) {
        current().0.invariants.checkers.borrow_mut().push(Box::new(checker));
    }

    /// Injects a fault now. It has the fields of a scenario's fault: `kind = 'crash', place = 'leader'`. Without
    /// `duration_ms`, it lasts until [`Sim::heal`].
    ///
    /// # Errors
    /// Fails if the fault is invalid or has no target.
    pub async fn fault(self, fields: &str) -> Outcome {
        let fault = FaultSpec::parse(&format!("{{ {fields} }}"))?;
        demand::check(&fault, Level::RustTest, &world().plan)?;
        on_cluster(async move |nemesis| nemesis.inject(&fault).await.map(drop)).await
    }

    /// Ends all faults, cancels the rest of the scenario's, and waits until all members are ready.
    ///
    /// # Errors
    /// Fails if that takes longer than the scenario's `converge_within_ms`.
    pub async fn heal(self) -> Outcome {
        on_cluster(async |nemesis| nemesis.heal().await).await
    }

    /// Waits for the end of the scenario's fault phase, which its last step may end, and then heals the cluster.
    ///
    /// # Errors
    /// Fails like [`Sim::heal`].
    pub async fn outlast_faults(self) -> Outcome {
        let world = world();
        if world.plan.script.steps.is_empty() {
            sleep(world.plan.heal_at.saturating_sub(world.now())).await;
        } else {
            world.wait_until(Nanos::MAX, || world.now() >= world.heal_at()).await;
        }
        self.heal().await
    }

    /// Returns the virtual time since the start of the run. Unlike tokio's `Instant`, it is comparable across programs.
    pub fn now(self) -> Duration {
        Duration::from_nanos(world().now())
    }

    /// Returns a random number that the seed determines.
    pub fn random(self) -> u64 {
        world().draw(Stream::Program)
    }

    /// Adds a line to the report, and to the digest of the run.
    pub fn log(self, line: impl Display) {
        world().emit(Event::Noted(format!("{}: {line}", current().1.name)));
    }
}

impl Program {
    /// Waits until the program has returned.
    pub async fn join(self) {
        let finished = current().0.get(self.0).finished.clone();
        finished.cancelled().await;
    }

    /// Freezes the program for this long.
    pub fn pause(self, duration: Duration) {
        let (guest, until) = self.strike("is paused", duration);
        guest.paused_until.set(until);
    }

    /// Crashes the program, and starts it again after `downtime`.
    pub fn crash(self, downtime: Duration) {
        let (guest, until) = self.strike("crashes", downtime);
        guest.down_until.set(Some(until));
    }

    fn strike(self, what: &str, duration: Duration) -> (Rc<Guest>, Nanos) {
        let guest = current().0.get(self.0);
        world().emit(Event::Noted(format!("{} {what}", guest.name)));
        (guest, world().now().saturating_add(nanos(duration)))
    }
}
