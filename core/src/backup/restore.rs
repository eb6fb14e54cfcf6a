//! Restores a detcd or etcd backup: its keys, their history, its leases and its users become the state of a new
//! cluster.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use prost::Message;

use super::read::{ReadAt, Reader};
use super::value_files::spool_restored;
use crate::config::NodeConfig;
use crate::log::{ConfState, SnapshotMeta};
use crate::proto::{authpb, leasepb, mvccpb};
use crate::snapshot::Assembly;
use crate::state_machine::auth::{Auth, Role, User};
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::record::{Contents, Position};
use crate::state_machine::{LEASE_TTL_MAX_S, StateMachine};
use crate::types::{LogIndex, NodeId, Revision, Term};

/// Advice on making an etcd apply its own WAL durably. A restart is not enough: 3.4 records the applied index only with
/// a change of a key or a user.
pub(super) const FLUSH_ADVICE: &str = concat!(
    "start a quorum of that cluster again, change one key (during an alarm, delete one), ",
    "stop it with SIGTERM, and restore again"
);

/// The TTL of a lease that a restore grants again, because the original one is not known.
pub(super) const REGRANTED_TTL_S: i64 = 60;

/// What a restore adds to the revision by default. etcd recommends it for Kubernetes.
pub const RESTORE_BUMP: Revision = 1_000_000_000;

/// The reason why a backup cannot be restored. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreError {
    /// The file is not an etcd backup.
    NoBackup,
    /// The file is a backup, but is corrupt.
    Damaged(&'static str),
    /// A value file of the source cannot be read, or a temporary file cannot be written.
    Disk(String),
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreError::NoBackup => f.write_str("not an etcd backup file"),
            RestoreError::Damaged(what) => write!(f, "the backup is damaged: {what}"),
            RestoreError::Disk(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for RestoreError {}

/// A way in which the restored state may differ from its source. It displays as one line for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreWarning {
    /// Keys were attached to leases that the backup lacks. They are restored without a lease. In etcd, too, such keys
    /// never expire.
    MissingLeases {
        /// The number of such keys.
        keys: usize,
        /// The oldest of them.
        first_key: Bytes,
        /// Its lease ID.
        lease: i64,
    },
    /// A user or role was left out because its name is not UTF-8, which etcd accepted before 3.7.
    InvalidName(Bytes),
    /// These WAL entries were applied, as early patch releases of that etcd version do. Later ones reject them.
    AssumedApplied(Vec<LogIndex>),
    /// The keys were taken from the history of a later state, which also supplied the users, roles and leases.
    Rewound {
        /// The revision of that state.
        from: Revision,
        /// The number of leases that had ended by then, and were granted again for the keys that need them.
        leases: usize,
    },
}

impl fmt::Display for RestoreWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreWarning::MissingLeases { keys, first_key, lease } => write!(
                f,
                "failed to attach a lease to {keys} key(s), such as lease {lease:016x} to \"{}\": the backup lacks the \
                lease; these keys have no lease now, so delete them if they should have expired",
                first_key.escape_ascii()
            ),
            RestoreWarning::Rewound { from, leases } => write!(
                f,
                "the WAL does not reach back to this revision, so users, roles and leases are those of revision \
                {from}; {leases} lease(s) that had ended by then were granted again, for {REGRANTED_TTL_S} s"
            ),
            RestoreWarning::InvalidName(name) => write!(
                f,
                "the user or role \"{}\" was not restored, because its name is not UTF-8; add it under another name",
                name.escape_ascii()
            ),
            RestoreWarning::AssumedApplied(entries) => write!(
                f,
                "applied {} transaction(s), the first at WAL entry {}, that etcd 3.4.23 and 3.5.23 accept and later \
                patch releases may reject; if that etcd was newer, {FLUSH_ADVICE}",
                entries.len(),
                entries.first().copied().unwrap_or_default()
            ),
        }
    }
}

/// The result of restoring a backup.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The initial state for the members of the new cluster.
    pub state: StateMachine,
    /// Warnings for the operator.
    pub warnings: Vec<RestoreWarning>,
}

/// How a restore adjusts the revision (etcd's `--bump-revision` and `--mark-compacted`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revisions {
    /// The amount added to the backup's revision, so that clients that saw later revisions do not see it go back.
    pub bump: Revision,
    /// Whether to mark all earlier revisions as compacted, so that watchers have to resynchronize.
    pub mark_compacted: bool,
}

impl Revisions {
    /// Returns `revision` after the bump. The result must stay far below the highest revision that a checkpoint may
    /// have, so that later backups restore, too.
    pub(super) fn bumped(self, revision: Revision) -> Result<Revision, RestoreError> {
        let max = if self.bump == 0 { Revision::MAX / 2 } else { Revision::MAX / 4 };
        let is_valid = (1..=max).contains(&revision) && (0..=max).contains(&self.bump);
        is_valid.then(|| revision + self.bump).ok_or(RestoreError::Damaged("revision out of range"))
    }
}

/// Returns the log position at which a restored cluster starts: just after the entries that a bootstrap would write.
pub(super) fn beginning(config: &NodeConfig) -> SnapshotMeta {
    let mut voters: Vec<NodeId> = config.members.iter().map(|member| member.id).collect();
    voters.sort_unstable();
    let index = LogIndex(config.members.len() as u64 + 1);
    SnapshotMeta { index, term: Term(1), conf_state: ConfState { voters, ..ConfState::default() } }
}

/// Builds the initial state for the cluster in `config` from a backup, and discards the warnings.
///
/// # Errors
/// Fails if the file that `read` reads is not a valid backup.
pub fn restore(read: ReadAt<'_>, config: &NodeConfig, revisions: Revisions) -> Result<StateMachine, RestoreError> {
    restore_with_warnings(read, config, revisions).map(|restored| restored.state)
}

/// Builds the initial state for the cluster in `config` from a backup. Of `config`, only the cluster ID and the members
/// count, so that all members get the same state.
///
/// # Errors
/// Fails if the file that `read` reads is not a valid backup.
pub fn restore_with_warnings(
    read: ReadAt<'_>,
    config: &NodeConfig,
    revisions: Revisions,
) -> Result<Restored, RestoreError> {
    let file = Reader::open(read)?;
    let mut warnings = Vec::new();
    let mvcc = empty_mvcc(&file, revisions)?;
    let mut auth = users(&file, &mut warnings)?;
    auth.bump(revisions.bump);
    let leases = leases(&file)?;
    let assemble = |detached: &BTreeSet<Position>| -> Result<Assembly<'_>, RestoreError> {
        let mut assembly = Assembly::begin(config, beginning(config), mvcc.clone(), auth.clone());
        for lease in &leases {
            assembly.lease(lease.id, lease.ttl, lease.remaining_ttl).ok_or(RestoreError::Damaged("invalid lease"))?;
        }
        add_records(&file, config, &mut assembly, detached)?;
        Ok(assembly)
    };
    let mut assembly = assemble(&BTreeSet::new())?;
    // Only now is each key's latest version known. Keys with a missing lease are rare, so a second pass is acceptable.
    let dangling = assembly.dangling();
    if let Some(first) = dangling.first() {
        let first_key = Bytes::copy_from_slice(first.key());
        warnings.push(RestoreWarning::MissingLeases { keys: dangling.len(), first_key, lease: first.lease() });
        drop(assembly);
        assembly = assemble(&dangling.iter().map(|record| record.at()).collect())?;
    }
    let state = assembly.finish().ok_or(RestoreError::Damaged("a key is attached to a lease that does not exist"))?;
    Ok(Restored { state, warnings })
}

/// Returns an MVCC store without records that has the backup's current and compacted revision.
fn empty_mvcc(file: &Reader<'_>, revisions: Revisions) -> Result<Mvcc, RestoreError> {
    let keys = file.bucket("key")?.ok_or(RestoreError::NoBackup)?;
    let (finished, scheduled) = compactions(file)?;
    let mut newest = 1;
    file.each(&keys, &mut |_, key, _| {
        newest = position(key)?.0.revision;
        Ok(())
    })?;
    let (revision, compacted, sweep_next) = mvcc_scalars(newest, (finished, scheduled), revisions)?;
    Ok(Mvcc::with_scalars(revision, compacted, sweep_next))
}

/// Reads the revisions of the last finished and the last scheduled compaction, which are -1 if there was none.
pub(super) fn compactions(file: &Reader<'_>) -> Result<(Revision, Revision), RestoreError> {
    let mut finished = -1;
    let mut scheduled = -1;
    each(file, "meta", &mut |key, value| {
        match key {
            b"finishedCompactRev" => finished = position(value)?.0.revision.max(-1),
            b"scheduledCompactRev" => scheduled = position(value)?.0.revision,
            _ => {}
        }
        Ok(())
    })?;
    Ok((finished, scheduled))
}

/// Returns the revision, the compacted revision and the sweep position of a restored store, given the newest revision
/// and those of the last finished and the last scheduled compaction, which are -1 if there was none.
pub(super) fn mvcc_scalars(
    newest: Revision,
    (finished, scheduled): (Revision, Revision),
    revisions: Revisions,
) -> Result<(Revision, Revision, Position), RestoreError> {
    let revision = revisions.bumped(newest.max(finished).max(scheduled))?;
    let compacted = if revisions.mark_compacted { revision } else { finished.max(scheduled) };
    // An unfinished compaction starts over.
    let sweep_next = if compacted == finished { Position::first_of(compacted + 1) } else { Position::default() };
    Ok((revision, compacted, sweep_next))
}

/// Adds all versions of all keys. Those at the positions `detached` lose their lease.
fn add_records(
    file: &Reader<'_>,
    config: &NodeConfig,
    assembly: &mut Assembly<'_>,
    detached: &BTreeSet<Position>,
) -> Result<(), RestoreError> {
    each(file, "key", &mut |key, value| {
        let (at, is_tombstone) = position(key)?;
        let stored = mvccpb::KeyValue::decode(value).map_err(|_| RestoreError::Damaged("cannot decode a key"))?;
        if stored.key.is_empty() {
            // The marker of a bumped revision.
            return Ok(());
        }
        let record = if is_tombstone {
            Contents::tombstone(&stored.key, at)
        } else {
            let lease = if detached.contains(&at) { 0 } else { stored.lease };
            Contents { lease, ..Contents::of(&stored, at) }
        };
        assembly.record(&record).ok_or(RestoreError::Damaged("invalid key version"))?;
        spool_restored(config, assembly.store_mut())
    })
}

/// Reads the leases, sorted by ID. The file has them in the order of their keys' bytes, with negative IDs last.
pub(super) fn leases(file: &Reader<'_>) -> Result<Vec<leasepb::Lease>, RestoreError> {
    let mut leases = Vec::new();
    each(file, "lease", &mut |_, value| {
        let mut lease = leasepb::Lease::decode(value).map_err(|_| RestoreError::Damaged("cannot decode a lease"))?;
        lease.ttl = lease.ttl.min(LEASE_TTL_MAX_S);
        // etcd rounds the remaining TTL up and extends it at elections, so it can reach the TTL. 0 is the full TTL.
        if !(0..lease.ttl).contains(&lease.remaining_ttl) {
            lease.remaining_ttl = 0;
        }
        leases.push(lease);
        Ok(())
    })?;
    leases.sort_by_key(|lease| lease.id);
    Ok(leases)
}

/// [`authpb::User`] with role names that need not be UTF-8.
#[derive(Clone, PartialEq, Message)]
struct StoredUser {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    password: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    roles: Vec<Bytes>,
    #[prost(message, optional, tag = "4")]
    options: Option<authpb::UserAddOptions>,
}

/// Reads whether authentication is enabled, and the auth revision.
pub(super) fn auth_scalars(file: &Reader<'_>) -> Result<(bool, u64), RestoreError> {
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
    Ok((is_enabled, revision.max(1)))
}

/// Reads the users and roles. Backups contain no tokens, so clients have to log in again.
pub(super) fn users(file: &Reader<'_>, warnings: &mut Vec<RestoreWarning>) -> Result<Auth, RestoreError> {
    let damaged = || RestoreError::Damaged("invalid users or roles");
    let (is_enabled, stored_revision) = auth_scalars(file)?;
    // Here, revision 1 means that there never was a user. etcd may have users that predate auth revisions.
    let revision = stored_revision.max(2);
    let mut auth = Auth::with_scalars(is_enabled, revision).ok_or_else(damaged)?;
    let mut is_used = is_enabled || stored_revision > 1;
    for bucket in ["authRoles", "authUsers"] {
        each(file, bucket, &mut |name, value| {
            is_used = true;
            if str::from_utf8(name).is_err() {
                warnings.push(RestoreWarning::InvalidName(Bytes::copy_from_slice(name)));
            } else if bucket == "authRoles" {
                auth.set_role(Role::decode(value).ok_or_else(damaged)?);
            } else {
                let mut user = StoredUser::decode(value).map_err(|_| damaged())?;
                user.roles.retain(|role| str::from_utf8(role).is_ok());
                // The backup does not say when a password was set, so assume the last change.
                auth.set_user(User::decode(&user.encode_to_vec(), revision).ok_or_else(damaged)?);
            }
            Ok(())
        })?;
    }
    Ok(if is_used { auth } else { Auth::default() })
}

/// A callback that receives an element's key and value.
pub(super) type Take<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), RestoreError>;

/// Calls `take` for each element of the bucket `name`, if that bucket exists.
pub(super) fn each(file: &Reader<'_>, name: &str, take: Take<'_>) -> Result<(), RestoreError> {
    let Some(root) = file.bucket(name)? else { return Ok(()) };
    file.each(&root, &mut |_, key, value| take(key, value))
}

/// Parses a key of etcd's `key` bucket into a position and a tombstone flag.
pub(super) fn position(key: &[u8]) -> Result<(Position, bool), RestoreError> {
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
