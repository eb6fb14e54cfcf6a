//! Tests that `detcd verify` reports a stopped member's contents, identifies corruption, saves the intact data, and
//! never modifies the data directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use detcd_tests::cluster::{Cluster, ClusterOptions, image};
use detcd_tests::{block_on, launch};
use etcd_client::Client;
use serde_json::Value;

use super::{UNBUMPED, contents, fill, restore, sole};

/// Runs `detcd verify`, checks that the directory is unchanged, and returns the exit status and the output.
fn verify(dir: &Path, more: &[&str]) -> (i32, String) {
    let before = image(dir).expect("it can be read");
    let output = Command::new(launch::detcd()).arg("verify").arg(dir).args(more).output().expect("it starts");
    assert!(before == image(dir).expect("it can be read"), "{} changed", dir.display());
    let said = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    (output.status.code().expect("it ends by itself"), said)
}

pub(super) fn json(dir: &Path, more: &[&str]) -> (i32, Value) {
    let (status, said) = verify(dir, &[&["-w", "json"], more].concat());
    (status, serde_json::from_str(&said).unwrap_or_else(|error| panic!("{error}: {said}")))
}

/// Starts a member with `flags`, fills it and stops it. Returns the cluster and the [`contents`] that it served.
fn stopped(flags: &[&str]) -> (Cluster, (Vec<String>, Vec<i64>, u32)) {
    let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let mut cluster = Cluster::start(&ClusterOptions { flags, ..sole(&launch::detcd()) }).expect("it comes up");
    let before = block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        fill(&mut client).await;
        contents(&mut client).await
    });
    cluster.terminate(0).expect("it stops");
    (cluster, before)
}

/// Returns the member's newest file with this extension, and the length of its used part.
fn newest(dir: &Path, ending: &str) -> (PathBuf, usize) {
    let files = image(&dir.join("member")).expect("it can be read");
    let has_it = |(path, _): &(PathBuf, Vec<u8>)| path.extension().is_some_and(|end| end == ending);
    let (path, bytes) = files.into_iter().rfind(has_it).expect("there is one");
    (path, bytes.iter().rposition(|byte| *byte != 0).expect("something is written") + 1)
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let before = std::fs::read(path).expect("it can be read");
    let mut bytes = before.clone();
    change(&mut bytes);
    std::fs::write(path, bytes).expect("it can be written");
    before
}

#[test]
fn the_report_on_an_intact_directory_matches_what_its_member_served() {
    let (mut cluster, (keys, leases, hash)) = stopped(&["--snapshot-count", "100"]);
    let dir = cluster.members()[0].data_dir();
    let (status, found) = json(&dir, &[]);
    assert_eq!((status, &found["whole"], &found["damage"]), (0, &true.into(), &Value::Null), "{found}");
    let state = &found["state"];
    assert_eq!((&state["revision"], &state["compacted"], &state["hash"]), (&404.into(), &150.into(), &hash.into()));
    assert_eq!((&state["keys"], &state["leases"]), (&399.into(), &leases.len().into()), "{} keys", keys.len());
    assert_eq!((&found["member"]["name"], &found["members"][0]["name"]), (&"m1".into(), &"m1".into()));
    assert_eq!(found["log"][0]["last"]["index"], state["applied"]);
    assert_eq!(found["checkpoints"][0]["whole"], true);
    let (status, lines) = verify(&dir, &[]);
    assert!(status == 0 && lines.contains("revision 404, compact revision 150") && lines.contains("\nok "), "{lines}");

    cluster.restart(0).expect("it starts as if nothing had been");
    let output = Command::new(launch::detcd()).arg("verify").arg(&dir).output().expect("it starts");
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("is in use by another process"));
}

#[test]
fn a_directory_that_is_no_member_is_identified() {
    let folder = tempfile::tempdir().expect("a folder");
    let (status, said) = verify(folder.path(), &[]);
    assert!(status == 1 && said.ends_with(" contains no member data\n"), "{said}");
    std::fs::create_dir_all(folder.path().join("member/snap")).expect("a folder");
    std::fs::write(folder.path().join("member/snap/db"), "bbolt").expect("a file");
    let (status, said) = verify(folder.path(), &[]);
    let how =
        format!("is an etcd data directory; import it with `detcd restore {} --data-dir NEW`", folder.path().display());
    assert!(status == 1 && said.contains(&how), "{said}");
}

#[test]
fn what_is_damaged_is_named_and_the_rest_is_saved_and_served() {
    let (cluster, (_, _, hash)) = stopped(&["--snapshot-count", "100"]);
    let dir = cluster.members()[0].data_dir();
    let (log, used) = newest(&dir, "wal");
    let (checkpoint, size) = newest(&dir, "ckpt");
    let expect = |path: &Path, revisions: std::ops::RangeInclusive<i64>, name: &str| {
        let file = cluster.folder().join(name);
        let (status, found) = json(&dir, &["--save", file.to_str().expect("a name")]);
        let (damage, state) = (&found["damage"], &found["state"]);
        assert_eq!((status, &found["whole"]), (1, &false.into()), "{found}");
        assert_eq!(damage["file"].as_str().map(|file| dir.join(file)).as_deref(), Some(path), "{found}");
        let revision = state["revision"].as_i64().expect("there is a state");
        assert!(revisions.contains(&revision), "{name}: {found}");
        let mut other = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
        let (is_done, said) = restore(&other, 0, &file, &[UNBUMPED]);
        assert!(is_done && said.starts_with(&format!("restored revision {revision} to ")), "{said}");
        other.start_all().expect("it opens");
        let served = block_on(async {
            contents(&mut Client::connect(other.endpoints(), None).await.expect("it serves")).await.2
        });
        assert_eq!(state["hash"], served);
        assert!(revision < 404 || served == hash);
    };
    let before = change(&log, |bytes| bytes[used / 10] ^= 1);
    expect(&log, 404..=404, "old-entry.db");
    std::fs::write(&log, &before).expect("it can be written");
    // In a value, because the loss of a hard state between the entries costs no revision.
    change(&log, |bytes| {
        let value = bytes[..used - 2_000].windows(8).rposition(|window| window == b"vvvvvvvv").expect("a value");
        bytes[value] ^= 1;
    });
    expect(&log, 300..=403, "late-entry.db");
    std::fs::write(&log, &before).expect("it can be written");
    change(&log, |bytes| bytes.truncate(used * 9 / 10));
    expect(&log, 300..=403, "cut-off.db");
    std::fs::write(&log, &before).expect("it can be written");
    let whole = change(&checkpoint, |bytes| bytes[size / 2] ^= 1);
    expect(&checkpoint, 404..=404, "checkpoint.db");
    let (_, lines) = verify(&dir, &[]);
    assert!(lines.contains("intact      all data up to revision 404; back it up with `detcd verify "), "{lines}");
    let (status, said) = verify(&dir, &["--save", dir.join("backup.db").to_str().expect("a name")]);
    assert!(status == 1 && said.contains("must be outside the data directory"), "{said}");
    std::fs::write(&checkpoint, &whole).expect("it can be written");
    std::fs::remove_dir_all(dir.join("member/wal")).expect("it is there");
    let (status, found) = json(&dir, &[]);
    assert!(status == 1 && found["state"]["revision"].as_i64() > Some(100), "the checkpoint is left: {found}");
}

#[test]
fn damage_that_peers_can_repair_is_reported_as_repairable_and_is_repaired() {
    let flags = ["--snapshot-count", "100"].map(str::to_owned).to_vec();
    let options = ClusterOptions { flags, ..ClusterOptions::three(launch::detcd()) };
    let mut cluster = Cluster::start(&options).expect("it comes up");
    block_on(async { fill(&mut Client::connect(cluster.endpoints(), None).await.expect("it serves")).await });
    cluster.terminate(2).expect("it stops");
    let dir = cluster.members()[2].data_dir();
    let (checkpoint, size) = newest(&dir, "ckpt");
    change(&checkpoint, |bytes| bytes[size / 2] ^= 1);
    let (status, found) = json(&dir, &[]);
    assert_eq!((status, &found["damage"]["repairable"]), (1, &true.into()), "{found}");
    cluster.restart(2).expect("it begins anew");
    assert!(cluster.members()[2].log().contains("damaged"), "{}", cluster.members()[2].log());
    let url = cluster.members()[2].client_url();
    block_on(async { contents(&mut Client::connect([url], None).await.expect("it serves")).await });
}
