//! What an entry of the log carries.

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
    /// Not etcd's: the number of the member's data directory.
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
    /// Not etcd's, whose members sweep each for itself.
    #[prost(message, optional, tag = "10000")]
    pub sweep: Option<SweepRequest>,
    /// Not etcd's, whose members raise alarms without a condition.
    #[prost(message, optional, tag = "10001")]
    pub quota_reached: Option<QuotaReached>,
    /// Not etcd's, whose version is a text.
    #[prost(message, optional, tag = "10002")]
    pub cluster_version: Option<ClusterVersion>,
    /// Not etcd's, where it is a conf change. Who votes does not change with a member's URLs.
    #[prost(message, optional, tag = "10003")]
    pub member_update: Option<MemberUpdateRequest>,
    #[prost(
        oneof = "AuthChange",
        tags = "1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204, 10004, 10005"
    )]
    pub auth: Option<AuthChange>,
}

/// What an entry does to users, roles and tokens.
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
    /// Not etcd's, which writes the token itself into its log.
    #[prost(message, tag = "10004")]
    Login(LoginRequest),
    /// Not etcd's, whose members forget tokens each for itself.
    #[prost(message, tag = "10005")]
    Tokens(TokenUpkeep),
}

/// The caller has shown the right password, and is known by a simple token from here on.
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

/// Which simple tokens stay, and which end.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct TokenUpkeep {
    /// The hashes of those that were used.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub used: Vec<Bytes>,
    /// Those end of which nothing was said after the entry with this index.
    #[prost(uint64, tag = "2")]
    pub idle_since: u64,
}

/// An [`InternalRaftRequest`] of which only what a member says of itself is read, and the rest is passed over.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Publication {
    #[prost(message, optional, tag = "1301")]
    pub cluster_member_attr_set: Option<ClusterMemberAttrSetRequest>,
}

/// From here on the cluster has what this version has, and members that do not know it are not listened to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct ClusterVersion {
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// A number for the founding of the cluster. The first one stays.
    #[prost(uint64, tag = "2")]
    pub founding: u64,
}

/// What the leader's clock says of leases, so that the next leader's goes on from there.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseCheckpointRequest {
    #[prost(message, repeated, tag = "1")]
    pub checkpoints: Vec<LeaseCheckpoint>,
    /// Not etcd's, whose checkpoint of a lease can hit a later one of the same id: the last entry that the leader had
    /// applied when it looked at its clock. Leases granted by later entries are not meant.
    #[prost(uint64, tag = "10000")]
    pub seen_index: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseCheckpoint {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// In seconds; 0 for the full time.
    #[prost(int64, tag = "2")]
    pub remaining_ttl: i64,
}

/// Raises the alarm NOSPACE of a member, if the store is still that large when it is applied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct QuotaReached {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(int64, tag = "2")]
    pub quota_bytes: i64,
    /// What the write would have added.
    #[prost(int64, tag = "3")]
    pub cost_bytes: i64,
}

/// Removes records that a compaction has made unreadable.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct SweepRequest {
    /// How many to look at, at most.
    #[prost(uint32, tag = "1")]
    pub records: u32,
}
