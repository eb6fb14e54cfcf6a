//! `--auto-join`: a new member asks on the peer port to be added, and must prove as much as a client would.
//!
//! A certificate that only members have is enough. Otherwise, it needs root's password if the cluster declares its
//! users, and the peer URL of a wanted pod if the peer port asks for less than the client port.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse as _, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use detcd_core::accounts::ROOT;
use detcd_core::api::{self, Caller, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::scaling::Size;
use http::header::{HOST, ORIGIN};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use ring::hmac;

use super::Dialer;
use crate::config::Config;
use crate::config::accounts::{AccountsConfig, read_password};
use crate::config::security::PeerProof;
use crate::driver::calls::Calls;
use crate::logging::limited;
use crate::net::http_client;
use crate::net::kubernetes::StatefulSet;
use crate::os::host::Host;
use crate::os::urls::Url;

/// The body of a POST to this path is a comma-separated list of peer URLs.
pub(super) const JOIN_PATH: &str = "/detcd/join";
/// The HMAC-SHA256 of the body under root's password, in base64.
const SIGNATURE: &str = "detcd-signature";
const BODY_BYTES_MAX: usize = 16 << 10;
/// A wrong signature holds up the next check for about as long as bcrypt would.
const GUESS_DELAY: Duration = Duration::from_millis(100);

/// Decides on the requests of new members.
pub(super) struct Joins {
    calls: Arc<Calls>,
    config: Arc<Config>,
    stateful_set: Option<StatefulSet>,
    /// Held during the checks, so that nobody can guess fast or flood the Kubernetes API.
    turn: tokio::sync::Mutex<()>,
}

impl Joins {
    pub fn new(calls: Arc<Calls>, config: &Config) -> Joins {
        let stateful_set = config.stateful_set.clone().map(|set| StatefulSet::new(calls.host().clone(), set));
        Joins { calls, config: Arc::new(config.clone()), stateful_set, turn: tokio::sync::Mutex::default() }
    }

    /// Adds the member that `request` describes, or responds with the reason against it.
    pub async fn answer(&self, request: Request<Incoming>) -> Response {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let urls = String::from_utf8_lossy(&body);
        let signature = head.headers.get(SIGNATURE).and_then(|it| BASE64_STANDARD.decode(it).ok()).unwrap_or_default();
        let caller = match head.headers.contains_key(ORIGIN) {
            true => Err("web pages have no access"),
            false => self.caller(&urls, &signature).await,
        };
        let add =
            pb::MemberAddRequest { peer_ur_ls: urls.split(',').map(String::from).collect(), ..Default::default() };
        let why = match caller {
            Ok(caller) => match self.calls.call(caller, api::Request::MemberAdd(add)).await {
                Ok(_) => {
                    tracing::warn!("peer-urls" = &*urls, "added a member at its own request");
                    return StatusCode::OK.into_response();
                }
                Err(Status::UserEmpty) => {
                    "authentication is enabled, so use `etcdctl member add` as root, or give the members \
                     --auth-passwords-dir, or certificates that no client has"
                }
                Err(status) => return (StatusCode::SERVICE_UNAVAILABLE, status.message().to_string()).into_response(),
            },
            Err(why) => why,
        };
        let urls = &urls[..urls.floor_char_boundary(256)];
        limited!(1, warn, "peer-urls" = urls, error = why, "refused to add a member at its own request");
        (StatusCode::FORBIDDEN, why).into_response()
    }

    /// Returns as whom the member with these peer URLs is added.
    async fn caller(&self, urls: &str, signature: &[u8]) -> Result<Caller, &'static str> {
        let _turn = self.turn.lock().await;
        let (host, config) = (self.calls.host(), Arc::clone(&self.config));
        let proof = host.spawn_blocking(move || config.peer_proof()).await;
        if proof == PeerProof::Member {
            return Ok(Caller::Member);
        }
        if let Some(accounts) = &self.config.accounts {
            let key = signing_key(host, accounts).await.or(Err("that member cannot read root's password"))?;
            if hmac::verify(&key, urls.as_bytes(), signature).is_err() {
                host.sleep(GUESS_DELAY).await;
                return Err("a new member needs the same password of root in its --auth-passwords-dir");
            }
        }
        match proof {
            PeerProof::Client if self.config.accounts.is_some() => Ok(Caller::Member),
            PeerProof::Client if !self.calls.published().auth_enabled() => Ok(Caller::Nobody),
            _ if self.is_wanted_pod(urls).await? => Ok(Caller::Member),
            PeerProof::Client => Ok(Caller::Nobody),
            _ => Err("without peer certificates, a new member must be a pod that the StatefulSet wants"),
        }
    }

    async fn is_wanted_pod(&self, urls: &str) -> Result<bool, &'static str> {
        let Some(set) = &self.stateful_set else { return Ok(false) };
        let Some(ordinal) = Url::parse_list(urls).ok().and_then(|urls| set.config.ordinal_of(&urls)) else {
            return Ok(false);
        };
        match set.size().await {
            Size::Wants(wanted) => Ok(wanted.contains(&ordinal)),
            Size::Stopped => Ok(false),
            Size::Refused | Size::Unknown => Err("that member cannot read the StatefulSet from the Kubernetes API"),
        }
    }
}

async fn signing_key(host: &Host, accounts: &AccountsConfig) -> Result<hmac::Key, String> {
    let file = accounts.passwords.join(ROOT);
    let password = host.spawn_blocking(move || read_password(&file)).await?;
    Ok(hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes()))
}

/// Asks the member at `url` to add one with the peer URLs `own`.
///
/// # Errors
/// Fails if it cannot be reached, or returns its reason for refusing. The member may have been added all the same.
pub async fn request_addition(dialer: &Dialer, config: &Config, url: &Url, own: String) -> io::Result<()> {
    let mut request = Request::post(JOIN_PATH).header(HOST, "detcd");
    // Without the password, the other member says whether it is needed.
    if let Some(accounts) = &config.accounts
        && let Ok(key) = signing_key(&dialer.host, accounts).await
    {
        request = request.header(SIGNATURE, BASE64_STANDARD.encode(hmac::sign(&key, own.as_bytes())));
    }
    let stream = dialer.open(url).await?;
    let exchange = async {
        let stream = dialer.secure(stream, url).await?;
        let request = request.body(Full::new(Bytes::from(own)));
        let (status, why) = http_client::exchange(&dialer.host, stream, request, BODY_BYTES_MAX).await?;
        if status.is_success() { Ok(()) } else { Err(io::Error::other(why.escape_ascii().to_string())) }
    };
    dialer.handshake(exchange).await
}
