//! What clients need for a cluster with TLS.

use std::path::PathBuf;

use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// Files in PEM, with the flags of `etcdctl`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct TlsFiles {
    /// Who signs the certificates of servers at https:// endpoints.
    #[arg(long)]
    pub cacert: Option<PathBuf>,
    /// The certificate that clients show.
    #[arg(long, requires = "key", requires = "cacert")]
    pub cert: Option<PathBuf>,
    /// Its key.
    #[arg(long, requires = "cert")]
    pub key: Option<PathBuf>,
}

impl TlsFiles {
    /// Reads them, if there are any.
    pub(crate) fn read(&self) -> Result<Option<ClientTlsConfig>, String> {
        let read = |path: &PathBuf| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
        let Some(authority) = &self.cacert else { return Ok(None) };
        let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(authority)?));
        let Some((cert, key)) = self.cert.as_ref().zip(self.key.as_ref()) else { return Ok(Some(config)) };
        Ok(Some(config.identity(Identity::from_pem(read(cert)?, read(key)?))))
    }
}
