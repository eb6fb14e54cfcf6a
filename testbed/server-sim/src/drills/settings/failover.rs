//! Drills of a stranded member, with and without `--disconnect-when-stranded` (contract, section 1).

// `stranded_member` requires: 1 Stranded members
// `stranded_member` forbids: 1 Stranded members

use detcd_core::Role;
use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_core::proto::v3lockpb::{LockRequest, LockResponse};
use detcd_sim::machine::MachineId;
use futures_util::future::{join, join_all};

use super::cluster::{Members, call, check_equal, check_error, machines};
use crate::clients::raw::{End, PUT, Protocol, RANGE, RANGE_STREAM, Session, WATCH};
use crate::drills::{Drill, DrillResult};
use crate::host::world::{SECOND, sleep, within};

/// More than fit into most admission windows, so that some wait for their turn.
const EARLIER_PUTS: usize = 200;

const GO: &str = "grpc-go/1.80.0";

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// A follower that cannot reach its leader refuses what it would hold, and ends its watches, if their client repeats
/// them. With the flag it sends its gRPC clients away.
pub(super) async fn stranded_member(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let all @ [leader, follower, _] = machines();
    let listing = members.listing(&all);
    for machine in all {
        members.spawn(machine, &format!("{listing} --leader-priority=unknown=2,{leader}=1"));
    }
    members.wait("the member with the highest priority does not lead", || members.leads(leader)).await?;
    members.ready(follower).await?;
    refuses_requests(&members, leader, follower).await?;
    holds_requests(&members, leader, follower, Protocol::Grpc).await?;
    members.start(follower, &format!("{listing} --disconnect-when-stranded")).await?;
    holds_requests(&members, leader, follower, Protocol::JsonOverHttp1).await?;
    sends_clients_away(&members, leader, follower).await
}

fn create_watcher() -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Returns the status of gRPC's health service. Its response is encoded like a wrapped integer.
async fn health(session: &Session<'_>) -> Result<i32, End> {
    call(session, "grpc.health.v1.Health/Check", &()).await
}

/// A client that repeats nothing notices no more of a short stall than on etcd. A long one fails it at its timeout.
async fn holds_requests(members: &Members, leader: MachineId, follower: MachineId, protocol: Protocol) -> DrillResult {
    let session = members.clients.session(follower, protocol).await?;
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let mut watch = session.open(WATCH).await?;
    watch.send(&create_watcher());
    watch.receive::<pb::WatchResponse>().await?;
    members.cut(leader, follower);
    members.wait_until_stranded().await?;
    let mut held = session.request(PUT, &put).await?;
    let others = async {
        if protocol.is_grpc() {
            let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
            let lock = LockRequest { name: "short".into(), lease: 0 };
            let mut stream = session.request(RANGE_STREAM, &range).await?;
            call::<LockResponse>(&session, "v3lockpb.Lock/Lock", &lock).await?;
            stream.next().await?;
        }
        Ok::<(), End>(())
    };
    let recovery = async {
        sleep(SECOND).await;
        members.reconnect(leader, follower).await
    };
    let (others, recovery) = join(others, recovery).await;
    recovery?;
    others?;
    held.receive::<pb::PutResponse>().await?;
    watch.receive::<pb::WatchResponse>().await?;
    members.cut(leader, follower);
    members.wait_until_stranded().await?;
    let began = members.world.now();
    let refused = session.unary::<pb::PutResponse>(PUT, &put).await;
    check_error("a held put", refused, Status::NotForwarded.code(), Status::NotForwarded.message())?;
    ensure!(members.world.now() - began > 6 * SECOND, "a put is refused before its timeout");
    let end = within(SECOND, watch.rest()).await.map(|(_, end)| end);
    ensure!(end.as_ref().is_some_and(|end| end.is(Status::Stranded)), "a held watch ends with {end:?}");
    members.reconnect(leader, follower).await
}

async fn refuses_requests(members: &Members, leader: MachineId, follower: MachineId) -> DrillResult {
    let session = members.session(follower).await?.with(vec![("user-agent", GO.into())]);
    let mut watch = session.open(WATCH).await?;
    watch.send(&create_watcher());
    watch.receive::<pb::WatchResponse>().await?;
    check_equal("the health", health(&session).await?, SERVING)?;
    members.cut(leader, follower);
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let mut earlier = Vec::new();
    for _ in 0..EARLIER_PUTS {
        earlier.push(session.request(PUT, &put).await?);
    }
    members.wait_until_stranded().await?;
    // The puts that were forwarded may still take effect, and wait for their timeout. The queued ones are refused.
    let ends = join_all(earlier.iter_mut().map(|put| within(SECOND / 2, put.finish()))).await;
    let other = ends.iter().flatten().find(|end| !matches!(end, Err(end) if end.is(Status::NotForwarded)));
    ensure!(other.is_none(), "an earlier put ends with {other:?}");
    let refused = ends.iter().flatten().count();
    let fewest = usize::from(members.world.settings.admission_window < EARLIER_PUTS as u64);
    ensure!((fewest..EARLIER_PUTS).contains(&refused), "{refused} of {EARLIER_PUTS} earlier puts are refused");
    let refused = within(SECOND, session.unary::<pb::PutResponse>(PUT, &put)).await;
    let refused = refused.ok_or_else(|| End::Malformed("a stranded member holds a put".into()))?;
    check_error("a put", refused, Status::NotForwarded.code(), Status::NotForwarded.message())?;
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let hurried = session.with(vec![("user-agent", GO.into()), ("grpc-timeout", "8S".into())]);
    let refused = hurried.unary::<pb::RangeResponse>(RANGE, &range).await;
    check_error("a linearizable range", refused, Status::Stranded.code(), Status::Stranded.message())?;
    session.unary::<pb::RangeResponse>(RANGE, &pb::RangeRequest { serializable: true, ..range }).await?;
    let errors = members.status(follower).await?.errors;
    ensure!(errors.iter().any(|error| error == Status::Stranded.message()), "Status has the errors {errors:?}");
    let end = within(SECOND, watch.finish()).await;
    ensure!(matches!(&end, Some(Err(end)) if end.is(Status::Stranded)), "a watch ends with {end:?}");
    check_equal("the health of a stranded member", health(&session).await?, NOT_SERVING)?;
    members.reconnect(leader, follower).await?;
    check_equal("the health afterwards", health(&session).await?, SERVING)?;
    Ok(session.unary::<pb::PutResponse>(PUT, &put).await.map(drop)?)
}

async fn sends_clients_away(members: &Members, leader: MachineId, follower: MachineId) -> DrillResult {
    let session = members.session(follower).await?;
    let mut watch = session.open(WATCH).await?;
    watch.send(&create_watcher());
    watch.receive::<pb::WatchResponse>().await?;
    let lock = |name: &'static str| {
        let request = LockRequest { name: name.into(), lease: 0 };
        let session = &session;
        async move { call::<LockResponse>(session, "v3lockpb.Lock/Lock", &request).await }
    };
    lock("held").await?;
    let forwarded = async {
        sleep(SECOND / 2).await;
        members.cut(leader, follower);
        lock("free").await
    };
    let (waiting, forwarded) = join(lock("held"), forwarded).await;
    check_error("a waiting lock", waiting, Code::Unavailable, Status::Stranded.message())?;
    let has_timed_out = matches!(&forwarded, Err(End::Failed(_, message)) if message.contains("timed out"));
    ensure!(has_timed_out, "a lock whose write was forwarded ends with {forwarded:?}");
    let end = within(SECOND, watch.finish()).await;
    ensure!(matches!(&end, Some(Err(end)) if end.is(Status::Stranded)), "a watch ends with {end:?}");
    members.wait("a stranded member keeps a connection open", || session.is_closed()).await?;
    ensure!(members.status(follower).await.is_err(), "a stranded member takes a new gRPC connection");
    // Without a quorum there is no better member, so this one serves what it can.
    members.probes().log.clear();
    members.kill(leader);
    members.kill(MachineId::at(2));
    members.wait("a survivor stays stranded", || !members.logged("no longer stranded").is_empty()).await?;
    members.status(follower).await.map(drop)
}

impl Members {
    pub(super) fn leads(&self, machine: MachineId) -> bool {
        self.world.lock().machines[machine].status.is_some_and(|status| status.role == Role::Leader)
    }

    fn cut(&self, leader: MachineId, follower: MachineId) {
        self.probes().log.clear();
        self.world.lock().tcp.network.set_cut(&[(leader, follower), (follower, leader)], true);
    }

    async fn wait_until_stranded(&self) -> DrillResult {
        let is_stranded = || !self.logged("member is stranded").is_empty();
        self.wait("a follower that is cut from its leader is not stranded", is_stranded).await
    }

    async fn reconnect(&self, leader: MachineId, follower: MachineId) -> DrillResult {
        self.world.lock().tcp.network.set_cut(&[(leader, follower), (follower, leader)], false);
        self.wait("a follower stays stranded", || !self.logged("no longer stranded").is_empty()).await
    }
}
