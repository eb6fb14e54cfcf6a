//! `detcd-replay trace`: prints the events of a run, one per line, as text or JSON.

use std::collections::BTreeSet;
use std::io::{self, Write};

use detcd_core::Note;
use detcd_history::format::event_to_json;
use detcd_scenarios::cli::crashpoints;
use detcd_scenarios::usage::UsageError;
use detcd_sim::contents::Contents;
use detcd_sim::history::{HistoryEvent, MS};
use detcd_sim::machine::MachineId;
use detcd_sim::report::TraceLine;
use detcd_sim::zero::Zero;
use serde_json::json;

use crate::args::TraceArgs;
use crate::flow::{Flow, Step, Wanted};
use crate::origin::{self, Origin};
use crate::short_ids::Id;
use crate::subjects::{Subject, Subjects};

/// Filters events by time and machine.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    from_ms: Option<u64>,
    to_ms: Option<u64>,
    machine: Option<MachineId>,
    with_clients: bool,
}

impl Window {
    fn shows(&self, line: &TraceLine) -> bool {
        origin::window(self.from_ms, self.to_ms).contains(&line.at)
            && (self.machine.is_none() || self.machine == line.machine || (self.with_clients && line.machine.is_none()))
    }
}

/// Replays the run that `args` selects, and writes the events that match its filters to `to`. Returns the verdict.
///
/// # Errors
/// Fails if the run cannot be loaded or replayed, or if a filter is invalid.
pub fn trace(args: &TraceArgs, to: impl Write) -> Result<String, UsageError> {
    let origin = Origin::of(&args.which)?;
    let zero = origin.zero();
    let time = |ms: u64| zero.time(ms.saturating_mul(MS));
    if let (Some(from), Some(to)) = (args.from_ms, args.to_ms)
        && from > to
    {
        return Err(UsageError(format!("the interval from {} to {} is empty", time(from), time(to))));
    }
    args.node.map_or(Ok(()), |machine| match &origin {
        Origin::Simulated(run) => crashpoints::check_machine(machine, &run.source),
        Origin::Flight(flight) => flight.check_machine(machine),
        Origin::Observed(run) if run.lines.iter().any(|line| line.machine == Some(machine)) => Ok(()),
        Origin::Observed(run) => Err(UsageError(format!("--node: {} has no {machine}", run.title))),
    })?;
    let window =
        Window { from_ms: args.from_ms, to_ms: args.to_ms, machine: args.node, with_clients: args.with_clients };
    let mut to = io::BufWriter::new(to);
    let (mut wanted, mut subjects, mut ids) = (wanted(args, &origin)?, Subjects::default(), origin.short_ids());
    let is_filtered = !wanted.is_empty();
    let ops: BTreeSet<_> = wanted.iter().filter_map(Subject::op).collect();
    wanted.retain(|it| it.op().is_none());
    let mut flow = Flow::new(Wanted { ops: ops.clone(), ..Wanted::default() }, zero);
    let ending = origin.play(origin::window(args.from_ms, args.to_ms), &mut |line| {
        let mut about = subjects.of(line);
        ids.learn(&about, line.facts.conversation);
        let steps = if ops.is_empty() { Vec::new() } else { flow.take(line) };
        let is_about = !is_filtered || wanted.iter().any(|one| about.iter().any(|other| one.meets(other)));
        let is_of_kind = args.kind.is_empty() || args.kind.iter().any(|kind| kind == line.facts.kind);
        // A gap in a recording is shown whatever the filters, because it may hide matching events.
        let is_gap = line.facts.missing > 0;
        if !(window.shows(line) && (is_gap || is_of_kind && (is_about || !steps.is_empty()))) {
            return;
        }
        let part = (!is_gap && !is_about).then(|| part_of(line, steps, &ops, &flow));
        about.retain(|it| part.is_none() || it.op().is_none_or(|op| ops.contains(&op)));
        let line = part.as_ref().unwrap_or(line);
        let text = if args.json { json_of(line, &about) } else { ids.shorten(&text_of(line, zero)) };
        if writeln!(to, "{text}").is_err() {
            // The reader has closed the pipe, as after `| head`.
            std::process::exit(0);
        }
    });
    let _ = to.flush();
    let said = origin.said(ending?.as_ref());
    Ok(match (&origin, args.to_ms) {
        (Origin::Simulated(_) | Origin::Observed(_), _) => said,
        // The title maps `m1` and so on to the real members. A recording is replayed only up to `--to-ms`.
        (Origin::Flight(_), None) => format!("{}: {said}", origin.title()),
        (Origin::Flight(_), Some(ms)) => format!("{}: up to {}, {said}", origin.title(), time(ms)),
    })
}

/// Returns the keys, operations, watchers and leases to filter events by. Short names take a replay to resolve.
fn wanted(args: &TraceArgs, origin: &Origin) -> Result<Vec<Subject>, UsageError> {
    let (given, mut ids) = (args.op.iter().chain(&args.watcher).chain(&args.lease), origin.short_ids());
    if given.clone().any(|id| matches!(id, Id::Short(_))) {
        let mut subjects = Subjects::default();
        origin.play(u64::MAX..u64::MAX, &mut |line| ids.learn(&subjects.of(line), line.facts.conversation))?;
    }
    let unknown = |name| UsageError(format!("{} has nothing with the short name {name}", origin.title()));
    let subjects = given.map(|id| match id {
        Id::Full(subject) => Ok(subject.clone()),
        Id::Short(name) => ids.subjects.get(name).cloned().ok_or_else(|| unknown(name)),
    });
    subjects.chain(args.key.iter().map(|key| Ok(Subject::Keys(key.clone().into(), Vec::new())))).collect()
}

/// Reduces an event, which may handle a whole batch, to the steps of these operations.
fn part_of(line: &TraceLine, steps: Vec<Step>, ops: &BTreeSet<u64>, flow: &Flow) -> TraceLine {
    let text = steps.into_iter().map(|step| step.text).collect::<Vec<_>>().join("; ");
    let mut part = TraceLine { text, ..line.clone() };
    part.facts.history.retain(|event| match event {
        HistoryEvent::Invoke { op, .. } | HistoryEvent::Return { op, .. } => ops.contains(&op.0),
        HistoryEvent::Revision { revision, .. } => flow.revisions.get(revision).is_some_and(|op| ops.contains(op)),
        _ => false,
    });
    part
}

fn json_of(line: &TraceLine, about: &BTreeSet<Subject>) -> String {
    let about = about.iter().map(|subject| match subject {
        Subject::Op(op) => json!({"op": op}),
        Subject::Watcher(watcher) => json!({"watcher": watcher}),
        Subject::Lease(lease) => json!({"lease": lease.to_string()}),
        Subject::Keys(key, end) => {
            json!({"key": String::from_utf8_lossy(key), "range_end": String::from_utf8_lossy(end)})
        }
    });
    let (facts, name) = (&line.facts, MachineId::to_string);
    let status = facts.status.map(|it| {
        json!({
            "role": format!("{:?}", it.role), "term": it.term.0, "last": it.last.0, "durable": it.durable.0,
            "commit": it.commit.0, "applied": it.applied.0, "revision": facts.store[0],
        })
    });
    let entries = facts.notes.iter().filter_map(|note| match note {
        Note::Appended { index, term, .. } => Some(json!({"appended": index.0, "term": term.0})),
        Note::Applied { index, term, .. } => Some(json!({"applied": index.0, "term": term.0})),
        _ => None,
    });
    let cut: Vec<_> = facts.cut.iter().map(|(from, to)| [from, to].map(name)).collect();
    let all = json!({
        "event": line.event, "at_ns": line.at, "member": line.machine.as_ref().map(name), "kind": facts.kind,
        "cause": facts.cause, "about": about.collect::<Vec<_>>(), "status": status, "cut": cut,
        "died": facts.died.iter().map(name).collect::<Vec<_>>(), "text": line.text, "missing": facts.missing,
        "from": facts.from.as_ref().map(name), "entries": entries.collect::<Vec<_>>(),
        "message": facts.frame.as_deref().and_then(Contents::of),
        "history": facts.history.iter().filter_map(event_to_json).collect::<Vec<_>>(),
        "fault": facts.fault.map(|(_, kind, is_on)| json!({"kind": kind.name(), "on": is_on})),
    });
    all.to_string()
}

/// Formats an event as a line of text: time, machine and description.
pub(crate) fn text_of(line: &TraceLine, zero: Zero) -> String {
    let machine = line.machine.map_or("--".to_string(), |machine| machine.to_string());
    format!("{:>12}  {machine}  {}", zero.exact(line.at), line.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(at_ms: u64, machine: Option<MachineId>) -> TraceLine {
        TraceLine {
            event: 1,
            at: at_ms * 1_000_000 + 7_000,
            machine,
            node: machine.map(MachineId::place),
            text: "stepped".to_string(),
            facts: Default::default(),
            digest: Default::default(),
        }
    }

    #[test]
    fn a_window_shows_its_edges() {
        let window = Window { from_ms: Some(5), to_ms: Some(9), ..Window::default() };
        let shown: Vec<u64> = (0..20).filter(|ms| window.shows(&line(*ms, None))).collect();
        assert_eq!(shown, [5, 6, 7, 8, 9]);
    }

    #[test]
    fn a_window_shows_one_machine_by_its_name() {
        let (m2, m3) = (MachineId::at(1), MachineId::at(2));
        let window = Window { machine: Some(m2), ..Window::default() };
        assert!(window.shows(&line(0, Some(m2))));
        assert!(!window.shows(&line(0, Some(m3))) && !window.shows(&line(0, None)));
        assert!(Window { with_clients: true, ..window }.shows(&line(0, None)));
        assert_eq!(text_of(&line(12, Some(m2)), Zero(2 * MS)), "   0.010007s  m2  stepped");
    }
}
