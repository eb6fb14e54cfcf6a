//! A member's store: the replicated state machine, with the local watch hub and lease clock that follow it.
//!
//! The submodules also make the internal proposals that the state calls for, such as revoking expired leases, deleting
//! compacted records and publishing the member's attributes.

pub(crate) mod apply;
pub(crate) mod compression;
pub(crate) mod divergence;
pub(crate) mod hashes;
pub(crate) mod watch_auth;

use std::collections::VecDeque;

use crate::config::NodeConfig;
use crate::contract::Response;
use crate::effect::Outputs;
use crate::lease_clock::LeaseClock;
use crate::log::{Entry, SnapshotMeta};
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::maintenance::attributes::Attributes;
use crate::node::maintenance::auto_compaction::Compactor;
use crate::node::maintenance::corruption_check::Comparison;
use crate::node::maintenance::memory::MemoryAlarm;
use crate::node::maintenance::quota::Quota;
use crate::node::maintenance::sweep::Sweep;
use crate::node::maintenance::tokens::TokenClock;
use crate::node::store::compression::Compression;
use crate::node::store::divergence::DivergenceCheck;
use crate::node::store::hashes::Hashes;
use crate::node::store::watch_auth::UnverifiedWatchers;
use crate::proto::etcdserverpb as etcd;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::state_machine::StateMachine;
use crate::time::Instant;
use crate::types::{LogIndex, Term};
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
    pub(crate) attributes: Attributes,
    pub(crate) quota: Quota,
    pub(crate) memory: MemoryAlarm,
    pub(crate) sweep: Sweep,
    /// The earliest time at which to propose a newer cluster version.
    pub(crate) next_raise: Instant,
    pub(crate) compactor: Compactor,
    pub(crate) compression: Compression,
    pub(crate) hashes: Hashes,
    pub(crate) comparison: Comparison,
    pub(crate) divergence: DivergenceCheck,
    pub(crate) token_clock: TokenClock,
    pub(crate) unverified_watchers: UnverifiedWatchers,
}

impl Store {
    /// Creates a store around the recovered state machine.
    pub(crate) fn new(config: &NodeConfig, state: StateMachine, now: Instant) -> Store {
        Store {
            state,
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            watches: WatchHub::new(config.watch_batch_bytes, config.watch_progress_interval)
                .with_fragment_bytes(config.watch_fragment_bytes)
                .with_slice_events(config.watch_slice_events),
            leases: LeaseClock::new(config.election_timeout, config.lease_checkpoint_interval),
            leads_in: None,
            attributes: Attributes::default(),
            quota: Quota::default(),
            memory: MemoryAlarm::default(),
            sweep: Sweep::default(),
            next_raise: Instant::default(),
            compactor: Compactor::new(config.auto_compaction, now),
            compression: Compression::new(config),
            hashes: Hashes::default(),
            comparison: Comparison::new(config, now),
            divergence: DivergenceCheck::default(),
            token_clock: TokenClock::default(),
            unverified_watchers: UnverifiedWatchers::default(),
        }
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied(&self) -> LogIndex {
        self.state.as_view().applied()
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
