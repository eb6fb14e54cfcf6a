//! Tests that latency, jitter, loss and bandwidth of links, the regions of clients and the size of snapshots each have
//! their effect on a run.

use detcd_core::Note;
use detcd_sim::impact::Percentiles;
use detcd_sim::{RunOptions, RunReport, Scenario, Verdict, run_traced};

/// Runs three members with puts. Returns the report, and the time in ms at which the first snapshot was installed.
fn run(faults_ms: u64, rest: &str) -> (RunReport, Option<u64>) {
    let text = format!(
        "name = 'test'\nwhy = 'test'\nnodes = 3\nphases.faults_ms = {faults_ms}\nnetwork.tail_permille = 0\n\
         workload.ops_per_second = 20\nworkload.long_values_permille = 0\nworkload.mix = {{ put = 8, others = 0 }}\n\
         regions = {{ cloud = ['m1', 'm2', 'm3'], office = [] }}\n{rest}"
    );
    // Some of these links are too bad for the cluster to converge.
    let until = Some((faults_ms + 30_000) * 1_000_000);
    let options = RunOptions { until, record_fates: true, worded: Some(0..0), ..RunOptions::default() };
    let mut installed_ms = None;
    let report = run_traced(&Scenario::parse("", &text).expect("valid"), 1, &options, &mut |line| {
        if line.facts.notes.iter().any(|note| matches!(note, Note::Installing { .. })) {
            installed_ms.get_or_insert(line.at / 1_000_000);
        }
    });
    assert_eq!(report.verdict, Verdict::Ok, "{rest}");
    (report, installed_ms)
}

fn write_latency_us(rest: &str) -> Percentiles {
    run(5_000, rest).0.impact.write_latency_us
}

#[test]
fn latency_jitter_and_loss_apply_to_their_direction_only() {
    let link = "from = 'm3', to = 'cloud', one_way = true, latency_us = 30000, jitter_us = 20000, loss_permille = 200";
    let (report, _) = run(10_000, &format!("links = [{{ {link} }}]"));
    let (own, others): (Vec<_>, Vec<_>) = report.fates.iter().partition(|(key, _)| key.from.number() == 3);
    assert!(others.len() > 100 && others.iter().all(|(_, fate)| !fate.lost && fate.delay_ns <= 1_000_000));
    let delays_ms = || own.iter().map(|(_, fate)| fate.delay_ns / 1_000_000);
    assert_eq!((delays_ms().min(), delays_ms().max()), (Some(30), Some(49)));
    let lost_percent = 100 * own.iter().filter(|(_, fate)| fate.lost).count() / own.len();
    assert!((14..26).contains(&lost_percent), "{lost_percent}");
}

#[test]
fn a_write_takes_one_round_trip_at_the_leader_and_two_at_a_follower() {
    let latency = write_latency_us("links = [{ from = 'cloud', to = 'cloud', latency_us = 20000 }]");
    assert!(latency.p50 > 40_000 && (80_000..90_000).contains(&latency.p90), "{latency}");
}

#[test]
fn only_the_clients_in_a_distant_region_wait_for_it() {
    let links = "links = [{ to = 'office', one_way = true, latency_us = 50000 }]";
    let latency = write_latency_us(&format!("{links}\nworkload.regions = ['cloud', 'cloud', 'office']"));
    assert!(latency.p50 < 10_000 && (50_000..60_000).contains(&latency.p90), "{latency}");
}

#[test]
fn a_large_value_takes_its_size_divided_by_the_bandwidth_on_each_hop() {
    let latency = write_latency_us("workload.value_bytes = 10000\nlinks = [{ bandwidth_kbit = 8000 }]");
    assert!(latency.p50 > 10_000 && (20_000..32_000).contains(&latency.p90), "{latency}");
}

/// `m3` comes back at 7 s and needs a snapshot. `m2` then fails, so that nothing commits until it is installed.
#[test]
fn a_snapshot_takes_time_in_proportion_to_its_scale_and_waiting_for_it_is_no_stall() {
    let [small, large] = [1_000, 4_000].map(|scale| {
        let text = format!(
            "network.bandwidth_kbit = 40000\nnetwork.snapshot_scale = {scale}\nworkload.value_bytes = 200\n\
             knobs = {{ checkpoint_entries = 10, catchup_entries = 0, checkpoint_chunk_bytes = 64 }}\n\
             workload.timeout_ms = 1000\n\
             faults = [{{ kind = 'crash', place = 'm3', at_ms = [0], duration_ms = 5000 }},\n\
             {{ kind = 'crash', place = 'm2', at_ms = [5000], duration_ms = 65000 }}]"
        );
        let (report, installed_ms) = run(70_000, &text);
        (installed_ms.expect("m3 needs a snapshot") - 7_000, report.impact.write_outage_ms)
    });
    assert!((3 * small.0..9 * small.0).contains(&large.0) && large.1 > 17_000, "{small:?}, {large:?}");
}

#[test]
fn a_member_that_catches_up_after_the_clients_have_finished_is_no_outage() {
    let text = "network.bandwidth_kbit = 40000\nnetwork.snapshot_scale = 4000\n\
                knobs = { checkpoint_entries = 10, catchup_entries = 0, checkpoint_chunk_bytes = 64 }\n\
                faults = [{ kind = 'crash', place = 'follower', at_ms = [1000], duration_ms = 5000 }]";
    let (report, installed_ms) = run(6_000, text);
    assert!(installed_ms > Some(12_000) && report.impact.write_outage_ms < 500, "{installed_ms:?}, {}", report.impact);
}

#[test]
fn a_quorum_that_needs_a_very_lossy_link_does_not_have_to_make_progress() {
    let text = "links = [{ from = 'm1', to = 'm3', loss_permille = 900 }]\n\
                faults = [{ kind = 'crash', place = 'm2', at_ms = [0], duration_ms = 40000 }]";
    let outage_ms = run(40_000, text).0.impact.write_outage_ms;
    assert!(outage_ms > 21_000, "{outage_ms}");
}

/// A follower's ReadIndex round takes up to three round trips, which is longer than the election timeout here.
#[test]
fn followers_serve_reads_over_slow_links() {
    let text = r#"
        name = "distant"
        why = "Every ReadIndex reply is late."
        nodes = 3
        network = { delay_min_us = 260_000 }
        phases = { warmup_ms = 20_000, faults_ms = 10_000 }
        workload = { clients = 100, ops_per_second = 10, timeout_ms = 20_000, mix = { get = 1, others = 0 } }
    "#;
    let report = detcd_sim::run(&Scenario::parse("", text).expect("it is valid"), 1, &Default::default());
    assert_eq!(report.verdict.violation(), None);
    assert!(report.ops > 100 && report.impact.failed == 0, "{}", report.impact);
}
