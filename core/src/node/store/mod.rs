//! A member's store: the replicated state machine, with the local watch hub and lease clock that follow it.
//!
//! The store knows nothing of pending calls, and proposes nothing: `apply` returns its results to the member.

pub(crate) mod apply;
pub(crate) mod compression;
pub(crate) mod divergence;
pub(crate) mod hashes;
mod rebasing;
pub(crate) mod recent_digests;
pub(crate) mod repacking;
pub(crate) mod values;
pub(crate) mod watch_auth;

use std::collections::VecDeque;

use crate::config::NodeConfig;
use crate::contract::Response;
use crate::effect::{Effect, Garbage, Outputs};
use crate::lease_clock::LeaseClock;
use crate::log::{Entry, SnapshotMeta};
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::compression::Compression;
use crate::node::store::divergence::DivergenceCheck;
use crate::node::store::hashes::Hashes;
use crate::node::store::rebasing::Rebasing;
use crate::node::store::recent_digests::RecentDigests;
use crate::node::store::repacking::Repacking;
use crate::node::store::values::Values;
use crate::node::store::watch_auth::UnverifiedWatchers;
use crate::proto::etcdserverpb as etcd;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::seed;
use crate::state_machine::StateMachine;
use crate::types::{LeaseId, LogIndex, Term};
use crate::watch::WatchHub;

/// The replicated state machine, and the local state that depends on it. The MVCC data itself is in `state`.
pub(crate) struct Store {
    pub(crate) state: StateMachine,
    /// Committed entries that are not applied yet.
    pub(crate) unapplied: VecDeque<Entry>,
    /// The size of their data.
    pub(crate) unapplied_bytes: u64,
    pub(crate) watches: WatchHub,
    pub(crate) leases: LeaseClock,
    /// The term in which this member became leader, until the first entry of that term is applied.
    pub(crate) leads_in: Option<Term>,
    pub(crate) compression: Compression,
    pub(crate) rebasing: Option<Rebasing>,
    repacking: Repacking,
    pub(crate) values: Values,
    pub(crate) hashes: Hashes,
    pub(crate) divergence: DivergenceCheck,
    pub(crate) digests: RecentDigests,
    pub(crate) unverified_watchers: UnverifiedWatchers,
}

impl Store {
    /// Creates a store around the recovered state machine.
    pub(crate) fn new(config: &NodeConfig, state: StateMachine) -> Store {
        Store {
            digests: RecentDigests::starting_at(state.as_view()),
            state: state.with_index_width(config.index_width),
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            watches: WatchHub::new(config.watch_batch_bytes, config.watch_progress_interval)
                .with_fragment_bytes(config.watch_fragment_bytes)
                .with_slice_events(config.watch_slice_events)
                .with_window_bytes(config.watch_window_bytes),
            leases: LeaseClock::new(config.election_timeout, config.lease_checkpoint_interval)
                .with_leases_per_step(config.leases_per_step),
            leads_in: None,
            compression: Compression::new(config),
            rebasing: None,
            repacking: Repacking::default(),
            values: Values::default(),
            hashes: Hashes::default(),
            divergence: DivergenceCheck::default(),
            unverified_watchers: UnverifiedWatchers::default(),
        }
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied(&self) -> LogIndex {
        self.state.as_view().applied()
    }

    /// Drops the keys and leases, and everything that refers to them, until a snapshot replaces the state.
    pub(crate) fn unload(&mut self, ctx: &NodeContext, out: &mut Outputs) {
        self.hashes.forget(out);
        self.compression = Compression::new(&ctx.config);
        self.repacking = Repacking::default();
        self.values = Values::default();
        self.watches.pause(out);
        out.effects.push(Effect::Discard(Garbage(self.state.unload())));
    }

    /// See [`crate::StoreView::is_unloaded`].
    pub(crate) fn is_unloaded(&self) -> bool {
        self.state.as_view().is_unloaded()
    }

    /// Returns the snapshot metadata (index, term and configuration) of the applied state.
    pub(crate) fn applied_meta(&self, log: &Log) -> SnapshotMeta {
        let meta = log.consensus.applied().clone();
        assert_eq!(meta.index, self.state.as_view().applied(), "log and state stand at one place");
        meta
    }

    /// Returns a response header with the current revision and term.
    pub(crate) fn header(&self, ctx: &NodeContext, log: &Log) -> ResponseHeader {
        let term = log.consensus.soft_state().term;
        ResponseHeader {
            cluster_id: ctx.config.cluster_id.0,
            member_id: ctx.config.node_id.0,
            revision: self.state.as_view().revision(),
            raft_term: term.0,
        }
    }

    /// Fills in the cluster ID, member ID and term of a response's header. The revision stays as the state machine set
    /// it.
    pub(crate) fn stamp(&self, ctx: &NodeContext, log: &Log, mut response: Response) -> Response {
        let here = self.header(ctx, log);
        let header = response.header_mut().get_or_insert_default();
        *header = etcd::ResponseHeader { revision: header.revision, ..here };
        response
    }

    /// Returns a random positive lease ID that is not in use in the local state.
    pub(crate) fn draw_lease(&self, ctx: &NodeContext, sequence: u64) -> LeaseId {
        for attempt in 0.. {
            let drawn = seed::draw(ctx.config.seed, &[ctx.config.node_id.0, ctx.boot, sequence, attempt]);
            let id = LeaseId(i64::try_from(drawn >> 1).expect("63 bits"));
            if id.0 > 0 && self.state.as_view().lease(id).is_none() {
                return id;
            }
        }
        unreachable!("there are more ids than leases")
    }

    /// Ensures that the lease clock tracks the lease `id`, if it exists, even while a new leader is still loading
    /// leases.
    pub(crate) fn adopt_lease(&mut self, id: LeaseId) {
        if let Some(time) = self.state.as_view().lease_time(id) {
            self.leases.adopt(id, time);
        }
    }

    /// Informs Raft and the watchers that entries up to `last` are applied. Does nothing if `last` is `None`.
    pub(crate) fn publish_applied(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        last: Option<(LogIndex, Term)>,
        out: &mut Outputs,
    ) {
        let Some((index, term)) = last else { return };
        log.consensus.applied_to(index, term);
        let header = self.header(ctx, log);
        self.watches.applied(self.state.as_view(), &header, ctx.now, out);
    }
}
