//! Where the master keys of encryption at rest come from.

use std::path::PathBuf;
use std::time::Duration;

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

/// The key flags of a subcommand that only reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFlags {
    /// The value of `--encryption-key-file`.
    pub file: Option<String>,
    /// The value of `--encryption-key-command`.
    pub command: Option<String>,
}

/// Where master keys come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// `--encryption-key-file`.
    File(PathBuf),
    /// `--encryption-key-command`.
    Command(String),
}

impl KeySource {
    /// Returns the source that the two flags name, if any. Fails if both are set.
    pub(crate) fn of_flags(file: Option<&str>, command: Option<&str>) -> Result<Option<KeySource>, &'static str> {
        match (file, command) {
            (Some(_), Some(_)) => Err("cannot be combined with --encryption-key-command"),
            (Some(file), None) => Ok(Some(KeySource::File(file.into()))),
            (None, command) => Ok(command.map(|command| KeySource::Command(command.into()))),
        }
    }
}
