//! Tests the listeners for clients and for monitoring.

use tokio::net::UnixStream;

use super::*;

/// The metrics that etcd's dashboard and alert rules read, except those that Prometheus generates.
const WATCHED: [&str; 20] = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_received_failures_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handling_seconds_bucket",
    "process_resident_memory_bytes",
];

/// The sum of all numbers of a metric.
fn sum(page: &str, name: &str) -> f64 {
    let lines = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let numbers = lines.map(|line| line.rsplit(' ').next().expect("a number").parse::<f64>().expect("a number"));
    numbers.reduce(|sum, number| sum + number).unwrap_or_else(|| panic!("{name} is not there"))
}

#[tokio::test(flavor = "multi_thread")]
async fn etcds_dashboard_finds_what_it_reads_and_it_moves() {
    let plan = Plan { more: "--metrics extensive".into(), ..Plan::new(2) };
    let members = [plan.start(0).await, plan.start(1).await];
    for member in &members {
        ready(member).await;
    }
    let page = async || http(plan.client_ports[0], "GET", "/metrics").await.1;
    let before = page().await;
    for name in WATCHED {
        if name.starts_with("process_") && detcd_tests::etcd::lacks_linux(name) {
            continue;
        }
        sum(&before, name);
    }
    let mut kv = KvClient::new(plan.channel(0).await);
    for _ in 0..10 {
        kv.put(put("k", "v".repeat(1_000))).await.expect("a put");
    }
    let round_trips = "etcd_network_peer_round_trip_time_seconds_count";
    let begun = std::time::Instant::now();
    let after = loop {
        let after = page().await;
        if sum(&after, round_trips) > 0.0 {
            break after;
        }
        assert!(begun.elapsed() < TIMEOUT, "nobody asks the other member");
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let moved = |name: &str| sum(&after, name) - sum(&before, name);
    assert!(moved("etcd_network_peer_sent_bytes_total") > 0.0 && moved("etcd_network_peer_received_bytes_total") > 0.0);
    assert!(moved("etcd_server_proposals_committed_total") >= 10.0);
    assert!(moved("etcd_disk_wal_fsync_duration_seconds_count") > 0.0);
    assert!(moved("etcd_mvcc_db_total_size_in_bytes") >= 10_000.0);
    assert!(moved("grpc_server_handling_seconds_count") >= 10.0);
    for member in members {
        stop(member).await;
    }
}

async fn health(stream: impl AsyncRead + AsyncWrite + Unpin) -> u16 {
    exchange(stream, http1::Request::http10("GET /health")).await.expect("a response").status
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_come_by_either_family_and_by_a_socket() {
    let mut plan = Plan::new(1);
    let path = plan.cluster.folder().join("clients.sock");
    let port = plan.client_ports[0];
    plan.more = format!(
        "--listen-client-urls http://0.0.0.0:{port},unix://{0} --advertise-client-urls unix://{0}",
        path.display()
    );
    for _ in 0..2 {
        let member = plan.start(0).await;
        ready(&member).await;
        let (code, _) = http(port, "GET", "/health").await;
        assert_eq!(code, 200, "by IPv4");
        // Not every machine has IPv6.
        if let Ok(stream) = TcpStream::connect(("::1", port)).await {
            assert_eq!(health(stream).await, 200);
        }
        assert_eq!(health(UnixStream::connect(&path).await.expect("it listens there")).await, 200);
        stop(member).await;
        // The next start must replace the stale socket file.
    }
}
