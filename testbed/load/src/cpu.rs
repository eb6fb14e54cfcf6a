//! Reads the CPU time of processes from `/proc`.

use std::time::Duration;

/// Measures the total CPU time (user and system) of a set of processes.
#[derive(Clone, Debug)]
pub struct CpuMeter {
    pids: Vec<u32>,
}

impl CpuMeter {
    /// Creates a meter for the processes with these PIDs.
    pub fn new(pids: Vec<u32>) -> CpuMeter {
        CpuMeter { pids }
    }

    /// Whether CPU time can be measured on this platform. Only Linux is supported.
    pub const AVAILABLE: bool = cfg!(target_os = "linux");

    /// Returns the CPU time used so far, or `None` if the platform is unsupported or a process has exited.
    ///
    /// Linux counts in clock ticks, usually of 10 ms, and includes threads that have exited.
    pub fn read(&self) -> Option<Duration> {
        if !Self::AVAILABLE {
            return None;
        }
        self.pids.iter().map(|pid| ticks(*pid)).sum::<Option<u64>>().map(duration_of_ticks)
    }
}

/// Fields 14 and 15 of `/proc/PID/stat`, by proc(5): user and system time.
fn ticks(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the program's name in parentheses, which may itself contain spaces and parentheses.
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
    let user: u64 = fields.get(11)?.parse().ok()?;
    let system: u64 = fields.get(12)?.parse().ok()?;
    Some(user + system)
}

#[cfg(target_os = "linux")]
fn duration_of_ticks(ticks: u64) -> Duration {
    Duration::from_nanos(ticks * (1_000_000_000 / rustix::param::clock_ticks_per_second()))
}

#[cfg(not(target_os = "linux"))]
fn duration_of_ticks(_ticks: u64) -> Duration {
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_process_uses_cpu_time() {
        if detcd_harness::etcd::lacks_linux("a process's CPU time") {
            return;
        }
        let meter = CpuMeter::new(vec![std::process::id()]);
        let before = meter.read().expect("Linux tells");
        let used = || meter.read().expect("Linux tells") - before;
        // Loop until the CPU time has been used, because other processes may preempt this one.
        let begin = std::time::Instant::now();
        let mut sum = 0u64;
        while used() < Duration::from_millis(20) {
            assert!(begin.elapsed() < Duration::from_secs(30), "a loop of 30 s used {:?}", used());
            (0..1_000_000).for_each(|_| sum = std::hint::black_box(sum.wrapping_add(1)));
        }
    }

    #[test]
    fn a_process_that_is_gone_gives_nothing() {
        // Linux has no PID above 4,194,304.
        assert_eq!(CpuMeter::new(vec![u32::MAX]).read(), None);
    }
}
