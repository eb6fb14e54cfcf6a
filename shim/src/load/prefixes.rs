//! Samples the records of the MVCC history, and finds the prefixes that account for most of them.

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::state_machine::Position;
use detcd_core::types::Revision;

use super::sample::Sample;

/// Keys are truncated to this length.
const KEY_BYTES_MAX: usize = 256;
/// The number of records that are read from one view, which pins memory while it is held.
const SLICE_RECORDS: usize = 16_384;
/// A prefix with less than this share of the weight is not listed.
const SHARE_MIN: f64 = 0.02;
/// A prefix is not listed if a longer one has this share of its weight.
const SHARE_OF_ONLY_CHILD: f64 = 0.98;
const CHILDREN_MAX: usize = 5;

/// A sampled record.
#[derive(Clone)]
pub struct Version {
    key: Bytes,
    bytes: u64,
    weight: u64,
    /// 1 if it creates its key, and -1 if it deletes it.
    new_keys: i8,
}

/// The estimated totals of a prefix, or of a single key.
#[derive(Default)]
pub struct Prefix {
    pub name: String,
    /// The number of listed prefixes that contain this one.
    pub depth: usize,
    pub versions: f64,
    pub bytes: f64,
    pub new_keys: f64,
}

/// Offers the records of the revisions `first..=last` to `sample`. Each weighs its size plus `base_weight`.
pub fn scan(view: impl Fn() -> StoreView, first: Revision, last: Revision, base_weight: u64, sample: &Sample<Version>) {
    let mut next = Position::first_of(first);
    while next.revision <= last {
        let (view, from) = (view(), next);
        for record in view.records_from(from).take(SLICE_RECORDS) {
            let (at, bytes) = (record.at(), record.logical_bytes().unsigned_abs());
            if at.revision > last {
                return;
            }
            next = at.next();
            let weight = base_weight + bytes;
            sample.offer(weight, at.revision.unsigned_abs().rotate_left(24) ^ u64::from(at.sub), || Version {
                key: Bytes::copy_from_slice(&record.key()[..record.key().len().min(KEY_BYTES_MAX)]),
                bytes,
                weight,
                new_keys: i8::from(record.version() == 1) - i8::from(record.is_tombstone()),
            });
        }
        if next == from {
            return;
        }
    }
}

/// Returns the heavy prefixes as a tree in preorder, heaviest first. Its root is the empty prefix.
pub fn heaviest(sample: &Sample<Version>) -> Vec<Prefix> {
    let (mut items, mut found) = (sample.items(), Vec::new());
    items.sort_unstable_by(|one, other| one.1.key.cmp(&other.1.key));
    if !items.is_empty() {
        descend(&items, 0, 0, weight(&items) * SHARE_MIN, &mut found);
    }
    found
}

fn weight(items: &[(f64, Version)]) -> f64 {
    items.iter().map(|(count, version)| count * version.weight as f64).sum()
}

/// Lists the prefix of `length` bytes that all `items` share, and its heavy children.
fn descend(items: &[(f64, Version)], length: usize, depth: usize, weight_min: f64, found: &mut Vec<Prefix>) {
    let mut children: Vec<_> = items
        .chunk_by(|one, other| child(&one.1.key, length) == child(&other.1.key, length))
        .map(|items| (weight(items), items))
        .filter(|(weight, items)| *weight >= weight_min && items[0].1.key.len() > length)
        .collect();
    children.sort_by(|one, other| other.0.total_cmp(&one.0));
    let is_listed = length == 0 || children.first().is_none_or(|first| first.0 < weight(items) * SHARE_OF_ONLY_CHILD);
    if is_listed {
        let mut prefix = Prefix { name: escape(&items[0].1.key[..length]), depth, ..Prefix::default() };
        for (count, version) in items {
            prefix.versions += count;
            prefix.bytes += count * version.bytes as f64;
            prefix.new_keys += count * f64::from(version.new_keys);
        }
        found.push(prefix);
    }
    for (_, items) in children.into_iter().take(CHILDREN_MAX) {
        descend(items, child(&items[0].1.key, length).len(), depth + usize::from(is_listed), weight_min, found);
    }
}

/// Returns `key` up to its first slash after `length` bytes. A leading slash does not count.
fn child(key: &[u8], length: usize) -> &[u8] {
    (length.max(1)..key.len()).find(|at| key[*at] == b'/').map_or(key, |at| &key[..=at])
}

/// Writes backslashes and all but printable ASCII as `\xNN`.
fn escape(key: &[u8]) -> String {
    let text = |byte: &u8| match byte {
        b' '..=b'~' if *byte != b'\\' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    key.iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_prefixes_and_hot_keys_are_found_among_many_light_ones() {
        let sample = Sample::new(4096);
        for number in 0..50_000 {
            let key = || match number % 10 {
                0..5 => format!("/a/deep/down/{number}"),
                5..7 => "/a/hot\n".into(),
                _ => format!("/{number}/x"),
            };
            sample.offer(10, number, || Version { key: key().into(), bytes: 10, weight: 10, new_keys: 1 });
        }
        let found = heaviest(&sample);
        let tenths: Vec<_> = found.iter().map(|it| (&*it.name, it.depth, (it.bytes / 50_000.0).round())).collect();
        assert_eq!(tenths, [("", 0, 10.0), ("/a/", 1, 7.0), ("/a/deep/down/", 2, 5.0), ("/a/hot\\x0a", 2, 2.0)]);
    }
}
