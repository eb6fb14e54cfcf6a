//! The default number of runs that are simulated in parallel.

use detcd_core::memory_probe::Probe;

/// The memory that is set aside for each job.
const JOB_BYTES: u64 = 512 << 20;

/// Returns the number of CPUs, or fewer if the memory of the cgroup or the machine holds fewer jobs.
pub fn default_jobs() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let memory = Probe::default().measure(&|path| std::fs::read_to_string(path).ok(), 0);
    jobs_for(cpus, memory.map_or(0, |memory| memory.limit_bytes))
}

/// A limit of 0 is unknown.
fn jobs_for(cpus: usize, limit_bytes: u64) -> usize {
    if limit_bytes == 0 { cpus } else { (limit_bytes / JOB_BYTES).clamp(1, cpus as u64) as usize }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_container_on_a_large_machine_gets_few_jobs() {
        assert_eq!([1 << 20, 2 << 30, 1 << 40, 0].map(|limit_bytes| jobs_for(64, limit_bytes)), [1, 4, 64, 64]);
    }
}
