//! Ends the watchers whose users may no longer read their keys (contract, section 1.6).
//!
//! After each change of users or roles, a pass checks all watchers, in slices. Until it is complete, a watcher is also
//! checked before each of its responses, so neither apply nor the other watchers wait for the pass.

use super::budget::Budget;
use super::stream::WatchId;
use super::{WatchHub, WatcherKey, response};
use crate::contract::Status;
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::proto::etcdserverpb::{ResponseHeader, WatchResponse};
use crate::state_machine::StoreView;
use crate::types::StreamId;

/// The progress of the pass.
#[derive(Debug, Default)]
pub(super) struct Reauthorization {
    /// The auth state for which the last pass began.
    standing: (bool, u64),
    /// The first watcher that the pass has not checked, or `None` once it is complete.
    next: Option<WatcherKey>,
}

impl Reauthorization {
    /// Begins a pass if users or roles have changed.
    pub(super) fn follow(&mut self, view: &StoreView, has_watchers: bool) {
        let standing = view.auth().standing();
        if std::mem::replace(&mut self.standing, standing) != standing {
            let first = WatcherKey { stream: StreamId(0), id: WatchId::MIN };
            self.next = (has_watchers && view.auth().is_enabled()).then_some(first);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.next.is_some()
    }
}

impl WatchHub {
    /// Continues the pass until the budget is spent.
    pub(super) fn reauthorize_some(
        &mut self,
        view: &StoreView,
        header: &ResponseHeader,
        budget: &mut Budget,
        out: &mut Outputs,
    ) {
        let Some(next) = self.reauthorization.next.take() else { return };
        let mut denied = Vec::new();
        for (key, watcher) in self.watchers.range(next..) {
            if budget.is_spent() {
                out.mark(Mark::ReauthorizedInSlices);
                self.reauthorization.next = Some(*key);
                break;
            }
            budget.spend_events(1);
            denied.extend(view.permits_open_watcher(&watcher.owner, &watcher.range).err().map(|why| (*key, why)));
        }
        for (key, why) in denied {
            self.revoke(key, why, header, out);
        }
    }

    /// Checks a watcher that is about to get events, unless the pass has done that.
    pub(super) fn check_access(&self, key: WatcherKey, view: &StoreView) -> Result<(), Status> {
        if self.reauthorization.next.is_none_or(|next| key < next) {
            return Ok(());
        }
        let watcher = &self.watchers[&key];
        view.permits_open_watcher(&watcher.owner, &watcher.range)
    }

    /// Cancels a watcher that lacks the permission. If its user is not known, ends its stream instead: the credentials
    /// belong to the stream, and after a retryable error a client opens another one with its current credentials.
    pub(super) fn revoke(&mut self, key: WatcherKey, why: Status, header: &ResponseHeader, out: &mut Outputs) {
        if !self.is_open(key.stream) {
            return;
        }
        if why != Status::PermissionDenied {
            out.mark(Mark::WatcherLoggedOut);
            return self.end(key.stream, Status::Timeout, out);
        }
        out.mark(Mark::WatcherRevoked);
        self.forget(key);
        let stream = self.streams.get_mut(&key.stream).expect("the stream is open");
        stream.remember_ended(key.id);
        let head = response(header, self.head, key.id);
        stream.control.push_back(WatchResponse { canceled: true, cancel_reason: why.long_form(), ..head });
        self.refresh(key.stream);
    }
}
