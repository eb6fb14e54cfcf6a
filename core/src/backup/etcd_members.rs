//! Finds the members of the cluster that a backup or a stopped etcd's directory is from.
//!
//! Before 3.6, etcd starts from the members in its newest `.snap` file and its WAL. The database's bucket `members` is
//! a copy that it never reads, and that goes stale: a restore by 3.4 keeps the former cluster's members in it, and
//! 3.5.1 to 3.5.19 record no promotion and no name.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use serde_json::Value;

use super::from_etcd::{EtcdMeta, StoppedEtcd};
use super::read::{ReadAt, Reader};
use super::restore::{RestoreError, each};
use crate::log::{Entry, EntryKind};
use crate::proto::etcdserverpb as pb;
use crate::proto::raftpb::ConfState;
use crate::state_machine::{MemberAction, MemberChange};
use crate::types::{LogIndex, NodeId, Term};
use crate::wal::etcds_log::read_etcds_conf_changes;

type Members = BTreeMap<u64, pb::Member>;

/// A `.snap` file.
#[derive(Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    /// An encoded [`Snapshot`].
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

/// Its first field, the v2 store, is skipped.
#[derive(Message)]
struct Snapshot {
    #[prost(message, required, tag = "2")]
    metadata: SnapshotMetadata,
}

#[derive(Message)]
struct SnapshotMetadata {
    #[prost(message, required, tag = "1")]
    conf_state: ConfState,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

/// Returns the members that a backup or etcd's database lists, with their IDs, names, peer URLs, and whether they are
/// learners.
///
/// # Errors
/// Fails if the file is not a valid backup.
pub fn members_of_backup(read: ReadAt<'_>) -> Result<Vec<pb::Member>, RestoreError> {
    let file = Reader::open(read)?;
    // From 3.5 on, this has the promotions. A restore leaves the former cluster's, so it does not say who is a member.
    let mut conf_state = Value::Null;
    each(&file, "meta", &mut |key, value| {
        if key == b"confState" {
            conf_state = serde_json::from_slice(value).unwrap_or_default();
        }
        Ok(())
    })?;
    let is_voter = |id: u64| conf_state["voters"].as_array().is_some_and(|voters| voters.contains(&id.into()));
    let mut members = Vec::new();
    each(&file, "members", &mut |_, value| {
        let member: Value = serde_json::from_slice(value).unwrap_or_default();
        let urls = member["peerURLs"].as_array().into_iter().flatten();
        members.extend(member["id"].as_u64().map(|id| pb::Member {
            id,
            name: member["name"].as_str().unwrap_or_default().into(),
            peer_ur_ls: urls.filter_map(Value::as_str).map(String::from).collect(),
            is_learner: member["isLearner"] == true && !is_voter(id),
            ..Default::default()
        }));
        Ok(())
    })?;
    Ok(members)
}

/// Returns the members after the last entry of the WAL. `unapplied` are the entries that the database lacks.
pub(super) fn members_of_directory(
    etcd: &StoppedEtcd<'_>,
    known: &EtcdMeta,
    unapplied: &[Entry],
) -> Result<Vec<pb::Member>, RestoreError> {
    let listed: Members = members_of_backup(etcd.store)?.into_iter().map(|member| (member.id, member)).collect();
    let replayed = if known.minor_version < Some(6) { replay(etcd, known, &listed) } else { None };
    let members = replayed.unwrap_or_else(|| changed_by(unapplied, listed.clone(), known));
    let named = |member: pb::Member| match listed.get(&member.id) {
        Some(listed) if !listed.name.is_empty() => pb::Member { name: listed.name.clone(), ..member },
        _ => member,
    };
    Ok(members.into_values().map(named).collect())
}

/// Does what etcd does at a start. Returns `None` if files are lacking, with which etcd could not start either.
fn replay(etcd: &StoppedEtcd<'_>, known: &EtcdMeta, listed: &Members) -> Option<Members> {
    let SnapshotMetadata { conf_state, index, term } = newest_snapshot(etcd, known.applied.0).unwrap_or_default();
    let after = (LogIndex(index), Term(term));
    let conf_changes = read_etcds_conf_changes(etcd.listing, after, known.applied, etcd.read).ok()?;
    let member = |id: &u64| {
        let is_learner = conf_state.learners.contains(id);
        (*id, pb::Member { id: *id, is_learner, ..listed.get(id).cloned().unwrap_or_default() })
    };
    let members: Members = conf_state.voters.iter().chain(&conf_state.learners).map(member).collect();
    // Without a snapshot, the log must begin with the founders. That of a member which has joined by one does not.
    let has_founders = conf_changes.first().is_some_and(|entry| entry.index == LogIndex(1));
    (index > 0 || has_founders).then(|| changed_by(&conf_changes, members, known))
}

/// Returns the newest intact snapshot that the database has applied.
fn newest_snapshot(etcd: &StoppedEtcd<'_>, applied: LogIndex) -> Option<SnapshotMetadata> {
    let load = |(name, bytes): &(String, u64)| {
        let file = SnapFile::decode((etcd.read)(name, 0, *bytes).ok()?).ok()?;
        let is_intact = crc32c::crc32c(&file.data) == file.crc;
        Snapshot::decode(file.data).ok().map(|it| it.metadata).filter(|it| is_intact && it.index <= applied.0)
    };
    let files = etcd.listing.files.iter().filter(|(name, _)| name.ends_with(".snap"));
    files.filter_map(load).max_by_key(|snapshot| snapshot.index)
}

/// Applies the conf changes among `entries`.
fn changed_by(entries: &[Entry], mut members: Members, known: &EtcdMeta) -> Members {
    let conf_changes = entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
    for change in conf_changes.filter_map(|entry| MemberChange::decode(&entry.data).ok()) {
        let id = change.node_id.0;
        let is_learner = matches!(change.action, MemberAction::AddLearner(_));
        match change.action {
            MemberAction::AddVoter(added) | MemberAction::AddLearner(added) => {
                // The WAL also has a repeated `member add`, which etcd has rejected at apply time.
                let mut urls = members.values().flat_map(|member| &member.peer_ur_ls);
                if known.members.contains(&NodeId(id)) || !urls.any(|url| added.peer_urls.contains(url)) {
                    let name = added.name;
                    let member = pb::Member { id, name, peer_ur_ls: added.peer_urls, is_learner, ..Default::default() };
                    members.entry(id).or_insert(member);
                }
            }
            MemberAction::Promote => members.get_mut(&id).into_iter().for_each(|it| it.is_learner = false),
            MemberAction::Remove => drop(members.remove(&id)),
            MemberAction::Update { peer_urls } => {
                members.entry(id).and_modify(|member| member.peer_ur_ls = peer_urls);
            }
            MemberAction::Bind { .. } | MemberAction::Unbind => {}
        }
    }
    members
}
