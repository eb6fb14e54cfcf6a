//! What a member does with a measurement of its memory, and how a learner reports a shortage.
//!
//! A voter that is low on memory raises the NOMEMORY alarm (`maintenance/memory.rs`). The quorum does not need a
//! learner, so that asks the leader to stop replicating to it instead (`log/short_learners.rs`).

use std::collections::BTreeSet;

use crate::activity::Event;
use crate::effect::Outputs;
use crate::input::MemoryUse;
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node::store::repacking::Need;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::snapshot::snapshot_bytes;
use crate::types::NodeId;

impl Member {
    pub(super) fn on_memory_measured(&mut self, memory: MemoryUse, out: &mut Outputs) {
        let Member { ctx, clients, log, store, snapshots, maintenance, .. } = self;
        let with_reserve = memory.with_reserve(store.state.deletion_bytes());
        maintenance.memory.on_measurement(with_reserve);
        snapshots.receiving.on_measurement(ctx, with_reserve);
        // A member whose store is about to be replaced is judged by the new one.
        let may_raise = !log.consensus.is_learner() && snapshots.receiving.is_idle();
        maintenance.memory.update_alarm(ctx, clients, store, may_raise, out);
        store.hashes.skip_overdue(store.state.as_view(), with_reserve, out);
        let need = match (maintenance.memory.is_low(), maintenance.memory.is_scarce) {
            (true, _) => Need::Alarm,
            (false, true) if snapshots.holds_view() => Need::Later,
            (false, true) => Need::Scarce,
            (false, false) => Need::None,
        };
        store.plan_repacking(ctx, memory, need);
        if !self.is_short_of_memory {
            self.report_shortage(out);
        }
    }

    /// If this member is a learner that is short of memory, returns the stored size of a store that it could hold.
    fn capacity_bytes(&self) -> Option<u64> {
        let receiving = &self.snapshots.receiving;
        let is_low = self.maintenance.memory.is_low() && self.log.consensus.is_learner() && receiving.is_idle();
        let beside_own = is_low.then(|| receiving.headroom.capacity_beside(snapshot_bytes(self.store.state.as_view())));
        beside_own.into_iter().chain(receiving.headroom.capacity_after_refusal()).min()
    }

    /// Tells the other members, of which any may become leader, if this learner is short of memory. Reports expire, so
    /// call this on every tick.
    pub(super) fn report_shortage(&mut self, out: &mut Outputs) {
        let capacity_bytes = self.capacity_bytes();
        let is_short = capacity_bytes.is_some();
        if std::mem::replace(&mut self.is_short_of_memory, is_short) != is_short {
            out.activity.events.push(Event::ShortOfMemory { is_short });
            if is_short {
                out.mark(Mark::LearnerShortOfMemory);
            }
        }
        if is_short {
            let hello = pb::Hello { capacity_bytes, ..pb::Hello::default() };
            // The leader may have joined after this member's state.
            let mut peers: BTreeSet<NodeId> = self.store.state.as_view().members().map(|it| NodeId(it.id)).collect();
            peers.insert(self.soft_state.leader);
            for peer in peers.into_iter().filter(|id| ![NodeId(0), self.ctx.config.node_id].contains(id)) {
                self.ctx.send_peer(peer, Body::Hello(hello.clone()), out);
            }
        }
    }
}
