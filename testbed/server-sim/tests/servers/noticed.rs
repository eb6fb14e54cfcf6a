//! A fault that a program cannot have noticed is no test of it, and a pass names what is left
//! (`docs/reference/testbed.md`, "Verdicts" and "Effects").
#![allow(clippy::disallowed_methods, reason = "a program has a tokio runtime of its own")]

use std::process::Stdio;
use std::time::Duration;

use detcd_server_sim::Outcome;
use etcd_client::{
    Client, Compare, CompareOp, GetOptions, LeaseGrantOptions, PutOptions, SortOrder, SortTarget, Txn, TxnOp,
    WatchOptions,
};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::effects::{client_of, why_inconclusive};
use crate::reruns::{Control, drive, drive_with_control, scenario};

const PROGRAM: &str = env!("CARGO_BIN_EXE_detcd-serve");
const SECOND: Duration = Duration::from_secs(1);

/// Runs `detcd-sim fault`, and returns its output.
async fn fault(Control(address): &Control, line: &str) -> Outcome<String> {
    let output =
        Command::new(PROGRAM).arg("fault").args(line.split(' ')).env("DETCD_CONTROL", address).output().await?;
    Ok(String::from_utf8(output.stdout)?)
}

fn is_untested(result: &Value, gap: &str) -> bool {
    result["untested"].as_array().is_some_and(|all| all.contains(&json!(gap)))
}

/// The test stands for a child that has left the process group of the command.
#[tokio::test]
async fn a_signal_that_reaches_only_a_wrapper_is_not_met() -> Outcome {
    let run = async |kind: &str, calls_meanwhile: bool, keeps_connection: bool| -> Outcome<Value> {
        let directory = tempfile::tempdir()?;
        let script = "echo $ETCD_ENDPOINTS $DETCD_CONTROL; until [ -e done ]; do sleep 0.02; done";
        let mut command = Command::new(PROGRAM);
        command.args(["serve", "healthy", "--quiet", "--json", "--timeout=1m", "--", "sh", "-c", script]);
        command.current_dir(&directory).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut server = command.spawn()?;
        let mut lines = BufReader::new(server.stderr.take().ok_or("no pipe")?).lines();
        let line = lines.next_line().await?.ok_or("no output")?;
        let (endpoints, control) = line.split_once(' ').ok_or("no variables")?;
        let control = Control(control.into());
        let endpoint = Vec::from_iter(endpoints.split(',').take(1));
        let mut client = Client::connect(&endpoint, None).await?;
        client.put("k", "v", None).await?;
        fault(&control, &format!("{kind} --for 1s")).await?;
        while fault(&control, "status").await?.contains(kind) {
            if calls_meanwhile {
                client.get("k", None).await?;
            }
            sleep(SECOND / 20).await;
        }
        if !keeps_connection {
            client = Client::connect(&endpoint, None).await?;
        }
        client.get("k", None).await?;
        std::fs::write(directory.path().join("done"), "")?;
        Ok(serde_json::from_slice(&server.wait_with_output().await?.stdout)?)
    };
    let (paused, busy, killed, survivor) = tokio::try_join!(
        run("program-pause", false, true),
        run("program-pause", true, true),
        run("program-crash", false, false),
        run("program-crash", false, true),
    )?;
    for (result, verdict) in [(paused, "ok"), (busy, "inconclusive"), (killed, "ok"), (survivor, "inconclusive")] {
        assert_eq!(result["verdict"], verdict, "{result:#}");
        assert_eq!(result["runs"][0]["story"].to_string().contains("the command was"), verdict == "ok", "{result:#}");
    }
    Ok(())
}

#[test]
fn a_broken_idle_connection_is_met_only_if_the_program_uses_that_member_again() {
    for comes_back in [false, true] {
        let why = why_inconclusive("nodes = 3", async move |sim| {
            let mut client = client_of(sim, 0).await?;
            client.put("k", "v", None).await?;
            sleep(SECOND).await;
            sim.fault("kind = 'kill', place = 'm1', duration_ms = 500").await?;
            sleep(10 * SECOND).await;
            while comes_back && client.get("k", None).await.is_err() {}
            Ok(())
        });
        assert_eq!(why.is_none(), comes_back, "{why:?}");
    }
}

#[tokio::test]
async fn a_connection_or_a_watch_that_the_program_has_closed_does_not_break() -> Outcome {
    // The close is still on its way to the member when the fault starts.
    let file = scenario("")?;
    std::fs::write(&file, std::fs::read_to_string(&file)? + "\nnetwork.delay_min_us = 200_000")?;
    let run = async |line: &str| {
        let program = async |_, control: Control| {
            let status: Value = serde_json::from_str(&fault(&control, "status").await?)?;
            let endpoint = status["members"][0]["endpoint"].as_str().ok_or("no endpoint")?;
            let mut stream = tokio::net::TcpStream::connect(endpoint.trim_start_matches("http://")).await?;
            let body = json!({ "create_request": { "key": "aw==" } }).to_string();
            let head = format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await?;
            let mut lines = BufReader::new(&mut stream).lines();
            while !lines.next_line().await?.ok_or("no response")?.contains("created") {}
            stream.shutdown().await?;
            fault(&control, line).await?;
            control.post("heal").await?;
            Client::connect([endpoint], None).await?.get("k", None).await?;
            Ok(true)
        };
        let result = drive_with_control(&[&file.path().to_string_lossy()], program).await?;
        assert!(result["verdict"] == "inconclusive" && result["runs"][0]["faults"] == 1, "{line}: {result:#}");
        Outcome::Ok(())
    };
    tokio::try_join!(run("kill m1 --for 100ms"), run("watch-cut --for 100ms")).map(drop)
}

#[tokio::test]
async fn a_refused_fault_on_demand_is_named() -> Outcome {
    let program = async |mut client: Client, control: Control| {
        client.put("k", "v", None).await?;
        fault(&control, "crash m7").await.map(|_| true)
    };
    let result = drive_with_control(&["healthy"], program).await?;
    let why = "a fault on demand was refused: fault `crash` on `m7` has no target in this cluster";
    assert!(result["verdict"] == "inconclusive" && result["detail"] == why && is_untested(&result, why), "{result:#}");
    Ok(())
}

#[test]
fn a_slight_delay_does_not_explain_a_slow_call() {
    // The network makes each put slow, and no put before the fault shows that.
    for (strength, is_met) in [(1, false), (200, true)] {
        let why = why_inconclusive("nodes = 3\nnetwork.delay_min_us = 40_000", async move |sim| {
            sim.fault(&format!("kind = 'delay', place = 'leader', strength = {strength}, duration_ms = 9_000")).await?;
            let mut client = client_of(sim, 0).await?;
            for _ in 0..3 {
                _ = client.put("k", "v", None).await;
            }
            Ok(())
        });
        assert_eq!(why.is_none(), is_met, "{strength}: {why:?}");
    }
}

#[test]
fn an_expiry_is_met_neither_by_a_cleanup_nor_by_a_read_that_could_not_show_it() {
    let unseen = ["revoke", "resign", "overwritten", "limit", "filter", "other branch"];
    let seen = ["prefix", "last", "count", "put if absent"];
    for news in unseen.into_iter().chain(seen) {
        let why = why_inconclusive("nodes = 1", async move |sim| {
            let mut client = sim.client().await;
            client.put("s/a", "v", None).await?;
            let lease = client.lease_grant(60, None).await?.id();
            client.put("s/me", "v", Some(PutOptions::new().with_lease(lease))).await?;
            sim.fault("kind = 'lease-expiry'").await?;
            let prefix = GetOptions::new().with_prefix();
            let if_version = |version| Txn::new().when([Compare::version("s/me", CompareOp::Equal, version)]);
            match news {
                "revoke" => assert!(client.lease_revoke(lease).await.is_err()),
                "resign" => _ = client.txn(if_version(1).and_then([TxnOp::delete("s/me", None)])).await?,
                "overwritten" => {
                    client.put("s/me", "w", None).await?;
                    client.get("s/me", None).await?;
                }
                "limit" => _ = client.get("s/", Some(prefix.with_limit(1))).await?,
                "filter" => _ = client.get("s/", Some(prefix.with_max_create_revision(2))).await?,
                "other branch" => _ = client.txn(Txn::new().or_else([TxnOp::get("s/me", None)])).await?,
                "prefix" => _ = client.get("s/", Some(prefix)).await?,
                "last" => {
                    let options = prefix.with_limit(1).with_sort(SortTarget::Create, SortOrder::Descend);
                    client.get("s/", Some(options)).await?;
                }
                "count" => _ = client.get("s/", Some(prefix.with_count_only())).await?,
                _ => _ = client.txn(if_version(0).and_then([TxnOp::put("s/me", "v", None)])).await?,
            }
            Ok(())
        });
        assert_eq!(why.is_none(), seen.contains(&news), "{news}: {why:?}");
    }
}

#[tokio::test]
async fn a_short_fast_forward_does_not_explain_an_expiry() -> Outcome {
    let run = async |skip: &str| {
        let program = async |mut client: Client, control: Control| {
            let lease = client.lease_grant(2, None).await?.id();
            client.put("k", "v", Some(PutOptions::new().with_lease(lease))).await?;
            fault(&control, &format!("fast-forward --for {skip}")).await?;
            while client.get("k", None).await?.count() > 0 {
                sleep(SECOND / 10).await;
            }
            Ok(true)
        };
        drive_with_control(&["healthy"], program).await
    };
    let (short, long) = tokio::try_join!(run("10ms"), run("3s"))?;
    assert!(short["verdict"] == "inconclusive" && long["verdict"] == "ok", "{short:#}\n{long:#}");
    Ok(())
}

#[tokio::test]
async fn a_lease_that_is_granted_again_under_its_id_is_another_one() -> Outcome {
    let program = async |mut client: Client, control: Control| {
        for _ in 0..2 {
            client.lease_grant(60, Some(LeaseGrantOptions::new().with_id(7))).await?;
            client.put("k", "v", Some(PutOptions::new().with_lease(7))).await?;
            fault(&control, "lease-expiry").await?;
            assert!(client.lease_keep_alive(7).await.is_err());
            fault(&control, "fast-forward --for 5s").await?;
            while fault(&control, "status").await?.contains("fast-forward") {}
        }
        Ok(true)
    };
    let story = drive_with_control(&["healthy"], program).await?["runs"][0]["story"].to_string();
    assert!(story.contains("a keepalive reported the expiry") && !story.contains("kept renewing"), "{story}");
    Ok(())
}

#[test]
fn a_stale_read_is_met_only_if_a_fresh_one_would_differ() {
    for (change, is_met) in [("value", true), ("count", false), ("undone", false)] {
        let why = why_inconclusive("nodes = 3", async move |sim| {
            let status = client_of(sim, 0).await?.status().await?;
            let first_leads = status.leader() == status.header().ok_or("no header")?.member_id();
            let follower = usize::from(first_leads);
            let mut reader = client_of(sim, follower).await?;
            let mut writer = client_of(sim, 2).await?;
            reader.put("k/a", "1", None).await?;
            sim.fault(&format!("kind = 'stale-member', place = 'm{}', duration_ms = 900", follower + 1)).await?;
            writer.put(if change == "undone" { "k/b" } else { "k/a" }, "2", None).await?;
            writer.delete("k/b", None).await?;
            let options = GetOptions::new().with_prefix().with_serializable();
            reader.get("k/", Some(if change == "count" { options.with_count_only() } else { options })).await?;
            Ok(())
        });
        assert_eq!(why.is_none(), is_met, "{change}: {why:?}");
    }
}

#[tokio::test]
async fn a_pass_names_calls_without_keys_and_transactions_that_only_read() -> Outcome {
    let program = async |mut client: Client| {
        _ = client.lease_grant(60, None).await;
        _ = client.txn(Txn::new().and_then([TxnOp::get("k", None)])).await;
        Ok(true)
    };
    let result = drive(&["--each-call=lost-reply"], program).await?;
    let gaps = json!(["no txn of \"k\" failed", "no lease_grant timed out without an effect"]);
    assert!(result["verdict"] == "ok" && result["untested"] == gaps, "{result:#}");
    let result = drive(&["--each-call=lost-request"], program).await?;
    assert!(result["verdict"] == "ok" && result["untested"] == json!(["no lease_grant lost its reply"]), "{result:#}");
    Ok(())
}

#[tokio::test]
async fn a_selection_names_the_faults_of_the_scenario_that_it_leaves_out() -> Outcome {
    let file = scenario("{ kind = 'watch-cut', at_ms = 0, duration_ms = 10 }")?;
    for flag in ["--each-call", "--only=none"] {
        let program = async |mut client: Client| {
            _ = client.put("k", "v", None).await;
            Ok(true)
        };
        let result = drive(&[&file.path().to_string_lossy(), flag], program).await?;
        assert_eq!(result["untested"], json!(["the scenario's `watch-cut` was left out"]), "{result:#}");
    }
    Ok(())
}

#[tokio::test]
async fn a_watch_is_held_back_after_any_read_of_one_of_its_keys() -> Outcome {
    let run = async |read: &str| {
        let program = async |mut client: Client| {
            let prefix = Some(GetOptions::new().with_prefix());
            match read {
                "txn" => _ = client.txn(Txn::new().and_then([TxnOp::get("c/", prefix)])).await?,
                "comparison" => _ = client.txn(Txn::new().when([Compare::version("c/a", CompareOp::Equal, 0)])).await?,
                "wider" => _ = client.get("c", prefix).await?,
                key => _ = client.get(key, None).await?,
            }
            let mut watch = client.watch("c/", Some(WatchOptions::new().with_prefix())).await?;
            let is_created = timeout(SECOND, watch.message()).await.is_ok();
            client.put("c/a", "v", None).await?;
            Ok(is_created || watch.message().await?.is_some())
        };
        let result = drive(&["--only=watch-cut@watch:1"], program).await?;
        let is_missed = result["runs"][0]["story"].to_string().contains("had no start revision");
        assert_eq!(is_missed, read != "d", "{read}: {result:#}");
        Outcome::Ok(())
    };
    tokio::try_join!(run("txn"), run("comparison"), run("wider"), run("c/a"), run("d")).map(drop)
}

#[tokio::test]
async fn a_stale_read_tests_only_its_own_directory() -> Outcome {
    let program = async |mut client: Client| {
        let leader = client.status().await?.leader();
        let mut members = client.member_list().await?.members().to_vec();
        members.sort_by_key(|member| member.id() != leader);
        Client::connect(members[1].client_urls(), None).await?.put("stats/a", "v", None).await?;
        let mut reader = Client::connect(members[0].client_urls(), None).await?;
        for key in ["stats/a", "config/a"] {
            reader.get(key, Some(GetOptions::new().with_serializable())).await?;
        }
        Ok(true)
    };
    let result = drive(&["--only=stale-member@range:1"], program).await?;
    let is_named = |directory| is_untested(&result, &format!("no serializable range of {directory:?} was stale"));
    assert!(is_named("config/") && !is_named("stats/"), "{result:#}");
    Ok(())
}

#[tokio::test]
async fn a_watch_that_begins_after_the_programs_own_write_has_no_gap_for_that_key() -> Outcome {
    for (written, has_gap) in [("k", false), ("other", true)] {
        let program = async |mut client: Client| {
            let mut watch = client.watch("k", None).await?;
            watch.message().await?;
            client.put("k", "v", None).await?;
            assert!(watch.message().await.is_err());
            let revision = client.put(written, "w", None).await?.header().ok_or("no header")?.revision();
            let options = WatchOptions::new().with_start_revision(revision + 1);
            client.watch("k", Some(options)).await?.message().await?;
            Ok(true)
        };
        let result = drive(&["--only=watch-cut@put:1"], program).await?;
        assert_eq!(result["runs"][0]["warnings"].to_string().contains("watch gap"), has_gap, "{result:#}");
    }
    Ok(())
}

#[tokio::test]
async fn the_junit_xml_of_each_call_names_what_was_not_tested() -> Outcome {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("junit.xml");
    let program = async |mut client: Client| {
        _ = client.put("k", "v", None).await;
        Ok(true)
    };
    drive(&["--each-call", "--max-runs=1", "--junit", &path.to_string_lossy()], program).await?;
    let xml = std::fs::read_to_string(path)?;
    assert!(xml.contains("--max-runs left out 1 of the faults"), "{xml}");
    Ok(())
}

#[tokio::test]
async fn a_lock_that_nobody_takes_over_is_named() -> Outcome {
    for is_rival_late in [false, true] {
        let program = async |mut client: Client| {
            let contend = async |client: &mut Client| {
                let lease = client.lease_grant(60, None).await?.id();
                let key = format!("l/{lease:x}");
                let put = TxnOp::put(&*key, "", Some(PutOptions::new().with_lease(lease)));
                client.txn(Txn::new().when([Compare::version(key, CompareOp::Equal, 0)]).and_then([put])).await
            };
            contend(&mut client).await?;
            contend(&mut client).await?;
            // The fault ends the leases of the holder and of the waiter.
            client.get("l/", Some(GetOptions::new().with_prefix())).await?;
            if is_rival_late {
                contend(&mut client).await?;
            }
            Ok(true)
        };
        let result = drive(&["--only=lease-expiry@range:1"], program).await?;
        let is_named = is_untested(&result, "nobody took over \"l\" after its holder's lease had expired");
        assert_eq!(is_named, !is_rival_late, "{result:#}");
    }
    Ok(())
}

#[tokio::test]
async fn a_scenario_whose_faults_are_all_left_out_says_so() -> Outcome {
    let file = scenario("{ kind = 'program-pause', at_ms = 0, duration_ms = 10 }")?;
    let program = async |mut client: Client| Ok(client.put("k", "v", None).await.is_ok());
    let result = drive(&[&file.path().to_string_lossy()], program).await?;
    assert_eq!(result["detail"], "each fault of the scenario was left out", "{result:#}");
    Ok(())
}

#[tokio::test]
async fn steps_of_one_kind_in_one_line_do_not_cover_for_each_other() -> Outcome {
    let file = scenario("")?;
    // Of two faults that start at once, either may cut the watch.
    let steps = "['watch-cut for 50ms', 'sleep 100ms', 'watch-cut for 50ms', 'sleep 100ms']";
    std::fs::write(&file, format!("name = 'x'\nnodes = 1\nsteps = {steps}\nprogram = {{}}"))?;
    let program = async |mut client: Client, control: Control| {
        let mut watch = client.watch("k", None).await?;
        watch.message().await?;
        control.post("begin").await?;
        assert!(watch.message().await.is_err());
        while !fault(&control, "status").await?.contains("\"steps_left\":0") {}
        Ok(true)
    };
    let result = drive_with_control(&[&file.path().to_string_lossy(), "--ready-on-begin"], program).await?;
    let gap = |step| format!("no `watch-cut` in line 3 (step {step}) had an effect on the program");
    assert!(!is_untested(&result, &gap(1)) && is_untested(&result, &gap(3)), "{result:#}");
    Ok(())
}
