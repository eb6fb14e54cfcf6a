//! Tests members that start on a directory that `etcdutl snapshot restore` wrote (docs/server/recovery.md, "Backup and
//! restore").

use std::fs::{self, File};
use std::time::Duration;

use detcd::ids;
use detcd_core::types::ClusterId;
use detcd_tests::cluster::image;

use super::*;

const EXIT_WITHIN: Duration = Duration::from_secs(60);

/// Writes a backup of an empty store into the cluster's folder. It has no checksum.
fn empty_backup(cluster: &Cluster) -> PathBuf {
    let file = cluster.folder().join("empty.db");
    fs::write(&file, backup_of(&StateMachine::genesis(ClusterId(1), &[]))).expect("it can be written");
    file
}

/// Returns the cluster ID and the member ID in a member's responses.
fn identity(url: &str) -> (u64, u64) {
    block_on(async {
        let status = Client::connect([url], None).await.expect("it serves").status().await.expect("it answers");
        status.header().map(|header| (header.cluster_id(), header.member_id())).expect("a header")
    })
}

fn put(cluster: &Cluster, key: &str) -> i64 {
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        client.put(key, "", None).await.expect("it writes").header().expect("a header").revision()
    })
}

fn add_flag(cluster: &mut Cluster, place: usize, flag: &str) {
    let arguments = [cluster.members()[place].arguments(), &[flag.to_owned()]].concat();
    cluster.set_arguments(place, arguments);
}

/// The steps of "Operating etcd clusters for Kubernetes": save a snapshot, stop all members, restore it for each with
/// `etcdutl`, and start them with unchanged flags.
#[test]
fn three_members_restored_with_etcdutl_serve_every_key_with_the_ids_that_it_chose() {
    let untested = "etcd's restore procedure";
    let (Some(ctl), Some(etcdutl)) = (etcd::etcdctl(untested), find_etcdutl(untested)) else { return };
    let mut cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("they come up");
    let before = block_on(async {
        let mut client = Client::connect([&cluster.endpoints()[0]], None).await.expect("it serves");
        fill(&mut client).await;
        contents(&mut client).await
    });
    let file = cluster.folder().join("snapshot.db");
    run(&ctl, &["--endpoints", &cluster.endpoints()[0], "snapshot", "save", file.to_str().expect("a name")]);
    put(&cluster, "after the backup");
    for place in 0..3 {
        cluster.kill(place);
        fs::remove_dir_all(cluster.members()[place].data_dir()).expect("it is there");
        etcdutl_restore(&etcdutl, &cluster, place, &file, &["--initial-cluster-token=restored"]);
    }
    // A member that once joined the cluster keeps this flag. Here it was also killed early in its conversion.
    add_flag(&mut cluster, 2, "--initial-cluster-state=existing");
    let wal = cluster.members()[2].data_dir().join("member/wal");
    fs::rename(wal.join("0000000000000000-0000000000000000.wal"), wal.join("etcdutl.wal")).expect("it is there");
    cluster.start_all().expect("they convert it");

    assert_eq!(put(&cluster, "new"), 405);
    let members: Vec<_> = cluster.members().iter().map(|own| ids::member_id([&*own.peer_url()], "restored")).collect();
    let cluster_id = ids::cluster_id(members.iter().copied());
    for (member, id) in cluster.members().iter().zip(members) {
        assert_eq!(identity(&member.client_url()), (cluster_id.0, id.0));
        assert!(member.log().contains("converted the data directory that etcdutl restored"));
        assert!(!member.data_dir().join("member/snap/db").exists());
    }
    (0..3).for_each(|place| cluster.kill(place));
    cluster.start_all().expect("they restart");
    for (keys, leases, _) in contents_of_all(&cluster) {
        let (new, old): (Vec<String>, Vec<String>) = keys.into_iter().partition(|key| key.contains("revision: 405"));
        assert!(new.len() == 1 && old == before.0 && leases == before.1, "{new:?}");
    }
}

/// Kubernetes' documentation passes only `--data-dir`, so the IDs are those of etcd's defaults.
#[test]
fn a_member_restored_without_its_flags_and_with_a_bumped_revision_serves_every_key() {
    let untested = "etcd's restore procedure with --bump-revision";
    let Some(etcdutl) = find_etcdutl(untested) else { return };
    let mut cluster = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    put(&cluster, "old");
    cluster.terminate(0).expect("it stops");
    let (dir, file) = (cluster.members()[0].data_dir(), cluster.folder().join("snapshot.db"));
    let (dir, file) = (dir.to_str().expect("a name"), file.to_str().expect("a name"));
    run(&launch::detcd(), &["verify", dir, "--save", file]);
    fs::remove_dir_all(dir).expect("it is there");
    run(&etcdutl, &["--data-dir", dir, "snapshot", "restore", file, "--bump-revision=1000", "--mark-compacted"]);
    cluster.start_all().expect("it converts it");
    assert_eq!(identity(&cluster.endpoints()[0]), (0xcdf8_1819_4e3a_8c32, 0x8e9e_05c5_2164_694d));
    assert_eq!(put(&cluster, "new"), 1_003);
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        assert_eq!(client.get("old", None).await.expect("it reads").kvs()[0].mod_revision(), 2);
        let before = client.get("old", Some(GetOptions::new().with_revision(1_001))).await;
        assert!(before.expect_err("a gap").to_string().contains("has been compacted"));
    });
}

#[test]
fn a_member_restored_with_a_wal_dir_starts_with_the_same_flag() {
    let Some(etcdutl) = find_etcdutl("etcd's restore procedure with --wal-dir") else { return };
    let mut cluster = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let wal = cluster.folder().join("wal");
    let flag = format!("--wal-dir={}", wal.display());
    etcdutl_restore(&etcdutl, &cluster, 0, &empty_backup(&cluster), &["--skip-hash-check", &flag]);
    expect_refusal(&mut cluster, "is an etcd data directory; nothing was written");
    add_flag(&mut cluster, 0, &flag);
    cluster.start_all().expect("it converts it");
    assert_eq!(put(&cluster, "new"), 2);
    assert!(wal.join("durable.marks").exists());
    cluster.kill(0);
    cluster.start_all().expect("it restarts");
    assert_eq!(put(&cluster, "new"), 3);
}

/// Starts the member, which must fail for this reason and leave its directory unchanged.
fn expect_refusal(cluster: &mut Cluster, why: &str) {
    let dir = cluster.members()[0].data_dir();
    let before = image(&dir).expect("it can be read");
    cluster.launch(0).expect("it starts");
    assert_eq!(cluster.wait_exit(0, EXIT_WITHIN).expect("it exits").code(), Some(1));
    let log = cluster.members()[0].log();
    assert!(log.contains(why), "{log}");
    assert!(before == image(&dir).expect("it can be read"), "the directory changed: {log}");
}

/// Follows the advice of `DataDirError::Etcds`.
#[test]
fn a_restored_directory_is_refused_if_it_is_in_use_or_unfinished_or_if_etcd_has_run_on_it() {
    let untested = "refused directories of etcdutl";
    let (Some(server), Some(etcdutl)) = (etcd::peer(untested), find_etcdutl(untested)) else { return };
    let mut cluster = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let file = empty_backup(&cluster);
    etcdutl_restore(&etcdutl, &cluster, 0, &file, &["--skip-hash-check"]);
    let dir = cluster.members()[0].data_dir();
    let (database, aside) = (dir.join("member/snap/db"), cluster.folder().join("db"));
    // Without the preallocated zeros, the directory is cheaper to compare.
    let shorten = || {
        let segment = File::options().write(true).open(dir.join("member/wal/0000000000000000-0000000000000000.wal"));
        segment.and_then(|segment| segment.set_len(64 << 10)).expect("it can be truncated");
    };
    shorten();

    let locked = File::open(&database).expect("it is there");
    locked.lock().expect("nobody else has it");
    expect_refusal(&mut cluster, "is in use by another process");
    locked.unlock().expect("it was locked");

    fs::rename(&database, &aside).and_then(|()| fs::copy(&file, &database)).expect("it can be replaced");
    expect_refusal(&mut cluster, "its database does not match its WAL");
    fs::write(&database, "bbolt").expect("it can be replaced");
    expect_refusal(&mut cluster, "not an etcd backup file");

    fs::copy(&aside, &database).expect("it can be put back");
    cluster.set_program(server);
    cluster.start_all().expect("etcd starts on it");
    put(&cluster, "only in etcd's WAL");
    cluster.kill(0);
    fs::copy(&aside, &database).expect("the database of a killed etcd may be this old");
    shorten();
    cluster.set_program(launch::detcd());
    expect_refusal(&mut cluster, "is an etcd data directory; nothing was written");
    let etcds = cluster.folder().join("etcd's");
    fs::rename(&dir, &etcds).expect("it can be moved");
    let (is_done, said) = restore(&cluster, 0, &etcds, &[UNBUMPED]);
    assert!(is_done, "{said}");
    cluster.restart(0).expect("it starts on the import");
    assert_eq!(put(&cluster, "after the import"), 3);
}
