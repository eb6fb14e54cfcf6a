//! Tests real members whose values are on disk (`docs/reference/value-files.md`).

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use detcd_tests::calls::wait_for;
use etcd_client::WatchOptions;

use super::point_in_time::{archiving, detcd, restored, text};
use super::*;
use crate::monitoring::metric;

const KEYS: usize = 500;
const VALUE_BYTES: usize = 8 << 10;
/// With this, each MiB of values becomes a file.
const NO_BUDGET: &str = "--value-memory-bytes=1";
const UNREADABLE: &str = "cannot read a value from disk";

fn key(number: usize) -> String {
    format!("k{number:03}")
}

/// Returns a value that does not compress.
fn value(number: usize) -> Vec<u8> {
    let word = |at| BuildHasherDefault::<DefaultHasher>::new().hash_one((number, at)).to_le_bytes();
    (0..VALUE_BYTES / 8).flat_map(word).collect()
}

async fn connect(cluster: &Cluster, member: usize) -> Client {
    Client::connect([cluster.members()[member].client_url()], None).await.expect("it serves")
}

/// Starts a cluster, and writes until most values of each member are on disk.
fn filled(members: usize) -> Cluster {
    let options = ClusterOptions { program: launch::detcd(), members, flags: vec![NO_BUDGET.into()] };
    write_values(Cluster::start(&options).expect("the members start"))
}

fn write_values(cluster: Cluster) -> Cluster {
    block_on(async {
        let mut client = connect(&cluster, 0).await;
        for first in (0..KEYS).step_by(10) {
            let puts: Vec<_> = (first..first + 10).map(|number| TxnOp::put(key(number), value(number), None)).collect();
            client.txn(Txn::new().and_then(puts)).await.expect("it writes");
        }
    });
    (0..cluster.members().len()).for_each(|member| wait_for_files(&cluster, member));
    cluster
}

fn wait_for_files(cluster: &Cluster, member: usize) {
    wait_for("value files", || metric(cluster, member, "detcd_value_files", &[]) >= 3.0);
}

/// Adds flags for the next start of the first member.
fn add_flags(cluster: &mut Cluster, flags: &[&str]) {
    let mut arguments = cluster.members()[0].arguments().to_vec();
    arguments.extend(flags.iter().map(ToString::to_string));
    cluster.set_arguments(0, arguments);
}

/// Returns the member's checkpoints or value files.
fn snap_files(cluster: &Cluster, member: usize, extension: &str) -> Vec<PathBuf> {
    let files = cluster.members()[member].data_dir().join("member/snap").read_dir().expect("a directory");
    let paths = files.map(|file| file.expect("an entry").path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

/// Flips a bit in the value of one of the first keys, and returns the file that has it.
fn damage(cluster: &Cluster, member: usize, number: usize) -> PathBuf {
    let value = value(number);
    let offset = "detcdva1".len() + number * VALUE_BYTES;
    let has_value = |path: &PathBuf| {
        std::fs::read(path).is_ok_and(|bytes| bytes.get(offset..).is_some_and(|it| it.starts_with(&value)))
    };
    let path = snap_files(cluster, member, "val").into_iter().filter(has_value).max().expect("a file has the value");
    let file = std::fs::File::options().write(true).open(&path).expect("the file exists");
    file.write_all_at(&[value[0] ^ 1], offset as u64).expect("it is writable");
    path
}

/// Returns whether a list of all keys succeeds. Its values must be right then.
fn lists_all(cluster: &Cluster, member: usize) -> bool {
    let list = async { connect(cluster, member).await.get("k", Some(GetOptions::new().with_prefix())).await };
    let Ok(listed) = block_on(list) else { return false };
    assert!(listed.kvs().iter().map(|kv| kv.value().to_vec()).eq((0..KEYS).map(value)));
    true
}

/// Stops a sole member once its checkpoint refers to a damaged value of key 5. Returns the file that has it.
fn stop_with_damage(cluster: &mut Cluster) -> PathBuf {
    let file = damage(cluster, 0, 5);
    assert!(!lists_all(cluster, 0));
    wait_for("the report of the damage", || cluster.members()[0].log().contains("found a damaged value"));
    // The log line of a checkpoint is rate-limited. The former checkpoint is removed once the new one is durable.
    let has_value_files =
        |path: &PathBuf| std::fs::read(path).is_ok_and(|bytes| bytes.array_windows().any(|it| it == b"detcdck9"));
    wait_for(
        "a checkpoint after the damage",
        || matches!(&snap_files(cluster, 0, "ckpt")[..], [only] if has_value_files(only)),
    );
    cluster.terminate(0).expect("it stops");
    file
}

#[test]
fn members_that_have_each_lost_another_value_repair_it_and_skip_no_event() {
    let cluster = filled(3);
    (0..3).for_each(|member| _ = damage(&cluster, member, 5 + member));
    block_on(async {
        let history = WatchOptions::new().with_prefix().with_start_revision(1);
        let mut stream = connect(&cluster, 0).await.watch("k", Some(history)).await.expect("a watcher");
        let mut values = Vec::new();
        while values.len() < KEYS {
            let response = stream.message().await.expect("the stream waits").expect("it goes on");
            values.extend(response.events().iter().map(|event| event.kv().expect("a put").value().to_vec()));
        }
        assert!(values.into_iter().eq((0..KEYS).map(value)));
        let is_unchanged = Compare::value(key(6), CompareOp::Equal, value(6));
        let txn = Txn::new().when([is_unchanged]).and_then([TxnOp::put("done", "", None)]);
        assert!(connect(&cluster, 1).await.txn(txn).await.expect("apply waits").succeeded());
    });
    for member in 0..3 {
        wait_for("a list", || lists_all(&cluster, member));
        assert!(cluster.members()[member].log().contains("found a damaged value"));
        wait_for("the repair", || metric(&cluster, member, "detcd_value_files_damaged_values", &[]) == 0.0);
    }
}

#[test]
fn a_sole_member_refuses_what_needs_a_damaged_value_until_that_is_compacted() {
    let mut cluster = filled(1);
    cluster.terminate(0).expect("it stops");
    cluster.restart(0).expect("it has its data");
    wait_for_files(&cluster, 0);
    wait_for("a list", || lists_all(&cluster, 0));
    let damaged_file = block_on(async {
        let mut client = connect(&cluster, 0).await;
        // A restart must not replay this.
        let is_unchanged = Compare::value(key(5), CompareOp::Equal, value(5));
        let txn = Txn::new().when([is_unchanged]).and_then([TxnOp::put("done", "", None)]);
        assert!(client.txn(txn).await.expect("it writes").succeeded());
        let damaged_file = damage(&cluster, 0, 5);
        let error = client.get(key(5), None).await.expect_err("it is damaged").to_string();
        assert!(error.contains(UNREADABLE) && error.contains(&key(5)), "{error}");
        let keep = client.put(key(5), "", Some(PutOptions::new().with_ignore_value())).await;
        assert!(keep.expect_err("it needs the value").to_string().contains(UNREADABLE));
        let overwrite = client.put(key(5), value(5), Some(PutOptions::new().with_prev_key())).await;
        assert!(overwrite.expect_err("it has no previous value").to_string().contains("request timed out"));
        let found = client.get(key(5), None).await.expect("the put was applied");
        assert_eq!(found.kvs()[0].version(), 2);
        wait_for("the metric", || metric(&cluster, 0, "detcd_value_files_damaged_values", &[]) == 1.0);
        client.compact(found.header().expect("a header").revision(), None).await.expect("it compacts");
        damaged_file
    });
    wait_for("the end of the damage", || metric(&cluster, 0, "detcd_value_files_damaged_values", &[]) == 0.0);
    assert!(lists_all(&cluster, 0));
    block_on(async { connect(&cluster, 0).await.defragment().await }).expect("it ends the grace period");
    wait_for("the removal of the damaged file", || !damaged_file.exists());
    cluster.terminate(0).expect("it stops");
    cluster.restart(0).expect("it has its data");
    wait_for("a list after the restart", || lists_all(&cluster, 0));
}

#[test]
fn verify_promises_no_repair_to_a_sole_member_and_saves_all_keys_but_the_damaged_one() {
    let mut cluster = filled(1);
    stop_with_damage(&mut cluster);
    let dir = cluster.members()[0].data_dir();
    let file = cluster.folder().join("rescued.db");
    let (is_done, said) = detcd(&["restore", text(&dir), "--data-dir", text(&cluster.folder().join("new"))]);
    assert!(!is_done && said.contains("save the other keys with `detcd verify"), "{said}");
    let (status, report) = super::verify::json(&dir, &["--save", text(&file)]);
    assert_eq!((status, &report["damage"]["repairable"]), (1, &false.into()), "{report}");
    assert_eq!(report["lost"], serde_json::json!([{ "key": key(5), "revision": 2 }]));

    let rescued = restored(&file, &[]);
    let list = async { connect(&rescued, 0).await.get("k", Some(GetOptions::new().with_prefix())).await };
    let listed = block_on(list).expect("it reads");
    assert!(listed.kvs().iter().map(|kv| kv.value().to_vec()).eq((0..KEYS).filter(|it| *it != 5).map(value)));
}

#[test]
fn a_sole_member_that_lacks_a_value_file_does_not_start() {
    let mut cluster = filled(1);
    let path = stop_with_damage(&mut cluster);
    std::fs::remove_file(path).expect("it exists");
    cluster.launch(0).expect("it starts");
    assert!(!cluster.wait_exit(0, std::time::Duration::from_secs(60)).expect("it refuses").success());
    assert!(cluster.members()[0].log().contains("the value file is missing or too short"));
}

#[test]
fn a_backup_and_a_directory_restore_into_value_files_from_which_a_joiner_gets_its_snapshot() {
    let mut source = filled(1);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("backup");
    block_on(async {
        let mut stream = connect(&source, 0).await.snapshot().await.expect("it begins");
        let mut bytes = Vec::new();
        while let Some(piece) = stream.message().await.expect("it goes on") {
            bytes.extend_from_slice(piece.blob());
        }
        std::fs::write(&file, bytes).expect("it is written");
    });
    source.terminate(0).expect("it stops");
    for from in [file, source.members()[0].data_dir()] {
        let options = ClusterOptions { flags: vec![NO_BUDGET.into()], ..sole(&launch::detcd()) };
        let mut cluster = Cluster::prepare(&options).expect("it has ports");
        let (is_done, said) = restore(&cluster, 0, &from, &[NO_BUDGET]);
        assert!(is_done, "{said}");
        assert!(cluster.members()[0].data_dir().join("member/snap").read_dir().expect("a directory").count() > 3);
        cluster.restart(0).expect("it starts");
        wait_for("a list", || lists_all(&cluster, 0));
        let joiner = cluster.prepare_joining(&[0]);
        let add = async || connect(&cluster, 0).await.member_add([cluster.members()[joiner].peer_url()], None).await;
        wait_for("the addition", || block_on(add()).is_ok());
        cluster.restart(joiner).expect("it starts");
        wait_for("a list at the joiner", || lists_all(&cluster, joiner));
        wait_for_files(&cluster, joiner);
    }
}

#[test]
fn the_archiver_names_a_damaged_value_and_pauses_between_its_bases() {
    let mut cluster = filled(1);
    let archive = cluster.folder().join("archive");
    stop_with_damage(&mut cluster);
    add_flags(&mut cluster, &["--archive-url", text(&archive)]);
    cluster.restart(0).expect("it has its data");
    let failures = || cluster.members()[0].log().matches("cannot archive a base image").count();
    wait_for("a second attempt", || failures() >= 2);
    assert!(failures() < 6, "{} attempts", failures());
    let log = cluster.members()[0].log();
    assert!(log.lines().any(|line| line.contains("cannot archive") && line.contains(&key(5))), "{log}");
    assert!(!log.contains("no peer has answered"), "{log}");
}

/// Follows the advice of `ForceError::LostValues`.
#[test]
fn a_member_that_lacks_a_value_file_is_forced_only_once_the_operator_gives_up_its_values() {
    let mut cluster = filled(1);
    let joiner = cluster.prepare_joining(&[0]);
    let learner = Some(etcd_client::MemberAddOptions::new().with_is_learner());
    let url = cluster.members()[joiner].peer_url();
    block_on(async { connect(&cluster, 0).await.member_add([url], learner).await }).expect("it is added");
    let path = stop_with_damage(&mut cluster);
    let size_bytes = path.metadata().expect("it exists").len();
    std::fs::remove_file(&path).expect("it exists");
    add_flags(&mut cluster, &["--force-new-cluster"]);
    cluster.launch(0).expect("it starts");
    assert!(!cluster.wait_exit(0, std::time::Duration::from_secs(60)).expect("it refuses").success());
    let log = cluster.members()[0].log();
    assert!(log.contains(&format!("`truncate -s {size_bytes} {}`", path.display())), "{log}");
    std::fs::File::create(&path).and_then(|file| file.set_len(size_bytes)).expect("it is writable");
    cluster.restart(0).expect("it is forced");
    assert!(cluster.members()[0].log().contains("forcing restart member"));
}

#[test]
fn a_backup_of_a_damaged_value_fails_with_a_code_that_clients_do_not_retry() {
    let cluster = filled(1);
    damage(&cluster, 0, 5);
    let saved = block_on(async {
        let mut stream = connect(&cluster, 0).await.snapshot().await?;
        while stream.message().await?.is_some() {}
        Ok(())
    });
    let Err(etcd_client::Error::GRpcStatus(status)) = saved else { panic!("{saved:?}") };
    assert_eq!(format!("{:?}", status.code()), "DataLoss");
    assert!(status.message().contains(&key(5)), "{status}");
}

#[test]
fn undelete_replaces_a_damaged_value_from_the_archive_and_no_other() {
    let (cluster, archive) = archiving(&[NO_BUDGET, "--archive-max-lag", "200ms"]);
    let cluster = write_values(cluster);
    let endpoint = &cluster.endpoints()[0];
    assert!(detcd(&["archive-now", "--endpoints", endpoint]).0);
    damage(&cluster, 0, 5);
    let revision = (1 + KEYS / 10).to_string();
    let selection = ["undelete", "k", "--prefix", "--overwrite", "--revision", &revision];
    let (is_done, said) =
        detcd(&[&selection[..], &["--endpoints", endpoint, "--archive-url", text(&archive)]].concat());
    assert!(is_done && said.contains("from the archive") && said.contains("wrote 1 "), "{said}");
    assert!(lists_all(&cluster, 0));
}

#[test]
fn a_metric_says_that_value_files_have_paused_the_recorder() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = vec![NO_BUDGET.into(), format!("--record={}", folder.path().join("recording").display())];
    let cluster = Cluster::start(&ClusterOptions { program: launch::detcd(), members: 1, flags }).expect("it starts");
    assert_eq!(metric(&cluster, 0, "detcd_recorder_is_paused", &[]), 0.0);
    let cluster = write_values(cluster);
    wait_for("the metric", || metric(&cluster, 0, "detcd_recorder_is_paused", &[]) == 1.0);
}
