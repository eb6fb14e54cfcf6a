//! Tests of what steps do at the core level.

use detcd_sim::RunReport;
use detcd_sim::scenario::FaultKind;

use crate::figures::{QUICK, assert_near, scenario};

fn run(steps: &str, rest: &str) -> RunReport {
    detcd_sim::run(&scenario(&format!("nodes = 3\nsteps = [\n{steps}]\n{QUICK}{rest}")), 1, &Default::default())
}

#[track_caller]
fn pass(steps: &str, rest: &str) -> RunReport {
    let report = run(steps, rest);
    assert_eq!((report.verdict.violation(), &report.warnings[..]), (None, &[][..]), "{steps}\n{}", report.impact);
    report
}

#[test]
fn every_command_has_its_result() {
    let all = detcd_sim::Scenario::parse("", include_str!("../../../scenarios/tests/all-steps.toml")).expect("valid");
    for seed in 0..3 {
        let report = detcd_sim::run(&all, seed, &Default::default());
        assert_eq!(
            (report.verdict.violation(), report.impact.steps.len()),
            (None, all.steps.len()),
            "{}",
            report.impact
        );
    }
}

#[test]
fn a_step_that_fails_says_what_happened_instead() {
    for (step, expected) in [
        ("{ do = 'get a', expect = 'a=2' }", "`get a`: expected \"a=2\", got \"count 1, a=1\""),
        (
            "'kill m2', { until = 'm2 ready', within = '1s' }",
            "`until m2 ready`: after 1s, expected \"ok\", got \"unreachable\"",
        ),
        ("{ do = 'watch a', expect = 'PUT', within = '1s' }", "`watch a`: after 1s, expected \"PUT\", got \"created\""),
        (
            "'pause m1 for 1s', { until = 'get a', via = 'm1', within = '9ms' }",
            "`until get a`: after 9ms, there is no response",
        ),
        ("'start m1'", "`start m1`: only a member that a step has stopped, crashed or just added can be started"),
        ("'ring'", "`ring`: it strikes no member, or cuts no link"),
        ("'crash m1', 'stop m1'", "`stop m1`: it had no effect on m1: the member was not running"),
        ("'sleep 9s'", "`sleep 9s`: the fault phase has ended; raise `phases.faults_ms`"),
    ] {
        let report = run(&format!("'put a 1',\n{step}"), "phases.faults = '3s'");
        let violation = report.verdict.violation().expect(step);
        assert_eq!((violation.checker, &violation.detail), ("steps", &format!("line 5: {expected}")));
    }
    assert!(run("'compact 99'", "").warnings[0].starts_with("line 4: `compact 99` has no `expect`, and got"));
}

#[test]
fn steps_begin_at_their_times_and_the_last_fault_ends_the_phase() {
    let report = pass("{ at = '1s', do = 'pause m1 for 4s' }, { after = '500ms' }, { at = 0, do = 'sleep 1s' }", "");
    assert_eq!(Vec::from_iter(report.impact.steps.iter().map(|step| step.start_ms)), [3_000, 3_500, 3_500]);
    assert_eq!(report.impact.faults[0].duration_ms, 4_000);
    assert!(report.sim_ms < 12_000 && report.impact.unsent == 0, "{}", report.sim_ms);
}

#[test]
fn faults_end_with_the_last_step_even_if_the_phase_continues() {
    let faults = pass("'restart m1', 'crash m2', 'sleep 2s'", "phases.faults = '9s'").impact.faults;
    assert_eq!(Vec::from_iter(faults.iter().map(|it| (it.start_ms, it.duration_ms))), [(2_000, 1_000), (3_000, 2_000)]);
}

#[test]
fn the_workload_follows_the_rate() {
    let report = pass("'rate 0', 'sleep 30s', 'rate 200', 'sleep 2s', 'rate 50', 'sleep 2s'", "");
    assert_near(report.impact.succeeded, 10 + 400 + 100, 30);
    assert_eq!(report.impact.planned, report.ops_planned);
}

#[test]
fn every_kind_of_fault_begins_and_ends_under_all_checkers() {
    // These have no effect alone on three members, or without value files.
    let idle =
        [FaultKind::Ring, FaultKind::SyncIgnored, FaultKind::MemoryLimit, FaultKind::RotValue, FaultKind::ReadError];
    for kind in FaultKind::ALL.iter().filter(|kind| kind.is_of_core_level() && !idle.contains(kind)) {
        let place = if *kind == FaultKind::PowerLoss { "" } else { "leader" };
        let strength = match kind.strengths() {
            Some(_) if kind.is_fatal_on_disk() => "by 3",
            Some(_) => "by 300",
            None => "",
        };
        let (duration, end) = match kind {
            _ if kind.is_instant() => ("", "'sleep 1s'"),
            _ if kind.can_end_early() && *kind != FaultKind::Restart => ("", "{ after = '2s', do = 'heal it' }"),
            _ => ("for 2s", "{ until = 'it' }"),
        };
        let steps =
            format!("{{ do = '{} {place} {strength} {duration}', name = 'it' }}, {end}, 'sleep 3s'", kind.name());
        let fault = &pass(&steps, "workload.ops_per_second = 20").impact.faults[0];
        assert_eq!(fault.kind, kind.name());
        assert_near(fault.duration_ms, if kind.is_instant() { 0 } else { 2_000 }, 200);
    }
}

#[test]
fn values_and_faults_can_be_typed_as_people_do() {
    let typed = "nodes = 5\nphases.faults = '10s'\nnetwork.loss = '0.3%'\ndisk.pages_permille = false\n\
        knobs = { quota = '1.5MiB', compress_values = true, corrupt_check = '1d' }\nworkload.value_bytes = '1KB'\n\
        faults = [{ kind = 'kill', every = '3s', duration = '2s' }, { kind = 'loss', at = 0, strength = '30%' }]";
    let plain = "nodes = 5\nphases.faults = '10s'\nnetwork.loss_permille = 3\ndisk.pages_permille = 0\n\
        knobs = { quota_bytes = 1572864, compress_values = 1, corrupt_check = '24h' }\nworkload.value_bytes = 1000\n\
        faults = [{ kind = 'kill', at = ['3s', '6s'], duration = '2s' }, { kind = 'loss', at = 0, strength = 300 }]";
    assert_eq!(scenario(typed), scenario(plain));
    for (place, racks, members) in
        [("majority", "", 3), ("minority", "", 2), ("majority", "racks.majority = ['m1']", 1)]
    {
        let text = format!(
            "nodes = 5\nphases.faults = '1s'\nfaults = [{{ kind = 'kill', place = '{place}', at = '400ms' }}]\n{racks}"
        );
        let faults = crate::figures::run(&text, 1).impact.faults;
        assert_eq!(Vec::from_iter(faults.iter().map(|fault| fault.duration_ms)), vec![600; members]);
    }
}

#[test]
fn a_step_whose_fault_falls_short_leaves_the_bounds_untested() {
    for (steps, phase, expected) in [
        ("'no-space all for 1s'", "knobs.wal_segment_bytes = '1MB'", "step 1 (`no-space`) had no effect"),
        ("'sleep 2s', 'isolate follower for 20s'", "phases.faults = '3s'", "step 2 (`isolate`) was cut short"),
        ("'sleep 2s', 'crash leader'", "", "the load ends before"),
        ("'sleep 2s', { do = 'crash leader', name = 'x' }, 'start x'", "", "the load ends before"),
        ("'sleep 2s', 'rate 0', 'crash leader', 'sleep 2s'", "", "the load ends before"),
        ("'sleep 1s', 'crash m1, m2', 'sleep 2s'", "", "the load ends before"),
        ("'sleep 1s', 'low-memory leader', 'sleep 3s'", "", "the load ends before"),
        ("'sleep 1s', 'alarm raise nospace m1', 'sleep 3s'", "", "the load ends before"),
        ("'crash m1', 'slow-disk all by 10 for 4s'", "", ""),
        ("'crash leader', 'sleep 3s'", "", ""),
    ] {
        let text = format!("nodes = 3\nsteps = [{steps}]\nexpect.write_outage_max = '9s'\n{phase}");
        let untested = detcd_sim::run(&scenario(&text), 1, &Default::default()).untested.concat();
        assert!(untested.contains(expected) && untested.is_empty() == expected.is_empty(), "{steps}: {untested}");
    }
}

#[test]
fn a_fill_does_not_dilute_the_figures_of_the_workload() {
    assert!(pass("'fill 500 keys of 10B', 'sleep 1s'", "").impact.writes < 100);
}

#[test]
fn a_run_is_inconclusive_unless_a_fault_has_an_effect_and_lists_each_that_has_none() {
    let full = "'no-space follower for 5s', { do = 'put a 1', expect = 'ok' }";
    assert_eq!(run(full, "").why_inconclusive(), None, "it strikes with the default knobs");
    let idle = run(full, "knobs.wal_segment_bytes = '1MB'");
    assert_eq!(idle.why_inconclusive().as_deref(), Some("no fault had an effect"));
    let partial = run(&format!("{full}, 'kill follower for 1s'"), "knobs.wal_segment_bytes = '1MB'");
    assert_eq!(partial.why_inconclusive(), None);
    assert!(matches!(&partial.not_tested()[..], [gap] if gap.starts_with("step 1 (`no-space`) had no effect")));
}

#[test]
fn a_removed_member_is_no_follower() {
    let steps = "'move-leader m1', { until = 'member remove m3' }, 'kill follower for 1s'";
    for seed in 0..6 {
        let report = detcd_sim::run(&scenario(&format!("nodes = 3\nsteps = [{steps}]")), seed, &Default::default());
        assert_eq!(report.impact.faults[0].machine.as_deref(), Some("m2"));
    }
}

#[test]
fn a_crash_just_before_the_end_of_the_load_leaves_a_bound_on_outages_untested() {
    for (at, is_tested) in [("1s", true), ("3990ms", false)] {
        let text = format!(
            "nodes = 3\nphases.faults = '4s'\nfaults = [{{ kind = 'crash', place = 'leader', at = '{at}' }}]\n\
             workload = {{ preset = 'kubernetes', ops_per_second = 20 }}\nexpect.write_outage_max = '9s'"
        );
        let untested = detcd_sim::run(&scenario(&text), 1, &Default::default()).untested;
        assert_eq!(untested.is_empty(), is_tested, "{at}: {untested:?}");
    }
}

#[test]
fn a_watch_that_requires_a_leader_ends_without_one() {
    let text = include_str!("../../../scenarios/tests/require-leader.toml");
    let scenario = detcd_sim::Scenario::parse("", text).expect("valid");
    for seed in 0..3 {
        let report = detcd_sim::run(&scenario, seed, &Default::default());
        assert_eq!((report.verdict.violation(), report.impact.steps.len()), (None, scenario.steps.len()));
    }
}

#[test]
fn a_bound_is_untested_if_the_clients_were_idle_during_the_fault_or_the_change_was_refused() {
    for (steps, bound, expected) in [
        ("'rate 0', 'kill all for 5s', 'sleep 6s', 'rate 10'", "write_outage_max = '3s'", "too few writes"),
        ("'rate 0', 'kill all for 5s', 'sleep 6s', 'rate 10'", "failed_max = 0", "too few operations"),
        (
            "'lease grant 9 --id 7', 'lease keep-alive 7 --once', 'kill m1 for 1s'",
            "leases_lost_max = 0",
            "after a fault",
        ),
        ("'member remove follower'", "write_outage_max = '3s'", "unhealthy cluster"),
        ("'stop m2', 'isolate m2 for 1s'", "write_outage_max = '3s'", "step 2 (`isolate`) had no effect"),
    ] {
        let text = format!("nodes = 3\nsteps = [{steps}, 'sleep 3s']\nexpect.{bound}");
        let why = detcd_sim::run(&scenario(&text), 1, &Default::default()).why_inconclusive();
        assert!(why.as_ref().is_some_and(|why| why.contains(expected)), "{steps}: {why:?}");
    }
}

#[test]
fn a_disruptive_last_step_tests_no_bound_and_a_new_leader_needs_an_election() {
    let alarm = run("'sleep 1s', 'alarm raise nospace m1'", "expect.write_outage_max = '100ms'");
    assert!(alarm.why_inconclusive().is_some_and(|why| why.contains("end with a `sleep`")), "{:?}", alarm.untested);
    assert!(run("'defrag', { until = 'new leader', within = '1s' }", "").verdict.violation().is_some());
}

#[test]
fn recovery_is_judged_from_the_last_timed_fault_but_not_from_the_last_repetition() {
    let random = "{ kind = 'delay', per_minute = 60, duration = '1s', strength = 2 }";
    for (faults, is_inconclusive) in [
        (format!("{random}, {{ kind = 'power-loss', at = '9500ms' }}"), true),
        ("{ kind = 'kill', place = 'leader', every = '3s', duration = '1s' }".into(), false),
    ] {
        let text = format!("nodes = 3\nphases.faults = '10s'\nfaults = [{faults}]\nexpect.write_outage_max = '8s'");
        let why = detcd_sim::run(&scenario(&text), 1, &Default::default()).why_inconclusive();
        assert_eq!(why.is_some(), is_inconclusive, "{faults}: {why:?}");
    }
}
