//! Keeps members with disks of about the same size together, when their own data has filled those disks.
//!
//! After a deletion, they free their space at different speeds. If a quorum filled its space again before the last
//! voter had freed its own, that voter would be left without space for a collection, or would need a snapshot that does
//! not fit. So a leader whose own disk has lately been short of space rejects puts while such a voter is full or lags.
//! A leader with enough space waits for nobody.

use std::collections::BTreeMap;

use crate::consensus::Consensus;
use crate::node::context::NodeContext;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

/// A leader waits for this many election timeouts after its disk was short, or after a voter has freed space.
const WAIT_ELECTION_TIMEOUTS: u32 = 30;
/// It rejects puts for no longer than this many in a row, whatever renews the wait.
const REJECT_ELECTION_TIMEOUTS_MAX: u32 = 60;

/// The voters for which a leader waits.
#[derive(Debug, Default)]
pub(super) struct Pace {
    waits_until: Instant,
    /// The peers whose disks have lately been full.
    reports: BTreeMap<NodeId, Report>,
    /// The reachable voters among them, while this member leads and waits.
    awaited: Vec<NodeId>,
    /// Since when one of them has been late without a break.
    late_since: Option<Instant>,
}

#[derive(Debug)]
struct Report {
    last_full_at: Instant,
    is_full: bool,
}

/// Returns the match index of a voter that needs no snapshot.
fn matched_in_log(consensus: &Consensus, voter: NodeId) -> Option<LogIndex> {
    consensus.matched(voter).map(|(index, _)| index).filter(|index| *index >= consensus.log_base())
}

impl Pace {
    /// Records a peer's report about its disk.
    pub(super) fn on_report(&mut self, ctx: &NodeContext, from: NodeId, is_full: bool) {
        if is_full {
            self.reports.insert(from, Report { last_full_at: ctx.now, is_full });
        } else if let Some(report) = self.reports.get_mut(&from)
            && std::mem::take(&mut report.is_full)
            && ctx.now < self.waits_until
        {
            self.extend_wait(ctx);
        }
    }

    fn extend_wait(&mut self, ctx: &NodeContext) {
        self.waits_until = ctx.now + ctx.config.election_timeout * WAIT_ELECTION_TIMEOUTS;
    }

    /// Chooses the awaited voters. This member's disk `is_rationed` if it limits writes, because it is nearly full.
    pub(super) fn update(
        &mut self,
        ctx: &NodeContext,
        consensus: &Consensus,
        is_reachable: impl Fn(NodeId) -> bool,
        is_full: bool,
        is_rationed: bool,
    ) {
        let timeout = ctx.config.election_timeout;
        self.reports.retain(|_, report| ctx.now - report.last_full_at <= timeout * WAIT_ELECTION_TIMEOUTS);
        // A member repeats its report on every tick, unless it has restarted.
        self.reports.values_mut().for_each(|report| report.is_full &= ctx.now - report.last_full_at <= timeout);
        let applied = consensus.applied();
        let is_awaited =
            |id: &NodeId| consensus.is_leader() && applied.conf_state.voters.contains(id) && is_reachable(*id);
        self.awaited = self.reports.keys().copied().filter(is_awaited).collect();
        // A voter that takes no entries cannot take a deletion either, and so must not stop the others for good.
        let mut matched = self.awaited.iter().filter_map(|id| matched_in_log(consensus, *id));
        if is_full || is_rationed && matched.all(|index| index >= applied.index) {
            self.extend_wait(ctx);
        }
        if ctx.now >= self.waits_until {
            self.awaited.clear();
        }
        self.late_since = self.waits(ctx, consensus).then(|| self.late_since.unwrap_or(ctx.now));
        if self.late_since.is_some_and(|since| ctx.now - since >= timeout * REJECT_ELECTION_TIMEOUTS_MAX) {
            self.awaited.clear();
        }
    }

    /// Returns whether an awaited voter is full, or lags by half of what every member keeps of its log.
    pub(super) fn waits(&self, ctx: &NodeContext, consensus: &Consensus) -> bool {
        let lags = |matched: LogIndex| {
            let lacked_bytes = || consensus.applied_after(matched).map(|entry| entry.data.len() as u64).sum::<u64>();
            let lacked = consensus.applied().index.0.saturating_sub(matched.0);
            lacked > ctx.config.catchup_entries / 2 || lacked > 0 && lacked_bytes() > ctx.config.log_bytes_max / 4
        };
        let is_late =
            |id: &NodeId| matched_in_log(consensus, *id).is_some_and(|at| self.reports[id].is_full || lags(at));
        consensus.is_leader() && self.awaited.iter().any(is_late)
    }
}
