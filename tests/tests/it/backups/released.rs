//! Tests that backups written by released versions restore.

use super::point_in_time::{detcd, restored, text, with_client};
use super::*;

/// The backup has the lease IDs 5, -5 and both extremes, a user, a compaction, and 124 leaves of keys, so that one
/// branch has a single child.
#[test]
fn a_backup_of_404a566_restores() {
    let mut cluster = Cluster::prepare(&sole(&launch::detcd())).expect("a folder and ports");
    let packed = concat!(env!("CARGO_MANIFEST_DIR"), "/released/404a566-backup.tar.gz");
    run(Path::new("tar"), &["-xzf", packed, "-C", cluster.folder().to_str().expect("a name")]);
    let (is_done, said) = restore(&cluster, 0, &cluster.folder().join("backup.db"), &[UNBUMPED]);
    assert!(
        is_done && said.starts_with("restored revision 130 to ") && super::lines_without_note(&said) == 1,
        "{said}"
    );
    cluster.start_all().expect("it opens");
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        assert_eq!(client.hash_kv(0).await.expect("it answers").hash(), 3_401_302_613, "as 404a566 reported it");
        assert_eq!(client.user_list().await.expect("it answers").users(), ["alice"]);
        for lease in [i64::MIN, -5, 5, i64::MAX] {
            client.lease_revoke(lease).await.expect("the lease is restored");
        }
        let leased = client.get("leased", Some(GetOptions::new().with_prefix().with_revision(130))).await;
        assert_eq!(leased.expect("it reads").count(), 4);
        let leased = client.get("leased", Some(GetOptions::new().with_prefix())).await;
        assert_eq!(leased.expect("it reads").count(), 0, "the keys go with their leases");
    });
}

/// The archive has a base, and segments with a lease, a user, a deletion of all keys and a compaction. Its key has been
/// rotated.
#[test]
fn an_archive_of_the_first_format_restores() {
    let folder = tempfile::tempdir().expect("a folder");
    let packed = concat!(env!("CARGO_MANIFEST_DIR"), "/released/detcdar1.tar.gz");
    run(Path::new("tar"), &["-xzf", packed, "-C", text(folder.path())]);
    let [archive, key, file] = ["archive", "key", "backup.db"].map(|name| folder.path().join(name));
    let target = ["--revision", "22", "--bump-revision", "0", "--save", text(&file)];
    let (is_done, said) =
        detcd(&[&["verify", text(&archive), "--encryption-key-file", text(&key)], &target[..]].concat());
    assert!(is_done, "{said}");
    with_client(&restored(&file, &[]), async |client| {
        assert_eq!(client.get("k", Some(GetOptions::new().with_prefix())).await.expect("it reads").count(), 21);
        assert_eq!(client.user_list().await.expect("it answers").users(), ["alice"]);
        assert_eq!(client.leases().await.expect("it answers").leases().len(), 1);
    });
}

/// After a restart, release 0.3.0 has uploaded all entries again, and then restored this time as revision 2.
#[test]
fn a_time_selects_by_the_first_stamps_in_an_archive_of_0_3_0() {
    let folder = tempfile::tempdir().expect("a folder");
    let packed = concat!(env!("CARGO_MANIFEST_DIR"), "/released/6dbba0c-archive.tar.gz");
    run(Path::new("tar"), &["-xzf", packed, "-C", text(folder.path())]);
    let [archive, time, file] = ["archive", "time", "backup.db"].map(|name| folder.path().join(name));
    let time = std::fs::read_to_string(time).expect("the sample has it");
    let (is_done, said) = detcd(&["verify", text(&archive), "--time", &time, "--save", text(&file)]);
    let selected = "revision 6 (written by 2026-12-31T21:45:33.204Z, next change at 2026-12-31T21:45:34.077Z)";
    assert!(is_done && said.contains(selected), "{said}");
}
