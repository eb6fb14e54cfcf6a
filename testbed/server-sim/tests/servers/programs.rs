//! Rust programs inside the simulation: their faults, the warnings about them, and their failures.
#![allow(clippy::disallowed_methods, reason = "a program has a tokio runtime of its own")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use detcd_server_sim::{Failure, Outcome, Sim, Test};
use etcd_client::{
    Compare, CompareOp, ConnectOptions, GetOptions, LockOptions, MemberAddOptions, PutOptions, Txn, TxnOp, WatchOptions,
};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

fn healthy() -> Test {
    let test = Test::new("healthy").scenario("healthy").seeds(0..1).deny_warnings();
    test.shrink_runs(0).out(env!("CARGO_TARGET_TMPDIR"))
}

#[track_caller]
fn assert_says(failure: Option<Failure>, text: &str) {
    let message = failure.expect("the test fails").to_string();
    assert!(message.contains(text), "{message}");
}

#[test]
fn a_failure_is_reproducible_shrunk_and_reported() {
    let body = async |sim: Sim| -> Outcome {
        let mut client = sim.client().await;
        for count in 1..30 {
            while client.put("visits", "", None).await.is_err() {}
            assert_eq!(client.get("visits", None).await?.kvs()[0].version(), count);
            sleep(SECOND / 10).await;
        }
        Ok(())
    };
    let scenario = "name = 'x'\nwhy = ''\nnodes = 1\nprogram = {}\nfaults = [\n\
        { kind = 'watch-cut', at_ms = [0, 10, 20], duration_ms = 5 },\n\
        { kind = 'lost-reply', at_ms = [50, 500], duration_ms = 200 }]";
    let test = || Test::new("visits").scenario(scenario).out(env!("CARGO_TARGET_TMPDIR")).shrink_runs(0);
    let failure = test().shrink_runs(15).find_failure(body).expect("a put is applied twice");
    assert!(failure.violation.contains("programs.rs") && failure.story[0].contains("a second time"), "{failure}");
    assert_eq!(failure.faults, ["lost-reply"]);
    assert_eq!(test().find_failure(body).map(|again| again.digest), Some(failure.digest));
    let report = std::fs::read_to_string(failure.report.expect("a report")).expect("a file");
    assert!(report.contains("Shrunk run") && report.contains("FAULT lost-reply") && report.contains("c0 begins op"));
    let (file, seed) = failure.shrunk.expect("a scenario");
    assert_says(
        test().scenario(&file.to_string_lossy()).seeds(seed..seed + 1).find_failure(body),
        "shrunk:  lost-reply\n",
    );
}

#[test]
fn code_that_makes_two_runs_differ_is_located() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let failure = healthy().find_failure(async |sim| {
        sim.client().await.put("impure", RUNS.fetch_add(1, Relaxed).to_string(), None).await?;
        Err("it fails".into())
    });
    let divergence = failure.expect("it fails").divergence.expect("the runs differ");
    assert!(divergence.contains("impure"), "{divergence}");
}

#[test]
fn checkers_detached_panics_and_hangs_fail_a_test() {
    let checked = healthy().find_failure(async |sim| {
        sim.check(|keys| assert!(keys.get("b").is_none(), "b exists at {}", keys.revision()));
        for key in ["a", "b"] {
            sim.client().await.put(key, "", None).await?;
        }
        Ok(())
    });
    assert_says(checked, "b exists at 3");
    let detached = healthy().find_failure(async |_| {
        tokio::spawn(async { panic!("unobserved") });
        std::future::pending().await
    });
    assert_says(detached, "unobserved");
    let brief = "name = 'x'\nwhy = ''\nnodes = 1\nphases = { faults_ms = 1, converge_within_ms = 500 }";
    assert_says(healthy().scenario(brief).find_failure(async |_| std::future::pending().await), "still runs 500 ms");
}

#[test]
fn pauses_and_crashes_reach_the_tasks_that_a_program_spawns() {
    healthy().run(async |sim| {
        let ticks = Arc::new(AtomicU64::new(0));
        let shared = Arc::clone(&ticks);
        let program = sim.spawn("ticker", async move || {
            let ticks = Arc::clone(&shared);
            let task = tokio::spawn(async move {
                for tick in 1..=u64::MAX {
                    ticks.store(tick, Relaxed);
                    sleep(SECOND).await;
                }
            });
            Ok(task.await?)
        });
        let after = async |tenths| {
            sleep(SECOND / 10 * tenths).await;
            ticks.load(Relaxed)
        };
        assert_eq!(after(15).await, 2);
        program.pause(2 * SECOND);
        assert_eq!((after(19).await, after(2).await), (2, 3));
        sim.fault("kind = 'program-pause', duration_ms = 2000").await?;
        assert_eq!((after(19).await, after(2).await), (3, 4));
        sim.fault("kind = 'program-crash', duration_ms = 2000").await?;
        assert_eq!((after(19).await, after(2).await, after(10).await), (4, 1, 2));
        program.crash(Duration::ZERO);
        assert_eq!(after(1).await, 1);
        Ok(())
    });
}

#[test]
fn a_second_unlock_and_a_write_beside_a_lost_lock_get_no_warning() {
    // The names of former warnings are still accepted.
    healthy().allow("dead-watch").run(async |sim| {
        let mut client = sim.client().await;
        let options = LockOptions::new().with_lease(client.lease_grant(60, None).await?.id());
        for round in 0..2 {
            let lock = client.lock("lock", Some(options.clone())).await?;
            if round == 0 {
                sim.fault("kind = 'lost-reply'").await?;
            }
            assert_eq!(client.delete(lock.key(), None).await.is_err(), round == 0);
        }
        client.lock("lock", Some(options)).await?;
        sim.fault("kind = 'lease-expiry'").await?;
        Ok(client.put("statistics", "v", None).await.map(drop)?)
    });
}

#[test]
fn only_a_watch_that_skips_events_without_a_read_has_a_gap() {
    let run = |kind: &'static str, start: i64, reads: bool| {
        healthy().find_failure(async move |sim| {
            let mut client = sim.client().await;
            let mut watch = client.watch("k", None).await?;
            sleep(SECOND).await;
            sim.fault(&format!("kind = '{kind}'")).await?;
            while watch.message().await.is_ok() {}
            for value in ["a", "b"] {
                client.put("k", value, None).await?;
            }
            sim.heal().await?;
            let mut watch = client.watch("k", Some(WatchOptions::new().with_start_revision(start))).await?;
            if reads {
                sleep(5 * SECOND).await;
                client.get("k", None).await?;
            }
            while let Ok(response) = tokio::time::timeout(SECOND, watch.message()).await {
                assert!(!response?.ok_or("no response")?.canceled(), "compacted");
            }
            Ok(())
        })
    };
    assert_says(run("watch-cut", 0, false), "no watch or read has shown the change of \"k\" at revision 2");
    assert_says(run("watch-compact", 2, false), "compacted");
    assert!(run("watch-cut", 2, false).is_none() && run("watch-cut", 0, true).is_none());
}

#[test]
fn a_watch_that_the_program_no_longer_needs_gets_no_warning() {
    healthy().run(async |sim| {
        let mut client = sim.client().await;
        let mut watch = client.watch("k", None).await?;
        watch.message().await?;
        sim.fault("kind = 'watch-cut', duration_ms = '100ms'").await?;
        while watch.message().await.is_ok() {}
        client.put("k", "v", None).await?;
        sleep(4 * SECOND).await;
        Ok(())
    });
}

#[test]
fn a_watch_that_was_resumed_before_its_member_saw_it_end_has_no_gap() {
    healthy().run(async |sim| {
        let (endpoints, from) = (sim.endpoints(), |revision| Some(WatchOptions::new().with_start_revision(revision)));
        let mut stalled = sim.connect(&endpoints[..1], None).await?.watch("k", from(2)).await?;
        stalled.message().await?;
        sim.fault("kind = 'isolate', place = 'm1'").await?;
        let mut client = sim.connect(&endpoints[1..2], None).await?;
        sleep(5 * SECOND).await;
        let mut resumed = client.watch("k", from(2)).await?;
        client.put("k", "v", None).await?;
        while resumed.message().await?.ok_or("no response")?.events().is_empty() {}
        drop((stalled, resumed));
        sleep(SECOND).await;
        client.watch("k", from(3)).await?.message().await?;
        sleep(2 * SECOND).await;
        Ok(())
    });
}

#[test]
fn a_watch_that_probes_for_the_compacted_revision_leaves_no_gap_in_what_was_read() {
    healthy().run(async |sim| {
        let mut client = sim.client().await;
        let from = |revision| Some(WatchOptions::new().with_start_revision(revision));
        client.put("k", "v", None).await?;
        client.compact(2, None).await?;
        client.get("k", None).await?;
        let mut probe = client.watch("k", from(1)).await?;
        while !probe.message().await?.ok_or("no response")?.canceled() {}
        client.watch("k", from(3)).await?.message().await?;
        Ok(())
    });
}

#[test]
fn only_a_holder_that_ignores_the_expiry_of_its_lease_gets_a_warning() {
    let run = |keepalives: u32| {
        healthy().find_failure(async move |sim| {
            let mut client = sim.client().await;
            let lease = client.lease_grant(20, None).await?.id();
            client.put("k", "v", Some(PutOptions::new().with_lease(lease))).await?;
            let (mut keeper, mut responses) = client.lease_keep_alive(lease).await?;
            sim.fault("kind = 'lease-expiry'").await?;
            for _ in 0..keepalives {
                keeper.keep_alive().await?;
                assert_eq!(responses.message().await?.ok_or("no response")?.ttl(), 0);
                sleep(SECOND).await;
            }
            Ok(())
        })
    };
    assert_says(run(3), "expired holder");
    assert!(run(2).is_none());
}

#[test]
fn ordinary_use_gets_no_warning() {
    healthy().run(async |sim| {
        let mut client = sim.client().await;
        let with_lease = PutOptions::new().with_lease(client.lease_grant(2, None).await?.id());
        let is_new = Compare::version("marker", CompareOp::Equal, 0);
        client.txn(Txn::new().when([is_new]).and_then([TxnOp::put("marker", "", Some(with_lease))])).await?;
        sim.fault("kind = 'withheld-keepalives'").await?;
        for _ in 0..2 {
            client.watch("k", None).await?.message().await?;
            sleep(3 * SECOND).await;
            client.put("k", "v", None).await?;
            sleep(SECOND / 10).await;
        }
        client.member_add(["http://m4.sim:2380"], Some(MemberAddOptions::new().with_is_learner())).await?;
        sim.fault("kind = 'bridge'").await?;
        sim.heal().await
    });
}

#[test]
fn a_stale_member_serves_old_data_and_a_client_keeps_its_timeout() {
    healthy().run(async |sim| {
        let mut reader = sim.connect(&sim.endpoints()[..1], Some(ConnectOptions::new().with_timeout(SECOND))).await?;
        let (mut writer, local) =
            (sim.connect(&sim.endpoints()[1..], None).await?, GetOptions::new().with_serializable());
        reader.get("k", Some(local.clone())).await?;
        sim.fault("kind = 'stale-member'").await?;
        writer.put("k", "v", None).await?;
        let began = sim.now();
        assert!(reader.get("k", None).await.is_err() && sim.now() - began < 2 * SECOND);
        assert_eq!(reader.get("k", Some(local)).await?.count(), 0);
        sim.heal().await?;
        assert_eq!(reader.get("k", None).await?.count(), 1);
        Ok(())
    });
}

#[test]
fn every_built_in_scenario_can_host_a_program() {
    let sources = detcd_scenarios::catalogue::all().expect("they parse");
    for source in sources.into_iter().step_by(detcd_core::testing::sized(4, 1)) {
        healthy().scenario(&source.scenario.name).run(async |sim| {
            sim.heal().await?;
            // A link that loses messages is no fault, and stays.
            let mut client = sim.client().await;
            while client.get("k", None).await.is_err() {}
            Ok(())
        });
    }
}
