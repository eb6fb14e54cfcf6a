//! Tests which pairs of a data directory and a WAL directory are accepted.

use std::fs;
use std::os::unix::fs::symlink;

use super::*;
use crate::disk::{DataDir, ReadOnlyDir};

/// Lists everything below `dir`, with the contents of files and the targets of symlinks.
fn tree(dir: &Path) -> Vec<String> {
    let describe = |path: PathBuf| {
        let own = format!("{path:?} {:?} {:?}", fs::read(&path).ok(), fs::read_link(&path).ok());
        [vec![own], if path.is_symlink() { Vec::new() } else { tree(&path) }].concat()
    };
    let mut all: Vec<String> = names_in(dir).flat_map(|name| describe(dir.join(name))).collect();
    all.sort();
    all
}

struct Dirs(tempfile::TempDir);

impl Dirs {
    fn new() -> Dirs {
        Dirs(tempfile::tempdir().expect("a folder"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Opens the directories as a starting member does.
    fn open(&self, data: &str, wal: Option<&str>) -> Result<DataDir, DataDirError> {
        let (data, wal) = (self.path(data), wal.map(|wal| self.path(wal)));
        attach_existing(&data, wal.as_deref())?;
        attach(&data, wal.as_deref())?;
        DataDir::open(&data)
    }

    /// Leaves the files of a member that has run.
    fn run(&self, data: &str, wal: Option<&str>) {
        let dir = self.open(data, wal).expect("a new member");
        fs::write(dir.path_of("member/wal/0.wal"), data).expect("a segment");
        fs::write(dir.path_of("member/snap/reserve.tmp"), "").expect("a reserve");
    }

    /// Returns the contents of the segment that a member finds.
    fn segment(&self, data: &str, wal: Option<&str>) -> String {
        fs::read_to_string(self.open(data, wal).expect("it opens").path_of("member/wal/0.wal")).expect("a segment")
    }

    fn assert_refused(&self, data: &str, wal: Option<&str>, expected: &str) {
        let before = tree(self.0.path());
        let why = self.open(data, wal).expect_err("they do not belong together").to_string();
        assert!(why.starts_with("--wal-dir: ") && why.contains(expected), "{why}");
        assert!(tree(self.0.path()) == before, "nothing was written");
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).expect("renamed");
    }
}

#[test]
fn a_mount_point_takes_the_wal_and_the_data_directory_finds_it_without_the_flag() {
    let dirs = Dirs::new();
    fs::create_dir_all(dirs.path("wal/lost+found")).expect("a mount point");
    assert!(is_unused(&dirs.path("wal")));
    attach_existing(&dirs.path("a"), Some(&dirs.path("wal"))).expect("a new member");
    assert!(!dirs.path("a").exists(), "its join may still fail");
    dirs.run("a", Some("wal"));
    assert!(holds_wal(&dirs.path("wal")));
    assert_eq!([dirs.segment("a", Some("wal")), dirs.segment("a", None)], ["a", "a"]);
}

#[test]
fn an_unmounted_wal_directory_is_not_a_new_member() {
    let dirs = Dirs::new();
    dirs.run("a", Some("wal"));
    dirs.rename("wal", "unmounted");
    assert!(dirs.open("a", None).is_err_and(|why| why.to_string().contains("is missing from")));
    fs::create_dir(dirs.path("wal")).expect("a mount point");
    for wal in [Some("wal"), Some("typo"), None] {
        dirs.assert_refused("a", wal, "is missing from");
    }
    assert!(DataDir::open(&dirs.path("a")).is_err() && ReadOnlyDir::open(&dirs.path("a")).is_err());
    fs::write(dirs.path("a/member/snap/1-1.ckpt"), "").expect("a checkpoint");
    assert!(ReadOnlyDir::open(&dirs.path("a")).expect("its checkpoint can be saved").holds_member());
    let read_only = ReadOnlyDir::open_with_wal(&dirs.path("a"), Some(&dirs.path("unmounted"))).expect("its WAL");
    assert!(read_only.holds_member() && read_only.would_hold(&dirs.path("unmounted/backup.db")));
    assert_eq!(read_only.read("member/wal/0.wal", 0, 9).expect("a segment"), "a");
    drop(read_only);
    assert_eq!([dirs.segment("a", Some("unmounted")), dirs.segment("a", None)], ["a", "a"], "mounted elsewhere");
}

#[test]
fn the_wal_of_another_data_directory_is_refused() {
    let dirs = Dirs::new();
    dirs.run("a", Some("wal-a"));
    dirs.run("b", Some("wal-b"));
    dirs.run("c", None);
    for (data, wal) in [("a", "wal-b"), ("a", "c/member/wal"), ("new", "wal-b"), ("new", "c/member/wal")] {
        dirs.assert_refused(data, Some(wal), "does not belong to");
    }
    dirs.assert_refused("c", Some("wal-b"), "this member's WAL is in");
    for wal in ["new", "new/member", "new/member/snap"] {
        dirs.assert_refused("new", Some(wal), "is part of --data-dir");
    }
    dirs.rename("wal-a", "aside");
    dirs.rename("wal-b", "wal-a");
    assert!(dirs.open("a", None).is_err_and(|why| why.to_string().contains("does not belong to")));
}

#[test]
fn a_wal_can_be_moved_out_of_the_data_directory_and_back() {
    let dirs = Dirs::new();
    dirs.run("a", None);
    dirs.assert_refused("a", Some("wal"), "move all files from there");
    dirs.rename("a/member/wal", "wal");
    dirs.assert_refused("a", Some("typo"), "is missing from");
    assert_eq!(dirs.segment("a", Some("wal")), "a");
    fs::remove_file(dirs.path("a/member/wal")).expect("a symlink");
    dirs.rename("wal", "a/member/wal");
    assert_eq!([dirs.segment("a", None), dirs.segment("a", Some("a/member/wal"))], ["a", "a"]);
}

#[test]
fn a_copy_of_the_wal_is_refused_while_the_original_exists() {
    let dirs = Dirs::new();
    dirs.run("a", Some("wal"));
    fs::create_dir(dirs.path("copy")).expect("a directory");
    for name in names_in(&dirs.path("wal")) {
        fs::copy(dirs.path("wal").join(&name), dirs.path("copy").join(&name)).expect("copied");
    }
    dirs.assert_refused("a", Some("copy"), "this member's WAL is in");
}

#[test]
fn a_wal_directory_inside_the_data_directory_moves_with_it() {
    let dirs = Dirs::new();
    for (data, moved, wal) in [("a", "moved-a", "a/wal"), ("b", "moved-b", "b/member/wal")] {
        dirs.run(data, Some(wal));
        dirs.rename(data, moved);
        assert_eq!(dirs.segment(moved, None), data);
    }
}

#[test]
fn pairing_continues_after_a_crash_at_any_step() {
    for (has_run, steps) in [false, true].into_iter().flat_map(|has_run| (0..=4).map(move |steps| (has_run, steps))) {
        let dirs = Dirs::new();
        let (member, wal) = (dirs.path("a/member"), dirs.path("wal"));
        if has_run {
            dirs.run("a", None);
            dirs.rename("a/member/wal", "wal");
        }
        fs::create_dir_all(&member).and_then(|()| fs::create_dir_all(&wal)).expect("directories");
        let write_new_id = |dir: &Path| fs::write(dir.join(NEW_ID_FILE), "0000000000000007\n");
        let commit_id = |dir: &Path| fs::rename(dir.join(NEW_ID_FILE), dir.join(ID_FILE));
        let all: [&dyn Fn() -> io::Result<()>; 4] =
            [&|| write_new_id(&member), &|| write_new_id(&wal), &|| commit_id(&wal), &|| commit_id(&member)];
        all[..steps].iter().for_each(|step| step().expect("done"));
        drop(dirs.open("a", Some("wal")).expect("it continues"));
        assert!(member.join(ID_FILE).exists() && dirs.open("a", None).is_ok(), "{has_run} {steps}");
    }
}

#[test]
fn a_copy_of_the_data_directory_cannot_use_the_wal_of_a_running_member() {
    let dirs = Dirs::new();
    dirs.run("a", Some("wal"));
    fs::create_dir_all(dirs.path("copy/member")).expect("a directory");
    fs::copy(dirs.path("a/member/wal.id"), dirs.path("copy/member/wal.id")).expect("copied");
    symlink(dirs.path("wal"), dirs.path("copy/member/wal")).expect("a symlink");
    let _running = dirs.open("a", Some("wal")).expect("it opens");
    for wal in [Some("wal"), None] {
        assert!(dirs.open("copy", wal).is_err_and(|why| why.to_string().ends_with("in use by another process")));
    }
    assert!(ReadOnlyDir::open(&dirs.path("copy")).is_err_and(|why| why.contains("in use")));
}

#[test]
fn of_the_directories_of_etcd_only_those_that_etcdutl_restored_are_linked() {
    let dirs = Dirs::new();
    let (data, wal) = (dirs.path("etcd"), dirs.path("wal"));
    fs::create_dir_all(data.join(CHECKPOINT_DIR)).and_then(|()| fs::create_dir(&wal)).expect("directories");
    fs::write(data.join(DATABASE), "").and_then(|()| fs::write(wal.join("0.wal"), "")).expect("files");
    let before = tree(dirs.0.path());
    assert!(matches!(attach_existing(&data, Some(&wal)), Err(DataDirError::Etcds(_))));
    assert_eq!(tree(dirs.0.path()), before);
    fs::write(data.join("member/snap/0000000000000001-0000000000000003.snap"), "").expect("a snapshot");
    attach_existing(&data, Some(&wal)).expect("it can be converted");
    assert!(DataDir::holds_member(&data));
}

#[test]
fn a_volume_that_comes_back_may_be_replaced_again_but_not_that_of_another_member() {
    let folder = tempfile::tempdir().expect("a folder");
    let [data, wal, other, other_wal, late] = ["a", "wal", "b", "b-wal", "late"].map(|name| folder.path().join(name));
    attach(&data, Some(&wal)).and_then(|()| attach(&other, Some(&other_wal))).expect("they are new");
    std::fs::write(wal.join("0.wal"), "").expect("written");
    std::fs::rename(&data, &late).expect("it is unmounted");
    assert!(is_unpaired(&data, &wal));
    attach_for_replacement(&data, &wal).expect("they are paired");
    assert_eq!([&data, &late, &other].map(|dir| is_unpaired(dir, &wal)), [false, true, false]);
    assert!(attach(&other, Some(&wal)).is_err());
}

#[test]
fn a_copy_of_both_directories_uses_only_its_own_wal() {
    let dirs = Dirs::new();
    dirs.run("a", Some("wal"));
    for paths in [["a", "copy"], ["wal", "copied-wal"]] {
        let copied = std::process::Command::new("cp").arg("-a").args(paths).current_dir(&dirs.0).status();
        assert!(copied.expect("it starts").success());
    }
    fs::write(dirs.path("wal/0.wal"), "later").expect("a segment");
    dirs.assert_refused("copy", None, "is a copy of");
    assert!(ReadOnlyDir::open(&dirs.path("copy")).is_err_and(|why| why.contains("is a copy of")));
    assert_eq!([Some("copied-wal"), None].map(|wal| dirs.segment("copy", wal)), ["a", "a"]);
    dirs.rename("a", "moved");
    assert_eq!(dirs.segment("moved", None), "later");
}
