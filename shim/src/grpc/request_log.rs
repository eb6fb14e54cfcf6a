//! Measures each unary request to the node, and logs those that are slow, large or rejected for a reason that the
//! operator has to fix. A line names the keys, the user and the sizes, but never values or passwords.

use std::time::Duration;

use bytes::Bytes;
use detcd_core::Instant;
use detcd_core::api::planner::Totals;
use detcd_core::api::{Request, Response, Status, validate};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_wire::Reply;
use prost::Message;

use super::routes::METHODS;
use super::{CallMetadata, SHORT_BYTES_MAX, Services};
use crate::load::report::Client;
use crate::load::{Exchange, Load};
use crate::logging::advice::{FREE_MEMORY, FREE_SPACE, REPLACE_MEMBER};
use crate::logging::{limited, request_text};
use crate::metrics::READ_ONLY_TXN;
use crate::os::socket::origin;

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
    services: &'a Services,
    metadata: &'a CallMetadata,
    /// The method name, which is the last part of the gRPC path. Its letter case may differ.
    method: &'static str,
    /// The encoded request. It is decoded a second time only for a log line.
    message: Bytes,
    began: Instant,
    /// The request's [`Request::name`], from its submission to the node until it finishes.
    name: Option<&'static str>,
    is_read_only_txn: bool,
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
            let exchange = Exchange { is_request: true, received_bytes: message.len(), sent_bytes: 0 };
            load.record(exchange, self.calls.host().now().as_nanos(), || self.client(metadata), || None);
        }
    }

    /// Notes for the console that the client has granted or renewed a lease.
    pub(super) fn note_lease(&self, metadata: &CallMetadata, lease: i64) {
        if let Some(load) = self.load.get() {
            load.record_lease(lease, metadata.credentials.address(), || self.client(metadata));
        }
    }

    /// Starts to measure the request in `message`.
    pub(super) fn measure<'a>(
        &'a self,
        metadata: &'a CallMetadata,
        method: &'static str,
        message: Bytes,
    ) -> Observed<'a> {
        let began = self.calls.host().now();
        Observed { services: self, metadata, method, message, began, name: None, is_read_only_txn: false }
    }
}

impl Observed<'_> {
    /// Notes that `request` goes to the node, and returns it.
    pub(super) fn submit(&mut self, request: Request) -> Request {
        self.name = Some(request.name());
        self.is_read_only_txn = matches!(&request, Request::Txn(txn) if validate::is_read_only(txn));
        request
    }

    /// Records the result of the request, and returns it.
    pub(super) fn finish(&mut self, result: Result<Response, Status>) -> Result<Response, Status> {
        self.record(Some(result.as_ref().map(Responded::Whole).map_err(|why| *why)));
        result
    }

    /// Like [`Observed::finish`], for a response that is encoded later.
    pub(super) fn finish_planned(
        &mut self,
        result: Result<(Box<dyn Reply>, Totals), Status>,
    ) -> Result<Box<dyn Reply>, Status> {
        let responded = result.as_ref().map(|(reply, totals)| Responded::Planned(*totals, reply.length()));
        self.record(Some(responded.map_err(|why| *why)));
        result.map(|(reply, _)| reply)
    }

    fn record(&mut self, result: Option<Result<Responded<'_>, Status>>) {
        let (Some(name), Some(stats)) = (self.name.take(), self.services.stats.get()) else { return };
        let took = self.services.calls.host().now() - self.began;
        let response = result.and_then(Result::ok);
        stats.requests.record(if self.is_read_only_txn { READ_ONLY_TXN } else { name }, response.is_some(), took);
        let contents = response.map(Contents::of).unwrap_or_default();
        let line = Line { observed: self, name, took, result, contents: &contents.0 };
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
                self.services.note_lease(self.metadata, lease.id)
            }
            Some(Err(why)) => {
                if name == "member_promote" {
                    stats.requests.learner_promote_failures.with_label_values(&[why.message()]).inc();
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

/// A finished request, as the subject of a log line. Its methods are slow, so they run only behind a rate limit.
struct Line<'a> {
    observed: &'a Observed<'a>,
    name: &'static str,
    took: Duration,
    result: Option<Result<Responded<'a>, Status>>,
    contents: &'a Totals,
}

impl Line<'_> {
    /// Adds the request to the console's statistics, which describe it only if they sample it.
    fn add_to(&self, load: &Load, is_slow: bool) {
        let Observed { services, metadata, message, began, .. } = self.observed;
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
        let exchange = Exchange { is_request: true, received_bytes: message.len(), sent_bytes };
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
            remote = self.remote(),
            user = self.user(),
            "response type" = METHODS.iter().map(|row| row.path).find(is_method),
            "request size" = self.observed.message.len(),
            "response count" = self.contents.deleted.max(self.contents.keys as u64),
            "response size" = self.response_bytes(),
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
        const START_MEMBERS: &str = "start or remove the members that are down";
        let (message, next_step) = match (why, self.name) {
            (Status::NoSpace, _) => (FAILED, FREE_SPACE),
            (Status::Corrupt, _) => (FAILED, REPLACE_MEMBER),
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
