//! What a member knows of itself: who it is, how it is configured, and what time it is.

use std::time::Duration;

use crate::config::NodeConfig;
use crate::contract::Caller;
use crate::effect::{Effect, Outputs};
use crate::peer;
use crate::peer::{Body, Speaker};
use crate::proto::detcdpeer as pb;
use crate::proto::detcdpeer::refused::Reason;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::{Command, encode_request};
use crate::time::Instant;
use crate::types::{NodeId, Term};

/// Bits of a request id that count within one boot.
const SEQUENCE_BITS: u32 = 40;

/// The id of a request: unique among all of one member's requests, in all its lives.
pub(crate) fn request_id(boot: u64, sequence: u64) -> u64 {
    assert!(sequence < 1 << SEQUENCE_BITS, "a member proposes less than 2^40 times between two restarts");
    (boot << SEQUENCE_BITS) | sequence
}

/// Another member that waits for an answer.
#[derive(Clone, Debug)]
pub(crate) struct PeerCall {
    /// Which member.
    pub(crate) peer: NodeId,
    /// Its life.
    pub(crate) boot: u64,
    /// Its request.
    pub(crate) sequence: u64,
    /// After this nobody waits for the answer any more: the member asks again under another sequence.
    pub(crate) until: Instant,
    /// For whom.
    pub(crate) caller: Caller,
}

/// A member by itself. What all its parts may look at, and none changes.
pub(super) struct NodeContext {
    pub(super) config: NodeConfig,
    /// Which life of this member this is.
    pub(super) boot: u64,
    /// The time of this step.
    pub(super) now: Instant,
    /// What it says of itself to other members.
    pub(super) speaker: Speaker,
    /// It was asked to stop, and begins nothing new.
    pub(super) is_stopping: bool,
}

impl NodeContext {
    /// An entry's bytes. Its proposer's member id is in the field that etcd no longer uses.
    pub(super) fn encode_entry(&self, mut entry: etcd::InternalRaftRequest) -> bytes::Bytes {
        entry.id = self.config.node_id.0;
        encode_request(&entry)
    }

    /// The name and client URLs that it goes by.
    pub(super) fn attributes(&self) -> etcd::MemberAttributes {
        let this_member = self.config.members.iter().find(|member| member.id == self.config.node_id);
        etcd::MemberAttributes {
            name: this_member.map(|member| member.name.clone()).unwrap_or_default(),
            client_urls: self.config.client_urls.clone(),
        }
    }

    /// The sequence of the proposal, if this member made it in this life.
    pub(super) fn sequence_of(&self, command: &Command) -> Option<u64> {
        let (proposer, id) = command.origin();
        let first = request_id(self.boot, 0);
        (proposer == self.config.node_id && id > first && id < request_id(self.boot + 1, 0)).then(|| id - first)
    }

    /// How long to wait before asking another member again.
    pub(super) fn retry_interval(&self) -> Duration {
        self.config.heartbeat_interval * 2
    }

    /// Asks the leader of a term.
    pub(super) fn forward_request(
        &self,
        to: NodeId,
        term: Term,
        sequence: u64,
        what: pb::forward_request::What,
        out: &mut Outputs,
    ) {
        self.forward_request_for(&Caller::Nobody, to, term, sequence, what, out);
    }

    /// Asks the leader of a term on behalf of a client.
    pub(super) fn forward_request_for(
        &self,
        caller: &Caller,
        to: NodeId,
        term: Term,
        sequence: u64,
        what: pb::forward_request::What,
        out: &mut Outputs,
    ) {
        let (name, auth_revision) = caller.fields();
        let caller = (*caller != Caller::Nobody).then(|| pb::Caller { username: name.to_string(), auth_revision });
        let request = pb::ForwardRequest { term: term.0, boot: self.boot, sequence, caller, what: Some(what) };
        self.send_peer(to, Body::Forward(request), out);
    }

    /// Sends a message of ours to another member.
    pub(super) fn send_peer(&self, to: NodeId, body: Body, out: &mut Outputs) {
        let kind = peer::kind(&body);
        let frame = peer::encode(&self.speaker, to, body);
        out.effects.push(Effect::Send { to, kind, frame });
    }

    /// Did nothing of what `request` wants under `sequence`, and never will.
    pub(super) fn refuse_peer(
        &self,
        to: NodeId,
        request: &pb::ForwardRequest,
        sequence: u64,
        reason: Reason,
        out: &mut Outputs,
    ) {
        let refused = pb::Refused { reason: reason.into(), term: request.term };
        let what = Some(pb::forward_reply::What::Refused(refused));
        self.send_peer(to, Body::ForwardReply(pb::ForwardReply { boot: request.boot, sequence, what }), out);
    }

    /// Answers a forwarded request.
    pub(super) fn reply_to_peer(&self, requester: &PeerCall, what: pb::forward_reply::What, out: &mut Outputs) {
        let PeerCall { peer, boot, sequence, .. } = *requester;
        self.send_peer(peer, Body::ForwardReply(pb::ForwardReply { boot, sequence, what: Some(what) }), out);
    }
}
