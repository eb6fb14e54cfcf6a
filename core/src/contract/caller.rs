//! Who asks.

use std::sync::Arc;

use bytes::Bytes;

use crate::proto::etcdserverpb as pb;

/// Who makes a request. It travels with the request into the log, and whoever applies it judges by it what it may do.
///
/// Passwords, keys and tokens stay outside: whoever took them hands in what they established.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// Nobody in particular, which takes no bytes in an entry.
    #[default]
    Nobody,
    /// A user.
    User {
        /// The name, not empty.
        name: Arc<str>,
        /// The revision of the users and roles at which that was established.
        auth_revision: u64,
    },
    /// Who has shown the token with this hash. The member that is asked looks whose it is.
    Token(Bytes),
    /// A member itself, which may do everything: it ends leases, compacts, and looks whether it is healthy.
    Member,
}

/// What a member's own entries have in the place of a revision, and no name.
const OF_A_MEMBER: u64 = u64::MAX;

impl Caller {
    /// The user whom a certificate names. No password has a part in that, so it holds at every revision.
    pub fn certified(name: &str) -> Caller {
        if name.is_empty() { Caller::Nobody } else { Caller::User { name: name.into(), auth_revision: u64::MAX } }
    }

    /// The caller that these fields of an entry, or of a message between members, stand for.
    pub fn of(username: &str, auth_revision: u64) -> Caller {
        match (username, auth_revision) {
            ("", OF_A_MEMBER) => Caller::Member,
            ("", _) => Caller::Nobody,
            _ => Caller::User { name: username.into(), auth_revision },
        }
    }

    /// The name and the revision that stand for this caller there. A token that is nobody's stands for nobody.
    pub(crate) fn fields(&self) -> (&str, u64) {
        match self {
            Caller::User { name, auth_revision } if !name.is_empty() => (name, *auth_revision),
            Caller::Member => ("", OF_A_MEMBER),
            Caller::Nobody | Caller::User { .. } | Caller::Token(_) => ("", 0),
        }
    }

    /// The header of an entry that is proposed for this caller under an id.
    pub(crate) fn header(&self, id: u64) -> pb::RequestHeader {
        let (name, auth_revision) = self.fields();
        pb::RequestHeader { id, username: name.to_string(), auth_revision }
    }
}
