//! The members that a drill starts for itself, in a [scratch world](crate::host::scratch).

use std::fmt::Debug;
use std::rc::Rc;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::api::Code;
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::check::ViolationKind;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::nth;
use etcd_client::Client;
use prost::Message;
use tokio::sync::oneshot;

use crate::clients::Clients;
use crate::clients::raw::{End, Protocol, Received, Session};
use crate::cluster::Cluster;
use crate::drills::{Drill, DrillResult, or_retry};
use crate::falsify::observed;
use crate::flags::peer_url;
use crate::host::executor::spawn;
use crate::host::process::{Death, Process};
use crate::host::scratch::{Probes, Scratch};
use crate::host::socket;
use crate::host::tcp::{CLIENT_PORT, PEER_PORT};
use crate::host::world::{SECOND, World, host_name, within};
use crate::launch::Exit;
use crate::service::{Owner, Unit};
use crate::settings::ORIGINAL;

/// How long a member may take for anything that a drill waits for.
const WAIT_TIME_MAX: Nanos = 15 * SECOND;
/// How long a whole drill may take. Its calls have no timeouts of their own.
const DRILL_TIME_MAX: Nanos = 200 * SECOND;

/// Machines without data, usually four. Dropping this ends their processes.
pub(super) struct Members {
    pub world: Arc<World>,
    pub clients: Rc<Clients>,
    _network: oneshot::Sender<()>,
}

impl Drop for Members {
    fn drop(&mut self) {
        self.world.plan.nodes.machines().for_each(|machine| self.kill(machine));
        self.world.lock().tcp.close_clients(true, self.world.now());
        let wakers = self.world.lock().tcp.take_wakers();
        drop(wakers);
    }
}

/// Returns the first `N` machines.
pub(super) fn machines<const N: usize>() -> [MachineId; N] {
    std::array::from_fn(MachineId::at)
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

impl Members {
    pub fn new(drill: &Drill) -> Members {
        Members::create(drill, 4, false)
    }

    /// Gives each machine a certificate, and makes the clients use TLS.
    pub fn with_tls(drill: &Drill) -> Members {
        Members::create(drill, 4, true)
    }

    pub fn create(drill: &Drill, machines: usize, has_tls: bool) -> Members {
        let world = Scratch::world(&drill.world, nth(drill.draw, drill.world.now()), machines, has_tls);
        let (_network, dropped) = oneshot::channel();
        let own = Arc::clone(&world);
        spawn(async move {
            let network = futures_util::future::select(dropped, Box::pin(socket::pump(Arc::clone(&own))));
            if within(DRILL_TIME_MAX, network).await.is_none() {
                own.fail(ViolationKind::Liveness, super::CHECKER, "a drill does not end");
            }
        });
        Members { clients: Clients::new(&Cluster::new(&world)), world, _network }
    }

    pub fn probes(&self) -> MutexGuard<'_, Probes> {
        self.world.scratch.as_ref().expect("it is a scratch world").lock()
    }

    /// Returns the log lines with this text.
    pub fn logged(&self, text: &str) -> Vec<String> {
        observed(text, self.probes().log.iter().filter(|line| line.contains(text)).cloned().collect())
    }

    pub fn provision(&self, machine: MachineId, name: &str, contents: impl AsRef<[u8]>) {
        self.world.lock().machines[machine].volume.provision(name, contents.as_ref());
    }

    /// Replaces the disk of a machine by an empty one.
    pub fn wipe(&self, machine: MachineId) {
        self.kill(machine);
        self.world.lock().machines[machine].volume.drive.disk = Default::default();
    }

    pub fn view(&self, machine: MachineId) -> StoreView {
        self.world.lock().machines[machine].view.clone()
    }

    /// Returns the flag that lists these initial members.
    pub fn listing(&self, members: &[MachineId]) -> String {
        let listed: Vec<String> = members.iter().map(|it| format!("{it}={}", peer_url(&self.world, *it))).collect();
        format!("--initial-cluster={}", listed.join(","))
    }

    /// Returns the flags of a sole member on `machine`, followed by `others`, which override them.
    pub fn flags(&self, machine: MachineId, others: &str) -> Vec<String> {
        let (scheme, host) = (self.world.settings.scheme(), host_name(machine));
        words(&format!(
            "--name={machine} --data-dir=/data/{ORIGINAL} --heartbeat-interval=100 --election-timeout=500 \
             --listen-peer-urls={scheme}://0.0.0.0:{PEER_PORT} --initial-advertise-peer-urls={} \
             --listen-client-urls={scheme}://0.0.0.0:{CLIENT_PORT} \
             --advertise-client-urls={scheme}://{host}:{CLIENT_PORT} --bcrypt-cost=4 {others}",
            peer_url(&self.world, machine)
        ))
    }

    pub fn kill(&self, machine: MachineId) {
        Process::kill(&self.world, machine, Death::Exit, "killed");
    }

    /// Replaces the process on `machine` by one with these arguments.
    pub fn spawn_with(&self, machine: MachineId, arguments: Vec<String>) {
        self.kill(machine);
        self.clients.cluster.disable(machine);
        self.clients.cluster.start_service(machine, Unit { owner: Owner::Drill(arguments), ..Unit::default() });
    }

    /// Replaces the process on `machine` by a member with these `others` flags.
    pub fn spawn(&self, machine: MachineId, others: &str) {
        self.spawn_with(machine, self.flags(machine, others));
    }

    /// Returns how the latest process on `machine` has ended, if it has.
    pub fn exit(&self, machine: MachineId) -> Option<Exit> {
        self.clients.cluster.service(machine).exits.borrow().last().cloned()
    }

    /// Waits until the member on `machine` is ready, or has exited. Returns its exit in that case.
    async fn outcome(&self, machine: MachineId) -> DrillResult<Option<Exit>> {
        let exit = || self.exit(machine);
        let is_decided = || exit().is_some() || self.world.lock().machines[machine].is_ready;
        self.wait(&format!("{machine} neither gets ready nor exits"), is_decided).await?;
        let arguments = self.clients.cluster.service(machine).unit.borrow().install(&self.world, machine);
        Ok(observed(&arguments.join(" "), exit()))
    }

    pub async fn ready(&self, machine: MachineId) -> DrillResult {
        let exit = self.outcome(machine).await?;
        ensure!(exit.is_none(), "{machine} does not start: {exit:?}");
        Ok(())
    }

    /// Checks that the member on `machine` exits with an error that contains `cause`, instead of getting ready.
    pub async fn refuses(&self, machine: MachineId, cause: &str) -> DrillResult {
        let exit = self.outcome(machine).await?;
        let names_it = matches!(&exit, Some(Exit::Failure(error)) if error.contains(cause));
        ensure!(names_it, "{machine} should refuse to start with `{cause}`, but its exit is {exit:?}");
        Ok(())
    }

    /// Starts or restarts a member, and waits until it is ready.
    pub async fn start(&self, machine: MachineId, others: &str) -> DrillResult {
        self.spawn(machine, others);
        self.ready(machine).await
    }

    /// Starts a member that must refuse to, with an error that contains `cause`.
    pub async fn start_in_vain(&self, machine: MachineId, others: &str, cause: &str) -> DrillResult {
        self.spawn(machine, others);
        self.refuses(machine, cause).await
    }

    /// Starts the first two machines with the same flags, and waits until they are ready.
    pub async fn start_pair(&self, others: &str) -> DrillResult {
        let [first, second] = machines();
        self.spawn(first, others);
        self.start(second, others).await?;
        self.ready(first).await
    }

    /// Waits until something `holds`, and fails the attempt with `otherwise` if it does not.
    pub async fn wait(&self, otherwise: &str, holds: impl Fn() -> bool) -> DrillResult {
        retry_unless!(self.world.wait_until(self.world.now() + WAIT_TIME_MAX, holds).await, "{otherwise}");
        Ok(())
    }

    pub async fn client(&self, machine: MachineId) -> DrillResult<Client> {
        Ok(or_retry(self.clients.connect(machine, 0).await, "connecting")?.client)
    }

    /// Connects over gRPC, without a user.
    pub async fn session(&self, machine: MachineId) -> DrillResult<Session<'_>> {
        Ok(self.clients.session(machine, Protocol::Grpc).await?)
    }

    pub async fn status(&self, machine: MachineId) -> DrillResult<pb::StatusResponse> {
        Ok(call(&self.session(machine).await?, "etcdserverpb.Maintenance/Status", &pb::StatusRequest {}).await?)
    }

    /// Enables auth. The password of root is its name. Returns a client that is logged in as root.
    pub async fn enable_auth(&self, machine: MachineId) -> DrillResult<Client> {
        let mut root = self.client(machine).await?;
        root.user_add("root", "root", None).await?;
        root.role_add("root").await?;
        root.user_grant_role("root", "root").await?;
        root.auth_enable().await?;
        root.update_user(Some(("root".into(), "root".into()))).await?;
        Ok(root)
    }

    /// Connects over gRPC as a user whose password is its name.
    pub async fn session_of(&self, machine: MachineId, user: &str) -> DrillResult<Session<'_>> {
        let session = self.session(machine).await?;
        Ok(session.with(vec![("token", session.log_in(user, user).await?)]))
    }
}

/// Makes a gRPC call of any method.
pub(super) async fn call<R: Message + Default>(
    session: &Session<'_>,
    path: &str,
    request: &impl Message,
) -> Result<R, End> {
    let message = request.encode_to_vec();
    let frame = Bytes::from([&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat());
    match session.start((path, ""), Some(frame)).await?.next().await? {
        Received::Protobuf(bytes) => R::decode(bytes).map_err(|error| End::Malformed(error.to_string())),
        Received::Json(_) => unreachable!("the session speaks gRPC"),
    }
}

/// Checks that `what` has failed with exactly this code and message.
pub(super) fn check_error<T>(what: &str, result: Result<T, End>, code: Code, message: &str) -> DrillResult {
    check_equal(&format!("the error of {what}"), result.err(), Some(End::Failed(code as i32, message.into())))
}

pub(super) fn check_equal<T: Debug + PartialEq>(what: &str, actual: T, expected: T) -> DrillResult {
    ensure!(actual == expected, "{what} is {actual:?} instead of {expected:?}");
    Ok(())
}
