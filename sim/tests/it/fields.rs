//! Tests that no field of a scenario is silently ignored: it is rejected, gets a warning, or changes the run.

use std::collections::BTreeSet;

use detcd_core::digest::Digest;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::{
    ClockSpec, DiskSpec, FaultKind, KnobSpec, LockSpec, MemberSpec, Mix, NetworkSpec, Phases, UserSpec, WorkloadSpec,
};
use detcd_sim::{RunOptions, Scenario, run_traced, run_unjudged};
use toml::{Table, Value};

use crate::figures::VALUE_FILES;

const HEAD: &str = "name = 'test'\nwhy = 'test'\n";

fn table(text: &str) -> Table {
    text.parse().expect("valid TOML")
}

fn warnings(text: &str) -> Vec<String> {
    Scenario::parse("", &format!("{HEAD}{text}")).expect("valid").warnings()
}

/// Returns the digest of a short run with `fault`, or `None` if the scenario is rejected or gets a warning.
fn digest_with(fault: &Table, seed: u64) -> Option<Digest> {
    let (warmup_ms, knobs) = if fault["kind"] == "read-error".into() { (1_000, VALUE_FILES) } else { (300, "") };
    let text = format!(
        "{HEAD}nodes = 4\nphases = {{ warmup_ms = {warmup_ms}, faults_ms = 400 }}\nworkload.ops_per_second = 30\n\
         knobs.heartbeat_interval_ms = 20\nknobs.election_timeout_ms = 100\n{knobs}\
         faults = [{{ kind = 'clock-step', name = 'first', at_ms = [30], strength = 1 }}, {}]",
        Value::Table(fault.clone())
    );
    let scenario = Scenario::parse("", &text).ok().filter(|scenario| scenario.warnings().is_empty())?;
    let until = Some((warmup_ms + 300) * 1_000_000);
    Some(run_unjudged(&scenario, seed, &RunOptions { until, ..RunOptions::default() }).digest)
}

#[test]
fn every_field_of_every_fault_kind_is_rejected_or_warned_about_or_changes_the_run() {
    let alternatives = [
        ("place", "['leader', 'follower']"),
        ("to", "['m1', 'all members']"),
        ("via", "['leader', 'follower']"),
        ("after", "['first starts']"),
        ("when", "['election']"),
        ("per_minute", "[150, 600]"),
        ("at_ms", "[[10], [60]]"),
        ("every_ms", "[120, 200]"),
        ("duration_ms", "[50, 150]"),
        ("strength", "[2, 400]"),
        ("flap_ms", "[10, 40]"),
        ("latency_us", "[1000, 9000]"),
        ("variant", "['lost-host', 'killed']"),
    ];
    // The parser lists all fields. `name` acts only through another fault's `after` or `place`.
    let listed = Scenario::parse("", &format!("{HEAD}nodes = 1\nfaults = [{{ x = 1 }}]")).expect_err("unknown").what;
    let fields: BTreeSet<&str> = listed.split('`').skip(3).step_by(2).collect();
    assert_eq!(fields, alternatives.iter().map(|(field, _)| *field).chain(["kind", "name"]).collect());
    let mut ignored = Vec::new();
    for kind in FaultKind::ALL.iter().filter(|kind| kind.is_of_core_level()) {
        let mut base = table(&format!("kind = '{}'\nat_ms = [20]", kind.name()));
        base.extend((!kind.is_instant()).then(|| ("duration_ms".into(), 100.into())));
        base.extend(kind.strengths().map(|_| ("strength".into(), 100.into())));
        assert!(digest_with(&base, 1).is_some(), "{base}");
        for (field, values) in alternatives {
            let with = |value: &Value| {
                let mut fault = base.clone();
                fault.insert(field.into(), value.clone());
                fault.retain(|name, _| name != "at_ms" || field != "per_minute");
                fault.retain(|name, _| name != "strength" || field != "latency_us");
                fault
            };
            let values = table(&format!("values = {values}"));
            let faults: Vec<Table> = values["values"].as_array().expect("a list").iter().map(with).collect();
            let (one, other) = (&faults[0], faults.get(1).unwrap_or(&base));
            // A seed may aim the fault at a link or a disk that is idle.
            let is_same = |seed| digest_with(one, seed).is_some_and(|digest| Some(digest) == digest_with(other, seed));
            ignored.extend((1..=5).all(is_same).then_some((kind.name(), field)));
        }
    }
    assert_eq!(ignored, []);
}

#[test]
fn every_field_of_every_section_changes_the_plan() {
    let sections = [
        ("phases", Phases::default().fields()),
        ("members", MemberSpec::default().fields()),
        ("users", UserSpec::default().fields()),
        ("network", NetworkSpec::default().fields()),
        ("disk", DiskSpec::default().fields()),
        ("clock", ClockSpec::default().fields()),
        ("knobs", KnobSpec::default().fields()),
        ("workload", WorkloadSpec::default().fields()),
        ("workload.locks", LockSpec::default().fields()),
        ("workload.mix", Mix::default().fields()),
    ];
    for (section, fields) in sections {
        // Two are sections of their own, and `links.rs` tests the regions.
        for field in
            fields.iter().filter(|field| !["mix", "locks", "regions"].contains(&field.name) || field.takes.is_some())
        {
            let (least, most) = field.takes.clone().map_or((0, 50), |takes| takes.into_inner());
            let values = match field.name {
                "heartbeat_interval_ms" => ["50", "150"].map(String::from),
                "election_timeout_ms" => ["500", "1500"].map(String::from),
                "preset" => ["'kubernetes'", "'leases'"].map(String::from),
                "balancer" => ["'nearest'", "'round-robin'"].map(String::from),
                "exact_faults" | "inert_faults" | "ends_with_steps" | "open_loop" | "plain_requests"
                | "cut_with_region" => ["false", "true"].map(String::from),
                _ => [least, most.min(least + 1_000)].map(|number| number.to_string()),
            };
            let plans = values.map(|value| {
                let mut text = format!("{HEAD}nodes = 3\n{section}.{} = {value}\n", field.name);
                if field.name == "auto_compaction_revisions" {
                    text += "knobs.auto_compaction_ms = 1000\n";
                }
                if ["old_version", "hold_permille"].contains(&field.name) {
                    text += "members.old_members = 1\n";
                }
                if field.name == "short_runs_permille" {
                    text += "swarm = true\n";
                }
                if field.name == "ends_with_steps" {
                    text += "steps = ['put a 1']\n";
                }
                if field.name == "cut_with_region" {
                    text += "regions.east = ['m1']\nworkload.regions = ['east']\n";
                }
                if field.name != "faults_ms" {
                    text += "phases.faults_ms = 2000\n";
                }
                let scenario = Scenario::parse("", &text).unwrap_or_else(|error| panic!("{text}: {error}"));
                format!("{:?}", Plan::draw(&scenario, 1, &RunOptions::default()))
            });
            assert!(plans[0] != plans[1], "`{section}.{}` is ignored", field.name);
        }
    }
}

#[test]
fn loss_at_a_follower_leaves_the_other_links_alone() {
    let terms = |place: &str| {
        let fault = format!("{{ kind = 'loss', place = '{place}', strength = 1000, at_ms = [0], duration_ms = 3000 }}");
        let text = format!("{HEAD}nodes = 3\nphases = {{ warmup_ms = 3000, faults_ms = 4000 }}\nfaults = [{fault}]");
        let scenario = Scenario::parse("", &format!("{text}\nworkload.ops_per_second = 5")).expect("valid");
        let (mut terms, mut named) = (BTreeSet::new(), Vec::new());
        run_traced(&scenario, 1, &RunOptions { worded: Some(0..0), ..RunOptions::default() }, &mut |line| {
            terms.extend(line.facts.status.filter(|status| status.leader.0 != 0).map(|status| status.term));
            named.extend(matches!(line.facts.fault, Some((.., true))).then_some(line.machine.is_some()));
        });
        (terms.len(), named)
    };
    assert_eq!(terms("follower"), (1, vec![true]));
    assert_eq!(terms("any"), (2, vec![false]));
}

#[test]
fn what_is_cut_short_never_happens_or_would_not_start_gets_a_warning() {
    let fault = |fields: &str| format!("faults = [{{ {fields} }}]");
    let timed = |fields: &str| fault(&format!("{fields}, at_ms = [5000], duration_ms = 1000"));
    let regions = "regions = { a = ['m1'], b = ['m2'] }\nlinks = [{ from = 'a', to = 'b', latency = '5ms' }]\n";
    for (nodes, text, expected) in [
        (3, fault("kind = 'isolate', at_ms = [5000], duration_ms = 360000"), "of 360000 is cut to 25000"),
        (3, fault("kind = 'crash', per_minute = 5, duration_ms = 40000"), "set `phases.faults_ms` to 40000"),
        (3, fault("kind = 'crash', per_minute = 0, duration_ms = 1"), "`per_minute` is 0"),
        (3, fault("kind = 'crash', at_ms = [], duration_ms = 1"), "`at_ms` is empty"),
        (3, timed("kind = 'crash'") + "\nphases.faults_ms = { min = 1000, max = 9000 }", "at 5000 ms is skipped"),
        (
            3,
            timed("kind = 'crash', name = 'a', at_ms = [25000], duration_ms = 1 }, { kind = 'pause', after = 'a ends'"),
            "fault 2 (`pause`): a start at 30001 ms",
        ),
        (3, timed("kind = 'power-loss', place = 'leader'"), "whatever `place` says"),
        (3, timed("kind = 'split', flap_ms = 2000"), "ends before it flaps"),
        (3, timed("kind = 'ring'"), "at least 4 members"),
        (1, timed("kind = 'pause', place = 'follower'"), "at least 2 members"),
        (2, timed("kind = 'rot'"), "`disk.damaged_members_max` is 0"),
        (3, timed("kind = 'crash', when = 'join'"), "adds no member"),
        (3, timed("kind = 'crash', when = 'membership-change'"), "changes nothing"),
        (3, timed("kind = 'crash', when = 'repair'"), "nothing is repaired"),
        (2, "phases.minority_left_behind_permille = 5".into(), "can spare none"),
        (3, "workload = { lease_ttl_s = 3, mix = { put = 1, others = 0 } }".into(), "`mix.lease` is 0"),
        (3, timed("kind = 'certificate-expiry'") + "\nserver.tls_permille = 0", "`server.tls_permille` is 0"),
        (3, "members.old_version = 3\n[releases]".into(), "`old_version` has no effect"),
        (3, "members.upgrade_after_ms = 3\n[releases]".into(), "`upgrade_after_ms` has no effect"),
        (3, "members.hold_permille = 3\n[releases]".into(), "`hold_permille` has no effect"),
        (3, "knobs.election_timeout_ms = 300".into(), "refuses to start with `election_timeout_ms` below 5 times"),
        (3, "knobs.election_timeout_ms = 50001".into(), "above 50000"),
        (3, timed("kind = 'crash'") + "\nknobs.election_timeout = '5s'", "blamed for the first election"),
        (3, "knobs.sweep_records = 10001".into(), "above 10000"),
        (5, timed("kind = 'wipe', place = 'all members'"), "only 2 of its 5 targets"),
        (3, timed("kind = 'loss', place = 'all followers', strength = 9"), "gets it twice"),
        (3, "workload.timeout = '60s'".into(), "reduced to 7000"),
        (3, "workload.timeout = '2s'\nsteps = ['put a 1']".into(), "replaces the light load"),
        (3, "workload.cut_with_region = true".into(), "no client is in a region with members"),
        (2, regions.into(), "the clients are in no region"),
        (2, format!("{regions}workload = {{ regions = ['a', 'b'], clients = 1 }}"), "to have one in `b`"),
        (2, format!("{regions}workload.regions = ['a']\n{}", timed("kind = 'split'")), "still reach the other regions"),
    ] {
        let warnings = warnings(&format!("nodes = {nodes}\n{text}"));
        assert!(matches!(&warnings[..], [only] if only.contains(expected)), "{text}: {warnings:?}");
    }
    assert_eq!(warnings(&format!("nodes = 3\n{}", timed("kind = 'rot', place = 'follower'"))), [""; 0]);
}

#[test]
fn a_repeated_fault_follows_a_resized_fault_phase() {
    let text = "name = 'x'\nwhy = ''\nnodes = 3\nphases.faults = '3s'\n\
        faults = [{ kind = 'crash', every = '1s', duration = '100ms' }]";
    for (phase_ms, expected) in [(500, &[][..]), (1_500, &[1_000]), (5_000, &[1_000, 2_000, 3_000, 4_000])] {
        let mut scenario = Scenario::parse("x.toml", text).expect("it is valid");
        scenario.resize_fault_phase(text, phase_ms);
        assert_eq!(scenario.faults.expect("it has one")[0].at_ms.as_deref(), Some(expected));
    }
}
