//! The key index: a persistent (copy-on-write) B+ tree of the newest record of each key, including tombstones.
//!
//! Each subtree knows its number of live keys, and the last revision at which one of its keys was created or deleted.
//! A count therefore takes logarithmic time, and a scan skips subtrees without live keys. The same holds at an older
//! revision for subtrees whose keys were only updated since. The others are counted once and then cached.

mod count_cache;
mod invariants;
mod scan;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::sync::Arc;

use smallvec::SmallVec;

use self::count_cache::CountCache;
pub(super) use self::scan::Scan;
use super::index_key::IndexKey;
use super::record::Record;
use crate::types::Revision;

/// The default and the largest [`Width`]. After a view was taken, a write copies each node on its path, which touches
/// the reference count of every item, so wider nodes make writes slower.
const WIDTH_MAX: usize = crate::config::INDEX_WIDTH_MAX;

/// The number of items at which a node splits. Only simulations lower it, so that few keys make a deep tree.
#[derive(Clone, Copy, Debug)]
pub(super) struct Width(usize);

impl Width {
    pub fn new(items: usize) -> Width {
        Width(items.clamp(4, WIDTH_MAX))
    }

    /// Returns the number of items below which a node is merged with a sibling.
    fn min(self) -> usize {
        (self.0 / 4).max(2)
    }
}

impl Default for Width {
    fn default() -> Width {
        Width(WIDTH_MAX)
    }
}

type Items<T> = SmallVec<T, WIDTH_MAX>;

/// An index, or one of its subtrees. Cloning is O(1).
#[derive(Clone, Debug)]
pub(super) struct Index {
    node: Node,
    /// The number of records that are not tombstones.
    live: usize,
    /// No key was created or deleted after this revision.
    stable_since: Revision,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Arc<Items<Record>>),
    Branch(Arc<Branch>),
}

#[derive(Clone, Debug)]
struct Branch {
    /// The lower bound of each child but the first. Copies of the branch share them.
    separators: Arc<Items<IndexKey>>,
    children: Items<Index>,
    counts: CountCache,
}

/// Returns the revision since which a key with this newest record has existed, or not existed.
fn stable_since(record: &Record) -> Revision {
    match record.create_revision() {
        0 => record.revision(),
        created => created,
    }
}

fn search(records: &[Record], key: &[u8]) -> Result<usize, usize> {
    records.binary_search_by(|record| record.key().cmp(key))
}

impl Default for Index {
    fn default() -> Index {
        Index::leaf(Items::new())
    }
}

impl Index {
    fn leaf(records: Items<Record>) -> Index {
        let live = records.iter().filter(|record| !record.is_tombstone()).count();
        let stable_since = records.iter().map(stable_since).max().unwrap_or(0);
        Index { node: Node::Leaf(Arc::new(records)), live, stable_since }
    }

    fn branch(separators: Items<IndexKey>, children: Items<Index>) -> Index {
        assert_eq!(separators.len() + 1, children.len(), "there is a separator between any two children");
        let live = children.iter().map(|child| child.live).sum();
        let stable_since = children.iter().map(|child| child.stable_since).max().unwrap_or(0);
        let branch = Branch { separators: Arc::new(separators), children, counts: CountCache::default() };
        Index { node: Node::Branch(Arc::new(branch)), live, stable_since }
    }

    /// Returns the number of live keys.
    pub fn live(&self) -> usize {
        self.live
    }

    /// Returns the newest record of a key.
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        let mut tree = self;
        loop {
            match &tree.node {
                Node::Branch(branch) => tree = &branch.children[branch.child_of(key)],
                Node::Leaf(records) => return search(records, key).ok().map(|at| &records[at]),
            }
        }
    }

    /// Calls `each` for the records from `start` on, tombstones included, while it returns true.
    pub fn visit_from<'a>(&'a self, start: &[u8], each: &mut impl FnMut(&'a Record) -> bool) -> bool {
        match &self.node {
            Node::Leaf(records) => records[search(records, start).unwrap_or_else(|at| at)..].iter().all(each),
            Node::Branch(branch) => {
                branch.children[branch.child_of(start)..].iter().all(|it| it.visit_from(start, each))
            }
        }
    }

    /// Replaces the record of `key` by what `change` makes of it, where `None` is no record. Returns the old record.
    ///
    /// Cached counts are kept, so the change must not affect whether the key exists at a revision that can be read.
    pub fn update(
        &mut self,
        key: &[u8],
        width: Width,
        change: impl FnOnce(Option<&Record>) -> Option<Record>,
    ) -> Option<Record> {
        let old = self.update_subtree(key, width, change);
        if self.width() >= width.0 {
            let (separator, right) = self.split();
            *self = Index::branch(Items::from_iter([separator]), Items::from_iter([self.clone(), right]));
        } else if let Node::Branch(root) = &self.node
            && let [only] = &root.children[..]
        {
            *self = only.clone();
        }
        old
    }

    fn update_subtree(
        &mut self,
        key: &[u8],
        width: Width,
        change: impl FnOnce(Option<&Record>) -> Option<Record>,
    ) -> Option<Record> {
        match &mut self.node {
            Node::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let at = branch.child_of(key);
                let child = &mut branch.children[at];
                self.live -= child.live;
                let old = child.update_subtree(key, width, change);
                self.live += child.live;
                self.stable_since = self.stable_since.max(child.stable_since);
                if !(width.min()..width.0).contains(&child.width()) {
                    branch.rebalance(at, width);
                }
                old
            }
            Node::Leaf(records) => {
                let found = search(records, key);
                let new = change(found.ok().map(|at| &records[at]));
                if let Some(new) = &new {
                    self.live += usize::from(!new.is_tombstone());
                    self.stable_since = self.stable_since.max(stable_since(new));
                }
                let records = Arc::make_mut(records);
                let old = match (found, new) {
                    (Ok(at), Some(new)) => std::mem::replace(&mut records[at], new),
                    (Ok(at), None) => records.remove(at),
                    (Err(at), new) => {
                        records.insert(at, new?);
                        return None;
                    }
                };
                self.live -= usize::from(!old.is_tombstone());
                Some(old)
            }
        }
    }

    fn width(&self) -> usize {
        match &self.node {
            Node::Leaf(records) => records.len(),
            Node::Branch(branch) => branch.children.len(),
        }
    }

    /// Moves the upper half into a new sibling, and returns that with its lower bound.
    fn split(&mut self) -> (IndexKey, Index) {
        let half = self.width() / 2;
        let (left, separator, right) = match &mut self.node {
            Node::Leaf(records) => {
                let records = Arc::make_mut(records);
                let (last, first) = (records[half - 1].key(), records[half].key());
                let common = last.iter().zip(first).take_while(|(a, b)| a == b).count();
                let separator = IndexKey::from(&first[..=common]);
                let right = Index::leaf(records.drain(half..).collect());
                (Index::leaf(records.drain(..).collect()), separator, right)
            }
            Node::Branch(branch) => {
                let Branch { separators, children, .. } = &**branch;
                let left = Index::branch(separators[..half - 1].into(), children[..half].into());
                (left, separators[half - 1].clone(), Index::branch(separators[half..].into(), children[half..].into()))
            }
        };
        *self = left;
        (separator, right)
    }
}

impl Branch {
    /// Returns the index of the child whose range contains `key`.
    #[inline]
    fn child_of(&self, key: &[u8]) -> usize {
        match IndexKey::short(key) {
            Some(key) => self.separators.partition_point(|separator| *separator <= key),
            None => self.separators.partition_point(|separator| Borrow::<[u8]>::borrow(separator) <= key),
        }
    }

    /// Merges or splits the child at `at`.
    fn rebalance(&mut self, mut at: usize, width: Width) {
        let separators = Arc::make_mut(&mut self.separators);
        if self.children[at].width() < width.min() {
            at = at.saturating_sub(1);
            let (separator, right) = (separators.remove(at), self.children.remove(at + 1));
            self.children[at] = match (&self.children[at].node, &right.node) {
                (Node::Leaf(left), Node::Leaf(right)) => Index::leaf(left.iter().chain(&**right).cloned().collect()),
                (Node::Branch(left), Node::Branch(right)) => Index::branch(
                    left.separators.iter().chain([&separator]).chain(&*right.separators).cloned().collect(),
                    left.children.iter().chain(&right.children).cloned().collect(),
                ),
                _ => unreachable!("all leaves have the same depth"),
            };
        }
        if self.children[at].width() >= width.0 {
            let (separator, right) = self.children[at].split();
            separators.insert(at, separator);
            self.children.insert(at + 1, right);
        }
    }
}
