//! A member's timers: when each is due, and what it does.

use crate::effect::Outputs;
use crate::node::budget::Scan;
use crate::node::maintenance::leases::{checkpoint_leases, expire_leases};
use crate::node::member::Member;
use crate::node_status::Wakeup;
use crate::time::Instant;

/// The interval, in ticks, at which a leader sends its state digest to the other members.
const STATE_INTERVAL_TICKS: u64 = 10;

impl Member {
    /// Runs the Raft tick and the periodic work if a heartbeat interval has passed, then fires the expired deadlines.
    ///
    /// Most of these calls are independent, but their order is the order of the effects, so changing it changes the
    /// simulator's digests. The real dependencies are:
    ///
    /// - Proposals, Raft messages and disk actions are only queued here, and `settle` carries them out afterwards.
    /// - `advance_ticks` follows `write_watermark`, so that the first tick syncs the watermark, and precedes the test
    ///   of `STATE_INTERVAL_TICKS`.
    /// - The Raft tick precedes everything that tests for leadership or reads the term, because it can make a leader
    ///   step down.
    pub(super) fn run_timers(&mut self, out: &mut Outputs) {
        if self.ctx.now >= self.next_tick {
            // A late member does not tick twice for what it missed: others waited only once.
            self.next_tick = self.ctx.now + self.ctx.config.heartbeat_interval;
            self.log.tick(&self.ctx);
            self.log.step_down_if_blocked(&self.ctx, &self.peers, out);
            self.log.report_disk_space(&self.ctx, true, out);
            self.clients.reads.unpark();
            self.log.transfer_leadership_if_stalled(&self.ctx, out);
            // Room for small proposals may be left when larger ones are refused: it is asked for more in any case.
            self.log.writer.retry_allocate(&mut self.log.disk);
            self.log.write_watermark();
            self.log.advance_ticks();
            self.snapshots.sending_tick(&self.ctx, &mut self.log, out);
            self.clients.forget_unwanted(&self.ctx);
            if !self.transfers.is_empty() {
                self.advance_transfers(true, out);
            }
            self.maintenance.attributes.publish(&self.ctx, &mut self.clients, &self.log, &self.store, out);
            if self.rewrite_needs_entry() {
                self.maintenance.attributes.republish(&self.ctx, &mut self.clients, &self.log, &self.store, out);
            }
            self.poll_removal_status(out);
            if self.log.ticks.is_multiple_of(STATE_INTERVAL_TICKS) {
                self.store.send_state_digest(&self.ctx, &self.log, None, out);
            }
            self.resume_after_cluster_version(out);
            self.maintenance.tokens.advance(&self.ctx, &mut self.clients, &self.log, &self.store, out);
            self.maintenance.memory.clear_abandoned(
                &self.ctx,
                &mut self.clients,
                &self.log,
                &self.store,
                &self.peers,
                out,
            );
            self.maintenance.promotion.request(&self.ctx, &mut self.clients, &self.log, &self.store);
            self.advance_upgrade(out);
            self.maintenance.version.advance(&mut self.ctx, &mut self.clients, &mut self.log, &self.store, &self.peers);
            self.compare_data(out);
        }
        self.clients.end_overdue(&self.ctx, &self.log, out);
        let term = self.log.consensus.soft_state().term;
        if let Some(event) = self.clients.reads.give_up_stale(self.ctx.now, term) {
            out.activity.events.push(event);
        }
        expire_leases(&mut self.ctx, &mut self.clients, &mut self.log, &mut self.store, out);
        checkpoint_leases(&mut self.ctx, &mut self.clients, &mut self.log, &mut self.store, out);
        self.maintenance.compactor.advance(&self.ctx, &mut self.clients, &self.log, &self.store, out);
        let header = self.store.header(&self.ctx, &self.log);
        self.store.watches.wake(self.ctx.now, self.store.state.as_view(), &header, out);
        self.snapshots.receiving_wakeup(&self.ctx, &mut self.log, out);
    }

    /// Returns the time of the next timer, or `now` if work is left over from the last step.
    pub(crate) fn next_wakeup(&self, now: Instant) -> Wakeup {
        if self.log_is_stopped() {
            return Wakeup { at: Instant::NEVER, why: "the last writes" };
        }
        if !self.store.unapplied.is_empty() && !self.log.is_syncing_commit() {
            return Wakeup { at: now, why: "entries to apply" };
        }
        if self.store.watches.has_work() {
            return Wakeup { at: now, why: "events to deliver" };
        }
        if self.store.leases.has_work() {
            return Wakeup { at: now, why: "leases of a leadership" };
        }
        if self.clients.deferred.has_work() {
            return Wakeup { at: now, why: "clients who came early" };
        }
        if self.ctx.budget.is_spent(Scan::Propose) || !self.clients.waiting.scan_budget.is_empty() {
            return Wakeup { at: now, why: "proposals to admit" };
        }
        let never = |at: Option<Instant>| at.unwrap_or(Instant::NEVER);
        Wakeup { at: self.next_tick, why: "raft tick" }
            .or(never(self.clients.calls.next_deadline()), "deadline of a call")
            .or(never(self.clients.reads.next_wakeup()), "read round")
            .or(
                never(self.clients.proposals.next_again().filter(|_| self.log.follows(&self.ctx))),
                "forwarded proposal",
            )
            .or(never(self.clients.forwarded_lease_ops.next_again()), "forwarded lease operation")
            .or(
                never(self.store.leases.next_wakeup().filter(|_| self.log.is_active_leader(&self.ctx))),
                "lease deadline",
            )
            .or(never(self.maintenance.sweep.due_at(&self.ctx, &self.clients, &self.log, &self.store)), "sweep")
            .or(never(self.store.next_compression(&self.ctx)), "compression")
            .or(self.maintenance.compactor.next_at(), "automatic compaction")
            .or(never(self.store.watches.next_wakeup()), "watch progress")
            .or(never(self.snapshots.receiving.next_wakeup()), "snapshot to fetch")
    }
}
