//! The private keys of a run. Keys and signatures are deterministic, so certificates and tokens repeat from run to run.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use detcd_sim::key_file::key_bytes;
use detcd_sim::prng::fill_bytes;
use p256::ecdsa::signature::Signer as _;
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::settings::KeyKind;

/// A PKCS #8 Ed25519 key, up to its 32-byte seed.
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
/// Generating an RSA key takes longer than a run, so there is only this one, from `openssl genpkey`.
const RSA: &[u8] = include_bytes!("test-only-rsa.der");

/// The OID of a curve, and the length of its scalars in bytes.
type Curve = (&'static [u8], u8);
const P256: Curve = (&[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7], 32);
const P384: Curve = (&[0x2b, 0x81, 4, 0, 0x22], 48);
const P521: Curve = (&[0x2b, 0x81, 4, 0, 0x23], 66);

pub(crate) struct Key {
    signer: Signer,
    public: Vec<u8>,
    pub der: PrivateKeyDer<'static>,
}

/// Signs with ring, or with a deterministic ECDSA implementation, because ring's ECDSA draws real entropy.
enum Signer {
    Ring(Box<KeyPair>),
    P256(p256::ecdsa::SigningKey),
    P384(p384::ecdsa::SigningKey),
}

impl Key {
    /// Returns the key with this number.
    pub fn new(kind: KeyKind, number: u8) -> Key {
        let ring = |der: Vec<u8>, algorithm| {
            let der = PrivatePkcs8KeyDer::from(der);
            let pair = KeyPair::from_pkcs8_der_and_sign_algo(&der, algorithm).expect("a valid key");
            Key { public: pair.der_bytes().to_vec(), signer: Signer::Ring(Box::new(pair)), der: der.into() }
        };
        macro_rules! ecdsa {
            ($module:ident, $curve:ident) => {{
                let key = $module::ecdsa::SigningKey::from_slice(&scalar($curve, number)).expect("a valid scalar");
                let public = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
                Key { signer: Signer::$curve(key), public, der: PrivateKeyDer::Sec1(sec1($curve, number).into()) }
            }};
        }
        match kind {
            KeyKind::Ed25519 => ring([&PKCS8_PREFIX[..], &key_bytes(number.into())].concat(), &rcgen::PKCS_ED25519),
            KeyKind::Rsa => ring(RSA.to_vec(), &rcgen::PKCS_RSA_SHA256),
            KeyKind::P256 => ecdsa!(p256, P256),
            KeyKind::P384 => ecdsa!(p384, P384),
        }
    }

    pub fn pem(&self) -> String {
        let label = if matches!(self.der, PrivateKeyDer::Sec1(_)) { "EC PRIVATE KEY" } else { "PRIVATE KEY" };
        pem(label, self.der.secret_der())
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match &self.signer {
            Signer::Ring(pair) => pair.algorithm(),
            Signer::P256(_) => &rcgen::PKCS_ECDSA_P256_SHA256,
            Signer::P384(_) => &rcgen::PKCS_ECDSA_P384_SHA384,
        }
    }
}

impl SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        match &self.signer {
            Signer::Ring(pair) => pair.sign(message),
            Signer::P256(key) => Ok(p256::ecdsa::Signature::to_der(&key.sign(message)).as_bytes().to_vec()),
            Signer::P384(key) => Ok(p384::ecdsa::Signature::to_der(&key.sign(message)).as_bytes().to_vec()),
        }
    }
}

/// Returns a P-521 key. It is the only curve on which the server's own signatures are deterministic.
pub(crate) fn p521_pem() -> String {
    pem("EC PRIVATE KEY", &sec1(P521, 1))
}

fn scalar((_, length): Curve, number: u8) -> Vec<u8> {
    let mut scalar = vec![0; length.into()];
    // The first byte keeps it below the order of the curve.
    fill_bytes(number.into(), &mut scalar[1..]);
    scalar
}

/// Encodes an `ECPrivateKey` (SEC 1, section C.4) without its public key.
fn sec1(curve: Curve, number: u8) -> Vec<u8> {
    let field = |tag: u8, contents: &[u8]| [&[tag, contents.len() as u8], contents].concat();
    field(0x30, &[field(2, &[1]), field(4, &scalar(curve, number)), field(0xa0, &field(6, curve.0))].concat())
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
