//! Imports the data directory of a stopped etcd: its database, plus the WAL entries not yet applied to it. If etcd was
//! killed, some acknowledged writes exist only in its WAL.
//!
//! All entries in the WAL are applied, as they are when an etcd restarts. The stored commit index cannot be used as a
//! limit, because etcd writes it only with the next entry. Among several members, the one with the most up-to-date log,
//! by Raft's election rule, has every acknowledged write.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prost::Message;

use super::read::{ReadAt, Reader};
use super::replay::Replay;
use super::restore::{
    FLUSH_ADVICE, RestoreError, RestoreWarning, Restored, Revisions, auth_scalars, each, restore_with_warnings,
};
use crate::config::NodeConfig;
use crate::contract::Request;
use crate::contract::validate::Limits;
use crate::effect::HaltReason;
use crate::fields::{BYTES, NUMBER, Tag, delimited, key, varint};
use crate::input::Listing;
use crate::log::{Entry, EntryKind};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::state_machine::StateMachine;
use crate::state_machine::alarm::Alarms;
use crate::state_machine::record::Position;
use crate::state_machine::store::Store;
use crate::types::{LogIndex, NodeId, Term};
use crate::wal::ReadFile;
use crate::wal::etcds_log::{EtcdsLog, read_etcds_log};

/// etcd checked its size limits when it proposed the entries, so none apply on import.
const LIMITS: Limits = Limits { txn_ops_max: usize::MAX, request_bytes_max: usize::MAX };

/// Read access to the data directory of a stopped etcd.
pub struct StoppedEtcd<'a> {
    /// Reads from the bbolt database.
    pub store: ReadAt<'a>,
    /// The names and sizes of the files in the directory.
    pub listing: &'a Listing,
    /// Reads from any file in the directory.
    pub read: ReadFile<'a>,
}

impl StoppedEtcd<'_> {
    /// Reads the database's metadata and the WAL entries that it lacks, and checks that the two belong together.
    pub(super) fn read_log(&self) -> Result<(EtcdMeta, EtcdsLog), StoppedEtcdError> {
        let known = EtcdMeta::read(self.store).map_err(StoppedEtcdError::Store)?;
        let log = read_etcds_log(self.listing, known.applied, self.read).map_err(StoppedEtcdError::Log)?;
        // Before 3.6, etcd's members were in the v2 store, and the database's copy may lack some.
        let lists_members = known.minor_version >= Some(6) && !known.members.is_empty();
        if let Some((owner, _)) = log.owner.filter(|(owner, _)| lists_members && !known.members.contains(owner)) {
            let what = format!("the WAL belongs to member {owner}, which the database does not know");
            return Err(StoppedEtcdError::Log(HaltReason::Foreign { what }));
        }
        Ok((known, log))
    }
}

/// A callback that hashes the password in the WAL entry at an index, and returns the bcrypt hash in base64. All members
/// of the new cluster must get the same hash.
pub type HashPassword<'a> = &'a dyn Fn(&str, LogIndex) -> String;

/// The result of importing a stopped etcd's data.
#[derive(Clone, Debug)]
pub struct BroughtIn {
    /// The initial state for the members of the new cluster.
    pub state: StateMachine,
    /// The term and index of the last WAL entry. Among several members, the one with the highest pair has every
    /// acknowledged write.
    pub last: (Term, LogIndex),
    /// Warnings for the operator.
    pub warnings: Vec<RestoreWarning>,
}

/// The reason why a stopped etcd's data cannot be imported. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoppedEtcdError {
    /// The database cannot be restored.
    Store(RestoreError),
    /// The WAL is corrupt, or does not continue from the database.
    Log(HaltReason),
    /// The WAL entry at this index contains a request that detcd does not support.
    Unknown(LogIndex),
    /// Whether etcd applied the WAL entry at this index depends on its patch release, which its data does not record.
    Ambiguous(LogIndex),
}

impl fmt::Display for StoppedEtcdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoppedEtcdError::Store(error) => error.fmt(f),
            StoppedEtcdError::Log(reason) => reason.fmt(f),
            StoppedEtcdError::Unknown(index) => {
                write!(f, "WAL entry {index} has a request that detcd does not support: {FLUSH_ADVICE}")
            }
            StoppedEtcdError::Ambiguous(index) => write!(
                f,
                "some patch releases of that etcd version apply WAL entry {index}, and others reject it: {FLUSH_ADVICE}"
            ),
        }
    }
}

impl std::error::Error for StoppedEtcdError {}

/// Builds the initial state for the cluster in `config` from a stopped etcd's database and WAL.
///
/// # Errors
/// Fails if the files are corrupt, do not match each other, or use features that detcd does not support. Those include
/// the plaintext passwords in the WAL of etcd 3.4, which need [`restore_stopped_etcd_with_passwords`].
pub fn restore_stopped_etcd(
    etcd: &StoppedEtcd<'_>,
    config: &NodeConfig,
    revisions: Revisions,
) -> Result<BroughtIn, StoppedEtcdError> {
    import(etcd, config, revisions, None)
}

/// Like [`restore_stopped_etcd`], but hashes plaintext passwords in the WAL with `hash`.
///
/// # Errors
/// Fails if the files are corrupt, do not match each other, or use features that detcd does not support.
pub fn restore_stopped_etcd_with_passwords(
    etcd: &StoppedEtcd<'_>,
    config: &NodeConfig,
    revisions: Revisions,
    hash: HashPassword<'_>,
) -> Result<BroughtIn, StoppedEtcdError> {
    import(etcd, config, revisions, Some(hash))
}

fn import(
    etcd: &StoppedEtcd<'_>,
    config: &NodeConfig,
    revisions: Revisions,
    hash: Option<HashPassword<'_>>,
) -> Result<BroughtIn, StoppedEtcdError> {
    let Restored { state, mut warnings } =
        restore_with_warnings(etcd.store, config, Revisions::default()).map_err(StoppedEtcdError::Store)?;
    let (known, log) = etcd.read_log()?;
    let mut store = Store::clone(&state.view().store);
    drop(state);
    // Restore the alarms, so that replay rejects the writes that etcd rejected. A 3.4 database may already lack an
    // alarm that the WAL disarms, because that version records the applied index only with a change of a key or a user.
    let disarmed = known.minor_version.is_some_and(|minor| minor < 5).then(|| disarmed_alarms(&log.entries));
    known.alarms.iter().copied().chain(disarmed.into_iter().flatten()).for_each(|alarm| store.alarms.activate(alarm));
    let auth_offset = store.auth.revision() - known.auth_revision;
    let mut replay = Replay::new(store, known.minor_version);
    for entry in &log.entries {
        let Some(mut request) = request_of(entry, config)? else { continue };
        hash_password(&mut request, known.minor_version, |password| hash.map(|hash| hash(password, entry.index)))
            .ok_or(StoppedEtcdError::Unknown(entry.index))?;
        if let Some(header) = request.header.as_mut().filter(|header| header.auth_revision > 0) {
            header.auth_revision = header.auth_revision.saturating_add(auth_offset);
        }
        replay.apply(entry.index, request).map_err(StoppedEtcdError::Ambiguous)?;
    }
    let Replay { mut store, assumed, .. } = replay;
    if !assumed.is_empty() {
        warnings.push(RestoreWarning::AssumedApplied(assumed));
    }
    store.alarms = Alarms::default();
    bump_revision(&mut store, revisions).map_err(StoppedEtcdError::Store)?;
    Ok(BroughtIn { state: StateMachine::from_store(store), last: log.last, warnings })
}

/// Returns the alarms that must have been active before `entries`, because these disarm them without raising them.
fn disarmed_alarms(entries: &[Entry]) -> Vec<(i32, NodeId)> {
    let requests = entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
    let mut first_actions = BTreeMap::new();
    for alarm in requests.filter_map(|entry| pb::InternalRaftRequest::decode(entry.data.clone()).ok()?.alarm) {
        if alarm.action() != AlarmAction::Get {
            first_actions.entry((alarm.alarm, NodeId(alarm.member_id))).or_insert(alarm.action());
        }
    }
    first_actions.into_iter().filter(|(_, action)| *action == AlarmAction::Deactivate).map(|(alarm, _)| alarm).collect()
}

/// Replaces a plaintext password in `request` by its hash. etcd 3.4 hashes passwords, even empty ones, only when it
/// applies the entry. Returns `None` if `hash` does.
fn hash_password(
    request: &mut pb::InternalRaftRequest,
    minor_version: Option<u32>,
    hash: impl FnOnce(&str) -> Option<String>,
) -> Option<()> {
    let (password, hashed) = match &mut request.auth {
        Some(pb::AuthChange::UserAdd(add)) if add.options.is_some_and(|options| options.no_password) => {
            add.password.clear();
            return Some(());
        }
        Some(pb::AuthChange::UserAdd(add)) => (&mut add.password, &mut add.hashed_password),
        Some(pb::AuthChange::UserChangePassword(change)) => (&mut change.password, &mut change.hashed_password),
        _ => return Some(()),
    };
    let password = std::mem::take(password);
    if hashed.is_empty() && (!password.is_empty() || minor_version.is_some_and(|minor| minor < 5)) {
        *hashed = hash(&password)?;
    }
    Some(())
}

/// What an etcd database records besides keys, leases and users.
#[derive(Default)]
pub(super) struct EtcdMeta {
    /// The index and term of the last applied entry; 0 if they are not recorded.
    pub(super) applied: (LogIndex, Term),
    alarms: Vec<(i32, NodeId)>,
    auth_revision: u64,
    /// The current and the removed members.
    pub(super) members: Vec<NodeId>,
    /// The minor number of the cluster version, such as 5 for 3.5.0. The patch number is always 0.
    pub(super) minor_version: Option<u32>,
}

impl EtcdMeta {
    pub(super) fn read(store: ReadAt<'_>) -> Result<EtcdMeta, RestoreError> {
        let file = Reader::open(store)?;
        let mut known = EtcdMeta { auth_revision: auth_scalars(&file)?.1, ..EtcdMeta::default() };
        each(&file, "cluster", &mut |key, value| {
            if key == b"clusterVersion" {
                let minor = str::from_utf8(value).ok().and_then(|version| version.split('.').nth(1));
                known.minor_version = minor.and_then(|minor| minor.parse().ok());
            }
            Ok(())
        })?;
        each(&file, "meta", &mut |key, value| {
            let number = || {
                let bytes = value.try_into().map_err(|_| RestoreError::Damaged("invalid consistent index or term"))?;
                Ok(u64::from_be_bytes(bytes)).map(|number| number.min(i64::MAX as u64))
            };
            match key {
                b"consistent_index" => known.applied.0 = LogIndex(number()?),
                b"term" => known.applied.1 = Term(number()?),
                _ => {}
            }
            Ok(())
        })?;
        for bucket in ["members", "members_removed"] {
            each(&file, bucket, &mut |key, _| {
                let id = str::from_utf8(key).ok().and_then(|id| u64::from_str_radix(id, 16).ok());
                known.members.extend(id.map(NodeId));
                Ok(())
            })?;
        }
        each(&file, "alarm", &mut |key, _| {
            let alarm = pb::AlarmMember::decode(key).map_err(|_| RestoreError::Damaged("cannot decode an alarm"))?;
            known.alarms.push((alarm.alarm, NodeId(alarm.member_id)));
            Ok(())
        })?;
        Ok(known)
    }
}

/// Decodes an etcd entry that changes keys, leases, alarms or users. Returns `None` for others, such as conf changes.
fn request_of(entry: &Entry, config: &NodeConfig) -> Result<Option<pb::InternalRaftRequest>, StoppedEtcdError> {
    let unknown = || StoppedEtcdError::Unknown(entry.index);
    match entry.kind {
        EntryKind::ConfChange => return Ok(None),
        EntryKind::ConfChangeV2 => return Err(unknown()),
        EntryKind::Normal if entry.data.is_empty() => return Ok(None),
        EntryKind::Normal => {}
    }
    match subject(&entry.data).ok_or_else(unknown)? {
        Subject::Other => return Ok(None),
        Subject::Store => {}
    }
    let mut request = pb::InternalRaftRequest::decode(entry.data.clone()).map_err(|_| unknown())?;
    let client_request = match &mut request {
        pb::InternalRaftRequest { put: Some(put), .. } => Some(Request::Put(put.clone())),
        pb::InternalRaftRequest { delete_range: Some(delete), .. } => Some(Request::DeleteRange(delete.clone())),
        pb::InternalRaftRequest { txn: Some(txn), .. } => Some(Request::Txn(txn.clone())),
        pb::InternalRaftRequest { lease_grant: Some(grant), .. } => {
            // etcd raises a short TTL to the minimum at apply time, and detcd before proposing. So raise it here.
            grant.ttl = grant.ttl.max(config.lease_ttl_min_s());
            None
        }
        pb::InternalRaftRequest { lease_checkpoint: Some(checkpoint), .. } => {
            checkpoint.seen_index = u64::MAX;
            None
        }
        pb::InternalRaftRequest { auth: Some(pb::AuthChange::UserAdd(add)), .. } => {
            Some(Request::UserAdd(pb::AuthUserAddRequest { password: String::new(), ..add.clone() }))
        }
        _ => None,
    };
    match client_request.map(|client_request| client_request.check(&LIMITS)) {
        Some(Err(_)) => Err(unknown()),
        _ => Ok(Some(request)),
    }
}

/// What an etcd entry changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    /// Keys, leases, alarms, users or roles.
    Store,
    /// None of those, so the import skips it.
    Other,
}

/// Classifies an etcd entry by its request field. Returns `None` unless it has exactly one known request field.
fn subject(mut data: &[u8]) -> Option<Subject> {
    const ID: Tag = 1;
    const HEADER: Tag = 100;
    let mut subject = None;
    while !data.is_empty() {
        let (tag, kind) = key(&mut data).ok()?;
        match kind {
            NUMBER => drop(varint(&mut data).ok()?),
            BYTES => drop(delimited(&mut data).ok()?),
            _ => return None,
        }
        let found = match tag {
            ID | HEADER => continue,
            // A v2 request, with which older versions published member attributes and the cluster version.
            2 => return Some(Subject::Other),
            4..=11 | 1000 | 1011 | 1100 | 1101 | 1103..=1105 | 1200 | 1201 | 1203 | 1204 => Subject::Store,
            // Ranges, logins, reads of users and roles, cluster versions, member attributes and downgrades.
            3 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900 => Subject::Other,
            _ => return None,
        };
        if subject.replace(found).is_some() {
            return None;
        }
    }
    subject
}

/// Applies the requested revision bump and compaction mark to the restored store.
fn bump_revision(store: &mut Store, revisions: Revisions) -> Result<(), RestoreError> {
    let Revisions { bump, mark_compacted } = revisions;
    let before = &store.mvcc;
    let revision = revisions.bumped(before.revision())?;
    if bump == 0 && !mark_compacted {
        return Ok(());
    }
    let (compacted, sweep_next) =
        if mark_compacted { (revision, Position::default()) } else { (before.compacted(), before.sweep_next()) };
    store.mvcc.set_scalars(revision, compacted, sweep_next);
    Arc::make_mut(&mut store.auth).bump(bump);
    Ok(())
}

#[cfg(test)]
#[path = "from_etcd_tests.rs"]
mod tests;
