//! Runs whole servers on a few seeds.

use detcd_sim::impact::Impact;
use detcd_sim::scenario::FaultKind;
use detcd_sim::{RunOptions, RunReport, Scenario, Verdict};

/// A short run with TLS, JWTs and a disaster.
fn scenario(faults: &str, drills_permille: u32) -> Scenario {
    let text = format!(
        "name = 'short'\nwhy = ''\nnodes = 3\nfaults = [{faults}]\n\
         [server]\ntls_permille = 1000\njwt_permille = 1000\ndisaster_permille = 1000\ngateway_permille = 200\n\
         slow_readers_permille = 0\ndrills_permille = {drills_permille}\n\
         [phases]\nfaults_ms = 3000\n[users]\nedits_per_minute = 0\n[knobs]\nwal_segment_bytes = 65536\n\
         [workload]\nclients = 3\nops_per_second = 30\nmix = {{ admin = 10 }}\n"
    );
    Scenario::parse("short.toml", &text).expect("a valid scenario")
}

fn passing(scenario: &Scenario, seed: u64) -> RunReport {
    let report = detcd_server_sim::run(scenario, seed, &RunOptions::default(), None);
    assert_eq!(report.verdict, Verdict::Ok, "seed {seed}");
    report
}

#[test]
fn a_seed_has_the_same_digest_with_and_without_a_trace() {
    let scenario = scenario("{ kind = 'restart', place = 'leader', at_ms = [500], duration_ms = 500 }", 0);
    let (first, mut text) = (passing(&scenario, 1), String::new());
    let second = detcd_server_sim::run(&scenario, 1, &RunOptions::default(), Some(&mut |line| text += &line.text));
    assert_eq!((first.digest, first.events), (second.digest, second.events));
    assert!(first.ops > 20 && first.marks.contains_key("server: auth was enabled"), "{first:?}");
    assert!(text.contains("logs: INFO ready to serve client requests") && text.contains("exited: Signalled"));
}

#[test]
fn a_disk_fault_without_an_effect_tests_no_bound_and_the_disaster_is_no_leader_change() {
    let mut scenario = scenario("{ kind = 'no-space', at_ms = [1500], duration_ms = 1 }", 0);
    scenario.expect.leader_changes_max = Some(0);
    let untested = passing(&scenario, 1).untested.concat();
    assert!(untested.contains("it counts only if an allocation fails"), "{untested}");
}

#[test]
fn a_cluster_survives_every_kind_of_fault_of_this_level_and_passes_the_drills() {
    let kinds: Vec<FaultKind> = FaultKind::ALL.iter().copied().filter(|kind| kind.is_of_server_level()).collect();
    let fault = |(n, kind): (usize, &FaultKind)| {
        let duration = if kind.is_instant() { "" } else { ", duration_ms = 300" };
        let strength = if kind.strengths().is_some() { ", strength = 300" } else { "" };
        format!("{{ kind = '{}', at_ms = [{}]{duration}{strength} }}", kind.name(), n * 90)
    };
    let report = passing(&scenario(&kinds.iter().enumerate().map(fault).collect::<Vec<_>>().join(", "), 1_000), 2);
    // Faults that overlap mask each other. The conformance test has the effect of each kind alone.
    let started = std::collections::BTreeSet::from_iter(report.impact.faults.iter().map(|fault| &fault.kind));
    // Three members in a ring all reach each other, a bridge may cut nothing, and a member may be down at its restart.
    assert!(started.len() >= kinds.len() - 3 && report.faults.len() >= kinds.len() / 2, "{:?}", report.faults);
    // Some drills are skipped unless the run is long, or the seed draws the settings that they need.
    assert!(report.marks.keys().filter(|mark| mark.starts_with("drill: ")).count() >= 46, "{:?}", report.marks);
}

#[test]
fn the_scenario_of_the_fault_free_drills_runs_them_all() {
    let text = include_str!("../../../../scenarios/catalogue/server-drills.toml");
    let report = passing(&Scenario::parse("server-drills.toml", text).expect("a valid scenario"), 0);
    assert!(report.marks.keys().filter(|mark| mark.starts_with("drill: ")).count() >= 54, "{:?}", report.marks);
}

#[test]
fn each_level_rejects_what_it_cannot_do() {
    let error = |rest: &str| {
        Scenario::parse("x.toml", &format!("name = 'x'\nwhy = ''\nnodes = 3\n{rest}")).expect_err(rest).to_string()
    };
    let fault = |kind| format!("[[faults]]\nkind = '{kind}'\nat_ms = [1]\nduration_ms = 1\n");
    assert!(error("server.memory_budget_bytes = 1048576\nworkload.value_bytes = 1048576").contains("at least 2162688"));
    assert!(error(&fault("wrong-dns")).contains("requires a `[server]` section"));
    assert!(error(&format!("[server]\n{}", fault("wipe"))).contains("fault `wipe` is not supported"));
    assert!(error("[server]\n[members]\nold_members = 1").contains("`old_members` is not supported"));
}

#[test]
fn an_outage_of_all_members_counts_although_no_client_can_connect() {
    let text = "name = 'outage'\nwhy = ''\nnodes = 3\nphases = { faults_ms = 15000 }\nworkload = { clients = 2 }
        server = { drills_permille = 0, disaster_permille = 0 }
        faults = [{ kind = 'restart', place = 'all members', at_ms = [500], duration_ms = 10000 }]";
    let report = passing(&Scenario::parse("outage.toml", text).expect("a valid scenario"), 3);
    assert!(report.impact.write_outage_ms >= 8_000, "{:?}", report.impact);
    assert_eq!(report.faults["restart"], 3);
}

/// Runs three members for 6 s with the rest of a scenario, and checks that every planned operation is counted.
fn impact_of(rest: &str) -> Impact {
    let text = format!(
        "name = 'x'\nnodes = 3\nphases = {{ warmup = '4s', faults = '6s' }}\n\
         knobs = {{ heartbeat_interval = '50ms', election_timeout = '400ms', wal_segment_bytes = 65536 }}\n\
         server = {{ drills_permille = 0, disaster_permille = 0, tls_permille = 0, interrupted_starts_permille = 0 }}\n\
         {rest}"
    );
    let RunReport { impact, ops_planned, .. } = passing(&Scenario::parse("", &text).expect("a valid scenario"), 1);
    assert_eq!(impact.before_ready + impact.succeeded + impact.errors(), ops_planned, "{impact}");
    impact
}

#[test]
fn a_closed_loop_leaves_a_backlog_and_round_robin_loses_the_share_of_a_frozen_member() {
    let puts = "clients = 1, ops_per_second = 15, timeout = '1s', mix = { put = 1, others = 0 }";
    let pause = "faults = [{ kind = 'pause', place = 'follower', at = 0, duration = '6s' }]";
    let open = impact_of(&format!("workload = {{ open_loop = true, {puts} }}\n{pause}"));
    // The puts of the last second are answered when the member resumes.
    assert!(open.indeterminate.abs_diff(5 * 15 / 3) <= 2 && open.unsent == 0, "{open}");
    let closed = impact_of(&format!("workload = {{ {puts} }}\nnetwork.delay_min = '40ms'"));
    assert!(closed.unsent > 40 && closed.write_latency_us.p50 > 5 * closed.write_latency_from_send_us.p50, "{closed}");
}

#[test]
fn clients_that_are_cut_off_with_their_region_lose_their_leases() {
    let impact = impact_of(
        "regions.home = ['m1']\nfaults = [{ kind = 'isolate', place = 'm1', at = 0, duration = '4.5s' }]\n\
         [workload]\npreset = 'leases'\nclients = 2\nheld_leases = 4\nlease_ttl = '2s'\nops_per_second = 0\n\
         regions = ['home']\ncut_with_region = true",
    );
    assert_eq!(impact.leases_lost, 4, "{impact}");
}

#[test]
fn the_drills_and_final_checks_allow_for_extreme_settings() {
    let cases = [
        (0, "drills_permille = 0, disaster_permille = 1000", "workload.value_bytes = 1048576"),
        (1, "drills_permille = 0, disaster_permille = 1000", "workload.value_bytes = 1048576"),
        (0, "drills_permille = 1000", "links = [{ latency_us = 75000 }]"),
        (0, "drills_permille = 0, socket_buffer_bytes = 1024", "links = [{ latency_us = 100000 }]"),
        (
            1,
            "drills_permille = 0, discovery_permille = 0",
            "phases.converge_within_ms = 200000
             faults = [{ kind = 'slow-dns', place = 'all members', strength = 60000, at_ms = [0], duration_ms = 1500 },
                       { kind = 'restart', at_ms = [100], duration_ms = 100 }]",
        ),
        // The small buffers skip the costly drills of limits.
        (0, "drills_permille = 1000, socket_buffer_bytes = 4096", "members.healthy_after_ms = 60000"),
        (0, "drills_permille = 0", "knobs.election_timeout_ms = 300"),
        (0, "drills_permille = 0, socket_buffer_bytes = 1024", "network.delay_spread_us = 100000"),
        (4, "drills_permille = 1000", "clock.skew_ppm = 500000"),
    ];
    for (seed, server, rest) in cases.into_iter().step_by(detcd_core::testing::sized(3, 1)) {
        let text = format!(
            "name = 'extreme'\nwhy = ''\nnodes = 3\nphases.faults_ms = 1500\nworkload.ops_per_second = 5\n\
             server = {{ tls_permille = 0, {server} }}\n{rest}"
        );
        let scenario = Scenario::parse("extreme.toml", &text).expect("a valid scenario");
        assert_eq!(detcd_server_sim::run(&scenario, seed, &RunOptions::default(), None).verdict, Verdict::Ok, "{text}");
    }
}

#[test]
fn every_command_of_a_step_has_its_result() {
    let steps = include_str!("../../../../scenarios/tests/all-steps.toml");
    let scenario = Scenario::parse("", &format!("{steps}[server]")).expect("valid");
    let report = detcd_server_sim::run(&scenario, 0, &RunOptions::default(), None);
    assert_eq!((report.verdict, report.impact.steps.len()), (Verdict::Ok, scenario.steps.len()));
}

#[test]
fn a_backup_of_several_pieces_has_only_whole_blobs() {
    let text = "name = 'a'\nnodes = 3\nsteps = ['fill 100 keys of 10KB']\nserver.drills_permille = 300";
    let report = detcd_server_sim::run(&Scenario::parse("", text).expect("valid"), 1, &RunOptions::default(), None);
    assert_eq!((report.verdict, report.marks.contains_key("drill: backup_slots")), (Verdict::Ok, true));
}

#[test]
fn written_and_drawn_sequences_keep_their_promises() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scenarios/tests/sequences"));
    let mut paths = Vec::from_iter(files.expect("a folder").flatten().map(|file| file.path()));
    paths.sort();
    let read = |path| std::fs::read_to_string(path).expect("text");
    let drawn = include_str!("../../../../scenarios/catalogue/operator-sequences.toml");
    for text in paths.iter().step_by(detcd_core::testing::sized(4, 1)).map(read).chain([drawn.into()]) {
        let scenario = Scenario::parse("", &text).expect("valid");
        for seed in 0..detcd_core::testing::sized(1, 5) {
            let report = detcd_server_sim::run(&scenario, seed, &RunOptions::default(), None);
            assert!(report.verdict == Verdict::Ok && report.ops > 10, "{}:{seed}: {:?}", scenario.name, report.verdict);
            assert!(report.shortfalls.is_empty(), "{}:{seed}: {:?}", scenario.name, report.shortfalls);
            assert!(!report.impact.steps.is_empty(), "{}:{seed} takes no steps", scenario.name);
        }
    }
}
