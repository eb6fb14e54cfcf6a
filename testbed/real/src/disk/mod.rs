//! A member's disk, whose latency and faults are those of the simulator's [`Drive`]. A FUSE file system in front of the
//! data directory asks it before each write and fsync, so this works for any process.

#![cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only the FUSE file system asks the disk"))]

#[cfg(target_os = "linux")]
mod files;

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use detcd_sim::drive::Drive;
use detcd_sim::faults::Strike;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::plan::DiskOdds;
use detcd_sim::prng::Prng;
use detcd_sim::scenario::{FaultKind, Variant};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// What a machine needs for disk faults, for messages.
pub const NEEDS: &str = "FUSE (/dev/fuse, and root or fusermount3)";
/// A member that exits this soon after a failed operation has halted over it.
const HALT_WITHIN: Duration = Duration::from_secs(10);

/// An operation that faults apply to. Reads come from the page cache.
#[derive(Clone, Copy)]
enum Access {
    /// A write that needs this many bytes of new space.
    Write(u64),
    /// An allocation of this many bytes.
    Allocate(u64),
    SyncFile {
        is_wal: bool,
    },
    SyncDirectory,
}

/// The faults of one disk. The runner's thread changes them, and the threads of the file system wait for them.
#[derive(Default)]
pub(crate) struct Disk {
    state: Mutex<State>,
    killed: Condvar,
}

/// What the latencies of a disk are drawn from.
#[derive(Clone, Copy)]
struct Model {
    machine: MachineId,
    odds: DiskOdds,
    prng: Prng,
    /// The zero of the plan's time.
    began: Instant,
}

#[derive(Default)]
struct State {
    /// Without it, the run has not begun, and the disk has no latency.
    model: Option<Model>,
    /// Only its timing and its faults are used; its files stay empty.
    drive: Drive,
    /// The member's process, until it is killed or reaped.
    process: Option<Pid>,
    /// Whether the process was killed. Its pending operations then have no effect.
    is_killed: bool,
    /// When a fault last failed an operation of this process, or killed it.
    failed_at: Option<Instant>,
    /// On a full disk whose space can be reused, what the member has freed.
    freed_bytes: Option<u64>,
}

/// A disk that is mounted at a data directory. Dropping this unmounts it.
pub(crate) struct Mount {
    pub disk: Arc<Disk>,
    _session: Box<dyn Send>,
}

impl Mount {
    /// Creates `directory`, and a second one beside it that has the files.
    pub fn new(directory: &Path) -> io::Result<Mount> {
        let disk = Arc::new(Disk::default());
        Ok(Mount { _session: mount(directory, Arc::clone(&disk))?, disk })
    }
}

#[cfg(target_os = "linux")]
use files::mount;

#[cfg(not(target_os = "linux"))]
fn mount(_: &Path, _: Arc<Disk>) -> io::Result<Box<dyn Send>> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns why no disk can be mounted on this machine, if none can.
pub fn obstacle() -> Option<&'static str> {
    static OBSTACLE: OnceLock<Option<String>> = OnceLock::new();
    let attempt = || {
        let folder = tempfile::tempdir()?;
        Mount::new(&folder.path().join("data")).map(drop)
    };
    OBSTACLE.get_or_init(|| attempt().err().map(|error| error.to_string())).as_deref()
}

impl State {
    fn now(&self) -> Nanos {
        self.model.map_or(0, |model| detcd_core::time::nanos(model.began.elapsed()))
    }

    fn kill(&mut self) {
        // It is our child, and not reaped yet.
        self.process.take().into_iter().for_each(|pid| _ = kill_process(pid, Signal::KILL));
        self.is_killed = true;
    }

    /// Returns the error that a fault gives this operation, if it gives one.
    fn error_of(&mut self, access: Access) -> Option<Errno> {
        let pending = self.drive.disk.fail_next(None);
        let (kind, error) = match (access, pending) {
            (Access::Write(_), Some(failing)) if !failing.is_sync => (FaultKind::WriteError, Errno::IO),
            (Access::SyncFile { .. }, Some(failing)) if failing.is_sync => (FaultKind::SyncError, Errno::IO),
            _ => {
                self.drive.disk.fail_next(pending);
                let (Access::Write(bytes) | Access::Allocate(bytes)) = access else { return None };
                if self.take_space(bytes) {
                    return None;
                }
                (FaultKind::NoSpace, Errno::NOSPC)
            }
        };
        self.drive.met.hits.record(kind);
        Some(error)
    }

    fn take_space(&mut self, bytes: u64) -> bool {
        let has_space = self.free_bytes().is_none_or(|free| bytes <= free);
        if has_space {
            self.freed_bytes = self.freed_bytes.map(|freed| freed.saturating_sub(bytes));
        }
        has_space
    }

    /// Returns the free space while a fault keeps the disk full.
    fn free_bytes(&self) -> Option<u64> {
        (self.drive.no_space > 0).then(|| self.freed_bytes.unwrap_or(0))
    }
}

impl Disk {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics with it")
    }

    /// Starts the time of the plan.
    pub fn begin(&self, machine: MachineId, odds: DiskOdds, seed: u64) {
        self.lock().model = Some(Model { machine, odds, prng: Prng::new(seed), began: Instant::now() });
    }

    /// Takes note of a process that `launch` starts.
    pub fn start<E>(&self, launch: impl FnOnce() -> Result<Option<u32>, E>) -> Result<(), E> {
        let mut state = self.lock();
        state.process = launch()?.and_then(|pid| Pid::from_raw(pid.cast_signed()));
        state.is_killed = false;
        state.failed_at = None;
        Ok(())
    }

    /// Kills the process, and fails its pending operations. It could not exit while it waits for one.
    pub fn kill(&self) {
        self.lock().kill();
        self.killed.notify_all();
    }

    /// Takes note that the process was reaped. Returns whether a fault of this disk explains its exit.
    pub fn reap(&self) -> bool {
        let mut state = self.lock();
        state.process = None;
        state.failed_at.is_some_and(|at| at.elapsed() < HALT_WITHIN)
    }

    pub fn apply(&self, strike: &Strike) {
        let mut state = self.lock();
        state.drive.apply(strike);
        if strike.fault.kind == FaultKind::NoSpace {
            state.freed_bytes = (strike.variant == Some(Variant::Reusable)).then_some(0);
        }
    }

    /// Reverts a strike of this kind. `is_last` says that no other one is active on this disk.
    pub fn revert(&self, kind: FaultKind, is_last: bool) {
        let mut state = self.lock();
        let now = state.now();
        state.drive.revert(kind, now, is_last);
    }

    /// Returns how often faults of this kind have had their effect.
    pub fn hits(&self, kind: FaultKind) -> u64 {
        self.lock().drive.met.hits.of(kind)
    }

    /// Takes note that the member has freed space.
    fn free(&self, bytes: u64) {
        self.lock().freed_bytes.iter_mut().for_each(|freed| *freed += bytes);
    }

    /// Waits for as long as an operation takes. It must be performed only if this succeeds.
    fn admit(&self, access: Access) -> Result<(), Errno> {
        let mut state = self.lock();
        let Some(Model { machine, odds, prng, .. }) = state.model else { return Ok(()) };
        let is_sync = matches!(access, Access::SyncFile { .. } | Access::SyncDirectory);
        let counted = if is_sync { FaultKind::KillAtFsync } else { FaultKind::KillAtWrite };
        if !state.is_killed && !matches!(access, Access::Allocate(_)) && state.drive.count_down(counted) {
            state.failed_at = Some(Instant::now());
            state.kill();
            self.killed.notify_all();
        }
        if state.is_killed {
            return Err(Errno::IO);
        }
        if let Some(error) = state.error_of(access) {
            state.failed_at = Some(Instant::now());
            return Err(error);
        }
        let is_wal_sync = matches!(access, Access::SyncFile { is_wal: true });
        let now = state.now();
        let mut due_at = Some(now + state.drive.latency_ns(machine, (is_sync, is_wal_sync), now, &odds, prng));
        while let Some(at) = due_at {
            let rest = Duration::from_nanos(at.saturating_sub(state.now()));
            state = self.killed.wait_timeout_while(state, rest, |it| !it.is_killed).expect("nobody panics with it").0;
            if state.is_killed {
                return Err(Errno::IO);
            }
            let now = state.now();
            due_at = state.drive.holds_back(now);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_file_frees_its_space_once_when_it_is_closed() {
        if let Some(why) = obstacle() {
            return eprintln!("SKIPPED: this test needs {NEEDS}: {why}");
        }
        let folder = tempfile::tempdir().unwrap();
        let mount = Mount::new(&folder.path().join("data")).unwrap();
        let path = folder.path().join("data/file");
        std::fs::write(&path, [1; 1 << 16]).unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        mount.disk.lock().freed_bytes = Some(0);
        let freed_bytes = || mount.disk.lock().freed_bytes.unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(freed_bytes(), 0);
        file.set_len(1 << 14).unwrap();
        assert_eq!(freed_bytes(), 3 << 14);
        drop(file);
        while freed_bytes() == 3 << 14 {
            std::thread::yield_now();
        }
        assert_eq!(freed_bytes(), 1 << 16);
    }
}
