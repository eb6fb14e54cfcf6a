//! Keeps the log archived.
//!
//! A *round* lists the log from the start of the backlog, and discards the entries that are there. What remains is
//! uploaded if it is due. A segment continues a *run* only if the member has compared the state digest at the run's
//! end, and has the run's key. Otherwise it begins a new run, which needs a base of its own.

use std::collections::VecDeque;
use std::time::Duration;

use super::upkeep::GET_FAILURES_MAX;
use super::{Archiver, Event, Job, PAUSE_PERCENT};
use crate::archive::backlog::{Backlog, Cut, MemberState, is_in_contact};
use crate::archive::names::{BASES, Base, CLOSED, DIVERGED, LOG, Point, Segment};
use crate::archive::object::{self, Entries, archive_keys};
use crate::archive::requests::{Listing, Reply};
use crate::time::Instant;
use crate::types::LogIndex;

/// When the leader uploads an entry, and when a follower does, in percent of the lag.
const LEADER_DELAY_PERCENT: u32 = 40;
const FOLLOWER_DELAY_PERCENT: u32 = 65;

/// A range of archived entries that are this member's, and that reached the start of its backlog.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub since: LogIndex,
    pub end: Point,
    /// Whether this member has uploaded the last of them.
    pub is_own: bool,
}

/// The parsed listing of the log's end.
#[derive(Debug)]
struct Tail {
    /// Sorted.
    segments: Vec<Segment>,
    is_diverged: bool,
    is_closed: bool,
}

/// What the last request has returned, as far as it needs the backlog or the member.
#[derive(Debug)]
enum Outcome {
    Listed(Tail),
    Stored(Segment),
    CaughtUp,
    Read(Segment, Entries),
}

/// What a member knows of the log's end, and the state of its round.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub run: Option<Run>,
    /// The last segment, if it has entries that this member had not applied. They may belong to another log.
    pub ahead: Option<Segment>,
    /// No round starts before this.
    pub paused_until: Instant,
    /// The length of the last listing.
    pub pages: u32,
    /// The index of the oldest base when the member started, or 0 if there was none. `None` until it is listed.
    oldest_base: Option<LogIndex>,
    /// The segment that proves that the archive has another log.
    foreign: Option<Segment>,
    /// The index before the last upload, and the digests from there on. A clone may have written at the same time.
    uploaded: Option<(LogIndex, Vec<Option<u64>>)>,
    outcome: Option<Outcome>,
    /// The segment that this round will upload once the keys are listed, and its other remaining requests.
    cut: Option<Cut>,
    jobs: VecDeque<Job>,
    /// Since when the store has worked without anybody uploading the entries that have a delayed stamp here.
    yields_since: Option<Instant>,
    /// Whether the last listing did not reach the backlog.
    has_gap: bool,
    /// How often it has tried to compare the entries that came from its WAL, and so have no digests. A reply counts
    /// for all attempts.
    compare_attempts: u32,
}

impl Log {
    pub fn listed(&mut self, listing: &Listing) {
        if listing.dir == BASES {
            let oldest = listing.names().find_map(Base::parse);
            self.oldest_base = Some(oldest.map_or(LogIndex(0), |base| base.at.index));
            return;
        }
        let mut segments: Vec<Segment> = listing.names().filter_map(Segment::parse).collect();
        segments.sort_unstable();
        let has = |marker| listing.names().any(|name| name == marker);
        self.pages = listing.pages;
        self.outcome = Some(Outcome::Listed(Tail { segments, is_diverged: has(DIVERGED), is_closed: has(CLOSED) }));
    }

    pub fn stored(&mut self, segment: Segment) {
        self.outcome = Some(Outcome::Stored(segment));
    }

    /// Returns whether the log has been listed, and has no run that this member could continue.
    pub fn lacks_run(&self) -> bool {
        self.pages > 0 && self.run.is_none()
    }

    pub fn caught_up(&mut self) {
        self.outcome = Some(Outcome::CaughtUp);
    }

    /// Ends the round, so that nothing is uploaded on the strength of an old listing.
    pub fn cancel_uploads(&mut self) {
        self.cut = None;
        self.yields_since = None;
        self.jobs.clear();
    }

    /// Returns whether the archive ends in a state that this member has not reached, or not compared.
    pub fn is_behind(&self, backlog: &Backlog) -> bool {
        self.ahead.is_some_and(|segment| self.compare(&segment, backlog) != Some(true))
    }

    /// Returns the last segment that ends within the backlog, if only its entries can show whose it is.
    fn without_digest(&self, tail: &Tail, backlog: &Backlog) -> Option<Segment> {
        let within = tail.segments.iter().filter(|it| backlog.start() < it.end.index && it.end.index <= backlog.last());
        within
            .copied()
            .max_by_key(|it| it.end)
            .filter(|it| self.compare_attempts < GET_FAILURES_MAX && self.compare(it, backlog).is_none())
    }

    /// Returns whether `segment` ends in this member's state, or `None` if that is unknown.
    fn compare(&self, segment: &Segment, backlog: &Backlog) -> Option<bool> {
        let uploaded = || {
            let (after, digests) = self.uploaded.as_ref()?;
            *digests.get(usize::try_from(segment.end.index.0.checked_sub(after.0)?).ok()?)?
        };
        backlog.digest_at(segment.end.index).or_else(uploaded).map(|own| own == segment.digest)
    }
}

impl Archiver {
    /// Returns whether this member uploads without waiting for others.
    pub(super) fn goes_first(&self, member: &MemberState<'_>) -> bool {
        member.is_leader() || self.is_flushing || self.demand.is_some()
    }

    /// Returns how long this member leaves an entry in the backlog.
    fn delay(&self, member: &MemberState<'_>) -> Duration {
        self.config.percent_of_lag(if member.is_leader() { LEADER_DELAY_PERCENT } else { FOLLOWER_DELAY_PERCENT })
    }

    fn is_overdue(&self, member: &MemberState<'_>, backlog: &Backlog) -> bool {
        let bytes_max = match member.is_leader() {
            true => (backlog.bytes_max() / 32).min(self.config.object_bytes as u64),
            false => backlog.bytes_max() / 4,
        };
        let awaited = self.upkeep.upload.as_ref().map(|upload| upload.base.at.index).max(self.demand);
        backlog.oldest().is_some_and(|oldest| {
            self.is_flushing
                || awaited > Some(backlog.start())
                || member.now.since(oldest) >= self.delay(member)
                || backlog.bytes() >= bytes_max
        })
    }

    pub(super) fn is_round_due(&self, member: &MemberState<'_>, backlog: &Backlog) -> bool {
        member.now >= self.log.paused_until && (self.is_overdue(member, backlog) || self.is_audit_due(member, backlog))
    }

    pub(super) fn begin_round(&mut self, backlog: &Backlog) -> Job {
        if self.log.oldest_base.is_none() {
            return self.list(Listing::of(BASES));
        }
        let from = self.log.uploaded.as_ref().map_or(backlog.start(), |(after, _)| *after);
        self.list(Listing::after(LOG, Segment::prefix(from)))
    }

    /// A member without a key never continues an encrypted archive. One with another key locks the others out, so as a
    /// follower it uploads only what nobody else has in time.
    fn may_upload(&self, member: &MemberState<'_>) -> bool {
        let unopened = self.log.run.and_then(|run| self.listed_keys.unopened(run.since, &self.own_keys.keyring));
        let is_early = self.goes_first(member) && !member.is_leader();
        self.missing_key().is_none() && !(unopened.is_some() && is_early)
    }

    /// Returns the next request of the round that is under way.
    pub(super) fn continue_round(&mut self, member: &MemberState<'_>, backlog: &Backlog) -> Option<Job> {
        if self.log.cut.is_some() && !self.may_upload(member) {
            self.log.cut = None;
            self.lists_keys = true;
            self.log.paused_until = member.now + self.config.percent_of_lag(FOLLOWER_DELAY_PERCENT);
            self.end_round(member, backlog);
        }
        if let Some((entries, end, digest)) = self.log.cut.take().and_then(|cut| backlog.oldest_entries(cut)) {
            let after = backlog.start();
            let key = self.own_keys.active();
            let run = self.log.run.filter(|run| run.end.index == after && self.listed_keys.has_only(run.since, key));
            let since = run.map_or(after, |run| run.since);
            let digests = (after.0..=end.index.0).map(|index| backlog.digest_at(LogIndex(index)));
            self.log.uploaded = Some((after, digests.collect()));
            self.log.jobs.extend(self.listed_keys.undeclared(since, key).map(Job::PutKeyUse));
            self.log.jobs.push_back(Job::PutSegment(Segment { after, end, since, digest }, entries));
        }
        self.log.jobs.pop_front()
    }

    /// Acts on the outcome of the round's last request.
    pub(super) fn advance_log(&mut self, member: &MemberState<'_>, backlog: &mut Backlog) {
        match self.log.outcome.take() {
            Some(Outcome::Listed(tail)) if tail.is_closed && !tail.is_diverged => {
                self.branch_to(self.own_history().next_branch());
            }
            Some(Outcome::Listed(tail)) => {
                let differs = |segment: &&Segment| self.log.compare(segment, backlog) == Some(false);
                self.log.foreign = self.log.foreign.or(tail.segments.iter().find(differs).copied());
                if self.log.foreign.is_some() || tail.is_diverged {
                    self.stop(&tail, member, backlog);
                } else if let Some(segment) = self.log.without_digest(&tail, backlog) {
                    self.log.jobs.push_back(Job::Compare(segment));
                } else {
                    self.follow(&tail.segments, member, backlog);
                }
            }
            Some(Outcome::Read(segment, archived)) => {
                self.log.foreign = archived.entries.iter().any(|entry| backlog.contradicts(entry)).then_some(segment);
            }
            Some(Outcome::Stored(Segment { after, end, since, .. })) => {
                let had_base = self.log.oldest_base > Some(LogIndex(0)) || self.upkeep.has_seen_base();
                self.events.extend((self.log.has_gap && had_base).then_some(Event::Gap(after)));
                backlog.discard_through(end.index);
                self.set_run(Some(Run { since, end, is_own: true }), after == since);
                self.end_round(member, backlog);
            }
            // The segment was listed before the read, so this cluster has not committed its entries.
            Some(Outcome::CaughtUp) => {
                self.log.foreign = self.log.ahead.filter(|segment| segment.end.index > member.view.applied());
                self.log.paused_until = member.now;
                self.upkeep.distrust();
            }
            None => {}
        }
    }

    /// A segment that cannot be read proves nothing.
    pub(super) fn segment_read(&mut self, segment: Segment, reply: Option<Reply>) {
        self.log.compare_attempts += if reply.is_some() { GET_FAILURES_MAX } else { 1 };
        let Some(Reply::Object(Ok(body))) = reply else { return };
        let name = self.own_history().join(&segment.name());
        let plain = object::open(&name, &body, &archive_keys(&self.own_keys.keyring)).ok();
        self.log.outcome = plain.and_then(|it| Entries::decode(it, &segment).ok()).map(|it| Outcome::Read(segment, it));
    }

    /// Stops archiving until the operator has deleted the marker, and tells the other cluster to do so.
    fn stop(&mut self, tail: &Tail, member: &MemberState<'_>, backlog: &Backlog) {
        // A follower's own state may be the one that is wrong, unless another member has reached it, too.
        let is_seconded = tail.segments.iter().any(|segment| {
            self.log.foreign.is_some_and(|foreign| segment.end.index >= foreign.end.index)
                && self.log.compare(segment, backlog) == Some(true)
        });
        if tail.is_diverged || member.is_leader() || is_seconded {
            self.log.jobs.extend((!tail.is_diverged).then_some(Job::PutMarker(DIVERGED)));
            self.log.jobs.extend((!tail.is_closed).then_some(Job::PutMarker(CLOSED)));
        }
        // The operator may have deleted this branch with its markers.
        self.lists_histories |= !tail.is_diverged;
        let name = self.log.foreign.map_or(DIVERGED.into(), |segment| segment.name());
        self.events.push(Event::Diverged(self.own_history().join(&name)));
        self.log.run = None;
        self.log.paused_until = member.now + self.config.lag_max;
        self.upkeep.stop(member.now);
    }

    /// Discards the entries that the listed segments have, and plans the upload of the next ones if it is due.
    fn follow(&mut self, segments: &[Segment], member: &MemberState<'_>, backlog: &mut Backlog) {
        let start = backlog.start();
        self.log.uploaded = None;
        self.log.ahead = segments.iter().copied().max_by_key(|it| it.end).filter(|it| it.end.index > backlog.last());
        // The WAL of a restarted member may begin before the archive. Nothing could be restored from those entries.
        let oldest_base = self.log.oldest_base.filter(|index| *index <= backlog.last());
        let mut end = start.max(oldest_base.unwrap_or_default());
        let mut last: Option<&Segment> = None;
        for segment in segments.iter().filter(|segment| segment.end.index <= backlog.last()) {
            if (segment.after..=segment.end.index).contains(&end) {
                end = segment.end.index;
                last = last.into_iter().chain([segment]).max_by_key(|it| (it.end.index, it.since));
            }
        }
        let known = self.log.run.filter(|run| run.end.index == start && end == start);
        let run = match last {
            Some(last) if self.log.compare(last, backlog) == Some(true) => {
                Some(Run { since: last.since, end: last.end, is_own: known.is_some_and(|it| it.is_own) })
            }
            Some(_) => None,
            // The last segment is lost, and an audit will say what that means.
            None => known.inspect(|_| self.lists_histories |= self.upkeep.distrust_unless_base_at(start)),
        };
        let has_grown = last.is_some() && end > start;
        // A snapshot has replaced entries whose segments neither a round nor an audit has listed.
        if self.log.run.is_some_and(|run| run.end.index < start) {
            self.upkeep.distrust();
        }
        self.set_run(run, has_grown && last.is_some_and(|last| last.after == last.since));
        backlog.discard_through(end);
        self.log.has_gap = last.is_none() && run.is_none();
        if self.log.has_gap && self.log.ahead.is_none() {
            backlog.refill();
        }
        self.log.yields_since.take_if(|_| has_grown || !backlog.begins_delayed());
        self.plan_upload(segments, has_grown, member, backlog);
    }

    fn plan_upload(&mut self, segments: &[Segment], has_grown: bool, member: &MemberState<'_>, backlog: &Backlog) {
        // After an outage all members are overdue. Followers yield to one that makes progress, or has better stamps.
        let is_overdue = self.is_overdue(member, backlog);
        let may_yield = !member.is_leader() && is_in_contact(member.status) && self.demand.is_none();
        let yields = may_yield
            && backlog.begins_delayed()
            && member.now.since(*self.log.yields_since.get_or_insert(member.now)) < self.delay(member);
        let is_due = self.goes_first(member) || is_overdue && !has_grown;
        if is_due && !yields && self.log.ahead.is_none() && backlog.oldest().is_some() {
            // The run also knows the end of a predecessor that is lost, and that another member may upload again.
            let ends = segments.iter().map(|segment| segment.end).chain(self.log.run.map(|run| run.end));
            let previous = ends.filter(|end| end.index == backlog.start());
            self.log.cut = Some(Cut {
                about_bytes: self.config.object_bytes as u64,
                until: segments.iter().map(|segment| segment.after).find(|after| *after > backlog.start()),
                previous_ms: previous.map(|end| end.unix_ms).max().unwrap_or(0),
                skips_delayed: may_yield && !backlog.begins_delayed(),
            });
            return;
        }
        if is_overdue || self.log.ahead.is_some() {
            self.log.paused_until = member.now + self.config.percent_of_lag(PAUSE_PERCENT);
        }
        if self.log.ahead.is_some() && !self.is_flushing && self.goes_first(member) {
            self.log.jobs.push_back(Job::CatchUp);
        }
        self.end_round(member, backlog);
    }

    /// Sets the run. If it `is_new`, it may have another key than one that began at the same index.
    fn set_run(&mut self, run: Option<Run>, is_new: bool) {
        if is_new || run.map(|run| run.since) != self.log.run.map(|run| run.since) {
            self.lists_keys = true;
            self.upkeep.distrust();
        }
        self.former_key.take_if(|_| run.is_some());
        self.log.run = run;
    }
}
