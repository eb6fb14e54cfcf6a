//! The `drills` checker: after the faults, the members that went through them must do exactly what the contract says.
//!
//! During faults almost any call may fail, so the other checkers cannot require success. A drill has the cluster to
//! itself, and can. The network and the disks keep their usual tail latencies, so a drill whose call fails is repeated.
//! A wrong result is a violation at once.

/// Ends the run with a violation unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($text:tt)+) => {
        if !$holds {
            return Err($crate::drills::DrillError::Wrong(format!($($text)+)));
        }
    };
}

/// Fails this attempt unless the condition holds.
macro_rules! retry_unless {
    ($holds:expr, $($text:tt)+) => {
        if !$holds {
            return Err($crate::drills::DrillError::Failed(format!($($text)+)));
        }
    };
}

/// Lists drills, each with its coverage mark.
macro_rules! drills {
    ($($module:ident::$name:ident),* $(,)?) => {
        &[$((concat!("drill: ", stringify!($name)), |drill| Box::pin($module::$name(drill)))),*]
    };
}

mod commands;
mod connections;
mod console;
mod endpoints;
mod limits;
mod messages;
mod outages;
mod peers;
mod probes;
mod settings;
mod streams;
mod tokens;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use detcd_sim::check::{ServerExcuse, ViolationKind};
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use futures_util::future::LocalBoxFuture;

use crate::clients::Clients;
use crate::clients::raw::{ALARM, End, PUT, Protocol, Session, retry_while_busy};
use crate::ending::voters;
use crate::event::Event;
use crate::falsify;
use crate::host::world::{SECOND, World, sleep};

/// The number of the random choice whether a drill does its costly part.
pub(crate) const THOROUGH_CHOICE: u64 = 98;
const ATTEMPTS_MAX: u64 = 4;
/// The pause before another attempt. By default, members count as connected after at most 5 s.
const RETRY_INTERVAL: Nanos = 3 * SECOND;

type DrillResult<T = ()> = Result<T, DrillError>;
type Body = for<'a> fn(&'a Drill) -> LocalBoxFuture<'a, DrillResult>;

/// Each drill with its coverage mark. Those that restart a member come last, because a restart would hide leaks.
const DRILLS: &[(&str, Body)] = drills![
    messages::large_values,
    messages::size_limits,
    messages::flow_control,
    streams::watchers,
    streams::keep_alives,
    streams::abandoned_calls,
    streams::backup,
    tokens::passwords,
    tokens::credentials,
    tokens::permissions,
    tokens::certified_users,
    probes::alarms,
    probes::low_memory,
    probes::metrics,
    console::pages,
    commands::second_process,
    commands::invalid_flags,
    commands::check_certs,
    commands::top,
    endpoints::methods,
    endpoints::plain_paths,
    endpoints::gateway,
    connections::stalls,
    connections::keepalive,
    connections::pings,
    connections::metadata,
    peers::handshakes,
    peers::delivery,
    peers::new_learner,
    outages::no_leader,
    outages::shutdown,
    outages::encrypted_files,
    peers::defective_certificate,
    peers::new_url,
];

/// Why an attempt at a drill did not pass.
enum DrillError {
    /// The run lacks what the drill needs.
    Skipped,
    /// A call has failed, or was slow.
    Failed(String),
    Wrong(String),
}

impl From<End> for DrillError {
    fn from(end: End) -> DrillError {
        DrillError::Failed(format!("a call ends with {end:?}"))
    }
}

impl From<etcd_client::Error> for DrillError {
    fn from(error: etcd_client::Error) -> DrillError {
        DrillError::Failed(format!("a call fails: {error}"))
    }
}

/// Skips the drill unless it `applies` to the run.
fn skip_unless(applies: bool) -> DrillResult {
    if applies { Ok(()) } else { Err(DrillError::Skipped) }
}

/// Fails the attempt, so that it is retried, if `result` is `None`.
fn or_retry<T>(result: Option<T>, what: &str) -> DrillResult<T> {
    result.ok_or_else(|| DrillError::Failed(format!("{what} fails")))
}

/// One attempt at a drill.
struct Drill {
    clients: Rc<Clients>,
    world: Arc<World>,
    /// The voter that is drilled. All attempts have the same one, and the same `draw`.
    machine: MachineId,
    draw: u64,
    /// The prefix of this attempt's keys and user names. The guest user may read these keys.
    prefix: String,
}

/// Runs the drills that the seed draws. A run with a small quota or request limit has none, because it may refuse
/// their writes. With `drills = true`, all those that start members of their own follow.
pub(crate) async fn run(clients: &Rc<Clients>) {
    let world = clients.world();
    let may_refuse = world.plan.has_quota() || crate::flags::planned_request_limit(world).is_some();
    if !may_refuse {
        run_each(clients, "drills", &[limits::DRILLS, DRILLS].concat(), world.settings.spec.drills_permille).await;
    }
    if world.plan.has_drills {
        run_each(clients, settings::CHECKER, &[settings::DRILLS, settings::ADVICE_DRILLS].concat(), 1_000).await;
    }
}

async fn run_each(clients: &Rc<Clients>, checker: &'static str, drills: &[(&'static str, Body)], odds: u32) {
    let world = clients.world();
    let drills_draw = nth(world.settings.draw, 19);
    for (number, drill) in (0..).zip(drills) {
        let draw = nth(drills_draw, number);
        if !permille(draw, odds.into()) {
            continue;
        }
        let voters = voters(world);
        let voter_draw = nth(draw, 100);
        let machine = voters[below(voter_draw, voters.len() as u64) as usize];
        if let Err((kind, detail)) = run_attempts(clients, *drill, number, machine, draw).await {
            return world.fail(kind, checker, detail);
        }
    }
}

/// Runs only the drill with this name.
pub(crate) async fn run_named(clients: &Rc<Clients>, name: &str, machine: MachineId, draw: u64) {
    let mut drills = [limits::DRILLS, DRILLS, settings::DRILLS, settings::ADVICE_DRILLS].into_iter().flatten();
    let drill = drills.find(|(mark, _)| mark.strip_prefix("drill: ") == Some(name)).expect("the name of a drill");
    if let Err((kind, detail)) = run_attempts(clients, *drill, 0, machine, draw).await {
        clients.world().fail(kind, "drills", detail);
    }
}

/// Repeats a drill until it passes, is skipped, or finds a violation.
async fn run_attempts(
    clients: &Rc<Clients>,
    (mark, body): (&'static str, Body),
    number: u64,
    machine: MachineId,
    draw: u64,
) -> Result<(), (ViolationKind, String)> {
    let world = clients.world();
    for attempt in 1.. {
        falsify::begin_attempt();
        world.emit(Event::Noted(format!("{mark} at {machine}, attempt {attempt}")));
        let prefix = format!("guest-{number}-{attempt}/");
        let drill = Drill { clients: Rc::clone(clients), world: Arc::clone(world), machine, draw, prefix };
        let (kind, detail) = match async { drill.prepare().await.map(|()| body(&drill))?.await }.await {
            Ok(()) => {
                world.mark(mark);
                break;
            }
            Err(DrillError::Skipped) => break,
            Err(DrillError::Failed(why)) if attempt < ATTEMPTS_MAX => {
                world.emit(Event::Noted(why));
                world.mark("server: a drill was repeated");
                world.excuse(ServerExcuse::DrillRepeated);
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            Err(DrillError::Failed(why)) => (ViolationKind::Liveness, format!("{why}, in {attempt} attempts")),
            Err(DrillError::Wrong(what)) => (ViolationKind::Safety, what),
        };
        return Err((kind, format!("{mark} at {machine}: {detail}")));
    }
    Ok(())
}

impl Drill {
    /// Waits for a healthy cluster, and disarms the alarms that the workload or an earlier attempt has left.
    async fn prepare(&self) -> DrillResult {
        self.wait_until_healthy().await?;
        for alarm in self.view().alarms() {
            self.set_alarm(AlarmAction::Deactivate, alarm).await?;
        }
        Ok(())
    }

    async fn wait_until_healthy(&self) -> DrillResult {
        self.wait(self.world.plan.converge_within_ns, "the cluster is not healthy", || self.world.is_healthy()).await
    }

    /// Waits until something `holds`, and fails the attempt with `otherwise` if that takes longer than `limit`.
    async fn wait(&self, limit: Nanos, otherwise: &str, holds: impl Fn() -> bool) -> DrillResult {
        retry_unless!(self.world.wait_until(self.world.now() + limit, holds).await, "{otherwise}");
        Ok(())
    }

    /// Returns how many calls may be sent at once, so that the limit on pending requests refuses none.
    fn burst_max(&self) -> usize {
        self.world.plan.nodes[self.machine].calls_waiting_max / 2
    }

    /// Returns the drill's random choice number `n`, in `0..bound`.
    fn pick(&self, n: u64, bound: usize) -> usize {
        below(nth(self.draw, n), bound as u64) as usize
    }

    fn flip(&self, n: u64) -> bool {
        self.pick(n, 2) == 0
    }

    fn key(&self, name: impl std::fmt::Display) -> Bytes {
        format!("{}{name}", self.prefix).into()
    }

    /// Returns the request for all keys of this attempt.
    fn keys(&self) -> pb::RangeRequest {
        pb::RangeRequest { key: self.key(""), range_end: self.prefix.replace('/', "0").into(), ..Default::default() }
    }

    /// Returns the request that deletes all keys of this attempt.
    fn deletion(&self, prev_kv: bool) -> pb::DeleteRangeRequest {
        let pb::RangeRequest { key, range_end, .. } = self.keys();
        pb::DeleteRangeRequest { key, range_end, prev_kv }
    }

    /// Returns the store of the drilled member.
    fn view(&self) -> StoreView {
        self.world.lock().machines[self.machine].view.clone()
    }

    /// Returns the true time in which the clock of `machine` advances by `duration`.
    fn true_time(&self, machine: MachineId, duration: Nanos) -> Nanos {
        duration * 1_000_000 / self.world.plan.clock_ppm[machine]
    }

    /// Returns the request timeout of the drilled member, by its own clock.
    fn request_timeout(&self) -> Nanos {
        5 * SECOND + 2 * self.world.election_timeout(self.machine)
    }

    /// Returns the other members.
    fn others(&self) -> Vec<MachineId> {
        self.world.members().into_iter().filter(|other| *other != self.machine).collect()
    }

    /// Connects to the drilled member as root. The random choice number `n` selects the protocol.
    async fn session(&self, n: u64) -> DrillResult<Session<'_>> {
        Ok(self.clients.session(self.machine, Protocol::draw(nth(self.draw, n))).await?)
    }

    /// Like [`Drill::session`], at any voter.
    async fn session_anywhere(&self, n: u64) -> DrillResult<Session<'_>> {
        let voters = voters(&self.world);
        Ok(self.clients.session(voters[self.pick(200 + n, voters.len())], Protocol::draw(nth(self.draw, n))).await?)
    }

    /// Connects `etcd-client` to the drilled member, as root.
    async fn client(&self) -> DrillResult<etcd_client::Client> {
        Ok(or_retry(self.clients.connect(self.machine, 0).await, "connecting")?.client)
    }

    /// Writes a key, and returns its revision. With a small `uncommitted_bytes_max`, a large value is refused whenever
    /// another entry is in flight, so it is sent again.
    async fn put(&self, session: &Session<'_>, key: Bytes, value: impl Into<Bytes>) -> DrillResult<i64> {
        let request = pb::PutRequest { key, value: value.into(), ..Default::default() };
        let result = retry_while_busy(async || session.unary::<pb::PutResponse>(PUT, &request).await).await;
        Ok(result?.header.unwrap_or_default().revision)
    }

    async fn set_alarm(
        &self,
        action: AlarmAction,
        pb::AlarmMember { member_id, alarm }: pb::AlarmMember,
    ) -> DrillResult {
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
        Ok(self.session(99).await?.unary::<pb::AlarmResponse>(ALARM, &request).await.map(drop)?)
    }
}
