//! Reauthorizes new watchers until a ReadIndex round shows that the member's auth state was current (contract, section
//! 1.6).
//!
//! A watcher is authorized immediately, without a quorum, and is long-lived. A lagging member must not grant it
//! permanently to a user whose permission was already revoked. So the member starts a ReadIndex round. Until that
//! completes, it checks the watcher again after every change of users or roles and whenever tokens expire or are
//! evicted, before any later event is sent.

use std::collections::BTreeMap;

use super::Store;
use crate::contract::{Caller, Status};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::proto::etcdserverpb::{AuthChange, WatchCreateRequest};
use crate::state_machine::Command;
use crate::types::StreamId;

/// The number of unverified watchers that are tracked for a stream, since a client can create and cancel without limit.
/// A stream that reaches it needs permission for the whole key space.
const WATCHERS_PER_STREAM_MAX: usize = 64;

type Watchers = BTreeMap<StreamId, Vec<(Caller, WatchCreateRequest)>>;

/// The new watchers that are still reauthorized after each auth change.
#[derive(Default)]
pub(crate) struct UnverifiedWatchers {
    /// The watchers that wait for the requested ReadIndex round, if there is one.
    in_round: Option<Watchers>,
    /// The watchers that were created later, and need the next round.
    next: Watchers,
}

impl UnverifiedWatchers {
    /// Starts tracking a newly authorized watcher. Returns whether the caller must request a ReadIndex round.
    #[must_use]
    pub(crate) fn begin(&mut self, stream: StreamId, caller: &Caller, create: &WatchCreateRequest) -> bool {
        let watchers = self.next.entry(stream).or_default();
        if watchers.len() < WATCHERS_PER_STREAM_MAX {
            watchers.push((caller.clone(), create.clone()));
        }
        self.in_round.is_none() && self.start_next_round()
    }

    /// Releases the watchers whose round has completed. Returns whether others were created since, for which the caller
    /// must request another round.
    #[must_use]
    pub(crate) fn start_next_round(&mut self) -> bool {
        self.in_round = Some(std::mem::take(&mut self.next)).filter(|next| !next.is_empty());
        self.in_round.is_some()
    }

    /// Drops the watchers of a closed stream.
    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.in_round.iter_mut().chain([&mut self.next]).for_each(|watchers| drop(watchers.remove(&stream)));
    }
}

impl Store {
    /// Checks the unverified watchers against the current users and roles. A stream with a denied watcher ends with a
    /// retryable status, so that the client recreates its watchers and each is authorized again.
    pub(crate) fn reauthorize_watchers(&mut self, out: &mut Outputs) {
        let view = self.state.as_view();
        let everything = WatchCreateRequest { range_end: "\0".into(), ..Default::default() };
        for (stream, watchers) in
            self.unverified_watchers.in_round.iter().flatten().chain(&self.unverified_watchers.next)
        {
            let is_allowed = |(caller, create): &(Caller, WatchCreateRequest)| {
                view.permits_watcher(
                    caller,
                    if watchers.len() < WATCHERS_PER_STREAM_MAX { create } else { &everything },
                )
                .is_ok()
            };
            if self.watches.is_open(*stream) && !watchers.iter().all(is_allowed) {
                out.mark(Mark::WatcherWithdrawn);
                self.watches.end(*stream, Status::Timeout, out);
            }
        }
    }

    /// Ends the streams of unverified watchers whose token `command`, which was just applied, has expired or evicted.
    ///
    /// Permissions have not changed, and checking them would end streams with many new watchers at every expiry.
    pub(crate) fn end_watchers_of_lost_tokens(&mut self, command: &Command<'_>, out: &mut Outputs) {
        let auth = self.state.as_view().auth();
        let may_remove = match command.auth_change() {
            Some(AuthChange::Tokens(upkeep)) => upkeep.idle_since > 0,
            Some(AuthChange::Login(_)) => !auth.tokens.has_space_for(1),
            _ => false,
        };
        if !may_remove || !auth.is_enabled() {
            return;
        }
        let is_lost = |caller: &Caller| matches!(caller, Caller::Token(hash) if auth.tokens.get(hash).is_none());
        for (stream, watchers) in
            self.unverified_watchers.in_round.iter().flatten().chain(&self.unverified_watchers.next)
        {
            if self.watches.is_open(*stream) && watchers.iter().any(|(caller, _)| is_lost(caller)) {
                out.mark(Mark::WatcherWithdrawn);
                self.watches.end(*stream, Status::Timeout, out);
            }
        }
    }
}
