//! Checks the simple tokens of new watchers until a ReadIndex round shows that they were current (contract, section
//! 1.6).
//!
//! A watcher is authorized immediately, without a quorum, and outlives its token. A lagging member must not grant it
//! permanently to a token that had already expired. So the member starts a ReadIndex round. Until that completes, it
//! looks the token up again after each auth entry, before any later event is sent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Store;
use crate::contract::Status;
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::types::StreamId;

/// The hashes of the tokens with which each stream has created watchers.
type Tokens = BTreeMap<StreamId, BTreeSet<Bytes>>;

/// The tokens of new watchers.
#[derive(Default)]
pub(crate) struct UnverifiedWatchers {
    /// Those that wait for the requested ReadIndex round, if there is one.
    in_round: Option<Tokens>,
    /// Those that were used later, and need the next round.
    next: Tokens,
}

impl UnverifiedWatchers {
    /// Starts tracking the token of a new watcher. Returns whether the caller must request a ReadIndex round.
    #[must_use]
    pub(crate) fn begin(&mut self, stream: StreamId, token_hash: &Bytes) -> bool {
        self.next.entry(stream).or_default().insert(token_hash.clone());
        self.in_round.is_none() && self.start_next_round()
    }

    /// Releases the tokens whose round has completed. Returns whether others were used since, for which the caller
    /// must request another round.
    #[must_use]
    pub(crate) fn start_next_round(&mut self) -> bool {
        self.in_round = Some(std::mem::take(&mut self.next)).filter(|next| !next.is_empty());
        self.in_round.is_some()
    }

    /// Drops the tokens of a closed stream.
    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.in_round.iter_mut().chain([&mut self.next]).for_each(|tokens| drop(tokens.remove(&stream)));
    }
}

impl Store {
    /// Ends the streams of new watchers whose token is gone. The status is retryable, so the client logs in again.
    pub(crate) fn end_watchers_of_lost_tokens(&mut self, out: &mut Outputs) {
        let auth = self.state.as_view().auth();
        if !auth.is_enabled() {
            return;
        }
        let UnverifiedWatchers { in_round, next } = &self.unverified_watchers;
        for (stream, hashes) in in_round.iter().flatten().chain(next) {
            if self.watches.is_open(*stream) && hashes.iter().any(|hash| auth.tokens.get(hash).is_none()) {
                out.mark(Mark::WatcherWithdrawn);
                self.watches.end(*stream, Status::Timeout, out);
            }
        }
    }
}
