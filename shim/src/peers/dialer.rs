//! Connections to other members, with TLS where their URLs say so.

use std::io;
use std::sync::Arc;

use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::config::urls::Url;
use crate::net::tls::Tls;
use crate::runtime::host::{Host, Stream};

/// A connection to another member.
pub type Dialled = Either<Stream, Box<TlsStream<Stream>>>;

/// Makes them.
#[derive(Clone)]
pub struct Dialer {
    /// Where sockets come from.
    pub host: Host,
    /// What members show each other.
    pub tls: Arc<Tls>,
}

impl Dialer {
    /// One that has no certificates.
    #[cfg(test)]
    pub fn plain(host: &Host) -> Dialer {
        Dialer { host: host.clone(), tls: Tls::new(host.clone(), Default::default()).expect("no file is read") }
    }

    /// Connects to the member at `url`.
    pub async fn connect(&self, url: &Url) -> io::Result<Dialled> {
        self.secure(self.host.connect(url).await?, url).await
    }

    /// The same on a connection to there that is open.
    pub async fn secure(&self, stream: Stream, url: &Url) -> io::Result<Dialled> {
        Ok(match url.is_tls() {
            true => Either::Right(Box::new(self.tls.connect(stream, url).await?)),
            false => Either::Left(stream),
        })
    }
}
