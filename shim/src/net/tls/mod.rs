//! TLS for all ports and for outgoing peer connections. [`Tls::accept`] applies the same checks on every port.
//!
//! Certificates, CAs and CRLs are reloaded when their files change. If a reload fails, the error is logged and the
//! previous contents stay in use. Session resumption is disabled, so every connection is verified against the current
//! files.

mod auto_tls;
mod certificate;
mod check;
mod files;
mod hybrid;
mod verifier;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use detcd_wire::Peer;
use rustls::pki_types::ServerName;
use tokio::sync::Mutex;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, client, server};
use tokio_util::either::Either;

pub(crate) use self::certificate::common_name;
pub(crate) use self::check::Trial;
#[cfg(test)]
pub(crate) use self::files::provider;
pub use crate::config::cipher_suites::{Suites, SuitesError, Versions};

use self::files::{Contents, FileStamps, Loaded};
pub use crate::config::tls::{FlagFile, Pair, TlsConfig};
use crate::os::host::{Host, Stream};
use crate::os::urls::Url;

/// The HTTP version to prefer in ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Http {
    /// HTTP/1.1 or HTTP/1.0.
    One,
    /// HTTP/2, which gRPC needs.
    Two,
}

/// Accepts and initiates TLS connections, reloading the certificate files when they change.
pub struct Tls {
    host: Host,
    config: Arc<TlsConfig>,
    current: Arc<Mutex<Current>>,
    /// How many checks of the files have begun.
    checks: AtomicU64,
}

/// The metadata of the TLS files at the last check, whether all of them loaded, and the configurations in use.
struct Current {
    stamps: FileStamps,
    were_good: bool,
    contents: Contents,
    loaded: Loaded,
}

impl Current {
    /// Reloads the files that have changed. This blocks.
    fn reload(&mut self, config: &TlsConfig) -> Loaded {
        let stamps = FileStamps::of(config);
        let are_new = stamps != self.stamps;
        // After a failure, retry even unchanged files: the cause may be transient, such as a lack of file descriptors.
        if are_new || !self.were_good {
            let errors = self.contents.read(config);
            self.stamps = stamps;
            self.were_good = errors.is_empty();
            self.loaded = Loaded::new(config, &self.contents).expect("suites and versions fit, as before");
            if errors.is_empty() {
                tracing::info!("reloaded the TLS files");
            } else if are_new {
                for error in errors {
                    tracing::warn!(%error, "failed to reload a TLS file; using its previous contents until fixed");
                }
            }
        }
        self.loaded.clone()
    }
}

/// An unusable TLS file or setting. It displays as one line that names the flag.
#[derive(Debug, thiserror::Error)]
#[error("--{flag}: {what}")]
pub struct TlsError {
    flag: &'static str,
    what: String,
}

impl Tls {
    /// Loads all files in `config`, first generating a self-signed certificate if auto-TLS needs one.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid.
    pub fn new(host: Host, config: TlsConfig) -> Result<Arc<Tls>, TlsError> {
        if let (Some((hosts, years)), Some(Pair { certificate, key })) = (&config.auto_tls, &config.identity) {
            auto_tls::make(&certificate.path, &key.path, hosts, *years).map_err(|error| certificate.error(&error))?;
        }
        let (stamps, mut contents) = (FileStamps::of(&config), Contents::default());
        if let Some(error) = contents.read(&config).into_iter().next() {
            return Err(error);
        }
        let loaded = Loaded::new(&config, &contents)?;
        let current = Arc::new(Mutex::new(Current { stamps, were_good: true, contents, loaded }));
        Ok(Arc::new(Tls { host, config: Arc::new(config), current, checks: AtomicU64::new(0) }))
    }

    /// Returns the configurations as of a check of the files that began after this call. It runs on another thread,
    /// so that a stalled mount stops only handshakes. Those that wait together share one check.
    async fn current(&self) -> Loaded {
        let earlier_checks = self.checks.load(Ordering::SeqCst);
        let mut current = Arc::clone(&self.current).lock_owned().await;
        if self.checks.fetch_max(earlier_checks + 1, Ordering::SeqCst) > earlier_checks {
            return current.loaded.clone();
        }
        let config = Arc::clone(&self.config);
        self.host.spawn_blocking(move || current.reload(&config)).await
    }

    /// Performs the server side of a handshake, and returns the stream with the client's address and certificate. A
    /// client that offers both HTTP versions in ALPN gets `preferred`.
    ///
    /// # Errors
    /// Fails if the client does not speak TLS or its certificate is rejected.
    pub async fn accept(
        &self,
        stream: Stream,
        address: Option<SocketAddr>,
        preferred: Http,
    ) -> io::Result<(server::TlsStream<Stream>, Peer)> {
        let loaded = self.current().await;
        let hello = LazyConfigAcceptor::new(Default::default(), stream).await.map_err(describe_error)?;
        let mut server = loaded.server_for(hello.client_hello().named_groups().unwrap_or_default());
        if preferred == Http::One {
            Arc::make_mut(&mut server).alpn_protocols.sort_by_key(|name| name == b"h2");
        }
        let stream = verifier::with_cause(hello.into_stream(server)).await.map_err(describe_error)?;
        let identity = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = identity.map(|first| Bytes::copy_from_slice(first));
        if let (Some(certificate), Some(from), true) = (&certificate, address, self.config.checks_client_san) {
            certificate::check_origin(&self.host, certificate, from.ip()).await?;
        }
        Ok((stream, Peer { address, certificate }))
    }

    /// Performs the client side of a handshake with the member at `url`, and verifies its certificate for that host.
    ///
    /// # Errors
    /// Fails if the member does not speak TLS or its certificate is rejected.
    pub async fn connect(&self, stream: Stream, url: &Url) -> io::Result<client::TlsStream<Stream>> {
        self.connect_for(stream, url, Http::One).await
    }

    /// Connects to `url`, with TLS if its scheme says so.
    pub(crate) async fn dial(&self, url: &Url, http: Http) -> io::Result<Either<client::TlsStream<Stream>, Stream>> {
        let stream = self.host.connect(url).await?;
        Ok(if url.is_tls() { Either::Left(self.connect_for(stream, url, http).await?) } else { Either::Right(stream) })
    }

    /// Makes the client's handshake with `url` on any stream, such as a tunnel through a proxy.
    pub(crate) async fn connect_for<S>(&self, stream: S, url: &Url, http: Http) -> io::Result<client::TlsStream<S>>
    where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    {
        let mut client = self.current().await.client;
        if http == Http::Two {
            Arc::make_mut(&mut client).alpn_protocols = vec![b"h2".to_vec()];
        }
        let host = url.server_name().to_string();
        // rustls rejects names such as `etcd.1`. They are dialled without SNI, as addresses are.
        let name = ServerName::try_from(host.clone()).unwrap_or(ServerName::from(Ipv4Addr::UNSPECIFIED));
        let handshake = TlsConnector::from(client).connect(name, stream);
        verifier::DIALLED_HOST.scope(host, verifier::with_cause(handshake)).await
    }
}

/// Rewrites a rustls error for operators, so that it says which end rejected the certificate, in etcd's wording.
pub(crate) fn describe_error(error: io::Error) -> io::Error {
    use rustls::AlertDescription as Alert;
    use rustls::Error;
    io::Error::other(match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::NoCertificatesPresented) => {
            "tls: client didn't provide a certificate; it has none, or none from a trusted CA".to_string()
        }
        Some(Error::InvalidMessage(_)) => "the remote end did not send a TLS handshake".to_string(),
        Some(Error::AlertReceived(alert)) => {
            let name = match alert {
                Alert::BadCertificate | Alert::CertificateUnknown => "bad certificate",
                Alert::UnsupportedCertificate => "unsupported certificate",
                Alert::CertificateExpired => "expired certificate",
                Alert::CertificateRevoked => "revoked certificate",
                Alert::CertificateRequired => "certificate required",
                Alert::UnknownCA => "unknown certificate authority",
                _ => return error,
            };
            format!("remote error: tls: {name}; the remote end rejected this member's certificate")
        }
        _ => return error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_key_share_of_the_first_hello_is_used_whatever_else_the_client_supports() {
        let folder = tempfile::tempdir().unwrap();
        let own = rcgen::generate_simple_self_signed(["localhost".to_string()]).unwrap();
        let file = |flag, text: String| {
            std::fs::write(folder.path().join(flag), text).unwrap();
            FlagFile { flag, path: folder.path().join(flag) }
        };
        let certificate = file("cert-file", own.cert.pem());
        let identity = Some(Pair { certificate, key: file("key-file", own.signing_key.serialize_pem()) });
        let tls = Tls::new(Host::start(), TlsConfig { identity, ..TlsConfig::default() }).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(own.cert.der().clone()).unwrap();
        let rotations = (0..provider().kx_groups.len()).map(|first| (first, &rustls::version::TLS13));
        for (first, version) in rotations.chain([(0, &rustls::version::TLS12)]) {
            let mut provider = provider();
            provider.kx_groups.rotate_left(first);
            let client = rustls::ClientConfig::builder_with_provider(provider.into());
            let client = client.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots.clone());
            let connector = TlsConnector::from(Arc::new(client.with_no_client_auth()));
            let (near, far) = tokio::net::UnixStream::pair().unwrap();
            let (connected, _accepted) = tokio::join!(
                biased;
                connector.connect("localhost".try_into().unwrap(), near),
                tls.accept(Stream::Right(Either::Left(far)), None, Http::Two)
            );
            assert_eq!(connected.unwrap().get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
        }
    }

    /// Reading a FIFO blocks until it is written, which a task on the same thread does here.
    #[tokio::test]
    async fn a_stalled_file_blocks_no_other_task_and_waiting_handshakes_share_a_check() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ca");
        let pem = rcgen::generate_simple_self_signed(["localhost".to_string()]).unwrap().cert.pem();
        std::fs::write(&path, &pem).unwrap();
        let trusted_cas = Some(FlagFile { flag: "trusted-ca-file", path: path.clone() });
        let tls = Tls::new(Host::start(), TlsConfig { trusted_cas, ..TlsConfig::default() }).unwrap();
        std::fs::rename(&path, path.with_extension("old")).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        let recover = async {
            std::fs::write(&path, &pem).unwrap();
            std::fs::rename(path.with_extension("old"), &path).unwrap();
        };
        tokio::join!(biased; tls.current(), tls.current(), tls.current(), recover);
        assert_eq!(tls.checks.load(Ordering::SeqCst), 2);
    }
}
