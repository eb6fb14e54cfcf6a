//! Compares the figures of runs with closed forms, and tests that no operation is missing from them.

use detcd_sim::impact::Impact;
use detcd_sim::plan::Plan;
use detcd_sim::workload::OpKind;
use detcd_sim::{RunReport, Scenario};

/// Puts alone, of one size.
pub const PUTS: &str =
    "workload.plain_requests = true\nworkload.long_values_permille = 0\nworkload.mix = { put = 1, others = 0 }\n";
/// Each value moves into a file of its own.
pub const VALUE_FILES: &str =
    "knobs.value_budget_bytes = 0\nknobs.value_file_value_bytes_min = 1\nknobs.value_file_bytes = 1\n";
/// A first election that is over before the load begins.
pub const QUICK: &str = "knobs.heartbeat_interval = '50ms'\nknobs.election_timeout = '400ms'\n";

pub fn scenario(text: &str) -> Scenario {
    Scenario::parse("", &format!("name = 'test'\n{text}")).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Runs a scenario, and checks that only a bound fails it and that every planned operation is counted once.
pub fn run(text: &str, seed: u64) -> RunReport {
    let report = detcd_sim::run(&scenario(text), seed, &Default::default());
    assert!(report.verdict.violation().is_none_or(|it| it.checker == "expect"), "{:?}\n{text}", report.verdict);
    let impact = &report.impact;
    assert_eq!(impact.before_ready + impact.succeeded + impact.errors(), report.ops_planned, "{impact}\n{text}");
    assert_eq!(impact.planned, report.ops_planned);
    report
}

#[track_caller]
pub fn assert_near(actual: u64, expected: u64, tolerance: u64) {
    assert!(actual.abs_diff(expected) <= tolerance, "{actual} is not within {tolerance} of {expected}");
}

/// Of a load that lasts D, the share x / D waits longer than T - x. So the percentile p is T - (1 - p) D.
#[test]
fn a_freeze_has_the_same_percentiles_however_the_clients_wait() {
    for clients in ["workload.timeout = '7s'", "workload.open_loop = true\nworkload.timeout = '100ms'"] {
        let text = format!(
            "nodes = 1\nphases.faults = '9s'\n{PUTS}{clients}\n\
             faults = [{{ kind = 'pause', at = '1s', duration = '6s' }}]"
        );
        let Impact { write_latency_us: latency, write_latency_from_send_us, write_outage_ms, .. } =
            run(&text, 1).impact;
        assert_near(write_outage_ms, 6_000, 40);
        for (actual_us, expected_ms) in [(latency.p50, 1_000), (latency.p90, 5_000), (latency.p99, 5_900)] {
            assert_near(actual_us / 1_000, expected_ms, 150);
        }
        assert!(write_latency_from_send_us.p90 < 10_000);
    }
}

/// The client is beside `m1`. Its request travels to the leader, to that one's quorum, and back.
#[test]
fn a_request_takes_the_round_trips_to_the_leader_and_its_quorum() {
    let text = "nodes = 3\nphases = { warmup = '6s', faults = '1s' }\nregions = { home = ['m1'] }\n\
        network = { delay_min = 0, delay_spread = 0, tail_permille = 0 }\ndisk.tail_permille = 0\n\
        links = [{ from = 'home', to = 'm2', latency = '10ms' }, { from = 'm2', to = 'm3', latency = '30ms' },\n\
        { from = 'home', to = 'm3', latency = '35ms' }]\n\
        faults = [{ kind = 'clock-step', place = 'leader', at = 0, strength = 1 }]\n[workload]\nregions = ['home']\n\
        ops_per_second = 4\nbalancer = 'nearest'\nopen_loop = true\nplain_requests = true\n\
        mix = { put = 1, get = 1, others = 0 }";
    let mut leaders = std::collections::BTreeSet::new();
    for seed in 0..12 {
        let impact = run(text, seed).impact;
        let leader = impact.faults[0].machine.clone().expect("it has a target");
        let expected_ms = match leader.as_str() {
            "m1" => 20,
            "m2" => 20 + 20,
            _ => 70 + 60,
        };
        assert_near(impact.write_latency_us.p50, expected_ms * 1_000, 1_500);
        assert_near(impact.read_latency_us.p50, expected_ms * 1_000, 1_500);
        leaders.insert(leader);
    }
    assert_eq!(leaders.len(), 3);
}

/// Each of two followers waits between T and 2 T. The median of the shorter wait is (2 - √½) T = 1.29 T.
#[test]
fn a_failover_takes_the_shorter_of_two_election_timeouts_even_if_the_crash_is_due_before_the_first_election() {
    for timeout_ms in [500, 3_000] {
        let text = format!(
            "nodes = 3\nphases = {{ warmup = 0, faults_ms = {} }}\n{PUTS}workload.open_loop = true\n\
             workload.ops_per_second = {}\n\
             knobs = {{ heartbeat_interval_ms = {}, election_timeout_ms = {timeout_ms} }}\n\
             faults = [{{ kind = 'crash', place = 'leader', at = 0, duration_ms = {} }}]",
            5 * timeout_ms,
            15_000 / timeout_ms,
            timeout_ms / 25,
            3 * timeout_ms
        );
        let reports = Vec::from_iter((0..21).map(|seed| run(&text, seed)));
        assert!(reports.iter().all(|it| it.leader_changes > 0 && it.warnings[0].contains("waited for a leader")));
        let mut outages_ms = Vec::from_iter(reports.iter().map(|it| it.impact.write_outage_ms));
        outages_ms.sort_unstable();
        assert!(outages_ms[0] > timeout_ms * 9 / 10, "{outages_ms:?}");
        assert_near(outages_ms[10], timeout_ms * 129 / 100, timeout_ms / 5);
    }
}

/// One client with a round trip of 100 ms sends ten requests a second: for 3 s of load, and 10 s of backlog.
#[test]
fn a_closed_loop_reports_what_it_never_sent_and_an_open_loop_sends_all() {
    let text = format!(
        "nodes = 1\nphases.faults = '2s'\nnetwork.delay_min = '50ms'\n{PUTS}workload.clients = 1\n\
         workload.ops_per_second = 100\nexpect.failed_max = 0\n"
    );
    let closed = run(&text, 1);
    assert_near(closed.impact.unsent, 300 - 130, 4);
    assert!(closed.warnings[0].contains("never sent") && closed.untested[0].contains("`failed_max`"));
    assert!(closed.shortfalls.is_empty() && closed.verdict.violation().is_none());
    assert!(run(&format!("{text}expect.unsent_max = 100"), 1).verdict.violation().is_some());
    let open = run(&format!("{text}workload.open_loop = true"), 1);
    assert_eq!((open.impact.succeeded, open.warnings.len(), open.untested.len()), (300, 0, 0));
    assert_near(open.impact.write_latency_us.p50, 102_000, 2_000);
}

#[test]
fn requests_that_all_time_out_are_counted() {
    let text = format!("nodes = 1\nphases.faults = '2s'\nnetwork.delay_min = '20ms'\n{PUTS}workload.timeout = '10ms'");
    let impact = run(&text, 1).impact;
    assert_eq!((impact.succeeded, impact.indeterminate, impact.writes_unserved), (0, 180, 180));
}

#[test]
fn a_bound_on_latency_is_not_met_by_giving_up_the_slow_requests() {
    let text = format!(
        "nodes = 3\nphases.faults = '2s'\n{QUICK}{PUTS}workload.open_loop = true\nworkload.timeout = '40ms'\n\
         faults = [{{ kind = 'client-cut', at = 0, duration = '1s' }}]\nexpect.write_p99_max = '1s'"
    );
    let report = run(&text, 1);
    assert!(report.impact.write_latency_us.max < 1_000_000);
    assert!(report.verdict.violation().is_some_and(|it| it.detail.contains("writes did not succeed")));
}

#[test]
fn the_lag_of_a_watch_includes_the_time_until_it_resumes() {
    let text = format!(
        "nodes = 3\nphases.faults = '8s'\n{QUICK}{PUTS}workload.open_loop = true\nworkload.watchers = 9\n\
         workload.ops_per_second = 20\nfaults = [{{ kind = 'client-cut', at = 0, duration = '8s' }}]"
    );
    // A client notices a silent stream after 0.5 to 3 s.
    assert_near(run(&text, 1).impact.watch_lag_us.max / 1_000, 1_800, 1_400);
}

#[test]
fn a_bound_that_nothing_has_tested_is_named() {
    for (rest, expected) in [
        ("expect.read_outage_max = '1s'", "no linearizable read was due"),
        ("expect.leases_lost_max = 0", "no lease was kept alive"),
        ("expect.write_outage_max = '1s'\nworkload.ops_per_second = 0", "no write was due"),
        ("expect.failed_max = 0\nworkload.ops_per_second = 0", "no operation was due"),
        ("expect.failed_max = 0\nfaults = [{ kind = 'ring', at = 0, duration = '1s' }]", "it cut no link"),
    ] {
        let report = run(&format!("nodes = 3\nphases.faults = '1s'\n{PUTS}{rest}"), 1);
        assert!(matches!(&report.untested[..], [why] if why.contains(expected)), "{:?}", report.untested);
        assert!(report.shortfalls.is_empty() && report.verdict.violation().is_none());
    }
}

#[test]
fn the_open_watches_grow_neither_with_the_duration_nor_with_the_rate() {
    let open_at_end = |rest: &str| {
        let plan = Plan::draw(&scenario(&format!("nodes = 3\n{rest}")), 1, &Default::default());
        plan.ops.iter().filter(|op| op.kind == OpKind::Watch { until: u64::MAX }).count()
    };
    assert!((1..=16).contains(&open_at_end("phases.faults = '10m'")));
    assert!((1..=16).contains(&open_at_end("workload.ops_per_second = 1200")));
    assert!(open_at_end("phases.faults = '10m'\nworkload.open_watches_max = 9999") > 150);
}
