//! Tests data directories as other tools leave them: after etcd was started there, and as copies of a running member.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use detcd_core::wal::{MARKS_FILE, marks_link};
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{block_on, etcd, launch};
use etcd_client::Client;

use crate::security::encryption::assert_refused;
use crate::security::wait_for;

/// Starts a member, and waits for its first checkpoint, which follows the cluster version.
fn sole_member(flags: &[String]) -> Cluster {
    let options = ClusterOptions { program: launch::detcd(), members: 1, flags: flags.to_vec() };
    let cluster = Cluster::start(&options).expect("it starts");
    wait_for("a checkpoint", || files_in(&cluster, "member/snap").any(|file| has_extension(&file, "ckpt")));
    cluster
}

fn files_in(cluster: &Cluster, folder: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(cluster.members()[0].data_dir().join(folder)).expect("it exists");
    entries.map(|entry| entry.expect("it is listed").path())
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|found| found == extension)
}

fn put(cluster: &Cluster, key: &str) {
    block_on(async { Client::connect(cluster.endpoints(), None).await?.put(key, "v", None).await }).expect("it writes");
}

fn has(cluster: &Cluster, key: &str) -> bool {
    let found = block_on(async { Client::connect(cluster.endpoints(), None).await?.get(key, None).await });
    found.expect("it reads").count() == 1
}

/// Runs a subcommand of detcd, and returns whether it succeeded and what it printed.
fn detcd<S: AsRef<std::ffi::OsStr>>(arguments: impl IntoIterator<Item = S>) -> (bool, String) {
    let output = Command::new(launch::detcd()).args(arguments).output().expect("it starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

/// Waits for this boot's link to the watermark, which the member may create after it is ready.
fn wait_for_link(cluster: &Cluster) {
    let dir = cluster.members()[0].data_dir();
    let link = || marks_link(&fs::read(dir.join(MARKS_FILE)).ok()?);
    wait_for("the link", || link().is_some_and(|link| dir.join(link).exists()));
}

/// Copies the running member's files, and calls `sort` for their order. Before each file, the member acknowledges a
/// put and records that in its watermark. Returns the copy, which must have the key `before`.
fn copy_live(cluster: &Cluster, sort: impl Fn(&mut [PathBuf])) -> PathBuf {
    let (dir, copy) = (cluster.members()[0].data_dir(), cluster.folder().join("copy"));
    wait_for_link(cluster);
    put(cluster, "before");
    let mut files: Vec<PathBuf> = files_in(cluster, "member/snap").chain(files_in(cluster, "member/wal")).collect();
    files.retain(|file| !has_extension(file, "tmp"));
    sort(&mut files);
    for file in files {
        // The first new watermark may have been started before the put, but the second covers it.
        for _ in 0..2 {
            let marks = fs::read(dir.join(MARKS_FILE)).expect("it exists");
            put(cluster, "during");
            wait_for("a watermark", || fs::read(dir.join(MARKS_FILE)).expect("it exists") != marks);
        }
        let target = copy.join(file.strip_prefix(&dir).expect("it is below"));
        fs::create_dir_all(target.parent().expect("it has one"))
            .and_then(|()| fs::copy(&file, target))
            .expect("copied");
    }
    copy
}

fn replace_data(cluster: &mut Cluster, by: &Path) {
    cluster.kill(0);
    let dir = cluster.members()[0].data_dir();
    fs::remove_dir_all(&dir).and_then(|()| fs::rename(by, &dir)).expect("it is replaced");
}

/// Contract, section 7. Some versions of kubeadm write the copy back over the member's files.
#[test]
fn a_sole_member_starts_on_a_copy_in_name_order_also_if_that_is_written_over_its_files() {
    let mut cluster = sole_member(&[]);
    for way in ["replaced", "overwritten after a stop", "overwritten after a restart and a kill"] {
        let copy = copy_live(&cluster, <[PathBuf]>::sort);
        let (is_intact, said) = detcd(["verify".as_ref(), copy.as_os_str()]);
        assert!(is_intact && said.contains("it was copied while its member was running"), "{said}");
        if way == "replaced" {
            replace_data(&mut cluster, &copy);
        } else {
            if way.ends_with("kill") {
                cluster.kill(0);
                cluster.restart(0).expect("it starts");
                wait_for_link(&cluster);
                cluster.kill(0);
            } else {
                cluster.terminate(0).expect("it stops");
            }
            let (from, to) = (copy.join("member"), cluster.members()[0].data_dir());
            assert!(Command::new("cp").arg("-r").args([from, to]).status().expect("cp runs").success());
            fs::remove_dir_all(copy).expect("it is removed");
        }
        cluster.restart(0).expect(way);
        assert!(has(&cluster, "before"), "{way}");
        wait_for(way, || cluster.members()[0].log().contains("a copy of a running member"));
    }
}

/// Follows the advice of `HaltReason::Damaged`.
#[test]
fn a_copy_in_another_order_is_refused_with_a_command_that_recovers_it() {
    let mut cluster = sole_member(&[]);
    let copy = copy_live(&cluster, |files| files.sort_by_key(|file| has_extension(file, "marks")));
    replace_data(&mut cluster, &copy);
    assert_refused(&mut cluster, "a copy that was made while its member was running");
    let log = cluster.members()[0].log();
    let command = log.split('`').find_map(|quoted| quoted.strip_prefix("detcd restore ")).expect("a command");
    let command = Vec::from_iter(["restore"].into_iter().chain(command.split(' ').map(|word| word.trim_matches('\''))));
    let (is_done, said) = detcd(&command);
    assert!(!is_done && said.contains("may lack acknowledged writes: it is damaged"), "{said}");
    let (_, revision) = said.trim_end().rsplit_once("give --revision ").expect("it names the way out");
    let (is_done, said) = detcd([&command[..], &["--revision", revision]].concat());
    assert!(is_done, "{said}");
    let restored = format!("{}.restored", cluster.members()[0].data_dir().display());
    replace_data(&mut cluster, restored.as_ref());
    cluster.restart(0).expect("it starts on the result");
    assert!(has(&cluster, "before"));
}

/// Follows the advice of `DataDirError::ForeignDatabase`.
#[test]
fn a_member_starts_after_etcd_was_started_on_its_directory_unless_that_database_has_data() {
    let Some(server) = etcd::peer("etcd on detcd's directory") else { return };
    let wal = tempfile::tempdir().expect("a directory");
    for flags in [Vec::new(), vec![format!("--wal-dir={}", wal.path().display())]] {
        let mut cluster = sole_member(&flags);
        let dir = cluster.members()[0].data_dir();
        let database = dir.join("member/snap/db");
        put(&cluster, "before");
        cluster.terminate(0).expect("it stops");
        cluster.set_program(server.clone());
        cluster.launch(0).expect("etcd starts");
        assert!(!cluster.wait_exit(0, Duration::from_secs(60)).expect("it panics").success() && database.exists());
        assert!(detcd(["verify".as_ref(), dir.as_os_str()]).0 && database.exists());
        cluster.set_program(launch::detcd());
        cluster.restart(0).expect("detcd starts again");
        assert!(has(&cluster, "before") && !database.exists());

        cluster.terminate(0).expect("it stops");
        let backup = cluster.folder().join("backup.db");
        assert!(detcd(["verify".as_ref(), dir.as_os_str(), "--save".as_ref(), backup.as_os_str()]).0);
        fs::rename(backup, &database).expect("it is moved");
        assert_refused(&mut cluster, "member/snap/db is an etcd database in a detcd data directory");
        let restored = cluster.folder().join("restored");
        let [from, to] = [&database, &restored].map(|path| path.display().to_string());
        let (is_done, said) = detcd(["restore", &from, "--skip-hash-check", "--data-dir", &to]);
        assert!(is_done, "{said}");
        fs::remove_file(&database).expect("the member has left it there");
        cluster.restart(0).expect("it starts without that file");
        assert!(has(&cluster, "before"));
    }
}
