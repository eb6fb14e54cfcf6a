//! Spawns child processes that are killed when this process exits, and locates the binaries that tests run.
//!
//! A member that outlived its test would hold ports and CPU forever. Linux prevents this with `PR_SET_PDEATHSIG`, which
//! has two constraints. The child must set it itself, so every child starts as `detcd-load exec`, which sets it and
//! then executes the real program. And the signal fires when the parent *thread* exits, so all children are spawned by
//! one thread that runs until the process exits.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, OnceLock};

use rustix::io::retry_on_intr;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

/// The hidden `detcd-load` subcommand that calls [`exec`]. Its arguments are a program and that program's arguments.
pub const EXEC: &str = "exec";

type Job = (Command, Sender<io::Result<Child>>);

/// Spawns `command` from a dedicated thread that runs until this process exits.
///
/// # Errors
/// Fails if the process cannot be spawned.
pub fn spawn(command: Command) -> io::Result<Child> {
    static JOBS: OnceLock<Mutex<Sender<Job>>> = OnceLock::new();
    let jobs = JOBS.get_or_init(|| {
        if !cfg!(target_os = "linux") {
            eprintln!("warning: if this process is killed, its children keep running; ending them requires Linux");
        }
        let (sender, receiver) = channel::<Job>();
        std::thread::spawn(move || {
            for (mut command, answer) in receiver {
                // If the caller is gone, the child runs until this process exits.
                let _ = answer.send(command.spawn());
            }
        });
        Mutex::new(sender)
    });
    let (sender, receiver) = channel();
    jobs.lock().expect("no job panics").send((command, sender)).expect("the launching thread never ends");
    receiver.recv().expect("the launching thread always answers")
}

/// Returns a command that runs `program` and is killed when this process exits. The child does not inherit `ETCD*`
/// environment variables.
///
/// # Errors
/// Fails if the path of the current executable is unknown.
pub fn dying_with_us(program: &Path) -> io::Result<Command> {
    let mut command = Command::new(launcher()?);
    command.arg(EXEC).arg(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD")) {
        command.env_remove(name);
    }
    Ok(command)
}

/// Requests SIGKILL on the parent's death (Linux only), then replaces this process with `program`.
///
/// # Errors
/// Returns only on failure, with the operating system's error.
pub fn exec(program: &OsString, arguments: &[OsString]) -> io::Error {
    use std::os::unix::process::CommandExt as _;

    #[cfg(target_os = "linux")]
    {
        use rustix::process::{Signal, getppid, set_parent_process_death_signal};
        if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
            return error.into();
        }
        // If the parent has died before that request, init has adopted this process.
        if getppid().is_none_or(Pid::is_init) {
            return io::Error::other("the parent process has exited");
        }
    }
    Command::new(program).args(arguments).exec()
}

/// Waits until all threads of `child` have stopped after a SIGSTOP, or it has exited. The child is not reaped.
///
/// # Panics
/// Panics if `child` has been reaped already.
pub fn wait_until_stopped(child: &Child) {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    retry_on_intr(|| waitid(WaitId::Pid(Pid::from_child(child)), options)).expect("our own child can be waited for");
}

/// Returns the path of `detcd-load`: the running executable, unless that is a test.
fn launcher() -> io::Result<PathBuf> {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if !detcd_build::programs::is_test() {
        return std::env::current_exe();
    }
    Ok(BUILT.get_or_init(|| programs(&["detcd-load"]).join("detcd-load")).clone())
}

/// Returns the path of the `detcd` binary under test: `DETCD_BIN` if that is set, otherwise the workspace's build.
///
/// # Panics
/// Panics if the binary cannot be built; see [`programs`].
pub fn detcd() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let built = || programs(&["detcd"]).join("detcd");
    BUILT.get_or_init(|| std::env::var_os("DETCD_BIN").map_or_else(built, PathBuf::from)).clone()
}

/// Returns the directory that contains the binaries `names`, in the running test's profile. Builds them if they are
/// missing or out of date; `cargo test --workspace` has already built them.
///
/// # Panics
/// Panics if the build fails.
pub fn programs(names: &[&str]) -> PathBuf {
    detcd_build::programs::directory(names).unwrap_or_else(|error| panic!("{names:?}: {error}"))
}
