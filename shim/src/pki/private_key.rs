//! Loads private keys in the formats that Go reads, and signs with them: for TLS handshakes and for JWTs.
//!
//! As in Go, the contents of a PEM block decide between PKCS #1, PKCS #8 and SEC 1, not its label. Errors never quote
//! the file.

use std::fmt;
use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::elliptic_curve::sec1::ToSec1Point as _;
use ring::rand::SystemRandom;
use ring::signature::{self as ring_signature, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair};
use rsa::BoxedUint;
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use sha2::{Sha256, Sha384, Sha512};

use super::pem::Pem;
use super::x509::der::{CONSTRUCTED, Der, INTEGER, OCTET_STRING, SEQUENCE, require};
use super::x509::public_key::{self, Algorithm, Curve, Hash, PublicKey, SCHEMES};

const MALFORMED: &str = "failed to parse private key: it is not valid PKCS #1, PKCS #8 or SEC 1";

/// A private key with its public key.
#[derive(Clone)]
pub struct PrivateKey {
    secret: Arc<Secret>,
    /// The public key, derived from the private one.
    pub public: PublicKey,
}

enum Secret {
    Rsa(RsaKeyPair),
    /// A key that ring rejects: with more than 4096 bits, an unusual length, a small exponent or more than two primes.
    UnusualRsa(rsa::PrivateKey),
    Ecdsa(EcdsaKeyPair),
    P521(p521::ecdsa::SigningKey),
    Ed25519(Ed25519KeyPair),
}

impl PrivateKey {
    /// Loads the first private key in a PEM file.
    ///
    /// # Errors
    /// Returns why the file has no usable key.
    pub fn from_pem(file: &[u8]) -> Result<PrivateKey, String> {
        let blocks = Pem::parse(file).blocks;
        let is_key = |label: &str| label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY");
        let Some(block) = blocks.iter().find(|block| is_key(&block.label)) else {
            return Err(match blocks.iter().any(|block| block.label == "CERTIFICATE") {
                true => "found a certificate rather than a private key".into(),
                false => "no PEM private key found; convert DER and PKCS #12 files with openssl".into(),
            });
        };
        if block.is_encrypted {
            return Err("the private key is encrypted; decrypt it with `openssl pkey`".into());
        }
        let mut fields = Der(&block.der).read(SEQUENCE).ok_or(MALFORMED)?;
        fields.small(INTEGER).ok_or(MALFORMED)?;
        let (secret, public) = match fields.0.first().copied() {
            Some(INTEGER) => rsa_key(&block.der)?,
            Some(OCTET_STRING) => ecdsa_key(&block.der, None)?,
            _ => pkcs8_key(fields)?,
        };
        Ok(PrivateKey { secret: Arc::new(secret), public })
    }

    /// Signs `message`. Returns `None` if the key does not go with `algorithm`, or the system has no entropy.
    pub fn sign(&self, algorithm: Algorithm, message: &[u8]) -> Option<Vec<u8>> {
        use ring_signature::{RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512};
        use ring_signature::{RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512};
        require(self.public.goes_with(algorithm))?;
        match &*self.secret {
            Secret::Rsa(key) => {
                let padding: &dyn RsaEncoding = match algorithm {
                    Algorithm::RsaPkcs1(hash) => hash.pick([&RSA_PKCS1_SHA256, &RSA_PKCS1_SHA384, &RSA_PKCS1_SHA512]),
                    Algorithm::RsaPss(hash) => hash.pick([&RSA_PSS_SHA256, &RSA_PSS_SHA384, &RSA_PSS_SHA512]),
                    Algorithm::Ecdsa(_) | Algorithm::Ed25519 => return None,
                };
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(padding, &SystemRandom::new(), message, &mut signature).ok().map(|()| signature)
            }
            Secret::UnusualRsa(key) => match algorithm {
                Algorithm::RsaPkcs1(Hash::Sha256) => key.pkcs1v15_sign::<Sha256>(message).ok(),
                Algorithm::RsaPkcs1(Hash::Sha384) => key.pkcs1v15_sign::<Sha384>(message).ok(),
                Algorithm::RsaPkcs1(Hash::Sha512) => key.pkcs1v15_sign::<Sha512>(message).ok(),
                Algorithm::RsaPss(Hash::Sha256) => key.pss_sign::<Sha256>(message).ok(),
                Algorithm::RsaPss(Hash::Sha384) => key.pss_sign::<Sha384>(message).ok(),
                Algorithm::RsaPss(Hash::Sha512) => key.pss_sign::<Sha512>(message).ok(),
                Algorithm::Ecdsa(_) | Algorithm::Ed25519 => None,
            },
            Secret::Ecdsa(key) => Some(key.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec()),
            Secret::P521(key) => {
                let signature: p521::ecdsa::Signature = key.try_sign(message).ok()?;
                Some(signature.to_der().as_bytes().to_vec())
            }
            Secret::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }
}

/// Parses the fields of a PKCS #8 key that follow its version.
fn pkcs8_key(mut fields: Der<'_>) -> Result<(Secret, PublicKey), String> {
    let ((kind, parameters), mut key) = fields.algorithm().zip(fields.read(OCTET_STRING)).ok_or(MALFORMED)?;
    match kind {
        public_key::RSA => rsa_key(key.0),
        public_key::ECDSA => ecdsa_key(key.0, Der(parameters).oid()),
        public_key::ED25519 => {
            let seed = key.read(OCTET_STRING).ok_or(MALFORMED)?;
            let key = Ed25519KeyPair::from_seed_unchecked(seed.0).map_err(|_| MALFORMED)?;
            let public = PublicKey::Ed25519(key.public_key().as_ref().to_vec());
            Ok((Secret::Ed25519(key), public))
        }
        _ => Err("unsupported type of private key; use RSA (not RSA-PSS), P-256, P-384, P-521 or Ed25519".into()),
    }
}

/// Parses a PKCS #1 RSAPrivateKey.
fn rsa_key(der: &[u8]) -> Result<(Secret, PublicKey), String> {
    let numbers = Der(der).read(SEQUENCE).and_then(|mut fields| {
        // The version, n, e, d, p and q. The values for the Chinese remainder theorem can be derived.
        let mut numbers = (0..6).map(|_| fields.unsigned()).collect::<Option<Vec<_>>>()?;
        while fields.has(INTEGER) {
            fields.unsigned()?;
        }
        numbers.extend(fields.optional(SEQUENCE)?.all(|primes| primes.read(SEQUENCE)?.unsigned())?);
        numbers[1..].iter().all(|number| !number.is_empty()).then_some(numbers)
    });
    let Some([_, n, e, d, primes @ ..]) = numbers.as_deref() else { return Err(MALFORMED.into()) };
    let public = PublicKey::Rsa(n.to_vec(), e.to_vec());
    public.check_supported()?;
    if let Ok(key) = RsaKeyPair::from_der(der) {
        return Ok((Secret::Rsa(key), public));
    }
    let number = |digits: &&[u8]| BoxedUint::from_be_slice_vartime(digits);
    let primes = primes.iter().map(number).collect();
    let key = rsa::PrivateKey::from_components_with_wide_primes(number(n), number(e), number(d), primes);
    Ok((Secret::UnusualRsa(key.map_err(|why| format!("invalid RSA private key: {why}"))?), public))
}

/// Parses a SEC 1 ECPrivateKey, whose curve may be named outside it. Java omits the public key, and old versions of
/// OpenSSL add or drop leading zeros.
fn ecdsa_key(der: &[u8], curve: Option<&[u8]>) -> Result<(Secret, PublicKey), String> {
    let mut fields = Der(der).read(SEQUENCE).ok_or(MALFORMED)?;
    let digits = fields.small(INTEGER).filter(|version| *version == 1).and_then(|_| fields.read(OCTET_STRING));
    let digits = digits.ok_or(MALFORMED)?.0;
    let curve = curve.or_else(|| fields.read(CONSTRUCTED)?.oid()).and_then(Curve::named);
    let curve = curve.ok_or("unsupported elliptic curve; use P-256, P-384 or P-521, by name")?;
    let mut scalar = [&vec![0; curve.scalar_bytes()], digits].concat();
    require(scalar.drain(..digits.len()).all(|digit| digit == 0)).ok_or(MALFORMED)?;
    macro_rules! point_on {
        ($curve:ident) => {{
            let secret = $curve::SecretKey::from_slice(&scalar).map_err(|_| MALFORMED)?;
            secret.public_key().to_sec1_point(false).as_bytes().to_vec()
        }};
    }
    let (point, algorithm) = match curve {
        Curve::P256 => (point_on!(p256), &ring_signature::ECDSA_P256_SHA256_ASN1_SIGNING),
        Curve::P384 => (point_on!(p384), &ring_signature::ECDSA_P384_SHA384_ASN1_SIGNING),
        Curve::P521 => {
            let key = p521::ecdsa::SigningKey::from_slice(&scalar).map_err(|_| MALFORMED)?;
            let point = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
            return Ok((Secret::P521(key), PublicKey::Ecdsa(curve, point)));
        }
    };
    let key = EcdsaKeyPair::from_private_key_and_public_key(algorithm, &scalar, &point, &SystemRandom::new());
    Ok((Secret::Ecdsa(key.map_err(|_| MALFORMED)?), PublicKey::Ecdsa(curve, point)))
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey").field("public", &self.public).finish_non_exhaustive()
    }
}

impl SigningKey for PrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let is_possible = |(scheme, algorithm): &(_, _)| offered.contains(scheme) && self.public.goes_with(*algorithm);
        let (scheme, algorithm) = SCHEMES.into_iter().find(is_possible)?;
        Some(Box::new(HandshakeSigner { key: self.clone(), scheme, algorithm }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match *self.secret {
            Secret::Rsa(_) | Secret::UnusualRsa(_) => SignatureAlgorithm::RSA,
            Secret::Ecdsa(_) | Secret::P521(_) => SignatureAlgorithm::ECDSA,
            Secret::Ed25519(_) => SignatureAlgorithm::ED25519,
        }
    }
}

/// A key with the scheme that one handshake has chosen.
#[derive(Debug)]
struct HandshakeSigner {
    key: PrivateKey,
    scheme: SignatureScheme,
    algorithm: Algorithm,
}

impl Signer for HandshakeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.key.sign(self.algorithm, message).ok_or_else(|| rustls::Error::General("signing failed".into()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
