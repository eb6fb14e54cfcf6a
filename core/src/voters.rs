//! Who may vote. **A voter is a pair of member ID and directory ID, bound by a committed entry.** The votes,
//! acknowledgements and read confirmations of any other directory count for nothing (as in Kafka's KIP-853).
//!
//! An emptied directory has forgotten its promises, but it also has a new ID, so Raft sees a different node. Replacing
//! it is two ordinary membership changes: one unbinds the lost directory, which counts in the quorum's size until then,
//! and one binds the new directory. The lost one may return at any time, and is then just a removed node.
//!
//! Only responses are filtered, by the receiver's applied state. Requests are accepted from any directory, because the
//! receiver may not know yet that it is bound.
//!
//! # Bootstrap
//!
//! Founders know no directory IDs, so they count by member ID until they apply the entry that raises the cluster to
//! version 6. It binds every founder that the leader has heard, which is a majority. Each quorum of them is also a
//! quorum by member ID, so the change is safe. A member that has applied the entry gives no vote to one that has not.
//! So a wipe can lose writes only if it leaves a majority of the founders without that entry. They look exactly like
//! a new cluster, and found one with another incarnation ID.
//!
//! # What the rule cannot see
//!
//! A disk that is rolled back keeps its directory ID. A leader that knows that the member acknowledged more makes it
//! halt. But together with others that lack the data, the member can elect a leader that misses committed entries. A
//! member that has those then halts, and keeps them (`node/member/histories.rs`). Detected corruption is repaired in
//! place (`consensus/repair.rs`).
//!
//! `tests/model/` checks the rule exhaustively.

/// The first cluster version in which every voter is bound to a data directory.
pub const BINDINGS_SINCE: u64 = 6;

/// Which data directory counts for a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Binding {
    /// None was ever recorded. The member counts in the quorum's size. Before cluster version 6, any directory counts
    /// for it; from then on none does, and the leader unbinds it.
    #[default]
    Open,
    /// The member is a learner in Raft, whatever clients see, until the leader binds a directory.
    Unbound,
    /// The directory with this ID counts.
    Bound(u64),
}

impl Binding {
    /// Returns whether the votes, acknowledgements and read confirmations of `directory` count at this cluster version.
    pub fn counts(self, directory: u64, version: u64) -> bool {
        match self {
            Binding::Open => version < BINDINGS_SINCE,
            Binding::Unbound => false,
            Binding::Bound(bound) => bound == directory,
        }
    }

    /// Returns whether the member counts in the quorum's size. `is_learner` is what clients see.
    pub fn is_voter(self, is_learner: bool) -> bool {
        !is_learner && self != Binding::Unbound
    }

    /// Returns whether a directory other than `directory` is bound.
    pub fn excludes(self, directory: u64) -> bool {
        matches!(self, Binding::Bound(bound) if bound != directory)
    }
}

/// Returns the size of a majority of `voters`.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
