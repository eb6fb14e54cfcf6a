//! `--wal-dir`: keeps the WAL in a dedicated directory, by making `member/wal` a symlink to it.
//!
//! With the symlink, everything that is given only the data directory finds the WAL: `detcd verify`, a start without
//! the flag, and older releases. The two directories hold the same random ID in a file `wal.id`. Without it, an
//! unmounted WAL volume would look like a member that has never run, and could bootstrap an empty cluster, and the WAL
//! of another member could make this one delete its checkpoints.
//!
//! The ID is first written to `member/wal.id.tmp`, then to the WAL directory, and is then renamed. The symlink comes
//! last. After a crash at any point, the next start continues from there.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use detcd_core::backup::etcdutl::DATABASE;
use detcd_core::snapshot::CHECKPOINT_DIR;
use detcd_core::wal::WAL_DIR;

use super::data_dir::{DataDirError, Marker, create, lock, refused, sync_with_ancestors};
pub use crate::config::existing_data::holds_wal;
use crate::os::durable;
use crate::os::fs::{fs, names_in};
use crate::os::host::Host;

/// The file with the ID, in `member` and in the WAL directory, and its name until it is complete.
pub(super) const ID_FILE: &str = "wal.id";
const NEW_ID_FILE: &str = "wal.id.tmp";
/// The path that the data directory had when it was last given its `--wal-dir`. A copy has the original's.
const OWNER_FILE: &str = "member/wal.owner";

/// Returns the path of `file`, which is relative to `data_dir`, if the files of `member/wal` are in `wal_dir`.
pub(crate) fn path_of(data_dir: &Path, wal_dir: &Path, file: &str) -> PathBuf {
    Path::new(file).strip_prefix(WAL_DIR).map_or_else(|_| data_dir.join(file), |name| wal_dir.join(name))
}

/// Returns whether a data directory contains a checkpoint.
pub fn holds_checkpoint(data_dir: &Path) -> bool {
    names_in(&data_dir.join(CHECKPOINT_DIR)).any(|name| name.ends_with(".ckpt"))
}

/// Returns whether a directory is missing, empty, or a mount point that contains only `lost+found`.
pub fn is_unused(dir: &Path) -> bool {
    names_in(dir).all(|name| name == "lost+found")
}

/// Like [`attach`], but only checks the directories if the member is new, so that a failed join leaves no trace.
pub fn attach_existing(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    match wal_dir {
        Some(wal_dir) if !fs().exists(&data_dir.join("member")) || Marker::Unusable.is_alone(data_dir) => {
            check(data_dir, wal_dir)
        }
        _ => attach(data_dir, wal_dir),
    }
}

/// Makes `member/wal` in `data_dir` lead to `wal_dir`, and creates both directories if they are missing. Without a
/// `wal_dir`, only checks that `member/wal` still leads to the member's WAL. The symlink becomes
/// durable in [`DataDir::open`](super::DataDir::open), before the WAL is written.
///
/// # Errors
/// Fails, without changing anything, if the two directories do not belong together or one of them is in use.
pub fn attach(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let link = data_dir.join(WAL_DIR);
    let Some(wal_dir) = wal_dir.filter(|wal_dir| fs().is_symlink(&link) || !is_same(&link, wal_dir)) else {
        return check_not_copied(data_dir).and_then(|()| check_id(data_dir, &link));
    };
    if fs().exists(&data_dir.join(DATABASE)) && !may_be_restored(data_dir, wal_dir) {
        return Err(DataDirError::Etcds(data_dir.into()));
    }
    check(data_dir, wal_dir)?;
    // Another process may take one of them before they are locked.
    link_locked(data_dir, wal_dir, || check(data_dir, wal_dir))
}

/// Returns whether [`attach`] fails only because the contents of the two directories do not belong together.
pub(crate) fn is_unpaired(data_dir: &Path, wal_dir: &Path) -> bool {
    let link = data_dir.join(WAL_DIR);
    let has_other_wal = if is_same(&link, wal_dir) { !fs().is_symlink(&link) } else { holds_wal(&link) };
    // Two volumes with data are the same member's only if one was taken for lost, and has come back.
    let own = lineage(&data_dir.join("member"));
    if holds_wal(wal_dir) && (holds_checkpoint(data_dir) || own.is_some()) && own != lineage(wal_dir) {
        return Marker::Replacing.is_set(data_dir) && own.is_none();
    }
    let is_etcds = fs().exists(&data_dir.join(DATABASE)) && !holds_checkpoint(data_dir);
    !has_other_wal
        && !is_etcds
        && !is_inside(data_dir, wal_dir)
        && belong_together(data_dir, wal_dir).is_ok_and(|it| !it)
}

/// Pairs two directories whose files must then be moved aside. The ID is new, in case the lost volume returns.
pub(crate) fn attach_for_replacement(data_dir: &Path, wal_dir: &Path) -> Result<(), DataDirError> {
    link_locked(data_dir, wal_dir, || {
        Marker::Replacing.set(data_dir, true)?;
        let id = data_dir.join("member").join(ID_FILE);
        if fs().exists(&id) { fs().remove_file(&id).map_err(refused("remove", &id)) } else { Ok(()) }
    })
}

/// Locks both directories, calls `prepare`, and then pairs and links them.
fn link_locked(
    data_dir: &Path,
    wal_dir: &Path,
    prepare: impl FnOnce() -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let link = data_dir.join(WAL_DIR);
    create(wal_dir).map_err(of_wal_dir)?;
    create(data_dir)?;
    let _locks = (lock(data_dir)?, lock(wal_dir).map_err(of_wal_dir)?);
    let member = data_dir.join("member");
    let former = lineage(&member).or_else(|| lineage(wal_dir).filter(|_| holds_wal(wal_dir)));
    prepare()?;
    create(&member)?;
    sync_with_ancestors(wal_dir).map_err(of_wal_dir)?;
    pair(&member, wal_dir, former)?;
    if !is_same(&link, wal_dir) {
        let linked = durable::sync_dir(&member).and_then(|()| replace_by_link(&link, data_dir, wal_dir));
        linked.map_err(refused("create the symlink", &link))?;
    }
    // A full disk must not keep the member from starting.
    if let Some(own) = fs().canonicalize(data_dir).ok().filter(|own| Some(own) != owner(data_dir).as_ref()) {
        drop(durable::write(&data_dir.join(OWNER_FILE), own.as_os_str().as_bytes()));
    }
    Ok(())
}

fn owner(data_dir: &Path) -> Option<PathBuf> {
    Some(OsString::from_vec(fs().read(&data_dir.join(OWNER_FILE)).ok()?).into())
}

/// Returns the external WAL of a directory that may be a copy, because it is not known to have run at this path.
pub(crate) fn doubtful_link(data_dir: &Path) -> Option<PathBuf> {
    let target = fs().read_link(&data_dir.join(WAL_DIR)).ok()?;
    (target.is_absolute() && owner(data_dir).is_none_or(|owner| !is_same(&owner, data_dir))).then_some(target)
}

/// Checks that the symlink does not lead to the WAL of another data directory, from which this one was copied.
pub(super) fn check_not_copied(data_dir: &Path) -> Result<(), DataDirError> {
    match owner(data_dir).zip(doubtful_link(data_dir)) {
        Some((original, wal)) if is_same(&original.join(WAL_DIR), &wal) => Err(DataDirError::WalDir(format!(
            "{} is a copy of {}, and links to its WAL in {}; name the WAL directory that belongs to the copy",
            data_dir.display(),
            original.display(),
            wal.display()
        ))),
        _ => Ok(()),
    }
}

/// Deletes the files in `wal_dir`, after a restore into it has failed.
pub fn clear(wal_dir: &Path) {
    names_in(wal_dir).for_each(|name| drop(fs().remove_file(&wal_dir.join(name))));
}

/// Checks that `wal_dir` has the ID that the data directory has, if that has one.
pub(super) fn check_id(data_dir: &Path, wal_dir: &Path) -> Result<(), DataDirError> {
    match read_id(&data_dir.join("member"), ID_FILE)? {
        Some(own) if read_id(wal_dir, ID_FILE).map_err(of_wal_dir)?.as_ref() != Some(&own) => {
            Err(mismatch(data_dir, wal_dir))
        }
        _ => Ok(()),
    }
}

/// Checks that `wal_dir` has the WAL of the member in `data_dir`, or that the member is new and `wal_dir` has no WAL.
fn check(data_dir: &Path, wal_dir: &Path) -> Result<(), DataDirError> {
    let link = data_dir.join(WAL_DIR);
    let (own, other) = (data_dir.display(), wal_dir.display());
    if is_inside(data_dir, wal_dir) {
        return Err(DataDirError::WalDir(format!(
            "{other} is part of --data-dir; give the WAL a directory of its own"
        )));
    }
    check_id(data_dir, wal_dir)?;
    // Even with equal IDs: one of the two may be a stale copy, which lacks acknowledged writes.
    if holds_wal(&link) && !is_same(&link, wal_dir) && check_not_copied(data_dir).is_ok() {
        if let Some(target) = doubtful_link(data_dir) {
            return Err(DataDirError::WalDir(format!(
                "this member's WAL is in {}, not in {other}; nothing was written. If both directories are copies, \
                 delete the symlink {own}/{WAL_DIR}",
                target.display()
            )));
        }
        return Err(DataDirError::WalDir(format!(
            "this member's WAL is in {own}/{WAL_DIR}, not in {other}; nothing was written. Start without the flag, or \
             move all files from there into an empty {other}"
        )));
    }
    if belong_together(data_dir, wal_dir)? { Ok(()) } else { Err(mismatch(data_dir, wal_dir)) }
}

fn is_inside(data_dir: &Path, wal_dir: &Path) -> bool {
    ["", "member", CHECKPOINT_DIR].into_iter().any(|name| is_same(&data_dir.join(name), wal_dir))
}

fn belong_together(data_dir: &Path, wal_dir: &Path) -> Result<bool, DataDirError> {
    let member = data_dir.join("member");
    let checkpoints = data_dir.join(CHECKPOINT_DIR);
    let found = read_id(wal_dir, ID_FILE).map_err(of_wal_dir)?;
    if let Some(own) = read_id(&member, ID_FILE)? {
        return Ok(found == Some(own));
    }
    Ok(match holds_wal(wal_dir) {
        // The operator has moved the WAL there. The node checks its member and cluster IDs.
        true => fs().is_dir(&checkpoints) && (found.is_none() || found == read_id(&member, NEW_ID_FILE)?),
        false => is_unused(&checkpoints),
    })
}

/// Returns whether `etcdutl snapshot restore` may have written a directory with etcd's database: it leaves a snapshot
/// of term 1 and one segment. The conversion of such a directory checks the contents, and may have been interrupted.
fn may_be_restored(data_dir: &Path, wal_dir: &Path) -> bool {
    let is_of_first_term = |name: String| name.starts_with("0000000000000001-") && name.ends_with(".snap");
    let segments = names_in(wal_dir).filter(|name| name.ends_with(".wal")).count();
    fs().exists(&data_dir.join("member").join(ID_FILE))
        || segments <= 1 && names_in(&data_dir.join(CHECKPOINT_DIR)).any(is_of_first_term)
}

pub(crate) fn mismatch(data_dir: &Path, wal_dir: &Path) -> DataDirError {
    let target = fs().read_link(wal_dir).ok().filter(|target| target.is_absolute());
    let (own, other) = (data_dir.display(), target.as_deref().unwrap_or(wal_dir).display());
    DataDirError::WalDir(match holds_wal(wal_dir) {
        true => format!(
            "{other} holds a WAL that does not belong to --data-dir {own}; nothing was written. Check both paths. For \
             a new member, empty both directories"
        ),
        false => format!(
            "the WAL of --data-dir {own} is missing from {other}; nothing was written. Check the path, and that its \
             disk is mounted. If the WAL is lost, save what is left with `detcd verify --save`, then replace the \
             member"
        ),
    })
}

/// Gives both directories the same ID, unless they have one.
fn pair(member: &Path, wal_dir: &Path, lineage: Option<String>) -> Result<(), DataDirError> {
    if read_id(member, ID_FILE)?.is_some() {
        return Ok(());
    }
    let found = read_id(wal_dir, ID_FILE).map_err(of_wal_dir)?;
    if found.is_none() || found != read_id(member, NEW_ID_FILE)? {
        let mut id = format!("{:016x}\n", Host::start().seed().map_err(refused("choose an ID for", wal_dir))?);
        lineage.inspect(|former| id.replace_range(..former.len(), former));
        let written = durable::write(&member.join(NEW_ID_FILE), id.as_bytes()).and_then(|()| durable::sync_dir(member));
        written.map_err(refused("write to", member))?;
        durable::replace(&wal_dir.join(ID_FILE), id.as_bytes())
            .map_err(refused("write to", wal_dir))
            .map_err(of_wal_dir)?;
    }
    fs().rename(&member.join(NEW_ID_FILE), &member.join(ID_FILE)).map_err(refused("write to", member))
}

/// Returns the first half of a directory's ID, which stays when the other directory is replaced.
fn lineage(dir: &Path) -> Option<String> {
    String::from_utf8(read_id(dir, ID_FILE).ok()??.get(..8)?.to_vec()).ok()
}

fn read_id(dir: &Path, name: &str) -> Result<Option<Vec<u8>>, DataDirError> {
    let file = dir.join(name);
    match fs().read(&file) {
        Ok(id) => Ok(Some(id)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(refused("read", &file)(error)),
    }
}

/// Replaces a symlink or an empty directory by a symlink to `wal_dir`. If that is inside the data directory, the
/// symlink is relative, so that a copy of the data directory uses its own WAL.
fn replace_by_link(link: &Path, data_dir: &Path, wal_dir: &Path) -> io::Result<()> {
    let target: PathBuf = match fs().canonicalize(wal_dir)?.strip_prefix(fs().canonicalize(data_dir)?) {
        Ok(inside) if !fs().is_symlink(&data_dir.join("member")) => Path::new("..").join(inside),
        _ => std::path::absolute(wal_dir)?,
    };
    if fs().is_symlink(link) {
        fs().remove_file(link)?;
    } else if fs().exists(link) {
        fs().remove_dir(link)?;
    }
    fs().symlink(&target, link)
}

/// Returns whether two paths name the same directory, which need not exist yet.
fn is_same(one: &Path, other: &Path) -> bool {
    match (fs().metadata(one), fs().metadata(other)) {
        (Ok(one), Ok(other)) => (one.device, one.inode) == (other.device, other.inode),
        _ => std::path::absolute(one).ok() == std::path::absolute(other).ok(),
    }
}

/// Attributes an error to `--wal-dir`.
pub(super) fn of_wal_dir(error: DataDirError) -> DataDirError {
    DataDirError::WalDir(error.to_string().trim_start_matches("--data-dir: ").into())
}

#[cfg(test)]
mod tests;
