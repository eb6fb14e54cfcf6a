//! The keys and the cipher of encryption at rest. docs/reference/encryption.md specifies the construction.
//!
//! No type here can be serialized, and none shows a secret in its `Debug` output.
//!
//! Each wrapped data key is stored in the file that it encrypts. A separate key registry would need its own crash
//! safety, and its corruption would lose all files at once.

use std::fmt;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};

/// The size of a master key, of a data key, and of the entropy for one boot.
pub const KEY_BYTES: usize = 32;
/// The size of an authentication tag.
pub(crate) const TAG_BYTES: usize = 16;
/// The size of a wrapped data key with its master key ID, salt and tag.
pub(crate) const ENVELOPE_BYTES: usize = ID_BYTES + SALT_BYTES + KEY_BYTES + TAG_BYTES;
/// The first cluster version whose releases can all read encrypted files.
pub(crate) const READABLE_SINCE: u64 = 5;

/// The purpose of the data key that seals former master keys.
const FORMER_KEYS: &[u8] = b"former keys";

const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 16;

/// The public identifier of a master key. It is a one-way function of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u64);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A key that wraps data keys. Cheap to clone, and compared by ID.
#[derive(Clone)]
pub struct MasterKey {
    id: KeyId,
    secret: Arc<Prk>,
    /// The bytes that it was created from, for [`Encryption::seal_previous`].
    source: Arc<[u8; KEY_BYTES]>,
}

impl MasterKey {
    /// Creates a master key from uniformly random bytes.
    pub fn new(bytes: &[u8; KEY_BYTES]) -> MasterKey {
        let secret = Arc::new(Salt::new(HKDF_SHA256, b"detcd encryption at rest 1").extract(bytes));
        MasterKey { id: KeyId(u64::from_be_bytes(expand(&secret, &[b"id"]))), secret, source: Arc::new(*bytes) }
    }

    /// Returns the key's public identifier.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Returns the key that encrypts archives in its place. It has the same ID. An archive stores former ones, which
    /// reveal nothing of their master keys.
    pub(crate) fn for_archive(&self) -> MasterKey {
        MasterKey::of_archive_secret(self.id, &self.archive_secret()).expect("it has the right length")
    }

    /// Returns the bytes from which [`MasterKey::for_archive`] is derived.
    pub(crate) fn archive_secret(&self) -> [u8; KEY_BYTES] {
        expand(&self.secret, &[b"archive"])
    }

    /// Returns the archive key for the result of [`MasterKey::archive_secret`].
    pub(crate) fn of_archive_secret(id: KeyId, secret: &[u8]) -> Option<MasterKey> {
        Some(MasterKey { id, ..MasterKey::new(secret.try_into().ok()?) })
    }

    /// Returns the single-use key that wraps the data key with this salt.
    fn wrapping_key(&self, salt: &[u8]) -> Cipher {
        Cipher::new(&expand::<KEY_BYTES>(&self.secret, &[b"wrap", salt]))
    }
}

impl PartialEq for MasterKey {
    fn eq(&self, other: &MasterKey) -> bool {
        self.id == other.id
    }
}

impl Eq for MasterKey {}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MasterKey({})", self.id)
    }
}

/// HKDF-Expand, for at most one block.
fn expand<const N: usize>(secret: &Prk, info: &[&[u8]]) -> [u8; N] {
    let mut block = [0; KEY_BYTES];
    secret.expand(info, HKDF_SHA256).and_then(|output| output.fill(&mut block)).expect("one block of SHA-256");
    *block.first_chunk().expect("at most one block")
}

/// The master keys of a member. The default has none, and reads and writes plaintext.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyring {
    /// The key for new data, or `None` to write plaintext.
    pub active: Option<MasterKey>,
    /// Keys that existing files may still need.
    pub previous: Vec<MasterKey>,
    /// Whether plaintext data is an error. It is not authenticated, so anyone could have written it.
    pub rejects_plaintext: bool,
}

impl Keyring {
    /// Returns the key with this ID.
    ///
    /// # Errors
    /// Fails if the keyring lacks it.
    pub fn get(&self, id: KeyId) -> Result<&MasterKey, KeyError> {
        let all = || self.active.iter().chain(&self.previous);
        let missing = || KeyError::Missing { needed: id, given: all().map(MasterKey::id).collect() };
        all().find(|key| key.id == id).ok_or_else(missing)
    }

    /// Adds the keys in the result of [`Encryption::seal_previous`], if one of these keys opens it.
    #[must_use]
    pub fn with_sealed(mut self, sealed: &[u8]) -> Keyring {
        let opened = sealed.split_at_checked(ENVELOPE_BYTES).and_then(|(envelope, message)| {
            let mut message = message.to_vec();
            let length = self.unwrap(envelope, FORMER_KEYS).ok()?.open(Position::default(), 0, &mut message).ok()?;
            Some(message[..length].as_chunks().0.iter().map(MasterKey::new).collect::<Vec<_>>())
        });
        for key in opened.unwrap_or_default() {
            if self.get(key.id).is_err() {
                self.previous.push(key);
            }
        }
        self
    }

    /// Returns the key with which a member starts to write at this cluster version. It stays with plaintext while it
    /// could be rolled back to a release without encryption, unless it `is_exempt` or rejects plaintext.
    pub(crate) fn key_at(&self, version: u64, is_exempt: bool) -> Option<MasterKey> {
        self.active.clone().filter(|_| is_exempt || self.rejects_plaintext || version >= READABLE_SINCE)
    }

    /// Unwraps a data key that was generated for `purpose`.
    pub(crate) fn unwrap(&self, envelope: &[u8], purpose: &[u8]) -> Result<ReadKey, KeyError> {
        let mut envelope: [u8; ENVELOPE_BYTES] = envelope.try_into().or(Err(KeyError::Forged))?;
        let (id, rest) = envelope.split_first_chunk_mut().expect("an envelope starts with an ID");
        let (salt, wrapped) = rest.split_at_mut(SALT_BYTES);
        let master = self.get(KeyId(u64::from_be_bytes(*id)))?.clone();
        let cipher = Cipher::new(master.wrapping_key(salt).open(Position::default(), purpose, wrapped)?);
        Ok(ReadKey { master, cipher })
    }
}

/// 256 random bits from which data keys are derived. It is not `Clone`, because a second use would repeat nonces.
pub struct Entropy {
    bytes: [u8; KEY_BYTES],
    generated: u64,
}

impl Entropy {
    /// Takes bytes from a cryptographic generator. They must be fresh for each call.
    pub fn new(bytes: [u8; KEY_BYTES]) -> Entropy {
        Entropy { bytes, generated: 0 }
    }

    /// Derives a new data key, and wraps it with `master`. It unwraps only for the same `purpose`.
    pub(crate) fn generate(&mut self, master: &MasterKey, purpose: &[u8]) -> WriteKey {
        self.generated += 1;
        let number = self.generated.to_be_bytes();
        let salt: [u8; SALT_BYTES] = expand(&master.secret, &[b"salt", &self.bytes, &number]);
        let mut key: [u8; KEY_BYTES] = expand(&master.secret, &[b"data", &self.bytes, &number]);
        let cipher = Cipher::new(&key);
        let tag = master.wrapping_key(&salt).seal(Position::default(), purpose, &mut key);
        let envelope = [&master.id.0.to_be_bytes()[..], &salt, &key, &tag].concat();
        WriteKey { master: master.clone(), envelope, cipher, next_offset: 0 }
    }
}

impl fmt::Debug for Entropy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Entropy")
    }
}

/// What a driver supplies each time that it opens a data directory for writing.
#[derive(Debug)]
pub struct Encryption {
    /// The master keys.
    pub keyring: Keyring,
    /// The source of the data keys.
    pub entropy: Entropy,
}

impl Encryption {
    /// Encrypts the previous keys with the active key, if there is one.
    pub fn seal_previous(mut self) -> Option<Vec<u8>> {
        let mut key = self.entropy.generate(&self.keyring.active?, FORMER_KEYS);
        let secret: Vec<u8> = self.keyring.previous.iter().flat_map(|key| *key.source).collect();
        let mut sealed = key.envelope.clone();
        key.seal(Position::default(), &[], &secret, &mut sealed);
        Some(sealed)
    }
}

/// Where a message lies in its file. This is its nonce, so a message cannot be moved.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    pub(crate) offset: u64,
    /// The running checksum of everything before the message.
    pub(crate) crc: u32,
}

impl Position {
    fn nonce(self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.offset.to_le_bytes());
        nonce[8..].copy_from_slice(&self.crc.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

/// AES-256-GCM. ring's `Debug` shows only the algorithm.
#[derive(Debug)]
struct Cipher(Box<LessSafeKey>);

impl Cipher {
    fn new(key: &[u8]) -> Cipher {
        Cipher(Box::new(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("a key has 32 bytes"))))
    }

    fn seal(&self, at: Position, associated: &[u8], secret: &mut [u8]) -> [u8; TAG_BYTES] {
        let tag = self.0.seal_in_place_separate_tag(at.nonce(), Aad::from(associated), secret);
        tag.expect("a message is shorter than 64 GiB").as_ref().try_into().expect("a tag has 16 bytes")
    }

    fn open<'a>(&self, at: Position, associated: &[u8], sealed: &'a mut [u8]) -> Result<&'a [u8], KeyError> {
        Ok(self.0.open_in_place(at.nonce(), Aad::from(associated), sealed).or(Err(KeyError::Forged))?)
    }
}

/// A data key that this boot has generated for one file. A key that was read from disk never encrypts.
#[derive(Debug)]
pub(crate) struct WriteKey {
    pub(crate) master: MasterKey,
    /// The wrapped key, for [`Keyring::unwrap`].
    pub(crate) envelope: Vec<u8>,
    cipher: Cipher,
    next_offset: u64,
}

impl WriteKey {
    /// Appends `associated` as it is, `secret` encrypted, and a tag over both.
    pub(crate) fn seal(&mut self, at: Position, associated: &[u8], secret: &[u8], out: &mut Vec<u8>) {
        assert!(at.offset >= self.next_offset, "offsets increase, so that no nonce is repeated");
        self.next_offset = at.offset + 1;
        out.extend_from_slice(associated);
        let start = out.len();
        out.extend_from_slice(secret);
        let tag = self.cipher.seal(at, associated, &mut out[start..]);
        out.extend_from_slice(&tag);
    }

    /// Ends the writing, and returns the envelope and the key that reads what was written.
    pub(crate) fn finish(self) -> (Vec<u8>, ReadKey) {
        (self.envelope, ReadKey { master: self.master, cipher: self.cipher })
    }
}

/// A data key that was unwrapped from a file.
#[derive(Debug)]
pub(crate) struct ReadKey {
    pub(crate) master: MasterKey,
    cipher: Cipher,
}

impl ReadKey {
    /// Authenticates and decrypts a message in place, and returns its length without the tag. After an error, the
    /// contents of `message` are unspecified.
    pub(crate) fn open(&self, at: Position, associated_bytes: usize, message: &mut [u8]) -> Result<usize, KeyError> {
        let (associated, sealed) = message.split_at_mut_checked(associated_bytes).ok_or(KeyError::Forged)?;
        Ok(associated_bytes + self.cipher.open(at, associated, sealed)?.len())
    }
}

/// The reason why data with a valid checksum is rejected. None of these starts a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyError {
    /// The keyring lacks the master key.
    Missing {
        /// The key that the data needs.
        needed: KeyId,
        /// The keys in the keyring.
        given: Vec<KeyId>,
    },
    /// The authentication tag is wrong.
    Forged,
    /// The data is not encrypted, and [`Keyring::rejects_plaintext`] is set.
    Plaintext,
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyError::Missing { needed, given } if given.is_empty() => write!(
                f,
                "it is encrypted with key {needed}, but no key was given; set --encryption-key-file or \
                 --encryption-key-command"
            ),
            KeyError::Missing { needed, given } => {
                let given: Vec<String> = given.iter().map(KeyId::to_string).collect();
                write!(f, "wrong encryption key: it needs key {needed}, but got {}", given.join(", "))
            }
            KeyError::Forged => f.write_str(
                "authentication failed although the checksum is valid; the file may have been tampered with",
            ),
            KeyError::Plaintext => f.write_str("it is not encrypted, and --encryption-required is set"),
        }
    }
}

impl std::error::Error for KeyError {}

/// How far a member's files match its active key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EncryptionState {
    /// The member has no keyring, or is not running.
    #[default]
    Disabled,
    /// The member writes plaintext until the cluster version rises, so that its upgrade can still be rolled back.
    Blocked,
    /// Some files may not match the active key yet.
    Rewriting,
    /// All files match the active key, even after a power loss. No previous key is needed.
    Complete,
}

impl EncryptionState {
    /// Returns the name in status responses, metrics and the log.
    pub fn name(self) -> &'static str {
        match self {
            EncryptionState::Disabled => "disabled",
            EncryptionState::Blocked => "blocked",
            EncryptionState::Rewriting => "rewriting",
            EncryptionState::Complete => "complete",
        }
    }
}

/// A member's active key, and the progress of rewriting its files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EncryptionStatus {
    /// The active key, or `None` for plaintext.
    pub key: Option<KeyId>,
    /// The progress.
    pub state: EncryptionState,
}

impl EncryptionStatus {
    /// Returns the ID of the active key in hexadecimal, or `plaintext`.
    pub fn key_name(self) -> String {
        self.key.map_or("plaintext".into(), |key| key.to_string())
    }
}
