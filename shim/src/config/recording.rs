//! Sets up the flight recorder (`--record`), which records a real member's inputs for `detcd-replay`.

use std::path::PathBuf;

use detcd_recording::{PublicKey, Recorder, Settings};

/// The flight recorder's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordConfig {
    /// The directory for the recording.
    pub folder: PathBuf,
    /// The maximum size of the recording in bytes.
    pub bytes_max: u64,
    /// The public key file with which to encrypt the recording.
    pub key: Option<PathBuf>,
}

impl RecordConfig {
    /// Starts the recorder, or returns a one-line error.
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
