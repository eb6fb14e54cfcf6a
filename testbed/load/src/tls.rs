//! Client TLS options.

use std::path::PathBuf;

use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// The client's PEM files. The flags have the same names as those of `etcdctl`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct TlsFiles {
    /// CA certificate file (PEM) for verifying the servers of https:// endpoints.
    #[arg(long)]
    pub cacert: Option<PathBuf>,
    /// Client certificate file (PEM).
    #[arg(long, requires = "key", requires = "cacert")]
    pub cert: Option<PathBuf>,
    /// Private key file (PEM) for the client certificate.
    #[arg(long, requires = "cert")]
    pub key: Option<PathBuf>,
}

impl TlsFiles {
    /// Loads the files into a TLS configuration. Returns `None` if `--cacert` is not set.
    pub(crate) fn read(&self) -> Result<Option<ClientTlsConfig>, String> {
        let read = |path: &PathBuf| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
        let Some(authority) = &self.cacert else { return Ok(None) };
        let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(authority)?));
        let Some((cert, key)) = self.cert.as_ref().zip(self.key.as_ref()) else { return Ok(Some(config)) };
        Ok(Some(config.identity(Identity::from_pem(read(cert)?, read(key)?))))
    }
}
