//! The leader's checks of proposals whose effect depends on the state at the time they are applied.
//!
//! That state is the applied state plus the entries in flight, so the leader records what each of those may do. The
//! checks are made before an entry is appended. They never change how an entry is applied, so they need no new cluster
//! version, and older logs replay to the same state.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::consensus::Consensus;
use crate::log::EntryKind;
use crate::node::budget::Scan;
use crate::node::context::NodeContext;
use crate::node::log::ProposeError;
use crate::proto::etcdserverpb::AuthChange;
use crate::state_machine::footprint::{Footprint, Growth, for_each_attached_lease};
use crate::state_machine::record::FLAT_BYTES;
use crate::state_machine::{Command, StoreView};
use crate::types::{LeaseId, LogIndex, Term};

/// The entries that this member has proposed as the leader of `term`, and that may not be applied yet.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    term: Term,
    entries: VecDeque<(LogIndex, Admitted)>,
    totals: Totals,
    /// How many entries that keep values were ever admitted.
    keeping_count: u64,
    /// How often a proposal was decoded to be checked.
    #[cfg(test)]
    pub(crate) checks: u64,
    /// How many entries were visited by walks over all of them.
    #[cfg(test)]
    pub(crate) visits: std::cell::Cell<usize>,
}

/// Running totals of the entries in flight. One step may admit tens of thousands, so it cannot walk them for each.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    counted_keys: u64,
    kept_bytes: i64,
    puts: u64,
    /// The size of the entries that have a put.
    put_bytes: u64,
    largest_put: Largest,
    largest: Largest,
}

impl Totals {
    fn push(&mut self, entry: &Admitted) {
        self.counted_keys += entry.counted_keys;
        self.kept_bytes += entry.kept_bytes;
        self.largest.push(entry.data_bytes);
        if entry.puts > 0 {
            self.puts += entry.puts;
            self.put_bytes += entry.data_bytes;
            self.largest_put.push(entry.data_bytes);
        }
    }

    /// Removes `entry`, which must be the oldest.
    fn pop(&mut self, entry: &Admitted) {
        self.counted_keys -= entry.counted_keys;
        self.kept_bytes -= entry.kept_bytes;
        self.largest.pop(entry.data_bytes);
        if entry.puts > 0 {
            self.puts -= entry.puts;
            self.put_bytes -= entry.data_bytes;
            self.largest_put.pop(entry.data_bytes);
        }
    }

    /// Returns what the puts in flight may add to a scan. A value that is kept is no longer than it was.
    fn growth(&self) -> Growth {
        Growth { keys: self.puts, value_bytes: self.put_bytes, value_bytes_max: self.largest_put.bytes() }
    }
}

/// The maximum of a queue of sizes, in amortized O(1). It holds the sizes that no later one exceeds.
#[derive(Debug, Default, PartialEq, Eq)]
struct Largest(VecDeque<u64>);

impl Largest {
    fn push(&mut self, bytes: u64) {
        while self.0.back().is_some_and(|last| *last < bytes) {
            self.0.pop_back();
        }
        self.0.push_back(bytes);
    }

    /// Removes the oldest size of the queue, which must be `bytes`.
    fn pop(&mut self, bytes: u64) {
        if self.0.front() == Some(&bytes) {
            self.0.pop_front();
        }
    }

    fn bytes(&self) -> u64 {
        self.0.front().copied().unwrap_or(0)
    }
}

/// Why [`InFlight::admit`] defers a proposal. While the reason lasts, there is no need to decode the proposal again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delay {
    /// Entries of earlier terms are not applied yet.
    EarlierTerm,
    /// As many keys as the scan limit were counted in this step, or for the entries in flight.
    Counting,
    /// The entries in flight, of which this is the first, may store so many values again that they reach the quota.
    Keeping(LogIndex),
}

/// Upper bounds on what one entry does when it is applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Admitted {
    /// The size of the entry, which bounds every value in it.
    data_bytes: u64,
    puts: u64,
    /// The size of the existing values that it stores again.
    kept_bytes: i64,
    /// The number of keys that were visited in order to admit it.
    counted_keys: u64,
    adds_data: bool,
    revokes: Option<LeaseId>,
    renewers: Renewers,
}

/// How an entry may restrict who can renew a lease, which takes write permission on all its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Renewers {
    #[default]
    Unchanged,
    AttachesTo(LeaseId),
    AttachesToSeveral,
    AddsToken,
    /// It expires the tokens whose last use is at or before this index.
    ExpiresTokens(LogIndex),
    ChangesAuth,
}

impl Renewers {
    fn of(command: &Command<'_>) -> Renewers {
        let mut renewers = match command.auth_change() {
            Some(AuthChange::Login(_)) => return Renewers::AddsToken,
            Some(AuthChange::Tokens(upkeep)) => return Renewers::ExpiresTokens(LogIndex(upkeep.idle_since)),
            Some(_) => return Renewers::ChangesAuth,
            None => Renewers::Unchanged,
        };
        for_each_attached_lease(command, |lease| {
            let is_only = renewers == Renewers::Unchanged || renewers == Renewers::AttachesTo(lease);
            renewers = if is_only { Renewers::AttachesTo(lease) } else { Renewers::AttachesToSeveral };
        });
        renewers
    }
}

impl InFlight {
    /// Forgets the entries that are applied, or that belong to another term.
    pub(crate) fn prune(&mut self, term: Term, applied: LogIndex) {
        if std::mem::replace(&mut self.term, term) != term {
            self.entries.clear();
            self.totals = Totals::default();
        }
        while let Some(&(_, entry)) = self.entries.front().filter(|(index, _)| *index <= applied) {
            self.totals.pop(&entry);
            self.entries.pop_front();
        }
    }

    /// Asserts that a leader knows each of its unapplied entries as it is in the log. Returns their number.
    pub(crate) fn verify(&self, consensus: &Consensus) -> usize {
        let mut totals = Totals::default();
        for (index, admitted) in &self.entries {
            totals.push(admitted);
            let Some(entry) = consensus.entry(*index, self.term) else { continue };
            let Ok(command) = Command::decode(entry.kind, &entry.data) else { continue };
            let logged = (entry.data.len() as u64, command.revoked_lease(), Renewers::of(&command));
            assert_eq!((admitted.data_bytes, admitted.revokes, admitted.renewers), logged, "it was admitted as it is");
        }
        assert_eq!(totals, self.totals, "the totals are those of the entries in flight");
        self.entries.len()
    }

    /// Returns why a transaction with several scans would have to wait now, if it would.
    pub(crate) fn delay(&self, ctx: &NodeContext, is_view_current: bool) -> Option<Delay> {
        if !is_view_current {
            return Some(Delay::EarlierTerm);
        }
        let is_at_limit = self.totals.counted_keys >= ctx.config.scan_keys_max || ctx.budget.is_spent(Scan::Propose);
        is_at_limit.then_some(Delay::Counting)
    }

    /// Returns about how much the entries in flight add to the store.
    pub(crate) fn added_bytes(&self) -> u64 {
        let Totals { puts, put_bytes, kept_bytes, .. } = self.totals;
        (put_bytes + puts * FLAT_BYTES as u64).saturating_add_signed(kept_bytes)
    }

    /// Returns why a write that keeps values may have to wait now.
    pub(crate) fn keeping(&self) -> Option<Delay> {
        self.entries.front().filter(|_| self.totals.kept_bytes > 0).map(|(index, _)| Delay::Keeping(*index))
    }

    /// Checks a proposal against the applied state and the entries in flight. `is_view_current` says whether `view`
    /// includes all entries of earlier terms, about which nothing is recorded here.
    ///
    /// # Errors
    /// Fails with `Busy` if the entry could take the store far beyond its quota, or scan too many keys. Fails with
    /// `Later` if that cannot be known yet.
    pub(crate) fn admit(
        &mut self,
        ctx: &mut NodeContext,
        (view, is_view_current): (&StoreView, bool),
        data: &Bytes,
    ) -> Result<Admitted, ProposeError> {
        #[cfg(test)]
        {
            self.checks += 1;
        }
        let Ok(command) = Command::decode(EntryKind::Normal, data) else { return Ok(Admitted::default()) };
        let footprint = Footprint::of(&command);
        let admitted = Admitted {
            data_bytes: data.len() as u64,
            puts: footprint.puts,
            kept_bytes: 0,
            counted_keys: 0,
            adds_data: !command.adds_no_data(),
            revokes: command.revoked_lease(),
            renewers: Renewers::of(&command),
        };
        if footprint.kept.is_empty() && footprint.scans.len() <= 1 {
            return Ok(admitted);
        }
        let delay = self.delay(ctx, is_view_current);
        if delay.is_some_and(|delay| delay == Delay::EarlierTerm || footprint.scans.len() > 1) {
            return Err(ProposeError::Later);
        }
        let counted_keys = ctx.budget.check_scans(Scan::Propose, &footprint, view, self.totals.growth());
        let counted_keys = counted_keys.ok_or(ProposeError::Busy)?;
        let kept_bytes = footprint.kept_bytes(view, self.totals.largest.bytes());
        if kept_bytes > 0 && !self.may_keep(ctx.config.quota_bytes, view, kept_bytes) {
            // The estimates may be much too high. The applied sizes are exact.
            return Err(if self.keeping().is_some() { ProposeError::Later } else { ProposeError::Busy });
        }
        Ok(Admitted { kept_bytes, counted_keys, ..admitted })
    }

    /// Returns whether `kept_bytes` more of existing values may be in flight. The first such entry is admitted whatever
    /// its estimate, which may be much too high. It can at most store each live value once more.
    fn may_keep(&self, quota_bytes: i64, view: &StoreView, kept_bytes: i64) -> bool {
        let in_flight_bytes = self.totals.kept_bytes;
        let added_bytes = if in_flight_bytes == 0 { 0 } else { in_flight_bytes.saturating_add(kept_bytes) };
        quota_bytes < 0 || view.store.mvcc.charged_bytes().saturating_add(added_bytes) < quota_bytes
    }

    /// Records that an admitted proposal will be appended at `index`.
    pub(crate) fn push(&mut self, index: LogIndex, admitted: Admitted) {
        assert!(self.entries.back().is_none_or(|(last, _)| *last < index), "a leader only appends");
        self.totals.push(&admitted);
        self.keeping_count += u64::from(admitted.kept_bytes > 0);
        self.entries.push_back((index, admitted));
    }

    /// Returns a number that rises within a step whenever a proposal uses a limit for which others may have to wait.
    pub(crate) fn use_of_limits(&self, ctx: &NodeContext) -> u64 {
        ctx.budget.spent(Scan::Propose) + self.keeping_count
    }

    /// Returns the leases that entries in flight revoke.
    pub(crate) fn revoked_leases(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.all().filter_map(|entry| entry.revokes)
    }

    /// Returns the leases whose renewal may succeed in `view` but fail after the entries in flight, or `None` if that
    /// may be true of any lease. For the caller's token, see [`InFlight::affected_tokens`].
    pub(crate) fn affected_leases(&self, view: &StoreView) -> Option<BTreeSet<LeaseId>> {
        let mut leases = BTreeSet::new();
        for entry in self.all() {
            leases.extend(entry.revokes);
            match (entry.renewers, view.auth().is_enabled()) {
                (Renewers::ChangesAuth, _) | (Renewers::AttachesToSeveral, true) => return None,
                (Renewers::AttachesTo(lease), true) => leases.extend([lease]),
                _ => {}
            }
        }
        Some(leases)
    }

    /// Returns an index such that the entries in flight neither expire nor evict a token that was used after it.
    pub(crate) fn affected_tokens(&self, view: &StoreView) -> LogIndex {
        let (mut logins, mut idle_since) = (0, LogIndex(0));
        for entry in self.all() {
            match entry.renewers {
                Renewers::AddsToken => logins += 1,
                Renewers::ExpiresTokens(index) => idle_since = idle_since.max(index),
                _ => {}
            }
        }
        if view.auth().tokens.has_space_for(logins) { idle_since } else { LogIndex(u64::MAX) }
    }

    /// Returns whether an entry after `index` adds data to the store.
    pub(crate) fn adds_data_after(&self, index: LogIndex) -> bool {
        self.entries.iter().any(|(at, entry)| *at > index && entry.adds_data)
    }

    fn all(&self) -> impl Iterator<Item = &Admitted> {
        #[cfg(test)]
        self.visits.set(self.visits.get() + self.entries.len());
        self.entries.iter().map(|(_, entry)| entry)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_totals_are_those_of_the_entries_in_flight(
            steps in prop::collection::vec((0..6u64, 0..3u64, 0..4i64, 0..8u64, 0..30u8), 0..100),
        ) {
            let (mut in_flight, mut term) = (InFlight::default(), Term(0));
            for (index, (data_bytes, puts, kept_bytes, lag, election)) in (10..).zip(steps) {
                let entry = Admitted { data_bytes, puts, kept_bytes, counted_keys: lag, ..Admitted::default() };
                in_flight.push(LogIndex(index), entry);
                term.0 += u64::from(election == 0);
                in_flight.prune(term, LogIndex(index - lag));
                let (totals, growth) = (&in_flight.totals, in_flight.totals.growth());
                let put_sizes = || in_flight.all().filter(|it| it.puts > 0).map(|it| it.data_bytes);
                prop_assert_eq!(totals.counted_keys, in_flight.all().map(|it| it.counted_keys).sum::<u64>());
                prop_assert_eq!(totals.kept_bytes, in_flight.all().map(|it| it.kept_bytes).sum::<i64>());
                prop_assert_eq!(totals.largest.bytes(), in_flight.all().map(|it| it.data_bytes).max().unwrap_or(0));
                prop_assert_eq!(growth.keys, in_flight.all().map(|it| it.puts).sum::<u64>());
                prop_assert_eq!(growth.value_bytes, put_sizes().sum::<u64>());
                prop_assert_eq!(growth.value_bytes_max, put_sizes().max().unwrap_or(0));
            }
        }
    }
}
