//! Tests of the `zoo` command line, and of its search with the real `detcd-sim`. Anything that needs a build of a
//! patched tree is left to `cargo zoo` itself.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use detcd_scenarios::zoo::hunt::{Hunt, HuntResult};
use detcd_scenarios::zoo::tree::Binaries;

/// A run of a few simulated seconds without faults.
const BRIEF: &str =
    "name = \"brief\"\nwhy = \"To be quick.\"\nnodes = 3\n\n[phases]\nwarmup_ms = 1_000\nfaults_ms = 2_000\n";

/// A scenario that always fails: every message is lost, so no leader is ever elected.
const HOPELESS: &str = "name = \"hopeless\"\nwhy = \"To fail.\"\nnodes = 3\n\n[network]\nloss_permille = 1_000\n
[phases]\nfaults_ms = 2_000\nconverge_within_ms = 2_000\n";

/// Returns the single line on stderr of a rejected command, and checks that it printed nothing else.
fn refused(folder: &Path, args: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_zoo")).args(args).current_dir(folder).output().expect("it runs");
    let line = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(64), "{args:?}: {line}");
    assert!(output.stdout.is_empty(), "{args:?} printed something");
    assert_eq!(line.trim_end().lines().count(), 1, "{args:?}: {line}");
    line
}

#[test]
fn what_cannot_be_hunted_is_refused_before_anything_is_built() {
    let folder = tempfile::tempdir().expect("a folder");
    let here = folder.path();
    assert!(refused(here, &["no-such-bug"]).contains("unknown planted bug 'no-such-bug'; expected one of: "));
    assert!(refused(here, &["--seconds", "0"]).contains("--seconds"));
    assert!(refused(here, &["--patch", "missing.patch"]).contains("missing.patch"));
    for file in ["core/src/lib.rs", "raft/src/lib.rs", "raft/src/none.rs"] {
        let patch = format!("--- a/{file}\n+++ b/{file}\n@@ -1 +1 @@\n-nothing has this line\n+nor this one\n");
        fs::write(here.join("old.patch"), patch).expect("written");
        let line = refused(here, &["--patch", "old.patch"]);
        assert!(line.contains("old: the patch no longer applies: ") && line.contains(file), "{line}");
    }
}

fn hunt(scenario: &str, until_first: bool, seconds: u64) -> (tempfile::TempDir, HuntResult) {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("hunted.toml");
    fs::write(&file, scenario).expect("written");
    // `detcd-sim` also stands in for `detcd-replay`. It rejects a failure file as a scenario, so no replay succeeds.
    let sim = PathBuf::from(env!("CARGO_BIN_EXE_detcd-sim"));
    let binaries = Binaries { sim: sim.clone(), replay: sim };
    let scenario = file.to_string_lossy().into_owned();
    let hunt = Hunt { scenario, seconds, until_first, seed: 7, jobs: Some(1) };
    let catch = hunt.go_against(&binaries, Some(&binaries), &folder.path().join("out")).expect("it hunts");
    (folder, catch)
}

#[test]
fn a_hunt_stops_at_the_first_failed_run_and_reports_it() {
    let (_folder, catch) = hunt(HOPELESS, true, 60);
    let caught = catch.caught.expect("nobody ever leads");
    assert_eq!((caught.seed, caught.checker.as_deref()), (7, Some("convergence")));
    assert_eq!((catch.seeds, catch.violations, catch.events), (1, 1, caught.events));
    assert!(catch.fails_unpatched);
    assert_eq!(catch.cpu_ms.is_some(), cfg!(target_os = "linux"));
    assert!(!catch.replayed && Path::new(&caught.repro.expect("it is on file")).is_file());
}

#[test]
fn a_hunt_for_false_positives_counts_them_all() {
    let several_seeds = |scenario| {
        let mut longer = [1, 4, 16, 64].into_iter().map(|seconds| hunt(scenario, false, seconds).1);
        longer.find(|catch| catch.seeds > 1).expect("a hunt runs more than one seed")
    };
    let catch = several_seeds(HOPELESS);
    assert!(catch.violations == catch.seeds, "{catch:?}");
    let catch = several_seeds(BRIEF);
    assert!(catch.violations == 0 && catch.caught.is_none() && catch.events > 1_000, "{catch:?}");
}
