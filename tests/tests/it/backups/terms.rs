//! Tests that a client which remembers the cluster ID and the highest term accepts every recovered cluster.

use detcd_tests::cluster::Cluster;
use detcd_tests::launch;
use etcd_client::Client;

use super::{UNBUMPED, block_on, restore, run, sole};

/// Returns the cluster ID and the term in the response to a write.
fn identity(cluster: &Cluster) -> (u64, u64) {
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        let header = client.put("k", "v", None).await.expect("a write").take_header().expect("a header");
        (header.cluster_id(), header.raft_term())
    })
}

#[test]
fn each_restore_in_a_row_starts_above_the_last_term() {
    let detcd = launch::detcd();
    let mut cluster = Cluster::prepare(&sole(&detcd)).expect("ports and a folder");
    let folder = cluster.folder().to_owned();
    let path = |name: &str| folder.join(name).to_str().expect("a name").to_owned();
    cluster.set_arguments(0, [cluster.members()[0].arguments(), &["--archive-url".into(), path("archive")]].concat());
    cluster.start_all().expect("it comes up");
    let (cluster_id, mut highest) = identity(&cluster);
    let mut first_history = None;
    for source in ["directory", "backup", "oldest history"] {
        run(&detcd, &["archive-now", "--endpoints", &cluster.endpoints()[0]]);
        let mut histories = std::fs::read_dir(path("archive")).expect("an archive").flatten().map(|it| it.path());
        first_history = first_history.or_else(|| histories.find(|it| it.is_dir()));
        cluster.terminate(0).expect("it stops");
        std::fs::rename(cluster.members()[0].data_dir(), path(source)).expect("it is moved");
        let file = match source {
            "directory" => folder.join(source),
            "backup" => {
                run(&detcd, &["verify", &path(source), "--revision", "2", "--save", &path("saved.db")]);
                folder.join("saved.db")
            }
            _ => first_history.clone().expect("a history"),
        };
        let (is_restored, said) = restore(&cluster, 0, &file, &[UNBUMPED]);
        assert!(is_restored, "{said}");
        assert_eq!(said.contains("restore with a new token"), source != "oldest history", "{said}");
        cluster.restart(0).expect("it comes up");
        let (restored_id, term) = identity(&cluster);
        assert_eq!(restored_id, cluster_id);
        assert!(term > highest + 1_000, "term {term} after {highest}, from the {source}");
        highest = term;
    }
}
