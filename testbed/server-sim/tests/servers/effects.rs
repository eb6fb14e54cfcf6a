//! A program meets a fault only by its effect on the program's own connections (`docs/reference/testbed.md`,
//! "Effects").
#![allow(clippy::disallowed_methods, reason = "a program has a tokio runtime of its own")]

use std::time::Duration;

use detcd_server_sim::{Outcome, Sim, Test};
use detcd_sim::scenario::FaultKind::{self, *};
use detcd_sim::scenario::levels::Level;
use etcd_client::{Client, ConnectOptions, GetOptions, PutOptions, WatchOptions};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::reruns::{Control, drive, drive_with_control, scenario};

const SECOND: Duration = Duration::from_secs(1);

/// Returns why a test with these fields in its scenario is inconclusive, if it is.
pub fn why_inconclusive(fields: &str, body: impl AsyncFn(Sim) -> Outcome + Send + Sync + 'static) -> Option<String> {
    let scenario = format!("name = 'x'\nwhy = ''\nprogram = {{}}\n{fields}");
    let test = Test::new("effects").scenario(&scenario).seeds(0..1).deny_inconclusive();
    let failure = test.shrink_runs(0).out(env!("CARGO_TARGET_TMPDIR")).find_failure(body)?;
    assert!(failure.violation.starts_with("inconclusive: "), "{fields}: {failure}");
    Some(failure.violation)
}

/// Returns the story of a test on three members, whose `body` must fail.
fn story_of(body: impl AsyncFn(Sim) -> Outcome + Send + Sync + 'static) -> String {
    let test = Test::new("story").scenario("name = 'x'\nnodes = 3\nprogram = {}").seeds(0..1).shrink_runs(0);
    test.out(env!("CARGO_TARGET_TMPDIR")).find_failure(body).expect("it fails").story.join("\n")
}

/// Returns the index of a follower, which is not the third member.
async fn follower(sim: Sim) -> Outcome<usize> {
    let status = client_of(sim, 0).await?.status().await?;
    Ok(usize::from(status.leader() == status.header().ok_or("no header")?.member_id()))
}

pub async fn client_of(sim: Sim, member: usize) -> Outcome<Client> {
    Ok(sim.connect(&sim.endpoints()[member..=member], Some(ConnectOptions::new().with_timeout(SECOND))).await?)
}

async fn write_and_read(mut client: Client) -> Outcome {
    loop {
        _ = client.put("k", "v", None).await;
        _ = client.get("k", None).await;
        _ = client.get("k", Some(GetOptions::new().with_serializable())).await;
        sleep(SECOND / 20).await;
    }
}

async fn watch(mut client: Client) -> Outcome {
    loop {
        if let Ok(mut watch) = client.watch("k", None).await {
            while matches!(watch.message().await, Ok(Some(_))) {}
        }
        sleep(SECOND / 10).await;
    }
}

/// Renews leases, each time shortly before the TTL has passed.
async fn renew(mut client: Client) -> Outcome {
    loop {
        if let Ok(lease) = client.lease_grant(2, None).await {
            while client.lease_keep_alive(lease.id()).await.is_ok() {
                sleep(SECOND * 17 / 10).await;
            }
        }
        sleep(SECOND / 10).await;
    }
}

/// Uses calls, a watch and a lease at each member, until the faults are over.
async fn use_everything(sim: Sim) -> Outcome {
    sim.spawn("busy", async move || {
        for member in 0..sim.endpoints().len() {
            let client = client_of(sim, member).await?;
            tokio::spawn(write_and_read(client.clone()));
            tokio::spawn(watch(client.clone()));
            tokio::spawn(renew(client));
        }
        std::future::pending().await
    });
    sim.outlast_faults().await?;
    sleep(2 * SECOND).await;
    Ok(())
}

/// Returns the fields of a scenario whose one fault a program that uses everything must feel.
fn felt(kind: FaultKind, is_inert: bool) -> String {
    let fields = match kind {
        SlowDisk => "place = 'leader', latency_us = 200_000",
        Loss | ClockSkew => "place = 'leader', strength = 500",
        Delay | ClockStep => "place = 'leader', strength = 1_900",
        ConnectionReset | ConnectionStall | HalfClose | ConnectionVanish => "place = 'leader', strength = 1_000",
        SlowDns => "place = 'all members', strength = 2_000",
        WrongDns => "place = 'all members'",
        KillAtWrite | KillAtFsync => "place = 'leader', strength = 2",
        LeaderChange => "place = 'follower'",
        Split | Bridge | Ring | PowerLoss | LeaseExpiry | FastForward | ProgramPause | ProgramCrash => "place = 'any'",
        _ => "place = 'leader'",
    };
    let duration = if kind.is_instant() { "" } else { ", duration_ms = 3_000" };
    // Members look each other up when they start.
    let is_at_start = matches!(kind, SlowDns | WrongDns);
    let at_ms = match kind {
        _ if is_at_start => "0",
        // A single transfer may delay no call enough to count.
        LeaderChange => "[1_000, 2_000, 3_000, 4_000]",
        _ => "1_000",
    };
    let warmup_ms = if is_at_start { 0 } else { 2_000 };
    let nodes = if matches!(kind, Ring | Bridge) { 5 } else { 3 };
    // Between neighbours, a leadership transfer is over before anybody notices.
    let network = if kind == LeaderChange { "network.delay_min_us = 40_000" } else { "" };
    format!(
        "nodes = {nodes}\n{network}\n\
         phases = {{ warmup_ms = {warmup_ms}, faults_ms = 4_500, inert_faults = {is_inert} }}\n\
         faults = [{{ kind = '{}', {fields}, at_ms = {at_ms}{duration} }}]",
        kind.name()
    )
}

#[test]
fn null_test_a_rust_program_meets_each_kind_of_fault_unless_that_does_nothing() {
    let kinds = FaultKind::ALL.iter().copied().filter(|kind| Level::RustTest.supports(*kind));
    let mut wrong = Vec::new();
    for kind in kinds.step_by(detcd_core::testing::sized(13, 1)) {
        wrong.extend(why_inconclusive(&felt(kind, false), use_everything).map(|why| format!("{kind:?}: {why}")));
        match why_inconclusive(&felt(kind, true), use_everything) {
            Some(why) if why.contains("no fault had an effect") => {}
            other => wrong.push(format!("inert {kind:?}: {other:?}")),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Makes calls to which each fault of `--each-call` applies.
async fn call_everything(mut client: Client) -> Outcome<bool> {
    let mut members = client.member_list().await?.members().to_vec();
    let leader = client.status().await?.leader();
    members.sort_by_key(|member| member.id() != leader);
    let mut writer = Client::connect(members[1].client_urls(), None).await?;
    let mut reader = Client::connect(members[0].client_urls(), None).await?;
    let lease = writer.lease_grant(60, None).await?.id();
    writer.get("k", None).await?;
    let mut watch = writer.watch("k", None).await?;
    watch.message().await?;
    if writer.put("k", "v", Some(PutOptions::new().with_lease(lease))).await.is_ok() {
        _ = watch.message().await;
    }
    reader.get("k", Some(GetOptions::new().with_serializable())).await?;
    Ok(true)
}

/// Returns a scenario file with three members.
fn file_with(faults: &str, is_inert: bool) -> Outcome<tempfile::NamedTempFile> {
    let file = scenario(faults)?;
    let text = std::fs::read_to_string(&file)?.replace("nodes = 1", "nodes = 3");
    std::fs::write(&file, format!("{text}\nphases.inert_faults = {is_inert}"))?;
    Ok(file)
}

#[track_caller]
fn assert_met_unless_inert(result: &Value, is_inert: bool) {
    assert_eq!(result["verdict"], if is_inert { "inconclusive" } else { "ok" }, "{result:#}");
    let counts = result["runs"][0]["met"].as_object().expect("a tally");
    assert_eq!(counts.values().all(|count| count == 0), is_inert, "{result:#}");
    assert_eq!(result["runs"][0]["faults"], 1, "{result:#}");
}

#[tokio::test]
async fn null_test_serve_meets_each_fault_of_a_call_unless_that_does_nothing() -> Outcome {
    let of_put = [LostReply, LostRequest, WatchCut, WatchCompact, LeaseExpiry].map(|it| format!("{}@put:1", it.name()));
    let faults = of_put.iter().map(String::as_str).chain(["stale-member@range:1", "watch-cut@watch:1"]);
    for fault in faults.step_by(detcd_core::testing::sized(2, 1)) {
        for is_inert in [false, true] {
            let file = file_with("", is_inert)?;
            let result = drive(&[&file.path().to_string_lossy(), "--only", fault], call_everything).await?;
            assert_met_unless_inert(&result, is_inert);
        }
    }
    Ok(())
}

#[tokio::test]
async fn null_test_serve_meets_timed_faults_unless_they_do_nothing() -> Outcome {
    let program = async |mut client: Client, control: Control| {
        client.put("k", "v", None).await?;
        control.post("begin").await?;
        for _ in 0..10 {
            _ = timeout(SECOND / 4, client.put("k", [b'v'; 10_000], None)).await;
            sleep(SECOND / 20).await;
        }
        Ok(true)
    };
    let kinds = [Kill, Crash, Pause, ClientCut, Isolate, DiskStall, NoSpace, LostReply];
    for kind in kinds.into_iter().step_by(detcd_core::testing::sized(8, 1)) {
        for is_inert in [false, true] {
            let fault = format!("{{ kind = '{}', place = 'm1', at_ms = 0, duration_ms = '20s' }}", kind.name());
            let fault = if kind == NoSpace { fault.replace("m1", "leader") } else { fault };
            let file = file_with(&fault, is_inert)?;
            let result = drive_with_control(&[&file.path().to_string_lossy(), "--ready-on-begin"], program).await?;
            assert_met_unless_inert(&result, is_inert);
        }
    }
    Ok(())
}

#[test]
fn a_follower_that_is_down_is_met_only_by_a_program_that_turns_to_it() {
    for (kind, turns_to_it) in [("crash", false), ("kill", true), ("crash", true)] {
        let why = why_inconclusive("nodes = 3", async move |sim| {
            let follower = follower(sim).await?;
            let mut other = client_of(sim, 2).await?;
            let _watch = other.watch("k", None).await?;
            sim.fault(&format!("kind = '{kind}', place = 'm{}'", follower + 1)).await?;
            let mut client = if turns_to_it { client_of(sim, follower).await? } else { other };
            for _ in 0..10 {
                assert_eq!(
                    timeout(SECOND / 2, client.put("k", "v", None)).await.is_ok_and(|it| it.is_ok()),
                    !turns_to_it
                );
            }
            Ok(())
        });
        assert_eq!(why.is_none(), turns_to_it, "{kind}: {why:?}");
    }
}

#[test]
fn a_lease_expiry_is_met_only_if_a_reply_or_an_event_shows_it() {
    for news in ["none", "keepalive", "read", "event"] {
        let why = why_inconclusive("nodes = 1", async move |sim| {
            let mut client = sim.client().await;
            let lease = client.lease_grant(60, None).await?.id();
            client.put("k", "v", Some(PutOptions::new().with_lease(lease))).await?;
            sim.fault("kind = 'lease-expiry'").await?;
            match news {
                "keepalive" => assert!(client.lease_keep_alive(lease).await.is_err()),
                "read" => assert_eq!(client.get("k", None).await?.count(), 0),
                "event" => {
                    let mut watch = client.watch("k", Some(WatchOptions::new().with_start_revision(3))).await?;
                    while watch.message().await?.ok_or("no response")?.events().is_empty() {}
                }
                _ => _ = client.get("other", None).await?,
            }
            Ok(())
        });
        assert_eq!(why.is_some(), news == "none", "{news}: {why:?}");
    }
}

#[test]
fn a_rust_test_without_a_call_is_inconclusive_even_on_a_healthy_cluster() {
    assert!(why_inconclusive("nodes = 1", async |_| Ok(())).is_some_and(|why| why.contains("no call")));
    let call = async |sim: Sim| Ok(sim.client().await.get("k", None).await.map(drop)?);
    assert_eq!(why_inconclusive("nodes = 1", call), None);
}

#[test]
fn a_watch_stays_cut_until_its_key_has_changed_but_not_for_ever() {
    let fields = "nodes = 1\nfaults = [{ kind = 'watch-cut', when = 'watch', at_ms = 0, duration_ms = 100 }]";
    for (change_after, held_ms) in [(SECOND, 1_000..1_200), (20 * SECOND, 3_000..3_300)] {
        let why = why_inconclusive(fields, async move |sim| {
            let mut client = sim.client().await;
            let mut watch = client.watch("k", None).await?;
            while watch.message().await.is_ok() {}
            let cut_at = sim.now();
            let mut writer = client.clone();
            tokio::spawn(async move {
                sleep(change_after).await;
                writer.put("k", "v", None).await
            });
            client.watch("k", None).await?.message().await?;
            assert!(held_ms.contains(&(sim.now() - cut_at).as_millis()), "{:?}", sim.now() - cut_at);
            Ok(())
        });
        assert_eq!(why, None);
    }
}

#[tokio::test]
async fn each_call_lets_a_write_fall_between_a_read_and_its_watch() -> Outcome {
    for (uses_revision, waits_for_watch) in [(false, false), (true, false), (false, true)] {
        let program = async |mut client: Client| {
            let listed = client.get("k", None).await?.header().ok_or("no header")?.revision();
            let options = WatchOptions::new().with_start_revision(if uses_revision { listed + 1 } else { 0 });
            let mut watch = client.watch("k", Some(options)).await?;
            let limit = if waits_for_watch { 60 * SECOND } else { SECOND };
            let is_created = timeout(limit, watch.message()).await.is_ok();
            let written = client.put("k", "v", None).await?.header().ok_or("no header")?.revision();
            if !is_created {
                return Ok(watch.message().await?.and_then(|it| Some(it.header()?.revision())) < Some(written));
            }
            Ok(true)
        };
        let result = drive(&["--each-call=watch-cut", "--no-shrink"], program).await?;
        let runs = result["runs"].as_array().ok_or("runs")?;
        let held = runs.iter().find(|run| run["only"] == "watch-cut@watch:1");
        let gap = json!("no change fell between a read of \"k\" and its watch");
        let is_named = result["untested"].as_array().is_some_and(|all| all.contains(&gap));
        match (uses_revision, waits_for_watch) {
            (true, _) => assert!(held.is_none() && !is_named && result["verdict"] == "ok", "{result:#}"),
            (false, true) => assert!(held.is_some() && is_named && result["verdict"] == "ok", "{result:#}"),
            (false, false) => {
                let story = held.ok_or("no run")?["story"].to_string();
                assert!(result["verdict"] == "failed" && story.contains("had no start revision"), "{result:#}");
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn an_entry_without_an_effect_and_what_is_left_out_are_listed_but_leave_a_run_ok() -> Outcome {
    let file = scenario(
        "{ kind = 'lost-reply', at_ms = 0, duration_ms = '20s' }, { kind = 'watch-cut', at_ms = 0, duration_ms = 10 },
         { kind = 'program-pause', at_ms = 0, duration_ms = 10 },
         { kind = 'lost-reply', at_ms = '25s', duration_ms = 10 }",
    )?;
    let program = async |mut client: Client| {
        while client.put("k", "v", None).await.is_ok() {}
        Ok(true)
    };
    let result = drive(&[&file.path().to_string_lossy(), "--deny-inconclusive"], program).await?;
    let expected = [
        "no `lost-reply` (entry 2 of 2) had an effect on the program",
        "no `watch-cut` had an effect on the program",
        "no put of \"k\" timed out without an effect",
        "fault `program-pause` was left out",
    ];
    assert!(result["verdict"] == "ok" && result["status"] == 0, "{result:#}");
    assert_eq!(result["untested"], json!(expected));
    Ok(())
}

#[test]
fn the_story_tells_that_a_late_write_has_undone_a_newer_one() {
    let story = story_of(async |sim| {
        let follower = follower(sim).await?;
        let mut late = client_of(sim, follower).await?;
        late.put("state", "new", None).await?;
        sim.fault(&format!("kind = 'isolate', place = 'm{}', duration_ms = 500", follower + 1)).await?;
        assert!(timeout(SECOND / 5, late.put("state", "running", None)).await.is_err());
        client_of(sim, 2).await?.put("state", "done", None).await?;
        sleep(5 * SECOND).await;
        assert_eq!(late.get("state", None).await?.kvs()[0].value(), b"done");
        Ok(())
    });
    assert!(story.contains("at revision 4, and so undid revision 3, which set the key to \"done\""), "{story}");
}

#[test]
fn the_story_tells_that_a_late_put_has_outlived_its_deletion() {
    let story = story_of(async |sim| {
        let follower = follower(sim).await?;
        let mut late = client_of(sim, follower).await?;
        late.put("other", "", None).await?;
        sim.fault(&format!("kind = 'isolate', place = 'm{}', duration_ms = 500", follower + 1)).await?;
        assert!(timeout(SECOND / 5, late.put("job", "", None)).await.is_err());
        client_of(sim, 2).await?.delete("job", None).await?;
        sleep(5 * SECOND).await;
        assert!(late.get("job", None).await?.kvs().is_empty());
        Ok(())
    });
    assert!(story.contains("it committed after the deletion at"), "{story}");
}

#[test]
fn a_restart_is_met_even_if_its_time_is_over_before_the_member_has_exited() {
    let why = why_inconclusive("nodes = 3", async |sim| {
        let follower = follower(sim).await?;
        sleep(SECOND).await;
        sim.fault(&format!("kind = 'restart', place = 'm{}', duration_ms = 1", follower + 1)).await?;
        sleep(SECOND / 100).await;
        while client_of(sim, follower).await?.get("k", None).await.is_ok() {}
        Ok(())
    });
    assert_eq!(why, None);
}

#[test]
fn the_story_quotes_a_refusal_and_takes_no_other_refusal_for_a_recovery() {
    let story = story_of(async |sim| {
        let follower = follower(sim).await?;
        // It has no timeout, because the member holds each put before it refuses it.
        let mut client = sim.connect(&sim.endpoints()[follower..=follower], None).await?;
        sim.fault(&format!("kind = 'disk-stall', place = 'm{}', duration_ms = 40_000", follower + 1)).await?;
        for count in 0..4 {
            _ = client.put("k", count.to_string(), None).await;
            sleep(SECOND / 10).await;
        }
        Err("no put has succeeded".into())
    });
    assert!(story.contains("was refused with \"") && !story.contains("; a similar call"), "{story}");
}

#[test]
fn a_full_disk_on_demand_is_refused_with_advice_that_makes_it_strike() {
    const FAULT: &str = "kind = 'no-space'";
    let why = why_inconclusive("nodes = 1", async |sim| {
        let error = sim.fault(FAULT).await.expect_err("it is refused").to_string();
        assert!(error.contains("`knobs.wal_segment_bytes = 1024`"), "{error}");
        Ok(())
    });
    assert!(why.is_some());
    let why = why_inconclusive("nodes = 1\nknobs.wal_segment_bytes = 1024", async |sim| {
        let mut client = client_of(sim, 0).await?;
        sim.fault(FAULT).await?;
        while client.put("k", [b'v'; 1_000], None).await.is_ok() {}
        Ok(())
    });
    assert_eq!(why, None);
}
