//! Falsifies observations, to show that the drills and checkers object.

use std::collections::BTreeSet;

use detcd_server_sim::evidence::{Case, cases, run_drill};
use detcd_sim::Verdict;

#[test]
fn each_checker_objects_to_a_falsified_observation_and_passes_without_it() {
    let mut passed = BTreeSet::new();
    let verify = |case: &Case| {
        let error = case.verify(&mut passed).err()?;
        Some(format!("`{}` {} {}: {error}", case.checker, case.direction, case.rule))
    };
    let errors: Vec<String> = cases().iter().step_by(detcd_core::testing::sized(4, 1)).filter_map(verify).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn the_table_of_evidence_lists_exactly_the_verified_cases() {
    let mut cases = cases();
    cases.sort_by_key(|case| case.rule.split(' ').next());
    let distinct: BTreeSet<_> = cases.iter().map(|case| (case.rule, case.direction)).collect();
    assert_eq!(distinct.len(), cases.len(), "a rule has two cases in one direction");
    let row = |it: &Case| format!("{}\t{}\tserver:{}\t{}\n", it.rule, it.direction, it.checker, it.description);
    let rows: String = cases.iter().map(row).collect();
    detcd_scenarios::doc_tables::check_file("scenarios/evidence/server.tsv", &rows);
}

/// A seed of `server-drills` takes too long to try each kill at each step.
#[test]
fn a_takeover_loses_no_write_whatever_is_killed_at_whichever_step() {
    let seeds = std::env::var("DETCD_TAKEOVERS").map_or(detcd_core::testing::sized(4, 60), |it| it.parse().unwrap());
    let failures: Vec<_> = (0..seeds)
        .flat_map(|seed| ["takeover", "lost_source"].map(|drill| (seed, run_drill(drill, seed))))
        .filter(|(_, verdict)| !matches!(verdict, Verdict::Ok))
        .collect();
    assert!(failures.is_empty(), "{failures:#?}");
}
