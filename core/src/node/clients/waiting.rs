//! The order in which waiting calls are admitted again. The requests themselves are in the table of calls, so the
//! queues hold only IDs, and an ID is skipped if its call has ended.

use std::collections::VecDeque;

use crate::contract::Request;
use crate::node::clients::Clients;
use crate::node::clients::calls::{CallState, Calls, Reason};
use crate::node::clients::deferred::Deferred;
use crate::node::clients::reads::Waiter;
use crate::types::CallId;

/// The waiting calls by [`Reason`], oldest first. Those that wait for readiness share a queue with watch requests.
#[derive(Default)]
pub(crate) struct WaitQueues {
    /// The calls whose ReadIndex round has completed. Until then they are queued with the reads.
    pub(crate) read_index: VecDeque<CallId>,
    pub(crate) cluster_version: VecDeque<CallId>,
    pub(crate) scan_budget: VecDeque<CallId>,
    pub(crate) quota_alarm: VecDeque<CallId>,
    pub(crate) promotion: VecDeque<CallId>,
}

impl WaitQueues {
    /// Drops the IDs of calls that have ended. Without a quorum, a reason can outlast any number of calls.
    pub(super) fn retain_pending(&mut self, calls: &Calls) {
        let WaitQueues { read_index, cluster_version, scan_budget, quota_alarm, promotion } = self;
        for queue in [read_index, cluster_version, scan_budget, quota_alarm, promotion] {
            queue.retain(|call| calls.is_pending(*call));
        }
    }
}

impl Clients {
    /// Makes a call wait until `reason` ends.
    pub(crate) fn wait(&mut self, call: CallId, request: Request, reason: Reason) {
        match reason {
            Reason::Readiness => self.deferred.push(Deferred::call(call, &request)),
            Reason::ReadIndex => self.reads.enqueue(Waiter::Admit { call }),
            Reason::ClusterVersion { .. } => self.waiting.cluster_version.push_back(call),
            Reason::ScanBudget => self.waiting.scan_budget.push_back(call),
            Reason::QuotaAlarm => self.waiting.quota_alarm.push_back(call),
            Reason::Promotion => self.waiting.promotion.push_back(call),
            // The store knows which read is for which call.
            Reason::Values => {}
        }
        self.calls.set_state(call, CallState::Waiting(reason, Box::new(request)));
    }
}
