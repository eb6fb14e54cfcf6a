//! Runs an operator's command line, with a shell if there is one.

use std::io;
use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Child;

use super::environment;
use super::fs::{fs, names_in};

pub(crate) const SHELL: &str = "/bin/sh";

pub(crate) fn has_shell() -> bool {
    fs().exists(Path::new(SHELL))
}

/// Returns the program and the arguments that run `command`. Without a shell, as in the container image, it must be one
/// program with literal arguments.
pub(crate) fn words(command: &str, has_shell: bool) -> io::Result<Vec<String>> {
    if has_shell {
        return Ok([SHELL, "-c", command].map(String::from).into());
    }
    let mut outside_single_quotes = command.trim().split('\'').step_by(2);
    let needs_shell = outside_single_quotes.any(|part| part.contains(|it| "|&;<>()$`\n".contains(it)));
    shlex::split(command).filter(|words| !needs_shell && !words.is_empty()).ok_or_else(|| {
        io::Error::other(format!(
            "there is no {SHELL}, so it must be one program with its arguments; put special characters in single quotes"
        ))
    })
}

/// Fails if `command` cannot even start. Without a shell, its program must exist.
pub(crate) fn check(command: &str) -> io::Result<()> {
    let program = words(command, has_shell())?.swap_remove(0);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let exists = match program.contains('/') {
        true => fs().exists(Path::new(&program)),
        false => std::env::split_paths(&path).any(|directory| fs().exists(&directory.join(&program))),
    };
    // A simulated host has programs, but no files for them.
    if exists || environment::current().is_some() {
        return Ok(());
    }
    Err(io::Error::other(format!("there is no {SHELL}, and no program `{program}`")))
}

/// The variable with the passwords that were taken out of this process's arguments.
pub(crate) const HIDDEN_ARGUMENTS: &str = "DETCD_HIDDEN_ARGUMENTS";

/// Prepares a child process, which does not inherit those passwords.
pub(crate) fn program(words: &[String]) -> tokio::process::Command {
    let mut program = tokio::process::Command::new(&words[0]);
    program.args(&words[1..]).env_remove(HIDDEN_ARGUMENTS);
    program
}

/// A command in a process group of its own, which shares this process's output. Dropping this kills the group,
/// and the descendants that have left it.
pub(crate) struct Running {
    /// `None` in a simulation, where a command ends at once.
    child: Option<Child>,
    group: Option<Pid>,
    /// A shell in the group that kills it if this process dies, because the terminal's signals do not reach the group.
    guard: Option<Child>,
    /// The value of [`MARK`] in the command's environment.
    mark: String,
}

/// The variable by which the descendants of a command are known if they leave its group, as under `timeout`.
const MARK: &str = "DETCD_COMMAND_ID";

/// Returns the processes whose environment has the mark. Only Linux shows that.
fn marked(mark: &str) -> Vec<Pid> {
    let variable = format!("{MARK}={mark}");
    let has_mark = |id: &String| {
        let variables = fs().read(&Path::new("/proc").join(id).join("environ")).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|it| it == variable.as_bytes())
    };
    names_in(Path::new("/proc")).filter(has_mark).filter_map(|id| Pid::from_raw(id.parse().ok()?)).collect()
}

impl Running {
    pub fn start(command: &str) -> io::Result<Running> {
        let words = words(command, has_shell())?;
        let mut running = Running { child: None, group: None, guard: None, mark: String::new() };
        if let Some(environment) = environment::current() {
            return environment.run_program(&words).map(|_| running);
        }
        if has_shell() {
            let mut guard = program(&self::words("read -r _; kill -KILL 0", true)?);
            guard.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
            running.guard = Some(guard.spawn()?);
        }
        let id_of = |child: &Child| child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        running.group = running.guard.as_ref().and_then(id_of);
        running.mark = format!("{}-{}", std::process::id(), super::host::wall_clock().as_nanos());
        let mut program = program(&words);
        let child =
            program.env(MARK, &running.mark).stdin(Stdio::null()).process_group(Pid::as_raw(running.group)).spawn()?;
        running.group = running.group.or(id_of(&child));
        running.child = Some(child);
        Ok(running)
    }

    /// Waits for the command itself, and fails unless it succeeds.
    pub async fn wait(&mut self) -> io::Result<()> {
        let Some(child) = &mut self.child else { return Ok(()) };
        let status = child.wait().await?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("failed with {status}"))) }
    }

    /// Leaves the processes that the command has put into the background running.
    pub fn release(mut self) {
        self.group = None;
        if let Some(guard) = &mut self.guard {
            drop(guard.start_kill());
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(group) = self.group else { return };
        let _ = kill_process_group(group, Signal::KILL);
        // One of them may start another meanwhile.
        let mut killed = Vec::new();
        while let Some(next) = marked(&self.mark).into_iter().find(|id| !killed.contains(id)) {
            let _ = kill_process(next, Signal::KILL);
            killed.push(next);
        }
    }
}
