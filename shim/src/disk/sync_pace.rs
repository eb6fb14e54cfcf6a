//! Decides when a file that is being written is fsynced early. One fsync of a large file would stall those of the WAL.
//!
//! An fsync has a fixed cost, and a cost for each byte. The interval grows until the two are about equal: the file
//! then gets half of the disk's bandwidth, and the WAL waits for less than three ordinary fsyncs.

use std::time::Duration;

const INTERVAL_BYTES_MIN: u64 = 256 << 10;
const INTERVAL_BYTES_MAX: u64 = 16 << 20;
/// With fsyncs that are this fast, the shortest interval allows 130 MB/s.
const FAST_SYNC: Duration = Duration::from_millis(2);

/// The interval between the early fsyncs of one file.
pub(super) struct SyncPace {
    pub interval_bytes: u64,
    /// The shortest fsync since the interval was at its minimum, as an estimate of the fixed cost.
    fastest: Duration,
}

impl SyncPace {
    pub fn new() -> SyncPace {
        SyncPace { interval_bytes: INTERVAL_BYTES_MIN, fastest: Duration::MAX }
    }

    /// Adapts the interval to an early fsync of this duration.
    pub fn record(&mut self, took: Duration) {
        self.fastest = if self.interval_bytes == INTERVAL_BYTES_MIN { took } else { self.fastest.min(took) };
        if self.fastest <= FAST_SYNC || took > 2 * self.fastest {
            self.interval_bytes = (self.interval_bytes / 2).max(INTERVAL_BYTES_MIN);
        } else if took <= self.fastest * 3 / 2 {
            self.interval_bytes = (self.interval_bytes * 2).min(INTERVAL_BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the MB/s of 100 intervals on a disk, and the longest fsync in microseconds.
    fn write(pace: &mut SyncPace, fixed_us: u64, bytes_per_us: u64) -> (u64, u64) {
        let mut bytes = 0;
        let mut syncs_us = Vec::new();
        for _ in 0..100 {
            let took_us = fixed_us + pace.interval_bytes / bytes_per_us;
            bytes += pace.interval_bytes;
            syncs_us.push(took_us);
            pace.record(Duration::from_micros(took_us));
        }
        (bytes / syncs_us.iter().sum::<u64>(), syncs_us.into_iter().max().expect("there were fsyncs"))
    }

    #[test]
    fn a_file_gets_a_third_of_the_bandwidth_and_no_fsync_takes_three_times_the_shortest() {
        for (fixed_us, bytes_per_us) in [(300, 1_000), (3_000, 250), (15_000, 500), (15_000, 20), (100_000, 100)] {
            let (rate, longest_us) = write(&mut SyncPace::new(), fixed_us, bytes_per_us);
            assert!(rate >= bytes_per_us / 3, "{rate} of {bytes_per_us} MB/s");
            assert!(longest_us < 3 * (fixed_us + INTERVAL_BYTES_MIN / bytes_per_us), "{longest_us} us");
        }
    }

    #[test]
    fn the_interval_follows_a_disk_that_slows_down() {
        let mut pace = SyncPace::new();
        for (fixed_us, interval_bytes) in [(300, INTERVAL_BYTES_MIN), (3_000, 2 << 20), (15_000, 8 << 20)] {
            write(&mut pace, fixed_us, 600);
            assert_eq!(pace.interval_bytes, interval_bytes, "with fsyncs of {fixed_us} us");
        }
    }
}
