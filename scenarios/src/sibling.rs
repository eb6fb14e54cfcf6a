//! Hands the command line to another of the project's programs.

use std::env;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use detcd_build::programs;

use crate::usage::UsageError;

/// A program that takes over a command line.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Program {
    /// A binary of the workspace.
    Workspace { name: &'static str },
    /// `detcd-mixed-TOOL`, which only `testbed/mixed/run TOOL` can build.
    Mixed { tool: &'static str },
}

impl Program {
    /// Replaces this process by the program, with the same arguments. Under `cargo run --release`, the program is built
    /// first, so it is never stale. Otherwise it is looked for beside this one, and then in `PATH`.
    ///
    /// Returns only if it cannot be started.
    pub fn exec(self) -> UsageError {
        let name = self.name();
        let remedy = match self {
            Program::Workspace { name } => format!("build it with `{}`", programs::build_command(name)),
            Program::Mixed { tool } => format!("use `testbed/mixed/run {tool}` in a checkout"),
        };
        let error = match self.command() {
            Ok(mut command) => command.args(env::args_os().skip(1)).exec(),
            Err(error) => error,
        };
        UsageError(match error.kind() {
            ErrorKind::NotFound => format!("this command needs {name}; {remedy}"),
            _ => format!("failed to start {name}: {error}"),
        })
    }

    fn name(self) -> String {
        match self {
            Program::Workspace { name } => name.into(),
            Program::Mixed { tool } => format!("detcd-mixed-{tool}"),
        }
    }

    /// Returns a command without arguments, for the program that [`Program::exec`] would start.
    pub fn command(self) -> io::Result<Command> {
        let name = &self.name();
        if let Program::Mixed { tool } = self
            && let Some(root) = programs::checkout()
        {
            let mut script = programs::without_package_variables(Command::new(root.join("testbed/mixed/run")));
            script.arg(tool);
            return Ok(script);
        }
        let beside = programs::directory(&[name])?.join(name);
        Ok(Command::new(if beside.exists() { beside } else { name.into() }))
    }
}
