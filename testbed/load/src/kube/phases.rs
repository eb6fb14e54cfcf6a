//! What each phase does and measures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use detcd_core::proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;

use super::figures::Figures;
use super::lists::Pages;
use super::objects::Objects;
use super::options::Phase;
use super::readers::Readers;
use super::requests::{compact, keep_lease, kv, put_op, retry, revision};
use super::search::Search;
use super::target::Target;
use super::writers::Writers;
use super::{Error, KubeOptions};
use crate::run::Meters;

const CONNECTIONS: usize = 6;
const BATCHES_IN_FLIGHT: usize = 8;
const BATCH_KEYS: usize = 100;
const BATCH_BYTES: usize = 400_000;
/// A member that uses less than this share of a core is idle.
const IDLE_CORES: f64 = 0.05;

/// The run on one cluster.
pub struct Run<'a> {
    pub options: &'a KubeOptions,
    pub objects: Arc<Objects>,
    pub target: Target,
    /// Updates per second: `--rate`, until a search finds another.
    pub rate: u32,
    pub progress: &'a mut dyn FnMut(&str),
}

impl Run<'_> {
    pub async fn measure(&mut self, phase: Phase) -> Result<Figures, Error> {
        let remote = &self.target.remote;
        let channels = &remote.connect(CONNECTIONS.next_multiple_of(remote.endpoints.len())).await?[..];
        revision(channels).await?;
        self.target.reset_peaks();
        let meters = self.meters();
        let figures = match phase {
            Phase::Fill | Phase::Update => self.fill(channels).await?,
            Phase::Rest => self.rest().await,
            Phase::List => self.rounds(async |run| run.list(channels).await).await?,
            Phase::OldList => self.rounds(async |run| run.old_list(channels).await).await?,
            Phase::Steady => self.rounds(async |run| run.steady(channels).await).await?,
            Phase::Search => self.search(channels).await?,
            Phase::Flood => {
                let figures = self.rounds(async |run| run.flood(channels).await).await?;
                let p99 = figures.get("beside_write_p99_ms").zip(figures.get("alone_write_p99_ms"));
                figures.with("p99_ratio", p99.map(|(beside, alone)| beside / alone))
            }
            Phase::Compact => self.compact(channels).await?,
            Phase::Restart => self.target.restart(channels).await?,
            Phase::Join => self.target.join(channels).await?,
        };
        let (elapsed, servers, own) = meters.stop();
        Ok(figures
            .with("seconds", elapsed.as_secs_f64())
            .with("server_cpu_s", servers.map(|cpu| cpu.as_secs_f64()))
            .with("load_cpu_s", own.map(|cpu| cpu.as_secs_f64()))
            .with_all("", self.target.sizes()))
    }

    fn meters(&self) -> Meters {
        Meters::start(&self.target.pids)
    }

    async fn rounds(&mut self, round: impl AsyncFn(&mut Self) -> Result<Figures, Error>) -> Result<Figures, Error> {
        let mut rounds = Vec::new();
        for number in 1..=self.options.rounds {
            let figures = round(self).await?;
            if self.options.rounds > 1 {
                (self.progress)(&format!("round {number}: {figures}"));
            }
            rounds.push(figures);
        }
        Ok(Figures::of_rounds(&rounds))
    }

    async fn fill(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let mut objects = (0..self.objects.count()).map(|object| self.objects.update(object)).peekable();
        let (mut batches, mut total, mut retries) = (JoinSet::new(), 0, 0);
        let mut reported = Instant::now();
        for channel in channels.iter().cycle() {
            let (mut success, mut bytes) = (Vec::new(), 0);
            while success.len() < BATCH_KEYS
                && let Some((key, value)) = objects.next_if(|next| bytes == 0 || bytes + next.1.len() <= BATCH_BYTES)
            {
                bytes += value.len();
                success.push(put_op(key, value));
            }
            if success.is_empty() {
                break;
            }
            if batches.len() == BATCHES_IN_FLIGHT {
                retries += batches.join_next().await.expect("it is not empty")??;
            }
            batches.spawn(write_batch(channel.clone(), pb::TxnRequest { success, ..Default::default() }));
            total += bytes;
            if reported.elapsed() > Duration::from_secs(15) {
                reported = Instant::now();
                (self.progress)(&format!("after {} MB: {}", total / 1_000_000, self.target.sizes()));
            }
        }
        retries += batches.join_all().await.into_iter().sum::<Result<u32, Status>>()?;
        revision(channels).await?;
        Ok(Figures::default().with("written_mb", total as f64 / 1e6).with("retries", f64::from(retries)))
    }

    /// Waits for `duration`, and returns how many cores the members used meanwhile.
    async fn cores_during(&self, duration: Duration) -> Option<f64> {
        let meters = self.meters();
        sleep(duration).await;
        let (elapsed, cpu, _) = meters.stop();
        Some(cpu?.div_duration_f64(elapsed))
    }

    async fn rest(&self) -> Figures {
        let mut cores = self.cores_during(self.options.duration()).await;
        for _ in 0..60 {
            if cores.is_none_or(|cores| cores < IDLE_CORES * self.target.pids.len() as f64) {
                break;
            }
            cores = self.cores_during(Duration::from_secs(1)).await;
        }
        Figures::default().with("server_cores", cores)
    }

    async fn list(&self, channels: &[Channel]) -> Result<Figures, Error> {
        let (pages, newest) = (Pages::new(&self.objects, self.options.sample_pages), revision(channels).await?);
        self.repeat_list(&channels[0], &pages, std::iter::repeat(newest)).await
    }

    async fn old_list(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let (pages, first) = (Pages::new(&self.objects, None), revision(channels).await?);
        let writers = Writers::start(self.options, &self.objects, channels, Some(self.rate)).await?;
        let cores_of_writes = self.cores_during(self.options.duration()).await;
        // Each list has its own revision, so that it cannot reuse what the server computed for the previous one.
        let figures = self.repeat_list(&channels[0], &pages, first..=revision(channels).await?).await?;
        let net = cores_of_writes.and_then(|cores| Some(figures.get("list_cpu_ms")? - cores * figures.get("list_ms")?));
        Ok(figures.with("list_net_cpu_ms", net).with_all("", writers.stop(self.progress).await?))
    }

    async fn repeat_list(
        &self,
        channel: &Channel,
        pages: &Pages,
        revisions: impl Iterator<Item = i64>,
    ) -> Result<Figures, Error> {
        let (meters, begin, mut lists) = (self.meters(), Instant::now(), 0.0);
        for revision in revisions {
            pages.read(channel, revision).await?;
            lists += pages.share;
            if begin.elapsed() >= self.options.duration() {
                break;
            }
        }
        let (elapsed, cpu, _) = meters.stop();
        let each = |total: Duration| total.as_secs_f64() * 1e3 / lists;
        Ok(Figures::default().with("lists", lists).with("list_ms", each(elapsed)).with("list_cpu_ms", cpu.map(each)))
    }

    async fn steady(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let (mut previous, mut compactions) = (revision(channels).await?, 0.0);
        let (meters, begin) = (self.meters(), Instant::now());
        let writers = Writers::start(self.options, &self.objects, channels, Some(self.rate)).await?;
        if let Some(interval) = self.options.compact_every.map(Duration::from_secs_f64) {
            while begin.elapsed() + interval < self.options.duration() {
                sleep(interval).await;
                compact(&channels[0], previous, false).await?;
                previous = revision(&channels[..1]).await?;
                compactions += 1.0;
            }
        }
        sleep(self.options.duration().saturating_sub(begin.elapsed())).await;
        let (elapsed, servers, own) = meters.stop();
        Ok(Figures::default()
            .with("rate", f64::from(self.rate))
            .with_all("", writers.stop(self.progress).await?)
            .with("compactions", self.options.compact_every.map(|_| compactions))
            .with("server_cores", servers.map(|cpu| cpu.div_duration_f64(elapsed)))
            .with("load_cores", own.map(|cpu| cpu.div_duration_f64(elapsed))))
    }

    async fn search(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let (mut search, mut best) = (Search::default(), Figures::default().with("rate", 0.0));
        loop {
            let figures = self.rounds(async |run| run.steady(channels).await).await?;
            (self.progress)(&format!("trial: {figures}"));
            let is_sustained = figures.get("sustained") == Some(1.0);
            if is_sustained {
                best = figures;
            }
            let Some(next) = search.record(self.rate, is_sustained) else { break };
            self.rate = next;
        }
        if search.sustained > 0 {
            self.rate = search.sustained;
        }
        Ok(best.with("unsustained_rate", search.failed.map(f64::from)))
    }

    async fn flood(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let alone = self.steady(channels).await?;
        let readers = Readers::start(&self.target.remote, self.options.readers, self.options.flood).await?;
        let mut lease = JoinSet::new();
        lease.spawn(keep_lease(channels[0].clone()));
        let beside = self.steady(channels).await?.with("lease_failed", f64::from(lease.try_join_next().is_some()));
        let reads = readers.stop().await?;
        // Abandoned reads must not slow down the next round's writes.
        sleep(self.options.duration().min(Duration::from_secs(1))).await;
        Ok(reads.with_all("alone_", alone).with_all("beside_", beside))
    }

    async fn compact(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let (newest, duration) = (revision(channels).await?, self.options.duration());
        let writers = Writers::start(self.options, &self.objects, channels, None).await?;
        // An idle cluster takes the first writes faster than it can sustain.
        sleep(duration / 2).await;
        let (before, ()) = writers.throughput_during(sleep(duration)).await;
        let begin = Instant::now();
        let (during, compacted) = writers.throughput_during(compact(&channels[0], newest, true)).await;
        compacted?;
        let seconds = begin.elapsed().as_secs_f64();
        let (after, ()) = writers.throughput_during(sleep(duration)).await;
        Ok(Figures::default()
            .with("compaction_s", seconds)
            .with("before_writes_per_s", before)
            .with("during_writes_per_s", during)
            .with("after_writes_per_s", after)
            .with("cost_percent", 100.0 * (1.0 - during / before.midpoint(after)))
            .with("writes_failed", writers.stop(self.progress).await?.get("writes_failed")))
    }
}

/// Returns how often the batch had to be repeated.
async fn write_batch(channel: Channel, batch: pb::TxnRequest) -> Result<u32, Status> {
    let mut attempts = 0;
    let attempt = || {
        attempts += 1;
        async { kv(&channel).txn(batch.clone()).await }
    };
    retry(attempt).await?;
    Ok(attempts - 1)
}
