//! How many runs fit into memory at once.

use detcd_core::memory_probe::Probe;
use detcd_sim::Scenario;

/// The memory that is set aside for each job.
const JOB_BYTES: u64 = 512 << 20;
/// What the plan, the meter and the checkers keep of each operation.
const OPERATION_BYTES: u64 = 700;
/// What each copy of a value takes besides its bytes.
const VALUE_OVERHEAD_BYTES: u64 = 200;

/// Returns the number of CPUs, or fewer if the memory of the cgroup or the machine holds fewer jobs.
pub fn default_jobs() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    jobs_for(cpus, memory_limit_bytes())
}

/// Returns the memory of the cgroup or the machine, or 0 if it is unknown.
pub(crate) fn memory_limit_bytes() -> u64 {
    let memory = Probe::default().measure(&|path| std::fs::read_to_string(path).ok(), 0);
    memory.map_or(0, |memory| memory.limit_bytes)
}

/// Estimates the peak memory of the largest run of `scenario`.
fn estimated_bytes(scenario: &Scenario) -> u64 {
    let load = scenario.workload.clone().unwrap_or_default();
    let load_ms = scenario.phases.warmup_ms.max / 2 + scenario.phases.faults_ms.max;
    let planned = (load.ops_per_second.max + load.lease_ops_per_second_max()) * load_ms / 1_000;
    let ops = scenario.only.as_ref().map_or(planned, |only| only.operations.len() as u64);
    let mix = &load.mix;
    let weights: u64 = mix.fields().iter().filter_map(|field| field.span).map(|span| span.max).sum();
    let txn_writes = load.txn_writes.map_or(2, |span| span.max);
    let puts = u64::from(mix.put) + u64::from(mix.compare_and_swap);
    let puts = puts + txn_writes * (u64::from(mix.multi_txn) + u64::from(mix.nested_txn));
    let values = ops.saturating_mul(puts) / weights.max(1);
    let is_compacted = mix.compact > 0
        || load.compaction_interval_ms.is_some_and(|span| span.max < load_ms / 4)
        || scenario.knobs.as_ref().is_some_and(|knobs| knobs.auto_compaction_ms.is_some());
    // The checkers keep each value. Until a compaction, each member has it in its store and on its disk.
    let copies = if is_compacted { 2 } else { 2 + 2 * scenario.nodes.max };
    let filled = scenario.filled_bytes() * (2 + 2 * scenario.nodes.max);
    filled + ops * OPERATION_BYTES + values * copies * (load.value_bytes.max + VALUE_OVERHEAD_BYTES)
}

/// Returns a warning if `at_once` runs of `scenario` may take more than three quarters of `limit_bytes`.
pub(crate) fn memory_warning(scenario: &Scenario, at_once: u64, limit_bytes: u64) -> Option<String> {
    let bytes = estimated_bytes(scenario);
    let fitting = limit_bytes / 4 * 3 / bytes.max(1);
    if limit_bytes == 0 || at_once <= fitting {
        return None;
    }
    let advice = match fitting {
        0 => "shorten it, or lower `ops_per_second` or `value_bytes`".into(),
        _ => format!("use `--jobs {fitting}`"),
    };
    let [needed_mb, limit_mb] = [bytes, limit_bytes].map(|bytes| bytes / 1_000_000);
    Some(format!("a run may need {needed_mb} MB of memory, and there are {limit_mb} MB; {advice}"))
}

/// A limit of 0 is unknown.
fn jobs_for(cpus: usize, limit_bytes: u64) -> usize {
    if limit_bytes == 0 { cpus } else { (limit_bytes / JOB_BYTES).clamp(1, cpus as u64) as usize }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_that_hardly_fit_into_memory_get_a_warning() {
        let day = Scenario::parse("", "name = 'x'\nnodes = 3\nphases.faults = '24h'").expect("valid");
        let warning = |at_once, limit_bytes| memory_warning(&day, at_once, limit_bytes).unwrap_or_default();
        assert!(warning(1, 2 << 30).contains("shorten it"));
        assert!(warning(16, 32 << 30).contains("use `--jobs "));
        assert_eq!([warning(1, 32 << 30), warning(16, 0)], ["", ""]);
    }

    #[test]
    fn a_small_container_on_a_large_machine_gets_few_jobs() {
        assert_eq!([1 << 20, 2 << 30, 1 << 40, 0].map(|limit_bytes| jobs_for(64, limit_bytes)), [1, 4, 64, 64]);
    }
}
