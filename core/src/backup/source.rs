//! Describes the source of a restore without loading its data: whose it is, how far its log reaches, and which other
//! members it knows. This decides which of several data directories is the newest, and what a restore warns of.

use std::collections::BTreeMap;

use super::etcd_members::members_of_directory;
use super::from_etcd::{EtcdMeta, StoppedEtcd, StoppedEtcdError};
use super::inspect::{Inspected, Lineage};
use super::read::{ReadAt, Reader};
use super::restore::{RestoreError, auth_scalars, each};
use crate::digest::Digest;
use crate::input::Listing;
use crate::proto::etcdserverpb as pb;
use crate::state_machine::StoreView;
use crate::types::{ClusterId, LogIndex, NodeId, Revision, Term};
use crate::voters::Binding;
use crate::wal::{ABSTENTION_FILE, ReadFile, Recovery};

/// How many of its last revisions a directory compares with another.
const COMPARED_REVISIONS: Revision = 1024;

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
    /// The directory's own IDs. There is normally one, and none for etcd's.
    pub directory_ids: Vec<u64>,
    /// The members' bindings after that entry. One that is not listed is [`Binding::Open`].
    pub bindings: BTreeMap<NodeId, Binding>,
    /// The cluster version after that entry, or 0 for etcd.
    pub version: u64,
    /// What tells its history from another one. etcd's directories are not compared.
    history: Option<History>,
}

/// A summary of a [`Newest`](super::Newest).
#[derive(Clone, Debug, PartialEq, Eq)]
struct History {
    digest: Digest,
    revision: Revision,
    lineage: Lineage,
    /// The digest of the records of each recent revision. A term may have been used twice, or be in a checkpoint.
    recent: BTreeMap<Revision, Digest>,
}

impl History {
    fn new(view: &StoreView, lineage: Lineage) -> History {
        let first = (view.revision() - COMPARED_REVISIONS).max(view.compacted()) + 1;
        let mut recent: BTreeMap<Revision, Digest> = BTreeMap::new();
        for record in view.records_between(first, view.revision()) {
            let digest = recent.entry(record.at().revision).or_default();
            *digest = digest.with(record.digest());
        }
        History { digest: view.digest(), revision: view.revision(), lineage, recent }
    }
}

impl Source {
    /// Describes a detcd data directory, as far as it is intact.
    pub fn of_member(found: &Inspected) -> Source {
        let Some(newest) = &found.newest else { return Source { owner: found.log.owner, ..Source::default() } };
        let (view, owner) = (&newest.view, found.log.owner);
        let mut directory_ids = found.directory_ids.clone();
        // A member that starts without its ID file takes the ID from its own log, too.
        directory_ids.extend(owner.filter(|_| found.directory_ids.is_empty()).map(|(own, _)| view.directory_of(own)));
        Source {
            owner,
            incarnation: view.founding(),
            last: (newest.term, view.applied()),
            members: view.members().cloned().collect(),
            directory_ids,
            bindings: view.members().map(|member| NodeId(member.id)).map(|id| (id, view.binding_of(id))).collect(),
            version: view.version(),
            history: Some(History::new(view, found.lineage.clone())),
        }
    }

    /// Returns whether this directory is proven to lack something that `other` has committed, or to have other data
    /// after the same entry. Within one history, that does not happen to the newest of a quorum's directories.
    pub fn lacks_history_of(&self, other: &Source) -> bool {
        let Some((own, theirs)) = self.history.as_ref().zip(other.history.as_ref()) else { return false };
        // A member that has only bootstrapped has nothing to lose, and may have had another member list.
        if other.last.0 <= Term(1) && theirs.revision <= 1 {
            return false;
        }
        let index = theirs.lineage.committed;
        let mut committed = theirs.recent.range(..=theirs.lineage.committed_revision);
        index > self.last.1
            || committed.any(|(revision, digest)| own.recent.get(revision).is_some_and(|own| own != digest))
            || theirs.lineage.committed_revision > own.revision
            || own.lineage.term_at(index).is_some_and(|term| Some(term) != theirs.lineage.term_at(index))
            || own.lineage.term_starts.conflicts_with(&theirs.lineage.term_starts, index.min(own.lineage.committed))
            || self.last == other.last && own.digest != theirs.digest
    }

    fn binding_of(&self, member: NodeId) -> Binding {
        self.bindings.get(&member).copied().unwrap_or_default()
    }

    /// Returns the members that count in the size of the quorum.
    pub fn voters(&self) -> impl Iterator<Item = &pb::Member> {
        self.members.iter().filter(|member| self.binding_of(NodeId(member.id)).is_voter(member.is_learner))
    }

    /// Returns the voter whose acknowledgements came from the directory `other`, according to this one's log.
    pub fn voter_of(&self, other: &Source) -> Option<NodeId> {
        let (member, _) = other.owner?;
        let counts = |directory: &u64| self.binding_of(member).counts(*directory, self.version);
        // Term 1 has no leader. A log that ends there may be that of a wiped member, which has bootstrapped again.
        let is_bound = match other.last.0 {
            term if term <= Term(1) => term == self.last.0,
            _ => other.directory_ids.iter().chain([&0]).any(counts),
        };
        (is_bound && self.voters().any(|voter| voter.id == member.0)).then_some(member)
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
        let (known, log) = etcd.read_log()?;
        let members = members_of_directory(etcd, &known, &log.entries).map_err(StoppedEtcdError::Store)?;
        Ok(Source { owner: log.owner, last: log.last, members, ..Source::default() })
    }
}

/// Returns the term that a backup records, if any. etcd 3.4 records none, and `etcdutl` and older releases of detcd
/// write term 1, which never has a leader.
pub fn term_of_backup(read: ReadAt<'_>) -> Option<Term> {
    let (_, term) = EtcdMeta::read(read).ok()?.applied;
    (term > Term(1)).then_some(term)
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
