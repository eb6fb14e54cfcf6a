//! Turns client operations and watchers into time intervals, which the report and the terminal view draw as bars.

use detcd_sim::history::{HistoryEvent, Outcome};
use detcd_sim::sorted::SortedMap;

use crate::evidence::Evidence;
use crate::subjects::Subject;
use crate::timeline::Timeline;

/// The lifetime of an operation or watcher, as event indexes.
pub(crate) struct Interval {
    pub from: usize,
    pub to: Option<usize>,
    pub label: String,
    /// The style of the bar: `answered`, `failed`, `unknown` or `watcher`, or `way` if the violation names it. It is
    /// `rule` if its end is among the omitted events.
    pub kind: &'static str,
}

/// Returns an interval for each operation and watcher, from its first event to its last.
pub(crate) fn intervals(timeline: &Timeline, evidence: &Evidence) -> Vec<Interval> {
    let mut all: Vec<Interval> = Vec::new();
    let mut open: SortedMap<Subject, usize> = SortedMap::new();
    let lines = &timeline.lines;
    let events = lines.iter().enumerate().flat_map(|(at, line)| {
        let precedes_gap = lines.get(at + 1).is_some_and(|next| next.event != line.event + 1);
        line.facts.history.iter().map(Some).chain(precedes_gap.then_some(None)).map(move |event| (at, event))
    });
    for (at, event) in events {
        let Some(event) = event else {
            for index in open.values() {
                let interval = &mut all[*index];
                interval.to.get_or_insert(at);
                if interval.kind == "unknown" {
                    interval.kind = "rule";
                }
            }
            continue;
        };
        let (who, kind, label) = match event {
            HistoryEvent::Invoke { op, request, .. } => {
                (Subject::Op(op.0), "unknown", format!("{} {}", request.name(), op.0))
            }
            HistoryEvent::WatchOpen { watcher, request, .. } if timeline.program.is_some() => {
                (Subject::Watcher(watcher.0), "watcher", format!("watch {}", request.key.escape_ascii()))
            }
            HistoryEvent::WatchOpen { watcher, .. } => {
                (Subject::Watcher(watcher.0), "watcher", format!("watcher {}", watcher.0))
            }
            HistoryEvent::Return { op, outcome: Outcome::Ok(_) } => (Subject::Op(op.0), "answered", String::new()),
            HistoryEvent::Return { op, outcome: Outcome::Failed(_) } => (Subject::Op(op.0), "failed", String::new()),
            HistoryEvent::Return { op, .. } => (Subject::Op(op.0), "unknown", String::new()),
            HistoryEvent::WatchEnd { watcher } => (Subject::Watcher(watcher.0), "watcher", String::new()),
            _ => continue,
        };
        let kind = if evidence.named.contains(&who) { "way" } else { kind };
        if !label.is_empty() {
            open.insert(who, all.len());
            all.push(Interval { from: at, to: None, label: timeline.ids.shorten(&label), kind });
        } else if let Some(index) = open.remove(&who) {
            all[index].to = Some(at);
            all[index].kind = kind;
        }
    }
    all
}
