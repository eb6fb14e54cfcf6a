//! The certificates of a run. All keys are Ed25519, whose signatures have a fixed length. The lengths of TLS records
//! therefore repeat from run to run, although ring draws real entropy for the key exchange.

use std::sync::Arc;
use std::time::Duration;

use detcd_sim::history::Nanos;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, CidrSubnet,
    CrlDistributionPoint, DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyIdMethod,
    KeyPair, KeyUsagePurpose, NameConstraints, RevokedCertParams, SanType,
};
use rustls::client::Resumption;
use rustls::pki_types::{PrivatePkcs8KeyDer, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};
use time::OffsetDateTime;

use crate::world::{EPOCH, SECOND, World};

/// The end of a certificate that outlasts every run.
pub(crate) const FOREVER: Nanos = 365 * 86_400 * SECOND;
/// The serial number that the CRL lists.
pub(crate) const REVOKED: u8 = 200;
/// A name that an intermediate CA must not certify.
pub(crate) const EXCLUDED_HOST: &str = "excluded.sim";

/// A PKCS #8 Ed25519 key, up to its 32-byte seed.
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

pub(crate) struct Authority {
    root: CertifiedIssuer<'static, KeyPair>,
    /// Issues the certificates, if the root does not. It may only certify names in the zone `sim`.
    intermediate: Option<CertifiedIssuer<'static, KeyPair>>,
}

pub(crate) struct Identity {
    /// The certificate, followed by that of the intermediate CA, if there is one.
    pub chain: Vec<rcgen::Certificate>,
    pub key: KeyPair,
}

pub(crate) fn key(number: u8) -> KeyPair {
    let der = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], &[number; 32]].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&der, &rcgen::PKCS_ED25519).expect("any seed is a key")
}

fn date(at: Nanos) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + EPOCH + Duration::from_nanos(at)
}

/// The subject has no Common Name, which would identify a user.
fn params(number: u8, hosts: Vec<String>, until: Nanos) -> CertificateParams {
    let mut params = CertificateParams::new(hosts).expect("these are host names");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, format!("sim {number}"));
    (params.not_before, params.not_after) = (date(0) - Duration::from_secs(3_600), date(until));
    params.serial_number = Some(u64::from(number).into());
    params
}

fn ca_params(number: u8, is_ca: BasicConstraints) -> CertificateParams {
    let mut params = params(number, Vec::new(), FOREVER);
    (params.is_ca, params.key_usages) = (IsCa::Ca(is_ca), vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]);
    params
}

impl Authority {
    /// Creates a CA whose keys are `number` and, for the intermediate one, `number + 10`.
    pub fn new(number: u8, has_intermediate: bool) -> Authority {
        let root = CertifiedIssuer::self_signed(ca_params(number, BasicConstraints::Unconstrained), key(number));
        let root = root.expect("valid parameters");
        let mut params = ca_params(number + 10, BasicConstraints::Constrained(0));
        let network = GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8));
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("sim".into()), network],
            excluded_subtrees: vec![GeneralSubtree::DnsName(EXCLUDED_HOST.into())],
        });
        let intermediate = has_intermediate.then(|| CertifiedIssuer::signed_by(params, key(number + 10), &root));
        Authority { intermediate: intermediate.transpose().expect("valid parameters"), root }
    }

    pub fn pem(&self) -> String {
        self.root.pem()
    }

    /// Issues a certificate that is valid until the virtual time `until`. `number` selects its key and serial number.
    pub fn issue(&self, number: u8, hosts: Vec<String>, until: Nanos) -> Identity {
        self.sign(number, params(number, hosts, until))
    }

    /// Issues a certificate that is only for servers.
    pub fn issue_for_server(&self, number: u8) -> Identity {
        let mut params = params(number, Vec::new(), FOREVER);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(number, params)
    }

    fn sign(&self, number: u8, mut params: CertificateParams) -> Identity {
        if self.intermediate.is_some() {
            // The extensions that a company's PKI usually adds.
            let text = |text: &str| text.try_into().expect("ASCII");
            params.subject_alt_names.push(SanType::URI(text("spiffe://cluster.sim/etcd")));
            params.subject_alt_names.push(SanType::Rfc822Name(text("operator@cluster.sim")));
            params.crl_distribution_points.push(CrlDistributionPoint { uris: vec!["http://ca.sim/crl".into()] });
            params.key_usages.push(KeyUsagePurpose::DigitalSignature);
            params.use_authority_key_identifier_extension = true;
        }
        let (key, issuer) = (key(number), self.intermediate.as_ref().unwrap_or(&self.root));
        let certificate = params.signed_by(&key, issuer).expect("valid parameters");
        Identity {
            chain: [certificate].into_iter().chain(self.intermediate.iter().map(|ca| ca.as_ref().clone())).collect(),
            key,
        }
    }

    pub fn crl_pem(&self) -> String {
        let serial_number = u64::from(REVOKED).into();
        let revoked =
            RevokedCertParams { serial_number, revocation_time: date(0), reason_code: None, invalidity_date: None };
        let params = CertificateRevocationListParams {
            this_update: date(0),
            next_update: date(FOREVER),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.root).and_then(|list| list.pem()).expect("valid parameters")
    }

    /// Returns the TLS configuration of a client that trusts this CA.
    pub fn client_config(&self, world: &Arc<World>, identity: Option<Identity>) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.root.der().clone()).expect("a CA certificate");
        #[expect(deprecated, reason = "the server uses the same provider")]
        let mut provider = rustls::crypto::ring::default_provider();
        // The other groups would take most of the CPU time of a run.
        provider.kx_groups.retain(|group| group.name() == rustls::NamedGroup::X25519);
        let builder = ClientConfig::builder_with_details(Arc::new(provider), Arc::new(WallClock(Arc::clone(world))));
        let builder =
            builder.with_safe_default_protocol_versions().expect("ring has them").with_root_certificates(roots);
        let mut config = match identity {
            Some(Identity { chain, key }) => {
                let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
                builder.with_client_auth_cert(chain.into_iter().map(Into::into).collect(), key).expect("the key fits")
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config
    }
}

struct WallClock(Arc<World>);

impl std::fmt::Debug for WallClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WallClock")
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(EPOCH + Duration::from_nanos(self.0.now())))
    }
}
