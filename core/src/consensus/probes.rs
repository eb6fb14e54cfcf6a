//! Paces the repetition of large probes.
//!
//! raft-rs repeats its probe of a follower for each heartbeat response. On a slow link, hundreds of those arrive behind
//! the queued appends. The copies would fill the send queue again, lose the next appends, and so cause the next probe.

use std::collections::BTreeMap;

use raft::eraftpb::Message;

use crate::types::NodeId;

/// A smaller probe is repeated as raft-rs asks.
const PACED_BYTES_MIN: usize = 64 << 10;

/// The wait before a repetition, in ticks. It doubles from the first to the second.
const WAIT_TICKS_MIN: u64 = 2;
const WAIT_TICKS_MAX: u64 = 32;

/// The last large probe of each follower.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<NodeId, Probe>);

struct Probe {
    /// The leader's term, and the index before the entries.
    position: (u64, u64),
    wait_ticks: u64,
    ticks_left: u64,
}

impl Probes {
    pub(super) fn tick(&mut self) {
        self.0.values_mut().for_each(|probe| probe.ticks_left = probe.ticks_left.saturating_sub(1));
    }

    /// Forgets the probe of a follower that has not received or stored it.
    pub(super) fn forget(&mut self, follower: NodeId) {
        self.0.remove(&follower);
    }

    /// Returns whether `probe` repeats one that is probably still on its way.
    pub(super) fn is_early(&self, probe: &Message) -> bool {
        let last = self.0.get(&NodeId(probe.to));
        last.is_some_and(|last| last.position == (probe.term, probe.index) && last.ticks_left > 0)
    }

    /// Notes that `probe` is sent in a frame of `bytes`.
    pub(super) fn sent(&mut self, probe: &Message, bytes: usize) {
        let position = (probe.term, probe.index);
        let last = self.0.remove(&NodeId(probe.to)).filter(|last| last.position == position);
        if bytes >= PACED_BYTES_MIN {
            let wait_ticks = last.map_or(WAIT_TICKS_MIN, |last| (2 * last.wait_ticks).min(WAIT_TICKS_MAX));
            self.0.insert(NodeId(probe.to), Probe { position, wait_ticks, ticks_left: wait_ticks });
        }
    }
}
