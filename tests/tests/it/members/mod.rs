//! Tests membership changes on real processes, through the calls behind `etcdctl member`, with clients active.
//!
//! `DETCD_MEMBERS=N` repeats the cycle of growing, replacing and shrinking the cluster N times.
//! `DETCD_MEMBERS_HISTORY=FILE` saves the client history for `detcd-sim check`.

mod auto_join;
mod clones;
mod discovery;
mod founding;
mod joining;
mod learners;
mod lost_members;
mod operator;
mod peer_urls;
mod reachability;
mod removal;
mod under_load;

use detcd_tests::calls::{WITHIN, own_value, put, wait_for};
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{block_on, launch};

/// Starts members, and waits until all have contacted each other. Only then can the membership change.
fn members(count: usize) -> Cluster {
    let flags = vec!["--strict-reconfig-check=false".to_owned()];
    let options = ClusterOptions { program: launch::detcd(), members: count, flags };
    let cluster = Cluster::start(&options).expect("all members come up");
    wait_for("the members to meet", || cluster.has_met());
    cluster
}

/// Adds a member to those with the indexes `present`, but does not start it. Returns its index and its ID.
fn added(cluster: &mut Cluster, present: &[usize]) -> (usize, u64) {
    let place = cluster.prepare_joining(present);
    let id = block_on(operator::add(&urls(cluster, present), &cluster.members()[place].peer_url(), false));
    (place, id)
}

/// Returns the client URLs of the members with these indexes.
fn urls(cluster: &Cluster, places: &[usize]) -> Vec<String> {
    places.iter().map(|place| cluster.members()[*place].client_url()).collect()
}

/// Returns the last value of the flag `name` on a member's command line.
fn flag(cluster: &Cluster, place: usize, name: &str) -> String {
    let arguments = cluster.members()[place].arguments();
    let at = arguments.iter().rposition(|argument| argument == name).expect("every member has this flag");
    arguments[at + 1].clone()
}

/// Appends flags for the member's next starts. If a flag is repeated, its last value counts.
fn add_flags(cluster: &mut Cluster, place: usize, flags: &[&str]) {
    let more = flags.iter().map(ToString::to_string).collect();
    cluster.set_arguments(place, [cluster.members()[place].arguments().to_vec(), more].concat());
}

fn empty(cluster: &Cluster, place: usize) {
    std::fs::remove_dir_all(cluster.members()[place].data_dir()).expect("it was there");
}

/// Writes `value` at the first of these members, and waits until each has it in its own store.
fn write_everywhere(cluster: &Cluster, places: &[usize], value: &str) {
    let urls = urls(cluster, places);
    wait_for("a write", || block_on(put(&urls[0], value)).is_ok());
    wait_for("the write to be everywhere", || {
        urls.iter().all(|url| block_on(own_value(url)).is_ok_and(|found| found.as_deref() == Some(value)))
    });
}
