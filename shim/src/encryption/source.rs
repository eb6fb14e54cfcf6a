//! Reads master keys from a file or from a command.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use detcd_core::encryption::Keyring;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;

use super::format::Appearance;
use crate::config::encryption::KeySource;
use crate::os::durable::sync_ancestors;
use crate::os::environment;
use crate::os::fs::{FileKind, OpenMode, fs};
use crate::os::shell::{SHELL, has_shell, program, words};

/// The limit on the size of a key file, and on a command's output.
const BYTES_MAX: u64 = 64 << 10;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

impl KeySource {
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
    pub(crate) fn read(&self) -> Result<(Keyring, Appearance), String> {
        let bytes = match self {
            KeySource::File(path) => read_file(path),
            KeySource::Command(command) => words(command, has_shell()).and_then(|words| match environment::current() {
                Some(environment) => environment.run_program(&words),
                None => run(&words, COMMAND_TIMEOUT),
            }),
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

/// Runs a program, and returns its output. Its stderr is discarded, because a shell trace would show the key.
fn run(words: &[String], timeout: Duration) -> io::Result<Vec<u8>> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut program = program(words);
        program.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = program.process_group(0).spawn().map_err(|error| match words[0].as_str() {
            SHELL => io::Error::other(format!("cannot run {SHELL}: {error}")),
            _ => io::Error::other(format!(
                "cannot run its program: {error}; there is no {SHELL}, so it cannot be a shell script, and its \
                 libraries must be installed"
            )),
        })?;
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
            // macOS refuses to signal a group whose processes have all exited.
            if let Err(error) = kill_process_group(group, Signal::KILL)
                && child.try_wait()?.is_none()
            {
                return Err(error.into());
            }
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
        let run = |command, timeout| run(&words(command, true).unwrap(), timeout);
        let error = |command, timeout| run(command, timeout).unwrap_err().to_string();
        assert_eq!(run("printf key", COMMAND_TIMEOUT).unwrap(), b"key");
        assert!(error("printf key; exit 3", COMMAND_TIMEOUT).contains("exit status: 3"));
        assert!(error("yes", COMMAND_TIMEOUT).contains("exceeds"));
        assert!(error("sleep 600 | cat", Duration::from_millis(10)).contains("timed out"));
    }

    #[test]
    fn without_a_shell_a_command_is_one_program_with_literal_arguments() {
        let run = |command| words(command, false).and_then(|words| run(&words, COMMAND_TIMEOUT));
        assert_eq!(run("printf '%s|' \"a b\" 'c&$d' e\\ f\n").unwrap(), b"a b|c&$d|e f|");
        for command in ["", "printf a | cat", "printf $SECRET", "printf 'a", "SECRET=1 printf a", "/no/such/program"] {
            let error = run(command).unwrap_err().to_string();
            assert!(error.contains("there is no /bin/sh") && !error.contains("SECRET"), "{command}: {error}");
        }
    }
}
