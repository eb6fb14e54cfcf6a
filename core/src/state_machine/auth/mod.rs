//! Users, roles and simple tokens, stored as ordinary replicated state (contract, section 1.6).
//!
//! There is no separate permission cache that could go stale after a snapshot or a restart. Each role holds its own
//! merged key ranges, and a user's roles are looked up for every request.

mod access;
mod change;
mod role;
mod tokens;
mod user;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use im::OrdMap;

pub(crate) use self::role::Role;
pub(crate) use self::tokens::Token;
use self::tokens::Tokens;
pub use self::user::User;
use crate::contract::{Caller, Status};
use crate::digest::Digest;
use crate::proto::etcdserverpb as pb;
use crate::state_machine::compression::Sharing;
use crate::types::{LogIndex, Revision};

/// The name of the user that must exist while auth is enabled, and of the role that permits everything.
const ROOT: &str = "root";

/// The replicated users, roles and tokens. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct Auth {
    is_enabled: bool,
    /// The number of changes to users and roles, from which the auth revision is derived.
    changes: u64,
    users: OrdMap<Arc<str>, Arc<User>>,
    roles: OrdMap<Arc<str>, Arc<Role>>,
    pub(crate) tokens: Tokens,
    /// The digest and size of all users and roles.
    sum: Sum,
    /// The number of roles that may write keys without reading them.
    blind_roles: u64,
}

/// The running digest and size of a set of users, roles or tokens.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    digest: Digest,
    bytes: u64,
}

impl Sum {
    fn add(&mut self, item: &[u8]) {
        *self = Sum { digest: self.digest.with(Digest::of(item)), bytes: self.bytes + item.len() as u64 };
    }

    fn take(&mut self, item: &[u8]) {
        *self = Sum { digest: self.digest.without(Digest::of(item)), bytes: self.bytes - item.len() as u64 };
    }
}

/// Returns the values of `map` after `key`, or all of them if it is `None`.
fn after<K: Ord + Clone, V>(map: &OrdMap<K, V>, key: Option<K>) -> impl Iterator<Item = &V> {
    map.range((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).map(|(_, value)| value)
}

impl Auth {
    /// Returns an empty auth state to load a snapshot into, or `None` if `revision` is invalid.
    pub(crate) fn with_scalars(is_enabled: bool, revision: u64) -> Option<Auth> {
        (2..u64::MAX / 2).contains(&revision).then(|| Auth { is_enabled, changes: revision - 1, ..Auth::default() })
    }

    /// Returns the users and roles in the form in which a standby takes them.
    pub(crate) fn to_source_users(&self) -> pb::SourceUsers {
        pb::SourceUsers {
            is_enabled: self.is_enabled,
            revision: self.revision(),
            roles: self.roles.values().map(|role| role.encode().into()).collect(),
            users: self.users.values().map(|user| user.encode().into()).collect(),
        }
    }

    /// Returns the state with the users and roles of a standby's source, or `None` if one is invalid. A user whose
    /// password is unchanged stays logged in.
    pub(crate) fn replaced_by(&self, source: &pb::SourceUsers) -> Option<Auth> {
        let mut auth = Auth::with_scalars(source.is_enabled, source.revision)?;
        for role in &source.roles {
            auth.set_role(Role::decode(role)?);
        }
        for user in &source.users {
            let user = User::decode(user, source.revision)?;
            let former = self.user(&user.name).filter(|former| former.password_hash == user.password_hash);
            auth.set_user(User { since: former.map_or(user.since, |former| former.since), ..user });
        }
        for token in self.tokens.after(None) {
            let hash_in = |auth: &Auth| auth.user(&token.user).map(|user| user.password_hash.clone());
            if auth.is_enabled && hash_in(&auth) == hash_in(self) {
                auth.tokens.set(token.clone());
            }
        }
        Some(auth)
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the auth revision, which starts at 1 and increases with each change to users or roles.
    pub fn revision(&self) -> u64 {
        self.changes + 1
    }

    /// Returns a value that changes whenever a user may have lost a permission.
    pub(crate) fn standing(&self) -> (bool, u64) {
        (self.is_enabled, self.changes)
    }

    /// Whether there has ever been a user or a role.
    pub(crate) fn is_used(&self) -> bool {
        self.changes > 0
    }

    /// Returns the user with this name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(Arc::as_ref)
    }

    /// Returns the names of the users that have a role.
    pub fn users_with<'a>(&'a self, role: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        self.users.values().filter(move |user| user.roles.iter().any(|it| it == role)).map(|user| &user.name)
    }

    /// Returns whether a role exists.
    pub fn has_role(&self, name: &str) -> bool {
        self.role(name).is_ok()
    }

    pub(crate) fn role(&self, name: &str) -> Result<&Role, Status> {
        self.roles.get(name).map(Arc::as_ref).ok_or(Status::RoleNotFound)
    }

    /// Returns the users after `name` in name order, or all users if it is `None`.
    pub(crate) fn users_after(&self, name: Option<Arc<str>>) -> impl Iterator<Item = &Arc<User>> {
        after(&self.users, name)
    }

    /// Returns the roles after `name` in name order, or all roles if it is `None`.
    pub(crate) fn roles_after(&self, name: Option<Arc<str>>) -> impl Iterator<Item = &Arc<Role>> {
        after(&self.roles, name)
    }

    /// Returns the index of the entry that created a valid simple token, or last reported its use.
    pub fn token_used_at(&self, hash: &Bytes) -> Option<LogIndex> {
        self.tokens.get(hash).map(|token| token.used)
    }

    /// Resolves a valid simple token to its user at the current auth revision. Any other caller is returned unchanged.
    pub fn identify(&self, caller: &Caller) -> Caller {
        match caller {
            Caller::Token(hash) if let Some(token) = self.tokens.get(hash) => {
                Caller::User { name: Arc::clone(&token.user), auth_revision: self.revision() }
            }
            other => other.clone(),
        }
    }

    /// Inserts a user, replacing any user with the same name.
    pub(crate) fn set_user(&mut self, user: User) {
        self.sum.add(&user.counted());
        if let Some(former) = self.users.insert(Arc::clone(&user.name), Arc::new(user)) {
            self.sum.take(&former.counted());
        }
    }

    /// Inserts a role, replacing any role with the same name.
    pub(crate) fn set_role(&mut self, role: Role) {
        self.remove_role(&role.name);
        self.sum.add(&role.counted());
        self.blind_roles += u64::from(role.is_blind());
        self.roles.insert(Arc::clone(&role.name), Arc::new(role));
    }

    fn remove_role(&mut self, name: &str) -> Option<Arc<Role>> {
        let role = self.roles.remove(name)?;
        self.sum.take(&role.counted());
        self.blind_roles -= u64::from(role.is_blind());
        Some(role)
    }

    /// Returns which values may be compressed against each other. The size of a frame shows how much its value
    /// resembles the base, so whoever can write the value must be able to read the base.
    pub(crate) fn sharing(&self) -> Sharing {
        match (self.is_enabled, self.blind_roles) {
            (false, _) => Sharing::AcrossKeys,
            (true, 0) => Sharing::WithinKey,
            (true, _) => Sharing::None,
        }
    }

    /// Adds `bump` to the auth revision, and ends all logins. After a recovery that may have lost changes, a JWT of
    /// the lost history would otherwise pass for a current one.
    pub(crate) fn bump(&mut self, bump: Revision) {
        if bump == 0 || !self.is_used() {
            return;
        }
        self.changes += bump.unsigned_abs().min((u64::MAX / 4).saturating_sub(self.changes));
        self.tokens = Tokens::default();
        for user in self.users.clone().values() {
            self.set_user(User { since: self.revision(), ..User::clone(user) });
        }
    }

    /// Returns an upper bound on the size of the auth state in a checkpoint.
    pub fn stored_bytes(&self) -> u64 {
        2 * (self.sum.bytes + self.tokens.sum.bytes)
    }

    pub(crate) fn digest(&self) -> Digest {
        self.scalars_digest().with(self.sum.digest).with(self.tokens.sum.digest)
    }

    pub(crate) fn recompute_digest(&self) -> Digest {
        let users = self.users.values().map(|user| user.counted());
        let roles = self.roles.values().map(|role| role.counted());
        let all = users.chain(roles).chain(self.tokens.after(None).map(Token::counted));
        all.fold(self.scalars_digest(), |digest, item| digest.with(Digest::of(&item)))
    }

    /// Hashes the enabled flag and revision. The result is zero if users never existed, so that digests match older
    /// versions.
    fn scalars_digest(&self) -> Digest {
        if !self.is_used() {
            return Digest::default();
        }
        let mut bytes = [u8::from(self.is_enabled); 13];
        bytes[..4].copy_from_slice(b"aut1");
        bytes[5..].copy_from_slice(&self.changes.to_le_bytes());
        Digest::of(&bytes)
    }
}
