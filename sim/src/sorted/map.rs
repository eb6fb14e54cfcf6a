//! The ordered map.

use std::borrow::Borrow;
use std::iter::{Flatten, Map};
use std::ops::{Bound, Index, RangeBounds};
use std::{fmt, slice};

/// A chunk is split when it exceeds this many entries.
const CHUNK_MAX: usize = 32;

/// A map that iterates in the order of its keys.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// None is empty, unless it is the only one. That one is kept for its allocation.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The position of an entry, or that at which one would be inserted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    chunk: usize,
    offset: usize,
}

/// A key that may or may not be in the map.
pub struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    key: K,
    found: Result<Position, Position>,
}

/// The entries between two positions.
#[derive(Clone)]
pub struct Iter<'a, K, V> {
    front: slice::Iter<'a, (K, V)>,
    middle: slice::Iter<'a, Vec<(K, V)>>,
    back: slice::Iter<'a, (K, V)>,
}

/// All entries, with their values mutable.
pub type IterMut<'a, K, V> = Map<Flatten<slice::IterMut<'a, Vec<(K, V)>>>, fn(&mut (K, V)) -> (&K, &mut V)>;

/// The keys of some entries.
pub type Keys<'a, K, V> = Map<Iter<'a, K, V>, fn((&'a K, &'a V)) -> &'a K>;

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> SortedMap<K, V> {
        SortedMap { chunks: Vec::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = SortedMap::new();
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { front: [].iter(), middle: self.chunks.iter(), back: [].iter() }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        self.chunks.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        self.iter().map(|(key, _)| key)
    }

    pub fn into_keys(self) -> impl Iterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.chunks.first()?.first().map(|(key, value)| (key, value))
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.chunks.last()?.last().map(|(key, value)| (key, value))
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(Position { chunk: 0, offset: 0 })) }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.len = 0;
        self.chunks.retain_mut(|chunk| {
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len += chunk.len();
            !chunk.is_empty()
        });
    }

    /// Inserts an entry, and returns its position.
    fn insert_at(&mut self, Position { chunk, offset }: Position, key: K, value: V) -> Position {
        self.len += 1;
        // Keys that only grow leave full chunks behind.
        if chunk == self.chunks.len() || offset == CHUNK_MAX {
            let chunk = self.chunks.len().min(chunk + 1);
            self.chunks.insert(chunk, vec![(key, value)]);
            return Position { chunk, offset: 0 };
        }
        let mut position = Position { chunk, offset };
        if self.chunks[chunk].len() == CHUNK_MAX {
            let upper = self.chunks[chunk].split_off(CHUNK_MAX / 2);
            self.chunks.insert(chunk + 1, upper);
            if offset > CHUNK_MAX / 2 {
                position = Position { chunk: chunk + 1, offset: offset - CHUNK_MAX / 2 };
            }
        }
        self.chunks[position.chunk].insert(position.offset, (key, value));
        position
    }

    fn remove_at(&mut self, Position { chunk, offset }: Position) -> (K, V) {
        self.len -= 1;
        let entry = self.chunks[chunk].remove(offset);
        if self.chunks[chunk].is_empty() && self.len > 0 {
            self.chunks.remove(chunk);
        }
        entry
    }

    fn value_at(&mut self, position: Position) -> &mut V {
        &mut self.chunks[position.chunk][position.offset].1
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Returns the position of `key`, or else where it belongs. That is the end of a chunk only in the last one.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let Some((_, earlier)) = self.chunks.split_last() else { return Err(Position { chunk: 0, offset: 0 }) };
        let is_before = |entries: &Vec<(K, V)>| entries[entries.len() - 1].0.borrow() < key;
        // Most large maps have rising keys, of which the newest are used.
        let is_recent = earlier.last().is_none_or(is_before);
        let chunk = if is_recent { earlier.len() } else { earlier.partition_point(is_before) };
        match self.chunks[chunk].binary_search_by(|(other, _)| other.borrow().cmp(key)) {
            Ok(offset) => Ok(Position { chunk, offset }),
            Err(offset) => Err(Position { chunk, offset }),
        }
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let position = self.find(key).ok()?;
        Some(&self.chunks[position.chunk][position.offset].1)
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let position = self.find(key).ok()?;
        Some(self.value_at(position))
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let position = self.find(key).ok()?;
        Some(self.remove_at(position).1)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(position) => Some(std::mem::replace(self.value_at(position), value)),
            Err(position) => {
                self.insert_at(position, key, value);
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { found: self.find(&key), map: self, key }
    }

    /// Returns the entries in a range of keys. There are none if it is inverted.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        self.between(range.start_bound(), range.end_bound())
    }

    fn between<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let Some(last) = self.chunks.last() else { return self.iter() };
        let locate = |key, is_after| match self.find(key) {
            Ok(Position { chunk, offset }) => Position { chunk, offset: offset + usize::from(is_after) },
            Err(position) => position,
        };
        let start = match start {
            Bound::Included(key) => locate(key, false),
            Bound::Excluded(key) => locate(key, true),
            Bound::Unbounded => Position { chunk: 0, offset: 0 },
        };
        let end = match end {
            Bound::Included(key) => locate(key, true),
            Bound::Excluded(key) => locate(key, false),
            Bound::Unbounded => Position { chunk: self.chunks.len() - 1, offset: last.len() },
        };
        let end = end.max(start);
        let first = &self.chunks[start.chunk];
        if start.chunk == end.chunk {
            return Iter { front: first[start.offset..end.offset].iter(), middle: [].iter(), back: [].iter() };
        }
        Iter {
            front: first[start.offset..].iter(),
            middle: self.chunks[start.chunk + 1..end.chunk].iter(),
            back: self.chunks[end.chunk][..end.offset].iter(),
        }
    }
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        let position = self.found.unwrap_or_else(|position| self.map.insert_at(position, self.key, value()));
        self.map.value_at(position)
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Entry<'a, K, V> {
        if let Ok(position) = self.found {
            change(self.map.value_at(position));
        }
        self
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        if self.front.len() == 0 {
            self.front = self.middle.next().map_or_else(|| std::mem::take(&mut self.back), |chunk| chunk.iter());
        }
        self.front.next().map(|(key, value)| (key, value))
    }
}

impl<'a, K, V> DoubleEndedIterator for Iter<'a, K, V> {
    fn next_back(&mut self) -> Option<(&'a K, &'a V)> {
        if self.back.len() == 0 {
            self.back = self.middle.next_back().map_or_else(|| std::mem::take(&mut self.front), |chunk| chunk.iter());
        }
        self.back.next_back().map(|(key, value)| (key, value))
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> SortedMap<K, V> {
        SortedMap::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &SortedMap<K, V>) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    #[track_caller]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> SortedMap<K, V> {
        let mut map = SortedMap::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = Flatten<std::vec::IntoIter<Vec<(K, V)>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.chunks.into_iter().flatten()
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> IterMut<'a, K, V> {
        self.iter_mut()
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> SortedMap<K, V> {
        SortedMap::from_iter(entries)
    }
}
