//! What was read from a certificate or a signed token, since the same one comes with call after call.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock};

/// How many are kept; then all are forgotten.
const KEPT_MAX: usize = 8_192;
/// Longer ones are read each time.
const BYTES_MAX: usize = 4 << 10;

/// Values by the bytes that they were read from.
pub struct Cache<T>(RwLock<HashMap<Box<[u8]>, T>>);

impl<T> Default for Cache<T> {
    fn default() -> Cache<T> {
        Cache(RwLock::default())
    }
}

impl<T: Clone> Cache<T> {
    /// What these bytes gave before, or what `find` gives now.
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
