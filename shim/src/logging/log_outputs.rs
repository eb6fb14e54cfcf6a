//! Writes log lines to the destinations of `--log-outputs`: stderr, stdout, the systemd journal and files.
//!
//! Each line is written with one unbuffered write. A line that the journal or a file does not take goes to stderr
//! instead. The node's thread must not block on a destination, so it queues its lines. Every other thread writes the
//! queue before its own line, which keeps the order and loses nothing at exit.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "log outputs are not simulated")]

use std::cell::OnceCell;
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::log_rotation::LogFile;
pub use crate::config::logging::Rotation;
pub use crate::config::logging::{LogConfig, LogOutput};
use crate::os::host::Host;

/// The socket of journald's native protocol.
const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// The destinations of the global logger. Until they are opened, it writes to stderr.
static SINKS: OnceLock<Vec<Sink>> = OnceLock::new();

/// The maximum number of queued lines. Further ones are dropped and counted.
const QUEUED_LINES_MAX: usize = 4_096;
static QUEUE: Mutex<Queue> = Mutex::new(Queue { lines: Vec::new(), dropped: 0 });
/// Held by the thread that writes to the destinations.
static WRITING: Mutex<()> = Mutex::new(());

thread_local! {
    /// On a thread that queues its lines, wakes the thread that writes them.
    static WAKE: OnceCell<SyncSender<()>> = const { OnceCell::new() };
}

struct Queue {
    lines: Vec<(Level, Vec<u8>)>,
    dropped: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes the calling thread queue its lines, and starts a thread that writes them until the caller ends.
pub(crate) fn queue_on_this_thread(host: &Host) -> io::Result<()> {
    if host.simulated().is_some() {
        return Ok(());
    }
    let (wake, woken) = sync_channel(1);
    host.thread("log", move || {
        for () in woken {
            drop(write_queued());
            let dropped = std::mem::take(&mut lock(&QUEUE).dropped);
            if dropped > 0 {
                tracing::warn!(dropped, "dropped log lines because a log output was blocked");
            }
        }
    })?;
    WAKE.with(|own| drop(own.set(wake)));
    Ok(())
}

/// Writes the queued lines, and returns the lock under which the caller can add its own.
fn write_queued() -> MutexGuard<'static, ()> {
    let writing = lock(&WRITING);
    let lines = std::mem::take(&mut lock(&QUEUE).lines);
    lines.iter().for_each(|(level, line)| drop(write_to_sinks(*level, line)));
    writing
}

fn write_to_sinks(level: Level, line: &[u8]) -> io::Result<()> {
    let sinks = SINKS.get().map_or(&[][..], Vec::as_slice);
    let failures = sinks.iter().filter(|sink| sink.write(level, line).is_err()).count();
    if sinks.is_empty() || failures > 0 && !sinks.iter().any(|sink| matches!(sink, Sink::Stderr)) {
        io::stderr().write_all(line)?;
    }
    Ok(())
}

/// Opens the destinations of the global logger. Only the first call in a process takes effect.
///
/// Returns a message for each destination that cannot be opened, and uses stderr in its place. Released versions
/// ignored the flag, so such a member must keep starting.
pub fn open(config: &LogConfig) -> Vec<String> {
    let open = |output: &LogOutput| match output {
        LogOutput::Stderr => Ok(Sink::Stderr),
        LogOutput::Stdout => Ok(Sink::Stdout),
        LogOutput::Journal => UnixDatagram::unbound()
            .map(|socket| Sink::Journal(socket, JOURNAL_SOCKET.into()))
            .map_err(|error| format!("--log-outputs: cannot create a socket for the journal: {error}")),
        LogOutput::File(path) => LogFile::open(path, config.rotation)
            .map(|file| Sink::File(Mutex::new(file)))
            .map_err(|error| format!("--log-outputs: cannot open {}: {error}", path.display())),
    };
    let (mut sinks, mut errors) = (Vec::new(), Vec::new());
    for opened in config.outputs.iter().map(open) {
        match opened {
            Ok(sink) => sinks.push(sink),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() && !sinks.iter().any(|sink| matches!(sink, Sink::Stderr)) {
        sinks.push(Sink::Stderr);
    }
    SINKS.get_or_init(|| sinks);
    errors
}

enum Sink {
    Stderr,
    Stdout,
    /// The socket is not connected, so it keeps working when journald restarts.
    Journal(UnixDatagram, PathBuf),
    File(Mutex<LogFile>),
}

impl Sink {
    fn write(&self, level: Level, line: &[u8]) -> io::Result<()> {
        match self {
            Sink::Stderr => io::stderr().write_all(line),
            Sink::Stdout => io::stdout().write_all(line),
            Sink::Journal(socket, path) => send_to_journal(socket, path, level, line),
            Sink::File(file) => lock(file).append(line),
        }
    }
}

/// Sends one entry in journald's native protocol. The message has the binary form, which may contain newlines.
fn send_to_journal(socket: &UnixDatagram, path: &Path, level: Level, line: &[u8]) -> io::Result<()> {
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    };
    let message = line.trim_ascii_end();
    let header = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=detcd\nMESSAGE\n");
    let entry = [header.as_bytes(), &(message.len() as u64).to_le_bytes(), message, b"\n"].concat();
    socket.send_to(&entry, path).map(drop)
}

/// The writer of the global logger. It passes each formatted line to all destinations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outputs(Level);

impl Default for Outputs {
    fn default() -> Outputs {
        Outputs(Level::INFO)
    }
}

impl MakeWriter<'_> for Outputs {
    type Writer = Outputs;

    fn make_writer(&self) -> Outputs {
        *self
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Outputs {
        Outputs(*metadata.level())
    }
}

impl Write for Outputs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Ok(Some(wake)) = WAKE.try_with(|wake| wake.get().cloned()) else {
            let _writing = write_queued();
            return write_to_sinks(self.0, line).map(|()| line.len());
        };
        let mut queue = lock(&QUEUE);
        if queue.lines.len() < QUEUED_LINES_MAX {
            queue.lines.push((self.0, line.to_vec()));
        } else {
            queue.dropped += 1;
        }
        // If the channel is full, the writer has yet to look at the queue.
        let _ = wake.try_send(());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_queues_its_lines_does_not_wait_for_a_blocked_output() {
        let blocked = lock(&WRITING);
        let node = std::thread::spawn(|| {
            queue_on_this_thread(&Host::start()).expect("a thread");
            (0..2 * QUEUED_LINES_MAX).for_each(|_| assert_eq!(Outputs::default().write(b"").ok(), Some(0)));
        });
        node.join().expect("it did not block");
        assert_eq!(lock(&QUEUE).lines.len(), QUEUED_LINES_MAX);
        drop(blocked);
        assert_eq!(Outputs::default().write(b"").ok(), Some(0));
        assert_eq!(lock(&QUEUE).lines.len(), 0, "another thread's line follows the queued ones");
    }

    #[test]
    fn the_journal_gets_each_line_with_its_priority_also_after_a_restart() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("socket");
        let sink = Sink::Journal(UnixDatagram::unbound().expect("a socket"), path.clone());
        assert!(sink.write(Level::INFO, b"early\n").is_err(), "the caller falls back to stderr");
        for (level, priority) in [(Level::WARN, 4), (Level::ERROR, 3)] {
            let journal = UnixDatagram::bind(&path).expect("a socket");
            sink.write(level, b"a\nb\n").expect("sent");
            let mut entry = [0; 100];
            let length = journal.recv(&mut entry).expect("an entry");
            let expected = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=detcd\nMESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n");
            assert_eq!(&entry[..length], expected.as_bytes());
            std::fs::remove_file(&path).expect("removed");
        }
    }
}
