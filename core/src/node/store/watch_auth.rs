//! New watchers, until their member knows what was true when it let them in (contract, section 1.6).
//!
//! A watcher is judged at once and needs no quorum, but it lasts. A member that lags must not give it for good to
//! somebody whose permission was gone already. So the member makes sure, as for a linearizable read, and until then
//! judges it again after each change of users and roles, before any later event goes out.

use std::collections::BTreeMap;

use super::Store;
use crate::contract::{Caller, Status};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::clients::reads::{Reads, Waiter};
use crate::proto::etcdserverpb::WatchCreateRequest;
use crate::types::StreamId;

/// A stream with so many is not judged one by one: a client may create and cancel without end.
const WATCHERS_PER_STREAM_MAX: usize = 64;

type Watchers = BTreeMap<StreamId, Vec<(Caller, WatchCreateRequest)>>;

/// Watchers on probation.
#[derive(Default)]
pub(crate) struct UnverifiedWatchers {
    /// Those for whom a round is asked for, if one is.
    in_round: Option<Watchers>,
    /// Those who came after that.
    next: Watchers,
}

impl UnverifiedWatchers {
    /// One was let in.
    pub(crate) fn begin(&mut self, stream: StreamId, caller: &Caller, create: &WatchCreateRequest, reads: &mut Reads) {
        let watchers = self.next.entry(stream).or_default();
        if watchers.len() < WATCHERS_PER_STREAM_MAX {
            watchers.push((caller.clone(), create.clone()));
        }
        if self.in_round.is_none() {
            self.start_next_round(reads);
        }
    }

    /// Those who were asked for have passed, and it is the turn of the next.
    pub(crate) fn start_next_round(&mut self, reads: &mut Reads) {
        self.in_round = Some(std::mem::take(&mut self.next)).filter(|next| !next.is_empty());
        if self.in_round.is_some() {
            reads.enqueue(Waiter::Watchers);
        }
    }

    /// A stream is gone.
    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.in_round.iter_mut().chain([&mut self.next]).for_each(|watchers| drop(watchers.remove(&stream)));
    }
}

impl Store {
    /// Users or roles may have changed. Streams end with a status upon which clients ask again, and are judged anew.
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
}
