//! A simple reference model of users, roles and tokens (contract, section 1.6), independent of the core's.

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{self as pb, AuthChange};
use detcd_core::types::LogIndex;
use im::{OrdMap, OrdSet};

use crate::history::Nanos;

const ROOT: &str = "root";
pub(super) const READ: i32 = 0;
const WRITE: i32 = 1;
const BOTH: i32 = 2;

/// One permission that a request requires.
#[derive(Clone, Debug)]
pub(super) enum Need {
    Somebody,
    Root,
    RootOrUser(String),
    RootOrRole(String),
    /// To read or to write a key, or a range.
    Keys(i32, Bytes, Bytes),
    /// A permission on all keys of one lease, or of all leases.
    Lease(i32, Option<i64>),
}

/// Returns all permissions that `request` requires.
pub(super) fn needs(request: &Request) -> Vec<Need> {
    let keys = |kind, key: &Bytes, end: &Bytes| Need::Keys(kind, key.clone(), end.clone());
    let change =
        |key, end, prev_kv: bool| [keys(WRITE, key, end)].into_iter().chain(prev_kv.then(|| keys(READ, key, end)));
    let none = Bytes::new();
    match request {
        Request::AuthStatus(_) => Vec::new(),
        Request::Range(range) => vec![keys(READ, &range.key, &range.range_end)],
        Request::Put(put) => {
            change(&put.key, &none, put.prev_kv).chain([Need::Lease(WRITE, Some(put.lease))]).collect()
        }
        Request::DeleteRange(delete) => change(&delete.key, &delete.range_end, delete.prev_kv).collect(),
        Request::Txn(txn) => {
            let parts = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.clone()).map(|op| match op {
                Op::RequestRange(part) => Request::Range(part),
                Op::RequestPut(part) => Request::Put(part),
                Op::RequestDeleteRange(part) => Request::DeleteRange(part),
                Op::RequestTxn(part) => Request::Txn(part),
            });
            let compares = txn.compare.iter().map(|compare| keys(READ, &compare.key, &compare.range_end));
            compares.chain(parts.flat_map(|part| needs(&part))).chain([Need::Somebody]).collect()
        }
        Request::LeaseRevoke(pb::LeaseRevokeRequest { id })
        | Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id }) => {
            vec![Need::Lease(WRITE, Some(*id))]
        }
        Request::LeaseTimeToLive(asked) if asked.keys => vec![Need::Lease(READ, Some(asked.id))],
        Request::LeaseLeases(_) => vec![Need::Lease(READ, None)],
        Request::LeaseGrant(_) | Request::LeaseTimeToLive(_) => vec![Need::Somebody],
        Request::MemberList(_) | Request::Status(_) | Request::Login(_) => vec![Need::Somebody],
        Request::Alarm(alarm) if alarm.action == pb::alarm_request::AlarmAction::Get as i32 => vec![Need::Somebody],
        Request::UserGet(asked) => vec![Need::RootOrUser(asked.name.clone())],
        Request::RoleGet(asked) => vec![Need::RootOrRole(asked.role.clone())],
        _ => vec![Need::Root],
    }
}

#[derive(Clone, Debug)]
struct User {
    roles: OrdSet<String>,
    /// The revision of its last password.
    since: u64,
}

/// The user of a token, and the log index and time of the last entry that mentioned it.
pub(super) type Token = (String, LogIndex, Nanos);

/// The users and roles during one epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub is_enabled: bool,
    edits: u64,
    users: OrdMap<String, User>,
    roles: OrdMap<String, OrdMap<(Bytes, Bytes), i32>>,
    pub tokens: OrdMap<Bytes, Token>,
}

fn holds(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    if end.is_empty() { key == start } else { key >= start && (end == [0] || key < end) }
}

fn ensure(holds: bool, otherwise: Status) -> Result<(), Status> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Model {
    pub fn revision(&self) -> u64 {
        self.edits + 1
    }

    /// Resolves a token to its user, as a member with this state would.
    pub fn identify(&self, caller: &Caller) -> Caller {
        match caller {
            Caller::Token(hash) if let Some((name, ..)) = self.tokens.get(hash) => Caller::of(name, self.revision()),
            other => other.clone(),
        }
    }

    /// Checks that `caller` has all permissions in `needs`, and otherwise returns the error that a member must send.
    /// `keys_of` returns the keys attached to a lease, or to all leases for `None`.
    pub fn verdict(
        &self,
        caller: &Caller,
        needs: &[Need],
        keys_of: &dyn Fn(Option<i64>) -> Vec<Bytes>,
    ) -> Result<(), Status> {
        let (name, established) = match self.identify(caller) {
            _ if !self.is_enabled || needs.is_empty() => return Ok(()),
            Caller::Member => return Ok(()),
            Caller::Nobody => return Err(Status::UserEmpty),
            Caller::Token(_) => return Err(Status::InvalidAuthToken),
            Caller::User { name, auth_revision } => (name, auth_revision),
        };
        let (user, is_fresh) = (self.users.get(&*name), established >= self.revision());
        ensure(is_fresh || user.is_some_and(|user| user.since <= established), Status::AuthOldRevision)?;
        let has = |role: &str| user.is_some_and(|user| user.roles.contains(role));
        let root_or = |other: bool| {
            ensure(user.is_some(), Status::UserNotFound).and(ensure(has(ROOT) || other, Status::PermissionDenied))
        };
        let keys = |kind: i32, key: &Bytes, end: &[u8]| {
            ensure(is_fresh, Status::AuthOldRevision)?;
            ensure(has(ROOT) || user.is_some_and(|user| self.covers(user, kind, key, end)), Status::PermissionDenied)
        };
        needs.iter().try_for_each(|need| match need {
            Need::Somebody => Ok(()),
            Need::Root => root_or(false),
            Need::RootOrUser(other) => root_or(**other == *name),
            Need::RootOrRole(role) => root_or(has(role)),
            Need::Keys(kind, key, end) => keys(*kind, key, end),
            Need::Lease(..) if has(ROOT) => Ok(()),
            Need::Lease(kind, lease) => keys_of(*lease).iter().try_for_each(|key| keys(*kind, key, &[])),
        })
    }

    /// Returns whether a watcher with this `need` stays open. Its `owner` is the caller as it was resolved then.
    pub fn keeps_watcher(&self, owner: &Caller, need: &Need) -> bool {
        match owner {
            _ if !self.is_enabled => true,
            Caller::User { name, auth_revision } => {
                self.users.get(&**name).is_some_and(|user| user.since <= *auth_revision)
                    && self.verdict(&Caller::certified(name), std::slice::from_ref(need), &|_| Vec::new()).is_ok()
            }
            other => *other == Caller::Member,
        }
    }

    /// Returns whether the user's roles grant the permission `kind` on the whole range. It tests only the range's first
    /// key and the key just after each granted range, since any gap starts at one of those.
    fn covers(&self, user: &User, kind: i32, key: &Bytes, end: &[u8]) -> bool {
        let granted = || {
            let all = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
            all.filter(|(_, given)| [kind, BOTH].contains(given)).map(|(keys, _)| keys)
        };
        let behind =
            granted().map(|(start, end)| if end.is_empty() { [start, &b"\0"[..]].concat() } else { end.to_vec() });
        let mut suspects = behind.filter(|suspect| holds(key, end, suspect)).chain([key.to_vec()]);
        suspects.all(|suspect| granted().any(|(start, end)| holds(start, end, &suspect)))
    }

    /// Returns whether a response about users, roles or the auth status matches this state. Any other response does.
    pub fn shows(&self, request: &Request, response: &Response) -> bool {
        match (request, response) {
            (_, Response::AuthStatus(actual)) => {
                (actual.enabled, actual.auth_revision) == (self.is_enabled, self.revision())
            }
            (_, Response::UserList(actual)) => self.users.keys().eq(&actual.users),
            (_, Response::RoleList(actual)) => self.roles.keys().eq(&actual.roles),
            (Request::UserGet(asked), Response::UserGet(actual)) => {
                self.users.get(&asked.name).is_some_and(|user| user.roles.iter().eq(&actual.roles))
            }
            (Request::RoleGet(asked), Response::RoleGet(actual)) => {
                let actual = actual.perm.iter().map(|one| ((one.key.clone(), one.range_end.clone()), one.perm_type));
                self.roles.get(&asked.role).is_some_and(|role| asked.role == ROOT || *role == actual.collect())
            }
            _ => true,
        }
    }

    /// The state after an edit that `user` may ask for.
    pub fn after(&self, change: &AuthChange, user: &str, index: LogIndex, at: Nanos) -> Result<Model, Status> {
        let mut next = self.clone();
        let keep = |stays: &dyn Fn(&Token) -> bool, tokens: OrdMap<Bytes, Token>| {
            tokens.into_iter().filter(|(_, token)| stays(token)).collect()
        };
        match change {
            AuthChange::Enable(_) => {
                ensure(
                    self.users.get(ROOT).ok_or(Status::RootUserMissing)?.roles.contains(ROOT),
                    Status::RootRoleMissing,
                )?;
                next.is_enabled = true;
            }
            AuthChange::Disable(_) => {
                (next.is_enabled, next.tokens) = (false, OrdMap::new());
                next.edits += u64::from(self.is_enabled);
            }
            AuthChange::Login(login) => {
                ensure(self.is_enabled, Status::AuthNotEnabled)?;
                ensure(self.users.contains_key(user), Status::AuthFailed)?;
                next.tokens.insert(login.token_hash.clone(), (user.into(), index, at));
            }
            AuthChange::Tokens(upkeep) => {
                for (hash, (name, ..)) in upkeep.used.iter().filter_map(|hash| self.tokens.get_key_value(hash)) {
                    next.tokens.insert(hash.clone(), (name.clone(), index, at));
                }
                next.tokens = keep(&|(_, used, _)| used.0 > upkeep.idle_since, next.tokens);
            }
            edit => {
                next.edits += 1;
                next.edit(edit)?;
                let has_its_password =
                    |name: &String| next.users.get(name).is_some_and(|user| user.since <= self.revision());
                next.tokens = keep(&|(name, ..)| has_its_password(name), self.tokens.clone());
            }
        }
        Ok(next)
    }

    fn edit(&mut self, edit: &AuthChange) -> Result<(), Status> {
        let since = self.revision();
        let Model { is_enabled, users, roles, edits, .. } = self;
        let spare = |is_root: bool| ensure(!(is_root && *is_enabled), Status::InvalidAuthManagement);
        match edit {
            AuthChange::UserAdd(add) => {
                ensure(
                    users.insert(add.name.clone(), User { roles: OrdSet::new(), since }).is_none(),
                    Status::UserExists,
                )?;
            }
            AuthChange::UserDelete(delete) => {
                spare(delete.name == ROOT)?;
                users.remove(&delete.name).ok_or(Status::UserNotFound)?;
            }
            AuthChange::UserChangePassword(change) => {
                users.get_mut(&change.name).ok_or(Status::UserNotFound)?.since = since
            }
            AuthChange::UserGrantRole(grant) => {
                let user = users.get_mut(&grant.user).ok_or(Status::UserNotFound)?;
                ensure(grant.role == ROOT || roles.contains_key(&grant.role), Status::RoleNotFound)?;
                *edits -= u64::from(user.roles.insert(grant.role.clone()).is_some());
            }
            AuthChange::UserRevokeRole(revoke) => {
                spare(revoke.name == ROOT && revoke.role == ROOT)?;
                let user = users.get_mut(&revoke.name).ok_or(Status::UserNotFound)?;
                user.roles.remove(&revoke.role).ok_or(Status::RoleNotGranted)?;
            }
            AuthChange::RoleAdd(add) => {
                ensure(roles.insert(add.name.clone(), OrdMap::new()).is_none(), Status::RoleExists)?
            }
            AuthChange::RoleDelete(delete) => {
                spare(delete.role == ROOT)?;
                roles.remove(&delete.role).ok_or(Status::RoleNotFound)?;
                let without = |user: &User| User { roles: user.roles.without(&delete.role), since: user.since };
                *users = users.iter().map(|(name, user)| (name.clone(), without(user))).collect();
            }
            AuthChange::RoleGrantPermission(grant) => {
                let given = grant.perm.clone().ok_or(Status::PermissionNotGiven)?;
                ensure(
                    !given.key.is_empty() && holds(&given.key, &given.range_end, &given.key),
                    Status::InvalidAuthManagement,
                )?;
                roles
                    .get_mut(&grant.name)
                    .ok_or(Status::RoleNotFound)?
                    .insert((given.key, given.range_end), given.perm_type);
            }
            AuthChange::RoleRevokePermission(revoke) => {
                let role = roles.get_mut(&revoke.role).ok_or(Status::RoleNotFound)?;
                role.remove(&(revoke.key.clone(), revoke.range_end.clone())).ok_or(Status::PermissionNotGranted)?;
            }
            other => unreachable!("{other:?} is no edit of users or roles"),
        }
        Ok(())
    }
}
