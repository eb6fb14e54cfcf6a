//! Loads and reloads the master keys of encryption at rest. The core does the encrypting.

pub(crate) mod format;
mod former_keys;
mod source;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use detcd_core::backup::etcdutl::DATABASE;
use detcd_core::encryption::{Encryption, EncryptionState, EncryptionStatus, Entropy, Keyring, MasterKey};
use detcd_core::{Input, wal};
use prometheus::IntCounter;
use tokio::sync::watch;

use self::format::Appearance;
use self::former_keys::NeededKeys;
pub(crate) use self::former_keys::with_former_keys;
use crate::config::Config;
pub use crate::config::encryption::KeySource;
pub use crate::config::encryption::{EncryptionConfig, KeyFlags};
use crate::config::existing_data::holds_wal;
use crate::disk::wal_dir::{holds_checkpoint, path_of};
use crate::driver::calls::Calls;
use crate::os::fs::fs;
use crate::os::host::Host;

/// How long reloaded keys must stay the same before they are used.
const SETTLE_TIME: Duration = Duration::from_millis(250);

impl KeyFlags {
    /// Reads the keys. There are none without a flag.
    pub(crate) fn keyring(&self) -> Result<Keyring, String> {
        let source = KeySource::of_flags(self.file.as_deref(), self.command.as_deref());
        let source = source.map_err(|why| format!("--encryption-key-file: {why}"))?;
        Ok(source.map(|source| source.read()).transpose()?.map(|(keyring, _)| keyring).unwrap_or_default())
    }
}

/// The occasion on which keys are loaded.
#[derive(Clone, Copy)]
enum Occasion<'a> {
    /// A start or a restore. If the data is encrypted, a wrong key fails to open it.
    Start { is_encrypted: bool },
    /// A reload, while these keys are in use.
    Reload(&'a Keyring),
}

impl EncryptionConfig {
    /// Reads the keys, blocking. Data encrypted under a key that cannot be obtained again is lost, so new keys are read
    /// twice, which rules out a half-written file and a command that generates a key each time. Keys that look like a
    /// 32-byte error message of a key service are rejected, too.
    fn load(&self, occasion: Occasion<'_>) -> Result<Keyring, String> {
        let read = || {
            let (keyring, appearance) = self.source.read()?;
            Ok::<_, String>((Keyring { rejects_plaintext: self.is_required, ..keyring }, appearance))
        };
        let (keyring, appearance) = read()?;
        let is_suspect = match occasion {
            Occasion::Reload(known) => appearance != Appearance::Key && keyring.active != known.active,
            // Only a command is suspect: a file that holds a passphrase still holds it at the next start.
            Occasion::Start { is_encrypted } => {
                appearance == Appearance::Message && !is_encrypted && matches!(self.source, KeySource::Command(_))
            }
        };
        if appearance == Appearance::Message && !is_suspect && matches!(occasion, Occasion::Start { .. }) {
            tracing::warn!(
                "next-step" = "check that it is no error message, keep a copy, and change to a random key",
                "the encryption key is text"
            );
        }
        if is_suspect {
            return Err(self.source.error(
                "the new key is text, such as an error message, and not random; nothing was encrypted with it. Check \
                 the key service, or generate a key with `openssl rand -hex 32`",
            ));
        }
        if self.is_required && keyring.active.is_none() {
            return Err(self.source.error("the first line is `plaintext`, but --encryption-required is set"));
        }
        if !matches!(occasion, Occasion::Reload(known) if *known == keyring) {
            self.source.sync();
            if read()?.0 != keyring {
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
    /// The keys in the key file, without the former keys of the data directory.
    given: Keyring,
}

impl Keys {
    /// Loads the keys, blocking. `is_encrypted` is whether they have to open data that is encrypted already.
    pub(crate) fn load(host: Host, config: Option<&EncryptionConfig>, is_encrypted: bool) -> Result<Keys, String> {
        let keyring = config.map(|config| config.load(Occasion::Start { is_encrypted })).transpose()?;
        Ok(Keys { host, given: keyring.clone().unwrap_or_default(), keyring })
    }

    /// Loads a member's keys on a thread of their own, which does not hold up the exit of the process.
    pub(crate) async fn load_in_background(host: &Host, member: &Config) -> Result<Keys, String> {
        let Some(config) = member.encryption.clone() else { return Keys::load(host.clone(), None, false) };
        let is_encrypted = may_be_encrypted(&member.data_dir, member.wal_dir.as_deref());
        let ((sender, loaded), own) = (tokio::sync::oneshot::channel(), host.clone());
        let data_dir = member.data_dir.clone();
        let with_former = move |keys: Keys| Keys { keyring: Some(with_former_keys(keys.keyring(), &data_dir)), ..keys };
        let load = async move { drop(sender.send(Keys::load(own, Some(&config), is_encrypted).map(with_former))) };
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

/// Returns whether a directory has detcd's data, and no valid watermark says that it is plaintext.
pub(crate) fn may_be_encrypted(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let wal_dir = wal_dir.map_or_else(|| data_dir.join(wal::WAL_DIR), Path::to_path_buf);
    match fs().read(&path_of(data_dir, &wal_dir, wal::MARKS_FILE)) {
        Ok(marks) => !wal::is_plaintext(&marks),
        Err(_) => holds_checkpoint(data_dir) || holds_wal(&wal_dir) && !fs().exists(&data_dir.join(DATABASE)),
    }
}

/// Passes each new active key to a running node, and the keys to `current`. This blocks, so it needs its own thread.
pub(crate) async fn reload(
    config: EncryptionConfig,
    (keys, data_dir): (Keys, PathBuf),
    current: watch::Sender<Keyring>,
    calls: Arc<Calls>,
    failures: IntCounter,
) {
    let mut needed = NeededKeys::new(&data_dir, &keys.keyring());
    let mut keyring = keys.given;
    let mut last_error = None;
    while !config.reload_interval.is_zero() && calls.status().phase.takes_part() {
        calls.host().pause(config.reload_interval).await;
        let loaded = config.load(Occasion::Reload(&keyring));
        if let Some(new) = loaded.as_ref().ok().filter(|new| **new != keyring) {
            calls.host().pause(SETTLE_TIME).await;
            if config.load(Occasion::Reload(new)) != loaded {
                continue;
            }
        }
        let key = keyring.active.as_ref().map(MasterKey::id);
        if calls.status().encryption == (EncryptionStatus { key, state: EncryptionState::Complete }) {
            needed.reduce_to(keyring.active.as_ref());
        }
        let is_repeated = std::mem::replace(&mut last_error, loaded.clone().err()) == last_error;
        match loaded {
            Ok(loaded) if loaded == keyring => {}
            Ok(loaded) => {
                needed.change_to(&loaded, calls.host());
                calls.host().blocked().await;
                calls.enqueue(Input::ActiveKey(loaded.active.clone()));
                current.send_replace(loaded.clone());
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
