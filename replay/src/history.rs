//! Turns a recorded client history into the events that the views show. The members of its header are `m1`, `m2` and
//! so on.

use std::fs::File;
use std::io::{BufRead, Read as _};
use std::path::Path;

use detcd_core::api::Response;
use detcd_core::digest::Digest;
use detcd_core::types::{NodeId, Term};
use detcd_core::{Note, Role};
use detcd_history::check::{CheckReport, check_path};
use detcd_history::format::{ClusterEvent, FORMAT, Line, Reader, What};
use detcd_history::input;
use detcd_scenarios::failure::Ending;
use detcd_scenarios::usage::UsageError;
use detcd_sim::describe;
use detcd_sim::facts::Facts;
use detcd_sim::history::{HistoryEvent, Nanos, OpId, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::report::TraceLine;
use detcd_sim::sorted::SortedMap;
use detcd_sim::zero::Zero;

use crate::subjects::{Subject, named_in};

/// If a history's first timestamp is later than this, its clock did not start at 0, so times are shown relative to that
/// line.
const START_NS_MAX: Nanos = 60_000_000_000;
/// The digest of every event of a history, which has no state to hash.
const NO_DIGEST: Digest = Digest(0);

/// A client history that has been checked.
#[derive(Debug)]
pub struct History {
    /// All events, including those after a violation.
    pub lines: Vec<TraceLine>,
    /// The violation, if there is one.
    pub ending: Option<Ending>,
    /// The result of `detcd-sim check`.
    pub checked: CheckReport,
    /// The zero of its scenario's clock.
    pub zero: Zero,
}

fn open(path: &Path) -> Result<Reader<impl BufRead>, UsageError> {
    let invalid = |why: String| UsageError(format!("{}: {why}", path.display()));
    let text = File::open(path).and_then(input::decoded).map_err(|error| invalid(error.to_string()))?;
    Reader::begin(text).map_err(|bad| invalid(bad.to_string()))
}

pub(crate) fn zero_of(path: &Path) -> Result<Zero, UsageError> {
    Ok(Zero(open(path)?.header().warmup))
}

/// Returns whether `path` is a regular file that starts with the header of a history.
pub(crate) fn is_history(path: &Path) -> bool {
    let mut first = String::new();
    path.is_file()
        && File::open(path).and_then(input::decoded).and_then(|text| text.take(1 << 16).read_line(&mut first)).is_ok()
        && serde_json::from_str::<serde_json::Value>(&first).is_ok_and(|header| header["format"] == FORMAT)
}

/// If `line` is the start or the status of a member in a history, returns its role and term as far as they are known.
pub(crate) fn probed_role(line: &TraceLine) -> Option<Option<(Role, Term)>> {
    (line.digest == NO_DIGEST && matches!(line.facts.kind, "start" | "timer")).then(|| match line.facts.notes[..] {
        [Note::Role { role, term, .. }] => Some((role, term)),
        _ => None,
    })
}

impl History {
    /// Reads and checks a history file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or malformed.
    pub fn read(path: &Path) -> Result<History, UsageError> {
        let invalid = |why: String| UsageError(format!("{}: {why}", path.display()));
        let checked = check_path(Default::default(), path, None).map_err(invalid)?;
        let reader = open(path)?;
        let zero = Zero(reader.header().warmup);
        let mut trace = Trace { members: reader.header().members.clone(), ..Trace::default() };
        for member in trace.members.clone() {
            trace.push(0, (Some(member), format!("is member {member:x}"), of_kind("start")));
        }
        // The check has accepted all lines, or all up to its violation.
        let mut lines = reader.map_while(Result::ok).peekable();
        let origin = lines.peek().map(|line| line.at).filter(|at| *at > START_NS_MAX).unwrap_or(0);
        for Line { at, what } in lines {
            let described = match what {
                What::History(event) => trace.describe_client(event),
                What::Cluster(event) => trace.describe_cluster(event),
                What::Died(id) => {
                    (Some(id), "exits".into(), Facts { died: Vec::from_iter(trace.machine(id)), ..of_kind("fault") })
                }
            };
            trace.push(at - origin, described);
        }
        let (kind, at_ns) = (checked.verdict, checked.violated_at_ns.saturating_sub(origin));
        let violation = checked.checker.clone().zip(checked.detail.clone());
        let ending = violation.map(|(checker, detail)| Ending { kind, checker, detail, at_ns });
        Ok(History { lines: trace.lines, ending, checked, zero })
    }

    /// Returns how many events it takes to show the violation.
    pub(crate) fn proof_length(&self) -> usize {
        let Some(Ending { at_ns, .. }) = &self.ending else { return self.lines.len() };
        // The renewal that makes an expiry early may be acknowledged after that expiry.
        let renews = |line: &TraceLine| match &line.facts.history[..] {
            [HistoryEvent::Return { outcome: Outcome::Ok(Response::LeaseKeepAlive(it)), .. }] => {
                it.ttl > 0 && named_in(&self.checked.finding) == [Subject::Lease(it.id)].into()
            }
            _ => false,
        };
        self.lines.iter().rposition(|line| line.at <= *at_ns || renews(line)).map_or(0, |last| last + 1)
    }
}

/// The ID of an event's member, its text and its facts.
type Described = (Option<u64>, String, Facts);

#[derive(Default)]
struct Trace {
    members: Vec<u64>,
    lines: Vec<TraceLine>,
    /// The event that invoked each pending operation.
    invocations: SortedMap<OpId, u64>,
}

fn of_kind(kind: &'static str) -> Facts {
    Facts { kind, ..Facts::default() }
}

impl Trace {
    fn machine(&self, member: u64) -> Option<MachineId> {
        self.members.iter().position(|id| *id == member).map(MachineId::at)
    }

    fn push(&mut self, at: Nanos, (member, text, facts): Described) {
        let (event, machine) = (self.lines.len() as u64 + 1, member.and_then(|id| self.machine(id)));
        let node = machine.map(MachineId::place);
        self.lines.push(TraceLine { event, at, machine, node, text, facts, digest: NO_DIGEST });
    }

    fn describe_client(&mut self, event: HistoryEvent) -> Described {
        let (mut header, mut cause) = (None, None);
        let (kind, text) = match &event {
            HistoryEvent::Invoke { op, client, request } => {
                self.invocations.insert(*op, self.lines.len() as u64 + 1);
                ("client", format!("c{} begins op {}: {}", client.0, op.0, describe::request(request)))
            }
            HistoryEvent::Return { op, outcome } => {
                cause = self.invocations.remove(op);
                if let Outcome::Ok(response) = outcome {
                    header = response.header().copied();
                }
                ("client", format!("op {} ends: {}", op.0, describe::outcome(outcome)))
            }
            HistoryEvent::WatchOpen { watcher, client, request } => {
                let (key, end, start) =
                    (request.key.escape_ascii(), request.range_end.escape_ascii(), request.start_revision);
                ("watch", format!("c{} opens watcher {} on \"{key}\"..\"{end}\" from {start}", client.0, watcher.0))
            }
            HistoryEvent::WatchReceive { watcher, response } => {
                header = response.header;
                ("watch", format!("watcher {} receives {}", watcher.0, describe::watched(response)))
            }
            HistoryEvent::WatchEnd { watcher } => ("watch", format!("watcher {} ends", watcher.0)),
            HistoryEvent::Revision { revision, events } => {
                ("watch", format!("revision {revision}: {}", describe::events(events)))
            }
            HistoryEvent::Compaction { revision } => ("watch", format!("compacted up to revision {revision}")),
        };
        (header.map(|header| header.member_id), text, Facts { cause, history: vec![event], ..of_kind(kind) })
    }

    fn describe_cluster(&self, event: ClusterEvent) -> Described {
        match event {
            ClusterEvent::Started(member) => (Some(member), "starts".into(), of_kind("start")),
            ClusterEvent::Status { member, term, leader } => {
                let (role, text) = match self.machine(leader) {
                    _ if leader == member => (Some(Role::Leader), "leads".into()),
                    Some(leader) => (Some(Role::Follower), format!("follows {leader}")),
                    None => (None, "knows no leader".into()),
                };
                let note = role.map(|role| Note::Role { role, term: Term(term), leader: NodeId(leader) });
                let facts = Facts { notes: Vec::from_iter(note), ..of_kind("timer") };
                (Some(member), format!("reports that it {text} in term {term}"), facts)
            }
            ClusterEvent::Fault { number, kind, is_active, member, cut } => {
                let cut =
                    Vec::from_iter(cut.iter().filter_map(|(from, to)| self.machine(*from).zip(self.machine(*to))));
                let text = match is_active {
                    true if cut.is_empty() => format!("FAULT {}", kind.name()),
                    true => format!("FAULT {}; {}", kind.name(), describe::cut(&cut)),
                    false => format!("fault {} ends", kind.name()),
                };
                (member, text, Facts { fault: Some((number as usize, kind, is_active)), cut, ..of_kind("fault") })
            }
        }
    }
}
