//! The master keys that a simulated operator gives to a member.

use detcd_core::encryption::{Encryption, Entropy, KEY_BYTES, KeyId, Keyring, MasterKey};

use crate::prng::fill_bytes;

/// There are few keys, so that members share them and return to earlier ones. They are numbered from 1.
pub(crate) const KEYS: u64 = 4;

/// A member's key file. Keys are numbered, and all members draw from the same keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFile {
    /// The active key, or `None` for plaintext.
    pub active: Option<u64>,
    /// The keys that were active since the member last reported a complete rewrite.
    pub previous: Vec<u64>,
    /// Whether the member starts with `--encryption-required`.
    pub is_required: bool,
}

/// Expands a number to the bytes of a key.
pub fn key_bytes(number: u64) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    fill_bytes(number, &mut key);
    key
}

impl KeyFile {
    pub(crate) fn keyring(&self) -> Keyring {
        let key = |number: &u64| MasterKey::new(&key_bytes(*number));
        let previous = self.previous.iter().map(key).collect();
        Keyring { active: self.active.as_ref().map(key), previous, rejects_plaintext: self.is_required }
    }

    /// Returns the ID of the active key, or `None` for plaintext.
    pub fn active_id(&self) -> Option<KeyId> {
        self.active.map(|number| MasterKey::new(&key_bytes(number)).id())
    }

    /// Returns the keyring with the entropy of `draw`.
    pub(crate) fn encryption(&self, draw: u64) -> Encryption {
        Encryption { keyring: self.keyring(), entropy: Entropy::new(key_bytes(draw)) }
    }
}
