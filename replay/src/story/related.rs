//! Finds the steps that bear on a violation without being on the path of its operation, entry or file.

use std::collections::{BTreeMap, BTreeSet};

use detcd_scenarios::failure::Ending;
use detcd_sim::describe;
use detcd_sim::history::HistoryEvent;
use detcd_sim::machine::MachineId;

use super::{Part, numbers_after};
use crate::flow::Flow;
use crate::subjects::Subject;
use crate::timeline::Timeline;

/// Each topic has the words that select it in a message or a checker's name, and the words that identify its events and
/// operations in a trace.
const TOPICS: [(&[&str], &[&str]); 11] = [
    (&["elections", "vote", "leads"], &["votes for", "with a vote for", "is Candidate"]),
    (&["member", "reconfiguration"], &["has voters", "MemberAdd", "MemberRemove", "MemberPromote", "member_attr"]),
    (&["alarm", "NOSPACE"], &["Alarm {", "alarm=", "quota_reached", "space exceeded"]),
    (&["compact"], &["compacts at", "(compaction:", "to compact"]),
    (&["snapshot"], &["the snapshot", "sends snapshot to", "(snapshot:"]),
    (&["permissions"], &["auth=User", "auth=Role", "auth=Enable", "auth=Disable"]),
    (&["versions"], &["cluster_version={", "Downgrade"]),
    (&["bookmark", "progress "], &["ProgressRequest"]),
    (&["watch"], &["(watch:", "compacts at"]),
    (
        &["nothing was committed", "no leader", "nobody leads"],
        &["is Candidate", "is PreCandidate", "(snapshot:", "(election:", "(leader:", "(peer:"],
    ),
    (&["compress"], &["(compression:"]),
];
/// Like [`TOPICS`], for steps that are frequent, and matter only on a member that the message names.
const LOCAL_TOPICS: [(&[&str], &[&str]); 5] = [
    (&["read-quorum", "ReadIndex", "read index"], &["ReadIndex", "MsgHeartbeatResponse", "sends heartbeat to"]),
    (&["fsynced"], &[": sync ", ": rename "]),
    (&["complete rewrite"], &[": remove ", ": sync directory", "(checkpoint:", "(encryption:"]),
    (&["busy loop"], &["wakes up"]),
    (&["in repair", "replicas-agree"], &["(checkpoint: durable", "finds that", "(repair:", "(wal:"]),
];

/// Selects the related parts of events. It has to see every event, in order.
pub(super) struct Related<'a> {
    timeline: &'a Timeline,
    named: &'a BTreeSet<Subject>,
    /// The keys that the violation, and its operations and watchers, name.
    keys: Vec<Subject>,
    markers: Vec<&'static str>,
    local_markers: Vec<&'static str>,
    /// The named watch streams. Their numbers are local to a member.
    streams: BTreeSet<u64>,
    revisions: BTreeSet<u64>,
    /// The text by which the login that issued the named token appears in the trace.
    token: Option<String>,
    /// The IDs of the named leases, formatted as in the trace.
    leases: Vec<String>,
    requests: BTreeMap<u64, String>,
    /// The last durable term and vote of each member.
    votes: BTreeMap<Option<MachineId>, &'a str>,
}

impl<'a> Related<'a> {
    pub fn new(timeline: &'a Timeline, ending: &Ending, named: &'a BTreeSet<Subject>) -> Related<'a> {
        let requests = timeline.lines.iter().flat_map(|line| &line.facts.history).map(Subject::requested_in);
        let theirs = requests.filter(|about| about.first().is_some_and(|it| named.contains(it))).flatten();
        let quoted = ending.detail.split('"').skip(1).step_by(2).map(|key| Subject::Keys(key.into(), Vec::new()));
        let is_mentioned = |word: &&str| ending.checker.contains(word) || ending.detail.contains(word);
        let [markers, local_markers] = [&TOPICS[..], &LOCAL_TOPICS].map(|topics| {
            let mentioned = topics.iter().filter(|(words, _)| words.iter().any(is_mentioned));
            mentioned.flat_map(|topic| topic.1).copied().collect()
        });
        let token = ending.detail.split_once("token \"").and_then(|(_, rest)| rest.split('"').next());
        let leases =
            named.iter().filter_map(|it| if let Subject::Lease(id) = it { Some(id.to_string()) } else { None });
        Related {
            timeline,
            named,
            keys: theirs.chain(quoted).filter(|it| matches!(it, Subject::Keys(..))).collect(),
            markers,
            local_markers,
            streams: numbers_after(&ending.detail, &["stream"]),
            revisions: numbers_after(&ending.detail, &["revision"]),
            token: token.map(|token| format!("token_hash=\"{token}\"")),
            leases: leases.map(|id| timeline.ids.shorten(&id)).collect(),
            requests: BTreeMap::new(),
            votes: BTreeMap::new(),
        }
    }

    fn is_marked(&self, text: &str) -> bool {
        self.markers.iter().any(|marker| text.contains(marker))
    }

    /// Returns why this part of a member's trace text belongs in the story, or `None` if it does not.
    fn judge(&self, text: &str, is_accused: bool) -> Option<Part> {
        let ends_id = |c: char| !c.is_ascii_alphanumeric() && c != '-';
        let lease = text.split_once("lease ").and_then(|(_, rest)| rest.split(ends_id).next());
        if is_accused && !self.streams.is_empty() && !numbers_after(text, &["stream"]).is_disjoint(&self.streams) {
            Some(if text.contains("has room") { Part::Routine } else { Part::Main })
        } else if lease.is_some_and(|lease| self.leases.iter().any(|it| it == lease))
            || text.starts_with("does ") && self.token.as_ref().is_some_and(|token| text.contains(token))
        {
            Some(Part::Main)
        } else {
            let is_local = is_accused && self.local_markers.iter().any(|marker| text.contains(marker));
            let has_no_effect = ["MsgAppend", "proposals in term", "refuses {"].iter().any(|it| text.contains(it));
            (is_local || self.is_marked(text) && !has_no_effect).then_some(Part::Related)
        }
    }

    /// Returns the related parts of an event. `is_accused` is whether it is on a member that the message names.
    pub fn of(&mut self, event: usize, flow: &Flow, is_accused: bool) -> Vec<(Part, String)> {
        let (line, about) = (&self.timeline.lines[event], &self.timeline.about[event]);
        let is_named = !about.is_disjoint(self.named);
        let mut found = Vec::new();
        for event in &line.facts.history {
            match event {
                HistoryEvent::Invoke { op, request, .. } if !self.named.contains(&Subject::Op(op.0)) => {
                    self.requests.insert(op.0, describe::request(request));
                }
                HistoryEvent::Return { op, outcome } if let Some(request) = self.requests.remove(&op.0) => {
                    let text = format!("op {} ends: {request} → {}", op.0, describe::outcome(outcome));
                    found.extend((is_named || self.is_marked(&text)).then_some((Part::Related, text)));
                }
                HistoryEvent::WatchOpen { watcher, .. } if self.named.contains(&Subject::Watcher(watcher.0)) => {
                    found.push((Part::Main, line.text.clone()));
                }
                HistoryEvent::WatchReceive { watcher, response }
                    if self.named.contains(&Subject::Watcher(watcher.0)) =>
                {
                    found.push((Part::Main, format!("watcher {} gets {}", watcher.0, describe::watched(response))));
                }
                HistoryEvent::Revision { revision, events } => {
                    let is_followed =
                        flow.revisions.get(revision).is_some_and(|op| self.named.contains(&Subject::Op(*op)));
                    let mut keys = events.iter().flat_map(|it| &it.kv).map(|kv| Subject::Keys(kv.key.to_vec(), vec![]));
                    let is_named = self.revisions.contains(&revision.cast_unsigned());
                    if !is_followed && (is_named || keys.any(|key| self.keys.iter().any(|it| it.meets(&key)))) {
                        let part = if is_named { Part::Main } else { Part::Related };
                        found.push((part, format!("makes revision {revision}: {}", describe::events(events))));
                    }
                }
                _ => {}
            }
        }
        // Skip the parts about calls, which are already shown as operations.
        for part in line.text.split("; ").filter(|part| line.machine.is_some() && !part.contains("call ")) {
            // Every fsync reports the vote again, so skip it unless it has changed.
            let vote = part.strip_prefix("is durable up to ").and_then(|rest| rest.split_once(", "));
            if vote.is_some_and(|(_, vote)| self.votes.insert(line.machine, vote) == Some(vote)) {
                continue;
            }
            found.extend(self.judge(part, is_accused).map(|why| (why, part.into())));
        }
        found.extend((line.facts.kind == "program").then(|| (Part::Related, line.text.clone())));
        let conversation = self.timeline.lines.last().and_then(|line| line.facts.conversation);
        if conversation.is_some() && line.facts.conversation == conversation {
            found.push((Part::Main, line.text.clone()));
        }
        found
    }
}
