//! Tests rolling upgrades from an earlier release, and rollbacks to it, under load.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use detcd_core::config::CLUSTER_VERSION;
use detcd_tests::cluster::{Cluster, ClusterOptions, image};
use detcd_tests::{etcd, launch};
use etcd_client::Client;
use serde_json::Value;

use crate::restarts::rolling::{count, under_load};
use crate::restarts::{WITHIN, block_on, wait_for};
use crate::security::encryption::{assert_refused, contains, set_flags, set_keys, wait_for_key};

/// The first cluster version whose release reads encrypted files (docs/server/security.md, "Encryption at rest").
const ENCRYPTION_SINCE: u64 = 5;

/// Returns the `HashKV` hash of each member. No writes may be in flight.
async fn hashes(urls: &[String]) -> Vec<u32> {
    let mut hashes = Vec::new();
    for url in urls {
        let mut client = Client::connect([url], None).await.expect("it serves");
        // A linearizable read makes the member apply all acknowledged writes.
        client.get("k", None).await.expect("it reads");
        hashes.push(client.hash_kv(0).await.expect("it answers").hash());
    }
    hashes
}

/// Waits until all members of a released cluster are listed with their URLs, and returns its cluster version. 7734d58
/// is ready before it is listed, and logs no version.
fn settled_version(cluster: &Cluster) -> u64 {
    let is_listed = async |url: &String| {
        let list = Client::connect([url], None).await.ok()?.member_list().await.ok()?;
        Some(list.members().iter().all(|member| !member.client_urls().is_empty()))
    };
    wait_for("the member list", || cluster.endpoints().iter().all(|url| block_on(is_listed(url)) == Some(true)));
    let logs_versions =
        cluster.members()[0].data_dir().join("member/wal").read_dir().expect("a WAL").any(|file| {
            file.is_ok_and(|file| file.path().extension().is_some_and(|extension| extension == "directory"))
        });
    wait_for("the cluster version", || !logs_versions || cluster.has_met());
    cluster.versions().max().expect("three members")
}

#[test]
fn a_cluster_of_an_earlier_version_is_upgraded_one_by_one_under_load() {
    let Some(released) = std::env::var_os("DETCD_RELEASED_BIN").map(PathBuf::from) else {
        return etcd::skipped("an upgrade: DETCD_RELEASED_BIN names no earlier detcd");
    };
    let mut cluster = Cluster::start(&ClusterOptions::three(released.clone())).expect("three members come up");
    let (earlier, newest) = (settled_version(&cluster), CLUSTER_VERSION);
    let report = under_load(&mut cluster, "an upgrade", |cluster| {
        cluster.set_program(launch::detcd());
        for at in 0..3 {
            cluster.terminate(at).expect("it stops");
            cluster.restart(at).expect("it has its data");
            assert!(at == 2 || cluster.versions().all(|version| version <= earlier), "not all know a newer one");
            std::thread::sleep(Duration::from_secs(5));
        }
    });
    let Some(report) = report else { return };
    println!("{} writes, {} events, ended: {}", report["writes"], report["events"], report["ends"]);
    assert!(count(&report, "events") >= count(&report, "writes") || !report["ends"].is_null(), "{report}");
    wait_for("the newer version", || cluster.versions().all(|version| version == newest));
    let all = block_on(hashes(&cluster.endpoints()));
    assert!(all.iter().all(|hash| *hash == all[0]), "{all:?}");
    if earlier == newest {
        return;
    }

    // The earlier release can no longer take part, and must leave the data intact (docs/server/operating.md). With
    // cluster version 1, it cannot read the data. From version 5 on, it says why it exits. Those between are rejected
    // by their peers.
    cluster.set_program(released);
    cluster.terminate(0).expect("it stops");
    cluster.launch(0).expect("it starts");
    if earlier == 1 || earlier >= 5 {
        assert!(!cluster.wait_exit(0, WITHIN).expect("it refuses").success());
        let log = cluster.members()[0].log();
        assert!(earlier == 1 || log.contains(&format!("this binary supports up to {earlier}")), "{log}");
    } else {
        let is_refused = |log: String| log.contains("the peer does not support the cluster version");
        wait_for("the leader to refuse it", || cluster.members()[1..].iter().any(|other| is_refused(other.log())));
        cluster.kill(0);
    }
    cluster.set_program(launch::detcd());
    cluster.restart(0).expect("it has its data");
    let all = block_on(hashes(&cluster.endpoints()));
    assert!(all.iter().all(|hash| *hash == all[0]), "{all:?}");
}

#[test]
fn an_upgraded_member_is_encrypted_in_place_and_the_earlier_release_leaves_it_alone() {
    let Some(released) = std::env::var_os("DETCD_RELEASED_BIN").map(PathBuf::from) else {
        return etcd::skipped("encryption after an upgrade: DETCD_RELEASED_BIN names no earlier detcd");
    };
    let mut cluster = Cluster::start(&ClusterOptions::three(released.clone())).expect("three members come up");
    let knows_encryption = settled_version(&cluster) >= ENCRYPTION_SINCE;
    block_on(async { Client::connect(cluster.endpoints(), None).await?.put("k", "planted", None).await })
        .expect("a put");
    let (dir, before) = (cluster.members()[0].data_dir(), block_on(hashes(&cluster.endpoints())));
    cluster.set_program(launch::detcd());
    cluster.terminate(0).expect("it stops");
    let flag = set_keys(&mut cluster, &[1]);
    if knows_encryption {
        cluster.restart(0).expect("it has its data");
    } else {
        upgrade_while_encryption_is_blocked(&mut cluster, &flag);
    }
    wait_for_key(&cluster, 1);
    assert!(!contains(&dir, "planted"));
    assert_eq!(block_on(hashes(&cluster.endpoints())), before);

    cluster.terminate(0).expect("it stops");
    let files = image(&dir).expect("readable");
    cluster.set_program(released);
    set_flags(&mut cluster, &[]);
    assert_refused(&mut cluster, if knows_encryption { "no key was given" } else { "durable.marks" });
    assert!(image(&dir).expect("readable") == files);
    if knows_encryption {
        set_flags(&mut cluster, &[&flag]);
        cluster.restart(0).expect("the earlier release reads what this one has encrypted");
        assert_eq!(block_on(hashes(&cluster.endpoints())), before);
    }
}

/// Starts the stopped first member with the key in `flag`, and upgrades the others. It must write plaintext until then.
fn upgrade_while_encryption_is_blocked(cluster: &mut Cluster, flag: &str) {
    let arguments = cluster.members()[0].arguments().to_vec();
    set_flags(cluster, &[flag, "--hold-cluster-version"]);
    assert_refused(cluster, "cannot enable encryption");
    cluster.set_arguments(0, arguments);
    cluster.restart(0).expect("it has its data");
    wait_for("a warning", || cluster.members()[0].log().contains("encryption is blocked"));
    for at in 1..3 {
        assert!(contains(&cluster.members()[0].data_dir(), "planted"));
        cluster.terminate(at).expect("it stops");
        cluster.restart(at).expect("it has its data");
    }
}

/// Restarts the members one by one with `program`, and with `--hold-cluster-version` if that is the current build.
fn roll(cluster: &mut Cluster, program: PathBuf) {
    const HOLD: &str = "--hold-cluster-version";
    let hold = (program == launch::detcd()).then(|| HOLD.to_owned());
    cluster.set_program(program);
    for at in 0..3 {
        let arguments = cluster.members()[at].arguments().iter().filter(|argument| *argument != HOLD).cloned();
        cluster.set_arguments(at, arguments.chain(hold.clone()).collect());
        cluster.terminate(at).expect("it stops");
        cluster.restart(at).expect("it has its data");
        // Released versions report readiness before they have heard from the leader.
        let url = cluster.members()[at].client_url();
        let reads = async || Client::connect([&url], None).await.ok()?.get("k", None).await.ok();
        wait_for("a linearizable read", || block_on(reads()).is_some());
        // Time under load with mixed versions, in which a version that is not held would be raised.
        std::thread::sleep(Duration::from_secs(2));
    }
}

#[test]
fn a_held_upgrade_is_rolled_back_repeated_and_finalized_under_load() {
    let Some(released) = std::env::var_os("DETCD_RELEASED_BIN").map(PathBuf::from) else {
        return etcd::skipped("a rollback: DETCD_RELEASED_BIN names no earlier detcd");
    };
    let Some(etcdctl) = etcd::etcdctl("a rollback") else { return };
    let mut cluster = Cluster::start(&ClusterOptions::three(released.clone())).expect("three members come up");
    let earlier = settled_version(&cluster);
    let endpoint = cluster.members()[0].client_url();
    let ctl = |arguments: &[&str]| {
        let output =
            Command::new(&etcdctl).envs(etcd::ETCDCTL_ENV).args(["--endpoints", &endpoint]).args(arguments).output();
        let output = output.expect("etcdctl starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let is_held = || ctl(&["endpoint", "status"]).contains("detcd cluster version");
    for (step, program) in [("upgrade", launch::detcd()), ("rollback", released), ("upgrade", launch::detcd())] {
        let Some(report) = under_load(&mut cluster, step, |cluster| roll(cluster, program)) else { return };
        expect_no_disruption(step, &report, earlier == 1 && step == "upgrade");
        assert!(cluster.versions().all(|version| version == earlier), "the version is held");
    }
    assert_eq!(is_held(), earlier < CLUSTER_VERSION);
    if earlier < CLUSTER_VERSION {
        let report = under_load(&mut cluster, "finalization", |cluster| {
            ctl(&["downgrade", "cancel"]);
            assert!(!is_held());
            wait_for("the newer version", || cluster.versions().all(|version| version == CLUSTER_VERSION));
        });
        expect_no_disruption("finalization", &report.expect("the client was found before"), false);
    }
    let all = block_on(hashes(&cluster.endpoints()));
    assert!(all.iter().all(|hash| *hash == all[0]), "{all:?}");
}

/// Checks that no write failed, and that the watch saw every write. Two defects of 7734d58 are tolerated if
/// `stops_7734d58`: it does not drain its clients on SIGTERM, and it rejects a watch that reconnects during a
/// leadership transfer, which etcd's client then cancels.
fn expect_no_disruption(step: &str, report: &Value, stops_7734d58: bool) {
    let failures = report["failures"].as_array().map_or(0, Vec::len);
    println!("{step}: {} writes, {failures} failed, {} events", report["writes"], report["events"]);
    if stops_7734d58 && report["ends"][0] == "etcdserver: no leader" {
        return println!("{step}: the watch was rejected with \"no leader\"");
    }
    assert!(report["ends"].is_null() && (stops_7734d58 || failures == 0), "{step}: {report}");
    assert!(count(report, "events") >= count(report, "writes"), "{step}: {report}");
}
