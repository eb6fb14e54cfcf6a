//! Converts a data directory that `etcdutl snapshot restore` wrote into detcd's format, in place.
//!
//! Such a directory has the backup as its database, and a WAL that holds only the new member list. The member and
//! cluster IDs come from that WAL, as in etcd, whatever the flags say. A directory in which etcd has taken part in an
//! election is not converted: that would destroy the only copy of its data, whereas here the backup still exists.
//!
//! Each step is durable before the next begins. No directory is renamed, because the WAL's may be a mount point.
//!
//! 1. Read and validate everything.
//! 2. Rename etcd's WAL segment to `member/wal/etcdutl.wal`. It keeps the IDs, and marks the conversion as in progress.
//! 3. Remove what an interrupted conversion wrote, then write the checkpoint and the WAL.
//! 4. Rename the database. This commits the conversion.
//! 5. Remove etcd's files, the marker last.
//!
//! After a crash, the member starts over if the database still has its name, and otherwise continues with step 5. It
//! serves only after that step, so step 3 never removes acknowledged data.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::from_etcd::EtcdMeta;
use super::restore::{RestoreError, RestoreWarning, Restored, Revisions, restore_with_warnings};
use super::write::{Perform, write_member};
use crate::config::{Member, NodeConfig};
use crate::effect::{DiskAction, HaltReason};
use crate::encryption::Encryption;
use crate::input::{DiskReply, Listing};
use crate::log::Entry;
use crate::snapshot::{CHECKPOINT_DIR, parse_checkpoint_name};
use crate::state_machine::{MemberAction, MemberChange};
use crate::types::{ClusterId, LogIndex, NodeId, Revision};
use crate::wal::etcds_log::read_restored_log;
use crate::wal::{MARKS_FILE, WAL_DIR};

/// etcd's database, relative to the data directory.
pub const DATABASE: &str = "member/snap/db";
/// The database after the conversion is committed.
const CONVERTED_DATABASE: &str = "member/snap/db.tmp";
/// The only segment that `etcdutl` writes. detcd's first segment has the same name.
const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";
/// That segment during the conversion. With this suffix, neither detcd nor etcd takes the directory for an empty one.
const MARKER: &str = "member/wal/etcdutl.wal";
/// How much of the segment is read. It is preallocated, and the member list takes a few hundred bytes per member.
const SEGMENT_READ_BYTES: u64 = 1 << 20;

/// What a conversion adds to the auth revision. `etcdutl` bumps only the revision of the keys, so JWTs from after the
/// backup would stay valid.
const AUTH_BUMP: Revision = 1_000_000_000;

/// The result of a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Converted {
    /// The member ID that `etcdutl` chose.
    pub node_id: NodeId,
    /// The cluster ID that `etcdutl` chose.
    pub cluster_id: ClusterId,
    /// The members of the restored cluster.
    pub members: Vec<Member>,
    /// The restored revision.
    pub revision: Revision,
    /// Warnings for the operator.
    pub warnings: Vec<RestoreWarning>,
}

/// The reason why a directory was not converted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConvertError {
    /// It is an etcd data directory, but not one that is freshly restored. Nothing was written.
    NotRestored,
    /// The database does not belong to the WAL, as when `etcdutl` was interrupted. Nothing was written.
    Unfinished,
    /// The member rejects plaintext data. Nothing was written.
    Plaintext,
    /// The database cannot be restored. Nothing was written.
    Store(RestoreError),
    /// A disk operation failed. The next start resumes the conversion.
    Disk(HaltReason),
}

impl fmt::Display for ConvertError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const AGAIN: &str = "nothing was written. Run `etcdutl snapshot restore` again, into an empty directory";
        match self {
            ConvertError::NotRestored => write!(f, "etcd has run on it; {AGAIN}"),
            ConvertError::Unfinished => write!(f, "its database does not match its WAL; {AGAIN}"),
            ConvertError::Plaintext => {
                f.write_str("it is not encrypted, and --encryption-required is set; use `detcd restore`")
            }
            ConvertError::Store(error) => write!(f, "{error}; {AGAIN}"),
            ConvertError::Disk(reason) => write!(f, "{reason}; the next start resumes the conversion"),
        }
    }
}

impl std::error::Error for ConvertError {}

/// Returns whether the directory has etcd's files, so that [`convert`] must succeed before a member starts on it.
pub fn is_pending(listing: &Listing) -> bool {
    listing.has(DATABASE) || listing.has(MARKER)
}

/// Returns whether the file names allow that `etcdutl` restored this directory. [`convert`] checks the contents.
pub fn may_be_restored(listing: &Listing) -> bool {
    let is_other_data = |file: &str| {
        file != SEGMENT && (file.ends_with(".wal") || file == MARKS_FILE || parse_checkpoint_name(file).is_some())
    };
    listing.has(MARKER) || (listing.has(SEGMENT) && !listing.files.iter().any(|(file, _)| is_other_data(file)))
}

/// Converts the directory in `listing`, or resumes its conversion. The IDs and members in `config` are ignored.
/// Returns `None` if there was nothing to do but to clean up.
///
/// # Errors
/// Fails if the directory is not freshly restored, if the database is corrupt, or if a disk operation fails.
pub fn convert(
    config: &NodeConfig,
    encryption: Option<Encryption>,
    listing: &Listing,
    perform: Perform<'_>,
) -> Result<Option<Converted>, ConvertError> {
    if !is_pending(listing) {
        return Ok(None);
    }
    let has_checkpoint = listing.files.iter().any(|(file, _)| parse_checkpoint_name(file).is_some());
    if !(listing.has(DATABASE) || has_checkpoint && listing.has(SEGMENT)) {
        // The database was removed in mid-conversion. Cleaning up would leave a directory that looks new.
        return Err(ConvertError::Unfinished);
    }
    let converted = if listing.has(DATABASE) { Some(rewrite(config, encryption, listing, perform)?) } else { None };
    // An earlier start may have been killed before this fsync.
    sync_dir(CHECKPOINT_DIR, perform)?;
    let snapshots = listing.files.iter().map(|(file, _)| file.as_str()).filter(|file| is_etcds_snapshot(file));
    for file in snapshots.chain([CONVERTED_DATABASE]) {
        remove(file, perform)?;
    }
    sync_dir(CHECKPOINT_DIR, perform)?;
    remove(MARKER, perform)?;
    sync_dir(WAL_DIR, perform)?;
    Ok(converted)
}

/// Performs steps 1 to 4 of the conversion, which the module's documentation lists.
fn rewrite(
    config: &NodeConfig,
    encryption: Option<Encryption>,
    listing: &Listing,
    perform: Perform<'_>,
) -> Result<Converted, ConvertError> {
    if !may_be_restored(listing) {
        return Err(ConvertError::NotRestored);
    }
    if encryption.as_ref().is_some_and(|it| it.keyring.rejects_plaintext) {
        return Err(ConvertError::Plaintext);
    }
    let is_resumed = listing.has(MARKER);
    let segment = if is_resumed { MARKER } else { SEGMENT };
    let bytes = read(segment, 0, SEGMENT_READ_BYTES, perform)?;
    let (node_id, cluster_id, entries) = read_restored_log(&segment.into(), &bytes).ok_or(ConvertError::NotRestored)?;
    let members: Option<Vec<Member>> = entries.iter().map(added_member).collect();
    let members = members.filter(|members| is_member_list(members, node_id)).ok_or(ConvertError::NotRestored)?;
    let config = NodeConfig { node_id, cluster_id, members, ..config.clone() };
    let Restored { state, warnings } = read_database(&config, perform)?;

    // etcdutl does not fsync this directory.
    sync_dir(CHECKPOINT_DIR, perform)?;
    if is_resumed {
        sync_dir(WAL_DIR, perform)?;
        for (file, _) in listing.files.iter().filter(|(file, _)| is_written_by_conversion(file)) {
            remove(file, perform)?;
        }
        sync_dir(CHECKPOINT_DIR, perform)?;
    } else {
        rename(SEGMENT, MARKER, perform)?;
    }
    sync_dir(WAL_DIR, perform)?;
    let view = state.view();
    write_member(&config, encryption, &view, perform).map_err(ConvertError::Disk)?;
    sync_dir(WAL_DIR, perform)?;
    rename(DATABASE, CONVERTED_DATABASE, perform)?;
    Ok(Converted { node_id, cluster_id, members: config.members, revision: view.revision(), warnings })
}

fn added_member(entry: &Entry) -> Option<Member> {
    let MemberChange { node_id: id, action, .. } = MemberChange::decode(&entry.data).ok()?;
    let MemberAction::AddVoter(attributes) = action else { return None };
    Some(Member { id, name: attributes.name, peer_urls: attributes.peer_urls })
}

/// Returns whether the members are distinct and include `own`. `etcdutl` writes them in the order of their IDs.
fn is_member_list(members: &[Member], own: NodeId) -> bool {
    members.is_sorted_by(|one, next| one.id < next.id) && members.iter().any(|member| member.id == own)
}

fn read_database(config: &NodeConfig, perform: Perform<'_>) -> Result<Restored, ConvertError> {
    let (perform, failure) = (RefCell::new(perform), RefCell::new(None));
    let read_at = |offset: u64, len: usize| match read(DATABASE, offset, len as u64, &mut **perform.borrow_mut()) {
        Ok(bytes) => (bytes.len() == len).then(|| Vec::from(bytes)),
        Err(error) => {
            failure.replace(Some(error));
            None
        }
    };
    let restored = EtcdMeta::read(&read_at).map_err(ConvertError::Store).and_then(|meta| {
        // etcdutl sets the consistent index to the last entry of its WAL, and does so last.
        if meta.applied.0 != LogIndex(config.members.len() as u64) {
            return Err(ConvertError::Unfinished);
        }
        let mut restored =
            restore_with_warnings(&read_at, config, Revisions::default()).map_err(ConvertError::Store)?;
        Arc::make_mut(&mut restored.state.store_mut().auth).bump(AUTH_BUMP);
        Ok(restored)
    });
    // After a failed read, even a successful restore may have used the older meta page, so report the failure.
    failure.take().map_or(restored, Err)
}

fn is_etcds_snapshot(file: &str) -> bool {
    file.starts_with(CHECKPOINT_DIR) && file.ends_with(".snap")
}

fn is_written_by_conversion(file: &str) -> bool {
    let is_temporary = file.ends_with(".tmp") && (file.starts_with(WAL_DIR) || file.starts_with(CHECKPOINT_DIR));
    is_temporary || file == SEGMENT || file == MARKS_FILE || parse_checkpoint_name(file).is_some()
}

fn read(file: &str, offset: u64, len: u64, perform: Perform<'_>) -> Result<Bytes, ConvertError> {
    match run("read", file, DiskAction::Read { file: file.into(), offset, len }, perform)? {
        DiskReply::Data(bytes) => Ok(bytes),
        DiskReply::Done => unreachable!("a read gives data"),
    }
}

fn rename(from: &str, to: &str, perform: Perform<'_>) -> Result<(), ConvertError> {
    run("rename", from, DiskAction::Rename { from: from.into(), to: to.into() }, perform).map(drop)
}

fn remove(file: &str, perform: Perform<'_>) -> Result<(), ConvertError> {
    run("remove", file, DiskAction::Remove { file: file.into() }, perform).map(drop)
}

fn sync_dir(dir: &str, perform: Perform<'_>) -> Result<(), ConvertError> {
    run("fsync", dir, DiskAction::SyncDir { dir: dir.into() }, perform).map(drop)
}

fn run(verb: &str, file: &str, action: DiskAction, perform: Perform<'_>) -> Result<DiskReply, ConvertError> {
    perform(action).map_err(|error| ConvertError::Disk(HaltReason::of_disk(format!("{verb} {file}"), &error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_requires_encryption_converts_nothing() {
        use crate::encryption::{Entropy, Keyring};
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let listing = Listing { files: vec![(DATABASE.into(), 1), (SEGMENT.into(), 1)] };
        let keyring = Keyring { rejects_plaintext: true, ..Keyring::default() };
        let encryption = Some(Encryption { keyring, entropy: Entropy::new([0; 32]) });
        assert_eq!(convert(&config, encryption, &listing, &mut |it| panic!("{it:?}")), Err(ConvertError::Plaintext));
    }

    #[test]
    fn a_conversion_whose_database_was_taken_away_is_refused() {
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let listing = Listing { files: vec![(MARKER.into(), 1)] };
        let converted = convert(&config, None, &listing, &mut |action| panic!("{action:?}"));
        assert_eq!(converted, Err(ConvertError::Unfinished));
    }
}
