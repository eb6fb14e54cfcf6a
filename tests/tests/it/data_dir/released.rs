//! Tests that data directories written by released versions open with all their data.

use std::process::Command;

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{block_on, launch};
use etcd_client::{Client, GetOptions};

use crate::security::encryption::{contains, set_keys, wait_for_key};

/// The flags that give a member the IDs in the released data, whatever ports it listens on.
const ITS_FLAGS: [&str; 3] = [
    "--initial-advertise-peer-urls=http://127.0.0.1:23800",
    "--initial-cluster=m1=http://127.0.0.1:23800",
    "--initial-cluster-token=released",
];

/// The ID of a lease with a TTL of years, to which the key `leased` is attached.
const LEASE: i64 = 5_574_950_724_218_109_166;

async fn value(client: &mut Client, key: &str, options: GetOptions) -> Option<String> {
    let found = client.get(key, Some(options)).await.expect("it answers");
    found.kvs().first().map(|kv| kv.value_str().expect("text").to_owned())
}

fn unpack(commit: &str) -> Cluster {
    let flags = ITS_FLAGS.map(String::from).to_vec();
    let options = ClusterOptions { program: launch::detcd(), members: 1, flags };
    let cluster = Cluster::prepare(&options).expect("a folder and ports");
    let packed = format!("{}/released/{commit}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let unpacked = Command::new("tar").args(["-xzf", &packed, "-C"]).arg(cluster.folder()).status();
    assert!(unpacked.expect("tar runs").success());
    cluster
}

fn on_the_data_of(commit: &str) -> Cluster {
    let mut cluster = unpack(commit);
    cluster.start_all().expect("it opens");
    cluster
}

#[test]
fn released_data_is_encrypted_in_place() {
    let samples = [("7734d58", 57, 1_800_721_919), ("279a85a", 31, 1_597_214_159), ("c66c50c", 31, 2_818_814_028)];
    for (commit, revision, hash) in samples {
        let mut cluster = unpack(commit);
        let dir = cluster.members()[0].data_dir();
        let leaks = || ["127.0.0.1", "leased", "compressible"].iter().any(|text| contains(&dir, text));
        assert!(leaks());
        set_keys(&mut cluster, &[1]);
        cluster.start_all().expect("it opens");
        wait_for_key(&cluster, 1);
        assert!(!leaks(), "{commit}");
        cluster.kill(0);
        cluster.restart(0).expect("it opens again");
        let found = block_on(async { Client::connect(cluster.endpoints(), None).await?.hash_kv(revision).await });
        assert_eq!(found.expect("it answers").hash(), hash, "{commit}");
    }
}

/// A sole member wrote it: a checkpoint, entries before and after it, two leases, a compaction, a transaction. Then it
/// was killed.
#[test]
fn the_data_of_7734d58_opens_whole() {
    let cluster = on_the_data_of("7734d58");
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        let hash = client.hash_kv(57).await.expect("it answers");
        let revision = hash.header().expect("each answer has one").revision();
        assert_eq!((hash.hash(), revision), (1_800_721_919, 57), "every version of every key, as it was");
        assert_eq!(value(&mut client, "old", GetOptions::new().with_revision(34)).await.as_deref(), Some("twice"));
        let compacted = client.get("old", Some(GetOptions::new().with_revision(32))).await;
        assert!(compacted.expect_err("it is gone").to_string().contains("has been compacted"));
        assert_eq!(client.leases().await.expect("it answers").leases().len(), 2);
        assert!(value(&mut client, "leased", GetOptions::new()).await.is_some());
        client.lease_revoke(LEASE).await.expect("the lease is there");
        assert_eq!(value(&mut client, "leased", GetOptions::new()).await, None, "it went with its lease");
    });
}

/// The last version without users: a lease, and thirty puts with a checkpoint among them.
#[test]
fn the_data_of_279a85a_opens_whole_and_takes_users() {
    let cluster = on_the_data_of("279a85a");
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        assert_eq!(client.hash_kv(31).await.expect("it answers").hash(), 1_597_214_159);
        assert_eq!(client.leases().await.expect("it answers").leases().len(), 1);
        client.user_add("first", "word", None).await.expect("the cluster has the version for it");
        assert_eq!(client.user_list().await.expect("it answers").users(), ["first"]);
    });
}

/// Cluster version 4, the last without compression: a user, a lease, and three similar versions each of ten keys, with
/// a checkpoint among them.
#[test]
fn the_data_of_c66c50c_opens_whole() {
    let cluster = on_the_data_of("c66c50c");
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        assert_eq!(client.hash_kv(31).await.expect("it answers").hash(), 2_818_814_028);
        let oldest = value(&mut client, "k0", GetOptions::new().with_revision(2)).await;
        assert_eq!(oldest, Some("compressible ".repeat(300) + "0"));
        assert_eq!(client.leases().await.expect("it answers").leases().len(), 1);
        assert_eq!(client.user_list().await.expect("it answers").users(), ["first"]);
    });
}

/// Cluster version 5, the last without bindings: five puts.
#[test]
fn the_data_of_1d3b3d0_opens_whole_and_an_absent_member_then_costs_no_quorum() {
    let cluster = on_the_data_of("1d3b3d0");
    detcd_tests::calls::wait_for("cluster version 6", || cluster.versions().all(|version| version >= 6));
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        assert_eq!(client.hash_kv(6).await.expect("it answers").hash(), 8_699_225);
        client.member_add(["http://mistyped.invalid:2380"], None).await.expect("it is added");
        client.put("k", "v", None).await.expect("it still has a quorum");
    });
}

/// Cluster version 7: forty large values, thirty of them in two value files, and a put after the checkpoint. Then the
/// member was killed.
#[test]
fn a_directory_with_value_files_opens_whole() {
    let cluster = on_the_data_of("detcdck9");
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        assert_eq!(client.hash_kv(42).await.expect("it answers").hash(), 723_345_002);
        for number in 10..50 {
            let found = value(&mut client, &format!("k{number}"), GetOptions::new()).await;
            assert_eq!(found, Some(format!("value {number} ").repeat(8000)));
        }
    });
}
