//! Raises the cluster version, which determines the entries, messages and file formats that members may use, and
//! chooses the cluster incarnation ID.
//!
//! Three things need no cluster version: the membership in the durability watermark, the report of a full disk, and the
//! hold on the version. Older releases can safely ignore them, so a rollback stays possible.

use crate::incarnation;
use crate::node::clients::Clients;
use crate::node::context::{NodeContext, request_id};
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::node_status::PeerRejection;
use crate::peer::{Hold, Speaker};
use crate::proto::etcdserverpb as etcd;
use crate::seed;
use crate::time::Instant;
use crate::types::NodeId;
use crate::voters::{BINDINGS_SINCE, Binding};

/// The PRNG stream for cluster incarnation IDs.
const INCARNATION_ID: u64 = 0xf0;

/// The pacing of the proposals that raise the cluster version.
#[derive(Default)]
pub(crate) struct VersionRaise {
    /// The earliest time at which to propose a newer version.
    next_at: Instant,
}

impl VersionRaise {
    /// On the leader, proposes the newest version that the members agree on, if it is newer than the cluster's.
    ///
    /// The entry that reaches version 6 binds the directories of the members that have none yet. Before that version,
    /// the incarnation ID is chosen only when all members are reachable (`member/older_versions.rs`).
    pub(crate) fn advance(
        &mut self,
        ctx: &mut NodeContext,
        clients: &mut Clients,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
    ) {
        let view = store.state.as_view();
        let before = view.version();
        let lacks_id = before > 1 && view.founding() == 0;
        if before >= ctx.config.version && !lacks_id || !log.is_active_leader(ctx) || ctx.now < self.next_at {
            return;
        }
        let lately = ctx.config.election_timeout;
        let others = || view.members().filter(|member| member.id != ctx.config.node_id.0);
        // A former member of a restored cluster has the ID of a present one, but must not be bound in its place.
        // Nor must a directory that was restored from another backup.
        let identity = |member: &etcd::Member| {
            if peers.rejection_of(NodeId(member.id)) == Some(PeerRejection::LostHistory) {
                return None;
            }
            let peer = peers.last_identity(NodeId(member.id));
            peer.filter(|peer| peer.founding == 0 || peer.founding == view.founding())
        };
        let is_heard = |it: &etcd::Member| peers.version_of(NodeId(it.id), ctx.now, lately).and(identity(it)).is_some();
        let silent = || others().filter(|member| !is_heard(member));
        let has_waited = clients.timeout_causes.leads_since().is_some_and(|elected| ctx.now - elected >= lately);
        let hears_all = silent().next().is_none();
        let agrees =
            hears_all || before == 1 && has_waited && silent().all(|member| founds_without(ctx, store, peers, member));
        let known: Vec<_> = others().filter_map(identity).chain([&ctx.speaker]).collect();
        let version = if agrees { agreed_version(&known).max(before) } else { before };
        if version == before && !(lacks_id && hears_all) {
            return;
        }
        // The entry would follow the addition of a member that was not asked. None is added at version 1.
        if before > 1 && version > before && !log.consensus.may_change() {
            return;
        }
        let sequence = clients.proposals.next_sequence();
        let drawn = seed::draw(ctx.config.seed, &[ctx.config.node_id.0, ctx.boot, INCARNATION_ID, sequence]);
        let binds = version >= BINDINGS_SINCE;
        let founding = if hears_all || binds { incarnation::new_id(drawn, binds, ctx.is_from_flags) } else { 0 };
        let open = known.iter().filter(|member| binds && view.binding_of(member.member) == Binding::Open);
        let bindings = open.map(|it| etcd::DirectoryBinding { member_id: it.member.0, directory: it.directory });
        let header = etcd::RequestHeader { id: request_id(ctx.boot, sequence), ..Default::default() };
        let data = ctx.encode_entry(etcd::InternalRaftRequest {
            header: Some(header),
            cluster_version: Some(etcd::ClusterVersion { version, founding }),
            bindings: bindings.collect(),
            ..Default::default()
        });
        // Never forwarded: only this leader knows which members it has heard.
        if log.try_propose(ctx, store.state.as_view(), data).is_ok() {
            self.next_at = ctx.now + ctx.config.request_timeout();
        }
    }
}

/// Returns whether a cluster that has no version yet may agree on one without `absent`. That is so if `absent` has
/// never served, or if the cluster is new and its version is known. Otherwise it may run an older release.
fn founds_without(ctx: &NodeContext, store: &Store, peers: &Peers, absent: &etcd::Member) -> bool {
    let has_served = |member: &etcd::Member| !member.client_ur_ls.is_empty();
    if has_served(absent) {
        ctx.is_founding && peers.last_identity(NodeId(absent.id)).is_some()
    } else {
        ctx.is_founding || store.state.as_view().members().any(has_served)
    }
}

/// Returns the lowest version that `members` support, or 0 if one of them holds the cluster version and none has been
/// asked to finalize. An upgrade is finalized only to the full version of the member that was asked.
fn agreed_version(members: &[&Speaker]) -> u64 {
    // A member whose disk had no space for its directory ID could not be bound.
    let usable = |it: &&Speaker| if it.directory == 0 { it.version.min(BINDINGS_SINCE - 1) } else { it.version };
    let lowest = members.iter().map(usable).min().unwrap_or(0);
    let is_open = members.iter().all(|member| member.hold == Hold::None);
    let is_finalized = members.iter().any(|member| member.hold == Hold::Finalizing && member.version == lowest);
    if is_open || is_finalized { lowest } else { 0 }
}
