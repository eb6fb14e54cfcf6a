//! The `lost-TIME` directories, into which a member moves its files before it rejoins.

use std::io;
use std::path::{Path, PathBuf};

use detcd_core::wal::{MARKS_FILE, WAL_DIR, recorded_incarnation_id};

use super::reclaim::SpaceReclaimer;
use super::wal_dir;
use crate::os::fs::{OpenMode, fs};
use crate::os::host::Host;

const FOLDERS: [&str; 2] = ["member/wal", "member/snap"];

/// Returns the times in the names of the directories, sorted.
fn times(data_dir: &Path) -> Vec<u64> {
    let names = FOLDERS.iter().flat_map(|folder| fs().read_dir(&data_dir.join(folder)).unwrap_or_default()).flatten();
    let mut times: Vec<u64> = names.filter_map(|name| name.to_str()?.strip_prefix("lost-")?.parse().ok()).collect();
    times.sort_unstable();
    times.dedup();
    times
}

/// Returns the name for the next directory. It is the newest even if the clock has gone back.
pub(crate) fn next_name(data_dir: &Path, unix_s: u64) -> String {
    format!("lost-{}", times(data_dir).last().map_or(unix_s, |last| unix_s.max(last.saturating_add(1))))
}

/// Returns the names of the directories, oldest first.
pub(crate) fn names(data_dir: &Path) -> Vec<String> {
    times(data_dir).iter().map(|time| format!("lost-{time}")).collect()
}

/// Returns the paths of the directories, of which each name can have two.
pub(crate) fn paths(data_dir: &Path) -> Vec<PathBuf> {
    let paths = names(data_dir).into_iter().flat_map(|name| FOLDERS.map(|folder| data_dir.join(folder).join(&name)));
    paths.filter(|path| fs().exists(path)).collect()
}

/// Returns the cluster incarnation ID of the data in one of them, if it can be read.
pub(crate) fn incarnation(data_dir: &Path, name: &str) -> Option<u64> {
    let marks = wal_dir::path_of(data_dir, &data_dir.join(WAL_DIR).join(name), MARKS_FILE);
    recorded_incarnation_id(&fs().read(&marks).ok()?)
}

/// Deletes the directories with this name. Large files are freed gradually.
pub(crate) fn delete(host: &Host, data_dir: &Path, name: &str) -> io::Result<()> {
    let reclaimer = SpaceReclaimer::new(host.clone());
    let dirs = FOLDERS.map(|folder| data_dir.join(folder).join(name));
    for dir in dirs.iter().filter(|dir| fs().is_dir(dir) && !fs().is_symlink(dir)) {
        let names = fs().read_dir(dir)?.into_iter().flatten();
        let files: Vec<_> = names.flat_map(|name| fs().open(&dir.join(name), OpenMode::Write)).collect();
        fs().remove_dir_all(dir)?;
        files.into_iter().for_each(|file| reclaimer.reclaim(file));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_with_our_names_are_deleted() {
        let root = tempfile::tempdir().expect("a folder");
        let names = ["wal/lost-9", "snap/lost-9", "wal/lost-10", "snap/lost-10", "wal/lost-8-keep", "wal/lost+found"];
        let dirs = names.map(|name| root.path().join("member").join(name));
        for dir in &dirs {
            std::fs::create_dir_all(dir).expect("created");
            std::fs::write(dir.join("file"), "data").expect("written");
        }
        assert_eq!([5, 20].map(|now| next_name(root.path(), now)), ["lost-11", "lost-20"]);
        assert_eq!(super::names(root.path()), ["lost-9", "lost-10"]);
        delete(&Host::start(), root.path(), "lost-9").expect("deleted");
        assert_eq!(dirs.map(|dir| dir.exists()), [false, false, true, true, true, true]);
    }
}
