//! Finds values that resemble each other by their MinHash sketches, and picks the ones that become templates.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::state_machine::record::Position;

const FEATURES: usize = 16;

/// Only this much of a value is sketched.
const SKETCH_BYTES_MAX: usize = 16 << 10;

/// A value becomes a template when this many of its features recur, and no template has them.
const RECURRING_MIN: usize = 3;

/// A table is cleared when it has this many features, which bounds each to about 2 MB.
const TABLE_FEATURES_MAX: usize = 1 << 16;

/// The smallest hash of a 32-byte window in each bucket, or `u64::MAX`. The share of equal features estimates the share
/// of windows that two values have in common.
#[derive(Clone, Copy)]
pub(super) struct Sketch([u64; FEATURES]);

impl Sketch {
    pub fn of(value: &[u8]) -> Sketch {
        let (mut features, mut window) = ([u64::MAX; FEATURES], 0u64);
        for &byte in &value[..value.len().min(SKETCH_BYTES_MAX)] {
            window = (window << 2).wrapping_add((u64::from(byte) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let hash = (window ^ window >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let feature = &mut features[(hash >> (u64::BITS - FEATURES.ilog2())) as usize];
            *feature = hash.min(*feature);
        }
        Sketch(features)
    }

    /// Returns the features that `template` lacks.
    fn missing_in(&self, template: Option<&Template>) -> impl Iterator<Item = u64> + use<> {
        let pairs = self.0.into_iter().zip(template.map_or([u64::MAX; FEATURES], |template| template.sketch.0));
        pairs.filter(|&(ours, theirs)| ours != theirs && ours != u64::MAX).map(|(ours, _)| ours)
    }
}

/// A plain record that similar values are compressed against.
pub(super) struct Template {
    pub at: Position,
    sketch: Sketch,
}

/// What a compressor has learned about the values so far. Losing it only costs compression ratio.
#[derive(Default)]
pub(super) struct Templates {
    /// The newest template with each feature.
    by_feature: BTreeMap<u64, Arc<Template>>,
    /// For each feature, the stored size of the values that had it while their template did not.
    spent_bytes: BTreeMap<u64, usize>,
}

impl Templates {
    /// Returns the most similar template among those that are usable.
    pub fn nearest(&self, sketch: &Sketch, is_usable: impl Fn(Position) -> bool) -> Option<Arc<Template>> {
        let mut found: Vec<_> = sketch.0.iter().filter_map(|feature| self.by_feature.get(feature)).collect();
        found.sort_by_key(|template| sketch.missing_in(Some(template)).count());
        found.into_iter().find(|template| is_usable(template.at)).cloned()
    }

    /// Returns whether a value of `len` bytes should become a template. A template stays plain, so this waits until
    /// similar values have cost as much as it will (the ski rental rule).
    pub fn is_due(&self, sketch: &Sketch, nearest: Option<&Template>, len: usize) -> bool {
        let has_cost_enough = |feature: &u64| self.spent_bytes.get(feature).is_some_and(|spent| *spent >= len);
        sketch.missing_in(nearest).filter(has_cost_enough).count() >= RECURRING_MIN
    }

    /// Records that a value was stored in `bytes`.
    pub fn spend(&mut self, sketch: &Sketch, nearest: Option<&Template>, bytes: usize) {
        if self.spent_bytes.len() >= TABLE_FEATURES_MAX {
            self.spent_bytes.clear();
        }
        for feature in sketch.missing_in(nearest) {
            let spent = self.spent_bytes.entry(feature).or_default();
            *spent = spent.saturating_add(bytes);
        }
    }

    /// Makes the record at `at` a template.
    pub fn insert(&mut self, at: Position, sketch: Sketch) {
        if self.by_feature.len() >= TABLE_FEATURES_MAX {
            self.by_feature.clear();
        }
        let template = Arc::new(Template { at, sketch });
        for feature in sketch.missing_in(None) {
            self.spent_bytes.remove(&feature);
            self.by_feature.insert(feature, Arc::clone(&template));
        }
    }
}

/// Returns whether a value seems to be encrypted or compressed already. 256 random bytes have 162 ± 5 distinct values,
/// and text has fewer than 100.
pub(super) fn looks_random(value: &[u8]) -> bool {
    let mut is_seen = [false; 256];
    for part in value.chunks(value.len().div_ceil(8).max(1)) {
        part.iter().rev().take(32).for_each(|&byte| is_seen[usize::from(byte)] = true);
    }
    is_seen.iter().filter(|is_seen| **is_seen).count() >= 140
}

/// Returns whether two values have a few bytes in common at the same distance from the start or from the end.
pub(super) fn shares_samples(one: &[u8], other: &[u8]) -> bool {
    let len = one.len().min(other.len());
    let is_equal = |ours: usize, theirs: usize| one[ours..].iter().zip(&other[theirs..]).take(8).all(|(a, b)| a == b);
    (1..4).map(|quarter| len / 4 * quarter).any(|at| is_equal(at, at) || is_equal(one.len() - at, other.len() - at))
}
