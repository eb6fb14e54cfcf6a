//! Verifies the certificates and the handshake signature of the remote end, as etcd does: the chain by Go's rules, then
//! the CRL and the allowed names.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::os::environment;
use crate::pki::pem::Pem;
use crate::pki::x509::public_key::{Algorithm, RSA_BITS_MAX, SCHEMES};
use crate::pki::x509::{Certificate, Rejection, Role, verify_chain};

/// The system's CAs, which verify peers if no CA file is given.
static SYSTEM_CAS: LazyLock<Vec<Certificate>> = LazyLock::new(|| {
    rustls_native_certs::load_native_certs().certs.iter().flat_map(|der| Certificate::parse(der)).collect()
});

tokio::task_local! {
    /// Why the current handshake failed. A rustls error carries either our message or a specific alert, not both.
    static REJECTION: Cell<Option<Rejection>>;
    /// The host that the current handshake dials. rustls's server name cannot hold every host that Go accepts.
    pub static DIALLED_HOST: String;
}

/// Runs a handshake. If a [`Verifier`] rejects the remote end, the error names the cause.
pub async fn with_cause<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let explain = |error| REJECTION.with(Cell::take).map_or(error, io::Error::other);
    REJECTION.scope(Cell::new(None), async { handshake.await.map_err(explain) }).await
}

/// Keeps a rejection for [`with_cause`], and returns the error that makes rustls send the matching alert.
fn alert(rejection: Rejection) -> Error {
    let error = match rejection {
        Rejection::Expired(_) => CertificateError::Expired,
        Rejection::UnknownAuthority(_) => CertificateError::UnknownIssuer,
        Rejection::Revoked(_) => CertificateError::Revoked,
        Rejection::Invalid(_) | Rejection::Refused(_) => CertificateError::BadEncoding,
    };
    // Outside `with_cause`, nothing reads the cause.
    let _ = REJECTION.try_with(|cause| cause.set(Some(rejection)));
    error.into()
}

/// The trusted CA certificates.
#[derive(Debug)]
pub struct TrustedCas {
    certificates: Vec<Certificate>,
    names: Vec<DistinguishedName>,
}

impl TrustedCas {
    /// Creates the set.
    pub fn new(certificates: Vec<Certificate>) -> TrustedCas {
        let names = certificates.iter().map(|ca| ca.subject.der.clone().into()).collect();
        TrustedCas { certificates, names }
    }
}

/// Verifies the remote end's certificate, for both incoming and outgoing connections.
#[derive(Debug, Default)]
pub struct Verifier {
    /// The trusted CAs. Without them, clients are not asked for a certificate, and servers are verified against the
    /// system's CAs.
    pub trusted_cas: Option<Arc<TrustedCas>>,
    /// Whether to accept any server certificate, because the members use self-signed ones (auto-TLS).
    pub takes_any_server: bool,
    /// The serial numbers of revoked certificates.
    pub revoked: BTreeSet<Vec<u8>>,
    /// The remote certificate must be valid for one of these hosts. An empty list allows any.
    pub hostnames: Vec<String>,
    /// The remote certificate must have one of these Common Names. An empty list allows any.
    pub common_names: Vec<String>,
}

impl Verifier {
    /// Verifies a certificate and the intermediates sent with it, at `now`. A server's must be valid for `host`.
    pub fn verify(
        &self,
        role: Role,
        leaf: &[u8],
        intermediates: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        let leaf = parse(leaf)?;
        let intermediates = intermediates.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>()?;
        leaf.key.check_supported().map_err(|why| Rejection::Refused(format!("{why} ({leaf})")))?;
        if role == Role::Server && self.takes_any_server {
            return Ok(());
        }
        let roots = match (&self.trusted_cas, environment::current()) {
            (Some(trusted), _) => &trusted.certificates,
            (None, None) => &*SYSTEM_CAS,
            (None, Some(simulated)) => {
                &Pem::parse(&simulated.system_cas()).blocks.iter().flat_map(|it| Certificate::parse(&it.der)).collect()
            }
        };
        verify_chain(&leaf, &intermediates, roots, role, now.as_secs().cast_signed())?;
        host.map_or(Ok(()), |host| leaf.check_host(host))?;
        if let Some(revoked) = intermediates.iter().chain([&leaf]).find(|sent| self.revoked.contains(&sent.serial)) {
            return Err(Rejection::Revoked(revoked.to_string()));
        }
        let (kind, allowed) = match (&self.common_names, &self.hostnames) {
            (names, _) if !names.is_empty() && !names.contains(&leaf.subject.common_name) => ("Common Names", names),
            (_, hosts) if !hosts.is_empty() && hosts.iter().all(|host| leaf.check_host(host).is_err()) => {
                ("host names", hosts)
            }
            _ => return Ok(()),
        };
        let (whose, allowed) = (if role == Role::Client { "client" } else { "server" }, allowed.join(", "));
        Err(Rejection::Refused(format!(
            "{whose} certificate authentication failed: the certificate ({leaf}) has none of the allowed {kind}: \
             {allowed}"
        )))
    }
}

/// Parses a certificate that the remote end sent.
fn parse(der: &[u8]) -> Result<Certificate, Rejection> {
    let certificate =
        Certificate::parse(der).map_err(|why| Rejection::Refused(format!("failed to parse certificate: {why}")))?;
    if certificate.key.rsa_bits() > RSA_BITS_MAX {
        let why = format!("certificate contains an RSA key larger than {RSA_BITS_MAX} bits ({certificate})");
        return Err(Rejection::Refused(why));
    }
    Ok(certificate)
}

/// Checks the signature by which the remote end proves that it has the private key of its certificate.
fn verify_handshake(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
    is_tls_13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let leaf = parse(leaf).map_err(alert)?;
    // TLS 1.3 has no PKCS #1 signatures, and ties each curve to one hash (RFC 8446, section 4.2.3).
    let fits_13 = |algorithm| leaf.key.goes_with(algorithm) && !matches!(algorithm, Algorithm::RsaPkcs1(_));
    let is_valid = SCHEMES.into_iter().any(|(scheme, algorithm)| {
        scheme == signed.scheme
            && (!is_tls_13 || fits_13(algorithm))
            && leaf.key.verifies(algorithm, message, signed.signature())
    });
    let why = || format!("invalid handshake signature: the private key does not match the certificate ({leaf})");
    is_valid.then(HandshakeSignatureValid::assertion).ok_or_else(|| alert(Rejection::Refused(why())))
}

/// The methods that rustls's two verifier traits have in common.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(message, leaf, signed, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(message, leaf, signed, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            SCHEMES.map(|(scheme, _)| scheme).to_vec()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.trusted_cas.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trusted_cas.as_ref().map_or(&[], |trusted_cas| &trusted_cas.names)
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // The system's CAs never vouch for a client.
        self.trusted_cas.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        self.verify(Role::Client, leaf, intermediates, None, now).map_err(alert)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let host = DIALLED_HOST.try_with(String::clone).unwrap_or_else(|_| name.to_str().into_owned());
        self.verify(Role::Server, leaf, intermediates, Some(&host), now).map_err(alert)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

#[cfg(test)]
mod tests;
