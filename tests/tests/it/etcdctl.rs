//! A smoke test of `etcdctl` against three real members. `tests/etcdctl/compare` compares every command and flag with
//! etcd.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use detcd_tests::calls::wait_for;
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{etcd, launch};

#[test]
fn etcdctl_uses_keys_transactions_leases_locks_and_watches_on_three_members() {
    let Some(program) = etcd::etcdctl("etcdctl against three members") else { return };
    let cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("three members start");
    let start = |line: &str| {
        let mut command = launch::dying_with_us(&program).expect("the launcher is built");
        command.envs(etcd::ETCDCTL_ENV).env("ETCDCTL_ENDPOINTS", cluster.endpoints().join(",")).args(line.split(' '));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        launch::spawn(command).expect("etcdctl starts")
    };
    // Returns the stdout of a success, or the stderr of a failure.
    let run = |line: &str, input: &str| {
        let mut child = start(line);
        child.stdin.take().expect("it is piped").write_all(input.as_bytes()).expect("it reads");
        let (output, text) = (child.wait_with_output().expect("it exits"), |it| String::from_utf8(it).expect("UTF-8"));
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    };
    let stdout = |line: &str| run(line, "").expect(line);

    assert_eq!(stdout("put k old"), "OK\n");
    let swap = run("txn", "value(\"k\") = \"old\"\n\nput k new\nget k\n\nget k\n\n");
    assert_eq!(swap.as_deref(), Ok("SUCCESS\n\nOK\n\nk\nnew\n"));
    assert_eq!(stdout("get k --rev=2"), "k\nold\n");
    assert_eq!(stdout("del k"), "1\n");

    let mut watch = start("watch k --rev=3");
    let lines = BufReader::new(watch.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    let (sender, printed) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(Vec::from_iter(lines.take(5))));
    let printed = printed.recv_timeout(detcd_tests::calls::WITHIN);
    watch.kill().and_then(|()| watch.wait()).expect("it is our child");
    assert_eq!(printed.expect("both events arrive"), ["PUT", "k", "new", "DELETE", "k"]);

    let lease = stdout("lease grant 600").split(' ').nth(1).expect("its ID").to_owned();
    assert_eq!(stdout(&format!("put leased v --lease={lease}")), "OK\n");
    assert_eq!(
        stdout(&format!("lease keep-alive --once {lease}")),
        format!("lease {lease} keepalived with TTL(600)\n")
    );
    assert_eq!(stdout(&format!("lease revoke {lease}")), format!("lease {lease} revoked\n"));
    assert_eq!(stdout("get leased"), "");

    assert_eq!(stdout("lock l echo held"), "held\n");
    assert_eq!(stdout("compaction 3"), "compacted revision 3\n");
    let error = run("get k --rev=2", "").expect_err("the revision is compacted");
    assert!(error.contains("etcdserver: mvcc: required revision has been compacted"), "{error}");
    wait_for("all members to be listed", || stdout("member list").matches(", started, ").count() == 3);
}
