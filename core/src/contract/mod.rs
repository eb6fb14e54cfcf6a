//! The etcd client API as Rust types: requests, responses, errors, and the validation done before a request is
//! proposed.

mod caller;
pub mod quota;
mod requests;
mod status;
pub mod validate;

pub use caller::Caller;
pub(crate) use requests::requests;
pub use requests::{Request, Response};
pub use status::{Code, Status};

use im::OrdSet;

use crate::proto::etcdserverpb as pb;
use crate::time::Instant;
use crate::types::LeaseId;

/// A read-only request that is executed on a [`crate::StoreView`].
#[derive(Clone, Debug, PartialEq)]
pub enum ReadRequest {
    /// Read a range of keys.
    Range(pb::RangeRequest),
    /// Run a read-only transaction (contract, section 1.1).
    Txn(pb::TxnRequest),
    /// Compute the response to a deletion with `prev_kv` that is already applied, on the view from before its entry.
    DeleteRange(pb::DeleteRangeRequest),
    /// List all leases.
    LeaseLeases {
        /// The leases whose deadline this member knows, in deadline order. A leader knows all of them (except briefly
        /// after its election) and a follower none. These are listed first, and the others follow by ID (contract,
        /// section 1.3).
        by_deadline: OrdSet<(Instant, LeaseId)>,
        /// The caller, which needs read permission on the keys of all leases. That check is too slow for a step, so it
        /// runs with the read.
        caller: Caller,
    },
    /// Get a lease's TTL and keys. The remaining TTL comes from the leader's clock.
    LeaseTimeToLive {
        /// The client's request.
        request: pb::LeaseTimeToLiveRequest,
        /// The remaining TTL in seconds on the leader's clock; negative if the lease has expired but is not revoked
        /// yet, and `None` if the leader does not know the lease.
        remaining_ttl_s: Option<i64>,
    },
    /// List the members.
    MemberList,
    /// List the active alarms of one type or of all types.
    Alarm(pb::AlarmRequest),
    /// Hash the whole state.
    Hash,
    /// Hash the key-value history up to a revision.
    HashKv(pb::HashKvRequest),
    /// Get the cluster version, in response to a downgrade request.
    Downgrade,
    /// Get whether authentication is enabled.
    AuthStatus,
    /// Get the roles of a user.
    UserGet(pb::AuthUserGetRequest),
    /// List all user names.
    UserList,
    /// Get the permissions of a role.
    RoleGet(pb::AuthRoleGetRequest),
    /// List all role names.
    RoleList,
}

/// The etcd version whose API detcd implements, as reported by `Status` and `/version` (contract, section 0).
pub const VERSION: &str = "3.7.4";

/// The etcd storage version that corresponds to [`VERSION`].
pub const STORAGE_VERSION: &str = "3.7.0";

/// The major and minor etcd cluster version that detcd reports.
pub(crate) const CLUSTER_PROTOCOL: (i64, i64) = (3, 7);
