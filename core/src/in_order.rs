//! An ordered map optimized for keys that are inserted and removed in roughly ascending order, such as request IDs.

use std::collections::VecDeque;

use crate::types::CallId;

/// A key of an [`InOrder`] map.
pub trait Number: Copy + Ord {
    /// Returns the distance from `first` to this key, which the map uses as a lookup hint. Keys that are not
    /// consecutive may return any value.
    fn places_behind(self, first: Self) -> usize;
}

impl Number for u64 {
    fn places_behind(self, first: u64) -> usize {
        usize::try_from(self.wrapping_sub(first)).unwrap_or(usize::MAX)
    }
}

impl Number for CallId {
    fn places_behind(self, first: CallId) -> usize {
        self.0.places_behind(first.0)
    }
}

/// Pairs, such as those with a time or term, are not consecutive. The hint is the first slot, which is often the one
/// removed.
impl<A: Copy + Ord, B: Copy + Ord> Number for (A, B) {
    fn places_behind(self, _first: (A, B)) -> usize {
        0
    }
}

/// An ordered map backed by a deque. It is fastest when keys are inserted in ascending order and removed oldest first.
/// In any case it uses at most two slots per item, and a lookup is no slower than a binary search. Inserting a key out
/// of order shifts the later items.
#[derive(Debug)]
pub struct InOrder<T, N = u64> {
    /// Sorted by key. A removed item leaves an empty slot. The first slot is never empty, and at most half of them are.
    slots: VecDeque<(N, Option<T>)>,
    len: usize,
}

impl<T, N> Default for InOrder<T, N> {
    fn default() -> InOrder<T, N> {
        InOrder { slots: VecDeque::new(), len: 0 }
    }
}

impl<T, N: Number> InOrder<T, N> {
    /// Inserts `item` under `number`, and returns the item that it replaces.
    pub fn insert(&mut self, number: N, item: T) -> Option<T> {
        let slot = match self.slots.back() {
            Some((last, _)) if *last >= number => self.find(number),
            _ => Err(self.slots.len()),
        };
        let before = match slot {
            Ok(slot) => self.slots[slot].1.replace(item),
            Err(slot) => {
                self.slots.insert(slot, (number, Some(item)));
                None
            }
        };
        self.len += usize::from(before.is_none());
        before
    }

    /// Returns the item stored under `number`.
    pub fn get(&self, number: N) -> Option<&T> {
        self.slots[self.find(number).ok()?].1.as_ref()
    }

    /// Returns the item stored under `number`, for modification.
    pub fn get_mut(&mut self, number: N) -> Option<&mut T> {
        let slot = self.find(number).ok()?;
        self.slots[slot].1.as_mut()
    }

    /// Removes and returns the item stored under `number`.
    pub fn remove(&mut self, number: N) -> Option<T> {
        let slot = self.find(number).ok()?;
        let item = self.slots[slot].1.take()?;
        self.len -= 1;
        while let Some((_, None)) = self.slots.front() {
            self.slots.pop_front();
        }
        if self.slots.len() > 2 * self.len {
            self.slots.retain(|(_, item)| item.is_some());
        }
        Some(item)
    }

    /// Returns the lowest key.
    pub fn first(&self) -> Option<N> {
        self.slots.front().map(|(number, _)| *number)
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the items in ascending key order.
    pub fn iter(&self) -> impl Iterator<Item = (N, &T)> {
        self.slots.iter().filter_map(|(number, item)| Some((*number, item.as_ref()?)))
    }

    /// Removes all items.
    pub fn clear(&mut self) {
        self.slots.clear();
        self.len = 0;
    }

    /// Consumes the map, and yields its items in ascending key order.
    pub fn into_items(self) -> impl Iterator<Item = (N, T)> {
        self.slots.into_iter().filter_map(|(number, item)| Some((number, item?)))
    }

    /// Returns the slot of `number`, or the slot at which to insert it.
    fn find(&self, number: N) -> Result<usize, usize> {
        // Keys are mostly consecutive, so try the slot at that distance from the first before searching.
        let guess = self.slots.front().map_or(0, |(first, _)| number.places_behind(*first));
        if self.slots.get(guess).is_some_and(|(found, _)| *found == number) {
            return Ok(guess);
        }
        self.slots.binary_search_by_key(&number, |(number, _)| *number)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_map(steps in prop::collection::vec((0..4u8, prop_oneof![0..40u64, any::<u64>()]), 0..200)) {
            let (mut found, mut model) = (InOrder::default(), BTreeMap::new());
            for (at, (step, number)) in steps.into_iter().enumerate() {
                match step {
                    // The typical use: insert in ascending order, and remove the oldest.
                    0 => prop_assert_eq!(found.insert(1_000 + at as u64, at), model.insert(1_000 + at as u64, at)),
                    1 => prop_assert_eq!(found.insert(number, at), model.insert(number, at)),
                    2 => prop_assert_eq!(found.remove(number), model.remove(&number)),
                    _ => {
                        let first = model.keys().next().copied().unwrap_or(number);
                        prop_assert_eq!(found.remove(first), model.remove(&first));
                    }
                }
                prop_assert_eq!(found.get(number), model.get(&number));
                prop_assert_eq!(found.get_mut(number), model.get_mut(&number));
                prop_assert_eq!(found.first(), model.keys().next().copied());
                prop_assert_eq!((found.len(), found.is_empty()), (model.len(), model.is_empty()));
                prop_assert!(found.slots.len() <= 2 * found.len());
                prop_assert!(found.iter().eq(model.iter().map(|(number, item)| (*number, item))));
            }
        }
    }
}
