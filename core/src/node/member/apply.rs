//! Applies committed entries in order, and passes each outcome to the call and the maintenance tasks that wait for it.

use crate::activity::CallProgress;
use crate::effect::Outputs;
use crate::log::Entry;
use crate::node::member::Member;
use crate::node::store::apply::{Batch, decode_supported};
use crate::state_machine::Command;

impl Member {
    /// Applies as many committed entries as the step's budget allows, and then informs Raft and the watchers. Halts the
    /// member at an entry that this version cannot interpret.
    pub(super) fn apply_committed(&mut self, out: &mut Outputs) {
        let mut batch = Batch::default();
        while let Some(entry) = self.store.pop_committed(&self.ctx.budget) {
            let command = match decode_supported(&entry, self.store.state.as_view(), self.ctx.config.version) {
                Ok(command) => command,
                Err(reason) => {
                    self.halt(reason);
                    self.store.unapplied.push_front(entry);
                    break;
                }
            };
            if !self.store.prepare(&mut self.ctx, &mut self.log, &mut batch, &entry, &command, out) {
                self.store.unapplied.push_front(entry);
                break;
            }
            self.apply(&entry, &command, out);
            batch.last = Some((entry.index, entry.term));
        }
        self.store.publish_applied(&self.ctx, &mut self.log, batch.last, out);
    }

    /// Applies one entry, and answers the call that proposed it, if that is a call to this member.
    fn apply(&mut self, entry: &Entry, command: &Command<'_>, out: &mut Outputs) {
        let Member { ctx, clients, log, store, snapshots, maintenance, .. } = self;
        clients.proposals.requeue_lost(entry.term, &mut clients.calls);
        let sequence = ctx.sequence_of(command);
        let call = sequence.and_then(|sequence| clients.proposals.remove(sequence)?.call);
        let outcome = store.apply(ctx, log, entry, command, call.is_some(), out);
        maintenance.applied(ctx, command, sequence);
        snapshots.checkpoints.applied((1, entry.data.len() as u64));
        if outcome.clears_checkpoint && log.consensus.is_leader() {
            clients.reads.unpark_soon();
        }
        if let Some(call) = call {
            self.stranding.own_entry_applied(entry.index);
            clients.calls.progress.push((call, CallProgress::Applied(entry.index)));
            clients.answer_applied(ctx, log, store, (call, command), outcome, out);
        }
    }
}
