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
    let arguments =
        cluster.members()[0].arguments().iter().map(|it| it.replace("limit-bytes=100000", "limit-bytes=-1")).collect();
    cluster.set_arguments(0, arguments);
    cluster.terminate(0).expect("it stops");
    cluster.restart(0).expect("it has its data");
    wait_for("a put", || block_on(async { client(&cluster, 0).await.put("k", "v", None).await.is_ok() }));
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
    let cluster = start(1, "--memory-limit-bytes=50000000 --compress-values=false");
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
