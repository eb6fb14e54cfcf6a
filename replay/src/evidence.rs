//! Collects the evidence for a violation: the invariant, the facts that break it, and what happened to their subjects.

use std::collections::BTreeSet;

use crate::causes::Causes;
use crate::contradiction::{self, Fact};
use crate::story::{self, Part, Row};
use crate::subjects::Subject;
use crate::timeline::Timeline;

/// The invariant that each checker enforces.
const INVARIANTS: [(&str, &str); 68] = [
    ("acknowledgements", "A member acknowledges entries, votes and uses a term only after its disk has fsynced them."),
    ("admission", "A member serves no client whose certificate or token is expired, revoked or untrusted."),
    ("alarm-exit", "Every alarm ends by the documented recipe, or by itself once its cause is gone."),
    ("alarms", "Requests that an alarm forbids are rejected while it is active, and only then."),
    ("answers", "A request is answered in bounded time, unless a fault touches its member, the leader or the quorum."),
    ("archive", "The archive restores what clients saw, keeps what it has reported, and has no avoidable gap."),
    ("backlog", "Every backlog is bounded under a steady load, and drains after it."),
    ("commit-rule", "A leader commits an entry of its own term, and only when a quorum of the voters has fsynced it."),
    ("compactions", "History is compacted only as far as a client or the leader's auto-compaction requested."),
    ("contents", "A member's hashes, sizes and state digest are those of the history that it has applied."),
    ("convergence", "After all faults have healed, the members serve again and converge to the same state."),
    ("determinism", "The same seed always produces the same run."),
    ("disk-actions", "A disk action that the server reports as done has had its effect on the disk."),
    ("server-drills", "Without faults, whole servers honour their flags, certificates and credentials exactly."),
    ("drills", "Without faults, each drill gets exactly the results that the contract specifies."),
    ("durability", "Committed entries are durable on a quorum, and a restarted member keeps all that it fsynced."),
    ("elections", "A term has at most one leader, elected by a quorum; each member casts one durable vote per term."),
    ("errors", "An error has a cause: it fits the request, and the role and phase of the member that returns it."),
    ("expect", "Outages, latencies and counts stay within the upper bounds of the scenario's [expect] section."),
    ("failover", "Each election, transfer and refusal of a stranded member has a cause, and a lost leader is noticed."),
    ("fairness", "A well-behaved client keeps its latency, lease and watchers beside a greedy or stalled one."),
    ("flags", "A member's node has the settings that its flags specify."),
    ("goodput", "An overloaded cluster still completes most of its capacity, and recovers by itself."),
    ("hashes", "All members report the same hash for the same history."),
    ("identity", "A clone takes no member's place, and a reused host stops no member."),
    ("kernel", "The simulation terminates."),
    ("leaks", "When all clients are gone, a member has no task, socket, call or watcher left for them."),
    ("latency", "Without faults, most requests take no longer than their messages and fsyncs explain."),
    ("leases", "A lease lasts for its TTL after each acknowledged renewal, then expires and its keys are deleted."),
    ("links", "A member connects to every peer that it can reach, and receives only frames that were sent to it."),
    ("lives", "Reads are monotonic across restarts: a restarted member never serves older state than before."),
    ("locks", "A lock has one owner at a time, in queue order, with a live lease. Observers see every change."),
    ("log-matching", "Logs that share an entry are identical up to it, and every leader has all committed entries."),
    ("memory", "A member buffers no more for its clients than its memory budget allows."),
    ("members", "Membership changes one member at a time, all members agree on it, and no change costs the quorum."),
    ("mistakes", "A client repeats no committed write, resumes watches without a gap, and minds its leases."),
    ("no-halt", "A member recovers from any crash. It halts if its disk fails, and only then."),
    ("no-panic", "No input makes a member panic."),
    ("permissions", "A request is authorized if and only if the caller's roles allow it at that moment."),
    ("procedures", "Each procedure of the manual completes, and leaves its cluster running and healthy."),
    ("promised-data", "A member that is ready has every write that its cluster acknowledged or was recovered with."),
    ("program", "The program under test succeeds, whatever faults etcd's contract allows."),
    ("protocol", "Every response is well-formed, and its status code fits its message."),
    ("progress", "Writes are committed as long as a majority of the members is connected."),
    ("raft-messages", "Each vote, campaign, append and heartbeat has the cause and the contents that Raft gives it."),
    ("read-quorum", "A linearizable read waits for a quorum, and sees all that was committed before it arrived."),
    ("readiness", "A member that reports ready or healthy has been heard by a peer, unless it is the only voter."),
    ("reconfiguration", "A membership change succeeds only if it is safe, and each refusal of one has a true cause."),
    ("encryption", "A member with a key writes no plaintext, repeats no nonce, and rejects forged data."),
    ("erasure", "After a defragmentation, no file of the member has a compacted value."),
    ("recovery", "A backup restores the same data, and --force-new-cluster keeps every committed entry on the disk."),
    ("refusals", "A request is refused only for a true cause, and an applied write is answered."),
    ("replicas-agree", "All members have the same state after applying the same entry."),
    ("reports", "What a member reports about itself agrees with its WAL, its frames and its store."),
    ("requests", "A member serves each request as soon as it can, or fails it at its deadline with the true cause."),
    ("responses", "Each field of a response fits the state of the member that sends it."),
    ("revisions", "A member's revision never decreases, and each revision has the same events on all members."),
    ("serializability", "Each operation takes effect once, atomically, between its request and its response."),
    ("shutdown", "After SIGTERM, a member whose disk works exits cleanly within seconds."),
    ("split-brain", "Of two clusters that have met, only one takes writes, unless one was forced or restored."),
    ("steps", "Each of the scenario's steps has its expected result, in time."),
    ("storage", "A member keeps the files, the disk reserve and the in-memory log that it needs, and no more."),
    ("streams", "A response stream that ends with OK is complete."),
    ("timers", "A stopping leader transfers its leadership, election timeouts are random, and no member busy-loops."),
    ("versions", "The cluster version rises only when all members support the new one and none holds it."),
    ("watches", "A watcher receives every event for its keys, once and in order, or is canceled as compacted."),
    ("witness", "No revision is compacted before it exists."),
    ("work", "A step scans a bounded number of keys, and small requests cannot take the store far beyond its quota."),
];

/// What the views show about a violation. All fields are empty for a run that passes.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    pub invariant: &'static str,
    /// What was observed, and what contradicts it. A user's program has neither.
    pub facts: Vec<Fact>,
    /// The operations, watchers and leases that the violation is about.
    pub named: BTreeSet<Subject>,
    /// All that a shrunk or small run consists of.
    pub causes: Option<Causes>,
    /// The most relevant steps that led to the violation, in order. They fit on a screen.
    pub story: Vec<Row>,
    /// The indexes of all events that touch the offending data.
    pub data_path: BTreeSet<usize>,
}

impl Evidence {
    pub fn of(timeline: &Timeline) -> Evidence {
        let checker = timeline.ending.as_ref().map(|ending| ending.checker.as_str());
        let invariant = INVARIANTS.iter().find(|(name, _)| Some(*name) == checker);
        let invariant =
            invariant.map_or("The simulator itself runs without an internal error.", |(_, invariant)| invariant);
        let blames_members = checker.is_some_and(|checker| checker != "program" && checker != "mistakes");
        if let Some(program) = timeline.program.as_ref().filter(|_| !blames_members) {
            let story = Vec::from_iter(program.story.iter().map(|(at, text)| Row::of_program(timeline, *at, text)));
            return Evidence {
                invariant,
                data_path: story.iter().map(|row| row.event).collect(),
                story,
                ..Evidence::default()
            };
        }
        let Some(ending) = &timeline.ending else { return Evidence::default() };
        // The overview explains an exceeded bound.
        if !timeline.excess().is_empty() {
            return Evidence { invariant, ..Evidence::default() };
        }
        let named = story::named(timeline);
        let causes = if ending.checker.ends_with("drills") { None } else { Causes::of(timeline, &named) };
        let rows = story::rows(timeline, &ending.checker, &named, causes.is_some());
        let story = story::summary(rows.clone());
        let own = rows.iter().filter(|row| matches!(row.part, Part::Main | Part::Routine));
        let data_path = own.chain(story.iter().filter(|row| row.part == Part::Related)).map(|row| row.event).collect();
        let facts = contradiction::facts(timeline, &timeline.finding);
        Evidence { invariant, facts, named, causes, story, data_path }
    }

    pub fn story_heading(&self) -> &'static str {
        if self.causes.is_some() { "What the members did" } else { "What happened" }
    }

    /// Returns the causes and the story.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.causes.iter().flat_map(|causes| &causes.rows).chain(&self.story)
    }

    /// Renumbers the events as [`Timeline::retain`] does.
    pub fn retain(&mut self, kept: &[usize]) {
        let new = |event: usize| kept.binary_search(&event).ok();
        self.facts.iter_mut().for_each(|fact| fact.event = fact.event.and_then(new));
        for rows in self.causes.iter_mut().map(|causes| &mut causes.rows).chain([&mut self.story]) {
            rows.retain_mut(|row| new(row.event).map(|event| row.event = event).is_some());
        }
        self.data_path = self.data_path.iter().copied().filter_map(new).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_checker_has_an_invariant() {
        for checker in detcd_sim::check::names() {
            assert!(INVARIANTS.iter().any(|(name, _)| *name == checker), "{checker}");
        }
    }
}
