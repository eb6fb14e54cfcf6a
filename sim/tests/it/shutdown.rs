//! Tests graceful shutdowns under the `timers` checker.

use detcd_sim::{RunOptions, Scenario, run};

/// A round trip takes a large part of the election timeout, so many shutdowns begin between the leader's quorum check
/// and the next heartbeat response.
const RESTARTS: &str = r#"
name = "test"
why = "test"
nodes = 3
phases = { faults_ms = 20_000 }
knobs = { heartbeat_interval_ms = 20, election_timeout_ms = 100 }
network = { delay_min_us = 8_000 }
workload = { ops_per_second = 2 }
faults = [{ kind = "restart", place = "leader", per_minute = 90, duration_ms = 300 }]
"#;

/// Contract, section 4, Signals.
#[test]
fn a_leader_that_stops_just_after_a_quorum_check_transfers_its_leadership() {
    let scenario = Scenario::parse("test.toml", RESTARTS).expect("a valid scenario");
    for seed in 0..3 {
        let report = run(&scenario, seed, &RunOptions::default());
        assert_eq!(report.verdict.violation(), None, "seed {seed}");
    }
}
