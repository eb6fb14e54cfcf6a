//! Holds equal JSON texts once, such as those that hundreds of watchers get for one long value.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use detcd_core::digest::Digest;
use detcd_wire::grpc::Status;

/// The long texts that clients have not read yet, by their hash.
#[derive(Clone, Default)]
pub struct SharedTexts(Arc<Mutex<BTreeMap<u128, Weak<Text>>>>);

struct Text {
    bytes: Bytes,
    hash: u128,
    texts: SharedTexts,
}

struct Owner(Arc<Text>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl SharedTexts {
    /// Returns an equal text that is already held, or else the result of `hold`, which later callers then share.
    pub fn get_or(&self, text: Vec<u8>, hold: impl FnOnce(Vec<u8>) -> Result<Bytes, Status>) -> Result<Bytes, Status> {
        let hash = Digest::of(&text).0;
        let known = self.lock().get(&hash).and_then(Weak::upgrade);
        if let Some(known) = known
            && known.bytes == text
        {
            return Ok(Bytes::from_owner(Owner(known)));
        }
        let text = Arc::new(Text { bytes: hold(text)?, hash, texts: self.clone() });
        self.lock().insert(hash, Arc::downgrade(&text));
        Ok(Bytes::from_owner(Owner(text)))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u128, Weak<Text>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Text {
    fn drop(&mut self) {
        let mut texts = self.texts.lock();
        // Another text with this hash may have taken the entry.
        if texts.get(&self.hash).is_some_and(|text| text.strong_count() == 0) {
            texts.remove(&self.hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_texts_are_shared_and_only_while_they_are_held() {
        let texts = SharedTexts::default();
        let get = |text: &[u8]| texts.get_or(text.to_vec(), |text| Ok(text.into())).expect("it fits");
        let text = vec![b'a'; 100_000];
        let mut similar = text.clone();
        similar[99_998] = b'b';
        let held = [get(&text), get(&text), get(&similar)];
        assert!(held[0].as_ptr() == held[1].as_ptr() && held[1] == text && held[2] == similar);
        drop(held);
        assert!(texts.lock().is_empty());
    }
}
