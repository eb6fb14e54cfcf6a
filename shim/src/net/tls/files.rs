//! Loads certificate, key, CA and CRL files, and builds the rustls configurations from them. The parent module
//! decides when to reload them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use x509_parser::num_bigint::BigUint;

use super::verifier::{TrustedCas, Verifier};
use super::{FlagFile, Pair, TlsConfig, TlsError};

/// The inode, size and ctime of each TLS file, used to detect changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStamps(Vec<Option<(u64, u64, i64, i64)>>);

impl FileStamps {
    /// Reads the current metadata of the files in `config`. A missing file has no stamp.
    pub fn of(config: &TlsConfig) -> FileStamps {
        let pairs =
            config.identity.iter().chain(&config.client_identity).flat_map(|pair| [&pair.certificate, &pair.key]);
        let files = pairs.chain(&config.trusted_cas).chain(&config.revoked);
        let stamp = |file: fs::Metadata| (file.ino(), file.len(), file.ctime(), file.ctime_nsec());
        FileStamps(files.map(|file| fs::metadata(&file.path).map(stamp).ok()).collect())
    }
}

/// Returns the rustls crypto provider, which is ring.
#[expect(
    deprecated,
    reason = "the provider with more algorithms takes minutes to build, and wants more than a C compiler"
)]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// The last successfully parsed contents of each TLS file.
#[derive(Default)]
pub struct Contents {
    identity: Option<Arc<SingleCertAndKey>>,
    client_identity: Option<Arc<SingleCertAndKey>>,
    trusted_cas: Option<TrustedCas>,
    revoked: Option<BTreeSet<BigUint>>,
}

impl Contents {
    /// Reloads all files and returns the errors. A file that fails keeps its previous contents and does not block the
    /// others, so a new CRL always takes effect.
    #[must_use]
    pub fn read(&mut self, config: &TlsConfig) -> Vec<TlsError> {
        fn keep<T>(former: &mut Option<T>, read: Option<Result<T, TlsError>>) -> Option<TlsError> {
            read?.map(|new| *former = Some(new)).err()
        }
        let trusted_cas = |file: &FlagFile| TrustedCas::new(file.certificates()?).map_err(|why| file.error(&why));
        let errors = [
            keep(&mut self.identity, config.identity.as_ref().map(Pair::read)),
            keep(&mut self.client_identity, config.client_identity.as_ref().map(Pair::read)),
            keep(&mut self.trusted_cas, config.trusted_cas.as_ref().map(trusted_cas)),
            keep(&mut self.revoked, config.revoked.as_ref().map(FlagFile::revoked)),
        ];
        errors.into_iter().flatten().collect()
    }
}

/// The rustls configurations built from the TLS files.
#[derive(Clone)]
pub struct Loaded {
    /// The configuration for incoming connections, if a certificate is configured.
    pub server: Option<Arc<ServerConfig>>,
    /// The configuration for outgoing connections.
    pub client: Arc<ClientConfig>,
}

impl Loaded {
    /// Builds the configurations. Every configured file must have been loaded into `contents` at least once.
    pub fn new(config: &TlsConfig, contents: &Contents) -> Result<Loaded, TlsError> {
        let provider = Arc::new(CryptoProvider { cipher_suites: config.suites.all.clone(), ..provider() });
        let (identity, client_identity) = (contents.identity.clone(), contents.client_identity.clone());
        let verifier = Arc::new(Verifier {
            trusted_cas: contents.trusted_cas.clone(),
            takes_any_server: config.auto_tls.is_some() && config.trusted_cas.is_none(),
            revoked: contents.revoked.clone().unwrap_or_default(),
            hostnames: config.hostnames.clone(),
            common_names: config.common_names.clone(),
            algorithms: provider.signature_verification_algorithms,
        });
        let versions = config.versions.all();
        let unfit = |why: rustls::Error| TlsError { flag: "cipher-suites", what: why.to_string() };

        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions);
        let client = client.map_err(unfit)?.dangerous().with_custom_certificate_verifier(verifier.clone());
        let mut client = match client_identity.or(identity.clone()) {
            Some(identity) => client.with_client_cert_resolver(identity),
            None => client.with_no_client_auth(),
        };
        client.resumption = Resumption::disabled();

        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions).map_err(unfit)?;
        let server = identity.map(|identity| {
            let mut server = server.with_client_cert_verifier(verifier).with_cert_resolver(identity);
            server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Arc::new(server)
        });
        Ok(Loaded { server, client: Arc::new(client) })
    }
}

impl Pair {
    fn read(&self) -> Result<Arc<SingleCertAndKey>, TlsError> {
        let certificates = self.certificate.certificates()?;
        // The error itself may quote the file.
        let key = PrivateKeyDer::from_pem_slice(&self.key.bytes()?);
        let key = key.map_err(|_| self.key.error(&"no unencrypted PEM private key found"))?;
        let key = provider().key_provider.load_private_key(key);
        let key = key.map_err(|_| self.key.error(&"key must be RSA (2048 to 4096 bits), P-256, P-384 or Ed25519"))?;
        let (_, first) =
            x509_parser::parse_x509_certificate(&certificates[0]).map_err(|why| self.certificate.error(&why))?;
        if key.public_key().is_some_and(|public| &public[..] != first.public_key().raw) {
            return Err(self
                .key
                .error(&format!("private key does not match certificate {}", self.certificate.path.display())));
        }
        if !first.validity().is_valid() {
            let (file, from, until) =
                (self.certificate.path.display(), first.validity().not_before, first.validity().not_after);
            tracing::warn!(%file, %from, %until, "a certificate of this member does not count at this time");
        }
        Ok(Arc::new(CertifiedKey::new(certificates, key).into()))
    }
}

impl FlagFile {
    pub(super) fn error(&self, why: &dyn std::fmt::Display) -> TlsError {
        TlsError { flag: self.flag, what: format!("{}: {why}", self.path.display()) }
    }

    /// What it holds, without the mark that editors on Windows put first.
    fn bytes(&self) -> Result<Vec<u8>, TlsError> {
        let bytes = fs::read(&self.path).map_err(|why| self.error(&why))?;
        Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match CertificateDer::pem_slice_iter(&self.bytes()?).collect::<Result<Vec<_>, _>>() {
            Ok(none) if none.is_empty() => Err(self.error(&"no PEM certificate found")),
            Ok(certificates) => Ok(certificates),
            Err(_) => Err(self.error(&"PEM data is truncated or malformed")),
        }
    }

    /// The serial numbers in its lists, which are in PEM or binary. As with etcd they count whoever signed a list, and
    /// however old it is: the operator has put it there.
    fn revoked(&self) -> Result<BTreeSet<BigUint>, TlsError> {
        let bytes = self.bytes()?;
        let lists = CertificateRevocationListDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>();
        let mut serials = BTreeSet::new();
        for list in lists.ok().filter(|lists| !lists.is_empty()).unwrap_or_else(|| vec![bytes.into()]) {
            let (_, list) = x509_parser::parse_x509_crl(&list)
                .map_err(|_| self.error(&"not a valid certificate revocation list"))?;
            serials.extend(list.iter_revoked_certificates().map(|one| one.serial().clone()));
        }
        Ok(serials)
    }
}
