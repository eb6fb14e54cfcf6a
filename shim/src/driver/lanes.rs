//! Shares a bounded part of the CPU among the connections that have costly work.
//!
//! Work runs on blocking threads, a few jobs at a time. Each connection has one place in the queue, however many calls
//! it makes, so connections take turns. While the member applies writes, the lanes rest between jobs.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::Instant;
use detcd_core::types::LogIndex;
use prometheus::Counter;
use tokio::sync::Semaphore;

use super::calls::Calls;

/// While the member applies writes, a lane works for at most 1/N of the time.
const TIME_PER_WORK: u32 = 2;
/// How much unused time a lane may save up, so that an occasional page never waits for a rest.
const BURST: Duration = Duration::from_millis(20);
/// The lanes stop resting when no entry has been applied for this long.
const QUIET_AFTER: Duration = Duration::from_millis(100);

/// A connection's place in the queue of one [`Lanes`].
pub type Turn = Arc<tokio::sync::Mutex<()>>;

/// One lane for each worker thread, with a common queue.
pub struct Lanes {
    calls: Arc<Calls>,
    count: u32,
    free: Arc<Semaphore>,
    pace: Arc<Mutex<Pace>>,
    busy_seconds: Counter,
}

/// A token bucket of CPU time.
#[derive(Default)]
pub(super) struct Pace {
    /// The time at which the bucket will have refilled the cost of all jobs so far.
    paid_at: Instant,
    applied: LogIndex,
    quiet_at: Instant,
}

impl Pace {
    /// Returns how long to rest before the next job.
    pub(super) fn rest(&mut self, now: Instant, applied: LogIndex) -> Duration {
        if applied != self.applied {
            (self.applied, self.quiet_at) = (applied, now + QUIET_AFTER);
        }
        self.paid_at = if now < self.quiet_at { self.paid_at.max(now) } else { now };
        self.paid_at.since(now).saturating_sub(BURST)
    }

    /// Charges for a job that, together with its rest, should take `time`.
    pub(super) fn charge(&mut self, time: Duration) {
        self.paid_at = self.paid_at + time;
    }
}

fn lock(pace: &Mutex<Pace>) -> MutexGuard<'_, Pace> {
    pace.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Lanes {
    /// Creates idle lanes, which add the time that they work to `busy_seconds`.
    pub fn new(calls: &Arc<Calls>, busy_seconds: Counter) -> Lanes {
        let count = calls.host().worker_threads();
        let (free, count) = (Arc::new(Semaphore::new(count)), u32::try_from(count).expect("few CPUs"));
        Lanes { calls: Arc::clone(calls), count, free, pace: Arc::default(), busy_seconds }
    }

    /// Runs `job` in the connection's turn. `later` is the CPU time that its result will cost other threads.
    ///
    /// Await this only on a task of its own. A connection does not poll its calls while its client is not reading, and
    /// a call that is not polled would keep its lane.
    pub async fn run<T: Send + 'static>(
        &self,
        turn: &Turn,
        later: Duration,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = Arc::clone(turn).lock_owned().await;
        let lane = Arc::clone(&self.free).acquire_owned().await.expect("this semaphore is never closed");
        let host = self.calls.host().clone();
        let rest = lock(&self.pace).rest(host.now(), self.calls.status().applied);
        if !rest.is_zero() {
            host.sleep(rest).await;
        }
        let (pace, count, busy_seconds) = (Arc::clone(&self.pace), self.count, self.busy_seconds.clone());
        // The job keeps its lane until it ends, even if its call is cancelled.
        let timed = move || {
            let began = host.cpu_time();
            let result = job();
            let took = host.cpu_time().saturating_sub(began);
            busy_seconds.inc_by(took.as_secs_f64());
            lock(&pace).charge((took + later) / count * TIME_PER_WORK);
            (result, lane, turn)
        };
        self.calls.host().spawn_blocking(timed).await.0
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::{join, join_all};

    use super::*;
    use crate::driver::fake_node::FakeNode;

    #[test]
    fn lanes_rest_only_while_writes_are_applied() {
        let job = Duration::from_millis(1);
        let took = |has_writes: bool, jobs: u64| {
            let (mut pace, mut now) = (Pace::default(), Instant::default());
            for index in 1..=jobs {
                now = now + pace.rest(now, LogIndex(if has_writes { index } else { 0 })) + job;
                pace.charge(job * TIME_PER_WORK);
            }
            now.since(Instant::default())
        };
        assert_eq!(took(false, 1_000), 1_000 * job);
        assert_eq!(took(true, 5), 5 * job, "a burst");
        assert_eq!(took(true, 1_001), 1_000 * TIME_PER_WORK * job + job - BURST);
    }

    #[tokio::test]
    async fn a_connection_with_many_jobs_delays_another_by_one() {
        let lanes = Lanes::new(&FakeNode::new(1).calls, Counter::new("a", "a").expect("a valid name"));
        let lanes = Lanes { free: Arc::new(Semaphore::new(0)), ..lanes };
        let (order, turns) = (Arc::new(Mutex::new(Vec::new())), [Turn::default(), Turn::default()]);
        let jobs = [0, 0, 0, 0, 1].map(|connection: usize| {
            let order = Arc::clone(&order);
            lanes.run(&turns[connection], Duration::ZERO, move || order.lock().expect("no panic").push(connection))
        });
        join(join_all(jobs), async { lanes.free.add_permits(1) }).await;
        assert_eq!(*order.lock().expect("no panic"), [0, 1, 0, 0, 0]);
    }
}
