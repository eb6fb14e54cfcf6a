//! Tests the copy at `member/snap/db`, and `--restore-from`. `tests/procedures/integrations.py` adds etcd's tools.

use detcd_tests::calls::wait_for;

use super::point_in_time::{detcd, keys, restored, text, with_client};
use super::*;

#[test]
fn the_copy_is_current_after_a_clean_stop_and_goes_with_its_flag() {
    let options = ClusterOptions { flags: vec!["--snap-db-interval=1h".into()], ..sole(&launch::detcd()) };
    let mut cluster = Cluster::start(&options).expect("it comes up");
    let dir = cluster.members()[0].data_dir();
    let (copy, guard) = (dir.join("member/snap/db"), dir.join("proxy"));
    wait_for("the first copy", || copy.exists());
    assert!(guard.exists(), "it keeps etcd from serving the copy");
    with_client(&cluster, fill);
    let written = keys(&cluster);
    cluster.kill(0);
    assert!(detcd(&["verify", text(&dir)]).0);
    cluster.start_all().expect("it restarts");
    assert_eq!(keys(&cluster), written, "the stale copy is not read");
    with_client(&cluster, async |client| client.put("last", "", None).await.expect("it writes"));
    let written = keys(&cluster);
    cluster.terminate(0).expect("it stops");
    assert_eq!(keys(&restored(&copy, &["--skip-hash-check", UNBUMPED])), written);

    let arguments = cluster.members()[0].arguments().to_vec();
    cluster.set_arguments(0, arguments[..arguments.len() - 1].to_vec());
    cluster.start_all().expect("it restarts");
    assert!(!copy.exists() && !guard.exists());
    let (is_done, said) = detcd(&["--snap-db-interval=1m", "--encryption-key-file", text(&copy)]);
    assert!(!is_done && said.contains("cannot be combined with encryption at rest"), "{said}");
}

#[test]
fn the_first_member_restores_at_its_first_start_only_and_the_others_join_it() {
    let mut old = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    with_client(&old, fill);
    let (written, _) = keys(&old);
    old.terminate(0).expect("it stops");
    let flags = vec!["--restore-from".into(), text(&old.members()[0].data_dir()).into()];
    let mut cluster =
        Cluster::start(&ClusterOptions { flags, ..ClusterOptions::three(launch::detcd()) }).expect("it comes up");
    assert_eq!(keys(&cluster).0, written);
    with_client(&cluster, async |client| client.put("later", "", None).await.expect("it writes"));
    let later = keys(&cluster);
    (0..3).for_each(|place| cluster.kill(place));
    cluster.start_all().expect("it restarts");
    assert_eq!(keys(&cluster), later);
}

#[test]
fn defragment_erases_a_compacted_value_from_the_copy_and_names_what_it_leaves() {
    let options = ClusterOptions { flags: vec!["--snap-db-interval=1h".into()], ..sole(&launch::detcd()) };
    let mut cluster = Cluster::start(&options).expect("it comes up");
    let dir = cluster.members()[0].data_dir();
    let has_secret = |path: &str| crate::security::encryption::contains(&dir.join(path), "a-deleted-secret");
    with_client(&cluster, async |client| client.put("k", "a-deleted-secret", None).await.expect("it writes"));
    cluster.terminate(0).expect("it stops");
    std::fs::create_dir(dir.join("member/snap/lost-1")).expect("a directory");
    cluster.start_all().expect("it restarts");
    assert!(has_secret("member/snap/db") && has_secret("member/wal"));
    with_client(&cluster, async |client| {
        let deleted = client.delete("k", None).await.expect("it deletes");
        client.compact(deleted.header().expect("a header").revision(), None).await.expect("it compacts");
        client.defragment().await.expect("it erases");
    });
    assert!(!has_secret("") && dir.join("member/snap/db").exists());
    wait_for("the warning", || cluster.members()[0].log().contains("member/snap/lost-1"));
}
