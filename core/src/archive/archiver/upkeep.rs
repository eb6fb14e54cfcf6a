//! Keeps the archive restorable. Every member audits it. From each audit, the member that writes the log decides on
//! the next base, deletion and read-through.

use std::collections::BTreeSet;
use std::time::Duration;

use super::audit::Audit;
use super::backoff::Backoff;
use super::base_upload::BaseUpload;
use super::full_store::{FullStore, Inventory};
use super::read_through::ReadThrough;
use super::retention::{Deletion, Witness, newest_old_base};
use super::{Archiver, Event, Health, Job, PAUSE_PERCENT};
use crate::archive::backlog::{Backlog, MemberState};
use crate::archive::catalog::Chain;
use crate::archive::names::{Base, History, KeyLink, Point, index_of};
use crate::archive::reader::Problem;
use crate::archive::requests::{Listing, Page, Reply, Request};
use crate::input::MemoryUse;
use crate::pinned::Pinned;
use crate::seed;
use crate::state_machine::{Position, StoreView, Unreadable};
use crate::time::{Instant, nanos};
use crate::types::LogIndex;

/// The longest time between two bases. A short retention shortens it.
const BASE_INTERVAL: Duration = Duration::from_hours(24);

/// A base is also due when the log since the last one exceeds this multiple of the store, plus this many objects. That
/// keeps the time of a restore linear in the size of the store.
const LOG_FACTOR_MAX: u64 = 4;
const LOG_OBJECTS_MIN: u64 = 64;

/// A base that has stored no part for this multiple of the lag is abandoned, to release its view.
const STALL_FACTOR: u32 = 6;

/// For each request of an audit, this many rounds or idle intervals pass until the next.
const AUDIT_SPACING: u32 = 2;

/// The longest pause between two bases that repair a break, in idle intervals.
const REPAIR_INTERVALS_MAX: u32 = 60;

/// After this many failed gets in a row, the archive is unverified, and each retry waits this many idle intervals.
pub(super) const GET_FAILURES_MAX: u32 = 3;
const GET_RETRY_INTERVALS: u32 = 10;

/// The result of the last audit, while it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Verdict {
    #[default]
    Unknown,
    NoBase,
    /// The run can be restored from this base.
    Restorable(Point),
    Broken,
    WrongKey,
    Diverged,
}

/// The state of the work beside the log.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    verdict: Verdict,
    audit: Option<Audit>,
    /// The audits since the verdict was last unknown, the requests of the last one, and the rounds since then.
    audits: Backoff,
    audit_requests: u32,
    rounds: u32,
    /// What the last audit has missed, and whether that has been reported.
    lost: Option<(String, bool)>,
    /// The bases of the last audit or inventory with their modification times, and the wall clock at its end.
    bases: Vec<(Base, u64)>,
    audited_ms: u64,
    /// The newest base that has existed, and the backlog's total size when an audit first listed it.
    newest_base: Option<(Base, Option<u64>)>,
    pub upload: Option<BaseUpload>,
    /// The base whose receipt is to be stored, and the last one for which that has succeeded.
    receipt: Option<Point>,
    pub receipted: LogIndex,
    /// The parts of abandoned bases. They would expire only after later bases, for which they may leave no space.
    abandoned_parts: Vec<String>,
    /// The bases in a row that have needed a damaged value, and the last such value.
    pub damaged_bases: Backoff,
    damaged_value: Option<Position>,
    pub full_store: FullStore,
    repairs: Backoff,
    /// The links that other histories lack: those to store now, and those to try again after the next audit.
    link_copies: Vec<(History, KeyLink)>,
    failed_copies: Vec<(History, KeyLink)>,
    reads_peer_clock: bool,
    pub deletion: Option<Deletion>,
    /// The newest old base whose deletion is complete, or was dropped because that base is damaged.
    handled_before: LogIndex,
    /// The last such base that has passed. A store that denies deletions must not have it read again and again.
    cleared_before: LogIndex,
    pub reading: Option<ReadThrough>,
    /// The read of the newest segment of another member, and the end of the last one that was read. Release 0.3.0
    /// continues a run with its own key, and declares none.
    pub probe: Option<ReadThrough>,
    probed: LogIndex,
    read_at: Option<Instant>,
    failed_gets: Backoff,
    /// The objects that are listed, but cannot be used.
    pub unreadable: BTreeSet<String>,
}

impl Upkeep {
    pub fn health(&self) -> Health {
        match self.verdict {
            Verdict::Unknown | Verdict::NoBase => Health::Pending,
            Verdict::Restorable(_) if self.is_unverified() => Health::Unverified,
            Verdict::Restorable(_) => Health::Ok,
            Verdict::Broken => Health::Broken,
            Verdict::WrongKey => Health::WrongKey,
            Verdict::Diverged => Health::Diverged,
        }
    }

    fn is_unverified(&self) -> bool {
        self.failed_gets.attempts >= GET_FAILURES_MAX
    }

    pub fn has_seen_base(&self) -> bool {
        self.newest_base.is_some()
    }

    pub fn audit_listing(&self) -> Option<&Listing> {
        self.audit.as_ref()?.listing.as_ref()
    }

    /// Forgets the verdict, which makes an audit due.
    pub fn distrust(&mut self) {
        self.verdict = Verdict::Unknown;
        self.audit_again();
    }

    fn audit_again(&mut self) {
        self.audit = None;
        self.audits = Backoff::default();
    }

    /// Forgets a good verdict that needs the segment which ends at `index`. Returns whether there was one.
    pub fn distrust_unless_base_at(&mut self, index: LogIndex) -> bool {
        let needs_segment = matches!(self.verdict, Verdict::Restorable(base) if base.index < index);
        if needs_segment {
            self.distrust();
        }
        needs_segment
    }

    /// Forgets all that was checked or read, and ends the pauses.
    pub fn start_over(&mut self) {
        self.distrust();
        self.repairs = Backoff::default();
        self.damaged_bases = Backoff::default();
        self.stop_reading();
        self.read_at = None;
    }

    fn stop_reading(&mut self) {
        self.reading = None;
        self.failed_gets = Backoff::default();
    }

    /// Drops all work on a history that has diverged.
    pub fn stop(&mut self, now: Instant) {
        *self = Upkeep { verdict: Verdict::Diverged, audits: self.audits, ..Upkeep::default() };
        self.audits.count(now);
    }

    pub fn copy_links(&mut self, copies: Vec<(History, KeyLink)>) {
        self.link_copies = copies;
        self.failed_copies.clear();
    }

    pub fn link_copied(&mut self, history: History, link: KeyLink, is_stored: bool) {
        self.failed_copies.extend((!is_stored).then_some((history, link)));
    }

    /// If the store denies deletions, the other parts are left to retention.
    pub fn abandoned_part_deleted(&mut self, is_deleted: bool) {
        if !is_deleted {
            self.abandoned_parts.clear();
        }
    }

    fn note_base(&mut self, base: Base) {
        if self.newest_base.is_none_or(|(newest, _)| newest.at.index < base.at.index) {
            self.newest_base = Some((base, None));
        }
    }
}

impl Archiver {
    /// Abandons a base that holds memory in vain. Call it regularly, also while a request is in flight.
    pub fn expire(&mut self, member: &MemberState<'_>) {
        // While memory is scarce, a base gets less time. It is not refused: the archive may need it.
        let stall = self.config.lag_max * if member.is_memory_scarce { 1 } else { STALL_FACTOR };
        let is_in_vain =
            |upload: &mut BaseUpload| member.now.since(upload.progressed_at) > stall || member.view.is_unloaded();
        if let Some(upload) = self.upkeep.upload.take_if(is_in_vain) {
            self.upkeep.abandoned_parts.extend(upload.abandon());
            self.events.push(Event::BaseAbandoned);
        }
    }

    /// Abandons a base that needs a damaged value, which the member repairs meanwhile. Returns a request in place of
    /// the one that was planned.
    pub(super) fn abandon_unreadable_base(&mut self, value: &Unreadable) -> Request {
        let parts = self.upkeep.upload.take().map(BaseUpload::abandon);
        self.upkeep.abandoned_parts.extend(parts.unwrap_or_default());
        self.upkeep.damaged_value = Some(value.at);
        self.events.push(Event::BaseUnreadable(value.to_string()));
        self.job = Some(Job::AbandonBase);
        Request::CatchUp
    }

    /// Abandons a base before the memory that it pins raises the NOMEMORY alarm. Call it like [`Archiver::expire`].
    pub fn limit_memory(&mut self, view: &StoreView, memory: MemoryUse) {
        let Some(upload) = &mut self.upkeep.upload else { return };
        let pinned = *upload.pinned.get_or_insert(Pinned::new(view, memory));
        if !pinned.may_keep(pinned.bytes(view), memory) {
            let parts = self.upkeep.upload.take().map(BaseUpload::abandon);
            self.upkeep.abandoned_parts.extend(parts.unwrap_or_default());
            self.events.push(Event::BaseAbandoned);
        }
    }

    fn writes_log(&self, member: &MemberState<'_>) -> bool {
        let writes = |is_own| is_own || member.is_leader() || self.demand.is_some();
        self.log.ahead.is_none() && self.log.run.is_some_and(|run| writes(run.is_own))
    }

    pub(super) fn is_audit_due(&self, member: &MemberState<'_>, backlog: &Backlog) -> bool {
        let spacing = AUDIT_SPACING * (self.upkeep.audit_requests + self.log.pages);
        let longest = self.config.idle_interval * spacing;
        let is_settled = self.upkeep.health().is_restorable() && self.log.ahead.is_none();
        let first = if is_settled { longest } else { self.config.percent_of_lag(PAUSE_PERCENT) };
        self.upkeep.audit.is_none()
            && (self.upkeep.audits.is_over(member.now, first, longest)
                || self.upkeep.rounds >= spacing
                || self.is_base_due(member, backlog)
                || self.is_read_due(member))
    }

    /// Begins an audit if one is due. That follows a round, so that it knows where the log ends.
    pub(super) fn end_round(&mut self, member: &MemberState<'_>, backlog: &Backlog) {
        self.upkeep.rounds += 1;
        if self.is_audit_due(member, backlog) {
            self.upkeep.audit = self.log.run.map(Audit::new);
            self.upkeep.audits.count(member.now);
            self.upkeep.rounds = 0;
        }
    }

    pub(super) fn continue_audit(&mut self, page: Page) {
        let audit = self.upkeep.audit.as_mut().expect("it has requested this page");
        audit.add(page, &self.upkeep.unreadable);
        // A key is declared before its first use, so the keys are listed last.
        self.lists_keys |= audit.listing.is_none();
    }

    /// Acts on a complete audit or inventory, and reports a demand that has been met.
    pub(super) fn advance_upkeep(&mut self, member: &MemberState<'_>, backlog: &Backlog) {
        if !self.writes_log(member) {
            self.upkeep.stop_reading();
        }
        if self.missing_key().is_some() {
            self.upkeep.upload = None;
        }
        let knows_keys = !self.lists_keys && self.unstored_link().is_none();
        if let Some(audit) = self.upkeep.audit.take_if(|audit| knows_keys && audit.listing.is_none()) {
            self.conclude(audit, member, backlog);
        }
        if let Some(inventory) = self.upkeep.full_store.complete.take() {
            self.expire_inventory(inventory, member);
        }
        if let Verdict::Restorable(base) = self.upkeep.verdict
            && (self.upkeep.read_at.is_some() || self.upkeep.is_unverified())
            && self.demand.take_if(|index| *index <= base.index).is_some()
        {
            self.events.push(Event::DemandMet(base));
        }
    }

    fn conclude(&mut self, audit: Audit, member: &MemberState<'_>, backlog: &Backlog) {
        let chain = self.judge(&audit);
        let upkeep = &mut self.upkeep;
        audit.bases.iter().for_each(|(base, _)| upkeep.note_base(*base));
        if let Some((_, log_bytes)) = &mut upkeep.newest_base {
            log_bytes.get_or_insert(backlog.total_bytes());
        }
        upkeep.audit_requests = audit.pages + 1;
        upkeep.rounds = 0;
        upkeep.bases = audit.bases;
        upkeep.audited_ms = member.unix_ms;
        if !upkeep.failed_copies.is_empty() {
            upkeep.link_copies.push(upkeep.failed_copies.remove(0));
        }
        if let Some(chain) = chain {
            let index = chain.base.at.index;
            upkeep.upload.take_if(|upload| upload.base.at.index <= index);
            upkeep.unreadable.retain(|name| index_of(name).is_none_or(|damaged| damaged >= index));
            let calm = self.config.idle_interval * 2 * REPAIR_INTERVALS_MAX;
            if upkeep.repairs.is_over(member.now, calm, calm) {
                upkeep.repairs = Backoff::default();
            }
            if self.is_read_due(member) || self.upkeep.is_unverified() {
                self.upkeep.reading = Some(self.read_through(&chain));
            }
            if self.writes_log(member) {
                self.upkeep.receipt = Some(chain.base.at).filter(|at| at.index > self.upkeep.receipted);
                self.choose_witness(member, audit.newest_ms);
            } else if self.own_keys.active().is_some() && chain.end().index > self.upkeep.probed {
                self.upkeep.probed = chain.end().index;
                self.upkeep.probe = Some(self.read_through(&chain).of_last_object());
            }
        }
        if let Some(run) = self.log.run.filter(|_| self.is_base_due(member, backlog)) {
            if self.upkeep.verdict == Verdict::Broken {
                self.upkeep.repairs.count(member.now);
            }
            let id = Base::upload_id(run.since, seed::draw(self.seed, &[member.now.as_nanos()]));
            self.upkeep.upload = Some(BaseUpload::begin(member, id, self.upkeep.damaged_value));
        }
    }

    /// Sets the verdict, and returns the chain if it is restorable.
    fn judge(&mut self, audit: &Audit) -> Option<Chain> {
        let upkeep = &mut self.upkeep;
        let newest = audit.bases.last().map(|(base, _)| base.at.index);
        let chain = match upkeep.newest_base.filter(|(base, _)| Some(base.at.index) > newest) {
            Some((base, _)) => Err(base.name()),
            None => audit.chain(&upkeep.unreadable),
        };
        let lost_before = upkeep.lost.take();
        if let Some(key) = self.listed_keys.unopened(audit.since(), &self.own_keys.keyring) {
            self.events.extend((upkeep.verdict != Verdict::WrongKey).then_some(Event::WrongKey(key)));
            upkeep.verdict = Verdict::WrongKey;
            return None;
        }
        match (&chain, lost_before) {
            (Ok(Some(chain)), _) => upkeep.verdict = Verdict::Restorable(chain.base.at),
            (Ok(None), _) => upkeep.verdict = Verdict::NoBase,
            (Err(lost), Some((before, is_reported))) if before == *lost => {
                self.events.extend((!is_reported).then(|| Event::Broken(lost.clone())));
                upkeep.verdict = Verdict::Broken;
                upkeep.lost = Some((before, true));
            }
            // Listings are not atomic. The base may have expired meanwhile, so a second audit has to agree.
            (Err(lost), _) => {
                upkeep.distrust();
                upkeep.lost = Some((lost.clone(), false));
            }
        }
        chain.ok()?
    }

    fn is_base_due(&self, member: &MemberState<'_>, backlog: &Backlog) -> bool {
        let upkeep = &self.upkeep;
        let is_due = match upkeep.verdict {
            Verdict::Unknown | Verdict::WrongKey | Verdict::Diverged => false,
            Verdict::NoBase => true,
            Verdict::Broken => upkeep.repairs.is_over(
                member.now,
                self.config.lag_max,
                self.config.idle_interval * REPAIR_INTERVALS_MAX,
            ),
            Verdict::Restorable(base) => {
                let (newest, log_bytes) = upkeep.newest_base.expect("an audit has listed one");
                // A base from the future must not put off the next one.
                let age = Duration::from_millis(member.unix_ms.abs_diff(newest.at.unix_ms));
                let objects_bytes = LOG_OBJECTS_MIN * self.config.object_bytes as u64;
                let bytes_max = LOG_FACTOR_MAX * member.view.stored_bytes() + objects_bytes;
                let is_old = age >= BASE_INTERVAL.min(self.config.retention / 4)
                    || log_bytes.is_some_and(|then| backlog.total_bytes() - then > bytes_max);
                self.demand > Some(base.index) || is_old && !self.is_flushing && newest.at.index < member.view.applied()
            }
        };
        let first_pause = self.config.percent_of_lag(PAUSE_PERCENT);
        let may_retry = upkeep.damaged_bases.is_over(member.now, first_pause, self.config.idle_interval);
        is_due && may_retry && upkeep.upload.is_none() && self.writes_log(member) && !member.view.is_unloaded()
    }

    pub(super) fn part_stored(&mut self, now: Instant) {
        if let Some(BaseUpload { base, .. }) = self.upkeep.upload.take_if(|upload| upload.part_stored(now)) {
            self.events.push(Event::BaseStored(base.at));
            self.upkeep.damaged_bases = Backoff::default();
            self.upkeep.damaged_value = None;
            self.upkeep.note_base(base);
            self.upkeep.audit_again();
        }
    }

    fn choose_witness(&mut self, member: &MemberState<'_>, newest_ms: u64) {
        if self.config.has_store_clock {
            self.begin_deletion(Witness::Store(newest_ms));
        } else if member.view.members().count() == 1 {
            self.begin_deletion(Witness::Files(newest_ms, 0));
        } else {
            self.upkeep.reads_peer_clock = self.expired_before(Witness::Peer(u64::MAX)).is_some();
        }
    }

    /// The time of a full store stands still, so it is no witness by itself.
    fn expire_inventory(&mut self, inventory: Inventory, member: &MemberState<'_>) {
        let Inventory { bases, newest_ms, waited } = inventory;
        let waited_ms = nanos(waited) / 1_000_000;
        self.upkeep.bases = bases;
        self.upkeep.audited_ms = member.unix_ms;
        if member.view.members().count() != 1 {
            self.upkeep.reads_peer_clock = self.expired_before(Witness::Peer(u64::MAX)).is_some();
        } else if self.config.has_store_clock {
            self.begin_deletion(Witness::Store(newest_ms.saturating_add(waited_ms)));
        } else {
            self.begin_deletion(Witness::Files(newest_ms, waited_ms));
        }
    }

    pub(super) fn peer_clock_read(&mut self, reply: Option<Reply>) {
        self.upkeep.reads_peer_clock = false;
        if let Some(Reply::Time(unix_ms)) = reply {
            self.begin_deletion(Witness::Peer(unix_ms));
        }
    }

    fn expired_before(&self, witness: Witness) -> Option<Base> {
        let Upkeep { bases, audited_ms, deletion, handled_before, .. } = &self.upkeep;
        let kept = newest_old_base(bases, self.config.retention, *audited_ms, witness);
        kept.filter(|kept| deletion.is_none() && kept.at.index > *handled_before)
    }

    fn begin_deletion(&mut self, witness: Witness) {
        if let Some(kept) = self.expired_before(witness) {
            let chain = Chain { base: kept, segments: Vec::new() };
            let (oldest, _) = self.upkeep.bases[0];
            let is_needed = kept.at.index > oldest.at.index.max(self.upkeep.cleared_before);
            // Without a good audit, that base may be the only one that restores.
            let may_skip = self.upkeep.health() == Health::Unverified;
            let reading = (is_needed && !may_skip).then(|| self.read_through(&chain));
            self.upkeep.deletion = Some(Deletion::new(oldest.at.index, kept.at, reading));
        }
    }

    /// Takes the reply to a request of the deletion. After a failure, the next audit starts over.
    pub(super) fn continue_deletion(&mut self, reply: Option<Reply>) {
        let Some((mut deletion, reply)) = self.upkeep.deletion.take().zip(reply) else { return };
        let mut damage = None;
        match (reply, &mut deletion.kept) {
            (Reply::Object(object), Some(kept)) => damage = kept.check(self.own_history(), object).err(),
            (Reply::Page(page), _) => {
                self.events.extend(deletion.unreported.take().map(Event::Expired));
                self.upkeep.cleared_before = deletion.before;
                deletion.add(page);
            }
            _ => {}
        }
        match deletion.is_complete() || damage.is_some() {
            true => self.upkeep.handled_before = deletion.before,
            false => self.upkeep.deletion = Some(deletion),
        }
        self.events.extend(damage.map(Event::Unreadable));
    }

    fn read_through(&self, chain: &Chain) -> ReadThrough {
        let keyring = &self.own_keys.keyring;
        ReadThrough::new(&self.listed_keys.opened_links(keyring), chain, keyring)
    }

    fn is_read_due(&self, member: &MemberState<'_>) -> bool {
        matches!(self.upkeep.verdict, Verdict::Restorable(base) if self.demand <= Some(base.index))
            && self.upkeep.reading.is_none()
            && self.upkeep.read_at.is_none_or(|at| member.now.since(at) >= self.config.read_interval)
            && !self.is_flushing
            && self.writes_log(member)
    }

    pub(super) fn object_read(&mut self, now: Instant, reply: Option<Reply>) {
        let history = self.own_history();
        let upkeep = &mut self.upkeep;
        let result = if let Some(Reply::Object(object)) = reply { Some(object) } else { None };
        match result {
            Some(_) => upkeep.failed_gets = Backoff::default(),
            None => upkeep.failed_gets.count(now),
        }
        let Some(object) = upkeep.reading.as_mut().and_then(|reading| reading.judge(result)) else { return };
        let mut reading = upkeep.reading.take().expect("it has requested this object");
        match (reading.check(history, object), reading.names.front()) {
            (Err(problem), Some(name)) => self.note_unreadable(name, problem),
            (_, Some(_)) => upkeep.reading = Some(reading),
            (_, None) => {
                upkeep.read_at = Some(now);
                self.events.push(Event::Verified);
            }
        }
    }

    pub(super) fn probed(&mut self, reply: Option<Reply>) {
        let Some((mut probe, Reply::Object(object))) = self.upkeep.probe.take().zip(reply) else {
            // The next audit tries again.
            self.upkeep.probed = LogIndex(0);
            return;
        };
        match probe.check(self.own_history(), object) {
            Ok(()) => self.upkeep.probe = Some(probe).filter(|probe| !probe.names.is_empty()),
            Err(problem) => self.note_unreadable(&probe.names[0], problem),
        }
    }

    fn note_unreadable(&mut self, name: &str, problem: Problem) {
        self.events.push(Event::Unreadable(problem));
        self.upkeep.unreadable.insert(name.into());
        self.upkeep.distrust();
    }

    /// Returns the most urgent request beside the log.
    pub(super) fn next_upkeep(&mut self, member: &MemberState<'_>) -> Option<Job> {
        let upkeep = &mut self.upkeep;
        if upkeep.audit_listing().is_some() {
            return Some(Job::Audit);
        }
        // The name of a base has no digest, so it must follow a segment that others can compare.
        if let Some(index) = upkeep.upload.as_ref().map(|upload| upload.base.at.index)
            && let Some(run) = self.log.run.filter(|run| run.end.index >= index)
        {
            let undeclared = |since| self.listed_keys.undeclared(since, self.own_keys.active());
            let used = undeclared(run.since.min(index)).and(undeclared(index));
            return Some(used.map_or(Job::PutPart, Job::PutKeyUse));
        }
        let get_pause = match upkeep.is_unverified() {
            true => self.config.idle_interval * GET_RETRY_INTERVALS,
            false => self.config.percent_of_lag(PAUSE_PERCENT).min(self.config.idle_interval),
        };
        if let Some((history, link)) = upkeep.link_copies.pop() {
            Some(Job::CopyKeyLink(history, link))
        } else if let Some(at) = upkeep.receipt.take() {
            Some(Job::PutReceipt(at))
        } else if self.is_flushing {
            None
        } else if upkeep.reading.is_some() && upkeep.failed_gets.is_over(member.now, get_pause, get_pause) {
            Some(Job::Get)
        } else if upkeep.probe.is_some() {
            Some(Job::Probe)
        } else {
            self.next_expiry()
        }
    }

    /// Returns the next request that leads to a deletion. These go on while uploads fail.
    pub(super) fn next_expiry(&mut self) -> Option<Job> {
        let upkeep = &mut self.upkeep;
        if self.is_flushing {
            None
        } else if let Some(name) = upkeep.abandoned_parts.pop() {
            Some(Job::DeleteAbandoned(name))
        } else if upkeep.reads_peer_clock {
            Some(Job::ReadPeerClock)
        } else if upkeep.deletion.is_some() {
            Some(Job::Delete)
        } else {
            upkeep.full_store.listing.as_ref().map(|_| Job::Inventory)
        }
    }
}
