//! A sole member starts on a copy that was made in name order while it took writes (contract, section 7).
//!
//! It must have every write that was acknowledged before the copy began. The same bytes without the evidence of a copy
//! are a disk that has lost fsynced writes, and must be refused.

// `drills` requires: 7 A sole member starts on a copy of its files
// `drills` forbids: 7 A sole member starts on a copy of its files

use detcd_core::RecoveryOutcome;
use detcd_core::api::Request;
use detcd_core::testing::disk::Files;
use detcd_core::wal::{MARKS_FILE, marks_link};

use super::checked_cluster::{CheckedCluster, ELECTION_TICKS, between, put};
use super::damage::{kept_puts, key, try_open};
use super::falsifier::Falsifier;
use crate::faults::swarm::one_of;
use crate::prng::{nth, permille};

/// The offset up to which the copier has read a long segment when the writer overtakes it.
const OVERTAKEN_AT: usize = 96 << 10;

/// A sole member, and the number of its acknowledged puts.
struct Source {
    cluster: CheckedCluster,
    puts: u64,
}

impl Source {
    /// Makes `count` puts, and waits until the watermark covers them.
    fn write(&mut self, count: u64, draw: u64) -> Result<(), String> {
        for number in self.puts..self.puts + count {
            let value = "v".repeat(between(nth(draw, number), 1, 300));
            self.cluster.succeed(0, Request::Put(put(&key(number), &value)))?;
        }
        self.puts += count;
        self.cluster.wait(2)
    }

    fn files(&self) -> Files {
        self.cluster.files(0)
    }

    fn restart(&mut self) -> Result<(), String> {
        self.cluster.restart(0)?;
        self.cluster.wait(3 * ELECTION_TICKS)
    }

    fn starts_on(&self, files: &Files) -> bool {
        !matches!(try_open(&self.cluster, 0, files), RecoveryOutcome::Halts(_))
    }
}

/// Copies the files of a sole member between its writes, and starts it on that copy.
pub(super) fn drill(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let cluster = CheckedCluster::start(falsifier, 1, nth(draw, 0), |config| {
        config.wal_segment_bytes = one_of(nth(draw, 1), &[2 << 10, 4 << 10, 128 << 10]);
        (config.wal_write_bytes_max, config.wal_writes_in_flight_max, config.request_bytes_max) = (1 << 10, 1, 1 << 10);
    })?;
    let mut source = Source { cluster, puts: 0 };
    source.write(between(nth(draw, 2), 1, 20), nth(draw, 3))?;
    let (mut copy, mut due) = (source.files(), source.puts);
    // The test disk has no links. The member's own would have these bytes now.
    let early = copy[MARKS_FILE].clone();
    for (number, (file, bytes)) in (10..).zip(copy.iter_mut().filter(|(file, _)| file.ends_with(".wal"))) {
        source.write(between(nth(draw, number), 0, 3), nth(draw, 3))?;
        *bytes = source.files().remove(file).ok_or(format!("{file} is removed without a checkpoint"))?;
        // The writer may overtake the copier, by more than a crash can leave.
        if bytes.len() > OVERTAKEN_AT && permille(nth(draw, 5), 300) {
            source.write(500, nth(draw, 3))?;
            bytes[OVERTAKEN_AT..].copy_from_slice(&source.files()[file][OVERTAKEN_AT..]);
        }
    }
    source.write(between(nth(draw, 4), 1, 10), nth(draw, 3))?;
    let late = source.files()[MARKS_FILE].clone();
    source.restart()?;
    let next_boot = source.files()[MARKS_FILE].clone();
    let with = |link: &[u8], marks: &[u8]| {
        let link = marks_link(marks).map(|name| (name, link.into()));
        copy.clone().into_iter().chain(link).chain([(MARKS_FILE.into(), marks.into())]).collect::<Files>()
    };
    for (link, marks, what) in [(&late, &late, "an intact link"), (&early, &next_boot, "a link of an earlier boot")] {
        if source.starts_on(&with(link, marks)) {
            return Err(format!("with {what}, a member starts although its WAL ends before the watermark"));
        }
    }
    source.cluster.replace_files(0, with(&early, &late));
    // The second start still has the copy's link, as on a file system without hard links.
    for start in ["first", "second"] {
        source.restart().map_err(|why| format!("at the {start} start on a copy, {why}"))?;
        source.puts = kept_puts(&source.cluster.view(0))?;
        if source.puts < due {
            return Err(format!("at its {start} start, a copy has {} of {due} acknowledged writes", source.puts));
        }
        source.write(1, nth(draw, 3))?;
        due = source.puts;
    }
    Ok(())
}
