//! The background task of the statistics: it follows writes and elections, and closes an interval every five seconds.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::types::NodeId;
use prometheus::Histogram;

use super::charts::{Latencies, Point};
use super::{EVENTS_MAX, Election, Load, OPERATION_WEIGHT, lock, prefixes, push_bounded};
use crate::driver::member_status::Usage;
use crate::os::fs::fs;

const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_INTERVAL: usize = 5;
/// A minute of intervals, including the current one.
const INTERVALS_MAX: usize = 12;
/// An hour of intervals.
const POINTS_MAX: usize = 720;

/// What the task reads, apart from the node's state.
pub struct Sources<F> {
    /// Returns the latency histograms of reads, of writes and of WAL fsyncs.
    pub histograms: F,
    pub data_dir: PathBuf,
}

impl Load {
    /// Keeps the statistics current, until the future is dropped.
    pub async fn collect(self: Arc<Self>, sources: Sources<impl Fn() -> [Vec<Histogram>; 3]>) {
        futures_util::future::join(self.follow_elections(), self.follow_intervals(sources)).await;
    }

    async fn follow_elections(&self) {
        let (mut status, mut term) = (self.calls.published().status(), 0);
        while let Ok(leader) =
            status.wait_for(|now| now.leader != NodeId(0) && now.term.0 != term).await.map(|now| *now)
        {
            let before_start = term == 0 && leader.leader != leader.member;
            term = leader.term.0;
            let election = Election { time: self.unix_time(), before_start, term, leader: leader.leader.to_string() };
            push_bounded(&self.elections, election, EVENTS_MAX);
        }
    }

    async fn follow_intervals(self: &Arc<Self>, sources: Sources<impl Fn() -> [Vec<Histogram>; 3]>) {
        // Entries that are replayed at startup are not load.
        self.calls.caught_up().await;
        let (host, Sources { histograms, data_dir }) = (self.calls.host(), sources);
        let (mut revision, mut began) = (self.calls.view().revision(), host.now());
        let (mut before, mut fsync_s) = (histograms().map(|of_kind| Latencies::of(&of_kind)), None);
        *lock(&self.intervals) = [began].into();
        loop {
            let (load, data_dir, first) = (Arc::clone(self), data_dir.clone(), revision);
            host.spawn_blocking(move || load.publish_usage(data_dir, fsync_s)).await;
            for _ in 0..TICKS_PER_INTERVAL {
                host.sleep(TICK).await;
                let (load, next) = (Arc::clone(self), revision + 1);
                revision = self.calls.view().revision();
                self.holders.watchers.tick(host.now(), revision);
                let scan = move || prefixes::scan(|| load.calls.view(), next, revision, OPERATION_WEIGHT, &load.writes);
                host.spawn_blocking(scan).await;
            }
            let (now, after) = (host.now(), histograms().map(|of_kind| Latencies::of(&of_kind)));
            let seconds = (now - began).as_secs_f64();
            let [reads, writes, fsyncs] = [0, 1, 2].map(|kind| after[kind].since(&before[kind], seconds));
            let revisions_per_s = ((revision - first) as f64 / seconds) as f32;
            let (time, db_bytes) = (self.unix_time(), self.calls.view().logical_bytes().0);
            push_bounded(&self.points, Point { time, reads, writes, fsyncs, revisions_per_s, db_bytes }, POINTS_MAX);
            self.traffic.rotate(INTERVALS_MAX - 1);
            self.writes.rotate(INTERVALS_MAX - 1);
            push_bounded(&self.intervals, now, INTERVALS_MAX);
            (began, before, fsync_s) = (now, after, fsyncs.mean_s);
        }
    }

    fn publish_usage(&self, data_dir: PathBuf, fsync_s: Option<f32>) {
        let mut usage = Usage { fsync_s, lagging_watchers: self.holders.watchers.lagging(0).0, ..Usage::default() };
        for dir in ["member/wal", "member/snap"].map(|dir| data_dir.join(dir)) {
            // A file may be deleted at any time.
            let names = fs().read_dir(&dir).into_iter().flatten().flatten();
            usage.disk_bytes += names.flat_map(|name| fs().metadata(&dir.join(name))).map(|file| file.len).sum::<u64>();
        }
        let window_s = self.window_s();
        self.traffic.visit(|count, sampled| {
            usage.requests_per_s += count * f64::from(sampled.exchange.is_request) / window_s;
            usage.sent_bytes_per_s += count * sampled.exchange.sent_bytes as f64 / window_s;
        });
        *lock(&self.calls.published().usage) = Some(usage);
    }
}
