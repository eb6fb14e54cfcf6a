//! A member's timers. One table says when each is due and what it does, for both `next_wakeup` and `run_timers`.

use crate::effect::Outputs;
use crate::node::budget::Scan;
use crate::node::maintenance::bindings;
use crate::node::maintenance::leases::{checkpoint_leases, expire_leases};
use crate::node::member::Member;
use crate::node_status::Wakeup;
use crate::time::Instant;

/// The interval, in ticks, at which a leader sends its state digest to the other members.
const STATE_INTERVAL_TICKS: u64 = 10;

/// Something that a member must do at a certain time.
struct Timer {
    /// The reason of the wakeup, for traces.
    why: &'static str,
    /// Returns when the timer is next due, or `None` if it is not set.
    due_at: fn(&Member) -> Option<Instant>,
    /// Does the work that is due, if any. It is called in every step, because some timers also react to a change of
    /// state. `None` if the work has its place elsewhere in every step.
    run: Option<fn(&mut Member, &mut Outputs)>,
}

/// All timers. The Raft tick comes first, because it can make a leader step down. The others are independent, but their
/// order is the order of the effects, so changing it changes the simulator's digests.
const TIMERS: [Timer; 15] = [
    Timer { why: "raft tick", due_at: |member| Some(member.next_tick), run: Some(Member::tick) },
    Timer { why: "lost link", due_at: |member| member.contact.suspect_at(), run: Some(Member::suspect_if_due) },
    Timer {
        why: "deadline of a call",
        due_at: |member| member.clients.calls.next_deadline(),
        run: Some(|Member { ctx, clients, log, .. }, out| clients.end_overdue(ctx, log, out)),
    },
    Timer {
        why: "read round",
        due_at: |member| member.clients.reads.next_wakeup(),
        run: Some(|Member { ctx, clients, log, .. }, out| {
            if let Some(event) = clients.reads.give_up_stale(ctx.now, log.consensus.soft_state().term) {
                out.activity.events.push(event);
            }
        }),
    },
    Timer {
        why: "batch of proposals",
        due_at: |member| member.log.next_append(&member.ctx),
        run: None, // `settle_round` appends it.
    },
    Timer {
        why: "forwarded proposal",
        due_at: |member| member.clients.proposals.next_again().filter(|_| member.log.follows(&member.ctx)),
        run: None, // `settle_round` resends it, in one message with the new ones.
    },
    Timer {
        why: "forwarded lease operation",
        due_at: |member| member.clients.forwarded_lease_ops.next_again(),
        run: None, // `settle_round` resends it.
    },
    Timer {
        why: "lease deadline",
        due_at: |member| member.store.leases.next_wakeup().filter(|_| member.log.is_active_leader(&member.ctx)),
        run: Some(|Member { ctx, clients, log, store, .. }, out| {
            expire_leases(ctx, clients, log, store, out);
            checkpoint_leases(ctx, clients, log, store, out);
        }),
    },
    Timer {
        why: "sweep",
        due_at: |Member { ctx, clients, log, store, maintenance, .. }| {
            maintenance.sweep.due_at(ctx, clients, log, store)
        },
        run: None, // `settle_round` proposes a slice, after it has applied the previous one.
    },
    Timer {
        why: "compression",
        due_at: |member| member.store.next_compression(&member.ctx),
        run: None, // `step` begins with a slice.
    },
    Timer {
        why: "rebasing",
        due_at: |member| member.store.next_rebasing(),
        run: Some(|Member { ctx, log, store, .. }, out| store.rebase_some(ctx, &mut log.jobs, out)),
    },
    Timer {
        why: "repacking",
        due_at: |member| member.store.next_repacking(),
        run: Some(|Member { ctx, store, .. }, out| store.repack_some(ctx, out)),
    },
    Timer {
        why: "automatic compaction",
        due_at: |member| Some(member.maintenance.compactor.next_at()),
        run: Some(|Member { ctx, clients, log, store, maintenance, .. }, out| {
            maintenance.compactor.advance(ctx, clients, log, store, out);
        }),
    },
    Timer {
        why: "watch progress",
        due_at: |member| member.store.watches.next_wakeup(),
        run: Some(|Member { ctx, log, store, .. }, out| {
            // Only wakeups continue the work that is left, as for an entry that is applied in slices.
            if ctx.budget.is_wakeup() {
                let header = store.header(ctx, log);
                store.watches.wake(ctx.now, store.state.as_view(), &header, out);
            }
        }),
    },
    Timer {
        why: "snapshot to fetch",
        due_at: |member| member.snapshots.receiving.next_wakeup(),
        run: Some(|Member { ctx, log, store, snapshots, .. }, out| snapshots.receiving_wakeup(ctx, log, store, out)),
    },
];

impl Member {
    /// Returns the time of the next timer, or `now` if work is left over from the last step.
    pub(crate) fn next_wakeup(&self, now: Instant) -> Wakeup {
        if self.log_is_stopped() {
            return Wakeup { at: Instant::NEVER, why: "the last writes" };
        }
        if let Some(why) = self.leftover_work() {
            return Wakeup { at: now, why };
        }
        self.next_timer()
    }

    pub(super) fn next_timer(&self) -> Wakeup {
        let mut earliest = Wakeup { at: Instant::NEVER, why: TIMERS[0].why };
        for timer in &TIMERS {
            earliest = earliest.or((timer.due_at)(self).unwrap_or(Instant::NEVER), timer.why);
        }
        earliest
    }

    /// Runs the timers that are due. They only queue proposals, Raft messages and disk actions, which `settle` then
    /// carries out.
    pub(super) fn run_timers(&mut self, out: &mut Outputs) {
        for timer in &TIMERS {
            if let Some(run) = timer.run {
                run(self, out);
            }
        }
    }

    /// Names the work that did not fit into the last step, if there is any. The next `settle` continues it.
    fn leftover_work(&self) -> Option<&'static str> {
        let is_apply_blocked =
            || self.log.is_syncing_commit() || self.store.waits_for_compression() || self.store.waits_for_values();
        if self.is_batching {
            Some("a batch of calls")
        } else if !self.store.unapplied.is_empty() && !is_apply_blocked() {
            Some("entries to apply")
        } else if self.store.has_records_to_replace() {
            Some("records of a value file")
        } else if self.store.watches.has_work() {
            Some("events to deliver")
        } else if self.store.leases.has_work() {
            Some("leases of a leadership")
        } else if self.clients.deferred.has_work() {
            Some("clients who came early")
        } else if self.ctx.budget.is_spent(Scan::Propose) || !self.clients.waiting.scan_budget.is_empty() {
            Some("proposals to admit")
        } else {
            None
        }
    }

    /// Runs the Raft tick and all other periodic work, if a heartbeat interval has passed.
    fn tick(&mut self, out: &mut Outputs) {
        if self.ctx.now >= self.next_tick {
            // Missed ticks are not made up for, so a pause of this member does not count towards its timeouts.
            self.next_tick = self.ctx.now + self.ctx.config.heartbeat_interval;
            self.tick_log(out);
            self.tick_requests(out);
            self.tick_maintenance(out);
        }
    }

    fn tick_log(&mut self, out: &mut Outputs) {
        self.tick_raft(out);
        self.tick_stranding(out);
        let Member { ctx, log, store, snapshots, peers, maintenance, .. } = self;
        log.tick_priorities(ctx);
        log.step_down_if_blocked(ctx, peers, out);
        log.report_disk_space(ctx, true, out);
        log.transfer_leadership_if_stalled(ctx, out);
        // Retry even if small proposals still fit, because larger ones may be rejected.
        log.writer.retry_allocate(&mut log.disk);
        // Before the count advances, so that the first tick syncs the watermark.
        log.write_watermark();
        log.advance_ticks();
        snapshots.sending_tick(ctx, log, store, maintenance.memory.is_scarce, maintenance.memory.is_low(), out);
        store.tick_values(ctx, log, out);
        snapshots.tick_value_files(ctx, log, store);
    }

    fn tick_requests(&mut self, out: &mut Outputs) {
        self.clients.reads.unpark();
        self.clients.forget_unwanted(&self.ctx);
        self.advance_transfers(true, out);
    }

    fn tick_maintenance(&mut self, out: &mut Outputs) {
        // Each checkpoint needs a higher index.
        let checkpoints = &self.snapshots.checkpoints;
        let needs_entry = self.rewrite_needs_entry()
            || checkpoints.frees_files && checkpoints.newest_index() == self.log.consensus.last()
            || self.log.grants.is_tight && self.log.writer.waits_for_entry();
        let Member { ctx, clients, log, store, maintenance, .. } = self;
        maintenance.attributes.publish(ctx, clients, log, store, out);
        if needs_entry {
            maintenance.attributes.republish(ctx, clients, log, store, out);
        }
        self.tick_erasure(out);
        self.poll_removal_status(out);
        self.report_shortage(out);
        if self.log.ticks.is_multiple_of(STATE_INTERVAL_TICKS) {
            self.store.send_state_digest(&self.ctx, &self.log, None, out);
            self.count_digest_comparison(out);
            self.advance_diverged_peers(out);
        }
        self.resolve_conflicts(out);
        self.resume_after_cluster_version(out);
        let Member { ctx, clients, log, store, maintenance, peers, .. } = self;
        maintenance.tokens.advance(ctx, clients, log, store, out);
        maintenance.memory.clear_abandoned(ctx, clients, log, store, peers, out);
        maintenance.promotion.request(ctx, clients, log, store);
        bindings::propose_next(ctx, clients, log, store, peers, out);
        self.advance_upgrade(out);
        self.maintenance.version.advance(&mut self.ctx, &mut self.clients, &mut self.log, &self.store, &self.peers);
        self.compare_data(out);
    }
}
