//! The identity of the client that makes a request.

use std::sync::Arc;

use bytes::Bytes;

use crate::proto::etcdserverpb as pb;

/// The identity behind a request. It is stored in the log entry, and every member authorizes the request against it at
/// apply time.
///
/// Passwords, keys and tokens never enter the core: the driver verifies them and passes in only the result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// An unauthenticated client. This takes no space in an entry.
    #[default]
    Nobody,
    /// An authenticated user.
    User {
        /// The user name, which is not empty.
        name: Arc<str>,
        /// The auth revision at which the user was authenticated.
        auth_revision: u64,
    },
    /// A client that presented the simple token with this hash. The receiving member resolves it to a user.
    Token(Bytes),
    /// A member acting on its own behalf, with full permissions: for lease expiry, compaction and health checks.
    Member,
}

/// The auth revision that, with an empty user name, encodes [`Caller::Member`].
const OF_A_MEMBER: u64 = u64::MAX;

impl Caller {
    /// Returns the caller for a user named in a client certificate. No password is involved, so the identity is valid
    /// at every auth revision.
    pub fn certified(name: &str) -> Caller {
        if name.is_empty() { Caller::Nobody } else { Caller::User { name: name.into(), auth_revision: u64::MAX } }
    }

    /// Decodes a caller from the user name and auth revision in a log entry or a peer message.
    pub fn of(username: &str, auth_revision: u64) -> Caller {
        match (username, auth_revision) {
            ("", OF_A_MEMBER) => Caller::Member,
            ("", _) => Caller::Nobody,
            _ => Caller::User { name: username.into(), auth_revision },
        }
    }

    /// Returns the user name and auth revision that encode this caller. An unresolved token encodes as unauthenticated.
    pub(crate) fn fields(&self) -> (&str, u64) {
        match self {
            Caller::User { name, auth_revision } if !name.is_empty() => (name, *auth_revision),
            Caller::Member => ("", OF_A_MEMBER),
            Caller::Nobody | Caller::User { .. } | Caller::Token(_) => ("", 0),
        }
    }

    /// Returns the header of an entry proposed for this caller with the given request ID.
    pub(crate) fn header(&self, id: u64) -> pb::RequestHeader {
        let (name, auth_revision) = self.fields();
        pb::RequestHeader { id, username: name.to_string(), auth_revision }
    }
}
