//! Verifies client and server certificates.
//!
//! webpki validates the chains. It rejects two kinds of certificate that etcd accepts and `openssl` creates by default:
//! one that is its own CA, and an X.509 version 1 certificate. This module accepts both if no intermediate is needed.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};
use webpki::RawPublicKeyEntity;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{X509Certificate, X509Version};

use super::{certificate, provider};

/// Whom this machine trusts. They vouch for other members if no flag says who does.
static OF_THE_SYSTEM: LazyLock<RootCertStore> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
});

/// The trusted CA certificates.
#[derive(Clone, Debug)]
pub struct TrustedCas {
    certificates: Vec<CertificateDer<'static>>,
    names: Vec<DistinguishedName>,
}

impl TrustedCas {
    /// Creates the set. Fails if a certificate cannot be used as a trust anchor.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<TrustedCas, Box<dyn std::error::Error>> {
        let mut all = RootCertStore::empty();
        certificates.iter().try_for_each(|authority| all.add(authority.clone()))?;
        Ok(TrustedCas { certificates, names: all.subjects() })
    }

    /// Those who may vouch for others now. webpki would take any, also one that is there for its own sake.
    fn signers(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.certificates.iter().filter(|der| {
            parse(der).is_ok_and(|one| {
                let may_sign = one.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
                may_sign && (one.is_ca() || one.version() == X509Version::V1) && one.validity().is_valid()
            })
        })
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.signers().cloned());
        roots
    }
}

/// Verifies the remote end's certificate, for both incoming and outgoing connections.
#[derive(Debug)]
pub struct Verifier {
    /// The trusted CAs. Without them, clients are not asked for a certificate, and servers are verified against the
    /// system's CAs.
    pub trusted_cas: Option<TrustedCas>,
    /// Whether to accept any server certificate, because the members use self-signed ones (auto-TLS).
    pub takes_any_server: bool,
    /// The serial numbers of revoked certificates.
    pub revoked: BTreeSet<BigUint>,
    /// The remote certificate must be valid for one of these hosts. An empty list allows any.
    pub hostnames: Vec<String>,
    /// The remote certificate must have one of these Common Names. An empty list allows any.
    pub common_names: Vec<String>,
    /// The accepted signature algorithms.
    pub algorithms: WebPkiSupportedAlgorithms,
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    x509_parser::parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding.into())
}

fn is_signed(
    by: &X509Certificate<'_>,
    with: &[&dyn SignatureVerificationAlgorithm],
    text: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(by.public_key().raw);
    RawPublicKeyEntity::try_from(&key)
        .is_ok_and(|key| with.iter().any(|algorithm| key.verify_signature(*algorithm, text, signature).is_ok()))
}

impl Verifier {
    /// Returns whether a certificate is itself trusted, or is a version 1 certificate signed directly by a trusted CA.
    fn is_valid_without_chain(&self, der: &CertificateDer<'_>) -> Result<bool, Error> {
        let Some(all) = &self.trusted_cas else { return Ok(false) };
        let presented = parse(der)?;
        let has_signed = |authority: X509Certificate<'_>| {
            authority.subject() == presented.issuer()
                && is_signed(
                    &authority,
                    self.algorithms.all,
                    presented.tbs_certificate.as_ref(),
                    &presented.signature_value.data,
                )
        };
        let is_old_kind = presented.version() == X509Version::V1;
        match all.certificates.contains(der) || (is_old_kind && all.signers().flat_map(parse).any(has_signed)) {
            true if !presented.validity().is_valid() => Err(CertificateError::Expired.into()),
            false if is_old_kind => Err(CertificateError::UnknownIssuer.into()),
            counts => Ok(counts),
        }
    }

    /// What is asked of a certificate that an authority vouches for.
    fn check(&self, whose: &str, presented: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        for one in chain.iter().chain([presented]) {
            if self.revoked.contains(&parse(one)?.serial) {
                return Err(CertificateError::Revoked.into());
            }
        }
        let name = certificate::common_name(presented).unwrap_or_default();
        if (self.common_names.is_empty() || self.common_names.contains(&name))
            && (self.hostnames.is_empty() || certificate::has_one_of(presented, &self.hostnames))
        {
            return Ok(());
        }
        let why = format!("{whose} certificate authentication failed: {name:?} has none of the names that are let in");
        Err(CertificateError::Other(OtherError(Arc::new(std::io::Error::other(why)))).into())
    }
}

/// That the other end has the key of its certificate is shown alike at both ends.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            presented: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let known = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
            let algorithms = known.map_or(&[][..], |(_, algorithms)| algorithms);
            match is_signed(&parse(presented)?, algorithms, message, signed.signature()) {
                true => Ok(HandshakeSignatureValid::assertion()),
                false => Err(CertificateError::BadSignature.into()),
            }
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            presented: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = parse(presented)?.tbs_certificate.subject_pki.raw.into();
            verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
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
        presented: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let trusted_cas = self.trusted_cas.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        if !self.is_valid_without_chain(presented)? {
            let chains = WebPkiClientVerifier::builder_with_provider(trusted_cas.roots().into(), provider().into());
            chains.build().map_err(|_| CertificateError::UnknownIssuer)?.verify_client_cert(presented, chain, now)?;
        }
        self.check("client", presented, chain).map(|()| ClientCertVerified::assertion())
    }

    signatures!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.takes_any_server {
            let parsed = ParsedCertificate::try_from(presented)?;
            if !self.is_valid_without_chain(presented)? {
                let roots = self.trusted_cas.as_ref().map_or_else(|| OF_THE_SYSTEM.clone(), TrustedCas::roots);
                verify_server_cert_signed_by_trust_anchor(&parsed, &roots, chain, now, self.algorithms.all)?;
            }
            verify_server_name(&parsed, name)?;
            self.check("server", presented, chain)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose, date_time_ymd};

    use super::*;

    /// Whether a client and a server count that an authority has signed which is changed so.
    fn count(change: fn(&mut CertificateParams)) -> [bool; 2] {
        let (mut own, key) = (CertificateParams::default(), || KeyPair::generate().expect("a key"));
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut own);
        let authority = CertifiedIssuer::self_signed(own, key()).expect("a certificate");
        let presented = CertificateParams::new(["host".to_string()]).and_then(|one| one.signed_by(&key(), &authority));
        let verifier = Verifier {
            trusted_cas: TrustedCas::new(vec![authority.der().clone()]).ok(),
            takes_any_server: false,
            revoked: BTreeSet::new(),
            hostnames: Vec::new(),
            common_names: Vec::new(),
            algorithms: provider().signature_verification_algorithms,
        };
        let (presented, name, now) = (presented.expect("signed"), "host".try_into().expect("a name"), UnixTime::now());
        let client = verifier.verify_client_cert(presented.der(), &[], now);
        [client.is_ok(), verifier.verify_server_cert(presented.der(), &[], &name, &[], now).is_ok()]
    }

    #[test]
    fn only_an_authority_that_may_sign_now_vouches_for_others() {
        assert_eq!(count(|_| {}), [true; 2]);
        assert_eq!(count(|own| own.is_ca = IsCa::ExplicitNoCa), [false; 2]);
        assert_eq!(count(|own| own.key_usages = vec![KeyUsagePurpose::DigitalSignature]), [false; 2]);
        assert_eq!(count(|own| own.not_after = date_time_ymd(2020, 1, 1)), [false; 2]);
    }
}
