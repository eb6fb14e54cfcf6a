//! Runs an operator's command line, with a shell if there is one.

use std::io;
use std::path::Path;
use std::process::Stdio;

use super::environment;
use super::fs::fs;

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

/// Runs a command that shares this process's output, and fails unless it succeeds. Dropping the future kills it.
pub(crate) async fn run(command: &str) -> io::Result<()> {
    let words = words(command, has_shell())?;
    if let Some(environment) = environment::current() {
        return environment.run_program(&words).map(drop);
    }
    let status = program(&words).stdin(Stdio::null()).kill_on_drop(true).status().await?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("failed with {status}"))) }
}
