//! The client contract as values: requests, responses, etcd's errors, and what is checked before the log.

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

/// A request that is answered from a view.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadRequest {
    /// Keys and values.
    Range(pb::RangeRequest),
    /// A transaction that only reads (contract, section 1.1).
    Txn(pb::TxnRequest),
    /// All leases.
    LeaseLeases {
        /// Those whose end the member knows, in the order of their ends: all if it leads, but for some just after its
        /// leadership began, else none. They are told first, and the others by id (contract, section 1.3).
        by_deadline: OrdSet<(Instant, LeaseId)>,
        /// Who asks, and has to be allowed to read the keys of all. That takes too long for a step.
        caller: Caller,
    },
    /// A lease's keys and times; the remaining time comes from the leader's clock.
    LeaseTimeToLive {
        /// What the client asked.
        request: pb::LeaseTimeToLiveRequest,
        /// Whole seconds left by the leader's clock, less than 0 if its end is that long ago and not revoked yet;
        /// `None` if the lease is unknown there.
        remaining_ttl_s: Option<i64>,
    },
    /// The members.
    MemberList,
    /// The alarms that are on, of one kind or of all.
    Alarm(pb::AlarmRequest),
    /// A hash of the whole state.
    Hash,
    /// A hash of the keys at a revision.
    HashKv(pb::HashKvRequest),
    /// The version of the cluster, for who wants to go back to the one before.
    Downgrade,
    /// Whether users are checked.
    AuthStatus,
    /// The roles of a user.
    UserGet(pb::AuthUserGetRequest),
    /// The names of all users.
    UserList,
    /// The permissions of a role.
    RoleGet(pb::AuthRoleGetRequest),
    /// The names of all roles.
    RoleList,
}

/// The version that status calls and `/version` report: that of the etcd whose contract is kept (contract, section 0).
pub const VERSION: &str = "3.7.4";

/// The storage version that goes with it.
pub const STORAGE_VERSION: &str = "3.7.0";

/// The version of its cluster's protocol: major and minor.
pub(crate) const CLUSTER_PROTOCOL: (i64, i64) = (3, 7);
