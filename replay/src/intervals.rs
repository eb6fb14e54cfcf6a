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
    /// The style of the bar: `answered`, `refused`, `unknown` or `watcher`, or `way` if the violation names it.
    pub kind: &'static str,
}

/// Returns an interval for each operation and watcher, from its first event to its last.
pub(crate) fn intervals(timeline: &Timeline, evidence: &Evidence) -> Vec<Interval> {
    let mut all = Vec::new();
    let mut open = SortedMap::new();
    let events = timeline.lines.iter().enumerate().flat_map(|(at, it)| std::iter::repeat(at).zip(&it.facts.history));
    for (at, event) in events {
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
            HistoryEvent::Return { op, outcome: Outcome::Failed(_) } => (Subject::Op(op.0), "refused", String::new()),
            HistoryEvent::Return { op, .. } => (Subject::Op(op.0), "unknown", String::new()),
            HistoryEvent::WatchEnd { watcher } => (Subject::Watcher(watcher.0), "watcher", String::new()),
            _ => continue,
        };
        let kind = if evidence.named.contains(&who) { "way" } else { kind };
        if !label.is_empty() {
            open.insert(who, all.len());
            all.push(Interval { from: at, to: None, label: timeline.ids.shorten(&label), kind });
        } else if let Some(index) = open.remove(&who) {
            (all[index].to, all[index].kind) = (Some(at), kind);
        }
    }
    all
}
