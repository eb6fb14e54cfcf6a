//! Finds the project's other programs, and builds them if this process belongs to a checkout.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, io};

/// If this variable is set, the programs are up to date, and cargo is not started. It would wait for the build lock.
const PREBUILT: &str = "DETCD_PREBUILT";

/// Cargo runs a test or a benchmark as `PROFILE/build/PACKAGE/HASH/out/NAME-HASH`, this far below its programs.
const TEST_DEPTH: usize = 5;

/// The one program of the server level. Two others only start it under their names.
pub const SERVER_LEVEL: &str = "detcd-serve";

/// Replaces this process by the program of the server level, which then acts as `name`. Returns only if that fails.
pub fn exec_server_level(name: &str) -> ExitCode {
    let start =
        |directory: PathBuf| Command::new(directory.join(SERVER_LEVEL)).arg0(name).args(env::args_os().skip(1)).exec();
    let error = directory(&[name]).map_or_else(|error| error, start);
    eprintln!("error: {name} needs {SERVER_LEVEL} beside it: {error}; build it with `{}`", build_command(name));
    ExitCode::from(64)
}

/// Returns the command with which a user builds a program.
pub fn build_command(name: &str) -> String {
    format!("cargo build --release --workspace {}", selection(&[name]).join(" "))
}

/// Returns cargo's arguments for these programs, and for the one that they may start.
fn selection<'a>(names: &[&'a str]) -> Vec<&'a str> {
    let started = names.iter().any(|name| name.starts_with("detcd-server-")).then_some(SERVER_LEVEL);
    names.iter().copied().chain(started).flat_map(|name| ["--bin", name]).collect()
}

/// Returns the directory that has the running program, or the programs that belong to the running test. A test, and a
/// program under `cargo run --release`, builds `names` first, so that they are never stale.
///
/// # Errors
/// Fails if the path of this program is unknown, or if the build fails. Cargo has then printed why.
pub fn directory(names: &[&str]) -> io::Result<PathBuf> {
    let own = env::current_exe()?;
    let is_test = is_test();
    let directory = own.ancestors().nth(if is_test { TEST_DEPTH } else { 1 }).unwrap_or(&own).to_owned();
    if (is_test || checkout().is_some()) && env::var_os(PREBUILT).is_none() {
        build(names, &directory, is_test)?;
    }
    Ok(directory)
}

/// Returns whether this process is a test or a benchmark.
pub fn is_test() -> bool {
    let own = env::current_exe().unwrap_or_default();
    let suffix = own.to_str().and_then(|path| path.rsplit('-').next()).unwrap_or_default();
    is_in("out") && suffix.len() == 16 && u64::from_str_radix(suffix, 16).is_ok()
}

/// Returns the root of the workspace, if `cargo run --release` has started this process from it.
pub fn checkout() -> Option<&'static Path> {
    let package = env::var_os("CARGO_MANIFEST_DIR")?;
    (is_in("release") && Path::new(&package).starts_with(root())).then(root)
}

fn is_in(directory: &str) -> bool {
    env::current_exe().is_ok_and(|own| own.parent().is_some_and(|parent| parent.ends_with(directory)))
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in the workspace")
}

/// Every program is built with the features of the whole workspace, so that they share their dependencies.
fn build(names: &[&str], directory: &Path, is_test: bool) -> io::Result<()> {
    let profile = directory.file_name().filter(|name| *name != "debug").unwrap_or("dev".as_ref());
    let mut cargo = cargo();
    cargo.args(["build", "--workspace", "--profile"]).arg(profile);
    cargo.arg("--target-dir").arg(directory.parent().unwrap_or(directory));
    cargo.args(selection(names));
    if is_test {
        // Any test target adds the features of the dev-dependencies, as `cargo test --workspace` does.
        cargo.args(["--quiet", "--test", "tidy"]);
    }
    let status = cargo.current_dir(root()).stdin(Stdio::null()).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other("cargo build failed")) }
}

/// Returns a command that runs cargo as if from the user's shell.
pub fn cargo() -> Command {
    without_package_variables(Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into())))
}

/// Removes the variables that cargo sets for a program or test. ring's build script tracks them, so a nested cargo
/// would rebuild it and all that depends on it.
pub fn without_package_variables(mut command: Command) -> Command {
    for (name, _) in env::vars_os() {
        let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        if name == "OUT_DIR" || name.to_str().is_some_and(is_of_package) {
            command.env_remove(name);
        }
    }
    command
}
