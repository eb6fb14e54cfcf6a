//! The messages of the Maintenance service: status, alarms, hashes, leadership transfer, downgrades and backups.

use bytes::Bytes;
use prost::Message;

use super::ResponseHeader;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct StatusRequest {}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    pub version: String,
    #[prost(int64, tag = "3")]
    #[doc(alias = "dbSize")]
    pub db_size: i64,
    #[prost(uint64, tag = "4")]
    pub leader: u64,
    #[prost(uint64, tag = "5")]
    #[doc(alias = "raftIndex")]
    pub raft_index: u64,
    #[prost(uint64, tag = "6")]
    #[doc(alias = "raftTerm")]
    pub raft_term: u64,
    #[prost(uint64, tag = "7")]
    #[doc(alias = "raftAppliedIndex")]
    pub raft_applied_index: u64,
    #[prost(string, repeated, tag = "8")]
    pub errors: Vec<String>,
    #[prost(int64, tag = "9")]
    #[doc(alias = "dbSizeInUse")]
    pub db_size_in_use: i64,
    #[prost(bool, tag = "10")]
    #[doc(alias = "isLearner")]
    pub is_learner: bool,
    #[prost(string, tag = "11")]
    #[doc(alias = "storageVersion")]
    pub storage_version: String,
    #[prost(int64, tag = "12")]
    #[doc(alias = "dbSizeQuota")]
    pub db_size_quota: i64,
    /// Boxed, like the next field, because this message determines the size of every response.
    #[prost(message, optional, boxed, tag = "13")]
    #[doc(alias = "downgradeInfo")]
    pub downgrade_info: Option<Box<DowngradeInfo>>,
    /// etcd has no such field.
    #[prost(message, optional, boxed, tag = "1001")]
    pub detcd: Option<Box<DetcdStatus>>,
}

/// detcd's own status. The other version fields of the response have the version of the etcd API.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct DetcdStatus {
    /// The version of the member's binary.
    #[prost(string, tag = "1")]
    pub version: String,
    /// The cluster version, as far as the member has applied the log.
    #[prost(uint64, tag = "2")]
    #[doc(alias = "clusterVersion")]
    pub cluster_version: u64,
    /// The newest cluster version that the member supports.
    #[prost(uint64, tag = "3")]
    #[doc(alias = "supportedVersion")]
    pub supported_version: u64,
    /// `blocked`, `rewriting` or `complete`; empty without encryption at rest.
    #[prost(string, tag = "4")]
    #[doc(alias = "encryptionState")]
    pub encryption_state: String,
    /// The ID of the active master key, or `plaintext`; empty without encryption at rest.
    #[prost(string, tag = "5")]
    #[doc(alias = "encryptionKey")]
    pub encryption_key: String,
}

/// etcd reports a downgrade in progress here. detcd reports a held cluster version, which allows one.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct DowngradeInfo {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    #[prost(string, tag = "2")]
    #[doc(alias = "targetVersion")]
    pub target_version: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct AlarmRequest {
    #[prost(enumeration = "alarm_request::AlarmAction", tag = "1")]
    pub action: i32,
    /// The member that the alarm is for. Ignored when listing alarms.
    #[prost(uint64, tag = "2")]
    #[doc(alias = "memberID")]
    pub member_id: u64,
    /// NONE means every kind when alarms are listed.
    #[prost(enumeration = "AlarmType", tag = "3")]
    pub alarm: i32,
}

pub mod alarm_request {
    enumeration!(AlarmAction {
        Get = 0 "GET",
        Activate = 1 "ACTIVATE",
        Deactivate = 2 "DEACTIVATE",
    });
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct AlarmMember {
    #[prost(uint64, tag = "1")]
    #[doc(alias = "memberID")]
    pub member_id: u64,
    #[prost(enumeration = "AlarmType", tag = "2")]
    pub alarm: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct AlarmResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub alarms: Vec<AlarmMember>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct DefragmentRequest {}

/// Sent without a header.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct DefragmentResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashRequest {}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(uint32, tag = "2")]
    pub hash: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashKvRequest {
    /// The revision to hash up to; 0 means the current one.
    #[prost(int64, tag = "1")]
    pub revision: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashKvResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(uint32, tag = "2")]
    pub hash: u32,
    #[prost(int64, tag = "3")]
    pub compact_revision: i64,
    #[prost(int64, tag = "4")]
    pub hash_revision: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct MoveLeaderRequest {
    #[prost(uint64, tag = "1")]
    #[doc(alias = "targetID")]
    pub target_id: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct MoveLeaderResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct DowngradeRequest {
    #[prost(enumeration = "downgrade_request::DowngradeAction", tag = "1")]
    pub action: i32,
    /// The target version. Ignored when canceling a downgrade.
    #[prost(string, tag = "2")]
    pub version: String,
}

pub mod downgrade_request {
    enumeration!(DowngradeAction {
        Validate = 0 "VALIDATE",
        Enable = 1 "ENABLE",
        Cancel = 2 "CANCEL",
    });
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct DowngradeResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The version of the cluster.
    #[prost(string, tag = "2")]
    pub version: String,
}

enumeration!(AlarmType {
    None = 0 "NONE",
    Nospace = 1 "NOSPACE",
    Corrupt = 2 "CORRUPT",
    // detcd extension. The number is high, so that etcd's future alarms do not collide with it.
    Nomemory = 100 "NOMEMORY",
});

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct SnapshotRequest {}

/// One chunk of a backup stream. The stream ends with the SHA-256 of the preceding bytes.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct SnapshotResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The number of bytes still to come, excluding the checksum.
    #[prost(uint64, tag = "2")]
    pub remaining_bytes: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub blob: Bytes,
    /// The version of the format.
    #[prost(string, tag = "4")]
    pub version: String,
}
