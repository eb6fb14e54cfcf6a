//! A round-robin scheduler.

use std::collections::BTreeSet;

/// A set whose members take turns in ascending order. Members may be added and removed at any time.
#[derive(Debug)]
pub(super) struct RoundRobin<T> {
    members: BTreeSet<T>,
    /// The member that had the last turn.
    last: Option<T>,
}

impl<T> Default for RoundRobin<T> {
    fn default() -> RoundRobin<T> {
        RoundRobin { members: BTreeSet::new(), last: None }
    }
}

impl<T: Ord + Copy> RoundRobin<T> {
    /// Adds a member.
    pub fn insert(&mut self, member: T) {
        self.members.insert(member);
    }

    /// Removes a member.
    pub fn remove(&mut self, member: T) {
        self.members.remove(&member);
    }

    /// Returns whether `member` is in the set.
    pub fn contains(&self, member: T) -> bool {
        self.members.contains(&member)
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the member whose turn is next, and advances.
    pub fn turn(&mut self) -> Option<T> {
        use std::ops::Bound::{Excluded, Unbounded};
        let after = self.last.and_then(|last| self.members.range((Excluded(last), Unbounded)).next());
        let turn = after.or_else(|| self.members.first()).copied();
        self.last = turn.or(self.last);
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_has_a_turn_before_any_has_a_second() {
        let mut turns = RoundRobin::default();
        for member in [5, 1, 3] {
            turns.insert(member);
        }
        let order: Vec<_> = std::iter::from_fn(|| turns.turn()).take(4).collect();
        assert_eq!(order, [1, 3, 5, 1]);
        turns.remove(1);
        turns.insert(2);
        assert_eq!(turns.turn(), Some(2));
        assert_eq!(turns.turn(), Some(3));
        assert_eq!(turns.len(), 3);
    }
}
