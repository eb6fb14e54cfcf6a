//! Caches the result of parsing a certificate or verifying a JWT, because clients send the same one with every request.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

/// The maximum number of entries. A full cache is cleared.
const KEPT_MAX: usize = 8_192;
/// Longer inputs are not cached.
const BYTES_MAX: usize = 4 << 10;

/// A bounded map from input bytes to the value computed from them. It is cleared when it is full.
pub struct Cache<T>(RwLock<BTreeMap<Box<[u8]>, T>>);

impl<T> Default for Cache<T> {
    fn default() -> Cache<T> {
        Cache(RwLock::default())
    }
}

impl<T: Clone> Cache<T> {
    /// Returns the cached value for `bytes`, or computes it with `find`. Failures and inputs over 4 KiB are not cached.
    pub fn get_or_compute(&self, bytes: &[u8], find: impl FnOnce() -> Option<T>) -> Option<T> {
        if let Some(known) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(bytes) {
            return Some(known.clone());
        }
        let found = find()?;
        if bytes.len() <= BYTES_MAX {
            let mut kept = self.0.write().unwrap_or_else(PoisonError::into_inner);
            if kept.len() == KEPT_MAX {
                kept.clear();
            }
            kept.insert(bytes.into(), found.clone());
        }
        Some(found)
    }
}
