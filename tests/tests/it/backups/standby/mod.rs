//! Tests a standby of a real etcd. `tests/procedures/takeover.py` adds TLS, users, a kube-apiserver and the figures.
//!
//! `DETCD_STANDBY_ROUNDS` sets the number of comparisons under the random load, and `DETCD_STANDBY_SOURCE` its etcd.

mod following;
mod takeover;

use detcd_tests::calls::wait_for;
use detcd_tests::differential::Writer;
use detcd_tests::http1::Request;

use super::point_in_time::{detcd, keys, text, with_client};
use super::*;

const REQUESTS_PER_ROUND: u64 = 60;
const ROUNDS_PER_KILL: usize = 5;

fn standby_of(source: &Cluster, members: usize, more: &[&str]) -> Cluster {
    let mut flags = vec![format!("--standby-of={}", source.endpoints().join(",")), "--election-timeout=500".into()];
    flags.extend(more.iter().map(ToString::to_string));
    Cluster::start(&ClusterOptions { program: launch::detcd(), members, flags }).expect("the standby comes up")
}

/// Returns the highest value of a series among the members.
fn metric(cluster: &Cluster, name: &str) -> i64 {
    let of = |port| {
        let text = Request::http10("GET /metrics").send(port).body;
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok())
    };
    cluster.members().iter().filter_map(|member| of(member.client_port())).fold(0.0, f64::max) as i64
}

fn wait_for_revision(standby: &Cluster, revision: i64) {
    wait_for("the standby's revision", || metric(standby, "etcd_debugging_mvcc_current_revision") >= revision);
}

fn errors(standby: &Cluster) -> String {
    with_client(standby, async |client| client.status().await.expect("it answers").errors().join("; "))
}

fn takeover(standby: &Cluster, more: &[&str]) -> (bool, String) {
    detcd(&[&["takeover", "--endpoints", &standby.endpoints()[0]], more].concat())
}

fn writes(cluster: &Cluster) -> bool {
    with_client(cluster, async |client| client.put("probe", "", None).await.is_ok())
}

/// Changes "the original" in the database of an etcd member.
fn alter_original_value(source: &mut Cluster, member: usize) {
    alter_database(source, member, b"the original", b"The original");
}

/// Replaces bytes in the database of an etcd member.
fn alter_database(source: &mut Cluster, member: usize, old: &[u8], new: &[u8]) {
    source.terminate(member).expect("it stops");
    let file = source.members()[member].data_dir().join("member/snap/db");
    let mut database = std::fs::read(&file).expect("it has a database");
    while let Some(at) = database.windows(old.len()).position(|bytes| bytes == old) {
        database[at..at + old.len()].copy_from_slice(new);
    }
    std::fs::write(&file, database).expect("it is written");
    source.restart(member).expect("it restarts");
}

/// Starts a standby whose `--standby-of` lists only the first member of its source.
fn standby_of_first(source: &Cluster) -> Cluster {
    let flags = vec![format!("--standby-of={}", source.endpoints()[0])];
    let standby = Cluster::start(&ClusterOptions { flags, ..sole(&launch::detcd()) }).expect("the standby comes up");
    wait_for("equal hashes", || metric(&standby, "detcd_standby_equal_revision") > 0);
    standby
}

#[test]
fn a_standby_has_etcds_hashes_under_random_requests_and_kills_on_both_sides() {
    let given = std::env::var_os("DETCD_STANDBY_SOURCE").map(PathBuf::from);
    let Some(program) = given.or_else(|| etcd::peer("a standby of etcd")) else { return };
    let rounds = std::env::var("DETCD_STANDBY_ROUNDS").map_or(10, |rounds| rounds.parse().expect("a number"));
    let flags = vec!["--election-timeout=500".into()];
    let mut source = Cluster::start(&ClusterOptions { program, members: 3, flags }).expect("it comes up");
    let mut standby = standby_of(&source, 3, &["--standby-compare-interval=100ms"]);
    let mut writer = Writer::new(1);
    let mut equal = 0;
    for round in 1..=rounds {
        if round % ROUNDS_PER_KILL == 0 {
            let cluster = if round % (2 * ROUNDS_PER_KILL) == 0 { &mut source } else { &mut standby };
            let victim = round / ROUNDS_PER_KILL % 3;
            cluster.kill(victim);
            cluster.restart(victim).expect("it restarts");
        }
        let url = &source.endpoints()[round % 3];
        // The load compacts at its newest revisions, which no watcher survives unless it has them.
        let sent = writer.send(url, REQUESTS_PER_ROUND, |revision| wait_for_revision(&standby, revision));
        block_on(sent).expect("the source serves");
        let (found, revision) = keys(&source);
        wait_for("a comparison", || {
            let errors = errors(&standby);
            assert!(!errors.contains("differ") && !errors.contains("DIFFER") && !errors.contains("STOP"), "{errors}");
            let is_equal = metric(&standby, "detcd_standby_equal_revision") >= revision;
            equal += usize::from(is_equal);
            is_equal || found.is_empty()
        });
    }
    eprintln!("{equal} of {rounds} rounds ended with equal hashes, the others without keys; {}", errors(&standby));
    assert!(equal > rounds / 2);
}

#[test]
fn etcds_keys_are_undeleted_from_the_archive_of_its_standby_which_then_takes_its_address() {
    let Some(server) = etcd::peer("a takeover from etcd") else { return };
    let mut source = Cluster::start(&sole(&server)).expect("it comes up");
    with_client(&source, fill);
    let archive = source.folder().join("archive");
    let address = source.endpoints().remove(0);
    let flags = ["--archive-url", text(&archive), "--archive-max-lag=200ms", "--takeover-listen-urls", &address];
    let standby = standby_of(&source, 1, &flags);
    wait_for("a base", || metric(&standby, "detcd_archive_revision") > 0);
    let revision = with_client(&source, async |client| {
        // One revision of 3 MB, which exceeds a request.
        for number in 0..3 {
            client.put(format!("large {number} {}", "k".repeat(1 << 20)), "", None).await.expect("it writes");
        }
        client.delete("large", Some(etcd_client::DeleteOptions::new().with_prefix())).await.expect("it deletes");
        client.delete("key 100", None).await.expect("it deletes");
        client.put("last", "", None).await.expect("it writes").header().expect("a header").revision()
    });
    wait_for_revision(&standby, revision);
    with_client(&source, async |client| client.compact(revision, None).await).expect("it compacts");
    let (is_done, said) = detcd(&["undelete", "key 100", "--endpoints", &address, "--archive-url", text(&archive)]);
    assert!(is_done && said.contains("from the archive") && keys(&source).1 == revision + 1, "{said}");

    let (is_done, said) = takeover(&standby, &["--dry-run"]);
    assert!(is_done && said.contains(&address) && writes(&source) && !writes(&standby), "{said}");
    let (is_done, said) = takeover(&standby, &["--stop-command", "true", "--timeout", "200ms"]);
    assert!(!is_done && said.contains("still answers") && !writes(&source), "{said}");
    let (is_done, said) = takeover(&standby, &["--dry-run"]);
    assert!(is_done && said.contains("an earlier run has fenced the source"), "{said}");
    let (is_done, said) = takeover(&standby, &["--undo"]);
    assert!(is_done && writes(&source), "{said}");
    let before = (keys(&source), contents_of_all(&source));
    let (is_done, said) = takeover(&standby, &["--stop-command", &format!("kill -9 {}; false", source.pids()[0])]);
    assert!(is_done, "{said}");
    source.kill(0);
    // These calls go to etcd's address.
    assert_eq!((keys(&source), contents_of_all(&source)), before);
    assert!(writes(&source) && errors(&standby).is_empty() && !takeover(&standby, &["--undo"]).0);
}

#[test]
fn a_source_with_another_value_is_reported_and_not_taken_over() {
    let Some(server) = etcd::peer("a standby that differs from etcd") else { return };
    let mut source = Cluster::start(&sole(&server)).expect("it comes up");
    let standby = standby_of(&source, 1, &["--standby-compare-interval=200ms"]);
    with_client(&source, async |client| client.put("k", "the original value", None).await).expect("it writes");
    wait_for("equal hashes", || metric(&standby, "detcd_standby_equal_revision") == 2);
    alter_original_value(&mut source, 0);
    wait_for("the difference", || metric(&standby, "detcd_standby_differs") == 1);
    let (is_done, said) = takeover(&standby, &["--stop-command", "false"]);
    for said in [said, errors(&standby)] {
        assert!(!is_done && said.contains("DIFFER at revision 2"), "{said}");
    }
    assert!(writes(&source));
}

#[test]
fn a_standby_follows_its_sources_users_and_only_root_takes_over() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    with_client(&source, async |client| client.user_add("root", "word", None).await).expect("it adds");
    let standby = standby_of(&source, 1, &["--standby-user=root:word"]);
    let listed =
        std::process::Command::new("ps").args(["-ww", "-o", "args=", "-p", &standby.pids()[0].to_string()]).output();
    let listed = std::fs::read(format!("/proc/{}/cmdline", standby.pids()[0])).or(listed.map(|it| it.stdout));
    let listed = String::from_utf8(listed.expect("it is in the process list")).expect("text");
    assert!(listed.contains("--standby-of") && !listed.contains("root:word"), "{listed}");
    with_client(&source, async |client| {
        client.user_add("alice", "word", None).await.expect("it adds");
        client.user_grant_role("root", "root").await.expect("it grants");
        client.auth_enable().await.expect("it enables");
    });
    let dry_run = |user| takeover(&standby, &["--dry-run", "--user", user]);
    wait_for("the users", || dry_run("root:word").0);
    let (is_done, said) = dry_run("alice:word");
    assert!(!is_done && said.contains(&standby.endpoints()[0]) && said.contains("permission denied"), "{said}");
}

/// Follows the advice of `StartError::Standby`.
#[test]
fn a_source_that_wants_a_user_is_not_taken_for_lost_and_seeds_only_for_root() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let standby = standby_of(&source, 1, &[]);
    with_client(&source, async |client| {
        client.user_add("root", "word", None).await.expect("it adds");
        client.user_grant_role("root", "root").await.expect("it grants");
        client.auth_enable().await.expect("it enables");
    });
    let (is_done, said) = takeover(&standby, &["--force"]);
    assert!(!is_done && said.contains("the source runs") && !writes(&standby), "{said}");

    let dir = source.folder().join("refused");
    let ports =
        ["listen-client", "advertise-client", "listen-peer"].map(|it| format!("--{it}-urls=http://127.0.0.1:0"));
    let flags = ["--data-dir", text(&dir), "--standby-of", &source.endpoints()[0], &ports[0], &ports[1], &ports[2]];
    let (is_done, said) = detcd(&flags);
    assert!(!is_done && said.contains("a user with the root role is needed"), "{said}");
    standby_of(&source, 1, &["--standby-user=root:word"]);
}
