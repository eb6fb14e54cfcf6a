//! Formats the figures of a run, for the terminal and for pages.

use std::fmt;

use super::{FaultImpact, Impact, Percentiles, StepResult};
use crate::history::MS;

/// More faults than this are only counted.
const LISTED_FAULTS_MAX: usize = 8;

/// Formats thousandths of a unit, with a decimal below 100. It rounds up, as the bounds of `[expect]` do.
pub fn thousandths(value: u64) -> String {
    match value.div_ceil(100) {
        tenths @ ..1_000 if tenths % 10 > 0 => format!("{}.{}", tenths / 10, tenths % 10),
        _ => value.div_ceil(1_000).to_string(),
    }
}

impl Impact {
    /// Returns the figures of the whole run, each line with its label.
    #[doc(hidden)]
    pub fn figures(&self) -> Vec<(&'static str, String)> {
        let Impact { planned, before_ready, succeeded, failed, indeterminate, unsent, .. } = self;
        let errors = self.errors();
        let mut operations = format!("{planned} planned: {succeeded} succeeded, {errors} errors");
        if *before_ready > 0 {
            operations += &format!(", {before_ready} in the first election");
        }
        let mut lines = vec![("operations", operations)];
        if errors > 0 {
            let Impact { writes, writes_unserved, reads, reads_unserved, .. } = self;
            let kinds = format!("{failed} failed, {indeterminate} indeterminate, {unsent} never sent");
            let classes = format!("{writes_unserved} of {writes} writes, {reads_unserved} of {reads} reads");
            lines.push(("errors", format!("{kinds}; {classes}")));
        }
        for (label, is_of_writes, count, outage_ms, latency) in [
            ("writes", true, self.writes, self.write_outage_ms, self.write_latency_us),
            ("reads", false, self.reads, self.read_outage_ms, self.read_latency_us),
        ] {
            if count > 0 {
                lines.push((label, format!("latency {latency}; {}", self.outage(is_of_writes, outage_ms))));
            }
        }
        if self.watch_lag_us.max > 0 {
            lines.push(("watches", format!("lag {}", self.watch_lag_us)));
        }
        let Impact { leases_lost, leases_in_doubt, leases_renewed, .. } = self;
        if leases_lost + leases_in_doubt + leases_renewed > 0 {
            lines
                .push(("leases", format!("{leases_lost} lost, {leases_in_doubt} in doubt, {leases_renewed} renewals")));
        }
        let idle = self.faults.iter().filter(|fault| fault.had_no_effect).count();
        let met = self.faults.len() - idle;
        match (met, idle) {
            (0, 0) => {}
            (_, 0) => lines.push(("faults", format!("{met} had an effect"))),
            _ => lines.push(("faults", format!("{met} had an effect, {idle} had none"))),
        }
        lines
    }

    /// Words the longest outage. If nobody has suffered in it, it is only a gap between two successes.
    fn outage(&self, is_of_writes: bool, ms: u64) -> String {
        let is_gap = self.overview.as_ref().is_some_and(|overview| {
            !overview.outages.iter().any(|outage| outage.is_of_writes == is_of_writes && outage.is_in_incident)
        });
        if is_gap { format!("no outage (longest gap {ms} ms)") } else { format!("longest outage {ms} ms") }
    }

    fn fmt_steps(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.steps.iter().map(|it| it.step.len()).max().unwrap_or(0).clamp(4, 48);
        write!(f, "\n\nline        at     until  took ms  {:<width$}  {:<8}  result", "step", "on")?;
        self.steps.iter().try_for_each(|StepResult { line, step, start_ms, duration_ms, machines, result, .. }| {
            let at = self.zero().time(start_ms * MS);
            let until = self.zero().time((start_ms + duration_ms) * MS);
            let on = machines.join(",");
            write!(f, "\n{line:>4}  {at:>8}  {until:>8}  {duration_ms:>7}  {step:<width$}  {on:<8}  {result}")
        })
    }

    fn fmt_regions(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n\n{:<24}  write p50 ms  write p99 ms  read p50 ms  write outage ms  errors", "region")?;
        self.regions.iter().try_for_each(|(name, region)| {
            let Impact { write_latency_us: writes, read_latency_us: reads, write_outage_ms, .. } = region;
            let [p50, p99, read] =
                [writes.p50, writes.p99, reads.p50].map(|us| if us == 0 { "-".into() } else { thousandths(us) });
            write!(f, "\n{name:<24}  {p50:>12}  {p99:>12}  {read:>11}  {write_outage_ms:>15}  {:>6}", region.errors())
        })
    }

    fn fmt_faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.faults.iter().map(|it| it.label.len()).max().unwrap_or(0).max(24);
        write!(f, "\n\n{:<width$}        at  duration ms  write outage ms  read outage ms", "fault")?;
        for fault @ FaultImpact { label, duration_ms, write_outage_ms, read_outage_ms, .. } in &self.faults {
            write!(f, "\n{label:<width$}  {:>8}  {duration_ms:>11}", self.zero().time(fault.start_ms * MS))?;
            if fault.had_no_effect {
                write!(f, "  {:>15}", "no effect")?;
            } else {
                write!(f, "  {write_outage_ms:>15}  {read_outage_ms:>14}")?;
            }
        }
        Ok(())
    }

    /// Writes the figures under their labels, without a final newline.
    #[doc(hidden)]
    pub fn fmt_figures(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.figures().into_iter().map(|(label, text)| format!("{:<12}{text}", format!("{label}:")));
        f.write_str(&Vec::from_iter(lines).join("\n"))
    }

    /// Writes the tables of the regions, and of the steps or else of a few faults. Each begins with an empty line.
    #[doc(hidden)]
    pub fn fmt_tables(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.regions.len() > 1 {
            self.fmt_regions(f)?;
        }
        match (self.steps.len(), self.faults.len()) {
            (1.., _) => self.fmt_steps(f),
            (0, 1..=LISTED_FAULTS_MAX) => self.fmt_faults(f),
            (0, _) => Ok(()),
        }
    }
}

/// Formats the distribution in milliseconds, if its unit is the microsecond.
impl fmt::Display for Percentiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p90, p99, max] = [self.p50, self.p90, self.p99, self.max].map(thousandths);
        if self.max == 0 {
            f.write_str("no samples")
        } else {
            write!(f, "p50 {p50}, p90 {p90}, p99 {p99}, max {max} ms")
        }
    }
}

/// Formats the figures of the whole run, followed by tables of its regions, and of its steps or faults.
impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_figures(f)?;
        self.fmt_tables(f)
    }
}
