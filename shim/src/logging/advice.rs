//! What the log advises an operator to do about an alarm, or about a member that waits or exits.

use detcd_core::types::NodeId;

/// What to do when memory is low.
pub const FREE_MEMORY: &str = "delete keys and run `etcdctl compact`, or give the member more memory";

/// What to do about a NOSPACE alarm.
pub const FREE_SPACE: &str =
    "delete keys and run `etcdctl compact`, or raise --quota-backend-bytes; then run `etcdctl alarm disarm`";

/// What to do about a CORRUPT alarm.
pub const REPLACE_MEMBER: &str = "replace the member that `etcdctl alarm list` names, then run \
    `etcdctl alarm disarm`; if it names none, no quorum has the same data, so restore one backup on all members";

/// What to do about a request that a CORRUPT alarm has refused. The alarm may also be a dispute or a fence.
pub const FOLLOW_ALARM: &str = "take the next step that was logged with the CORRUPT alarm";

/// What to do about the CORRUPT alarm that stops the writes of a cluster which is being replaced.
pub const KEEP_FENCE: &str = "nothing is corrupt: `detcd migrate` or `detcd takeover` has stopped the writes; to call \
    that off, run the same command with --undo";

/// What to do after the loss of a quorum.
pub const FORCE_ADVICE: &str =
    "stop all members, and start the one that `detcd verify DIR...` names with --force-new-cluster";

/// What to do when two clusters have met.
pub const LEAVE_WRONG_CLUSTER: &str = "stop the members on the wrong side, and keep their data directories; start each \
    again with an empty directory, after `etcdctl member add` if the other cluster does not list it";

/// A state in which a running member waits or exits, and that no error type describes. A test must follow the advice of
/// each (`tests/tidy/tests/tidy/advice.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impasse {
    /// It has no leader.
    NoLeader,
    /// It has no leader, and needs one to repair its data.
    Unrepaired,
    /// It has bootstrapped alone, and its flags now list others.
    FoundedAlone,
    /// Its flags list others, but it was forced or restored alone, or they were removed.
    LeftAlone,
    /// A peer has exited with another history.
    DivergedPeer,
    /// Its cluster was founded although this initial member holds writes.
    Disputed(NodeId),
    /// It was removed, and has `--auto-join`.
    AwaitsSignal,
    /// Its data directory is no longer at its path.
    MovedDirectory,
    /// The cluster has changed before the member had its snapshot, or an unused member has met its cluster.
    OutdatedJoin,
}

impl Impasse {
    /// Returns what the operator should do.
    pub fn advice(self) -> String {
        match self {
            Impasse::NoLeader => format!(
                "check that a majority of the members are running and can reach each other; if a majority has lost its \
                 data, {FORCE_ADVICE}"
            ),
            Impasse::Unrepaired => {
                "this member does not vote until a leader has repaired its data, so start the other \
                members. If no majority is intact, as after copies of running members were put back, stop all members, \
                save the newest data with `detcd verify DIR... --save FILE`, and run `detcd restore FILE` for each, \
                with a new directory and --initial-cluster-token"
                    .into()
            }
            Impasse::FoundedAlone => "to keep this data, add the others with `etcdctl member add`, or correct the \
                flag; to discard it, stop all members and empty their data directories"
                .into(),
            Impasse::LeftAlone => "keep this member's data; add the others with `etcdctl member add`, and start them \
                with empty directories and --initial-cluster-state existing"
                .into(),
            Impasse::DivergedPeer => "keep that member's data directory, and see what differs with `detcd verify DIR \
                --compare BACKUP`, where BACKUP is from `etcdctl snapshot save`; then replace the member, or force a \
                new cluster from it"
                .into(),
            Impasse::Disputed(holder) => format!(
                "the cluster was founded without its member {holder}, whose host holds earlier writes, so it takes no \
                 writes now. To keep that history, restart its member with --force-new-cluster; to keep the newer \
                 cluster, run `etcdctl member remove {holder}` there. Then add the losing members again, with empty \
                 directories"
            ),
            Impasse::AwaitsSignal => "the next start adds this member again, because of --auto-join".into(),
            Impasse::MovedDirectory => "Mount the volumes before the member starts".into(),
            Impasse::OutdatedJoin => "start the member again".into(),
        }
    }
}
