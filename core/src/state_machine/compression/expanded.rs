//! The decompressed form of a long value, which all its readers share for as long as one of them holds it.
#![expect(clippy::disallowed_types, reason = "the mutex guards a cache; no result depends on what it has")]

use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;

/// Refers to a decompressed value without keeping it in memory.
#[derive(Debug, Default)]
pub(crate) struct Expanded(Mutex<Weak<Vec<u8>>>);

struct Owner(Arc<Vec<u8>>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Expanded {
    /// Returns the value, if a reader still holds it.
    pub fn get(&self) -> Option<Bytes> {
        let held = self.0.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
        held.map(|value| Bytes::from_owner(Owner(value)))
    }

    /// Returns the value that another reader still holds, or else the result of `decompress`.
    pub fn get_or(&self, decompress: impl FnOnce() -> Vec<u8>) -> Bytes {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let value = held.upgrade().unwrap_or_else(|| Arc::new(decompress()));
        *held = Arc::downgrade(&value);
        Bytes::from_owner(Owner(value))
    }
}
