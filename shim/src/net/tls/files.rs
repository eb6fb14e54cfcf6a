//! Loads certificate, key, CA and CRL files, and builds the rustls configurations from them. The parent module
//! decides when to reload them.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, NamedGroup, ServerConfig};

use super::TlsError;
use super::hybrid::X25519MlKem768;
use super::verifier::{TrustedCas, Verifier};
use crate::config::tls::{FlagFile, Pair, TlsConfig};
use crate::os::fs::{Metadata, fs};
use crate::os::host::wall_clock;
use crate::pki::pem::{Block, Pem};
use crate::pki::private_key::PrivateKey;
use crate::pki::x509::{self, Certificate};

/// The metadata of each TLS file, used to detect changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStamps(Vec<Option<Metadata>>);

impl FileStamps {
    /// Reads the current metadata of the files in `config`. A missing file has no stamp.
    pub fn of(config: &TlsConfig) -> FileStamps {
        let pairs =
            config.identity.iter().chain(&config.client_identity).flat_map(|pair| [&pair.certificate, &pair.key]);
        let files = pairs.chain(&config.trusted_cas).chain(&config.revoked);
        FileStamps(files.map(|file| fs().metadata(&file.path).ok()).collect())
    }
}

/// Returns the rustls crypto provider, which is ring.
#[expect(
    deprecated,
    reason = "the provider with more algorithms takes minutes to build, and wants more than a C compiler"
)]
pub fn provider() -> CryptoProvider {
    // A client sends a key share only for the first group, and P-384 costs many times as much as the others.
    let kx_groups = vec![&X25519MlKem768, ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..ring::default_provider() }
}

/// Returns the time at which certificates must be valid.
pub fn now() -> UnixTime {
    UnixTime::since_unix_epoch(wall_clock())
}

/// Gives rustls the environment's wall clock.
#[derive(Debug)]
struct WallClock;

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(now())
    }
}

/// The last successfully parsed contents of each TLS file.
#[derive(Default)]
pub struct Contents {
    identity: Option<Arc<SingleCertAndKey>>,
    client_identity: Option<Arc<SingleCertAndKey>>,
    trusted_cas: Option<Arc<TrustedCas>>,
    revoked: Option<BTreeSet<Vec<u8>>>,
    /// Whether the files have been read before.
    is_reload: bool,
}

impl Contents {
    /// Reloads all files and returns the errors. A file that fails keeps its previous contents and does not block the
    /// others, so a new CRL always takes effect.
    #[must_use]
    pub fn read(&mut self, config: &TlsConfig) -> Vec<TlsError> {
        fn keep<T>(former: &mut Option<T>, read: Option<Result<T, TlsError>>) -> Option<TlsError> {
            read?.map(|new| *former = Some(new)).err()
        }
        let is_reload = std::mem::replace(&mut self.is_reload, true);
        let errors = [
            keep(&mut self.identity, config.identity.as_ref().map(|pair| pair.read(is_reload))),
            keep(&mut self.client_identity, config.client_identity.as_ref().map(|pair| pair.read(is_reload))),
            keep(&mut self.trusted_cas, config.trusted_cas.as_ref().map(|file| file.trusted_cas(is_reload))),
            keep(&mut self.revoked, config.revoked.as_ref().map(FlagFile::revoked)),
        ];
        errors.into_iter().flatten().collect()
    }

    /// Returns a verifier with these CAs and this CRL.
    pub fn verifier(&self, config: &TlsConfig) -> Verifier {
        Verifier {
            trusted_cas: self.trusted_cas.clone(),
            takes_any_server: config.takes_any_server || config.auto_tls.is_some() && config.trusted_cas.is_none(),
            revoked: self.revoked.clone().unwrap_or_default(),
            hostnames: config.hostnames.clone(),
            common_names: config.common_names.clone(),
        }
    }
}

/// The rustls configurations built from the TLS files.
#[derive(Clone)]
pub struct Loaded {
    /// The configurations for incoming connections, one for each key exchange group. Empty without a certificate.
    servers: Vec<(NamedGroup, Arc<ServerConfig>)>,
    /// The configuration for outgoing connections.
    pub client: Arc<ClientConfig>,
}

impl Loaded {
    /// Builds the configurations. Every configured file must have been loaded into `contents` at least once.
    pub fn new(config: &TlsConfig, contents: &Contents) -> Result<Loaded, TlsError> {
        let provider = Arc::new(CryptoProvider { cipher_suites: config.suites.all.clone(), ..provider() });
        let verifier = Arc::new(contents.verifier(config));
        let versions = config.versions.all();
        let unfit = |why: rustls::Error| TlsError { flag: "cipher-suites", what: why.to_string() };

        let client = ClientConfig::builder_with_details(Arc::clone(&provider), Arc::new(WallClock))
            .with_protocol_versions(&versions);
        let client = client.map_err(unfit)?.dangerous().with_custom_certificate_verifier(verifier.clone());
        let mut client = match contents.client_identity.clone().or(contents.identity.clone()) {
            Some(identity) => client.with_client_cert_resolver(identity),
            None => client.with_no_client_auth(),
        };
        client.resumption = Resumption::disabled();

        let mut servers = Vec::new();
        for group in provider.kx_groups.iter().filter(|it| versions.iter().any(|v| it.usable_for_version(v.version))) {
            let Some(identity) = contents.identity.clone() else { break };
            // A client can list the hybrid group, and yet negotiate TLS 1.2.
            let is_hybrid = group.name() == NamedGroup::X25519MLKEM768;
            let is_fallback = |name| is_hybrid && matches!(name, NamedGroup::X25519 | NamedGroup::secp256r1);
            let mut kx_groups = provider.kx_groups.clone();
            kx_groups.retain(|it| it.name() == group.name() || is_fallback(it.name()));
            let provider = CryptoProvider { kx_groups, ..CryptoProvider::clone(&provider) };
            let server = ServerConfig::builder_with_details(provider.into(), Arc::new(WallClock));
            let server = server.with_protocol_versions(&versions).map_err(unfit)?;
            let mut server = server.with_client_cert_verifier(verifier.clone()).with_cert_resolver(identity);
            server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            servers.push((group.name(), Arc::new(server)));
        }
        Ok(Loaded { servers, client: Arc::new(client) })
    }

    /// Returns the configuration for the first of a client's groups that is supported, for which it will have sent a
    /// key share. Given several groups, rustls ignores both sides' order, and asks for a second hello with P-384.
    pub fn server_for(&self, offered: &[NamedGroup]) -> Arc<ServerConfig> {
        let chosen = offered.iter().find_map(|wanted| self.servers.iter().find(|(group, _)| group == wanted));
        let (_, server) = chosen.or(self.servers.first()).expect("checked: a port with TLS has a certificate");
        Arc::clone(server)
    }
}

impl Pair {
    fn read(&self, is_reload: bool) -> Result<Arc<SingleCertAndKey>, TlsError> {
        let (leaf, chain) = self.certificate.chain(is_reload)?;
        let key = PrivateKey::from_pem(&self.key.bytes()?).map_err(|why| self.key.error(&why))?;
        let file = self.certificate.path.display();
        if key.public != leaf.key {
            return Err(self.key.error(&format!("private key does not match the first certificate in {file}")));
        }
        if let Err(error) = leaf.check_validity(now().as_secs().cast_signed()) {
            crate::logging::limited!(
                2,
                warn,
                %file,
                %error,
                "this member's certificate has expired or is not yet valid; replace it"
            );
        }
        Ok(Arc::new(CertifiedKey::new(chain, Arc::new(key)).into()))
    }
}

impl FlagFile {
    pub(super) fn error(&self, why: &dyn std::fmt::Display) -> TlsError {
        TlsError { flag: self.flag, what: format!("{}: {why}", self.path.display()) }
    }

    fn bytes(&self) -> Result<Vec<u8>, TlsError> {
        fs().read(&self.path).map_err(|why| self.error(&why))
    }

    /// Returns the PEM blocks that `is_wanted` selects, at least one. Damaged blocks are skipped, as in etcd. But a
    /// reload rejects a file that ends within a block, because the rest is probably still being written.
    fn certificates(&self, is_reload: bool, is_wanted: fn(&Block) -> bool) -> Result<Vec<Block>, TlsError> {
        let Pem { mut blocks, damaged, is_truncated } = Pem::parse(&self.bytes()?);
        blocks.retain(is_wanted);
        if (is_reload && is_truncated) || (blocks.is_empty() && damaged > 0) {
            return Err(self.error(&"PEM data is truncated or malformed"));
        }
        if blocks.is_empty() {
            return Err(self.error(&"no PEM certificate found"));
        }
        if damaged > 0 {
            tracing::warn!(file = %self.path.display(), damaged, "skipped damaged PEM blocks; repair the file");
        }
        Ok(blocks)
    }

    /// Returns the first certificate, parsed, and the whole chain.
    pub(super) fn chain(&self, is_reload: bool) -> Result<(Certificate, Vec<CertificateDer<'static>>), TlsError> {
        let blocks = self.certificates(is_reload, |block| block.label == "CERTIFICATE")?;
        let leaf = Certificate::parse(&blocks[0].der).map_err(|why| self.error(&why))?;
        Ok((leaf, blocks.into_iter().map(|block| block.der.into()).collect()))
    }

    /// As in etcd, a CA certificate may have any label.
    fn trusted_cas(&self, is_reload: bool) -> Result<Arc<TrustedCas>, TlsError> {
        let is_ca = |block: &Block| block.label == "CERTIFICATE" || Certificate::parse(&block.der).is_ok();
        let parse = |(number, block): (usize, Block)| {
            Certificate::parse(&block.der).map_err(|why| self.error(&format!("certificate {number}: {why}")))
        };
        let certificates = (1..).zip(self.certificates(is_reload, is_ca)?).map(parse).collect::<Result<_, _>>()?;
        Ok(Arc::new(TrustedCas::new(certificates)))
    }

    /// Returns the serial numbers in the file's CRLs, which are in PEM or DER.
    fn revoked(&self) -> Result<BTreeSet<Vec<u8>>, TlsError> {
        let bytes = self.bytes()?;
        let Pem { blocks, damaged, .. } = Pem::parse(&bytes);
        let mut lists: Vec<Vec<u8>> =
            blocks.into_iter().filter(|block| block.label == "X509 CRL").map(|block| block.der).collect();
        // Skipping a damaged list would let revoked certificates in, so such a file fails as DER.
        if lists.is_empty() || damaged > 0 {
            lists = vec![bytes];
        }
        let serials: Option<Vec<_>> = lists.iter().map(|list| x509::revoked_serials(list)).collect();
        let serials = serials.ok_or_else(|| self.error(&"not a valid certificate revocation list"))?;
        Ok(serials.into_iter().flatten().collect())
    }
}
