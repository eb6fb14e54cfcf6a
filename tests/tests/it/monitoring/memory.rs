//! Tests a real member that is low on memory (`docs/server/operating.md`, Memory).

use detcd_tests::block_on;

use super::*;

#[test]
fn a_member_that_is_low_on_memory_says_so_and_rejects_puts_until_it_has_more() {
    if detcd_tests::etcd::lacks_linux("the memory alarm") {
        return;
    }
    let mut cluster = start(1, "--memory-limit-bytes=100000");
    logged(&cluster, 0, "memory is running low", "store-bytes");
    logged(&cluster, 0, "alarm raised", "NOMEMORY");
    assert!(metric(&cluster, 0, "detcd_memory_used_bytes", &[]) > metric(&cluster, 0, "detcd_memory_limit_bytes", &[]));
    wait_for("the alarm", || get(&cluster, 0, "/health").contains("ALARM NOMEMORY"));
    assert!(get(&cluster, 0, "/health?exclude=NOSPACE").contains("true"));
    block_on(async {
        let mut client = client(&cluster, 0).await;
        assert!(client.put("k", "v", None).await.expect_err("the alarm").to_string().contains("low on memory"));
        client.delete("k", None).await.expect("deletions work");
    });
    set_limit(&mut cluster, 0, -1);
    cluster.terminate(0).expect("it stops");
    cluster.restart(0).expect("it has its data");
    wait_for("a put", || block_on(async { client(&cluster, 0).await.put("k", "v", None).await.is_ok() }));
}

/// Changes `--memory-limit-bytes` for the member's next start.
fn set_limit(cluster: &mut Cluster, member: usize, bytes: i64) {
    let others = cluster.members()[member].arguments().iter().filter(|it| !it.starts_with("--memory-limit-bytes"));
    let arguments = others.cloned().chain([format!("--memory-limit-bytes={bytes}")]).collect();
    cluster.set_arguments(member, arguments);
}

/// Puts a megabyte into each of the keys `k0` and following, through the first member.
fn put_megabytes(cluster: &Cluster, count: usize) {
    block_on(async {
        let mut client = client(cluster, 0).await;
        for number in 0..count {
            client.put(format!("k{number}"), vec![7; 1_000_000], None).await.expect("the voters take writes");
        }
    });
}

#[test]
fn a_follower_without_memory_for_two_stores_loads_its_snapshot_from_disk() {
    if detcd_tests::etcd::lacks_linux("a snapshot under a memory limit") {
        return;
    }
    let mut cluster = start(3, "--memory-limit-bytes=200000000 --compress-values=false --value-memory-bytes=-1");
    put_megabytes(&cluster, 45);
    let revision = |cluster: &Cluster, member| metric(cluster, member, "etcd_debugging_mvcc_current_revision", &[]);
    wait_for("the follower's store", || revision(&cluster, 2) == revision(&cluster, 0));
    cluster.terminate(2).expect("it stops");
    put_megabytes(&cluster, 14);
    set_limit(&mut cluster, 2, 140_000_000);
    cluster.restart(2).expect("it has its data");
    logged(&cluster, 2, "dropped the store to load the snapshot", "store-bytes");
    let read = || block_on(async { client(&cluster, 2).await.get("k13", None).await.ok() });
    wait_for("a read", || read().is_some_and(|response| response.kvs()[0].version() == 2));
    assert!(!cluster.members()[0].log().contains("alarm raised"));
}

#[test]
fn a_learner_that_is_too_small_stops_no_write_and_resumes_when_its_advice_is_followed() {
    if detcd_tests::etcd::lacks_linux("a learner under a memory limit") {
        return;
    }
    let mut cluster = start(1, "--compress-values=false --value-memory-bytes=-1");
    put_megabytes(&cluster, 70);
    let learner = cluster.prepare_joining(&[0]);
    set_limit(&mut cluster, learner, 64_000_000);
    let id = block_on(async {
        let as_learner = Some(etcd_client::MemberAddOptions::new().with_is_learner());
        let added = client(&cluster, 0).await.member_add([cluster.members()[learner].peer_url()], as_learner).await;
        added.expect("it is added").member().expect("it is listed").id()
    });
    cluster.launch(learner).expect("it starts");
    logged(&cluster, learner, "this learner is short of memory", "delete keys and run `etcdctl compact`");
    logged(&cluster, 0, "not replicating to a learner", &format!("{id:x}"));
    let is_short = || metric(&cluster, learner, "detcd_memory_learner_short", &[]) == 1.0;
    wait_for("the shortage", is_short);
    put_megabytes(&cluster, 1);
    let promote = || block_on(async { client(&cluster, 0).await.member_promote(id).await.is_ok() });
    assert!(!promote());
    block_on(async {
        let mut client = client(&cluster, 0).await;
        let all = etcd_client::DeleteOptions::new().with_prefix();
        let deleted = client.delete("k", Some(all)).await.expect("a deletion");
        client.compact(deleted.header().expect("a header").revision(), None).await.expect("a compaction");
    });
    wait_for("the promotion", promote);
    wait_for("the end of the shortage", || !is_short());
}

#[test]
fn deletion_and_compaction_end_the_alarm_under_a_small_limit() {
    fill_and_delete(0, 100_000);
}

/// The tombstones take as much memory as the keys, and compaction keeps them.
#[test]
fn the_alarm_reserves_memory_for_the_tombstones_of_long_keys() {
    fill_and_delete(50_000, 0);
}

fn fill_and_delete(key_bytes: usize, value_bytes: usize) {
    if detcd_tests::etcd::lacks_linux("the memory alarm") {
        return;
    }
    let cluster = start(1, "--memory-limit-bytes=50000000 --compress-values=false --value-memory-bytes=-1");
    let put = |key: String| block_on(async { client(&cluster, 0).await.put(key, vec![7; value_bytes], None).await });
    let key = |n| format!("k{n}{}", "x".repeat(key_bytes));
    let (written, refusal) = (0..2_000).find_map(|n| Some((n, put(key(n)).err()?))).expect("the alarm");
    assert!(refusal.to_string().contains("low on memory"), "{refusal}");
    assert!(written >= 100, "only {written} keys fit");
    let is_reserved = || metric(&cluster, 0, "detcd_memory_reserved_bytes", &[]) > 0.0;
    wait_for("the reserve", || is_reserved() == (key_bytes > 0));
    block_on(async {
        let mut client = client(&cluster, 0).await;
        let all = etcd_client::DeleteOptions::new().with_prefix();
        let deleted = client.delete("k", Some(all)).await.expect("deletions work");
        client.compact(deleted.header().expect("a header").revision(), None).await.expect("compactions work");
    });
    wait_for("a put", || put("k".into()).is_ok());
}

#[test]
fn the_start_log_has_the_threads_that_the_cpus_and_the_memory_limit_allow() {
    if detcd_tests::etcd::lacks_linux("the threads under a memory limit") {
        return;
    }
    let cases = [(2, 4_096_u64, 1, 2, "shared"), (64, 512, 1, 2, "shared"), (64, 4_096, 4, 8, "own")];
    for (cpus, limit_mib, workers, jobs, node) in cases {
        let cluster = start(1, &format!("--cpus={cpus} --memory-limit-bytes={}", limit_mib << 20));
        let line = logged(&cluster, 0, "starting an etcd server", "");
        assert_eq!(["cpus", "worker-threads", "job-threads"].map(|name| line[name].clone()), [cpus, workers, jobs]);
        assert_eq!(line["node-thread"], node);
    }
}
