//! Child processes that never outlive this one, and the binaries that tests start.
//!
//! A member that outlives its test would hold ports and a core for ever. The kernel can prevent that: a process may
//! ask for a signal at the death of its parent. It has to ask itself, and it must be the parent's *thread* that
//! stays, so two detours are taken: every child begins as `detcd-load exec`, which asks and then becomes the program,
//! and all children are started by one thread that lives as long as the process.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, OnceLock};

/// The sub-command of `detcd-load` that turns itself into another program; what follows is its path and arguments.
pub const EXEC: &str = "exec";

type Job = (Command, Sender<io::Result<Child>>);

/// Starts `command` from the one thread that outlives all tests.
///
/// # Errors
/// What the operating system says.
pub fn spawn(command: Command) -> io::Result<Child> {
    static JOBS: OnceLock<Mutex<Sender<Job>>> = OnceLock::new();
    let jobs = JOBS.get_or_init(|| {
        let (sender, receiver) = channel::<Job>();
        std::thread::spawn(move || {
            for (mut command, answer) in receiver {
                // Whoever asked may have given up; then the child is killed by nobody but its own parent's death.
                let _ = answer.send(command.spawn());
            }
        });
        Mutex::new(sender)
    });
    let (sender, receiver) = channel();
    jobs.lock().expect("no job panics").send((command, sender)).expect("the launching thread never ends");
    receiver.recv().expect("the launching thread always answers")
}

/// A command that runs `program` and dies with this process. What somebody has exported for an etcd or an etcdctl of
/// theirs does not reach it.
///
/// # Errors
/// The path of the running executable is unknown.
pub fn dying_with_us(program: &Path) -> io::Result<Command> {
    let mut command = Command::new(launcher()?);
    command.arg(EXEC).arg(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD")) {
        command.env_remove(name);
    }
    Ok(command)
}

/// Becomes `program`, after having asked to be killed when the parent dies. Returns only if that fails.
///
/// # Errors
/// What the operating system says.
pub fn exec(program: &OsString, arguments: &[OsString]) -> io::Error {
    use std::os::unix::process::CommandExt as _;

    #[cfg(target_os = "linux")]
    {
        use rustix::process::{Signal, getppid, set_parent_process_death_signal};
        if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
            return error.into();
        }
        // The parent may have died before we asked; then we belong to the init process by now.
        if getppid().is_none_or(rustix::process::Pid::is_init) {
            return io::Error::other("the parent is gone");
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

/// The `detcd` to test: the one that the environment variable `DETCD_BIN` names, else the workspace's own.
///
/// # Panics
/// As [`programs`].
pub fn detcd() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let built = || programs("detcd", &["detcd"]).join("detcd");
    BUILT.get_or_init(|| std::env::var_os("DETCD_BIN").map_or_else(built, PathBuf::from)).clone()
}

/// The folder with these programs of a package of the workspace, with the profile of the running test.
/// `cargo test --workspace` has built them already; otherwise they are built now.
///
/// # Panics
/// There are none and they cannot be built: no test that asks for them could go on.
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
    // Some libraries are built anew when what cargo tells a test of its package has changed.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    let built = cargo
        // With any test beside them, they take the libraries that `cargo test --workspace` has built.
        .args(["build", "--quiet", "--workspace", "--test", "it"])
        .args(names.iter().flat_map(|name| ["--bin", name]))
        .args(["--profile", if profile == "debug" { "dev" } else { profile }, "--target-dir"])
        .arg(folder.parent().expect("a profile's folder lies in the target folder"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo can be started");
    assert!(built.status.success(), "{package} does not build:\n{}", String::from_utf8_lossy(&built.stderr));
}
