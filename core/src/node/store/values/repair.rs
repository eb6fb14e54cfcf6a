//! Replaces damaged values by those of the peers.
//!
//! Members store different bytes, so a value is asked for by its position, and verified by its record's digest. It
//! comes back into memory, and moves to a new file like any other. A peer needs only that one value to be intact.
//!
//! A member that lags may need a value for an entry, although its peers have compacted it since. Only a snapshot helps
//! then. The member leaves a marker file and halts, and its next start rebuilds it from the peers.

use std::collections::{BTreeMap, BTreeSet};

use crate::activity::Event;
use crate::effect::{FileName, HaltReason, Outputs};
use crate::input::{DiskError, DiskReply};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::marker_file::{MarkerChange, MarkerProgress};
use crate::node::store::Store;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::{Position, Record, Unreadable, value_file_name};
use crate::time::Instant;
use crate::types::{DiskOp, NodeId};
use crate::values::directory::{Fetched, Purpose};
use crate::wal::WAL_DIR;

/// One request asks for at most this many values, and ends with the one that reaches this size.
const FETCH_VALUES_MAX: usize = 256;
const FETCH_BYTES_MAX: usize = 1 << 20;

/// Returns the name of the marker that a value in this file is needed, and cannot be had.
pub(crate) fn lost_marker(number: u64) -> FileName {
    format!("{WAL_DIR}/{number:016x}.lost").into()
}

/// Returns the number in a name that [`lost_marker`] produces.
pub(crate) fn parse_lost_marker(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix(WAL_DIR)?.strip_prefix('/')?.strip_suffix(".lost")?, 16).ok()
}

/// The damaged values, and the requests for them.
#[derive(Default)]
pub(crate) struct Repair {
    /// Each one's file and position. A record that has moved or been swept since is dropped when its turn comes.
    damaged: BTreeSet<(u64, Position)>,
    /// The last one that was asked for.
    cursor: (u64, Position),
    /// What the last request has not brought yet, and when to give up on that.
    asked: BTreeSet<Position>,
    ask_at: Instant,
    /// The peer that was asked.
    peer: NodeId,
    /// Repaired records that are not in the store yet.
    found: Vec<Record>,
    /// For each value that apply waits for, the peers that have compacted it.
    compacted_by: BTreeMap<Position, BTreeSet<NodeId>>,
    /// The file of a value that cannot be had, and the creation of its marker.
    lost: Option<(u64, MarkerChange)>,
}

impl Repair {
    /// Returns the number of values that are known to be damaged.
    pub(crate) fn damaged_values(&self) -> u64 {
        self.damaged.len() as u64
    }

    pub(crate) fn is_damaged(&self, record: &Record) -> bool {
        record.location().is_some_and(|location| self.damaged.contains(&(location.file.number, record.at())))
    }

    pub(crate) fn has_damage_in(&self, file: u64) -> bool {
        self.damaged.range((file, Position::default())..).next().is_some_and(|(number, _)| *number == file)
    }

    /// Returns the file of a damaged value, and of another one in each `turn`.
    pub(super) fn damaged_file(&self, turn: u64) -> Option<u64> {
        let files = BTreeSet::from_iter(self.damaged.iter().map(|(file, _)| *file));
        files.iter().nth(turn.checked_rem(files.len() as u64)? as usize).copied()
    }

    pub(super) fn has_found(&self) -> bool {
        !self.found.is_empty()
    }

    pub(super) fn replace_records(&mut self, mvcc: &mut Mvcc, out: &mut Outputs) {
        for record in self.found.drain(..) {
            if mvcc.history.get(record.at()).is_some_and(Record::is_on_disk) {
                mvcc.replace(&record);
                out.mark(Mark::ValueRepaired);
            }
        }
    }

    fn remove(&mut self, damaged: (u64, Position), out: &mut Outputs) {
        if self.damaged.remove(&damaged) && self.damaged.is_empty() {
            out.activity.events.push(Event::ValuesRepaired);
        }
    }

    /// Handles a completed disk operation, and returns whether it was one for the marker.
    ///
    /// # Errors
    /// Returns the reason to halt once the marker is durable.
    pub(crate) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        log: &mut Log,
        out: &mut Outputs,
    ) -> Result<bool, HaltReason> {
        let Some((number, change)) = &mut self.lost else { return Ok(false) };
        let what = || format!("read {}", value_file_name(*number));
        match change.disk_done(op, result, &mut log.disk).map_err(|error| HaltReason::of_disk(what(), error))? {
            MarkerProgress::NotOurs => return Ok(false),
            MarkerProgress::Busy => {}
            MarkerProgress::NoSpace => self.lost = None,
            MarkerProgress::Durable => {
                out.mark(Mark::ValueLost);
                let error =
                    "an entry needs a damaged value that the peers have compacted; a restart rebuilds this member";
                return Err(HaltReason::Disk { what: what(), error: error.into() });
            }
        }
        Ok(true)
    }
}

fn version(at: Position, value: impl Into<bytes::Bytes>) -> pb::Version {
    pb::Version { revision: at.revision, sub: at.sub, value: value.into() }
}

fn position(version: &pb::Version) -> Position {
    Position { revision: version.revision, sub: version.sub }
}

/// Sends a peer the values that have been read for it. Returns those that are damaged here, too.
pub(crate) fn serve_peer(
    ctx: &NodeContext,
    peer: NodeId,
    fetched: Vec<Fetched>,
    out: &mut Outputs,
) -> Vec<(Record, Box<Unreadable>)> {
    let mut reply = pb::ValueReply::default();
    let mut damaged = Vec::new();
    for (record, stored) in fetched {
        match stored.and_then(|stored| record.expand(stored)) {
            Ok(value) => reply.found.push(version(record.at(), value)),
            Err(unreadable) => damaged.push((record, unreadable)),
        }
    }
    if !reply.found.is_empty() {
        ctx.send_peer(peer, Body::ValueReply(reply), out);
    }
    damaged
}

impl Store {
    fn record_at(&self, at: Position) -> Option<&Record> {
        self.state.as_view().store.mvcc.history.get(at)
    }

    /// Notes that a read of `record` has failed, unless its value has moved since. The rest of its file is suspect.
    pub(crate) fn on_unreadable(&mut self, record: &Record, unreadable: Box<Unreadable>, out: &mut Outputs) {
        let file = unreadable.file;
        if self.note_damage(record, unreadable, out) {
            self.values.collection.suspects.insert(file);
        }
    }

    /// Returns whether the value was not known to be damaged.
    fn note_damage(&mut self, record: &Record, unreadable: Box<Unreadable>, out: &mut Outputs) -> bool {
        let location = self.record_at(record.at()).and_then(Record::location);
        let file = unreadable.file;
        let is_new = location.is_some_and(|location| location.file.number == file)
            && self.values.repair.damaged.insert((file, record.at()));
        if is_new && self.values.collection.damaged.insert(file) {
            self.values.collection.damage_found_at = self.applied();
            out.mark(Mark::ValueDamaged);
            out.activity.events.push(Event::ValueDamaged(unreadable));
        }
        is_new
    }

    /// Handles a report from outside the step. That may be about an older view, so the file is verified first.
    pub(crate) fn on_unreadable_reported(&mut self, at: Position) {
        let record = self.record_at(at).filter(|record| !self.values.repair.is_damaged(record));
        if let Some(number) = record.and_then(Record::location).map(|location| location.file.number) {
            self.values.collection.suspects.insert(number);
            self.values.collection.is_due = true;
        }
    }

    /// Takes all that is damaged in a file. A value that failed to be read earlier may have turned out to be intact.
    pub(super) fn on_file_verified(&mut self, file: u64, damaged: Vec<(Record, Box<Unreadable>)>, out: &mut Outputs) {
        let still_damaged: BTreeSet<Position> = damaged.iter().map(|(record, _)| record.at()).collect();
        for (record, unreadable) in damaged {
            self.note_damage(&record, unreadable, out);
        }
        let repair = &mut self.values.repair;
        let known = repair.damaged.range((file, Position::default())..(file + 1, Position::default()));
        let intact: Vec<_> = known.filter(|(_, at)| !still_damaged.contains(at)).copied().collect();
        intact.into_iter().for_each(|value| repair.remove(value, out));
    }

    /// Asks the next peer for damaged values, unless a request is outstanding.
    pub(super) fn request_repairs(&mut self, ctx: &NodeContext, log: &Log, out: &mut Outputs) {
        let repair = &self.values.repair;
        if repair.damaged.is_empty() || !repair.asked.is_empty() && ctx.now < repair.ask_at {
            return;
        }
        // A peer that has answered everything is asked again.
        let first = NodeId(repair.peer.0.saturating_add(u64::from(!repair.asked.is_empty())));
        let peers = || self.state.as_view().members().map(|it| NodeId(it.id)).filter(|id| *id != ctx.config.node_id);
        let peer = peers().find(|id| *id >= first).or(peers().next());
        let asked = self.next_damaged(out);
        let repair = &mut self.values.repair;
        repair.ask_at = ctx.now + ctx.retry_interval();
        repair.asked = asked;
        // The leader may have joined after this member's state.
        let leader = log.consensus.soft_state().leader;
        let Some(peer) = peer.or(Some(leader).filter(|id| ![NodeId(0), ctx.config.node_id].contains(id))) else {
            return;
        };
        repair.peer = peer;
        if !repair.asked.is_empty() {
            let wanted = repair.asked.iter().map(|at| version(*at, Vec::new())).collect();
            ctx.send_peer(peer, Body::ValueFetch(pb::ValueFetch { wanted }), out);
        }
    }

    /// Returns the values of the next request: those that apply waits for, and then the others in turn.
    fn next_damaged(&mut self, out: &mut Outputs) -> BTreeSet<Position> {
        let history = &self.state.as_view().store.mvcc.history;
        let repair = &mut self.values.repair;
        let urgent = self.values.prefetch.missing.iter().filter(|record| repair.is_damaged(record));
        let urgent = urgent.filter_map(|record| Some((record.location()?.file.number, record.at())));
        let in_turn = repair.damaged.range(repair.cursor..).chain(repair.damaged.range(..repair.cursor)).copied();
        let candidates: Vec<_> = urgent.chain(in_turn).take(FETCH_VALUES_MAX).collect();
        let mut asked = BTreeSet::new();
        let mut bytes = 0;
        for (file, at) in candidates {
            match history.get(at).filter(|record| record.location().is_some_and(|it| it.file.number == file)) {
                None => repair.remove((file, at), out),
                Some(_) if bytes >= FETCH_BYTES_MAX => break,
                Some(record) => {
                    bytes += if asked.insert(at) { record.value_len() } else { 0 };
                    repair.cursor = (file, at.next());
                }
            }
        }
        asked
    }

    /// Answers a peer's request: at once for the values in memory, and after a read for the others.
    pub(crate) fn on_value_fetch(
        &self,
        ctx: &NodeContext,
        log: &mut Log,
        from: NodeId,
        fetch: &pb::ValueFetch,
        out: &mut Outputs,
    ) {
        if self.is_unloaded() || log.value_files.is_reading(Purpose::Peer(from)) {
            return;
        }
        let mut reply = pb::ValueReply::default();
        let mut on_disk = Vec::new();
        let mut bytes = 0;
        for at in fetch.wanted.iter().take(FETCH_VALUES_MAX).map(position) {
            match self.record_at(at) {
                _ if bytes >= FETCH_BYTES_MAX => break,
                Some(record) if record.is_on_disk() => on_disk.push(record.clone()),
                Some(record) => reply.found.push(version(at, record.value().into_owned())),
                None if at.revision <= self.state.as_view().compacted() => {
                    reply.compacted.push(version(at, Vec::new()))
                }
                None => {}
            }
            bytes += self.record_at(at).map_or(0, Record::value_len);
        }
        log.value_files.read(Purpose::Peer(from), on_disk, &mut log.disk);
        if reply != pb::ValueReply::default() {
            ctx.send_peer(from, Body::ValueReply(reply), out);
        }
    }

    /// Takes the values that a peer has sent.
    pub(crate) fn on_value_reply(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        from: NodeId,
        reply: &pb::ValueReply,
        out: &mut Outputs,
    ) {
        for found in &reply.found {
            let record =
                self.record_at(position(found)).filter(|record| self.values.repair.is_damaged(record)).cloned();
            let Some((repaired, record)) = record.and_then(|it| Some((it.with_value(&found.value)?, it))) else {
                continue;
            };
            let file = record.location().expect("a damaged value is on disk").file.number;
            let at = record.at();
            let prefetch = &mut self.values.prefetch;
            // While an entry is applied in slices, no record can be replaced.
            if prefetch.missing.iter().any(|missing| missing.is_same(&record)) {
                prefetch.held.insert(record, found.value.to_vec());
                prefetch.retry(log);
            }
            let repair = &mut self.values.repair;
            repair.found.push(repaired);
            repair.asked.remove(&at);
            repair.remove((file, at), out);
        }
        self.note_compacted(log, from, &reply.compacted);
        if !reply.found.is_empty() && self.values.repair.asked.is_empty() {
            self.request_repairs(ctx, log, out);
        }
    }

    /// Gives up on a value that apply needs, once a quorum has compacted it. That quorum can then rebuild this member.
    fn note_compacted(&mut self, log: &mut Log, from: NodeId, compacted: &[pb::Version]) {
        let repair = &mut self.values.repair;
        let missing = &self.values.prefetch.missing;
        repair.compacted_by.retain(|at, _| missing.iter().any(|record| record.at() == *at));
        for record in missing.iter().filter(|record| compacted.iter().any(|it| position(it) == record.at())) {
            let is_damaged = repair.is_damaged(record);
            let peers = repair.compacted_by.entry(record.at()).or_default();
            peers.insert(from);
            let voters = &log.consensus.applied().conf_state.voters;
            let is_lost = is_damaged && voters.iter().filter(|id| peers.contains(id)).count() > voters.len() / 2;
            if let Some(location) = record.location()
                && is_lost
                && repair.lost.is_none()
                && log.consensus.elects_without_self()
            {
                let number = location.file.number;
                repair.lost = Some((number, MarkerChange::create(lost_marker(number), &mut log.disk)));
            }
        }
    }
}
