//! Collects the evidence for a violation: the invariant, the expected and actual behaviour, and the causal chain.

use std::collections::BTreeSet;

use detcd_scenarios::row::Verdict;
use detcd_sim::describe;
use detcd_sim::history::HistoryEvent;
use detcd_sim::report::TraceLine;

use crate::subjects::Subject;
use crate::timeline::{Timeline, changes_cluster};

const ROWS_MAX: usize = 6;

/// The invariant that each checker enforces.
const INVARIANTS: [(&str, &str); 47] = [
    ("acknowledgements", "A member acknowledges entries, votes and uses a term only after its disk has fsynced them."),
    ("admission", "A member serves no client whose certificate or token is expired, revoked or untrusted."),
    ("alarms", "Requests that an alarm forbids are rejected while it is active, and only then."),
    ("commit-rule", "A leader commits an entry of its own term, and only when a quorum of the voters has fsynced it."),
    ("compactions", "History is compacted only as far as a client or the leader's auto-compaction requested."),
    ("contents", "A member's hashes, sizes and state digest are those of the history that it has applied."),
    ("convergence", "After all faults have healed, the members serve again and converge to the same state."),
    ("determinism", "The same seed always produces the same run."),
    ("drills", "Without faults, corruption checks, compactions, the quota and the scan limit behave exactly."),
    ("durability", "Committed entries are durable on a quorum, and a restarted member keeps all that it fsynced."),
    ("elections", "A term has at most one leader, elected by a quorum; each member casts one durable vote per term."),
    ("errors", "An error has a cause: it fits the request, and the role and phase of the member that returns it."),
    ("expect", "Outages, latencies and losses stay within the upper bounds of the scenario's [expect] section."),
    ("hashes", "All members report the same hash for the same history."),
    ("kernel", "The simulation terminates."),
    ("leaks", "When all clients are gone, a member has no task, socket, call or watcher left for them."),
    ("leases", "A lease lasts for its TTL after each acknowledged renewal, then expires and its keys are deleted."),
    ("links", "A member closes dead peer connections, and connects to every peer that it can reach."),
    ("lives", "Reads are monotonic across restarts: a restarted member never serves older state than before."),
    ("locks", "A lock has one owner at a time, in queue order, with a live lease. Observers see every change."),
    ("log-matching", "Logs that share an entry are identical up to it, and every leader has all committed entries."),
    ("memory", "A member buffers no more for its clients than its memory budget allows."),
    ("members", "Membership changes one member at a time, all members agree on it, and no change costs the quorum."),
    ("mistakes", "A client repeats no committed write, resumes watches without a gap, and fences its locks."),
    ("no-halt", "A member recovers from any crash. It halts if its disk fails, and only then."),
    ("no-panic", "No input makes a member panic."),
    ("permissions", "A request is authorized if and only if the caller's roles allow it at that moment."),
    ("program", "The program under test succeeds, whatever faults etcd's contract allows."),
    ("protocol", "Every response is well-formed, and its status code fits its message."),
    ("progress", "Writes are committed as long as a majority of the members is connected."),
    ("read-quorum", "A linearizable read is answered only after a quorum has confirmed a leader since it arrived."),
    ("readiness", "A member that reports ready or healthy has been heard by a peer, unless it is the only voter."),
    ("reconfiguration", "A membership change succeeds only if it is safe, and each refusal of one has a true cause."),
    ("encryption", "A member with a key writes no plaintext, repeats no nonce, and rejects forged data."),
    ("recovery", "A backup restores the same data, and --force-new-cluster keeps every committed entry on the disk."),
    ("replicas-agree", "All members have the same state after applying the same entry."),
    ("requests", "A member serves each request as soon as it can, or fails it at its deadline with the true cause."),
    ("revisions", "A member's revision never decreases, and each revision has the same events on all members."),
    ("serializability", "Each operation takes effect once, atomically, between its request and its response."),
    ("shutdown", "After SIGTERM, a member whose disk works exits cleanly within seconds."),
    ("storage", "A member keeps the files, the disk reserve and the in-memory log that it needs, and no more."),
    ("streams", "A response stream that ends with OK is complete."),
    ("timers", "A stopping leader transfers its leadership, election timeouts are random, and no member busy-loops."),
    ("versions", "The cluster version rises only when all members support the new one and none holds it."),
    ("watches", "A watcher receives every event for its keys, once and in order, or is canceled as compacted."),
    ("witness", "No revision is compacted before it exists."),
    ("work", "A step scans a bounded number of keys, and small requests cannot take the store far beyond its quota."),
];

/// The index of an event, and a statement about it.
pub(crate) type Row = (usize, String);

/// What the views show about a violation. All fields are empty for a run that passes.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    pub invariant: &'static str,
    /// The operations, watchers and leases that the violation names.
    pub named: BTreeSet<Subject>,
    /// The requests of those operations and watchers, and the revisions that changed their keys.
    pub expected: Vec<Row>,
    /// The responses that they received.
    pub actual: Vec<Row>,
    /// The indexes of the events that led to the violation.
    pub causal_chain: BTreeSet<usize>,
}

impl Evidence {
    pub fn of(timeline: &Timeline) -> Evidence {
        let (Some(ending), last) = (&timeline.ending, timeline.lines.len() - 1) else { return Evidence::default() };
        let invariant = INVARIANTS.iter().find(|(checker, _)| *checker == ending.checker);
        let invariant =
            invariant.map_or("The simulator itself runs without an internal error.", |(_, invariant)| invariant);
        // A program's own message names no operation, but its first mistake does.
        let warning = timeline.lines.iter().find_map(|line| line.text.strip_prefix(detcd_sim::facts::WARNING));
        let named = named_in(if ending.checker == "program" { warning.unwrap_or_default() } else { &ending.detail });
        let mut evidence = Evidence { invariant, named, ..Evidence::default() };
        evidence.gather(timeline);
        if evidence.actual.is_empty() {
            evidence.gather_by_others(timeline, &ending.detail);
        }
        // What did not happen has no last step.
        let ends = evidence.actual.last().map(|row| row.0).into_iter();
        let ends = ends.chain((ending.kind != Verdict::Liveness).then_some(last));
        let rows = evidence.expected.iter().chain(&evidence.actual).map(|row| row.0);
        evidence.causal_chain = ends.flat_map(|end| timeline.causes(end)).chain(rows).collect();
        // Of a disk's steps that only lead to its next one, there are dozens at each start.
        evidence
            .causal_chain
            .retain(|at| *at == last || timeline.lines[*at].facts.kind != "disk" || has_notes(&timeline.lines[*at]));
        let is_asked = |cause: usize| evidence.expected.iter().any(|row| row.0 == cause);
        let arrives = |index: &usize| matches!(timeline.lines[*index].facts.kind, "call" | "stream");
        evidence
            .causal_chain
            .extend((0..=last).filter(arrives).filter(|index| timeline.cause(*index).is_some_and(is_asked)));
        evidence
    }

    /// Fallback when no response is involved: shows the Lock or Election call in which the violation appeared, or else
    /// the faults, restarts and elections of the members that its message names.
    fn gather_by_others(&mut self, timeline: &Timeline, detail: &str) {
        let conversation = timeline.lines.last().and_then(|line| line.facts.conversation);
        let is_named = |name: String| detail.split(|c: char| !c.is_alphanumeric()).any(|word| word == name);
        let row = |(index, line): (usize, &TraceLine)| match (conversation, line.machine) {
            (Some(_), _) => (line.facts.conversation == conversation).then(|| (index, line.text.clone())),
            (None, at) => at
                .filter(|at| changes_cluster(line) && is_named(at.to_string()))
                .map(|at| (index, format!("{at} {}", line.text))),
        };
        self.actual = timeline.lines.iter().enumerate().rev().filter_map(row).take(ROWS_MAX).collect();
        self.actual.reverse();
    }

    fn gather(&mut self, timeline: &Timeline) {
        let (mut theirs, mut keys, mut revisions) = (self.named.clone(), Vec::new(), Vec::new());
        let history =
            timeline.lines.iter().enumerate().flat_map(|(at, it)| std::iter::repeat(at).zip(&it.facts.history));
        for (index, event) in history {
            let about = Subject::requested_in(event);
            let is_theirs = about.iter().any(|one| self.named.contains(one));
            if is_theirs {
                theirs.extend(about.first().cloned());
                keys.extend(about);
            }
            match event {
                HistoryEvent::Invoke { op, request, .. } if is_theirs => {
                    self.expected.push((index, format!("operation {} requests: {}", op.0, describe::request(request))));
                }
                HistoryEvent::WatchOpen { .. } if is_theirs => {
                    self.expected.push((index, timeline.lines[index].text.clone()))
                }
                HistoryEvent::Return { op, outcome } if theirs.contains(&Subject::Op(op.0)) => {
                    self.actual.push((index, format!("operation {} returns: {}", op.0, describe::outcome(outcome))));
                }
                HistoryEvent::WatchReceive { watcher, response } if theirs.contains(&Subject::Watcher(watcher.0)) => {
                    self.actual
                        .push((index, format!("watcher {} receives: {}", watcher.0, describe::watched(response))));
                }
                HistoryEvent::Revision { revision, events } => revisions.push((index, revision, events)),
                _ => {}
            }
        }
        let is_theirs = |key: &[u8]| keys.iter().any(|one| one.meets(&Subject::Keys(key.to_vec(), Vec::new())));
        revisions.retain(|(.., events)| events.iter().flat_map(|event| &event.kv).any(|kv| is_theirs(&kv.key)));
        for rows in [&mut self.expected, &mut self.actual] {
            rows.drain(..rows.len().saturating_sub(ROWS_MAX));
        }
        for (index, revision, events) in &revisions[revisions.len().saturating_sub(ROWS_MAX)..] {
            self.expected.push((*index, format!("revision {revision}: {}", describe::events(events))));
        }
        self.expected.sort_by_key(|row| row.0);
    }
}

fn has_notes(line: &TraceLine) -> bool {
    line.facts.notes.iter().any(|note| !matches!(note, detcd_core::Note::Mark(_)))
}

/// Extracts the operations, watchers and leases that a checker's message names.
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
            assert!(INVARIANTS.iter().any(|(name, _)| *name == checker.name()), "{}", checker.name());
        }
    }
}
