//! The history file format: client requests, responses and watch events, one JSON object per line. It lets the
//! simulator's checkers run on a recording of any etcd cluster. `docs/reference/history-format.md` is the
//! specification.
//!
//! The first line is the [`Header`]; every other line has a timestamp and an event. The [`Reader`] only validates that
//! the history is well-formed (timestamps are in order, responses match requests). Whether the cluster behaved
//! correctly is left to the checkers.

mod gaps;
mod json;
mod line;
mod messages;
mod read;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io::{self, Write};

use detcd_core::api::{Request, Response};
use detcd_sim::check::Witness;
use detcd_sim::check::dialect::Dialect;
use detcd_sim::history::{HistoryEvent, Nanos};
use detcd_sim::scenario::FaultKind;

pub(crate) use gaps::{Gaps, Part, parts};
pub use json::{Json, JsonError};
pub use line::{event_to_json, outcome_of_error};
pub use read::Reader;

/// The format name, which appears in the header line.
pub const FORMAT: &str = "detcd-history";

/// The newest format version. A history without [`Header::has_faults`] is written as version 1, for older readers.
pub const VERSION: u64 = 2;

/// The first line of a history, with the facts about the cluster that the checkers need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The IDs of the cluster's members, as they appear in response headers.
    pub members: Vec<u64>,
    /// Whether the reference watcher reports each revision at the moment it is created, or may lag behind.
    pub witness: Witness,
    /// The members' `--max-txn-ops`, or the smallest value if they differ.
    pub txn_ops_max: usize,
    /// The maximum difference between the rate of a member's clock and the recorder's, in parts per million.
    pub clock_skew_ppm_max: u64,
    /// The maximum total of all forward jumps of the members' clocks during the history, in nanoseconds.
    pub clock_steps: Nanos,
    /// Whether authentication is enabled, so that requests may be rejected for lack of permission.
    pub has_users: bool,
    /// Whether the recorder controlled the members, so that the history has all faults, crashes and restarts.
    pub has_faults: bool,
    /// The members' version of etcd, such as `3.5.17`, or the name of another server. The checkers follow it.
    pub server_version: Option<String>,
    /// The length of the scenario's warm-up. Messages and reports count their times from its end.
    pub warmup: Nanos,
}

impl Header {
    pub(crate) fn dialect(&self) -> Dialect {
        self.server_version.as_deref().map(Dialect::of).unwrap_or_default()
    }

    /// Returns the header for a real cluster with these members, etcd's default limits, and clock drift of at most
    /// 0.1%.
    pub fn of_real_cluster(members: Vec<u64>) -> Header {
        Header {
            members,
            witness: Witness::Recorded,
            txn_ops_max: 128,
            clock_skew_ppm_max: 1_000,
            clock_steps: 0,
            has_users: false,
            has_faults: false,
            server_version: None,
            warmup: 0,
        }
    }
}

/// An event line of a history, that is, any line after the header.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    /// The time on the recorder's clock, in nanoseconds. It never decreases from one line to the next.
    pub at: Nanos,
    /// The event.
    pub what: What,
}

/// The event on a history line.
#[derive(Clone, Debug, PartialEq)]
pub enum What {
    /// A client sent or received something, or the reference watcher reported a revision.
    History(HistoryEvent),
    /// The member with this ID crashed. After its restart it may return older revisions than it did before.
    Died(u64),
    /// Something else happened to the cluster.
    Cluster(ClusterEvent),
}

/// An event that reports show and checkers ignore. Members are given by their IDs.
#[derive(Clone, Debug, PartialEq)]
pub enum ClusterEvent {
    /// The process of this member was started again.
    Started(u64),
    /// A member's answer to `Status` has changed.
    Status {
        /// The member that answered.
        member: u64,
        /// Its Raft term.
        term: u64,
        /// The leader that it knows, or 0.
        leader: u64,
    },
    /// A fault starts or ends.
    Fault {
        /// A number that the start and the end share.
        number: u64,
        /// The kind of fault.
        kind: FaultKind,
        /// Whether it starts.
        is_active: bool,
        /// Its target, or `None` if it affects all members.
        member: Option<u64>,
        /// The directed links that it cuts, as sender and receiver.
        cut: Vec<(u64, u64)>,
    },
}

impl What {
    /// Returns the IDs that must be among the members in the header.
    fn members(&self) -> Vec<u64> {
        match self {
            What::History(_) => Vec::new(),
            What::Died(member) | What::Cluster(ClusterEvent::Started(member) | ClusterEvent::Status { member, .. }) => {
                vec![*member]
            }
            What::Cluster(ClusterEvent::Fault { member, cut, .. }) => {
                cut.iter().flat_map(|(from, to)| [*from, *to]).chain(*member).collect()
            }
        }
    }
}

/// A malformed line in a history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadLine {
    /// The line number, counted from 1.
    pub line: u64,
    /// A description of the problem.
    pub what: String,
}

impl fmt::Display for BadLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

impl std::error::Error for BadLine {}

/// Returns whether the history format supports this request's RPC. The unsupported RPCs change no key and no lease.
pub fn supports(request: &Request) -> bool {
    messages::CALLS.contains(&request.name())
}

/// Parses a response in the JSON of a history line, such as `{"put": {"header": {"revision": 2}}}`.
///
/// # Errors
/// Returns the path and a description of the first invalid value.
pub fn response_from_json(value: &serde_json::Value) -> Result<Response, String> {
    messages::response_from_json(value).map_err(|error| error.to_string())
}

/// Writes a history, line by line.
#[derive(Debug)]
pub struct Writer<W> {
    to: W,
}

impl<W: Write> Writer<W> {
    /// Creates a writer and writes the header line.
    ///
    /// # Errors
    /// Returns any I/O error from `to`.
    pub fn begin(mut to: W, header: &Header) -> io::Result<Writer<W>> {
        writeln!(to, "{}", line::header_to_json(header))?;
        Ok(Writer { to })
    }

    /// Writes one event line.
    ///
    /// # Errors
    /// Fails if the format does not support the event's RPC, or on an I/O error.
    pub fn line(&mut self, line: &Line) -> io::Result<()> {
        let Some(json) = line::to_json(line) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("cannot be recorded: {:?}", line.what)));
        };
        writeln!(self.to, "{json}")
    }

    /// Flushes the output and returns the underlying writer.
    ///
    /// # Errors
    /// Returns any I/O error from the flush.
    pub fn end(mut self) -> io::Result<W> {
        self.to.flush()?;
        Ok(self.to)
    }
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::supports as holds;
