//! Tests restoring from the data directories of stopped members, such as an etcd that was killed during writes. detcd
//! must have every acknowledged write, and the same state as that etcd after a restart.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use detcd_tests::cluster::{Cluster, ClusterOptions, image};
use detcd_tests::{block_on, etcd, launch};
use etcd_client::{Client, Txn, TxnOp};
use tokio::sync::Semaphore;

use super::point_in_time::detcd;
use super::{UNBUMPED, contents, contents_of_all, fill, restore, restore_from, run, sole};

/// How many clients write at once.
const WRITERS: usize = 8;
/// How many writes are acknowledged before the kill. etcd takes a snapshot among them.
const WRITES_MIN: u32 = 500;

/// Writes until the member dies, and returns the acknowledged keys with their revisions.
async fn write_until_it_dies(url: String, writer: usize, acknowledged: Arc<Semaphore>) -> Vec<(String, i64)> {
    let mut client = Client::connect([url], None).await.expect("it serves");
    let mut written = Vec::new();
    for number in 0.. {
        let key = format!("writer {writer} {number}");
        let revision = if number % 5 == 0 {
            let both = vec![TxnOp::put(key.as_str(), "in a transaction", None), TxnOp::delete("writer 0 1", None)];
            client.txn(Txn::new().and_then(both)).await.map(|txn| txn.header().map(|header| header.revision()))
        } else {
            client.put(key.as_str(), vec![b'w'; number % 900], None).await.map(|put| put.header().map(|h| h.revision()))
        };
        let Ok(revision) = revision else { break };
        written.push((key, revision.expect("each answer has one")));
        acknowledged.add_permits(1);
        if writer == 0 && number % 40 == 39 {
            // These calls fail if the member has been killed meanwhile.
            let _ = client.compact(written[number - 20].1, None).await;
            let _ = client.lease_grant(9_000, None).await;
        }
    }
    written
}

fn copy(from: &Path, to: &Path) {
    for (path, content) in image(from).expect("it can be read") {
        let target = to.join(path.strip_prefix(from).expect("below it"));
        if path.is_dir() {
            std::fs::create_dir_all(&target).expect("a folder");
        } else {
            std::fs::create_dir_all(target.parent().expect("it has one")).expect("a folder");
            std::fs::write(&target, content).expect("a file");
        }
    }
}

/// Kills an etcd cluster during writes. Returns it, copies of its data directories, and the acknowledged writes.
fn killed(server: &Path, members: usize) -> (Cluster, Vec<PathBuf>, Vec<(String, i64)>) {
    let flags = ["--snapshot-count", "300"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::start(&ClusterOptions { flags, members, ..sole(server) }).expect("it comes up");
    let urls = cluster.endpoints();
    let written = block_on(async {
        fill(&mut Client::connect([&urls[0]], None).await.expect("it serves")).await;
        let acknowledged = Arc::new(Semaphore::new(0));
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                tokio::spawn(write_until_it_dies(urls[writer % members].clone(), writer, Arc::clone(&acknowledged)))
            })
            .collect();
        let enough = tokio::time::timeout(Duration::from_secs(120), acknowledged.acquire_many(WRITES_MIN)).await;
        assert!(enough.is_ok(), "only {} writes", acknowledged.available_permits());
        (0..members).for_each(|place| cluster.kill(place));
        let mut written = Vec::new();
        for writer in writers {
            written.extend(writer.await.expect("it ends with the member"));
        }
        written
    });
    let left = cluster.members().iter().map(|member| {
        let left = cluster.folder().join(format!("left by {}", member.name()));
        copy(&member.data_dir(), &left);
        left
    });
    let left = left.collect();
    (cluster, left, written)
}

#[test]
fn what_an_etcd_had_acknowledged_when_it_was_killed_is_in_detcd_at_its_revision() {
    let Some(server) = etcd::peer("the data of a killed etcd in detcd") else { return };
    let (mut cluster, left, written) = killed(&server, 1);
    let left = &left[0];
    let before = image(left).expect("it can be read");
    let mut restored = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("folders and ports");
    for place in 0..3 {
        let (is_done, said) = restore(&restored, place, left, &[UNBUMPED]);
        assert!(is_done, "{said}");
    }
    assert!(before == image(left).expect("it can be read"), "nothing was written there");
    restored.start_all().expect("they open it");
    cluster.restart(0).expect("etcd starts again");
    let again = block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        contents(&mut client).await
    });
    for after in contents_of_all(&restored) {
        assert_eq!(again.2, after.2, "the hash of all versions of all keys");
        assert!(again == after, "{again:?}\n{after:?}");
    }
    expect_written(&restored, &written);
}

/// Checks that every acknowledged write is present, at its revision.
fn expect_written(cluster: &Cluster, written: &[(String, i64)]) {
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        for (key, revision) in written.iter().filter(|(key, _)| key != "writer 0 1") {
            let found = client.get(key.as_str(), None).await.expect("it reads");
            assert_eq!(found.kvs().first().map(|kv| kv.mod_revision()), Some(*revision), "{key}");
        }
    });
}

#[test]
fn of_three_members_that_were_killed_the_one_whose_log_ends_last_has_all_that_was_acknowledged() {
    let Some(server) = etcd::peer("the data of a killed cluster of etcd in detcd") else { return };
    let (_cluster, left, written) = killed(&server, 3);
    let mut restored = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("folders and ports");
    for place in 0..3 {
        let [first, second] = [1, 2].map(|next| left[(place + next) % 3].to_str().expect("a name"));
        let (is_done, said) =
            restore_from(&restored, place, &[left[place].to_str().expect("a name"), first, second], &[]);
        assert!(is_done && said.contains(", the newest, has term ") && !said.contains("warning"), "{said}");
    }
    restored.start_all().expect("they open it");
    expect_written(&restored, &written);
    assert!(contents_of_all(&restored).windows(2).all(|pair| pair[0] == pair[1]));

    let alone = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let (is_done, said) = restore(&alone, 0, &left[0].join("member/snap/db"), &["--skip-hash-check"]);
    assert!(!is_done && said.contains("etcd's WAL may have writes that this database lacks"), "{said}");
    let (is_done, said) = restore(&alone, 0, &left[0], &[]);
    assert!(!is_done && said.contains("the other members (m2, m3) may have acknowledged newer"), "{said}");
    let (_, revision) = said.trim_end().rsplit_once("give --revision ").expect("it names the way out");
    let (is_done, said) = restore(&alone, 0, &left[0], &["--revision", revision]);
    assert!(is_done, "{said}");
    assert!(said.contains("warning: --initial-cluster lists 1 of the source's 3 members (m1, m2, m3)"), "{said}");
}

#[test]
fn of_stopped_detcd_members_the_newest_is_restored_and_saved() {
    let mut cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("it comes up");
    cluster.terminate(0).expect("it stops");
    let written = block_on(async {
        let mut client = Client::connect([&cluster.endpoints()[1]], None).await.expect("it serves");
        let put = client.put("late", "v", None).await.expect("two are a quorum");
        [("late".to_owned(), put.header().expect("it has one").revision())]
    });
    (1..3).for_each(|place| cluster.kill(place));
    let dirs: Vec<String> = cluster.members().iter().map(|it| it.data_dir().display().to_string()).collect();
    let (dirs, backup) = ([&*dirs[0], &dirs[1]], cluster.folder().join("backup.db").display().to_string());
    let said = run(&launch::detcd(), &["verify", dirs[0], dirs[1], "--save", &backup]);
    assert!(said.contains(&format!("\nnewest      {}, ", dirs[1])) && !said.contains("warning"), "{said}");
    for sources in [&dirs[..], &[&backup]] {
        let mut restored = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
        let (is_done, said) = restore_from(&restored, 0, sources, &[]);
        assert!(
            is_done && super::lines_without_note(&said) == 2 && said.contains("lists 1 of the source's 3"),
            "{said}"
        );
        restored.start_all().expect("it opens");
        expect_written(&restored, &written);
    }
    let (is_done, said) = detcd(&["verify", dirs[0], "--save", &format!("{backup}.stale")]);
    assert!(!is_done && said.contains("\nwarning     the other members ("), "{said}");
}

/// etcd 3.4 keeps plaintext passwords in its WAL, and does not record that it has applied a request that it rejects.
#[test]
fn an_old_etcd_is_imported_after_rejected_requests_or_after_following_the_advice() {
    let Some(ctl) = etcd::etcdctl("the data of an old etcd") else { return };
    let Some(server) = etcd::program("old_etcd") else {
        return etcd::skipped("the data of an old etcd: DETCD_OLD_ETCD_BIN is not set; `.ci/run formats` sets it");
    };
    let succeeds = |cluster: &Cluster, words: &str| {
        let mut command = Command::new(&ctl);
        command.envs(etcd::ETCDCTL_ENV).args(["--endpoints", &cluster.endpoints()[0]]).args(words.split(' '));
        command.output().expect("it starts").status.success()
    };
    let import = |old: &Cluster| {
        let mut new = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("folders and ports");
        for place in 0..3 {
            let (is_done, said) = restore(&new, place, &old.members()[0].data_dir(), &[]);
            is_done.then_some(()).ok_or(said)?;
        }
        new.start_all().expect("they open it");
        Ok::<_, String>(new)
    };
    let mut old = Cluster::start(&sole(&server)).expect("it comes up");
    for words in ["put k v", "role add r", "user add root:first", "user grant-role root root", "auth enable"] {
        assert!(succeeds(&old, words), "{words}");
    }
    assert!(!succeeds(&old, "--user root:first user add root:other"));
    assert!(succeeds(&old, "--user root:first user add late:second"));
    assert!(succeeds(&old, "--user root:first user grant-role late root"));
    old.kill(0);
    let new = import(&old).expect("it is imported");
    assert!(["root:first", "late:second"].iter().all(|user| succeeds(&new, &format!("--user {user} put k new"))));
    assert!(!succeeds(&new, "--user root:other get k"));

    old.restart(0).expect("etcd starts again");
    // Patch releases disagree on whether an empty range is valid.
    succeeds(&old, "--user root:first role grant-permission r read b a");
    succeeds(&old, "--user root:first role grant-permission missing read b a");
    old.kill(0);
    if let Err(said) = import(&old) {
        assert!(said.contains("change one key"), "{said}");
        old.restart(0).expect("etcd starts again");
        assert!(succeeds(&old, "--user root:first put k again"));
        old.terminate(0).expect("it stops");
        import(&old).expect("the advice works");
    }
}

#[test]
fn what_cannot_be_imported_is_refused_with_the_reason() {
    let untested = "refused data of an etcd";
    let Some(server) = etcd::peer(untested) else { return };
    let (mut cluster, left, _) = killed(&server, 1);
    let left = &left[0];
    let other = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let refused = |dir: &Path, why: &str| {
        let (is_done, said) = restore(&other, 0, dir, &[]);
        assert!(!is_done && said.contains(why) && said.lines().count() == 1, "{said}");
        assert!(!other.members()[0].data_dir().exists(), "nothing was written");
    };
    let logs = image(&left.join("member/wal")).expect("it can be read");
    let (log, mut bytes) =
        logs.into_iter().find(|(path, _)| path.extension().is_some_and(|end| end == "wal")).expect("one");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("something is written");
    bytes[end / 2] ^= 1;
    std::fs::write(&log, &bytes).expect("it can be written");
    refused(left, &format!("data is damaged: member/wal/{} at offset ", log.file_name().expect("a name").display()));
    std::fs::remove_file(&log).expect("it is there");
    refused(left, "no WAL found in member/wal");
    refused(&left.join("member"), "the directory contains no etcd data");

    cluster.restart(0).expect("etcd starts again");
    let running = cluster.members()[0].data_dir();
    refused(&running, "in use by another process");
}
