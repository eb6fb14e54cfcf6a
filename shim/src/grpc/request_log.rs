//! Measures each unary request to the node, and logs those that are slow, large or rejected for a reason that the
//! operator has to fix. A line names the keys, the user and the sizes, but never values or passwords.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::Instant;
use detcd_core::api::planner::Totals;
use detcd_core::api::{Request, Response, Status, validate};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::state_machine::ReadError;
use detcd_wire::{Pieces, Reply, grpc};
use futures_util::StreamExt as _;
use prost::Message;

use super::routes::METHODS;
use super::stranded::Library;
use super::{CallMetadata, SHORT_BYTES_MAX, Services};
use crate::driver::stages::{Stage, StageTimes, Stages};
use crate::load::report::Client;
use crate::load::{Exchange, Load};
use crate::logging::advice::{FOLLOW_ALARM, FREE_MEMORY, FREE_SPACE};
use crate::logging::{limited, request_text};
use crate::metrics::READ_ONLY_TXN;
use crate::os::socket::origin;
use crate::traces::Span;

/// A request of at least this size is logged as large.
const LARGE_REQUEST_BYTES: usize = 1 << 20;
/// A response with this many bytes of keys and values is large. One value within the default request limit is not.
pub(super) const LARGE_RESPONSE_BYTES: usize = 2 << 20;
/// The reason in the log line about a large response.
pub(super) const LARGE_RESPONSE: &str = "large response; the client should set a limit or read a narrower range";
/// A response with this many keys is large. Kubernetes' largest pages are not.
const LARGE_RESPONSE_KEYS: usize = 10_001;
/// A request that deletes this many keys is large.
const LARGE_DELETE_KEYS: u64 = 1_000;

/// A request in progress. If it is dropped before [`Observed::finish`], its client has given up.
pub(super) struct Observed<'a> {
    services: &'a Arc<Services>,
    pub(super) metadata: &'a CallMetadata,
    stages: &'a Stages,
    span: Option<Span>,
    /// The method name, which is the last part of the gRPC path. Its letter case may differ.
    method: &'static str,
    /// The encoded request.
    pub(super) message: Bytes,
    began: Instant,
    /// The request's [`Request::name`], from its submission to the node until it finishes.
    name: Option<&'static str>,
    is_read_only_txn: bool,
}

/// A long response that is being sent. Dropping it logs the request, if sending has made it slow.
struct Sending {
    services: Arc<Services>,
    metadata: CallMetadata,
    method: &'static str,
    message: Bytes,
    name: &'static str,
    began: Instant,
    totals: Totals,
    length: usize,
    unsent_bytes: usize,
}

/// The number and size of the keys and values in a response.
#[derive(Default)]
struct Contents(Totals);

/// The response to a request.
#[derive(Clone, Copy)]
enum Responded<'a> {
    Whole(&'a Response),
    /// A response that is not encoded yet, with its length.
    Planned(Totals, usize),
}

impl Services {
    /// Returns the name of the user behind a call, for a log line.
    pub(super) fn user_name(&self, metadata: &CallMetadata) -> Option<String> {
        let caller = self.calls.view().auth().identify(&self.users.caller(&metadata.credentials));
        request_text::user(&caller).map(str::to_string)
    }

    /// Returns the client behind a call, for the console's statistics.
    pub(super) fn client(&self, metadata: &CallMetadata) -> Client {
        let user = self.calls.published().auth_enabled().then(|| self.user_name(metadata)).flatten();
        Client { user: user.unwrap_or_default(), address: metadata.credentials.address() }
    }

    /// Adds a call that is not a single request to the node to the console's statistics.
    pub(super) fn count_call(&self, metadata: &CallMetadata, message: &Bytes) {
        if let Some(load) = self.load.get() {
            let exchange = Exchange::request(message.len());
            load.record(exchange, self.calls.host().now().as_nanos(), || self.client(metadata), || None);
        }
    }

    /// Notes for the console that the client has granted or renewed a lease.
    pub(super) fn note_lease(&self, metadata: &CallMetadata, lease: i64) {
        if let Some(load) = self.load.get() {
            load.record_lease(lease, metadata.credentials.address(), || self.client(metadata));
        }
    }

    /// Starts to measure the request in `message`, and gives the call its record of stages.
    pub(super) fn measure<'a>(
        self: &'a Arc<Self>,
        metadata: &'a mut CallMetadata,
        method: &'static str,
        message: Bytes,
    ) -> Observed<'a> {
        let began = self.calls.host().now();
        metadata.stages = Some(Stages::new(began));
        let stages = metadata.stages.as_ref().expect("it is set");
        Observed {
            services: self,
            metadata,
            stages,
            span: None,
            method,
            message,
            began,
            name: None,
            is_read_only_txn: false,
        }
    }
}

impl Observed<'_> {
    /// Notes that `request` goes to the node, and returns it.
    pub(super) fn submit(&mut self, request: Request) -> Request {
        self.name = Some(request.name());
        self.span = self.metadata.trace.as_ref().and_then(|parent| parent.request(&request));
        self.is_read_only_txn = matches!(&request, Request::Txn(txn) if validate::is_read_only(txn));
        request
    }

    /// Returns whether a stranded member has refused the request, and has recovered while it was held.
    pub(super) async fn is_worth_repeating(&self, why: Status) -> bool {
        // Boxed, so that the future of a get stays small.
        let Observed { services, metadata, began, message, .. } = self;
        Box::pin(services.outlasts_stranding(metadata, metadata.library, why, *began, message.len())).await
    }

    /// Records the result of the request, and returns it.
    pub(super) fn finish(&mut self, result: Result<Response, Status>) -> Result<Response, Status> {
        if let (Some(span), Ok(response)) = (&mut self.span, &result) {
            span.set_response(response);
        }
        self.record(Some(result.as_ref().map(Responded::Whole).map_err(|why| *why)));
        result
    }

    /// Like [`Observed::finish`], for a response that is encoded later.
    pub(super) fn finish_planned(
        &mut self,
        result: Result<(Box<dyn Reply>, Totals), ReadError>,
    ) -> Result<Box<dyn Reply>, ReadError> {
        let responded = result.as_ref().map(|(reply, totals)| Responded::Planned(*totals, reply.length()));
        let name = self.name.unwrap_or_default();
        self.record(Some(responded.map_err(ReadError::status)));
        let (mut reply, totals) = result?;
        let length = reply.length();
        let Some(mut pieces) = reply.take_pieces() else { return Ok(reply) };
        self.stages.enter(Stage::Send, self.services.calls.host().now());
        let mut sending = Sending {
            services: Arc::clone(self.services),
            metadata: self.metadata.clone(),
            method: self.method,
            message: self.message.clone(),
            name,
            began: self.began,
            totals,
            length,
            unsent_bytes: length,
        };
        // detcd's commands do read a status that interrupts a message, and need its text.
        let may_reset = self.metadata.library != Library::Own;
        let adapt = move |why: grpc::Status| grpc::Status { resets_stream: why.resets_stream && may_reset, ..why };
        let pieces = futures_util::stream::poll_fn(move |context| pieces.poll_piece(context).map_err(adapt));
        Ok(Pieces::in_parts(length, pieces.inspect(move |piece| sending.count(piece.as_deref().ok()))).into_reply())
    }

    /// Estimates the keys of a read whose client has given up. Its scan may go on, but reports to nobody.
    fn abandoned_scan(&self, name: &str) -> u64 {
        if self.message.len() > SHORT_BYTES_MAX {
            return 0;
        }
        match Request::decode(name, self.message.clone()) {
            Some(Request::Range(range)) => self.services.calls.view().keys_to_scan(&range),
            _ => 0,
        }
    }

    fn record(&mut self, result: Option<Result<Responded<'_>, Status>>) {
        let (Some(name), Some(stats)) = (self.name.take(), self.services.stats.get()) else { return };
        let now = self.services.calls.host().now();
        let took = now - self.began;
        let times = &self.stages.times(now);
        stats.requests.record_stages(times);
        if let Some(call) = &self.metadata.trace {
            self.span.take().as_ref().map(Span::as_parent).as_ref().unwrap_or(call).add_stages(times);
        }
        let response = result.and_then(Result::ok);
        stats.requests.record(if self.is_read_only_txn { READ_ONLY_TXN } else { name }, response.is_some(), took);
        let mut contents = response.map(Contents::of).unwrap_or_default();
        contents.0.scanned += contents.0.deleted;
        if result.is_none() && !times.of(Stage::Read).is_zero() {
            contents.0.scanned = self.abandoned_scan(name);
        }
        if contents.0.scanned > 0 {
            stats.requests.scanned_keys.inc_by(contents.0.scanned);
        }
        let Observed { services, metadata, method, ref message, began, is_read_only_txn, .. } = *self;
        let subject = Subject { services, metadata, method, message, began, is_read_only_txn };
        let line = Line { observed: subject, name, took, times, result, contents: &contents.0 };
        if let Some(load) = self.services.load.get() {
            line.add_to(load, took > stats.slow_after);
        }
        if name == "range" || self.is_read_only_txn {
            stats.requests.apply.ranges.inc_by(contents.0.ranges);
            if contents.0.ranges > 1 {
                stats.requests.apply.txns.inc();
            }
            if took > stats.slow_read_after {
                stats.requests.apply.slow.inc();
                line.log_slow_read(stats.slow_read_after);
            }
        }
        if let Some(reason) = contents.why_large(self.message.len()) {
            stats.requests.large.inc();
            limited!(1, |more| line.log_stats(reason, more));
        } else if took > stats.slow_after {
            limited!(5, |more| line.log_stats("slower than --warning-unary-request-duration", more));
        }
        match result {
            Some(Ok(Responded::Whole(Response::Defragment(_)))) => limited!(1, info, "finished defragment"),
            Some(Ok(Responded::Whole(Response::LeaseGrant(lease)))) => {
                self.services.note_lease(self.metadata, lease.id);
                let view = self.services.calls.view();
                self.services.holders.leases.granted(lease.id, &view, || self.services.client(self.metadata));
            }
            Some(Err(why)) => {
                if name == "member_promote" {
                    stats.requests.count_failed_promotion(why);
                }
                line.log_rejection(why);
            }
            _ => {}
        }
    }
}

impl Drop for Observed<'_> {
    fn drop(&mut self) {
        self.record(None);
    }
}

impl Sending {
    fn count(&mut self, piece: Option<&[Bytes]>) {
        self.unsent_bytes -= piece.unwrap_or_default().iter().map(Bytes::len).sum::<usize>();
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let Sending { services, metadata, method, message, name, began, totals, length, unsent_bytes } = &*self;
        let (Some(stats), Some(stages)) = (services.stats.get(), &metadata.stages) else { return };
        let now = services.calls.host().now();
        let times = &stages.times(now);
        if times.of(Stage::Send) > stats.slow_after {
            let observed = Subject { services, metadata, method, message, began: *began, is_read_only_txn: false };
            let result = (*unsent_bytes == 0).then_some(Ok(Responded::Planned(*totals, *length)));
            let line = Line { observed, name, took: now - *began, times, result, contents: totals };
            limited!(1, |more| line.log_stats("the response was slow to send; check the client and its link", more));
        }
    }
}

impl Contents {
    fn of(responded: Responded<'_>) -> Contents {
        let response = match responded {
            Responded::Whole(response) => response,
            Responded::Planned(totals, _) => return Contents(totals),
        };
        let mut contents = Contents::default();
        match response {
            Response::Range(range) => contents.add_range(range),
            Response::DeleteRange(delete) => contents.add_delete(delete),
            Response::Put(put) => contents.add_put(put),
            Response::Txn(txn) => contents.add_txn(txn),
            _ => {}
        }
        contents
    }

    fn add_keys(&mut self, keys: &[KeyValue]) {
        self.0.keys += keys.len();
        self.0.bytes += keys.iter().map(|one| one.key.len() + one.value.len()).sum::<usize>();
    }

    fn add_range(&mut self, range: &pb::RangeResponse) {
        self.0.ranges += 1;
        self.0.scanned += range.kvs.len() as u64;
        self.add_keys(&range.kvs);
    }

    fn add_put(&mut self, put: &pb::PutResponse) {
        self.0.bytes += put.prev_kv.as_ref().map_or(0, |one| one.key.len() + one.value.len());
    }

    fn add_delete(&mut self, delete: &pb::DeleteRangeResponse) {
        self.0.deleted += delete.deleted.unsigned_abs();
        self.add_keys(&delete.prev_kvs);
    }

    fn add_txn(&mut self, txn: &pb::TxnResponse) {
        for response in txn.responses.iter().flat_map(|operation| &operation.response) {
            match response {
                OpResponse::ResponseRange(range) => self.add_range(range),
                OpResponse::ResponseDeleteRange(delete) => self.add_delete(delete),
                OpResponse::ResponseTxn(nested) => self.add_txn(nested),
                OpResponse::ResponsePut(put) => self.add_put(put),
            }
        }
    }

    fn why_large(&self, request_bytes: usize) -> Option<&'static str> {
        if self.0.deleted >= LARGE_DELETE_KEYS {
            Some("deleted many keys")
        } else if self.0.keys >= LARGE_RESPONSE_KEYS || self.0.bytes >= LARGE_RESPONSE_BYTES {
            Some(LARGE_RESPONSE)
        } else {
            (request_bytes >= LARGE_REQUEST_BYTES).then_some("large request")
        }
    }
}

/// The call that a line is about.
struct Subject<'a> {
    services: &'a Services,
    metadata: &'a CallMetadata,
    method: &'static str,
    message: &'a Bytes,
    began: Instant,
    is_read_only_txn: bool,
}

/// A finished request, as the subject of a log line. Its methods are slow, so they run only behind a rate limit.
struct Line<'a> {
    observed: Subject<'a>,
    name: &'static str,
    took: Duration,
    times: &'a StageTimes,
    result: Option<Result<Responded<'a>, Status>>,
    contents: &'a Totals,
}

impl Line<'_> {
    /// Adds the request to the console's statistics, which describe it only if they sample it.
    fn add_to(&self, load: &Load, is_slow: bool) {
        let Subject { services, metadata, message, began, .. } = self.observed;
        let text = || match message.len() <= SHORT_BYTES_MAX {
            true => format!("{} {}", self.name, self.request()),
            false => format!("{} of {} bytes", self.name, message.len()),
        };
        let sent_bytes = match self.result {
            Some(Ok(Responded::Whole(Response::LeaseTimeToLive(lease)))) => lease.keys.iter().map(Bytes::len).sum(),
            // The planner's totals omit the previous values of puts.
            Some(Ok(Responded::Planned(_, length))) if self.name == "txn" && !self.observed.is_read_only_txn => length,
            _ => self.contents.bytes,
        };
        let exchange = Exchange { sent_bytes, scanned_keys: self.contents.scanned, ..Exchange::request(message.len()) };
        let nonce = began.as_nanos() ^ (u64::from(self.took.subsec_nanos()) << 32);
        load.record(exchange, nonce, || services.client(metadata), || Some(text()));
        if is_slow {
            load.record_slow(self.took, self.error(), || (services.client(metadata), text()));
        }
    }

    fn log_stats(&self, reason: &str, more: Option<u64>) {
        let is_method = |path: &&str| {
            path.rsplit_once('/').is_some_and(|(_, method)| method.eq_ignore_ascii_case(self.observed.method))
        };
        tracing::warn!(
            reason,
            "time spent" = ?self.took,
            stages = %self.times,
            remote = self.remote(),
            user = self.user(),
            "response type" = METHODS.iter().map(|row| row.path).find(is_method),
            "request size" = self.observed.message.len(),
            "response count" = self.contents.deleted.max(self.contents.keys as u64),
            "response size" = self.response_bytes(),
            "keys scanned" = self.contents.scanned,
            "request content" = self.request(),
            error = self.error(),
            more,
            "request stats"
        );
    }

    fn log_slow_read(&self, expected: Duration) {
        limited!(
            1,
            warn,
            took = ?self.took,
            "expected-duration" = ?expected,
            prefix = if self.observed.is_read_only_txn { "read-only txn " } else { "read-only range " },
            request = self.request(),
            stages = %self.times,
            "keys scanned" = self.contents.scanned,
            response = format!("range_response_count:{} size:{}", self.contents.keys, self.response_bytes()),
            remote = self.remote(),
            user = self.user(),
            error = self.error(),
            "apply request took too long"
        );
    }

    /// Logs an error that comes from the state of the cluster, and not from a mistake of the client.
    fn log_rejection(&self, why: Status) {
        const FAILED: &str = "failed to apply request";
        const START_MEMBERS: &str = "start or remove the members that are down; if none is, retry in five seconds";
        let (message, next_step) = match (why, self.name) {
            (Status::NoSpace, _) => (FAILED, FREE_SPACE),
            (Status::Corrupt, _) => (FAILED, FOLLOW_ALARM),
            (Status::NoMemory, _) => (FAILED, FREE_MEMORY),
            (Status::DiskFull, _) => (FAILED, "free disk space on the members whose /health reports DISK FULL"),
            (Status::TooManyRequests, _) => (FAILED, "reduce the load, or look for a slow disk or a missing leader"),
            (Status::LearnerNotReady, _) => {
                ("rejecting promote learner: learner is not ready", "retry when the learner has caught up")
            }
            (Status::Unhealthy | Status::NotEnoughStarted, "member_add") => {
                ("rejecting member add request; not enough healthy members", START_MEMBERS)
            }
            (Status::Unhealthy | Status::NotEnoughStarted, "member_promote") => {
                ("rejecting member promote request; not enough healthy members", START_MEMBERS)
            }
            (Status::Unhealthy | Status::NotEnoughStarted, "member_remove") => {
                ("rejecting member remove request; not enough healthy members", START_MEMBERS)
            }
            _ => return,
        };
        limited!(
            1,
            warn,
            request = format!("{}:<{}>", self.name, self.request()),
            remote = self.remote(),
            user = self.user(),
            error = why.message(),
            "next-step" = next_step,
            "{message}"
        );
    }

    fn request(&self) -> String {
        let request = Request::decode(self.name, self.observed.message.clone());
        request.as_ref().map(request_text::request).unwrap_or_default()
    }

    fn remote(&self) -> String {
        origin(self.observed.metadata.credentials.address())
    }

    fn user(&self) -> Option<String> {
        self.observed.services.user_name(self.observed.metadata)
    }

    fn error(&self) -> Option<&'static str> {
        match self.result {
            Some(result) => result.err().map(|why| why.message()),
            None => Some("the client timed out or disconnected"),
        }
    }

    fn response_bytes(&self) -> usize {
        match self.result {
            Some(Ok(Responded::Whole(Response::Range(response)))) => response.encoded_len(),
            Some(Ok(Responded::Whole(Response::DeleteRange(response)))) => response.encoded_len(),
            Some(Ok(Responded::Whole(Response::Txn(response)))) => response.encoded_len(),
            Some(Ok(Responded::Planned(_, length))) => length,
            Some(Ok(Responded::Whole(other))) => {
                let mut encoded = Vec::new();
                other.encode(&mut encoded);
                encoded.len()
            }
            Some(Err(_)) | None => 0,
        }
    }
}
