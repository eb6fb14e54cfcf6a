//! Turns the member's Prometheus histograms into the points of the console's charts.

use prometheus::Histogram;
use prometheus::core::Metric as _;
use serde::Serialize;

/// One interval of the charts.
#[derive(Clone, Copy, Serialize)]
pub struct Point {
    /// The Unix time of its end.
    pub time: u64,
    pub reads: Rate,
    pub writes: Rate,
    pub fsyncs: Rate,
    pub revisions_per_s: f32,
    pub db_bytes: i64,
}

/// The rate and the latency of operations. Without any, there is no latency.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Rate {
    pub per_s: f32,
    pub mean_s: Option<f32>,
    pub p99_s: Option<f32>,
}

/// The sum of histograms with equal buckets, at one moment.
#[derive(Default)]
pub struct Latencies {
    count: u64,
    sum_s: f64,
    /// Upper bounds and cumulative counts.
    buckets: Vec<(f64, u64)>,
}

impl Latencies {
    /// Reads and adds the histograms.
    pub fn of<'a>(histograms: impl IntoIterator<Item = &'a Histogram>) -> Latencies {
        let mut all = Latencies::default();
        for metric in histograms.into_iter().map(Histogram::metric) {
            let histogram = metric.get_histogram();
            all.count += histogram.get_sample_count();
            all.sum_s += histogram.get_sample_sum();
            all.buckets.resize(histogram.get_bucket().len(), (0.0, 0));
            for (sum, bucket) in all.buckets.iter_mut().zip(histogram.get_bucket()) {
                *sum = (bucket.upper_bound(), sum.1 + bucket.cumulative_count());
            }
        }
        all
    }

    /// Summarizes the `seconds` since `before`. The quantile is interpolated as by Prometheus.
    pub fn since(&self, before: &Latencies, seconds: f64) -> Rate {
        let count = (self.count - before.count) as f64;
        let (mut p99_s, mut below) = (0.0, 0.0);
        for (index, (bound, total)) in self.buckets.iter().enumerate() {
            let within = (total - before.buckets.get(index).map_or(0, |bucket| bucket.1)) as f64;
            if within >= 0.99 * count {
                p99_s += (bound - p99_s) * (0.99 * count - below) / (within - below);
                break;
            }
            (p99_s, below) = (*bound, within);
        }
        let if_any = |value: f64| (count > 0.0).then_some(value as f32);
        let mean_s = if_any((self.sum_s - before.sum_s) / count);
        Rate { per_s: (count / seconds) as f32, mean_s, p99_s: if_any(p99_s) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_covers_only_its_interval() {
        let options = prometheus::HistogramOpts::new("a", "b").buckets(vec![1.0, 2.0, 4.0]);
        let histogram = Histogram::with_opts(options).expect("valid buckets");
        histogram.observe(100.0);
        let before = Latencies::of([&histogram]);
        (0..100).for_each(|number| histogram.observe(if number < 98 { 0.5 } else { 3.0 }));
        let after = Latencies::of([&histogram]);
        assert_eq!(after.since(&before, 5.0), Rate { per_s: 20.0, mean_s: Some(0.55), p99_s: Some(3.0) });
        assert_eq!(after.since(&after, 5.0), Rate { per_s: 0.0, mean_s: None, p99_s: None });
    }
}
