//! Takes one CPU profile of the process at a time, on a thread of its own.

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod sampler;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use tokio::sync::oneshot;

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
use self::sampler::sample;
use super::host::Host;

/// Samples for each second of CPU time, as in Go.
pub const SAMPLES_PER_S: i32 = 100;
/// The memory that the profiler needs at most, which `tests/procedures/diagnosis.py` checks.
pub const PEAK_BYTES: u64 = 256 << 20;

/// The signal and its timer belong to the process, which may run several members.
static IS_PROFILING: AtomicBool = AtomicBool::new(false);

/// A function on a stack.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frame {
    pub function: String,
    /// Empty in a program without debug info.
    pub file: String,
    pub line: u32,
}

/// The addresses on a thread's stack, innermost first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Stack {
    pub thread: String,
    pub addresses: Vec<usize>,
}

/// What the profiler has seen.
#[derive(Default)]
pub struct Samples {
    /// How often each stack was sampled.
    pub counts: BTreeMap<Stack, i64>,
    /// The functions at each of their addresses, with the inlined ones first.
    pub frames: BTreeMap<usize, Vec<Frame>>,
}

/// The right to take a profile.
struct Turn;

impl Turn {
    fn take() -> Option<Turn> {
        if IS_PROFILING.swap(true, Ordering::Acquire) { None } else { Some(Turn) }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        IS_PROFILING.store(false, Ordering::Release);
    }
}

impl Host {
    /// Starts to profile the process for `duration`, and returns a future for the samples as `encode` returns them.
    /// Dropping it ends the profile.
    ///
    /// # Errors
    /// Fails if another profile is being taken, or in a simulation.
    pub(crate) async fn start_profile<E: FnOnce(Samples) -> Vec<u8> + Send + 'static>(
        &self,
        duration: Duration,
        encode: E,
    ) -> Result<impl Future<Output = Result<Vec<u8>, String>> + use<E>, String> {
        const PANICKED: &str = "the profiler has panicked";
        if self.simulated().is_some() {
            return Err("a simulated process has no profiler".into());
        }
        let turn = Turn::take().ok_or("cpu profiling already in use")?;
        let (wanted, canceled) = mpsc::channel();
        let (started, has_started) = oneshot::channel();
        let (done, result) = oneshot::channel();
        let host = self.clone();
        let run = move || {
            host.lower_priority();
            let profile = sample(&host, duration, started, &canceled).map(encode);
            drop(turn);
            drop(done.send(profile));
        };
        self.thread("profiler", run).map_err(|error| error.to_string())?;
        if has_started.await.is_err() {
            return Err(result.await.ok().and_then(Result::err).unwrap_or(PANICKED.into()));
        }
        Ok(async move {
            let _wanted = wanted;
            result.await.map_err(|_| PANICKED)?
        })
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn sample(_: &Host, _: Duration, _: oneshot::Sender<()>, _: &mpsc::Receiver<()>) -> Result<Samples, String> {
    Err("only x86-64 and arm64 have an unwinder that checks addresses".into())
}
