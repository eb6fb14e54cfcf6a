//! Watch streams: requests go to the node, and its responses to the client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use detcd_core::api;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::etcdserverpb::{StatusRequest, WatchRequest};
use detcd_core::types::StreamId;
use detcd_core::watch::WatchMessage;
use detcd_core::{Input, StreamOp};
use detcd_wire::Messages;
use detcd_wire::grpc::{Status, decode};
use futures_util::TryStreamExt as _;
use futures_util::stream::poll_fn;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_stream::{Stream, StreamExt};

use super::abortable::Ending;
use super::watch_responses::Pushes;
use super::{Services, Terms, status};
use crate::runtime::host::Task;
use crate::runtime::inbox::Item;
use crate::users::audit;

/// How many streams those may have who are not let in. They may open one, and hear that of each watcher.
pub(super) const STREAMS_OF_STRANGERS_MAX: usize = 1_024;
/// How many requests of one stream may wait for the node.
const REQUESTS_WAITING_MAX: usize = 16;
/// Of how many watchers the keys are kept for the audit, while the client has not taken their responses.
const UNANSWERED_MAX: usize = 64;

/// What requests and responses of a stream share. It lasts as long as the stream, whose requests may end before.
#[derive(Default)]
struct Shared {
    /// The keys of watchers, by their places among those of their stream.
    unanswered: Mutex<BTreeMap<u64, String>>,
    place_of_stranger: OnceLock<OwnedSemaphorePermit>,
}

impl Services {
    /// Begins a watch stream.
    pub(super) async fn watch(
        self: Arc<Self>,
        terms: Terms,
        requests: Messages,
    ) -> Result<impl Stream<Item = Result<WatchMessage, Status>>, Status> {
        self.admit(&terms).await?;
        let pushes = Pushes::open(&self.calls).map_err(status::to_grpc)?;
        let stream = pushes.stream();
        let (end, ended) = oneshot::channel();
        let (shared, mut answered) = (Arc::new(Shared::default()), 0);
        let of_requests = (Arc::clone(&self), terms.clone(), Arc::clone(&shared));
        let requests = self.calls.host().spawn(async move {
            let (services, terms, shared) = of_requests;
            let forward = forward(&services, &terms, stream, requests, &shared);
            let why = tokio::select! {
                why = forward => why,
                why = services.cut_off(&terms) => why,
            };
            // A client that is gone already needs no reason.
            let _ = end.send(why);
        });
        Ok(responses(pushes, ended, requests).inspect_ok(move |message| {
            // Each watcher that is asked for gets one such response, in order.
            let keys = message.head().created.then(|| {
                answered += 1;
                shared.unanswered.lock().unwrap_or_else(PoisonError::into_inner).remove(&answered).unwrap_or_default()
            });
            if let Some(keys) = keys
                && let Some((_, text)) = message.head().cancel_reason.split_once(" desc = ")
                && let Some(why) = api::Status::of_message(text)
            {
                self.note(&terms, "watch", || keys, why);
            }
        }))
    }
}

/// Hands the client's requests to the node, until one is none: the reason then ends the stream. A client that has no
/// more to ask may still listen, so that ends nothing.
async fn forward(
    services: &Services,
    terms: &Terms,
    stream: StreamId,
    mut requests: Messages,
    shared: &Shared,
) -> Status {
    let calls = &services.calls;
    // They would wait in the node, which has no room for many.
    calls.caught_up().await;
    let caller = services.known_caller(terms).await;
    if calls.view().permits(&caller, &api::Request::Status(StatusRequest {})).is_err() {
        let Ok(place) = Arc::clone(&services.streams_of_strangers_free).try_acquire_owned() else {
            return status::to_grpc(api::Status::TooManyRequests);
        };
        shared.place_of_stranger.get_or_init(|| place);
    }
    let waiting = Arc::new(Semaphore::new(REQUESTS_WAITING_MAX));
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
        let permit = Arc::clone(&waiting).acquire_owned().await.expect("this semaphore is never closed");
        let op = if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
            watchers += 1;
            let caller = services.users.caller(&terms.credentials);
            let mut asked = shared.unanswered.lock().unwrap_or_else(PoisonError::into_inner);
            if asked.len() < UNANSWERED_MAX && calls.published().checks_users() {
                asked.insert(watchers, audit::keys(&create.key, &create.range_end));
            }
            StreamOp::RequestBy(caller, request)
        } else {
            // Nothing else is judged, so nothing else is worth the check of a signature.
            StreamOp::Request(request)
        };
        calls.put(Item::Input { input: Input::Stream { stream, op }, permit: Some(permit) });
    }
}

/// The responses of one watch stream, until `ended` says why there are no more; so long `requests` goes on.
fn responses(
    mut pushes: Pushes,
    ended: oneshot::Receiver<Status>,
    requests: Task,
) -> impl Stream<Item = Result<WatchMessage, Status>> + Unpin {
    let answers = poll_fn(move |context| pushes.poll_next(context).map_err(status::to_grpc).map(Some));
    Ending::new(answers, async move {
        let why = ended.await.unwrap_or_else(|_| status::to_grpc(api::Status::Stopped));
        drop(requests);
        why
    })
}

#[cfg(test)]
mod tests;
