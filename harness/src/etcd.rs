//! The published programs of etcd that detcd is compared with, and the one rule by which they are found.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use detcd_core::api::VERSION;

/// Where `.ci/run packages` puts them.
const BUILT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/ci/etcd");

/// The first minor version of 3 whose etcdctl prints what tests read.
const ETCDCTL_MINOR_MIN: u32 = 4;

/// `etcd`, `etcdctl` or `etcdutl`: the one that `DETCD_ETCD_BIN` names (or `DETCD_ETCDCTL_BIN`, `DETCD_ETCDUTL_BIN`),
/// else the one that `.ci/run packages` has built, else the first in `PATH`.
///
/// # Panics
/// The variable names no file: whoever sets it does not want another program.
pub fn program(name: &str) -> Option<PathBuf> {
    let variable = format!("DETCD_{}_BIN", name.to_uppercase());
    if let Some(named) = std::env::var_os(&variable).map(PathBuf::from) {
        assert!(named.is_file(), "{variable}={}: no such file", named.display());
        return Some(named);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::iter::once(PathBuf::from(BUILT)).chain(std::env::split_paths(&path));
    folders.map(|folder| folder.join(name)).find(|candidate| candidate.is_file())
}

/// The etcd that has to answer as detcd does: one of the version that detcd says to be. If there is none, it says
/// loudly that this is `untested`.
pub fn peer(untested: &str) -> Option<PathBuf> {
    suitable("etcd", untested, |version| {
        let only = format!("what may differ is known of {VERSION} alone");
        (version == VERSION).then_some(()).ok_or(only)
    })
}

/// An etcdctl that tests can read; if there is none, it says loudly that this is `untested`.
pub fn etcdctl(untested: &str) -> Option<PathBuf> {
    suitable("etcdctl", untested, |version| {
        let old = format!("what it prints is known from 3.{ETCDCTL_MINOR_MIN} on");
        (minor(version) >= Some(ETCDCTL_MINOR_MIN)).then_some(()).ok_or(old)
    })
}

/// The client that `tests/etcd/steady` has; if there is none, it says loudly that this is `untested`.
pub fn steady(untested: &str) -> Option<PathBuf> {
    let program = program("steady");
    if program.is_none() {
        skipped(&format!("{untested}: there is no client of etcd's own library, and `.ci/run packages` builds one"));
    }
    program
}

/// The program of this name, if it is there and `judge` takes its version.
fn suitable(name: &str, untested: &str, judge: impl Fn(&str) -> Result<(), String>) -> Option<PathBuf> {
    let Some(program) = program(name) else {
        skipped(&format!("{untested}: there is no {name}, and `.ci/run packages` builds one"));
        return None;
    };
    let judged = version_of(name, &program).and_then(|version| {
        judge(&version).map_err(|why| format!("has version {version}, and {why}; `.ci/run packages` builds another"))
    });
    if let Err(why) = judged {
        skipped(&format!("{untested}: {} {why}", program.display()));
        return None;
    }
    Some(program)
}

/// The version that the program called `name` says to have, or what it does instead, in a few words.
fn version_of(name: &str, program: &Path) -> Result<String, String> {
    let argument = if name == "etcd" { "--version" } else { "version" };
    // Without the variable, tools before 3.4 speak the second version of the protocol.
    let output = Command::new(program).arg(argument).env("ETCDCTL_API", "3").output();
    let output = output.map_err(|error| format!("does not start: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout).to_lowercase();
    let version = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" version: "));
    version.map(|version| version.trim().to_owned()).ok_or_else(|| "does not say its version".to_owned())
}

/// The second number of a version.
pub fn minor(version: &str) -> Option<u32> {
    version.split('.').nth(1)?.parse().ok()
}

/// Says that something was not tested, in a way that shows in every run: what a test that passes prints is kept back,
/// but for what it writes to the process's own stderr.
pub fn skipped(what: &str) {
    // Without a stderr nobody can be told.
    let _ = writeln!(std::io::stderr(), "SKIPPED: {what}");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is pinned, what detcd says to be, and what the list of known differences is for are one version.
    #[test]
    fn the_etcd_that_is_built_is_the_one_that_detcd_says_to_be() {
        let module = include_str!("../../tests/etcd/go.mod");
        for program in ["server", "etcdctl", "etcdutl"] {
            let pinned = format!("go.etcd.io/etcd/{program}/v3 v{VERSION} ");
            assert!(module.contains(&pinned), "tests/etcd/go.mod does not require {pinned}");
        }
    }

    #[test]
    fn what_says_no_version_is_no_etcd() {
        assert_eq!(version_of("etcd", Path::new("true")), Err("does not say its version".to_owned()));
        assert!(version_of("etcd", Path::new("/nowhere/etcd")).is_err_and(|why| why.starts_with("does not start")));
    }

    #[test]
    fn minor_versions_are_numbers() {
        assert_eq!([minor("3.10.1"), minor("3.4.23-rc.1"), minor("3"), minor("")], [Some(10), Some(4), None, None]);
    }
}
