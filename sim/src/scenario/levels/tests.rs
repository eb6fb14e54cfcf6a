//! Tests the table of levels, and what is rejected or left out by it.

use super::*;
use crate::scenario::Scenario;

const HEAD: &str = "name = 'x'\nwhy = ''\nnodes = 3\n";

/// Uses every section and field of the table, and so fits no level.
const EVERYTHING: &str = "swarm = true\nreleases = {}\nserver = {}\nclock = {}\narchive = {}\nreal = {}
    disk.crash_keeps_permille = 1\ndisk.crash_tears_permille = 1\ndisk.pages_permille = 1\nusers.token_ttl_ms = 1
    phases.minority_left_behind_permille = 1\nusers.guests_permille = 1\ndisk.damaged_members_max = 1
    disk.intact_quorum_until_ms = 1\nphases.short_runs_permille = 1
    members = { late_start_ms = 1, old_members = 1, old_version = 3, upgrade_after_ms = 1, hold_permille = 1 }
    network.reset_permille = 1\nnetwork.lost_reports_permille = 1\nnetwork.false_reports_per_minute = 1
    network.duplicate_permille = 1\nnetwork.snapshot_scale = 2
    knobs = { election_timeout_ms = 500, quota_bytes = 0, value_budget_bytes = 0 }
    expect = { failed_max = 0, marks = ['a'] }\nracks = { a = ['m1'], b = ['m2'] }
    [workload]\nregions = ['a', 'b']\nshort_deadlines_permille = 1\nstartup_probes_permille = 1
    mix = { alarm = 1, admin = 1 }\nlocks = { pause_permille = 1, service_permille = 1 }";

fn unchecked(text: &str) -> Scenario {
    toml::from_str(&format!("{HEAD}{text}")).expect("the syntax is valid")
}

fn names(level: Level, text: &str) -> Vec<String> {
    Vec::from_iter(level.left_out(&unchecked(text)).names)
}

#[test]
fn each_setting_of_the_table_is_one_that_a_scenario_can_use() {
    let used =
        [EVERYTHING, "program = {}", "drills = true", "steps = [{}]"].map(|text| unchecked(text).settings()).concat();
    for name in TABLE.iter().flat_map(|(features, ..)| if let Settings(names) = features { *names } else { &[] }) {
        assert!(used.iter().any(|(setting, _)| setting == name), "{name}");
    }
    let knobs = crate::scenario::KnobSpec::default().fields();
    assert!(KNOB_FLAGS.iter().all(|(name, ..)| knobs.iter().any(|knob| knob.name == *name)));
}

#[test]
fn a_level_rejects_what_it_cannot_do() {
    let fault = |fields: &str| format!("faults = [{{ {fields}, at_ms = [1], duration_ms = 1 }}]\n");
    for (text, error) in [
        (
            fault("kind = 'wrong-dns'"),
            "fault `wrong-dns` requires a `[server]` section for `detcd-sim run`, or `[program]` for `detcd-sim serve`",
        ),
        (
            fault("kind = 'watch-cut'") + "[server]",
            "fault `watch-cut` requires a `[program]` section, and `detcd-sim serve` or a Rust test; remove `[server]`",
        ),
        (fault("kind = 'wipe'") + "[server]", "fault `wipe` is not supported with a `[server]` section"),
        (fault("kind = 'low-memory'") + "[program]", "fault `low-memory` is not supported with a `[program]` section"),
        (fault("kind = 'crash', when = 'join'") + "[server]", "`when` is not supported with a `[server]` section"),
        ("[server]\n[members]\nold_members = 1".into(), "`old_members` is not supported with a `[server]` section"),
        ("[releases]\n[members]\nold_members = 1".into(), "`old_members` is not supported with a `[releases]` section"),
        ("[server]\n[releases]".into(), "`releases` is not supported with a `[server]` section"),
        ("[server]\n[program]".into(), "`program` is not supported with a `[server]` section"),
        ("[program]\n[users]".into(), "`users` is not supported with a `[program]` section"),
    ] {
        assert_eq!(Scenario::parse("", &format!("{HEAD}{text}")).expect_err(&text).what, error);
    }
    let defaults = format!("{HEAD}[server]\n[members]\n[users]\n[workload.locks]\npause_permille = 0");
    assert!(Scenario::parse("", &defaults).is_ok());
}

#[test]
fn real_servers_name_the_sections_and_fields_that_they_leave_out() {
    let expected = "[archive] [clock] [members] [workload.locks] disk.crash_keeps_permille disk.crash_tears_permille \
        disk.damaged_members_max disk.intact_quorum_until_ms disk.pages_permille expect.marks knobs.quota_bytes \
        knobs.value_budget_bytes network.duplicate_permille network.false_reports_per_minute \
        network.lost_reports_permille network.reset_permille network.snapshot_scale \
        phases.minority_left_behind_permille users.token_ttl_ms \
        workload.mix.alarm workload.short_deadlines_permille workload.startup_probes_permille";
    assert_eq!(names(Level::Real, EVERYTHING).join(" "), expected);
}

#[test]
fn what_is_left_for_a_program_is_a_valid_scenario() {
    let scenario = Scenario { swarm: false, releases: None, server: None, ..unchecked(EVERYTHING) };
    let scenario = scenario.without_short_runs();
    let (reduced, left_out) = scenario.for_program("");
    assert_eq!(reduced.problems(), []);
    let expected = "[archive], [expect] bounds, [members], [users], all but the first region of clients, \
        damaged_members_max, duplicate_permille, false_reports_per_minute, intact_quorum_until_ms, \
        lost_reports_permille, minority_left_behind_permille, reset_permille, snapshot_scale";
    assert_eq!(Vec::from_iter(left_out).join(", "), expected);
}

#[test]
fn a_fault_is_left_out_with_its_trigger_or_its_only_target_and_otherwise_stays() {
    let text = "workload.mix.hash = 0\nfaults = [
        { kind = 'wipe', name = 'gone', at_ms = [0], duration_ms = 1 },
        { kind = 'crash', name = 'next', after = 'gone ends', duration_ms = 1 },
        { kind = 'pause', place = 'next', at_ms = [0], duration_ms = 1 },
        { kind = 'split', to = 'gone', at_ms = [0], duration_ms = 1 },
        { kind = 'isolate', when = 'election', at_ms = [0], duration_ms = 1 },
        { kind = 'restart', place = 'm1, next but gone', at_ms = [0], duration_ms = 1 },
        { kind = 'bridge', via = 'gone', at_ms = [0], duration_ms = 1 }]";
    assert_eq!(
        names(Level::Real, text).join(", "),
        "fault crash after `gone`, fault isolate with `when`, fault pause on `next`, fault split on `gone`, fault wipe"
    );
    assert_eq!(Level::Real.left_out(&unchecked(text)).templates, Level::Serve.left_out(&unchecked(text)).templates);
    let (reduced, _) = unchecked(text).for_program("");
    assert_eq!(reduced.problems(), []);
    let kept = "faults = [
        { kind = 'restart', place = 'm1', at_ms = [0], duration_ms = 1 },
        { kind = 'bridge', to = 'all members', at_ms = [0], duration_ms = 1 }]";
    assert_eq!(reduced.faults, unchecked(kept).faults);
}

#[test]
fn a_program_can_be_paused_under_serve_and_in_a_rust_test() {
    let text = "program = {}\nfaults = [{ kind = 'program-pause', at_ms = [0], duration_ms = 1 }]";
    assert!(names(Level::Serve, text).is_empty());
    assert!(names(Level::RustTest, text).is_empty());
}
