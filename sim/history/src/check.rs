//! Checks a recorded history and returns a verdict.
//!
//! A complete history, with a reference watcher and all revision numbers, is checked in one pass by the simulator's
//! checkers ([`crate::streaming`]). Any other history is read again into memory and checked key by key, with the
//! information that it has ([`crate::linearizability`]).

use std::fmt;
use std::io::{self, BufRead, Read};
use std::path::Path;

use bytes::Bytes;
use detcd_core::api::Response;
use detcd_sim::check::dialect::{Dialect, Difference};
use detcd_sim::check::{Finding, Violation};
use detcd_sim::history::{HistoryEvent, Outcome};
use detcd_sim::zero::Zero;
use serde::Serialize;

use crate::format::{BadLine, Gaps, Header, Line, Reader, What};
use crate::import::{Origin, jepsen, robustness};
use crate::input;
use crate::linearizability::{self, Counterexample, UNDECIDED, Unchecked};
use crate::streaming::StreamingChecker;
use crate::verdict::{Verdict, describe_violation_from};

/// The exit status of an inconclusive check: no violation was found, but the history could not be checked properly. A
/// campaign that did too little work exits with the same status.
pub const EXIT_NOT_JUDGED: u8 = 4;

/// The statistics and the verdict of a checked history, as `detcd-sim check --json` prints them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CheckReport {
    /// The number of lines read. If there is a violation, this is the number of the line that proves it.
    pub lines: u64,
    /// The number of operations that were invoked.
    pub ops: u64,
    /// The number of operations that succeeded.
    pub acknowledged: u64,
    /// The number of operations that returned with an unknown outcome. Operations that never returned are not counted.
    pub unknown: u64,
    /// The number of revisions that the reference watcher reported.
    pub revisions: u64,
    /// The number of events that watchers received.
    pub events: u64,
    /// The number of `died` lines. A recorder that only has endpoints writes none, whatever happens to the members.
    pub deaths: u64,
    /// The verdict. `Ok` with a `detail` means that the check was inconclusive, which JSON calls `not-judged`.
    pub verdict: Verdict,
    /// The name of the checker that found the violation, if there is one.
    pub checker: Option<String>,
    /// A one-line description of the violation, or the reason why the check was inconclusive.
    pub detail: Option<String>,
    /// The reason why the history had to be checked key by key. `None` if it was complete.
    pub by_key: Option<String>,
    /// The parts of the history that could not be checked, with a count for each kind.
    pub unjudged: Unchecked,
    /// The time of the violation, or 0 if there is none.
    #[serde(skip)]
    pub violated_at_ns: u64,
    /// The facts and subjects of the violation.
    #[doc(hidden)]
    #[serde(skip)]
    pub finding: Finding,
    /// Whether the header promises that the history has a line for every crash.
    #[serde(skip)]
    has_faults: bool,
    #[serde(skip)]
    dialect: Dialect,
    #[serde(skip)]
    warmup: u64,
    #[serde(skip)]
    refused: u64,
    /// The violation, formatted for display.
    #[serde(skip)]
    violation_text: String,
}

impl CheckReport {
    /// Returns the exit status of `detcd-sim check` for this result.
    pub fn exit_status(&self) -> u8 {
        if self.verdict == Verdict::Ok && self.detail.is_some() { EXIT_NOT_JUDGED } else { self.verdict.exit_status() }
    }

    fn count(&mut self, line: &Line) {
        let What::History(event) = &line.what else {
            return self.deaths += u64::from(matches!(line.what, What::Died(_)));
        };
        match event {
            HistoryEvent::Invoke { .. } => self.ops += 1,
            HistoryEvent::Return { outcome: Outcome::Ok(response), .. } => {
                use Response::{DeleteRange, LeaseGrant, LeaseRevoke, MemberList, Put, Range, Status, Txn};
                self.acknowledged += 1;
                match response {
                    Range(_) | Put(_) | DeleteRange(_) | Txn(_) | LeaseGrant(_) | LeaseRevoke(_) => {}
                    MemberList(_) | Status(_) => self.skip("answers about members"),
                    _ if self.by_key.is_some() => self.skip("answers about leases and maintenance"),
                    Response::LeaseTimeToLive(_) if self.dialect.has(Difference::LeaseKeysHaveNoRevision) => {
                        self.skip("answers about a lease's TTL, for missing keys");
                    }
                    _ => {}
                }
            }
            HistoryEvent::Return { outcome: Outcome::Unknown, .. } => self.unknown += 1,
            HistoryEvent::Return { .. } => self.refused += 1,
            HistoryEvent::Revision { .. } => self.revisions += 1,
            HistoryEvent::WatchReceive { response, .. } => self.events += response.events.len() as u64,
            HistoryEvent::WatchOpen { .. } if self.by_key.is_some() => {
                self.skip("watchers, for events whose revision nobody else has");
            }
            _ => {}
        }
    }

    fn skip(&mut self, what: &'static str) {
        *self.unjudged.entry(what).or_default() += 1;
    }

    fn with_verdict(mut self, violation: Option<Violation>) -> CheckReport {
        self.unjudged.retain(|_, count| *count > 0);
        if let Some(violation) = violation {
            (self.verdict, self.violated_at_ns) = (Verdict::of(violation.kind), violation.at);
            self.violation_text = describe_violation_from(
                Zero(self.warmup),
                violation.checker,
                violation.at,
                self.verdict,
                &violation.detail,
            );
            (self.checker, self.detail) = (Some(violation.checker.to_string()), Some(violation.detail));
            self.finding = violation.finding;
        } else if self.acknowledged + self.refused + self.events == 0 {
            self.detail = Some("no request got a response".into());
        } else if self.acknowledged + self.events == 0 {
            self.detail = Some("every response was a refusal".into());
        } else if self.unjudged.contains_key(UNDECIDED) {
            self.detail = Some("the linearizability search reached its work limit".into());
        }
        self
    }
}

impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CheckReport { lines, ops, acknowledged, unknown, revisions, events, deaths, violation_text, .. } = self;
        match (self.verdict, &self.detail) {
            (Verdict::Ok, None) => f.write_str("ok: ")?,
            (Verdict::Ok, Some(why)) => write!(f, "inconclusive: {why}. ")?,
            _ if *lines == 0 => return f.write_str(violation_text),
            _ => return write!(f, "line {lines}: {violation_text}"),
        }
        write!(f, "{ops} operations, {acknowledged} of them acknowledged and {unknown} of unknown outcome; ")?;
        write!(f, "{revisions} revisions, {events} watched events")?;
        if self.has_faults || *deaths > 0 {
            write!(f, ", {deaths} member exits")?;
        }
        self.by_key.iter().try_for_each(|why| write!(f, "\n  checked key by key, because {why}"))?;
        self.unjudged.iter().try_for_each(|(what, count)| write!(f, "\n  not checked: {what}: {count}"))
    }
}

/// Reads a history in detcd's own format from `from`, and checks it.
///
/// # Errors
/// Returns the first malformed line. A consistency violation is not an error; it is reported in the result.
pub fn check_history(mut from: impl BufRead) -> Result<CheckReport, BadLine> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes).map_err(unreadable)?;
    check_native(|| input::decoded(&bytes[..]))
}

fn unreadable(error: io::Error) -> BadLine {
    BadLine { line: 1, what: error.to_string() }
}

fn check_native<R: BufRead>(reopen: impl Fn() -> io::Result<R>) -> Result<CheckReport, BadLine> {
    let begin = || Reader::begin(reopen().map_err(unreadable)?);
    let first = check_in_one_pass(begin()?)?;
    if first.by_key.is_none() {
        return Ok(first);
    }
    let (mut reader, mut lines, mut numbers) = (begin()?, Vec::new(), Vec::new());
    while let Some(line) = reader.next() {
        lines.push(line?);
        numbers.push(reader.lines());
    }
    let checked =
        CheckReport { lines: reader.lines(), by_key: first.by_key, detail: first.detail, ..CheckReport::default() };
    Ok(by_key(checked, reader.header(), &lines, &numbers))
}

/// Checks a history in one pass. If the history turns out to be incomplete, the result has `by_key` set.
fn check_in_one_pass(mut reader: Reader<impl BufRead>) -> Result<CheckReport, BadLine> {
    let (mut checker, mut gaps, mut checked) =
        (StreamingChecker::new(reader.header()), Gaps::default(), CheckReport::default());
    checked.has_faults = reader.header().has_faults;
    checked.dialect = reader.header().dialect();
    checked.warmup = reader.header().warmup;
    while let Some(line) = reader.next() {
        let (line, mut created) = (line?, None);
        checked.lines = reader.lines();
        checked.count(&line);
        if let What::History(event) = &line.what {
            if let Some(gap) = gaps.find(event) {
                return Ok(CheckReport { by_key: Some(format!("line {} has {gap}", checked.lines)), ..checked });
            }
            // A first revision that this history's operations cannot have reached means that the cluster was not empty.
            let reach = 2..=2 + checked.ops as i64;
            if checked.revisions == 1
                && matches!(event, HistoryEvent::Revision { revision, .. } if !reach.contains(revision))
            {
                let what =
                    "revision: must start at 2; omit the \"revision\" events if the cluster was not empty".into();
                return Err(BadLine { line: checked.lines, what });
            }
            created = gaps.created_before(event).map(|event| Line { at: line.at, what: What::History(event) });
        }
        created.iter().for_each(|_| checked.skip("beginnings of watchers without a created response"));
        if let Err(violation) = created.iter().chain([&line]).try_for_each(|line| checker.take(line)) {
            let is_revision = |line: Line| matches!(line.what, What::History(HistoryEvent::Revision { .. }));
            if checked.revisions > 0 || gaps.newest <= 1 || reader.by_ref().map_while(Result::ok).any(is_revision) {
                return Ok(checked.with_verdict(Some(violation)));
            }
            break;
        }
    }
    checked.lines = reader.lines();
    let (last_reported, newest) = (checked.revisions as i64 + 1, gaps.newest);
    if last_reported == 1 && newest > 1 {
        return Ok(CheckReport { by_key: Some("there is no reference watcher".into()), ..checked });
    }
    let violation = checker.end().err();
    if violation.is_some() && newest > last_reported {
        let detail =
            Some(format!("no event for revision {newest}: it was lost, unrecorded, or another client's write"));
        return Ok(CheckReport {
            by_key: Some(format!("the reference watcher ends at revision {last_reported}")),
            detail,
            ..checked
        });
    }
    checked.unjudged.extend(checker.passed_over());
    checked.unjudged.extend(reader.header().has_users.then_some(("operations, for who may do what", checked.ops)));
    Ok(checked.with_verdict(violation))
}

fn by_key(mut checked: CheckReport, header: &Header, lines: &[Line], numbers: &[u64]) -> CheckReport {
    checked.has_faults = header.has_faults;
    checked.warmup = header.warmup;
    lines.iter().for_each(|line| checked.count(line));
    checked.unjudged.insert("answers, for their versions, counts and order of keys", checked.acknowledged);
    checked.unjudged.insert("reasons of refusals", checked.refused);
    let proof = linearizability::check_revisions(lines).err().or_else(|| {
        let operations = linearizability::of_history(header, lines, &mut checked.unjudged);
        linearizability::find_non_linearizable(&operations, None, &mut checked.unjudged)
    });
    checked.lines = proof.as_ref().and_then(|proof| numbers.get(proof.index)).copied().unwrap_or(checked.lines);
    checked
        .with_verdict(proof.map(|Counterexample { index, checker, finding }| finding.safety(checker, lines[index].at)))
}

fn check_robustness_report(mut lines: Vec<Line>) -> CheckReport {
    // Invocations sort before responses with the same timestamp, so that such operations count as concurrent.
    let is_call = |line: &Line| matches!(line.what, What::History(HistoryEvent::Invoke { .. }));
    lines.sort_by_key(|line| (line.at, !is_call(line)));
    let checked = CheckReport { by_key: Some("there is no reference watcher".into()), ..CheckReport::default() };
    by_key(checked, &Header::of_real_cluster(Vec::new()), &lines, &[])
}

fn check_jepsen(history: &jepsen::History, initial: Option<&Bytes>) -> CheckReport {
    let ([ops, acknowledged, refused, unknown], by_key) =
        (history.counts, Some("there is no reference watcher".into()));
    let lines = history.lines.last().copied().unwrap_or(0);
    let mut checked = CheckReport { lines, ops, acknowledged, refused, unknown, by_key, ..CheckReport::default() };
    if history.unsupported > 0 {
        let why = format!("{} operations are not register, mutex or list operations", history.unsupported);
        return CheckReport { detail: Some(why), ..checked };
    }
    let Some(proof) = linearizability::find_non_linearizable(&history.operations, initial, &mut checked.unjudged)
    else {
        return checked.with_verdict(None);
    };
    let (lines, violation_text) =
        (history.lines[proof.index], format!("{} violated: {}", proof.checker, proof.finding));
    CheckReport { lines, violation_text, ..checked.with_verdict(Some(proof.finding.safety(proof.checker, 0))) }
}

/// Reads a history in the format `origin` from `from`, and checks it. `initial` is the initial value of all registers
/// in a Jepsen or Porcupine history.
///
/// # Errors
/// Returns a one-line message if the history cannot be read or is malformed.
pub fn check_from(origin: Origin, from: impl Read, initial: Option<&Bytes>) -> Result<CheckReport, String> {
    let text = input::text(from).map_err(|error| error.to_string())?;
    let dialect = jepsen::Dialect { is_porcupine: origin == Origin::Porcupine, has_initial: initial.is_some() };
    match origin {
        Origin::Detcd => check_history(text.as_bytes()),
        Origin::Jepsen | Origin::Porcupine => jepsen::read(&text, dialect).map(|it| check_jepsen(&it, initial)),
        Origin::EtcdRobustness => {
            let mut lines = Vec::new();
            robustness::read(text.as_bytes(), &mut lines)?;
            Ok(check_robustness_report(lines))
        }
    }
    .map_err(|bad| bad.to_string())
}

/// Checks the history at `path`: a file, `-` for standard input, or the directory of an etcd robustness test report.
/// `initial` is the initial value of all registers in a Jepsen or Porcupine history; other formats ignore it.
///
/// # Errors
/// Returns a one-line message if the history cannot be read or is malformed.
pub fn check_path(origin: Origin, path: &Path, initial: Option<&Bytes>) -> Result<CheckReport, String> {
    let open = || input::open(path).map_err(|error| error.to_string());
    match origin {
        Origin::Jepsen | Origin::Porcupine => {
            let file = open()?;
            check_from(origin, input::from_start(&file).map_err(|error| error.to_string())?, initial)
        }
        Origin::EtcdRobustness => robustness::read_directory(path).map(check_robustness_report),
        Origin::Detcd => {
            let file = open()?;
            check_native(|| input::from_start(&file)).map_err(|bad| match bad.line {
                1 => format!("{bad} (use --from for a history written by another tool)"),
                _ => format!("{bad} (the history is malformed; this is not a fault of the cluster)"),
            })
        }
    }
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::{CheckReport as Checked, check_from as judge_from, check_history as judge};
