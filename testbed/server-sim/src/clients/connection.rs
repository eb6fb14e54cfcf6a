//! Connects clients to members, over simulated TCP, TLS and hyper.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use detcd_core::api::Status;
use detcd_sim::history::ClientId;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use etcd_client::{Channel, Client, ConnectOptions};
use http::{HeaderValue, Request, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use super::{Clients, errors, users};
use crate::falsify::observed;
use crate::host::executor::spawn;
use crate::host::socket::{self, TcpStream};
use crate::host::tcp::{CLIENT_PORT, RETRIES_TIMEOUT};
use crate::host::world::{MS, host_name, within};

pub(crate) type Transport = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// One HTTP/2 connection to a member. To the checkers, each connection is a client of its own.
#[derive(Clone)]
pub(crate) struct Connection {
    pub client: Client,
    pub(super) http: http2::SendRequest<Body>,
    pub(super) machine: MachineId,
    pub(super) id: ClientId,
    requires_leader: Arc<AtomicBool>,
}

impl Connection {
    /// Gives all further calls of `client` etcd's `hasleader` metadata.
    pub(super) fn require_leader(&self) {
        self.requires_leader.store(true, Relaxed);
    }
}

#[derive(Clone)]
struct Spawner;

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for Spawner {
    fn execute(&self, future: F) {
        spawn(future);
    }
}

impl Clients {
    /// Connects to a member, as root if the run has users. `draw` chooses the options of the client.
    pub async fn connect(&self, machine: MachineId, draw: u64) -> Option<Connection> {
        let mut connection = self.connect_anonymously(machine, draw, &self.tls).await?;
        let of_program = self.world().settings.users.first().map(|root| (root.name.clone(), root.password.clone()));
        if let Some(root) = of_program.or(self.world().plan.users.is_some().then(users::root)) {
            let login = within(self.timeout(), connection.client.update_user(Some(root))).await?;
            login
                .or_else(|error| (errors::status_of(&error) == Some(Status::AuthNotEnabled)).then_some(()).ok_or(()))
                .ok()?;
        }
        Some(connection)
    }

    pub(super) async fn connect_anonymously(
        &self,
        machine: MachineId,
        draw: u64,
        tls: &ClientConfig,
    ) -> Option<Connection> {
        let window_bytes = (draw > 0 && permille(nth(draw, 0), 500)).then(|| 256u32 << below(nth(draw, 1), 6));
        self.connect_with_window(machine, draw, tls, window_bytes).await
    }

    /// Connects anonymously. `window_bytes` is how much a stream receives before its client reads.
    pub async fn connect_with_window(
        &self,
        machine: MachineId,
        draw: u64,
        tls: &ClientConfig,
        window_bytes: Option<u32>,
    ) -> Option<Connection> {
        let transport = self.open(machine, tls, b"h2").await?;
        let mut builder = http2::Builder::new(Spawner);
        // h2 would forget reset streams by the real clock.
        builder.reset_stream_duration(Duration::from_secs(1 << 30)).max_send_buf_size(16 << 10);
        builder.initial_stream_window_size(window_bytes);
        let (http, driver) = within(self.timeout(), builder.handshake(TokioIo::new(transport))).await?.ok()?;
        spawn(async move { drop(driver.await) });
        let sender = http.clone();
        let origin = self.origin(machine);
        let timeout = (draw > 0 && permille(nth(draw, 2), 500)).then(|| format!("{}m", self.timeout() / MS * 3 / 4));
        let requires_leader = Arc::new(AtomicBool::new(false));
        let has_metadata = Arc::clone(&requires_leader);
        let service = tower::service_fn(move |mut request: Request<Body>| {
            let path = request.uri().path().to_string();
            *request.uri_mut() = format!("{origin}{path}").parse::<Uri>().expect("a URL and a path");
            if let Some(timeout) = timeout.as_ref().filter(|_| path.starts_with("/etcdserverpb.KV/")) {
                request.headers_mut().insert("grpc-timeout", timeout.parse().expect("digits and a letter"));
            }
            if has_metadata.load(Relaxed) {
                request.headers_mut().insert("hasleader", HeaderValue::from_static("true"));
            }
            let response = sender.clone().send_request(request);
            async move { Ok::<_, tower::BoxError>(observed(&path, response.await?.map(Body::new))) }
        });
        let options = ConnectOptions::new().with_require_leader(draw > 0 && permille(nth(draw, 3), 300));
        let client = Client::from_channel(Channel::Custom(BoxCloneSyncService::new(service)), Some(options)).await;
        Some(Connection { client: client.ok()?, http, machine, id: ClientId(self.new_number()), requires_leader })
    }

    pub(super) fn origin(&self, machine: MachineId) -> String {
        format!("{}://{}:{CLIENT_PORT}", self.world().settings.scheme(), host_name(machine))
    }

    pub async fn open_tcp(&self, machine: MachineId, port: u16) -> Option<TcpStream> {
        let address = SocketAddr::new(self.world().lock().tcp.address_of(Some(machine)), port);
        within(self.timeout(), socket::connect(Arc::clone(self.world()), None, address, RETRIES_TIMEOUT)).await?.ok()
    }

    /// Opens a connection to the client port, with TLS if the run has it.
    pub(super) async fn open(&self, machine: MachineId, tls: &ClientConfig, protocol: &[u8]) -> Option<Transport> {
        self.open_port((machine, CLIENT_PORT), tls, protocol).await
    }

    /// Like [`Clients::open`], for any port.
    pub async fn open_port(
        &self,
        (machine, port): (MachineId, u16),
        tls: &ClientConfig,
        protocol: &[u8],
    ) -> Option<Transport> {
        let stream = self.open_tcp(machine, port).await?;
        if !self.world().settings.has_tls {
            return Some(Either::Left(stream));
        }
        let mut config = tls.clone();
        config.alpn_protocols = vec![protocol.to_vec()];
        let name = host_name(machine).try_into().expect("a host name");
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        Some(Either::Right(Box::new(within(self.timeout(), handshake).await?.ok()?)))
    }
}

/// Sends one request on a new HTTP/1.1 connection.
pub(super) async fn over_http1(
    transport: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut request: Request<Body>,
) -> Option<http::Response<Incoming>> {
    let (mut sender, driver) = http1::handshake(TokioIo::new(transport)).await.ok()?;
    spawn(async move { drop(driver.with_upgrades().await) });
    *request.uri_mut() = request.uri().path_and_query()?.clone().into();
    sender.send_request(request).await.ok()
}

/// Returns the body of a response, or `None` if it is incomplete.
pub(crate) async fn text_of(response: http::Response<Incoming>) -> Option<String> {
    let bytes = response.into_body().collect().await.ok()?.to_bytes();
    Some(observed("body", String::from_utf8_lossy(&bytes).into_owned()))
}
