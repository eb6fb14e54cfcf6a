//! Tries certificate files offline, with the code that verifies connections. `detcd check-certs` prints the results.

use super::TlsError;
use super::files::Contents;
use super::verifier::Verifier;
use crate::config::tls::{FlagFile, TlsConfig};
use crate::pki::x509::der::timestamp;
use crate::pki::x509::{Certificate, Role};

/// The loaded files of one [`TlsConfig`].
pub struct Trial(Verifier);

impl Trial {
    /// Loads the files as a starting member does, but generates no certificate.
    ///
    /// # Errors
    /// Returns one error for each file that would keep the member from starting.
    pub fn new(config: &TlsConfig) -> Result<Trial, Vec<TlsError>> {
        let identity = config.identity.clone().filter(|_| config.auto_tls.is_none());
        let mut contents = Contents::default();
        let errors = contents.read(&TlsConfig { identity, ..config.clone() });
        if errors.is_empty() { Ok(Trial(contents.verifier(config))) } else { Err(errors) }
    }

    /// Verifies the chain in `file` as if the remote end presented it in `role`, and as a server for `host`. Returns a
    /// description of the certificate, or the cause of its rejection.
    pub fn verify(&self, file: &FlagFile, role: Role, host: Option<&str>) -> Result<String, String> {
        let (leaf, chain) = file.chain(false).map_err(|error| error.what)?;
        self.0.verify(role, &chain[0], &chain[1..], host, super::files::now()).map_err(|why| why.to_string())?;
        Ok(describe(&leaf))
    }

    /// Checks only the validity period of the first certificate in `file`, for which the member has no CA.
    pub fn check_validity(file: &FlagFile) -> Result<String, String> {
        let (leaf, _) = file.chain(false).map_err(|error| error.what)?;
        leaf.check_validity(super::files::now().as_secs().cast_signed()).map_err(|why| why.to_string())?;
        Ok(describe(&leaf))
    }
}

fn describe(leaf: &Certificate) -> String {
    format!("{leaf}, expires {}", timestamp(leaf.not_after))
}
