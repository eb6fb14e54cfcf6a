//! Passes the reads from value files to those who wait for them, and checks a sole member's writes.

use crate::contract::{Request, Status};
use crate::effect::Outputs;
use crate::input::{DiskError, DiskReply};
use crate::mark::Mark;
use crate::node::budget::Scan;
use crate::node::clients::calls::Reason;
use crate::node::member::Member;
use crate::node::member::admit::Blocked;
use crate::node::store::values::serve_peer;
use crate::state_machine::Put;
use crate::state_machine::needs::Needs;
use crate::types::{CallId, DiskOp};
use crate::values::directory::Purpose;

impl Member {
    /// Handles a completed disk operation, and returns whether it was one on a value file of this member's store.
    pub(super) fn value_disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        out: &mut Outputs,
    ) -> bool {
        let Member { ctx, log, store, snapshots, clients, .. } = self;
        let Some((purpose, fetched)) = log.value_files.read_done(op, result) else {
            let is_ours = store.values.disk_done(op, result, &mut log.disk, out);
            let is_ours =
                is_ours.and_then(|is_ours| Ok(is_ours || store.values.repair.disk_done(op, result, log, out)?));
            return is_ours.unwrap_or_else(|reason| {
                self.halt(reason);
                true
            });
        };
        let mut damaged = Vec::new();
        match purpose {
            Purpose::Apply => store.on_prefetched(fetched, log, out),
            Purpose::Log => store.values.log.on_read(fetched, log, out),
            Purpose::File => store.on_file_read(op, result, log),
            Purpose::Peer(peer) => damaged = serve_peer(ctx, peer, fetched, out),
            Purpose::Snapshot(to, index) => damaged = snapshots.on_values_read(ctx, log, (to, index), fetched, out),
            Purpose::Admit(call) => {
                match store.on_checked(call, |it| clients.calls.is_pending(it), fetched, log, out) {
                    Some(true) => self.resume(call, out),
                    Some(false) => {
                        out.mark(Mark::WriteNeedsDamagedValue);
                        clients.reply(call, Err(Status::ValueUnreadable), out);
                    }
                    None => {}
                }
            }
        }
        for (record, unreadable) in damaged {
            self.store.on_unreadable(&record, unreadable, out);
        }
        true
    }

    /// A sole voter may have no peer that could repair a value, so an entry that needs a damaged one would stop apply
    /// for good. It therefore reads what a write needs before it appends it.
    pub(super) fn check_values(&mut self, call: CallId, request: &Request) -> Result<(), Blocked> {
        let view = self.store.state.as_view();
        if !view.has_value_files() || view.members().filter(|member| !member.is_learner).count() > 1 {
            return Ok(());
        }
        let keys_max = self.ctx.config.scan_keys_max.max(1);
        let mut needs = Needs::new(&view.store, keys_max);
        match request {
            Request::Put(put) => needs.put(&Put::from(put)),
            Request::Txn(txn) => needs.txn(txn),
            _ => return Ok(()),
        }
        self.ctx.budget.spend(Scan::Admit, keys_max - needs.keys_left);
        let Err(records) = needs.missing(&|_| false) else { return Ok(()) };
        self.store.values.prefetch.check(call, records, &mut self.log);
        Err(Blocked::Wait(Reason::Values))
    }
}
