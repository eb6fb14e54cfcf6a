//! The authentication workload: the credentials of each request, and edits of users and roles.
//!
//! The server verifies passwords, signatures and certificates outside the core. This module generates the identities
//! that such a verification could pass to the core.

use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::{Caller, Request};
use detcd_core::proto::{authpb, etcdserverpb as pb};
use detcd_core::state_machine::Auth;

use super::request::{is_open_ended, key, span};
use super::{MS, OpKind, PlannedOp, Workload};
use crate::prng::{Choice, Prng, below, nth, permille};
use crate::scenario::{Span, UserSpec};

/// The operation ID of the first edit or login.
const FIRST_EDIT: u64 = 1 << 37;
/// The number of edits that client 0 makes one after the other at the start of a run.
const FIRST_EDITS: u64 = 40;
const ROOT: &str = "root";

/// Returns the root user, authenticated by a client certificate.
pub fn root() -> Caller {
    Caller::certified(ROOT)
}

/// The parameters of the authentication workload in a run.
#[derive(Clone, Debug)]
pub struct Users {
    /// The number of users other than root.
    pub users: u64,
    /// The number of roles other than root.
    pub roles: u64,
    edits_per_minute: u64,
    logins_per_minute: u64,
    guests_permille: u64,
    /// How long an unused simple token stays valid.
    pub token_ttl: Duration,
}

impl Users {
    /// Draws the parameters from `spec`.
    pub fn draw(prng: Prng, spec: &UserSpec) -> Users {
        let pick = |number: u64, span: Span| span.pick(prng.choose(Choice::Users, [0, number]));
        Users {
            users: pick(0, spec.users),
            roles: pick(1, spec.roles),
            edits_per_minute: pick(2, spec.edits_per_minute),
            logins_per_minute: pick(3, spec.logins_per_minute),
            guests_permille: pick(4, spec.guests_permille),
            token_ttl: Duration::from_millis(pick(5, spec.token_ttl_ms)),
        }
    }

    /// Draws the logins, and the edits of users and roles, between `from` and `until`.
    pub fn draw_ops(&self, prng: Prng, clients: u32, from: u64, until: u64) -> Vec<PlannedOp> {
        let count = |per_minute: u64| per_minute * ((until - from) / MS) / 60_000;
        let edits = FIRST_EDITS + count(self.edits_per_minute);
        let op = |n: u64| {
            let draw = prng.choose(Choice::Users, [1, n]);
            let client = u32::try_from(below(nth(draw, 1), u64::from(clients))).expect("few clients");
            let (client, at) =
                if n < FIRST_EDITS { (0, from) } else { (client, from + below(nth(draw, 0), until - from)) };
            let kind = if n < edits { OpKind::EditUsers } else { OpKind::LogIn };
            PlannedOp { id: FIRST_EDIT + n, client, at, draw: nth(draw, 2), kind }
        };
        (0..edits + count(self.logins_per_minute)).map(op).collect()
    }

    /// Draws a user name, which is occasionally root.
    fn user(&self, draw: u64) -> String {
        if permille(nth(draw, 0), 40) { ROOT.into() } else { format!("u{}", below(nth(draw, 1), self.users)) }
    }

    /// Draws the user as whom a real client logs in.
    #[doc(hidden)]
    pub fn name_of_caller(&self, draw: u64) -> String {
        if permille(draw, self.guests_permille) { self.user(nth(draw, 0)) } else { ROOT.into() }
    }

    /// Draws a user with a client certificate, and a key that it may want to read.
    pub fn reader(&self, draw: u64, load: &Workload) -> (Caller, Bytes) {
        (self.certified(draw), key(nth(draw, 1), load))
    }

    /// Draws a user with a client certificate.
    pub(crate) fn certified(&self, draw: u64) -> Caller {
        Caller::certified(&self.user(nth(draw, 0)))
    }

    /// Draws the credentials for `op`. `revision` is the current auth revision, and `tokens` are the simple tokens that
    /// have been issued, oldest first.
    pub fn caller(&self, op: &PlannedOp, revision: u64, tokens: &[Bytes]) -> Caller {
        let draw = nth(op.draw, 900);
        let name = self.user(nth(draw, 0));
        let signed =
            |age: u64| Caller::User { name: name.as_str().into(), auth_revision: revision.saturating_sub(age) };
        let guests_permille = match op.kind {
            OpKind::LogIn => return signed(below(nth(draw, 1), 12).saturating_sub(8)),
            // Always sent as root, because an alarm that stayed active would block all writes.
            OpKind::AlarmOff { .. } => 0,
            OpKind::EditUsers | OpKind::ChangeMembers => self.guests_permille / 3,
            _ => self.guests_permille,
        };
        let token = |newest: u64| {
            let age = usize::try_from(below(nth(draw, 3), newest.min(tokens.len() as u64).max(1))).expect("few");
            Caller::Token(tokens.iter().rev().nth(age).cloned().unwrap_or_default())
        };
        match below(nth(draw, 2), 20) {
            _ if !permille(nth(draw, 1), guests_permille) => root(),
            0 => Caller::Nobody,
            1 => Caller::Token("forged".into()),
            2 => token(u64::MAX),
            3 | 4 => signed(below(nth(draw, 3), 30)),
            5..=7 => signed(0),
            8..=12 => Caller::certified(&name),
            _ => token(4),
        }
    }

    /// Returns the next auth request of an administrator who sees the state `auth`. It first creates the root user and
    /// enables authentication, and then makes random edits and queries.
    pub fn edit(&self, draw: u64, load: &Workload, auth: &Auth) -> Request {
        let add = |name: String| Request::UserAdd(pb::AuthUserAddRequest { name, ..Default::default() });
        let grant = |user: String, role: String| Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role });
        let name = self.user(nth(draw, 0));
        let role =
            if permille(nth(draw, 1), 30) { ROOT.into() } else { format!("r{}", below(nth(draw, 2), self.roles)) };
        // One wide range hides the boundaries of all other permissions, so such ranges are rare.
        let (key, range_end) = Some(span(nth(draw, 4), load))
            .filter(|(_, end)| permille(nth(draw, 3), if is_open_ended(end) { 100 } else { 600 }))
            .unwrap_or_else(|| (key(nth(draw, 4), load), Bytes::new()));
        match (auth.user(ROOT), below(nth(draw, 5), 100)) {
            (None, _) => add(ROOT.into()),
            (Some(root), _) if !root.roles.iter().any(|role| role == ROOT) => grant(ROOT.into(), ROOT.into()),
            _ if !auth.is_enabled() => Request::AuthEnable(pb::AuthEnableRequest {}),
            (_, 0..50) if auth.user(&name).is_none() => add(name),
            (_, 0..30) => {
                let perm_type = i32::try_from(below(nth(draw, 6), 4).min(2)).expect("small");
                let perm = Some(authpb::Permission { perm_type, key, range_end });
                Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: role, perm })
            }
            (_, 30..45) => grant(name, role),
            (_, 45..60) => Request::RoleAdd(pb::AuthRoleAddRequest { name: role }),
            (_, 60..77) => Request::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest { role, key, range_end }),
            (_, 77..81) => Request::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
            (_, 81..84) => {
                Request::UserChangePassword(pb::AuthUserChangePasswordRequest { name, ..Default::default() })
            }
            (_, 84..87) => Request::UserDelete(pb::AuthUserDeleteRequest { name }),
            (_, 87..89) => Request::RoleDelete(pb::AuthRoleDeleteRequest { role }),
            (_, 89) => Request::AuthDisable(pb::AuthDisableRequest {}),
            (_, 90..94) => Request::UserGet(pb::AuthUserGetRequest { name }),
            (_, 94..97) => Request::RoleGet(pb::AuthRoleGetRequest { role }),
            (_, 97) => Request::UserList(pb::AuthUserListRequest {}),
            (_, 98) => Request::RoleList(pb::AuthRoleListRequest {}),
            _ => Request::AuthStatus(pb::AuthStatusRequest {}),
        }
    }
}

/// Returns a login request with a token that is unique within the run.
pub fn login(op: &PlannedOp) -> Request {
    Request::Login(pb::LoginRequest { token_hash: format!("t{}", op.id - FIRST_EDIT).into() })
}
