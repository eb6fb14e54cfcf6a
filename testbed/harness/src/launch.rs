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
/// environment variables, nor the `MIMALLOC_PURGE_DELAY` of `cargo sim`, with which a server would keep freed memory.
///
/// # Errors
/// Fails if the path of the current executable is unknown.
pub fn dying_with_us(program: &Path) -> io::Result<Command> {
    let mut command = Command::new(launcher()?);
    command.arg(EXEC).arg(program).env_remove("MIMALLOC_PURGE_DELAY");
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
        if getppid().is_none_or(rustix::process::Pid::is_init) {
            return io::Error::other("the parent process has exited");
        }
    }
    Command::new(program).args(arguments).exec()
}

/// Returns the path of `detcd-load`: the running executable, unless that is a test.
fn launcher() -> io::Result<PathBuf> {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let own = std::env::current_exe()?;
    if !own.parent().is_some_and(|directory| directory.ends_with("deps")) {
        return Ok(own);
    }
    Ok(BUILT.get_or_init(|| programs("detcd-load", &["detcd-load"]).join("detcd-load")).clone())
}

/// Returns the path of the `detcd` binary under test: `DETCD_BIN` if that is set, otherwise the workspace's build.
///
/// # Panics
/// Panics if the binary cannot be built; see [`programs`].
pub fn detcd() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let built = || programs("detcd", &["detcd"]).join("detcd");
    BUILT.get_or_init(|| std::env::var_os("DETCD_BIN").map_or_else(built, PathBuf::from)).clone()
}

/// Returns the directory that contains the binaries `names` of the workspace package `package`, in the running test's
/// profile. Builds them if they are missing or out of date; `cargo test --workspace` has already built them.
///
/// # Panics
/// Panics if the build fails.
pub fn programs(package: &str, names: &[&str]) -> PathBuf {
    let own = std::env::current_exe().expect("a test knows its own path");
    let folder = own.ancestors().nth(2).expect("a test lies in target/PROFILE/deps").to_owned();
    if !names.iter().all(|name| is_current(&folder.join(name)).unwrap_or(false)) {
        build(package, names, &folder);
    }
    folder
}

/// Whether no source of `program` has changed since it was built. Cargo lists them beside it.
fn is_current(program: &Path) -> io::Result<bool> {
    let built = program.metadata()?.modified()?;
    let listed = std::fs::read_to_string(program.with_extension("d"))?;
    let changed = |source: &str| Path::new(source).metadata().and_then(|source| source.modified());
    Ok(listed.split_whitespace().skip(1).all(|source| changed(source).is_ok_and(|changed| changed <= built)))
}

fn build(package: &str, names: &[&str], folder: &Path) {
    let profile = folder.file_name().and_then(|name| name.to_str()).expect("a profile has a name");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| env!("CARGO").into());
    let mut cargo = Command::new(cargo);
    // ring's build script tracks variables that cargo sets for a test. Inheriting them would rebuild the workspace.
    cargo.env_remove("OUT_DIR");
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    let built = cargo
        // Selecting a test target makes cargo reuse the libraries that `cargo test --workspace` has built.
        .args(["build", "--quiet", "--workspace", "--test", "it"])
        .args(names.iter().flat_map(|name| ["--bin", name]))
        .args(["--profile", if profile == "debug" { "dev" } else { profile }, "--target-dir"])
        .arg(folder.parent().expect("a profile's folder lies in the target folder"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo can be started");
    assert!(built.status.success(), "{package} does not build:\n{}", String::from_utf8_lossy(&built.stderr));
}
