//! Steps beside a user's program, and the faults that pause and kill a command.
#![allow(clippy::disallowed_methods, reason = "a program has a tokio runtime of its own")]

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use detcd_server_sim::{Outcome, Sim, Test};
use etcd_client::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};
use tokio::time::sleep;

use crate::effects::{client_of, why_inconclusive};
use crate::reruns::drive;

const PROGRAM: &str = env!("CARGO_BIN_EXE_detcd-serve");
const PAUSE: Duration = Duration::from_millis(20);
const FILL: &str = "{ until = 'fill 50 keys of 10KB', expect = 'space exceeded' }";

/// Returns a scenario whose steps are in line 3.
fn text(nodes: u32, steps: &str) -> String {
    format!("name = 'x'\nnodes = {nodes}\nsteps = [{steps}]\nknobs.quota = '100KB'\nprogram = {{}}")
}

fn file(steps: &str) -> Outcome<NamedTempFile> {
    let file = tempfile::Builder::new().suffix(".toml").tempfile()?;
    std::fs::write(&file, text(1, steps))?;
    Ok(file)
}

fn test(steps: &str) -> Test {
    Test::new("steps").scenario(&text(3, steps)).seeds(0..1).shrink_runs(0).out(env!("CARGO_TARGET_TMPDIR"))
}

/// Writes until the quota is full.
async fn write_until_refused(client: &mut Client) {
    while !client.put("k", "v", None).await.is_err_and(|error| error.to_string().contains("space exceeded")) {
        sleep(PAUSE).await;
    }
}

/// Makes one call, which begins the steps, and waits until the last step has written the key `done`.
async fn read_until_done(mut client: Client) -> Outcome<bool> {
    while client.get("done", None).await?.count() == 0 {
        sleep(PAUSE).await;
    }
    Ok(true)
}

#[test]
fn a_rust_test_fails_on_the_quota_that_steps_fill_and_the_steps_shrink() {
    let test = test(&format!("'put a 1', 'kill leader', {{ until = 'new leader' }}, {FILL}, 'sleep 5s'"));
    let failure = test.shrink_runs(12).find_failure(async |sim: Sim| {
        let mut client = sim.client().await;
        let written = tokio::time::timeout(Duration::from_secs(6), write_until_refused(&mut client)).await;
        if written.is_ok() { Err("the quota is full".into()) } else { Ok(()) }
    });
    let failure = failure.expect("it fails");
    assert!(failure.story.iter().any(|it| it.contains("space exceeded\", after the step `until fill")), "{failure}");
    assert!(failure.faults.iter().any(|it| it.starts_with("step `until fill")), "{failure}");
    let shrunk = std::fs::read_to_string(failure.shrunk.expect("a scenario").0).expect("a file");
    assert!(shrunk.contains("fill 50") && !shrunk.contains("put a 1"), "{shrunk}");
}

#[test]
fn a_step_can_wait_for_the_program_and_fails_the_test_if_its_expectation_does_not_hold() {
    let steps = "{ until = 'get k', expect = 'k=v', within = '1s' }, 'lost-reply for 1s'";
    test(steps).run(async |sim| {
        let mut client = sim.client().await;
        while client.put("k", "v", None).await.is_ok() {
            sleep(PAUSE).await;
        }
        sim.outlast_faults().await?;
        assert!(sim.now() < Duration::from_secs(10), "the last step ends the fault phase");
        Ok(())
    });
    let failure = test(steps).find_failure(async |sim| sim.outlast_faults().await).expect("it fails");
    assert!(failure.violation.contains("line 3: `until get k`: after 1s"), "{failure}");
}

#[test]
fn the_next_step_waits_for_a_lease_expiry_or_a_leader_change() {
    let steps = "'lease grant 60', 'lease-expiry', { do = 'lease list', expect = 'count 0' }, \
        'leader-change', { until = 'new leader', within = '1ms' }";
    test(steps).run(async |sim| sim.outlast_faults().await);
}

#[test]
fn heal_cancels_the_remaining_steps_and_starts_the_members_that_they_have_added() {
    let steps = "{ until = 'member add m4 --learner' }, 'crash m1', 'put ready 1', 'sleep 1s', 'put late 1'";
    test(steps).run(async |sim| {
        assert_eq!(sim.endpoints().len(), 3);
        let mut client = sim.connect(&sim.endpoints()[1..], None).await?;
        while !client.get("ready", None).await.is_ok_and(|found| found.count() == 1) {
            sleep(PAUSE).await;
        }
        // A fault on demand has an ID of its own, so it ends without those of the steps.
        sim.fault("kind = 'lease-expiry'").await?;
        sim.heal().await?;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(client.get("late", None).await?.count(), 0);
        assert!(client.member_list().await?.members().iter().any(|member| member.name() == "m4"));
        Ok(())
    });
}

#[test]
fn a_removal_is_met_by_a_refused_connection_and_leaves_an_outage_unmeasured() {
    let run = |bound: &str, turns_to_it: bool| {
        let fields = format!("nodes = 3\nsteps = ['sleep 1s', {{ until = 'member remove m1' }}, 'sleep 5s']\n{bound}");
        why_inconclusive(&fields, async move |sim| {
            sim.outlast_faults().await?;
            if turns_to_it {
                assert!(client_of(sim, 0).await?.put("k", "v", None).await.is_err());
            }
            Ok(client_of(sim, 1).await?.put("k", "v", None).await.map(drop)?)
        })
    };
    assert_eq!(run("", true), None);
    assert!(run("", false).is_some());
    let why = run("expect.write_outage_ms_max = 60_000", true).expect("it is inconclusive");
    assert!(why.contains("the removal of m1 kept from the members"), "{why}");
}

#[test]
fn an_error_counts_for_one_step() {
    let steps = "'sleep 6s', 'defrag', { until = 'member remove m1' }, { do = 'defrag', via = 'm2' }, 'sleep 1s'";
    let failure = test(steps).find_failure(async |sim| {
        let mut client = client_of(sim, 0).await?;
        sleep(Duration::from_secs(6)).await;
        loop {
            if let Err(error) = client.put("k", "v", None).await {
                sim.outlast_faults().await?;
                return Err(error.into());
            }
        }
    });
    let story = failure.expect("it fails").story;
    assert!(matches!(&story[..], [line] if line.contains("after the step `until member remove m1`")), "{story:?}");
}

#[tokio::test]
async fn a_full_quota_is_tested_only_if_it_refuses_a_call_of_the_program() -> Outcome {
    let file =
        file(&format!("{FILL}, 'del fill/ --prefix', 'compact $rev', {{ until = 'alarm disarm' }}, 'put done 1'"))?;
    let result = drive(&[&file.path().to_string_lossy()], async |client| {
        read_until_done(client).await?;
        // The last step still has to get its response.
        sleep(Duration::from_secs(1)).await;
        Ok(true)
    })
    .await?;
    assert_eq!(result["verdict"], "inconclusive", "{result:#}");
    assert!(result["untested"].to_string().contains("no call or watch met the step `until fill"), "{result:#}");

    let file = self::file(FILL)?;
    let result = drive(&[&file.path().to_string_lossy()], async |mut client| {
        write_until_refused(&mut client).await;
        sleep(Duration::from_secs(1)).await;
        Ok(true)
    })
    .await?;
    assert_eq!(result["verdict"], "ok", "{result:#}");
    Ok(())
}

#[tokio::test]
async fn a_program_that_ends_before_the_steps_is_inconclusive_and_their_calls_are_not_its_own() -> Outcome {
    let file = file("'put a 1', 'put b 1', 'program-pause for 1ms', 'put done 1', 'sleep 1m', 'get a'")?;
    let mut calls = 0;
    let result = drive(&[&file.path().to_string_lossy()], async |mut client| {
        calls += 1;
        while client.get("done", None).await?.count() == 0 {
            calls += 1;
        }
        Ok(true)
    })
    .await?;
    assert!(result["verdict"] == "inconclusive" && result["runs"][0]["successful_calls"] == calls, "{result:#}");
    assert!(result["detail"].to_string().contains("before the end of the step"), "{result:#}");
    assert!(result["untested"].to_string().contains("`get a` in line 3"), "{result:#}");
    Ok(())
}

#[tokio::test]
async fn the_steps_are_selected_and_shrunk_as_one_fault() -> Outcome {
    let file = file("'put done 1'")?;
    let path = file.path().to_string_lossy();
    let program =
        async |client| Ok(tokio::time::timeout(Duration::from_secs(1), read_until_done(client)).await.is_err());
    let result = drive(&[&path, "--shrink-for=2s"], program).await?;
    assert!(result["status"] == 1 && result["runs"][0]["shrunk"]["only"] == "steps", "{result:#}");
    assert_eq!(drive(&[&path, "--only=steps"], program).await?["status"], 1);
    assert_eq!(drive(&[&path, "--only=none"], program).await?["status"], 0);
    Ok(())
}

/// Runs `script` under `serve`, in a new directory. In the script, `$0` is `detcd-serve`.
fn serve(steps: &str, flag: &str, script: &str) -> Outcome<(Value, TempDir)> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("x.toml"), text(1, steps))?;
    let mut command = Command::new(PROGRAM);
    command.args([
        "serve",
        "x.toml",
        "--ready-on-begin",
        "--json",
        "--no-shrink",
        flag,
        "--",
        "sh",
        "-ec",
        script,
        PROGRAM,
    ]);
    let output = command.current_dir(&directory).output()?;
    Ok((serde_json::from_slice(&output.stdout).map_err(|_| format!("{output:?}"))?, directory))
}

/// Returns whether the process whose ID is in this file has exited.
fn has_exited(directory: &TempDir, name: &str) -> Outcome<bool> {
    let pid = std::fs::read_to_string(directory.path().join(name))?;
    let state = Command::new("ps").args(["-o", "stat=", "-p", pid.trim()]).output()?.stdout;
    Ok(matches!(state.trim_ascii().first(), None | Some(b'Z')))
}

#[test]
fn a_crash_kills_the_children_of_the_command_and_starts_it_again() -> Outcome {
    let script = r#"if [ -e child ]; then exit 7; fi; sleep 600 & echo $! >child; "$0" fault begin; wait"#;
    let (result, directory) = serve("'program-crash for 500ms'", "--timeout=1m", script)?;
    assert!(result["status"] == 7 && has_exited(&directory, "child")?, "{result:#}");
    Ok(())
}

#[test]
#[cfg(target_os = "linux")]
fn a_short_halt_counts_only_if_no_child_has_left_the_process_group() -> Outcome {
    for (kind, wrapper, halts) in [("crash", "timeout 60", 0), ("pause", "timeout 60", 0), ("crash", "", 1)] {
        let child = r#"'"$0" fault begin; until [ -e done ] || [ ! -e x.toml ]; do sleep 0.02; done'"#;
        let script = format!(
            r#"if mkdir started; then {wrapper} sh -c {child} "$0" & fi
            until "$0" fault status | grep '"steps_left":0'; do sleep 0.05; done; touch done"#
        );
        let (result, _) = serve(&format!("'program-{kind} for 100ms', 'sleep 200ms'"), "--timeout=1m", &script)?;
        assert!(result["status"] == 0 && result["runs"][0]["met"]["programs_halted"] == halts, "{kind}: {result:#}");
    }
    Ok(())
}

#[test]
fn a_paused_command_continues_when_the_fault_ends() -> Outcome {
    // Without the pause, it would see the fault.
    let script = r#""$0" fault begin; until "$0" fault status | grep '"steps_left":0'; do sleep 0.05; done
        "$0" fault status | grep '"faults":\[\]'"#;
    let (result, _) = serve("'program-pause for 3s'", "--timeout=1m", script)?;
    assert_eq!(result["status"], 0, "{result:#}");
    Ok(())
}

#[test]
fn a_timeout_or_a_signal_ends_a_paused_command_and_lets_it_clean_up() -> Outcome {
    let start = r#"trap 'touch cleaned; exit' TERM; sleep 600 & echo $! >child; "$0" fault begin; wait"#;
    let (result, directory) = serve("'program-pause for 10m'", "--timeout=2s", start)?;
    assert!(result["status"] == 124 && has_exited(&directory, "child")?, "{result:#}");
    assert!(directory.path().join("cleaned").exists());

    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("x.toml"), text(1, "'program-pause for 10m'"))?;
    let mut command = Command::new(PROGRAM);
    command.args(["serve", "x.toml", "--ready-on-begin", "--", "sh", "-ec", start, PROGRAM]).current_dir(&directory);
    let mut server = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(server.stderr.take().ok_or("a pipe")?).lines();
    lines.find(|line| line.as_ref().is_ok_and(|line| line.contains("is paused"))).ok_or("it was not paused")??;
    kill_process(Pid::from_child(&server), Signal::INT)?;
    assert!(server.wait()?.code() == Some(130) && has_exited(&directory, "child")?);
    assert!(directory.path().join("cleaned").exists());
    Ok(())
}

#[test]
fn a_step_that_faults_for_cuts_off_names_that_flag() -> Outcome {
    let (result, _) = serve("'sleep 1m'", "--faults-for=100ms", r#""$0" fault begin; exec sleep 60"#)?;
    assert!(result["detail"].to_string().contains("raise --faults-for"), "{result:#}");
    Ok(())
}

#[test]
fn a_step_that_cannot_run_beside_a_program_is_refused_with_its_line() -> Outcome {
    let file = tempfile::Builder::new().suffix(".toml").tempfile()?;
    for (steps, place) in [("'rate 5',\n'wipe m1'", "x:4"), ("'put a 1',\n'backup'", ".toml:4")] {
        std::fs::write(&file, format!("name = 'x'\nnodes = 3\nsteps = [{steps}]"))?;
        let output = Command::new(PROGRAM).arg("serve").arg(file.path()).args(["--", "true"]).output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        let is_named = message.contains(&format!("{place}: this step cannot run"));
        assert!(output.status.code() == Some(64) && is_named, "{message}");
    }
    Ok(())
}

#[test]
fn a_watch_that_requires_a_leader_ends_without_one() {
    let steps = include_str!("../../../../scenarios/tests/require-leader.toml");
    let scenario = detcd_sim::Scenario::parse("", &format!("{steps}[server]")).expect("valid");
    let report = detcd_server_sim::run(&scenario, 0, &Default::default(), None);
    assert_eq!((report.verdict, report.impact.steps.len()), (detcd_sim::Verdict::Ok, scenario.steps.len()));
}
