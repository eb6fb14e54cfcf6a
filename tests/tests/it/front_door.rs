//! Tests that `detcd-sim` and `detcd-replay` accept the scenarios and failure files of every level.

use std::fs;
use std::path::Path;
use std::process::Command;

use detcd_tests::launch;
use tempfile::tempdir;

/// Whole servers that never elect a leader, because all packets between them are lost.
const FAILING: &str = "name = 'failing'\nwhy = ''\nnodes = 3\nnetwork.loss_permille = 1000
    phases = { faults_ms = 1000, converge_within_ms = 2000 }
    server = { tls_permille = 0, drills_permille = 0, disaster_permille = 0 }";

const PROGRAMS: [&str; 6] =
    ["detcd-serve", "detcd-sim", "detcd-run", "detcd-replay", "detcd-server-sim", "detcd-server-replay"];

/// Runs a command line in `directory` with the programs in `programs`, and returns its exit status and output.
fn run(programs: &Path, directory: &Path, line: &str) -> (Option<i32>, String) {
    let (program, arguments) = line.split_once(' ').expect("a subcommand");
    let mut command = Command::new(programs.join(program));
    command.args(arguments.split(' ')).current_dir(directory).env("PATH", "").env_remove("CARGO_MANIFEST_DIR");
    let output = command.output().expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn a_server_level_failure_is_found_resumed_and_replayed() {
    let programs = launch::programs(&PROGRAMS);
    let directory = tempdir().expect("a directory");
    let run = |line: &str| run(&programs, directory.path(), line);
    fs::write(directory.path().join("failing.toml"), FAILING).expect("written");

    let (status, text) = run("detcd-run run failing.toml --seed 1 --out out");
    assert!(status.is_some_and(|status| (1..64).contains(&status)), "{text}");
    let hint = text.lines().find_map(|line| line.find("detcd-replay run ").map(|at| &line[at..])).expect(&text);
    let (status, text) = run(hint);
    assert!(status == Some(0) && text.starts_with("reproduced"), "{text}");
    assert_eq!(run("detcd-replay trace failing.toml:1 --to-ms 50").0, Some(0));

    // A resumed campaign names its scenarios only in its results.
    let (status, text) = run("detcd-sim run server-drills --seed 1 --campaign results");
    assert_eq!(status, Some(0), "{text}");
    let (status, text) = run("detcd-sim run --campaign results");
    assert!(status == Some(0) && text.contains("server-drills"), "{text}");
}

#[test]
fn every_level_is_listed_and_a_missing_program_is_named() {
    let programs = launch::programs(&PROGRAMS);
    let directory = tempdir().expect("a directory");
    let run = |line: &str| run(&programs, directory.path(), line);
    let (_, list) = run("detcd-sim list");
    for (name, level) in [("server-swarm", "[server level]"), ("mixed-swarm", "[mixed"), ("clients", "[for `serve`]")] {
        assert!(list.lines().any(|line| line.starts_with(name) && line.contains(level)), "{list}");
    }
    for (line, advice) in [
        ("detcd-sim run mixed-swarm", "needs detcd-mixed-sim; use `testbed/mixed/run sim`"),
        ("detcd-sim run clients", "use `detcd-sim serve`"),
        ("detcd-sim run server-swarm mixed-swarm", "without scenarios of another level"),
        ("detcd-sim crashpoints server-swarm --seed 1", "does not support a `[server]` section"),
    ] {
        let (status, text) = run(line);
        assert!(status == Some(64) && text.contains(advice), "{line}: {text}");
    }
}
