//! Selects the corruption check to run: the initial check before a member serves clients, or the leader's periodic
//! check.

use crate::effect::Outputs;
use crate::node::member::Member;

impl Member {
    /// Advances the initial corruption check if it is pending, and the periodic one otherwise. Halts the member if the
    /// initial check fails.
    pub(super) fn compare_data(&mut self, out: &mut Outputs) {
        if self.clients.deferred.is_compared() {
            return self.store.compare_members(&self.ctx, &mut self.clients, &self.log, &self.peers, out);
        }
        // No periodic check may start before the initial one, which would take over its revision and timeout.
        if !self.clients.deferred.wants_comparison() {
            return;
        }
        match self.store.compare_itself(&self.ctx, out) {
            None => {}
            Some(Ok(())) => self.clients.deferred.set_compared(),
            Some(Err(reason)) => self.halt(reason),
        }
    }
}
