//! Describes the source of a restore without loading its data: whose it is, how far its log reaches, and which other
//! members it knows. This decides which of several data directories is the newest, and what a restore warns of.

use std::collections::BTreeMap;

use serde_json::Value;

use super::from_etcd::{StoppedEtcd, StoppedEtcdError};
use super::inspect::Inspected;
use super::read::{ReadAt, Reader};
use super::restore::{RestoreError, auth_scalars, each};
use crate::input::Listing;
use crate::log::EntryKind;
use crate::proto::etcdserverpb as pb;
use crate::state_machine::{MemberAction, MemberChange};
use crate::types::{ClusterId, LogIndex, NodeId, Term};
use crate::wal::{ABSTENTION_FILE, ReadFile, Recovery};

/// The data directory of a stopped detcd or etcd member, as a candidate for a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Source {
    /// The member and cluster IDs, if they can be read.
    pub owner: Option<(NodeId, ClusterId)>,
    /// The cluster incarnation ID, or 0 if there is none.
    pub incarnation: u64,
    /// The term and index of the last log entry. By Raft's election rule, the highest pair among members that overlap
    /// every quorum belongs to a log with every acknowledged write.
    pub last: (Term, LogIndex),
    /// The members after that entry, with their IDs, names and whether they are learners.
    pub members: Vec<pb::Member>,
}

impl Source {
    /// Describes a detcd data directory, as far as it is intact.
    pub fn of_member(found: &Inspected) -> Source {
        let Some(newest) = &found.newest else { return Source { owner: found.log.owner, ..Source::default() } };
        let (view, owner) = (&newest.view, found.log.owner);
        let members = view.members().cloned().collect();
        Source { owner, incarnation: view.founding(), last: (newest.term, view.applied()), members }
    }

    /// Returns why a detcd data directory may lack entries that its member acknowledged, although it is not damaged.
    pub fn doubt(listing: &Listing, read: ReadFile<'_>) -> Option<&'static str> {
        if Recovery::is_live_copy(listing, read) {
            return Some("it was copied while its member was running");
        }
        listing.has(ABSTENTION_FILE).then_some("its member may have been wiped, and has not caught up since")
    }

    /// Describes an etcd data directory.
    ///
    /// # Errors
    /// Fails if its files are corrupt or do not match each other.
    pub fn of_etcd(etcd: &StoppedEtcd<'_>) -> Result<Source, StoppedEtcdError> {
        let listed = members_of_backup(etcd.store).map_err(StoppedEtcdError::Store)?;
        let (_, log) = etcd.read_log()?;
        let mut members: BTreeMap<u64, pb::Member> = listed.into_iter().map(|member| (member.id, member)).collect();
        let conf_changes = log.entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
        for change in conf_changes.filter_map(|entry| MemberChange::decode(&entry.data).ok()) {
            let (id, is_learner) = (change.node_id.0, matches!(change.action, MemberAction::AddLearner(_)));
            match change.action {
                MemberAction::AddVoter(added) | MemberAction::AddLearner(added) => {
                    members.entry(id).or_insert(pb::Member { id, name: added.name, is_learner, ..Default::default() });
                }
                MemberAction::Promote => members.get_mut(&id).into_iter().for_each(|it| it.is_learner = false),
                MemberAction::Remove => drop(members.remove(&id)),
                MemberAction::Update { .. } | MemberAction::Bind { .. } | MemberAction::Unbind => {}
            }
        }
        Ok(Source { owner: log.owner, incarnation: 0, last: log.last, members: members.into_values().collect() })
    }
}

/// Returns the members that a backup or etcd's database lists, with their IDs, names and whether they are learners.
///
/// # Errors
/// Fails if the file is not a valid backup.
pub fn members_of_backup(read: ReadAt<'_>) -> Result<Vec<pb::Member>, RestoreError> {
    let mut members = Vec::new();
    each(&Reader::open(read)?, "members", &mut |_, value| {
        let member: Value = serde_json::from_slice(value).unwrap_or_default();
        let (name, is_learner) = (member["name"].as_str().unwrap_or_default().into(), member["isLearner"] == true);
        members.extend(member["id"].as_u64().map(|id| pb::Member { id, name, is_learner, ..Default::default() }));
        Ok(())
    })?;
    Ok(members)
}

/// Returns whether `read` reads an intact etcd database that has never had a key, a lease, a user or a role.
pub fn is_unused_database(read: ReadAt<'_>) -> bool {
    let is_unused = |file: Reader<'_>| {
        let lacks = |bucket, is_data: fn(&[u8]) -> bool| {
            each(&file, bucket, &mut |key, _| if is_data(key) { Err(RestoreError::NoBackup) } else { Ok(()) }).is_ok()
        };
        ["key", "lease", "authUsers", "authRoles"].into_iter().all(|bucket| lacks(bucket, |_| true))
            && lacks("meta", |key| key == b"scheduledCompactRev")
            && auth_scalars(&file) == Ok((false, 1))
    };
    Reader::open(read).is_ok_and(is_unused)
}
