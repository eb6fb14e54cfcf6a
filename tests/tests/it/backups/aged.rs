//! Runs the recovery procedures on aged data: restored before with a bump, compacted, under rotated keys, and in
//! Kubernetes' key layout.

use super::point_in_time::{archiving, change_and_compact, detcd, keys, restored, text, wait_until, with_client};
use super::*;

/// A namespace that is named like a custom resource, and its objects.
const NAMESPACE: &str = "/registry/namespaces/certificates";
const INSIDE: [&str; 6] = [
    "/registry/pods/certificates/web-0",
    "/registry/roles/certificates/system:reader",
    "/registry/services/specs/certificates/web",
    "/registry/services/endpoints/certificates/web",
    "/registry/cert-manager.io/certificates/certificates/web",
    "/registry/monitoring.coreos.com/servicemonitors/certificates/web",
];
const OUTSIDE: [&str; 6] = [
    "/registry/namespaces/certificates-test",
    "/registry/secrets/shop/certificates",
    "/registry/cert-manager.io/certificates/shop/web",
    "/registry/cert-manager.io/clusterissuers/certificates",
    "/registry/example.com/certificates/cluster-scoped",
    "/registry/apiextensions.k8s.io/customresourcedefinitions/certificates.cert-manager.io",
];

/// Writes all objects, or deletes them if `value` is empty, and compacts.
fn change_objects(cluster: &Cluster, value: &str) {
    change_and_compact(cluster, &Vec::from_iter(INSIDE.into_iter().chain(OUTSIDE).map(|key| (key, value))));
}

fn put(cluster: &Cluster, key: &str, value: &str) -> i64 {
    let put = with_client(cluster, async |client| client.put(key, value, None).await.expect("it writes"));
    put.header().expect("a header").revision()
}

#[track_caller]
fn succeed(arguments: &[&str]) -> String {
    let (is_done, said) = detcd(arguments);
    assert!(is_done, "{arguments:?}: {said}");
    said
}

fn archive_now(cluster: &Cluster) {
    succeed(&["archive-now", "--endpoints", &cluster.endpoints()[0]]);
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(std::fs::read_dir(dir).expect("it exists").map(|it| it.expect("a name").path()));
    paths.sort();
    paths
}

/// A cluster that was restored from its archive, and has changed its key at that time and once more since.
struct Aged {
    cluster: Cluster,
    archive: PathBuf,
    /// The histories before and since the restore.
    former: PathBuf,
    current: PathBuf,
    /// The flag with the newest key alone.
    key: String,
    /// These hold the archive and the key.
    _first: Cluster,
    _keys: tempfile::TempDir,
}

impl Aged {
    fn start(members: usize) -> Aged {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("key");
        let set_keys = |bytes: &[&str]| {
            let lines = Vec::from_iter(bytes.iter().map(|byte| byte.repeat(32)));
            std::fs::write(&file, lines.join("\n")).expect("it is writable");
        };
        let key = format!("--encryption-key-file={}", text(&file));
        set_keys(&["1a"]);
        let (mut first, archive) = archiving(&[&key]);
        archive_now(&first);
        change_objects(&first, "first");
        change_and_compact(&first, &[(NAMESPACE, "Active"), ("ancient", "value"), ("ancient", "")]);
        archive_now(&first);
        first.terminate(0).expect("it stops");
        let former = entries(&archive).remove(0);

        let flags = vec![key.clone(), format!("--archive-url={}", text(&archive)), "--archive-max-lag=200ms".into()];
        let mut cluster =
            Cluster::prepare(&ClusterOptions { members, flags, ..sole(&launch::detcd()) }).expect("ports");
        assert!((0..members).all(|place| restore(&cluster, place, &archive, &[&key]).0));
        for ring in [&["2b", "1a"][..], &["3c", "2b", "1a"]] {
            (0..members).for_each(|place| cluster.kill(place));
            set_keys(ring);
            cluster.start_all().expect("it opens");
            archive_now(&cluster);
            change_objects(&cluster, "aged");
            archive_now(&cluster);
        }
        let newest = folder.path().join("newest");
        std::fs::write(&newest, "3c".repeat(32)).expect("it is writable");
        let key = format!("--encryption-key-file={}", text(&newest));
        let current = entries(&archive).into_iter().find(|history| *history != former).expect("a second history");
        Aged { cluster, archive, former, current, key, _first: first, _keys: folder }
    }

    fn undelete(&self, archive: &Path, more: &[&str]) -> (bool, String) {
        let endpoint = &self.cluster.endpoints()[0];
        detcd(&[&["undelete", "--endpoints", endpoint, "--archive-url", text(archive), &self.key], more].concat())
    }

    /// Restores a member from the current history, and returns its keys and its revision.
    fn restore(&self, more: &[&str]) -> (Vec<String>, i64) {
        let options = ClusterOptions { flags: vec![self.key.clone()], ..sole(&launch::detcd()) };
        let mut cluster = Cluster::prepare(&options).expect("a folder and ports");
        let (is_done, said) = restore(&cluster, 0, &self.current, &[&[self.key.as_str()], more].concat());
        assert!(is_done, "{said}");
        cluster.start_all().expect("it opens");
        keys(&cluster)
    }
}

/// Returns the time in the row of a revision.
fn time_in(table: &str, revision: i64) -> &str {
    let row = table.lines().find_map(|line| line.strip_prefix(&format!("{revision} ")));
    let time = row.and_then(|row| row.split_whitespace().next()).filter(|time| time.ends_with('Z'));
    time.unwrap_or_else(|| panic!("no time for {revision}: {table}"))
}

#[test]
fn a_namespace_is_found_undeleted_and_restored_although_its_termination_spans_a_compaction_and_a_base() {
    let aged = Aged::start(1);
    let cluster = &aged.cluster;
    let edited = (0..25).map(|_| put(cluster, NAMESPACE, "Active")).max().expect("a revision");
    let (before, _) = keys(cluster);
    archive_now(cluster);
    let marked = put(cluster, NAMESPACE, "Terminating");
    archive_now(cluster);
    change_objects(cluster, "");
    let emptied = put(cluster, NAMESPACE, "Terminating, and empty");
    with_client(cluster, async |client| client.delete(NAMESPACE, None).await.expect("it deletes"));

    let recipe = ["--kubernetes-namespace", "certificates", "--revision", &(marked - 1).to_string()];
    let (is_done, said) = aged.undelete(&aged.archive, &recipe[..2]);
    assert!(!is_done && said.contains(&format!("`detcd undelete {NAMESPACE} --dry-run`")), "{said}");
    let (_, table) = aged.undelete(&aged.archive, &[NAMESPACE, "--dry-run"]);
    assert!([edited, marked, emptied].map(|revision| time_in(&table, revision)).is_sorted(), "{table}");
    let (is_done, said) = aged.undelete(&aged.archive, &recipe);
    assert!(is_done && said.contains("wrote 7 key(s)") && said.contains(&format!("{NAMESPACE}  Active")), "{said}");
    with_client(cluster, async |client| {
        for key in INSIDE.into_iter().chain(OUTSIDE) {
            let found = client.get(key, None).await.expect("it reads");
            assert_eq!(
                found.kvs().first().map(|kv| kv.value()),
                INSIDE.contains(&key).then_some(&b"aged"[..]),
                "{key}"
            );
        }
    });
    assert_eq!(aged.restore(&["--time", time_in(&table, edited)]), (before, edited + 1_000_000_000));

    let former = aged.former.file_name().and_then(|name| name.to_str()).expect("a name");
    for arguments in [&["ancient"][..], &["ancient", "--revision=2"], &["ancient", "--time=2001-01-01T00:00:00Z"]] {
        let (is_done, said) = aged.undelete(&aged.archive, arguments);
        assert!(!is_done && said.contains(&format!("name the subdirectory {former}")), "{said}");
    }
    let (is_done, said) = aged.undelete(&aged.former, &["ancient"]);
    assert!(is_done && said.contains("restore    ancient  value"), "{said}");
}

#[test]
fn verify_tells_a_missing_key_a_lost_base_and_a_lost_log_apart() {
    let mut aged = Aged::start(1);
    aged.cluster.terminate(0).expect("it stops");
    let verify = ["verify", text(&aged.archive), &aged.key];
    succeed(&verify);
    let (is_done, said) = detcd(&verify[..2]);
    assert!(!is_done && said.contains("\nlocked ") && !said.contains("damaged"), "{said}");

    let bases = entries(&aged.current.join("bases"));
    bases.iter().rev().skip(1).for_each(|base| std::fs::remove_file(base).expect("it is there"));
    let (is_done, said) = detcd(&verify);
    assert!(!is_done && said.contains("and has not expired"), "{said}");

    std::fs::remove_dir_all(aged.current.join("log")).expect("it is there");
    let (is_done, said) = detcd(&verify);
    assert!(!is_done && said.contains("the log is lost or not listed"), "{said}");
    let dir = aged.cluster.folder().join("restored");
    let restore = ["restore", text(&aged.current), &aged.key, "--data-dir", text(&dir)];
    let (is_done, said) = detcd(&restore);
    let (_, revision) = said.trim_end().rsplit_once("give --revision ").filter(|_| !is_done).expect("it refuses");
    let said = succeed(&[&restore[..], &["--revision", revision]].concat());
    assert!(said.contains("later revisions may be missing"), "{said}");
}

/// Follows the advice of `ForceError::ArchiveIsNewer`.
#[test]
fn a_survivor_that_lacks_archived_writes_is_forced_only_without_its_archive() {
    let mut aged = Aged::start(3);
    aged.cluster.terminate(2).expect("it stops");
    let endpoint = aged.cluster.endpoints().remove(0);
    let write = async || Client::connect([&endpoint], None).await?.put("unseen", "", None).await;
    wait_until("a write", || block_on(write()).is_ok());
    archive_now(&aged.cluster);
    (0..2).for_each(|place| aged.cluster.kill(place));

    let mut arguments = aged.cluster.members()[2].arguments().to_vec();
    arguments.push("--force-new-cluster".into());
    aged.cluster.set_arguments(2, arguments.clone());
    aged.cluster.launch(2).expect("it starts");
    assert!(!aged.cluster.wait_exit(2, std::time::Duration::from_secs(60)).expect("it refuses").success());
    let advice = format!("`detcd restore {} --data-dir NEW` and the member's --name", text(&aged.current));
    assert!(aged.cluster.members()[2].log().contains(&advice));
    assert!(aged.restore(&[]).0.iter().any(|kv| kv.contains(&format!("{:?}", b"unseen"))));

    // The archive may be lost in the same disaster.
    let lost = aged.archive.with_extension("lost");
    std::fs::write(&lost, "no directory").expect("it is writable");
    arguments.retain(|argument| !argument.starts_with("--archive-url"));
    arguments.extend(["--archive-url", text(&lost)].map(String::from));
    aged.cluster.set_arguments(2, arguments);
    aged.cluster.restart(2).expect("it is forced");
    assert!(aged.cluster.members()[2].log().contains("cannot tell whether the archive has writes"));
}

#[test]
fn a_sole_member_whose_disk_is_older_than_its_archive_is_bumped_by_the_force_that_accepts_the_loss() {
    let (mut cluster, _) = archiving(&[]);
    let dir = cluster.members()[0].data_dir();
    let image = cluster.folder().join("image");
    archive_now(&cluster);
    cluster.terminate(0).expect("it stops");
    run(Path::new("cp"), &["-a", text(&dir), text(&image)]);
    cluster.start_all().expect("it restarts");
    let seen = put(&cluster, "k", "lost");
    archive_now(&cluster);
    cluster.kill(0);
    std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&image, &dir)).expect("it is rolled back");

    let arguments = cluster.members()[0].arguments().to_vec();
    let force = ["--force-new-cluster".to_string()];
    cluster.set_arguments(0, [&arguments[..], &force].concat());
    cluster.launch(0).expect("it starts");
    assert!(!cluster.wait_exit(0, std::time::Duration::from_secs(60)).expect("it refuses").success());
    cluster.set_arguments(0, [&arguments[..arguments.len() - 2], &force].concat());
    cluster.restart(0).expect("it is forced");
    assert!(keys(&cluster).1 > seen);
}

#[test]
fn a_member_that_was_restored_with_another_token_founds_no_cluster_beside_its_archive() {
    let (mut cluster, archive) = archiving(&[]);
    put(&cluster, "k", "v");
    archive_now(&cluster);
    cluster.terminate(0).expect("it stops");
    let dir = cluster.members()[0].data_dir();
    let old = cluster.folder().join("old");
    std::fs::rename(&dir, &old).and_then(|()| std::fs::remove_dir_all(&archive)).expect("both are there");
    assert!(restore(&cluster, 0, &old, &["--initial-cluster-token=restored"]).0);
    cluster.start_all().expect("it opens");
    archive_now(&cluster);
    cluster.terminate(0).expect("it stops");
    std::fs::remove_dir_all(&dir).expect("it is there");
    cluster.launch(0).expect("it starts");
    wait_until("the wait", || cluster.members()[0].log().contains(r#""rule":"recorded""#));
}

#[test]
fn a_member_without_its_volume_waits_beside_its_archive_until_that_is_emptied() {
    let (mut cluster, archive) = archiving(&[]);
    put(&cluster, "k", "v");
    archive_now(&cluster);
    cluster.kill(0);
    let dir = cluster.members()[0].data_dir();
    std::fs::remove_dir_all(&dir).expect("it is there");
    cluster.launch(0).expect("it starts");
    wait_until("the wait", || cluster.members()[0].log().contains(r#""rule":"recorded""#));
    assert!(!dir.join("member/wal").exists());
    std::fs::remove_dir_all(&archive).expect("it is there");
    cluster.wait_ready(0).expect("it bootstraps");
}

#[test]
fn an_etcd_migrates_after_each_bump_and_compaction() {
    let untested = "migrations of an aged etcd";
    let Some(((server, ctl), etcdutl)) = etcd::peer(untested).zip(etcd::etcdctl(untested)).zip(find_etcdutl(untested))
    else {
        return;
    };
    let migrate = |old: &Cluster| {
        let endpoint = &old.endpoints()[0];
        let file = old.folder().join(format!("{}.db", keys(old).1));
        assert!(succeed(&["migrate", "--endpoints", endpoint, "--save", text(&file)]).contains("so has the backup"));
        succeed(&["migrate", "--endpoints", endpoint, "--undo"]);
        file
    };
    let mut old = Cluster::start(&sole(&server)).expect("it comes up");
    // Without any key, etcd's hash covers what its compaction has left.
    let revision = put(&old, "gone", "soon");
    run(&ctl, &["--endpoints", &old.endpoints()[0], "compact", "--physical", &revision.to_string()]);
    with_client(&old, async |client| client.delete("gone", None).await.expect("it deletes"));
    migrate(&old);
    for value in ["once", "twice"] {
        let file = old.folder().join("backup.db");
        run(&ctl, &["--endpoints", &old.endpoints()[0], "snapshot", "save", text(&file)]);
        let bumped = Cluster::prepare(&sole(&server)).expect("a folder and ports");
        etcdutl_restore(&etcdutl, &bumped, 0, &file, &["--bump-revision=1000000000", "--mark-compacted"]);
        old = bumped;
        old.start_all().expect("it opens");
        migrate(&old);
        change_objects(&old, value);
        put(&old, NAMESPACE, value);
        assert_eq!(keys(&restored(&migrate(&old), &[UNBUMPED])), keys(&old));
    }
    let expected = keys(&old);
    old.kill(0);
    assert_eq!(keys(&restored(&old.members()[0].data_dir(), &[UNBUMPED])), expected);
}
