//! Finds typical mistakes of clients, in the calls that the members served.

mod expired_holders;
mod repeated_writes;
mod unfenced_writes;
mod watch_gaps;

use std::collections::BTreeMap;
use std::sync::Arc;

use detcd_core::api::Request;
use detcd_core::proto::mvccpb::{Event, KeyValue};
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, WatcherId};
use detcd_sim::scenario::FaultKind;

use self::expired_holders::ExpiredHolders;
pub(crate) use self::expired_holders::REACT_WITHIN;
use self::repeated_writes::RepeatedWrites;
use self::unfenced_writes::UnfencedWrites;
use self::watch_gaps::WatchGaps;

/// The names by which warnings are allowed. With a space for the hyphen, a warning starts with its name.
pub(crate) const WARNINGS: [&str; 5] =
    ["repeated-write", "watch-gap", "dead-watch", "unfenced-write", "expired-holder"];

type Revisions = BTreeMap<Revision, Arc<[Event]>>;

struct Call {
    op: OpId,
    at: Nanos,
    client: ClientId,
    request: Request,
    /// The newest revision when the request arrived.
    after: Revision,
}

#[derive(Default)]
pub(super) struct Mistakes {
    revisions: Revisions,
    calls: BTreeMap<OpId, Call>,
    repeated: RepeatedWrites,
    unfenced: UnfencedWrites,
    gaps: WatchGaps,
    holders: ExpiredHolders,
    /// The names of the warnings that are not reported.
    pub allowed: Vec<String>,
    found: Vec<String>,
}

fn kvs(events: &[Event]) -> impl Iterator<Item = &KeyValue> {
    events.iter().flat_map(|event| &event.kv)
}

/// Returns the first key that `revision` changed, for a message.
fn first_key(revisions: &Revisions, revision: Revision) -> Option<String> {
    Some(kvs(revisions.get(&revision)?).next()?.key.escape_ascii().to_string())
}

impl Mistakes {
    pub fn break_watch(&mut self, now: Nanos, watcher: WatcherId) {
        self.gaps.close(now, watcher, true);
    }

    /// Notes that a fault has started or ended.
    pub fn fault(&mut self, now: Nanos, kind: FaultKind, is_active: bool) {
        use FaultKind::{LeaseExpiry, LostReply, LostRequest, WatchCompact, WatchCut, WithheldKeepalives};
        if !matches!(kind, LostReply | LostRequest | WithheldKeepalives | LeaseExpiry) {
            self.gaps.hinder(now, is_active);
        }
        if !matches!(kind, LostReply | LostRequest | WatchCut | WatchCompact) {
            self.holders.restart_clocks();
        }
    }

    pub fn observe(&mut self, now: Nanos, event: &HistoryEvent) {
        match event {
            HistoryEvent::Invoke { op, client, request } => {
                let after = self.revisions.last_key_value().map_or(1, |(revision, _)| *revision);
                let call = Call { op: *op, at: now, client: *client, request: request.clone(), after };
                self.unfenced.invoke(&call);
                self.gaps.invoke(request);
                self.calls.insert(*op, call);
            }
            HistoryEvent::Return { op, outcome } => {
                let Some(call) = self.calls.remove(op) else { return };
                self.found.extend(self.unfenced.complete(&call, outcome, &self.revisions));
                self.found.extend(self.holders.complete(now, &call, outcome));
                self.found.extend(self.repeated.complete(call, outcome, &self.revisions));
            }
            HistoryEvent::Revision { revision, events } => {
                self.unfenced.apply(events);
                self.holders.apply(events);
                self.revisions.insert(*revision, Arc::clone(events));
            }
            HistoryEvent::WatchOpen { watcher, request, .. } => self.gaps.open(*watcher, request),
            HistoryEvent::WatchReceive { watcher, response } => {
                self.gaps.receive(now, *watcher, response, &self.revisions)
            }
            HistoryEvent::WatchEnd { watcher } => self.gaps.close(now, *watcher, false),
            HistoryEvent::Compaction { .. } => {}
        }
    }

    /// Notes that the program has ended.
    pub fn end(&mut self, now: Nanos) {
        self.found.extend(self.gaps.take_dead(now, &self.revisions));
        self.found.extend(self.gaps.take_due(Nanos::MAX));
    }

    /// Returns the mistakes that were found since the last call.
    pub fn take_found(&mut self, now: Nanos) -> Vec<String> {
        let is_allowed = |text: &String| self.allowed.iter().any(|name| text.starts_with(&name.replace('-', " ")));
        self.found.drain(..).chain(self.gaps.take_due(now)).filter(|text| !is_allowed(text)).collect()
    }
}
