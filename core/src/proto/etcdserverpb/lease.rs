//! The messages of the Lease service.

use bytes::Bytes;
use prost::Message;

use super::ResponseHeader;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    #[doc(alias = "TTL")]
    pub ttl: i64,
    #[prost(int64, tag = "2")]
    #[doc(alias = "ID")]
    pub id: i64,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LeaseGrantResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[doc(alias = "ID")]
    pub id: i64,
    #[prost(int64, tag = "3")]
    #[doc(alias = "TTL")]
    pub ttl: i64,
    #[prost(string, tag = "4")]
    pub error: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseRevokeRequest {
    #[prost(int64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseRevokeResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseKeepAliveRequest {
    #[prost(int64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseKeepAliveResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[doc(alias = "ID")]
    pub id: i64,
    #[prost(int64, tag = "3")]
    #[doc(alias = "TTL")]
    pub ttl: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseTimeToLiveRequest {
    #[prost(int64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: i64,
    #[prost(bool, tag = "2")]
    pub keys: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LeaseTimeToLiveResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[doc(alias = "ID")]
    pub id: i64,
    #[prost(int64, tag = "3")]
    #[doc(alias = "TTL")]
    pub ttl: i64,
    #[prost(int64, tag = "4")]
    #[doc(alias = "grantedTTL")]
    pub granted_ttl: i64,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pub keys: Vec<Bytes>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseLeasesRequest {}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseStatus {
    #[prost(int64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct LeaseLeasesResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub leases: Vec<LeaseStatus>,
}
