//! Fetches the values on disk that a write needs. Apply waits for them, and never goes on without one.

use std::collections::{BTreeMap, VecDeque};

use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::state_machine::needs::Held;
use crate::state_machine::{Command, Put, Record};
use crate::types::CallId;
use crate::values::directory::{Fetched, Purpose};

/// A write that a sole member checks reads at most about this much at a time.
const CHECKED_BYTES_MAX: usize = 1 << 20;

/// The number of writes that it checks at once.
const CHECKS_MAX: usize = 8;

/// The values for the next entry, and for the writes that are being checked.
#[derive(Default)]
pub(crate) struct Prefetch {
    pub(crate) held: Held,
    /// Whether the entry waits for a read or a repair.
    pub(crate) is_blocked: bool,
    /// The records that it waits for.
    pub(super) missing: Vec<Record>,
    /// The records that remain to be read for each write that a sole member has not appended yet.
    checks: BTreeMap<CallId, Vec<Record>>,
    /// The writes whose checks have not begun.
    unchecked: VecDeque<(CallId, Vec<Record>)>,
}

impl Prefetch {
    /// Lets apply ask again for what it needs, unless it is being read. A failed read may have been transient.
    pub(super) fn retry(&mut self, log: &Log) {
        self.is_blocked = self.is_blocked && log.value_files.is_reading(Purpose::Apply);
    }

    /// Forgets the values of an entry or a slice that is done.
    pub(crate) fn release(&mut self) {
        self.held.clear();
        self.missing.clear();
    }

    /// Starts to read `records` for a call, which waits for [`Store::on_checked`].
    pub(crate) fn check(&mut self, call: CallId, mut records: Vec<Record>, log: &mut Log) {
        if self.checks.len() >= CHECKS_MAX {
            return self.unchecked.push_back((call, records));
        }
        let mut bytes = 0;
        let fits = |record: &&Record| {
            let is_within = bytes < CHECKED_BYTES_MAX;
            bytes += record.stored_len();
            is_within
        };
        let first = records.split_off(records.len() - records.iter().rev().take_while(fits).count());
        log.value_files.read(Purpose::Admit(call), first, &mut log.disk);
        self.checks.insert(call, records);
    }
}

/// Returns the put of an entry that has nothing else.
fn lone_put<'a>(command: &'a Command<'_>) -> Option<Put<'a>> {
    match command {
        Command::Put(plain) => Some(plain.put),
        Command::Request(request) => request.put.as_ref().map(Put::from),
        Command::Empty | Command::ConfChange(_) => None,
    }
}

impl Store {
    /// Makes apply wait for the values of `records`.
    pub(crate) fn fetch_for_entry(&mut self, records: Vec<Record>, log: &mut Log, out: &mut Outputs) {
        out.mark(Mark::ValuesPrefetched);
        self.values.prefetch.is_blocked = true;
        self.values.prefetch.missing.clone_from(&records);
        log.value_files.read(Purpose::Apply, records, &mut log.disk);
    }

    /// Returns the record on disk that the response to a put needs as its `prev_kv`, unless it is held.
    pub(crate) fn missing_previous(&self, command: &Command<'_>) -> Option<&Record> {
        let put = lone_put(command).filter(|put| put.prev_kv)?;
        self.state.as_view().store.previous_on_disk(put.key).filter(|record| !self.values.prefetch.held.has(record))
    }

    /// Takes the result of a read for the next entry.
    pub(crate) fn on_prefetched(&mut self, fetched: Vec<Fetched>, log: &Log, out: &mut Outputs) {
        for (record, stored) in fetched {
            match stored.and_then(|stored| record.expand(stored)) {
                Ok(value) => self.values.prefetch.held.insert(record, value),
                Err(unreadable) => self.on_unreadable(&record, unreadable, out),
            }
        }
        // After a failed read, the next tick or a repair continues.
        let Prefetch { held, missing, .. } = &self.values.prefetch;
        if missing.iter().all(|record| held.has(record)) {
            self.values.prefetch.retry(log);
        }
    }

    /// Takes the result of a read for a write that is being checked. Returns whether all its values are readable, once
    /// that is known. The check ends early unless its call `is_pending`.
    pub(crate) fn on_checked(
        &mut self,
        call: CallId,
        is_pending: impl Fn(CallId) -> bool,
        fetched: Vec<Fetched>,
        log: &mut Log,
        out: &mut Outputs,
    ) -> Option<bool> {
        let mut is_readable = true;
        for (record, stored) in fetched {
            if let Err(unreadable) = stored {
                self.on_unreadable(&record, unreadable, out);
                is_readable = false;
            }
        }
        let prefetch = &mut self.values.prefetch;
        if is_readable && log.value_files.is_reading(Purpose::Admit(call)) {
            return None;
        }
        let rest = prefetch.checks.remove(&call)?;
        if is_readable && is_pending(call) && !rest.is_empty() {
            prefetch.check(call, rest, log);
            return None;
        }
        if let Some((next, records)) = std::iter::from_fn(|| prefetch.unchecked.pop_front()).find(|it| is_pending(it.0))
        {
            prefetch.check(next, records, log);
        }
        Some(is_readable)
    }
}
