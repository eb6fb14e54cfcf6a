//! The messages of etcd's Lock service, which `core/src/locks/` implements.

use bytes::Bytes;
use prost::Message;

use crate::proto::etcdserverpb::ResponseHeader;

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The lease for the lock's key. If it is 0, the member grants one.
    #[prost(int64, tag = "2")]
    pub lease: i64,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LockResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The key that owns the lock for as long as it exists.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct UnlockRequest {
    /// The key from the `LockResponse`.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct UnlockResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}
