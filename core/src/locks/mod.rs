//! The Lock and Election services (contract, section 1.7), as state machines that issue ordinary requests to a member.
//!
//! Neither service has replicated state of its own. As in etcd, both are recipes over keys, leases and watches that run
//! on the member receiving the call. A [`Conversation`] is the state machine of one such call: it returns the next
//! request to make as an [`Ask`], and is given the result. Its driver (the server, or a simulated client) does the
//! waiting, so a blocked call needs only its state and its watchers, and no thread.
//!
//! A lock's name followed by a slash is a key prefix. Each contender creates a key under that prefix, attached to its
//! lease. The key with the lowest create revision owns the lock, or leads the election, for as long as it exists. Every
//! other contender watches the key just before its own, which avoids a thundering herd.
//!
//! detcd gives stronger guarantees than etcd 3.7 in these points:
//!
//! - A single read checks both that a contender is first and that its key is still the one it created, so neither a
//!   lock nor a campaign succeeds with an expired lease. etcd does not check a campaign's key.
//! - If a waiting contender's key is deleted, the call fails immediately instead of when its turn comes.
//! - If a compaction cancels a watcher, the conversation reads again. etcd fails the call.
//! - A call that is cancelled or fails cleans up. It deletes its key if it was still waiting, and always revokes a
//!   lease that was granted just for this call. A key that already owns the lock under the caller's own lease is kept,
//!   so that a retry finds it. A key is not deleted once another call has taken it over.

mod campaign;
mod contender;
mod leader;
mod lock;
mod observe;
mod requests;
#[cfg(test)]
mod tests;

pub use campaign::Campaign;
pub use leader::{Leader, Proclaim, Resign};
pub use lock::{Lock, Unlock};
pub use observe::Observe;

use crate::contract::{Code, Request, Response, Status};
use crate::proto::etcdserverpb as pb;

/// The next action that a conversation needs from its driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Ask<A> {
    /// Send this request to the member, and pass the result to [`Conversation::answered`].
    Call(Request),
    /// Create these watchers, and pass each response to [`Conversation::watched`] until it returns a new action. The
    /// watchers can then be canceled.
    Watch(Vec<pb::WatchCreateRequest>),
    /// The call is finished; send this result to the client.
    Done(Result<A, Status>),
}

impl<A> Ask<A> {
    /// Maps the final response with `into`, leaving other actions unchanged.
    pub fn map<B>(self, into: impl FnOnce(A) -> B) -> Ask<B> {
        match self {
            Ask::Call(request) => Ask::Call(request),
            Ask::Watch(watchers) => Ask::Watch(watchers),
            Ask::Done(result) => Ask::Done(result.map(into)),
        }
    }
}

/// The cleanup needed when a client disconnects before it has received its result.
#[derive(Debug, PartialEq)]
pub enum Left {
    /// No cleanup is needed, and any outstanding response can be ignored.
    Nothing,
    /// Send this request, and ignore its response.
    Undo(Request),
    /// The cleanup depends on the outstanding response; pass that to [`Pending::answered`].
    Undecided(Pending),
}

/// A call whose client has disconnected while a request is outstanding.
#[derive(Debug, PartialEq)]
pub struct Pending(PendingCall);

#[derive(Debug, PartialEq)]
enum PendingCall {
    Contender(contender::Contender),
    Proclaim(Proclaim),
}

impl Pending {
    /// Handles the outstanding response, and returns the cleanup request to send, if any.
    pub fn answered(self, result: Result<Response, Status>) -> Option<Request> {
        match self.0 {
            PendingCall::Contender(contender) => contender.abandoned(result),
            PendingCall::Proclaim(proclaim) => proclaim.abandoned(result),
        }
    }
}

/// The state machine of one call to the Lock or Election service.
///
/// Call [`Conversation::begin`] once, then perform each returned [`Ask`] and report its result, until [`Ask::Done`].
pub trait Conversation {
    /// The response that the client finally receives.
    type Answer;

    /// Starts the call and returns the first action.
    fn begin(&mut self) -> Ask<Self::Answer>;

    /// Handles the result of the last [`Ask::Call`], and returns the next action.
    ///
    /// # Panics
    /// Panics if the response does not match the type of the request.
    fn answered(&mut self, result: Result<Response, Status>) -> Ask<Self::Answer>;

    /// Handles a watch response. Returns the next action, or `None` to keep watching.
    fn watched(&mut self, _response: pb::WatchResponse) -> Option<Ask<Self::Answer>> {
        None
    }

    /// Handles the failure of the watch stream, or of opening it, and returns the next action.
    fn interrupted(&mut self, why: Status) -> Ask<Self::Answer> {
        Ask::Done(Err(why))
    }

    /// Returns the cleanup needed after the client has disconnected, either during the call or before receiving its
    /// result.
    fn leave(self) -> Left
    where
        Self: Sized,
    {
        Left::Nothing
    }
}

/// Returns whether a cleanup request that failed with `why` should be retried. Retrying is safe, because the request is
/// conditional on the key's revision.
pub fn undo_may_succeed_later(why: Status) -> bool {
    let is_passing = matches!(why.code(), Code::Unavailable | Code::DeadlineExceeded);
    why == Status::TooManyRequests || (is_passing && why != Status::Stopped)
}
