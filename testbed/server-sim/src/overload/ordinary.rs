//! Loads below the capacity, which etcd serves without an error. `refusals`: every write succeeds.

use std::rc::Rc;

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use futures_util::future::try_join_all;

use super::{Kept, Overload, connect, ensure, put, revision_of, txn};
use crate::host::world::{MS, SECOND, sleep};

impl Overload {
    /// Pipelines puts on one connection at a fifth of the capacity, while every second fsync is slow. They must be
    /// applied in order.
    pub(super) async fn uneven_disk(self: &Rc<Self>) -> Kept {
        let delay = self.pick(0, 300, 450) as u64 * MS;
        let interval = self.slowed(150_000);
        self.longest_entry.set(4 * delay);
        self.world.lock().machines.iter_mut().for_each(|machine| machine.volume.sync_delays = [delay, 0]);
        let write = async |number: u64| {
            sleep(number * interval).await;
            self.expect(Request::Put(put("uneven".into(), 1 << 10))).await.map(|it| revision_of(&it))
        };
        let revisions = try_join_all((0..15 * SECOND / interval).map(write)).await?;
        ensure(revisions.is_sorted(), "fairness", || "the puts of one connection are applied out of order".into())
    }

    /// Many clients keep two writes in flight each, and a proxy about as many as all of them.
    pub(super) async fn proxy(self: &Rc<Self>) -> Kept {
        let clients = self.pick(0, 18, 22);
        let until = self.world.now() + 10 * SECOND;
        // Every client has a turn before the well-behaved one has its next.
        self.longest_entry.set(self.slowed(2 * clients as u64 * 50_000));
        let mut connections = vec![self.client.clone(); 2 * clients];
        for _ in 0..clients {
            connections.extend(vec![connect(&self.clients, self.machine).await?.client; 2]);
        }
        let writes = connections.into_iter().map(async |client| {
            while self.world.now() < until {
                let write = txn(["a", "b"].map(|key| Op::RequestPut(put(key.into(), 0))));
                self.call(client.clone(), write).await.map_err(|it| ("refusals", it.of("a write")))?;
            }
            Ok(())
        });
        try_join_all(writes).await.map(drop)
    }
}
