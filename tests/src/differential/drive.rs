//! Executes one differential run: sends each request to both servers and compares everything they return.

use std::time::{Duration, Instant};

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::mvccpb::Event;

use super::Settings;
use super::compare::{brief, difference, strip, stripped};
use super::counters::Counters;
use super::generate::Generator;
use super::known::{self, Counts, Known};
use super::options;
use super::prng::Prng;
use super::server::Server;
use super::step::{Answer, Step};
use super::stream::{Stream, Watcher};
use super::world::{STREAMS, World};

/// The watchers' events are compared at least once in this many steps.
const SETTLE_EVERY: u64 = 25;

/// Within this time, etcd's loop that syncs lagging watchers has run several times.
const SYNCED_AFTER: Duration = Duration::from_millis(500);

/// How long a lease may outlive its TTL of two seconds.
const EXPIRES_WITHIN: Duration = Duration::from_secs(30);

/// The interval at which a lease is polled until it expires.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A mismatch between the two servers.
#[derive(Debug)]
pub(super) enum Found {
    /// The responses differ, but the stores may still be equal, so the run continues.
    Difference(String),
    /// The servers have diverged, so nothing that follows can be compared.
    Divergence(String),
}

/// Both servers, and what their responses have shown about their state.
#[derive(Debug)]
pub(super) struct Run {
    seed: u64,
    members: usize,
    /// The index of the member that gets the request of the current step.
    place: usize,
    etcd: Server,
    detcd: Server,
    streams: Vec<Stream>,
    /// The reference watcher, which watches all keys from the first revision on.
    observer: Stream,
    /// The events that the reference watcher has received.
    history: Vec<Event>,
    /// The first Raft terms that etcd and detcd reported. `had_election` says whether either has changed since.
    terms: [u64; 2],
    had_election: bool,
    generator: Generator,
    world: World,
    /// The steps since the watchers' events were last compared.
    uncompared: Vec<Step>,
    /// How often options were used.
    pub counters: Counters,
    /// How often known differences were met.
    pub known: Counts,
}

impl Run {
    /// Starts a run on two fresh servers.
    pub async fn new(etcd: Server, detcd: Server, settings: &Settings) -> Result<Run, Found> {
        let Settings { seed, members, .. } = *settings;
        let open = |place| open(&etcd, &detcd, place);
        let (mut observer, streams) = (open(0), (0..STREAMS).map(|stream| open(stream % members)).collect());
        let everything = Bytes::from_static(b"\0");
        let create = pb::WatchCreateRequest {
            key: everything.clone(),
            range_end: everything,
            prev_kv: true,
            ..Default::default()
        };
        observer.send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await;
        let reply = observer.reply().await.map_err(Found::Divergence)?;
        assert!(reply.created && reply.watch_id == 0, "no observer: {reply:?}");
        Ok(Run {
            seed,
            members,
            place: 0,
            streams,
            observer,
            history: Vec::new(),
            terms: [0; 2],
            had_election: false,
            generator: Generator::new(seed),
            world: World::new(),
            uncompared: Vec::new(),
            counters: Counters::new(options::all()),
            known: Counts::new(),
            etcd,
            detcd,
        })
    }

    /// Draws the next step.
    pub fn next(&mut self) -> Step {
        self.generator.next(&self.world)
    }

    /// Performs step number `position`. The watch events that it causes may be compared only some steps later; the
    /// description of a difference then lists the steps in question.
    pub async fn perform(&mut self, position: u64, step: &Step) -> Result<(), Found> {
        if position.is_multiple_of(SETTLE_EVERY) {
            self.settle().await?;
        }
        self.uncompared.push(step.clone());
        self.place = match step {
            Step::Watch { stream, .. } | Step::Reopen { stream } => stream % self.members,
            _ => self.draw_place(position),
        };
        self.catch_up_member().await?;
        match step {
            Step::Call(request) => self.call(request).await,
            Step::Chunks(request) => self.chunks(request).await,
            Step::Watch { stream, request } => self.watch(*stream, request).await,
            Step::Reopen { stream } => {
                self.settle().await?;
                self.streams[*stream] = open(&self.etcd, &self.detcd, self.place);
                self.world.watchers[*stream].clear();
                Ok(())
            }
            Step::RevokeDrawn => {
                let revoke = |id| Request::LeaseRevoke(pb::LeaseRevokeRequest { id });
                let (etcd, detcd) = (revoke(self.etcd.drawn), revoke(self.detcd.drawn));
                let (etcd, detcd) = tokio::join!(self.etcd.ask(self.place, etcd), self.detcd.ask(self.place, detcd));
                self.compare(&revoke(0), etcd, detcd)
            }
            Step::AwaitExpiry { id } => self.await_expiry(*id).await,
        }
    }

    /// Draws the index of the member that gets the request at `position`. It is the same in both clusters.
    fn draw_place(&self, position: u64) -> usize {
        let place = Prng::new(!self.seed, position).below(self.members as u64);
        usize::try_from(place).expect("few members")
    }

    /// Makes the current member apply all acknowledged writes, by a linearizable read. Otherwise it might lag, and the
    /// two clusters' responses to local reads could differ.
    async fn catch_up_member(&mut self) -> Result<(), Found> {
        if self.members == 1 {
            return Ok(());
        }
        let read = pb::RangeRequest { key: Bytes::from_static(b"a"), count_only: true, ..Default::default() };
        let read = Request::Range(read);
        let (etcd, detcd) = tokio::join!(self.etcd.ask(self.place, read.clone()), self.detcd.ask(self.place, read));
        match difference(&stripped(etcd), &stripped(detcd)) {
            Some(text) => Err(Found::Divergence(format!("a linearizable read differs:\n{text}"))),
            None => Ok(()),
        }
    }

    /// Compares all events that the watchers have received.
    pub async fn settle(&mut self) -> Result<(), Found> {
        let seen = self.history.last().map_or(1, super::stream::mod_revision);
        if seen < self.world.head {
            let events = self.observer.observe(self.world.head).await.map_err(Found::Divergence)?;
            for event in &events {
                self.world.observe(event);
                let watchers = self.streams.iter_mut().flat_map(|stream| stream.watchers.values_mut());
                watchers.for_each(|watcher| watcher.expect(event));
            }
            self.history.extend(events);
        }
        for stream in 0..STREAMS {
            self.catch_up(stream).await?;
        }
        self.uncompared.clear();
        Ok(())
    }

    /// Lists the steps whose watch events have not been compared yet, one per line.
    pub fn uncompared(&self) -> String {
        self.uncompared.iter().fold(String::new(), |text, step| format!("{text}  {}\n", brief(step)))
    }

    /// Runs [`Run::settle`], and waits until no watcher lags. In etcd, even one without events is unsynced at first.
    async fn sync(&mut self) -> Result<(), Found> {
        self.settle().await?;
        if !self.streams.iter().flat_map(|stream| stream.watchers.values()).any(|watcher| watcher.lags) {
            return Ok(());
        }
        if self.history.is_empty() || self.world.head == self.world.compacted {
            // No event is certain to reach a probing watcher, so wait for a fixed time instead.
            tokio::time::sleep(SYNCED_AFTER).await;
        } else {
            // The watchers of one member catch up together, so probe one stream on each member.
            for stream in &mut self.streams[..self.members] {
                stream.sync(self.world.head).await.map_err(Found::Divergence)?;
            }
        }
        let watchers = self.streams.iter_mut().flat_map(|stream| stream.watchers.values_mut());
        watchers.for_each(|watcher| watcher.lags = false);
        Ok(())
    }

    async fn catch_up(&mut self, stream: usize) -> Result<(), Found> {
        let stream = &mut self.streams[stream];
        let counts = stream.catch_up().await.map_err(Found::Divergence)?;
        add(&mut self.known, counts);
        let has_fragments = stream.has_fragments();
        for watcher in stream.watchers.values_mut().filter(|watcher| watcher.has_received()) {
            watcher.take_options(has_fragments).into_iter().for_each(|option| self.counters.succeeded(option));
        }
        Ok(())
    }

    async fn call(&mut self, request: &Request) -> Result<(), Found> {
        if matches!(request, Request::Compact(_)) {
            // Whether a compaction cancels a lagging watcher depends on timing.
            self.sync().await?;
        }
        if matches!(request, Request::HashKv(_)) {
            // Comparing hashes needs the complete history, to know whether any key existed at their revision.
            self.settle().await?;
        }
        if let Some(unexecuted) = known::taken_by_etcd(request) {
            let answer = self.detcd.ask(self.place, request.clone()).await;
            if known::is_overlap(&answer) {
                add(&mut self.known, Counts::from([(Known::Overlap, 1)]));
                return match self.etcd.ask(self.place, unexecuted).await {
                    Err(refusal) if !known::has_another_reason(&refusal) => {
                        Err(Found::Difference(format!("only we were known to refuse this, but etcd says {refusal:?}")))
                    }
                    _ => Ok(()),
                };
            }
            let etcd = self.etcd.ask(self.place, request.clone()).await;
            return self.compare(request, etcd, answer);
        }
        let (etcd, detcd) =
            tokio::join!(self.etcd.ask(self.place, request.clone()), self.detcd.ask(self.place, request.clone()));
        if let (Request::Compact(compaction), Ok(_)) = (request, &etcd) {
            // etcd has the hash of a compaction only once it is finished, and only if the previous one was finished
            // before it began. So wait for it on each member, with a physical compaction at the same revision.
            let again = Request::Compact(pb::CompactionRequest { physical: true, ..*compaction });
            for place in 0..self.members {
                // It returns an error, but only after the first one has finished.
                let _ = self.etcd.ask(place, again.clone()).await;
            }
        }
        self.compare(request, etcd, detcd)
    }

    async fn chunks(&mut self, request: &pb::RangeRequest) -> Result<(), Found> {
        let (mut etcd, mut detcd) = tokio::join!(
            self.etcd.ask_chunks(self.place, request.clone()),
            self.detcd.ask_chunks(self.place, request.clone())
        );
        for chunk in [&mut etcd, &mut detcd].into_iter().flatten().flatten() {
            strip(&mut chunk.header);
        }
        options::count_chunks(&mut self.counters, &etcd);
        difference(&etcd, &detcd).map_or(Ok(()), |text| Err(Found::Difference(text)))
    }

    /// Detects an election from the terms in the two servers' responses.
    fn learn_terms(&mut self, answers: [&Answer; 2]) {
        for (known, answer) in self.terms.iter_mut().zip(answers) {
            let header = answer.as_ref().ok().and_then(Response::header);
            let term = header.map_or(0, |header| header.raft_term);
            self.had_election |= *known != 0 && term > *known;
            *known = (*known).max(term);
        }
    }

    fn compare(&mut self, request: &Request, etcd: Answer, detcd: Answer) -> Result<(), Found> {
        self.learn_terms([&etcd, &detcd]);
        let (mut etcd, mut detcd) = (stripped(etcd), stripped(detcd));
        let original = etcd.clone();
        add(&mut self.known, known::reconcile(request, &mut etcd, &mut detcd));
        if self.members > 1 {
            add(&mut self.known, known::reconcile_members(&mut etcd, &mut detcd));
            if self.had_election {
                add(&mut self.known, known::reconcile_elected(&etcd, &mut detcd));
            }
        }
        if let (Ok(Response::HashKv(etcd)), Ok(Response::HashKv(detcd))) = (&mut etcd, &detcd) {
            self.reconcile_hashes_of_nothing(etcd, detcd);
        }
        if let Some(text) = difference(&etcd, &detcd) {
            return Err(Found::Difference(text));
        }
        options::count(&mut self.counters, request, &original, self.world.head, self.world.compacted);
        self.world.learn(request, &original);
        Ok(())
    }

    /// See [`Known::HashOfEmpty`].
    fn reconcile_hashes_of_nothing(&mut self, etcd: &mut pb::HashKvResponse, detcd: &pb::HashKvResponse) {
        if etcd.hash == detcd.hash || self.world.compacted <= 0 {
            return;
        }
        if known::is_empty_at(&self.history, detcd.hash_revision) {
            etcd.hash = detcd.hash;
            add(&mut self.known, Counts::from([(Known::HashOfEmpty, 1)]));
        }
    }

    async fn watch(&mut self, stream: usize, request: &pb::WatchRequest) -> Result<(), Found> {
        match request.request_union {
            // etcd does not answer a progress request while any watcher of the stream lags.
            Some(RequestUnion::ProgressRequest(_)) => self.sync().await?,
            _ => self.settle().await?,
        }
        self.streams[stream].send(request.clone()).await;
        // A request without content gets no reply.
        let Some(request) = &request.request_union else { return Ok(()) };
        match request {
            RequestUnion::CreateRequest(create) => self.created(stream, create).await,
            RequestUnion::CancelRequest(cancel) => {
                let is_known = self.streams[stream].watchers.contains_key(&cancel.watch_id);
                self.counters.asked("watch cancel");
                // An unknown watcher is canceled without a reply (contract, section 1.2).
                if is_known {
                    self.streams[stream].reply().await.map_err(Found::Divergence)?;
                    self.forget(stream, cancel.watch_id);
                    self.counters.succeeded("watch cancel");
                }
                Ok(())
            }
            RequestUnion::ProgressRequest(_) => self.progress(stream).await,
        }
    }

    fn forget(&mut self, stream: usize, watch_id: i64) {
        self.streams[stream].watchers.remove(&watch_id);
        self.world.watchers[stream].remove(&watch_id);
    }

    async fn created(&mut self, stream: usize, create: &pb::WatchCreateRequest) -> Result<(), Found> {
        let (head, compacted) = (self.world.head, self.world.compacted);
        let options = options::of_watcher(create, head, compacted);
        options.iter().for_each(|option| self.counters.asked(option));
        let reply = self.streams[stream].reply().await.map_err(Found::Divergence)?;
        if reply.canceled {
            return Ok(());
        }
        if options.contains(&options::NOTHING) {
            // This watcher filters out all events, so its creation already counts as a success.
            self.counters.succeeded(options::NOTHING);
        }
        if (1..compacted).contains(&create.start_revision) {
            return self.compacted(stream, reply.watch_id).await;
        }
        let watcher = Watcher::new(create.clone(), options, head, &self.history);
        self.streams[stream].watchers.insert(reply.watch_id, watcher);
        self.world.watchers[stream].insert(reply.watch_id);
        self.catch_up(stream).await
    }

    /// Handles a new watcher that starts before the compacted revision: the server cancels it. The client then cancels
    /// it, too, and gets a reply.
    async fn compacted(&mut self, stream: usize, watch_id: i64) -> Result<(), Found> {
        let watched = &mut self.streams[stream];
        let canceled = watched.reply().await.map_err(Found::Divergence)?;
        if canceled.watch_id != watch_id || !canceled.canceled || canceled.compact_revision != self.world.compacted {
            return Err(Found::Divergence(format!("the watcher is not canceled for the compaction: {canceled:?}")));
        }
        self.counters.succeeded("watch from before it");
        let cancel = pb::WatchCancelRequest { watch_id };
        watched.send(pb::WatchRequest { request_union: Some(RequestUnion::CancelRequest(cancel)) }).await;
        let reply = watched.reply().await.map_err(Found::Divergence)?;
        match reply.canceled && reply.watch_id == watch_id {
            true => Ok(()),
            false => Err(Found::Divergence(format!("a cancel is answered with {reply:?}"))),
        }
    }

    /// Handles a progress request. It is answered if the stream has watchers and none of them starts at a future
    /// revision (contract, section 1.2).
    async fn progress(&mut self, stream: usize) -> Result<(), Found> {
        let head = self.world.head;
        let watched = &mut self.streams[stream];
        let early = watched.watchers.values().any(|watcher| watcher.is_early(head));
        let watchers = !watched.watchers.is_empty();
        self.counters.asked("watch progress request");
        if watchers && !early {
            watched.reply().await.map_err(Found::Divergence)?;
            self.counters.succeeded("watch progress request");
        } else {
            // No reply is due now. But a server that handled the request only after the next write might send one.
            watched.await_earlier_requests().await.map_err(Found::Divergence)?;
        }
        Ok(())
    }

    /// Sends no writes until the lease has expired on both servers, and then learns which keys that deleted.
    async fn await_expiry(&mut self, id: i64) -> Result<(), Found> {
        let begin = Instant::now();
        for server in [&mut self.etcd, &mut self.detcd] {
            loop {
                let request = pb::LeaseTimeToLiveRequest { id, keys: false };
                let answer = server.ask(self.place, Request::LeaseTimeToLive(request)).await;
                if matches!(&answer, Ok(Response::LeaseTimeToLive(response)) if response.granted_ttl == 0) {
                    break;
                }
                if begin.elapsed() > EXPIRES_WITHIN {
                    return Err(Found::Divergence(format!("lease {id} does not end on {server:?}: {answer:?}")));
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        self.catch_up_member().await?;
        self.world.leases.remove(&id);
        self.counters.count("lease expiry", true);
        self.call(&Request::LeaseLeases(pb::LeaseLeasesRequest {})).await?;
        let key = Bytes::from_static(b"a/");
        let range_end = Bytes::from_static(b"\0");
        self.call(&Request::Range(pb::RangeRequest { key, range_end, ..Default::default() })).await
    }
}

/// Opens a watch stream to the member at `place` in both clusters.
fn open(etcd: &Server, detcd: &Server, place: usize) -> Stream {
    Stream::new(etcd.open_watch(place), detcd.open_watch(place))
}

fn add(known: &mut Counts, more: Counts) {
    for (difference, times) in more {
        *known.entry(difference).or_default() += times;
    }
}
