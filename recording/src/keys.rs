//! Encryption to a public key: HPKE (RFC 9180) with X25519, HKDF-SHA256 and ChaCha20-Poly1305. Each stretch has a
//! context of its own, in which its blocks are sealed in order.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use hpke::aead::{AeadCtxR, AeadCtxS, ChaCha20Poly1305};
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256 as X25519;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable as _};

const INFO: &[u8] = b"detcd-recording";
/// What stands before the 32 bytes of a key (RFC 8410, sections 4 and 7).
const PUBLIC: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x6e\x03\x21\x00";
const PRIVATE: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x6e\x04\x22\x04\x20";

pub(crate) type Sealer = AeadCtxS<ChaCha20Poly1305, HkdfSha256, X25519>;
pub(crate) type Opener = AeadCtxR<ChaCha20Poly1305, HkdfSha256, X25519>;

/// What a recording is encrypted to.
#[derive(Clone)]
pub struct PublicKey(<X25519 as Kem>::PublicKey);

/// What opens it.
#[derive(Clone)]
pub struct PrivateKey(<X25519 as Kem>::PrivateKey);

impl PublicKey {
    /// Reads one from a PEM file.
    ///
    /// # Errors
    /// One line that says how to make one.
    pub fn read(path: &Path) -> Result<PublicKey, String> {
        read(path, PUBLIC, "public X25519 key, as `openssl pkey -pubout` writes it").map(PublicKey)
    }

    /// A new context, and what its reader needs beside the private key.
    pub(crate) fn sealer(&self) -> Option<(Vec<u8>, Sealer)> {
        let (told, sealer) = hpke::setup_sender(&OpModeS::Base, &self.0, INFO).ok()?;
        Some((<X25519 as Kem>::EncappedKey::to_bytes(&told).to_vec(), sealer))
    }
}

impl PrivateKey {
    /// Reads one from a PEM file.
    ///
    /// # Errors
    /// One line that says what it has to be.
    pub fn read(path: &Path) -> Result<PrivateKey, String> {
        read(path, PRIVATE, "private key as `openssl genpkey -algorithm x25519` writes it").map(PrivateKey)
    }

    /// The public key that belongs to it.
    pub fn public(&self) -> PublicKey {
        PublicKey(X25519::sk_to_pk(&self.0))
    }

    pub(crate) fn opener(&self, told: &[u8]) -> Option<Opener> {
        hpke::setup_receiver(&OpModeR::Base, &self.0, &Deserializable::from_bytes(told).ok()?, INFO).ok()
    }
}

fn read<K: Deserializable>(path: &Path, prefix: &[u8], wanted: &str) -> Result<K, String> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|file| file.take(1 << 16).read_to_end(&mut text));
    read.map_err(|error| format!("{}: {error}", path.display()))?;
    let key = pem::parse(text).ok().and_then(|pem| K::from_bytes(pem.contents().strip_prefix(prefix)?).ok());
    key.ok_or_else(|| format!("{}: this is no {wanted}", path.display()))
}
