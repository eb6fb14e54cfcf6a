//! The two facts of a violation that contradict each other, and where each came from.

use std::fmt;

use detcd_core::Note;
use detcd_sim::check::{Finding, Source, Subject};
use detcd_sim::facts::Io;
use detcd_sim::history::HistoryEvent;
use detcd_sim::report::TraceLine;

use crate::timeline::Timeline;

/// One side of a contradiction.
#[derive(Debug)]
pub(crate) struct Fact {
    pub heading: &'static str,
    pub text: String,
    /// Where it came from, in words.
    pub origin: String,
    /// The index of the last event that has established it, if one has.
    pub event: Option<usize>,
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} [from {}]", self.heading, self.text, self.origin)
    }
}

/// Returns what was observed, and what contradicts that. Only the first is always there.
pub(crate) fn facts(timeline: &Timeline, finding: &Finding) -> Vec<Fact> {
    let fact = |heading, text: &str, (origin, event): (&str, Option<usize>)| {
        let place = event.map(|event| &timeline.lines[event]).map(|line| {
            let member = line.machine.map(|machine| format!(" on {machine}")).unwrap_or_default();
            format!("{member} at {}", timeline.zero.exact(line.at))
        });
        Fact {
            heading,
            text: timeline.ids.shorten(text),
            origin: origin.to_string() + &place.unwrap_or_default(),
            event,
        }
    };
    let end = timeline.lines.partition_point(|line| line.at <= timeline.found_at);
    let lines = &timeline.lines[..end];
    let observed = match lines.last().filter(|line| line.at == timeline.found_at) {
        Some(line) if matches!(line.facts.kind, "client" | "watch") && !line.facts.history.is_empty() => {
            ("a client", Some(end - 1))
        }
        Some(line) if line.machine.is_some() => ("a step", Some(end - 1)),
        Some(_) => ("the cluster", Some(end - 1)),
        None => ("a check after the last event", None),
    };
    let mut facts = Vec::new();
    let sides = timeline.sides.iter().flat_map(|sides| ["Observed", "But"].into_iter().zip(sides));
    facts.extend(sides.map(|(heading, it)| fact(heading, &it.text, (&it.origin, it.event))));
    // Two records say more than the digests or hashes that were compared.
    if facts.is_empty() {
        facts.push(fact("Observed", &finding.actual, observed));
        if let Some(it) = &finding.expected {
            let heading = if it.is_value() { "Expected" } else { "But" };
            facts.push(fact(heading, &it.text, origin(lines, finding, it.source)));
        }
    } else if timeline.ending.as_ref().is_some_and(|ending| ending.checker != "replicas-agree") {
        facts.push(fact("Noticed", &finding.to_string(), observed));
    }
    if let Some(ending) = timeline.ending.as_ref().filter(|ending| timeline.found_at < ending.at_ns) {
        facts.push(fact("Later", &ending.detail, ("the check that has ended the run", None)));
    }
    facts
}

/// Describes a source, and finds the last of `lines` that it rests on.
fn origin(lines: &[TraceLine], finding: &Finding, source: Source) -> (&'static str, Option<usize>) {
    let is_about = |subject: Subject| finding.subjects.contains(&subject);
    let is_accused = |line: &TraceLine| line.machine.is_some_and(|machine| is_about(machine.into()));
    let last = |with_event, without, has: &dyn Fn(&TraceLine) -> bool| {
        let event = lines[..lines.len().saturating_sub(1)].iter().rposition(has);
        (if event.is_some() { with_event } else { without }, event)
    };
    let has_subject = |event: &HistoryEvent| match event {
        HistoryEvent::Return { op, .. } => is_about(op.into()),
        HistoryEvent::Revision { revision, .. } => is_about(Subject::Revision(*revision)),
        _ => false,
    };
    match source {
        Source::Archive => ("the archive, and the members' reports about it", None),
        Source::Disk => last("the disk, whose last operation completed", "the disks", &|line| {
            is_accused(line) && line.facts.io.iter().any(|io| matches!(io, Io::DiskDone(..)))
        }),
        Source::Faults => ("the faults that the simulator has injected", None),
        Source::Frames => ("the peer messages that were delivered", None),
        Source::History => {
            last("the client history", "the client history", &|line| line.facts.history.iter().any(has_subject))
        }
        Source::Log => last("the log, with that entry appended", "the members' logs", &|line| {
            line.facts.notes.iter().any(|note| matches!(note, Note::Appended { index, .. } if is_about(index.into())))
        }),
        Source::Model => ("a sequential model of the same history", None),
        Source::Replay => ("a replay of the log, without background work", None),
        Source::Settings => ("the member's settings", None),
        Source::State => ("the member's own state at that time", None),
        Source::Applied(machine, at) => {
            let applies = |note: &Note| matches!(note, Note::Applied { index, .. } if *index == at);
            let is_it = |line: &TraceLine| line.machine == Some(machine) && line.facts.notes.iter().any(applies);
            ("the same entry, applied", lines.iter().position(is_it))
        }
    }
}
