//! The TLS settings of one kind of port.

use std::path::PathBuf;

use super::cipher_suites::{Suites, Versions};
use crate::pki::pem;
use crate::pki::x509::{self, Role};

/// A file path and the flag that supplied it, for error messages.
#[derive(Clone, Debug, PartialEq)]
pub struct FlagFile {
    /// The flag name.
    pub flag: &'static str,
    /// The path of the file.
    pub path: PathBuf,
}

/// A certificate chain and its private key.
#[derive(Clone, Debug, PartialEq)]
pub struct Pair {
    /// The PEM certificate chain, leaf first.
    pub certificate: FlagFile,
    /// The private key of the leaf certificate.
    pub key: FlagFile,
}

/// The TLS settings for either client or peer connections.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsConfig {
    /// The certificate and key that this member presents. Always set if one of the ports uses TLS.
    pub identity: Option<Pair>,
    /// A separate certificate and key for outgoing connections. Defaults to `identity`.
    pub client_identity: Option<Pair>,
    /// The CA certificates that verify the remote end. If set, incoming connections must present a certificate.
    pub trusted_cas: Option<FlagFile>,
    /// The certificate revocation list (CRL).
    pub revoked: Option<FlagFile>,
    /// The remote certificate must be valid for one of these hosts. An empty list allows any.
    pub hostnames: Vec<String>,
    /// The remote certificate must have one of these Common Names. An empty list allows any.
    pub common_names: Vec<String>,
    /// Whether a flag asks for client certificates: `client-cert-auth`, or a list of allowed names.
    pub requires_client_cert: bool,
    /// Whether an incoming connection must come from an address in its certificate's SANs, if it has any.
    pub checks_client_san: bool,
    /// Whether outgoing connections accept any certificate.
    pub takes_any_server: bool,
    /// The enabled cipher suites.
    pub suites: Suites,
    /// The enabled TLS versions.
    pub versions: Versions,
    /// If set, a missing certificate is generated and self-signed, for these hosts and this many years.
    pub auto_tls: Option<(Vec<String>, u32)>,
}

impl TlsConfig {
    /// Returns whether one of the CAs that `other` trusts is one of these, or was issued by one.
    pub(crate) fn trusts_a_ca_of(&self, other: &TlsConfig) -> bool {
        let load = |config: &TlsConfig| {
            let file = config.trusted_cas.as_ref().and_then(|file| crate::os::fs::fs().read(&file.path).ok());
            let blocks = pem::Pem::parse(&file.unwrap_or_default()).blocks;
            blocks.iter().flat_map(|block| x509::Certificate::parse(&block.der)).collect::<Vec<_>>()
        };
        let own = load(self);
        let now = crate::os::host::wall_clock().as_secs().cast_signed();
        load(other).iter().any(|ca| x509::verify_chain(ca, &[], &own, Role::Client, now).is_ok())
    }
}
