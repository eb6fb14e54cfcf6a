//! The `Leader`, `Proclaim` and `Resign` RPCs of the Election service.

use super::requests::{first, grant, lease_of, prefix_of, proclaim, resign, txn_of};
use super::{Ask, Conversation};
use crate::contract::{Request, Response, Status};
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
/// for the key if the request has none.
#[derive(Debug)]
pub struct Proclaim(ProclaimRequest);

impl Proclaim {
    /// Creates the conversation for `request`.
    pub fn new(request: ProclaimRequest) -> Proclaim {
        Proclaim(request)
    }

    fn proclaim(&self, leader: &LeaderKey, lease: i64) -> Ask<ProclaimResponse> {
        Ask::Call(proclaim(&leader.key, leader.rev, &self.0.value, lease))
    }
}

impl Conversation for Proclaim {
    type Answer = ProclaimResponse;

    fn begin(&mut self) -> Ask<ProclaimResponse> {
        match &self.0.leader {
            None => Ask::Done(Err(Status::LeaderMissing)),
            Some(LeaderKey { lease: 0, .. }) => Ask::Call(grant()),
            Some(leader) => self.proclaim(leader, leader.lease),
        }
    }

    fn answered(&mut self, result: Result<Response, Status>) -> Ask<ProclaimResponse> {
        match (result, &self.0.leader) {
            (Ok(granted @ Response::LeaseGrant(_)), Some(leader)) => self.proclaim(leader, lease_of(&granted)),
            (Ok(response), _) => {
                let txn = txn_of(response);
                let done = ProclaimResponse { header: txn.header };
                Ask::Done(if txn.succeeded { Ok(done) } else { Err(Status::NotElected) })
            }
            (Err(why), _) => Ask::Done(Err(why)),
        }
    }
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
