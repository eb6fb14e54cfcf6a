//! A standby catches up, heals, and says so while it does not follow.

use super::*;

fn is_ready(standby: &Cluster, member: usize) -> bool {
    Request::http10("GET /readyz").send(standby.members()[member].client_port()).body == "ok\n"
}

fn put(cluster: &Cluster, key: &str, value: &str) -> i64 {
    let put = with_client(cluster, async |client| client.put(key, value, None).await);
    put.expect("it writes").header().expect("a header").revision()
}

fn value(cluster: &Cluster, key: &str) -> Option<String> {
    let found = with_client(cluster, async |client| client.get(key, None).await).expect("it reads");
    found.kvs().first().map(|kv| kv.value_str().expect("text").into())
}

/// Kills the standby, deletes `gone` and compacts in the source, and waits until the standby has crossed that gap.
fn miss_a_compaction(source: &Cluster, standby: &mut Cluster) -> i64 {
    standby.kill(0);
    with_client(source, async |client| client.delete("gone", None).await).expect("it deletes");
    let revision = (0..5).map(|number| put(source, "kept", &number.to_string())).max().expect("a put");
    with_client(source, async |client| client.compact(revision, None).await).expect("it compacts");
    standby.restart(0).expect("it restarts");
    wait_for_revision(standby, revision);
    revision
}

#[test]
fn a_standby_catches_up_with_more_than_fits_into_one_response() {
    let Some(program) = etcd::peer("a standby with a large backlog") else { return };
    let source = Cluster::start(&sole(&program)).expect("it comes up");
    let mut standby = standby_of_first(&source);
    standby.kill(0);
    let revision = with_client(&source, async |client| {
        for _ in 0..40 {
            client.put("large", vec![0; 1 << 20], None).await.expect("it writes");
        }
        client.put("last", "", None).await.expect("it writes").header().expect("a header").revision()
    });
    standby.restart(0).expect("it restarts");
    wait_for_revision(&standby, revision);
    wait_for("the end of the earlier watches", || metric(&source, "etcd_debugging_mvcc_watch_stream_total") == 1);
    assert_eq!(metric(&standby, "detcd_standby_snapshots_total"), 1);
}

#[test]
fn a_standby_seeds_again_after_a_compaction_and_keeps_its_former_data() {
    let Some(program) = etcd::peer("a standby that misses a compaction") else { return };
    let source = Cluster::start(&sole(&program)).expect("it comes up");
    let before = put(&source, "gone", "the former value");
    let mut standby = standby_of_first(&source);
    let revision = miss_a_compaction(&source, &mut standby);
    let former = standby.members()[0].data_dir().join(format!("former-{before}"));
    let said = errors(&standby);
    assert!(said.contains(&format!("between {before} and {revision}")) && said.contains(text(&former)), "{said}");
    let saved = source.folder().join("former.db");
    let (is_done, said) = detcd(&["verify", text(&former), "--save", text(&saved)]);
    assert!(is_done, "{said}");
    assert!(std::fs::read(saved).expect("a backup").windows(16).any(|bytes| bytes == b"the former value"));
    let expected = keys(&source);
    let (is_done, said) = takeover(&standby, &["--stop-command", &format!("kill -9 {}", source.pids()[0])]);
    assert!(is_done && keys(&standby) == expected, "{said}");
}

#[test]
fn an_archive_refuses_the_revisions_and_times_that_its_standby_has_missed() {
    let source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let before = put(&source, "gone", "the former value");
    let archive = source.folder().join("archive");
    let mut standby = standby_of(&source, 1, &["--archive-url", text(&archive)]);
    let archive_now = |standby: &Cluster| detcd(&["archive-now", "--endpoints", &standby.endpoints()[0]]).0;
    wait_for("a base", || archive_now(&standby));
    let listed: Value = serde_json::from_str(&detcd(&["verify", text(&archive), "-w", "json"]).1).expect("JSON");
    let time = listed["spans"][0]["last"]["time"].as_str().expect("a time");
    miss_a_compaction(&source, &mut standby);
    assert!(archive_now(&standby) && errors(&standby).contains("former data is in the archive"));
    let (is_whole, said) = detcd(&["verify", text(&archive)]);
    assert!(!is_whole && said.contains(&format!("has missed the revisions between {before} and")), "{said}");
    let undelete = |more: &[&str]| {
        let arguments = ["undelete", "gone", "--endpoints", &source.endpoints()[0], "--archive-url", text(&archive)];
        detcd(&[&arguments, more].concat())
    };
    let missed = (before + 2).to_string();
    for (more, cause) in [
        (&["--revision", &missed][..], "has missed the revisions"),
        (&["--time", time], "does not know when"),
        (&[], "none of the keys was deleted"),
    ] {
        let (is_done, said) = undelete(more);
        assert!(!is_done && said.contains(cause), "{said}");
    }
    assert!(undelete(&["--revision", &before.to_string()]).0);
    assert_eq!(value(&source, "gone").as_deref(), Some("the former value"));
}

#[test]
fn a_standby_compacts_before_it_replays_what_would_exceed_its_quota() {
    let quota = "--quota-backend-bytes=50000000";
    let source = Cluster::start(&ClusterOptions { flags: vec![quota.into()], ..sole(&launch::detcd()) });
    let source = source.expect("it comes up");
    let large = "v".repeat(1 << 20);
    let fill = || (0..30).map(|_| put(&source, "large", &large)).max().expect("a put");
    let compacted = fill();
    let mut standby = standby_of(&source, 1, &[quota]);
    standby.kill(0);
    let physical = Some(etcd_client::CompactionOptions::new().with_physical());
    with_client(&source, async |client| client.compact(compacted, physical).await).expect("it compacts");
    let revision = fill();
    standby.restart(0).expect("it restarts");
    wait_for_revision(&standby, revision);
}

#[test]
fn all_members_and_the_archive_say_so_while_the_source_is_down() {
    let mut source = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let archive = source.folder().join("archive");
    let standby = standby_of(&source, 3, &["--archive-url", text(&archive)]);
    let is_archive = |state| metric(&standby, &format!("detcd_archive_status{{state=\"{state}\"}}")) == 1;
    wait_for("a base", || is_archive("ok"));
    source.kill(0);
    wait_for("the probes", || (0..3).all(|member| !is_ready(&standby, member)) && !is_archive("ok"));
    assert!(is_archive("not_following") && errors(&standby).contains("NOT FOLLOWING"));
    assert_eq!(Request::http10("GET /livez").send(standby.members()[0].client_port()).body, "ok\n");
    source.restart(0).expect("it restarts");
    wait_for("the probes", || (0..3).all(|member| is_ready(&standby, member)) && is_archive("ok"));
}

#[test]
fn a_changed_password_and_the_loss_of_the_listed_member_need_no_restart() {
    let options = ClusterOptions { program: launch::detcd(), members: 3, flags: vec!["--bcrypt-cost=4".into()] };
    let mut source = Cluster::start(&options).expect("it comes up");
    with_client(&source, async |client| {
        client.user_add("root", "first", None).await.expect("it adds");
        client.user_grant_role("root", "root").await.expect("it grants");
        client.auth_enable().await.expect("it enables");
    });
    let file = source.folder().join("password");
    std::fs::write(&file, "first\n").expect("it is written");
    let flags = ["--standby-of", &source.endpoints()[0], "--standby-user=root", "--standby-password-file", text(&file)];
    let standby = Cluster::start(&ClusterOptions { flags: flags.map(String::from).into(), ..sole(&launch::detcd()) });
    let standby = standby.expect("it comes up");
    wait_for("the members", || takeover(&standby, &["--dry-run", "--user=root:first"]).0);
    let others = source.endpoints().split_off(1);
    let log_in =
        async |word| Client::connect(&others, Some(etcd_client::ConnectOptions::new().with_user("root", word))).await;
    block_on(async { log_in("first").await?.user_change_password("root", "second").await }).expect("it changes");
    std::fs::write(&file, "second").expect("it is written");
    source.kill(0);
    wait_for("a leader", || block_on(async { log_in("second").await?.put("k", "", None).await }).is_ok());
    wait_for_revision(&standby, 2);
}

#[test]
fn undelete_reads_a_long_history_of_etcd_from_a_snapshot() {
    let Some(program) = etcd::peer("an undelete with a long history") else { return };
    let source = Cluster::start(&ClusterOptions { flags: vec!["--unsafe-no-fsync".into()], ..sole(&program) });
    let source = source.expect("it comes up");
    put(&source, "gone", "the former value");
    with_client(&source, async |client| {
        client.delete("gone", None).await.expect("it deletes");
        for _ in 0..900 {
            client.put("large", vec![0; 16 << 10], None).await.expect("it writes");
        }
    });
    let (is_done, said) = detcd(&["undelete", "gone", "--endpoints", &source.endpoints()[0]]);
    assert!(is_done && value(&source, "gone").as_deref() == Some("the former value"), "{said}");
    assert_eq!(metric(&source, "etcd_debugging_mvcc_events_total"), 0);
}

#[test]
fn undelete_does_not_take_another_history_of_the_same_cluster_id_for_the_archives() {
    let Some(program) = etcd::peer("an undelete into an etcd that has begun again") else { return };
    let mut source = Cluster::start(&sole(&program)).expect("it comes up");
    let archive = source.folder().join("archive");
    let mut standby = standby_of(&source, 1, &["--archive-url", text(&archive)]);
    let revision = put(&source, "k", "archived").to_string();
    wait_for("a base", || detcd(&["archive-now", "--endpoints", &standby.endpoints()[0]]).0);
    standby.kill(0);
    source.kill(0);
    std::fs::remove_dir_all(source.members()[0].data_dir()).expect("it is removed");
    source.restart(0).expect("it restarts");
    put(&source, "k", "of the new history");
    put(&source, "k", "newest");
    let histories = archive.read_dir().expect("an archive").map(|entry| entry.expect("an entry").path());
    let history = histories.into_iter().find(|path| path.is_dir()).expect("a history");
    let arguments = ["undelete", "k", "--overwrite", "--revision", &revision, "--endpoints", &source.endpoints()[0]];
    let (is_done, said) = detcd(&[&arguments[..], &["--archive-url", text(&history)]].concat());
    assert!(is_done && value(&source, "k").as_deref() == Some("archived"), "{said}");
}
