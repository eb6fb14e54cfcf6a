//! Runs the operator of `[server.operator]` on a few seeds.

use detcd_history::operator::{Origin, Promises, Seen};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Span;
use detcd_sim::{RunOptions, RunReport, Scenario, Verdict};

fn scenario(rest: &str) -> Result<Scenario, String> {
    let text = format!(
        "name = 'operator'\nwhy = ''\nnodes = 3\nphases = {{ warmup_ms = 0, faults_ms = 1 }}\n\
         workload = {{ clients = 1, ops_per_second = 4 }}\nknobs.wal_segment_bytes = 65536\n\
         members = {{ joins = 1, healthy_after_ms = 0 }}\nserver.tls_permille = 0\n{rest}"
    );
    Scenario::parse("operator.toml", &text).map_err(|error| error.to_string())
}

/// The procedures are those of docs/server/operating.md and docs/server/recovery.md.
#[test]
fn procedures_keep_their_promises_although_steps_are_repeated_and_interrupted() {
    for (seed, procedure) in (0..).zip(["lose-volume", "restore", "force", "upgrade"]) {
        let operator = format!(
            "server.operator = {{ procedures = ['{procedure}'], mistakes = ['repeated-step', 'interrupted-step'], \
             mistakes_permille = 1000 }}"
        );
        let scenario = scenario(&operator).expect("a valid scenario");
        let report = detcd_server_sim::run(&scenario, seed, &RunOptions::default(), None);
        assert_eq!(report.verdict, Verdict::Ok, "{procedure}");
        let has_mark = |name: &str| report.marks.contains_key(format!("operator: {name}").as_str());
        // An older release makes no promises about these mistakes.
        let has_mistake = has_mark("interrupted-step") || procedure == "upgrade";
        assert!(has_mark(procedure) && has_mistake, "{:?}", report.marks);
    }
}

#[test]
fn members_with_rolled_back_disks_or_an_older_backup_keep_the_promises() {
    for (procedure, mark) in [("roll-back", "operator: roll-back"), ("restore", "operator: older-backup")] {
        let operator = format!(
            "server.operator = {{ procedures = ['{procedure}'], mistakes = ['older-backup'], \
             mistakes_permille = 1000 }}"
        );
        let scenario = scenario(&operator).expect("a valid scenario");
        let report = detcd_server_sim::run(&scenario, 0, &RunOptions::default(), None);
        assert_eq!(report.verdict, Verdict::Ok, "{procedure}");
        assert!(report.marks.contains_key(mark), "{:?}", report.marks);
    }
}

#[test]
fn a_clone_and_a_reused_host_stop_no_member() {
    for (procedure, mark) in [("clone", "operator: a clone stayed down"), ("reuse-host", "operator: reuse-host")] {
        let mut scenario = scenario(&format!("server.operator.procedures = ['{procedure}']")).expect("it is valid");
        scenario.members.as_mut().expect("it has spare machines").joins = Span::fixed(2);
        let report = detcd_server_sim::run(&scenario, 0, &RunOptions::default(), None);
        assert_eq!(report.verdict, Verdict::Ok, "{procedure}");
        assert!(report.marks.contains_key(mark), "{:?}", report.marks);
    }
}

#[test]
fn a_clone_may_stay_only_if_its_original_was_down_and_no_member_exits_for_a_reused_host() {
    const SECOND: u64 = 1_000_000_000;
    let [original, clone] = [0, 1].map(|place| MachineId::first(2).nth(place).expect("two machines"));
    let cloned = |is_original_down| Seen::Cloned { cluster: 0, original, clone, taken_at: 0, is_original_down };
    let wrote = |machine| Seen::Wrote { cluster: 0, machine, key: 1, sent_at: 30 * SECOND, term: 2 };
    let exited = |machine| Seen::Exited { cluster: 0, machine, error: String::new() };
    let objector = |early: Vec<Seen>, fault_at: Option<u64>, late: Vec<Seen>| {
        let mut promises = Promises::default();
        for seen in [Seen::Founded(Origin::Flags), Seen::Founded(Origin::Flags)].into_iter().chain(early) {
            promises.observe(0, seen).expect("nothing has happened yet");
        }
        fault_at.into_iter().for_each(|seconds| promises.note_fault(seconds * SECOND));
        late.into_iter().find_map(|seen| promises.observe(30 * SECOND, seen).err()).map(|it| it.checker)
    };
    let identity = Some("identity");
    assert_eq!(objector(vec![cloned(false)], None, vec![exited(clone), wrote(original)]), None);
    assert_eq!(objector(vec![cloned(false)], None, vec![wrote(clone)]), identity);
    assert_eq!(objector(vec![cloned(false)], None, vec![exited(original)]), identity);
    assert_eq!(objector(vec![cloned(false)], Some(11), vec![wrote(clone)]), identity, "they had met");
    assert_eq!(objector(vec![cloned(false)], Some(9), vec![wrote(clone), exited(original)]), None);
    assert_eq!(objector(vec![cloned(true), Seen::Returned], None, vec![wrote(clone), exited(original)]), None);
    assert_eq!(objector(vec![cloned(true), Seen::Returned], None, vec![wrote(clone), wrote(original)]), identity);
    let reused = || Seen::HostReused { cluster: 1, former: 0 };
    assert_eq!(objector(vec![reused()], None, vec![exited(original)]), identity);
    assert_eq!(objector(vec![reused()], None, vec![Seen::Reunited { cluster: 1 }, exited(original)]), None);
}

#[test]
fn an_operator_needs_a_procedure_and_faults_under_which_it_can_complete() {
    let error = |rest: &str| scenario(rest).expect_err(rest);
    assert!(error("server.operator.procedures = []").contains("at least one procedure"));
    assert!(error("server.operator.mistakes = ['typo']").contains("`mistyped-url`"));
    assert!(error("server.operator = {}\nusers = {}").contains("excludes `swarm` and `[users]`"));
    let isolation = "server.operator = {}\nfaults = [{ kind = 'isolate', at_ms = [0], duration_ms = 1 }]";
    assert!(error(isolation).contains("expected: restart, crash, kill, delay"));
}

#[test]
fn only_an_undetected_rollback_excuses_a_loss_and_reunited_members_agree_on_it() {
    let machine = MachineId::first(1).next().expect("one machine");
    let wrote = |key| Seen::Wrote { cluster: 0, machine, key, sent_at: key, term: 2 };
    let read = |keys: &[u64]| Seen::Read {
        cluster: 0,
        machine,
        keys: keys.iter().copied().collect(),
        asked_at: 9,
        claim: "is ready",
    };
    let passes = |rest: Vec<Seen>| {
        let mut promises = Promises::default();
        let rollback = Seen::RolledBack { cluster: 0, machine, to: 2 };
        let events = [Seen::Founded(Origin::Flags), wrote(1), wrote(2), rollback, wrote(4)];
        (0..).zip(events.into_iter().chain(rest)).all(|(now, seen)| promises.observe(now, seen).is_ok())
    };
    assert!(passes(vec![read(&[1, 4]), read(&[1, 2, 4])]));
    assert!(!passes(vec![read(&[2, 4])]), "the snapshot has it");
    assert!(!passes(vec![read(&[1, 2])]), "it was written after the rollback");
    let on_quorum = |keys: &[u64]| Seen::OnQuorum { cluster: 0, keys: keys.iter().copied().collect() };
    assert!(passes(vec![on_quorum(&[1, 4]), read(&[1, 4])]));
    assert!(!passes(vec![on_quorum(&[1, 2]), read(&[1, 4])]), "the intact members have it");
    assert!(!passes(vec![Seen::RollbackDetected { cluster: 0, machine }, read(&[1, 4])]));
    assert!(passes(vec![Seen::Reunited { cluster: 0 }, read(&[1, 4]), read(&[1, 4])]));
    assert!(!passes(vec![Seen::Reunited { cluster: 0 }, read(&[1, 4]), read(&[1, 2, 4])]));
    assert!(!passes(vec![Seen::Reunited { cluster: 0 }, read(&[1, 2, 4]), read(&[1, 4])]));
}

#[test]
fn two_clusters_may_take_writes_for_ten_seconds_after_a_member_has_returned() {
    const SECOND: u64 = 1_000_000_000;
    let machine = MachineId::first(1).next().expect("one machine");
    let passes_until = |seconds: u64| {
        let wrote = |cluster, at| (at, Seen::Wrote { cluster, machine, key: at, sent_at: at, term: 2 });
        let events = [
            (0, Seen::Founded(Origin::Flags)),
            wrote(0, 0),
            (SECOND, Seen::Founded(Origin::Flags)),
            wrote(1, SECOND),
            (20 * SECOND, Seen::Returned),
            wrote(0, seconds * SECOND),
            wrote(1, seconds * SECOND),
        ];
        let mut promises = Promises::default();
        events.into_iter().all(|(now, seen)| promises.observe(now, seen).is_ok())
    };
    assert!(passes_until(30));
    assert!(!passes_until(31));
}

fn run_steps(steps: &str) -> RunReport {
    run_steps_with(steps, "", 0)
}

fn run_steps_with(steps: &str, rest: &str, seed: u64) -> RunReport {
    let text = format!("name = 'a'\nnodes = 3\nsteps = [{steps}]\nserver.tls_permille = 0\n{rest}");
    detcd_server_sim::run(&Scenario::parse("", &text).expect("it is valid"), seed, &RunOptions::default(), None)
}

#[test]
fn the_procedures_that_are_scenario_files_pass() {
    for name in ["replace-member", "restore-backup", "force-new-cluster"] {
        let scenario = detcd_scenarios::catalogue::one_of_any_level(name).expect("it is built in").scenario;
        let report = detcd_server_sim::run(&scenario, 0, &RunOptions::default(), None);
        assert_eq!((report.verdict, report.impact.steps.len()), (Verdict::Ok, scenario.steps.len()), "{name}");
    }
}

#[test]
fn an_operators_steps_have_results_and_can_fail_the_run() {
    let report = run_steps(
        "'put a 1', 'roll-back m1', 'image all', 'put a 2', 'restart leader', 'crash all', \
         { until = 'm1 ready', within = '1s', expect = 'any' }, 'roll-back all', 'start all', \
         { until = 'get a', expect = 'a=2', within = '10s' }",
    );
    let results = Vec::from_iter(report.impact.steps.iter().map(|step| step.result.as_str()));
    assert_eq!([results[1], results[6]], ["there is no image", "after 1s, m1 takes no write"]);
    let Verdict::Broken(violation) = report.verdict else { panic!("the images have the later write") };
    assert!(violation.checker == "steps" && violation.detail.contains("got \"count 1, a=1\""), "{violation:?}");
}

#[test]
fn a_lease_is_lost_if_the_keepalives_of_its_step_get_no_connection() {
    for fault in ["kill", "crash"] {
        let report = run_steps(&format!(
            "{{ do = 'lease grant 3', name = 'l' }}, {{ do = 'lease keep-alive l', via = 'm1' }}, \
             '{fault} m1 for 7s', 'sleep 14s'"
        ));
        assert_eq!((report.verdict, report.impact.leases_lost), (Verdict::Ok, 1), "{fault}");
    }
}

#[test]
fn an_operators_outage_ends_with_the_steps_and_tests_no_bound_unless_the_cluster_recovers() {
    let report = run_steps_with("'image m1', 'stop m1, m2', 'sleep 3s'", "expect.write_outage_max = '15s'", 0);
    assert!((2_000..10_000).contains(&report.impact.write_outage_ms), "{}", report.impact);
    assert!(report.why_inconclusive().is_some_and(|why| why.contains("recover")), "{:?}", report.tested);
}

#[test]
fn the_time_in_which_all_hosts_are_stopped_is_an_outage() {
    let report = run_steps("'image m1', 'stop all', 'sleep 20s', 'start all', { until = 'all ready' }");
    assert!((20_000..25_000).contains(&report.impact.write_outage_ms), "{}", report.impact);
}

#[test]
fn an_operators_stops_are_faults_during_which_a_bound_needs_operations() {
    let steps = "'image m1', 'stop m1', 'wipe m2', 'sleep 5s', 'start m1', { until = 'm1 ready' }, 'get a'";
    let report = run_steps_with(steps, "expect.read_outage_max = '1s'", 0);
    assert_eq!(Vec::from_iter(report.impact.faults.iter().map(|fault| &fault.label)), ["stop m1", "wipe m2"]);
    assert_eq!(report.faults, [("restart", 1), ("wipe", 1)].into());
    assert!(report.why_inconclusive().is_some_and(|why| why.contains("too few reads")), "{:?}", report.tested);
}

#[test]
fn a_distant_member_is_not_taken_for_one_that_takes_no_write() {
    for seed in 0..3 {
        let report = run_steps_with("'backup', 'sleep 1s'", "links = [{ latency = '100ms' }]", seed);
        assert_eq!(report.verdict, Verdict::Ok, "seed {seed}");
    }
}

#[test]
fn a_run_in_which_the_operator_could_do_nothing_is_inconclusive_and_says_why() {
    let report = run_steps("'put a 1', 'force m1', 'sleep 2s'");
    assert!(report.impact.steps[1].result.starts_with("it takes no write, and exits: "), "{:?}", report.impact.steps);
    assert_eq!(report.why_inconclusive().as_deref(), Some("each of the operator's steps has failed"));
}

/// docs/server/operating.md promises this.
#[test]
fn a_client_with_a_balancer_loses_no_write_to_the_restart_of_a_follower() {
    for seed in 0..2 {
        let report = run_steps_with("'restart follower', 'sleep 2s'", "workload.preset = 'kubernetes'", seed);
        assert_eq!(report.impact.errors(), 0, "seed {seed}: {}", report.impact);
    }
}

#[test]
fn one_outage_is_one_incident_although_a_fault_begins_in_it() {
    let text = "name = 'a'\nnodes = 3\nknobs.quota = '100KB'\nserver.tls_permille = 0\nsteps = ['image m1', \
                { do = 'fill 30 keys of 10KB', expect = 'error' }, 'sleep 2s', 'restart m1', 'sleep 3s']";
    let options = RunOptions { has_overview: true, ..RunOptions::default() };
    let report = detcd_server_sim::run(&Scenario::parse("", text).expect("it is valid"), 1, &options, None);
    let incidents = report.impact.overview.expect("it was requested").incidents;
    assert_eq!(incidents.len(), 1, "{incidents:?}");
}
