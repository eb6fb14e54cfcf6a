//! Tests the liveness check: entries must commit while a connected majority exists, and need not commit otherwise.

use detcd_sim::{RunOptions, RunReport, Scenario, Verdict, run};

const WENT_ON: &str = "partition: a core went on throughout a long one";

fn scenario(text: &str) -> Scenario {
    let knobs = "[knobs]\nelection_timeout_ms = 300\nheartbeat_interval_ms = 50\n[workload]\ntimeout_ms = 500\n";
    let text = format!("name = \"test\"\nwhy = \"test\"\n{knobs}{text}");
    let (start, rest) = text.split_at(text.find("nodes").expect("given"));
    let (nodes, rest) = rest.split_at(rest.find('\n').expect("a line"));
    Scenario::parse("test.toml", &format!("{nodes}\n{start}{rest}")).expect("a good scenario")
}

fn judged(text: &str, seed: u64) -> RunReport {
    run(&scenario(text), seed, &RunOptions::default())
}

fn partition(nodes: u64, kind: &str) -> String {
    let fault = format!("[[faults]]\nkind = \"{kind}\"\nplace = \"leader\"\nat_ms = [500]\nduration_ms = 16_000");
    format!("nodes = {nodes}\n[phases]\nfaults_ms = 18_000\n{fault}\n")
}

#[test]
fn a_connected_quorum_that_commits_nothing_is_a_liveness_violation() {
    let report = judged("nodes = 3\n[phases]\nfaults_ms = 12_000\n[network]\nloss_permille = 1_000\n", 1);
    let violation = report.verdict.violation().expect("nothing was committed");
    assert_eq!((report.verdict.name(), violation.checker), ("liveness", "progress"));
    assert!(violation.detail.contains("nothing was committed"), "{}", violation.detail);
}

#[test]
fn a_connected_quorum_keeps_committing_during_a_long_partition() {
    for (nodes, kind) in [(5, "isolate"), (5, "bridge"), (5, "ring"), (4, "ring"), (5, "one-way-cut")] {
        for seed in 0..crate::sized(1, 4) {
            let options = RunOptions { worded: Some(0..0), ..RunOptions::default() };
            let mut is_cut = false;
            let report = detcd_sim::run_traced(&scenario(&partition(nodes, kind)), seed, &options, &mut |line| {
                is_cut |= line.facts.fault.is_some() && !line.facts.cut.is_empty();
            });
            assert_eq!(report.verdict, Verdict::Ok, "{kind} of {nodes}, seed {seed}");
            // A bridge cuts nothing if its member is the whole of one side. A fault may also cut only links between
            // followers, which carry no messages.
            let counts = report.faults.contains_key(kind);
            assert!(is_cut || !counts);
            assert!(counts || kind == "bridge" || kind == "one-way-cut");
            assert_eq!(report.marks.contains_key(WENT_ON), is_cut, "{kind} of {nodes}, seed {seed}");
        }
    }
}

#[test]
fn without_a_connected_quorum_nothing_has_to_be_committed() {
    for seed in 0..crate::sized(1, 3) {
        let report = judged(&partition(7, "ring"), seed);
        assert_eq!(report.verdict, Verdict::Ok, "seed {seed}");
        assert!(!report.marks.contains_key(WENT_ON), "three members that reach each other are no quorum of seven");
    }
}

#[test]
fn a_member_that_is_left_behind_is_also_cut_off_from_those_that_join_later() {
    let text = "name = 'late'\nwhy = 'test'\nnodes = 3\nworkload.ops_per_second = 1\n\
                phases = { faults_ms = 1000, minority_left_behind_permille = 1000 }\n\
                members = { changes_per_minute = 120, size = 5, healthy_after_ms = 0, learners_permille = 1000 }";
    let scenario = Scenario::parse("", text).expect("it is right");
    let joins_later = |seed: &u64| {
        let (mut left, mut has_joined) = (None, false);
        let report = detcd_sim::run_traced(&scenario, *seed, &RunOptions::default(), &mut |line| {
            left = left.or(line.facts.cut.first().map(|link| link.0));
            has_joined |= left.is_some() && line.facts.kind == "start";
            assert!(left.is_none() || line.facts.from != left, "seed {seed}: {}", line.text);
        });
        assert_eq!(report.verdict, Verdict::Ok, "seed {seed}");
        has_joined
    };
    assert!((0..20).filter(joins_later).count() > 2);
}

#[test]
fn the_only_voter_with_a_log_is_not_left_behind() {
    let text = r#"
        name = "empty"
        why = "m1 has the log, one added voter was isolated as it joined, and the other is wiped just before the heal"
        nodes = 3
        phases.minority_left_behind_permille = 300
        workload.clients = 1
        members = { changes_per_minute = { min = 30, max = 90 }, healthy_after_ms = { min = 0, max = 1000 } }

        [[faults]]
        kind = "isolate"
        name = "behind"
        place = "follower"
        when = "join"
        duration_ms = { min = 1000, max = 4000 }
        per_minute = { min = 8, max = 16 }

        [[faults]]
        kind = "wipe"
        after = "behind ends"
        place = "follower but behind"
        duration_ms = { min = 10, max = 300 }

        [only]
        seed = "3915542"
        faults = [2, 4294967296]
        operations = [274877906948, 274877906954, 274877906958, 274877906959]
        from_ms = 1245
        until_ms = 29917
    "#;
    let scenario = Scenario::parse("", text).expect("the scenario is valid");
    assert_eq!(detcd_sim::run(&scenario, 311_481, &RunOptions::default()).verdict, Verdict::Ok);
}

#[test]
fn the_first_election_and_batches_of_calls_are_not_taken_for_a_slow_server() {
    let loaded = "nodes = 3\nphases.faults_ms = 100\nworkload = { open_loop = true, ops_per_second = 1000 }";
    for text in [loaded, "nodes = 1\nphases.faults_ms = 5000\nknobs.batch_calls = 1"] {
        let scenario = Scenario::parse("", &format!("name = 'calm'\nwhy = ''\n{text}")).expect("it is valid");
        for seed in 0..crate::sized(3, 10) {
            assert_eq!(detcd_sim::run(&scenario, seed, &RunOptions::default()).verdict, Verdict::Ok, "{text}");
        }
    }
}
