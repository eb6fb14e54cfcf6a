//! Tests backup compatibility in both directions: etcd's tools verify and restore detcd's backups and a real etcd
//! serves them, and detcd does the same with etcd's.

mod aged;
mod conversion;
mod corrupt;
mod database_copy;
mod etcdutl;
mod migrate;
mod point_in_time;
mod released;
mod round_trip;
mod standby;
mod stopped_etcd;
mod terms;
mod users;
mod value_files;
mod verify;

use std::path::{Path, PathBuf};
use std::process::Command;

use detcd_core::backup::BackupWriter;
use detcd_core::state_machine::StateMachine;
use detcd_core::types::Term;
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{block_on, etcd, launch};
use etcd_client::{Client, Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};
use serde_json::Value;

const LEASE: i64 = 4_711;

fn sole(program: &Path) -> ClusterOptions {
    ClusterOptions { program: program.to_owned(), members: 1, flags: Vec::new() }
}

/// Fills a cluster with short and long values, deletions, a revision with several writes, leases and a compaction.
async fn fill(client: &mut Client) {
    client.lease_grant(9_000, Some(etcd_client::LeaseGrantOptions::new().with_id(LEASE))).await.expect("a lease");
    for number in 0..400 {
        let value = vec![b'v'; if number % 50 == 7 { 20_000 } else { number }];
        client.put(format!("key {number:03}"), value, None).await.expect("it writes");
    }
    client.put("leased", "as long as that", Some(PutOptions::new().with_lease(LEASE))).await.expect("it writes");
    client.compact(150, None).await.expect("it compacts");
    client.delete("key 399", None).await.expect("it deletes");
    let twice =
        vec![TxnOp::put("key 000", "a", None), TxnOp::put("key 001", "b", None), TxnOp::delete("key 002", None)];
    let txn = Txn::new().when([Compare::version("leased", CompareOp::Equal, 1)]).and_then(twice);
    assert!(client.txn(txn).await.expect("it writes").succeeded());
}

/// Reads what a backup must preserve: all keys now and at an older revision, the leases, and the `HashKV` hash.
async fn contents(client: &mut Client) -> (Vec<String>, Vec<i64>, u32) {
    let mut keys = Vec::new();
    let compacted = client.hash_kv(0).await.expect("it answers").compact_version();
    for revision in [0, compacted.max(300)] {
        let all = GetOptions::new().with_all_keys().with_revision(revision);
        let found = client.get("", Some(all)).await.expect("it reads");
        keys.extend(found.kvs().iter().map(|kv| format!("{kv:?}")));
    }
    let mut leases: Vec<i64> =
        client.leases().await.expect("it answers").leases().iter().map(|lease| lease.id()).collect();
    // Leases are listed by expiry time, which depends on each leader's clock.
    leases.sort_unstable();
    (keys, leases, client.hash_kv(0).await.expect("it answers").hash())
}

/// Runs one of etcd's tools, which must succeed, and returns its output.
fn run(program: &Path, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).envs(etcd::ETCDCTL_ENV).output().expect("it starts");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{arguments:?}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

/// Returns the path of `etcdutl`, or reports the test described by `untested` as skipped.
pub fn find_etcdutl(untested: &str) -> Option<PathBuf> {
    let program = etcd::program("etcdutl");
    if program.is_none() {
        etcd::skipped(&format!("{untested}: etcdutl was not found; `.ci/run packages` builds it"));
    }
    program
}

/// Runs `etcdutl snapshot restore` with the flags of the member at `place`.
fn etcdutl_restore(etcdutl: &Path, cluster: &Cluster, place: usize, file: &Path, more: &[&str]) {
    let flags = founding(cluster, place);
    let mut arguments = vec!["snapshot", "restore", file.to_str().expect("a name")];
    arguments.extend(flags.iter().map(String::as_str).chain(more.iter().copied()));
    run(etcdutl, &arguments);
}

/// Returns a backup of `state`, as `etcdctl snapshot save` writes it but without the checksum.
fn backup_of(state: &StateMachine) -> Vec<u8> {
    let mut writer = BackupWriter::new(state.view(), Term(1));
    std::iter::from_fn(|| writer.next_piece(1 << 20)).collect::<Vec<_>>().concat()
}

/// Returns the member's flags for its data directory and its initial cluster.
pub fn founding(cluster: &Cluster, place: usize) -> Vec<String> {
    let arguments = cluster.members()[place].arguments();
    let flag = |name: &str| {
        let place = arguments.iter().position(|argument| argument == name).expect("a flag that it has");
        [name.to_owned(), arguments[place + 1].clone()]
    };
    let flags =
        ["--name", "--data-dir", "--initial-cluster", "--initial-cluster-token", "--initial-advertise-peer-urls"];
    flags.into_iter().flat_map(flag).collect()
}

/// Makes a restore keep the revisions and their history.
const UNBUMPED: &str = "--bump-revision=0";

/// Runs `detcd restore`, and returns whether it succeeded and its output.
fn restore(cluster: &Cluster, place: usize, file: &Path, more: &[&str]) -> (bool, String) {
    restore_from(cluster, place, &[file.to_str().expect("a name")], more)
}

/// Counts the lines that a restore has printed, apart from its advice on the token.
fn lines_without_note(said: &str) -> usize {
    said.lines().filter(|line| !line.starts_with("note: ")).count()
}

/// Like [`restore`], from several sources.
fn restore_from(cluster: &Cluster, place: usize, sources: &[&str], more: &[&str]) -> (bool, String) {
    let flags = founding(cluster, place);
    let output = Command::new(launch::detcd()).arg("restore").args(sources).args(flags).args(more).output();
    let output = output.expect("it starts");
    let said = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(said).expect("text"))
}

/// Returns the [`contents`] of each member.
fn contents_of_all(cluster: &Cluster) -> Vec<(Vec<String>, Vec<i64>, u32)> {
    let ask = |url: String| async move { contents(&mut Client::connect([url], None).await.expect("it serves")).await };
    cluster.endpoints().into_iter().map(|url| block_on(ask(url))).collect()
}

#[test]
fn three_members_of_detcd_serve_a_backup_of_etcd_and_what_a_stopped_one_leaves() {
    let untested = "backups of etcd in detcd";
    let (Some(server), Some(ctl)) = (etcd::peer(untested), etcd::etcdctl(untested)) else { return };
    let mut cluster = Cluster::start(&sole(&server)).expect("it comes up");
    let before = block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        fill(&mut client).await;
        contents(&mut client).await
    });
    let backup = cluster.folder().join("backup.db");
    run(&ctl, &["--endpoints", &cluster.endpoints()[0], "snapshot", "save", backup.to_str().expect("a name")]);
    cluster.terminate(0).expect("it stops");
    let store = cluster.members()[0].data_dir().join("member/snap/db");
    for (file, more) in [(&backup, &[UNBUMPED][..]), (&store, &[UNBUMPED, "--skip-hash-check", "--revision=404"][..])] {
        let mut restored = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("folders and ports");
        for place in 0..3 {
            let (is_done, said) = restore(&restored, place, file, more);
            assert!(is_done && said.starts_with("restored revision 404 to "), "{said}");
        }
        restored.start_all().expect("they open it");
        for after in contents_of_all(&restored) {
            assert!(before == after, "{before:?}\n{after:?}");
        }
    }
}

#[test]
fn detcd_restores_its_own_backups_with_later_revisions_and_refuses_damaged_ones() {
    let untested = "backups of detcd in detcd";
    let Some(ctl) = etcd::etcdctl(untested) else { return };
    let cluster = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    block_on(async { fill(&mut Client::connect(cluster.endpoints(), None).await.expect("it serves")).await });
    let file = cluster.folder().join("backup.db");
    run(&ctl, &["--endpoints", &cluster.endpoints()[0], "snapshot", "save", file.to_str().expect("a name")]);
    let mut other = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");

    let mut bytes = std::fs::read(&file).expect("it is there");
    let place = bytes.len() / 2;
    bytes[place] ^= 1;
    let damaged = cluster.folder().join("damaged.db");
    std::fs::write(&damaged, &bytes).expect("it can be written");
    let refused = |file: &Path, why: &str| {
        let (is_done, said) = restore(&other, 0, file, &[]);
        assert!(!is_done && said.contains(why), "{said}");
        assert!(!other.members()[0].data_dir().exists(), "nothing was written");
    };
    refused(&damaged, "checksum mismatch");
    refused(&cluster.folder().join("m1.log"), "the file has no checksum");

    let (is_done, said) = restore(&other, 0, &file, &["--bump-revision=1000", "--mark-compacted"]);
    assert!(is_done && said.starts_with("restored revision 1404 to "), "{said}");
    assert!(!restore(&other, 0, &file, &[]).0, "there is data now");
    other.start_all().expect("it opens");
    block_on(async {
        let mut client = Client::connect(other.endpoints(), None).await.expect("it serves");
        let put = client.put("new", "", None).await.expect("it writes");
        assert_eq!(put.header().expect("each answer has one").revision(), 1_405);
        let before = client.get("key 000", Some(GetOptions::new().with_revision(404))).await;
        assert!(before.expect_err("a gap").to_string().contains("has been compacted"));
        assert_eq!(client.get("key 000", None).await.expect("it reads").kvs()[0].value(), b"a");
    });
}

#[test]
fn etcd_serves_a_backup_of_detcd() {
    let untested = "backups of detcd in etcd";
    let (Some(server), Some(ctl), Some(util)) =
        (etcd::peer(untested), etcd::etcdctl(untested), etcd::program("etcdutl"))
    else {
        return;
    };
    let cluster = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let before = block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        fill(&mut client).await;
        contents(&mut client).await
    });
    let file = cluster.folder().join("backup.db");
    let file = file.to_str().expect("a name");
    run(&ctl, &["--endpoints", &cluster.endpoints()[0], "snapshot", "save", file]);
    let status: Value = serde_json::from_str(&run(&util, &["snapshot", "status", file, "-w", "json"])).expect("JSON");
    assert_eq!((&status["totalKey"], &status["version"]), (&399.into(), &"3.7.0".into()), "{status}");

    let mut other = Cluster::prepare(&sole(&server)).expect("a folder and ports");
    let restore = [vec!["snapshot".to_owned(), "restore".to_owned(), file.to_owned()], founding(&other, 0)].concat();
    run(&util, &restore.iter().map(String::as_str).collect::<Vec<_>>());
    other.start_all().expect("etcd opens it");
    let after = block_on(async {
        let mut client = Client::connect(other.endpoints(), None).await.expect("it serves");
        contents(&mut client).await
    });
    assert!(before == after, "{before:?}\n{after:?}");
}
