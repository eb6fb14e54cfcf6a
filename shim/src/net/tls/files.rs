//! From files to what rustls needs.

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

use super::verifier::{Authorities, Verifier};
use super::{Named, Pair, TlsConfig, TlsError};

/// Which file each name leads to, how long it is, and when it was changed last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamps(Vec<Option<(u64, u64, i64, i64)>>);

impl Stamps {
    /// As they are now; a file that is not there has none.
    pub fn of(config: &TlsConfig) -> Stamps {
        let pairs = config.shown.iter().chain(&config.shown_as_client).flat_map(|pair| [&pair.certificate, &pair.key]);
        let files = pairs.chain(&config.authorities).chain(&config.revoked);
        let stamp = |file: fs::Metadata| (file.ino(), file.len(), file.ctime(), file.ctime_nsec());
        Stamps(files.map(|file| fs::metadata(&file.path).map(stamp).ok()).collect())
    }
}

/// The algorithms that there are.
#[expect(
    deprecated,
    reason = "the provider with more algorithms takes minutes to build, and wants more than a C compiler"
)]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// What each file had when it could be used last.
#[derive(Default)]
pub struct Contents {
    shown: Option<Arc<SingleCertAndKey>>,
    shown_as_client: Option<Arc<SingleCertAndKey>>,
    authorities: Option<Authorities>,
    revoked: Option<BTreeSet<BigUint>>,
}

impl Contents {
    /// Reads all files, and says which cannot be used. Those hold back no other, least of all a new revocation list.
    #[must_use]
    pub fn read(&mut self, config: &TlsConfig) -> Vec<TlsError> {
        fn keep<T>(former: &mut Option<T>, read: Option<Result<T, TlsError>>) -> Option<TlsError> {
            read?.map(|new| *former = Some(new)).err()
        }
        let authorities = |file: &Named| Authorities::new(file.certificates()?).map_err(|why| file.wrong(&why));
        let errors = [
            keep(&mut self.shown, config.shown.as_ref().map(Pair::read)),
            keep(&mut self.shown_as_client, config.shown_as_client.as_ref().map(Pair::read)),
            keep(&mut self.authorities, config.authorities.as_ref().map(authorities)),
            keep(&mut self.revoked, config.revoked.as_ref().map(Named::revoked)),
        ];
        errors.into_iter().flatten().collect()
    }
}

/// What rustls needs of them.
#[derive(Clone)]
pub struct Loaded {
    /// For ports, if there is something to show.
    pub server: Option<Arc<ServerConfig>>,
    /// For dialling.
    pub client: Arc<ClientConfig>,
}

impl Loaded {
    /// Of files that have all been read once.
    pub fn new(config: &TlsConfig, contents: &Contents) -> Result<Loaded, TlsError> {
        let provider = Arc::new(CryptoProvider { cipher_suites: config.suites.all.clone(), ..provider() });
        let (shown, shown_as_client) = (contents.shown.clone(), contents.shown_as_client.clone());
        let verifier = Arc::new(Verifier {
            authorities: contents.authorities.clone(),
            takes_any_server: config.made_for.is_some() && config.authorities.is_none(),
            revoked: contents.revoked.clone().unwrap_or_default(),
            hostnames: config.hostnames.clone(),
            common_names: config.common_names.clone(),
            algorithms: provider.signature_verification_algorithms,
        });
        let versions = config.versions.all();
        let unfit = |why: rustls::Error| TlsError { flag: "cipher-suites", what: why.to_string() };

        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions);
        let client = client.map_err(unfit)?.dangerous().with_custom_certificate_verifier(verifier.clone());
        let mut client = match shown_as_client.or(shown.clone()) {
            Some(shown) => client.with_client_cert_resolver(shown),
            None => client.with_no_client_auth(),
        };
        client.resumption = Resumption::disabled();

        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions).map_err(unfit)?;
        let server = shown.map(|shown| {
            let mut server = server.with_client_cert_verifier(verifier).with_cert_resolver(shown);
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
        let key = key.map_err(|_| self.key.wrong(&"no unencrypted PEM private key found"))?;
        let key = provider().key_provider.load_private_key(key);
        let key = key.map_err(|_| self.key.wrong(&"key must be RSA (2048 to 4096 bits), P-256, P-384 or Ed25519"))?;
        let (_, first) =
            x509_parser::parse_x509_certificate(&certificates[0]).map_err(|why| self.certificate.wrong(&why))?;
        if key.public_key().is_some_and(|public| &public[..] != first.public_key().raw) {
            return Err(self
                .key
                .wrong(&format!("private key does not match certificate {}", self.certificate.path.display())));
        }
        if !first.validity().is_valid() {
            let (file, from, until) =
                (self.certificate.path.display(), first.validity().not_before, first.validity().not_after);
            tracing::warn!(%file, %from, %until, "a certificate of this member does not count at this time");
        }
        Ok(Arc::new(CertifiedKey::new(certificates, key).into()))
    }
}

impl Named {
    pub(super) fn wrong(&self, why: &dyn std::fmt::Display) -> TlsError {
        TlsError { flag: self.flag, what: format!("{}: {why}", self.path.display()) }
    }

    /// What it holds, without the mark that editors on Windows put first.
    fn bytes(&self) -> Result<Vec<u8>, TlsError> {
        let bytes = fs::read(&self.path).map_err(|why| self.wrong(&why))?;
        Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match CertificateDer::pem_slice_iter(&self.bytes()?).collect::<Result<Vec<_>, _>>() {
            Ok(none) if none.is_empty() => Err(self.wrong(&"no PEM certificate found")),
            Ok(certificates) => Ok(certificates),
            Err(_) => Err(self.wrong(&"PEM data is truncated or malformed")),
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
                .map_err(|_| self.wrong(&"not a valid certificate revocation list"))?;
            serials.extend(list.iter_revoked_certificates().map(|one| one.serial().clone()));
        }
        Ok(serials)
    }
}
