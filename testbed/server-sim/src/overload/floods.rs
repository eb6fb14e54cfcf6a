//! Open-loop writes above the capacity of the cluster.

// `backlog` requires: 1 Overload

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use futures_util::future::join_all;

use super::{COMPACTION_INTERVAL, Kept, Overload, ensure, put, txn};
use crate::host::world::{MS, SECOND};

const KEYS: usize = 200;
/// The logical size of a record of these keys.
const RECORD_BYTES: u64 = 64 + "flood/000".len() as u64;
/// The number of calls at a time with which the capacity is measured, and for how long.
const CONCURRENCY: usize = 16;
const MEASURING_TIME: Nanos = 2 * COMPACTION_INTERVAL;
/// A write may be refused once it has waited this long.
const WAIT_MIN: Nanos = 5 * SECOND;
/// How long the last writes of a flood may take.
const DRAIN_TIME_MAX: Nanos = 7 * SECOND;

/// Returns the write `number`, with `puts` puts.
fn write(number: usize, puts: usize) -> Request {
    let mut puts = (number * puts..(number + 1) * puts).map(|key| put(format!("flood/{:03}", key % KEYS), 0));
    if puts.len() == 1 { Request::Put(puts.next().expect("there is one")) } else { txn(puts.map(Op::RequestPut)) }
}

impl Overload {
    /// Offers writes of `puts` puts at three times the capacity.
    ///
    /// - `goodput`: the cluster still completes 80 % of its capacity.
    /// - `refusals`: a write fails only as "too many requests", and only after it has waited.
    /// - `backlog`: the store keeps no more history than that of the last three compaction intervals.
    pub(super) async fn flood(self: &Rc<Self>, puts: usize) -> Kept {
        self.start_compactor();
        let completed = Rc::new(RefCell::new(Vec::new()));
        // The first measurement gives the sweep its work, which is a part of the steady state.
        self.measure_interval(puts, &completed).await?;
        let interval = self.measure_interval(puts, &completed).await?;
        // Transactions are fewer, and the history needs time to grow.
        let (began, duration) = (self.world.now(), if puts == 1 { 6 * SECOND } else { 24 * SECOND });
        let (pending, count) = (Rc::new(Cell::new(0)), 3 * duration / interval);
        for number in 0..count {
            self.world.sleep_until(began + number * interval / 3).await;
            let (completed, pending) = (Rc::clone(&completed), Rc::clone(&pending));
            pending.update(|count| count + 1);
            self.spawn_checked(async move |run| {
                let sent_at = run.world.now();
                let result = run.call(run.client.clone(), write(number as usize, puts)).await;
                pending.update(|count| count - 1);
                let Err(error) = result else {
                    completed.borrow_mut().push(run.world.now());
                    return run.check_history(puts, &completed.borrow());
                };
                let waited = run.world.now() - sent_at;
                let detail = || error.of("a write").then(format!(" after {} ms", waited / MS));
                ensure(error.status == Some(Status::TooManyRequests) && waited >= WAIT_MIN, "refusals", detail)
            });
        }
        let percent = 100 * completed.borrow().iter().filter(|at| **at >= began).count() as u64 * interval / duration;
        ensure(percent >= 80, "goodput", || finding!("the cluster completes {percent} % of its capacity"))?;
        let has_drained = self.world.wait_until(self.world.now() + DRAIN_TIME_MAX, || pending.get() == 0).await;
        ensure(has_drained, "backlog", || "writes are still pending long after the load".into())
    }

    /// Returns the time between two completions under a closed-loop load.
    async fn measure_interval(&self, puts: usize, completed: &RefCell<Vec<Nanos>>) -> Kept<Nanos> {
        let (began, before) = (self.world.now(), completed.borrow().len());
        let worker = async |worker: usize| {
            while self.world.now() < began + MEASURING_TIME {
                self.expect(write(worker, puts)).await?;
                completed.borrow_mut().push(self.world.now());
            }
            Ok(())
        };
        join_all((0..CONCURRENCY.min(KEYS / puts)).map(worker)).await.into_iter().collect::<Kept>()?;
        Ok((self.world.now() - began) / (completed.borrow().len() - before) as u64)
    }

    /// Compares the size of the store, as `Status` reports it, with the writes that were `completed` lately.
    fn check_history(&self, puts: usize, completed: &[Nanos]) -> Kept {
        let since = self.world.now().saturating_sub(3 * COMPACTION_INTERVAL);
        let writes = completed.len() - completed.partition_point(|at| *at < since) + CONCURRENCY;
        let allowed = (2 * KEYS + writes * puts) as u64 * RECORD_BYTES;
        let bytes = self.world.lock().machines[self.machine].view.logical_bytes().0.unsigned_abs();
        ensure(bytes <= allowed, "backlog", || "the store outgrows its compactions under a steady load".into())
    }
}
