//! The log entries and the replicated state of a standby. etcd has none of these messages.

use bytes::Bytes;
use prost::Message;

use super::{LeaseGrantRequest, ResponseHeader};
use crate::proto::mvccpb::{Event, KeyValue};

/// What a cluster remembers for as long as it is a standby.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StandbyState {
    /// The cluster ID of the source.
    #[prost(uint64, tag = "1")]
    pub source: u64,
    /// The revisions at which the source was bumped before the seed. etcd's `HashKV` covers their markers.
    #[prost(int64, repeated, tag = "2")]
    pub bumps: Vec<i64>,
    /// The number of the current takeover. Those with a lower number can no longer promote.
    #[prost(uint64, tag = "3")]
    pub takeover: u64,
    /// Whether the current takeover has fenced the source, and the standby has all of its data.
    #[prost(bool, tag = "4")]
    pub is_drained: bool,
    /// The last revision at which the hashes were equal, or 0.
    #[prost(int64, tag = "5")]
    pub equal_revision: i64,
    /// The last revision at which the hashes differed, or 0.
    #[prost(int64, tag = "6")]
    pub different_revision: i64,
    /// Whether they differed in the last comparison.
    #[prost(bool, tag = "7")]
    pub differs: bool,
    /// Why the standby has stopped following for good; empty while it follows.
    #[prost(string, tag = "8")]
    pub stop_reason: String,
    /// Whether the cluster has taken over, and is an ordinary one now. A restore drops this state altogether.
    #[prost(bool, tag = "9")]
    pub is_promoted: bool,
    /// The client URLs that the source's members advertise, sorted.
    #[prost(string, repeated, tag = "10")]
    pub source_urls: Vec<String>,
    /// The last revisions that the standby has missed. Since cluster version 8.
    #[prost(message, optional, tag = "11")]
    pub gap: Option<SourceGap>,
    /// Why the standby has not followed for some seconds; empty while it does. Since cluster version 8.
    #[prost(string, tag = "12")]
    pub lapse: String,
}

/// Revisions that the source had compacted before the standby got them.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SourceGap {
    /// The last revision that the standby had.
    #[prost(int64, tag = "1")]
    pub after: i64,
    /// The source's compacted revision. A store before that revision is neither the former state nor the new one.
    #[prost(int64, tag = "2")]
    pub until: i64,
    /// Where the former state is, for the operator.
    #[prost(string, tag = "3")]
    pub kept_in: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct StandbyRequest {
    #[prost(oneof = "StandbyChange", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub change: Option<StandbyChange>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum StandbyChange {
    /// Writes the source's next revision.
    #[prost(message, tag = "1")]
    Revision(SourceRevision),
    #[prost(message, tag = "2")]
    Leases(SourceLeases),
    /// Replaces all users and roles.
    #[prost(message, tag = "3")]
    Users(SourceUsers),
    #[prost(message, tag = "4")]
    Compared(HashComparison),
    /// Stops following, for this reason.
    #[prost(string, tag = "5")]
    Stop(String),
    /// Ends the current takeover, and gives the next one its number.
    #[prost(message, tag = "6")]
    NextTakeover(()),
    #[prost(message, tag = "7")]
    Drain(TakeoverPoint),
    #[prost(message, tag = "8")]
    Promote(TakeoverPoint),
    /// Promotes without a fence. Adds this to the revision, and compacts there.
    #[prost(int64, tag = "9")]
    Force(i64),
    /// Replaces [`StandbyState::source_urls`].
    #[prost(message, tag = "10")]
    Urls(SourceUrls),
    /// Crosses a part of a gap.
    #[prost(message, tag = "11")]
    Seed(SeedPart),
    /// Replaces [`StandbyState::lapse`].
    #[prost(string, tag = "12")]
    Lapse(String),
}

/// What is left of the revisions after `after` and up to `revision`, which are at least two.
#[derive(Clone, PartialEq, Message)]
pub struct SeedPart {
    #[prost(message, optional, tag = "1")]
    pub gap: Option<SourceGap>,
    #[prost(int64, tag = "2")]
    pub after: i64,
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The versions that the source's compaction has kept, in order.
    #[prost(message, repeated, tag = "4")]
    pub versions: Vec<SeedVersion>,
    /// Keys that the source has deleted at some revision of the gap.
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pub deleted: Vec<Bytes>,
    /// Replaces [`StandbyState::bumps`].
    #[prost(int64, repeated, tag = "6")]
    pub bumps: Vec<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SeedVersion {
    /// A deletion has the version 0.
    #[prost(message, optional, tag = "1")]
    pub kv: Option<KeyValue>,
    /// The sub-revision, which `HashKV` covers.
    #[prost(uint32, tag = "2")]
    pub sub: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct SourceUrls {
    #[prost(string, repeated, tag = "1")]
    pub urls: Vec<String>,
}

/// All events of one revision, in order.
#[derive(Clone, PartialEq, Message)]
pub struct SourceRevision {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<Event>,
    /// A Unix time in milliseconds at which the source did not have this revision yet, or 0. Only readers of an archive
    /// use it, so older members may ignore it.
    #[prost(uint64, tag = "3")]
    pub written_after_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct SourceLeases {
    /// Leases to grant, or to give another TTL.
    #[prost(message, repeated, tag = "1")]
    pub granted: Vec<LeaseGrantRequest>,
    /// Leases to remove, unless they have keys.
    #[prost(int64, repeated, tag = "2")]
    pub ended: Vec<i64>,
}

/// Users and roles are in etcd's storage format.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct SourceUsers {
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub roles: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub users: Vec<Bytes>,
}

secret!(SourceUsers shows is_enabled, revision);

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HashComparison {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(bool, tag = "2")]
    pub is_equal: bool,
}

/// A takeover, and the revision at which it has fenced the source.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TakeoverPoint {
    #[prost(uint64, tag = "1")]
    pub takeover: u64,
    #[prost(int64, tag = "2")]
    pub revision: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct StandbyResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The number of the current takeover, after the change.
    #[prost(uint64, tag = "2")]
    pub takeover: u64,
}
