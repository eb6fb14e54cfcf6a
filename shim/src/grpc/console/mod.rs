//! Serves the web console under `/console/`: its files, and the calls that it makes under `/console/api/`.
//!
//! The console has no rights of its own. It reads values, writes and watches through the JSON gateway. Its other calls
//! only read, and ask the core's authorization rules about everything that they return.
//!
//! The JavaScript bundle is committed, so that `cargo build` needs no Node. `.ci/run console` checks that it matches
//! its source.

mod cluster;
mod keys;
mod leases;
mod locks;
mod rights;

use std::sync::Arc;

use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use detcd_core::{Readiness, api};
use detcd_wire::grpc::{Code, Status};
use detcd_wire::{Body, Peer};
use http::{HeaderValue, Method, Request, StatusCode, header};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use tokio::sync::{Notify, Semaphore};

use self::cluster::Members;
use self::rights::Rights;
use super::gateway::{self, Gateway, SameOrigin};
use super::status::to_grpc;
use super::{CallMetadata, Services};
use crate::config::Config;
use crate::load::{Load, recent};
use crate::net::http::answer;
use crate::net::open_connections::OpenConnections;
use crate::peers::Dialer;

const INDEX: &str = include_str!("../../../console/dist/index.html");

/// The path after `/console/`, the media type and the contents. `shim/console/run build` writes `dist/`.
const FILES: [(&str, &str, &str); 5] = [
    ("", "text/html; charset=utf-8", INDEX),
    ("icon.svg", "image/svg+xml", include_str!("../../../console/src/icon.svg")),
    ("main.js", "text/javascript; charset=utf-8", include_str!("../../../console/dist/main.js")),
    ("main.css", "text/css; charset=utf-8", include_str!("../../../console/dist/main.css")),
    ("licenses.txt", "text/plain; charset=utf-8", include_str!("../../../console/dist/licenses.txt")),
];

/// The headers of every response.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-frame-options", "DENY"),
    ("cache-control", "no-store"),
];

/// The calls of `detcd top`, which are served without `--enable-console`, too.
const TOP_PATHS: [&str; 2] = ["/console/api/load", "/console/api/v3/auth/authenticate"];

const QUERIES_MAX: usize = 16;
/// The limit on concurrent scans of the store. They take none of the slots for clients' long reads.
const SCANS_MAX: usize = 2;

/// The console of one member.
pub struct Console {
    services: Arc<Services>,
    gateway: Arc<Gateway>,
    /// `--enable-console`.
    is_enabled: bool,
    connections: Arc<OpenConnections>,
    /// Notified when the statistics are created.
    has_load: Notify,
    members: Members,
    /// The check that stands in front of every route of the client port while the console is enabled.
    quota_bytes: i64,
    queries_free: Semaphore,
    scans_free: Arc<Semaphore>,
}

/// The arguments of the console's own calls. Each uses some of them.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Query {
    /// A key or a prefix.
    #[serde(deserialize_with = "from_base64")]
    key: Bytes,
    /// The first key of a page, or its first lock.
    #[serde(deserialize_with = "from_base64")]
    from: Bytes,
    /// The newest revision of a page.
    revision: Option<i64>,
    /// A lease, or the first lease of a page, in hexadecimal.
    lease: String,
    /// The number of a lock's contenders before a page.
    place: u32,
    /// Whether to omit the time left of leases, for which the leader must be asked.
    skip_ttl: bool,
}

fn from_base64<'de, D: Deserializer<'de>>(text: D) -> Result<Bytes, D::Error> {
    STANDARD.decode(String::deserialize(text)?).map(Bytes::from).map_err(serde::de::Error::custom)
}

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::new(Code::InvalidArgument, error.to_string())
}

/// Returns whether a path belongs to the console.
pub(super) fn serves(path: &str) -> bool {
    path == "/console" || path.starts_with("/console/")
}

impl Console {
    /// Creates the console. It probes the other members with `dialer`.
    pub fn new(
        config: &Config,
        services: Arc<Services>,
        gateway: Arc<Gateway>,
        connections: Arc<OpenConnections>,
        dialer: Dialer,
    ) -> Console {
        let console = Console {
            services,
            gateway,
            is_enabled: config.has_console,
            connections,
            has_load: Notify::new(),
            members: Members::new(dialer),
            quota_bytes: config.quota_bytes,
            queries_free: Semaphore::new(QUERIES_MAX),
            scans_free: Arc::new(Semaphore::new(SCANS_MAX)),
        };
        if console.is_enabled {
            console.load();
        }
        console
    }

    /// Returns whether [`Console::answer`] serves a path.
    pub fn serves(&self, path: &str) -> bool {
        if self.is_enabled { serves(path) } else { TOP_PATHS.contains(&path) }
    }

    /// Returns the statistics, which begin with the first call.
    fn load(&self) -> &Arc<Load> {
        self.services.load.get_or_init(|| {
            self.has_load.notify_one();
            Load::new(&self.services.calls, &self.services.holders)
        })
    }

    /// Waits until the statistics have begun.
    pub async fn load_once_wanted(&self) -> Arc<Load> {
        self.has_load.notified().await;
        Arc::clone(self.load())
    }

    /// Serves a request for one of the console's paths, which must have passed the check of its origin.
    pub async fn answer(self: Arc<Self>, request: Request<Body>) -> Response {
        let uri = request.uri().clone();
        let Some(path) = uri.path().strip_prefix("/console/") else {
            return Redirect::temporary("console/").into_response();
        };
        let mut response = match (request.method(), path.strip_prefix("api/")) {
            (&Method::POST, Some(call)) => self.call(call, request).await,
            (&Method::GET | &Method::HEAD, None) => match FILES.iter().find(|(name, ..)| *name == path) {
                Some((_, kind, text)) => ([(header::CONTENT_TYPE, *kind)], *text).into_response(),
                None => answer(StatusCode::NOT_FOUND, "404 page not found\n"),
            },
            _ => answer(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n"),
        };
        for (name, value) in HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        // The page refers to its bundle with a digest in the query.
        if uri.query().is_some_and(|digest| INDEX.contains(&format!("\"{path}?{digest}\""))) {
            response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("max-age=604800, immutable"));
        }
        response
    }

    async fn call(&self, call: &str, mut request: Request<Body>) -> Response {
        // CSRF protection: a form cannot set a header, and no CORS preflight allows this one.
        if !request.headers().contains_key("detcd-console") {
            return gateway::refused(&Status::new(Code::PermissionDenied, "the header Detcd-Console is required"));
        }
        let calls = &self.services.calls;
        if !calls.status().phase.takes_part() {
            return gateway::refused(&Status::new(Code::Unavailable, "the member is starting or has stopped"));
        }
        if call.starts_with("v3/") {
            *request.uri_mut() = format!("/{call}").parse().expect("the end of a valid path");
            request.extensions_mut().insert(SameOrigin);
            return Arc::clone(&self.gateway).answer(request).await;
        }
        let peer = request.extensions().get::<Arc<Peer>>().cloned().unwrap_or_default();
        let metadata = CallMetadata::new(|name| request.headers().get(name).map(HeaderValue::as_bytes), peer);
        match calls.host().within(calls.timeout(), self.query(call, &metadata, request.into_body())).await {
            Some(Ok(value)) => axum::Json(value).into_response(),
            Some(Err(status)) => gateway::refused(&status),
            None => gateway::refused(&to_grpc(api::Status::Timeout)),
        }
    }

    async fn query(&self, call: &str, metadata: &CallMetadata, body: Body) -> Result<Value, Status> {
        let services = &self.services;
        let calls = &self.services.calls;
        let caller = services.users.caller(&metadata.credentials);
        // This also counts as a use of the token, which would otherwise expire on an open page.
        services.catch_up(&caller).await;
        let rights = Rights::of(calls.view(), &caller);
        if call == "session" {
            return Ok(rights.map_or(Value::Null, |rights| json!({"user": rights.user(), "root": rights.is_root()})));
        }
        let refuse = |why| {
            services.audit_refusal(metadata, "console", || crate::logging::audit::short(call).into(), why);
            to_grpc(why)
        };
        let rights = rights.map_err(refuse)?;
        if call == "cluster" {
            return Ok(self.cluster(&rights).await);
        }
        if calls.status().readiness < Readiness::CaughtUp {
            return Err(Status::new(Code::Unavailable, "the member has not caught up since its start"));
        }
        // Do not pin a view while waiting for the body or for a scan slot. The request is authorized again afterwards.
        drop(rights);
        let body = self.gateway.bodies.first_object(body).await?;
        let query: Query = body.as_deref().map_or(Ok(Query::default()), serde_json::from_slice).map_err(invalid)?;
        let _permit = self.queries_free.acquire().await.expect("this semaphore is never closed");
        let member = calls.status().member;
        match call {
            "load" | "charts" if calls.view().permits_backup(&caller).is_err() => {
                Err(refuse(api::Status::PermissionDenied))
            }
            "load" => Ok(json!(self.load().report(self.connections.by_host()).await)),
            "charts" => Ok(json!(recent(&self.load().points))),
            "tree" => self.scan(metadata, move |rights| keys::tree(rights, member, &query)).await.map_err(refuse),
            "versions" => {
                self.scan(metadata, move |rights| keys::versions(rights, member, &query)).await.map_err(refuse)
            }
            "leases" => self.leases(metadata, leases::parse_id(&query.lease)?, query.skip_ttl).await.map_err(refuse),
            "lease" => self.lease(metadata, leases::parse_id(&query.lease)?, query).await.map_err(refuse),
            "locks" => self.locks(metadata, query).await.map_err(refuse),
            "lock" => self.lock(metadata, query).await.map_err(refuse),
            _ => Err(Status::new(Code::NotFound, "Not Found")),
        }
    }

    /// Runs `work` on a blocking thread, with the view and the caller's rights as of when its turn comes.
    async fn scan<T: Send + 'static>(
        &self,
        metadata: &CallMetadata,
        work: impl FnOnce(&Rights) -> Result<T, api::Status> + Send + 'static,
    ) -> Result<T, api::Status> {
        let permit = Arc::clone(&self.scans_free).acquire_owned().await.expect("this semaphore is never closed");
        let view = self.services.calls.view();
        if view.is_unloaded() {
            return Err(api::Status::Timeout);
        } else if view.is_seeding() {
            return Err(api::Status::Standby);
        }
        let rights = Rights::of(view, &self.services.users.caller(&metadata.credentials))?;
        let scan = move || {
            // The scan holds the permit, because canceling the request does not stop it.
            let _permit = permit;
            work(&rights)
        };
        self.services.calls.host().spawn_blocking(scan).await
    }
}
