//! The overview of a run: its buckets add up to the figures, and each outage has the cause that its scenario gives it.

use detcd_sim::history::MS;
use detcd_sim::impact::overview::{Overview, Series, State};
use detcd_sim::machine::MachineId;
use detcd_sim::{RunOptions, RunReport, Scenario};

fn scenario(steps: &str) -> Scenario {
    let text = format!(
        "name = 'a'\nnodes = 3\nsteps = ['move-leader m1', 'sleep 1s', {steps}]\nknobs.quota = '1MB'\n\
         workload = {{ ops_per_second = 40, open_loop = true, mix = {{ put = 1, get = 1, others = 0 }} }}"
    );
    Scenario::parse("", &text).expect("valid")
}

fn run(steps: &str) -> (RunReport, Overview) {
    let mut report = detcd_sim::run(&scenario(steps), 1, &RunOptions { has_overview: true, ..RunOptions::default() });
    assert_eq!(report.verdict.violation(), None);
    let overview = *report.impact.overview.take().expect("it was requested");
    (report, overview)
}

#[test]
fn most_of_an_outage_goes_to_what_its_fault_does() {
    for (steps, after, cause) in [
        ("'crash m1 for 4s'", "crash m1 (leader)", "no leader"),
        ("'isolate m1 for 4s'", "isolate m1 (leader)", "leader m1 cut off"),
        ("'pause m1 for 4s'", "pause m1 (leader)", "leader m1 paused"),
        ("'crash m2 for 6s', 'pause m3 for 6s'", "crash m2", "no quorum (m2, m3 not running)"),
        ("'isolate m2 for 6s', 'isolate m3 for 6s'", "isolate m2, m3", "no member connected to a quorum"),
        ("'crash m3 for 2s', 'sync-stall m2 for 800ms'", "sync-stall m2", "waiting for m2's fsync"),
        ("'client-cut all for 3s'", "client-cut m", "clients cut off"),
        ("'fill 200 keys of 10KB', 'sleep 3s'", "fill 200 keys of 10KB (line 3)", "NOSPACE"),
    ] {
        let (report, overview) = run(steps);
        let outage = overview.notable_outages("write_outage_ms")[0];
        let (longest, _) = outage.causes.iter().max_by_key(|(_, ns)| ns).expect("it has a cause");
        assert!(
            longest.starts_with(cause) && outage.after.iter().any(|it| it.starts_with(after)),
            "{steps}: {outage:?}"
        );
        assert_eq!(outage.length() / MS, report.impact.write_outage_ms);
        assert!((950..1_500).contains(&((outage.from - overview.origin) / MS)), "{steps}: {outage:?}");
    }
    assert_eq!(run("'sleep 1s'").1.notable_outages("").len(), 0);
}

#[test]
fn the_buckets_add_up_to_the_figures_and_change_no_run() {
    let steps = "'isolate m3 for 3s', 'sleep 5s', 'crash all for 8s'";
    let (report, overview) = run(steps);
    let plain = detcd_sim::run(&scenario(steps), 1, &RunOptions::default());
    assert_eq!((plain.digest, &plain.impact), (report.digest, &report.impact));
    assert_eq!(overview.buckets.len() as u64, overview.end / overview.bucket_ns + 1);
    assert!((Overview::BUCKETS_MAX / 2..=Overview::BUCKETS_MAX).contains(&overview.buckets.len()));

    let impact = report.impact;
    let sum = &overview.coarser(usize::MAX)[0];
    let errors: u64 = sum.latencies.iter().filter(|((series, _), _)| *series > Series::Write).map(|it| it.1).sum();
    assert_eq!(sum.offered.iter().sum::<u64>(), impact.planned);
    assert_eq!(sum.completed.iter().sum::<u64>(), impact.succeeded + impact.before_ready);
    assert!(errors > 0 && errors == impact.failed + impact.indeterminate);

    let at = |ms: u64, place| {
        overview.buckets[((overview.origin + ms * MS) / overview.bucket_ns) as usize].members[&MachineId::at(place)]
    };
    assert_eq!(
        [at(3_900, 0).state, at(3_900, 2).state, at(9_000, 0).state],
        [State::Leader, State::Leaderless, State::Down]
    );
    assert!(at(3_900, 2).lag > 20 && at(5_900, 2).lag < 5);
    let (from, _) = overview.excess_interval("failed is 9, above its bound of 0").expect("something has failed");
    assert!(from > overview.origin + 5_900 * MS);
}

#[test]
fn each_bound_and_each_fault_gets_its_own_outage() {
    let (report, overview) =
        run("'sync-stall all for 500ms', 'sleep 3s', 'fill 200 keys of 10KB', 'sleep 3s', 'crash m1 for 3s'");
    assert!(report.impact.faults[0].write_outage_ms < 600, "{}", report.impact);
    for (figure, second) in [("write_p99_ms", 4), ("read_p99_ms", 7), ("leader_changes", 0)] {
        let (from, _) = overview.excess_interval(figure).expect("it has an interval");
        assert_eq!((from + 100 * MS - overview.origin) / (1_000 * MS), second, "{figure}");
    }
}

#[test]
fn a_region_that_is_cut_off_has_an_outage_and_distance_alone_is_none() {
    let text = "name = 'a'\nnodes = 3\nsteps = ['move-leader m1', 'sleep 3s', 'isolate m3 for 4s', 'sleep 8s']\n\
        regions = { near = ['m1', 'm2'], far = ['m3'] }\nlinks = [{ from = 'near', to = 'far', latency = '40ms' }]\n\
        workload = { preset = 'kubernetes', ops_per_second = 40, regions = ['near', 'far'], cut_with_region = true }";
    let options = RunOptions { has_overview: true, ..RunOptions::default() };
    let report = detcd_sim::run(&Scenario::parse("", text).expect("valid"), 1, &options);
    let overview = report.impact.overview.expect("it was requested");
    let outages = overview.notable_outages("");
    assert!(outages[0].region.as_deref() == Some("far") && outages[0].length() > 3_500 * MS, "{outages:?}");
    let of_cut = outages[0].causes.iter().find(|(cause, _)| cause == "clients waiting for m3 to find the leader");
    assert!(of_cut.is_some_and(|(_, length)| *length > 3_500 * MS), "{outages:?}");
    assert!(outages.iter().all(|outage| !outage.after.is_empty()), "{outages:?}");
}
