//! The borrowed form of a put request that the store applies.

use crate::proto::etcdserverpb as pb;

/// A put request that borrows its key and value, so that it can be applied directly from a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Put<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The new value.
    pub value: &'a [u8],
    /// The lease to attach the key to, or 0 for none.
    pub lease: i64,
    /// Whether the response includes the previous key-value pair.
    pub prev_kv: bool,
    /// Whether to keep the key's current value.
    pub ignore_value: bool,
    /// Whether to keep the key's current lease.
    pub ignore_lease: bool,
}

impl<'a> From<&'a pb::PutRequest> for Put<'a> {
    fn from(request: &'a pb::PutRequest) -> Put<'a> {
        let pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
        let (lease, prev_kv, ignore_value, ignore_lease) = (*lease, *prev_kv, *ignore_value, *ignore_lease);
        Put { key, value, lease, prev_kv, ignore_value, ignore_lease }
    }
}
