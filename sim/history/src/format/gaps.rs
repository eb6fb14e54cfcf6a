//! Detects information that a recorder omitted. A missing field normally has its default value; if no cluster could
//! have sent that value (such as revision 0), the field is a gap and the history is incomplete.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op, response_op::Response as Answer};
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::Revision;
use detcd_sim::check::header_revision;
use detcd_sim::history::{HistoryEvent, OpId, Outcome, WatcherId};
use detcd_sim::sorted::SortedMap;

/// One read or write of an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part<'a> {
    Range(&'a pb::RangeRequest, Option<&'a pb::RangeResponse>),
    Put(&'a pb::PutRequest, Option<&'a pb::PutResponse>),
    Delete(&'a pb::DeleteRangeRequest, Option<&'a pb::DeleteRangeResponse>),
}

impl<'a> Part<'a> {
    /// Returns the key-value pairs in the response.
    pub fn shown(self) -> &'a [KeyValue] {
        match self {
            Part::Range(_, Some(resp)) => &resp.kvs,
            Part::Put(_, Some(resp)) => resp.prev_kv.as_slice(),
            Part::Delete(_, Some(resp)) => &resp.prev_kvs,
            _ => &[],
        }
    }
}

/// Splits an operation into the reads and writes that it did or may have done, in order. The flag is true for those
/// that certainly happened.
pub(crate) fn parts<'a>(request: &'a Request, response: Option<&'a Response>) -> Vec<(Part<'a>, bool)> {
    macro_rules! resp {
        ($from:expr, $Variant:path) => {
            if let Some($Variant(resp)) = $from { Some(resp) } else { None }
        };
    }
    fn of_txn<'a>(txn: &'a pb::TxnRequest, resp: Option<&'a pb::TxnResponse>) -> Vec<(Part<'a>, bool)> {
        let branches = [(true, &txn.success), (false, &txn.failure)].into_iter();
        let taken = branches.filter(|(succeeds, _)| resp.is_none_or(|resp| resp.succeeded == *succeeds));
        let one = |(index, op): (usize, &'a pb::RequestOp)| {
            let answer = resp.and_then(|resp| resp.responses.get(index)?.response.as_ref());
            let part = match &op.request {
                Some(Op::RequestRange(it)) => Part::Range(it, resp!(answer, Answer::ResponseRange)),
                Some(Op::RequestPut(it)) => Part::Put(it, resp!(answer, Answer::ResponsePut)),
                Some(Op::RequestDeleteRange(it)) => Part::Delete(it, resp!(answer, Answer::ResponseDeleteRange)),
                Some(Op::RequestTxn(it)) => return of_txn(it, resp!(answer, Answer::ResponseTxn)),
                None => return Vec::new(),
            };
            vec![(part, resp.is_some())]
        };
        taken.flat_map(|(_, ops)| ops.iter().enumerate()).flat_map(one).collect()
    }
    let part = match request {
        Request::Range(it) => Part::Range(it, resp!(response, Response::Range)),
        Request::Put(it) => Part::Put(it, resp!(response, Response::Put)),
        Request::DeleteRange(it) => Part::Delete(it, resp!(response, Response::DeleteRange)),
        Request::Txn(it) => return of_txn(it, resp!(response, Response::Txn)),
        _ => return Vec::new(),
    };
    vec![(part, response.is_some())]
}

/// Scans a history for omitted fields and omitted watch creation responses.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    open: SortedMap<OpId, Request>,
    /// The watchers that have received nothing yet, with the watch ID and the start revision that they requested.
    uncreated: SortedMap<WatcherId, (i64, Revision)>,
    /// The highest revision that any client has seen.
    pub newest: Revision,
}

fn lacks_numbers(kv: &KeyValue) -> bool {
    kv.key.is_empty() || kv.create_revision == 0 || kv.mod_revision == 0 || kv.version == 0
}

fn gap_in(events: &[Event]) -> Option<&'static str> {
    let lacks = |event: &Event| match event.r#type() {
        EventType::Put => event.kv.as_ref().is_none_or(lacks_numbers),
        EventType::Delete => event.kv.as_ref().is_none_or(|kv| kv.mod_revision == 0),
    };
    let lacks = events.iter().any(|event| lacks(event) || event.prev_kv.as_ref().is_some_and(lacks_numbers));
    lacks.then_some("an event without its revisions or version")
}

impl Gaps {
    /// Processes the next event. Returns a description of the gap if it lacks something that a cluster always sends.
    pub fn find(&mut self, event: &HistoryEvent) -> Option<&'static str> {
        match event {
            HistoryEvent::Invoke { op, request, .. } => self.open.insert(*op, request.clone()).and(None),
            HistoryEvent::Return { op, outcome } => {
                let (request, Outcome::Ok(response)) = (self.open.remove(op)?, outcome) else { return None };
                let gap = |(part, _): (Part<'_>, bool)| match part {
                    _ if part.shown().iter().any(lacks_numbers) => Some("a key without its revisions or version"),
                    Part::Range(_, Some(resp)) if resp.count == 0 && !resp.kvs.is_empty() => Some("no count"),
                    Part::Range(_, None) | Part::Put(_, None) | Part::Delete(_, None) => {
                        matches!(response, Response::Txn(txn) if txn.responses.is_empty()).then_some("no responses")
                    }
                    Part::Range(_, Some(pb::RangeResponse { header, .. }))
                    | Part::Put(_, Some(pb::PutResponse { header, .. }))
                    | Part::Delete(_, Some(pb::DeleteRangeResponse { header, .. })) => {
                        header.is_none_or(|header| header.revision == 0).then_some("a response without its header")
                    }
                };
                self.header(header_revision(response)?).or(parts(&request, Some(response)).into_iter().find_map(gap))
            }
            // The revision of a `created` response is needed only if the watcher has no start revision.
            HistoryEvent::WatchReceive { watcher, response }
                if response.created && self.uncreated.get(watcher).is_some_and(|(_, start)| *start > 0) =>
            {
                self.header(response.header.map_or(0, |header| header.revision));
                None
            }
            // When etcd cancels a watcher because of a compaction, its response has no revision.
            HistoryEvent::WatchReceive { response, .. } if !response.canceled => {
                self.header(response.header.map_or(0, |header| header.revision)).or(gap_in(&response.events))
            }
            HistoryEvent::Revision { events, .. } => gap_in(events),
            _ => None,
        }
    }

    fn header(&mut self, revision: Revision) -> Option<&'static str> {
        self.newest = self.newest.max(revision);
        (revision == 0).then_some("no header with a revision")
    }

    /// Synthesizes the `created` response that must have preceded `event`, if the recorder omitted it (client libraries
    /// hide it). The response asserts as little as possible.
    pub fn created_before(&mut self, event: &HistoryEvent) -> Option<HistoryEvent> {
        if let HistoryEvent::WatchOpen { watcher, request, .. } = event {
            self.uncreated.insert(*watcher, (request.watch_id, request.start_revision));
        }
        let HistoryEvent::WatchReceive { watcher, response } = event else { return None };
        let (asked_id, _) = self.uncreated.remove(watcher).filter(|_| !response.created)?;
        let first = response.events.first().and_then(|event| event.kv.as_ref());
        let resp = response.header.filter(|_| !response.canceled).map_or(1, |header| header.revision);
        let revision = first.map_or(resp, |kv| kv.mod_revision.saturating_sub(1));
        let header = Some(pb::ResponseHeader { revision, ..Default::default() });
        let watch_id = if response.watch_id < 0 { asked_id } else { response.watch_id };
        let response = pb::WatchResponse { header, watch_id, created: true, ..Default::default() };
        Some(HistoryEvent::WatchReceive { watcher: *watcher, response })
    }
}
