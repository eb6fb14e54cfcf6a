//! A user account, and its encoding in etcd's storage format.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::proto::authpb;

/// A user account.
#[derive(Clone)]
pub struct User {
    /// The name, not empty.
    pub name: Arc<str>,
    /// The bcrypt hash of the password, or `None` for a user that can only authenticate by certificate.
    pub password_hash: Option<Bytes>,
    /// The names of the roles, sorted.
    pub roles: Vec<String>,
    /// The auth revision at which the password was set. Callers authenticated before that revision are rejected.
    pub since: u64,
}

impl User {
    /// Decodes a user from etcd's storage format.
    pub(crate) fn decode(bytes: &[u8], since: u64) -> Option<User> {
        let authpb::User { name, password, mut roles, options } = authpb::User::decode(bytes).ok()?;
        let name = str::from_utf8(&name).ok().filter(|name| !name.is_empty())?.into();
        roles.sort();
        roles.dedup();
        let password_hash = (!options.unwrap_or_default().no_password).then_some(password);
        Some(User { name, password_hash, roles, since })
    }

    /// Encodes the user in etcd's storage format.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let stored = authpb::User {
            name: self.name.to_string().into(),
            password: self.password_hash.clone().unwrap_or_default(),
            roles: self.roles.clone(),
            options: Some(authpb::UserAddOptions { no_password: self.password_hash.is_none() }),
        };
        stored.encode_to_vec()
    }

    pub(super) fn has_role(&self, name: &str) -> bool {
        self.roles.iter().any(|role| role == name)
    }

    /// Returns whether the user has the root role.
    pub(crate) fn is_root(&self) -> bool {
        self.has_role(super::ROOT)
    }

    /// Returns a copy of the user without the role `name`.
    pub(super) fn without(&self, name: &str) -> User {
        let mut user = self.clone();
        user.roles.retain(|role| role != name);
        user
    }

    /// Returns the bytes that represent the user in the state digest.
    pub(super) fn counted(&self) -> Vec<u8> {
        [&b"usr1"[..], &self.since.to_le_bytes(), &self.encode()].concat()
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).field("roles", &self.roles).finish_non_exhaustive()
    }
}
