//! Enables authentication, logs in, and changes the users' roles during a run. Histories have none of these requests.

use std::time::Duration;

use detcd_core::api::Request;
use detcd_core::proto::{authpb, etcdserverpb as pb};
use detcd_history::recorder::{Connection, Endpoints};
use detcd_sim::prng::{below, nth};
use detcd_sim::workload::users::Users;

pub(crate) const ROOT: &str = "root";
/// The password of all users.
const PASSWORD: &str = "secret";
/// Clients log in with each connection, and the default cost would take all CPU time.
pub(crate) const CHEAP_PASSWORDS: &str = "--bcrypt-cost=4";

/// The key ranges of permissions: all keys, the hot keys, and two parts of those.
const RANGES: [(&str, &str); 4] = [("\0", "\0"), ("k", "l"), ("k0", "k2"), ("k2", "k9")];

/// Connects to the first of these loopback ports, and logs in if there is a `user`.
pub(crate) async fn connect(ports: &[u16], call_timeout: Duration, user: Option<&str>) -> Option<Connection> {
    let anonymous = || Endpoints::on_loopback(ports.iter().copied());
    let endpoints = user.map_or_else(anonymous, |name| anonymous().with_user(name, PASSWORD));
    let connected = match endpoints.connect(0).await {
        // A learner serves no login, but a request can still find out that it is one.
        Err(error) if error.contains("not supported for learner") => anonymous().connect(0).await,
        other => other,
    };
    let mut connection = connected.ok()?;
    connection.timeout = call_timeout;
    Some(connection)
}

fn grant_role(user: &str, role: &str) -> Request {
    Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn grant_permission(role: String, (key, range_end): (&'static str, &'static str), may_write: bool) -> Request {
    let perm_type = if may_write { authpb::permission::Type::Readwrite } else { authpb::permission::Type::Read };
    let perm = authpb::Permission { perm_type: perm_type.into(), key: key.into(), range_end: range_end.into() };
    Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) })
}

/// Creates root, the users and the roles, and enables authentication. Each user starts with a role that allows all.
pub(crate) async fn enable(users: &Users, endpoints: &Endpoints) -> Result<(), String> {
    let add_role = |name: &str| Request::RoleAdd(pb::AuthRoleAddRequest { name: name.into() });
    let add_user = |name: &str| {
        Request::UserAdd(pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() })
    };
    let mut requests = vec![add_role(ROOT), add_user(ROOT), grant_role(ROOT, ROOT)];
    requests.extend((0..users.roles).map(|number| add_role(&format!("r{number}"))));
    requests.push(grant_permission("r0".into(), RANGES[0], true));
    for name in (0..users.users).map(|number| format!("u{number}")) {
        requests.extend([add_user(&name), grant_role(&name, "r0")]);
    }
    requests.push(Request::AuthEnable(Default::default()));
    for request in requests {
        // A timeout or an election leaves the outcome open, and a repetition is then refused or harmless.
        loop {
            match async { endpoints.connect(0).await?.call(request.clone()).await }.await {
                Err(error) if ["timed out", "leader"].iter().any(|word| error.contains(word)) => {}
                Err(error) if !error.contains("already") => return Err(format!("{}: {error}", request.name())),
                _ => break,
            }
        }
    }
    Ok(())
}

/// Draws a change of a user's roles, or of a role's permissions.
pub(crate) fn edit(users: &Users, draw: u64) -> Request {
    let name = format!("u{}", below(nth(draw, 0), users.users));
    let role = format!("r{}", below(nth(draw, 1), users.roles));
    match below(nth(draw, 2), 4) {
        0 => Request::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
        1 => grant_permission(role, RANGES[below(nth(draw, 3), 4) as usize], below(nth(draw, 4), 3) > 0),
        _ => grant_role(&name, &role),
    }
}
