//! Reads a history file, and validates each line both by itself and against the lines before it.

use std::io::BufRead;

use detcd_core::api::Response;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome, WatcherId};
use detcd_sim::sorted::{SortedMap, SortedSet};

use super::line;
use super::{BadLine, Header, Line, What};
use crate::input;

/// How far a timestamp may go backwards. A recorder's threads read the clock just before writing; line order decides.
const STEP_BACK_MAX: Nanos = 1_000_000;

/// An iterator over the event lines of a history file. It returns an error for a malformed line.
#[derive(Debug)]
pub struct Reader<R> {
    from: R,
    header: Header,
    /// How many lines were read.
    lines: u64,
    text: Vec<u8>,
    validator: Validator,
}

impl<R: BufRead> Reader<R> {
    /// Creates a reader and parses the header line.
    ///
    /// # Errors
    /// Fails if the first line cannot be read or is not a valid history header.
    pub fn begin(mut from: R) -> Result<Reader<R>, BadLine> {
        let mut text = Vec::new();
        let bad = |what: String| BadLine { line: 1, what };
        input::line(&mut from, &mut text).map_err(|error| bad(error.to_string()))?;
        let value = serde_json::from_slice(&text).map_err(|error| bad(no_json(&error)))?;
        let header = line::header_from_json(&value).map_err(|wrong| bad(wrong.to_string()))?;
        Ok(Reader { from, header, lines: 1, text, validator: Validator::default() })
    }

    /// Returns the history's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the number of lines read so far, including the header.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Reads, parses and validates the next non-blank line. Returns `None` at the end of the file.
    fn read_line(&mut self) -> Result<Option<Line>, String> {
        loop {
            if !input::line(&mut self.from, &mut self.text)
                .map_err(|error| format!("cannot read the next line: {error}"))?
            {
                return Ok(None);
            }
            self.lines += 1;
            if !self.text.trim_ascii().is_empty() {
                break;
            }
        }
        let value = serde_json::from_slice(&self.text).map_err(|error| no_json(&error))?;
        let line = line::from_json(&value).map_err(|wrong| wrong.to_string())?;
        self.validator.take(&line, &self.header)?;
        Ok(Some(Line { at: self.validator.now, ..line }))
    }
}

impl<R: BufRead> Iterator for Reader<R> {
    type Item = Result<Line, BadLine>;

    fn next(&mut self) -> Option<Result<Line, BadLine>> {
        match self.read_line() {
            Ok(line) => line.map(Ok),
            Err(what) => Some(Err(BadLine { line: self.lines, what })),
        }
    }
}

/// Describes a JSON syntax error by its column only, since the parser sees one line at a time.
fn no_json(error: &serde_json::Error) -> String {
    let what = error.to_string();
    let what = what.split(" at line ").next().unwrap_or_default();
    format!("not a JSON object on one line: {what} at column {}", error.column())
}

/// Validates that a history is well-formed: it rejects sequences of lines that no recorder can have observed.
#[derive(Debug, Default)]
struct Validator {
    now: Nanos,
    /// The client and the RPC name of each pending operation.
    open: SortedMap<OpId, (ClientId, &'static str)>,
    busy: SortedMap<ClientId, OpId>,
    used_ops: Numbers,
    watchers: SortedSet<WatcherId>,
    used_watchers: Numbers,
}

/// A set of mostly consecutive numbers, stored as intervals.
#[derive(Debug, Default)]
struct Numbers {
    /// The first and the last number of each interval.
    runs: SortedMap<u64, u64>,
}

impl Numbers {
    /// Adds a number, and returns whether it is new.
    fn insert(&mut self, number: u64) -> bool {
        let before = self.runs.range(..=number).next_back().map(|(first, last)| (*first, *last));
        if before.is_some_and(|(_, last)| number <= last) {
            return false;
        }
        let first = before.filter(|(_, last)| last + 1 == number).map_or(number, |(first, _)| first);
        let after = number.checked_add(1).and_then(|next| self.runs.remove(&next));
        self.runs.insert(first, after.unwrap_or(number));
        true
    }
}

impl Validator {
    /// Checks that `line` can follow the lines seen so far, and updates the validator's state.
    fn take(&mut self, line: &Line, header: &Header) -> Result<(), String> {
        if line.at < self.now.saturating_sub(STEP_BACK_MAX) {
            return Err(format!("at_ns: {} comes before {}, the time of an earlier line", line.at, self.now));
        }
        self.now = self.now.max(line.at);
        if let Some(member) = line.what.members().iter().find(|member| !header.members.contains(member)) {
            return Err(format!("member: {member} is not among the members in the header"));
        }
        match &line.what {
            What::Died(_) | What::Cluster(_) => Ok(()),
            What::History(event) => self.event(event),
        }
    }

    fn event(&mut self, event: &HistoryEvent) -> Result<(), String> {
        match event {
            HistoryEvent::Invoke { op, client, request } => self.invoke(*op, *client, request.name()),
            HistoryEvent::Return { op, outcome } => self.end(*op, outcome),
            HistoryEvent::WatchOpen { watcher, .. } => {
                if !self.used_watchers.insert(watcher.0) {
                    return Err(format!("watcher: {} was used before; watcher IDs must be unique", watcher.0));
                }
                self.watchers.insert(*watcher);
                Ok(())
            }
            HistoryEvent::WatchReceive { watcher, .. } if !self.watchers.contains(watcher) => {
                Err(format!("watcher: {} is not open; a \"watch\" event must come first", watcher.0))
            }
            HistoryEvent::WatchEnd { watcher } if !self.watchers.remove(watcher) => {
                Err(format!("watcher: {} is not open; a \"watch\" event must come first", watcher.0))
            }
            HistoryEvent::WatchReceive { .. }
            | HistoryEvent::WatchEnd { .. }
            | HistoryEvent::Revision { .. }
            | HistoryEvent::Compaction { .. } => Ok(()),
        }
    }

    fn invoke(&mut self, op: OpId, client: ClientId, call: &'static str) -> Result<(), String> {
        if let Some(other) = self.busy.get(&client) {
            return Err(format!(
                "client: {} still waits for operation {}; a client has one operation at a time, so concurrent \
                 operations need different client IDs",
                client.0, other.0
            ));
        }
        if !self.used_ops.insert(op.0) {
            return Err(format!("op: {} was used before; operation IDs must be unique", op.0));
        }
        self.open.insert(op, (client, call));
        self.busy.insert(client, op);
        Ok(())
    }

    fn end(&mut self, op: OpId, outcome: &Outcome) -> Result<(), String> {
        let Some((client, call)) = self.open.remove(&op) else {
            return Err(format!("op: {} is not open; an \"invoke\" event must come first", op.0));
        };
        self.busy.remove(&client);
        match outcome {
            Outcome::Ok(response) if response.name() != call => Err(wrong_call(op, call, response)),
            _ => Ok(()),
        }
    }
}

fn wrong_call(op: OpId, call: &str, response: &Response) -> String {
    format!("response: operation {} is a {call}, but the response is for {}", op.0, response.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_new_once_in_whatever_order_they_come() {
        let mut numbers = Numbers::default();
        for number in [5, 3, 4, 9, u64::MAX, 0, 7, 8, 6] {
            assert!(numbers.insert(number), "{number}");
            assert!(!numbers.insert(number), "{number} again");
        }
        assert_eq!(numbers.runs, SortedMap::from([(0, 0), (3, 9), (u64::MAX, u64::MAX)]));
    }
}
