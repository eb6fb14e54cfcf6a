//! Authorization (contract, section 1.6): the permission rules that the request table refers to.
//!
//! A request is authorized against the state on which it takes effect: a write when it is applied, a read on the view
//! that it reads, a lease renewal on the leader, and a watcher on each state from which it gets events.

use std::ops::Bound;

use super::role::{End, Use};
use super::{Auth, User};
use crate::contract::{Caller, ReadRequest, Request, Status, requests};
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{self as pb, AuthChange};
use crate::state_machine::lease::Leases;
use crate::state_machine::store::Store;
use crate::state_machine::{Command, Put, StoreView};
use crate::types::LeaseId;

/// The result of an authorization check: success, or the error for the client.
type Authorization = Result<(), Status>;

/// The context for authorizing one caller while authentication is enabled.
struct Access<'a> {
    auth: &'a Auth,
    leases: &'a Leases,
    /// The caller's user, or the error if it is not authenticated. `Ok(None)` is a name without a user, such as a
    /// certificate may have.
    user: Result<Option<&'a User>, Status>,
    /// Whether users or roles have changed since the caller was authenticated.
    is_stale: bool,
}

impl Store {
    fn authorize(&self, caller: &Caller, rule: impl FnOnce(&Access<'_>) -> Authorization) -> Authorization {
        let auth = &*self.auth;
        if !auth.is_enabled {
            return Ok(());
        }
        let (user, is_stale) = match auth.identify(caller) {
            Caller::Member => return Ok(()),
            Caller::Nobody => (Err(Status::UserEmpty), false),
            Caller::Token(_) => (Err(Status::InvalidAuthToken), false),
            Caller::User { name, auth_revision } => {
                let user = auth.user(&name);
                let is_gone = auth_revision < user.map_or(auth.revision(), |user| user.since);
                (if is_gone { Err(Status::AuthOldRevision) } else { Ok(user) }, auth_revision < auth.revision())
            }
        };
        rule(&Access { auth, leases: &self.leases, user, is_stale })
    }

    /// Checks that the caller stored in an entry is authorized for its command.
    #[inline]
    pub(crate) fn permits_entry(&self, command: &Command<'_>) -> Authorization {
        if !self.auth.is_enabled {
            return Ok(());
        }
        self.authorize(&command.caller(), |access| match command {
            Command::Empty => Ok(()),
            Command::Put(plain) => access.put(&plain.put),
            Command::Request(entry) => access.entry(entry),
            Command::ConfChange(change) => access.root(change),
        })
    }
}

impl StoreView {
    /// Checks that `caller` is authorized for `request` in this state.
    ///
    /// # Errors
    /// Returns the authentication or permission error to send to the client.
    pub fn permits(&self, caller: &Caller, request: &Request) -> Result<(), Status> {
        self.store.authorize(caller, |access| access.request(request))
    }

    /// Checks that `caller` may take a backup, which exposes all data including password hashes. This requires root.
    ///
    /// # Errors
    /// Returns the authentication or permission error to send to the client.
    pub fn permits_backup(&self, caller: &Caller) -> Result<(), Status> {
        self.store.authorize(caller, |access| access.root(&()))
    }

    /// Checks that `caller` is authorized for a read on this view.
    pub(crate) fn permits_read(&self, caller: &Caller, read: &ReadRequest) -> Authorization {
        self.store.authorize(caller, |access| match read {
            ReadRequest::Range(request) => access.readers(request),
            ReadRequest::Txn(request) => access.all_its_parts(request),
            ReadRequest::DeleteRange(request) => access.deleters(request),
            ReadRequest::LeaseTimeToLive { request, .. } => access.lease_readers(request),
            ReadRequest::UserGet(request) => access.root_or_that_user(request),
            ReadRequest::RoleGet(request) => access.root_or_its_holders(request),
            ReadRequest::AuthStatus => access.anybody(read),
            ReadRequest::LeaseLeases { .. } | ReadRequest::MemberList | ReadRequest::Alarm(_) => access.users(read),
            ReadRequest::Hash
            | ReadRequest::HashKv(_)
            | ReadRequest::Downgrade
            | ReadRequest::UserList
            | ReadRequest::RoleList => access.root(read),
        })
    }

    /// Checks that `caller` may read the keys of all leases. O(leases).
    pub(crate) fn permits_all_leases(&self, caller: &Caller) -> Authorization {
        self.store.authorize(caller, |access| self.leases().try_for_each(|lease| access.lease(Use::Read, lease.0)))
    }

    /// Checks that `caller` may renew a lease.
    pub(crate) fn permits_renewal(&self, caller: &Caller, LeaseId(id): LeaseId) -> Authorization {
        self.store.authorize(caller, |access| access.renewers(&pb::LeaseKeepAliveRequest { id }))
    }

    /// Checks that `caller` may read the range that a new watcher asks for.
    pub(crate) fn permits_watcher(&self, caller: &Caller, create: &pb::WatchCreateRequest) -> Authorization {
        let key = if create.key.is_empty() { &[0][..] } else { &create.key };
        self.store.authorize(caller, |access| access.keys(Use::Read, key, &create.range_end))
    }

    /// Checks that the `owner` of an open watcher may still read its range. A token was resolved when the watcher was
    /// created, so neither its expiry nor a change of other users counts.
    ///
    /// Fails with `PermissionDenied` if the user may not. Any other error says that the user is no longer known.
    pub(crate) fn permits_open_watcher(&self, owner: &Caller, range: &KeyRange) -> Authorization {
        let auth = self.auth();
        if auth.is_enabled
            && let Caller::User { name, .. } = owner
            && auth.user(name).is_none()
        {
            return Err(Status::PermissionDenied);
        }
        let range_end = match range {
            KeyRange::One(_) => &[][..],
            KeyRange::Span(_, end) => end,
            KeyRange::From(_) => &[0],
        };
        self.store
            .authorize(owner, |access| Access { is_stale: false, ..*access }.keys(Use::Read, range.start(), range_end))
    }
}

impl Access<'_> {
    fn anybody<R>(&self, _: &R) -> Authorization {
        Ok(())
    }

    fn users<R>(&self, _: &R) -> Authorization {
        self.user.map(drop)
    }

    fn root<R>(&self, _: &R) -> Authorization {
        self.root_or(|_| false)
    }

    fn root_or(&self, is_allowed: impl FnOnce(&User) -> bool) -> Authorization {
        let user = self.user?.ok_or(Status::UserNotFound)?;
        if user.is_root() || is_allowed(user) { Ok(()) } else { Err(Status::PermissionDenied) }
    }

    fn root_or_that_user(&self, request: &pb::AuthUserGetRequest) -> Authorization {
        self.root_or(|user| *user.name == request.name)
    }

    fn root_or_its_holders(&self, request: &pb::AuthRoleGetRequest) -> Authorization {
        self.root_or(|user| user.has_role(&request.role))
    }

    fn root_unless_listing(&self, request: &pb::AlarmRequest) -> Authorization {
        let lists = request.action == i32::from(pb::alarm_request::AlarmAction::Get);
        if lists { self.users(request) } else { self.root(request) }
    }

    fn readers(&self, request: &pb::RangeRequest) -> Authorization {
        self.keys(Use::Read, &request.key, &request.range_end)
    }

    fn writers(&self, request: &pb::PutRequest) -> Authorization {
        self.put(&Put::from(request))
    }

    /// A put with a lease also needs write access to that lease's keys. Otherwise it could stop the owner from renewing
    /// it.
    fn put(&self, put: &Put<'_>) -> Authorization {
        self.change(put.key, &[], put.prev_kv)?;
        self.lease(Use::Write, put.lease)
    }

    fn deleters(&self, request: &pb::DeleteRangeRequest) -> Authorization {
        self.change(&request.key, &request.range_end, request.prev_kv)
    }

    fn change(&self, key: &[u8], range_end: &[u8], returns_previous: bool) -> Authorization {
        self.keys(Use::Write, key, range_end)?;
        if returns_previous { self.keys(Use::Read, key, range_end) } else { Ok(()) }
    }

    /// Authorizes every compare and operation in both branches of a transaction, recursively.
    fn all_its_parts(&self, txn: &pb::TxnRequest) -> Authorization {
        self.users(txn)?;
        txn.compare.iter().try_for_each(|compare| self.keys(Use::Read, &compare.key, &compare.range_end))?;
        txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request).try_for_each(|op| match op {
            Op::RequestRange(request) => self.readers(request),
            Op::RequestPut(request) => self.writers(request),
            Op::RequestDeleteRange(request) => self.deleters(request),
            Op::RequestTxn(nested) => self.all_its_parts(nested),
        })
    }

    fn revokers(&self, request: &pb::LeaseRevokeRequest) -> Authorization {
        self.lease(Use::Write, request.id)
    }

    fn renewers(&self, request: &pb::LeaseKeepAliveRequest) -> Authorization {
        self.lease(Use::Write, request.id)
    }

    fn lease_readers(&self, request: &pb::LeaseTimeToLiveRequest) -> Authorization {
        if request.keys { self.lease(Use::Read, request.id) } else { self.users(request) }
    }

    /// Checks access to all keys attached to a lease. There may be millions, so keys covered by one permission are
    /// skipped together.
    fn lease(&self, wanted: Use, id: i64) -> Authorization {
        let is_root = self.user?.is_some_and(User::is_root);
        let Some(lease) = self.leases.get(LeaseId(id)).filter(|_| !is_root) else { return Ok(()) };
        let mut next = lease.keys.get_min();
        while let Some(key) = next
            && let End::Before(end) = self.reach(wanted, key)?
        {
            next = lease.keys.range::<_, [u8]>((Bound::Included(&end[..]), Bound::Unbounded)).next();
        }
        Ok(())
    }

    /// Checks access to a whole key range, whether or not its keys exist. Several roles may cover it together.
    fn keys(&self, wanted: Use, key: &[u8], range_end: &[u8]) -> Authorization {
        let mut reach = self.reach(wanted, key)?;
        while let End::Before(end) = reach
            && (range_end == [0] || end < range_end)
        {
            reach = self.reach(wanted, end)?;
        }
        Ok(())
    }

    /// Returns the furthest end of a range that contains `key` and that one of the caller's roles permits.
    fn reach(&self, wanted: Use, key: &[u8]) -> Result<&End, Status> {
        let user = self.user?.ok_or(Status::PermissionDenied)?;
        if self.is_stale {
            return Err(Status::AuthOldRevision);
        }
        if user.is_root() {
            return Ok(&End::Never);
        }
        let roles = user.roles.iter().flat_map(|name| self.auth.role(name));
        roles.filter_map(|role| role.reach(wanted, key)).max().ok_or(Status::PermissionDenied)
    }
}

macro_rules! define_rules {
    ($($name:ident: $variant:ident($request:ident => $response:ident)
        $effect:ident, for $who:ident, checked by $check:ident, costs $cost:ident, answered by $($by:ident)+;)+) => {
        impl Access<'_> {
            fn request(&self, request: &Request) -> Authorization {
                match request { $(Request::$variant(request) => self.$who(request),)+ }
            }

            /// Authorizes the client request in an entry. Other fields need no check, because only members propose
            /// them.
            fn entry(&self, entry: &pb::InternalRaftRequest) -> Authorization {
                $(rule!(self, $who, entry, $($by)+);)+
                Ok(())
            }
        }
    };
}

/// Applies a request's authorization rule to its field of the entry, if that field is set.
macro_rules! rule {
    ($access:ident, $who:ident, $entry:ident, $(view $function:ident or)? log $field:ident) => {
        if let Some(request) = &$entry.$field {
            $access.$who(request)?;
        }
    };
    ($access:ident, $who:ident, $entry:ident, auth $change:ident) => {
        if let Some(AuthChange::$change(request)) = &$entry.auth {
            $access.$who(request)?;
        }
    };
    ($access:ident, $who:ident, $entry:ident, $other:ident $function:ident) => {};
}

requests!(define_rules);
