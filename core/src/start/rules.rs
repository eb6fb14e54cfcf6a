//! The rows of the table in `docs/reference/start-rules.md`.

/// What a starting member does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Continue with what the directory holds.
    Resume,
    /// Bootstrap the cluster of the flags.
    Found,
    /// Take the ID of a member that has never started.
    Join,
    /// Take the ID of a member that has lost its data.
    Replace,
    /// Delete data that holds nothing, and decide again.
    Discard,
    /// Keep asking the peers.
    Wait,
    /// Exit with an error.
    Refuse,
}

impl Action {
    /// Returns its name in the log and the manual.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

macro_rules! rules {
    ($($rule:ident $name:literal $action:ident $evidence:literal;)*) => {
        /// The reason for an [`Action`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rule {
            $(#[doc = $evidence] $rule,)*
        }

        impl Rule {
            /// All rules, in the order of the manual.
            pub const ALL: &[Rule] = &[$(Rule::$rule,)*];

            /// Returns its name in the log and the manual.
            pub fn name(self) -> &'static str {
                match self { $(Rule::$rule => $name,)* }
            }

            /// Returns what the member does.
            pub fn action(self) -> Action {
                match self { $(Rule::$rule => Action::$action,)* }
            }

            /// Returns when it applies.
            pub fn evidence(self) -> &'static str {
                match self { $(Rule::$rule => $evidence,)* }
            }
        }
    };
}

rules! {
    HasData "has-data" Resume "the directory has a member's data";
    Joining "joining" Resume "the member has begun to join, and no peer has a newer member list without it";
    NotReplaceable "not-replaceable" Resume
        "the data was unusable, but no peer that lists this member belongs to the same cluster and has a leader";
    Agreed "agreed" Found "enough initial members are empty or have just founded this cluster, and none has other data";
    Added "added" Join "a peer lists this member as added";
    LateFounder "late-founder" Join "a peer lists this member as an initial one that has never started";
    LostData "lost-data" Replace "a peer has seen this member start, and it has `--auto-replace`";
    Unused "unused" Discard
        "the member has only run alone, holds no writes, and a peer has the same flags or lists it";
    Asking "asking" Wait "the first request to a peer is still open";
    TooFew "too-few" Wait "too few initial members agree to found the cluster";
    PodsMissing "pods-missing" Wait "not every pod of `--statefulset` has agreed to found the cluster";
    NotWanted "not-wanted" Wait "`--statefulset` does not want this pod, or cannot be read to found a cluster";
    OtherCluster "other-cluster" Wait "a peer has the data of another cluster (cluster ID mismatch)";
    ClusterExists "cluster-exists" Wait
        "this directory or a peer has belonged to a cluster, and no peer has sent its member list yet";
    Recorded "recorded" Wait "the archive or the StatefulSet's record shows that this cluster was founded before";
    RecordUnread "record-unread" Wait "the initial members agree, but the archive or that record has not been read";
    AddsItself "adds-itself" Wait "the cluster does not list this member, which has `--auto-join` and asks to be added";
    NotListed "not-listed" Wait "the cluster does not list this member yet";
    NoList "no-list" Wait "the member may only join, and no peer has sent a member list yet";
    NoLeader "no-leader" Wait "the data is to be replaced, but no quorum of its own cluster answers with a leader";
    NotAdded "not-added" Refuse "`not-listed` has lasted 10 s";
    NoAnswer "no-answer" Refuse "`no-list` has lasted 10 s, without `--auto-join` or a peer that is about to start";
    NoPeers "no-peers" Refuse "the member may not found a cluster, and has no peer to ask";
    Bootstrapped "bootstrapped" Refuse "a peer has seen this member start, and it lacks `--auto-replace`";
    OtherName "other-name" Refuse "the member at these peer URLs has started under another name";
    OldVersion "old-version" Refuse "the member would replace itself, but the cluster version is below 6";
    Unpaired "unpaired" Refuse "`--wal-dir` does not belong to the data directory, and the member cannot be replaced";
    Displaced "displaced" Refuse "the member has founded a cluster beside the one that it belongs to";
    Cloned "cloned" Refuse "another process has run as this member, on a copy of the same directory";
    RolledBack "rolled-back" Refuse "the member has lost data that it had acknowledged, and lacks `--auto-replace`";
    Diverged "diverged" Refuse "a quorum has agreed on a history that conflicts with this member's";
}
