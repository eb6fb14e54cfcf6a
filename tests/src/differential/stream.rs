//! A watch stream opened on both servers, and the watchers created on it.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::mvccpb::{Event, event::EventType};

use super::compare::{difference, pretty, stripped_reply};
use super::feed::{Feed, Received};
use super::known::{Counts, Known};
use super::options::FRAGMENT;

/// How long a server may take to send an expected watch response.
const RECEIVED_WITHIN: Duration = Duration::from_secs(10);

/// The watch ID of the probe, a temporary watcher that shows when a stream has caught up. No other watcher uses it.
const PROBE: i64 = 8_000_000;

/// The interval at which a stream is polled for responses.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// A watcher, and the events that it has yet to receive.
#[derive(Debug)]
pub(super) struct Watcher {
    create: pb::WatchCreateRequest,
    /// The store's revision when the watcher was created. Events up to it come from the history.
    created_at: i64,
    /// The first revision that the watcher receives.
    start: i64,
    /// Whether it may still be unsynced in etcd, which syncs such watchers every 100 ms.
    pub lags: bool,
    expected: VecDeque<Event>,
    received: u64,
    /// Its request's options, which count as successful once it receives events.
    options: Vec<&'static str>,
}

impl Watcher {
    /// Creates a watcher at revision `created_at`. `history` has all events up to that revision.
    pub fn new(
        create: pb::WatchCreateRequest,
        options: Vec<&'static str>,
        created_at: i64,
        history: &[Event],
    ) -> Watcher {
        let start = if create.start_revision == 0 { created_at + 1 } else { create.start_revision };
        let mut watcher = Watcher {
            create,
            created_at,
            start,
            lags: start <= created_at,
            expected: VecDeque::new(),
            received: 0,
            options,
        };
        let first = history.partition_point(|event| mod_revision(event) < start);
        for event in &history[first..] {
            watcher.expect(event);
        }
        watcher
    }

    /// Adds `event` to the expected ones if it matches the watcher's request.
    pub fn expect(&mut self, event: &Event) {
        let unwanted = if event.r#type() == EventType::Put { FilterType::Noput } else { FilterType::Nodelete };
        let Some(pair) = &event.kv else { return };
        let is_due = pair.mod_revision >= self.start;
        if is_due && !self.create.filters.contains(&(unwanted as i32)) && self.watches(&pair.key) {
            self.expected.push_back(event.clone());
        }
    }

    fn watches(&self, key: &Bytes) -> bool {
        let (start, end) = (&self.create.key, &self.create.range_end);
        match end.as_ref() {
            [] if start.is_empty() => key.as_ref() == [0],
            [] => key == start,
            [0] => key >= start,
            _ => key >= start && key < end,
        }
    }

    /// Returns whether the watcher starts at a future revision.
    pub fn is_early(&self, head: i64) -> bool {
        self.create.start_revision > head
    }

    /// Removes and returns the options that now count as successful. `fragment` does so only if there were fragments.
    pub fn take_options(&mut self, has_fragments: bool) -> Vec<&'static str> {
        let is_shown = |option: &&str| has_fragments || *option != FRAGMENT;
        let (shown, rest) = std::mem::take(&mut self.options).into_iter().partition(is_shown);
        self.options = rest;
        shown
    }

    /// Returns whether the watcher has received any event.
    pub fn has_received(&self) -> bool {
        self.received > 0
    }
}

/// Returns the revision of an event.
pub(super) fn mod_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |pair| pair.mod_revision)
}

/// Removes [`Known::HeaderOfHistory`] from an event of a watcher that lags.
fn reconcile_header(etcd: &mut Received, detcd: &Received, counts: &mut Counts) {
    let at = mod_revision(&etcd.event);
    if at == mod_revision(&detcd.event) && (at..etcd.header_revision).contains(&detcd.header_revision) {
        *counts.entry(Known::HeaderOfHistory).or_default() += 1;
        etcd.header_revision = detcd.header_revision;
    }
}

/// A pair of watch streams, one to etcd and one to detcd, that get the same requests.
#[derive(Debug)]
pub(super) struct Stream {
    etcd: Feed,
    detcd: Feed,
    /// The stream's watchers, by watch ID.
    pub watchers: BTreeMap<i64, Watcher>,
}

impl Stream {
    /// Creates a stream without watchers.
    pub fn new(etcd: Feed, detcd: Feed) -> Stream {
        Stream { etcd, detcd, watchers: BTreeMap::new() }
    }

    /// Sends `request` to both servers.
    pub async fn send(&self, request: pb::WatchRequest) {
        tokio::join!(self.etcd.send(request.clone()), self.detcd.send(request));
    }

    /// Returns whether both servers have sent fragments.
    pub fn has_fragments(&self) -> bool {
        self.etcd.fragments > 0 && self.detcd.fragments > 0
    }

    /// Polls until `is_there` holds, for at most `within`. Returns whether it does.
    async fn wait(&mut self, within: Duration, mut is_there: impl FnMut(&Stream) -> bool) -> bool {
        let begin = Instant::now();
        loop {
            self.etcd.drain();
            self.detcd.drain();
            if is_there(self) {
                return true;
            }
            if begin.elapsed() > within {
                return false;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the next response without events, on which both servers must agree.
    ///
    /// # Errors
    /// Fails if a server does not reply, if the replies differ, or if the stream has ended.
    pub async fn reply(&mut self) -> Result<pb::WatchResponse, String> {
        self.wait(RECEIVED_WITHIN, |stream| !stream.etcd.replies.is_empty() && !stream.detcd.replies.is_empty()).await;
        let etcd = self.etcd.replies.pop_front().map(stripped_reply);
        let detcd = self.detcd.replies.pop_front().map(stripped_reply);
        match difference(&etcd, &detcd) {
            Some(text) => Err(format!("the replies on the stream differ:\n{text}")),
            None => etcd
                .ok_or_else(|| format!("neither replies within {RECEIVED_WITHIN:?}"))?
                .map_err(|refusal| format!("the stream has ended: {refusal:?}")),
        }
    }

    /// Returns the events of the reference watcher, whose ID is 0, up to revision `head`.
    ///
    /// # Errors
    /// Fails if the servers' events differ, or do not reach `head` in time.
    pub async fn observe(&mut self, head: i64) -> Result<Vec<Event>, String> {
        let reached = |feed: &Feed| {
            let events = feed.events.get(&0).and_then(VecDeque::back);
            events.is_some_and(|received| mod_revision(&received.event) >= head)
        };
        let is_there = self.wait(RECEIVED_WITHIN, |stream| reached(&stream.etcd) && reached(&stream.detcd)).await;
        let etcd = self.etcd.events_of(0);
        let detcd = self.detcd.events_of(0);
        if let Some(text) = difference(&etcd, &detcd) {
            return Err(format!("the events of the observer differ:\n{text}"));
        }
        if !is_there {
            return Err(format!("the observer receives no event of revision {head} within {RECEIVED_WITHIN:?}"));
        }
        Ok(etcd.into_iter().map(|received| received.event).collect())
    }

    /// Waits until no watcher on this member lags. It creates a probe that starts at `head`, which must have events:
    /// etcd syncs all lagging watchers together, so they are synced once the probe gets those events.
    ///
    /// # Errors
    /// Fails if the replies differ or do not arrive.
    pub async fn sync(&mut self, head: i64) -> Result<(), String> {
        let everything = Bytes::from_static(b"\0");
        let create = pb::WatchCreateRequest {
            key: everything.clone(),
            range_end: everything,
            start_revision: head,
            watch_id: PROBE,
            ..Default::default()
        };
        let request = |union| pb::WatchRequest { request_union: Some(union) };
        self.send(request(RequestUnion::CreateRequest(create))).await;
        self.reply().await?;
        if !self.wait(RECEIVED_WITHIN, |stream| stream.etcd.waiting(PROBE) > 0 && stream.detcd.waiting(PROBE) > 0).await
        {
            let received = (self.etcd.waiting(PROBE), self.detcd.waiting(PROBE));
            return Err(format!("a new watcher gets {received:?} events of revision {head} from (etcd, detcd)"));
        }
        self.send(request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: PROBE }))).await;
        self.reply().await?;
        self.etcd.events_of(PROBE);
        self.detcd.events_of(PROBE);
        Ok(())
    }

    /// Waits until both servers have handled all requests on this stream, by creating and canceling a watcher.
    ///
    /// # Errors
    /// Fails if the replies differ or do not arrive.
    pub async fn await_earlier_requests(&mut self) -> Result<(), String> {
        let create = pb::WatchCreateRequest { key: Bytes::from_static(b"\0"), watch_id: PROBE, ..Default::default() };
        let cancel = pb::WatchCancelRequest { watch_id: PROBE };
        for request in [RequestUnion::CreateRequest(create), RequestUnion::CancelRequest(cancel)] {
            self.send(pb::WatchRequest { request_union: Some(request) }).await;
            let reply = self.reply().await?;
            if reply.watch_id != PROBE {
                return Err(format!("both reply without being asked: {}", pretty(&reply)));
            }
        }
        Ok(())
    }

    /// Waits until every watcher has received its expected events, and compares them.
    ///
    /// # Errors
    /// Fails if the events differ between the servers, or from those of the reference watcher.
    pub async fn catch_up(&mut self) -> Result<Counts, String> {
        let is_complete = |feed: &Feed, stream: &Stream| {
            stream.watchers.iter().all(|(id, watcher)| feed.waiting(*id) >= watcher.expected.len())
        };
        self.wait(RECEIVED_WITHIN, |stream| is_complete(&stream.etcd, stream) && is_complete(&stream.detcd, stream))
            .await;
        if let Some(reply) = self.etcd.replies.pop_front() {
            return Err(format!("etcd replies without being asked: {}", pretty(&reply)));
        }
        if let Some(reply) = self.detcd.replies.pop_front() {
            return Err(format!("detcd replies without being asked: {}", pretty(&reply)));
        }
        let mut counts = Counts::new();
        for (id, watcher) in &mut self.watchers {
            let (mut etcd, detcd) = (self.etcd.events_of(*id), self.detcd.events_of(*id));
            watcher.reconcile(&mut etcd, &detcd, &mut counts);
            if let Some(text) = difference(&etcd, &detcd) {
                return Err(format!("the events of watcher {id} ({:?}) differ:\n{text}", watcher.create));
            }
            watcher.judge(&detcd).map_err(|text| format!("watcher {id} ({:?}): {text}", watcher.create))?;
        }
        for (name, feed) in [("etcd", &self.etcd), ("detcd", &self.detcd)] {
            if let Some((id, events)) = feed.events.first_key_value() {
                return Err(format!("{name} tells events of watcher {id}, which does not exist: {events:?}"));
            }
        }
        Ok(counts)
    }
}

impl Watcher {
    /// Applies [`reconcile_header`] to each pair of events.
    fn reconcile(&self, etcd: &mut [Received], detcd: &[Received], counts: &mut Counts) {
        for (etcd, detcd) in etcd.iter_mut().zip(detcd) {
            if self.lags || mod_revision(&etcd.event) <= self.created_at {
                reconcile_header(etcd, detcd, counts);
            }
        }
    }

    /// Compares the events on which both servers agree with those that the reference watcher predicts.
    fn judge(&mut self, received: &[Received]) -> Result<(), String> {
        let identity = |event: &Event| (event.r#type, event.kv.clone());
        let received: Vec<_> = received.iter().map(|received| identity(&received.event)).collect();
        let expected: Vec<_> = self.expected.drain(..).map(|event| identity(&event)).collect();
        self.received += received.len() as u64;
        match difference(&expected, &received) {
            None => Ok(()),
            Some(text) => Err(format!("both tell the same, but not what the observer saw (-):\n{text}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::mvccpb::KeyValue;

    use super::*;

    fn event(key: &'static str, mod_revision: i64, kind: EventType) -> Event {
        let kv = KeyValue { key: Bytes::from_static(key.as_bytes()), mod_revision, ..Default::default() };
        Event { r#type: kind as i32, kv: Some(kv), prev_kv: None }
    }

    fn history() -> Vec<Event> {
        let kinds = [EventType::Put, EventType::Put, EventType::Delete, EventType::Put];
        let keys = ["a", "b", "a", "c"];
        (2..).zip(kinds).zip(keys).map(|((at, kind), key)| event(key, at, kind)).collect()
    }

    fn expected(create: pb::WatchCreateRequest) -> Vec<i64> {
        let watcher = Watcher::new(create, Vec::new(), 5, &history());
        watcher.expected.iter().map(mod_revision).collect()
    }

    fn create(key: &'static [u8], range_end: &'static [u8]) -> pb::WatchCreateRequest {
        let (key, range_end) = (Bytes::from_static(key), Bytes::from_static(range_end));
        pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() }
    }

    #[test]
    fn a_watcher_expects_what_the_contract_promises_it() {
        assert_eq!(expected(create(b"a", b"")), [2, 4]);
        assert_eq!(expected(create(b"a", b"c")), [2, 3, 4]);
        assert_eq!(expected(create(b"b", b"\0")), [3, 5]);
        assert_eq!(expected(create(b"", b"\0")), [2, 3, 4, 5]);
        assert_eq!(expected(create(b"", b"")), [0i64; 0]);
        assert_eq!(expected(pb::WatchCreateRequest { start_revision: 4, ..create(b"a", b"") }), [4]);
        assert_eq!(expected(pb::WatchCreateRequest { start_revision: 0, ..create(b"a", b"") }), [0i64; 0]);
        let filters = vec![FilterType::Noput as i32];
        assert_eq!(expected(pb::WatchCreateRequest { filters, ..create(b"a", b"z") }), [4]);
    }

    #[test]
    fn a_header_may_be_between_its_event_and_that_of_etcd() {
        let received = |header_revision| Received { event: event("a", 5, EventType::Put), header_revision };
        let known = |theirs, ours| {
            let (mut etcd, detcd, mut counts) = (received(theirs), received(ours), Counts::new());
            reconcile_header(&mut etcd, &detcd, &mut counts);
            assert_eq!(etcd == detcd, theirs == ours || !counts.is_empty());
            counts.into_keys().next()
        };
        assert_eq!(known(9, 5), Some(Known::HeaderOfHistory));
        assert_eq!(known(5, 6), None);
        assert_eq!(known(9, 4), None, "a header is not before its events");
        assert_eq!(known(5, 5), None);
    }
}
