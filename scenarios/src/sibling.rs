//! Starts the project's other programs, and cargo.

use std::env;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use crate::usage::UsageError;

/// A program that takes over a command line.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Program {
    /// A binary of a package of the workspace.
    Package { name: &'static str, package: &'static str },
    /// `detcd-mixed-TOOL`, which only `testbed/mixed/run TOOL` can build.
    Mixed { tool: &'static str },
}

impl Program {
    /// Replaces this process by the program, with the same arguments. Under `cargo run --release`, the program is built
    /// first, so it is never stale. Otherwise it is looked for beside this one, and then in `PATH`.
    ///
    /// Returns only if it cannot be started.
    pub fn exec(self) -> UsageError {
        let (name, remedy) = match self {
            Program::Package { name, package } => {
                (name.to_string(), format!("build it with `cargo build --release --package {package}`"))
            }
            Program::Mixed { tool } => {
                (format!("detcd-mixed-{tool}"), format!("use `testbed/mixed/run {tool}` in a checkout"))
            }
        };
        let mut command = checkout().map(|root| self.build_and_run(root)).unwrap_or_else(|| {
            let beside = env::current_exe().map(|own| own.with_file_name(&name)).ok().filter(|path| path.exists());
            Command::new(beside.unwrap_or_else(|| name.clone().into()))
        });
        let error = command.args(env::args_os().skip(1)).exec();
        UsageError(match error.kind() {
            ErrorKind::NotFound => format!("this command needs {name}; {remedy}"),
            _ => format!("failed to start {name}: {error}"),
        })
    }

    fn build_and_run(self, root: &Path) -> Command {
        match self {
            Program::Package { name, package } => {
                let mut command = cargo();
                command.args(["run", "--release", "--package", package, "--bin", name, "--manifest-path"]);
                command.arg(root.join("Cargo.toml")).arg("--");
                command
            }
            Program::Mixed { tool } => {
                let mut command = without_package_variables(Command::new(root.join("testbed/mixed/run")));
                command.arg(tool);
                command
            }
        }
    }
}

/// Returns the root of the workspace, if `cargo run --release` has started this process from it.
fn checkout() -> Option<&'static Path> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?;
    let package = env::var_os("CARGO_MANIFEST_DIR")?;
    (env!("DETCD_PROFILE") == "release" && Path::new(&package).starts_with(root)).then_some(root)
}

/// Returns a command that runs cargo as if from the user's shell.
pub(crate) fn cargo() -> Command {
    without_package_variables(Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into())))
}

/// Removes the variables that `cargo run` sets. ring's build script tracks them, so a nested cargo would rebuild it.
fn without_package_variables(mut command: Command) -> Command {
    for (name, _) in env::vars_os() {
        let is_of_package = |name: &str| ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|it| name.starts_with(it));
        if name == "OUT_DIR" || name.to_str().is_some_and(is_of_package) {
            command.env_remove(name);
        }
    }
    command
}
