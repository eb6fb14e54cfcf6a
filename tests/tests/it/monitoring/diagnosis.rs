//! Tests the answers to "why is it slow?" on real members (`docs/server/monitoring.md`).

use std::io::Read as _;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc;

use etcd_client::{DeleteOptions, GetOptions, SortOrder, SortTarget, Txn, TxnOp};

use super::*;

/// Returns the name of the longest stage in a line.
fn longest_stage(line: &Value) -> String {
    let stages = line["stages"].as_str().expect("the stages").split(' ').flat_map(|stage| stage.split_once(':'));
    let ms = |(_, time): &(&str, &str)| time.trim_end_matches("ms").parse::<f64>().expect("a number");
    stages.max_by(|one, other| ms(one).total_cmp(&ms(other))).expect("a stage").0.into()
}

/// Waits until a line about a request for `key` names `stage` as the longest.
fn wait_for_stage(cluster: &Cluster, member: usize, key: &str, stage: &str, request: impl Fn()) {
    wait_for(&format!("a line about `{key}` that blames `{stage}`"), || {
        request();
        let log = cluster.members()[member].log();
        let lines = log.lines().filter(|line| line.contains("request stats") && line.contains(key));
        lines.flat_map(serde_json::from_str::<Value>).any(|line| longest_stage(&line) == stage)
    });
}

/// Makes a request through the gateway, which gives up after half a second.
fn impatiently(cluster: &Cluster, member: usize, call: &str, body: &str) {
    let request = Request::http10(&format!("POST /v3/kv/{call}")).field("grpc-timeout", "500m");
    request.body(body).send(cluster.members()[member].client_port());
}

/// Writes the keys `k0/0` to `k19/999`. The member needs `--max-txn-ops 1000`.
fn write_20_000_keys(runtime: &tokio::runtime::Runtime, client: &etcd_client::Client) {
    for batch in 0..20 {
        let puts = Vec::from_iter((0..1_000).map(|number| TxnOp::put(format!("k{batch}/{number}"), "", None)));
        runtime.block_on(client.kv_client().txn(Txn::new().and_then(puts))).expect("a transaction");
    }
}

#[test]
fn an_abandoned_request_names_what_it_waited_for_and_the_leader_its_slow_followers() {
    let cluster = start(3, "--election-timeout 3000");
    wait_for("the members to meet", || cluster.has_met());
    let is_leader = |member: &usize| metric(&cluster, *member, "etcd_server_is_leader", &[]) == 1.0;
    let leader = (0..3).find(is_leader).expect("a leader");
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let briefly_paused = |call: &str, body: &str| {
        followers.iter().for_each(|follower| cluster.pause(*follower));
        impatiently(&cluster, leader, call, body);
        followers.iter().for_each(|follower| cluster.resume(*follower));
    };
    wait_for_stage(&cluster, leader, "write", "replication", || briefly_paused("put", r#"{"key":"d3JpdGU="}"#));
    let line = logged(&cluster, leader, "slow acknowledgement from a follower", "");
    assert!(followers.iter().any(|follower| line["remote-peer-name"] == cluster.members()[*follower].name()));
    assert!(metric(&cluster, leader, "detcd_server_follower_ack_duration_seconds_sum", &[]) >= 0.3);
    wait_for_stage(&cluster, leader, "query", "read-index", || briefly_paused("range", r#"{"key":"cXVlcnk="}"#));

    followers.iter().for_each(|follower| cluster.pause(*follower));
    impatiently(&cluster, leader, "put", r#"{"key":"YQ=="}"#);
    wait_for("the lag", || metric(&cluster, leader, "detcd_server_follower_lag_entries", &[]) >= 2.0);
    wait_for_stage(&cluster, leader, "alone", "leader", || {
        impatiently(&cluster, leader, "put", r#"{"key":"YWxvbmU="}"#)
    });
    assert!(!get(&cluster, leader, "/metrics").contains("detcd_server_follower_lag_entries{"));
}

#[test]
fn a_stalled_leader_does_not_blame_its_followers() {
    let cluster = start(3, "--election-timeout 5000");
    wait_for("the members to meet", || cluster.has_met());
    let is_leader = |member: &usize| metric(&cluster, *member, "etcd_server_is_leader", &[]) == 1.0;
    wait_for("a stall that counts for no follower", || {
        let Some(leader) = (0..3).find(is_leader) else { return false };
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let waited_s = || metric(&cluster, leader, "detcd_server_follower_ack_duration_seconds_sum", &[]);
        let before_s = waited_s();
        followers.iter().for_each(|follower| cluster.pause(*follower));
        impatiently(&cluster, leader, "put", r#"{"key":"YQ=="}"#);
        cluster.pause(leader);
        followers.iter().for_each(|follower| cluster.resume(*follower));
        // It lasts for its timeout, because the followers still wait for their leader.
        impatiently(&cluster, followers[0], "range", r#"{"key":"YQ=="}"#);
        cluster.resume(leader);
        let put = Request::http10("POST /v3/kv/put").body(r#"{"key":"Yg=="}"#);
        put.send(cluster.members()[leader].client_port()).status == 200 && waited_s() - before_s < 0.5
    });
}

#[test]
fn a_new_leader_counts_the_lag_of_a_silent_follower_from_its_election() {
    let mut cluster = start(3, "");
    let leader_among = |cluster: &Cluster, members: &[usize]| {
        members.iter().copied().find(|member| metric(cluster, *member, "etcd_server_is_leader", &[]) == 1.0)
    };
    for _ in 0..100 {
        let put = || Request::http10("POST /v3/kv/put").body(r#"{"key":"YQ=="}"#);
        wait_for("a put", || put().send(cluster.members()[0].client_port()).status == 200);
    }
    let killed = leader_among(&cluster, &[0, 1, 2]).unwrap_or(0);
    cluster.kill(killed);
    let mut lag = 0.0;
    wait_for("the lag behind a new leader", || {
        let Some(leader) = leader_among(&cluster, &[(killed + 1) % 3, (killed + 2) % 3]) else { return false };
        lag = metric(&cluster, leader, "detcd_server_follower_lag_entries", &[]);
        lag > 0.0
    });
    assert!(lag < 100.0, "{lag}");
}

#[test]
fn the_keys_of_an_abandoned_scan_are_counted() {
    let cluster = start(1, "--max-txn-ops 1000");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    write_20_000_keys(&runtime, &runtime.block_on(client(&cluster, 0)));
    let scanned = || metric(&cluster, 0, "detcd_server_scanned_keys_total", &[]);
    let newest = r#"{"key":"aw==","range_end":"bA==","limit":1,"sort_target":"MOD","sort_order":"DESCEND"}"#;
    let mut timeouts_ms = (1..20).cycle();
    wait_for("a read that times out during its scan", || {
        let before = scanned();
        let timeout = format!("{}m", timeouts_ms.next().expect("a cycle"));
        let request = Request::http10("POST /v3/kv/range").field("grpc-timeout", &timeout);
        request.body(newest).send(cluster.members()[0].client_port()).status != 200 && scanned() - before == 20_000.0
    });
}

#[test]
fn an_entry_that_is_applied_in_slices_is_timed_as_a_whole() {
    let cluster = start(1, "--max-txn-ops 1000");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(client(&cluster, 0));
    let applied_s = || metric(&cluster, 0, "etcd_server_apply_duration_seconds_sum", &["DeleteRange"]);
    wait_for("a deletion whose apply accounts for most of its latency", || {
        write_20_000_keys(&runtime, &client);
        let mut client = client.kv_client();
        let before_s = applied_s();
        let began = std::time::Instant::now();
        runtime.block_on(client.delete("k", Some(DeleteOptions::new().with_prefix()))).expect("a deletion");
        let took_s = began.elapsed().as_secs_f64();
        runtime.block_on(client.put("after", "", None)).expect("a put");
        applied_s() - before_s > took_s / 2.0
    });
}

#[test]
fn top_names_scans_and_holders_on_a_member_without_the_console() {
    let cluster = start(1, "--warning-apply-duration 1ns");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut client = runtime.block_on(client(&cluster, 0));
    let _watches = runtime.block_on(async {
        for number in 0..300 {
            client.put(format!("k{number}"), "", None).await.expect("a put");
        }
        for id in 1..=3 {
            client.lease_grant(600, Some(etcd_client::LeaseGrantOptions::new().with_id(id))).await.expect("a lease");
        }
        client.lease_revoke(2).await.expect("revoked");
        let mut watches = Vec::new();
        for _ in 0..5 {
            let mut watch = client.watch("watched", None).await.expect("a watch");
            watch.message().await.expect("it is created");
            watches.push(watch);
        }
        watches
    });
    let top = || {
        let mut top = Command::new(launch::detcd());
        let output = top.args(["top", "-w", "json", "--endpoints", &cluster.endpoints()[0]]).output().expect("it runs");
        serde_json::from_slice::<Value>(&output.stdout).expect("JSON")[0].take()
    };
    let report = top();
    assert_eq!([&report["watcher_holders"][0]["count"], &report["lease_holders"][0]["count"]], [5, 2]);
    assert_eq!(report["watcher_holders"][0]["example"], r#"key:"watched""#);
    assert_eq!(report["connections"][0]["name"], "127.0.0.1");
    assert_eq!(metric(&cluster, 0, "detcd_server_leases", &[]), 2.0);
    wait_for("the connections", || metric(&cluster, 0, "detcd_server_client_connections", &[]) >= 1.0);

    let newest = GetOptions::new().with_prefix().with_limit(1).with_sort(SortTarget::Mod, SortOrder::Descend);
    wait_for("a line about the read", || {
        runtime.block_on(client.clone().get("k", Some(newest.clone()))).expect("a get");
        cluster.members()[0].log().contains("sort_target:MOD")
    });
    assert_eq!(logged(&cluster, 0, "apply request took too long", "sort_target:MOD")["keys scanned"], 300);
    let report = top();
    let expected = r#"range key:"k" range_end:"l" limit:1 sort_order:DESCEND sort_target:MOD"#;
    assert_eq!(report["scans"][0]["request"], expected);
    assert_eq!(report["reads"], serde_json::json!([]));
}

/// Starts a member that traces every request.
fn start_tracing(collector: SocketAddr) -> Cluster {
    let rate = "--distributed-tracing-sampling-rate 1000000";
    start(1, &format!("--enable-distributed-tracing --distributed-tracing-address {collector} {rate}"))
}

#[test]
fn a_huge_response_of_a_collector_is_not_buffered() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
    let address = listener.local_addr().expect("an address");
    // The first megabyte of a gRPC message of 4 GiB.
    let collector = axum::Router::new().fallback(async || [vec![0u8], vec![0xff; 1 << 20]].concat());
    runtime.spawn(axum::serve(listener, collector).into_future());
    let cluster = start_tracing(address);
    runtime.block_on(async { client(&cluster, 0).await.get("k", None).await }).expect("a get");
    logged(&cluster, 0, "failed to export spans", "the response has more than 65536 bytes");
}

/// Starts a collector that answers with `codes` in turn, and then with OK. Returns it with the requests that it gets.
fn start_collector(runtime: &tokio::runtime::Runtime, codes: &[&'static str]) -> (SocketAddr, mpsc::Receiver<Vec<u8>>) {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
    let address = listener.local_addr().expect("an address");
    let codes = std::sync::Arc::new(std::sync::Mutex::new(Vec::from(codes).into_iter()));
    let (sender, requests) = mpsc::channel();
    let export = async move |request: bytes::Bytes| {
        drop(sender.send(request.to_vec()));
        let code = codes.lock().expect("no panic").next().unwrap_or("0");
        ([("grpc-status", code)], vec![0_u8; if code == "0" { 5 } else { 0 }])
    };
    runtime.spawn(axum::serve(listener, axum::Router::new().fallback(export)).into_future());
    (address, requests)
}

fn contains(request: &[u8], part: &[u8]) -> bool {
    request.windows(part.len()).any(|window| window == part)
}

/// OTLP's specification, "Failures".
#[test]
fn a_batch_is_sent_again_after_unavailable_and_dropped_after_invalid_argument() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (address, requests) = start_collector(&runtime, &["14", "3"]);
    let cluster = start_tracing(address);
    let mut client = runtime.block_on(client(&cluster, 0));
    runtime.block_on(client.put("first", "", None)).expect("a put");
    let next = || requests.recv_timeout(std::time::Duration::from_secs(60)).expect("an export");
    let refused = next();
    assert_eq!(next(), refused);
    runtime.block_on(client.put("second", "", None)).expect("a put");
    assert_ne!(next(), refused);
    assert!(metric(&cluster, 0, "detcd_tracing_spans_dropped_total", &[]) > 0.0);
    logged(&cluster, 0, "failed to export spans; not retrying", "InvalidArgument");
}

#[test]
fn a_stopping_member_sends_its_last_spans_and_a_grant_has_the_id_that_it_chose() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (address, requests) = start_collector(&runtime, &[]);
    let mut cluster = start_tracing(address);
    let lease = runtime.block_on(async { client(&cluster, 0).await.lease_grant(60, None).await }).expect("a lease");
    cluster.terminate(0).expect("it stops");
    // The `int_value` of an attribute.
    let mut id = Vec::new();
    prost::encoding::int64::encode(3, &lease.id(), &mut id);
    assert!(requests.try_iter().any(|request| contains(&request, &id)));
}

#[test]
fn requests_for_a_second_profile_start_no_thread() {
    if detcd_tests::etcd::lacks_linux("the threads of a member") {
        return;
    }
    let cluster = start(1, "--enable-pprof");
    let port = cluster.members()[0].client_port();
    let request = || Request::http10("GET /debug/pprof/profile?seconds=600").send_head(port);
    let mut first = request();
    first.read_exact(&mut [0; 12]).expect("a status");
    let others = Vec::from_iter((0..200).map(|_| request()));
    let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pids()[0])).expect("its threads").flatten();
    let names = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")));
    assert_eq!(names.filter(|name| name == "profiler\n").count(), 1);
    for mut other in others {
        let mut response = String::new();
        other.read_to_string(&mut response).expect("a response");
        assert!(response.contains("cpu profiling already in use"), "{response}");
    }
}

#[test]
fn a_collector_that_never_answers_costs_no_request() {
    let collector = TcpListener::bind("127.0.0.1:0").expect("a port");
    let cluster = start_tracing(collector.local_addr().expect("an address"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(client(&cluster, 0));
    wait_for("dropped spans", || {
        let mut reads = tokio::task::JoinSet::new();
        for mut client in vec![client.kv_client(); 200] {
            reads.spawn_on(async move { client.get("k", None).await.expect("a get") }, runtime.handle());
        }
        runtime.block_on(reads.join_all());
        metric(&cluster, 0, "detcd_tracing_spans_dropped_total", &[]) > 0.0
    });
    assert_eq!(metric(&cluster, 0, "detcd_tracing_spans_exported_total", &[]), 0.0);
}

#[test]
fn profiles_are_served_only_with_the_flag_and_not_on_metrics_ports() {
    let metrics_port = detcd_tests::cluster::free_port();
    let cluster = start(1, &format!("--enable-pprof --listen-metrics-urls http://127.0.0.1:{metrics_port}"));
    let port = cluster.members()[0].client_port();
    for path in ["heap", "profile?seconds=1"] {
        let mut response = Vec::new();
        Request::http10(&format!("GET /debug/pprof/{path}")).send_head(port).read_to_end(&mut response).expect("read");
        let is_gzip = response.windows(6).any(|bytes| bytes == b"\r\n\r\n\x1f\x8b");
        assert!(is_gzip, "{}", response.escape_ascii());
    }
    let profile = |seconds| {
        let mut status = [0; 12];
        let path = format!("GET /debug/pprof/profile?seconds={seconds}");
        Request::http10(&path).send_head(port).read_exact(&mut status).expect("a status");
        status.ends_with(b"200")
    };
    wait_for("a long profile", || profile(600));
    wait_for("the end of the abandoned profile", || profile(1));
    let response = Request::http10("GET /debug/pprof/goroutine").send(port);
    assert!(response.status == 404 && response.body.contains("/debug/pprof/profile"), "{}", response.body);
    assert_eq!(Request::http10("GET /debug/pprof/heap").send(metrics_port).status, 404);
    assert_eq!(get(&start(1, ""), 0, "/debug/pprof/"), "404 page not found\n");
    if !detcd_tests::etcd::lacks_linux("the CPU time, and the memory limit") {
        wait_for("a fraction", || metric(&cluster, 0, "process_cpu_seconds_total", &[]).fract() > 0.0);
        let small = start(1, "--enable-pprof --memory-limit-bytes 150000000");
        wait_for("the limit", || metric(&small, 0, "detcd_memory_limit_bytes", &[]) > 0.0);
        assert!(get(&small, 0, "/debug/pprof/profile?seconds=1").contains("NOMEMORY"));
    }
}

#[test]
fn the_trace_of_a_lock_names_its_key() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (address, requests) = start_collector(&runtime, &[]);
    let cluster = start_tracing(address);
    runtime.block_on(async { client(&cluster, 0).await.lock("the-lock", None).await }).expect("a lock");
    while !contains(&requests.recv_timeout(std::time::Duration::from_secs(60)).expect("an export"), b"the-lock/") {}
}

#[test]
fn profiles_leave_no_temporary_file() {
    if detcd_tests::etcd::lacks_linux("the open files of a process") {
        return;
    }
    let cluster = start(1, "--enable-pprof");
    for _ in 0..2 {
        let mut response = Vec::new();
        let mut stream =
            Request::http10("GET /debug/pprof/profile?seconds=1").send_head(cluster.members()[0].client_port());
        stream.read_to_end(&mut response).expect("a response");
        assert!(contains(&response, b"\r\n\r\n\x1f\x8b"), "{}", response.escape_ascii());
        let open = std::fs::read_dir(format!("/proc/{}/fd", cluster.pids()[0])).expect("it runs");
        let mut files = open.flat_map(|fd| fd?.path().read_link()).filter(|file| file.exists());
        assert_eq!(files.find(|it| it.to_string_lossy().contains("/.tmp") && !it.starts_with(cluster.folder())), None);
    }
}
