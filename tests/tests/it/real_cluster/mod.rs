//! Kills, pauses and restarts three real members under load from real clients. The simulator's checkers verify the
//! recorded history, and must reject mutated copies of it.
//!
//! The clients are the `etcd-client` crate and, if available, `etcdctl`. `DETCD_REAL_CLUSTER=long` requires both, and
//! runs for at least a minute, 10 kills and 50,000 acknowledged writes. `DETCD_REAL_CLUSTER_HISTORY=FILE` saves the
//! history for `detcd-sim check`.

pub mod disks;
mod findings;
mod mutations;
mod recorded;
mod scenarios;

use std::rc::Rc;

use detcd_history::format::{Header, Line, Reader, What, Writer};
use detcd_history::streaming::StreamingChecker;
use detcd_real::nemesis;
use detcd_sim::check::Violation;
use detcd_tests::etcd;

use crate::load::Load;

/// The faults, which repeat in this order: the fields of each, its duration, and the time until the next one, in
/// milliseconds. One gap is long, because a new leader renews all leases, and otherwise none would expire.
const CYCLE: [(&str, u64, u64); 8] = [
    ("kind = 'crash', place = 'leader'", 1_500, 1_500),
    // Longer than an election, so that the leader has been deposed when it resumes.
    ("kind = 'pause', place = 'leader'", 2_500, 6_000),
    ("kind = 'crash', place = 'leader'", 500, 2_500),
    ("kind = 'crash', place = 'leader'", 2_000, 1_500),
    ("kind = 'pause'", 2_500, 1_500),
    ("kind = 'crash', place = 'leader'", 1_000, 2_000),
    ("kind = 'power-loss'", 100, 3_500),
    ("kind = 'crash', place = 'leader'", 1_500, 1_500),
];

/// A run ends when it has reached all of these, or after `seconds_max`.
struct Targets {
    seconds: u64,
    kills: u64,
    writes: u64,
    seconds_max: u64,
}

/// Returns the sections of a scenario that repeats [`CYCLE`] for `seconds`.
fn scenario(seconds: u64) -> String {
    let (mut faults, mut start_ms) = (String::new(), 0);
    let cycle_ms: u64 = CYCLE.iter().map(|(_, duration_ms, gap_ms)| duration_ms + gap_ms).sum();
    for (fields, duration_ms, gap_ms) in CYCLE {
        let at_ms = Vec::from_iter((start_ms..seconds * 1_000).step_by(cycle_ms as usize));
        faults += &format!("{{ {fields}, at_ms = {at_ms:?}, duration_ms = {duration_ms} }},\n");
        start_ms += duration_ms + gap_ms;
    }
    format!("nodes = 3\nphases = {{ warmup_ms = 1_500, faults_ms = {seconds}000 }}\nfaults = [\n{faults}]")
}

#[test]
fn no_acknowledged_write_is_lost_by_members_that_are_killed_and_paused() {
    kill_and_pause(2);
}

#[test]
fn no_acknowledged_write_is_lost_if_the_nodes_have_threads_of_their_own() {
    kill_and_pause(8);
}

fn kill_and_pause(cpus: usize) {
    let is_long = std::env::var("DETCD_REAL_CLUSTER").is_ok_and(|value| value == "long");
    let has_etcdctl = etcd::etcdctl("writes and watches by etcdctl on members that are killed").is_some();
    assert!(has_etcdctl || !is_long, "the long run needs etcdctl (`.ci/run packages` builds it)");
    let (libraries, targets) = match is_long {
        true => (32, Targets { seconds: 60, kills: 10, writes: 50_000, seconds_max: 900 }),
        false => (16, Targets { seconds: 10, kills: 2, writes: 500, seconds_max: 60 }),
    };
    let etcdctls = if has_etcdctl { 4 } else { 0 };
    let load = Load {
        libraries,
        etcdctls,
        ops_per_second: if is_long { 1_200 } else { 400 },
        history_variable: "DETCD_REAL_CLUSTER_HISTORY",
    };
    let run = load.run(&scenario(targets.seconds_max), &[format!("--cpus={cpus}")], async |world| {
        let is_done = || {
            let has_counts = world.deaths.get() >= targets.kills && world.acknowledged_writes.get() >= targets.writes;
            has_counts && world.log.now() / 1_000_000_000 >= targets.seconds && world.has_no_process_faults()
        };
        tokio::select! {
            () = nemesis::run(Rc::clone(world)) => {}
            () = world.wait_until(is_done) => {}
        }
    });
    let (kills, writes) = (run.recorded.deaths, run.recorded.acknowledged_writes);
    assert!(kills >= targets.kills, "only {kills} kills");
    assert!(writes >= targets.writes, "only {writes} acknowledged writes");
    assert_eq!(run.checked.deaths, kills);

    let (header, lines) = read(&run.history);
    // These mutations panic unless etcdctl has written keys and printed events.
    for (anomaly, checkers, mutate) in mutations::all(has_etcdctl.then(|| load.etcdctl_clients())) {
        let Err(violation) = check(&header, &lines, mutate) else { panic!("the checkers do not notice {anomaly}") };
        eprintln!("{anomaly}: {violation}");
        assert!(checkers.contains(&violation.checker), "{anomaly} was noticed by {}", violation.checker);
    }
}

/// Parses a history, and checks that nothing of it is lost in parsing.
fn read(file: &[u8]) -> (Header, Vec<Line>) {
    let reader = Reader::begin(file).expect("the header is valid");
    let header = reader.header().clone();
    let lines = Vec::from_iter(reader.map(|line| line.expect("each line is valid")));
    let mut writer = Writer::begin(Vec::new(), &header).expect("it is written to memory");
    lines.iter().for_each(|line| writer.line(line).expect("it is written to memory"));
    assert!(writer.end().is_ok_and(|written| written == file), "the lines that were read make another file");
    (header, lines)
}

/// Checks a copy of `lines` in which the clients' events are mutated.
fn check(header: &Header, lines: &[Line], mutate: mutations::Mutation) -> Result<(), Violation> {
    let (mut history, mut mutated) = (Vec::new(), Vec::new());
    for line in lines {
        match &line.what {
            What::History(event) => history.push((line.at, event.clone())),
            _ => mutated.push(line.clone()),
        }
    }
    mutate(&mut history);
    mutated.extend(history.into_iter().map(|(at, event)| Line { at, what: What::History(event) }));
    // The sort is stable, so a crash stays before the events of the same time.
    mutated.sort_by_key(|line| line.at);
    let mut checker = StreamingChecker::new(header);
    mutated.iter().try_for_each(|line| checker.take(line))?;
    checker.end()
}
