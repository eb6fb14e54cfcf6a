//! What a running member does when it meets a member of another cluster.

use super::{Listed, Report};
use crate::incarnation;
use crate::types::NodeId;
use crate::voters::quorum;

/// The result of [`meet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meeting {
    /// The member keeps running, and reports two histories.
    TwoHistories,
    /// The member stops and keeps its data: its cluster was founded beside the one that it belongs to.
    Displaced,
    /// The same, but it has only its bootstrap entries, so it may replace itself.
    Bootstrapped,
    /// The other member holds writes, and this cluster lists it under this ID as an initial one that has never joined.
    /// So the founders were wrong to take it for a late one. The cluster raises a [`Dispute`](crate::dispute::Dispute).
    Disputed(NodeId),
}

/// Judges the member of `own` by the report of a peer. Returns `None` if the two are not in conflict.
pub fn meet(own: &Report, other: &Report) -> Option<Meeting> {
    let dispute = as_holder(own, other).map(Meeting::Disputed);
    if !own.is_apart_from(other) || !other.has_history() {
        return dispute;
    }
    let is_at_bootstrap = !own.has_history() && own.applied == own.members.len() as u64;
    match is_claimed(own, other) && !own.has_quorum_beyond(other) {
        true if is_at_bootstrap => Some(Meeting::Bootstrapped),
        true if incarnation::is_from_flags(own.incarnation) => Some(Meeting::Displaced),
        _ if dispute.is_some() => dispute,
        // A cluster that was restored or forced is meant to differ from its former members, unless they take writes.
        _ => (own.is_from_flags() || other.leader != NodeId(0)).then_some(Meeting::TwoHistories),
    }
}

/// Returns the ID under which `own` lists the other member, if that disputes it. A cluster that was restored or forced
/// is the operator's choice already.
fn as_holder(own: &Report, other: &Report) -> Option<NodeId> {
    // A restore may have had a token of its own. A cluster from other flags is an earlier installation.
    let is_same_cluster = own.cluster == other.cluster || own.cluster == other.flags_cluster && !other.is_from_flags();
    let is_rival = incarnation::is_from_flags(own.incarnation)
        && is_same_cluster
        && other.has_writes
        && (own.is_apart_from(other) || other.is_freshly_restored());
    let holder = other.member(other.from).filter(|_| is_rival)?;
    // A member that was replaced has a new ID. One that was added has no name until it starts.
    let is_holder = |it: &&Listed| it.id == holder.id || it.name == holder.name && it.peer_urls == holder.peer_urls;
    let has_never_joined = |it: &&Listed| !it.name.is_empty() && !it.has_started && it.directory == 0;
    own.members.iter().filter(has_never_joined).find(is_holder).map(|it| it.id)
}

/// Returns whether a pod must be unready, because `other` is another cluster behind the same Service that takes writes.
/// The larger one stays ready, so one stale volume stops nobody.
pub fn yields_service(own: &Report, other: &Report) -> bool {
    meet(own, other).is_some() && other.leader != NodeId(0) && other.members.len() >= own.members.len()
}

/// Returns whether the other cluster has a leader, binds this member to another directory, and has a quorum of
/// voters that this cluster never bound. Those are at least two, so one stale member is never enough.
fn is_claimed(own: &Report, other: &Report) -> bool {
    let Some(local) = own.member(own.from) else { return false };
    let voters = || other.members.iter().filter(|member| member.directory != 0 && !member.is_learner);
    // The address alone may have been reused.
    let is_twin = |it: &&Listed| it.peer_urls == local.peer_urls && (it.name == local.name || it.id == local.id);
    let Some(twin) = voters().find(is_twin) else { return false };
    // A volume that was moved to another host has taken this member's ID with it.
    let has_id_of =
        |it: &Listed, voter: &Listed| it.id == voter.id && (it.id != local.id || it.directory == voter.directory);
    let is_bound_here = |voter: &Listed| {
        own.members.iter().any(|it| it.directory != 0 && (has_id_of(it, voter) || it.peer_urls == voter.peer_urls))
    };
    let unknown = voters().filter(|voter| voter.id != twin.id && !is_bound_here(voter));
    twin.directory != local.directory
        && ![NodeId(0), twin.id].contains(&other.leader)
        && unknown.count() >= quorum(voters().count())
}
