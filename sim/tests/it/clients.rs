//! Tests the clients that behave like programs: balancers, regions, held leases and presets.

use detcd_sim::history::{HistoryEvent, Outcome};
use detcd_sim::scenario::Span;

use crate::figures::{PUTS, QUICK, assert_near, run, scenario};

const REGIONS: &str = "regions = { a = ['m1'], b = ['m2'], c = ['m3'] }\nworkload.regions = ['a', 'b', 'c']\n\
    links = [{ from = 'a', to = 'b', latency = '10ms' }, { from = 'b', to = 'c', latency = '10ms' },\n\
    { from = 'a', to = 'c', latency = '10ms' }]\n";

/// Returns the number of errors among 60 puts a second, if a follower has this fault for 6 s.
fn errors(kind: &str, balancer: &str) -> u64 {
    let text = format!(
        "nodes = 3\nphases.faults = '7s'\n{QUICK}{PUTS}workload.clients = 3\nworkload.open_loop = true\n\
         workload.timeout = '200ms'\nworkload.balancer = '{balancer}'\n\
         faults = [{{ kind = '{kind}', place = 'follower', at = 0, duration = '6s' }}]"
    );
    run(&text, 1).impact.errors()
}

#[test]
fn round_robin_skips_a_member_that_is_down_but_not_one_that_is_silent() {
    assert!(errors("kill", "round-robin") <= 1);
    assert_near(errors("crash", "round-robin"), 6 * 60 / 3, 6);
    assert_near(errors("isolate", "round-robin"), 6 * 60 / 3, 6);
}

/// One client loses the puts of one timeout, and then one trial in every 1.2 s.
#[test]
fn a_client_leaves_its_nearest_member_after_a_timeout() {
    assert_near(errors("isolate", "nearest"), 4 + 4, 4);
}

#[test]
fn only_the_clients_of_a_partitioned_region_are_cut_off_and_they_return_to_their_member() {
    let impact = |is_cut| {
        let text = format!(
            "nodes = 3\nphases.faults = '12s'\n{QUICK}{PUTS}{REGIONS}workload.open_loop = true\nworkload.watchers = 3\n\
             workload.balancer = 'nearest'\nworkload.timeout = '200ms'\nworkload.cut_with_region = {is_cut}\n\
             faults = [{{ kind = 'isolate', place = 'all c', at = 0, duration = '3s' }}]"
        );
        run(&text, 1).impact
    };
    let cut = impact(true);
    assert_near(cut.regions["c"].write_outage_ms, 3_100, 300);
    assert!(cut.regions["a"].write_outage_ms < 1_000 && cut.write_outage_ms < 1_000, "{cut}");
    assert!(cut.write_latency_us.p99 > 2_000_000, "the short timeout hides nothing: {cut}");
    assert!(cut.regions["c"].write_latency_us.p50 < 50_000, "{cut}");
    assert_eq!(cut.regions.values().map(|region| region.planned).sum::<u64>(), cut.planned);
    assert!(impact(false).regions["c"].write_outage_ms < 1_000);
}

#[test]
fn a_member_without_a_region_is_placed_in_one() {
    let text = format!("nodes = 7\nphases.faults = '1s'\n{QUICK}{PUTS}{REGIONS}workload.balancer = 'nearest'");
    assert_eq!(scenario(&text).warnings(), ["members without a region are placed: m4 in a, m5 in b, m6 in c, m7 in a"]);
    assert!(run(&text, 1).impact.regions.values().all(|region| region.write_latency_us.p50 > 20_000));
}

#[test]
fn a_held_lease_is_lost_once_in_each_cut_that_outlasts_its_ttl() {
    let lost = |duration| {
        let text = format!(
            "nodes = 3\nphases.faults = '20s'\n{QUICK}\
             workload = {{ preset = 'leases', held_leases = 5, lease_ttl = '3s', ops_per_second = 0, \
             timeout = '1s' }}\n\
             faults = [{{ kind = 'client-cut', place = 'all members', at = ['1s', '12s'], duration = '{duration}' }}]"
        );
        run(&text, 1).impact.leases_lost
    };
    assert_eq!(["0.5s", "5s"].map(lost), [0, 10]);
}

#[test]
fn leases_that_are_cut_off_until_the_end_leave_their_bound_untested() {
    let text = "nodes = 1\nphases.faults = '8s'\nexpect.leases_lost_max = 0\n\
        workload = { preset = 'leases', held_leases = 5, lease_ttl = '3s', ops_per_second = 0, timeout = '100ms' }\n\
        faults = [{ kind = 'client-cut', place = 'all members', at = '2s', duration = '6s' }]";
    let report = run(text, 1);
    assert_eq!((report.impact.leases_lost, report.impact.leases_in_doubt), (0, 5));
    assert_eq!(report.untested, ["`leases_lost_max` is untested, because some leases may have expired unseen"]);
}

#[test]
fn each_revision_that_a_resumed_watcher_has_missed_counts_in_the_lag() {
    let text = format!(
        "nodes = 3\nphases.faults = '8s'\n{QUICK}workload.preset = 'kubernetes'\nfaults = [\
         {{ kind = 'isolate', place = 'm1', at = 0, duration = '6s' }},\
         {{ kind = 'kill', place = 'm1', at = '5s', duration = '2s' }}]"
    );
    assert_near(run(&text, 1).impact.watch_lag_us.p99 / 1_000, 4_500, 1_000);
}

#[test]
fn a_write_that_never_has_a_connection_is_not_indeterminate() {
    let text = format!(
        "nodes = 3\nphases.faults = '10s'\n{QUICK}{PUTS}{REGIONS}workload.open_loop = true\n\
         workload.timeout = '200ms'\n\
         workload.balancer = 'round-robin'\nfaults = [{{ kind = 'kill', place = 'all members', at = 0 }}]"
    );
    let impact = run(&text, 1).impact;
    assert!(impact.indeterminate * 20 < impact.failed, "{impact}");
}

#[test]
fn regions_without_a_link_are_warned_of() {
    let text = "nodes = 2\nregions = { a = ['m1'], b = ['m2'], office = [] }\nworkload.regions = ['office']\n\
        links = [{ from = 'a', to = 'b', latency = '9ms' }, { from = 'a', to = 'office', latency = '1ms' }]";
    assert_eq!(scenario(text).warnings(), ["`[[links]]` has no entry for `office` and `b`, so they share a LAN"]);
}

#[test]
fn a_preset_sets_the_omitted_fields_and_none_of_its_requests_is_rejected() {
    for preset in ["kubernetes", "leases"] {
        let text = format!("nodes = 3\nphases.faults = '6s'\n{QUICK}workload.preset = '{preset}'\n");
        let load = scenario(&format!("{text}workload.clients = 7\nworkload.mix.put = 2")).workload.expect("it has one");
        assert_eq!((load.clients, load.open_loop, load.mix.put, load.mix.hash), (Span::fixed(7), true, 2, 0));
        assert!(load.mix.compare_and_swap > 10 && scenario(&text).warnings().is_empty());
        let options = detcd_sim::RunOptions { worded: Some(0..0), ..Default::default() };
        let report = detcd_sim::run_traced(&scenario(&text), 1, &options, &mut |line| {
            for event in &line.facts.history {
                assert!(!matches!(event, HistoryEvent::Return { outcome: Outcome::Failed(_), .. }), "{event:?}");
            }
        });
        assert_eq!((report.verdict.violation(), report.impact.succeeded), (None, report.ops_planned));
        assert!((1..20_000).contains(&report.impact.watch_lag_us.p99), "{}", report.impact);
    }
}

#[test]
fn a_request_outlasts_a_cut_that_is_shorter_than_its_timeout() {
    let text = format!(
        "nodes = 1\nphases.faults = '3s'\n{PUTS}workload.open_loop = true\n\
         faults = [{{ kind = 'client-cut', at = 0, duration = '1s' }}]"
    );
    let impact = run(&text, 1).impact;
    assert_eq!(impact.errors(), 0);
    assert_near(impact.write_latency_us.max / 1_000, 1_100, 110);
}
