//! The certificates of a run, valid and defective. Handshakes use Ed25519 or RSA, whose signatures have a fixed length.
//! The lengths of TLS records therefore repeat from run to run, although ring draws real entropy for the key exchange.

mod keys;

use std::sync::Arc;
use std::time::Duration;

use detcd_sim::history::Nanos;
use detcd_sim::prng::below;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, CidrSubnet,
    CrlDistributionPoint, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyIdMethod, KeyUsagePurpose, NameConstraints, RevokedCertParams, SanType,
};
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, ClientConfig, RootCertStore};
use time::OffsetDateTime;

pub(crate) use self::keys::{Key, p521_pem, pem};
use crate::host::verdicts::CERTIFICATE_ALGORITHMS;
use crate::host::world::{EPOCH, SECOND, World};
pub(crate) use crate::settings::KeyKind;
use crate::settings::Settings;

/// The address of the clients' host.
pub(crate) const CLIENT_HOST: &str = "10.1.0.1";
/// An expiry time that is after the end of every run.
const FOREVER: Nanos = 365 * 86_400 * SECOND;
/// The serial number that the CRL lists.
const REVOKED: u8 = 200;
/// A name that an intermediate CA must not certify.
const EXCLUDED_HOST: &str = "excluded.sim";

pub(crate) struct Authority {
    root: CertifiedIssuer<'static, Key>,
    /// Issues the certificates, if the root does not. It may only certify names in the zone `sim`, under its policy.
    intermediate: Option<CertifiedIssuer<'static, Key>>,
    /// Whether its certificates are also valid by the real clock, and for the loopback address.
    is_for_real_clients: bool,
}

/// Whom a certificate is for.
pub(crate) struct Subject {
    /// Selects the key and the serial number.
    pub number: u8,
    pub key: KeyKind,
    /// Its host name or address. With an empty one, the certificate names none.
    pub host: String,
    /// The Common Name, which identifies a user.
    pub user: Option<String>,
}

pub(crate) struct Identity {
    /// The certificate, followed by those of its intermediate CAs.
    chain: Vec<CertificateDer<'static>>,
    pub key: Key,
}

/// A reason why no member may accept a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    /// It expired at this virtual time.
    Expired(Nanos),
    NotYetValid,
    Revoked,
    OtherCa,
    BadSignature,
    /// Its issuer has a valid certificate, but is not a CA.
    IssuerIsLeaf,
    /// It is only for signing code.
    OtherPurpose,
    /// It is only for servers. Its holder could still accept peer connections.
    ServerOnly,
    UnknownCriticalExtension,
    /// It also has a name that the name constraints of the intermediate CA exclude.
    ExcludedName,
    /// It also has a name outside the zone of the intermediate CA.
    ForeignName,
    /// It lacks the policy that the intermediate CA requires.
    NoPolicy,
    /// It is for another host than its holder's.
    OtherHost,
}

impl Defect {
    /// Draws a defect for which the run's members reject a certificate, on their peer ports or their client ports.
    pub fn draw(world: &World, is_peer: bool, draw: u64) -> Defect {
        use Defect::*;
        let mut defects = vec![NotYetValid, Revoked, OtherCa, BadSignature, IssuerIsLeaf, OtherPurpose];
        defects.push(UnknownCriticalExtension);
        defects.extend(world.now().checked_sub(2 * SECOND).map(Expired));
        defects.extend([ExcludedName, ForeignName, NoPolicy].iter().filter(|_| world.settings.has_intermediate_ca));
        defects.extend((!is_peer).then_some(ServerOnly));
        defects.extend((is_peer || world.settings.has_allowed_hosts()).then_some(OtherHost));
        defects[below(draw, defects.len() as u64) as usize]
    }
}

impl Subject {
    pub fn client(settings: &Settings) -> Subject {
        Subject { number: 50, key: settings.leaf_key, host: CLIENT_HOST.into(), user: None }
    }
}

impl Identity {
    pub fn chain_pem(&self) -> String {
        self.chain.iter().map(|der| pem("CERTIFICATE", der)).collect()
    }
}

fn date(at: Nanos) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + EPOCH + Duration::from_nanos(at)
}

fn this_century() -> (OffsetDateTime, OffsetDateTime) {
    (rcgen::date_time_ymd(2000, 1, 1), rcgen::date_time_ymd(2100, 1, 1))
}

fn params(number: u8, hosts: Vec<String>) -> CertificateParams {
    let mut params = CertificateParams::new(hosts).expect("these are host names");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, format!("sim {number}"));
    (params.not_before, params.not_after) = (date(0) - Duration::from_secs(3_600), date(FOREVER));
    params.serial_number = Some(u64::from(number).into());
    params
}

fn ca_params(number: u8, is_ca: BasicConstraints) -> CertificateParams {
    let mut params = params(number, Vec::new());
    (params.is_ca, params.key_usages) = (IsCa::Ca(is_ca), vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]);
    params
}

/// Returns the extension certificatePolicies, with the policy 2.999.`number`.
fn policy(number: u8) -> CustomExtension {
    CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 7, 0x30, 5, 6, 3, 0x88, 0x37, number])
}

/// Returns the parameters of an intermediate CA, with its name constraints and policies.
fn intermediate_params(number: u8) -> CertificateParams {
    let mut params = ca_params(number, BasicConstraints::Constrained(0));
    let network = GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8));
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("sim".into()), network],
        excluded_subtrees: vec![GeneralSubtree::DnsName(EXCLUDED_HOST.into())],
    });
    // policyMappings maps the policy 1 to 2, and policyConstraints requires a policy.
    let mapping = vec![0x30, 12, 0x30, 10, 6, 3, 0x88, 0x37, 1, 6, 3, 0x88, 0x37, 2];
    params.custom_extensions = vec![
        policy(1),
        CustomExtension::from_oid_content(&[2, 5, 29, 33], mapping),
        CustomExtension::from_oid_content(&[2, 5, 29, 36], vec![0x30, 3, 0x80, 1, 0]),
    ];
    params
}

impl Authority {
    /// Creates a CA whose keys are `number` and, for the intermediate one, `number + 10`.
    pub fn new(number: u8, kind: KeyKind, has_intermediate: bool) -> Authority {
        let root = ca_params(number, BasicConstraints::Unconstrained);
        let root = CertifiedIssuer::self_signed(root, Key::new(kind, number)).expect("valid parameters");
        let intermediate = has_intermediate.then(|| {
            let key = Key::new(KeyKind::Ed25519, number + 10);
            CertifiedIssuer::signed_by(intermediate_params(number + 10), key, &root).expect("valid parameters")
        });
        Authority { root, intermediate, is_for_real_clients: false }
    }

    /// Creates the CA of `serve`. Its key is on P-256, which all TLS libraries support.
    pub fn for_real_clients() -> Authority {
        let mut root = ca_params(100, BasicConstraints::Unconstrained);
        (root.not_before, root.not_after) = this_century();
        let root = CertifiedIssuer::self_signed(root, Key::new(KeyKind::P256, 100)).expect("valid parameters");
        Authority { root, intermediate: None, is_for_real_clients: true }
    }

    pub fn pem(&self) -> String {
        self.root.pem()
    }

    /// Issues a certificate, which is valid unless it has a `defect`.
    pub fn issue(&self, subject: &Subject, defect: Option<Defect>) -> Identity {
        let mut params = self.leaf_params(subject);
        let mut chain: Vec<CertificateDer<'static>> = self.intermediate.iter().map(|ca| ca.der().clone()).collect();
        let (name, mut other_issuer) = (|host: &str| SanType::DnsName(host.try_into().expect("ASCII")), None);
        match defect {
            None | Some(Defect::BadSignature) => {}
            Some(Defect::Expired(at)) => params.not_after = date(at),
            Some(Defect::NotYetValid) => params.not_before = date(FOREVER / 2),
            Some(Defect::Revoked) => params.serial_number = Some(u64::from(REVOKED).into()),
            Some(Defect::OtherCa) => return Authority::new(102, KeyKind::Ed25519, false).issue(subject, None),
            Some(Defect::IssuerIsLeaf) => {
                let mut leaf = self::params(60, Vec::new());
                leaf.is_ca = IsCa::ExplicitNoCa;
                let issuer = CertifiedIssuer::signed_by(leaf, Key::new(KeyKind::Ed25519, 60), &self.root);
                chain = vec![other_issuer.insert(issuer.expect("valid parameters")).der().clone()];
            }
            Some(Defect::OtherPurpose) => params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
            Some(Defect::ServerOnly) => params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            Some(Defect::UnknownCriticalExtension) => {
                let mut extension = CustomExtension::from_oid_content(&[2, 999, 3], vec![5, 0]);
                extension.set_criticality(true);
                params.custom_extensions.push(extension);
            }
            Some(Defect::ExcludedName) => params.subject_alt_names.push(name(EXCLUDED_HOST)),
            Some(Defect::ForeignName) => params.subject_alt_names.push(name("client.example")),
            Some(Defect::NoPolicy) => params.custom_extensions.clear(),
            Some(Defect::OtherHost) => params.subject_alt_names = vec![name("elsewhere.sim")],
        }
        let key = Key::new(subject.key, subject.number);
        let issuer = other_issuer.as_ref().or(self.intermediate.as_ref()).unwrap_or(&self.root);
        let mut der = params.signed_by(&key, issuer).expect("valid parameters").der().to_vec();
        *der.last_mut().expect("it ends with the signature") ^= u8::from(defect == Some(Defect::BadSignature));
        chain.insert(0, der.into());
        Identity { chain, key }
    }

    fn leaf_params(&self, subject: &Subject) -> CertificateParams {
        let mut params =
            params(subject.number, [subject.host.clone()].into_iter().filter(|host| !host.is_empty()).collect());
        subject.user.iter().for_each(|user| params.distinguished_name.push(DnType::CommonName, user.as_str()));
        if self.is_for_real_clients {
            (params.not_before, params.not_after) = this_century();
            params.subject_alt_names.push(SanType::DnsName("localhost".try_into().expect("ASCII")));
            params.subject_alt_names.push(SanType::IpAddress(std::net::Ipv4Addr::LOCALHOST.into()));
            params.use_authority_key_identifier_extension = true;
        }
        if self.intermediate.is_some() {
            // The extensions that a company's PKI usually adds.
            let text = |text: &str| text.try_into().expect("ASCII");
            params.subject_alt_names.push(SanType::URI(text("spiffe://cluster.sim/etcd")));
            params.subject_alt_names.push(SanType::Rfc822Name(text("operator@cluster.sim")));
            params.crl_distribution_points.push(CrlDistributionPoint { uris: vec!["http://ca.sim/crl".into()] });
            params.key_usages.push(KeyUsagePurpose::DigitalSignature);
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            params.custom_extensions.push(policy(2));
            params.use_authority_key_identifier_extension = true;
        }
        params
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
        client_config(world, self.certificate(), identity, None)
    }

    pub fn certificate(&self) -> CertificateDer<'static> {
        self.root.der().clone()
    }
}

/// Returns the TLS configuration of a client that trusts `root`. With a `suite`, it offers only that one.
pub(crate) fn client_config(
    world: &Arc<World>,
    root: CertificateDer<'_>,
    identity: Option<Identity>,
    suite: Option<CipherSuite>,
) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(root).expect("a CA certificate");
    #[expect(deprecated, reason = "the server uses the same provider")]
    let mut provider = rustls::crypto::ring::default_provider();
    // Offer only X25519, because the other key exchange groups would take most of the CPU time of a run.
    provider.kx_groups.retain(|group| group.name() == rustls::NamedGroup::X25519);
    provider.cipher_suites.retain(|it| suite.is_none_or(|suite| it.suite() == suite));
    provider.signature_verification_algorithms.all = &CERTIFICATE_ALGORITHMS;
    let keys = provider.key_provider;
    let builder = ClientConfig::builder_with_details(Arc::new(provider), Arc::new(WallClock(Arc::clone(world))));
    let builder = builder.with_safe_default_protocol_versions().expect("ring has them").with_root_certificates(roots);
    let mut config = match identity {
        Some(Identity { chain, key }) => {
            // Unlike `with_client_auth_cert`, this also takes defective certificates and foreign keys.
            let key = keys.load_private_key(key.der).expect("ring supports the key");
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config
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
