//! Identifier types. They are newtypes, so that a log index cannot be confused with a revision.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $show:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $show, self.0)
            }
        }
    };
}

id!(
    /// A cluster ID, computed as in etcd (contract, section 1.4).
    ClusterId(u64),
    "{:x}"
);
id!(
    /// A member ID. Zero means none, as in raft-rs.
    NodeId(u64),
    "{:x}"
);
id!(
    /// A Raft term.
    Term(u64),
    "{}"
);
id!(
    /// An index in the Raft log. The first entry has index 1.
    LogIndex(u64),
    "{}"
);
id!(
    /// A lease ID. Zero means no lease.
    LeaseId(i64),
    "{:x}"
);
id!(
    /// The ID of a client request. The driver assigns it, and must not reuse it until the node restarts.
    CallId(u64),
    "{}"
);
id!(
    /// The ID of a watch stream. The driver assigns it, and must not reuse it until the node restarts.
    StreamId(u64),
    "{}"
);
id!(
    /// The ID of a disk operation. The node counts these from 1 after each start.
    DiskOp(u64),
    "{}"
);
id!(
    /// The ID of a background hash computation. The node counts these from 1 after each start.
    HashId(u64),
    "{}"
);
id!(
    /// The ID of a [`crate::Job`] that the node waits for. It counts these from 1 after each start.
    JobId(u64),
    "{}"
);
id!(
    /// The ID of a batch appended to the WAL. IDs count from 1 after each start, and 0 is always durable.
    WriteId(u64),
    "{}"
);

/// An MVCC revision. The empty store is at 1, and every write transaction adds one (contract, section 1).
pub type Revision = i64;

impl Term {
    /// Returns the next term.
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl LogIndex {
    /// Returns the next index.
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }
}
