//! Drills in which a member loses its peers or is stopped.

// `encrypted_files` requires: 7 Encryption at rest
// `encrypted_files` forbids: 7 Encryption at rest
// `no_leader` requires: 1 Metadata; 3 /health; 3 /livez; 6 Watches
// `no_leader` forbids: 1 Metadata; 1 Compression and grpc-timeout; 3 /health
// `shutdown` requires: 4 Signals
// `shutdown` forbids: 1 End of a stream; 4 Signals

use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::prng::nth;

use super::messages::noise;
use super::streams::watch_keys;
use super::{Drill, DrillResult, skip_unless};
use crate::clients::raw::{AUTH_STATUS, Call, End, KEEP_ALIVE, PUT, Protocol, RANGE, Session, WATCH};
use crate::ending::voters;
use crate::host::process::{Death, Process};
use crate::host::world::{MS, SECOND, sleep, within};

const DEADLINE_MS: u64 = 300;

impl Drill {
    /// Opens a stream with a watcher on the drill's keys.
    async fn watch(&self, session: &Session<'_>) -> DrillResult<Call> {
        let mut call = session.open(WATCH).await?;
        call.send(&watch_keys(self, 1));
        let response: pb::WatchResponse = call.receive().await?;
        retry_unless!(!response.canceled, "a watcher is canceled: {}", response.cancel_reason);
        Ok(call)
    }

    /// Kills the drilled member, and waits until its next process has started.
    pub(super) async fn restart(&self, death: Death) -> DrillResult {
        Process::kill(&self.world, self.machine, death, "killed in a drill");
        self.wait(SECOND, "the member does not restart", || self.world.lock().machines[self.machine].process.is_some())
            .await
    }
}

/// A member without a leader fails the calls that require one and reports that it is not ready, but still enforces
/// deadlines and keeps other streams open. It recovers when it has a leader again.
pub(super) async fn no_leader(drill: &Drill) -> DrillResult {
    skip_unless(voters(&drill.world).len() > 1)?;
    let (plain, mut demanding) = (drill.session(0).await?, drill.session(1).await?);
    let name = if demanding.protocol.is_grpc() { "hasleader" } else { "grpc-metadata-hasleader" };
    demanding.fields.push((name, "true".into()));
    let (mut kept, cut_off) = (drill.watch(&plain).await?, drill.watch(&demanding).await?);
    let links: Vec<_> = drill.others().into_iter().flat_map(|it| [(it, drill.machine), (drill.machine, it)]).collect();
    links.iter().for_each(|(from, to)| drill.world.lock().tcp.network.cut(*from, *to));
    let alone = while_alone(drill, &demanding.with(demanding.fields.clone()), cut_off).await;
    links.iter().for_each(|(from, to)| drill.world.lock().tcp.network.mend(*from, *to));
    alone?;
    drill.wait_until_healthy().await?;
    // The member may hear of the leader before its own connection to the leader is back. It is stranded until then,
    // which ends the watch.
    if demanding.unary::<pb::RangeResponse>(RANGE, &drill.keys()).await.is_err_and(|end| end.is(Status::Stranded)) {
        drill.wait_until_healthy().await?;
    }
    let mut revision = drill.put(&demanding, drill.key(0), "").await?;
    let response: pb::WatchResponse = match kept.receive().await {
        Err(end) if end.is(Status::Stranded) => {
            let mut next = drill.watch(&plain).await?;
            revision = drill.put(&demanding, drill.key(0), "").await?;
            next.receive().await?
        }
        other => other?,
    };
    let has_event =
        response.events.first().and_then(|event| event.kv.as_ref()).is_some_and(|kv| kv.mod_revision == revision);
    skip_unless(response.compact_revision == 0 || !drill.world.compacts_itself())?;
    ensure!(has_event, "a watcher that outlasted the partition gets {response:?}");
    drill.check_health("with a leader", &[("/health", true), ("/readyz", true)]).await
}

async fn while_alone(drill: &Drill, demanding: &Session<'_>, mut watch: Call) -> DrillResult {
    // The member takes up to two election timeouts to drop its leader, and three more to end such streams.
    let (began, timeout) =
        (drill.world.now(), drill.true_time(drill.machine, drill.world.election_timeout(drill.machine)));
    let end = within(6 * timeout + SECOND, watch.finish()).await;
    let is_cut_off = matches!(&end, Some(Err(end)) if end.is(Status::NoLeader));
    retry_unless!(
        is_cut_off && drill.world.now() > began + 2 * timeout,
        "a watch that requires a leader ends with {end:?}"
    );
    let end = within(SECOND, demanding.unary::<pb::RangeResponse>(RANGE, &drill.keys())).await;
    retry_unless!(
        matches!(&end, Some(Err(end)) if end.is(Status::NoLeader)),
        "a call that requires a leader ends {end:?}"
    );
    let (hurried, began) = (demanding.with(vec![("grpc-timeout", format!("{DEADLINE_MS}m"))]), drill.world.now());
    let end = hurried.request(AUTH_STATUS, &pb::StatusRequest {}).await?.finish().await;
    let took_ms = (drill.world.now() - began) / MS;
    let is_late = matches!(end, Err(End::Failed(code, _)) if code == Code::DeadlineExceeded as i32);
    let is_on_time = (DEADLINE_MS * 9 / 10..DEADLINE_MS + 1_000).contains(&took_ms);
    retry_unless!(
        is_late && is_on_time,
        "a call with a deadline of {DEADLINE_MS} ms ends after {took_ms} ms with {end:?}"
    );
    let expected = [("/health", false), ("/health?serializable=true", true), ("/livez", true)];
    drill.check_health("without a leader", &expected).await
}

/// On SIGTERM, a member transfers its leadership, ends its streams with "server stopped", and finishes its open calls.
pub(super) async fn shutdown(drill: &Drill) -> DrillResult {
    let (world, voters) = (&drill.world, voters(&drill.world));
    let machine = world.leader().filter(|_| drill.flip(0)).unwrap_or(drill.machine);
    let session = async |n| drill.clients.session(machine, Protocol::draw(nth(drill.draw, n))).await;
    let mut streams = [drill.watch(&session(1).await?).await?, session(2).await?.open(KEEP_ALIVE).await?];
    let mut put = session(3).await?.open(PUT).await?;
    sleep(200 * MS).await;
    let boots = world.lock().machines[machine].boots;
    world.lock().machines[machine].terminate(world.now());
    let stopping = async {
        for stream in &mut streams {
            let end = stream.finish().await;
            ensure!(end.is_err(), "a stream ends with OK when its member stops");
            retry_unless!(
                end.as_ref().is_err_and(|end| end.is(Status::Stopped)),
                "a stream ends with {end:?} in a shutdown"
            );
        }
        let leader = world.leader();
        put.send(&pb::PutRequest { key: drill.key(0), ..Default::default() });
        put.close();
        put.receive::<pb::PutResponse>().await?;
        retry_unless!(
            voters.len() == 1 || leader.is_some_and(|it| it != machine),
            "{machine} stops without a successor"
        );
        Ok(())
    };
    let stopping = stopping.await;
    drill.wait(30 * SECOND, "the member does not restart", || world.lock().machines[machine].boots > boots).await?;
    stopping.and(drill.wait_until_healthy().await)
}

/// A value is in no file of a member that has a key, and survives a power loss there.
pub(super) async fn encrypted_files(drill: &Drill) -> DrillResult {
    skip_unless(drill.world.lock().machines[drill.machine].keys.as_ref().is_some_and(|keys| keys.active.is_some()))?;
    let value = noise(drill.draw, 16);
    drill.put(&drill.session(0).await?, drill.key(0), value.clone()).await?;
    let names = drill.world.lock().machines[drill.machine].volume.names();
    // The reserve is large, and has no contents.
    for name in names.iter().filter(|name| !name.contains("reserve")) {
        let contents = drill.world.lock().machines[drill.machine].volume.contents(name).unwrap_or_default();
        ensure!(!contents.windows(value.len()).any(|bytes| bytes == value), "{name} has a value in plaintext");
    }
    drill.restart(Death::PowerLoss).await?;
    drill.wait_until_healthy().await?;
    let range: pb::RangeResponse = drill.session(1).await?.unary(RANGE, &drill.keys()).await?;
    ensure!(range.kvs.first().is_some_and(|kv| kv.value == value), "an encrypted value is lost in a restart");
    Ok(())
}
