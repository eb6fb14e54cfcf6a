//! Stamps a program with its Git commit. A build script could do that, too, but each commit would then recompile the
//! library of its package and all that depends on it. With a macro, only the crate that calls it is recompiled.

use std::env;
use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to a `&str` with the value of `DETCD_COMMIT`, or else the time of the commit in seconds since 1970, a space,
/// and its hash, with a `+` if files have changed since. It is empty outside a Git repository.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let from_git = if env::var_os("DETCD_COMMIT").is_some() { None } else { from_git() };
    let otherwise = from_git.unwrap_or_else(|| r#""""#.to_string());
    format!(r#"option_env!("DETCD_COMMIT").unwrap_or({otherwise})"#).parse().expect("it is an expression")
}

/// Returns an expression for the commit.
fn from_git() -> Option<String> {
    let package = env::var("CARGO_MANIFEST_DIR").ok()?;
    let git = |args: &[&str]| {
        let output = Command::new("git").arg("--no-optional-locks").args(args).current_dir(&package).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_string())
    };
    // A copy inside another repository must not get the commit of that one.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let mut commit = git(&["log", "-1", "--format=%ct %H"])?;
    if git(&["status", "--porcelain", "--untracked-files=no"]).is_some_and(|files| !files.is_empty()) {
        commit.push('+');
    }
    // The reflog changes with each commit, and cargo tracks the files that a crate includes.
    let reflog = Path::new(&package).join(git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    let tracking =
        if reflog.exists() { format!("const _: &[u8] = include_bytes!({reflog:?});") } else { String::new() };
    Some(format!("{{ {tracking} {commit:?} }}"))
}
