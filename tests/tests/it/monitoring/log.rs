//! Tests the log lines by which an operator tells what is wrong.

use detcd_tests::block_on;
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, ConnectOptions, GetOptions};

use super::*;

#[test]
fn a_start_names_the_version_the_data_directory_and_the_ids_and_an_election_its_winner() {
    let mut cluster = start(1, "");
    let line = logged(&cluster, 0, "starting an etcd server", "");
    assert_eq!(line["detcd-version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(line["data-dir"], cluster.members()[0].data_dir().to_str().expect("UTF-8"));
    let status = block_on(async { client(&cluster, 0).await.status().await.expect("a status") });
    let (id, cluster_id) = status.header().map(|header| (header.member_id(), header.cluster_id())).expect("a header");
    let line = logged(&cluster, 0, "starting local member", "");
    assert_eq!([&line["local-member-id"], &line["cluster-id"]], [&format!("{id:x}"), &format!("{cluster_id:x}")]);
    assert_eq!(line["msg"], "starting local member");
    let line = logged(&cluster, 0, &format!("raft.node: {id:x} elected leader {id:x} at term "), "");
    assert_eq!(line["leader-name"], cluster.members()[0].name());
    cluster.terminate(0).expect("it stops");
    assert_eq!(logged(&cluster, 0, "received signal; shutting down", "")["signal"], "terminated");
    cluster.restart(0).expect("it starts again");
    logged(&cluster, 0, "restarting local member", "");
}

#[test]
fn a_slow_request_is_logged_with_its_key_user_and_size_but_without_values_and_passwords() {
    let cluster = start(1, "--warning-unary-request-duration 1ns --warning-apply-duration 1ns --bcrypt-cost 4");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let root = runtime.block_on(async {
        let mut client = client(&cluster, 0).await;
        client.user_add("root", "secret password", None).await.expect("a user");
        client.user_grant_role("root", "root").await.expect("a role");
        client.auth_enable().await.expect("users");
        let options = ConnectOptions::new().with_user("root", "secret password");
        Client::connect(cluster.endpoints(), Some(options)).await.expect("a login")
    });
    let began = std::time::Instant::now();
    // The lines are rate limited, so the requests are repeated until they get one.
    wait_for("lines about the put and the get", || {
        let mut root = root.clone();
        runtime.block_on(root.put("/the/key", "secret value", None)).expect("a put");
        runtime.block_on(root.get("/the/key", None)).expect("a get");
        let log = cluster.members()[0].log();
        ["KV/Put", r#"put:<key:\"/the/key"#, "read-only range "].iter().all(|part| log.contains(part))
    });
    let line = logged(&cluster, 0, "request stats", "KV/Put");
    assert_eq!([&line["request content"], &line["user"]], [r#"key:"/the/key" value_size:12"#, "root"]);
    assert_eq!(line["request size"], 24);
    assert!(line["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")), "{line}");
    assert_eq!(logged(&cluster, 0, "apply request took too long", "put:<")["user"], "root");
    assert_eq!(logged(&cluster, 0, "apply request took too long", "read-only range ")["request"], r#"key:"/the/key""#);
    assert_eq!(logged(&cluster, 0, "added a user", "")["user-name"], "root");
    for _ in 0..100 {
        runtime.block_on(root.clone().get("/the/key", None)).expect("a get");
    }
    let log = cluster.members()[0].log();
    assert!(!log.contains("secret"), "{log}");
    let lines = log.lines().filter(|line| line.contains("KV/Range")).count() as u64;
    assert!(lines <= 5 * (began.elapsed().as_secs() + 2), "{lines} lines");
}

#[test]
fn a_client_that_lists_everything_and_a_full_quota_are_named() {
    let cluster = start(1, "--quota-backend-bytes 3000000 --warning-unary-request-duration 1h");
    let (value, alarms) = (vec![b'v'; 800_000], || metric(&cluster, 0, "etcd_debugging_server_alarms", &["NOSPACE"]));
    block_on(async {
        let mut client = client(&cluster, 0).await;
        for key in ["a", "b", "c"] {
            client.put(key, value.clone(), None).await.expect("a put");
        }
        client.get("", Some(GetOptions::new().with_all_keys())).await.expect("a get");
        let line = logged(&cluster, 0, "request stats", "large response");
        assert_eq!(line["request content"], r#"key:"\x00" range_end:"\x00""#);
        assert_eq!(line["response count"], 3);
        assert_eq!(metric(&cluster, 0, "detcd_server_large_requests_total", &[]), 1.0);

        client.put("d", value.clone(), None).await.expect_err("the quota is reached");
        assert_eq!(logged(&cluster, 0, "message exceeded backend quota", "")["quota-size-bytes"], 3_000_000);
        logged(&cluster, 0, "alarm raised", "etcdctl alarm disarm");
        logged(&cluster, 0, "failed to apply request", "database space exceeded");
        assert_eq!(alarms(), 1.0);
        let mut options = AlarmOptions::new();
        options.with_member(client.status().await.expect("a status").leader());
        client.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(options)).await.expect("disarmed");
        logged(&cluster, 0, "alarm disarmed", "NOSPACE");
        assert_eq!(alarms(), 0.0);
    });
}
