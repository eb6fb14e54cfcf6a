//! A gRPC connection from a recording client to one member. It never retries, so each call is exactly one operation in
//! the history.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_sim::history::Outcome;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Streaming;
use tonic::client::Grpc;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::Options;
use crate::format::outcome_of_error;

/// The timeout for connecting, for a silent watch, and by default for a call.
pub const TIMEOUT: Duration = Duration::from_secs(3);

/// The members' endpoints, and the credentials to authenticate with.
pub struct Endpoints {
    pub(super) endpoints: Vec<Endpoint>,
    login: Option<pb::AuthenticateRequest>,
}

/// A connection to one member.
#[derive(Clone)]
pub struct Connection {
    /// How long a call waits for its response.
    pub timeout: Duration,
    grpc: Grpc<Channel>,
    metadata: MetadataMap,
}

/// The responses to one watcher.
pub struct WatchStream {
    responses: Streaming<pb::WatchResponse>,
    requests: mpsc::UnboundedSender<RequestUnion>,
}

impl WatchStream {
    /// Returns the next response, or `None` if the stream has ended or has been silent for [`TIMEOUT`].
    pub async fn receive(&mut self) -> Option<pb::WatchResponse> {
        self.try_receive().await.ok()?
    }

    /// Like [`WatchStream::receive`], but returns the message of an error.
    #[doc(hidden)]
    pub async fn try_receive(&mut self) -> Result<Option<pb::WatchResponse>, String> {
        within(TIMEOUT, self.responses.message()).await
    }

    /// Like [`WatchStream::try_receive`], but waits for as long as the stream is open.
    #[doc(hidden)]
    pub async fn next(&mut self) -> Result<Option<pb::WatchResponse>, String> {
        self.responses.message().await.map_err(message_of)
    }

    /// Asks for a progress notification.
    #[doc(hidden)]
    pub fn request_progress(&self) {
        // If the stream has ended, the next response says so.
        let _ = self.requests.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }
}

/// Returns the message of the innermost source of `error`, which is the most specific.
fn cause(error: impl Error) -> String {
    std::iter::successors(error.source(), |error| (*error).source())
        .last()
        .map_or(error.to_string(), ToString::to_string)
}

fn message_of(status: tonic::Status) -> String {
    if status.source().is_some() { cause(status) } else { status.message().into() }
}

async fn within<T>(timeout: Duration, work: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, String> {
    tokio::time::timeout(timeout, work).await.map_err(|_| "request timed out")?.map_err(message_of)
}

impl Endpoints {
    /// Returns the endpoints on these loopback ports, without TLS or a user.
    pub fn on_loopback(ports: impl Iterator<Item = u16>) -> Endpoints {
        let endpoint = |port| Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("a valid URL");
        Endpoints { endpoints: ports.map(endpoint).collect(), login: None }
    }

    /// Makes each connection log in as this user.
    #[doc(hidden)]
    pub fn with_user(self, name: &str, password: &str) -> Endpoints {
        Endpoints { login: Some(pb::AuthenticateRequest { name: name.into(), password: password.into() }), ..self }
    }

    pub(super) fn of(options: &Options) -> Result<Endpoints, String> {
        let read = |path: &PathBuf| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
        let mut tls = ClientTlsConfig::new();
        if let Some((cert, key)) = options.cert.as_ref().zip(options.key.as_ref()) {
            tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
        }
        let tls =
            options.cacert.as_ref().map(read).transpose()?.map(|pem| tls.ca_certificate(Certificate::from_pem(pem)));
        let scheme = if tls.is_some() { "https" } else { "http" };
        let endpoint = |url: &String| {
            let (given, address) = url.split_once("://").unwrap_or((scheme, url));
            if given != scheme {
                return Err(format!("{url}: use https with --cacert, and http without it"));
            }
            let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"));
            let endpoint = endpoint.and_then(|it| tls.iter().cloned().try_fold(it, Endpoint::tls_config));
            endpoint.map_err(|error| format!("{url}: {}", cause(error)))
        };
        let login = options.user.as_ref().map(|user| {
            let password = std::env::var("ETCDCTL_PASSWORD").unwrap_or_default();
            let (name, password) = user.split_once(':').unwrap_or((user, &password));
            pb::AuthenticateRequest { name: name.into(), password: password.into() }
        });
        Ok(Endpoints { endpoints: options.endpoints.iter().map(endpoint).collect::<Result<_, _>>()?, login })
    }

    /// Connects and authenticates to endpoint number `turn`, modulo the number of endpoints.
    pub async fn connect(&self, turn: usize) -> Result<Connection, String> {
        let channel =
            within(TIMEOUT, async { Ok(self.endpoints[turn % self.endpoints.len()].connect().await) }).await?;
        let grpc = Grpc::new(channel.map_err(cause)?).max_decoding_message_size(usize::MAX);
        let mut connection = Connection { timeout: TIMEOUT, grpc, metadata: MetadataMap::new() };
        if let Some(login) = self.login.clone() {
            let resp: pb::AuthenticateResponse = connection.ask("Auth/Authenticate", login).await?;
            connection.metadata.insert("token", resp.token.parse().map_err(cause)?);
        }
        Ok(connection)
    }
}

impl Connection {
    /// Sends a request and waits for the response. The error is the message of the gRPC status.
    ///
    /// # Panics
    /// If the history format does not [support](crate::format::supports) the request, and neither a step nor an
    /// edit of users sends it.
    pub async fn call(&mut self, request: Request) -> Result<Response, String> {
        match request {
            Request::Range(it) => self.ask("KV/Range", it).await.map(Response::Range),
            Request::Put(it) => self.ask("KV/Put", it).await.map(Response::Put),
            Request::DeleteRange(it) => self.ask("KV/DeleteRange", it).await.map(Response::DeleteRange),
            Request::Txn(it) => self.ask("KV/Txn", it).await.map(Response::Txn),
            Request::LeaseGrant(it) => self.ask("Lease/LeaseGrant", it).await.map(Response::LeaseGrant),
            Request::LeaseRevoke(it) => self.ask("Lease/LeaseRevoke", it).await.map(Response::LeaseRevoke),
            Request::LeaseKeepAlive(it) => self.ask("Lease/LeaseKeepAlive", it).await.map(Response::LeaseKeepAlive),
            Request::LeaseTimeToLive(it) => self.ask("Lease/LeaseTimeToLive", it).await.map(Response::LeaseTimeToLive),
            Request::LeaseLeases(it) => self.ask("Lease/LeaseLeases", it).await.map(Response::LeaseLeases),
            Request::Compact(it) => self.ask("KV/Compact", it).await.map(Response::Compact),
            Request::MemberList(it) => self.ask("Cluster/MemberList", it).await.map(Response::MemberList),
            Request::Status(it) => self.ask("Maintenance/Status", it).await.map(Response::Status),
            Request::Alarm(it) => self.ask("Maintenance/Alarm", it).await.map(Response::Alarm),
            Request::Defragment(it) => self.ask("Maintenance/Defragment", it).await.map(Response::Defragment),
            Request::HashKv(it) => self.ask("Maintenance/HashKV", it).await.map(Response::HashKv),
            Request::MoveLeader(it) => self.ask("Maintenance/MoveLeader", it).await.map(Response::MoveLeader),
            Request::MemberAdd(it) => {
                // The server chooses the ID.
                self.ask("Cluster/MemberAdd", pb::MemberAddRequest { id: 0, ..it }).await.map(Response::MemberAdd)
            }
            Request::MemberRemove(it) => self.ask("Cluster/MemberRemove", it).await.map(Response::MemberRemove),
            Request::MemberPromote(it) => self.ask("Cluster/MemberPromote", it).await.map(Response::MemberPromote),
            Request::AuthEnable(it) => self.ask("Auth/AuthEnable", it).await.map(Response::AuthEnable),
            Request::UserAdd(it) => self.ask("Auth/UserAdd", it).await.map(Response::UserAdd),
            Request::UserGrantRole(it) => self.ask("Auth/UserGrantRole", it).await.map(Response::UserGrantRole),
            Request::UserRevokeRole(it) => self.ask("Auth/UserRevokeRole", it).await.map(Response::UserRevokeRole),
            Request::RoleAdd(it) => self.ask("Auth/RoleAdd", it).await.map(Response::RoleAdd),
            Request::RoleGrantPermission(it) => {
                self.ask("Auth/RoleGrantPermission", it).await.map(Response::RoleGrantPermission)
            }
            other => unreachable!("histories have no {}", other.name()),
        }
    }

    /// Like [`Connection::call`], but returns the outcome as a history has it.
    #[doc(hidden)]
    pub async fn send(&mut self, request: Request) -> Outcome {
        self.call(request).await.map_or_else(|message| outcome_of_error(&message), Outcome::Ok)
    }

    /// Returns a handle to this connection whose calls have etcd's `hasleader` metadata.
    #[doc(hidden)]
    pub fn requiring_leader(&self) -> Connection {
        let mut connection = self.clone();
        connection.metadata.insert("hasleader", MetadataValue::from_static("true"));
        connection
    }

    /// Opens a stream with one watcher.
    pub async fn watch(&mut self, create: pb::WatchCreateRequest) -> Result<WatchStream, String> {
        let (requests, later) = mpsc::unbounded_channel();
        let all = tokio_stream::once(RequestUnion::CreateRequest(create)).chain(UnboundedReceiverStream::new(later));
        let responses = self.open("Watch/Watch", all.map(|it| pb::WatchRequest { request_union: Some(it) })).await?;
        Ok(WatchStream { responses, requests })
    }

    async fn ask<A: Message + Default + 'static>(
        &mut self,
        call: &str,
        it: impl Message + 'static,
    ) -> Result<A, String> {
        let mut responses = self.open(call, tokio_stream::once(it)).await?;
        let response = within(self.timeout, responses.message()).await?.ok_or("the server sent no response message")?;
        // Dropping a stream before its end resets it, and servers close a connection that resets too many.
        let _ = within(self.timeout, responses.trailers()).await;
        Ok(response)
    }

    async fn open<Q: Message + 'static, A: Message + Default + 'static>(
        &mut self,
        call: &str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<A>, String> {
        let request = tonic::Request::from_parts(self.metadata.clone(), Default::default(), requests);
        let path = format!("/etcdserverpb.{call}").parse().expect("it is a path");
        within(self.timeout, async {
            self.grpc.ready().await.map_err(|error| tonic::Status::from_error(error.into()))?;
            Ok(self.grpc.streaming(request, path, tonic_prost::ProstCodec::default()).await?.into_inner())
        })
        .await
    }
}
