//! Restores a detcd or etcd backup: its keys, their history, its leases and its users become the state of a new
//! cluster.

use prost::Message;

use super::read::{ReadAt, Reader};
use crate::config::NodeConfig;
use crate::log::{ConfState, SnapshotMeta};
use crate::proto::{leasepb, mvccpb};
use crate::snapshot::Assembly;
use crate::state_machine::StateMachine;
use crate::state_machine::auth::{Auth, Role, User};
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::record::{Contents, Position};
use crate::types::{LogIndex, NodeId, Revision, Term};

/// The reason why a backup cannot be restored. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreError {
    /// The file is not an etcd backup.
    NoBackup,
    /// The file is a backup, but is corrupt.
    Damaged(&'static str),
}

impl std::fmt::Display for RestoreError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RestoreError::NoBackup => f.write_str("not an etcd backup file"),
            RestoreError::Damaged(what) => write!(f, "the backup is damaged: {what}"),
        }
    }
}

impl std::error::Error for RestoreError {}

/// How a restore adjusts the revision (etcd's `--bump-revision` and `--mark-compacted`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revisions {
    /// The amount added to the backup's revision, so that clients that saw later revisions do not see it go back.
    pub bump: Revision,
    /// Whether to mark all earlier revisions as compacted, so that watchers have to resynchronize.
    pub mark_compacted: bool,
}

/// Returns the log position at which a restored cluster starts: just after the entries that a bootstrap would write.
pub(super) fn beginning(config: &NodeConfig) -> SnapshotMeta {
    let mut voters: Vec<NodeId> = config.members.iter().map(|member| member.id).collect();
    voters.sort_unstable();
    let index = LogIndex(config.members.len() as u64 + 1);
    SnapshotMeta { index, term: Term(1), conf_state: ConfState { voters, ..ConfState::default() } }
}

/// Builds the initial state for the cluster in `config` from a backup.
///
/// # Errors
/// Fails if the file that `read` reads is not a valid backup.
pub fn restore(read: ReadAt<'_>, config: &NodeConfig, revisions: Revisions) -> Result<StateMachine, RestoreError> {
    let file = Reader::open(read)?;
    let keys = file.bucket("key")?.ok_or(RestoreError::NoBackup)?;
    let (mut newest, mut finished, mut scheduled) = (1, -1, -1);
    each(&file, "meta", &mut |key, value| {
        match key {
            b"finishedCompactRev" => finished = position(value)?.0.revision,
            b"scheduledCompactRev" => scheduled = position(value)?.0.revision,
            _ => {}
        }
        Ok(())
    })?;
    file.each(&keys, &mut |_, key, _| {
        newest = position(key)?.0.revision;
        Ok(())
    })?;
    let mut compacted = finished.max(scheduled);
    let mut revision = newest.max(compacted);
    if !(1..Revision::MAX / 4).contains(&revision) || revisions.bump > Revision::MAX / 4 {
        return Err(RestoreError::Damaged("revision out of range"));
    }
    revision += revisions.bump;
    if revisions.mark_compacted {
        compacted = revision;
    }
    // What a compaction has still to remove is looked for from the beginning.
    let is_swept = compacted == finished || compacted < 0;
    let sweep_next = if is_swept { Position::first_of(compacted + 1) } else { Position::default() };
    let mvcc = Mvcc::with_scalars(revision, compacted, sweep_next);

    let mut assembly = Assembly::begin(config.cluster_id, &config.members, beginning(config), mvcc, users(&file)?);
    for lease in leases(&file)? {
        assembly.lease(lease.id, lease.ttl, lease.remaining_ttl).ok_or(RestoreError::Damaged("invalid lease"))?;
    }
    file.each(&keys, &mut |_, key, value| {
        let (at, is_tombstone) = position(key)?;
        let stored = mvccpb::KeyValue::decode(value).map_err(|_| RestoreError::Damaged("cannot decode a key"))?;
        if stored.key.is_empty() {
            // etcd's own tool marks a bumped revision so.
            return Ok(());
        }
        let mvccpb::KeyValue { key, value, create_revision, version, lease, .. } = &stored;
        let record = if is_tombstone {
            Contents::tombstone(key, at)
        } else {
            Contents { key, value, at, create_revision: *create_revision, version: *version, lease: *lease }
        };
        assembly.record(&record).ok_or(RestoreError::Damaged("invalid key version"))
    })?;
    assembly.finish().ok_or(RestoreError::Damaged("a key is attached to a lease that does not exist"))
}

/// Reads the leases, sorted by ID. The file has them in the order of their keys' bytes, with negative IDs last.
fn leases(file: &Reader<'_>) -> Result<Vec<leasepb::Lease>, RestoreError> {
    let mut leases = Vec::new();
    each(file, "lease", &mut |_, value| {
        leases.push(leasepb::Lease::decode(value).map_err(|_| RestoreError::Damaged("cannot decode a lease"))?);
        Ok(())
    })?;
    leases.sort_by_key(|lease| lease.id);
    Ok(leases)
}

/// Reads the users and roles. Backups contain no tokens, so clients have to log in again.
fn users(file: &Reader<'_>) -> Result<Auth, RestoreError> {
    let damaged = || RestoreError::Damaged("invalid users or roles");
    let (mut is_enabled, mut revision) = (false, 1);
    each(file, "auth", &mut |key, value| {
        match (key, value) {
            (b"authEnabled", [switch @ (0 | 1)]) => is_enabled = *switch == 1,
            (b"authEnabled", _) => return Err(damaged()),
            (b"authRevision", _) => revision = u64::from_be_bytes(value.try_into().map_err(|_| damaged())?),
            _ => {}
        }
        Ok(())
    })?;
    if revision <= 1 && !is_enabled {
        return Ok(Auth::default());
    }
    let mut auth = Auth::with_scalars(is_enabled, revision).ok_or_else(damaged)?;
    each(file, "authRoles", &mut |_, value| Role::decode(value).map(|role| auth.set_role(role)).ok_or_else(damaged))?;
    // Since when each has its password is not known: who was established before the last change logs in again.
    each(file, "authUsers", &mut |_, value| {
        User::decode(value, revision).map(|user| auth.set_user(user)).ok_or_else(damaged)
    })?;
    Ok(auth)
}

/// A callback that receives an element's key and value.
pub(super) type Take<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), RestoreError>;

/// Calls `take` for each element of the bucket `name`, if that bucket exists.
pub(super) fn each(file: &Reader<'_>, name: &str, take: Take<'_>) -> Result<(), RestoreError> {
    let Some(root) = file.bucket(name)? else { return Ok(()) };
    file.each(&root, &mut |_, key, value| take(key, value))
}

/// Parses a key of etcd's `key` bucket into a position and a tombstone flag.
fn position(key: &[u8]) -> Result<(Position, bool), RestoreError> {
    let wrong = || RestoreError::Damaged("cannot decode a revision");
    let number =
        |from: usize| key.get(from..from + 8).map(|bytes| i64::from_be_bytes(bytes.try_into().expect("eight")));
    let is_tombstone = key.len() == 18 && key[17] == b't';
    if key.len() != 17 && !is_tombstone {
        return Err(wrong());
    }
    let sub = u32::try_from(number(9).ok_or_else(wrong)?).map_err(|_| wrong())?;
    Ok((Position { revision: number(0).ok_or_else(wrong)?, sub }, is_tombstone))
}
