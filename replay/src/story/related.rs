//! Finds the steps that bear on a violation without being on the path of its operation, entry or file.

use std::collections::{BTreeMap, BTreeSet};

use detcd_sim::check::{self, Topic};
use detcd_sim::describe;
use detcd_sim::history::HistoryEvent;
use detcd_sim::machine::MachineId;

use super::Part;
use crate::flow::Flow;
use crate::subjects::Subject;
use crate::timeline::Timeline;

/// Returns the topic of all violations of a checker, if they have one.
fn topic_of(checker: &str) -> Option<Topic> {
    Some(match checker {
        "acknowledgements" => Topic::Fsyncs,
        "alarms" | "alarm-exit" => Topic::Alarms,
        "archive" => Topic::Archive,
        "compactions" => Topic::Compaction,
        "elections" => Topic::Votes,
        "encryption" => Topic::Encryption,
        "members" | "reconfiguration" => Topic::Membership,
        "permissions" => Topic::Auth,
        "progress" => Topic::Leadership,
        "read-quorum" => Topic::ReadIndex,
        "recovery" => Topic::Snapshots,
        "replicas-agree" => Topic::Recovery,
        "versions" => Topic::Versions,
        "watches" => Topic::Watches,
        _ => return None,
    })
}

/// Returns the words that identify the events and operations of a topic in a trace.
fn markers_of(topic: Topic) -> &'static [&'static str] {
    match topic {
        Topic::Alarms => &["Alarm {", "alarm=", "quota_reached", "space exceeded"],
        Topic::Archive => &[" in the archive", " from the archive", "the archive loses", "a clone of"],
        Topic::Auth => &["auth=User", "auth=Role", "auth=Enable", "auth=Disable"],
        Topic::Compaction => &["compacts at", "(compaction:", "to compact"],
        Topic::Compression => &["(compression:"],
        Topic::Encryption => &[": remove ", ": sync directory", "(checkpoint:", "(encryption:"],
        Topic::Fsyncs => &[": sync ", ": rename "],
        Topic::Leadership => &["is Candidate", "is PreCandidate", "(snapshot:", "(election:", "(leader:", "(peer:"],
        Topic::Membership => &["has voters", "MemberAdd", "MemberRemove", "MemberPromote", "member_attr", "(voters:"],
        Topic::ReadIndex => &["ReadIndex", "MsgHeartbeatResponse", "sends heartbeat to"],
        Topic::Recovery => &["(checkpoint: durable", "finds that", "(repair:", "(wal:"],
        Topic::Snapshots => &["the snapshot", "sends snapshot to", "(snapshot:"],
        Topic::Versions => &["cluster_version={", "Downgrade"],
        Topic::Votes => &["votes for", "with a vote for", "is Candidate"],
        Topic::Wakeups => &["wakes up"],
        Topic::WatchProgress => &["ProgressRequest"],
        Topic::Watches => &["(watch:", "compacts at"],
    }
}

/// Returns whether the steps of a topic are frequent, and matter only on a member that the finding names.
fn is_local(topic: Topic) -> bool {
    matches!(topic, Topic::Encryption | Topic::Fsyncs | Topic::ReadIndex | Topic::Recovery | Topic::Wakeups)
}

/// Returns the word after `noun` in a part of a trace.
fn word_after<'a>(text: &'a str, noun: &str) -> Option<&'a str> {
    text.split_once(noun)?.1.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next()
}

/// Selects the related parts of events. It has to see every event, in order.
pub(super) struct Related<'a> {
    timeline: &'a Timeline,
    named: &'a BTreeSet<Subject>,
    has_causes: bool,
    /// The keys that the violation, and its operations and watchers, name.
    keys: Vec<Subject>,
    markers: Vec<&'static str>,
    local_markers: Vec<&'static str>,
    /// The named watch streams. Their numbers are local to a member.
    streams: Vec<String>,
    /// The text by which the login that issued the named token appears in the trace.
    token: Option<String>,
    /// The IDs of the named leases, formatted as in the trace.
    leases: Vec<String>,
    requests: BTreeMap<u64, String>,
    /// The last durable term and vote of each member.
    votes: BTreeMap<Option<MachineId>, &'a str>,
}

impl<'a> Related<'a> {
    pub fn new(timeline: &'a Timeline, checker: &str, named: &'a BTreeSet<Subject>, has_causes: bool) -> Related<'a> {
        let requests = timeline.lines.iter().flat_map(|line| &line.facts.history).map(Subject::requested_in);
        let theirs = requests.filter(|about| about.first().is_some_and(|it| named.contains(it))).flatten();
        let mut related = Related {
            timeline,
            named,
            has_causes,
            keys: theirs.filter(|it| matches!(it, Subject::Keys(..))).collect(),
            markers: Vec::new(),
            local_markers: Vec::new(),
            streams: Vec::new(),
            token: None,
            leases: Vec::new(),
            requests: BTreeMap::new(),
            votes: BTreeMap::new(),
        };
        timeline.finding.subjects.iter().chain(&topic_of(checker).map(Into::into)).for_each(|it| related.add(it));
        related
    }

    fn add(&mut self, subject: &check::Subject) {
        match subject {
            check::Subject::Key(key) => self.keys.push(Subject::Keys(key.to_vec(), Vec::new())),
            check::Subject::Lease(lease) => self.leases.push(self.timeline.ids.shorten(&lease.0.to_string())),
            check::Subject::Stream(stream) => self.streams.push(stream.0.to_string()),
            check::Subject::Token(hash) => self.token = Some(format!("token_hash=\"{}\"", hash.escape_ascii())),
            check::Subject::Topic(topic) if is_local(*topic) => self.local_markers.extend(markers_of(*topic)),
            check::Subject::Topic(topic) => self.markers.extend(markers_of(*topic)),
            _ => {}
        }
    }

    fn is_marked(&self, text: &str) -> bool {
        self.markers.iter().any(|marker| text.contains(marker))
    }

    /// Returns why this part of a member's trace text belongs in the story, or `None` if it does not.
    fn judge(&self, text: &str, is_accused: bool) -> Option<Part> {
        let names = |noun, ids: &[String]| word_after(text, noun).is_some_and(|word| ids.iter().any(|id| id == word));
        if is_accused && names("stream ", &self.streams) {
            Some(if text.contains("has room") { Part::Routine } else { Part::Main })
        } else if names("lease ", &self.leases)
            || text.starts_with("does ") && self.token.as_ref().is_some_and(|token| text.contains(token))
        {
            Some(Part::Main)
        } else {
            let is_local = is_accused && self.local_markers.iter().any(|marker| text.contains(marker));
            let has_no_effect = ["MsgAppend", "proposals in term", "refuses {"].iter().any(|it| text.contains(it));
            (is_local || self.is_marked(text) && !has_no_effect).then_some(Part::Related)
        }
    }

    /// Returns the related parts of an event. `is_accused` is whether it is on a member that the finding names.
    pub fn of(&mut self, event: usize, flow: &Flow, is_accused: bool) -> Vec<(Part, String)> {
        let (line, about) = (&self.timeline.lines[event], &self.timeline.about[event]);
        let is_named = !about.is_disjoint(self.named);
        let mut found = Vec::new();
        for event in &line.facts.history {
            match event {
                HistoryEvent::Invoke { op, request, .. }
                    if !self.has_causes && !self.named.contains(&Subject::Op(op.0)) =>
                {
                    self.requests.insert(op.0, describe::request(request));
                }
                HistoryEvent::Return { op, outcome } if let Some(request) = self.requests.remove(&op.0) => {
                    let text = format!("op {} ends: {request} → {}", op.0, describe::outcome(outcome));
                    found.extend(is_named.then_some((Part::Related, text)));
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
                    let is_named = self.timeline.finding.subjects.contains(&check::Subject::Revision(*revision));
                    if !is_followed && (is_named || keys.any(|key| self.keys.iter().any(|it| it.meets(&key)))) {
                        let part = if is_named { Part::Main } else { Part::Related };
                        found.push((part, format!("makes revision {revision}: {}", describe::events(events))));
                    }
                }
                _ => {}
            }
        }
        // Skip the parts about calls, which are already shown as operations.
        for part in line
            .text
            .split("; ")
            .filter(|part| (line.machine.is_some() || line.facts.kind == "disk") && !part.contains("call "))
        {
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
