//! `detcd-sim serve` and `detcd-sim fault`, as processes.

use std::process::{Command, Output, Stdio};

use etcd_client::Client;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

const PROGRAM: &str = env!("CARGO_BIN_EXE_detcd-serve");

fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let Output { status, stdout, stderr } = Command::new(PROGRAM).args(arguments).output().expect("it starts");
    (status.code(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

#[test]
fn the_command_runs_for_each_seed_until_it_fails_and_leaves_a_report() {
    let out = tempfile::tempdir().expect("a directory");
    let script = r#"echo "ran $DETCD_SEED at $ETCD_ENDPOINTS"; "$0" fault pause m2; [ $DETCD_SEED -lt 4 ] || exit 7"#;
    let flags = ["serve", "--seeds", "3..9", "--no-shrink", "--out", &out.path().to_string_lossy()];
    let (status, text) = run(&[&flags[..], &["--", "sh", "-c", script, PROGRAM]].concat());
    assert_eq!(status, Some(7), "{text}");
    assert!(text.contains("ran 3 at http://127.0.0.1:") && text.contains("ran 4") && !text.contains("ran 5"), "{text}");
    assert_eq!(std::fs::read_dir(&out).expect("a directory").count(), 1);
    let report = std::fs::read_to_string(out.path().join("serve-clients-4.html")).expect("a report");
    assert!(report.contains("FAULT pause") && report.contains("exit status: 7"));
}

#[test]
fn mistakes_on_the_command_line_and_omitted_faults_are_named() {
    for (line, status, expected) in [
        ("serve --seeds 0..2", 64, "COMMAND"),
        ("serve -- ./missing", 64, "failed to run ./missing"),
        ("serve helthy", 64, "`healthy`"),
        ("serve emptied-disks -- true", 0, "left out fault `wipe`"),
        ("serve --only crash@1ms -- true", 64, "crash@1ms is not planned"),
        ("serve --only crash@put:1 -- true", 64, "such as lost-reply@put:1"),
        ("serve --allow gaps -- true", 64, "watch-gap"),
        ("serve --user me -- true", 64, "NAME:PASSWORD"),
        ("serve --ready-url https://localhost -- true", 64, "--ready-command"),
        ("serve --startup-faults --ready-on-begin -- true", 64, "cannot be used with"),
        ("serve --faults-for 1s -- true", 0, "inconclusive"),
        ("fault heal", 64, "DETCD_CONTROL"),
        ("fault kill m1", 64, "DETCD_CONTROL"),
    ] {
        let (actual, text) = run(&line.split(' ').collect::<Vec<_>>());
        assert!(actual == Some(status) && text.contains(expected), "{line}: {text}");
    }
}

#[test]
fn the_help_lists_each_kind_of_fault_once() {
    let (_, text) = run(&["fault", "--help"]);
    for kind in detcd_sim::scenario::FaultKind::ALL {
        assert!(text.matches(&format!("- {}:", kind.name())).count() <= 1, "{text}");
    }
    assert!(text.contains("- kill:"), "{text}");
}

#[test]
fn an_error_in_a_later_run_keeps_the_results_of_the_earlier_ones() {
    let out = tempfile::tempdir().expect("a directory");
    std::os::unix::fs::symlink("/bin/sh", out.path().join("sh")).expect("a link");
    let mut command = Command::new(PROGRAM);
    command.args(["serve", "healthy", "--seeds=0..2", "--json", "--junit=junit.xml", "--", "./sh", "-c", "rm sh"]);
    let output = command.current_dir(&out).output().expect("it starts");
    let json: Value = serde_json::from_slice(&output.stdout).expect("only JSON");
    assert!(output.status.code() == Some(64) && json["status"] == 64 && json["runs"][0]["seed"] == 0, "{output:?}");
    assert!(out.path().join("junit.xml").exists());
}

#[test]
fn a_run_that_has_tested_nothing_is_inconclusive_even_if_its_scenario_has_no_faults() {
    for (line, status, expected) in [
        ("serve --faults-for forever -- true", 0, "inconclusive: the program made no call"),
        ("serve --deny-inconclusive -- echo (cached)", 4, "-count=1"),
        ("serve --deny-warnings --seeds 0..2 -- true", 4, "(runs: 2, inconclusive: 2)"),
        ("serve Healthy --allow dead-watch -- true", 0, ": inconclusive: the program made no call"),
        ("serve healthy --deny-inconclusive -- true", 4, "inconclusive: the program made no call"),
    ] {
        let (actual, text) = run(&line.split(' ').collect::<Vec<_>>());
        assert!(actual == Some(status) && text.contains(expected), "{line}: {text}");
    }
}

#[test]
fn a_hang_and_a_signal_leave_a_report_json_and_junit_xml() {
    for (flag, last, status, verdict, element) in [
        ("--timeout=2s", "exec sleep 100", 124, "failed", "<failure message=\"failed: the command hangs"),
        ("--quiet", "kill $PPID; exec sleep 100", 143, "stopped", "<error message=\"stopped"),
        ("--quiet", "kill -QUIT $PPID; exec sleep 100", 131, "stopped", "<error message=\"stopped"),
    ] {
        let (out, script) = (tempfile::tempdir().expect("a directory"), format!("echo last words $((6 * 7)); {last}"));
        let mut command = Command::new(PROGRAM);
        command.args(["serve", "healthy", flag, "--json", "--junit=a/junit.xml", "--out=.", "--", "sh", "-c", &script]);
        let output = command.current_dir(&out).output().expect("it starts");
        let json: Value = serde_json::from_slice(&output.stdout).expect("only JSON");
        assert!(output.status.code() == Some(status) && json["verdict"] == verdict, "{output:?}");
        let read = |name: &str| std::fs::read_to_string(out.path().join(name)).expect("a file");
        assert!(read(json["runs"][0]["report"].as_str().expect("a path")).contains("last words 42"));
        assert!(read("a/junit.xml").contains(element), "{}", read("a/junit.xml"));
    }
}

#[test]
fn a_process_that_the_command_leaves_behind_is_stopped() {
    let mut command = Command::new(PROGRAM);
    // `output` would wait for this process, which has inherited the pipes.
    command.args(["serve", "healthy", "--no-capture", "--", "sh", "-c", "trap '' TERM; (sleep 60; echo alive) &"]);
    let output = command.output().expect("it starts");
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
}

#[test]
fn the_variables_of_etcdctl_can_be_left_out() {
    let script = "echo \"[$ETCDCTL_ENDPOINTS$ETCDCTL_USER$ETCDCTL_CACERT] $DETCD_USER\"; cat $DETCD_CACERT $DETCD_KEY";
    let (status, text) =
        run(&["serve", "healthy", "--no-etcdctl-env", "--tls=mutual", "--user=a:b", "--", "sh", "-c", script]);
    assert!(status == Some(0) && text.contains("[] a:b"), "{text}");
    assert!(text.contains("BEGIN CERTIFICATE") && text.contains("PRIVATE KEY"), "{text}");
}

#[tokio::test]
async fn faults_on_demand_reach_a_real_client() -> detcd_server_sim::Outcome {
    let mut command = tokio::process::Command::new(PROGRAM);
    let mut server = command.args(["serve", "healthy", "--quiet"]).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut lines, mut values) = (BufReader::new(server.stdout.take().ok_or("a pipe")?).lines(), Vec::new());
    for _ in 0..3 {
        values.push(lines.next_line().await?.ok_or("a line")?.split_once('=').ok_or("a variable")?.1.to_string());
    }
    let ask = |line: &str| run(&[vec!["fault", "--control", &values[2]], line.split(' ').collect()].concat()).1;
    let fault = |line: &str| {
        let text = ask(line);
        serde_json::from_str::<Value>(&text).expect(&text)
    };
    let mut client = Client::connect(values[0].split(',').collect::<Vec<_>>(), None).await?;
    assert!(client.member_list().await?.members().iter().all(|it| values[0].contains(&it.client_urls()[0])));

    fault("lost-reply");
    assert!(client.put("k", "v", None).await.is_err());
    assert_eq!(client.get("k", None).await?.count(), 1);

    let lease = client.lease_grant(20, None).await?.id();
    let (mut keeper, _responses) = client.lease_keep_alive(lease).await?;
    let mut skip = tokio::process::Command::new(PROGRAM);
    let skipped = skip.args(["fault", "--control", &values[2], "fast-forward", "--for", "25s"]).output();
    let renew = async {
        while keeper.keep_alive().await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        output = skipped => assert!(output?.status.success()),
        () = renew => panic!("the keepalive stream has ended"),
    }
    assert_eq!(client.lease_time_to_live(lease, None).await?.ttl(), -1);

    let before = fault("status");
    let successor = fault("leader-change")["members"][0].take();
    assert!(fault("status")["leader"] == successor && before["leader"] != successor);

    let mut watch = client.watch("k", None).await?;
    watch.message().await?;
    fault("fast-forward --for 1s");
    ["power-loss", "heal", "fast-forward --for 11s"].into_iter().for_each(|line| drop(fault(line)));
    let broken = async { while watch.message().await.is_ok() {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), broken).await.expect("a dead connection is reset");

    ["partition m2", "slow-disk --latency 5ms --for 100ms", "heal"].into_iter().for_each(|line| drop(fault(line)));
    fault("crash m1");
    let status = fault("status");
    assert_eq!(status["faults"], json!([{ "kind": "crash", "member": "m1" }]));
    assert!(status["members"][0]["ready"] == false && fault("heal")["members"][0]["ready"] == true);
    assert!(ask("crash m9").contains("no target") && ask("disk-stall").contains("requires --for"));
    Ok(())
}

/// Answers each request with the status 503 until `file` exists.
async fn answer_probes(listener: &tokio::net::TcpListener, file: &std::path::Path) -> std::io::Result<()> {
    loop {
        let mut lines = BufReader::new(listener.accept().await?.0).lines();
        while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        let status = if file.exists() { 200 } else { 503 };
        lines.get_mut().write_all(format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n").as_bytes()).await?;
    }
}

#[tokio::test]
async fn the_faults_wait_for_a_program_whose_startup_outlasts_the_planned_phase() -> detcd_server_sim::Outcome {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("--ready-url=http://{}/readyz", listener.local_addr()?);
    for flag in ["--ready-on-begin", "--ready-command=test -e ready", &url] {
        let out = tempfile::tempdir()?;
        let scenario = "name = 'x'\nwhy = ''\nnodes = 1\nfaults = [{ kind = 'pause', at_ms = 0, duration_ms = '30s' }]";
        std::fs::write(out.path().join("x.toml"), scenario)?;
        let script = r#""$0" fault fast-forward --for 40s; "$0" fault status | grep -v pause; touch ready
            "$0" fault begin; until "$0" fault status | grep pause; do sleep 0.1; done"#;
        let mut command = tokio::process::Command::new(PROGRAM);
        command.args(["serve", "x.toml", flag, "--timeout=1m", "--no-shrink", "--", "sh", "-ec", script, PROGRAM]);
        let file = out.path().join("ready");
        tokio::select! {
            biased;
            output = command.current_dir(&out).output() => {
                assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{flag}: {output:?}");
            }
            // A probe that has timed out during the fast-forward has closed its connection.
            () = async { while answer_probes(&listener, &file).await.is_err() {} } => unreachable!(),
        }
    }
    Ok(())
}
