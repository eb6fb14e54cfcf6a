//! Samples the stacks of the process on SIGPROF. The signal has a handler only while a profile is taken.
//!
//! The handler unwinds with framehop, which lets the kernel check each address before it is read. libgcc trusts the
//! unwind tables, and crashes at the few instructions where the compiler's are wrong.

use std::ffi::c_void;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use pprof::{ProfilerGuard, ProfilerGuardBuilder};
use tokio::sync::oneshot;

use super::{Frame, SAMPLES_PER_S, Samples, Stack};
use crate::os::host::Host;

/// The handler asks libgcc for the start of each function, which may take a lock of libgcc or the dynamic linker.
const SKIPPED_LIBRARIES: [&str; 2] = ["libgcc", "ld-linux"];
/// The library's table is emptied after this much CPU time. If it overflowed, the handler would write to a file.
const ROUND_CPU_TIME: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Of further stacks, only the innermost function is kept.
const STACKS_MAX: usize = 20_000;

/// Samples for `duration`, or until the sender of `canceled` is dropped.
pub(super) fn sample(
    host: &Host,
    duration: Duration,
    started: oneshot::Sender<()>,
    canceled: &Receiver<()>,
) -> Result<Samples, String> {
    let dir = create_temporary_dir()?;
    let samples = prepare().and_then(|()| count_stacks(host, duration, started, canceled)).map(with_frames);
    backtrace::clear_symbol_cache();
    // A profiler that stops creates the file for the next one, in a static that is never dropped.
    drop(std::fs::remove_dir_all(dir));
    samples
}

/// Creates the directory for the library's temporary files. Its path can be set only once in a process.
fn create_temporary_dir() -> Result<PathBuf, String> {
    // A container with a read-only root has only the second place.
    let mut places = [std::env::temp_dir(), PathBuf::from("/dev/shm")].into_iter();
    let fresh = places.find_map(|place| tempfile::tempdir_in(place).ok()).ok_or("$TMPDIR is not writable")?;
    match tempfile::env::override_temp_dir(fresh.path()) {
        Ok(()) => Ok(fresh.keep()),
        Err(first) => {
            let created = DirBuilder::new().mode(0o700).create(&first);
            created.map_err(|error| format!("{}: {error}", first.display())).map(|()| first)
        }
    }
}

fn prepare() -> Result<(), String> {
    // The first sample loads the unwind tables. That allocates, so it must not interrupt a thread in the allocator: it
    // is raised here. At this frequency, the timer's interval is 0, which turns it off.
    let _profiler = ProfilerGuard::new(i32::MAX).map_err(|error| error.to_string())?;
    signal_hook::low_level::raise(signal_hook::consts::SIGPROF).map_err(|error| error.to_string())
}

fn count_stacks(
    host: &Host,
    duration: Duration,
    started: oneshot::Sender<()>,
    canceled: &Receiver<()>,
) -> Result<Samples, String> {
    let builder = ProfilerGuardBuilder::default().frequency(SAMPLES_PER_S).blocklist(&SKIPPED_LIBRARIES);
    let start = || builder.clone().build().map_err(|error| error.to_string());
    let mut profiler = start()?;
    let _ = started.send(());
    let mut samples = Samples::default();
    let mut round_began = host.process_cpu_time();
    let end = host.now() + duration;
    while host.now() < end {
        if canceled.recv_timeout(POLL_INTERVAL.min(end.since(host.now()))) != Err(RecvTimeoutError::Timeout) {
            return Err("canceled".into());
        }
        if host.process_cpu_time().saturating_sub(round_began) >= ROUND_CPU_TIME {
            end_round(profiler, &mut samples)?;
            profiler = start()?;
            round_began = host.process_cpu_time();
        }
    }
    end_round(profiler, &mut samples)?;
    Ok(samples)
}

/// Stops the profiler, and adds its stacks.
fn end_round(profiler: ProfilerGuard<'_>, samples: &mut Samples) -> Result<(), String> {
    let report = profiler.report().build_unresolved().map_err(|error| error.to_string())?;
    drop(profiler);
    for (sampled, count) in report.data {
        let thread = String::from_utf8_lossy(&sampled.thread_name[..sampled.thread_name_length]).into();
        let mut stack = Stack { thread, addresses: sampled.frames.iter().map(|frame| frame.ip).collect() };
        // An address is looked up as a return address, which follows its instruction. The innermost is none.
        if let Some(innermost) = stack.addresses.first_mut() {
            *innermost = innermost.saturating_add(1);
        }
        if samples.counts.len() >= STACKS_MAX && !samples.counts.contains_key(&stack) {
            stack.addresses = stack.addresses.iter().copied().take(1).collect();
        }
        *samples.counts.entry(stack).or_default() += count as i64;
    }
    Ok(())
}

fn with_frames(mut samples: Samples) -> Samples {
    for address in samples.counts.keys().flat_map(|stack| &stack.addresses) {
        samples.frames.entry(*address).or_insert_with(|| frames_at(*address));
    }
    samples
}

fn frames_at(address: usize) -> Vec<Frame> {
    let mut frames = Vec::new();
    backtrace::resolve(address as *mut c_void, |symbol| {
        frames.push(Frame {
            function: symbol.name().map_or_else(|| "Unknown".into(), |name| format!("{name:#}")),
            file: symbol.filename().map(|path| path.display().to_string()).unwrap_or_default(),
            line: symbol.lineno().unwrap_or(0),
        });
    });
    frames
}
