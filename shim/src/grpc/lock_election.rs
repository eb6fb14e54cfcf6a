//! Implements the Lock and Election services. Each RPC is a state machine from `detcd_core::locks`, called a
//! conversation, that asks for KV requests and watches. This module performs them against the local member.

use std::sync::Arc;
use std::time::Duration;

use detcd_core::api::{Request, Response, Status};
use detcd_core::locks::{Ask, Conversation, Left, Observe, undo_may_succeed_later};
use detcd_core::proto::etcdserverpb::WatchCreateRequest;
use detcd_core::proto::v3electionpb as pb;
use detcd_wire::grpc;
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::stranded::Library;
use super::watch_responses::WatchResponses;
use super::{CallMetadata, Services, status};

/// How long to retry the cleanup after a client has disconnected. By then, a lease that the member granted for the call
/// has expired.
const UNDO_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause between attempts of that cleanup.
const UNDO_PAUSE: Duration = Duration::from_millis(200);

type Leaders = mpsc::Sender<Result<pb::LeaderResponse, grpc::Status>>;

impl Services {
    /// Runs the state machine of a Lock or Election RPC to completion, and returns its response. If the client
    /// disconnects first, what it would leave behind, such as its lock key, is removed.
    pub(super) async fn converse<C>(
        self: Arc<Self>,
        metadata: CallMetadata,
        conversation: C,
    ) -> Result<C::Answer, grpc::Status>
    where
        C: Conversation + Send + 'static,
        C::Answer: Send + 'static,
    {
        self.admit(&metadata).await?;
        let (caller, answer) = oneshot::channel();
        // The task is detached, so that it can clean up after this call is canceled.
        let services = Arc::clone(&self);
        self.calls.host().spawn_detached(async move { drive(&services, &metadata, conversation, caller).await });
        tokio::select! {
            biased;
            // The sender is dropped without a result only when the runtime shuts down.
            answer = answer => answer.unwrap_or(Err(Status::Stopped)).map_err(to_grpc),
            // Returning drops the receiver, so the task cleans up as after a disconnect, while the node still runs.
            () = self.stops() => Err(status::to_grpc(Status::Stopped)),
        }
    }

    /// Makes a request of a conversation, in a span of its own if the call is traced.
    async fn call_traced(&self, metadata: &CallMetadata, request: Request) -> Result<Response, Status> {
        let span = metadata.trace.as_ref().and_then(|call| call.request(&request));
        let began = self.calls.host().now();
        let bytes = usize::try_from(request.cost_bytes()).unwrap_or(0);
        let result = loop {
            match self.call(metadata, request.clone()).await {
                // No library repeats the call of a conversation.
                Err(why) if self.outlasts_stranding(metadata, Library::Other, why, began, bytes).await => {}
                result => break result,
            }
        };
        result.inspect(|response| span.into_iter().for_each(|mut it| it.set_response(response)))
    }

    /// Opens the watchers of a conversation, with its client's credentials.
    fn watching(&self, metadata: &CallMetadata, watchers: Vec<WatchCreateRequest>) -> Result<WatchResponses, Status> {
        WatchResponses::watching(&self.calls, &self.users.caller(&metadata.credentials), watchers)
    }

    /// Implements `Election.Observe`, which streams the election's successive leaders.
    pub(super) async fn observe(
        self: Arc<Self>,
        metadata: CallMetadata,
        request: pb::LeaderRequest,
    ) -> Result<ReceiverStream<Result<pb::LeaderResponse, grpc::Status>>, grpc::Status> {
        self.admit(&metadata).await?;
        let observe = Observe::new(&request);
        let cut = OptionFuture::from(self.interceptor(&metadata).map(|it| it.observe(request.name.clone())));
        // Buffer one response. The watch advances only when the client has read it.
        let (leaders, stream) = mpsc::channel(1);
        let services = Arc::clone(&self);
        self.calls.host().spawn_detached(async move {
            let why = tokio::select! {
                biased;
                why = services.cut_off(&metadata) => why,
                Some(why) = cut => to_grpc(why),
                () = leaders.closed() => return,
                why = follow(&services, &metadata, observe, &leaders) => to_grpc(why),
            };
            // This fails only if the client has disconnected.
            let _ = leaders.send(Err(why)).await;
        });
        Ok(ReceiverStream::new(stream))
    }
}

/// Drives a conversation until it completes or its caller disconnects, and cleans up in the latter case.
async fn drive<C: Conversation>(
    services: &Services,
    metadata: &CallMetadata,
    mut conversation: C,
    mut caller: oneshot::Sender<Result<C::Answer, Status>>,
) {
    let mut ask = conversation.begin();
    // Once the caller's transaction has succeeded, cleanup runs with the member's own identity: the caller was
    // authorized for the key, but its token may expire while it waits.
    let mut is_enqueued = false;
    loop {
        ask = match ask {
            Ask::Done(result) => {
                if caller.send(result).is_err() {
                    clean_up(services, metadata, is_enqueued, conversation.leave(), no_call()).await;
                }
                return;
            }
            Ask::Call(request) => {
                let mut call = Box::pin(services.call_traced(metadata, request));
                tokio::select! {
                    biased;
                    result = &mut call => match result {
                        Err(why) if why.refuses_caller() && is_enqueued => {
                            clean_up(services, metadata, is_enqueued, conversation.leave(), no_call()).await;
                            return drop(caller.send(Err(why)));
                        }
                        result => {
                            is_enqueued |= matches!(result, Ok(Response::Txn(_)));
                            conversation.answered(result)
                        }
                    },
                    () = caller.closed() => {
                        return clean_up(services, metadata, is_enqueued, conversation.leave(), call).await;
                    }
                }
            }
            Ask::Watch(watchers) => match services.watching(metadata, watchers) {
                Err(why) => conversation.interrupted(why),
                Ok(mut watching) => loop {
                    let received = tokio::select! {
                        biased;
                        received = watching.next() => received,
                        // Only a wait is cut short. A write in flight may take effect, and so runs into its timeout.
                        () = services.disconnects(metadata) => {
                            drop(watching);
                            drop(caller.send(Err(Status::Stranded)));
                            return clean_up(services, metadata, is_enqueued, conversation.leave(), no_call()).await;
                        }
                        () = caller.closed() => {
                            drop(watching);
                            return clean_up(services, metadata, is_enqueued, conversation.leave(), no_call()).await;
                        }
                    };
                    match received.map(|response| conversation.watched(response)) {
                        Ok(None) => {}
                        Ok(Some(next)) => break next,
                        Err(why) => break conversation.interrupted(why),
                    }
                },
            },
        };
    }
}

/// Undoes the effects of an abandoned conversation, such as its lock key. `call` is its request in flight. With
/// `as_member`, the undo uses the member's identity instead of the caller's.
async fn clean_up(
    services: &Services,
    metadata: &CallMetadata,
    as_member: bool,
    left: Left,
    call: impl Future<Output = Result<Response, Status>>,
) {
    let request = match left {
        Left::Nothing => return,
        Left::Undo(request) => {
            drop(call);
            request
        }
        Left::Undecided(pending) => match pending.answered(call.await) {
            Some(request) => request,
            None => return,
        },
    };
    let by_member = || async { services.calls.call(services.calls.view().member_as_caller(), request.clone()).await };
    let undone = async {
        while let Err(why) = match (as_member, services.interceptor(metadata)) {
            (false, _) => services.call_traced(metadata, request.clone()).await,
            (true, None) => by_member().await,
            (true, Some(interceptor)) => interceptor.call(request.clone(), Box::pin(by_member())).await,
        } && undo_may_succeed_later(why)
        {
            services.calls.host().sleep(UNDO_PAUSE).await;
        }
    };
    if services.calls.host().within(UNDO_TIME_MAX, undone).await.is_none() {
        tracing::warn!("a client that waited for a lock has gone, and its key could not be deleted");
    }
}

/// The `call` argument of [`clean_up`] when no request is in flight. It is never awaited.
async fn no_call() -> Result<Response, Status> {
    unreachable!("a conversation awaits the answer only of a call that it asked for")
}

/// Sends each new leader of the election to `leaders`. Returns only on an error.
async fn follow(services: &Services, metadata: &CallMetadata, mut observe: Observe, leaders: &Leaders) -> Status {
    let mut ask = observe.begin();
    loop {
        ask = match ask {
            Ask::Done(Err(why)) => return why,
            Ask::Call(request) => observe.answered(services.call_traced(metadata, request).await),
            Ask::Watch(watchers) => match services.watching(metadata, watchers) {
                Err(why) => observe.interrupted(why),
                Ok(mut watching) => loop {
                    send_leaders(&mut observe, leaders).await;
                    match watching.next().await.map(|response| observe.watched(response)) {
                        Ok(None) => {}
                        Ok(Some(next)) => break next,
                        Err(why) => break observe.interrupted(why),
                    }
                },
            },
        };
        send_leaders(&mut observe, leaders).await;
    }
}

async fn send_leaders(observe: &mut Observe, leaders: &Leaders) {
    for leader in observe.take() {
        // If the client has disconnected, `Services::observe` notices and cancels this future.
        let _ = leaders.send(Ok(leader)).await;
    }
}

/// Returns the gRPC status of a failed conversation. As in etcd, whose Lock and Election services pass on the errors of
/// an internal client, the code is `Unknown`. Only the errors after which clients should fail over keep theirs.
fn to_grpc(why: Status) -> grpc::Status {
    match why {
        Status::Stopped => status::to_grpc(why),
        // An earlier request of this call may have had an effect, so no client may retry it unasked.
        Status::Stranded | Status::NotForwarded => status::to_grpc(Status::Stranded),
        _ => grpc::Status::new(grpc::Code::Unknown, why.message()),
    }
}

#[cfg(test)]
mod tests;
