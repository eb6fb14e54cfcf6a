//! Tests discovery through another cluster of detcd. `tests/procedures/integrations.py` uses a real etcd.

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;
use etcd_client::Client;

use crate::members::{WITHIN, block_on, members, write_everywhere};

#[test]
fn members_discover_each_other_and_one_too_many_is_refused() {
    let mut service = members(1);
    let size = async {
        Client::connect(service.endpoints(), None).await?.put("/_etcd/registry/t/_config/size", "2", None).await
    };
    block_on(size).expect("it writes");
    let mut cluster = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("a folder and ports");
    for place in 0..3 {
        let pairs = cluster.members()[place].arguments().chunks(2).filter(|pair| pair[0] != "--initial-cluster");
        let discovery = ["--discovery-token=t".into(), format!("--discovery-endpoints={}", service.endpoints()[0])];
        cluster.set_arguments(place, pairs.flatten().cloned().chain(discovery).collect());
    }
    cluster.launch(0).expect("it starts");
    cluster.restart(1).expect("they find each other");
    cluster.wait_ready(0).expect("they find each other");
    write_everywhere(&cluster, &[0, 1], "discovered");
    cluster.launch(2).expect("it starts");
    let status = cluster.wait_exit(2, WITHIN).expect("it is refused");
    assert!(!status.success() && cluster.members()[2].log().contains("discovery: cluster is full"));
    service.kill(0);
    cluster.kill(1);
    cluster.restart(1).expect("a member with data needs no discovery");
    write_everywhere(&cluster, &[1, 0], "again");
}
