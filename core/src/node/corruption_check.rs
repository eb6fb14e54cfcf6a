//! When a member compares its data with that of the others: before it serves clients, and as long as it leads.

use super::member::Member;
use crate::effect::Outputs;

impl Member {
    /// Goes on with what there is to compare.
    pub(super) fn compare_data(&mut self, out: &mut Outputs) {
        if !self.deferred.wants_comparison() {
            return self.store.compare_members(&self.ctx, &mut self.clients, &self.log, &self.peers, out);
        }
        match self.store.compare_itself(&self.ctx, out) {
            None => {}
            Some(Ok(())) => self.deferred.set_compared(),
            Some(Err(reason)) => self.halt(reason),
        }
    }
}
