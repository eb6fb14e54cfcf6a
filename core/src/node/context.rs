//! The context that all parts of a member share (identity, configuration, the step's time and budget), with functions
//! that send messages to peers.

use std::time::Duration;

use crate::config::NodeConfig;
use crate::contract::Caller;
use crate::effect::{Effect, Outputs};
use crate::node::budget::StepBudget;
use crate::peer;
use crate::peer::{Body, Speaker};
use crate::proto::detcdpeer as pb;
use crate::proto::detcdpeer::refused::Reason;
use crate::proto::etcdserverpb as etcd;
use crate::seed;
use crate::state_machine::{Command, encode_request};
use crate::time::Instant;
use crate::types::{NodeId, Term};
use crate::voters::BINDINGS_SINCE;

/// The number of low bits of a request ID that hold the sequence number. The boot number is above them.
const SEQUENCE_BITS: u32 = 40;
/// Distinguishes the draw of the initial sequence number from the node's other draws.
const SEQUENCE: u64 = 0x5e;

/// Builds a request ID that is unique among this member's requests, even across restarts.
pub(crate) fn request_id(boot: u64, sequence: u64) -> u64 {
    assert!(sequence < 1 << SEQUENCE_BITS, "sequence numbers begin below 2^39, and one boot uses fewer than that");
    (boot << SEQUENCE_BITS) | sequence
}

/// Returns the sequence number after which those of this incarnation begin.
///
/// A new directory of a member counts its boots from 1 again. It must not take its predecessor's entries and replies
/// for its own, so it begins at a random number.
pub(super) fn initial_sequence(config: &NodeConfig) -> u64 {
    let drawn = seed::draw(config.seed, &[config.node_id.0, SEQUENCE]) >> (u64::BITS - SEQUENCE_BITS + 1);
    if config.joins || config.version >= BINDINGS_SINCE { drawn } else { 0 }
}

/// A request that a follower forwarded to this member, and that has no reply yet.
#[derive(Clone, Debug)]
pub(crate) struct PeerCall {
    /// The follower that sent the request.
    pub(crate) peer: NodeId,
    /// The follower's boot number.
    pub(crate) boot: u64,
    /// The follower's sequence number for the request.
    pub(crate) sequence: u64,
    /// When the follower stops waiting for the reply. It then retries under a new sequence number.
    pub(crate) until: Instant,
    /// The client on whose behalf the follower asks.
    pub(crate) caller: Caller,
}

/// A member's identity and configuration, and the current step's time and budget. A part of the member that takes it
/// mutably spends the budget. Only `Member` changes the rest.
pub(super) struct NodeContext {
    pub(super) config: NodeConfig,
    /// The number of this incarnation. It increases with every restart.
    pub(super) boot: u64,
    /// The time of the current step.
    pub(super) now: Instant,
    pub(super) budget: StepBudget,
    /// The identity that this member puts into every frame that it sends.
    pub(super) speaker: Speaker,
    /// Whether the member is shutting down or has been removed. It then starts no new work.
    pub(super) is_stopping: bool,
    /// Whether this is an initial member that had never served before this start. It has no release to go back to.
    pub(super) is_founding: bool,
    /// Whether its log begins with the bootstrap entries of the flags. That of a restored member does not.
    pub(super) is_from_flags: bool,
}

impl NodeContext {
    /// Encodes an entry's data. The proposer's member ID goes into the `id` field, which etcd no longer uses.
    pub(super) fn encode_entry(&self, mut entry: etcd::InternalRaftRequest) -> bytes::Bytes {
        entry.id = self.config.node_id.0;
        encode_request(&entry)
    }

    /// Returns this member's configured name and client URLs.
    pub(super) fn attributes(&self) -> etcd::MemberAttributes {
        etcd::MemberAttributes {
            name: self.config.name.clone().unwrap_or_default(),
            client_urls: self.config.client_urls.clone(),
        }
    }

    /// Returns the sequence number of `command` if this member proposed it in the current incarnation.
    pub(super) fn sequence_of(&self, command: &Command) -> Option<u64> {
        let (proposer, id) = command.origin();
        let first = request_id(self.boot, 0);
        (proposer == self.config.node_id && id > first && id < request_id(self.boot + 1, 0)).then(|| id - first)
    }

    /// Returns how long to wait before a request to a peer is sent again.
    pub(super) fn retry_interval(&self) -> Duration {
        self.config.heartbeat_interval * 2
    }

    /// Sends a request that needs no client identity to `to`, the leader of `term`.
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

    /// Sends a request to `to`, the leader of `term`, on behalf of the client `caller`.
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

    /// Sends one of detcd's own (non-Raft) messages to a peer.
    pub(super) fn send_peer(&self, to: NodeId, body: Body, out: &mut Outputs) {
        let kind = peer::kind(&body);
        let frame = peer::encode(&self.speaker, to, body);
        out.effects.push(Effect::Send { to, kind, frame });
    }

    /// Rejects the part of the forwarded `request` that is numbered `sequence`. The rejection is final: this member has
    /// not executed it and never will.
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

    /// Sends the reply to a forwarded request.
    pub(super) fn reply_to_peer(&self, requester: &PeerCall, what: pb::forward_reply::What, out: &mut Outputs) {
        let PeerCall { peer, boot, sequence, .. } = *requester;
        self.send_peer(peer, Body::ForwardReply(pb::ForwardReply { boot, sequence, what: Some(what) }), out);
    }
}
