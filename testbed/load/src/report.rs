//! The measurements of one load run, formatted as text or as JSON.

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::operation::Operation;

/// Latency percentiles of the successful operations, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Latency {
    /// The median.
    pub p50_us: u64,
    /// The 90th percentile.
    pub p90_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The 99.9th percentile.
    pub p99_9_us: u64,
    /// The maximum.
    pub max_us: u64,
}

impl Latency {
    /// Computes the percentiles from a histogram of latencies in microseconds.
    pub fn of(histogram: &Histogram<u64>) -> Latency {
        Latency {
            p50_us: histogram.value_at_quantile(0.5),
            p90_us: histogram.value_at_quantile(0.9),
            p99_us: histogram.value_at_quantile(0.99),
            p99_9_us: histogram.value_at_quantile(0.999),
            max_us: histogram.max(),
        }
    }
}

/// The measurements of the preload phase.
#[derive(Clone, Debug)]
pub struct Preloaded {
    /// The number of keys written.
    pub keys: u64,
    /// The wall-clock duration of the preload.
    pub elapsed: Duration,
    /// The total CPU time of all server processes, if measured.
    pub server_cpu: Option<Duration>,
}

impl Preloaded {
    /// Returns the number of keys written per second.
    pub fn throughput(&self) -> f64 {
        per_operation(self.keys as f64, self.elapsed.as_secs_f64())
    }

    /// Returns the total server CPU time per key, in microseconds.
    pub fn server_cpu_us(&self) -> Option<f64> {
        self.server_cpu.map(|cpu| per_operation(cpu.as_secs_f64() * 1e6, self.keys as f64))
    }

    /// Returns the measurements as a JSON object. Field names include their units.
    pub fn json(&self) -> Value {
        json!({
            "keys": self.keys,
            "seconds": self.elapsed.as_secs_f64(),
            "keys_per_second": self.throughput(),
            "server_cpu_us_per_key": self.server_cpu_us(),
        })
    }
}

/// The measurements of one load run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The operation that the clients repeated.
    pub operation: Operation,
    /// The number of watchers that received every write (`--watchers`), if set.
    pub watchers: Option<u32>,
    /// The number of connections shared by the clients.
    pub connections: usize,
    /// The number of concurrent clients.
    pub clients: usize,
    /// The wall-clock duration of the run.
    pub elapsed: Duration,
    /// The number of successful operations.
    pub operations: u64,
    /// The total number of events delivered to watchers; `None` unless the operation is `watch`.
    pub events: Option<u64>,
    /// The number of failed operations.
    pub errors: u64,
    /// The message of the first error.
    pub first_error: Option<String>,
    /// The latencies of the successful operations.
    pub latency: Latency,
    /// The total CPU time of all server processes during the run, if measured.
    pub server_cpu: Option<Duration>,
    /// The CPU time of the load generator itself.
    pub own_cpu: Option<Duration>,
}

impl Report {
    /// Returns the number of successful operations per second.
    pub fn throughput(&self) -> f64 {
        per_operation(self.operations as f64, self.elapsed.as_secs_f64())
    }

    /// Returns the total server CPU time per successful operation, in microseconds.
    pub fn server_cpu_us(&self) -> Option<f64> {
        self.server_cpu.map(|cpu| per_operation(cpu.as_secs_f64() * 1e6, self.operations as f64))
    }

    /// Returns the total server CPU time per delivered watch event, in microseconds.
    pub fn server_cpu_us_per_event(&self) -> Option<f64> {
        let (cpu, events) = self.server_cpu.zip(self.events)?;
        Some(per_operation(cpu.as_secs_f64() * 1e6, events as f64))
    }

    fn own_cpu_us(&self) -> Option<f64> {
        self.own_cpu.map(|cpu| per_operation(cpu.as_secs_f64() * 1e6, self.operations as f64))
    }

    /// Returns the measurements as a JSON object. Field names include their units.
    pub fn json(&self) -> Value {
        json!({
            "op": self.operation.name(),
            "watchers": self.watchers,
            "connections": self.connections,
            "clients": self.clients,
            "seconds": self.elapsed.as_secs_f64(),
            "operations": self.operations,
            "events": self.events,
            "errors": self.errors,
            "first_error": self.first_error,
            "ops_per_second": self.throughput(),
            "latency_us": {
                "p50": self.latency.p50_us,
                "p90": self.latency.p90_us,
                "p99": self.latency.p99_us,
                "p99.9": self.latency.p99_9_us,
                "max": self.latency.max_us,
            },
            "server_cpu_us_per_op": self.server_cpu_us(),
            "server_cpu_us_per_event": self.server_cpu_us_per_event(),
            "load_cpu_us_per_op": self.own_cpu_us(),
        })
    }
}

fn per_operation(amount: f64, operations: f64) -> f64 {
    if operations > 0.0 { amount / operations } else { 0.0 }
}

fn microseconds(f: &mut fmt::Formatter<'_>, what: &str, value: Option<f64>, of: &str) -> fmt::Result {
    match value {
        Some(value) => writeln!(f, "{what} {value:.1} us of CPU time per {of}"),
        None => Ok(()),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Latency { p50_us, p90_us, p99_us, p99_9_us, max_us } = self.latency;
        writeln!(
            f,
            "operation   {} by {} clients on {} connections",
            self.operation.name(),
            self.clients,
            self.connections
        )?;
        writeln!(
            f,
            "succeeded   {} in {:.2} s, {:.0} per second",
            self.operations,
            self.elapsed.as_secs_f64(),
            self.throughput()
        )?;
        if let Some(watchers) = self.watchers {
            writeln!(f, "delivered   {} events to {watchers} watchers", self.events.unwrap_or(0))?;
        }
        if let Some(error) = &self.first_error {
            writeln!(f, "failed      {}, first error: {error}", self.errors)?;
        }
        writeln!(
            f,
            "latency     p50 {p50_us} us, p90 {p90_us} us, p99 {p99_us} us, p99.9 {p99_9_us} us, max {max_us} us"
        )?;
        microseconds(f, "servers    ", self.server_cpu_us(), "operation")?;
        if self.watchers.is_some() {
            microseconds(f, "servers    ", self.server_cpu_us_per_event(), "delivered event")?;
        }
        microseconds(f, "generator  ", self.own_cpu_us(), "operation")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(operation: Operation, watchers: Option<u32>, events: Option<u64>) -> Report {
        Report {
            operation,
            watchers,
            connections: 2,
            clients: 4,
            elapsed: Duration::from_secs(2),
            operations: 100,
            events,
            errors: 0,
            first_error: None,
            latency: Latency { p50_us: 1, p90_us: 2, p99_us: 3, p99_9_us: 4, max_us: 5 },
            server_cpu: Some(Duration::from_millis(10)),
            own_cpu: None,
        }
    }

    #[test]
    fn events_are_reported_beside_operations_if_there_are_watchers() {
        let report = report(Operation::Watch, Some(50), Some(5_000));
        assert_eq!(report.json()["server_cpu_us_per_op"], 100.0);
        assert_eq!(report.json()["server_cpu_us_per_event"], 2.0);
        let text = report.to_string();
        assert!(text.contains("delivered   5000 events to 50 watchers\n"), "{text}");
        assert!(text.contains("servers     2.0 us of CPU time per delivered event\n"), "{text}");
    }

    #[test]
    fn without_watchers_no_events_are_reported() {
        let report = report(Operation::Put, None, None);
        assert!(report.json()["server_cpu_us_per_event"].is_null());
        assert!(!report.to_string().contains("event"));
    }

    #[test]
    fn a_preload_is_reported_per_key() {
        let preloaded =
            Preloaded { keys: 1_000, elapsed: Duration::from_secs(2), server_cpu: Some(Duration::from_millis(5)) };
        let expected = json!({"keys": 1_000, "seconds": 2.0, "keys_per_second": 500.0, "server_cpu_us_per_key": 5.0});
        assert_eq!(preloaded.json(), expected);
    }
}
