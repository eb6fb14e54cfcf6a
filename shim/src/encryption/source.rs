//! Reads master keys from a file or from a command.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use detcd_core::encryption::Keyring;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;

use crate::disk::durable::sync_ancestors;
use crate::disk::fs::{FileKind, OpenMode, fs};

/// The limit on the size of a key file, and on a command's output.
const BYTES_MAX: u64 = 64 << 10;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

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

    /// Prefixes an error with the flag. The command is left out, because it may contain credentials.
    pub(super) fn error(&self, why: &str) -> String {
        match self {
            KeySource::File(path) => format!("--encryption-key-file: {}: {why}", path.display()),
            KeySource::Command(_) => format!("--encryption-key-command: {why}"),
        }
    }

    /// Fsyncs a key file, so that a power loss cannot keep the ciphertext and lose the key. Errors are ignored, because
    /// many secret mounts do not support it.
    pub(super) fn sync(&self) {
        if let KeySource::File(path) = self {
            drop(fs().open(path, OpenMode::Read).and_then(|file| file.sync_all()).and_then(|()| sync_ancestors(path)));
        }
    }

    /// Reads the keys. This blocks, and must not be called from an async task.
    pub(crate) fn read(&self) -> Result<Keyring, String> {
        let bytes = match self {
            KeySource::File(path) => read_file(path),
            KeySource::Command(command) => run(command, COMMAND_TIMEOUT),
        };
        let parsed = bytes.map_err(|error| error.to_string()).and_then(|bytes| super::format::parse(&bytes));
        parsed.map_err(|why| self.error(&why))
    }
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs().metadata(path)?;
    if metadata.kind != FileKind::File || metadata.len > BYTES_MAX {
        return Err(io::Error::other("must be a regular file of at most 64 KiB"));
    }
    fs().read(path)
}

/// Runs a shell command, and returns its output. Its stderr is discarded, because a shell trace would show the key.
fn run(command: &str, timeout: Duration) -> io::Result<Vec<u8>> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut shell = tokio::process::Command::new("/bin/sh");
        shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = shell.process_group(0).spawn()?;
        let output = async {
            let mut bytes = Vec::new();
            child.stdout.take().expect("it is piped").take(BYTES_MAX + 1).read_to_end(&mut bytes).await?;
            if bytes.len() as u64 > BYTES_MAX {
                return Err(io::Error::other("its output exceeds 64 KiB"));
            }
            let status = child.wait().await?;
            let failed = || io::Error::other(format!("failed with {status}; run it in a shell to see its error"));
            status.success().then_some(bytes).ok_or_else(failed)
        };
        let result = tokio::time::timeout(timeout, output).await;
        // A child that has been reaped has no ID.
        if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            kill_process_group(group, Signal::KILL)?;
            child.wait().await?;
        }
        result.unwrap_or_else(|_| Err(io::Error::other(format!("timed out after {timeout:?}"))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_bounded_and_must_succeed() {
        let error = |command, timeout| run(command, timeout).unwrap_err().to_string();
        assert_eq!(run("printf key", COMMAND_TIMEOUT).unwrap(), b"key");
        assert!(error("printf key; exit 3", COMMAND_TIMEOUT).contains("exit status: 3"));
        assert!(error("yes", COMMAND_TIMEOUT).contains("exceeds"));
        assert!(error("sleep 600 | cat", Duration::from_millis(10)).contains("timed out"));
    }
}
