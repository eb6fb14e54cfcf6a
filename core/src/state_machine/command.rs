//! Commands: the decoded form of Raft log entries, which use etcd's encoding.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::plain_put;
use super::put::Put;
use crate::config::Member;
use crate::contract::{Caller, quota};
use crate::log::{Entry, EntryKind};
use crate::proto::{etcdserverpb as pb, raftpb};
use crate::types::{ClusterId, LeaseId, LogIndex, NodeId, Term};

/// The decoded payload of a log entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Command<'a> {
    /// A no-op: a new leader's empty entry, or an entry that leaves a joint configuration.
    Empty,
    /// A single put, borrowed from the entry's bytes. This is the fast path for the most common entry.
    Put(PlainPut<'a>),
    /// Any other request from a client or a member, or a request that was not decoded from an entry.
    Request(Box<pb::InternalRaftRequest>),
    /// A membership change.
    ConfChange(MemberChange),
}

/// A log entry that contains only a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlainPut<'a> {
    /// The member that proposed the entry, or 0 if it is not recorded.
    pub proposer: NodeId,
    /// The request ID, or 0 if there is none.
    pub request_id: u64,
    /// The user that made the request; empty if unauthenticated.
    pub user: &'a str,
    /// The auth revision at which the user was authenticated.
    pub auth_revision: u64,
    /// The put.
    pub put: Put<'a>,
}

impl From<pb::InternalRaftRequest> for Command<'_> {
    /// Wraps a request as a command.
    fn from(request: pb::InternalRaftRequest) -> Self {
        Command::Request(Box::new(request))
    }
}

/// Encodes a request as the payload of a log entry.
pub(crate) fn encode_request(request: &pb::InternalRaftRequest) -> Bytes {
    plain_put::encode(request).unwrap_or_else(|| request.encode_to_vec()).into()
}

/// A membership change: etcd's `ConfChange` with its decoded context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The member that proposed the change, or 0 if it is not recorded.
    pub proposer: NodeId,
    /// The request ID.
    pub id: u64,
    /// The member to change.
    pub node_id: NodeId,
    /// The change to make.
    pub action: MemberAction,
    /// The client that requested the change.
    pub caller: Caller,
}

/// The kind of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberAction {
    /// Add the member as a voter.
    AddVoter(MemberAttributes),
    /// Add the member as a learner.
    AddLearner(MemberAttributes),
    /// Promote the learner to a voter.
    Promote,
    /// Remove the member permanently.
    Remove,
    /// Change the member's peer URLs.
    Update {
        /// The new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Bind an unbound member to a data directory, which makes it a voter unless clients see it as a learner.
    Bind {
        /// The directory ID.
        directory: u64,
    },
    /// Make the member a learner in Raft until it is bound again. Clients see no change.
    Unbind,
}

/// The attributes of a member that is being added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAttributes {
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
    /// The member name, which is empty until the member has started.
    pub name: String,
    /// The URLs at which clients reach the member.
    pub client_urls: Vec<String>,
}

/// An error from decoding a log entry. A member that cannot decode a committed entry must halt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError {
    what: String,
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the entry cannot be decoded: {}", self.what)
    }
}

impl std::error::Error for CommandError {}

fn unreadable(what: impl fmt::Display) -> CommandError {
    CommandError { what: what.to_string() }
}

impl<'a> Command<'a> {
    /// Decodes a log entry's payload. The result is the same on every member.
    pub fn decode(kind: EntryKind, data: &'a Bytes) -> Result<Command<'a>, CommandError> {
        match kind {
            EntryKind::Normal | EntryKind::ConfChangeV2 if data.is_empty() => Ok(Command::Empty),
            EntryKind::Normal => match plain_put::decode(data) {
                Some(put) => Ok(Command::Put(put)),
                None => pb::InternalRaftRequest::decode(data.clone()).map(Command::from).map_err(unreadable),
            },
            EntryKind::ConfChange => MemberChange::decode(data).map(Command::ConfChange),
            EntryKind::ConfChangeV2 => Err(unreadable("ConfChangeV2 is not supported")),
        }
    }

    /// Returns the member attributes that an entry publishes, if any. This is cheaper than decoding the whole entry.
    pub fn publication(entry: &Entry) -> Option<pb::ClusterMemberAttrSetRequest> {
        if entry.kind != EntryKind::Normal {
            return None;
        }
        pb::Publication::decode(entry.data.clone()).ok()?.cluster_member_attr_set
    }

    /// Returns the data directory to which an entry binds `member`, if any. This is cheaper than decoding all of it.
    pub(crate) fn directory_bound_by(entry: &Entry, member: NodeId) -> Option<u64> {
        if entry.kind == EntryKind::ConfChange {
            let change = MemberChange::decode(&entry.data).ok().filter(|change| change.node_id == member)?;
            let MemberAction::Bind { directory } = change.action else { return None };
            return Some(directory);
        }
        let entry = pb::BindingEntry::decode(entry.data.clone()).ok()?;
        let published = entry.cluster_member_attr_set.map(|it| (it.member_id, it.directory));
        let mut pairs = entry.bindings.iter().map(|it| (it.member_id, it.directory)).chain(published);
        pairs.find_map(|(id, directory)| (id == member.0 && directory != 0).then_some(directory))
    }

    /// Returns whether an entry raises NOMEMORY. This is cheaper than decoding the whole entry.
    pub(crate) fn raises_memory_alarm(entry: &Entry) -> bool {
        let alarm = || pb::AlarmEntry::decode(&entry.data[..]).ok()?.alarm;
        entry.kind == EntryKind::Normal && alarm().is_some_and(|it| it.raises_no_memory())
    }

    /// Returns whether this version supports the command. A request from a later version decodes with no known field
    /// set.
    pub fn is_known(&self) -> bool {
        self.request().is_none_or(|request| {
            let pb::InternalRaftRequest {
                header: _,
                id: _,
                put,
                delete_range,
                txn,
                compaction,
                lease_grant,
                lease_revoke,
                alarm,
                lease_checkpoint,
                cluster_member_attr_set,
                sweep,
                quota_reached,
                cluster_version,
                member_update,
                bindings: _,
                standby,
                auth,
            } = request;
            put.is_some()
                || delete_range.is_some()
                || txn.is_some()
                || compaction.is_some()
                || lease_grant.is_some()
                || lease_revoke.is_some()
                || alarm.is_some()
                || lease_checkpoint.is_some()
                || cluster_member_attr_set.is_some()
                || sweep.is_some()
                || quota_reached.is_some()
                || cluster_version.is_some()
                || member_update.is_some()
                || standby.as_ref().is_some_and(|request| request.change.is_some())
                || auth.is_some()
        })
    }

    pub(crate) fn request(&self) -> Option<&pb::InternalRaftRequest> {
        match self {
            Command::Request(request) => Some(request),
            Command::Empty | Command::Put(_) | Command::ConfChange(_) => None,
        }
    }

    /// Returns the proposing member and the request ID. Each is 0 if the entry does not record it.
    pub fn origin(&self) -> (NodeId, u64) {
        match self {
            Command::Put(put) => (put.proposer, put.request_id),
            Command::Request(request) => (NodeId(request.id), request.header.as_ref().map_or(0, |header| header.id)),
            Command::ConfChange(change) => (change.proposer, change.id),
            Command::Empty => (NodeId(0), 0),
        }
    }

    /// Returns the identity of the client that made the request.
    pub fn caller(&self) -> Caller {
        match self {
            Command::Put(put) => Caller::of(put.user, put.auth_revision),
            Command::Request(request) => match &request.header {
                Some(header) => Caller::of(&header.username, header.auth_revision),
                None => Caller::Nobody,
            },
            Command::ConfChange(change) => change.caller.clone(),
            Command::Empty => Caller::Nobody,
        }
    }

    /// Returns the compaction request, if the command is one.
    pub fn compaction(&self) -> Option<&pb::CompactionRequest> {
        self.request()?.compaction.as_ref()
    }

    /// Returns the lease that the command revokes, if any.
    pub(crate) fn revoked_lease(&self) -> Option<LeaseId> {
        Some(LeaseId(self.request()?.lease_revoke.as_ref()?.id))
    }

    /// Returns whether the command binds the directories of members that have counted by their ID.
    pub(crate) fn binds_directories(&self) -> bool {
        self.request().is_some_and(|request| !request.bindings.is_empty())
    }

    /// Returns the transaction, if the command is one.
    pub(crate) fn txn(&self) -> Option<&pb::TxnRequest> {
        self.request()?.txn.as_ref()
    }

    /// Returns the revision that a standby takes from its source, if the command is one.
    pub(crate) fn source_revision(&self) -> Option<&pb::SourceRevision> {
        match &self.request()?.standby.as_ref()?.change {
            Some(pb::StandbyChange::Revision(revision)) => Some(revision),
            _ => None,
        }
    }

    /// Returns the change to users, roles or tokens, if the command is one.
    pub fn auth_change(&self) -> Option<&pb::AuthChange> {
        self.request()?.auth.as_ref()
    }

    /// Returns the number of records that the command asks to sweep, or 0 if it is not a sweep.
    pub fn swept_records(&self) -> usize {
        let sweep = self.request().and_then(|request| request.sweep.as_ref());
        sweep.map_or(0, |sweep| sweep.records as usize)
    }

    /// Returns whether the command adds no client data to the store. This holds for deletions, compactions,
    /// revocations, lease checkpoints, and changes to members and alarms. It also holds for logins, which clients need
    /// in order to free space.
    pub fn adds_no_data(&self) -> bool {
        use pb::AuthChange::{RoleAdd, RoleGrantPermission, UserAdd};
        let adds = |change: &pb::AuthChange| matches!(change, UserAdd(_) | RoleAdd(_) | RoleGrantPermission(_));
        match self {
            Command::Empty | Command::ConfChange(_) => true,
            Command::Put(_) => false,
            Command::Request(request) => {
                request.delete_range.is_some()
                    || request.compaction.is_some()
                    || request.lease_revoke.is_some()
                    || request.alarm.is_some()
                    || request.lease_checkpoint.is_some()
                    || request.sweep.is_some()
                    || request.quota_reached.is_some()
                    || request.cluster_member_attr_set.is_some()
                    || request.cluster_version.is_some()
                    || request.member_update.is_some()
                    || request.standby.as_ref().is_some_and(|request| quota::of_standby(request) == 0)
                    || request.auth.as_ref().is_some_and(|change| !adds(change))
                    || request.txn.as_ref().is_some_and(|txn| !puts(txn))
            }
        }
    }
}

/// Returns whether either branch of a transaction contains a put. The nesting depth was checked before it was proposed.
fn puts(txn: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => puts(nested),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}

const CHANGE_ADD_VOTER: i32 = 0;
const CHANGE_REMOVE: i32 = 1;
const CHANGE_UPDATE: i32 = 2;
const CHANGE_ADD_LEARNER: i32 = 3;

/// etcd's JSON of a member, the context of a conf change. The order of the fields is etcd's.
#[derive(Debug, Default, Serialize, Deserialize)]
struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "is_false")]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Option::is_none")]
    client_urls: Option<Vec<String>>,
    /// Omitted in the bootstrap entries and in updates of peer URLs.
    #[serde(rename = "isPromote", default, skip_serializing_if = "Option::is_none")]
    is_promote: Option<bool>,
    /// detcd extension: the member that proposed the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    proposer: Option<u64>,
    /// detcd extension: the caller's user name and auth revision. etcd authorizes only on the member that receives the
    /// request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    caller: Option<(String, u64)>,
    /// detcd extension, since cluster version 6: the data directory to bind, or 0 to unbind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    directory: Option<u64>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks with a reference")]
fn is_false(value: &bool) -> bool {
    !value
}

impl MemberJson {
    fn of(id: NodeId, attributes: &MemberAttributes, is_learner: bool) -> MemberJson {
        MemberJson {
            id: id.0,
            peer_urls: Some(attributes.peer_urls.clone()),
            is_learner,
            name: attributes.name.clone(),
            client_urls: (!attributes.client_urls.is_empty()).then(|| attributes.client_urls.clone()),
            is_promote: Some(false),
            proposer: None,
            caller: None,
            directory: None,
        }
    }

    fn into_attributes(self) -> MemberAttributes {
        MemberAttributes {
            peer_urls: self.peer_urls.unwrap_or_default(),
            name: self.name,
            client_urls: self.client_urls.unwrap_or_default(),
        }
    }

    fn encode(&self) -> Bytes {
        Bytes::from(serde_json::to_vec(self).expect("strings and numbers always encode"))
    }
}

impl MemberChange {
    /// Decodes etcd's `ConfChange` and its context, which must name the same member.
    pub fn decode(data: &Bytes) -> Result<MemberChange, CommandError> {
        let change = raftpb::ConfChange::decode(data.clone()).map_err(unreadable)?;
        let node_id = NodeId(change.node_id());
        if node_id == NodeId(0) {
            return Err(unreadable("conf change has member ID 0"));
        }
        let removes = change.r#type() == CHANGE_REMOVE;
        let member: MemberJson = match change.context() {
            [] if removes => MemberJson { id: node_id.0, ..MemberJson::default() },
            context => serde_json::from_slice(context).map_err(unreadable)?,
        };
        if member.id != node_id.0 {
            return Err(unreadable(format_args!(
                "conf change for member {node_id} has the context of member {:x}",
                member.id
            )));
        }
        let proposer = NodeId(member.proposer.unwrap_or(0));
        let caller = member.caller.as_ref().map_or(Caller::Nobody, |(name, revision)| Caller::of(name, *revision));
        let action = if removes {
            MemberAction::Remove
        } else {
            match change.r#type() {
                CHANGE_ADD_VOTER if let Some(directory @ 1..) = member.directory => MemberAction::Bind { directory },
                CHANGE_ADD_LEARNER if member.directory == Some(0) => MemberAction::Unbind,
                CHANGE_ADD_VOTER if member.is_promote == Some(true) => MemberAction::Promote,
                CHANGE_ADD_VOTER => MemberAction::AddVoter(member.into_attributes()),
                CHANGE_ADD_LEARNER => MemberAction::AddLearner(member.into_attributes()),
                CHANGE_UPDATE => MemberAction::Update { peer_urls: member.into_attributes().peer_urls },
                other => return Err(unreadable(format_args!("unknown conf change type {other}"))),
            }
        };
        Ok(MemberChange { proposer, id: change.id(), node_id, action, caller })
    }

    /// Encodes the change as etcd's `ConfChange` with its context.
    pub fn encode(&self) -> Bytes {
        let none = MemberAttributes::default();
        let bound = |directory| MemberJson { id: self.node_id.0, directory: Some(directory), ..MemberJson::default() };
        let (kind, member) = match &self.action {
            MemberAction::Bind { directory } => (CHANGE_ADD_VOTER, Some(bound(*directory))),
            MemberAction::Unbind => (CHANGE_ADD_LEARNER, Some(bound(0))),
            MemberAction::AddVoter(attributes) => {
                (CHANGE_ADD_VOTER, Some(MemberJson::of(self.node_id, attributes, false)))
            }
            MemberAction::AddLearner(attributes) => {
                (CHANGE_ADD_LEARNER, Some(MemberJson::of(self.node_id, attributes, true)))
            }
            MemberAction::Promote => {
                let member = MemberJson { is_promote: Some(true), ..MemberJson::of(self.node_id, &none, false) };
                (CHANGE_ADD_VOTER, Some(member))
            }
            MemberAction::Remove if self.proposer == NodeId(0) => (CHANGE_REMOVE, None),
            MemberAction::Remove => (CHANGE_REMOVE, Some(MemberJson::of(self.node_id, &none, false))),
            MemberAction::Update { peer_urls } => {
                let attributes = MemberAttributes { peer_urls: peer_urls.clone(), ..none };
                let member = MemberJson { is_promote: None, ..MemberJson::of(self.node_id, &attributes, false) };
                (CHANGE_UPDATE, Some(member))
            }
        };
        let proposer = Some(self.proposer.0).filter(|proposer| *proposer != 0);
        let (name, revision) = self.caller.fields();
        let caller = (self.caller != Caller::Nobody).then(|| (name.to_string(), revision));
        let context = member.map(|member| MemberJson { proposer, caller, ..member }.encode());
        encode_conf_change(self.id, kind, self.node_id, context)
    }
}

fn encode_conf_change(id: u64, kind: i32, node_id: NodeId, context: Option<Bytes>) -> Bytes {
    let change = raftpb::ConfChange { id: Some(id), r#type: Some(kind), node_id: Some(node_id.0), context };
    change.encode_to_vec().into()
}

/// Returns the first log entries of a new cluster, as etcd writes them: one conf change per initial member, in ID
/// order, at indexes 1..=n of term 1. [`super::StateMachine::genesis`] is the state after them.
pub fn bootstrap_entries(_cluster_id: ClusterId, members: &[Member]) -> Vec<Entry> {
    let entry = |(index, member): (u64, &Member)| {
        let attributes = MemberAttributes {
            peer_urls: member.peer_urls.clone(),
            name: member.name.clone(),
            client_urls: Vec::new(),
        };
        let context = MemberJson { is_promote: None, ..MemberJson::of(member.id, &attributes, false) };
        Entry {
            term: Term(1),
            index: LogIndex(index),
            kind: EntryKind::ConfChange,
            data: encode_conf_change(0, CHANGE_ADD_VOTER, member.id, Some(context.encode())),
        }
    };
    (1..).zip(by_id(members)).map(entry).collect()
}

/// Returns the members sorted by ID.
pub(crate) fn by_id(members: &[Member]) -> Vec<&Member> {
    let mut sorted: Vec<&Member> = members.iter().collect();
    sorted.sort_by_key(|member| member.id);
    sorted
}
