//! The sizes of a member's thread pools.
//!
//! One thread steps the node, so only a few others can be kept busy. Each also costs memory that no compaction frees,
//! because the allocator keeps a heap for it.

/// More CPUs would decode requests and checkpoints faster than the node can take them.
const CPUS_MAX: usize = 8;
/// Beyond two CPUs, each needs this much of the memory limit.
const BYTES_PER_CPU: u64 = 256 << 20;
/// Below this limit there are no background jobs, whose buffers take about 40 MB.
const JOBS_FROM_BYTES: u64 = 512 << 20;

/// The threads that a member uses for CPU-bound work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Threads {
    /// The CPU count from which the others are computed.
    pub cpus: usize,
    /// The threads for connections. Large reads, scans and bcrypt may each use as many again.
    pub workers: usize,
    /// The threads for the node's background jobs.
    pub jobs: usize,
}

impl Threads {
    /// Sizes the pools for this many CPUs, and for the memory limit if it is known.
    pub fn new(cpus: usize, limit_bytes: Option<u64>) -> Threads {
        let limit_bytes = limit_bytes.unwrap_or(u64::MAX);
        let used = cpus.min((limit_bytes / BYTES_PER_CPU).clamp(2, CPUS_MAX as u64) as usize);
        let jobs = if limit_bytes < JOBS_FROM_BYTES { 0 } else { used };
        // The node and the disk threads need the other half.
        Threads { cpus, workers: used.div_ceil(2), jobs }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_bounded_by_the_cpus_the_work_and_the_memory() {
        for (cpus, limit_mib, workers, jobs) in [
            (1, None, 1, 1),
            (2, Some(24_000), 1, 2),
            (3, Some(24_000), 2, 3),
            (64, None, 4, 8),
            (64, Some(1_024), 2, 4),
            (64, Some(512), 1, 2),
            (64, Some(511), 1, 0),
        ] {
            assert_eq!(Threads::new(cpus, limit_mib.map(|mib| mib << 20)), Threads { cpus, workers, jobs });
        }
    }
}
