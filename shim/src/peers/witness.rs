//! Exchanges presences on the peer connections, by which clones are found ([`detcd_core::clones`]).
//!
//! A presence frame precedes each link heartbeat, and so is the first on a connection. It is a tag with which no
//! protobuf message begins, followed by JSON. Older releases drop it as malformed, and send none.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use detcd_core::clones::{ConnectionNumber, Presence, Sightings, Twin, must_yield};
use detcd_core::types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::driver::Published;
use crate::logging::limited;
use crate::os::host::Host;
use crate::os::urls::Url;

const PRESENCE_TAG: &[u8] = b"\0presence";

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct PresenceFrame {
    sender: Presence,
    /// The other processes that run as the recipient's member.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    twins: Vec<Twin>,
}

/// What this member knows of the processes that run as one of its peers.
pub(super) struct Witness {
    host: Host,
    published: Arc<Published>,
    peer: NodeId,
    state: Mutex<State>,
    /// Wakes the prober when a second process appears, or one of another incarnation.
    pub(super) probe_now: Notify,
}

#[derive(Debug, Default)]
struct State {
    sightings: Sightings,
    /// The peer's URLs in the member list.
    listed: Vec<Url>,
}

impl std::fmt::Debug for Witness {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.state.fmt(formatter)
    }
}

impl Witness {
    pub(super) fn new(host: Host, published: Arc<Published>, peer: NodeId) -> Arc<Witness> {
        Arc::new(Witness { host, published, peer, state: Mutex::default(), probe_now: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_listed(&self, urls: Vec<Url>) {
        self.lock().listed = urls;
    }

    /// Numbers a connection, before this member writes its part of the handshake.
    pub(super) fn open(&self) -> ConnectionNumber {
        self.lock().sightings.open()
    }

    /// Returns the exchange on a connection, which was accepted or `dialled`.
    pub(super) fn exchange(self: &Arc<Witness>, connection: ConnectionNumber, dialled: Option<&Url>) -> Arc<Exchange> {
        let is_listed = dialled.is_some_and(|url| self.lock().listed.contains(url));
        Arc::new(Exchange { witness: Arc::clone(self), connection, is_listed, process: OnceLock::new() })
    }
}

/// The presences on one connection.
pub(super) struct Exchange {
    witness: Arc<Witness>,
    connection: ConnectionNumber,
    is_listed: bool,
    /// The process at the other end, once it has said so.
    process: OnceLock<u64>,
}

impl Exchange {
    /// Returns whether a frame is a presence.
    pub(super) fn is_presence(frame: &[u8]) -> bool {
        frame.starts_with(PRESENCE_TAG)
    }

    /// Returns the next presence frame, unless this member has no incarnation ID yet.
    pub(super) fn frame(&self) -> Option<Bytes> {
        let Witness { host, published, peer, .. } = &*self.witness;
        let sender = published.presence()?;
        let twins_of = |process: &u64| self.witness.lock().sightings.proven_twins(host.now(), *process);
        let twins = self.process.get().map(twins_of).unwrap_or_default();
        if !twins.is_empty() {
            limited!(
                30,
                warn,
                "remote-peer-id" = %peer,
                "next-step" = "if neither exits, stop the one that is not at the member's peer URL",
                "two processes run as the same member"
            );
        }
        let mut frame = PRESENCE_TAG.to_vec();
        serde_json::to_writer(&mut frame, &PresenceFrame { sender, twins }).expect("it has only numbers");
        Some(frame.into())
    }

    /// Handles a presence frame. One that cannot be parsed is dropped, like any malformed frame.
    pub(super) fn receive(&self, frame: &[u8]) {
        let Ok(PresenceFrame { sender, twins }) = serde_json::from_slice(&frame[PRESENCE_TAG.len()..]) else { return };
        let is_first = self.process.get().is_none();
        self.record(sender);
        let Witness { published, peer, probe_now, .. } = &*self.witness;
        let Some(own) = published.presence() else { return };
        if sender.incarnation != own.incarnation {
            // The probe exchanges the member lists, by which the two judge their meeting.
            if is_first {
                probe_now.notify_one();
            }
            return;
        }
        // A copy of a peer speaks for no member.
        if !self.is_admitted() {
            return;
        }
        if sender.leader_process == sender.process && published.status().borrow().leader == *peer {
            published.note_leader_process(&sender);
        }
        if let Some(twin) = twins.into_iter().find(|twin| must_yield(&own, twin, &sender)) {
            published.yield_to(*peer, twin);
        }
    }

    /// Records the presence of the process at the other end.
    pub(super) fn record(&self, presence: Presence) {
        self.process.get_or_init(|| presence.process);
        let now = self.witness.host.now();
        if self.witness.lock().sightings.record(now, self.connection, self.is_listed, presence) {
            self.witness.probe_now.notify_one();
        }
    }

    /// Returns whether the connection may carry the node's frames.
    pub(super) fn is_admitted(&self) -> bool {
        let Witness { host, published, .. } = &*self.witness;
        let Some(process) = self.process.get() else { return true };
        let own = published.presence().unwrap_or_default();
        self.witness.lock().sightings.admits(host.now(), *process, &own)
    }
}
