//! The account of disk space: who gets what is free, and in which order. What frees space comes first.
//!
//! 1. The WAL's second segment. Without it, the log could not continue, and a deletion needs an entry.
//! 2. A snapshot or a checkpoint, which releases the older segments and the collected value files.
//! 3. Value files, which take the survivors of a collection and the values that outgrow the memory.
//! 4. Further WAL segments.
//! 5. Writes that add data, and the log that a leader keeps for the recipient of a snapshot.
//!
//! A member learns of free space only by allocating it, so it holds the space for the first three in its reserve
//! (`snapshots/reserve.rs`). Writes stop while the reserve could still take two checkpoints in a row, and the files of
//! a collection. So the store can always shrink, and whatever it shrinks by can be written again.
//!
//! A restart or an erasure can cost the WAL its second segment. If the reserve cannot replace it, the account *owes*
//! the segment: checkpoints and collection go on, and writes stop until they have freed its space.

/// A store with value files needs space for this many more, so that collection can copy the survivors of a deletion.
pub(super) const SPARE_VALUE_FILES: u64 = 2;

/// Writes stop early by one of this many parts of the store, and by half a segment at most. A follower takes what the
/// leader has accepted, so the members of a cluster do not stop at the same byte.
const MARGIN_PARTS: u64 = 8;

/// The WAL borrows the reserve once it has been in urgent need for this many ticks.
const WAL_WAIT_TICKS: u64 = 10;

/// What a member has on its disk, and what it needs there.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// The size of the store with its values on disk, and an upper bound on a checkpoint of it.
    pub(super) store_bytes: u64,
    pub(super) next_checkpoint_bytes: u64,
    /// The size of the checkpoint that a restart would load.
    pub(super) checkpoint_bytes: u64,
    /// The final and the present size of the checkpoint that is replacing it, or 0.
    pub(super) new_checkpoint_bytes: u64,
    pub(super) written_bytes: u64,
    /// The space for [`SPARE_VALUE_FILES`], or 0 for a store without value files.
    pub(super) collection_bytes: u64,
    /// The size of the value files to which the store does not refer. The next checkpoint releases the old ones.
    pub(super) released_bytes: u64,
    pub(super) segment_bytes: u64,
    pub(super) reserve: Holding,
    /// What the reserve has, or what is left of it while it is lent.
    pub(super) spare_bytes: u64,
    pub(super) wal: WalNeed,
    /// For how long the WAL's need has been urgent, since a time without a checkpoint or snapshot in progress.
    pub(super) wal_stuck_ticks: Option<u64>,
    pub(super) is_wal_refusing: bool,
    /// Whether a checkpoint is about to begin that releases a segment.
    pub(super) frees_segment: bool,
    /// The size of the smallest value file that the disk has refused.
    pub(super) denied_file_bytes: Option<u64>,
    /// Whether values stay in a scarce memory, because the disk has refused their file.
    pub(super) lacks_memory: bool,
    /// Whether a checkpoint, a snapshot or a value file is being written, or is about to retry with a loan.
    pub(super) is_busy: bool,
    pub(super) is_receiving: bool,
    pub(super) is_stopping: bool,
}

/// The state of the reserve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Holding {
    /// It has yet to be allocated.
    Pending,
    /// The disk has given it all that it has asked for.
    #[default]
    Granted,
    /// The disk has had less.
    Denied,
    /// Its file is removed, so that others can allocate its space.
    Lent,
    /// It is about to be allocated again. The WAL may have taken a part of the loan.
    Recalled,
}

/// The state of the WAL's next segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WalNeed {
    /// No allocation has failed.
    #[default]
    Met,
    /// The disk has no space for it, but a checkpoint can release an older one.
    Denied,
    /// The disk has no space for it, and the WAL cannot continue without it.
    Urgent,
}

/// The account's decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grants {
    /// Whether the disk has no free space. The member then frees what it can, and keeps no log in value files.
    pub(crate) is_tight: bool,
    /// The size that the reserve should have, and whether it may grow now.
    pub(super) reserve_bytes: u64,
    pub(super) may_reserve: bool,
    /// Whether the WAL may allocate its next segment.
    pub(super) may_extend_wal: bool,
    /// The size from which the reserve is lent now, if the WAL or a value file needs it.
    pub(super) lent_from_bytes: Option<u64>,
    /// Whether a loan ends, unless a new one begins.
    pub(super) recalls_loan: bool,
    /// How much new value files may take.
    pub(crate) value_file_bytes: u64,
    /// How much clients may add to the store.
    pub(crate) write_bytes: u64,
    /// Whether a follower takes entries that add data, as far as its WAL has space.
    pub(crate) may_replicate: bool,
}

impl Default for Grants {
    fn default() -> Grants {
        grant(&Usage::default())
    }
}

/// Divides the disk's space.
pub(super) fn grant(usage: &Usage) -> Grants {
    let Usage { next_checkpoint_bytes, checkpoint_bytes, new_checkpoint_bytes, spare_bytes, reserve, wal, .. } = *usage;
    let is_replacing = new_checkpoint_bytes > 0;
    let kept_bytes = if is_replacing { new_checkpoint_bytes } else { checkpoint_bytes };
    // The next checkpoint stands beside the one that is kept, and the one after it beside the next.
    let lasting_bytes = next_checkpoint_bytes + next_checkpoint_bytes.max(kept_bytes);
    let peak_bytes = (kept_bytes + next_checkpoint_bytes).max(checkpoint_bytes + new_checkpoint_bytes);
    let available_bytes = spare_bytes + checkpoint_bytes + usage.written_bytes;
    let reserve_bytes = lasting_bytes - kept_bytes + usage.collection_bytes + usage.segment_bytes;

    // Space that has just been freed goes to the WAL's next attempt. A start has freed none.
    let has_waited = reserve == Holding::Pending || usage.wal_stuck_ticks >= Some(WAL_WAIT_TICKS);
    let owes_segment = wal == WalNeed::Urgent && has_waited && spare_bytes < wal_loan_bytes(usage);
    let is_urgent = wal == WalNeed::Urgent && !owes_segment;
    // If other programs have left no reserve at all, refusing a write would save nothing.
    let is_short = (reserve == Holding::Denied || wal == WalNeed::Urgent) && (1..reserve_bytes).contains(&spare_bytes);
    let is_lent = matches!(reserve, Holding::Lent | Holding::Recalled);
    // Once the file is complete, its snapshot record may need a segment.
    let is_writing = usage.written_bytes < new_checkpoint_bytes;
    let lacks_checkpoint = is_short && available_bytes < peak_bytes;
    let margin_bytes = (usage.store_bytes / MARGIN_PARTS).min(usage.segment_bytes / 2);
    // A disk that is too small for two segments takes writes for as long as the first lasts.
    let can_repay = owes_segment && usage.store_bytes + spare_bytes >= usage.segment_bytes;
    let holds_segment = is_urgent && spare_bytes >= wal_loan_bytes(usage);
    let owed_bytes = if can_repay || holds_segment { usage.segment_bytes } else { 0 };
    let committed_bytes = lasting_bytes + usage.collection_bytes + margin_bytes + owed_bytes;
    let surplus_bytes = (available_bytes + usage.released_bytes).saturating_sub(committed_bytes);
    let free_bytes = available_bytes.saturating_sub(peak_bytes);
    // The store may grow until a checkpoint has released files.
    let growth_bytes = if usage.released_bytes > 0 || is_replacing { margin_bytes / 2 } else { 0 };
    let value_file_bytes = if usage.is_receiving {
        u64::MAX
    } else if is_urgent || lacks_checkpoint || reserve == Holding::Recalled {
        0
    } else if is_lent {
        free_bytes.saturating_sub(growth_bytes)
    } else {
        u64::MAX
    };
    let is_tight = reserve == Holding::Denied || is_lent || wal != WalNeed::Met || usage.denied_file_bytes.is_some();
    // A byte of the store is in both checkpoints. A follower needs the rest for what arrives until it has reported.
    let ration_bytes = (surplus_bytes / 2).min(free_bytes.saturating_sub(growth_bytes / 2));
    let write_bytes = if is_short || is_lent { ration_bytes } else { u64::MAX };
    let wal_goes_first = is_urgent || usage.is_wal_refusing;
    Grants {
        is_tight,
        reserve_bytes,
        may_reserve: !is_urgent && !is_replacing && !usage.is_receiving && !usage.is_stopping,
        may_extend_wal: if wal_goes_first { !(is_lent && is_writing) } else { !is_lent && !lacks_checkpoint },
        lent_from_bytes: loan_bytes(usage, is_urgent, growth_bytes),
        recalls_loan: is_tight && (is_urgent || !usage.is_busy),
        value_file_bytes,
        write_bytes: if usage.lacks_memory { 0 } else { write_bytes },
        may_replicate: !usage.lacks_memory,
    }
}

/// Returns what the reserve must have for a loan to the WAL. The checkpoint's space stays, unless writes are rejected.
fn wal_loan_bytes(usage: &Usage) -> u64 {
    usage.segment_bytes + if usage.is_wal_refusing { 0 } else { usage.next_checkpoint_bytes }
}

/// Returns what the reserve must have for a loan to the WAL or to a value file, or `None` if neither gets one now.
fn loan_bytes(usage: &Usage, is_wal_first: bool, growth_bytes: u64) -> Option<u64> {
    if is_wal_first {
        let is_idle = usage.new_checkpoint_bytes == 0 && !usage.is_receiving;
        return (is_idle && usage.wal_stuck_ticks >= Some(WAL_WAIT_TICKS)).then_some(wal_loan_bytes(usage));
    }
    let file_bytes = usage.denied_file_bytes.filter(|_| !usage.frees_segment)?;
    Some(file_bytes + usage.next_checkpoint_bytes + growth_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the usage of a member whose checkpoints and reserve share `disk_bytes`.
    fn on_disk(disk_bytes: u64, checkpoint_bytes: u64, store_bytes: u64) -> Usage {
        Usage {
            store_bytes,
            next_checkpoint_bytes: store_bytes,
            checkpoint_bytes,
            segment_bytes: 1_000,
            reserve: Holding::Denied,
            spare_bytes: disk_bytes - checkpoint_bytes,
            ..Usage::default()
        }
    }

    proptest! {
        #[test]
        fn a_store_that_has_taken_all_writes_can_be_saved_twice_and_takes_back_what_it_deletes(
            checkpoint_bytes in 1_000..100_000u64,
            store_bytes in 1_000..100_000u64,
            free_bytes in 0..900u64,
        ) {
            let disk_bytes = store_bytes + store_bytes.max(checkpoint_bytes) + free_bytes;
            let full_bytes = store_bytes + grant(&on_disk(disk_bytes, checkpoint_bytes, store_bytes)).write_bytes;
            prop_assert!(full_bytes + full_bytes.max(checkpoint_bytes) <= disk_bytes);
            let kept_bytes = full_bytes * 9 / 10;
            let regained_bytes = grant(&on_disk(disk_bytes, kept_bytes, kept_bytes)).write_bytes;
            prop_assert!(regained_bytes >= full_bytes / 30, "{regained_bytes} of {full_bytes}");
        }
    }

    #[test]
    fn writes_continue_during_a_collection_but_leave_the_space_of_the_checkpoint_that_ends_it() {
        let collecting = Usage { reserve: Holding::Lent, released_bytes: 1_000, ..on_disk(2_100, 1_000, 1_000) };
        assert_eq!((grant(&collecting).write_bytes, grant(&collecting).value_file_bytes), (69, 38));
        assert_eq!(grant(&Usage { released_bytes: 0, ..collecting }).write_bytes, 0);
    }

    #[test]
    fn a_loan_keeps_the_space_of_the_next_checkpoint_from_everybody_but_a_wal_that_cannot_continue() {
        let lent = Usage { reserve: Holding::Lent, wal: WalNeed::Denied, ..on_disk(2_500, 1_000, 1_000) };
        let granted = |usage: Usage| (grant(&usage).may_extend_wal, grant(&usage).value_file_bytes);
        assert_eq!(granted(lent), (false, 500));
        assert_eq!(granted(Usage { wal: WalNeed::Urgent, ..lent }), (true, 0));
        assert_eq!(granted(Usage { wal: WalNeed::Urgent, new_checkpoint_bytes: 1_000, ..lent }), (false, 0));
    }

    #[test]
    fn the_wal_takes_no_further_segment_until_a_loan_is_back_in_the_reserve() {
        for reserve in [Holding::Lent, Holding::Recalled] {
            let usage = Usage { reserve, ..on_disk(10_000, 1_000, 1_000) };
            assert!(!grant(&usage).may_extend_wal);
            assert!(grant(&Usage { reserve: Holding::Granted, ..usage }).may_extend_wal);
        }
    }

    #[test]
    fn a_checkpoint_comes_before_a_value_file_and_a_stuck_wal_before_both() {
        let denied = Usage { denied_file_bytes: Some(300), ..on_disk(3_000, 1_000, 1_000) };
        assert_eq!(grant(&denied).lent_from_bytes, Some(1_300));
        assert_eq!(grant(&Usage { frees_segment: true, ..denied }).lent_from_bytes, None);
        let stuck = |ticks, is_wal_refusing| {
            let usage = Usage { wal: WalNeed::Urgent, wal_stuck_ticks: Some(ticks), is_wal_refusing, ..denied };
            grant(&usage).lent_from_bytes
        };
        assert_eq!([stuck(9, true), stuck(10, false), stuck(10, true)], [None, Some(2_000), Some(1_000)]);
    }

    #[test]
    fn a_segment_that_the_reserve_cannot_replace_stops_writes_but_not_collection() {
        let usage = Usage { denied_file_bytes: Some(300), ..on_disk(2_500, 1_000, 1_000) };
        let owing = Usage { wal: WalNeed::Urgent, wal_stuck_ticks: Some(WAL_WAIT_TICKS), ..usage };
        let grants = grant(&owing);
        assert_eq!((grants.write_bytes, grants.may_reserve, grants.lent_from_bytes), (0, true, Some(1_300)));
        let lent = grant(&Usage { reserve: Holding::Lent, ..owing });
        assert_eq!((lent.may_extend_wal, lent.value_file_bytes), (false, 500));
        let holding = Usage { wal_stuck_ticks: Some(0), spare_bytes: 2_100, collection_bytes: 200, ..owing };
        assert_eq!(grant(&holding).write_bytes, 0);
    }

    #[test]
    fn values_that_fit_neither_the_disk_nor_the_memory_stop_writes_and_replication() {
        let grants = grant(&Usage { lacks_memory: true, ..Usage::default() });
        assert_eq!((grants.write_bytes, grants.may_replicate), (0, false));
    }
}
