//! Locates the upstream etcd binaries that tests and benchmarks compare detcd with.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use detcd_core::api::VERSION;

/// The directory into which `.ci/run packages` builds the binaries.
const BUILT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/ci/etcd");

/// The oldest etcdctl 3.x whose output the tests can parse.
const ETCDCTL_MINOR_MIN: u32 = 4;

/// The environment for etcdctl. Its default timeouts of 2 and 5 seconds expire on a busy machine.
pub const ETCDCTL_ENV: [(&str, &str); 3] =
    [("ETCDCTL_API", "3"), ("ETCDCTL_DIAL_TIMEOUT", "60s"), ("ETCDCTL_COMMAND_TIMEOUT", "60s")];

/// Returns the path of the binary `name`, such as `etcd`, `etcdctl` or `etcdutl`.
///
/// It tries `DETCD_<NAME>_BIN` (such as `DETCD_ETCD_BIN`), then the binary built by `.ci/run packages`, then `PATH`.
///
/// # Panics
/// Panics if the variable is set but does not name a file, rather than falling back to another binary.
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

/// Returns the path of a reference etcd server whose version equals the API version that detcd reports. If there is
/// none, reports the test described by `untested` as skipped and returns `None`.
pub fn peer(untested: &str) -> Option<PathBuf> {
    suitable("etcd", untested, |version| {
        let only = format!("the known differences apply only to {VERSION}");
        (version == VERSION).then_some(()).ok_or(only)
    })
}

/// Returns the path of an etcdctl whose output the tests can parse. If there is none, reports the test described by
/// `untested` as skipped and returns `None`.
pub fn etcdctl(untested: &str) -> Option<PathBuf> {
    suitable("etcdctl", untested, |version| {
        let old = format!("the tests require 3.{ETCDCTL_MINOR_MIN} or later");
        (minor(version) >= Some(ETCDCTL_MINOR_MIN)).then_some(()).ok_or(old)
    })
}

/// Returns the path of the Go client built from `tests/etcd/steady`. If there is none, reports the test described by
/// `untested` as skipped and returns `None`.
pub fn steady(untested: &str) -> Option<PathBuf> {
    let program = program("steady");
    if program.is_none() {
        skipped(&format!("{untested}: the Go client `steady` was not found; `.ci/run packages` builds it"));
    }
    program
}

/// Returns the path of the binary `name` if it exists and `check` accepts its version.
fn suitable(name: &str, untested: &str, check: impl Fn(&str) -> Result<(), String>) -> Option<PathBuf> {
    let Some(program) = program(name) else {
        skipped(&format!("{untested}: {name} was not found; `.ci/run packages` builds it"));
        return None;
    };
    let checked = version_of(name, &program).and_then(|version| {
        check(&version).map_err(|why| format!("has version {version}, but {why}; `.ci/run packages` builds another"))
    });
    if let Err(why) = checked {
        skipped(&format!("{untested}: {} {why}", program.display()));
        return None;
    }
    Some(program)
}

/// Runs `program` to get its version, or returns a short description of the failure.
fn version_of(name: &str, program: &Path) -> Result<String, String> {
    let argument = if name == "etcd" { "--version" } else { "version" };
    // Without the variable, etcdctl before 3.4 uses the v2 API.
    let output = Command::new(program).arg(argument).env("ETCDCTL_API", "3").output();
    let output = output.map_err(|error| format!("does not start: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout).to_lowercase();
    let version = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" version: "));
    version.map(|version| version.trim().to_owned()).ok_or_else(|| "does not report its version".to_owned())
}

/// Returns the minor number of a version string: 7 for `3.7.0`.
pub fn minor(version: &str) -> Option<u32> {
    version.split('.').nth(1)?.parse().ok()
}

/// Prints `SKIPPED: what`. It writes directly to stderr, because the test runner hides the captured output of a test
/// that passes.
pub fn skipped(what: &str) {
    // If stderr is closed, there is nowhere to report that.
    let _ = writeln!(std::io::stderr(), "SKIPPED: {what}");
}

/// Returns whether this system is not Linux, and then reports `untested` as [`skipped`].
#[doc(hidden)]
pub fn lacks_linux(untested: &str) -> bool {
    let is_linux = cfg!(target_os = "linux");
    if !is_linux {
        skipped(&format!("{untested}: Linux is required"));
    }
    !is_linux
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is pinned, what detcd says to be, and what the list of known differences is for are one version.
    #[test]
    fn the_etcd_that_is_built_is_the_one_that_detcd_says_to_be() {
        let module = include_str!("../../../tests/etcd/go.mod");
        for program in ["server", "etcdctl", "etcdutl"] {
            let pinned = format!("go.etcd.io/etcd/{program}/v3 v{VERSION}");
            let is_pinned = module.lines().any(|line| line.trim().trim_end_matches(" // indirect") == pinned);
            assert!(is_pinned, "tests/etcd/go.mod does not require {pinned}");
        }
    }

    #[test]
    fn what_says_no_version_is_no_etcd() {
        assert_eq!(version_of("etcd", Path::new("true")), Err("does not report its version".to_owned()));
        assert!(version_of("etcd", Path::new("/nowhere/etcd")).is_err_and(|why| why.starts_with("does not start")));
    }

    #[test]
    fn minor_versions_are_numbers() {
        assert_eq!([minor("3.10.1"), minor("3.4.23-rc.1"), minor("3"), minor("")], [Some(10), Some(4), None, None]);
    }
}
