//! The overview of a run: its buckets add up to the figures, and each incident has the cause that its scenario sets.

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
        ("'isolate m1 for 4s'", "isolate m1 (leader) from m2, m3", "leader m1 cut off"),
        ("'pause m1 for 4s'", "pause m1 (leader)", "leader m1 paused"),
        ("'crash m2 for 6s', 'pause m3 for 6s'", "crash m2", "no quorum (m2, m3 not running)"),
        ("'isolate m2 for 6s', 'isolate m3 for 6s'", "isolate m2 from m1", "no member connected to a quorum"),
        ("'crash m3 for 2s', 'sync-stall m2 for 800ms'", "sync-stall m2", "waiting for m2's fsync"),
        ("'client-cut all for 3s'", "client-cut m", "clients cut off"),
        ("'fill 200 keys of 10KB', 'sleep 3s'", "fill 200 keys of 10KB (line 3)", "NOSPACE"),
    ] {
        let (report, overview) = run(steps);
        let outage = overview.outages.iter().find(|outage| outage.is_of_writes).expect("there is one");
        let (longest, _) = outage.causes.iter().max_by_key(|(_, ns)| ns).expect("it has a cause");
        assert!(longest.starts_with(cause) && outage.is_in_incident, "{steps}: {outage:?}");
        assert_eq!(outage.length() / MS, report.impact.write_outage_ms);
        assert!((950..1_500).contains(&((outage.from - overview.origin) / MS)), "{steps}: {outage:?}");
        let lines = overview.headlines("write_outage_ms").remove(0).lines;
        assert!(lines.iter().any(|line| line.contains(cause)), "{steps}: {lines:?}");
        assert!(lines.last().is_some_and(|line| line.contains(after)), "{steps}: {lines:?}");
    }
    assert_eq!(run("'sleep 1s'").1.incidents, []);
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

fn overview_of(text: &str, seed: u64) -> Overview {
    let scenario = Scenario::parse("", &format!("name = 'a'\nnodes = 3\n{text}")).expect("valid");
    let report = detcd_sim::run(&scenario, seed, &RunOptions { has_overview: true, ..RunOptions::default() });
    *report.impact.overview.expect("it was requested")
}

const REGIONS: &str = "regions = { west = ['m1'], east = ['m2'], eu = ['m3'] }\n\
    links = [{ from = 'west', to = 'east', latency = '35ms' }, { from = 'east', to = 'eu', latency = '40ms' }, \
    { from = 'west', to = 'eu', latency = '65ms' }]\nphases.warmup = '4s'\n\
    workload = { preset = 'kubernetes', ops_per_second = 30, regions = ['west', 'east', 'eu'], \
    cut_with_region = true }";

#[test]
fn neither_distance_nor_a_low_arrival_rate_is_an_incident() {
    for seed in 0..detcd_core::testing::sized(3, 50) {
        for settings in [REGIONS, "workload = { preset = 'kubernetes', ops_per_second = 3 }"] {
            let overview = overview_of(&format!("steps = ['sleep 20s']\n{settings}"), seed);
            assert_eq!(overview.headlines(""), [], "seed {seed}: {settings}");
        }
    }
}

#[test]
fn a_partial_incident_has_its_share_its_members_and_their_obstacle() {
    // A member that a peer can reach is stranded after three seconds, and its clients then retry elsewhere.
    for (fault, obstacle, seconds) in [
        ("isolate m3 from m1", "could not reach the leader", 3),
        ("isolate m3", "could not reach a quorum", 10),
        ("pause m3", "was paused", 10),
        ("client-cut m3", "was cut off from the clients", 10),
    ] {
        let steps = format!("steps = ['move-leader m1', 'sleep 4s', '{fault} for 10s', 'sleep 15s']");
        let overview = overview_of(&format!("{steps}\nworkload = {{ preset = 'kubernetes', ops_per_second = 30 }}"), 1);
        let incident = overview.incidents.iter().max_by_key(|it| it.suffered()).expect("there is one");
        assert!(incident.duration_ms.abs_diff(1_000 * seconds) < 1_000 && incident.members == ["m3"], "{incident:?}");
        assert!((25..40).contains(&(100 * incident.suffered() / incident.operations)), "{incident:?}");
        // The gaps in which the clients happened to ask only m3 are no outages.
        let [cause] = &incident.causes[..] else { panic!("{incident:?}") };
        assert!(cause.ends_with(&format!("that went to m3, which {obstacle}")), "{incident:?}");
        assert!(incident.after[0].starts_with(fault), "{incident:?}");
        let errors = overview.coarser(usize::MAX).remove(0).errors;
        assert_eq!(Vec::from_iter(errors), [(MachineId::at(2), incident.errors)]);
    }
}

#[test]
fn an_incident_covers_its_outage_whatever_the_cause() {
    for fault in ["loss m1 by 100% for 4s", "delay m1 by 3s for 5s", "kill m1, m2 for 4s"] {
        let steps = format!("steps = ['move-leader m1', 'sleep 4s', '{fault}', 'sleep 9s']");
        let overview = overview_of(&format!("{steps}\nworkload = {{ preset = 'kubernetes', ops_per_second = 50 }}"), 1);
        let outage = overview.outages.iter().find(|outage| outage.is_of_writes).expect("there is one");
        let (from, to) = overview.incidents.iter().max_by_key(|it| it.suffered()).expect("there is one").interval();
        assert!(outage.is_in_incident && from <= outage.from && outage.to <= to, "{fault}: {:?}", overview.incidents);
    }
}

#[test]
fn a_region_that_is_cut_off_is_named() {
    let overview =
        overview_of(&format!("steps = ['move-leader m1', 'sleep 5s', 'isolate m3 for 6s', 'sleep 9s']\n{REGIONS}"), 1);
    let incident = overview.incidents.iter().max_by_key(|it| it.suffered()).expect("there is one");
    assert!(incident.regions == ["eu"] && incident.duration_ms > 5_000, "{incident:?}");
    // The clients of the other regions also use its member.
    assert!(incident.members == ["m3"] && incident.causes.len() == 2, "{incident:?}");

    let nearest = REGIONS.replace("cut_with_region", "balancer = 'nearest', cut_with_region");
    let overview = overview_of(&format!("steps = ['move-leader m1', 'sleep 5s', 'isolate m3 for 6s']\n{nearest}"), 1);
    let incident = &overview.incidents[0];
    assert!(incident.duration_ms >= 5_900, "it lasts until the region is served again: {incident:?}");
    let [cause] = &incident.causes[..] else { panic!("{incident:?}") };
    assert!(cause.starts_with("all operations from eu") && cause.ends_with("could not reach a quorum"), "{cause}");
}

#[test]
fn a_fault_has_the_verb_of_its_step_and_is_named_once() {
    let (report, overview) = run("'stop m2', 'start m2', 'sleep 3s', 'crash m1 for 3s', 'crash m1 for 1s'");
    let labels = Vec::from_iter(report.impact.faults.iter().map(|fault| fault.label.as_str()));
    assert_eq!(labels[..2], ["stop m2", "crash m1"]);
    let incident = overview.incidents.iter().max_by_key(|it| it.suffered()).expect("there is one");
    assert_eq!(incident.after, ["crash m1 (leader)"]);
}

#[test]
fn an_outage_is_no_baseline_even_if_it_takes_most_of_the_run() {
    let text = "name = 'a'\nnodes = 3\nphases.warmup = 0\nworkload = { open_loop = true, ops_per_second = 10, \
                timeout = '20s', mix = { put = 1, others = 0 } }\nsteps = ['sleep 1s', 'pause all for 8s', 'sleep 9s']";
    let scenario = Scenario::parse("", text).expect("valid");
    let report = detcd_sim::run(&scenario, 1, &RunOptions { has_overview: true, ..RunOptions::default() });
    let incident = &report.impact.overview.expect("it was requested").incidents[0];
    assert!(incident.suffered() * 10 >= incident.operations * 9, "{incident:?}");
}
