//! Keeps the keys that have left the key file while files may still need them. They are stored in the data directory,
//! encrypted with the active key, until the rewrite is complete.

use std::io;
use std::path::{Path, PathBuf};

use detcd_core::encryption::{Encryption, Entropy, Keyring, MasterKey};

use crate::os::durable;
use crate::os::fs::fs;
use crate::os::host::Host;

const FILE: &str = "former-keys";

/// Returns `keyring` with the former keys in `data_dir`. If they cannot be read, the data names the key that it lacks.
pub(crate) fn with_former_keys(keyring: Keyring, data_dir: &Path) -> Keyring {
    if keyring == Keyring::default() {
        return keyring;
    }
    keyring.with_sealed(&fs().read(&data_dir.join(FILE)).unwrap_or_default())
}

/// The keys that a restart of a running member may need.
pub(super) struct NeededKeys {
    file: PathBuf,
    keys: Vec<MasterKey>,
    may_have_file: bool,
}

impl NeededKeys {
    pub fn new(data_dir: &Path, keyring: &Keyring) -> NeededKeys {
        let keys = keyring.active.iter().chain(&keyring.previous).cloned().collect();
        NeededKeys { file: data_dir.join(FILE), keys, may_have_file: true }
    }

    /// Forgets all keys but `active`, which all files match.
    pub fn reduce_to(&mut self, active: Option<&MasterKey>) {
        self.keys = active.into_iter().cloned().collect();
        if self.may_have_file {
            self.may_have_file = fs().exists(&self.file) && fs().remove_file(&self.file).is_err();
        }
    }

    /// Prepares the change to `new`, by storing the needed keys that it lacks.
    pub fn change_to(&mut self, new: &Keyring, host: &Host) {
        let missing: Vec<MasterKey> = self.keys.iter().filter(|key| new.get(key.id()).is_err()).cloned().collect();
        self.keys.extend(new.active.clone().filter(|active| !self.keys.contains(active)));
        if missing.is_empty() {
            return;
        }
        self.may_have_file = true;
        // The change proceeds nevertheless: only a complete rewrite makes a lost key unnecessary.
        if let Err(error) = self.store(Keyring { previous: missing.clone(), ..new.clone() }, host) {
            tracing::warn!(
                "key-id" = missing.iter().map(|key| key.id().to_string()).collect::<Vec<_>>().join(", "),
                %error,
                "next-step" = "list it after the active key until the rewrite is complete",
                "cannot keep an encryption key that files may still need; a restart would fail"
            );
        }
    }

    fn store(&self, keyring: Keyring, host: &Host) -> io::Result<()> {
        let sealed = Encryption { keyring, entropy: Entropy::new(host.entropy()?) }.seal_previous();
        durable::replace(&self.file, &sealed.ok_or_else(|| io::Error::other("no active key is left to encrypt it"))?)
    }
}
