//! Tests restores to a revision, archives in a directory, and `detcd undelete`. `tests/procedures` adds an S3 store.

use std::time::{Duration, Instant};

use super::*;

/// Runs a subcommand, and returns whether it succeeded and its output.
pub(super) fn detcd(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(launch::detcd()).args(arguments).output().expect("it starts");
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

pub(super) fn text(path: &Path) -> &str {
    path.to_str().expect("a name")
}

pub(super) fn with_client<T>(cluster: &Cluster, work: impl AsyncFnOnce(&mut Client) -> T) -> T {
    block_on(async { work(&mut Client::connect(cluster.endpoints(), None).await.expect("it serves")).await })
}

/// Returns all keys with their values, versions and leases, and the revision.
pub(super) fn keys(cluster: &Cluster) -> (Vec<String>, i64) {
    let all = with_client(cluster, async |client| client.get("", Some(GetOptions::new().with_all_keys())).await);
    let all = all.expect("it reads");
    (all.kvs().iter().map(|kv| format!("{kv:?}")).collect(), all.header().expect("a header").revision())
}

/// Deletes all keys, and compacts their history.
fn lose_everything(cluster: &Cluster) {
    with_client(cluster, async |client| {
        client.delete("", Some(etcd_client::DeleteOptions::new().with_all_keys())).await.expect("it deletes");
        let put = client.put("later", "", None).await.expect("it writes");
        client.compact(put.header().expect("a header").revision(), None).await.expect("it compacts");
    });
}

/// Starts one member that archives to the returned directory.
pub(super) fn archiving(flags: &[&str]) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let archive = cluster.folder().join("archive");
    let own = ["--archive-url", text(&archive)];
    let mut arguments = cluster.members()[0].arguments().to_vec();
    arguments.extend(own.iter().chain(flags).map(ToString::to_string));
    cluster.set_arguments(0, arguments);
    cluster.start_all().expect("it comes up");
    (cluster, archive)
}

/// Restores one member from `source`, and starts it.
pub(super) fn restored(source: &Path, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let (is_done, said) = restore(&cluster, 0, source, flags);
    assert!(is_done, "{said}");
    cluster.start_all().expect("it opens");
    cluster
}

pub(super) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(Instant::now() < end, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_data_directory_restores_a_compacted_revision_and_says_which_it_has() {
    let mut cluster = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    with_client(&cluster, fill);
    let before = keys(&cluster);
    lose_everything(&cluster);
    cluster.terminate(0).expect("it stops");
    let (dir, file) = (cluster.members()[0].data_dir(), cluster.folder().join("earlier.db"));
    assert_eq!(keys(&restored(&dir, &["--revision", "404", UNBUMPED])), before);
    let (is_done, said) = detcd(&["verify", text(&dir), "--revision", "404", "--save", text(&file)]);
    assert!(is_done && said.contains("\nrevisions   1 to 406 can be restored\n"), "{said}");
    let mut from_backup = restored(&file, &[UNBUMPED]);
    assert_eq!(keys(&from_backup), before);

    // This one's WAL begins at revision 404, so earlier ones come from the history, in which the lease has ended.
    with_client(&from_backup, async |client| client.lease_revoke(LEASE).await.expect("it revokes"));
    let backup = from_backup.folder().join("later.db");
    from_backup.terminate(0).expect("it stops");
    let dir = from_backup.members()[0].data_dir();
    assert!(detcd(&["verify", text(&dir), "--save", text(&backup)]).0);
    assert_eq!(keys(&restored(&backup, &["--revision", "404", UNBUMPED])), before);
    let target = file.with_extension("rewound");
    let (is_done, said) =
        detcd(&["restore", text(&backup), "--revision=300", "--bump-revision=1", "--data-dir", text(&target)]);
    assert!(is_done && said.contains("clients may have seen revisions"), "{said}");
    assert_eq!(keys(&restored(&dir, &["--revision", "300"])).0.len(), 299);
    let unused = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    for (source, revision) in [(&dir, "149"), (&dir, "406"), (&backup, "149")] {
        let (is_done, said) = restore(&unused, 0, source, &["--revision", revision]);
        assert!(!is_done && said.ends_with("is not available; revisions 150 to 405 are\n"), "{said}");
    }
}

#[test]
fn an_encrypted_archive_has_no_gap_after_a_crash_and_opens_with_the_rotated_key() {
    let folder = tempfile::tempdir().expect("a folder");
    let key_file = folder.path().join("key");
    let set_keys = |keys: &[&str]| std::fs::write(&key_file, keys.join("\n")).expect("it is writable");
    let (old, new) = ("3f".repeat(32), "7a".repeat(32));
    set_keys(&[&old]);
    let key = ["--encryption-key-file", text(&key_file)];
    // With this lag, only a clean stop uploads anything after the first round. Checkpoints overtake the archive.
    let (mut cluster, archive) =
        archiving(&[&key[..], &["--archive-max-lag", "1h", "--snapshot-count", "20"]].concat());
    wait_until("a base", || {
        cluster.terminate(0).expect("it stops");
        cluster.start_all().expect("it restarts");
        detcd(&[&["verify", text(&archive), "--list"], &key[..]].concat()).0
    });
    with_client(&cluster, fill);
    let (before, _) = keys(&cluster);
    lose_everything(&cluster);
    cluster.kill(0);
    set_keys(&[&new, &old]);
    cluster.start_all().expect("it restarts");
    cluster.terminate(0).expect("it stops");
    set_keys(&[&new]);

    let (is_done, said) = detcd(&[&["verify", text(&archive), "-w", "json"], &key[..]].concat());
    let report: Value = serde_json::from_str(&said).expect("JSON");
    assert!(is_done && report["spans"][0]["first"]["revision"] == 1, "{said}");
    assert_eq!(report["spans"][0]["last"]["revision"], 406, "{said}");
    let file = folder.path().join("earlier.db");
    let save = ["verify", text(&archive), "--revision", "404", "--save", text(&file)];
    for (is_done, said) in [detcd(&save), detcd(&save[..2])] {
        assert!(!is_done && said.contains("no key was given") && !said.contains("damaged"), "{said}");
    }
    assert!(detcd(&[&save[..], &key[..]].concat()).0);
    let bumped = restored(&file, &[UNBUMPED]);
    assert_eq!(keys(&bumped), (before, 1_000_000_404));
    let earlier =
        with_client(&bumped, async |client| client.get("a", Some(GetOptions::new().with_revision(404))).await);
    assert!(earlier.is_err_and(|error| error.to_string().contains("compacted")));
}

#[test]
fn undelete_writes_back_from_the_history_or_the_archive_and_keeps_newer_writes() {
    let (cluster, archive) = archiving(&["--archive-max-lag", "200ms"]);
    let endpoint = &cluster.endpoints()[0];
    let undelete = |more: &[&str]| detcd(&[&["undelete", "--endpoints", endpoint], more].concat());
    let value = |key: &'static str| {
        let found = with_client(&cluster, async |client| client.get(key, None).await.expect("it reads"));
        found.kvs().first().map(|kv| (kv.value().to_vec(), kv.lease()))
    };
    wait_until("a base", || detcd(&["verify", text(&archive), "--list"]).0);
    with_client(&cluster, fill);
    with_client(&cluster, async |client| client.delete("leased", None).await.expect("it deletes"));
    let (is_done, said) = undelete(&["leased"]);
    assert!(
        is_done && said.contains("revision 404, from the cluster's history") && said.contains("wrote 1 "),
        "{said}"
    );
    assert_eq!(value("leased"), Some((b"as long as that".to_vec(), LEASE)));

    lose_everything(&cluster);
    with_client(&cluster, async |client| {
        client.lease_revoke(LEASE).await.expect("it revokes");
        client.put("key 000", "newer", None).await.expect("it writes");
    });
    let (is_done, said) = undelete(&["--prefix", "key 3"]);
    assert!(!is_done && said.contains("give --archive-url"), "{said}");
    let all = ["--prefix", "", "--archive-url", text(&archive)];
    let (before, (is_done, said)) = (keys(&cluster), undelete(&[&all[..], &["--dry-run"]].concat()));
    assert!(is_done && said.contains("\nrestore    key 001  b\n") && said.contains("would write 397 key(s)"), "{said}");
    assert_eq!(keys(&cluster), before);
    let (is_done, said) = undelete(&all);
    for line in
        ["revision 406, from the archive", "wrote 397 ", "1 key(s) have a newer value", "1 key(s) are not restored"]
    {
        assert!(is_done && said.contains(line), "{line}: {said}");
    }
    assert_eq!((value("key 000"), value("leased")), (Some((b"newer".to_vec(), 0)), None));
    assert_eq!(value("key 007"), Some((vec![b'v'; 20_000], 0)));
    let (is_done, said) = undelete(&[&all[..], &["--overwrite", "--without-lease"]].concat());
    assert!(is_done && said.contains("wrote 2 key(s)\n397 key(s) still have that value"), "{said}");
    assert_eq!((value("key 000"), value("leased")), (Some((b"a".to_vec(), 0)), Some((b"as long as that".to_vec(), 0))));

    let (_, revision) = keys(&cluster);
    with_client(&cluster, async |client| {
        let lease = client.lease_grant(600, None).await.expect("it grants").id();
        client.put("key 000", "a", Some(PutOptions::new().with_lease(lease))).await.expect("it writes");
    });
    assert!(undelete(&["key 000", "--overwrite", "--revision", &revision.to_string()]).0);
    assert_eq!(value("key 000"), Some((b"a".to_vec(), 0)));
}

#[test]
fn a_killed_restore_starts_no_member_and_can_be_repeated() {
    let mut source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    with_client(&source, async |client| client.put("k", "v", None).await.expect("it writes"));
    let expected = keys(&source);
    source.terminate(0).expect("it stops");

    let mut cluster = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let dir = cluster.members()[0].data_dir();
    let stalled = cluster.folder().join("stalled");
    assert!(Command::new("mkfifo").arg(&stalled).status().expect("it starts").success());
    let arguments = ["restore", text(&stalled), "--data-dir", text(&dir)];
    let mut killed = Command::new(launch::detcd()).args(arguments).spawn().expect("it starts");
    wait_until("the marker", || dir.join("member/restoring").exists());
    killed.kill().and_then(|()| killed.wait()).expect("it ends");
    std::fs::create_dir(dir.join("member/snap")).expect("a directory");
    std::fs::write(dir.join("member/snap/partial.ckpt.tmp"), "half").expect("a file");
    assert!(cluster.start_all().is_err());
    assert!(cluster.members()[0].log().contains("has not finished"));

    let (is_done, said) = restore(&cluster, 0, &source.members()[0].data_dir(), &[UNBUMPED]);
    assert!(is_done, "{said}");
    cluster.start_all().expect("it opens");
    assert_eq!(keys(&cluster), expected);
}

#[test]
fn undelete_takes_a_time_that_is_archived_although_later_writes_are_not() {
    let (cluster, archive) = archiving(&["--archive-max-lag", "1h"]);
    let endpoint = &cluster.endpoints()[0];
    let archive_now = || assert!(detcd(&["archive-now", "--endpoints", endpoint]).0);
    with_client(&cluster, async |client| client.put("k", "v", None).await.expect("it writes"));
    archive_now();
    let listed: serde_json::Value =
        serde_json::from_str(&detcd(&["verify", text(&archive), "--list", "-w", "json"]).1).expect("JSON");
    let time = listed["spans"][0]["bases"].as_array().and_then(|all| all.last()?["time"].as_str()).expect("a time");
    with_client(&cluster, async |client| client.delete("k", None).await.expect("it deletes"));
    archive_now();
    with_client(&cluster, async |client| client.put("later", "", None).await.expect("it writes"));
    let (is_done, said) =
        detcd(&["undelete", "k", "--endpoints", endpoint, "--archive-url", text(&archive), "--time", time]);
    assert!(is_done && said.contains("wrote 1 ") && said.contains("the archive is behind"), "{said}");

    std::fs::write(Path::new(listed["history"].as_str().expect("a path")).join("log/diverged"), "").expect("a marker");
    lose_everything(&cluster);
    let (is_done, said) = detcd(&["undelete", "k", "--endpoints", endpoint, "--archive-url", text(&archive)]);
    assert!(!is_done && said.contains("two clusters"), "{said}");
}

/// Writes the keys, or deletes those without a value, and compacts.
pub(super) fn change_and_compact(cluster: &Cluster, changes: &[(&str, &str)]) {
    with_client(cluster, async |client| {
        for (key, value) in changes {
            match *value {
                "" => drop(client.delete(*key, None).await.expect("it deletes")),
                _ => drop(client.put(*key, *value, None).await.expect("it writes")),
            }
        }
        let put = client.put("other", "", None).await.expect("it writes");
        client.compact(put.header().expect("a header").revision(), None).await.expect("it compacts");
    });
}

#[test]
fn undelete_does_not_guess_across_a_gap_a_compaction_or_two_histories() {
    let (mut cluster, archive) = archiving(&["--archive-max-lag", "200ms", "--archive-buffer-bytes", "20000"]);
    let endpoint = cluster.endpoints().remove(0);
    let undelete = |more: &[&str]| detcd(&[&["undelete", "k", "--endpoints", &endpoint], more].concat());
    let (url, has) = (text(&archive), |part: &str| detcd(&["verify", text(&archive), "--list"]).1.contains(part));
    wait_until("a base", || has("revisions"));
    change_and_compact(&cluster, &[("k", "first"), ("k", ""), ("k", "second")]);
    wait_until("the deletion", || has(" to 5 "));
    with_client(&cluster, async |client| client.put("k", "third", None).await.expect("it writes"));
    let (is_done, said) = undelete(&["--overwrite"]);
    assert!(!is_done && said.contains("deleted since revision 5; give --archive-url"), "{said}");

    // An entry that exceeds the backlog is archived only if no other follows.
    change_and_compact(&cluster, &[("large", &"x".repeat(30_000)), ("k", ""), ("large", &"x".repeat(30_000))]);
    wait_until("a base after the gap", || has(" to 10 "));
    let (is_done, said) = undelete(&["--archive-url", url, "--dry-run"]);
    assert!(!said.contains("first") && (is_done || said.contains("give --revision")), "{said}");

    // The same flags give the same cluster ID.
    cluster.terminate(0).expect("it stops");
    let old = std::fs::read_dir(&archive).expect("it exists").next().expect("a history").expect("a name").path();
    std::fs::remove_dir_all(cluster.members()[0].data_dir()).expect("it was there");
    let aside = cluster.folder().join("aside");
    std::fs::rename(&old, &aside).expect("a member bootstraps only beside an empty archive");
    cluster.start_all().expect("it bootstraps");
    wait_until("a second base", || detcd(&["verify", url, "--list"]).0);
    std::fs::rename(&aside, &old).expect("it is put back");
    change_and_compact(&cluster, &[("k", "reborn"), ("k", "")]);
    let (is_done, said) = undelete(&["--archive-url", url]);
    assert!(is_done && said.contains("restore    k  reborn"), "{said}");
    let (is_done, said) = undelete(&["--archive-url", text(&old), "--revision", "4", "--overwrite"]);
    assert!(is_done && said.contains("overwrite  k  second"), "{said}");

    let file = cluster.folder().join("old.db");
    let (is_done, said) = detcd(&["verify", text(&old), "--time", "2999-01-01T00:00:00Z", "--save", text(&file)]);
    assert!(!is_done && said.contains("the archive ends earlier") && said.contains("give --revision 10"), "{said}");
    let (is_done, said) = detcd(&[
        "restore",
        text(&old),
        "--revision=2",
        "--bump-revision=1",
        "--data-dir",
        text(&file.with_extension("dir")),
    ]);
    assert!(is_done && said.contains("clients may have seen revisions up to 10"), "{said}");

    let bases = std::fs::read_dir(old.join("bases")).expect("it exists").map(|it| it.expect("a name").path());
    let bases: std::collections::BTreeSet<PathBuf> = bases.collect();
    bases.iter().skip(1).for_each(|base| std::fs::remove_file(base).expect("it is there"));
    let (is_done, said) = detcd(&["verify", text(&old)]);
    assert_eq!(is_done, bases.len() == 1, "{said}");
}

#[test]
fn undelete_goes_on_after_a_key_that_is_refused() {
    let options = ClusterOptions { flags: vec!["--max-request-bytes=10000".into()], ..sole(&launch::detcd()) };
    let cluster = Cluster::start(&options).expect("it comes up");
    with_client(&cluster, async |client| {
        client.put("a".repeat(6_000), "", None).await.expect("it writes");
        client.put("b", "", None).await.expect("it writes");
        client.delete("", Some(etcd_client::DeleteOptions::new().with_all_keys())).await.expect("it deletes");
    });
    let (is_done, said) = detcd(&["undelete", "--prefix", "", "--endpoints", &cluster.endpoints()[0]]);
    assert!(
        !is_done && said.contains("wrote 1 key(s)") && said.contains("1 key(s) were refused, such as aaa"),
        "{said}"
    );
}

#[test]
fn the_hints_of_undelete_lead_to_every_deleted_key_with_its_last_value() {
    let (cluster, archive) = archiving(&["--archive-max-lag", "200ms"]);
    let endpoint = &cluster.endpoints()[0];
    let undelete = |more: &[&str]| detcd(&[&["undelete", "--prefix", "k", "--endpoints", endpoint], more].concat()).1;
    assert!(detcd(&["archive-now", "--endpoints", endpoint]).0);
    let puts = [("k1", "last"), ("k2", "stale"), ("k3", "last"), ("k4", "last")];
    let losses = [("k1", ""), ("k2", "last"), ("k2", ""), ("keepalive", "last"), ("k3", "")];
    change_and_compact(&cluster, &puts);
    assert!(detcd(&["archive-now", "--endpoints", endpoint]).0);
    change_and_compact(&cluster, &losses);
    with_client(&cluster, async |client| client.delete("k4", None).await.expect("it deletes"));
    let said = undelete(&["--dry-run"]);
    assert!(said.contains("deletions before revision 12 were not searched; give --archive-url"), "{said}");

    let from_archive = |more: &[&str]| undelete(&[&["--archive-url", text(&archive)], more].concat());
    let said = from_archive(&["--revision=5", "--dry-run"]);
    assert!(said.contains("1 deleted key(s) were written after revision 5"), "{said}");
    let said = from_archive(&[]);
    assert!(said.contains("3 key(s) were deleted earlier, and stay deleted; --revision 8 restores 2 of"), "{said}");
    let said = from_archive(&["--revision=8"]);
    assert!(said.contains("1 key(s) were deleted earlier, and stay deleted; --revision 6 restores 1 of"), "{said}");
    let said = from_archive(&["--revision=6"]);
    assert!(!said.contains("deleted") && !said.contains("searched"), "{said}");
    let all = with_client(&cluster, async |client| client.get("k", Some(GetOptions::new().with_prefix())).await);
    assert_eq!(all.expect("it reads").kvs().iter().map(|kv| kv.value()).collect::<Vec<_>>(), [b"last"; 5]);
}

#[test]
fn archive_now_needs_root_and_returns_once_the_newest_revision_is_in_a_base() {
    let (mut cluster, archive) = archiving(&["--archive-max-lag", "1h"]);
    with_client(&cluster, fill);
    with_client(&cluster, async |client| {
        for user in ["root", "alice"] {
            client.user_add(user, "word", None).await.expect("it adds");
        }
        client.user_grant_role("root", "root").await.expect("it grants");
        client.auth_enable().await.expect("it enables");
    });
    let archive_now = |user| detcd(&["archive-now", "--endpoints", &cluster.endpoints()[0], "--user", user]);
    let (is_done, said) = archive_now("alice:word");
    assert!(!is_done && said.contains("permission denied"), "{said}");
    let (is_done, said) = archive_now("root:word");
    assert!(is_done && said.starts_with("revision 404 is restorable"), "{said}");
    cluster.kill(0);
    let (is_done, said) = detcd(&["verify", text(&archive), "-w", "json"]);
    let report: Value = serde_json::from_str(&said).expect("JSON");
    let bases = report["spans"][0]["bases"].as_array().expect("a list");
    assert!(is_done && bases.last().expect("a base")["revision"] == 404, "{said}");

    let plain = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let (is_done, said) = detcd(&["archive-now", "--endpoints", &plain.endpoints()[0]]);
    assert!(!is_done && said.contains("without --archive-url"), "{said}");
}
