//! Draws the sections that a scenario with `swarm = true` omits, for real servers.
//!
//! Real runs are a thousand times fewer than simulated ones, so each has few features, and much of each. That also
//! keeps a frequent bug from hiding the others: many runs lack the request that it needs.

use std::path::Path;

use detcd_sim::Scenario;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::scenario::{FaultKind, Span};

use crate::flags;

/// How many entries a release without `--snapshot-catchup-entries` keeps for its followers.
const FIXED_CATCHUP_ENTRIES: u64 = 5_000;
const CHECKPOINT_ENTRIES_MAX: u64 = 256;

/// The features of a workload besides puts: in what percentage of the runs each occurs, and its kinds of requests.
const REQUESTS: [(u64, &[&str]); 10] = [
    (70, &["watch"]),
    (60, &["compact"]),
    (60, &["delete", "delete_range"]),
    (60, &["get", "range"]),
    (30, &["history", "serializable", "read_txn"]),
    (30, &["compare_and_swap"]),
    (30, &["multi_txn", "nested_txn"]),
    (30, &["lease", "lease_reuse"]),
    (30, &["admin"]),
    (30, &["hash"]),
];

/// The random numbers of one seed.
struct Draws(u64);

impl Draws {
    fn next(&mut self) -> u64 {
        self.0 = nth(self.0, 1);
        nth(self.0, 2)
    }

    fn percent(&mut self, share: u64) -> bool {
        permille(self.next(), 10 * share)
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[below(self.next(), choices.len() as u64) as usize]
    }

    /// Draws a number from `min` to `max`, with the same odds for each order of magnitude.
    fn scale(&mut self, min: u64, max: u64) -> u64 {
        let least = min << below(self.next(), (max / min).ilog2().max(1).into());
        if 4 * least > max { Span::new(least, max) } else { Span::new(least, 2 * least) }.pick(self.next())
    }

    /// Returns `text` in this share of the draws.
    fn sometimes(&mut self, share: u64, text: impl FnOnce(&mut Draws) -> String) -> String {
        if self.percent(share) { text(self) } else { String::new() }
    }
}

/// Returns the scenario of `seed` for members of `program`, with all sections written out. It has disk faults only
/// if the machine `has_disks` for them.
pub fn settle(scenario: &Scenario, seed: u64, program: &Path, has_disks: bool) -> Scenario {
    let draws = &mut Draws(seed);
    // Two members have the faults of one at a higher cost, and five those of three.
    let weight = |nodes: u64| std::iter::repeat_n(nodes, if matches!(nodes, 1 | 3) { 8 } else { 1 });
    let nodes = draws.one_of(&Vec::from_iter((scenario.nodes.min..=scenario.nodes.max).flat_map(weight)));
    let is_free = scenario.steps.is_empty() && scenario.faults.is_none() && scenario.knobs.is_none();
    let has_backlog = draws.percent(35) && nodes >= 3 && is_free;
    let parts = [
        format!("name = 'drawn'\nnodes = {nodes}\n"),
        if has_backlog { backlog(draws, program, has_disks) } else { faults(draws, nodes, has_disks) },
        knobs(draws, has_backlog),
        server_flags(draws),
        workload(draws, has_backlog),
        draws.sometimes(if has_disks && !has_backlog { 35 } else { 0 }, disk),
        draws.sometimes(12, |_| "users = { edits_per_minute = 200, logins_per_minute = 100 }\n".into()),
    ];
    let text = parts.concat();
    let drawn = Scenario::parse("", &text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    let mut settled = Scenario { nodes: drawn.nodes, swarm: false, ..scenario.clone() };
    settled.phases.short_runs_permille = 0;
    if has_backlog {
        settled.steps = drawn.steps;
        settled.phases.faults_ms = drawn.phases.faults_ms;
        settled.phases.ends_with_steps = Some(true);
    }
    settled.faults = settled.faults.or(drawn.faults);
    settled.knobs = settled.knobs.or(drawn.knobs);
    settled.real = settled.real.or(drawn.real);
    settled.workload = settled.workload.or(drawn.workload);
    settled.disk = settled.disk.or(drawn.disk);
    settled.users = settled.users.or(drawn.users);
    settled
}

fn knobs(draws: &mut Draws, has_backlog: bool) -> String {
    let heartbeat_ms = draws.scale(30, 60);
    let share = if has_backlog { 100 } else { 50 };
    let parts = [
        format!("knobs.heartbeat_interval_ms = {heartbeat_ms}\nknobs.election_timeout_ms = {}\n", 10 * heartbeat_ms),
        draws.sometimes(share, |it| format!("knobs.checkpoint_entries = {}\n", it.scale(16, CHECKPOINT_ENTRIES_MAX))),
        draws.sometimes(share, |it| format!("knobs.catchup_entries = {}\n", it.scale(1, 32))),
        draws.sometimes(60, |it| format!("knobs.sweep_records = {}\n", it.scale(1, 16))),
        draws.sometimes(40, |it| format!("knobs.sweep_interval_ms = {}\n", it.scale(1, 128))),
        draws.sometimes(40, |it| format!("knobs.watch_progress_interval_ms = {}\n", it.scale(100, 1_600))),
    ];
    parts.concat()
}

fn server_flags(draws: &mut Draws) -> String {
    let parts = [
        draws.sometimes(75, |it| format!("'--backend-batch-interval={}ms', ", it.scale(1, 16_384))),
        draws.sometimes(20, |it| format!("'--backend-batch-limit={}'", it.scale(1, 128))),
    ];
    format!("real.flags = [{}]\n", parts.concat())
}

fn disk(draws: &mut Draws) -> String {
    format!("disk = {{ access_us = {}, sync_us = {} }}\n", draws.scale(100, 12_800), draws.scale(200, 25_600))
}

fn workload(draws: &mut Draws, has_backlog: bool) -> String {
    let regime = draws.one_of(if has_backlog { &[1] } else { &[0, 0, 0, 1, 1, 1, 2, 2, 3] });
    // The history has each event once for each watcher.
    let watchers_max = if regime >= 2 { 2 } else { 8 };
    let load = match regime {
        // Each operation is the latest for a while.
        0 => format!("clients = {}, ops_per_second = {}", draws.scale(1, 4), draws.scale(8, 32)),
        1 => format!("clients = {}, ops_per_second = {}", draws.scale(4, 16), draws.scale(32, 128)),
        // The members always have work in progress.
        2 => format!("clients = 24, ops_per_second = {}, burst = {}", draws.scale(200, 800), draws.scale(1, 16)),
        // Buffers and windows fill up.
        _ => format!("clients = 4, ops_per_second = 16, value_bytes = {}", draws.scale(16 << 10, 128 << 10)),
    };
    let mut mix = String::new();
    for (share, kinds) in REQUESTS {
        if draws.percent(share) {
            mix.extend(kinds.iter().map(|kind| format!("{kind} = {}, ", draws.scale(1, 16))));
        }
    }
    let parts = [
        format!("{load}, keys = {}, timeout_ms = 2000, open_watches_max = {watchers_max}, ", draws.scale(1, 8)),
        draws.sometimes(70, |it| format!("watchers = {}, ", it.scale(watchers_max / 2, watchers_max))),
        draws.sometimes(20, |it| format!("watch_read_ms = {}, ", it.scale(10, 320))),
        draws.sometimes(25, |_| "plain_requests = true, ".into()),
    ];
    format!("workload = {{ {}mix = {{ put = 12, {mix}others = 0 }} }}\n", parts.concat())
}

/// Draws up to three kinds of faults. Each family has the same odds, however many kinds it has.
fn faults(draws: &mut Draws, nodes: u64, has_disks: bool) -> String {
    use FaultKind::*;
    let mut endings: Vec<&[FaultKind]> = vec![&[Kill, Kill, Crash, PowerLoss, Restart]];
    let mut others: Vec<&[FaultKind]> = vec![&[Pause, Pause, ClientCut]];
    if has_disks {
        endings.push(&[KillAtWrite, KillAtFsync]);
        others.extend([&[SlowDisk, DiskStall, SyncStall][..], &[WriteError, SyncError, NoSpace]]);
    }
    if nodes > 1 {
        others.extend([&[Isolate, Isolate, OneWayCut, Split][..], &[Loss, Delay]]);
    }
    // Most runs end a process, because only a start reads what was written.
    let mut chosen = Vec::from_iter(draws.percent(70).then(|| draws.one_of(&endings)));
    let families = [endings, others].concat();
    for _ in 0..draws.one_of(if chosen.is_empty() { &[1, 2, 3] } else { &[0, 1, 2] }) {
        chosen.push(draws.one_of(&families));
    }
    let mut entries = String::new();
    for family in chosen {
        let kind = draws.one_of(family);
        let strength = match kind {
            KillAtWrite => draws.scale(1, 32),
            KillAtFsync => draws.scale(1, 8),
            SlowDisk => draws.scale(4, 128),
            Loss => draws.scale(50, 400),
            Delay => draws.scale(10, 640),
            _ => 0,
        };
        let strength = if strength > 0 { format!(", strength = {strength}") } else { String::new() };
        let is_placed = nodes > 1 && ![PowerLoss, Split].contains(&kind);
        let place = if is_placed { draws.one_of(&["any", "leader", "follower"]) } else { "any" };
        // A fault lasts for at most half of the time.
        let longest_ms = draws.scale(if kind.stops_members() { 50 } else { 200 }, 3_200);
        let per_minute = (30_000 / longest_ms).min(45);
        entries += &format!(
            "{{ kind = '{}', place = '{place}', per_minute = {per_minute}, \
             duration_ms = {{ min = {}, max = {longest_ms} }}{strength} }},\n",
            kind.name(),
            longest_ms / 4,
        );
    }
    format!("faults = [\n{entries}]\n")
}

/// Draws steps in which a follower falls so far behind that it needs a snapshot. It may be killed while it catches up.
fn backlog(draws: &mut Draws, program: &Path, has_disks: bool) -> String {
    let has_flag = flags::translate(program, "--snapshot-catchup-entries=1").is_some();
    let entries = 3 * CHECKPOINT_ENTRIES_MAX + if has_flag { 0 } else { FIXED_CATCHUP_ENTRIES };
    let kind = draws.one_of(&["isolate", "isolate", "pause", "kill"]);
    let kill = draws.sometimes(if has_disks { 40 } else { 0 }, |it| {
        format!("'{} behind by {} for 1s', ", it.one_of(&["kill-at-write", "kill-at-fsync"]), it.scale(1, 32))
    });
    format!(
        "steps = ['sleep 1s', {{ do = '{kind} follower', name = 'behind' }}, 'sleep {}ms', \
         {{ do = 'fill {entries} keys of 8B under backlog/', expect = 'any' }}, {kill}'heal behind', 'sleep 3s']\n",
        draws.scale(1_500, 6_000),
    )
}

#[cfg(test)]
mod tests {
    use detcd_sim::scenario::levels::Level;

    use super::*;

    #[test]
    fn every_seed_has_a_valid_scenario_and_all_kinds_occur() {
        let written = Scenario::parse("", "name = 's'\nnodes = { min = 1, max = 5 }\nswarm = true").expect("valid");
        let mut kinds = std::collections::BTreeSet::new();
        for seed in 0..400 {
            let drawn = settle(&written, seed, Path::new("true"), true);
            assert!(!drawn.swarm && (drawn.faults.is_some() || !drawn.steps.is_empty()), "{seed}");
            kinds.extend(drawn.faults.iter().flatten().map(|fault| fault.kind));
        }
        // Three members have no ring, and their bridge is a cut link.
        let missing = FaultKind::ALL.iter().filter(|kind| Level::Real.supports(**kind) && !kinds.contains(kind));
        assert_eq!(Vec::from_iter(missing.map(|kind| kind.name())), ["bridge", "ring"]);
    }
}
