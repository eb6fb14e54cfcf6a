//! Replaces many similar requests by a `fill`, and makes fills and the thresholds that they reach smaller.
//!
//! A failure that needs a checkpoint, a new WAL segment or a full batch needs no particular requests, but enough of
//! them. Delta debugging can remove none of those.

use detcd_sim::scenario::{Fill, Step};

use super::case::Case;
use super::halves::halve;

/// Fewer requests in a row are left as they are.
const ROW_MIN: usize = 3;
/// How many of the last requests stay, because the violation is usually about them.
const KEPT: [usize; 4] = [1, 3, 0, 6];
/// The size of a value that does not state it.
const VALUE_BYTES: u64 = 8;

/// The verbs of the requests that a `fill` may replace. Only for some failures do leases count among them.
const WRITES: [&str; 3] = ["put", "del", "txn"];
const READS: [&str; 2] = ["get", "endpoint"];
const LEASES: &str = "lease";

/// Returns the bytes of the values that a step puts.
fn value_bytes(step: &Step) -> u64 {
    step.put_sizes().iter().sum::<u64>().max(VALUE_BYTES)
}

fn fill(keys: u64, value_bytes: u64, prefix: &str) -> String {
    let under = if prefix == "fill/" { String::new() } else { format!(" under {prefix}") };
    format!("fill {keys} keys of {value_bytes}{under}")
}

/// Returns the cases in which each sequence of plain requests is one `fill`, the most promising first.
pub(super) fn filled(case: &Case) -> Vec<Case> {
    let mut all = Vec::new();
    for (has_leases, factor) in [(true, 1), (true, 3), (false, 1)] {
        // The workload's keys begin with `k`, and its ranges and watches cover them.
        for (kept, prefix) in KEPT.into_iter().flat_map(|kept| [(kept, "fill/"), (kept, "k")]) {
            let steps = with_fills(&case.scenario.steps, has_leases, kept, factor, prefix);
            let candidate = case.with(|case| case.scenario.steps = steps);
            if candidate.scenario.steps.len() < case.scenario.steps.len() && !all.contains(&candidate) {
                all.push(candidate);
            }
        }
    }
    all
}

fn with_fills(steps: &[Step], has_leases: bool, kept: usize, factor: u64, prefix: &str) -> Vec<Step> {
    let is_write = |step: &Step| WRITES.contains(&&*step.verb()) || has_leases && step.verb() == LEASES;
    let is_plain = |step: &Step| is_write(step) || READS.contains(&&*step.verb());
    let (bulk, tail) = steps.split_at(steps.len().saturating_sub(kept));
    let mut replaced = Vec::new();
    for row in bulk.chunk_by(|one, next| is_plain(one) && is_plain(next)) {
        let writes = Vec::from_iter(row.iter().filter(|step| is_write(step)));
        if row.len() < ROW_MIN {
            replaced.extend_from_slice(row);
        } else if let Some(first) = writes.first() {
            let keys = writes.len() as u64;
            let mean_bytes = writes.iter().map(|step| value_bytes(step)).sum::<u64>().div_ceil(keys);
            let step = replaced.push_mut((*first).clone());
            step.action = Some(fill(keys * factor, mean_bytes, prefix));
            step.via = None;
        }
    }
    [&replaced[..], tail].concat()
}

/// Returns the cases in which some adjacent writes and fills are one `fill` with as many revisions, the longest first.
/// They keep the few writes that matter among many.
pub(super) fn partly_filled(case: &Case) -> Vec<Case> {
    let steps = &case.scenario.steps;
    let fills = case.scenario.fills();
    // The puts that stand for a step, and their bytes.
    let size = |index: usize| match fills.iter().find(|fill| fill.index == index) {
        Some(fill) => Some((fill.keys, fill.keys * fill.value_bytes)),
        None => WRITES.contains(&&*steps[index].verb()).then(|| (1, value_bytes(&steps[index]))),
    };
    let mut all = Vec::new();
    let mut length = steps.len();
    while length >= 2 {
        for start in (0..=steps.len() - length).step_by(length.div_ceil(4)) {
            let Some(sizes) = Option::<Vec<_>>::from_iter((start..start + length).map(size)) else { continue };
            let keys: u64 = sizes.iter().map(|(keys, _)| keys).sum();
            let bytes: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
            all.push(case.with(|case| {
                case.scenario.steps.drain(start + 1..start + length);
                case.scenario.steps[start].action = Some(fill(keys, bytes.div_ceil(keys), "fill/"));
                case.scenario.steps[start].via = None;
            }));
        }
        length = length * 3 / 4;
    }
    all
}

/// Returns `case` with the keys and the value size of the fill at `index` changed, or of all fills.
pub(super) fn resized(case: &Case, index: Option<usize>, resize: impl Fn(u64, u64) -> (u64, u64)) -> Case {
    let mut resized = case.clone();
    for Fill { index: place, keys, value_bytes, prefix } in case.scenario.fills() {
        if index.is_none_or(|index| index == place) {
            let (keys, value_bytes) = resize(keys, value_bytes);
            resized.scenario.steps[place].action = Some(fill(keys, value_bytes, &prefix.escape_ascii().to_string()));
        }
    }
    resized
}

/// Returns the cases that have a smaller fill, also with lower thresholds.
pub(super) fn smaller(case: &Case) -> Vec<Case> {
    let fewer = |keys: u64, value_bytes| (keys.div_ceil(2), value_bytes);
    let mut all = Vec::new();
    for Fill { index, .. } in case.scenario.fills() {
        all.push(resized(case, Some(index), fewer));
        all.push(resized(case, Some(index), |keys, value_bytes| (keys, value_bytes.min(VALUE_BYTES))));
    }
    let halved = resized(case, None, fewer);
    if halved != *case {
        all.push(halved.with(|case| case.scenario.knobs.iter_mut().for_each(halve)));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(case: &Case) -> Vec<String> {
        assert!(case.source().is_some(), "{}", case.text());
        case.scenario.steps.iter().map(Step::text).collect()
    }

    #[test]
    fn a_part_of_the_writes_becomes_a_fill_with_as_many_revisions() {
        let case = Case::of_steps("['put a 1', 'del a', 'fill 5 keys of 8', 'compact 2', 'put b 1']");
        let all = Vec::from_iter(partly_filled(&case).iter().map(|case| texts(case).join(", ")));
        let expected = [
            "fill 7 keys of 8, compact 2, put b 1",
            "fill 2 keys of 8, fill 5 keys of 8, compact 2, put b 1",
            "put a 1, fill 6 keys of 8, compact 2, put b 1",
        ];
        assert_eq!(all, expected);
    }

    #[test]
    fn the_requests_between_two_faults_become_one_fill_that_shrinks_with_the_thresholds() {
        let case = Case::of_steps(
            "['put a 1 --size=100', 'get a', 'put b 2 --size=300', 'crash m1 for 1s', \
             'put c 1', 'compact 2', 'get a']\n\
             knobs.checkpoint_entries = 40",
        );
        let filled = filled(&case).remove(0);
        assert_eq!(texts(&filled), ["fill 2 keys of 200", "crash m1 for 1s", "put c 1", "compact 2", "get a"]);
        let smaller = smaller(&filled);
        let fills = Vec::from_iter(smaller.iter().map(|case| texts(case).remove(0)));
        assert_eq!(fills, ["fill 1 keys of 200", "fill 2 keys of 8", "fill 1 keys of 200"]);
        assert!(smaller[2].text().contains("checkpoint_entries = 20"));
    }
}
