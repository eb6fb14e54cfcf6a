//! TLS: the same checks on every port, by one function, [`Tls::accept`]; and towards other members.
//!
//! Certificates, authorities and revocation lists are read anew when their files change. If one cannot be read then,
//! that is told, and its former contents go on. No session is resumed, so that each connection is judged by what counts
//! now.

mod auto_tls;
mod certificate;
mod cipher_suites;
mod files;
mod verifier;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use detcd_wire::Peer;
use rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

pub(crate) use self::certificate::common_name;
pub use self::cipher_suites::{Suites, SuitesError, Versions};
pub(crate) use self::files::provider;

use self::files::{Contents, FileStamps, Loaded};
use crate::config::urls::Url;
use crate::runtime::host::{Host, Stream};

/// A file, and the flag that names it.
#[derive(Clone, Debug, PartialEq)]
pub struct FlagFile {
    /// The flag.
    pub flag: &'static str,
    /// The file.
    pub path: PathBuf,
}

/// What one end of a connection shows.
#[derive(Clone, Debug, PartialEq)]
pub struct Pair {
    /// Certificates in PEM, its own first.
    pub certificate: FlagFile,
    /// The key of the first.
    pub key: FlagFile,
}

/// What flags say about TLS with clients, or with members.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsConfig {
    /// What this member shows. It is there if one of its ports has TLS.
    pub identity: Option<Pair>,
    /// What it shows when it dials, if that is something else.
    pub client_identity: Option<Pair>,
    /// Who signs the others' certificates. With it, whoever connects has to have one.
    pub trusted_cas: Option<FlagFile>,
    /// Certificates that do not count any more.
    pub revoked: Option<FlagFile>,
    /// Hosts for one of which the other's certificate has to be; none for any.
    pub hostnames: Vec<String>,
    /// Common names of which it has to have one; none for any.
    pub common_names: Vec<String>,
    /// Whether a flag says that not everybody is let in.
    pub requires_client_cert: bool,
    /// Whether one that names addresses or hosts counts from those alone.
    pub checks_client_san: bool,
    /// What may be agreed on.
    pub suites: Suites,
    /// Versions of the protocol.
    pub versions: Versions,
    /// Whether the member makes the certificate itself if it is not there: for these hosts, and so many years.
    pub auto_tls: Option<(Vec<String>, u32)>,
}

/// A version of HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Http {
    /// 1.1 or 1.0.
    One,
    /// That of gRPC.
    Two,
}

/// TLS as it is now.
pub struct Tls {
    host: Host,
    config: TlsConfig,
    current: Mutex<Current>,
}

/// The files that were looked at last, whether all could be used, and what counts.
struct Current {
    stamps: FileStamps,
    were_good: bool,
    contents: Contents,
    loaded: Loaded,
}

/// Why there can be no TLS; completes the sentence that names the flag.
#[derive(Debug, thiserror::Error)]
#[error("--{flag}: {what}")]
pub struct TlsError {
    flag: &'static str,
    what: String,
}

impl Tls {
    /// Reads all files for the first time.
    ///
    /// # Errors
    /// One of them is missing, or is not what its flag takes.
    pub fn new(host: Host, config: TlsConfig) -> Result<Arc<Tls>, TlsError> {
        if let (Some((hosts, years)), Some(Pair { certificate, key })) = (&config.auto_tls, &config.identity) {
            auto_tls::make(&certificate.path, &key.path, hosts, *years).map_err(|error| certificate.error(&error))?;
        }
        let (stamps, mut contents) = (FileStamps::of(&config), Contents::default());
        if let Some(error) = contents.read(&config).into_iter().next() {
            return Err(error);
        }
        let loaded = Loaded::new(&config, &contents)?;
        let current = Mutex::new(Current { stamps, were_good: true, contents, loaded });
        Ok(Arc::new(Tls { host, config, current }))
    }

    /// What counts now. A look at the files costs a hundredth of a handshake.
    fn current(&self) -> Loaded {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = FileStamps::of(&self.config);
        let are_new = stamps != current.stamps;
        // What kept them from being read may have passed, such as a want of descriptors.
        if are_new || !current.were_good {
            let errors = current.contents.read(&self.config);
            (current.stamps, current.were_good) = (stamps, errors.is_empty());
            current.loaded = Loaded::new(&self.config, &current.contents).expect("suites and versions fit, as before");
            if errors.is_empty() {
                tracing::info!("the certificates have changed, and the new ones count");
            } else if are_new {
                for error in errors {
                    tracing::warn!(%error, "the certificates have changed, and the former ones go on");
                }
            }
        }
        current.loaded.clone()
    }

    /// Agrees on keys with whoever has connected, and looks who it is. Who speaks both versions of HTTP is told to take
    /// the preferred one.
    ///
    /// # Errors
    /// It speaks no TLS, or is not let in.
    pub async fn accept(
        &self,
        stream: Stream,
        address: Option<SocketAddr>,
        preferred: Http,
    ) -> io::Result<(server::TlsStream<Stream>, Peer)> {
        let mut server = self.current().server.expect("checked: a port with TLS has a certificate");
        if preferred == Http::One {
            Arc::make_mut(&mut server).alpn_protocols.sort_by_key(|name| name == b"h2");
        }
        let stream = TlsAcceptor::from(server).accept(stream).await.map_err(describe_error)?;
        let identity = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = identity.map(|first| Bytes::copy_from_slice(first));
        if let (Some(certificate), Some(from), true) = (&certificate, address, self.config.checks_client_san) {
            certificate::check_origin(&self.host, certificate, from.ip()).await?;
        }
        Ok((stream, Peer { address, certificate }))
    }

    /// Agrees on keys with the member at `url`, and makes sure that it is the one.
    ///
    /// # Errors
    /// It speaks no TLS, or its certificate does not count.
    pub async fn connect(&self, stream: Stream, url: &Url) -> io::Result<client::TlsStream<Stream>> {
        let name = ServerName::try_from(url.server_name().to_string()).map_err(io::Error::other)?;
        TlsConnector::from(self.current().client).connect(name, stream).await
    }
}

/// An error of TLS as an operator is told: with which end objects, in the words that etcd has for that.
pub(crate) fn describe_error(error: io::Error) -> io::Error {
    use rustls::AlertDescription as Alert;
    use rustls::{CertificateError, Error};
    io::Error::other(match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::Other(why))) => why.to_string(),
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "its certificate is signed by an unknown authority".to_string()
        }
        Some(Error::InvalidMessage(_)) => "the remote end did not send a TLS handshake".to_string(),
        Some(Error::AlertReceived(
            alert @ (Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateRequired
            | Alert::UnknownCA),
        )) => format!("remote error: tls: bad certificate ({alert:?}); this member's certificate was rejected"),
        _ => return error,
    })
}
