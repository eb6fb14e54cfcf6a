//! The auth section of a snapshot: roles, users and tokens, in this order. Roles and users are in etcd's encoding.
//!
//! ```text
//! item := 1 | role                      as etcd stores it
//!       | 2 | since u64 | user          the same
//!       | 3 | used u64 | hash | name
//! ```

use std::sync::Arc;

use bytes::Bytes;

use super::codec::{Decoder, Encoder};
use crate::state_machine::auth::{Auth, Role, Token, User};
use crate::types::LogIndex;

const ROLE: u8 = 1;
const USER: u8 = 2;
const TOKEN: u8 = 3;

/// The writer's position in the auth section: the last role, user and token written.
#[derive(Clone, Debug, Default)]
pub(super) struct Written {
    role: Option<Arc<str>>,
    user: Option<Arc<str>>,
    token: Option<Bytes>,
}

impl Written {
    /// Writes the next item, and returns false if there is none left.
    pub(super) fn next(&mut self, auth: &Auth, chunk: &mut Encoder) -> bool {
        if let Some(role) = auth.roles_after(self.role.clone()).next() {
            chunk.u8(ROLE);
            chunk.string(&role.encode());
            self.role = Some(Arc::clone(&role.name));
        } else if let Some(user) = auth.users_after(self.user.clone()).next() {
            chunk.u8(USER);
            chunk.u64(user.since);
            chunk.string(&user.encode());
            self.user = Some(Arc::clone(&user.name));
        } else if let Some(token) = auth.tokens.after(self.token.clone()).next() {
            chunk.u8(TOKEN);
            chunk.u64(token.used.0);
            chunk.string(&token.hash);
            chunk.string(token.user.as_bytes());
            self.token = Some(token.hash.clone());
        } else {
            return false;
        }
        true
    }
}

/// Loads the items of a chunk. Returns `None` if one is invalid.
pub(super) fn load(mut decoder: Decoder<'_>, auth: &mut Auth) -> Option<()> {
    while let Some(kind) = decoder.u8() {
        match kind {
            ROLE => auth.set_role(Role::decode(decoder.string()?)?),
            USER => {
                let since = decoder.u64().filter(|since| *since <= auth.revision())?;
                auth.set_user(User::decode(decoder.string()?, since)?);
            }
            TOKEN => {
                let (used, hash) = (LogIndex(decoder.u64()?), Bytes::copy_from_slice(decoder.string()?));
                auth.tokens.set(Token { hash, user: str::from_utf8(decoder.string()?).ok()?.into(), used });
            }
            _ => return None,
        }
    }
    Some(())
}
