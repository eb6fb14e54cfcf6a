//! Tests what each kind of fault strikes against `docs/reference/scenarios.md`, and what a run says if it does less.

use std::collections::BTreeSet;

use detcd_sim::scenario::FaultKind::{self, *};
use detcd_sim::{RunOptions, RunReport, run_traced};

use crate::figures::{PUTS, VALUE_FILES, scenario};

/// What the faults of a run on five members have done. Members are given by their numbers.
#[derive(Default)]
struct Struck {
    report: RunReport,
    died: BTreeSet<u64>,
    cut: BTreeSet<(u64, u64)>,
}

fn strike(faults: &str, rest: &str, seed: u64) -> Struck {
    let text = format!(
        "nodes = 5\nphases.warmup = '500ms'\nphases.faults = '500ms'\n{PUTS}workload.ops_per_second = 40\n\
         knobs.heartbeat_interval = '20ms'\nknobs.election_timeout = '100ms'\nfaults = [{faults}]\n{rest}"
    );
    let mut struck = Struck::default();
    let options = RunOptions { worded: Some(0..0), until: Some(1_001_000_000), ..RunOptions::default() };
    struck.report = run_traced(&scenario(&text), seed, &options, &mut |line| {
        struck.died.extend(line.facts.died.iter().map(|machine| machine.number()));
        struck.cut.extend(line.facts.cut.iter().map(|(from, to)| (from.number(), to.number())));
    });
    assert_eq!(struck.report.verdict.violation(), None, "{text}");
    struck
}

fn links(is_cut: impl Fn(u64, u64) -> bool) -> BTreeSet<(u64, u64)> {
    let all = (1..=5).flat_map(|from| (1..=5).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to && is_cut(*from, *to)).collect()
}

#[test]
fn each_kind_strikes_its_targets_and_stops_no_other_member() {
    for &kind in FaultKind::ALL.iter().filter(|kind| kind.is_of_core_level() && !kind.cuts_links()) {
        let place = if kind == PowerLoss { "any" } else { "all m2, m4" };
        let duration = if kind.is_instant() { "" } else { ", duration = '400ms'" };
        let strength = match kind.strengths() {
            Some(_) if kind.is_fatal_on_disk() => ", strength = 2".into(),
            Some(range) => format!(", strength = {}", 10.max(*range.start())),
            None => String::new(),
        };
        // The first value file takes a moment.
        let (at_ms, knobs) = if kind == RotValue { (300, VALUE_FILES) } else { (0, "") };
        let fault = format!("{{ kind = '{}', place = '{place}', at = '{at_ms}ms'{duration}{strength} }}", kind.name());
        let Struck { report, died, cut } = strike(&fault, knobs, 1);
        let targets = BTreeSet::from_iter(report.impact.faults.iter().map(|fault| fault.machine.as_deref()));
        assert_eq!(targets, if kind == PowerLoss { [None].into() } else { [Some("m2"), Some("m4")].into() }, "{fault}");
        let duration_ms = if kind.is_instant() { 0 } else { 400 };
        let times = (500 + at_ms, duration_ms);
        assert!(report.impact.faults.iter().all(|it| (it.start_ms, it.duration_ms) == times), "{fault}");
        let stopped: &[u64] = match kind {
            PowerLoss => &[1, 2, 3, 4, 5],
            Crash | Kill | Restart | WriteError | SyncError | RotTail | Rot | MisdirectedWrite | Wipe => &[2, 4],
            KillAtWrite | KillAtFsync => &[2, 4],
            _ => &[],
        };
        assert_eq!((Vec::from_iter(died), cut.len()), (stopped.to_vec(), 0), "{fault}");
    }
}

#[test]
fn each_kind_of_partition_cuts_the_links_between_its_sides() {
    for (fields, expected) in [
        ("kind = 'isolate', place = 'm2'", links(|from, to| from == 2 || to == 2)),
        ("kind = 'isolate', place = 'm2', to = 'm5'", [(2, 5), (5, 2)].into()),
        ("kind = 'split', place = 'all m1, m2'", links(|from, to| (from < 3) != (to < 3))),
        ("kind = 'bridge', place = 'all m1, m2', via = 'm3'", links(|from, to| from.min(to) < 3 && from.max(to) > 3)),
        ("kind = 'one-way-cut', place = 'm2', to = 'all members'", links(|from, _| from == 2)),
    ] {
        let struck = strike(&format!("{{ {fields}, at = 0, duration = '400ms' }}"), "", 1);
        assert_eq!((struck.cut, struck.died.len()), (expected, 0), "{fields}");
    }
    assert_eq!(strike("{ kind = 'ring', at = 0, duration = '400ms' }", "", 1).cut.len(), 5 * 2);
}

#[test]
fn a_timed_fault_neither_cuts_nothing_nor_crashes_a_member_that_is_down() {
    let crash = "{ kind = 'crash', place = 'follower', at = ['100ms', '110ms', '120ms'], duration = '200ms' }";
    let cuts = "{ kind = 'one-way-cut', at_ms = [0, 10, 20, 30, 40], duration = '5ms' }";
    for seed in 0..10 {
        let struck = strike(&format!("{crash}, {cuts}"), "", seed);
        assert_eq!((struck.died.len(), struck.report.impact.faults.len()), (3, 8), "seed {seed}");
    }
}

#[test]
fn only_an_exact_fault_waits_for_the_next_leader() {
    let crashes = "{ kind = 'crash', place = 'leader', at_ms = [0, 1], duration = '200ms' }";
    let second_start_ms = |rest| strike(crashes, rest, 1).report.impact.faults[1].start_ms;
    assert!(second_start_ms("") >= 580);
    assert_eq!(second_start_ms("phases.exact_faults = false"), 501);
    assert_eq!(second_start_ms("only = { seed = '1', operations = [], faults = [0, 1], from = 0, until = '1s' }"), 501);
    assert_eq!(scenario("nodes = 3\nswarm = true").settled(1).phases.exact_faults, None);
}

#[test]
fn a_run_says_where_a_fault_did_less_than_its_entry() {
    let outage = "{ kind = 'power-loss', at = 0, duration = '500ms' }";
    for (faults, expected) in [
        ("{ kind = 'wipe', place = 'all members', at = 0, duration = '10ms' }".into(), "`disk.damaged_members_max`"),
        ("{ kind = 'restart', place = 'each member', at = 0, duration = '200ms' }".into(), "did not reach m"),
        ("{ kind = 'crash', place = 'm1 but m1', at = 0, duration = '10ms' }".into(), "had no target"),
        ("{ kind = 'crash', when = 'snapshot', at = 0, duration = '10ms' }".into(), "no event of its `when`"),
        ("{ kind = 'crash', at = 0, duration = '1m' }".into(), "was cut short"),
        ("{ kind = 'crash', per_minute = 1, duration = '10ms' }".into(), "did not start within the fault phase"),
        (format!("{outage}, {{ kind = 'pause', at = '5ms', duration = '10ms' }}"), "had no effect on m"),
        (format!("{outage}, {{ kind = 'pause', place = 'leader', at = '5ms', duration = '10ms' }}"), "no leader"),
    ] {
        let warnings = strike(&faults, "", 1).report.warnings;
        assert!(warnings.last().is_some_and(|what| what.contains(expected)), "{faults}: {warnings:?}");
    }
}

#[test]
fn a_timed_fault_has_the_plain_variant_or_the_one_that_it_names_and_a_random_one_draws() {
    let cut = |fields: &str, seed| strike(&format!("{{ kind = 'one-way-cut', place = 'm2', {fields} }}"), "", seed).cut;
    for seed in 0..5 {
        assert_eq!(cut("at = 0", seed), links(|from, _| from == 2));
        assert_eq!(cut("at = 0, variant = 'incoming'", seed), links(|_, to| to == 2));
        assert_eq!(cut("at = 0, variant = 'one-link-in'", seed).len(), 1);
    }
    let drawn = BTreeSet::from_iter((0..12).map(|seed| cut("per_minute = 120, duration = '10ms'", seed)));
    assert!(drawn.contains(&links(|from, _| from == 2)) && drawn.contains(&links(|_, to| to == 2)), "{drawn:?}");
}

#[test]
fn an_idle_repetition_is_a_warning_unless_most_are_idle() {
    let not_tested = |times: &str| {
        let pause = format!("{{ kind = 'pause', place = 'm1', at_ms = [{times}], duration = '50ms' }}");
        let report = strike(&format!("{{ kind = 'kill', place = 'm1', at = '200ms' }}, {pause}"), "", 1).report;
        assert!(report.warnings.concat().contains("repetitions had one"), "{:?}", report.warnings);
        report.not_tested().len()
    };
    assert_eq!([not_tested("0, 100, 300"), not_tested("0, 300, 400")], [0, 1]);
}
