//! `detcd reconcile`: removes the members that are not wanted, and creates users. It needs no shell and can be
//! repeated, so that a Job can run it.

use std::time::Duration;

use detcd_core::accounts::{Account, Found, NewPassword, ROOT};
use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use futures_util::future::BoxFuture;
use prost::Message;

use crate::client::{CallError, Client, Endpoints};
use crate::config::accounts::read_password;
pub use crate::config::arguments::Reconcile;
use crate::os::blocking::Blocking;
use crate::os::host::Host;
use crate::os::terminal::say;
use crate::recovery::newest::names;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Retries until the cluster is as `args` say. Returns one line, or a one-line error.
pub fn reconcile(args: &Reconcile) -> Result<String, String> {
    Blocking::command(async |host| run(host, args).await)
}

/// Like [`reconcile`], on any host.
pub async fn run(host: &Host, args: &Reconcile) -> Result<String, String> {
    run_boxed(host, args).await
}

/// Keeps the code of the future in this crate, as `Member::start_boxed` does.
fn run_boxed<'a>(host: &'a Host, args: &'a Reconcile) -> BoxFuture<'a, Result<String, String>> {
    Box::pin(perform(host, args))
}

async fn perform(host: &Host, args: &Reconcile) -> Result<String, String> {
    let mut endpoints = args.client.resolve(host)?;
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
    let passwords = args.users.iter().map(|(_, file)| read_password(file)).collect::<Result<Vec<_>, String>>();
    let passwords = passwords.map_err(|why| format!("--ensure-user: {why}"))?;
    let end = host.now() + args.timeout;
    let mut logged = String::new();
    loop {
        match attempt(args, &endpoints, &passwords).await {
            Ok(members) => return Ok(format!("the cluster is as given; its members are {members}\n")),
            Err(why) if host.now() >= end => return Err(why),
            Err(why) if why != logged => {
                say(format!("retrying: {why}"));
                logged = why;
            }
            Err(_) => {}
        }
        host.sleep(RETRY_INTERVAL).await;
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
        let grants = args.grants.iter().filter(|(user, ..)| user == name);
        let grants = grants.map(|(_, access, prefix)| (*access, prefix.clone())).collect();
        ensure(&client, &Account { name: name.clone(), grants }, password).await?;
    }
    if let Some((_, password)) = endpoints.login.as_ref().filter(|_| args.enables_auth) {
        ensure(&client, &Account::root(), password).await?;
        if !client.auth_status().await?.enabled {
            change(&client, "AuthEnable", &pb::AuthEnableRequest {}).await?;
            say("enabled authentication");
        }
    }
    Ok(names(&kept))
}

/// Calls a method of the Auth service whose response has only a header. It is no error if its object exists already.
async fn change(client: &Client, method: &str, request: &impl Message) -> Result<(), CallError> {
    let result = client.call::<()>(&format!("Auth/{method}"), request).await;
    unless(&[Status::UserExists, Status::RoleExists], result).map(drop)
}

/// Turns the `expected` errors into `None`.
fn unless<T>(expected: &[Status], result: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match result {
        Err(error) if expected.iter().any(|status| error.is(*status)) => Ok(None),
        result => result.map(Some),
    }
}

/// Makes the changes that an account needs.
async fn ensure(client: &Client, account: &Account, password: &str) -> Result<(), CallError> {
    let name = &account.name;
    let user = client.call("Auth/UserGet", &pb::AuthUserGetRequest { name: name.clone() }).await;
    let role = client.call("Auth/RoleGet", &pb::AuthRoleGetRequest { role: name.clone() }).await;
    let found = Found {
        roles: unless(&[Status::UserNotFound], user)?.map(|user: pb::AuthUserGetResponse| user.roles),
        permissions: unless(&[Status::RoleNotFound], role)?.map(|role: pb::AuthRoleGetResponse| role.perm),
    };
    let login = pb::AuthenticateRequest { name: name.clone(), password: password.into() };
    let has_password = found.roles.is_some()
        && unless(&[Status::AuthFailed, Status::AuthNotEnabled], change(client, "Authenticate", &login).await)?
            .is_some();
    for request in account.changes(&found, (!has_password).then_some(NewPassword::Plain(login.password))) {
        match &request {
            Request::UserAdd(it) => change(client, "UserAdd", it).await.map(|()| say(format!("added the user {name}"))),
            Request::UserChangePassword(it) => {
                change(client, "UserChangePassword", it).await.map(|()| say(format!("set the password of {name}")))
            }
            Request::UserGrantRole(it) => change(client, "UserGrantRole", it).await,
            Request::RoleAdd(it) => change(client, "RoleAdd", it).await,
            Request::RoleGrantPermission(it) => change(client, "RoleGrantPermission", it).await,
            Request::RoleRevokePermission(it) => change(client, "RoleRevokePermission", it).await,
            _ => unreachable!("an account needs no {}", request.name()),
        }?;
    }
    Ok(())
}
