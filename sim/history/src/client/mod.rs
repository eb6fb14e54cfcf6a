//! The client loop of every runner that has real clients: failover, retries, watch resumption and history recording.
//!
//! The recorder, `detcd-sim real`, the server level and the madsim test each implement [`Transport`]. The loop has no
//! clock, runtime or randomness of its own, so it is deterministic wherever its transport is.

mod pool;
mod step_calls;
#[cfg(test)]
mod tests;

use std::cell::Cell;

use detcd_core::api::{Code, Request, Response};
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, HistoryEvent, OpId, Outcome, WatcherId};
use detcd_sim::steps::no_leader;

#[doc(hidden)]
pub use self::pool::{Dialer, Pool};
#[doc(hidden)]
pub use self::step_calls::{StepCalls, StepDialer};

/// How a client reaches the members, and where its history goes. The transport enforces all timeouts, and never sends a
/// request twice.
#[allow(async_fn_in_trait, reason = "no caller is generic over transports and needs `Send`")]
pub trait Transport {
    /// A connection to one member.
    type Connection;
    /// The responses to one watcher.
    type Stream;

    /// Whether the history includes the response that cancels a watcher. The checkers demand a reason for it, which a
    /// history lacks if other clients use the cluster.
    const RECORDS_CANCELLATIONS: bool = true;

    /// Connects to the member that `turn` selects. Each failover increases `turn` by one. Returns the ID under which
    /// the history shows the users of this connection.
    async fn connect(&self, turn: usize) -> Option<(ClientId, Self::Connection)>;

    /// Sends a request and waits for its outcome.
    async fn send(&self, connection: &mut Self::Connection, request: Request) -> Outcome;

    /// Opens a stream with one watcher.
    async fn watch(&self, connection: &mut Self::Connection, request: &WatchCreateRequest) -> Option<Self::Stream>;

    /// Returns the next response, or `None` if the stream has ended or should be given up.
    async fn receive(&self, stream: &mut Self::Stream) -> Option<WatchResponse>;

    /// Waits before the next attempt.
    async fn back_off(&self);

    /// Returns an unused ID for an operation or a watcher.
    fn new_id(&self) -> u64;

    /// Appends an event to the history.
    fn record(&self, event: HistoryEvent);

    /// Sends a request and records it. A transport that overrides this to send some requests in another way returns
    /// `None` if there is no outcome to report.
    async fn call(&self, client: ClientId, connection: &mut Self::Connection, request: Request) -> Option<Outcome> {
        let (op, sent) = (OpId(self.new_id()), self.send(connection, request.clone()));
        Some(record_call(|event| self.record(event), op, client, request, sent).await)
    }
}

/// Records the invocation of `request`, awaits its `outcome`, and records that. The request must not be sent before
/// `outcome` is polled, so that the recorded interval contains the real one.
pub async fn record_call(
    record: impl Fn(HistoryEvent),
    op: OpId,
    client: ClientId,
    request: Request,
    outcome: impl Future<Output = Outcome>,
) -> Outcome {
    record(HistoryEvent::Invoke { op, client, request });
    let outcome = outcome.await;
    record(HistoryEvent::Return { op, outcome: outcome.clone() });
    outcome
}

/// Returns the revision in which an event happened.
pub fn revision_of(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// A client that makes one call at a time, or follows one watch. It stays with a member until that fails it.
pub struct Client<T: Transport> {
    /// Its transport.
    pub transport: T,
    turn: usize,
    connection: Option<(ClientId, T::Connection)>,
}

impl<T: Transport> Client<T> {
    /// Creates a client that first connects to the member that `turn` selects.
    pub fn new(transport: T, turn: usize) -> Client<T> {
        Client { transport, turn, connection: None }
    }

    /// Drops the connection. The next one goes to the next member.
    pub fn fail_over(&mut self) {
        (self.turn, self.connection) = (self.turn + 1, None);
    }

    /// Makes one attempt to connect, unless there is a connection. Returns whether there is one now.
    pub async fn try_connect(&mut self) -> bool {
        if self.connection.is_none() {
            self.connection = self.transport.connect(self.turn).await;
            self.turn += usize::from(self.connection.is_none());
        }
        self.connection.is_some()
    }

    /// Tries one member after the other until there is a connection. Returns false once `is_over` holds.
    pub async fn connect(&mut self, is_over: impl Fn() -> bool) -> bool {
        while !is_over() {
            if self.try_connect().await {
                return !is_over();
            }
            self.transport.back_off().await;
        }
        false
    }

    /// Makes one call and records it. Fails over if the outcome is unknown, or if the member is a learner or has
    /// rejected the credentials. Returns `None` if the member is unreachable or the transport reports no outcome.
    pub async fn call(&mut self, request: Request) -> Option<Outcome> {
        self.try_connect().await;
        let (client, connection) = self.connection.as_mut()?;
        let outcome = self.transport.call(*client, connection, request).await?;
        let needs_failover = match &outcome {
            Outcome::Ok(_) => false,
            Outcome::Failed(status) => {
                status.refuses_caller() || matches!(status.code(), Code::Unavailable | Code::FailedPrecondition)
            }
            Outcome::Unknown => true,
        };
        if needs_failover {
            self.fail_over();
        }
        Some(outcome)
    }

    /// Makes calls until one succeeds, each on the next member and as an operation of its own. `request` gets the
    /// number of failed attempts, and returns `None` to give up.
    pub async fn retry(&mut self, request: impl Fn(usize) -> Option<Request>) -> Option<Response> {
        for request in (0..).map_while(request) {
            if let Some(Outcome::Ok(response)) = self.call(request).await {
                return Some(response);
            }
            if self.connection.is_some() {
                self.fail_over();
            }
            self.transport.back_off().await;
        }
        None
    }

    /// Watches until `is_over` holds, and records the responses. When the stream ends, a new watcher on the next member
    /// resumes where the last one stopped. `is_over` is checked between watchers.
    pub async fn watch(self, request: WatchCreateRequest, is_over: impl Fn() -> bool) {
        self.follow(request, is_over, T::record).await;
    }

    /// Like [`Client::watch`], but also passes each response to `report`. It ends if the transport returns
    /// [`no_leader`], which is not recorded, because no member has sent it.
    #[doc(hidden)]
    pub async fn watch_reporting(
        self,
        request: WatchCreateRequest,
        is_over: impl Fn() -> bool,
        report: impl Fn(WatchResponse),
    ) {
        let has_lost_leader = Cell::new(false);
        let observe = |transport: &T, event: HistoryEvent| {
            if let HistoryEvent::WatchReceive { response, .. } = &event {
                report(response.clone());
                if *response == no_leader() {
                    return has_lost_leader.set(true);
                }
            }
            transport.record(event);
        };
        self.follow(request, || has_lost_leader.get() || is_over(), observe).await;
    }

    /// Like [`Client::watch`], but as a reference watcher: it records nothing, and passes each revision to `report`.
    pub async fn watch_revisions(
        self,
        request: WatchCreateRequest,
        is_over: impl Fn() -> bool,
        report: impl Fn(Revision, &[Event]),
    ) {
        let observe = |_: &T, event: HistoryEvent| {
            let HistoryEvent::WatchReceive { response, .. } = event else { return };
            for events in response.events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
                report(revision_of(&events[0]), events);
            }
        };
        self.follow(request, is_over, observe).await;
    }

    async fn follow(
        mut self,
        mut request: WatchCreateRequest,
        is_over: impl Fn() -> bool,
        observe: impl Fn(&T, HistoryEvent),
    ) {
        while !is_over() {
            self.try_connect().await;
            if let Some((client, connection)) = &mut self.connection {
                let (transport, watcher) = (&self.transport, WatcherId(self.transport.new_id()));
                observe(transport, HistoryEvent::WatchOpen { watcher, client: *client, request: request.clone() });
                if let Some(mut stream) = transport.watch(connection, &request).await {
                    while let Some(response) = transport.receive(&mut stream).await {
                        resume_after(&mut request, &response);
                        let is_canceled = response.canceled;
                        if !is_canceled || T::RECORDS_CANCELLATIONS {
                            observe(transport, HistoryEvent::WatchReceive { watcher, response });
                        }
                        if is_canceled {
                            break;
                        }
                    }
                }
                observe(transport, HistoryEvent::WatchEnd { watcher });
                self.fail_over();
            }
            self.transport.back_off().await;
        }
    }
}

/// Moves the start of `request` to the first revision that `response` does not complete, or to the oldest one that a
/// compaction has left.
fn resume_after(request: &mut WatchCreateRequest, response: &WatchResponse) {
    let next = match response.events.last() {
        Some(event) => revision_of(event) + i64::from(!response.fragment),
        // A watch without a start revision begins after the revision at which it was created.
        None if response.created && !response.canceled && request.start_revision == 0 => {
            response.header.map_or(0, |header| header.revision + 1)
        }
        None => response.compact_revision,
    };
    request.start_revision = request.start_revision.max(next);
}
