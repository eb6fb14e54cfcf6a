//! Turns a declared user into the Auth requests that bring the cluster there, for `--auth-users-file` and
//! `detcd reconcile`. A user that is already as declared needs none, so its tokens stay valid.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::contract::Request;
use crate::proto::authpb::{Permission, permission};
use crate::proto::etcdserverpb as pb;
use crate::time::Instant;
use crate::types::Term;

/// The user and the role without which authentication cannot be enabled.
pub const ROOT: &str = "root";

/// The role that marks the users of `--auth-users-file`. It has no permissions, and no declared name has a slash.
pub const DECLARED: &str = "detcd/declared";

/// How long a changed file may take to reach all members. A kubelet updates a mounted Secret within about a minute.
const FILE_DELAY_MAX: Duration = Duration::from_secs(120);

/// Whether a member's files of declared users may be older than those that an earlier leader has applied.
#[derive(Debug, Default)]
pub struct Freshness {
    /// The auth revision at the last poll, and the term if the member was the leader.
    last_poll: Option<(u64, Option<Term>)>,
    doubted_until: Option<Instant>,
}

impl Freshness {
    /// Begins with a doubt, for a member that starts beside others: it has forgotten what they have applied.
    pub fn doubtful(now: Instant) -> Freshness {
        Freshness { last_poll: None, doubted_until: Some(now + FILE_DELAY_MAX) }
    }

    /// Notes a poll. `leads_in` is the term, if the member is the leader.
    pub fn poll(&mut self, auth_revision: u64, leads_in: Option<Term>, have_files_changed: bool, now: Instant) {
        let last = self.last_poll.replace((auth_revision, leads_in));
        let is_foreign = |(revision, led_in)| revision != auth_revision && (leads_in.is_none() || led_in != leads_in);
        if have_files_changed {
            self.doubted_until = None;
        } else if last.is_some_and(is_foreign) {
            self.doubted_until = Some(now + FILE_DELAY_MAX);
        }
    }

    /// Returns whether applying the files could revert a newer version of them.
    pub fn is_doubtful(&self, now: Instant) -> bool {
        self.doubted_until.is_some_and(|until| now < until)
    }
}

/// A user with a role of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The name of both.
    pub name: String,
    /// The role's access to key prefixes. Root's permissions are left as they are.
    pub grants: Vec<(permission::Type, String)>,
}

/// What the cluster has of an [`Account`].
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The user's roles, or `None` if there is no such user.
    pub roles: Option<Vec<String>>,
    /// The role's permissions, or `None` if there is no such role.
    pub permissions: Option<Vec<Permission>>,
}

/// A new password, in the form that its request needs.
pub enum NewPassword {
    /// For a request to a server.
    Plain(String),
    /// For a request to a node: the bcrypt hash in base64.
    Hashed(String),
}

impl Account {
    /// Returns the account of root.
    pub fn root() -> Account {
        Account { name: ROOT.into(), grants: Vec::new() }
    }

    /// Returns the requests, in order. Without a `password`, a user keeps the one that it has, or is not added.
    pub fn changes(&self, found: &Found, password: Option<NewPassword>) -> Vec<Request> {
        let name = || self.name.clone();
        let mut requests = Vec::new();
        if found.permissions.is_none() {
            requests.push(Request::RoleAdd(pb::AuthRoleAddRequest { name: name() }));
        }
        if self.name != ROOT {
            requests.extend(self.permission_changes(found.permissions.as_deref().unwrap_or_default()));
        }
        let has_user = found.roles.is_some() || password.is_some();
        requests.extend(password.map(|password| self.password_change(found, password)));
        if has_user && !found.roles.iter().flatten().any(|role| *role == self.name) {
            requests.push(Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name(), role: name() }));
        }
        requests
    }

    fn password_change(&self, found: &Found, password: NewPassword) -> Request {
        let name = self.name.clone();
        let (password, hashed_password) = match password {
            NewPassword::Plain(text) => (text, String::new()),
            NewPassword::Hashed(hash) => (String::new(), hash),
        };
        if found.roles.is_some() {
            return Request::UserChangePassword(pb::AuthUserChangePasswordRequest { name, password, hashed_password });
        }
        Request::UserAdd(pb::AuthUserAddRequest { name, password, hashed_password, options: None })
    }

    /// Grants before it revokes, so that access which stays is never interrupted.
    fn permission_changes(&self, found: &[Permission]) -> Vec<Request> {
        // A role has one permission for each range, which a grant replaces.
        let mut wanted = BTreeMap::new();
        for (access, prefix) in &self.grants {
            let merged = wanted.entry(prefix_range(prefix.clone().into())).or_insert(*access);
            if merged != access {
                *merged = permission::Type::Readwrite;
            }
        }
        let mut requests = Vec::new();
        for ((key, range_end), access) in wanted.clone() {
            let permission = Permission { perm_type: access.into(), key, range_end };
            // etcd may have left several for one range, which a grant merges.
            let of_range = found.iter().filter(|it| it.key == permission.key && it.range_end == permission.range_end);
            if of_range.ne([&permission]) {
                let request = pb::AuthRoleGrantPermissionRequest { name: self.name.clone(), perm: Some(permission) };
                requests.push(Request::RoleGrantPermission(request));
            }
        }
        for Permission { key, range_end, .. } in found.iter().cloned() {
            if !wanted.contains_key(&(key.clone(), range_end.clone())) {
                let request = pb::AuthRoleRevokePermissionRequest { role: self.name.clone(), key, range_end };
                requests.push(Request::RoleRevokePermission(request));
            }
        }
        requests
    }
}

/// Returns the `key` and `range_end` that select the keys with a UTF-8 prefix, in which no byte is 0xff.
pub fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    match prefix.split_last() {
        Some((last, rest)) => (prefix.clone(), [rest, &[last + 1]].concat().into()),
        None => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
    }
}

#[cfg(test)]
mod tests {
    use super::permission::Type::{Read, Readwrite, Write};
    use super::*;

    #[test]
    fn files_are_doubted_from_another_leaders_change_until_they_change_or_have_had_the_time() {
        let (follows, leads, leads_again) = (None, Some(Term(2)), Some(Term(4)));
        for (polls, expected) in [
            (&[(5, follows, false), (6, follows, false), (6, leads, false)][..], true),
            (&[(5, follows, false), (6, leads, false)], true),
            (&[(5, leads, false), (6, leads_again, false)], true),
            (&[(5, follows, false), (6, follows, false), (6, leads, true)], false),
            (&[(5, follows, false), (5, leads, false), (6, leads, false)], false),
        ] {
            let (mut freshness, now) = (Freshness::default(), Instant::default());
            for (revision, leads_in, have_files_changed) in polls {
                freshness.poll(*revision, *leads_in, *have_files_changed, now);
            }
            assert_eq!(freshness.is_doubtful(now), expected, "{polls:?}");
            assert!(!freshness.is_doubtful(now + FILE_DELAY_MAX));
        }
    }

    #[test]
    fn only_what_differs_is_changed() {
        let account = Account { name: "app".into(), grants: vec![(Read, "a".into()), (Write, "a".into())] };
        let with = |access: permission::Type, prefix: &'static str| {
            let (key, range_end) = prefix_range(prefix.into());
            let permission = Permission { perm_type: access.into(), key, range_end };
            Found { roles: Some(vec!["app".into()]), permissions: Some(vec![permission]) }
        };
        let both = [Readwrite, Read].into_iter().flat_map(|access| with(access, "a").permissions).flatten().collect();
        for (found, has_password, expected) in [
            (Found::default(), false, "role_add role_grant_permission user_add user_grant_role"),
            (Found::default(), true, "role_add role_grant_permission"),
            (with(Readwrite, "a"), true, ""),
            (with(Readwrite, "a"), false, "user_change_password"),
            (Found { permissions: Some(both), ..with(Read, "a") }, true, "role_grant_permission"),
            (with(Read, "a"), true, "role_grant_permission"),
            (with(Readwrite, ""), true, "role_grant_permission role_revoke_permission"),
        ] {
            let changes = account.changes(&found, (!has_password).then(|| NewPassword::Plain("p".into())));
            assert_eq!(changes.iter().map(Request::name).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
