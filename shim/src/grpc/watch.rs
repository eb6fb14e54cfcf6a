//! Implements the `Watch.Watch` stream: passes the client's requests to the node and the node's responses to the
//! client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use detcd_core::api;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::etcdserverpb::{StatusRequest, WatchRequest};
use detcd_core::types::StreamId;
use detcd_core::watch::WatchMessage;
use detcd_core::{Input, StoreView, StreamOp};
use detcd_wire::grpc::{Status, decode};
use detcd_wire::{Messages, Part};
use futures_util::TryStreamExt as _;
use futures_util::future::OptionFuture;
use futures_util::stream::poll_fn;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_stream::{Stream, StreamExt};

use super::abortable::Abortable;
use super::watch_backlog::Backlog;
use super::watch_responses::WatchResponses;
use super::{CallMetadata, Services, status};
use crate::driver::inbox::Item;
use crate::load::{Exchange, WatchProgress};
use crate::logging::{audit, request_text};
use crate::os::environment::WatchInterceptor;
use crate::os::host::Task;

/// The limit on watch streams of unauthenticated clients. Such a stream opens, but each create request is rejected.
pub(super) const UNAUTHENTICATED_STREAMS_MAX: usize = 1_024;
/// How many requests of one stream may wait for the node.
const REQUESTS_WAITING_MAX: usize = 16;
/// The maximum number of unanswered create requests per stream whose keys are kept for the audit log.
const AUDIT_KEYS_MAX: usize = 64;

/// State that a stream's request task and response side share. It exists as long as the stream, which may outlive the
/// request task.
#[derive(Default)]
struct StreamState {
    /// The key ranges of unanswered create requests, by sequence number, so that a denial can be logged with its keys.
    audit_keys: Mutex<BTreeMap<u64, String>>,
    unauthenticated_permit: OnceLock<OwnedSemaphorePermit>,
    interceptor: Option<Arc<dyn WatchInterceptor>>,
    progress: Arc<WatchProgress>,
}

impl Services {
    /// Opens a watch stream. A task passes the client's requests to the node, and the returned stream yields the node's
    /// responses. Watchers that the node denies or revokes are written to the audit log.
    pub(super) async fn watch(
        self: Arc<Self>,
        metadata: CallMetadata,
        requests: Messages,
    ) -> Result<impl Stream<Item = Result<Part, Status>>, Status> {
        self.admit(&metadata).await?;
        let mut source = WatchResponses::open(&self.calls).map_err(status::to_grpc)?;
        let progress = self.holders.watchers.open();
        source.progress = Some(Arc::clone(&progress));
        let stream = source.stream();
        let backlog = Backlog::new(source, self.large_reads.piece_bytes);
        let (end, ended) = oneshot::channel();
        let interceptor = self.interceptor(&metadata).map(|interceptor| interceptor.watch());
        let (state, mut creates_answered) =
            (Arc::new(StreamState { interceptor, progress, ..StreamState::default() }), 0);
        let of_requests = (Arc::clone(&self), metadata.clone(), Arc::clone(&state), Arc::downgrade(&backlog));
        let request_task = self.calls.host().spawn(async move {
            let (services, metadata, state, backlog) = of_requests;
            let sending = send_to_node(&services, &metadata, stream, requests, &state);
            let cut = OptionFuture::from(state.interceptor.as_ref().map(|interceptor| interceptor.cut()));
            let why = tokio::select! {
                biased;
                why = services.cut_off(&metadata) => why,
                () = services.strands_watchers(&metadata) => status::to_grpc(api::Status::Stranded),
                Some(why) = cut => status::to_grpc(why),
                why = sending => why,
                why = Backlog::release_when_stalled(backlog.clone(), &services.calls) => why,
            };
            state.interceptor.iter().for_each(|interceptor| interceptor.fail());
            // This fails only if the client has disconnected.
            let _ = end.send(why);
            // The client gets that status only after the response that it is reading.
            Backlog::release_when_stalled(backlog, &services.calls).await;
        });
        Ok(responses(Arc::clone(&backlog), ended, request_task).map_ok(move |message| {
            state.interceptor.iter().for_each(|interceptor| interceptor.observe(&message));
            state.progress.responded(message.head());
            // Each create request gets exactly one `created` response, in order, so a counter matches them up.
            let keys = message.head().created.then(|| {
                creates_answered += 1;
                let mut audit_keys = state.audit_keys.lock().unwrap_or_else(PoisonError::into_inner);
                audit_keys.remove(&creates_answered).unwrap_or_default()
            });
            if message.head().canceled
                && let Some((_, text)) = message.head().cancel_reason.split_once(" desc = ")
                && let Some(why) = api::Status::of_message(text)
            {
                let what = || keys.unwrap_or_else(|| format!("open watcher {}", message.head().watch_id));
                self.audit_refusal(&metadata, "watch", what, why);
            }
            Part::Message(backlog.reply(message))
        }))
    }
}

/// Passes the client's requests to the node until one is invalid, and returns the status that ends the stream. The
/// client may close its sending side and keep receiving, so that does not end the stream.
async fn send_to_node(
    services: &Services,
    metadata: &CallMetadata,
    stream: StreamId,
    mut requests: Messages,
    state: &StreamState,
) -> Status {
    let calls = &services.calls;
    // After a restart, hold requests here until the node has caught up, because it can queue only a few.
    calls.caught_up().await;
    let caller = services.known_caller(metadata).await;
    if !is_authenticated(&calls.view(), &caller) {
        let Ok(permit) = Arc::clone(&services.unauthenticated_streams_free).try_acquire_owned() else {
            return status::to_grpc(api::Status::TooManyRequests);
        };
        state.unauthenticated_permit.get_or_init(|| permit);
    }
    let waiting = Arc::new(Semaphore::new(REQUESTS_WAITING_MAX));
    let client = services.client(metadata);
    let mut watchers = 0;
    loop {
        let request = match requests.next().await {
            Some(request) => request.and_then(decode),
            None => std::future::pending().await,
        };
        let request: WatchRequest = match request {
            Ok(request) => request,
            Err(why) => return why,
        };
        if let Some(load) = services.load.get() {
            let exchange = Exchange::request(request.encoded_len());
            load.record(exchange, calls.host().now().as_nanos(), || client.clone(), || None);
        }
        if let Some(interceptor) = &state.interceptor {
            interceptor.admit(&request).await;
        }
        let permit = Arc::clone(&waiting).acquire_owned().await.expect("this semaphore is never closed");
        let op = if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
            watchers += 1;
            state
                .progress
                .requested(|| (services.client(metadata), request_text::keys(&create.key, &create.range_end)));
            // In etcd it lasts as long as the watcher, and so reaches the collector only then.
            drop(metadata.trace.as_ref().map(|call| call.watch(create)));
            let caller = services.users.caller(&metadata.credentials);
            let mut audit_keys = state.audit_keys.lock().unwrap_or_else(PoisonError::into_inner);
            if audit_keys.len() < AUDIT_KEYS_MAX && calls.published().auth_enabled() {
                audit_keys.insert(watchers, audit::keys(&create.key, &create.range_end));
            }
            StreamOp::RequestBy(caller, request)
        } else {
            // Only create requests are authorized, so the others skip the cost of verifying a token.
            StreamOp::Request(request)
        };
        calls.enqueue(Item::Input { input: Input::Stream { stream, op }, permit: Some(permit) });
    }
}

/// Returns the stream's responses, until `ended` supplies a final status. Keeps `request_task` alive until then.
fn responses(
    backlog: Arc<Backlog>,
    ended: oneshot::Receiver<Status>,
    request_task: Task,
) -> impl Stream<Item = Result<WatchMessage, Status>> + Unpin {
    let answers = poll_fn(move |context| backlog.poll_next(context).map(Some));
    Abortable::new(answers, async move {
        let why = ended.await.unwrap_or_else(|_| status::to_grpc(api::Status::Stopped));
        drop(request_task);
        why
    })
}

/// Returns whether `caller` is a known user, or auth is disabled. `Status` is the request that needs only that.
fn is_authenticated(view: &StoreView, caller: &api::Caller) -> bool {
    view.permits(caller, &api::Request::Status(StatusRequest {})).is_ok()
}

#[cfg(test)]
mod tests;
