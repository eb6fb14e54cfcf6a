//! Drills of the plain HTTP paths that depend on a member's place in its cluster (contract, section 3).

// `full_disk` requires: 3 /health; 3 /readyz
// `full_disk` forbids: 3 /health; 3 /readyz
// `identity_paths` requires: 3 /version; 3 /detcd/history
// `isolated_health` requires: 3 /readyz
// `isolated_health` forbids: 3 /health
// `learner_readiness` forbids: 3 /readyz

use serde_json::Value;
use tokio::io::AsyncReadExt as _;

use super::gateway::Http1;
use crate::clients::probes;
use crate::drills::connections::DELAY_MAX;
use crate::drills::messages::noise;
use crate::drills::{Drill, DrillError, DrillResult, or_retry, skip_unless};
use crate::ending::voters;
use crate::falsify::observed;
use crate::host::tcp::{CLIENT_PORT, METRICS_PORT};
use crate::host::world::within;

/// Makes a request to a port of the drilled member, and returns the status and the body of its response.
async fn fetch(drill: &Drill, port: u16, line: &str) -> DrillResult<(String, String)> {
    let mut socket = Http1::request(drill, port, line, &[("connection", "close")]).await?;
    let mut body = String::new();
    or_retry(within(DELAY_MAX, socket.transport.read_to_string(&mut body)).await.and_then(Result::ok), line)?;
    Ok((socket.head.split(' ').nth(1).unwrap_or_default().into(), observed(line, body)))
}

/// The peer port serves `/version` and `/members`. The other ports name the cluster's history.
pub(super) async fn identity_paths(drill: &Drill) -> DrillResult {
    let (view, peer_port) = (drill.view(), drill.world.lock().machines[drill.machine].peer_port);
    let history = format!("{:016x}-{:016x}\n", view.cluster_id().0, view.founding());
    let version = r#"{"etcdserver":"3.7.4","etcdcluster":"3.7.0","storage":"3.7.0"}"#;
    for (port, path, expected) in [
        (peer_port, "/version", version),
        (CLIENT_PORT, "/detcd/history", &history),
        (METRICS_PORT, "/detcd/history", &history),
    ] {
        let (status, body) = fetch(drill, port, &format!("GET {path}")).await?;
        ensure!(status == "200" && body == expected, "{path} answers {status} with {body} on port {port}");
        let (status, _) = fetch(drill, port, &format!("POST {path}")).await?;
        ensure!(status == "405", "a POST to {path} gets the status {status} on port {port}");
    }
    for other in drill.others() {
        let (_, body) = or_retry(probes::get(&drill.clients, other, "/detcd/history").await, "/detcd/history")?;
        ensure!(body == history, "{other} names the history {body} instead of {history}");
    }
    let (_, body) = fetch(drill, peer_port, "GET /members").await?;
    let listed: Vec<Value> = serde_json::from_str(&body).unwrap_or_default();
    let ids = listed.iter().map(|member| member["id"].as_u64());
    ensure!(ids.eq(view.members().map(|member| Some(member.id))), "/members answers {body}");
    Ok(())
}

/// A member that has lost its peers first reports that its read has failed, and then that it has no leader.
pub(super) async fn isolated_health(drill: &Drill) -> DrillResult {
    drill.skip_on_slow_links()?;
    let reasons = async {
        drill.check_reason("RANGE ERROR:").await?;
        drill.check_reason("RAFT NO LEADER").await?;
        drill
            .check_health("without a leader", &[("/readyz/serializable_read", true), ("/readyz/non_learner", true)])
            .await
    };
    drill.isolated(reasons).await
}

/// A member whose disk is full is neither healthy nor ready while the others have space. It stays live.
pub(super) async fn full_disk(drill: &Drill) -> DrillResult {
    const VALUE_BYTES: usize = 8 << 10;
    // The member notices only when it needs another segment.
    let segment_bytes = drill.world.plan.nodes[drill.machine].wal_segment_bytes;
    skip_unless(voters(&drill.world).len() >= 3 && segment_bytes <= 64 << 10)?;
    drill.skip_on_slow_links()?;
    let is_full = || drill.world.lock().machines[drill.machine].status.is_some_and(|status| status.is_disk_full);
    let session = drill.grpc().await?;
    drill.world.lock().machines[drill.machine].volume.drive.no_space += 1;
    drill.world.lock().machines[drill.machine].volume.drive.disk.fill(false);
    let probes = async {
        for n in (0..64).take_while(|_| !is_full()) {
            // The last write may fail.
            drop(within(DELAY_MAX, drill.put(&session, drill.key(0), noise(n, VALUE_BYTES))).await);
        }
        drill.wait(DELAY_MAX, "the member does not notice that its disk is full", is_full).await?;
        drill.check_reason("DISK FULL").await?;
        let expected =
            [("/readyz/quorum_member", false), ("/health?exclude=NOSPACE&serializable=true", true), ("/livez", true)];
        drill.check_health("with a full disk", &expected).await
    };
    let result = probes.await;
    drill.world.lock().machines[drill.machine].volume.drive.no_space -= 1;
    drill.wait(10 * DELAY_MAX, "the member does not notice that its disk has space", || !is_full()).await?;
    result.and(drill.wait_until_healthy().await)?;
    drill.clean_up().await?;
    drill.check_health("with space", &[("/readyz/quorum_member", true), ("/health", true)]).await
}

/// A learner is live, but not ready.
pub(super) async fn learner_readiness(drill: &Drill) -> DrillResult {
    let is_learner = |machine: &_| !voters(&drill.world).contains(machine);
    let learner = drill.others().into_iter().find(is_learner).ok_or(DrillError::Skipped)?;
    for (path, status, text) in [
        ("/readyz/non_learner", 503, "[-]non_learner failed"),
        ("/readyz", 503, "[-]non_learner failed"),
        ("/readyz/linearizable_read", 200, "ok"),
        ("/livez", 200, "ok"),
    ] {
        let found = or_retry(probes::get(&drill.clients, learner, path).await, path)?;
        let is_expected = found.0 == status && found.1.contains(text);
        retry_unless!(is_expected || !is_learner(&learner), "the learner {learner} answers {path} with {found:?}");
    }
    Ok(())
}
