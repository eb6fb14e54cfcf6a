//! Expiry of simple tokens: a token expires after no member has seen it for `token_ttl`. That may take longer by up
//! to a third plus five heartbeat intervals, because the checks run on ticks.
//!
//! Each member periodically proposes the list of tokens that clients have used on it. Each also samples its applied
//! index over time, so that a leader change does not extend any token. The leader proposes the expiry of idle tokens.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::contract::Caller;
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb::{AuthChange, InternalRaftRequest, TokenUpkeep};
use crate::state_machine::{Command, StoreView};
use crate::time::Instant;
use crate::types::LogIndex;

/// How many times in each token TTL a member checks its tokens.
const CHECKS_PER_TTL: u32 = 16;
/// The leader waits this many extra checks, so that other members can report a last-moment use.
const CHECKS_OF_GRACE: u32 = 2;
/// The maximum number of used tokens that one entry reports.
const TOKENS_PER_ENTRY_MAX: usize = 8_192;

/// This member's record of token use and age.
#[derive(Default)]
pub(crate) struct TokenClock {
    /// The tokens whose last use on this member is not applied yet, each with the proposal that reports it, if any.
    used: BTreeMap<Bytes, Option<u64>>,
    /// The applied index at each recent check, oldest first.
    samples: VecDeque<(Instant, LogIndex)>,
    next_check: Instant,
    proposal: InternalProposal,
}

impl TokenClock {
    /// Records that `caller`'s token was used, if it is a valid simple token.
    pub(crate) fn record_use(&mut self, view: &StoreView, caller: &Caller) {
        if let Caller::Token(hash) = caller
            && self.used.get(hash) != Some(&None)
            && let Some(token) = view.auth().tokens.get(hash)
        {
            self.used.insert(token.hash.clone(), None);
        }
    }

    /// Returns whether the report of some use is not applied yet.
    pub(crate) fn has_unreported_uses(&self) -> bool {
        !self.used.is_empty()
    }

    /// Forgets the uses that this member's proposal `sequence` reports. Any other entry may be older than the use.
    pub(crate) fn applied(&mut self, command: &Command<'_>, sequence: Option<u64>) {
        if sequence.is_some() && matches!(command.auth_change(), Some(AuthChange::Tokens(_))) {
            self.used.retain(|_, reported_by| *reported_by != sequence);
        }
    }

    /// Periodically proposes the list of recently used tokens and, on the leader, the expiry of idle ones. A
    /// stopping member does not wait for its next check.
    pub(crate) fn advance(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        store: &Store,
        out: &mut Outputs,
    ) {
        let view = store.state.as_view();
        if !view.auth().is_enabled() {
            // Disabling auth has deleted these tokens.
            return self.used.clear();
        }
        if ctx.now < self.next_check && !ctx.is_stopping {
            return;
        }
        let between = (ctx.config.token_ttl / CHECKS_PER_TTL).max(ctx.config.heartbeat_interval);
        let lifetime = ctx.config.token_ttl + between * CHECKS_OF_GRACE;
        self.next_check = ctx.now + between;
        self.samples.push_back((ctx.now, view.applied()));
        let old = std::iter::from_fn(|| self.samples.pop_front_if(|(at, _)| *at + lifetime <= ctx.now)).last();
        let has_idle = |index: &LogIndex| log.is_active_leader(ctx) && view.auth().tokens.idle_since(*index).is_some();
        let idle_since = old.map(|(_, index)| index).filter(has_idle);
        if (idle_since.is_none() && self.used.is_empty()) || clients.is_under_way(ctx, self.proposal) {
            return;
        }
        if idle_since.is_some() {
            out.mark(Mark::TokensIdle);
        }
        let mut used: Vec<Bytes> = self.used.keys().cloned().collect();
        used.sort_by_cached_key(|hash| view.auth().tokens.get(hash).map(|token| token.used));
        used.truncate(TOKENS_PER_ENTRY_MAX);
        let upkeep = TokenUpkeep { used: used.clone(), idle_since: idle_since.unwrap_or_default().0 };
        let entry = InternalRaftRequest { auth: Some(AuthChange::Tokens(upkeep)), ..Default::default() };
        self.proposal = clients.queue_internal(ctx, self.proposal, entry, out);
        let sequence = self.proposal.sequence();
        self.used.extend(used.into_iter().map(|hash| (hash, sequence)));
    }
}
