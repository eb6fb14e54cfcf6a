//! Selects the steps of a run that explain its violation, starting from the subjects of the checker's finding.

mod related;

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::Note;
use detcd_sim::check::{self, Finding};
use detcd_sim::machine::MachineId;
use detcd_sim::report::TraceLine;

use self::related::Related;
use crate::flow::{Flow, Wanted};
use crate::subjects::{Subject, named_in};
use crate::timeline::{Timeline, changes_cluster};

const ROWS_MAX: usize = 16;
const TEXT_MAX: usize = 420;

/// Phrases that identify the parts of a trace text that describe a change to the cluster.
const CHANGES: [&str; 9] = [
    "is Leader",
    "starts",
    "snapshot of",
    "finds that",
    "halts",
    "loses power",
    "exits",
    "the crash of",
    "joins again",
];

/// Why a row is in the story. The value is a cost: the n-th latest row of a part costs n times as much, and a summary
/// keeps the cheapest rows.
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
    /// The member on which the event happened. In a summary, also the members that did the same later.
    pub members: Vec<MachineId>,
    pub text: String,
    pub part: Part,
    /// Whether the event is a fault, crash, restart or election. A summary moves no row across such a row.
    changes_cluster: bool,
}

impl Row {
    /// Returns a row about a user's program, for its event at the time `at`.
    pub fn of_program(timeline: &Timeline, at: u64, text: &str) -> Row {
        let first = timeline.lines.partition_point(|line| line.at < at).min(timeline.lines.len() - 1);
        let is_own = |line: &TraceLine| line.at == at && !line.facts.history.is_empty();
        let event = first + timeline.lines[first..].iter().position(is_own).unwrap_or(0);
        Row { event, members: Vec::new(), text: text.into(), part: Part::Main, changes_cluster: false }
    }

    /// Returns a row about a request or a fault.
    pub fn of_cause(event: usize, machine: Option<MachineId>, text: String) -> Row {
        Row { event, members: Vec::from_iter(machine), text, part: Part::Main, changes_cluster: false }
    }

    pub fn place(&self) -> String {
        let names: Vec<_> = self.members.iter().map(MachineId::to_string).collect();
        if names.is_empty() { "--".into() } else { names.join(",") }
    }

    /// Formats the row like a line of a trace.
    pub fn line(&self, timeline: &Timeline) -> String {
        format!("{:>12}  {}  {}", timeline.zero.exact(timeline.lines[self.event].at), self.place(), self.text)
    }
}

fn accused(finding: &Finding) -> Vec<MachineId> {
    let member = |subject: &_| if let check::Subject::Member(machine) = subject { Some(*machine) } else { None };
    finding.subjects.iter().filter_map(member).collect()
}

/// Finds the operations behind the calls, entries and revisions of a finding that has none as a subject.
fn implied_ops(timeline: &Timeline, last: usize) -> Vec<u64> {
    let subjects = &timeline.finding.subjects;
    // A read is executed after the step that serves its call.
    let last = timeline.cause(last).filter(|_| subjects.contains(&check::Subject::Read)).unwrap_or(last);
    let mut flow = Flow::default();
    timeline.lines[..=last].iter().for_each(|line| drop(flow.take(line)));
    let machine = accused(&timeline.finding).first().copied();
    let ops = Vec::from_iter(subjects.iter().filter_map(|subject| match subject {
        check::Subject::Call(call) => flow.op_of(machine?, *call),
        check::Subject::Index(index) => flow.op_at(index.0),
        check::Subject::Revision(revision) => flow.revisions.get(revision).copied(),
        _ => None,
    }));
    if ![check::Subject::CallsOfStep, check::Subject::Read].iter().any(|it| subjects.contains(it)) || !ops.is_empty() {
        return ops;
    }
    let served = flow.served.iter().max_by_key(|(_, has_failed)| *has_failed).map(|(op, _)| vec![*op]);
    served.or_else(|| Some(flow.pending(machine?))).unwrap_or_default()
}

fn wanted(finding: &Finding, named: &BTreeSet<Subject>) -> Wanted {
    let mut wanted = Wanted { ops: named.iter().filter_map(Subject::op).collect(), ..Wanted::default() };
    for subject in &finding.subjects {
        match subject {
            check::Subject::Index(index) => _ = wanted.indexes.insert(index.0),
            check::Subject::File(name) => wanted.files.push(name.clone()),
            _ => {}
        }
    }
    wanted
}

fn context(line: &TraceLine) -> Option<String> {
    let is_detail = |part: &str| {
        ["disk ", "sends ", "ends stream", "answers call", "VIOLATION"].iter().any(|it| part.starts_with(it))
    };
    let counts =
        |part: &&str| line.facts.kind == "fault" && !is_detail(part) || CHANGES.iter().any(|word| part.contains(word));
    let is_noop = ["which changes nothing", "it had no effect"].iter().any(|end| line.text.ends_with(end));
    // Omit the end of a fault that restarts the member, because the restart has a row of its own.
    let is_restart = line.facts.fault.is_some_and(|(_, kind, is_on)| !is_on && kind.stops_members());
    (changes_cluster(line) && !is_restart && !is_noop && !line.text.starts_with("HEALED"))
        .then(|| line.text.split("; ").filter(counts).collect::<Vec<_>>().join("; "))
}

/// Returns the number of events in the story. A divergence ends it before the end of the run.
fn length(timeline: &Timeline) -> usize {
    let is_earlier = timeline.ending.as_ref().is_some_and(|ending| timeline.found_at < ending.at_ns);
    timeline.lines.partition_point(|line| !is_earlier || line.at <= timeline.found_at).max(1)
}

/// Returns what the finding names, or else the operations that it implies.
pub(crate) fn named(timeline: &Timeline) -> BTreeSet<Subject> {
    let mut named = named_in(&timeline.finding);
    if named.is_empty() {
        named.extend(implied_ops(timeline, length(timeline) - 1).into_iter().map(Subject::Op));
    }
    named
}

/// Returns a row for each event that bears on the violation. If the run `has_causes`, its requests and faults have
/// their rows there.
pub(crate) fn rows(timeline: &Timeline, checker: &str, named: &BTreeSet<Subject>, has_causes: bool) -> Vec<Row> {
    // A drill has a cluster of its own, which is not traced.
    if checker.ends_with("drills") {
        let text = "The drill ran on a separate cluster without faults. The events of this run are unrelated.".into();
        let event = timeline.lines.len() - 1;
        return vec![Row { event, members: Vec::new(), text, part: Part::Context, changes_cluster: false }];
    }
    let end = length(timeline);
    let wanted = wanted(&timeline.finding, named);
    let accused = accused(&timeline.finding);
    // File names are the same on all members, so follow files only on the members that the finding names.
    let is_local = !wanted.files.is_empty() && !accused.is_empty();
    let is_about_entry = !wanted.indexes.is_empty();
    // A recording may lack the recipient of a message.
    let mut flow =
        Flow::new(wanted, timeline.zero).with_losses(if timeline.run.is_some() { &timeline.lines } else { &[] });
    let mut related = Related::new(timeline, checker, named, has_causes);
    // What a watcher receives was decided in an earlier step of a member.
    let sender = timeline.cause(end - 1).filter(|_| timeline.lines[end - 1].facts.kind == "watch");
    let mut rows = Vec::new();
    for (event, line) in timeline.lines[..end].iter().enumerate() {
        let is_accused = line.machine.iter().chain(&line.facts.died).any(|it| accused.contains(it));
        let mut found = Vec::new();
        let part = match (is_accused, line.facts.died.is_empty()) {
            (true, false) => Part::Main,
            (true, true) => Part::Related,
            (false, _) => Part::Context,
        };
        found.extend(context(line).map(|text| (part, text)));
        for step in flow.take(line).into_iter().filter(|_| is_accused || !is_local) {
            let is_main = !step.is_routine || is_accused && is_about_entry;
            found.push((if is_main { Part::Main } else { Part::Routine }, step.text));
        }
        // A rare branch that a member takes while it has the data is often the faulty step.
        let has_data = found.iter().any(|(part, _)| *part == Part::Main) && line.facts.died.is_empty();
        let marks = line.facts.notes.iter().filter_map(|it| if let Note::Mark(mark) = it { Some(mark) } else { None });
        found.extend(marks.filter(|_| has_data).map(|mark| (Part::Main, format!("({mark})"))));
        found.extend(related.of(event, &flow, is_accused));
        found.retain(|(_, text)| !text.is_empty() && !text.starts_with("VIOLATION"));
        // Always show the step that violated the invariant. A violation found by the final checks has no such step.
        let is_shown = found.iter().any(|(part, _)| *part == Part::Main);
        let is_last = event + 1 == end && line.at == timeline.found_at;
        if is_last && !is_shown && is_accused || sender == Some(event) {
            found = Vec::from_iter(line.text.split("; VIOLATION").next().map(|text| (Part::Main, text.into())));
        }
        let Some(part) = found.iter().map(|(part, _)| *part).min() else { continue };
        let texts = found.into_iter().filter(|it| it.0 != Part::Routine || part == Part::Routine).map(|it| it.1);
        let all = timeline.ids.shorten(&Vec::from_iter(texts).join("; "));
        let mut seen = BTreeSet::new();
        // A step may repeat a part of the event, to add the entry that it affects.
        let is_cause = |part: &&str| has_causes && (part.starts_with("FAULT ") || part.starts_with("which cuts"));
        let parts = all
            .split("; ")
            .filter(|part| !is_cause(part))
            .filter(|part| seen.insert(*part) && !all.contains(&format!("{part}, which has")));
        let text = Vec::from_iter(parts).join("; ");
        if text.is_empty() {
            continue;
        }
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

/// Reduces the rows to one screen: merges those with the same text, and keeps the latest of each part.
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
        row.part == Part::Context || row.part == Part::Related && row.changes_cluster || {
            let count = counts.remove(&(row.part, row.place(), row.text.clone()));
            row.text.extend(count.filter(|count| *count > 1).map(|count| format!(" ({count} times up to here)")));
            count.is_some()
        }
    });
    // Always keep the earliest `Main` row. It is the request, without which the others make little sense.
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

#[cfg(test)]
mod tests {
    use detcd_core::types::StreamId;
    use detcd_sim::history::MS;

    use super::*;
    use crate::args::RunSelector;
    use crate::origin::{Origin, Simulated};

    /// The texts come from a real run, so this test fails if the trace's wording no longer matches the marker words.
    #[test]
    fn a_violation_without_an_operation_gets_the_steps_of_its_member_on_its_topic() {
        let mut run = Simulated::of(&RunSelector { what: "calm:1".into(), ..RunSelector::default() }).expect("a run");
        run.options.until = Some(4_000 * MS);
        let mut timeline = Timeline::of(&Origin::Simulated(Box::new(run)), None).expect("it has events");
        for (checker, finding, steps) in [
            ("watches", Finding::default().about(StreamId(1)), ["stream 1 asks", "to stream 1"]),
            ("read-quorum", Finding::default(), ["MsgHeartbeatResponse", "ReadIndex"]),
            ("acknowledgements", Finding::default(), [": sync member/wal", ": rename "]),
        ] {
            let member = timeline.lines.iter().find(|line| line.text.contains(steps[0])).and_then(|it| it.machine);
            let member = member.expect("the run has such a step");
            timeline.finding = finding.by(member);
            let rows = rows(&timeline, checker, &BTreeSet::new(), false);
            for step in steps {
                let members = rows.iter().filter(|row| row.text.contains(step)).flat_map(|row| &row.members);
                assert_eq!(BTreeSet::from_iter(members), [&member].into(), "{step}");
            }
        }
        timeline.finding = Finding::default();
        let rows = rows(&timeline, "elections", &BTreeSet::new(), false);
        let votes = rows.iter().filter(|row| row.text.contains("with a vote for")).count();
        assert!((2..15).contains(&votes), "each vote is told once, and not at every fsync: {votes} rows");
    }
}
