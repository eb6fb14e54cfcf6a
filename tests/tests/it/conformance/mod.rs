//! Runs one scenario file for each kind of fault at every level that has the kind. The gate runs few kinds beyond the
//! core level, and `.ci/run conformance` all.

mod cases;

use std::fs;
use std::process::Command;

use detcd_core::testing::sized;
use detcd_sim::scenario::FaultKind;
use detcd_sim::scenario::kinds::Victim;
use detcd_sim::scenario::levels::Level;
use detcd_tests::{etcd, launch};
use serde_json::Value;
use tempfile::tempdir;

use self::cases::Case;
use crate::real_cluster::disks::lacks_fuse;

/// Returns the scenario of a case. After its faults, it asks each member for a write and for a serializable read.
fn scenario(level: Level, case: &Case, rest: &str) -> String {
    let members = case.seen.len();
    let mut steps = vec!["{ until = 'move-leader m1' }".to_string(), "{ until = 'all ready' }".into()];
    steps.push("'fill 20 keys of 100B'".into());
    let on_real = if level == Level::Real { case.on_real } else { &[] };
    steps.extend(case.steps.iter().chain(on_real).map(|step| format!("'{step}'")));
    steps.push("'sleep 3500ms'".into());
    for number in 1..=members {
        for request in ["put a 1", "get a --consistency=s"] {
            steps.push(format!("{{ do = '{request}', via = 'm{number}', expect = 'any', background = true }}"));
        }
    }
    steps.push("'sleep 2s'".into());
    format!(
        "name = 'case'\nnodes = {members}\nphases.warmup = 0\n\
         knobs = {{ heartbeat_interval = '50ms', election_timeout = '500ms'{} }}\n\
         workload = {{ ops_per_second = 60, timeout = '1500ms', open_loop = true, value_bytes = 200, \
         mix = {{ put = 1, others = 0 }} }}\nsteps = [{}]\n{rest}",
        case.knobs,
        steps.join(", ")
    )
}

/// Returns the exit status and the result of a run.
fn run(level: Level, case: &Case, rest: &str) -> (Option<i32>, Value) {
    let directory = tempdir().expect("a directory");
    let server = if level == Level::Server { "server = {}" } else { "" };
    fs::write(directory.path().join("case.toml"), scenario(level, case, &format!("{server}\n{rest}")))
        .expect("written");
    let mut command =
        Command::new(launch::programs(&["detcd-sim", "detcd-server-sim", "detcd-real"]).join("detcd-sim"));
    match level {
        Level::Real => command.args(["real", "--server"]).arg(launch::detcd()),
        _ => command.arg("run"),
    };
    command.args(["case.toml", "--seed=1", "--out=.", "--json", "--deny-inconclusive"]);
    let output = command.current_dir(directory.path()).env("TMPDIR", directory.path()).output().expect("it starts");
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}")))
}

/// Returns what the probes have seen, in the letters of [`Case::seen`].
fn seen(result: &Value, members: usize) -> String {
    let steps = result["impact"]["steps"].as_array().expect("a list");
    let result_of = |verb: &str, member: &str| {
        let is_probe = |step: &&Value| step["step"].as_str().is_some_and(|text| text.starts_with(verb));
        let probe = steps.iter().filter(is_probe).find(|step| step["machines"][0] == member);
        probe.and_then(|step| step["result"].as_str()).unwrap_or("missing")
    };
    let letter = |number: usize| match ["put", "get"].map(|verb| result_of(verb, &format!("m{number}"))) {
        [put, _] if put.starts_with("revision") => 'w',
        [_, get] if get.starts_with("count") => 'r',
        [_, get] if get.starts_with("timeout") => 't',
        [_, "unreachable"] => 'u',
        _ => '?',
    };
    (1..=members).map(letter).collect()
}

/// Calls `check` for each kind and case at a level, and fails with all that it returns.
fn check_all(level: Level, check: impl Fn(FaultKind, &Case) -> Option<String> + Sync) {
    if level == Level::Real && etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let is_thorough = level == Level::Core || sized(0, 1) == 1;
    let has_disks = level != Level::Real || !lacks_fuse();
    let is_possible = |kind: &FaultKind| level.supports(*kind) && (has_disks || kind.victim() != Victim::Disk);
    let kinds = FaultKind::ALL.iter().copied().filter(is_possible);
    let mut errors = Vec::new();
    for kind in kinds.filter(|kind| is_thorough || [FaultKind::Crash, FaultKind::Kill].contains(kind)) {
        let cases = cases::of(kind);
        assert!(!cases.is_empty(), "{kind:?} has no case");
        for case in cases.iter().take(if is_thorough { usize::MAX } else { 1 }) {
            errors.extend(check(kind, case).map(|what| format!("{:?}: {what}", case.steps)));
        }
    }
    assert!(errors.is_empty(), "{level:?}:\n{}", errors.join("\n"));
}

fn clients_see_what_the_case_says(level: Level) {
    check_all(level, |kind, case| {
        let (status, result) = run(level, case, "");
        let mut letters = Vec::from_iter(seen(&result, case.seen.len()).chars());
        if case.is_sorted {
            letters.sort_unstable();
        }
        let is_as_expected = letters.iter().zip(case.seen.chars()).all(|(seen, wanted)| [*seen, '.'].contains(&wanted));
        let is_met = !result["not_tested"].to_string().contains(&format!("(`{}`) had no", kind.name()));
        let letters = String::from_iter(letters);
        let why = [&result["detail"], &result["not_tested"]];
        (status != Some(case.status) || !is_as_expected || !is_met)
            .then(|| format!("status {status:?}, seen {letters}, {why:?}"))
    });
}

/// The null test. The network loses some messages by itself, which must not count for a fault.
fn no_inert_fault_counts(level: Level) {
    check_all(level, |_, case| {
        let (status, result) = run(level, case, "phases.inert_faults = true\nnetwork.loss = '0.5%'");
        let is_inconclusive = status == Some(4) && result["inconclusive"] == "no fault had an effect";
        (!is_inconclusive).then(|| format!("status {status:?}, faults {}, {}", result["faults"], result["detail"]))
    });
}

/// Whole servers keep their connections alive, which is no effect.
#[test]
fn a_cut_between_two_followers_is_inconclusive_at_every_level() {
    let has_real = !etcd::lacks_linux("`detcd-sim real`");
    for level in [Level::Core, Level::Server].into_iter().chain(has_real.then_some(Level::Real)) {
        // On a busy machine, real members may hold an election meanwhile.
        let is_inconclusive = |_| run(level, &cases::case(&["isolate m2 from m3"], "www"), "").0 == Some(4);
        assert!((0..3).any(is_inconclusive), "{level:?}");
    }
}

#[test]
fn clients_see_each_fault_of_the_core_level() {
    clients_see_what_the_case_says(Level::Core);
}

#[test]
fn clients_see_the_same_at_the_server_level() {
    clients_see_what_the_case_says(Level::Server);
}

#[test]
fn clients_see_the_same_on_real_processes() {
    clients_see_what_the_case_says(Level::Real);
}

#[test]
fn a_fault_that_does_nothing_is_inconclusive_at_the_core_level() {
    no_inert_fault_counts(Level::Core);
}

#[test]
fn a_fault_that_does_nothing_is_inconclusive_at_the_server_level() {
    no_inert_fault_counts(Level::Server);
}

#[test]
fn a_fault_that_does_nothing_is_inconclusive_on_real_processes() {
    no_inert_fault_counts(Level::Real);
}
