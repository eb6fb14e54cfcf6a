//! The reruns of `detcd-sim serve`: faults that are tied to calls, and shrinking. The test itself is the program.

use std::process::Stdio;
use std::time::Duration;

use detcd_server_sim::Outcome;
use etcd_client::{Client, ConnectOptions, GetOptions, PutOptions, Txn, TxnOp};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// Runs `program` whenever `serve --driven` asks for it, with a client of the first member. Returns the result.
pub async fn drive(flags: &[&str], mut program: impl AsyncFnMut(Client) -> Outcome<bool>) -> Outcome<Value> {
    drive_with_control(flags, async |client, _| program(client).await).await
}

/// The control API's address.
pub struct Control(pub String);

impl Control {
    pub async fn post(&self, path: &str) -> Outcome {
        let mut stream = tokio::net::TcpStream::connect(self.0.trim_start_matches("http://")).await?;
        stream.write_all(format!("POST /{path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let status = BufReader::new(stream).lines().next_line().await?;
        assert!(status.is_some_and(|it| it.contains("200")));
        Ok(())
    }
}

pub async fn drive_with_control(
    flags: &[&str],
    mut program: impl AsyncFnMut(Client, Control) -> Outcome<bool>,
) -> Outcome<Value> {
    let (out, mut command) = (tempfile::tempdir()?, tokio::process::Command::new(env!("CARGO_BIN_EXE_detcd-serve")));
    command.args(["serve", "--driven"]).args(flags).args(["--", "test"]).current_dir(&out).env_remove("DETCD_SEEDS");
    let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let (mut stdin, stdout) = server.stdin.take().zip(server.stdout.take()).ok_or("pipes")?;
    let mut lines = BufReader::new(stdout).lines();
    loop {
        let message: Value = serde_json::from_str(&lines.next_line().await?.ok_or("no result")?)?;
        let Some(endpoints) = message["env"]["ETCD_ENDPOINTS"].as_str() else {
            assert_eq!(server.wait().await?.code().map(i64::from), message["status"].as_i64());
            return Ok(message);
        };
        let user = message["env"]["DETCD_USER"].as_str().and_then(|it| it.split_once(':'));
        let options = user.map(|(name, password)| ConnectOptions::new().with_user(name, password));
        let client = Client::connect(Vec::from_iter(endpoints.split(',').take(1)), options).await?;
        let control = Control(message["env"]["DETCD_CONTROL"].as_str().ok_or("no control API")?.into());
        let result = program(client, control).await;
        let output = result.as_ref().map_or_else(ToString::to_string, |_| String::new());
        let has_failed = !matches!(result, Ok(true)) && output != "skip";
        let answer = json!({ "status": u8::from(has_failed), "skipped": output == "skip", "output": output });
        stdin.write_all(format!("{answer}\n").as_bytes()).await?;
    }
}

#[track_caller]
fn assert_fails(result: &Value, only: &str, story: &str) {
    let run = result["runs"].as_array().and_then(|runs| runs.last()).expect("a run");
    assert!(result["status"] == 1 && run["shrunk"]["only"] == only, "{result:#}");
    assert!(result["summary"].as_str().is_some_and(|summary| summary.contains(story)), "{result:#}");
}

/// Writes a scenario for one member.
pub fn scenario(faults: &str) -> Outcome<tempfile::NamedTempFile> {
    let file = tempfile::Builder::new().suffix(".toml").tempfile()?;
    std::fs::write(&file, format!("name = 'x'\nwhy = ''\nnodes = 1\nprogram = {{}}\nfaults = [{faults}]"))?;
    Ok(file)
}

async fn retry_blindly(mut client: Client) -> Outcome<bool> {
    while client.put("k", "v", None).await.is_err() {}
    loop {
        if let Ok(found) = client.get("k", None).await {
            return Ok(found.kvs()[0].version() == 1);
        }
    }
}

#[tokio::test]
async fn a_lost_reply_fails_a_blind_retry_every_time_and_a_lost_request_never() -> Outcome {
    let result = drive(&["--each-call"], retry_blindly).await?;
    assert_fails(&result, "lost-reply@put:1", "took effect a second time, at revision 3");
    assert_eq!(result["runs"][1]["shrunk"]["failed"], 5);
    assert_eq!(result["runs"][1]["again"], "DETCD_SEEDS=0 DETCD_ONLY=lost-reply@put:1 test");

    let result = drive(&["--each-call=lost-request", "--deny-warnings"], retry_blindly).await?;
    let runs = result["runs"].as_array().ok_or("runs")?;
    let met = Vec::from_iter(runs.iter().map(|run| json!([run["only"], run["met"]["requests_lost"]])));
    assert_eq!(json!(met), json!([["none", 0], ["lost-request@put:1", 1], ["lost-request@range:1", 1]]));
    assert!(result["verdict"] == "ok" && result["status"] == 0, "{result:#}");
    Ok(())
}

#[tokio::test]
async fn a_fault_is_not_blamed_if_the_program_cannot_run_twice() -> Outcome {
    let mut runs = 0;
    let program = async |mut client: Client| {
        runs += 1;
        Ok(client.put("k", "v", None).await.is_ok() && runs == 1)
    };
    assert_fails(&drive(&["--each-call", "--shrink-for=1ms"], program).await?, "none", "also fails without");
    Ok(())
}

#[tokio::test]
async fn a_write_breaks_the_watch_of_its_key() -> Outcome {
    for kind in ["watch-cut", "watch-compact"] {
        let program = async |mut client: Client| {
            let mut watch = client.watch("k", None).await?;
            watch.message().await?;
            client.put("unwatched", "v", None).await?;
            client.put("k", "v", None).await?;
            let is_compacted = client.get("unwatched", Some(GetOptions::new().with_revision(3))).await.is_err();
            let is_cut = watch.message().await.is_err();
            // Without the compaction, the run passes, and so fails this test.
            Ok(!is_cut || is_compacted != (kind == "watch-compact"))
        };
        let result = drive(&[&format!("--each-call={kind}"), "--shrink-for=1ms"], program).await?;
        assert_fails(&result, &format!("{kind}@put:2"), "so it got no event for the change of \"k\"");
    }
    Ok(())
}

#[tokio::test]
async fn a_lease_expires_and_a_read_is_stale_also_for_a_restricted_user() -> Outcome {
    let program = async |mut client: Client| {
        assert!(client.put("other", "v", None).await.is_err());
        let lease = client.lease_grant(60, None).await?.id();
        client.put("app/k", "v", Some(PutOptions::new().with_lease(lease))).await?;
        Ok(client.get("app/k", None).await?.count() == 1)
    };
    let result = drive(&["--each-call=lease-expiry", "--shrink-for=1ms", "--user=me:secret:app/"], program).await?;
    assert_fails(&result, "lease-expiry@put:2", "the lease of \"app/k\" (TTL 60 s) expired");

    let program = async |mut client: Client| {
        // The leader has applied a write by the time that a follower answers it.
        let (leader, mut members) = (client.status().await?.leader(), client.member_list().await?.members().to_vec());
        members.sort_by_key(|member| member.id() != leader);
        Client::connect(members[1].client_urls(), None).await?.put("k", "v", None).await?;
        let mut leader = Client::connect(members[0].client_urls(), None).await?;
        Ok(leader.get("k", Some(GetOptions::new().with_serializable())).await?.count() == 1)
    };
    let result = drive(&["--each-call=stale-member", "--shrink-for=1ms"], program).await?;
    assert_fails(&result, "stale-member@range:1", "it missed the change of \"k\" at revision 2");
    Ok(())
}

#[tokio::test]
async fn timed_faults_shrink_to_the_one_that_matters_although_the_program_is_flaky() -> Outcome {
    let file = tempfile::Builder::new().suffix(".toml").tempfile()?;
    let scenario = "name = 'x'\nwhy = ''\nnodes = 1\nprogram = {}\nphases.warmup_ms = 0\nfaults = [
        { kind = 'watch-cut', at_ms = [0, 1], duration_ms = '20s' },
        { kind = 'withheld-keepalives', at_ms = 0, duration_ms = '20s' },
        { kind = 'lost-reply', at_ms = 0, duration_ms = '20s' }]";
    std::fs::write(&file, scenario)?;
    let mut failures = 0;
    let program = async |client| {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let has_passed = retry_blindly(client).await?;
        failures += u32::from(!has_passed);
        Ok(has_passed || failures % 2 == 0)
    };
    let result = drive(&[&file.path().to_string_lossy(), "--startup-faults"], program).await?;
    let shrunk = &result["runs"][0]["shrunk"];
    let only = shrunk["only"].as_str().filter(|it| it.starts_with("lost-reply@") && !it.contains(','));
    assert_fails(&result, only.unwrap_or("one lost reply"), "it failed again in 2 of 5 runs");
    Ok(())
}

#[tokio::test]
async fn the_fault_phase_begins_after_the_first_calls() -> Outcome {
    let file = scenario("{ kind = 'lost-reply', at_ms = 0, duration_ms = '25s' }")?;
    let program = async |mut client: Client| {
        let mut successes = 0;
        while client.put("k", "v", None).await.is_ok() {
            successes += 1;
        }
        Ok(successes >= 20)
    };
    let result = drive(&[&file.path().to_string_lossy(), "--ready-after-calls=20"], program).await?;
    assert!(
        result["verdict"] == "ok" && result["untested"] == json!(["no put of \"k\" timed out without an effect"]),
        "{result:#}"
    );
    Ok(())
}

#[tokio::test]
async fn a_pass_names_what_has_met_no_fault() -> Outcome {
    let program = async |mut client: Client| {
        let lease = client.lease_grant(60, None).await?.id();
        client.lease_keep_alive(lease).await?;
        client.campaign("chief", "me", lease).await?;
        client.watch("k", None).await?.message().await?;
        Ok(true)
    };
    let result = drive(&["--ready-on-begin"], program).await?;
    assert_eq!(result["detail"], "the program was never ready for faults: it has not sent `begin`");
    let expected = [
        "no holder of \"chief\" lost its lease",
        "no lease of \"chief/\" (TTL 60 s) expired",
        "no watch of \"k\" was cut",
        "no lease_grant lost its reply",
        "no txn of \"chief/\" lost its reply",
    ];
    for gap in expected.into_iter().chain(["fault `program-crash` was left out"]) {
        assert!(result["untested"].as_array().is_some_and(|all| all.contains(&json!(gap))), "{gap}: {result:#}");
        // The summary joins the calls that have the same gap.
        let joined = "no lease_grant or txn of \"chief/\" lost its reply";
        let clause = if gap.ends_with("its reply") { joined } else { gap };
        assert!(result["summary"].as_str().is_some_and(|it| it.contains(clause)), "{gap}: {result:#}");
    }
    Ok(())
}

#[tokio::test]
async fn shrinking_does_not_accept_another_error_with_the_same_status() -> Outcome {
    let file = scenario("{ kind = 'lost-reply', at_ms = 0, duration_ms = '25s' }")?;
    let mut runs = 0;
    let program = async |mut client: Client| {
        runs += 1;
        if runs == 2 {
            return Err("OSError: the port is in use\nFAILED (failures=1)".into());
        }
        while client.put("k", "v", None).await.is_ok() {}
        Err(format!("AssertionError: job {runs} has no owner\nFAILED (failures=1)").into())
    };
    let result = drive(&[&file.path().to_string_lossy()], program).await?;
    assert_fails(&result, "lost-reply@2000ms", "it failed again in 5 of 5 runs");
    assert_eq!(result["explained_run"], 6);
    Ok(())
}

#[tokio::test]
async fn shrinking_does_not_accept_a_bare_assertion_from_another_line() -> Outcome {
    let mut runs = 0;
    let program = async |mut client: Client| {
        runs += 1;
        let line = if client.put("k", "v", None).await.is_ok() { 1 } else { 2 };
        if runs == 1 {
            Ok(true)
        } else {
            Err(format!("File \"a.py\", line {line}\nAssertionError: False is not true").into())
        }
    };
    let result = drive(&["--each-call", "--shrink-for=1ms"], program).await?;
    assert_fails(&result, "lost-reply@put:1", "its reply was lost");
    Ok(())
}

#[tokio::test]
async fn each_case_gets_its_faults_or_is_named() -> Outcome {
    for (steps, faults, gaps) in [("begin heal begin", 2, 0), ("begin begin", 1, 1), ("begin?provisional begin", 1, 0)]
    {
        let program = async |mut client: Client, control: Control| {
            for step in steps.split(' ') {
                control.post(step).await?;
                _ = client.put("k", "v", None).await;
            }
            Ok(true)
        };
        let result = drive_with_control(&["--each-call=lost-reply,lost-request"], program).await?;
        let count = |field: &str| result[field].as_array().map(Vec::len);
        assert_eq!((count("runs"), count("untested")), (Some(1 + 2 * faults), Some(gaps)), "{result:#}");
    }
    Ok(())
}

#[tokio::test]
async fn a_released_or_abandoned_lease_and_a_fresh_transaction_are_not_tested() -> Outcome {
    let program = async |mut client: Client| {
        for (key, ttl_s) in [("released", 60), ("abandoned", 2)] {
            let lease = client.lease_grant(ttl_s, None).await?.id();
            client.put(key, "", Some(PutOptions::new().with_lease(lease))).await?;
        }
        client.delete("released", None).await?;
        client.txn(serializable_txn()).await?;
        while client.get("abandoned", None).await?.count() > 0 {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(true)
    };
    let untested = drive(&["--ready-on-begin"], program).await?["untested"].to_string();
    assert!(["released", "abandoned", "serializable"].iter().all(|it| untested.contains(it)), "{untested}");
    Ok(())
}

fn serializable_txn() -> Txn {
    Txn::new().and_then([TxnOp::get("k", Some(GetOptions::new().with_serializable()))])
}

#[tokio::test]
async fn a_serializable_transaction_is_stale() -> Outcome {
    let program = async |mut client: Client| {
        let leader = client.status().await?.leader();
        let mut members = client.member_list().await?.members().to_vec();
        members.sort_by_key(|member| member.id() != leader);
        Client::connect(members[1].client_urls(), None).await?.put("k", "v", None).await?;
        let response = Client::connect(members[0].client_urls(), None).await?.txn(serializable_txn()).await?;
        Ok(matches!(&response.op_responses()[0], etcd_client::TxnOpResponse::Get(found) if found.count() == 1))
    };
    let result = drive(&["--each-call=stale-member", "--shrink-for=1ms"], program).await?;
    assert_fails(&result, "stale-member@txn:1", "it missed the change of \"k\" at revision 2");
    Ok(())
}

#[tokio::test]
async fn a_skip_a_missed_minimum_and_a_bound_without_samples_are_inconclusive() -> Outcome {
    let program = async |mut client: Client| Ok(client.put("k", "v", None).await.map(|_| true).or(Err("skip"))?);
    let result = drive(&["--each-call=lost-reply"], program).await?;
    assert_eq!(result["detail"], "the test has skipped itself");
    assert_eq!(
        result["untested"],
        json!(["no put of \"k\" lost its reply", "no put of \"k\" timed out without an effect"])
    );

    let file = scenario("")?;
    std::fs::write(&file, std::fs::read_to_string(&file)? + "\nexpect = { ops = 9, read_p99_ms_max = 9 }")?;
    let result = drive(&[&file.path().to_string_lossy()], program).await?;
    assert_eq!(result["detail"], "[expect] is not met: 1 of 9 acknowledged operations, no sample for read_p99_ms_max");
    let result = drive(&[&file.path().to_string_lossy(), "--each-call=lost-reply"], program).await?;
    assert_eq!(result["runs"][0]["detail"], "[expect] is not met: no sample for read_p99_ms_max", "{result:#}");
    Ok(())
}

#[tokio::test]
async fn the_time_after_the_faults_counts_up_to_the_heal() -> Outcome {
    let file = scenario("{ kind = 'lost-reply', at_ms = 0, duration_ms = 50 }")?;
    let program = async |_, control: Control| {
        tokio::time::sleep(Duration::from_secs(2)).await;
        control.post("heal").await.map(|()| true)
    };
    std::fs::write(&file, std::fs::read_to_string(&file)? + "\nphases = { warmup_ms = 0, faults_ms = 100 }")?;
    let result = drive_with_control(&[&file.path().to_string_lossy(), "--startup-faults"], program).await?;
    assert!(result["runs"][0]["outlasted_faults_ms"].as_u64() > Some(1_000), "{result:#}");
    Ok(())
}

#[tokio::test]
async fn a_pass_names_each_sort_of_call_and_each_case_that_no_fault_has_hit() -> Outcome {
    let file = scenario("{ kind = 'lost-reply', at_ms = 0, duration_ms = '25s' }")?;
    let program = async |mut client: Client, control: Control| {
        client.put("setup", "", None).await?;
        control.post("begin").await?;
        while client.put("/beat", "", None).await.is_ok() {}
        client.put("/orders/a1/state", "", None).await?;
        client.get("/beat", None).await?;
        control.post("heal").await?;
        client.get("final", None).await?;
        control.post("begin").await.map(|()| true)
    };
    let result = drive_with_control(&[&file.path().to_string_lossy(), "--ready-on-begin"], program).await?;
    let expected = [
        "no range of \"/beat\" failed",
        "no case after the first `heal` got a planned fault; use --each-call",
        "no put of \"/orders/\" lost its reply",
        "no put of \"/beat\" timed out without an effect",
        "no put of \"/orders/\" timed out without an effect",
    ];
    assert_eq!(result["untested"], json!(expected));
    Ok(())
}

#[tokio::test]
async fn a_failure_that_no_fault_explains_names_the_last_error() -> Outcome {
    let file = scenario("")?;
    std::fs::write(&file, std::fs::read_to_string(&file)? + "\nknobs.quota = '100KB'")?;
    let program = async |mut client: Client| {
        while client.put("k", vec![b'v'; 40_000], None).await.is_ok() {}
        Ok(false)
    };
    let result = drive(&[&file.path().to_string_lossy()], program).await?;
    let line = result["summary"].as_str().and_then(|it| it.lines().find(|line| line.starts_with("last error: ")));
    assert!(line.is_some_and(|it| it.contains("the put of \"k\"") && it.contains("space exceeded")), "{result:#}");
    Ok(())
}
