//! `detcd reconcile`: removes the members that are not wanted, and creates users. It needs no shell and can be
//! repeated, so that a Job can run it.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::proto::authpb::{Permission, permission};
use detcd_core::proto::etcdserverpb as pb;
use prost::Message;

use super::newest::names;
use crate::client::{CallError, Client, ClientFlags, Endpoints};
use crate::disk::fs::fs;
use crate::runtime::blocking::Blocking;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const ROOT: &str = "root";

/// The arguments of `detcd reconcile`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconcile {
    /// How to reach the cluster.
    pub client: ClientFlags,
    /// The peer URLs of the members that stay. If there are none, all do.
    pub peer_urls: Vec<String>,
    /// Whether to create the user root with the client's password, and to enable authentication.
    pub enables_auth: bool,
    /// Users, each with the file that has its password.
    pub users: Vec<(String, PathBuf)>,
    /// What those users may do: each name with a kind of access and a prefix.
    pub grants: Vec<(String, permission::Type, String)>,
    /// How long to retry.
    pub timeout: Duration,
}

fn say(what: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{what}");
}

/// Retries until the cluster is as `args` say. Returns one line, or a one-line error.
pub fn reconcile(args: &Reconcile) -> Result<String, String> {
    let blocking = Blocking::new()?;
    let (host, mut endpoints) = (&blocking.host, args.client.resolve(&blocking.host)?);
    // A Secret that was made from a file ends with a newline.
    let trimmed = |text: &str| text.trim_end_matches(['\r', '\n']).to_string();
    endpoints.login.iter_mut().for_each(|(_, password)| *password = trimmed(password));
    if args.enables_auth && endpoints.login.as_ref().is_none_or(|(name, password)| name != ROOT || password.is_empty())
    {
        return Err("--enable-auth: requires --user root, with its password".into());
    } else if let Some((name, ..)) = args.grants.iter().find(|(name, ..)| args.users.iter().all(|user| user.0 != *name))
    {
        return Err(format!("--grant: {name:?} requires --ensure-user"));
    } else if args.users.iter().any(|(name, _)| name == ROOT) {
        return Err("--ensure-user: root is created by --enable-auth".into());
    }
    let password = |(_, file): &(String, PathBuf)| {
        let text = fs()
            .read(file)
            .map_err(|error| error.to_string())
            .and_then(|it| String::from_utf8(it).map_err(|it| it.to_string()));
        let text = text.map_err(|why| format!("--ensure-user: cannot read {}: {why}", file.display()))?;
        Some(trimmed(&text)).filter(|it| !it.is_empty()).ok_or(format!("--ensure-user: {} is empty", file.display()))
    };
    let passwords = args.users.iter().map(password).collect::<Result<Vec<_>, String>>()?;
    let (end, mut logged) = (host.now() + args.timeout, String::new());
    loop {
        match blocking.run(attempt(args, &endpoints, &passwords)) {
            Ok(members) => return Ok(format!("the cluster is as given; its members are {members}\n")),
            Err(why) if host.now() >= end => return Err(why),
            Err(why) if why != logged => {
                say(format!("retrying: {why}"));
                logged = why;
            }
            Err(_) => {}
        }
        blocking.run(async { host.sleep(RETRY_INTERVAL).await });
    }
}

async fn attempt(args: &Reconcile, endpoints: &Endpoints, passwords: &[String]) -> Result<String, String> {
    let client = endpoints.connect_any().await?;
    let is_wanted =
        |it: &pb::Member| args.peer_urls.is_empty() || it.peer_ur_ls.iter().any(|url| args.peer_urls.contains(url));
    let (kept, unwanted): (Vec<_>, Vec<_>) = client.members().await?.members.into_iter().partition(is_wanted);
    if kept.iter().all(|member| member.is_learner || member.name.is_empty()) {
        return Err(format!("--keep-peer-urls: none of the voters would stay ({})", names(&unwanted)));
    }
    // The leader refuses a removal that would cost the quorum, so each is tried: another may have to go first.
    let mut refusal = None;
    for member in &unwanted {
        match client
            .call::<pb::MemberRemoveResponse>("Cluster/MemberRemove", &pb::MemberRemoveRequest { id: member.id })
            .await
        {
            Ok(_) => say(format!("removed the member {}", names([member]))),
            Err(error) => refusal = Some(format!("cannot remove {}: {error}", names([member]))),
        }
    }
    refusal.map_or(Ok(()), Err)?;
    for ((name, _), password) in args.users.iter().zip(passwords) {
        ensure_user(&client, name, password).await?;
        // A role has one permission for each range.
        let mut grants = BTreeMap::new();
        for (_, access, prefix) in args.grants.iter().filter(|(user, ..)| user == name) {
            let differs = grants.get(prefix).is_some_and(|other| other != access);
            grants.insert(prefix, if differs { permission::Type::Readwrite } else { *access });
        }
        set_permissions(&client, name, grants.iter().map(|(prefix, access)| of_prefix(*access, prefix)).collect())
            .await?;
    }
    if let Some((_, password)) = endpoints.login.as_ref().filter(|_| args.enables_auth) {
        ensure_user(&client, ROOT, password).await?;
        if !client.call::<pb::AuthStatusResponse>("Auth/AuthStatus", &pb::AuthStatusRequest {}).await?.enabled {
            change(&client, "AuthEnable", &pb::AuthEnableRequest {}).await?;
            say("enabled authentication");
        }
    }
    Ok(names(&kept))
}

/// Calls a method of the Auth service whose response has only a header. Returns false if its object exists already.
async fn change(client: &Client, method: &str, request: &impl Message) -> Result<bool, CallError> {
    match client.call::<()>(&format!("Auth/{method}"), request).await {
        Err(error) if error.is(Status::UserExists) || error.is(Status::RoleExists) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Gives a user this password, and a role of its own name. Changes nothing if it has both, so that its tokens stay.
async fn ensure_user(client: &Client, user: &str, password: &str) -> Result<(), CallError> {
    let (name, password) = (|| user.to_string(), || password.to_string());
    if change(client, "UserAdd", &pb::AuthUserAddRequest { name: name(), password: password(), ..Default::default() })
        .await?
    {
        say(format!("added the user {user}"));
    } else if let Err(error) =
        change(client, "Authenticate", &pb::AuthenticateRequest { name: name(), password: password() }).await
    {
        if !error.is(Status::AuthFailed) && !error.is(Status::AuthNotEnabled) {
            return Err(error);
        }
        let request = pb::AuthUserChangePasswordRequest { name: name(), password: password(), ..Default::default() };
        change(client, "UserChangePassword", &request).await?;
        say(format!("set the password of {user}"));
    }
    change(client, "RoleAdd", &pb::AuthRoleAddRequest { name: name() }).await?;
    let found: pb::AuthUserGetResponse = client.call("Auth/UserGet", &pb::AuthUserGetRequest { name: name() }).await?;
    if !found.roles.contains(&name()) {
        change(client, "UserGrantRole", &pb::AuthUserGrantRoleRequest { user: name(), role: name() }).await?;
    }
    Ok(())
}

/// Gives a role exactly these permissions.
async fn set_permissions(client: &Client, role: &str, wanted: Vec<Permission>) -> Result<(), CallError> {
    let found: pb::AuthRoleGetResponse =
        client.call("Auth/RoleGet", &pb::AuthRoleGetRequest { role: role.into() }).await?;
    for new in wanted.iter().filter(|new| !found.perm.contains(new)) {
        let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(new.clone()) };
        change(client, "RoleGrantPermission", &request).await?;
    }
    // A grant has replaced a permission of the same range.
    let is_wanted =
        |old: &Permission| wanted.iter().any(|new| (&new.key, &new.range_end) == (&old.key, &old.range_end));
    for Permission { key, range_end, .. } in found.perm.into_iter().filter(|old| !is_wanted(old)) {
        let request = pb::AuthRoleRevokePermissionRequest { role: role.into(), key, range_end };
        change(client, "RoleRevokePermission", &request).await?;
    }
    Ok(())
}

fn of_prefix(access: permission::Type, prefix: &str) -> Permission {
    let (key, range_end) = crate::client::prefix_range(Bytes::from(prefix.to_string()));
    Permission { perm_type: access.into(), key, range_end }
}
