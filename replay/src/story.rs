//! Selects the steps of a run that explain its violation, starting from what the checker's message names.

use std::collections::{BTreeMap, BTreeSet};

use detcd_scenarios::failure::Ending;
use detcd_sim::describe;
use detcd_sim::history::HistoryEvent;
use detcd_sim::machine::MachineId;
use detcd_sim::report::TraceLine;
use detcd_sim::scenario::FaultKind;

use crate::flow::{Flow, Wanted};
use crate::subjects::Subject;
use crate::timeline::{Timeline, changes_cluster};

const ROWS_MAX: usize = 16;
const TEXT_MAX: usize = 420;

/// The checkers that judge a member's call without knowing its operation.
const CALL_CHECKERS: [&str; 5] = ["errors", "read-quorum", "reconfiguration", "requests", "versions"];
/// Words in a message that stand for files, with a part of their names.
const FILES: [(&str, &str); 3] = [("reserve", "reserve.tmp"), ("checkpoint", ".ckpt"), ("segment", ".wal")];
/// Words in a message or a checker's name, with the words that mark related parts of events and related operations.
const TOPICS: [(&[&str], &[&str]); 8] = [
    (&["elections", "vote", "leads"], &["votes for", "with a vote for", "is Candidate"]),
    (&["member", "reconfiguration"], &["has voters", "MemberAdd", "MemberRemove", "MemberPromote", "member_attr"]),
    (&["alarm"], &["Alarm {", "alarm=", "quota_reached", "space exceeded"]),
    (&["compact"], &["compacts at", "to compact"]),
    (&["snapshot"], &["the snapshot", "sends snapshot to", "(snapshot:"]),
    (&["permissions"], &["does {", "refuses {"]),
    (&["versions"], &["cluster_version={", "Downgrade"]),
    (&["bookmark", "progress"], &["ProgressRequest"]),
];
/// The words that mark the parts of a step which change the cluster.
const CHANGES: [&str; 8] =
    ["is Leader", "starts", "snapshot of", "finds that", "halts", "loses power", "exits", "the crash of"];

/// Why a row is in the story. A summary takes the latest rows of each part; the value is what each further one costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// A step of the offending data.
    Main = 1,
    /// Other operations and writes on the same keys, lease or topic.
    Related = 4,
    /// A fault, crash, restart or election.
    Context = 5,
    /// The usual replication and persistence of the offending data.
    Routine = 14,
}

/// A statement about an event.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    /// The index of the event.
    pub event: usize,
    /// Its member. In a summary, also those that did the same after it.
    pub members: Vec<MachineId>,
    pub text: String,
    pub part: Part,
    /// Whether the event is a fault, crash, restart or election. A summary moves no row across such a row.
    changes_cluster: bool,
}

impl Row {
    pub fn place(&self) -> String {
        let names: Vec<_> = self.members.iter().map(MachineId::to_string).collect();
        if names.is_empty() { "--".into() } else { names.join(",") }
    }

    /// Formats it like a line of a trace.
    pub fn line(&self, timeline: &Timeline) -> String {
        let us = timeline.lines[self.event].at / 1_000;
        format!("{:>8}.{:03} ms  {}  {}", us / 1_000, us % 1_000, self.place(), self.text)
    }
}

pub(crate) fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split(|c: char| !c.is_ascii_alphanumeric())
}

fn numbers_after(text: &str, nouns: &[&str]) -> BTreeSet<u64> {
    let pairs = words(text).zip(words(text).skip(1));
    pairs.filter(|(noun, _)| nouns.contains(noun)).filter_map(|(_, number)| number.parse().ok()).collect()
}

/// Finds the operations behind a message that names none: the maker of a revision, or those of the last event.
fn unnamed_ops(timeline: &Timeline, ending: &Ending) -> Vec<u64> {
    let mut flow = Flow::default();
    // A read is executed after the step that serves its call.
    let last = timeline.lines.len() - 1;
    let read = timeline.cause(last).filter(|_| ending.detail.contains("executed a read"));
    timeline.lines[..=read.unwrap_or(last)].iter().for_each(|line| drop(flow.take(line)));
    if read.is_none() && !CALL_CHECKERS.contains(&ending.checker.as_str()) {
        let revisions = numbers_after(&ending.detail, &["revision"]);
        if revisions.is_empty() && timeline.lines[last].at == ending.at_ns {
            return timeline.about[last].iter().filter_map(Subject::op).collect();
        }
        return revisions.iter().filter_map(|it| flow.revisions.get(&it.cast_signed()).copied()).collect();
    }
    let served = flow.served.iter().max_by_key(|(_, has_failed)| *has_failed).map(|(op, _)| vec![*op]);
    served.or_else(|| Some(flow.pending(timeline.lines.last()?.machine?))).unwrap_or_default()
}

fn wanted(Ending { detail, checker, .. }: &Ending, named: &BTreeSet<Subject>) -> Wanted {
    let paths = detail.split([' ', ':', ',', '"', '(', ')']).filter(|word| word.starts_with("member/"));
    let mut files: Vec<String> = paths.map(String::from).collect();
    if files.is_empty() && checker == "storage" {
        files.extend(FILES.iter().find(|(word, _)| detail.contains(word)).map(|(_, part)| part.to_string()));
    }
    let ops = named.iter().filter_map(Subject::op).collect();
    let mut indexes = numbers_after(detail, &["index", "entry"]);
    let durable = detail.split_once(" was durable").and_then(|(before, _)| before.rsplit_once("but "));
    indexes.extend(durable.and_then(|(_, index)| index.parse::<u64>().ok()));
    Wanted { ops, indexes, files }
}

/// Finds what is related to a violation without being its data.
struct Related<'a> {
    timeline: &'a Timeline,
    named: &'a BTreeSet<Subject>,
    /// The keys that the violation, and its operations and watchers, name.
    keys: Vec<Subject>,
    markers: Vec<&'static str>,
    /// The named leases, as texts spell them.
    leases: Vec<String>,
    requests: BTreeMap<u64, String>,
}

impl<'a> Related<'a> {
    fn new(timeline: &'a Timeline, ending: &Ending, named: &'a BTreeSet<Subject>) -> Related<'a> {
        let requests = timeline.lines.iter().flat_map(|line| &line.facts.history).map(Subject::requested_in);
        let theirs = requests.filter(|about| about.first().is_some_and(|it| named.contains(it))).flatten();
        let quoted = ending.detail.split('"').skip(1).step_by(2).map(|key| Subject::Keys(key.into(), Vec::new()));
        let is_mentioned = |word: &&str| ending.checker.contains(word) || ending.detail.contains(word);
        let markers = TOPICS.iter().filter(|(words, _)| words.iter().any(is_mentioned)).flat_map(|topic| topic.1);
        let leases =
            named.iter().filter_map(|it| if let Subject::Lease(id) = it { Some(id.to_string()) } else { None });
        Related {
            timeline,
            named,
            keys: theirs.chain(quoted).filter(|it| matches!(it, Subject::Keys(..))).collect(),
            markers: markers.copied().collect(),
            leases: leases.map(|id| timeline.ids.shorten(&id)).collect(),
            requests: BTreeMap::new(),
        }
    }

    fn is_marked(&self, text: &str) -> bool {
        self.markers.iter().any(|marker| text.contains(marker))
    }

    fn of(&mut self, event: usize, flow: &Flow) -> Vec<(Part, String)> {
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
                    if !is_followed && keys.any(|key| self.keys.iter().any(|it| it.meets(&key))) {
                        found.push((Part::Related, format!("makes revision {revision}: {}", describe::events(events))));
                    }
                }
                _ => {}
            }
        }
        // Calls are told once, as operations.
        for part in line.text.split("; ").filter(|part| line.machine.is_some() && !part.contains("call ")) {
            let ends_id = |c: char| !c.is_ascii_alphanumeric() && c != '-';
            let lease = part.split_once("lease ").and_then(|(_, rest)| rest.split(ends_id).next());
            if lease.is_some_and(|lease| self.leases.iter().any(|it| it == lease)) {
                found.push((Part::Main, part.into()));
            } else if self.is_marked(part) && !part.contains("MsgAppend") {
                found.push((Part::Related, part.into()));
            }
        }
        found.extend((line.facts.kind == "program").then(|| (Part::Related, line.text.clone())));
        let conversation = self.timeline.lines.last().and_then(|line| line.facts.conversation);
        if conversation.is_some() && line.facts.conversation == conversation {
            found.push((Part::Main, line.text.clone()));
        }
        found
    }
}

fn ends_with_restart(kind: FaultKind) -> bool {
    use FaultKind::{Crash, NewAddress, PowerLoss, Restart, Wipe};
    matches!(kind, Crash | NewAddress | PowerLoss | Restart | Wipe) || kind.damage().is_some()
}

fn context(line: &TraceLine) -> Option<String> {
    let counts = |part: &&str| line.facts.kind == "fault" || CHANGES.iter().any(|word| part.contains(word));
    // A restart says as much as the end of its fault.
    let is_restart = line.facts.fault.is_some_and(|(_, kind, is_on)| !is_on && ends_with_restart(kind));
    (changes_cluster(line) && !is_restart && !line.text.starts_with("HEALED"))
        .then(|| line.text.split("; ").filter(counts).collect::<Vec<_>>().join("; "))
}

/// Returns a row for each event that bears on the violation. Adds the operations that it implies to `named`.
pub(crate) fn rows(timeline: &Timeline, ending: &Ending, named: &mut BTreeSet<Subject>) -> Vec<Row> {
    if named.is_empty() {
        named.extend(unnamed_ops(timeline, ending).into_iter().map(Subject::Op));
    }
    let wanted = wanted(ending, named);
    let names = words(&ending.detail).filter(|word| word.starts_with('m'));
    let accused: Vec<MachineId> = names.filter_map(|word| word.parse().ok()).collect();
    // Every member has files of the same names.
    let (is_local, is_about_entry) = (!wanted.files.is_empty() && !accused.is_empty(), !wanted.indexes.is_empty());
    let (mut flow, mut related, mut rows) = (Flow::new(wanted), Related::new(timeline, ending, named), Vec::new());
    for (event, line) in timeline.lines.iter().enumerate() {
        let is_accused = line.machine.iter().chain(&line.facts.died).any(|it| accused.contains(it));
        let mut found = Vec::new();
        let part = if is_accused && !line.facts.died.is_empty() { Part::Main } else { Part::Context };
        found.extend(context(line).map(|text| (part, text)));
        for step in flow.take(line).into_iter().filter(|_| is_accused || !is_local) {
            let is_main = !step.is_routine || is_accused && is_about_entry;
            found.push((if is_main { Part::Main } else { Part::Routine }, step.text));
        }
        found.extend(related.of(event, &flow));
        found.retain(|(_, text)| !text.is_empty() && !text.starts_with("VIOLATION"));
        // The step in which a member is caught. What is found at the end of a run has none.
        if event + 1 == timeline.lines.len() && line.at == ending.at_ns && found.is_empty() && is_accused {
            found.extend(line.text.split("; VIOLATION").next().map(|text| (Part::Main, text.into())));
        }
        let Some(part) = found.iter().map(|(part, _)| *part).min() else { continue };
        let texts = found.into_iter().filter(|it| it.0 != Part::Routine || part == Part::Routine).map(|it| it.1);
        let text = timeline.ids.shorten(&texts.collect::<Vec<_>>().join("; "));
        rows.push(Row {
            event,
            members: Vec::from_iter(line.machine),
            text,
            part,
            changes_cluster: changes_cluster(line),
        });
    }
    rows
}

/// Reduces the rows to one screen: joins those that say the same, and keeps the latest of each part.
pub(crate) fn summary(all: Vec<Row>) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for row in all {
        let is_same = |earlier: &Row| earlier.text == row.text && earlier.part == row.part;
        let mut recent = rows.iter_mut().rev().take(if row.changes_cluster { 1 } else { ROWS_MAX });
        match recent.find(|earlier| is_same(earlier) || earlier.changes_cluster).filter(|earlier| is_same(earlier)) {
            Some(earlier) if row.members.iter().any(|it| !earlier.members.contains(it)) => {
                earlier.members.extend(row.members)
            }
            _ => rows.push(row),
        }
    }
    let mut counts = BTreeMap::<_, usize>::new();
    rows.iter().for_each(|row| *counts.entry((row.part, row.place(), row.text.clone())).or_default() += 1);
    rows.reverse();
    rows.retain_mut(|row| {
        row.part == Part::Context || {
            let count = counts.remove(&(row.part, row.place(), row.text.clone()));
            row.text.extend(count.filter(|count| *count > 1).map(|count| format!(" ({count} times up to here)")));
            count.is_some()
        }
    });
    // The first step of the data is its request, without which the others say little.
    let first = rows.iter().rfind(|row| row.part == Part::Main).map(|row| row.event);
    let mut spent = BTreeMap::<Part, usize>::new();
    let mut cost = |row: &Row| match first {
        Some(first) if first == row.event => 0,
        _ => *spent.entry(row.part).and_modify(|it| *it += row.part as usize).or_insert(row.part as usize),
    };
    let mut rows: Vec<_> = rows.into_iter().map(|row| (cost(&row), row)).collect();
    rows.sort_by_key(|(cost, _)| *cost);
    rows.truncate(ROWS_MAX);
    rows.sort_by_key(|(_, row)| row.event);
    let cut = |(_, row): (_, Row)| Row { text: console::truncate_str(&row.text, TEXT_MAX, "…").into(), ..row };
    rows.into_iter().map(cut).collect()
}
