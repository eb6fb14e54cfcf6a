//! The invariants of the key index.

use std::borrow::Borrow;
use std::ops::RangeInclusive;

use super::{Index, Node, WIDTH_MAX, Width, stable_since};
use crate::state_machine::record::Record;
use crate::types::Revision;

/// How many of the cached counts of a subtree are recounted.
const RECOUNTS_MAX: usize = 2;

impl Index {
    /// Asserts the invariants of the tree, and calls `each` for all records in order. Returns its height.
    pub fn verify<'a>(&'a self, width: Width, each: &mut impl FnMut(&'a Record)) -> usize {
        let branch = match &self.node {
            Node::Leaf(records) => {
                records.iter().for_each(&mut *each);
                self.verify_totals(records.iter().map(|it| (usize::from(!it.is_tombstone()), stable_since(it))));
                return 0;
            }
            Node::Branch(branch) => branch,
        };
        assert_eq!(branch.separators.len() + 1, branch.children.len(), "a separator is between any two children");
        let mut height = None;
        for child in &branch.children {
            // A tree is loaded with the default width, and its nodes split when they are written.
            assert!((width.min()..WIDTH_MAX).contains(&child.width()), "the index is balanced");
            let own = child.verify(width, each);
            assert_eq!(*height.get_or_insert(own), own, "all leaves have the same depth");
        }
        for (separator, pair) in branch.separators.iter().zip(branch.children.windows(2)) {
            let separator: &[u8] = separator.borrow();
            let divides = pair[0].outer_key(true) < separator && separator <= pair[1].outer_key(false);
            assert!(divides, "a separator divides the keys of its children");
        }
        self.verify_totals(branch.children.iter().map(|child| (child.live, child.stable_since)));
        1 + height.unwrap_or(0)
    }

    /// `parts` has the number of live keys and the last creation or deletion of each item.
    fn verify_totals(&self, parts: impl Iterator<Item = (usize, Revision)> + Clone) {
        assert_eq!(self.live, parts.clone().map(|(live, _)| live).sum::<usize>(), "a subtree counts its live keys");
        let changed_at = parts.map(|(_, since)| since).max().unwrap_or(0);
        assert!(self.stable_since >= changed_at, "a subtree knows of all creations and deletions");
    }

    /// Returns the first or last key of a subtree that is not the root.
    fn outer_key(&self, is_last: bool) -> &[u8] {
        let at = if is_last { self.width() - 1 } else { 0 };
        match &self.node {
            Node::Leaf(records) => records[at].key(),
            Node::Branch(branch) => branch.children[at].outer_key(is_last),
        }
    }

    /// Asserts that the newest cached counts at `readable` revisions are right. `existed` says whether the key of a
    /// record existed at a revision. The caches stay as they are, because they decide what a later read costs.
    pub fn verify_counts(&self, readable: RangeInclusive<Revision>, existed: &impl Fn(&Record, Revision) -> bool) {
        let Node::Branch(branch) = &self.node else { return };
        for (revision, cached) in branch.counts.iter().filter(|(at, _)| readable.contains(at)).take(RECOUNTS_MAX) {
            assert_eq!(cached, self.recount(revision, existed), "a cached count is that of its subtree");
        }
        branch.children.iter().for_each(|child| child.verify_counts(readable.clone(), existed));
    }

    fn recount(&self, revision: Revision, existed: &impl Fn(&Record, Revision) -> bool) -> usize {
        match &self.node {
            _ if self.stable_since <= revision => self.live,
            Node::Leaf(records) => records.iter().filter(|newest| existed(newest, revision)).count(),
            Node::Branch(branch) => branch.children.iter().map(|child| child.recount(revision, existed)).sum(),
        }
    }
}
