//! Tests restarts of a single-member cluster, which has no peer to recover from.

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;

use crate::restarts::{block_on, own_value, put, tries};

fn sole() -> Cluster {
    Cluster::start(&ClusterOptions { program: launch::detcd(), members: 1, flags: Vec::new() }).expect("it comes up")
}

#[test]
fn the_first_read_after_a_kill_sees_the_last_acknowledged_write() {
    let mut cluster = sole();
    let url = cluster.members()[0].client_url();
    for number in 0..tries(5) {
        let value = number.to_string();
        block_on(put(&url, &value)).expect("it writes");
        cluster.kill(0);
        cluster.launch(0).expect("it starts");
        // Take the very first response, as soon as the port is open.
        let seen = loop {
            if let Ok(seen) = block_on(own_value(&url)) {
                break seen;
            }
        };
        assert_eq!(seen, Some(value));
        cluster.wait_ready(0).expect("it serves");
    }
}

#[test]
fn the_initial_cluster_flags_apply_only_to_the_first_start() {
    let mut cluster = sole();
    let member = &cluster.members()[0];
    let (url, arguments) = (member.client_url(), member.arguments().to_vec());
    block_on(put(&url, "kept")).expect("it writes");
    let id = || {
        block_on(async {
            let mut client = etcd_client::Client::connect([&url], None).await.expect("it serves");
            client.member_list().await.expect("it answers").members()[0].id()
        })
    };
    let founded = id();
    let founding: Vec<usize> = (0..arguments.len()).filter(|at| arguments[*at].starts_with("--initial-")).collect();
    let without = (0..arguments.len()).filter(|at| !founding.iter().any(|flag| at == flag || *at == flag + 1));
    let changed = |flag: &str, value: &str| [arguments.clone(), vec![flag.into(), value.into()]].concat();
    for flags in [
        without.map(|at| arguments[at].clone()).collect(),
        changed("--initial-cluster-token", "another"),
        changed("--initial-cluster", "somebody-else=http://127.0.0.1:1"),
        changed("--initial-advertise-peer-urls", "http://127.0.0.1:1"),
        changed("--initial-cluster-state", "existing"),
    ] {
        cluster.terminate(0).expect("it stops");
        cluster.set_arguments(0, flags);
        cluster.restart(0).expect("it has its data");
        assert_eq!(block_on(own_value(&url)).expect("it reads"), Some("kept".into()));
        assert_eq!(id(), founded);
    }
}
