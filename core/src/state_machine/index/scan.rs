//! Counts and visits the keys of a range at a revision.

use super::{Branch, Index, Node, stable_since};
use crate::state_machine::record::Record;
use crate::types::Revision;

/// An inclusive start and an exclusive end, which is greater. `None` is unbounded.
type Bounds<'k> = (Option<&'k [u8]>, Option<&'k [u8]>);

/// A read of the index at one revision.
pub(in crate::state_machine) struct Scan<F> {
    /// A committed revision, or `Revision::MAX` for the newest state.
    pub revision: Revision,
    /// Maps the newest record of a key to its version at `revision`, if the key existed then.
    pub as_of: F,
}

impl<'a, F: Fn(&'a Record) -> Option<&'a Record>> Scan<F> {
    /// Returns the number of keys within `bounds`.
    pub fn count(&self, tree: &'a Index, bounds: Bounds<'_>) -> usize {
        let is_whole = bounds == (None, None);
        if is_whole && tree.stable_since <= self.revision {
            return tree.live;
        }
        match &tree.node {
            Node::Leaf(records) => within(records, bounds).iter().filter(|newest| self.exists(newest)).count(),
            Node::Branch(branch) => {
                let count = || overlapping(branch, bounds).map(|(child, bounds)| self.count(child, bounds)).sum();
                if is_whole { branch.counts.get_or_insert(self.revision, count) } else { count() }
            }
        }
    }

    /// Returns how many keys [`Scan::count`] visits because of later creations and deletions, or some number above
    /// `keys_max`.
    pub fn count_cost(&self, tree: &Index, bounds: Bounds<'_>, keys_max: usize) -> usize {
        match &tree.node {
            _ if tree.stable_since <= self.revision => 0,
            Node::Leaf(records) => within(records, bounds).len(),
            Node::Branch(branch) if bounds == (None, None) && branch.counts.get(self.revision).is_some() => 0,
            Node::Branch(branch) => overlapping(branch, bounds).fold(0, |cost, (child, bounds)| {
                cost + keys_max.checked_sub(cost).map_or(0, |left| self.count_cost(child, bounds, left))
            }),
        }
    }

    fn exists(&self, newest: &'a Record) -> bool {
        if stable_since(newest) <= self.revision { !newest.is_tombstone() } else { (self.as_of)(newest).is_some() }
    }

    /// Calls `each` for the keys within `bounds`, and stops when it returns false. Returns whether it never did.
    pub fn visit(
        &self,
        tree: &'a Index,
        bounds: Bounds<'_>,
        is_reverse: bool,
        each: &mut impl FnMut(&'a Record) -> bool,
    ) -> bool {
        match &tree.node {
            Node::Leaf(records) => {
                let mut versions = within(records, bounds).iter().filter_map(&self.as_of);
                if is_reverse { versions.rev().all(each) } else { versions.all(each) }
            }
            Node::Branch(_) if bounds == (None, None) && self.count(tree, bounds) == 0 => true,
            Node::Branch(branch) => {
                let mut children = overlapping(branch, bounds).filter(|(child, _)| self.may_have_keys(child));
                let visit = |(child, bounds)| self.visit(child, bounds, is_reverse, each);
                if is_reverse { children.rev().all(visit) } else { children.all(visit) }
            }
        }
    }

    fn may_have_keys(&self, tree: &Index) -> bool {
        tree.live > 0 || tree.stable_since > self.revision
    }
}

fn within<'a>(records: &'a [Record], (start, end): Bounds<'_>) -> &'a [Record] {
    let rank = |key: &[u8]| records.partition_point(|record| record.key() < key);
    &records[start.map_or(0, rank)..end.map_or(records.len(), rank)]
}

/// Returns the children that overlap `bounds`, each with those of the bounds that fall inside it.
fn overlapping<'a, 'k>(
    branch: &'a Branch,
    (start, end): Bounds<'k>,
) -> impl DoubleEndedIterator<Item = (&'a Index, Bounds<'k>)> {
    let first = start.map_or(0, |key| branch.child_of(key));
    let last = end.map_or(branch.children.len() - 1, |key| branch.child_of(key));
    (first..=last).map(move |at| (&branch.children[at], (start.filter(|_| at == first), end.filter(|_| at == last))))
}
