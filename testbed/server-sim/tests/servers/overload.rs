//! Runs the cheaper loads of `overload-swarm`. `.ci/run servers` runs all.

use detcd_sim::history::{HistoryEvent, Outcome};
use detcd_sim::report::TraceLine;
use detcd_sim::{RunOptions, Scenario, Verdict};

fn scenario(load: &str, change: impl Fn(String) -> String) -> Result<Scenario, String> {
    let text = include_str!("../../../../scenarios/catalogue/overload-swarm.toml");
    let text = text.replace("[server.overload]", &format!("[server.overload]\nloads = [{load}]"));
    Scenario::parse("overload.toml", &change(text)).map_err(|error| error.to_string())
}

/// Contract, section 1, "Overload".
#[test]
fn a_modest_client_is_served_beside_each_load() {
    for load in ["txn-flood", "watched-deletion", "stalled-watcher"] {
        let scenario = scenario(&format!("'{load}'"), |text| text).expect("a valid scenario");
        let report = detcd_server_sim::run(&scenario, 0, &RunOptions::default(), None);
        assert_eq!(report.verdict, Verdict::Ok, "{load}");
        assert!(report.marks.contains_key(format!("overload: {load}").as_str()), "{:?}", report.marks);
    }
}

#[test]
fn an_overload_needs_a_load_and_three_members_and_has_no_faults() {
    let error = |load, nodes: &str| scenario(load, |text| text.replace("nodes = 3", nodes)).expect_err(nodes);
    assert!(error("", "nodes = 3").contains("at least one load"));
    assert!(error("'slow-link'", "nodes = 1").contains("at least 3"));
    assert!(error("'slow-link'", "nodes = 3\nswarm = true").contains("excludes faults"));
}

#[test]
fn a_violation_names_the_write_that_has_failed() {
    let tiny_quota = |text: String| text.replace("[knobs]", "[knobs]\nquota_bytes = 60_000");
    let scenario = scenario("'uneven-disk'", tiny_quota).expect("a valid scenario");
    let mut failed = Vec::new();
    let mut collect = |line: &TraceLine| {
        if let [HistoryEvent::Return { op, outcome: Outcome::Failed(_) }] = line.facts.history[..] {
            failed.push(op.into());
        }
    };
    let report = detcd_server_sim::run(&scenario, 0, &RunOptions::default(), Some(&mut collect));
    let finding = &report.verdict.violation().expect("the load exceeds the quota").finding;
    assert!(failed.iter().any(|op| finding.subjects.contains(op)), "{finding}");
}
