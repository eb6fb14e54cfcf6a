//! The result of `detcd-load bench`, formatted as a table or as JSON.

use std::fmt;

use serde_json::{Value, json};

use crate::counters::Counts;
use crate::memory::Memory;
use crate::report::{Preloaded, Report};

const MIB: f64 = 1024.0 * 1024.0;

/// One value for each of the two servers being compared.
#[derive(Clone, Debug)]
pub struct Pair<T> {
    /// The value for detcd.
    pub detcd: T,
    /// The value for etcd.
    pub etcd: T,
}

impl<T> Pair<T> {
    fn json(&self, of: impl Fn(&T) -> Value) -> Value {
        json!({"detcd": of(&self.detcd), "etcd": of(&self.etcd)})
    }

    /// Writes one line of the table, unless a server lacks the figure.
    fn line(
        &self,
        f: &mut fmt::Formatter<'_>,
        name: &str,
        figure: &str,
        of: impl Fn(&T) -> Option<f64>,
    ) -> fmt::Result {
        let Some((ours, theirs)) = of(&self.detcd).zip(of(&self.etcd)) else { return Ok(()) };
        let ratio = if theirs > 0.0 { format!("{:.2}", ours / theirs) } else { "-".to_owned() };
        writeln!(f, "{name:<16}{figure:<24}{ours:>10.1}{theirs:>10.1}{ratio:>8}")
    }
}

/// The measurements of one operation on one server, over all rounds.
#[derive(Clone, Debug, Default)]
pub struct Series {
    /// One report per round.
    pub rounds: Vec<Report>,
    /// The counts of the additional round of `--counters`.
    pub counts: Counts,
}

impl Series {
    /// The median of a figure; `None` if a round lacks it.
    fn median(&self, figure: impl Fn(&Report) -> Option<f64>) -> Option<f64> {
        self.rounds.iter().map(figure).collect::<Option<Vec<f64>>>().map(median)
    }

    fn json(&self) -> Value {
        json!({
            "median_server_cpu_us_per_op": self.median(Report::server_cpu_us),
            "median_server_cpu_us_per_event": self.median(Report::server_cpu_us_per_event),
            "median_ops_per_second": self.median(|report| Some(report.throughput())),
            "median_p50_us": self.median(|report| Some(report.latency.p50_us as f64)),
            "median_p99_us": self.median(|report| Some(report.latency.p99_us as f64)),
            "system_calls_per_op": self.counts.system_calls,
            "instructions_per_op": self.counts.instructions,
            "rounds": self.rounds.iter().map(Report::json).collect::<Vec<Value>>(),
        })
    }
}

/// The measurements of one operation on both servers.
#[derive(Clone, Debug)]
pub struct OperationComparison {
    /// The operation's name, with its range size or watcher count, such as `range 100`.
    pub name: String,
    /// The reports of each server.
    pub series: Pair<Series>,
}

impl OperationComparison {
    /// Returns detcd's median CPU time per operation divided by etcd's, or `None` if CPU time is unavailable.
    pub fn cpu_ratio(&self) -> Option<f64> {
        let cpu = |series: &Series| series.median(Report::server_cpu_us);
        let (ours, theirs) = (cpu(&self.series.detcd)?, cpu(&self.series.etcd)?);
        // A very short round may measure 0, because CPU time is counted in clock ticks.
        (theirs > 0.0).then(|| ours / theirs)
    }

    fn json(&self) -> Value {
        json!({"op": self.name, "cpu_ratio": self.cpu_ratio(), "servers": self.series.json(Series::json)})
    }
}

impl fmt::Display for OperationComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |figure: &str, of: &dyn Fn(&Report) -> Option<f64>| {
            self.series.line(f, &self.name, figure, |series| series.median(of))
        };
        line("server CPU us per op", &Report::server_cpu_us)?;
        line("server CPU us per event", &Report::server_cpu_us_per_event)?;
        line("operations per second", &|report| Some(report.throughput()))?;
        line("p50 us", &|report| Some(report.latency.p50_us as f64))?;
        line("p99 us", &|report| Some(report.latency.p99_us as f64))?;
        self.series.line(f, &self.name, "system calls per op", |series| series.counts.system_calls)?;
        self.series.line(f, &self.name, "instructions per op", |series| series.counts.instructions)
    }
}

/// The memory usage and database size of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSize {
    /// The memory usage of the process, or `None` if the operating system does not report it.
    pub memory: Option<Memory>,
    /// The `dbSize` from the member's Status response.
    pub db_bytes: i64,
    /// The `dbSizeInUse` from the member's Status response.
    pub db_in_use_bytes: i64,
}

impl MemberSize {
    fn json(&self) -> Value {
        json!({
            "resident_bytes": self.memory.map(|memory| memory.resident_bytes),
            "peak_bytes": self.memory.map(|memory| memory.peak_bytes),
            "db_bytes": self.db_bytes,
            "db_in_use_bytes": self.db_in_use_bytes,
        })
    }
}

/// The sizes of all members of both clusters at one point of the benchmark.
#[derive(Clone, Debug)]
pub struct SizeComparison {
    /// When the sizes were sampled: `preloaded` or `at the end`.
    pub when: &'static str,
    /// The size of each member, in member order.
    pub members: Pair<Vec<MemberSize>>,
}

impl SizeComparison {
    fn json(&self) -> Value {
        let each = |members: &Vec<MemberSize>| members.iter().map(MemberSize::json).collect();
        json!({"when": self.when, "servers": self.members.json(each)})
    }
}

impl fmt::Display for SizeComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |figure: &str, of: &dyn Fn(&MemberSize) -> Option<f64>| {
            self.members.line(f, self.when, figure, |members| mean(members.iter().map(of)))
        };
        line("resident MiB/member", &|size| Some(size.memory?.resident_bytes as f64 / MIB))?;
        line("peak MiB/member", &|size| Some(size.memory?.peak_bytes as f64 / MIB))?;
        line("dbSize MiB/member", &|size| Some(size.db_bytes as f64 / MIB))?;
        line("dbSizeInUse MiB/member", &|size| Some(size.db_in_use_bytes as f64 / MIB))
    }
}

/// The complete result of a benchmark.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The measurements of the preload phase, if any keys were preloaded.
    pub preloaded: Option<Pair<Preloaded>>,
    /// The member sizes after the preload and at the end.
    pub sizes: Vec<SizeComparison>,
    /// The results for each operation, in the order of `--op`.
    pub operations: Vec<OperationComparison>,
}

impl Comparison {
    /// Returns a JSON object with the medians and every round. Field names include their units.
    pub fn json(&self) -> Value {
        json!({
            "preload": self.preloaded.as_ref().map(|pair| pair.json(Preloaded::json)),
            "sizes": self.sizes.iter().map(SizeComparison::json).collect::<Vec<Value>>(),
            "operations": self.operations.iter().map(OperationComparison::json).collect::<Vec<Value>>(),
        })
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<40}{:>10}{:>10}{:>8}", "medians", "detcd", "etcd", "ratio")?;
        if let Some(preloaded) = &self.preloaded {
            preloaded.line(f, "preload", "server CPU us per key", Preloaded::server_cpu_us)?;
            preloaded.line(f, "preload", "keys per second", |preloaded| Some(preloaded.throughput()))?;
        }
        self.sizes.iter().try_for_each(|sizes| sizes.fmt(f))?;
        self.operations.iter().try_for_each(|operation| operation.fmt(f))
    }
}

/// Returns the median. For an even count, that is the mean of the two middle values.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    assert!(!values.is_empty(), "there is at least one round");
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { f64::midpoint(values[middle - 1], values[middle]) }
}

/// Returns the mean, or `None` if there are no values or one of them is missing.
fn mean(values: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    let values: Vec<f64> = values.collect::<Option<_>>()?;
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::operation::Operation;
    use crate::report::Latency;

    #[test]
    fn the_median_is_the_middle_or_the_mean_of_the_middle_two() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(vec![7.0]), 7.0);
    }

    fn series(cpu_ms: u64, events: Option<u64>) -> Series {
        let latency = Latency { p50_us: 10, p90_us: 20, p99_us: 30, p99_9_us: 40, max_us: 50 };
        let report = Report {
            operation: Operation::Watch,
            watchers: Some(10),
            connections: 1,
            clients: 1,
            elapsed: Duration::from_secs(1),
            operations: 1_000,
            events,
            errors: 0,
            first_error: None,
            latency,
            server_cpu: Some(Duration::from_millis(cpu_ms)),
            own_cpu: None,
        };
        Series { rounds: vec![report], counts: Counts::default() }
    }

    fn size(resident_mib: u64) -> MemberSize {
        let memory = Memory { resident_bytes: resident_mib << 20, peak_bytes: resident_mib << 21 };
        MemberSize { memory: Some(memory), db_bytes: 3 << 20, db_in_use_bytes: 2 << 20 }
    }

    fn comparison() -> Comparison {
        let watch = Pair { detcd: series(20, Some(10_000)), etcd: series(40, Some(10_000)) };
        let members = Pair { detcd: vec![size(10), size(30)], etcd: vec![size(40), size(40)] };
        Comparison {
            preloaded: None,
            sizes: vec![SizeComparison { when: "at the end", members }],
            operations: vec![OperationComparison { name: "watch 10".to_owned(), series: watch }],
        }
    }

    #[test]
    fn a_line_has_both_servers_and_their_ratio() {
        let text = comparison().to_string();
        for line in [
            "at the end      resident MiB/member           20.0      40.0    0.50\n",
            "watch 10        server CPU us per op          20.0      40.0    0.50\n",
            "watch 10        server CPU us per event        2.0       4.0    0.50\n",
        ] {
            assert!(text.contains(line), "{line:?} is not in\n{text}");
        }
    }

    #[test]
    fn json_has_what_the_lines_have_and_each_member() {
        let json = comparison().json();
        assert_eq!(json["operations"][0]["cpu_ratio"], 0.5);
        assert_eq!(json["operations"][0]["servers"]["etcd"]["median_server_cpu_us_per_event"], 4.0);
        assert_eq!(json["sizes"][0]["servers"]["detcd"][1]["resident_bytes"], 30 << 20);
        assert!(json["preload"].is_null());
    }

    #[test]
    fn what_one_round_lacks_has_no_line() {
        let mut comparison = comparison();
        comparison.operations[0].series.detcd = series(20, None);
        assert!(!comparison.to_string().contains("per event"));
    }
}
