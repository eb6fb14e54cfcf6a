//! Drills of passwords, tokens and client certificates.

// `certified_users` requires: 1.6 --client-cert-auth; 4 Client certificates
// `certified_users` forbids: 1.6 --client-cert-auth
// `credentials` requires: 1 Metadata; 1.6 Simple tokens; 1.6 jwt; 3 WebSocket; 4 --auth-token
// `credentials` forbids: 1.6 Simple tokens; 1.6 jwt; 3 WebSocket
// `passwords` requires: 1.6 Passwords
// `passwords` forbids: 1.6 Passwords; 2 InvalidArgument
// `permissions` forbids: 1.6 Permissions

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use etcd_client::UserAddOptions;
use http::StatusCode;

use super::streams::watch_keys;
use super::{Drill, DrillError, DrillResult, skip_unless};
use crate::clients::raw::{DELETE, End, Method, PUT, Protocol, RANGE, RANGE_STREAM, SNAPSHOT, Session, WATCH};
use crate::clients::users::GUEST;
use crate::flags::token_ttl_s;
use crate::host::world::{SECOND, sleep};
use crate::pki::Subject;

/// bcrypt's limit.
const PASSWORD_BYTES_MAX: usize = 72;

/// No drill waits for the expiry of a token with a longer TTL.
const AWAITED_TTL_S_MAX: u64 = 30;

/// Methods that the guest must not call with a request whose first field, a key or a name, is `k`.
const FORBIDDEN: [Method; 14] = [
    RANGE,
    RANGE_STREAM,
    PUT,
    SNAPSHOT,
    DELETE,
    ("etcdserverpb.Maintenance/Hash", "maintenance/hash"),
    ("etcdserverpb.Auth/UserAdd", ""),
    ("etcdserverpb.Auth/UserChangePassword", ""),
    ("etcdserverpb.Auth/RoleAdd", ""),
    ("v3lockpb.Lock/Lock", ""),
    ("v3lockpb.Lock/Unlock", "lock/unlock"),
    ("v3electionpb.Election/Campaign", ""),
    ("v3electionpb.Election/Leader", ""),
    ("v3electionpb.Election/Observe", ""),
];

/// Checks that a call by `who` failed with an authentication or permission error.
fn refused<T>(result: Result<T, End>, who: &str) -> DrillResult {
    let Err(end) = result else { return Err(DrillError::Wrong(format!("{who} is served"))) };
    let is_refusal =
        |status: Status| status.refuses_caller() || [Status::AuthFailed, Status::NoPasswordUser].contains(&status);
    let says_so = matches!(&end, End::Failed(_, message) if Status::of_message(message).is_some_and(is_refusal));
    retry_unless!(says_so, "{who} is not refused, but ends with {end:?}");
    Ok(())
}

impl Drill {
    /// Adds a user with the guest's role, and returns its name. Skips the drill unless auth is enabled.
    async fn add_user(&self, password: &str) -> DrillResult<String> {
        skip_unless(self.view().auth().is_enabled())?;
        let mut root = self.client().await?;
        root.user_add(&self.prefix, password, None).await?;
        root.user_grant_role(&self.prefix, GUEST).await?;
        Ok(self.prefix.clone())
    }

    /// Reads the drill's keys, which the guest user is permitted to do.
    async fn read(&self, session: &Session<'_>) -> Result<(), End> {
        session.unary::<pb::RangeResponse>(RANGE, &self.keys()).await.map(drop)
    }

    /// Returns a session that sends `token`. The random choice number `n` selects the header that carries it.
    fn presenting<'a>(&self, session: &Session<'a>, token: &str, n: u64) -> Session<'a> {
        session.with(match (self.pick(n, 5), session.protocol) {
            (0, _) => vec![("authorization", format!("Bearer {token}"))],
            (1, protocol) => vec![(if protocol.is_grpc() { "token" } else { "grpc-metadata-token" }, token.into())],
            (2, Protocol::WebSocket) => vec![("cookie", format!("a=b; token={token}"))],
            (3, Protocol::WebSocket) => vec![("sec-websocket-protocol", format!("Bearer, {token}"))],
            _ => vec![("authorization", token.into())],
        })
    }
}

/// Only the right password logs a user in, and only until it is changed.
pub(super) async fn passwords(drill: &Drill) -> DrillResult {
    let password: String =
        ('a'..='z').cycle().take(PASSWORD_BYTES_MAX - drill.pick(0, 2) * drill.pick(1, 70)).collect();
    let (user, session) = (drill.add_user(&password).await?, drill.session_anywhere(2).await?);
    let (mut root, passwordless) = (drill.client().await?, format!("{user}passwordless"));
    root.user_add(&passwordless, "", Some(UserAddOptions::new().with_no_pwd())).await?;
    let too_long = root.user_change_password(&user, "x".repeat(PASSWORD_BYTES_MAX + 1)).await;
    ensure!(too_long.is_err(), "a password above bcrypt's limit is accepted");
    session.log_in(&user, &password).await?;
    let (shorter, last) = (&password[..password.len() - 1], password.len().min(PASSWORD_BYTES_MAX - 1));
    for wrong in ["", shorter, &password.to_uppercase(), &format!("{}!", &password[..last])] {
        refused(session.log_in(&user, wrong).await, &format!("a login with {wrong:?} for the password {password:?}"))?;
    }
    for (name, password) in [("nobody", &*password), ("root", &password), (&passwordless, ""), ("nobody", "")] {
        refused(session.log_in(name, password).await, &format!("a login of {name} with a foreign password"))?;
    }
    drill.client().await?.user_change_password(&user, "new").await?;
    refused(session.log_in(&user, &password).await, "a login with a password that has been changed")?;
    Ok(session.log_in(&user, "new").await.map(drop)?)
}

/// A token is valid on every member at once, and forgeries of it are not. It becomes invalid as the contract specifies.
pub(super) async fn credentials(drill: &Drill) -> DrillResult {
    let (user, session) = (drill.add_user("secret").await?, drill.session(0).await?);
    let token = drill.session_anywhere(1).await?.log_in(&user, "secret").await?;
    let holder = drill.presenting(&session, &token, 2);
    if drill.flip(3) {
        let mut call = holder.open(WATCH).await?;
        call.send(&watch_keys(drill, 1));
        let response: pb::WatchResponse = call.receive().await?;
        retry_unless!(!response.canceled, "a watcher with a new token is canceled: {}", response.cancel_reason);
    }
    drill.read(&holder).await?;
    for forged in forgeries(drill, &token, &user) {
        refused(drill.read(&drill.presenting(&session, &forged, 2)).await, &format!("the forged token {forged}"))?;
    }
    refused(drill.read(&session.with(Vec::new())).await, "a call without a token, after one with a token")?;
    let mut browser = session.with(vec![("cookie", format!("token={token}")), ("origin", "http://console.sim".into())]);
    browser.protocol = Protocol::WebSocket;
    refused(drill.read(&browser).await, "a cookie from another origin")?;
    let mut root = drill.client().await?;
    let cause = match drill.pick(4, if token_ttl_s(&drill.world) <= AWAITED_TTL_S_MAX { 4 } else { 3 }) {
        0 => root.user_change_password(&user, "secret").await.map(|_| "a password change")?,
        1 => {
            root.user_delete(&user).await?;
            drill.add_user("secret").await.map(|_| "its user was deleted and added again")?
        }
        2 => root.user_revoke_role(&user, GUEST).await.map(|_| "the revocation of its role")?,
        _ => {
            // A simple token may outlast its TTL by a third, and expires only when a log entry says so.
            let ttl = token_ttl_s(&drill.world) * SECOND;
            sleep(if drill.world.settings.has_jwt { ttl } else { 2 * ttl + 8 * SECOND }).await;
            "its TTL"
        }
    };
    refused(drill.read(&holder).await, &format!("a token after {cause}"))
}

/// Returns strings that are derived from a valid token.
fn forgeries(drill: &Drill, token: &str, user: &str) -> Vec<String> {
    let (place, mut altered) = (drill.pick(10, token.len()), token.to_string());
    altered.replace_range(place..=place, if token[place..].starts_with('A') { "B" } else { "A" });
    let mut forged = vec![altered, token[..=drill.pick(11, token.len() - 1)].into(), format!("{token}0")];
    match token.split('.').collect::<Vec<_>>()[..] {
        [head, claims, signature] => {
            let text = String::from_utf8_lossy(&BASE64_URL_SAFE_NO_PAD.decode(claims).unwrap_or_default()).into_owned();
            let [root, none] =
                [&text.replace(user, "root"), r#"{"alg":"none"}"#].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
            forged.extend([
                format!("{head}.{root}.{signature}"),
                format!("{none}.{claims}."),
                format!("{head}.{claims}."),
            ]);
        }
        [letters, index] => forged.extend([format!("{letters}.1"), format!("{}.{index}", "A".repeat(letters.len()))]),
        _ => {}
    }
    forged
}

/// No service acts for a caller who lacks the permission.
pub(super) async fn permissions(drill: &Drill) -> DrillResult {
    skip_unless(drill.view().auth().is_enabled())?;
    let mut session = drill.session(0).await?;
    let protocol = session.protocol;
    for method in FORBIDDEN {
        session.protocol = if method.1.is_empty() { Protocol::Grpc } else { protocol };
        let (who, caller) = match drill.flip(1) {
            true => ("the guest", drill.presenting(&session, &session.log_in(GUEST, GUEST).await?, 2)),
            false => ("a client without a token", session.with(Vec::new())),
        };
        let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
        refused(caller.request(method, &request).await?.next().await, &format!("{} by {who}", method.0))?;
    }
    Ok(())
}

/// The Common Name of a client certificate is the user, unless there is a token or the call comes through the gateway.
pub(super) async fn certified_users(drill: &Drill) -> DrillResult {
    skip_unless(drill.world.settings.has_tls)?;
    let (user, ca) = (drill.add_user("secret").await?, &drill.clients.cluster.ca);
    let connect = async |user: &str, protocol| {
        let identity = ca.issue(&Subject { user: Some(user.into()), ..Subject::client(&drill.world.settings) }, None);
        let tls = ca.client_config(&drill.world, Some(identity));
        drill.clients.session_with(drill.machine, protocol, &tls).await.map(|session| session.with(Vec::new()))
    };
    let put = pb::PutRequest { key: drill.key(0), ..Default::default() };
    let write = async |session: &Session<'_>| session.unary::<pb::PutResponse>(PUT, &put).await;
    let (mut root, guest) = (connect("root", Protocol::Grpc).await?, connect(&user, Protocol::Grpc).await?);
    write(&root).await?;
    drill.read(&guest).await?;
    refused(write(&guest).await, "a write with the certificate of a guest")?;
    refused(drill.read(&connect("nobody", Protocol::Grpc).await?).await, "the certificate of an unknown user")?;
    for token in ["invalid".into(), guest.log_in(&user, "secret").await?] {
        refused(write(&drill.presenting(&root, &token, 0)).await, "root's certificate with another token")?;
    }
    root.protocol = Protocol::JSON[drill.pick(1, 3)];
    let result = write(&root).await;
    ensure!(result.is_err(), "the gateway serves the user of a certificate");
    retry_unless!(
        result == Err(End::Http(StatusCode::BAD_REQUEST)),
        "the gateway answers a certified user with {result:?}"
    );
    Ok(())
}
