//! The audit log: records which user requested what, and from which address. It contains user names and keys, but never
//! passwords, tokens or values.

use std::net::SocketAddr;

use detcd_core::api::{Caller, Code, Request, Status};
use detcd_core::proto::etcdserverpb::TxnRequest;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;

use super::limited;
use crate::os::socket::origin;

/// The maximum length of a name or key, and number of a transaction's keys, in a line. They bound its size whatever
/// clients send.
const SHOWN_BYTES_MAX: usize = 128;
const PARTS_MAX: usize = 8;

/// One request to be written to the audit log.
pub struct AuditEvent<'a> {
    /// The caller. An invalid token or an anonymous caller is logged without a user name.
    pub caller: &'a Caller,
    /// The client's address.
    pub from: Option<SocketAddr>,
    /// The name of the RPC.
    pub call: &'a str,
    /// The keys, user, role or member that the request concerns.
    pub what: &'a str,
}

impl AuditEvent<'_> {
    fn user(&self) -> &str {
        match self.caller {
            Caller::User { name, .. } => short(name),
            _ => "",
        }
    }

    /// Logs that the request was denied.
    pub fn refused(&self, why: Status) {
        let (user, from, AuditEvent { call, what, .. }) = (self.user(), origin(self.from), self);
        limited!(100, warn, user, from, call, what, error = why.message(), "audit: refused");
    }

    /// Logs the outcome of a change to users, roles or members. `None` means that the client disconnected before the
    /// outcome was known.
    pub fn changed(&self, outcome: Option<Result<(), Status>>) {
        let (user, from, AuditEvent { call, what, .. }) = (self.user(), origin(self.from), self);
        match outcome {
            Some(Ok(())) => tracing::info!(user, from, call, what, "audit: changed"),
            Some(Err(why))
                if why.code() != Code::Unavailable || matches!(why, Status::Unhealthy | Status::NotForwarded) =>
            {
                tracing::info!(user, from, call, what, error = why.message(), "audit: not changed");
            }
            _ => tracing::warn!(user, from, call, what, "audit: perhaps changed"),
        }
    }
}

/// Logs a failed login.
pub fn login_failed(name: &str, from: Option<SocketAddr>, why: Status) {
    limited!(
        100,
        warn,
        user = short(name),
        from = origin(from),
        call = "authenticate",
        error = why.message(),
        "audit: login failed"
    );
}

/// Truncates a name to the length allowed in the audit log.
pub fn short(name: &str) -> &str {
    &name[..name.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// Describes the target of a request that changes auth settings or membership. Returns `None` for other requests.
pub fn change(request: &Request) -> Option<String> {
    Some(match request {
        Request::AuthEnable(_) | Request::AuthDisable(_) => String::new(),
        Request::UserAdd(request) => format!("user {}", short(&request.name)),
        Request::UserDelete(request) => format!("user {}", short(&request.name)),
        Request::UserChangePassword(request) => format!("user {}", short(&request.name)),
        Request::UserGrantRole(request) => format!("user {}, role {}", short(&request.user), short(&request.role)),
        Request::UserRevokeRole(request) => format!("user {}, role {}", short(&request.name), short(&request.role)),
        Request::RoleAdd(request) => format!("role {}", short(&request.name)),
        Request::RoleDelete(request) => format!("role {}", short(&request.role)),
        Request::RoleGrantPermission(request) => {
            let given = request.perm.clone().unwrap_or_default();
            let (kind, keys) = (given.perm_type().as_str_name(), keys(&given.key, &given.range_end));
            format!("role {}, {kind} on {keys}", short(&request.name))
        }
        Request::RoleRevokePermission(request) => {
            format!("role {}, {}", short(&request.role), keys(&request.key, &request.range_end))
        }
        Request::MemberAdd(request) => format!("member {:x} at {}", request.id, short(&request.peer_ur_ls.join(","))),
        Request::MemberUpdate(request) => {
            format!("member {:x} at {}", request.id, short(&request.peer_ur_ls.join(",")))
        }
        Request::MemberRemove(request) => format!("member {:x}", request.id),
        Request::MemberPromote(request) => format!("member {:x}", request.id),
        _ => return None,
    })
}

/// Describes the target of any request, such as its keys, lease, user or role.
pub fn subject(request: &Request) -> String {
    match request {
        Request::Range(request) => keys(&request.key, &request.range_end),
        Request::Put(request) if request.lease != 0 => {
            format!("{}, lease {:x}", keys(&request.key, &[]), request.lease)
        }
        Request::Put(request) => keys(&request.key, &[]),
        Request::DeleteRange(request) => keys(&request.key, &request.range_end),
        Request::Txn(txn) => parts(txn).take(PARTS_MAX).collect::<Vec<_>>().join(", "),
        Request::LeaseRevoke(request) => format!("lease {:x}", request.id),
        Request::LeaseKeepAlive(request) => format!("lease {:x}", request.id),
        Request::LeaseTimeToLive(request) => format!("lease {:x}", request.id),
        Request::UserGet(request) => format!("user {}", short(&request.name)),
        Request::RoleGet(request) => format!("role {}", short(&request.role)),
        other => change(other).unwrap_or_default(),
    }
}

/// The keys that a transaction names.
fn parts(txn: &TxnRequest) -> Box<dyn Iterator<Item = String> + '_> {
    let operations = txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request).flat_map(|op| match op {
        Op::RequestTxn(nested) => parts(nested),
        Op::RequestRange(request) => Box::new(std::iter::once(keys(&request.key, &request.range_end))),
        Op::RequestPut(request) => Box::new(std::iter::once(keys(&request.key, &[]))),
        Op::RequestDeleteRange(request) => Box::new(std::iter::once(keys(&request.key, &request.range_end))),
    });
    Box::new(txn.compare.iter().map(|compare| keys(&compare.key, &compare.range_end)).chain(operations))
}

/// Formats a key or key range for the audit log.
pub fn keys(key: &[u8], range_end: &[u8]) -> String {
    let [first, end] = [key, range_end].map(|key| key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii());
    match range_end {
        [] => format!("key {first}"),
        [0] => format!("keys from {first} on"),
        _ => format!("keys from {first} before {end}"),
    }
}
