//! Deliberately faulty hosts. The checkers must detect each one, which shows that they are effective under madsim.

use detcd::inbox::Answer;
use detcd_core::api::{Request, Response, read};
use detcd_core::proto::etcdserverpb as pb;

use crate::member::{Answered, Asked, Door};

/// What a host does wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostBug {
    /// Its disk acknowledges fsyncs, but loses the data in a power loss.
    SyncForgotten,
    /// Some puts are acknowledged and never handed to the node.
    PutDropped,
    /// Reads use the view that is published when they arrive, instead of the one that the node returns for them.
    ViewTooEarly,
}

impl HostBug {
    /// Answers a client as a host with this fault does.
    pub async fn answer(self, door: &Door, asked: Asked) -> Answered {
        match (self, &asked.request) {
            (HostBug::PutDropped, Request::Put(put)) if put.lease == 0 && put.value.ends_with(b"7") => {
                let (status, view) = (*door.published.status().borrow(), door.published.view());
                let header = pb::ResponseHeader {
                    cluster_id: view.cluster_id().0,
                    member_id: door.member_id,
                    revision: view.revision() + 1,
                    raft_term: status.term.0,
                };
                Ok(Response::Put(pb::PutResponse { header: Some(header), prev_kv: None }))
            }
            (HostBug::ViewTooEarly, _) => {
                let early = door.published.view();
                match door.ask(asked).await? {
                    Answer::Reply(result) => result,
                    Answer::Read { request, header, .. } => read::execute(&early, &request, header),
                }
            }
            _ => door.call(asked).await,
        }
    }
}
