//! `detcd restore`: creates a data directory from a detcd or etcd backup, or from a stopped etcd's data directory.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use detcd_core::NodeConfig;
use detcd_core::backup::{self, BroughtIn, Restored, Revisions, StoppedEtcd};
use sha2::{Digest as _, Sha256};

use crate::config::Config;
use crate::config::flags::FlagValues;
use crate::disk::fs::{File, OpenMode, fs};
use crate::disk::{DataDir, ReadOnlyDir, performer, wal_dir};
use crate::encryption::Keys;
use crate::runtime::host::Host;

/// A backup ends with the SHA-256 of all before, which makes its length odd.
const CHECKSUM_BYTES: u64 = 32;
const PAGE_MULTIPLE: u64 = 512;
const READ_BYTES: usize = 64 << 10;

/// The arguments of `detcd restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restore {
    /// The backup file, or the data directory of a stopped etcd.
    pub file: PathBuf,
    /// The dedicated WAL directory of the stopped etcd, if it had one.
    pub source_wal_dir: Option<PathBuf>,
    /// Whether to skip the checksum check. A database file copied from etcd's data directory has no checksum.
    pub skip_hash_check: bool,
    /// The values of `--bump-revision` and `--mark-compacted`.
    pub revisions: Revisions,
    /// The server flags, which give the data directory and the new cluster's members.
    pub given: FlagValues,
}

/// Creates the data directory from the backup. Returns a one-line summary and a line for each warning, or a one-line
/// error.
pub fn restore(args: &Restore) -> Result<String, String> {
    let config = Config::new(&args.given).map_err(|error| error.to_string())?;
    if config.peering.discovery.is_some() {
        return Err("--discovery-srv: restore does not discover members; list them in --initial-cluster".into());
    }
    let dir = config.data_dir.display();
    if !wal_dir::is_unused(&config.data_dir) {
        return Err(format!("--data-dir: {dir} is not empty"));
    }
    if let Some(wal) = config.wal_dir.as_ref().filter(|wal| !wal_dir::is_unused(wal)) {
        return Err(format!("--wal-dir: {} is not empty", wal.display()));
    }
    if args.source_wal_dir.is_some() && !fs().is_dir(&args.file) {
        return Err("--source-wal-dir: applies only to the data directory of a stopped etcd".into());
    }
    let keys = Keys::load(Host::start(), config.encryption.as_ref())?;
    let encryption = keys.for_writing().map_err(|error| error.to_string())?;
    let node = config.node_config(0);
    let cannot = |why: String| format!("cannot restore {}: {why}", args.file.display());
    let (Restored { state, warnings }, remark) = if fs().is_dir(&args.file) {
        let BroughtIn { state, last: (term, index), warnings } = stopped_etcd(args, &node).map_err(cannot)?;
        let remark = format!("; the last entry in etcd's WAL has term {term} and index {index}");
        (Restored { state, warnings }, remark)
    } else {
        (backup(args, &node).map_err(cannot)?, String::new())
    };
    wal_dir::attach(&config.data_dir, config.wal_dir.as_deref()).map_err(|error| error.to_string())?;
    let opened = DataDir::open(&config.data_dir).map_err(|error| error.to_string())?;
    let mut perform = performer(Arc::new(opened));
    let view = state.view();
    backup::write_member(&node, encryption, &view, &mut perform).map_err(|reason| {
        // The directory was empty, and is so when it is tried again.
        drop(fs().remove_dir_all(&config.data_dir.join("member")));
        config.wal_dir.iter().for_each(|wal| wal_dir::clear(wal));
        reason.to_string()
    })?;
    let revision = view.revision();
    let done =
        format!("restored revision {revision} to {dir}; start each member with the same --initial-cluster{remark}");
    Ok(warnings.iter().fold(done, |text, warning| format!("{text}\nwarning: {warning}")))
}

/// The state in a backup.
fn backup(args: &Restore, node: &NodeConfig) -> Result<Restored, String> {
    let file = fs().open(&args.file, OpenMode::Read).map_err(|error| error.to_string())?;
    let length = file.metadata().map_err(|error| error.to_string())?.len;
    check(&file, length, args.skip_hash_check).map_err(|error| error.to_string())?;
    backup::restore_with_warnings(&|offset, bytes| read_at(&file, length, offset, bytes), node, args.revisions)
        .map_err(|error| error.to_string())
}

/// The state that an etcd left in its data directory.
fn stopped_etcd(args: &Restore, node: &NodeConfig) -> Result<BroughtIn, String> {
    let dir = ReadOnlyDir::open_with_wal(&args.file, args.source_wal_dir.as_deref())?;
    let path = args.file.display();
    let Some(store) = &dir.etcds_store else {
        return Err(if dir.holds_member() {
            format!("it is a detcd data directory; run `detcd verify {path} --save FILE` to back it up")
        } else {
            "the directory contains no etcd data".to_owned()
        });
    };
    let length = store.metadata().map_err(|error| error.to_string())?.len;
    let etcd = StoppedEtcd {
        store: &|offset, bytes| read_at(store, length, offset, bytes),
        listing: &dir.listing,
        read: &|file, offset, len| dir.read(file, offset, len),
    };
    backup::restore_stopped_etcd(&etcd, node, args.revisions).map_err(|error| error.to_string())
}

/// So many bytes from there on, if a file of this length has them.
fn read_at(file: &File, length: u64, offset: u64, bytes: usize) -> Option<Vec<u8>> {
    let is_there = offset.checked_add(bytes as u64).is_some_and(|end| end <= length);
    let mut read = if is_there { vec![0; bytes] } else { return None };
    file.read_exact_at(&mut read, offset).ok().map(|()| read)
}

/// Compares the checksum at the end with the file.
fn check(file: &File, length: u64, is_skipped: bool) -> io::Result<()> {
    if is_skipped {
        return Ok(());
    }
    if length % PAGE_MULTIPLE != CHECKSUM_BYTES {
        let what = "the file has no checksum; if it was copied from an etcd data directory, use --skip-hash-check";
        return Err(io::Error::other(what));
    }
    let mut checksum = Sha256::new();
    let (end, mut buffer) = (length - CHECKSUM_BYTES, vec![0; READ_BYTES]);
    for offset in (0..end).step_by(READ_BYTES) {
        let piece = &mut buffer[..(end - offset).min(READ_BYTES as u64) as usize];
        file.read_exact_at(piece, offset)?;
        checksum.update(piece);
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    file.read_exact_at(&mut stored, end)?;
    let is_right = checksum.finalize()[..] == stored;
    if is_right { Ok(()) } else { Err(io::Error::other("checksum mismatch")) }
}
