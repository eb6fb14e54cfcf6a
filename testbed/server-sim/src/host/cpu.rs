//! The CPU time of a member's work, in proportion to what its steps count.
//!
//! The constants are in nanoseconds. They are the CPU time of the node's thread (`/proc/PID/task/*/schedstat`) of one
//! `--release` member on a 2 GHz virtual machine, for 100,000 keys that `detcd-load kube fill` wrote in transactions
//! and that `etcdctl` then compacted, watched and deleted. A single put took 14,600, which the first four share.

use detcd::driver::Step;
use detcd_core::Note;
use detcd_sim::history::Nanos;

const STEP: Nanos = 3_000;
const EFFECT: Nanos = 2_000;
const ENTRY: Nanos = 3_000;
const PUT: Nanos = 6_500;
/// A KiB of an incompressible value that is put.
const KIB: Nanos = 6_300;
pub(crate) const DELETED_KEY: Nanos = 1_600;
const SWEPT_RECORD: Nanos = 3_800;
/// An event or a watcher that the watch hub examines. A delivered event took 1,600, and counts three times.
pub(crate) const WATCH_WORK: Nanos = 500;
/// This one is not measured, but taken to be the same.
pub(crate) const SCANNED_KEY: Nanos = WATCH_WORK;

/// Returns the CPU time of a step that has swept `swept_records`.
pub(crate) fn time_of(Step { outputs, .. }: &Step<'_>, swept_records: u64) -> Nanos {
    let of_note = |note: &Note| match note {
        Note::Applied { .. } => ENTRY,
        Note::Scanned { keys } => keys * SCANNED_KEY,
        Note::Deleted { keys } => keys * DELETED_KEY,
        _ => 0,
    };
    let (effects, notes) = (outputs.effects.len() as u64 * EFFECT, outputs.notes.iter().map(of_note).sum::<Nanos>());
    let puts = outputs.activity.operations.puts * PUT + outputs.activity.operations.put_bytes * KIB / 1024;
    STEP + effects + notes + puts + swept_records * SWEPT_RECORD + outputs.activity.watch_work * WATCH_WORK
}
