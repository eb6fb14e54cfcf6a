//! Tests that a failure file names the sources of its level (`docs/simulator/failures.md`, When a run fails).

use std::process::Command;

use detcd_scenarios::failure::{Build, Failure};

/// No write is fast enough for it.
const SCENARIO: &str = "name = 'slow'\nwhy = ''\nnodes = 1\nfaults = []\nphases.faults_ms = 1000
    workload = { clients = 1, ops_per_second = 10, mix = { put = 1, others = 0 } }
    knobs.wal_segment_bytes = 65536\nexpect.write_p99_ms_max = 1\n";

fn failure(section: &str) -> Failure {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("slow.toml"), [SCENARIO, section].concat()).expect("written");
    let mut command = Command::new(env!("CARGO_BIN_EXE_detcd-server-sim"));
    let output = command.args(["run", "slow.toml", "--seed=1", "--out=."]).current_dir(&folder).output();
    Failure::read(&folder.path().join("slow-1.json")).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn replay(failure: &Failure) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    let path = failure.write(folder.path()).expect("written");
    let output = Command::new(env!("CARGO_BIN_EXE_detcd-server-replay")).arg("run").arg(path).output();
    String::from_utf8(output.expect("it starts").stdout).expect("text")
}

#[test]
fn a_replay_that_diverges_blames_the_build_only_if_the_sources_of_its_level_differ() {
    let of_core = Build::this().source;
    let of_server = env!("DETCD_SOURCE").to_string();
    let server = "server = { drills_permille = 0, disaster_permille = 0, tls_permille = 0 }";
    for (section, own, other) in [("", &of_core, &of_server), (server, &of_server, &of_core)] {
        let mut failure = failure(section);
        assert_eq!(&failure.build.source, own);

        // Up to 0.4.0, the server level wrote the core level's digest.
        failure.build.source.clone_from(other);
        let printed = replay(&failure);
        assert!(printed.starts_with("reproduced"), "{printed}");

        failure.seed += 1;
        let printed = replay(&failure);
        assert!(printed.contains("found by a different build"), "{printed}");

        failure.build.source.clone_from(own);
        let printed = replay(&failure);
        assert!(printed.starts_with("not reproduced") && !printed.contains("different build"), "{printed}");
    }
}
