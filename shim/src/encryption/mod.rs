//! Loads and reloads the master keys of encryption at rest. The core does the encrypting.

pub(crate) mod format;
mod source;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::Input;
use detcd_core::encryption::{Encryption, EncryptionState, EncryptionStatus, Entropy, KeyId, Keyring, MasterKey};
use prometheus::IntCounter;

pub use self::source::KeySource;
use crate::runtime::calls::Calls;
use crate::runtime::host::Host;

/// How long reloaded keys must stay the same before they are used.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// The settings of encryption at rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptionConfig {
    /// Where the keys come from.
    pub source: KeySource,
    /// How often they are read again; zero for never.
    pub reload_interval: Duration,
    /// Whether plaintext is rejected.
    pub is_required: bool,
}

impl EncryptionConfig {
    /// Reads the keys, blocking. Unless they are the `known` ones, they are read twice: data would be lost under a key
    /// from a half-written file, or from a command that generates a new one each time.
    pub(crate) fn load(&self, known: Option<&Keyring>) -> Result<Keyring, String> {
        let read = || self.source.read().map(|keyring| Keyring { rejects_plaintext: self.is_required, ..keyring });
        let keyring = read()?;
        if self.is_required && keyring.active.is_none() {
            return Err(self.source.error("the first line is `plaintext`, but --encryption-required is set"));
        }
        if known != Some(&keyring) {
            self.source.sync();
            if read()? != keyring {
                return Err(self.source.error("two consecutive reads returned different keys"));
            }
        }
        Ok(keyring)
    }
}

/// The keys with which a member starts, if it has any.
#[derive(Clone)]
pub(crate) struct Keys {
    host: Host,
    keyring: Option<Keyring>,
}

impl Keys {
    /// Loads the keys, blocking.
    pub(crate) fn load(host: Host, config: Option<&EncryptionConfig>) -> Result<Keys, String> {
        Ok(Keys { host, keyring: config.map(|config| config.load(None)).transpose()? })
    }

    /// Loads the keys on a thread of their own, which does not hold up the exit of the process.
    pub(crate) async fn load_in_background(host: &Host, config: Option<EncryptionConfig>) -> Result<Keys, String> {
        if config.is_none() {
            return Keys::load(host.clone(), None);
        }
        let ((sender, loaded), own) = (tokio::sync::oneshot::channel(), host.clone());
        let load = async move { drop(sender.send(Keys::load(own, config.as_ref()))) };
        host.dedicated("keys", load).map_err(|error| error.to_string())?;
        loaded.await.map_err(|error| error.to_string())?
    }

    /// Returns the keyring for reading, which may be empty.
    pub(crate) fn keyring(&self) -> Keyring {
        self.keyring.clone().unwrap_or_default()
    }

    /// Returns the keyring with fresh entropy, for one writer of the data directory.
    pub(crate) fn for_writing(&self) -> io::Result<Option<Encryption>> {
        let with_entropy = |keyring| Ok(Encryption { keyring, entropy: Entropy::new(self.host.entropy()?) });
        self.keyring.clone().map(with_entropy).transpose()
    }
}

/// Passes each new active key to a running node. This blocks, so it needs a dedicated thread.
pub(crate) async fn reload(config: EncryptionConfig, mut keyring: Keyring, calls: Arc<Calls>, failures: IntCounter) {
    // The keys that a restart may need.
    let mut needed: BTreeSet<KeyId> = keyring.previous.iter().map(MasterKey::id).collect();
    let mut last_error = None;
    while !config.reload_interval.is_zero() && calls.status().phase.takes_part() {
        calls.host().pause(config.reload_interval).await;
        let loaded = config.load(Some(&keyring));
        if let Some(new) = loaded.as_ref().ok().filter(|new| **new != keyring) {
            calls.host().pause(SETTLE_TIME).await;
            if config.load(Some(new)) != loaded {
                continue;
            }
        }
        let key = keyring.active.as_ref().map(MasterKey::id);
        if calls.status().encryption == (EncryptionStatus { key, state: EncryptionState::Complete }) {
            needed.clear();
        }
        needed.extend(key);
        let is_repeated = std::mem::replace(&mut last_error, loaded.clone().err()) == last_error;
        match loaded {
            Ok(loaded) if loaded == keyring => {}
            Ok(loaded) => {
                // The change proceeds nevertheless: only a complete rewrite makes a lost key unnecessary.
                for missing in needed.iter().filter(|id| loaded.get(**id).is_err()) {
                    tracing::warn!(
                        "key-id" = %missing,
                        "next-step" = "list it after the active key until the rewrite is complete",
                        "an encryption key was removed while files may still need it; a restart would fail"
                    );
                }
                calls.enqueue(Input::ActiveKey(loaded.active.clone()));
                keyring = loaded;
            }
            Err(error) => {
                failures.inc();
                if !is_repeated {
                    tracing::warn!(error, "failed to reload encryption keys; keeping the previous ones");
                }
            }
        }
    }
}

/// Logs a change of the node's encryption status.
pub(crate) fn log_status(status: EncryptionStatus) {
    let key = status.key_name();
    match status.state {
        EncryptionState::Disabled => {}
        EncryptionState::Blocked => tracing::warn!(
            "key-id" = key,
            "next-step" = "upgrade all members, and finalize the upgrade",
            "encryption is blocked by the cluster version; still writing plaintext"
        ),
        EncryptionState::Rewriting => {
            tracing::info!("key-id" = key, "rewriting files that do not match the active key")
        }
        EncryptionState::Complete => tracing::info!("key-id" = key, "all files match the active encryption key"),
    }
}
