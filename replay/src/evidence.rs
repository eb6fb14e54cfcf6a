//! What a violation is about: the promise, what was to be expected beside what happened, and the way there.

use std::collections::BTreeSet;

use detcd_scenarios::row::Verdict;
use detcd_sim::describe;
use detcd_sim::history::HistoryEvent;
use detcd_sim::report::TraceLine;

use crate::story::{Story, is_turn};
use crate::subjects::Subject;

const ROWS_MAX: usize = 6;

/// What each checker stands for.
const PROMISES: [(&str, &str); 22] = [
    ("alarms", "While an alarm is on, what it forbids is refused; otherwise it is not."),
    ("compactions", "History is compacted only as far as a client asked, or the leader by its own flags."),
    ("convergence", "When the faults are over, the members serve again and come to the same state."),
    ("determinism", "One seed gives one run."),
    ("durability", "What is committed is durable on a quorum, and a member that starts again has what it had synced."),
    ("elections", "A term has one leader, elected by a quorum of votes that are durable and given once."),
    ("hashes", "All members tell the same hash of the same history."),
    ("kernel", "A run comes to its end."),
    ("leases", "A lease lives for its TTL from each renewal that its owner was told of. Then it ends, with its keys."),
    ("lives", "A member that starts again shows its clients no less than it did before."),
    ("locks", "A lock has one owner at a time, in order, on a living lease. Observers are told of each change."),
    ("log-matching", "Logs that have the same entry agree up to it, and each leader has all that was committed."),
    ("members", "Members change one at a time, and all agree on who they are."),
    ("no-halt", "A member starts on whatever a crash leaves. It halts if its disk fails, and only then."),
    ("no-panic", "No input makes an assertion of a member fail."),
    ("permissions", "Each caller gets what its roles allow at that moment: no more, and no less."),
    ("progress", "While a quorum of members reach each other, writes are committed."),
    ("replicas-agree", "After the same entry, all members have the same state."),
    ("revisions", "A member's revision never goes back, and each revision has the same events everywhere."),
    ("serializability", "Each operation has its effect once, at one moment between its call and its answer."),
    ("watches", "A watcher gets each event of its keys, once and in order, or is told that it was compacted."),
    ("witness", "Nothing is compacted before it exists."),
];

/// A statement, with the place of the event that shows it.
pub(crate) type Row = (usize, String);

/// All is empty for a run that passes.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    pub promise: &'static str,
    /// The operations, watchers and leases that the violation names.
    pub named: BTreeSet<Subject>,
    /// What they asked for, and what the store did to their keys.
    pub expected: Vec<Row>,
    /// What they were told.
    pub actual: Vec<Row>,
    /// The places of the events that led there.
    pub way: BTreeSet<usize>,
}

impl Evidence {
    pub fn of(story: &Story) -> Evidence {
        let (Some(ending), last) = (&story.ending, story.lines.len() - 1) else { return Evidence::default() };
        let promise = PROMISES.iter().find(|(checker, _)| *checker == ending.checker);
        let promise = promise.map_or("The simulator itself makes no mistake.", |(_, promise)| promise);
        let mut evidence = Evidence { promise, named: named_in(&ending.detail), ..Evidence::default() };
        evidence.gather(story);
        if evidence.actual.is_empty() {
            evidence.gather_by_others(story, &ending.detail);
        }
        // What did not happen has no last step.
        let ends = evidence.actual.last().map(|row| row.0).into_iter();
        let ends = ends.chain((ending.kind != Verdict::Liveness).then_some(last));
        let rows = evidence.expected.iter().chain(&evidence.actual).map(|row| row.0);
        evidence.way = ends.flat_map(|end| story.causes(end)).chain(rows).collect();
        // Of a disk's steps that only lead to its next one, there are dozens at each start.
        evidence.way.retain(|at| *at == last || story.lines[*at].facts.kind != "disk" || is_telling(&story.lines[*at]));
        let is_asked = |cause: usize| evidence.expected.iter().any(|row| row.0 == cause);
        let arrives = |place: &usize| matches!(story.lines[*place].facts.kind, "call" | "stream");
        evidence.way.extend((0..=last).filter(arrives).filter(|place| story.cause(*place).is_some_and(is_asked)));
        evidence
    }

    /// The call of a service in which it showed; or else how the members that it names came to be what they are.
    fn gather_by_others(&mut self, story: &Story, detail: &str) {
        let conversation = story.lines.last().and_then(|line| line.facts.conversation);
        let is_named = |name: String| detail.split(|c: char| !c.is_alphanumeric()).any(|word| word == name);
        let row = |(place, line): (usize, &TraceLine)| match (conversation, line.machine) {
            (Some(_), _) => (line.facts.conversation == conversation).then(|| (place, line.text.clone())),
            (None, at) => at
                .filter(|at| is_turn(line) && is_named(at.to_string()))
                .map(|at| (place, format!("{at} {}", line.text))),
        };
        self.actual = story.lines.iter().enumerate().rev().filter_map(row).take(ROWS_MAX).collect();
        self.actual.reverse();
    }

    fn gather(&mut self, story: &Story) {
        let (mut theirs, mut keys, mut revisions) = (self.named.clone(), Vec::new(), Vec::new());
        let history = story.lines.iter().enumerate().flat_map(|(at, it)| std::iter::repeat(at).zip(&it.facts.history));
        for (place, event) in history {
            let about = Subject::asked_in(event);
            let is_theirs = about.iter().any(|one| self.named.contains(one));
            if is_theirs {
                theirs.extend(about.first().cloned());
                keys.extend(about);
            }
            match event {
                HistoryEvent::Invoke { op, request, .. } if is_theirs => {
                    self.expected.push((place, format!("operation {} asks: {}", op.0, describe::request(request))));
                }
                HistoryEvent::WatchOpen { .. } if is_theirs => {
                    self.expected.push((place, story.lines[place].text.clone()))
                }
                HistoryEvent::Return { op, outcome } if theirs.contains(&Subject::Op(op.0)) => {
                    self.actual.push((place, format!("operation {} is told: {}", op.0, describe::outcome(outcome))));
                }
                HistoryEvent::WatchReceive { watcher, response } if theirs.contains(&Subject::Watcher(watcher.0)) => {
                    self.actual.push((place, format!("watcher {} gets: {}", watcher.0, describe::watched(response))));
                }
                HistoryEvent::Revision { revision, events } => revisions.push((place, revision, events)),
                _ => {}
            }
        }
        let is_theirs = |key: &[u8]| keys.iter().any(|one| one.meets(&Subject::Keys(key.to_vec(), Vec::new())));
        revisions.retain(|(.., events)| events.iter().flat_map(|event| &event.kv).any(|kv| is_theirs(&kv.key)));
        for rows in [&mut self.expected, &mut self.actual] {
            rows.drain(..rows.len().saturating_sub(ROWS_MAX));
        }
        for (place, revision, events) in &revisions[revisions.len().saturating_sub(ROWS_MAX)..] {
            self.expected.push((*place, format!("revision {revision} is: {}", describe::events(events))));
        }
        self.expected.sort_by_key(|row| row.0);
    }
}

fn is_telling(line: &TraceLine) -> bool {
    line.facts.notes.iter().any(|note| !matches!(note, detcd_core::Note::Mark(_)))
}

/// The operations, watchers and leases in the words of a checker.
fn named_in(detail: &str) -> BTreeSet<Subject> {
    let words: Vec<&str> = detail.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let subject = |pair: &[&str]| match pair[0] {
        "operation" => pair[1].parse().ok().map(Subject::Op),
        "watcher" => pair[1].parse().ok().map(Subject::Watcher),
        "lease" => u64::from_str_radix(pair[1], 16).ok().map(|id| Subject::Lease(id.cast_signed())),
        _ => None,
    };
    words.windows(2).filter_map(subject).filter(|one| *one != Subject::Lease(0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_names_its_subjects() {
        let named = named_in("watcher 3: operation 64 (keep lease ff alive) saw (lease 0), as no operation may");
        assert_eq!(named, [Subject::Watcher(3), Subject::Op(64), Subject::Lease(255)].into());
    }

    #[test]
    fn each_checker_has_its_promise() {
        let config = detcd_sim::check::CheckConfig { token_ttl: Some(1), ..detcd_sim::check::CheckConfig::new(1) };
        for checker in detcd_sim::check::all(&config) {
            assert!(PROMISES.iter().any(|(name, _)| *name == checker.name()), "{}", checker.name());
        }
    }
}
