//! Tests encryption at rest on real members (`docs/server/security.md`).

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use detcd_core::encryption::MasterKey;
use detcd_tests::cluster::image;
use detcd_tests::rpc::maintenance_client::MaintenanceClient;

use super::*;
use crate::monitoring::metric;

const KEY: &str = "a-key-nobody-may-read";

/// Returns the line of a key file for the key that repeats this byte. Key 0 stands for plaintext.
fn line(key: u8) -> String {
    if key == 0 { "plaintext".into() } else { format!("{key:02x}").repeat(32) }
}

fn write_keys(cluster: &Cluster, keys: &[u8]) -> PathBuf {
    let path = cluster.folder().join("keys");
    fs::write(&path, keys.iter().map(|key| line(*key) + "\n").collect::<String>()).unwrap();
    path
}

/// Replaces the first member's encryption flags.
pub fn set_flags(cluster: &mut Cluster, flags: &[&str]) {
    let others = cluster.members()[0].arguments().iter().filter(|flag| !flag.starts_with("--encryption")).cloned();
    cluster.set_arguments(0, others.chain(flags.iter().map(|flag| flag.to_string())).collect());
}

/// Gives the first member a key file for its next start, and returns the flag.
pub fn set_keys(cluster: &mut Cluster, keys: &[u8]) -> String {
    let flag = format!("--encryption-key-file={}", write_keys(cluster, keys).display());
    set_flags(cluster, &[&flag]);
    flag
}

/// Waits until the first member's status and metrics say that all its files are under `key`.
pub fn wait_for_key(cluster: &Cluster, key: u8) {
    let id = if key == 0 { line(0) } else { MasterKey::new(&[key; 32]).id().to_string() };
    wait_for("the rewrite", || metric(cluster, 0, "detcd_encryption_status", &[&id, "complete"]) > 0.0);
    let is_logged = |line: &str| line.contains("all files match") && line.contains(&id);
    wait_for("the log line", || cluster.members()[0].log().lines().any(is_logged));
    assert_eq!(metric(cluster, 0, "detcd_encryption_complete", &[]) > 0.0, key > 0);
    let status = block_on(async { MaintenanceClient::new(channel(cluster, 0)).status(pb::StatusRequest {}).await });
    let status = status.unwrap().into_inner().detcd.unwrap();
    assert_eq!((status.encryption_key, status.encryption_state), (id, "complete".into()));
}

/// Returns whether a file in or below `path` contains `text`. These tests write less than the first megabyte of each.
pub fn contains(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| contains(&entry.path(), text));
    }
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(1 << 20).read_to_end(&mut bytes));
    read.is_ok() && String::from_utf8_lossy(&bytes).contains(text)
}

fn leaks(cluster: &Cluster) -> bool {
    [KEY, VALUE].iter().any(|text| contains(&cluster.members()[0].data_dir(), text))
}

fn write(cluster: &Cluster) {
    assert_eq!(block_on(async { put(&channel(cluster, 0), "", KEY).await }), Code::Ok);
}

fn restart_and_read(cluster: &mut Cluster) {
    cluster.kill(0);
    cluster.restart(0).unwrap();
    let range = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    let found = block_on(async { KvClient::new(channel(cluster, 0)).range(range).await });
    assert_eq!(found.unwrap().into_inner().kvs[0].value, VALUE);
}

/// Starts the stopped first member, and asserts that it fails with `message`.
pub fn assert_refused(cluster: &mut Cluster, message: &str) {
    cluster.launch(0).unwrap();
    assert_eq!(cluster.wait_exit(0, Duration::from_secs(60)).unwrap().code(), Some(1));
    assert!(cluster.members()[0].log().contains(message), "{}", cluster.members()[0].log());
}

#[test]
fn encryption_is_turned_on_rotated_and_turned_off_in_a_running_cluster() {
    let mut cluster = start(3, &[]);
    write(&cluster);
    wait_for("the WAL", || leaks(&cluster));
    cluster.terminate(0).unwrap();
    let flag = set_keys(&mut cluster, &[1]);
    set_flags(&mut cluster, &[&flag, "--encryption-required"]);
    assert_refused(&mut cluster, "it is not encrypted");
    set_flags(&mut cluster, &[&flag]);
    restart_and_read(&mut cluster);
    wait_for_key(&cluster, 1);
    assert!(!leaks(&cluster));

    fs::write(cluster.folder().join("keys"), &line(2)[1..]).unwrap();
    wait_for("a warning", || cluster.members()[0].log().contains("failed to reload encryption keys"));
    write_keys(&cluster, &[2, 1]);
    wait_for_key(&cluster, 2);
    write_keys(&cluster, &[2]);
    restart_and_read(&mut cluster);
    assert!(!leaks(&cluster));

    write_keys(&cluster, &[0, 2]);
    wait_for_key(&cluster, 0);
    set_flags(&mut cluster, &[]);
    restart_and_read(&mut cluster);
    assert!(leaks(&cluster));
    assert!([1, 2].iter().all(|key| !contains(&cluster.members()[0].log_path(), &line(*key)[..16])));
}

/// docs/server/security.md, "Encryption at rest".
#[test]
fn an_error_message_never_becomes_the_key_but_opens_data_that_it_has_encrypted() {
    const MESSAGE: &str = r#"{"errors":["permission denied"]}"#;
    let mut cluster = prepare(1, &[]);
    let path = cluster.folder().join("keys");
    let set_text = |text: &str| {
        fs::write(path.with_extension("new"), text).and_then(|()| fs::rename(path.with_extension("new"), &path))
    };
    let command = format!("--encryption-key-command=cat '{}'", path.display());
    let by_command = [&command, "--encryption-key-command-interval=50ms"];
    set_text(MESSAGE).unwrap();
    set_flags(&mut cluster, &by_command);
    assert_refused(&mut cluster, "the new key is text");

    // As release 1d3b3d0 would have written it.
    set_flags(&mut cluster, &[&format!("--encryption-key-file={}", path.display())]);
    cluster.start_all().unwrap();
    write(&cluster);
    set_flags(&mut cluster, &by_command);
    restart_and_read(&mut cluster);
    let hex: String = MESSAGE.bytes().map(|byte| format!("{byte:02x}")).collect();
    set_text(&format!("{}\n{hex}\n", line(1))).unwrap();
    wait_for_key(&cluster, 1);

    for text in [MESSAGE, &hex, &line(2)[..32]] {
        let failures = || metric(&cluster, 0, "detcd_encryption_key_reload_failures_total", &[]);
        set_text(text).unwrap();
        // One reload may have read the previous text.
        let before = failures();
        wait_for("failed reloads", || failures() > before + 1.0);
    }
    write_keys(&cluster, &[1]);
    restart_and_read(&mut cluster);
}

#[test]
fn only_the_right_key_starts_verifies_and_restores_a_member() {
    let wal = tempfile::tempdir().unwrap();
    let mut cluster = prepare(1, &[format!("--wal-dir={}", wal.path().display())]);
    let command = format!("--encryption-key-command=cat '{}'", write_keys(&cluster, &[1]).display());
    set_flags(&mut cluster, &[&command, "--encryption-key-command-interval=50ms"]);
    cluster.start_all().unwrap();
    write(&cluster);
    assert!(!leaks(&cluster));
    write_keys(&cluster, &[2, 1]);
    wait_for_key(&cluster, 2);
    cluster.terminate(0).unwrap();

    let (dir, backup) = (cluster.members()[0].data_dir(), cluster.folder().join("backup"));
    let files = || [&dir.join("member/snap"), wal.path()].map(|dir| image(dir).unwrap());
    let before = files();
    write_keys(&cluster, &[1]);
    assert_refused(&mut cluster, "wrong encryption key");
    set_flags(&mut cluster, &["--encryption-key-command=head -c 32 /dev/urandom"]);
    assert_refused(&mut cluster, "different keys");
    set_flags(&mut cluster, &[]);
    assert_refused(&mut cluster, "no key was given");
    let verify = || {
        let verified =
            Command::new(launch::detcd()).args(["verify", &command]).arg(&dir).arg("--save").arg(&backup).output();
        (verified.unwrap().status.success(), backup.exists())
    };
    assert_eq!(verify(), (false, false));
    write_keys(&cluster, &[2]);
    assert_eq!(verify(), (true, true));
    assert!(files() == before);

    [&dir, wal.path()].iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
    let flag = set_keys(&mut cluster, &[3]);
    set_flags(&mut cluster, &[&flag, "--encryption-required"]);
    let restored =
        Command::new(launch::detcd()).arg("restore").arg(&backup).args(cluster.members()[0].arguments()).output();
    assert!(restored.unwrap().status.success() && !leaks(&cluster));
    restart_and_read(&mut cluster);
}

#[test]
fn a_recording_of_an_encrypted_member_needs_a_public_key_and_replays_without_the_master_key() {
    use detcd_replay::{args::RunSelector, flight::Flight};
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let keys = ["genpkey -algorithm x25519 -out own", "pkey -in own -pubout -out public"];
    if !keys.iter().all(|words| openssl(folder.path(), words)) {
        return;
    }
    let mut cluster = prepare(1, &[format!("--record={}", path("recording").display())]);
    let flag = set_keys(&mut cluster, &[1]);
    assert_refused(&mut cluster, "requires --record-public-key");
    set_flags(&mut cluster, &[&flag, &format!("--record-public-key={}", path("public").display())]);
    cluster.start_all().unwrap();
    write(&cluster);
    restart_and_read(&mut cluster);
    write_keys(&cluster, &[2, 1]);
    wait_for_key(&cluster, 2);
    cluster.terminate(0).unwrap();
    let which = RunSelector { what: path("recording"), private_key: Some(path("own")), ..RunSelector::default() };
    let mut report = String::new();
    assert_eq!(Flight::of(&which).and_then(|flight| flight.run(&mut |line| report += line)), Ok(true));
    assert!(report.contains("from a checkpoint"), "{report}");
}

#[test]
fn a_member_that_rejoins_with_a_key_keeps_no_plaintext_aside() {
    let mut cluster = start(3, &["--auto-replace".into()]);
    write(&cluster);
    wait_for("the WAL", || leaks(&cluster));
    wait_for("the members to meet", || cluster.has_met());
    cluster.terminate(0).unwrap();
    fs::write(cluster.members()[0].data_dir().join("member/replacing"), "").unwrap();
    set_keys(&mut cluster, &[1]);
    cluster.restart(0).unwrap();
    assert!(cluster.members()[0].log().contains("moved this member's data aside"));
    wait_for("the plaintext to go", || !leaks(&cluster));
}

#[test]
fn a_member_with_a_key_keeps_data_of_another_or_an_unknown_history() {
    let mut cluster = start(1, &[]);
    let marks = Path::new(detcd_core::wal::MARKS_FILE);
    let [own, foreign] = [&mut cluster, &mut start(1, &[])].map(|it| {
        let path = it.members()[0].data_dir().join(marks);
        wait_for("the incarnation ID", || {
            write(it);
            detcd_core::wal::recorded_incarnation_id(&fs::read(&path).unwrap()).is_some()
        });
        it.terminate(0).unwrap();
        fs::read(&path).unwrap()
    });
    let aside = [1, 2, 3, 4].map(|time| cluster.members()[0].data_dir().join(format!("member/wal/lost-{time}")));
    for (dir, bytes) in aside.iter().zip([own.clone(), Vec::new(), foreign, own]) {
        fs::create_dir(dir).unwrap();
        fs::write(dir.join(marks.file_name().unwrap()), bytes).unwrap();
    }
    cluster.restart(0).unwrap();
    wait_for("both warnings", || cluster.members()[0].log().matches("may be of another history").count() == 2);
    cluster.terminate(0).unwrap();
    assert_eq!(aside.each_ref().map(|dir| dir.exists()), [false, true, true, true]);
    set_keys(&mut cluster, &[1]);
    cluster.restart(0).unwrap();
    wait_for("the newest to go", || !aside[3].exists());
    assert!(aside[1].exists() && aside[2].exists());
}

/// Without a quorum, a member cannot finish the rewrite.
#[test]
fn a_key_that_is_removed_too_early_is_kept_until_the_rewrite_is_complete() {
    let mut cluster = prepare(2, &[]);
    let flag = set_keys(&mut cluster, &[1]);
    cluster.start_all().unwrap();
    write(&cluster);
    wait_for_key(&cluster, 1);
    cluster.kill(1);
    let (dir, kept) = (cluster.members()[0].data_dir(), cluster.members()[0].data_dir().join("former-keys"));
    for key in [2, 3] {
        write_keys(&cluster, &[key]);
        let id = MasterKey::new(&[key; 32]).id().to_string();
        wait_for("the change", || metric(&cluster, 0, "detcd_encryption_status", &[&id, "rewriting"]) > 0.0);
    }
    cluster.kill(0);
    assert!(kept.exists() && !contains(&kept, "\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}"));
    let verified = Command::new(launch::detcd()).arg("verify").arg(dir).arg(flag).output().unwrap();
    assert!(verified.status.success(), "{verified:?}");
    cluster.start_all().unwrap();
    wait_for_key(&cluster, 3);
    wait_for("the removal of the former keys", || !kept.exists());
    restart_and_read(&mut cluster);
}
