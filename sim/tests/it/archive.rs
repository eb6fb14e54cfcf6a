//! Tests when a run must have archived its log: from the time at which the cluster has an incarnation ID
//! (`docs/reference/archive.md`, "What to expect").

use detcd_sim::check::Excuse;
use detcd_sim::run::run_counting_excuses;
use detcd_sim::{RunOptions, Scenario, Verdict};

/// The third member starts within the run, or never.
const LATE_MS: u64 = 1_000;
const NEVER_MS: u64 = 3_600_000;

/// Runs three members with an archive, which must pass. Returns how often the archive was excused from catching up.
fn excuses_used(old_members: u64, late_start_ms: u64) -> u64 {
    let text = format!(
        "name = \"test\"\nwhy = \"test\"\nnodes = 3\narchive = {{}}\nphases.faults_ms = 2_000\n\
         [members]\nchanges_per_minute = 0\nold_members = {old_members}\nlate_start_ms = {late_start_ms}"
    );
    let scenario = Scenario::parse("test.toml", &text).expect("a good scenario");
    let (report, excuses) = run_counting_excuses(&scenario, 0, &RunOptions::default());
    assert_eq!(report.verdict, Verdict::Ok);
    excuses.get(Excuse::ArchiveWithoutIncarnationId)
}

#[test]
fn below_version_6_a_cluster_need_not_archive_while_an_initial_member_is_absent() {
    assert_eq!(excuses_used(3, NEVER_MS), 1);
}

#[test]
fn below_version_6_a_cluster_archives_once_all_initial_members_have_started() {
    assert_eq!(excuses_used(3, LATE_MS), 0);
}

#[test]
fn at_version_6_a_cluster_archives_without_an_absent_member() {
    assert_eq!(excuses_used(0, NEVER_MS), 0);
}
