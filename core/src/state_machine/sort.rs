//! Sorts the records of a range. Ties keep their order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::record::Record;
use super::value_file::Unreadable;
use crate::proto::etcdserverpb::range_request::SortTarget;

/// A sort by value decompresses at most this many bytes of values at a time, or [`MERGED_RUNS`] values.
const RUN_BYTES_MAX: usize = 16 << 20;
/// How many sorted runs are merged at once.
const MERGED_RUNS: usize = 16;

/// Sorts records by `target`. A sort by key does nothing, because the index yields them in either order of keys.
pub(super) fn sort(records: &mut [&Record], target: SortTarget, descends: bool) -> Result<(), Box<Unreadable>> {
    let number: fn(&Record) -> i64 = match target {
        SortTarget::Key => return Ok(()),
        SortTarget::Value if descends => {
            return merge_sort(records, |record| record.try_value().map(Reverse), RUN_BYTES_MAX);
        }
        SortTarget::Value => return merge_sort(records, Record::try_value, RUN_BYTES_MAX),
        SortTarget::Version => Record::version,
        SortTarget::Create => Record::create_revision,
        SortTarget::Mod => |record| record.at().revision,
    };
    records.sort_by_cached_key(|record| if descends { !number(record) } else { number(record) });
    Ok(())
}

/// Sorts by a `value` that is costly to compute and to keep. It is computed once per record and level of merging.
fn merge_sort<'a, V: Ord>(
    records: &mut [&'a Record],
    value: fn(&'a Record) -> Result<V, Box<Unreadable>>,
    run_bytes_max: usize,
) -> Result<(), Box<Unreadable>> {
    let bytes: usize = records.iter().map(|record| size_of::<V>() + record.value_len()).sum();
    let is_short = bytes <= run_bytes_max || records.len() <= MERGED_RUNS;
    let run_len = if is_short { 1 } else { records.len().div_ceil(MERGED_RUNS) };
    if !is_short {
        records.chunks_mut(run_len).try_for_each(|run| merge_sort(run, value, run_bytes_max))?;
    }
    let runs = records.to_vec();
    let head = |index: usize| value(runs[index]).map(|value| Reverse((value, index)));
    let mut heads: BinaryHeap<_> = (0..runs.len()).step_by(run_len).map(head).collect::<Result<_, _>>()?;
    for record in records {
        let Reverse((_, index)) = heads.pop().expect("an unfinished run has a head");
        *record = runs[index];
        let next = index + 1;
        if next < runs.len() && !next.is_multiple_of(run_len) {
            heads.push(head(next)?);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state_machine::record::{Contents, Lineage, Position};

    proptest! {
        #[test]
        fn merging_runs_is_a_stable_sort(values in proptest::collection::vec(0u8..20, 0..400), bytes in 0usize..2_000) {
            let record = |(value, revision): (&u8, i64)| {
                let empty = Contents::tombstone(b"k", Position::first_of(revision));
                Record::new(&Contents { value: &[*value], version: 1, ..empty }, Lineage::default())
            };
            let records: Vec<Record> = values.iter().zip(1..).map(record).collect();
            let (mut found, mut expected) = (Vec::from_iter(&records), Vec::from_iter(&records));
            merge_sort(&mut found, Record::try_value, bytes).expect("they are in memory");
            expected.sort_by_key(|record| record.value());
            prop_assert!(found.iter().map(|record| record.at()).eq(expected.iter().map(|record| record.at())));
        }
    }
}
