//! Opens connections to peers, with TLS if the peer URL asks for it.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::config::Config;
use crate::net::tls::{self, Tls};
use crate::os::host::{Host, Stream};
use crate::os::urls::Url;

/// How long a handshake may take, unless the dial timeout is longer.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

/// An outgoing peer connection, either plain or TLS.
pub type Dialled = Either<Stream, Box<TlsStream<Stream>>>;

/// Opens outgoing peer connections.
#[derive(Clone)]
pub struct Dialer {
    /// The host that provides sockets.
    pub host: Host,
    /// The peer TLS settings.
    pub tls: Arc<Tls>,
    /// How long each address may take to accept a connection.
    timeout: Duration,
    /// The local address to connect from.
    source: Option<IpAddr>,
    /// The name that peers' certificates must have, if it is not the host in their URL.
    server_name: Option<String>,
    /// Whether frames may arrive without TLS. They may if the member also listens for peers without it.
    pub(super) accepts_plain: bool,
}

impl Dialer {
    /// Creates the dialer of a member.
    pub fn new(host: Host, tls: Arc<Tls>, config: &Config) -> Dialer {
        // A forged SRV record can name a host that has a public certificate. Without a private CA, etcd therefore
        // requires certificates for the discovery domain itself.
        let discovery = config.peering.discovery.as_ref().filter(|_| config.peer_tls.trusted_cas.is_none());
        Dialer {
            host,
            tls,
            timeout: Duration::from_secs(1) + config.election_timeout,
            source: config.peering.source_address,
            server_name: discovery.map(|discovery| discovery.domain.clone()),
            accepts_plain: config.listen_peer_urls.iter().any(|url| !url.is_tls()),
        }
    }

    /// Creates a dialer without certificates.
    #[cfg(test)]
    pub fn plain(host: &Host) -> Dialer {
        let tls = Tls::new(host.clone(), Default::default()).expect("no file is read");
        Dialer {
            host: host.clone(),
            tls,
            timeout: Duration::from_secs(2),
            source: None,
            server_name: None,
            accepts_plain: true,
        }
    }

    /// Connects to the first address of `url` that accepts. The name lookup may take as long as it needs.
    pub async fn open(&self, url: &Url) -> io::Result<Stream> {
        self.host.connect_within(url, self.timeout, self.source).await
    }

    /// Performs the TLS handshake on an open connection to `url`, if the URL uses TLS.
    pub async fn secure(&self, stream: Stream, url: &Url) -> io::Result<Dialled> {
        if !url.is_tls() {
            return Ok(Either::Left(stream));
        }
        let expected = self.server_name.as_ref().map(|name| Url::of_host(true, name, url.port()));
        let expected = expected.transpose().map_err(io::Error::other)?;
        Ok(Either::Right(Box::new(self.tls.connect(stream, expected.as_ref().unwrap_or(url)).await?)))
    }

    /// Runs the handshakes on an open connection with a timeout, and words their errors for the operator.
    pub async fn handshake<T>(&self, exchange: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let limit = self.timeout.max(HANDSHAKE_TIME_MAX);
        match self.host.within(limit, exchange).await {
            Some(Ok(value)) => Ok(value),
            Some(Err(error)) if is_closed(&error) => Err(io::Error::other("connection closed during the handshake")),
            Some(Err(error)) => Err(tls::describe_error(error)),
            None => Err(io::Error::other(format!("connected, but no handshake within {}s", limit.as_secs()))),
        }
    }
}

/// Returns whether an error means that the remote end closed the connection.
pub(super) fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}
