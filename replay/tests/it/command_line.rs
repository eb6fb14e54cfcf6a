//! Tests the `detcd-replay` program's `run`, `trace` and `shrink` subcommands, its help and its error messages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use detcd_scenarios::campaign::{canary, runner};
use detcd_scenarios::catalogue;
use detcd_scenarios::failure::Failure;
use detcd_scenarios::size::Shrunk;
use detcd_sim::plan::Plan;

/// A scenario that always fails: every message is lost, so no leader is ever elected.
const HOPELESS: &str = "name = \"hopeless\"\nwhy = \"To fail.\"\nnodes = 3\n\n[network]\nloss_permille = 1_000\n
[phases]\nfaults_ms = 2_000\nconverge_within_ms = 2_000\n";

fn detcd_replay(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_detcd-replay")).args(args).output().expect("it can be run")
}

/// Writes the failure file of a run in this process, for `detcd-replay` to reproduce in its own.
fn failure_in(folder: &Path) -> PathBuf {
    let source = catalogue::parse("hopeless.toml", HOPELESS).expect("it is right");
    let outcome = runner::run_seed(&source, 5, false, folder);
    PathBuf::from(outcome.row.repro.expect("it fails and is put on file"))
}

fn refused(args: &[&str]) -> String {
    let output = detcd_replay(args);
    let line = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(64), "{args:?}: {line}");
    assert!(output.stdout.is_empty(), "{args:?} printed something");
    assert_eq!(line.trim_end().lines().count(), 1, "{args:?}: {line}");
    assert!(line.starts_with("detcd-replay: "), "{line}");
    line
}

fn path(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

fn rewritten(file: &Path, change: impl FnOnce(String) -> String) {
    let text = fs::read_to_string(file).expect("it is there");
    let changed = change(text.clone());
    assert_ne!(text, changed, "the change changes something");
    fs::write(file, changed).expect("written");
}

#[test]
fn a_failure_is_reproduced_in_a_fresh_process() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = detcd_replay(&["run", path(&failure_in(folder.path()))]);
    let text = String::from_utf8(output.stdout).expect("text");
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.starts_with("reproduced: hopeless (seed 5), ") && text.contains("liveness"), "{text}");
}

/// Version 0.1.0 (7734d58) wrote this file. If today's build behaves differently, the replay diverges, and the output
/// names the other build as the likely reason.
#[test]
fn a_file_of_an_earlier_build_is_run_again() {
    let output = detcd_replay(&["run", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/found-by-an-earlier-build.json")]);
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(text.contains("reproduced: stuck (seed 85), 571 events"), "{text}");
    match output.status.code() {
        Some(0) => assert!(text.contains("this build reports it as: 100 ms after all faults: m1 differs"), "{text}"),
        Some(1) => assert!(text.contains("found by a different build (0.1.0 15a66c32df0a13d8, "), "{text}"),
        other => panic!("{other:?}: {text}"),
    }
}

#[test]
fn a_replay_that_diverges_from_its_file_reports_where() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = failure_in(folder.path());
    let mut failure = Failure::read(&file).expect("it is whole");
    let middle = failure.trail.points.len() / 2;
    failure.trail.points[middle].0 ^= 1;
    let file = failure.write(folder.path()).expect("written");
    let output = detcd_replay(&["run", path(&file)]);
    let text = String::from_utf8(output.stdout).expect("text");
    assert_eq!(output.status.code(), Some(1), "{text}");
    let event = failure.trail.stride * (middle as u64 + 1);
    assert!(text.contains(&format!("and {event}, at ")), "{text}");
}

#[test]
fn a_file_cut_in_half_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = failure_in(folder.path());
    rewritten(&file, |text| text[..text.len() / 2].to_string());
    assert!(refused(&["run", path(&file)]).contains("not a whole failure file"));
    assert!(refused(&["trace", path(&file)]).contains("not a whole failure file"));
}

#[test]
fn a_file_of_another_version_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = failure_in(folder.path());
    rewritten(&file, |text| text.replacen("\"version\":1,", "\"version\":9,", 1));
    let line = refused(&["run", path(&file)]);
    assert!(line.contains("version 9") && line.contains("version 1"), "{line}");
}

#[test]
fn a_changed_file_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = failure_in(folder.path());
    rewritten(&file, |text| text.replacen("\"seed\":5", "\"seed\":6", 1));
    assert!(refused(&["run", path(&file)]).contains("checksum"));
}

#[test]
fn other_files_and_no_file_are_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let other = folder.path().join("other.json");
    fs::write(&other, "{}").expect("written");
    assert!(refused(&["run", path(&other)]).contains("not a failure file"));
    assert!(refused(&["run", path(&folder.path().join("absent"))]).contains("absent"));
    assert!(refused(&["run"]).contains("FILE"));
    assert!(refused(&["trace", "calm:seven"]).contains("a seed is a number"));
    assert!(refused(&["trace", "calm:7", "--from-ms", "9", "--to-ms", "3"]).contains("is empty"));
    assert!(refused(&["trace", "calm:7", "--from-ms", "-9"]).contains("'-9' for '--from-ms <MS>'"));
    assert!(refused(&["trace", "calm:7", "--since", "9"]).contains("a time with a unit"));
    assert!(refused(&["trace", "calm:7", "--node", "0"]).contains("--node"));
    assert!(refused(&["trace", "calm:7", "--node", "99"]).contains("--node m99"));
}

#[test]
fn a_trace_of_the_planted_failure_ends_at_its_violation() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = catalogue::one(catalogue::MUST_FAIL).expect("there is one");
    let outcome = runner::run_seed(&source, canary::SEED, false, folder.path());
    let file = outcome.row.repro.expect("it fails and is put on file");
    let output = detcd_replay(&["trace", &file]);
    let said = String::from_utf8(output.stderr).expect("text");
    let failure = Failure::read(Path::new(&file)).expect("it is whole");
    assert_eq!(said.trim_end(), runner::describe_from(Plan::zero_of(&source.scenario, canary::SEED), &failure.verdict));
    let lines = String::from_utf8(output.stdout).expect("text").lines().count() as u64;
    assert_eq!(lines, failure.events, "one line an event, up to the violation");
}

#[test]
fn a_trace_shows_the_wanted_events_one_a_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = failure_in(folder.path());
    let lines = |args: &[&str]| -> Vec<String> {
        let output = detcd_replay(&[&["trace", path(&file)], args].concat());
        assert_eq!(output.status.code(), Some(0));
        String::from_utf8(output.stdout).expect("text").lines().map(str::to_string).collect()
    };
    let all = lines(&[]);
    assert!(all.len() > 100, "{} lines", all.len());
    assert!(all.iter().all(|line| line.contains("s  ")));
    let window = lines(&["--from-ms", "500", "--to-ms", "900", "--node", "2"]);
    assert!(!window.is_empty() && window.iter().all(|line| line.contains("s  m2  ")), "{window:?}");
    assert!(window.iter().all(|line| all.contains(line)));
}

fn shrunk(args: &[&str]) -> Shrunk {
    let output = detcd_replay(&[&["shrink", "--json"], args].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn shrinking_leaves_the_cause_alone_on_any_number_of_cores() {
    let folder = tempfile::tempdir().expect("a folder");
    let busy = HOPELESS.replace("nodes = 3", "nodes = 5\nswarm = true");
    let source = catalogue::parse("busy.toml", &busy).expect("it is right");
    let file = runner::run_seed(&source, 5, false, folder.path()).row.repro.expect("it fails");
    let Shrunk { before, after, finished, repro, scenario, seed, .. } = shrunk(&[&file, "--jobs=1", "--for=10m"]);
    assert!(finished && before.operations > 100 && before.knobs > 5, "{before}");
    assert_eq!((after.faults, after.operations, after.knobs), (0, 0, 0));
    assert!(after.members <= 2, "{after}");
    assert_eq!(detcd_replay(&["run", &repro]).status.code(), Some(0));

    let test = catalogue::one(&scenario.expect("it has no crash point")).expect("it is a scenario");
    assert_eq!(test.scenario.phases.converge_within_ms, 2_000, "the bound is as it was");
    let checker =
        |source, seed| runner::simulate(source, seed, &Default::default()).verdict.violation().map(|it| it.checker);
    assert_eq!(checker(&test, seed), checker(&source, 5));

    let other = shrunk(&[&file, "--jobs=3", "--for=10m", "--out", path(&folder.path().join("other.json"))]);
    assert_eq!(fs::read_to_string(other.repro).ok(), fs::read_to_string(&repro).ok());
    assert_eq!(shrunk(&[&repro]).before, after, "it goes on from a result");
}

#[test]
fn a_shrunk_scenario_is_the_same_run_as_the_shrunk_failure() {
    let text = "name = 'a'\nnodes = 3\nphases.faults = '4s'\nworkload.ops_per_second = 10\n\
        faults = [{ kind = 'crash', place = 'leader', at = '1s', duration = '2s' }]\nexpect.write_outage_ms_max = 200";
    // Beside steps, a drawn fault stays one.
    for (more, expected_steps) in [("steps = ['put a 1']", None), ("", Some(1))] {
        let folder = tempfile::tempdir().expect("a folder");
        let source = catalogue::parse("", &format!("{more}\n{text}")).expect("it is valid");
        let file = runner::run_seed(&source, 1, false, folder.path()).row.repro.expect("it fails");
        let Shrunk { repro, scenario, seed, steps, .. } = shrunk(&[&file, "--for=10m"]);
        assert_eq!(steps, expected_steps);
        let test = catalogue::one(&scenario.expect("it has no crash point")).expect("it is a scenario");
        let digest = runner::run_seed(&test, seed, false, &folder.path().join("again")).row.digest;
        assert_eq!(digest, Failure::read(Path::new(&repro)).expect("it is whole").digest);
    }
}

#[test]
fn drawn_faults_become_steps_and_needless_steps_are_removed() {
    let drawn = "phases.faults = '2s'\nworkload.ops_per_second = 10\nfaults = [\
        { kind = 'sync-ignored', at = 0, duration = '2s' }, { kind = 'power-loss', at = '1s', duration = '100ms' }]";
    let written = "steps = ['put a 1', 'defrag', 'put a 2', 'get b', { do = 'get a', expect = 'a=1' }, 'del a']";
    for (rest, count, step) in [(drawn, 3, "do = \"power-loss"), (written, 2, "do = \"put a 2")] {
        let folder = tempfile::tempdir().expect("a folder");
        let source = catalogue::parse("", &format!("name = 'a'\nnodes = 1\n{rest}")).expect("it is valid");
        let file = runner::run_seed(&source, 1, false, folder.path()).row.repro.expect("it fails");
        let Shrunk { repro, scenario, steps, failing_seeds, .. } = shrunk(&[&file, "--for=10m"]);
        assert!(detcd_replay(&["run", &repro]).status.success());
        let test = catalogue::one(&scenario.expect("it has no crash point")).expect("it is a scenario");
        assert!(steps.is_some_and(|steps| steps <= count) && test.toml.contains(step), "{}", test.toml);
        let fails = |seed: &u64| runner::simulate(&test, *seed, &Default::default()).verdict.violation().is_some();
        assert!((Some(1)..=Some((0..20).filter(fails).count() as u64)).contains(&failing_seeds), "{}", test.toml);
    }
}

#[test]
fn shrinking_without_time_gives_the_same_run_and_writes_over_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = failure_in(folder.path());
    let Shrunk { finished, repro, .. } = shrunk(&[path(&file), "--for=1ms"]);
    assert!(!finished);
    assert!(refused(&["shrink", path(&file)]).contains("use --out to choose another path"));
    assert!(refused(&["shrink", path(&file), "--out", path(&file)]).contains("use --out to choose another path"));
    assert!([path(&file), &repro].iter().all(|file| detcd_replay(&["run", file]).status.success()));
}

#[test]
fn a_run_that_does_not_fail_so_is_not_shrunk() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut failure = Failure::read(&failure_in(folder.path())).expect("it is whole");
    failure.verdict.checker = "watches".into();
    let file = failure.write(folder.path()).expect("there is room");
    assert!(refused(&["shrink", path(&file)]).contains("does not violate watches"));
    assert_eq!(fs::read_dir(folder.path()).expect("it is there").count(), 1);
}

#[test]
fn the_printed_replay_command_works_outside_a_checkout() {
    let directory = tempfile::tempdir().expect("a directory");
    let (bin, work) = (directory.path().join("bin"), directory.path().join("with space"));
    [&bin, &work].into_iter().try_for_each(fs::create_dir).expect("they are created");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_detcd-replay"), bin.join("detcd-replay")).expect("it is linked");
    // Only `detcd-replay` is on the PATH, so a command that needs cargo or the repository fails.
    let shell = |command: &str| {
        let output = Command::new("/bin/sh").args(["-c", command]).env("PATH", &bin).current_dir(&work).output();
        let output = output.expect("the shell runs");
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let summary = shell(&format!("detcd-replay shrink --for=1ms {}", runner::quoted(path(&failure_in(&work)))));
    let command = summary.lines().find_map(|line| line.strip_prefix("  explain: ")).expect("it prints a command");
    assert!(shell(command).starts_with("hopeless (seed 5): "));
    assert!(shell("detcd-replay state calm:1 --at-ms 100").starts_with("calm (seed 1) "), "the catalogue is built in");
}

#[test]
fn a_wrong_reseed_is_refused_under_both_of_its_names() {
    for flag in ["--reseed", "--weather"] {
        assert!(refused(&["run", "calm:7", "--from", "5", flag, "x"]).contains("expected a seed"));
        assert!(refused(&["run", "calm:7", flag, "1"]).contains("--from"));
        assert!(refused(&["trace", "calm:7", "--from", "5", flag, "0..2"]).contains("only `run` accepts a range"));
    }
}

#[test]
fn the_views_show_a_history_up_to_its_violation() {
    let lines = r#"{"format":"detcd-history","version":2,"members":[7,8],"faults":true}
{"at_ns":1,"event":"status","member":7,"term":2,"leader":7}
{"at_ns":2,"event":"fault","fault":1,"kind":"isolate","member":8,"cut":[[7,8],[8,7]]}
{"at_ns":3,"event":"invoke","op":1,"client":1,"request":{"put":{"key":"a","value":"x"}}}
{"at_ns":4,"event":"return","op":1,"response":{"put":{"header":{"member_id":7,"revision":2}}}}
{"at_ns":5,"event":"invoke","op":2,"client":1,"request":{"range":{"key":"a"}}}
{"at_ns":6,"event":"return","op":2,"response":{"range":{"header":{"member_id":8,"revision":1}}}}
{"at_ns":9000000,"event":"died","member":7}
"#;
    let directory = tempfile::tempdir().expect("a directory");
    let (file, html) = (directory.path().join("history.jsonl"), directory.path().join("report.html"));
    let shows = |args: &[&str], parts: &[&str]| {
        let page = String::from_utf8(detcd_replay(&[args, &[path(&file)]].concat()).stdout).expect("text");
        assert!(parts.iter().all(|part| page.contains(part)), "{page}");
    };
    fs::write(&file, lines).expect("written");
    shows(&["explain"], &["violated", "FAULT isolate", "op 2 ends", "m1  Leader", "m2  Unknown"]);
    shows(&["state", "--at-ms=0"], &["faults: isolate"]);
    shows(&["trace", "--node=m2"], &["op 2 ends"]);
    assert_eq!(detcd_replay(&["diff", path(&file)]).status.code(), Some(64));
    for command in ["run", "shrink"] {
        assert!(refused(&[command, path(&file)]).contains("cannot be repeated"));
    }
    shows(&["report", "--html", path(&html)], &["8 events", "violated"]);
    fs::write(&file, r#"{"format":"detcd-history","version":1,"members":[7]}"#).expect("written");
    shows(&["explain"], &["inconclusive"]);
}
