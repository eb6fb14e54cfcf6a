//! The last phase of a step, which carries out the work that the input and the timers have queued.

use crate::consensus::{Outgoing, SoftState};
use crate::effect::{Effect, Note, Outputs};
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node_status::Role;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;

impl Member {
    /// Carries out all work that the input and the timers have queued, as far as possible without waiting for I/O.
    ///
    /// `settle_round` repeats until Raft has no `Ready` left, because a round can propose entries or commit them. The
    /// rest runs once, in this order:
    ///
    /// 1. The lease clock and the watchers catch up, the in-memory log is trimmed and a checkpoint may begin. They
    ///    follow the rounds, so that they see everything that this step applied.
    /// 2. `flush` turns all WAL appends of this step into disk actions. It follows every append, so that they share a
    ///    write and an fsync.
    /// 3. Messages are emitted before the disk actions, so that replication overlaps the leader's own write. Messages
    ///    that need an fsync first are still held back by `Consensus`.
    /// 4. `finish_stop` and `leave_if_removed` come last, so that a member terminates only after it has emitted this
    ///    step's messages and writes.
    pub(super) fn settle(&mut self, out: &mut Outputs) {
        loop {
            self.settle_round(out);
            if self.exit.is_some() {
                return;
            }
            if !self.clients.waiting.read_index.is_empty() {
                self.resume_after_read_index(out);
            } else if !self.log.consensus.has_work() && !self.clients.is_quota_confirmed {
                break;
            }
        }
        out.activity.request_work += std::mem::take(&mut self.clients.reads.work);
        out.activity.progress.append(&mut self.clients.calls.progress);
        self.store.leases.adopt_some(|after| self.store.state.as_view().leases_after(after));
        self.store.leases.release_some();
        let header = self.store.header(&self.ctx, &self.log);
        self.store.watches.pump_unless_behind(self.store.state.as_view(), &header, self.ctx.now, out);
        self.activate_key();
        self.store.advance_values(&self.ctx, &mut self.log, out);
        self.advance_erasure(out);
        self.snapshots.trim_log(&self.ctx, &mut self.log, &mut self.store, out);
        self.snapshots.checkpoint_step(&self.ctx, &mut self.log, &self.store, out);
        if self.store.state.as_view().needs_version_5() || self.snapshots.receiving.is_compressed() {
            self.log.writer.fence_older_releases();
        }
        self.record_membership();
        self.log.writer.flush(&mut self.log.disk);
        if !self.snapshots.damaged_files.is_empty() && !self.log.consensus.is_repairing() {
            self.remove_damaged_files();
        }
        self.finish_rewrite(out);
        self.log.report_disk_space(&self.ctx, false, out);
        self.send_outgoing(out);
        self.log.disk.drain(out);
        self.log.jobs.drain(&mut out.jobs);
        self.finish_stop(out);
        self.leave_if_removed(out);
    }

    /// Runs one pass over Raft's output, the state machine and the pending requests. The order is:
    ///
    /// 1. `drain_consensus` comes first: it supplies the committed entries and ReadIndex results that the rest uses.
    /// 2. `apply_committed` precedes everything that reads the applied state: the divergence report, the incarnation
    ///    ID, waiting calls, the quota, the sweep, hashes and reads. It also requeues proposals that an old leader
    ///    lost.
    /// 3. `observe_soft_state` follows it, because applying a membership change can make a leader step down. It
    ///    precedes proposals and lease operations, which must not use the state of a former leadership.
    /// 4. Resumed calls, the quota and the sweep queue proposals, so they precede `propose_all` and `forward_waiting`.
    /// 5. `append_proposed` follows `propose_all`, so that its proposals form one batch.
    /// 6. `reply_keep_alives` follows `advance_reads`, which produces the leader's keepalive results.
    ///
    /// This function is not inlined. Inside the loop of `settle`, the compiler would hoist the address computations of
    /// all these calls in front of the first round, although most of them have nothing to do in most steps.
    #[inline(never)]
    fn settle_round(&mut self, out: &mut Outputs) {
        self.drain_consensus(out);
        self.apply_committed(out);
        self.halt_if_too_old(self.store.state.as_view().version());
        self.refresh_history();
        if let Some(leader) = self.store.divergence.take_diverged() {
            out.mark(Mark::OtherState);
            self.ctx.send_peer(leader, Body::Hello(pb::Hello { differs: true, ..pb::Hello::default() }), out);
        }
        self.refresh_incarnation_id();
        self.observe_soft_state(out);
        if !self.clients.deferred.is_done() {
            self.update_readiness(out);
            self.resume_after_readiness(out);
        }
        if !self.transfers.is_empty() {
            self.advance_transfers(false, out);
        }
        self.resume_after_promotion(out);
        self.resume_after_scan_budget(out);
        self.maintenance.quota.enforce(&self.ctx, &mut self.clients, &self.store, out);
        self.resume_after_quota_alarm(out);
        let Member { ctx, clients, log, store, maintenance, .. } = self;
        maintenance.sweep.advance(ctx, clients, log, store, maintenance.memory.is_scarce, out);
        self.advance_hashes(out);
        let Member { ctx, clients, log, store, peers, .. } = self;
        clients.answer_swept(store, out);
        clients.propose_all(ctx, log, store, peers, out);
        log.append_proposed(ctx);
        clients.forward_waiting(ctx, log, store, peers, out);
        clients.advance_reads(ctx, log, store, out);
        clients.reply_keep_alives(ctx, log, store, out);
    }

    /// Publishes this member's attributes if necessary, and records how far it has caught up since its restart.
    fn update_readiness(&mut self, out: &mut Outputs) {
        self.maintenance.attributes.publish(&self.ctx, &mut self.clients, &self.log, &self.store, out);
        let is_listed = self.maintenance.attributes.listed_in() > 0;
        // Clients see a snapshot's state only after its installation.
        if !self.log.consensus.is_installing() && !self.may_have_served_more() {
            self.clients.deferred.update_progress(self.log.consensus.applied(), is_listed);
        }
    }

    fn drain_consensus(&mut self, out: &mut Outputs) {
        if let Some((from, continues_history)) = self.snapshots.receiving.offer(self.store.state.as_view())
            && (self.histories.conflicts_with(from) || !continues_history)
        {
            self.on_conflicting_snapshot(from, out);
            self.snapshots.receiving_abandon(&mut self.log, out);
        }
        let offered = self.snapshots.install_when_quiet(&mut self.log);
        // Checked before the call, which is not inlined: most steps have no `Ready`.
        let installs = self.log.consensus.has_work() && self.process_readies(out);
        if offered && !installs {
            self.snapshots.install_refused(&self.ctx, &mut self.log, out);
        }
    }

    /// Processes every pending Raft `Ready`. Returns true if it stopped at one that contains a snapshot, which must be
    /// installed before Raft can continue.
    #[inline(never)]
    fn process_readies(&mut self, out: &mut Outputs) -> bool {
        while let Some(mut ready) = self.log.consensus.next_ready() {
            // The `Ready` was produced in the member's current role, so observers must learn of the role first.
            self.observe_soft_state(out);
            if let Some(meta) = ready.snapshot.clone() {
                self.snapshots.install_begin(&self.ctx, &mut self.log, &mut self.store, &mut ready, meta, out);
                self.restart_erasure();
                self.clients.proposals.set_snapshot_barrier();
                self.clients.deferred.set_unloaded(self.store.is_unloaded());
                return true;
            }
            self.log.write(&self.ctx, &mut ready, out);
            self.take_outgoing(out);
            for (round, index) in std::mem::take(&mut ready.reads) {
                self.clients.on_read_index(round, index, out);
            }
            self.store.unapplied_bytes += ready.committed.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
            self.store.unapplied.extend(std::mem::take(&mut ready.committed));
        }
        false
    }

    /// Reacts to a change of role, term or leader: reports it, and drops or resets the state that only a leader has.
    fn observe_soft_state(&mut self, out: &mut Outputs) {
        let soft_state = self.log.consensus.soft_state();
        if soft_state == self.soft_state {
            return;
        }
        let SoftState { role: before, term: led_term, .. } = self.soft_state;
        let SoftState { role, term, leader } = soft_state;
        self.soft_state = soft_state;
        self.clients.timeout_causes.leader(leader, self.ctx.now);
        out.notes.push(Note::Role { role, term, leader });
        self.clients.reads.unpark();
        let is_new_leader = role == Role::Leader && (before != Role::Leader || term != led_term);
        if before == Role::Leader && (role != Role::Leader || is_new_leader) {
            self.store.leases.step_down();
            self.store.leads_in = None;
            self.clients.reads.step_down();
            self.snapshots.sending.forget_all(out);
        }
        if is_new_leader {
            self.contact.begin_leading();
            self.clients.dedup.begin(term);
            self.clients.timeout_causes.begin_leading(self.ctx.now);
            self.store.leads_in = Some(term);
        }
    }

    /// Collects the Raft messages that may be sent now. A snapshot message starts a snapshot transfer, or is dropped if
    /// the state has moved past its index.
    fn take_outgoing(&mut self, out: &mut Outputs) {
        let mut position = self.log.outgoing.len();
        self.log.consensus.take_outgoing(&mut self.log.outgoing);
        while let Some(message) = self.log.outgoing.get_mut(position) {
            let to = message.to;
            match message.snapshot.take() {
                Some(meta) if !self.snapshots.begin_sending(&self.ctx, &mut self.log, &self.store, to, &meta, out) => {
                    drop(self.log.outgoing.remove(position))
                }
                Some(_) | None => position += 1,
            }
        }
    }

    fn send_outgoing(&mut self, out: &mut Outputs) {
        self.take_outgoing(out);
        if self.ctx.config.batches_calls {
            drop_superseded(&mut self.log.outgoing);
        }
        let peers = &self.peers;
        let now = self.ctx.now;
        let lately = self.ctx.config.election_timeout;
        let is_accepted = |sent: &Outgoing| !peers.is_rejected(sent.to, now, lately);
        for Outgoing { to, kind, frame, .. } in self.log.outgoing.drain(..).filter(is_accepted) {
            out.effects.push(Effect::Send { to, kind, frame });
        }
    }
}

/// Drops an append that only carries the commit index if a later one goes to the same follower. That saves a response.
fn drop_superseded(messages: &mut Vec<Outgoing>) {
    for at in (0..messages.len()).rev() {
        let Outgoing { to, kind, is_empty, .. } = messages[at];
        if is_empty && kind == "append" && messages[at + 1..].iter().any(|later| later.to == to && later.kind == kind) {
            messages.remove(at);
        }
    }
}
