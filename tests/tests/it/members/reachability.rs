//! Tests members that cannot simply dial each other, and what they report about their peers.

use std::net::TcpListener;

use detcd_tests::cluster::{Cluster, ClusterOptions, free_port};
use detcd_tests::launch;

use crate::members::{add_flags, flag, wait_for, write_everywhere};
use crate::monitoring::metric;

#[test]
fn a_member_behind_a_dead_proxy_works_over_its_own_connection_and_can_be_forced_out() {
    let options = ClusterOptions { program: launch::detcd(), members: 2, flags: Vec::new() };
    let mut cluster = Cluster::prepare(&options).expect("a folder and ports");
    let advertised = flag(&cluster, 1, "--listen-peer-urls");
    let proxy = TcpListener::bind(advertised.trim_start_matches("http://")).expect("a free port");
    std::thread::spawn(move || proxy.incoming().for_each(drop));
    add_flags(&mut cluster, 1, &["--listen-peer-urls", &format!("http://127.0.0.1:{}", free_port())]);
    cluster.start_all().expect("one connection is enough");
    write_everywhere(&cluster, &[0, 1], "both");
    write_everywhere(&cluster, &[1, 0], "both again");
    assert_eq!(
        [metric(&cluster, 0, "etcd_network_active_peers", &[]), metric(&cluster, 0, "etcd_network_known_peers", &[])],
        [1.0, 2.0]
    );

    cluster.kill(1);
    for message in [
        "established TCP streaming connection with remote peer",
        "peer became active",
        "cannot connect to a member",
        "lost TCP streaming connection with remote peer",
        "peer became inactive (message send to peer failed)",
    ] {
        let names_the_peer = |line: &str| line.contains(message) && line.contains(r#"peer-name":"m2""#);
        wait_for(message, || cluster.members()[0].log().lines().any(names_the_peer));
    }
    assert_eq!(metric(&cluster, 0, "etcd_network_active_peers", &[]), 0.0);
    assert!(metric(&cluster, 0, "etcd_network_disconnected_peers_total", &[]) > 0.0);

    cluster.kill(0);
    add_flags(&mut cluster, 0, &["--force-new-cluster"]);
    cluster.restart(0).expect("the proxy is not a member");
    write_everywhere(&cluster, &[0], "alone");
}
