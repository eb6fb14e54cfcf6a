//! The `Leader`, `Proclaim` and `Resign` RPCs of the Election service.

use super::requests::{first, grant, lease_of, prefix_of, proclaim, resign, revoke, txn_of};
use super::{Ask, Conversation, Left, Pending, PendingCall};
use crate::contract::{Code, Request, Response, Status};
use crate::proto::etcdserverpb as pb;
use crate::proto::v3electionpb::{
    LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
};

/// A `Leader` call, which returns the election's current leader.
#[derive(Debug)]
pub struct Leader(LeaderRequest);

impl Leader {
    /// Creates the conversation for `request`.
    pub fn new(request: LeaderRequest) -> Leader {
        Leader(request)
    }
}

impl Conversation for Leader {
    type Answer = LeaderResponse;

    fn begin(&mut self) -> Ask<LeaderResponse> {
        Ask::Call(Request::Range(first(&prefix_of(&self.0.name))))
    }

    fn answered(&mut self, result: Result<Response, Status>) -> Ask<LeaderResponse> {
        Ask::Done(result.and_then(|response| {
            let (header, leader) = leader_of(response);
            let kv = Some(leader.ok_or(Status::NobodyElected)?);
            Ok(LeaderResponse { header, kv })
        }))
    }
}

/// Extracts the header and the leader's key, if any, from the response to a [`first`] request.
pub fn leader_of(response: Response) -> (Option<pb::ResponseHeader>, Option<crate::proto::mvccpb::KeyValue>) {
    match response {
        Response::Range(found) => (found.header, found.kvs.into_iter().next()),
        other => unreachable!("a range is answered by a range, not {other:?}"),
    }
}

/// A `Proclaim` call, which updates the leader's value if the caller still leads. As in etcd, a new lease is granted
/// for the key if the request has none. If the call fails, that lease is revoked, unless the key may be attached to it:
/// the revocation would then depose a leader that does not know it.
#[derive(Debug, PartialEq)]
pub struct Proclaim {
    request: ProclaimRequest,
    step: Step,
}

/// The outstanding request of a [`Proclaim`].
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// None, or one that needs no cleanup.
    Idle,
    /// The grant of an implicit lease.
    Granting,
    /// The transaction that attaches the key to this implicit lease.
    Attaching(i64),
    /// The revocation of this implicit lease, after which the call fails.
    Revoking(i64, Status),
}

impl Proclaim {
    /// Creates the conversation for `request`.
    pub fn new(request: ProclaimRequest) -> Proclaim {
        Proclaim { request, step: Step::Idle }
    }

    fn proclaim(&self, lease: i64) -> Ask<ProclaimResponse> {
        let leader = self.request.leader.as_ref().expect("a call without a leader key fails at once");
        Ask::Call(proclaim(&leader.key, leader.rev, &self.request.value, lease))
    }

    /// Handles the outstanding response after the client has disconnected, and returns the cleanup request, if any.
    pub(super) fn abandoned(mut self, result: Result<Response, Status>) -> Option<Request> {
        self.answered(result);
        match self.step {
            Step::Attaching(lease) | Step::Revoking(lease, _) => Some(revoke(lease)),
            Step::Idle | Step::Granting => None,
        }
    }
}

impl Conversation for Proclaim {
    type Answer = ProclaimResponse;

    fn begin(&mut self) -> Ask<ProclaimResponse> {
        match self.request.leader {
            None => Ask::Done(Err(Status::LeaderMissing)),
            Some(LeaderKey { lease: 0, .. }) => {
                self.step = Step::Granting;
                Ask::Call(grant())
            }
            Some(LeaderKey { lease, .. }) => self.proclaim(lease),
        }
    }

    fn answered(&mut self, result: Result<Response, Status>) -> Ask<ProclaimResponse> {
        let step = std::mem::replace(&mut self.step, Step::Idle);
        let outcome = match (step, result) {
            (Step::Revoking(_, why), _) | (_, Err(why)) => Err(why),
            (Step::Granting, Ok(granted)) => {
                self.step = Step::Attaching(lease_of(&granted));
                return self.proclaim(lease_of(&granted));
            }
            (Step::Idle | Step::Attaching(_), Ok(response)) => {
                let txn = txn_of(response);
                txn.succeeded.then_some(ProclaimResponse { header: txn.header }).ok_or(Status::NotElected)
            }
        };
        match (step, outcome) {
            (Step::Attaching(lease), Err(why)) if !may_have_applied(why) => {
                self.step = Step::Revoking(lease, why);
                Ask::Call(revoke(lease))
            }
            (_, outcome) => Ask::Done(outcome),
        }
    }

    fn leave(self) -> Left {
        match self.step {
            Step::Idle => Left::Nothing,
            Step::Granting | Step::Attaching(_) => Left::Undecided(Pending(PendingCall::Proclaim(self))),
            Step::Revoking(lease, _) => Left::Undo(revoke(lease)),
        }
    }
}

/// Returns whether a write that failed with `why` may have been applied, or may still be (contract, section 2).
fn may_have_applied(why: Status) -> bool {
    matches!(why.code(), Code::Unavailable | Code::DeadlineExceeded)
        && !matches!(why, Status::NoLeader | Status::NotForwarded)
}

/// A `Resign` call, which deletes the leader's key if it is still the elected one, and succeeds either way.
#[derive(Debug)]
pub struct Resign(ResignRequest);

impl Resign {
    /// Creates the conversation for `request`.
    pub fn new(request: ResignRequest) -> Resign {
        Resign(request)
    }
}

impl Conversation for Resign {
    type Answer = ResignResponse;

    fn begin(&mut self) -> Ask<ResignResponse> {
        match &self.0.leader {
            None => Ask::Done(Err(Status::LeaderMissing)),
            Some(leader) => Ask::Call(resign(&leader.key, leader.rev)),
        }
    }

    fn answered(&mut self, result: Result<Response, Status>) -> Ask<ResignResponse> {
        Ask::Done(result.map(|response| ResignResponse { header: txn_of(response).header }))
    }
}
