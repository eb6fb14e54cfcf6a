//! Tests that cross crates: real clusters, and etcd's tools and clients.

mod backups;
mod ci_record;
mod conformance;
mod data_dir;
mod differential;
mod etcd_client;
mod etcd_client_locks;
mod etcdctl;
mod examples;
mod flags_table;
mod front_door;
mod guides;
mod load;
mod locks;
mod members;
mod monitoring;
mod power_loss;
mod real_cluster;
mod restarts;
mod security;
mod server;

/// A plain build cannot run the madsim tests. This reports that, and checks that CI runs them.
#[test]
fn the_madsim_tests_run_in_a_section_of_ci() {
    assert!(include_str!("../../../.ci/full.sh").contains("--cfg madsim"));
    detcd_tests::etcd::skipped("the members under madsim; run them with `.ci/run madsim`");
}
