//! Automatic compaction (contract, section 4: `--auto-compaction-mode`). As in etcd, every member samples the revision,
//! and the leader proposes the compactions.

use std::collections::VecDeque;
use std::time::Duration;

use crate::config::AutoCompaction;
use crate::effect::{Note, Outputs};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::{NodeContext, request_id};
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::time::Instant;
use crate::types::Revision;

/// Periodic mode compacts at least this often, however long the retention is.
const PERIOD_MAX: Duration = Duration::from_secs(3600);

/// The number of revision samples per period in periodic mode.
const SAMPLES_PER_PERIOD: u32 = 10;

/// The minimum time between two polls.
const BETWEEN_MIN: Duration = Duration::from_millis(1);

/// The schedule of automatic compaction.
#[derive(Debug)]
pub(crate) struct Compactor {
    mode: AutoCompaction,
    /// When to poll next.
    next_at: Instant,
    /// Periodic mode: the revisions at the last polls, oldest first.
    samples: VecDeque<Revision>,
    /// Periodic mode: the earliest time for the next compaction. `NEVER` until the first poll.
    due_at: Instant,
    /// Periodic mode: the revision and time of the last requested compaction, until it is applied.
    requested: Option<(Revision, Instant)>,
    proposal: InternalProposal,
}

impl Compactor {
    /// Creates a compactor whose schedule starts at `now`.
    pub(crate) fn new(mode: AutoCompaction, now: Instant) -> Compactor {
        let mut compactor = Compactor {
            mode,
            next_at: Instant::NEVER,
            samples: VecDeque::new(),
            due_at: Instant::NEVER,
            requested: None,
            proposal: InternalProposal::default(),
        };
        match mode {
            AutoCompaction::Off => {}
            AutoCompaction::Periodic(_) => compactor.next_at = now,
            AutoCompaction::Revisions { every, .. } => compactor.next_at = now + every.max(BETWEEN_MIN),
        }
        compactor
    }

    /// Returns when the compactor should be polled next.
    pub(crate) fn next_at(&self) -> Instant {
        self.next_at
    }

    /// Samples the revision, and returns the revision to compact at if a compaction is due. It is requested again until
    /// a later poll finds it applied.
    fn poll(&mut self, now: Instant, revision: Revision, compacted: Revision) -> Option<Revision> {
        if now < self.next_at {
            return None;
        }
        let wanted = match self.mode {
            AutoCompaction::Off => None,
            AutoCompaction::Periodic(period) => self.poll_periodic(now, period, revision, compacted),
            AutoCompaction::Revisions { kept, every } => {
                self.next_at = now + every.max(BETWEEN_MIN);
                Some(revision - kept)
            }
        };
        wanted.filter(|wanted| *wanted > compacted.max(0))
    }

    /// Polls in periodic mode, which compacts at the oldest sample: one period old, or slightly older.
    fn poll_periodic(
        &mut self,
        now: Instant,
        period: Duration,
        revision: Revision,
        compacted: Revision,
    ) -> Option<Revision> {
        let interval = period.min(PERIOD_MAX);
        let between = (interval / SAMPLES_PER_PERIOD).max(BETWEEN_MIN);
        self.next_at = now + between;
        if self.samples.is_empty() {
            // The first poll may be late, and the period counts from its sample.
            self.due_at = now + period;
        }
        if let Some((_, at)) = self.requested.take_if(|(requested, _)| *requested <= compacted) {
            self.due_at = at + interval;
        }
        let wanted = self.samples.front().copied().filter(|_| now >= self.due_at);
        if let Some(wanted) = wanted {
            self.requested = Some((wanted, now));
        }
        self.samples.push_back(revision);
        let kept = period.as_nanos() / between.as_nanos() + 1;
        while self.samples.len() as u128 > kept {
            self.samples.pop_front();
        }
        wanted
    }

    /// Samples the revision when that is due. On the leader, also proposes a compaction if one is due.
    pub(crate) fn advance(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        store: &Store,
        out: &mut Outputs,
    ) {
        let view = store.state.as_view();
        let Some(revision) = self.poll(ctx.now, view.revision(), view.compacted()) else { return };
        let leads = log.is_active_leader(ctx);
        // Apply rejects compactions while a CORRUPT alarm is active, so proposing them would only fill the log. A
        // standby compacts where its source does.
        if !leads || view.is_corrupt() || view.standby().is_some() || clients.is_under_way(ctx, self.proposal) {
            return;
        }
        out.mark(Mark::AutoCompactionProposed);
        let compaction = Some(etcd::CompactionRequest { revision, physical: false });
        let header = Some(view.member_as_caller().header(0));
        let entry = etcd::InternalRaftRequest { header, compaction, ..Default::default() };
        self.proposal = clients.queue_internal(ctx, self.proposal, entry, out);
        let sequence = self.proposal.sequence().expect("it was proposed");
        out.notes.push(Note::CompactionProposed { revision, request: request_id(ctx.boot, sequence) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::REVISIONS_EVERY;

    fn minute(minute: u64) -> Instant {
        Instant::default() + Duration::from_secs(60 * minute)
    }

    /// Returns the minute and the revision of each requested compaction, if the store gains one revision a minute and
    /// every compaction is applied at once.
    fn compactions(mode: AutoCompaction, minutes: u64) -> Vec<(u64, Revision)> {
        let mut compactor = Compactor::new(mode, minute(0));
        let (mut compacted, mut requested) = (-1, Vec::new());
        for at in 0..=minutes {
            if let Some(revision) = compactor.poll(minute(at), at as Revision + 1, compacted) {
                requested.push((at, revision));
                compacted = revision;
            }
        }
        requested
    }

    #[test]
    fn an_hour_is_kept_and_the_rest_goes_by_the_hour() {
        let hour = AutoCompaction::Periodic(Duration::from_secs(3600));
        assert_eq!(compactions(hour, 180), [(60, 1), (120, 55), (180, 115)]);
    }

    #[test]
    fn a_day_is_kept_and_the_rest_goes_by_the_hour() {
        let day = AutoCompaction::Periodic(Duration::from_secs(24 * 3600));
        assert_eq!(compactions(day, 24 * 60 + 120), [(1440, 1), (1500, 55), (1560, 115)]);
    }

    #[test]
    fn revisions_are_kept_by_number() {
        let by_revisions = AutoCompaction::Revisions { kept: 7, every: REVISIONS_EVERY };
        assert_eq!(compactions(by_revisions, 22), [(10, 4), (15, 9), (20, 14)]);
        assert_eq!(compactions(AutoCompaction::Off, 1_000), []);
    }

    /// A member's first poll may come long after its start.
    #[test]
    fn the_period_counts_from_the_first_sample() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic(Duration::from_secs(600)), minute(0));
        let wanted: Vec<_> = (4..16).map(|at| compactor.poll(minute(at), at as Revision, -1)).collect();
        assert_eq!(wanted[..10], [None; 10]);
        assert_eq!(wanted[10..], [Some(4), Some(4)]);
    }

    #[test]
    fn a_compaction_that_is_not_applied_is_requested_again() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic(Duration::from_secs(600)), minute(0));
        for at in 0..10 {
            assert_eq!(compactor.poll(minute(at), at as Revision + 5, -1), None);
        }
        for at in 10..14 {
            let wanted = compactor.poll(minute(at), at as Revision + 5, -1);
            assert_eq!(wanted, Some((at as Revision - 6).max(5)), "nobody did it yet");
        }
        assert_eq!(compactor.poll(minute(14), 19, 7), None, "it is done, and the next is due in a period");
    }
}
