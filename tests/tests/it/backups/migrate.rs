//! Tests `detcd migrate` on one etcd. `tests/procedures` has clusters, TLS, users, a writer and kills.

use super::point_in_time::{detcd, keys, text, with_client};
use super::*;

#[test]
fn a_migration_stops_the_writes_and_can_be_undone_until_the_new_cluster_writes() {
    let Some(server) = etcd::peer("detcd migrate") else { return };
    let old = Cluster::start(&sole(&server)).expect("it comes up");
    with_client(&old, fill);
    let (endpoint, file) = (&old.endpoints()[0], old.folder().join("moved.db"));
    let migrate = |more: &[&str]| detcd(&[&["migrate", "--endpoints", endpoint], more].concat());
    let deletes = |cluster: &Cluster| with_client(cluster, async |client| client.delete("key 100", None).await.is_ok());
    for _ in 0..2 {
        let (is_done, said) = migrate(&["--save", text(&file)]);
        assert!(is_done && said.starts_with("saved revision 404 to ") && !deletes(&old), "{said}");
    }

    let mut new = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    assert!(restore(&new, 0, &file, &[UNBUMPED]).0);
    new.start_all().expect("it opens");
    assert_eq!((keys(&new), contents_of_all(&new)), (keys(&old), contents_of_all(&old)));
    new.terminate(0).expect("it stops");
    let unused = new.folder().join("unused");
    run(Path::new("cp"), &["-a", text(&new.members()[0].data_dir()), text(&unused)]);
    new.start_all().expect("it restarts");
    assert!(deletes(&new), "the backup has no alarm");
    new.terminate(0).expect("it stops");

    let (is_done, said) = migrate(&["--undo", text(&new.members()[0].data_dir())]);
    assert!(!is_done && said.contains("has revision 405, and the old cluster 404") && !deletes(&old), "{said}");
    let mut three = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("a folder and ports");
    assert!((0..3).all(|place| restore(&three, place, &file, &[]).0));
    three.start_all().expect("it opens");
    let (is_done, said) = detcd(&["migrate", "--undo", "--endpoints", &three.endpoints()[0]]);
    assert!(!is_done && said.contains("is detcd"), "{said}");
    let both = format!("{endpoint},{}", three.endpoints()[0]);
    let (is_done, said) = detcd(&["migrate", "--undo", "--endpoints", &both]);
    assert!(!is_done && said.contains("belongs to the new cluster") && !deletes(&old), "{said}");
    three.kill(2);
    let (is_done, said) = migrate(&["--undo", text(&three.members()[2].data_dir())]);
    assert!(!is_done && said.contains("(m1, m2) may have acknowledged newer writes") && !deletes(&old), "{said}");
    let (is_done, said) = migrate(&["--save", text(&three.members()[2].log_path())]);
    assert!(!is_done && said.contains("is not a backup"), "{said}");
    let (is_done, said) = migrate(&["--undo", text(&unused)]);
    assert!(is_done && deletes(&old), "{said}");
    let (is_done, said) = migrate(&["--save", text(&file)]);
    assert!(!is_done && said.contains("may lack newer writes") && deletes(&old), "{said}");
}
