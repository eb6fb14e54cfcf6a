//! Opens connections to peers, with TLS if the peer URL asks for it.

use std::io;
use std::sync::Arc;

use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::config::urls::Url;
use crate::net::tls::Tls;
use crate::runtime::host::{Host, Stream};

/// An outgoing peer connection, either plain or TLS.
pub type Dialled = Either<Stream, Box<TlsStream<Stream>>>;

/// Opens outgoing peer connections.
#[derive(Clone)]
pub struct Dialer {
    /// The host that provides sockets.
    pub host: Host,
    /// The peer TLS settings.
    pub tls: Arc<Tls>,
}

impl Dialer {
    /// Creates a dialer without certificates.
    #[cfg(test)]
    pub fn plain(host: &Host) -> Dialer {
        Dialer { host: host.clone(), tls: Tls::new(host.clone(), Default::default()).expect("no file is read") }
    }

    /// Connects to the member at `url`.
    pub async fn connect(&self, url: &Url) -> io::Result<Dialled> {
        self.secure(self.host.connect(url).await?, url).await
    }

    /// Performs the TLS handshake on an open connection to `url`, if the URL uses TLS.
    pub async fn secure(&self, stream: Stream, url: &Url) -> io::Result<Dialled> {
        Ok(match url.is_tls() {
            true => Either::Right(Box::new(self.tls.connect(stream, url).await?)),
            false => Either::Left(stream),
        })
    }
}
