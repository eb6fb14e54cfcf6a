//! Loads whose requests are costly, although their responses are short.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};
use futures_util::future::join_all;

use super::{Kept, Overload, deletion, ensure, put, revision_of, txn, under};
use crate::host::cpu;

impl Overload {
    /// Hundreds of workers ask for the oldest item, as etcd's queue recipe does.
    ///
    /// - `refusals`: all get it.
    pub(super) async fn queue_workers(&self) -> Kept {
        let first = revision_of(&self.expect(Request::Put(put("queue/first".into(), 0))).await?);
        self.fill((0..self.pick(0, 600, 700)).map(|item| format!("queue/{item:04}")), 0, 100).await?;
        let ((key, range_end), sort_order, sort_target) =
            (under("queue"), SortOrder::Ascend.into(), SortTarget::Mod.into());
        let oldest = pb::RangeRequest { key, range_end, limit: 1, sort_order, sort_target, ..Default::default() };
        let asked = (0..self.pick(1, 250, 300)).map(|_| self.expect(Request::Range(oldest.clone())));
        join_all(asked).await.into_iter().try_for_each(|answer| {
            let is_oldest =
                matches!(answer?, Response::Range(it) if it.kvs.len() == 1 && it.kvs[0].mod_revision == first);
            ensure(is_oldest, "refusals", || "a worker that has waited does not get the oldest item".into())
        })
    }

    /// Deletes long keys in a transaction that also reads.
    ///
    /// - `refusals`: it is answered.
    pub(super) async fn large_deletion(&self) -> Kept {
        let count = self.pick(0, 270, 300);
        self.fill((0..count).map(|key| format!("junk/{key:02000}")), 0, 10).await?;
        self.longest_entry.set(self.slowed(2 * count as u64 * cpu::DELETED_KEY));
        let get = pb::RangeRequest { key: "none".into(), ..Default::default() };
        self.expect(txn([Op::RequestDeleteRange(deletion("junk")), Op::RequestRange(get)])).await.map(drop)
    }
}
