//! Reads the memory usage of processes from `/proc`.

/// The memory usage of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The current resident set size (RSS).
    pub resident_bytes: u64,
    /// The peak resident set size.
    pub peak_bytes: u64,
}

impl Memory {
    /// Returns the memory usage of process `pid`, or `None` if it has exited or the platform is not Linux.
    pub fn of(pid: u32) -> Option<Memory> {
        parse(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?)
    }
}

/// The lines `VmRSS` and `VmHWM` of `/proc/PID/status`, by proc(5).
fn parse(status: &str) -> Option<Memory> {
    let bytes = |name: &str| -> Option<u64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kibibytes * 1024)
    };
    Some(Memory { resident_bytes: bytes("VmRSS")?, peak_bytes: bytes("VmHWM")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_lines_are_found_and_counted_in_bytes() {
        let status = "Name:\tx\nVmPeak:\t   90 kB\nVmHWM:\t   20 kB\nVmRSS:\t   12 kB\nThreads:\t3\n";
        assert_eq!(parse(status), Some(Memory { resident_bytes: 12 << 10, peak_bytes: 20 << 10 }));
        assert_eq!(parse("Name:\tkthreadd\n"), None, "a thread of the kernel has none");
    }

    #[test]
    fn this_process_has_resident_memory_of_at_most_its_peak() {
        if detcd_harness::etcd::lacks_linux("a process's memory") {
            return;
        }
        let memory = Memory::of(std::process::id()).expect("Linux tells");
        assert!(memory.resident_bytes > 100_000, "{memory:?}");
        assert!(memory.peak_bytes >= memory.resident_bytes, "{memory:?}");
        // Linux has no PID above 4,194,304.
        assert_eq!(Memory::of(u32::MAX), None);
    }
}
