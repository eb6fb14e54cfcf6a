//! Lists all that a shrunk run consists of. The shrinker could not remove it, so each request, fault and setting is a
//! cause of the violation.

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::api::Request;
use detcd_sim::facts::Io;
use detcd_sim::history::{HistoryEvent, OpId, PROBES};
use detcd_sim::impact::overview::duration;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::{Fill, Speller};
use detcd_sim::{TraceLine, describe};
use toml::{Table, Value};

use crate::origin::Simulated;
use crate::story::Row;
use crate::subjects::Subject;
use crate::timeline::Timeline;

/// A run that was not shrunk is listed if it has no more rows. In a longer shrunk run, similar requests share a row.
const ROWS_MAX: usize = 20;
/// The most characters of a key or value, and of an outcome.
const WORD_MAX: usize = 24;
const OUTCOME_MAX: usize = 120;
/// The parts of a scenario that are no settings, or whose draws have rows.
const UNLISTED: [&str; 9] = ["name", "why", "nodes", "steps", "only", "faults", "phases", "expect", "knobs"];

#[derive(Debug)]
pub(crate) struct Causes {
    pub heading: &'static str,
    /// The number of members, and each knob or field that is not at its default.
    pub settings: Vec<String>,
    /// The requests, watches and faults, in order.
    pub rows: Vec<Row>,
}

#[derive(Clone)]
struct Cause {
    row: Row,
    /// The name of its request, if the row may be counted with others.
    request: Option<&'static str>,
    /// Whether that request is about leases, the history or the cluster, and so more likely to matter.
    is_special: bool,
}

impl Cause {
    fn alone(row: Row) -> Cause {
        Cause { row, request: None, is_special: false }
    }
}

impl Causes {
    /// Returns `None` if the run is neither shrunk nor small. `named` are the subjects of its violation.
    pub fn of(timeline: &Timeline, named: &BTreeSet<Subject>) -> Option<Causes> {
        let run = timeline.run.as_deref()?;
        let scenario = &run.source.scenario;
        if timeline.is_truncated || scenario.has_operator_steps() {
            return None;
        }
        let with_text = |fill: Fill| (fill.clone(), scenario.steps[fill.index].text());
        let fills = scenario.fills().into_iter().rev().map(with_text).collect();
        let mut listing = Listing { named, fills, filled: 0, causes: Vec::new(), open: BTreeMap::new() };
        timeline.lines.iter().enumerate().for_each(|(event, line)| listing.add(event, line, &timeline.lines));
        if listing.causes.len() > ROWS_MAX && !run.is_shrunk() {
            return None;
        }
        let mut rows = condensed(&listing.causes, |cause| !cause.is_special);
        if rows.len() > 2 * ROWS_MAX {
            rows = condensed(&listing.causes, |_| true);
        }
        rows.iter_mut().for_each(|row| row.text = timeline.ids.shorten(&row.text));
        let heading = if run.is_shrunk() { "What is left after shrinking" } else { "The whole run" };
        Some(Causes { heading, settings: settings(run), rows })
    }
}

struct Listing<'a> {
    named: &'a BTreeSet<Subject>,
    /// The `fill` steps that have puts left, the last first, each with its text.
    fills: Vec<(Fill, String)>,
    /// The puts that the current one has sent.
    filled: u64,
    causes: Vec<Cause>,
    /// The place in `causes` of each call that has not ended.
    open: BTreeMap<OpId, usize>,
}

impl Listing<'_> {
    fn add(&mut self, event: usize, line: &TraceLine, lines: &[TraceLine]) {
        for happened in &line.facts.history {
            match happened {
                HistoryEvent::Invoke { op, request, .. } => self.invoke(event, *op, request),
                HistoryEvent::Return { op, outcome } if let Some(place) = self.open.remove(op) => {
                    let outcome = describe::outcome(outcome);
                    self.causes[place].row.text += &format!(" → {}", console::truncate_str(&outcome, OUTCOME_MAX, "…"));
                }
                HistoryEvent::WatchOpen { watcher, request, .. } => {
                    let text = format!("watcher {}: {}", watcher.0, abridged(&Speller::watch(request)));
                    let is_named = self.named.contains(&Subject::Watcher(watcher.0));
                    let row = Row::of_cause(event, None, text);
                    self.causes.push(Cause { row, request: (!is_named).then_some("watch"), is_special: false });
                }
                _ => {}
            }
        }
        for io in &line.facts.io {
            if let Io::Called(_, op) = io
                && let Some(place) = self.open.get(op)
            {
                self.causes[*place].row.members = Vec::from_iter(line.machine);
            }
        }
        if let Some(text) = fault(line, &lines[event + 1..]) {
            self.causes.push(Cause::alone(Row::of_cause(event, line.machine, text)));
        }
    }

    fn invoke(&mut self, event: usize, op: OpId, request: &Request) {
        let is_named = self.named.contains(&Subject::Op(op.0));
        if PROBES.contains(&op.0) {
            if let (Request::Put(put), Some((fill, text))) = (request, self.fills.last())
                && put.key.starts_with(&fill.prefix)
            {
                if self.filled == 0 {
                    self.causes.push(Cause::alone(Row::of_cause(event, None, text.clone())));
                }
                self.filled += 1;
                if self.filled == fill.keys {
                    self.filled = 0;
                    self.fills.pop();
                }
            }
            // The final checks are part of every run.
            if !is_named {
                return;
            }
        }
        let mut speller = Speller::default();
        speller.is_exact = true;
        let words = speller.request(request).unwrap_or_else(|| describe::request(request));
        let text = format!("op {}: {}", op.0, abridged(&words));
        let is_plain =
            matches!(request, Request::Put(_) | Request::Range(_) | Request::DeleteRange(_) | Request::Txn(_));
        self.open.insert(op, self.causes.len());
        let row = Row::of_cause(event, None, text);
        self.causes.push(Cause { row, request: (!is_named).then(|| request.name()), is_special: !is_plain });
    }
}

/// Cuts the long keys and values of a request, and gives their sizes.
fn abridged(text: &str) -> String {
    let word = |word: &str| match word.replace("\\x2e", ".") {
        word if word.len() <= WORD_MAX || word.starts_with("--") => word,
        word => {
            let bytes = word.len().saturating_sub(3 * word.matches("\\x").count());
            format!("{}… ({bytes} bytes)", word[..word.floor_char_boundary(WORD_MAX / 2)].trim_end_matches('.'))
        }
    };
    Vec::from_iter(text.split(' ').map(word)).join(" ")
}

/// Describes the fault that begins with `line`, and its duration if it ends in the `later` lines.
fn fault(line: &TraceLine, later: &[TraceLine]) -> Option<String> {
    let (number, kind, _) = line.facts.fault?;
    let mut text = format!("{}{}", line.facts.fault_label.as_ref()?, kind.spell_variant(line.facts.variant));
    let strength =
        line.text.split([',', ';']).find(|part| part.starts_with(" strength") || part.starts_with(" latency"));
    text.extend(strength.map(|strength| format!(",{strength}")));
    let end = later.iter().rfind(|other| other.facts.fault == Some((number, kind, false)));
    if let Some(end) = end.filter(|end| end.at > line.at) {
        text += &format!(" for {}", duration(end.at - line.at));
    }
    Some(text)
}

/// Counts the longest sequences of requests that `may_count` in one row each, until the rows fit on a screen.
fn condensed(causes: &[Cause], may_count: fn(&Cause) -> bool) -> Vec<Row> {
    let is_counted = |cause: &Cause| cause.request.is_some() && may_count(cause);
    let mut groups =
        Vec::from_iter(causes.chunk_by(|one, next| is_counted(one) && is_counted(next)).map(<[_]>::to_vec));
    while groups.iter().map(Vec::len).sum::<usize>() > ROWS_MAX {
        let Some(group) = groups.iter_mut().filter(|group| group.len() > 1).max_by_key(|group| group.len()) else {
            break;
        };
        let mut counts = BTreeMap::<&str, usize>::new();
        group.iter().flat_map(|cause| cause.request).for_each(|name| *counts.entry(name).or_default() += 1);
        let counts = Vec::from_iter(counts.iter().map(|(name, count)| format!("{count} {name}"))).join(", ");
        let text = format!("{} requests: {counts}", group.len());
        *group = vec![Cause::alone(Row::of_cause(group[0].row.event, None, text))];
    }
    groups.into_iter().flatten().map(|cause| cause.row).collect()
}

fn settings(run: &Simulated) -> Vec<String> {
    let plan = Plan::draw(&run.source.scenario, run.seed, &run.options);
    let mut all = vec![format!("{} member{}", plan.founders, if plan.founders == 1 { "" } else { "s" })];
    all.extend(plan.knobs().iter().map(|(name, span)| format!("{name} = {span}")));
    let mut table: Table = run.source.toml.parse().unwrap_or_default();
    table.retain(|name, _| !UNLISTED.contains(&name));
    // What a workload has drawn is in the rows. Its other fields apply to steps, too.
    let has_draws = run.source.scenario.only.is_some();
    if let Some(Value::Table(workload)) = table.get_mut("workload") {
        workload.retain(|name, _| !has_draws && name != "ops_per_second");
    }
    for (name, value) in table {
        match value {
            Value::Table(fields) => all.extend(fields.iter().map(|(field, value)| format!("{name}.{field} = {value}"))),
            value => all.push(format!("{name} = {value}")),
        }
    }
    all
}
