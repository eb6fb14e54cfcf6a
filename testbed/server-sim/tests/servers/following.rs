//! The faults that follow what a program uses, and how their effects are described.
#![allow(clippy::disallowed_methods, reason = "a program has a tokio runtime of its own")]

use std::time::Duration;

use detcd_server_sim::{Outcome, Sim, Test};
use etcd_client::{Client, Compare, CompareOp, LeaseGrantOptions, LockOptions, PutOptions, Txn, TxnOp, WatchOptions};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn test(nodes: u32, faults: &str) -> Test {
    let scenario = format!("name = 'x'\nwhy = ''\nnodes = {nodes}\nprogram = {{}}\nfaults = [{faults}]");
    Test::new("story").scenario(&scenario).seeds(0..1).shrink_runs(0).out(env!("CARGO_TARGET_TMPDIR"))
}

/// Runs `body` with these planned faults, and returns the story of the run.
fn story(nodes: u32, faults: &str, body: impl AsyncFn(Sim) -> Outcome + Send + Sync + 'static) -> Vec<String> {
    let failure = test(nodes, faults).find_failure(async move |sim| body(sim).await.and(Err("the end".into())));
    let failure = failure.expect("the test fails");
    assert!(failure.violation.contains("the end"), "{failure}");
    failure.story
}

#[track_caller]
fn assert_has(line: &str, parts: &[&str]) {
    let rest = parts.iter().try_fold(line, |rest, part| Some(rest.split_once(part)?.1));
    assert!(rest.is_some(), "{parts:?} are not in: {line}");
}

/// Grants a lease, and renews it until it has expired.
async fn session(client: &mut Client, ttl_s: u32) -> Outcome<i64> {
    let lease = client.lease_grant(ttl_s.into(), None).await?.id();
    let (mut keeper, mut responses) = client.lease_keep_alive(lease).await?;
    tokio::spawn(async move {
        while keeper.keep_alive().await.is_ok() && matches!(responses.message().await, Ok(Some(it)) if it.ttl() > 0) {
            sleep(ttl_s * SECOND / 3).await;
        }
    });
    Ok(lease)
}

/// Joins the queue of an election, as a client library does. Returns the key.
async fn enqueue(client: &mut Client, ttl_s: u32) -> Outcome<String> {
    let lease = session(client, ttl_s).await?;
    let key = format!("chief/{lease:x}");
    let put = TxnOp::put(key.as_str(), "", Some(PutOptions::new().with_lease(lease)));
    client.txn(Txn::new().when([Compare::version(key.as_str(), CompareOp::Equal, 0)]).and_then([put])).await?;
    Ok(key)
}

#[test]
fn only_the_holder_or_only_the_waiter_loses_its_lease_whatever_the_ttl_and_however_late_it_campaigns() {
    for (when, ttl_s, parts) in [
        ("lock-holder", 2, ["(TTL 2 s) expired at", "its holder lost", "which passed to"]),
        ("lock-holder", 600, ["s early", "its holder lost", "no reply showed the expiry"]),
        ("lock-waiter", 60, ["waiting for \"chief\"", "it kept waiting without a key", "its turn came"]),
    ] {
        let lines = story(1, &format!("{{ kind = 'lease-expiry', when = '{when}', at_ms = 0 }}"), async move |sim| {
            sleep(5 * SECOND).await;
            let mut first = sim.client().await;
            let mut second = sim.client().await;
            let holder = enqueue(&mut first, ttl_s).await?;
            let _watch = second.watch(holder.as_str(), None).await?;
            let waiter = enqueue(&mut second, ttl_s).await?;
            sleep(5 * SECOND).await;
            let mut observer = sim.client().await;
            assert_eq!(observer.get(waiter, None).await?.count(), i64::from(when == "lock-holder"));
            assert_eq!(observer.delete(holder, None).await?.deleted(), i64::from(when == "lock-waiter"));
            sleep(SECOND).await;
            Ok(())
        });
        assert_has(&lines[0], &parts);
    }
}

#[test]
fn a_lock_that_is_held_for_much_less_than_its_ttl_is_lost_too() {
    let lines = story(1, "{ kind = 'lease-expiry', when = 'lock-holder', at_ms = 0 }", async |sim| {
        let mut client = sim.client().await;
        let options = LockOptions::new().with_lease(session(&mut client, 5).await?);
        while let Ok(lock) = client.lock("job", Some(options.clone())).await {
            sleep(SECOND / 10).await;
            client.put("k", "v", None).await?;
            client.unlock(lock.key()).await?;
            sleep(SECOND).await;
        }
        Ok(())
    });
    assert_has(&lines[0], &["its holder lost", "the put of \"k\"", "which had no condition"]);
}

#[test]
fn idle_watches_are_compacted_and_those_that_recover_take_one_line_after_the_lost_reply() {
    let lines = story(1, "{ kind = 'watch-compact', when = 'watch', at_ms = 0, duration_ms = 200 }", async |sim| {
        let mut client = sim.client().await;
        sim.fault("kind = 'lost-reply'").await?;
        assert!(client.put("job", "mine", None).await.is_err());
        let caches = (0..12).map(async |index| -> Outcome {
            let mut client = client.clone();
            let key = format!("cache/{index}");
            let from = |revision| Some(WatchOptions::new().with_start_revision(revision));
            let mut watch = client.watch(key.as_str(), from(3)).await?;
            while watch.message().await.is_ok() {}
            let mut watch = client.watch(key.as_str(), from(3)).await?;
            while watch.message().await?.ok_or("no response")?.compact_revision() == 0 {}
            let revision = client.get(key.as_str(), None).await?.header().ok_or("no header")?.revision();
            Ok(client.watch(key, from(revision + 1)).await?.message().await.map(drop)?)
        });
        futures_util::future::try_join_all(caches).await.map(drop)
    });
    assert_has(&lines[0], &["the put of \"job\"", "its reply was lost"]);
    assert_has(&lines[1..].concat(), &["history was compacted", "its keys were read", "(one of 12 compacted watches)"]);
    assert_eq!(lines.len(), 2, "{lines:?}");
}

#[test]
fn a_first_attempt_that_commits_after_its_retry_is_described_in_that_order() {
    let lines = story(3, "", async |sim| {
        let mut members = Vec::new();
        for endpoint in sim.endpoints() {
            let mut client = sim.connect(&[endpoint], None).await?;
            let status = client.status().await?;
            members.push((
                status.leader() == status.header().ok_or("no header")?.member_id(),
                members.len() + 1,
                client,
            ));
        }
        members.sort_by_key(|(is_leader, ..)| *is_leader);
        let [(_, number, follower), _, (_, _, leader)] = &mut members[..] else { unreachable!() };
        sim.fault(&format!("kind = 'isolate', place = 'm{number}'")).await?;
        assert!(timeout(SECOND / 4, follower.put("k", "old", None)).await.is_err());
        leader.put("k", "old", None).await?;
        leader.put("k", "new", None).await?;
        sim.heal().await?;
        sleep(2 * SECOND).await;
        Ok(())
    });
    assert_has(&lines[0], &["the same request", "revision 2", "the first one", "at revision 4", "undid revision 3"]);
}

#[test]
fn a_lease_of_each_purpose_expires_and_a_key_that_never_returns_comes_first() {
    let lines = story(1, "{ kind = 'lease-expiry', when = 'lease', at_ms = 1_000 }", async |sim| {
        let mut client = sim.client().await;
        for (key, seconds) in [("/services/a", 0), ("/workers/a", 3), ("/workers/a", 0)] {
            let lease = session(&mut client, 60).await?;
            client.put(key, "", Some(PutOptions::new().with_lease(lease))).await?;
            sleep(seconds * SECOND).await;
        }
        Ok(())
    });
    assert_has(&lines[0], &["the lease of \"/services/a\"", "it was not created again"]);
    assert_has(&lines[1], &["the lease of \"/workers/a\"", "its keys were created again"]);
}

#[test]
fn an_observer_of_an_election_is_cut_like_a_watch() {
    let lines = story(1, "{ kind = 'watch-cut', when = 'watch', at_ms = 500, duration_ms = 200 }", async |sim| {
        let mut client = sim.client().await;
        enqueue(&mut client, 60).await?;
        let mut leaders = client.observe("chief").await?;
        while leaders.message().await.is_ok() {}
        Ok(())
    });
    assert_has(&lines[0], &["the Observe stream of \"chief\" was cut", "no new watch of its keys began"]);
}

#[test]
fn a_lease_with_a_chosen_id_expires_although_the_reply_to_its_grant_never_came() {
    let lines = story(1, "{ kind = 'lease-expiry', when = 'lease', at_ms = 0 }", async |sim| {
        let mut client = sim.client().await;
        sim.fault("kind = 'disk-stall', duration_ms = 500").await?;
        let grant = client.lease_grant(600, Some(LeaseGrantOptions::new().with_id(7)));
        assert!(timeout(SECOND / 10, grant).await.is_err());
        sleep(SECOND).await;
        client.put("/services/a", "", Some(PutOptions::new().with_lease(7))).await?;
        sleep(4 * SECOND).await;
        Ok(())
    });
    assert!(lines.iter().any(|line| line.contains("the lease of \"/services/a\"")), "{lines:?}");
}

#[test]
fn with_a_real_ttl_no_planned_fault_ends_a_lease_early() {
    for when in ["when = 'lease', ", ""] {
        test(1, &format!("{{ kind = 'lease-expiry', {when}at_ms = 500 }}")).real_ttl().run(async |sim| {
            let mut client = sim.client().await;
            let key = enqueue(&mut client, 8).await?;
            for (seconds, count) in [(7, 1), (3, 0)] {
                sleep(seconds * SECOND).await;
                assert_eq!(client.get(key.as_str(), None).await?.count(), count);
            }
            Ok(())
        });
    }
}
