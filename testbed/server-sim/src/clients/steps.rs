//! The calls of a scenario's steps.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_history::client::StepDialer;
use detcd_sim::history::{OpId, Outcome};
use detcd_sim::steps::Call;
use etcd_client::{Error, MemberAddOptions};

use super::errors::sent_by_server;
use super::{Connection, Members, messages};

impl StepDialer for Members {
    async fn ask(&self, mut connection: Connection, request: Request) -> (Outcome, Option<String>) {
        let result = Box::pin(send(&mut connection, request)).await;
        let message = result.as_ref().err().and_then(sent_by_server).map(|status| status.message().to_string());
        (self.0.outcome(result), message)
    }

    fn new_op(&self, call: &Call) -> Option<OpId> {
        use Request::{Defragment, MemberAdd, MemberList, MemberPromote, MemberRemove, MoveLeader, Status};
        match call.request {
            MemberAdd(_) | MemberRemove(_) | MemberPromote(_) | MemberList(_) | MoveLeader(_) | Defragment(_)
            | Status(_) => None,
            _ if call.is_probe => Some(self.0.new_probe()),
            _ => Some(self.0.new_op()),
        }
    }
}

/// Like [`messages::send`], but also for an operator's requests. Their responses have only what steps read.
pub(crate) async fn send(connection: &mut Connection, request: Request) -> Result<Response, Error> {
    let client = &mut connection.client;
    match request {
        Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner, id: _ }) => {
            let options = is_learner.then(|| MemberAddOptions::new().with_is_learner());
            client.member_add(peer_ur_ls, options).await.map(|_| Response::MemberAdd(Default::default()))
        }
        Request::MemberRemove(pb::MemberRemoveRequest { id }) => {
            client.member_remove(id).await.map(|_| Response::MemberRemove(Default::default()))
        }
        Request::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls }) => {
            client.member_update(id, peer_ur_ls).await.map(|_| Response::MemberUpdate(Default::default()))
        }
        Request::MemberPromote(pb::MemberPromoteRequest { id }) => {
            client.member_promote(id).await.map(|_| Response::MemberPromote(Default::default()))
        }
        Request::MoveLeader(pb::MoveLeaderRequest { target_id }) => {
            client.move_leader(target_id).await.map(|_| Response::MoveLeader(Default::default()))
        }
        Request::Defragment(pb::DefragmentRequest {}) => {
            client.defragment().await.map(|_| Response::Defragment(Default::default()))
        }
        Request::MemberList(pb::MemberListRequest { linearizable }) => {
            // The library only lists serializably.
            if linearizable {
                client.get("health", None).await?;
            }
            let member = |it: &etcd_client::Member| pb::Member {
                id: it.id(),
                name: it.name().into(),
                is_learner: it.is_learner(),
                peer_ur_ls: it.peer_urls().to_vec(),
                ..Default::default()
            };
            let members = client.member_list().await?.members().iter().map(member).collect();
            Ok(Response::MemberList(pb::MemberListResponse { header: None, members }))
        }
        Request::Status(pb::StatusRequest {}) => {
            let status = client.status().await?;
            Ok(Response::Status(pb::StatusResponse {
                header: messages::header(status.header()),
                leader: status.leader(),
                raft_term: status.raft_term(),
                db_size: status.db_size(),
                db_size_in_use: status.raft_used_db_size(),
                ..Default::default()
            }))
        }
        other => messages::send(client, other).await,
    }
}
