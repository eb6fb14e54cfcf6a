//! Graceful shutdown: transfers leadership, lets pending calls finish, completes outstanding WAL writes, and then
//! reports that the member has stopped.

use crate::contract::Status;
use crate::effect::{Effect, Note, Outputs};
use crate::node::member::{Exit, Member};
use crate::node_status::Phase;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

/// The progress of a graceful shutdown.
pub(super) struct Stopping {
    /// The deadline for the leadership transfer.
    successor_until: Instant,
    /// The last log index when shutdown began. The member waits to apply it, so that after a restart it can serve reads
    /// without its peers.
    logged: LogIndex,
    /// The deadline for pending calls to finish, and for the uses of tokens to be reported.
    answers_until: Instant,
    /// Whether the WAL writer has been stopped.
    log_stopped: bool,
}

impl Member {
    /// Starts a graceful shutdown: rejects new calls, ends watches, and transfers leadership.
    pub(super) fn begin_stop(&mut self, out: &mut Outputs) {
        if self.stopping.is_some() {
            return;
        }
        out.notes.push(Note::Phase(Phase::Stopping));
        self.store.watches.stop(out);
        self.snapshots.checkpoint_abandon(&mut self.log, out);
        self.log.transfer_to_best_successor(&self.ctx);
        let successor_until = self.ctx.now + self.ctx.config.election_timeout;
        let answers_until = successor_until + self.ctx.config.election_timeout;
        let logged = self.log.consensus.last();
        self.stopping = Some(Stopping { successor_until, logged, answers_until, log_stopped: false });
        self.ctx.is_stopping = true;
    }

    /// During a shutdown, starts a leadership transfer unless one is in progress. The first attempt may find no
    /// successor: raft-rs marks all peers as inactive at each quorum check, until their next response.
    pub(super) fn retry_shutdown_transfer(&mut self) {
        let has_time = self.stopping.as_ref().is_some_and(|stopping| self.ctx.now < stopping.successor_until);
        if has_time {
            self.log.transfer_to_next_successor(&self.ctx);
        }
    }

    /// Advances a shutdown, if one has begun. Stops the WAL when the leadership transfer, the pending calls and the
    /// report of used tokens have finished or timed out, and terminates the member when the WAL has stopped.
    pub(super) fn finish_stop(&mut self, out: &mut Outputs) {
        let Some(stopping) = &mut self.stopping else { return };
        if !stopping.log_stopped {
            let consensus = &self.log.consensus;
            let leader = consensus.soft_state().leader;
            let waits_for_successor = self.ctx.now < stopping.successor_until
                && !consensus.applied().conf_state.is_alone()
                && (consensus.is_leader() || leader != NodeId(0) && consensus.applied().index < stopping.logged);
            let has_tokens = self.store.state.as_view().auth().is_enabled();
            let has_work = self.clients.calls.len() > 0 || has_tokens && self.maintenance.tokens.has_unreported_uses();
            let waits_for_answers = has_work && self.ctx.now < stopping.answers_until;
            if waits_for_successor || waits_for_answers || self.log.consensus.is_installing() {
                return;
            }
            for call in self.clients.calls.drain() {
                out.effects.push(Effect::Reply { call, result: Err(Status::Stopped) });
            }
            stopping.log_stopped = true;
            self.log.writer.stop(&mut self.log.disk);
            self.log.disk.drain(out);
        }
        if self.log.writer.is_stopped() {
            self.exit.get_or_insert(Exit::Stopped);
        }
    }

    /// Returns whether shutdown has stopped the WAL, which then accepts no more writes.
    pub(super) fn log_is_stopped(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| stopping.log_stopped)
    }
}
