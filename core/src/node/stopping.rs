//! Stopping cleanly: hand leadership on, let clients have their answers, finish what is on its way to the disk, and say
//! so.

use crate::contract::Status;
use crate::effect::{Effect, Note, Outputs};
use crate::node::member::{Exit, Member};
use crate::node_status::Phase;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

/// A member that stops.
pub(super) struct Stopping {
    /// Until when a leader waits for a successor.
    successor_until: Instant,
    /// What its log had then. A member that knows it to be committed can show it in its next life without the others.
    logged: LogIndex,
    /// Until when calls that were taken may be answered.
    answers_until: Instant,
    /// The log was told to stop.
    log_stopped: bool,
}

impl Member {
    /// Gives leadership, if this member has it, to the one that has most of the log.
    pub(super) fn transfer_to_successor(&mut self) {
        if let Some(successor) = self.log.consensus.best_successor().filter(|_| self.log.consensus.is_leader()) {
            self.log.consensus.transfer_leadership(successor);
        }
    }

    /// Begins to stop: takes no more calls, and looks for a successor.
    pub(super) fn begin_stop(&mut self, out: &mut Outputs) {
        if self.stopping.is_some() {
            return;
        }
        out.notes.push(Note::Phase(Phase::Stopping));
        self.store.watches.stop(out);
        self.snapshots.checkpoint_abandon(&mut self.log, out);
        self.transfer_to_successor();
        let successor_until = self.ctx.now + self.ctx.config.election_timeout;
        let answers_until = successor_until + self.ctx.config.election_timeout;
        let logged = self.log.consensus.last();
        self.stopping = Some(Stopping { successor_until, logged, answers_until, log_stopped: false });
        self.ctx.is_stopping = true;
    }

    /// Goes on stopping as far as it goes now.
    pub(super) fn finish_stop(&mut self, out: &mut Outputs) {
        let Some(stopping) = &mut self.stopping else { return };
        if !stopping.log_stopped {
            let consensus = &self.log.consensus;
            let leader = consensus.soft_state().leader;
            let waits_for_successor = self.ctx.now < stopping.successor_until
                && !consensus.applied().conf_state.is_alone()
                && (consensus.is_leader() || leader != NodeId(0) && consensus.applied().index < stopping.logged);
            let waits_for_answers = self.clients.calls.len() > 0 && self.ctx.now < stopping.answers_until;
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

    /// Whether the log takes nothing more.
    pub(super) fn log_is_stopped(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| stopping.log_stopped)
    }
}
