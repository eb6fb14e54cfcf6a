//! `--record`: the flight recorder of a real member.

use std::path::PathBuf;

use detcd_recording::{PublicKey, Recorder, Settings};

/// What the flags say of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordConfig {
    /// Where the recording goes.
    pub folder: PathBuf,
    /// How much it may take.
    pub bytes_max: u64,
    /// The file with the key to which it is encrypted.
    pub key: Option<PathBuf>,
}

impl RecordConfig {
    /// Begins to record; or says in one line why not.
    pub(crate) fn begin(&self) -> Result<Recorder, String> {
        let key = self.key.as_deref().map(PublicKey::read).transpose();
        let settings = Settings {
            folder: self.folder.clone(),
            bytes_max: self.bytes_max,
            key: key.map_err(|why| format!("--record-public-key: {why}"))?,
            warn: |what| tracing::warn!("{what}"),
        };
        Recorder::new(settings).map_err(|error| format!("--record: {}: {error}", self.folder.display()))
    }
}
