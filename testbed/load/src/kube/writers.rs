//! Timed writes, and the watchers of their events.
//!
//! In an open loop, writes are due at fixed intervals whatever the cluster does, and latency counts from that time. A
//! stall therefore shows in every write that it delays. For watchers, the last eight bytes of a value hold that time.

use std::future::Future;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use detcd_core::proto::etcdserverpb as pb;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

use super::figures::Figures;
use super::objects::{Objects, ROOT};
use super::requests::{RETRY_INTERVAL, compare_and_put, kv, prefix_range};
use super::{Error, KubeOptions};
use crate::report::Latency;
use crate::run::Tally;
use crate::watcher::WatchStream;

/// The most writes in flight in an open loop. Further ones wait in the generator, which counts as latency.
const OPEN_IN_FLIGHT: u32 = 2_000;
const CLOSED_IN_FLIGHT: u32 = 64;
/// Writes that are still waiting this long after the end count as failed.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Events that have not arrived this long after the last response count as missing.
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The origin of the times in values.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

struct Period {
    begin: Instant,
    end: OnceLock<Instant>,
}

struct Tallies {
    writes: Tally,
    events: Tally,
}

struct Shared {
    objects: Arc<Objects>,
    channels: Vec<Channel>,
    watchers: u64,
    period: Period,
    tallies: Mutex<Tallies>,
}

impl Shared {
    fn tallies(&self) -> MutexGuard<'_, Tallies> {
        self.tallies.lock().expect("counting does not panic")
    }

    fn missing_events(&self) -> u64 {
        let tallies = self.tallies();
        (tallies.writes.latencies_us.len() * self.watchers).saturating_sub(tallies.events.latencies_us.len())
    }

    async fn write_all(self: Arc<Self>, rate: Option<u32>, is_new: bool) {
        let unsent = pace(&self.period, rate, |number, due| self.clone().write(number, due, is_new)).await;
        let status = Status::deadline_exceeded("not sent, because earlier writes were still in flight");
        (0..unsent).for_each(|_| self.tallies().writes.failed(&status));
    }

    async fn write(self: Arc<Self>, number: u64, due: Instant, is_new: bool) {
        let (key, mut value) = if is_new { self.objects.create() } else { self.objects.update_any() };
        if self.watchers > 0 {
            value.truncate(value.len().saturating_sub(8));
            value.extend(((due - *ORIGIN).as_nanos() as u64).to_le_bytes());
        }
        let channel = &self.channels[number as usize % self.channels.len()];
        let status = match kv(channel).txn(compare_and_put(key, value, is_new)).await {
            Ok(response) if response.get_ref().succeeded => return self.tallies().writes.succeeded(due.elapsed()),
            Ok(_) => Status::not_found("an object is missing; run `fill` first, with the same --objects"),
            Err(status) => status,
        };
        self.tallies().writes.failed(&status);
        // A closed loop would otherwise spin on rejections.
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    async fn watch(self: Arc<Self>, mut stream: WatchStream) {
        loop {
            let events = match stream.next().await {
                Ok(events) => events,
                Err(status) => return self.tallies().events.failed(&status),
            };
            let (now, mut tallies) = (Instant::now(), self.tallies());
            for stamp in events.iter().filter_map(|event| event.kv.as_ref()?.value.last_chunk()) {
                let due = *ORIGIN + Duration::from_nanos(u64::from_le_bytes(*stamp));
                // A write that timed out in an earlier trial may be applied only now.
                if (self.period.begin..=now).contains(&due) {
                    tallies.events.succeeded(now - due);
                }
            }
        }
    }
}

/// Spawns `operation` with its number and due time, `rate` times per second or else in a closed loop, until `period`
/// ends. Waits for those in flight, and returns how many were due but never began.
async fn pace<F>(period: &Period, rate: Option<u32>, operation: impl Fn(u64, Instant) -> F) -> u64
where
    F: Future<Output = ()> + Send + 'static,
{
    let in_flight = if rate.is_some() { OPEN_IN_FLIGHT } else { CLOSED_IN_FLIGHT };
    let (slots, mut unsent) = (Arc::new(Semaphore::new(in_flight as usize)), 0);
    for number in 0.. {
        let slot = slots.clone().acquire_owned().await;
        let now = Instant::now();
        let due = rate.map_or(now, |rate| period.begin + Duration::from_secs(number) / rate);
        if due > now {
            tokio::time::sleep_until(due.into()).await;
        }
        match period.end.get() {
            Some(end) if due >= *end => break,
            Some(end) if now > *end + SEND_TIMEOUT => unsent += 1,
            _ => {
                let operation = operation(number, due);
                tokio::spawn(async move {
                    operation.await;
                    drop(slot);
                });
            }
        }
    }
    drop(slots.acquire_many(in_flight).await);
    unsent
}

/// Running writers and watchers.
pub struct Writers {
    shared: Arc<Shared>,
    writers: JoinSet<()>,
    watchers: JoinSet<()>,
    p99_limit_us: u64,
}

impl Writers {
    /// Starts `rate` updates per second, or else a closed loop, with the creates and watchers of `options`.
    pub async fn start(
        options: &KubeOptions,
        objects: &Arc<Objects>,
        channels: &[Channel],
        rate: Option<u32>,
    ) -> Result<Writers, Error> {
        let pb::RangeRequest { key, range_end, .. } = prefix_range(ROOT);
        let create = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        let mut streams = Vec::new();
        for channel in channels.iter().cycle().take(options.watchers.into()) {
            streams.push(WatchStream::create(channel.clone(), create.clone(), 1).await?);
        }
        LazyLock::force(&ORIGIN);
        let shared = Arc::new(Shared {
            objects: objects.clone(),
            channels: channels.to_vec(),
            watchers: options.watchers.into(),
            tallies: Mutex::new(Tallies { writes: Tally::new(), events: Tally::new() }),
            period: Period { begin: Instant::now(), end: OnceLock::new() },
        });
        let watchers = streams.into_iter().map(|stream| shared.clone().watch(stream)).collect();
        let mut writers = JoinSet::new();
        writers.spawn(shared.clone().write_all(rate, false));
        if options.creates > 0 {
            writers.spawn(shared.clone().write_all(Some(options.creates), true));
        }
        Ok(Writers { shared, writers, watchers, p99_limit_us: u64::from(options.p99_ms) * 1000 })
    }

    /// Returns the successful writes per second while `work` runs, and its output.
    pub async fn throughput_during<T>(&self, work: impl Future<Output = T>) -> (f64, T) {
        let written = || self.shared.tallies().writes.latencies_us.len();
        let (begin, before) = (Instant::now(), written());
        let output = work.await;
        ((written() - before) as f64 / begin.elapsed().as_secs_f64(), output)
    }

    /// Waits for the writes that are already due and for their events. Reports the first error to `progress`.
    pub async fn stop(mut self, progress: &mut dyn FnMut(&str)) -> Result<Figures, Error> {
        let shared = self.shared;
        shared.period.end.get_or_init(Instant::now);
        self.writers.join_all().await;
        let written = Instant::now();
        while shared.missing_events() > 0 && written.elapsed() < EVENT_TIMEOUT {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.watchers.shutdown().await;
        let missing = shared.missing_events();
        let Tallies { writes, events } = &*shared.tallies();
        if let Some(error) = writes.first_error.as_ref().or(events.first_error.as_ref()) {
            if writes.latencies_us.is_empty() {
                return Err(format!("no write succeeded: {error}").into());
            }
            progress(&format!("first error: {error}"));
        }
        let is_good = |tally: &Tally| tally.errors == 0 && Latency::of(&tally.latencies_us).p99_us < self.p99_limit_us;
        let mut figures = Figures::default()
            .with("sustained", f64::from(is_good(writes) && is_good(events) && missing == 0))
            .with_all("", latencies("write", writes))
            .with("writes_failed", writes.errors as f64);
        if shared.watchers > 0 {
            figures = figures.with_all("", latencies("event", events)).with("events_missing", missing as f64);
        }
        Ok(figures)
    }
}

fn latencies(name: &str, tally: &Tally) -> Figures {
    let latency = Latency::of(&tally.latencies_us);
    let count = Figures::default().with(&format!("{name}s"), tally.latencies_us.len() as f64);
    let all = [("p50", latency.p50_us), ("p99", latency.p99_us), ("max", latency.max_us)];
    all.into_iter().fold(count, |figures, (rank, us)| figures.with(&format!("{name}_{rank}_ms"), us as f64 / 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_open_loop_keeps_its_schedule_although_it_is_late_and_nothing_completes() {
        let period = Period { begin: Instant::now() - Duration::from_secs(1), end: OnceLock::new() };
        let (sender, mut begun) = tokio::sync::mpsc::unbounded_channel();
        let stalled = pace(&period, Some(1_000), |_, due| {
            sender.send(due - period.begin).expect("the test receives");
            std::future::pending()
        });
        let check = async {
            for ms in 0..500 {
                assert_eq!(begun.recv().await, Some(Duration::from_millis(ms)));
            }
        };
        tokio::select! {
            _ = stalled => panic!("the period has no end"),
            () = check => {}
        }
    }

    #[tokio::test]
    async fn writes_that_were_due_but_never_sent_are_counted() {
        let begin = Instant::now() - Duration::from_secs(5);
        let period = Period { begin, end: OnceLock::from(begin + Duration::from_secs(2)) };
        assert_eq!(pace(&period, Some(100), |_, _| async {}).await, 200);
    }
}
