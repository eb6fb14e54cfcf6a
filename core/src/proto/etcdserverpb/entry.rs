//! The payloads of Raft log entries: etcd's `InternalRaftRequest`, with detcd's extensions.

use bytes::Bytes;
use prost::Message;

use super::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, MemberUpdateRequest,
    PutRequest, ResponseHeader, TxnRequest,
};

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct RequestHeader {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub username: String,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct MemberAttributes {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, repeated, tag = "2")]
    pub client_urls: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ClusterMemberAttrSetRequest {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(message, optional, tag = "2")]
    pub member_attributes: Option<MemberAttributes>,
    /// detcd extension: the ID of the member's data directory.
    #[prost(uint64, tag = "10000")]
    pub directory: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct InternalRaftRequest {
    #[prost(message, optional, tag = "100")]
    pub header: Option<RequestHeader>,
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(message, optional, tag = "4")]
    pub put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    pub delete_range: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    pub txn: Option<TxnRequest>,
    #[prost(message, optional, tag = "7")]
    pub compaction: Option<CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    pub lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    pub lease_revoke: Option<LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    pub alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    pub lease_checkpoint: Option<LeaseCheckpointRequest>,
    #[prost(message, optional, tag = "1301")]
    pub cluster_member_attr_set: Option<ClusterMemberAttrSetRequest>,
    /// detcd extension. In etcd, each member removes compacted records on its own.
    #[prost(message, optional, tag = "10000")]
    pub sweep: Option<SweepRequest>,
    /// detcd extension. In etcd, members raise the alarm unconditionally.
    #[prost(message, optional, tag = "10001")]
    pub quota_reached: Option<QuotaReached>,
    /// detcd extension. etcd's cluster version is a string.
    #[prost(message, optional, tag = "10002")]
    pub cluster_version: Option<ClusterVersion>,
    /// detcd extension. etcd uses a conf change, but changing a member's URLs does not affect the voters.
    #[prost(message, optional, tag = "10003")]
    pub member_update: Option<MemberUpdateRequest>,
    /// detcd extension, beside a `cluster_version` that reaches 6: the directories of the members that have none yet.
    #[prost(message, repeated, tag = "10006")]
    pub bindings: Vec<DirectoryBinding>,
    /// detcd extension, since cluster version 7.
    #[prost(message, optional, tag = "10007")]
    pub standby: Option<super::StandbyRequest>,
    #[prost(
        oneof = "AuthChange",
        tags = "1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204, 10004, 10005"
    )]
    pub auth: Option<AuthChange>,
}

/// A change to users, roles or tokens.
#[derive(Clone, PartialEq, Eq, Hash, prost::Oneof)]
pub enum AuthChange {
    #[prost(message, tag = "1000")]
    Enable(super::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    Disable(super::AuthDisableRequest),
    #[prost(message, tag = "1100")]
    UserAdd(super::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(super::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(super::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(super::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(super::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(super::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(super::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(super::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(super::AuthRoleRevokePermissionRequest),
    /// detcd extension. etcd writes the token itself into its log.
    #[prost(message, tag = "10004")]
    Login(LoginRequest),
    /// detcd extension. In etcd, each member expires tokens on its own.
    #[prost(message, tag = "10005")]
    Tokens(TokenUpkeep),
}

/// Registers the hash of a simple token for a caller whose password was verified.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LoginRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub token_hash: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LoginResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

/// Refreshes the simple tokens that are in use, and expires idle ones.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct TokenUpkeep {
    /// The hashes of the tokens that were used.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub used: Vec<Bytes>,
    /// Tokens whose last recorded use is at or before this log index expire.
    #[prost(uint64, tag = "2")]
    pub idle_since: u64,
}

/// A partial [`InternalRaftRequest`] that decodes only the published member attributes and skips all other fields.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Publication {
    #[prost(message, optional, tag = "1301")]
    pub cluster_member_attr_set: Option<ClusterMemberAttrSetRequest>,
}

/// A partial [`InternalRaftRequest`] that decodes only the alarm.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct AlarmEntry {
    #[prost(message, optional, tag = "10")]
    pub alarm: Option<AlarmRequest>,
}

/// Raises the cluster version. Members that do not support the new version are rejected from then on.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct ClusterVersion {
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// A proposed cluster incarnation ID. The first one applied is kept.
    #[prost(uint64, tag = "2")]
    pub founding: u64,
}

/// A member and its data directory.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct DirectoryBinding {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub directory: u64,
}

/// The part of an [`InternalRaftRequest`] that can bind data directories.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BindingEntry {
    #[prost(message, optional, tag = "1301")]
    pub(crate) cluster_member_attr_set: Option<ClusterMemberAttrSetRequest>,
    #[prost(message, repeated, tag = "10006")]
    pub(crate) bindings: Vec<DirectoryBinding>,
}

/// Records the remaining TTLs on the leader's clock, so that the next leader can resume from them.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseCheckpointRequest {
    #[prost(message, repeated, tag = "1")]
    pub checkpoints: Vec<LeaseCheckpoint>,
    /// detcd extension: the leader's applied index when it read its clock. Leases granted by later entries are not
    /// affected. In etcd, a checkpoint can hit a later lease with the same ID.
    #[prost(uint64, tag = "10000")]
    pub seen_index: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseCheckpoint {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The remaining TTL in seconds; 0 means the full TTL.
    #[prost(int64, tag = "2")]
    pub remaining_ttl: i64,
}

/// Raises a member's NOSPACE alarm, if the quota is still reached when the entry is applied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct QuotaReached {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(int64, tag = "2")]
    pub quota_bytes: i64,
    /// The quota cost of the rejected write.
    #[prost(int64, tag = "3")]
    pub cost_bytes: i64,
}

/// Removes records that a compaction has made unreadable.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct SweepRequest {
    /// The maximum number of records to examine.
    #[prost(uint32, tag = "1")]
    pub records: u32,
}
