//! The routing table, which maps each gRPC method and JSON gateway path to its implementation.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use detcd_core::api::{self, Request, Response};
use detcd_core::proto::v3lockpb;
use detcd_core::{Phase, locks};
use detcd_wire::grpc::{Status, decode};
use detcd_wire::{Body, Call, CallResponse, Messages, Method, Reply, Report, RequestCount, Service};
use futures_util::future::Either;
use futures_util::{FutureExt as _, TryStreamExt as _};
use tokio::sync::watch::Receiver;

use super::call_span::traced;
use super::call_stats::CallStats;
use super::console::Console;
use super::gateway::{self, Gateway};
use super::origin::Origins;
use super::sharing::Sharing;
use super::status::to_grpc;
use super::stream_stats::StreamStats;
use super::{CallMetadata, Services};
use crate::config::Config;
use crate::config::security::Access;
use crate::driver::calls::{Answered, Calls};
use crate::load::Sources;
use crate::metrics::{MethodInfo, Metrics, READ_ONLY_TXN};
use crate::net::cors::AllowedOrigin;
use crate::net::open_connections::OpenConnections;
use crate::os::host::Task;
use crate::peers::Dialer;

/// The implementation of a method: unary (`One`), server-streaming (`Stream`) or bidirectional (`Many`).
enum Implementation {
    One(fn(Arc<Services>, CallMetadata, Bytes) -> CallResponse),
    Stream(fn(Arc<Services>, CallMetadata, Bytes) -> CallResponse),
    Many(fn(Arc<Services>, CallMetadata, Messages) -> CallResponse),
}

/// A unary method that the node serves, such as `Put`: decodes the request, submits it as `Request::$name`, and returns
/// the `Response::$name`. The optional `$prepare` checks or completes the request first, and `$complete` the response.
macro_rules! node {
    ($name:ident) => {
        node!($name, |_, _, _| std::future::ready(Ok(())))
    };
    ($name:ident, $prepare:expr) => {
        node!($name, $prepare, |_, _| ())
    };
    ($name:ident, $prepare:expr, $complete:expr) => {
        Implementation::One(|services, mut metadata, message| {
            CallResponse::one(async move {
                let mut observed = services.measure(&mut metadata, stringify!($name), message);
                let metadata = observed.metadata;
                let result = loop {
                    let mut request = services.decode_request(observed.message.clone()).await?;
                    $prepare(&services, metadata, &mut request).await?;
                    services.admit(metadata).await?;
                    match services.call(metadata, observed.submit(Request::$name(request))).await {
                        Err(why) if observed.is_worth_repeating(why).await => {}
                        result => break result,
                    }
                };
                match observed.finish(result).map_err(to_grpc)? {
                    Response::$name(mut answer) => {
                        $complete(&services, &mut answer);
                        Ok(answer)
                    }
                    other => unreachable!("an answer has the name of its request, and this is {other:?}"),
                }
            })
        })
    };
}

/// Like `node!`, for a method whose response may have keys and values. The node may return a read to execute instead
/// of a response, which `large_reads` then plans and encodes.
macro_rules! keys {
    ($name:ident) => {
        Implementation::One(|services, mut metadata, message| {
            CallResponse::One(Box::pin(async move {
                let mut observed = services.measure(&mut metadata, stringify!($name), message);
                let metadata = observed.metadata;
                let unread = loop {
                    let request = services.decode_request(observed.message.clone()).await?;
                    services.admit(metadata).await?;
                    let result = match services.call_for(metadata, observed.submit(Request::$name(request))).await {
                        Ok(Answered::Unread(unread)) => break unread,
                        Ok(Answered::Whole(response)) => Ok(response),
                        Err(why) if observed.is_worth_repeating(why).await => continue,
                        Err(why) => Err(why),
                    };
                    return match observed.finish(result).map_err(to_grpc)? {
                        Response::$name(answer) => Ok(Box::new(Sharing(answer)) as Box<dyn Reply>),
                        other => unreachable!("an answer has the name of its request, and this is {other:?}"),
                    };
                };
                // Boxed, so that the future of a get stays small.
                let planned = Box::pin(services.large_reads.answer(metadata.connection(), *unread)).await;
                observed.finish_planned(planned).map_err(super::status::of_read)
            }))
        })
    };
}

/// A unary Lock or Election method. `$new` builds its state machine from the request, and the optional `$reply`
/// wraps its response.
macro_rules! conversation {
    ($new:expr) => {
        conversation!($new, std::convert::identity)
    };
    ($new:expr, $reply:expr) => {
        Implementation::One(|services, metadata, message| {
            services.count_call(&metadata, &message);
            CallResponse::one(async move { services.converse(metadata, $new(decode(message)?)).await.map($reply) })
        })
    };
}

/// A unary method that a function of [`Services`] implements, because it is not a single request to the node.
macro_rules! answer {
    ($answer:expr) => {
        Implementation::One(|services, metadata, message| {
            services.count_call(&metadata, &message);
            CallResponse::one(async move { $answer(services, metadata, decode(message)?).await })
        })
    };
}

/// A server-streaming method that a function of [`Services`] implements.
macro_rules! stream {
    ($answer:expr) => {
        Implementation::Stream(|services, metadata, message| {
            CallResponse::many(async move { $answer(services, metadata, decode(message)?).await })
        })
    };
}

/// One RPC method in the routing table.
pub struct Row {
    /// The gRPC path.
    pub path: &'static str,
    /// The path after `/v3/` in the JSON gateway, or empty if the gateway does not serve the method.
    pub gateway: &'static str,
    implementation: Implementation,
}

impl Row {
    /// Returns whether the client sends one request message or a stream.
    pub fn asks(&self) -> RequestCount {
        match self.implementation {
            Implementation::One(_) | Implementation::Stream(_) => RequestCount::Once,
            Implementation::Many(_) => RequestCount::Often,
        }
    }

    /// Calls a method that takes one request message. Panics if the method is client-streaming.
    pub fn one(&self, services: Arc<Services>, metadata: CallMetadata, message: Bytes) -> CallResponse {
        traced(self.path, metadata, |metadata| match &self.implementation {
            Implementation::One(answer) => answer(services, metadata, message),
            Implementation::Stream(answer) => {
                let stats = StreamStats::new(self, &services, &metadata, &message);
                stats.count_responses(answer(services, metadata, message))
            }
            Implementation::Many(_) => unreachable!("this method was not found to take one message"),
        })
    }

    /// Calls a client-streaming method. Panics for any other method.
    pub fn many(&self, services: Arc<Services>, metadata: CallMetadata, messages: Messages) -> CallResponse {
        traced(self.path, metadata, |metadata| match &self.implementation {
            Implementation::Many(answer) => {
                let stats = StreamStats::new(self, &services, &metadata, &Bytes::new());
                let messages = stats.count_requests(messages);
                stats.count_responses(answer(services, metadata, messages))
            }
            Implementation::One(_) | Implementation::Stream(_) => {
                unreachable!("this method was not found to take many messages")
            }
        })
    }
}

/// All methods, each with its gRPC path, gateway path and implementation. Lookup is linear, so the most frequently
/// called come first.
pub static METHODS: [Row; 54] = [
    row("/etcdserverpb.KV/Range", "kv/range", keys!(Range)),
    row("/etcdserverpb.KV/Put", "kv/put", keys!(Put)),
    row("/etcdserverpb.KV/Txn", "kv/txn", keys!(Txn)),
    row(
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "lease/keepalive",
        Implementation::Many(|services, metadata, messages| {
            CallResponse::many(services.keep_alive(metadata, messages))
        }),
    ),
    row(
        "/etcdserverpb.Watch/Watch",
        "watch",
        Implementation::Many(|services, metadata, messages| CallResponse::many(services.watch(metadata, messages))),
    ),
    row("/etcdserverpb.KV/DeleteRange", "kv/deleterange", keys!(DeleteRange)),
    row("/etcdserverpb.KV/Compact", "kv/compaction", node!(Compact)),
    row("/etcdserverpb.KV/RangeStream", "", stream!(Services::range_stream)),
    row("/etcdserverpb.Lease/LeaseGrant", "lease/grant", node!(LeaseGrant)),
    row("/etcdserverpb.Lease/LeaseRevoke", "lease/revoke", node!(LeaseRevoke)),
    row("/etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive", node!(LeaseTimeToLive)),
    row("/etcdserverpb.Lease/LeaseLeases", "lease/leases", node!(LeaseLeases)),
    row("/etcdserverpb.Cluster/MemberList", "cluster/member/list", node!(MemberList)),
    row("/etcdserverpb.Cluster/MemberAdd", "cluster/member/add", node!(MemberAdd, Services::assign_member_id)),
    row("/etcdserverpb.Cluster/MemberRemove", "cluster/member/remove", node!(MemberRemove)),
    row("/etcdserverpb.Cluster/MemberUpdate", "cluster/member/update", node!(MemberUpdate, Services::check_update)),
    row("/etcdserverpb.Cluster/MemberPromote", "cluster/member/promote", node!(MemberPromote)),
    row("/etcdserverpb.Maintenance/Alarm", "maintenance/alarm", node!(Alarm)),
    row(
        "/etcdserverpb.Maintenance/Status",
        "maintenance/status",
        node!(Status, |_, _, _| std::future::ready(Ok(())), Services::add_lag),
    ),
    row("/etcdserverpb.Maintenance/Defragment", "maintenance/defragment", answer!(Services::defragment)),
    row("/etcdserverpb.Maintenance/Hash", "maintenance/hash", node!(Hash)),
    row("/etcdserverpb.Maintenance/HashKV", "maintenance/hashkv", node!(HashKv)),
    row("/etcdserverpb.Maintenance/MoveLeader", "maintenance/transfer-leadership", node!(MoveLeader)),
    row("/etcdserverpb.Maintenance/Downgrade", "maintenance/downgrade", node!(Downgrade)),
    row("/etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot", stream!(Services::snapshot)),
    row("/etcdserverpb.Auth/AuthStatus", "auth/status", node!(AuthStatus)),
    row("/etcdserverpb.Auth/Authenticate", "auth/authenticate", answer!(Services::authenticate)),
    row("/etcdserverpb.Auth/AuthEnable", "auth/enable", node!(AuthEnable)),
    row("/etcdserverpb.Auth/AuthDisable", "auth/disable", node!(AuthDisable, Services::check_auth_disable)),
    row("/etcdserverpb.Auth/UserAdd", "auth/user/add", node!(UserAdd, Services::hash_user_add_password)),
    row("/etcdserverpb.Auth/UserGet", "auth/user/get", node!(UserGet)),
    row("/etcdserverpb.Auth/UserList", "auth/user/list", node!(UserList)),
    row("/etcdserverpb.Auth/UserDelete", "auth/user/delete", node!(UserDelete)),
    row(
        "/etcdserverpb.Auth/UserChangePassword",
        "auth/user/changepw",
        node!(UserChangePassword, Services::hash_changed_password),
    ),
    row("/etcdserverpb.Auth/UserGrantRole", "auth/user/grant", node!(UserGrantRole)),
    row("/etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke", node!(UserRevokeRole)),
    row("/etcdserverpb.Auth/RoleAdd", "auth/role/add", node!(RoleAdd)),
    row("/etcdserverpb.Auth/RoleGet", "auth/role/get", node!(RoleGet)),
    row("/etcdserverpb.Auth/RoleList", "auth/role/list", node!(RoleList)),
    row("/etcdserverpb.Auth/RoleDelete", "auth/role/delete", node!(RoleDelete)),
    row("/etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant", node!(RoleGrantPermission)),
    row("/etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke", node!(RoleRevokePermission)),
    row("/v3lockpb.Lock/Lock", "lock/lock", conversation!(|request: v3lockpb::LockRequest| locks::Lock::new(&request))),
    row("/v3lockpb.Lock/Unlock", "lock/unlock", conversation!(locks::Unlock::new)),
    row("/v3electionpb.Election/Campaign", "election/campaign", conversation!(locks::Campaign::new)),
    row("/v3electionpb.Election/Proclaim", "election/proclaim", conversation!(locks::Proclaim::new)),
    row("/v3electionpb.Election/Leader", "election/leader", conversation!(locks::Leader::new, Sharing)),
    row("/v3electionpb.Election/Resign", "election/resign", conversation!(locks::Resign::new)),
    row(
        "/v3electionpb.Election/Observe",
        "election/observe",
        stream!(async |services, metadata, request| {
            Services::observe(services, metadata, request).await.map(|leaders| leaders.map_ok(Sharing))
        }),
    ),
    row(
        "/grpc.health.v1.Health/Check",
        "",
        Implementation::One(|services, _, message| {
            CallResponse::one(async move { services.check_health(&decode(message)?) })
        }),
    ),
    row("/grpc.health.v1.Health/List", "", answer!(Services::list_health)),
    row("/grpc.health.v1.Health/Watch", "", stream!(Services::watch_health)),
    row(super::archive::STORE_BASE, "", stream!(Services::store_base)),
    row(super::standby::TAKEOVER, "", answer!(Services::take_over)),
];

const fn row(path: &'static str, gateway: &'static str, implementation: Implementation) -> Row {
    Row { path, gateway, implementation }
}

/// The gateway paths of the methods that the metrics count as writes.
const WRITES: [&str; 6] = ["kv/put", "kv/txn", "kv/deleterange", "kv/compaction", "lease/grant", "lease/revoke"];

/// The service behind the client port: gRPC, the JSON gateway and the plain HTTP endpoints.
pub struct Routes {
    services: Arc<Services>,
    gateway: Arc<Gateway>,
    /// Whether `/v3/` is served. The console uses the gateway in either case.
    serves_gateway: bool,
    console: Option<Arc<Console>>,
    plain: Router,
    access: Access,
    origins: Origins,
    refusing: Receiver<bool>,
    stats: Arc<CallStats>,
}

impl Routes {
    /// Creates the service. `plain` serves HTTP requests that are not RPCs. New RPCs are rejected once `refusing` is
    /// true.
    pub fn new(
        config: &Config,
        services: Arc<Services>,
        plain: Router,
        refusing: Receiver<bool>,
        metrics: &Metrics,
    ) -> Routes {
        let methods = METHODS.iter().map(|row| {
            let many = row.asks() == RequestCount::Often;
            let is_stream = matches!(row.implementation, Implementation::Stream(_));
            let streams = (many, many || is_stream);
            let writes = WRITES.contains(&row.gateway);
            MethodInfo { path: row.path, streams, writes }
        });
        let stats = Arc::new(CallStats {
            host: services.calls.host().clone(),
            counted: metrics.calls(methods, config.extensive_metrics),
            slow_after: config.slow_after,
            slow_read_after: config.slow_apply_after,
            requests: metrics.requests(),
        });
        services.stats.get_or_init(|| Arc::clone(&stats));
        let gateway = Gateway::new(Arc::clone(&services), Arc::clone(&stats), config.grpc_receive_bytes_max());
        let serves_gateway = config.has_gateway;
        let (access, origins) = (config.access.clone(), Origins::new(config));
        Routes { services, gateway, serves_gateway, console: None, plain, access, origins, refusing, stats }
    }

    /// Adds the console, or without `--enable-console` only what `detcd top` calls. Returns the task that keeps the
    /// statistics.
    pub fn start_console(
        &mut self,
        config: &Config,
        dialer: Dialer,
        metrics: &Metrics,
        connections: Arc<OpenConnections>,
    ) -> Task {
        let services = Arc::clone(&self.services);
        let console = Arc::new(Console::new(config, services, Arc::clone(&self.gateway), connections, dialer));
        self.console = Some(Arc::clone(&console));
        let stats = Arc::clone(&self.stats);
        let fsyncs = metrics.disk.wal_fsync.clone();
        let histograms = move || {
            let writes = stats.requests.histograms(&["put", "txn", "delete_range", "lease_grant", "lease_revoke"]);
            [stats.requests.histograms(&["range", READ_ONLY_TXN]), writes, vec![fsyncs.clone()]]
        };
        let sources = Sources { histograms, data_dir: config.data_dir.clone() };
        self.stats.host.spawn(async move { console.load_once_wanted().await.collect(sources).await })
    }

    /// Returns the console, if it serves this path.
    fn console_of(&self, path: &str) -> Option<&Arc<Console>> {
        self.console.as_ref().filter(|console| console.serves(path))
    }

    /// Serves a gRPC call with `serve`, unless it comes from a page of another origin.
    fn call(&self, call: Call, serve: impl FnOnce(&Row, Arc<Services>, CallMetadata) -> CallResponse) -> CallResponse {
        if let Err(status) = self.origins.check_call(&call) {
            return CallResponse::refused(status);
        }
        if self.services.calls.awaits_auth() {
            return CallResponse::refused(to_grpc(api::Status::Stopped));
        }
        self.stats.count_client_version(&call);
        let trace = self.services.sample(|name| call.request.field(name));
        serve(&METHODS[call.method.number], Arc::clone(&self.services), CallMetadata { trace, ..call.into() })
    }

    /// Checks the origin and the host of a request that is not gRPC. Returns the origin that may read the response, or
    /// the refusal.
    fn admit(&self, request: &http::Request<Body>) -> Result<AllowedOrigin, Box<axum::response::Response>> {
        self.origins.check_request(request).map_err(|status| gateway::refused(&status))?;
        if self.console_of(request.uri().path()).is_some() && self.services.calls.awaits_auth() {
            return Err(gateway::refused(&to_grpc(api::Status::Stopped)).into());
        }
        self.access.admit(request).map_err(|refusal| {
            refusal.log(self.services.calls.host().now());
            Box::new(refusal.answer())
        })
    }

    /// Serves a request that is not gRPC: the console, the gateway, or a plain HTTP endpoint.
    fn answer(&self, request: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + use<> {
        let path = request.uri().path();
        let answer = if let Some(console) = self.console_of(path) {
            Either::Left(Box::pin(Arc::clone(console).answer(request)))
        } else if self.serves_gateway && gateway::call(path).is_some() {
            Either::Right(match is_serving(&self.services.calls) {
                false => Either::Left(Box::pin(self.answer_once_loaded(request))),
                true => Either::Right(Arc::clone(&self.gateway).answer(request)),
            })
        } else {
            return Either::Right(crate::net::http::plain(&self.plain, request));
        };
        Either::Left(answer.map(crate::net::http::boxed))
    }

    /// Serves a call of the gateway on a member that takes no calls now. As in etcd, the call waits for a member that
    /// is starting, because HTTP clients do not try another endpoint by themselves.
    fn answer_once_loaded(
        &self,
        request: http::Request<Body>,
    ) -> impl Future<Output = axum::response::Response> + Send + use<> {
        let calls = Arc::clone(&self.services.calls);
        let gateway = Arc::clone(&self.gateway);
        async move {
            let mut status = calls.published().status();
            let loaded = async { drop(status.wait_for(|it| !matches!(it.phase, Phase::Loading { .. })).await) };
            calls.host().within(LOADING_TIMEOUT, loaded).await;
            match is_serving(&calls) {
                true => gateway.answer(request).await,
                false => gateway::refused(&to_grpc(api::Status::Stopped)),
            }
        }
    }
}

/// How long a call of the gateway waits for a member that is loading its data.
const LOADING_TIMEOUT: Duration = Duration::from_secs(5);

fn is_serving(calls: &Calls) -> bool {
    calls.status().phase.takes_part() && !calls.awaits_auth()
}

impl Service for Routes {
    fn find(&self, path: &[u8]) -> Result<Method, Status> {
        let found = METHODS.iter().enumerate().find(|(_, row)| row.path.as_bytes() == path);
        let Some((number, row)) = found else {
            let service = path.iter().rposition(|byte| *byte == b'/').map_or(path, |end| &path[..=end]);
            let has_service = METHODS.iter().any(|row| row.path.as_bytes().starts_with(service));
            return Err(Status::unknown_method(path, has_service && service.len() > 1));
        };
        Ok(Method { number, asks: row.asks() })
    }

    fn one(&self, call: Call, message: Bytes) -> CallResponse {
        self.call(call, |row, services, metadata| row.one(services, metadata, message))
    }

    fn many(&self, call: Call, messages: Messages) -> CallResponse {
        self.call(call, |row, services, metadata| row.many(services, metadata, messages))
    }

    fn plain(&self, request: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static {
        let is_shared = self.console_of(request.uri().path()).is_none();
        let (answer, allowed) = match self.admit(&request) {
            Ok(allowed) => (Either::Left(self.answer(request)), is_shared.then_some(allowed)),
            Err(refusal) => (Either::Right(std::future::ready(crate::net::http::boxed(*refusal))), None),
        };
        async move {
            let mut answer = answer.await;
            if let Some(origin) = allowed {
                origin.allow(answer.headers_mut());
            }
            answer
        }
    }

    fn takes_calls(&self) -> bool {
        is_serving(&self.services.calls) && !self.services.calls.is_disconnecting()
    }

    async fn disconnects(&self) {
        // A connection that was accepted meanwhile is a probe's, and must get its response.
        self.services.calls.disconnecting_is(false).await;
        self.services.calls.disconnecting_is(true).await;
    }

    fn is_refusing(&self) -> bool {
        *self.refusing.borrow()
    }

    fn waits_for_slow_readers(&self) -> bool {
        self.gateway.has_spare_memory()
    }

    fn begun(&self, method: Method) {
        self.stats.begun(method.number);
    }

    fn ended(&self, report: Report) {
        self.stats.ended(report);
    }
}
