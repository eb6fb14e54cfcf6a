//! Decides what a member uploads, checks and deletes, and when.
//!
//! `round` keeps the log archived, and `upkeep` does everything else between the segments. This module schedules their
//! requests, one at a time.
//!
//! If two clusters have written diverging logs to one archive, archiving waits for the operator. Neither cluster can
//! prove that it is the original, and a restore reads the newest branch, so a wrong guess would restore the wrong data.

mod audit;
mod backoff;
mod base_upload;
mod full_store;
mod keys;
mod read_through;
mod retention;
mod round;
mod upkeep;

use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use self::backoff::Backoff;
use self::keys::{ListedKeys, OwnKeys};
use self::round::Log;
use self::upkeep::Upkeep;
use super::backlog::{Backlog, MemberState, is_in_contact};
use super::names::{History, KEYS, KeyLink, KeyUse, Point, Segment, receipt_name};
use super::object::{Entries, seal};
use super::reader::Problem;
use super::requests::{Listing, Reply, Request};
use crate::encryption::{Entropy, KeyId, Keyring, MasterKey};
use crate::time::Instant;
use crate::types::LogIndex;

/// The first pause after a failure, and the longest while something waits, in percent of [`ArchiveConfig::lag_max`].
const PAUSE_PERCENT: u32 = 10;
const PAUSE_PERCENT_MAX: u32 = 50;

/// The store counts as unreachable after this many failures in a row.
const FAILURES_MAX: u32 = 5;

/// The requests of `upkeep` that follow each round, even if the next one is due.
const UPKEEP_TURNS: u32 = 2;

/// The settings of an archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// How far the archive may be behind while the store works.
    pub lag_max: Duration,
    /// How long a revision stays restorable.
    pub retention: Duration,
    /// The intended size of an object before compression.
    pub object_bytes: usize,
    /// An idle member makes less than one request in this time, on average.
    pub idle_interval: Duration,
    /// The time between two read-throughs.
    pub read_interval: Duration,
    /// Whether modification times come from another clock than the member's.
    pub has_store_clock: bool,
}

impl ArchiveConfig {
    fn percent_of_lag(&self, percent: u32) -> Duration {
        self.lag_max / 100 * percent
    }
}

/// What a member knows of its archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// A check or a base is under way, or the member is not in contact with its cluster.
    #[default]
    Pending,
    /// The chain from the newest base is complete, and the member's keys open it.
    Ok,
    /// The same by the listings, but the store does not let the member read the objects, or their key is unknown.
    Unverified,
    /// An object of that chain is missing or damaged.
    Broken,
    /// The member's keys do not open that chain.
    WrongKey,
    /// Two clusters have written to this history.
    Diverged,
    /// Requests to the store fail.
    Unreachable,
    /// The archive has what a standby has, but the standby does not follow its source.
    NotFollowing,
}

impl Health {
    /// All states, with their names in metrics and messages.
    pub const NAMES: [(Health, &str); 8] = [
        (Health::Pending, "pending"),
        (Health::Ok, "ok"),
        (Health::Unverified, "unverified"),
        (Health::Broken, "broken"),
        (Health::WrongKey, "wrong_key"),
        (Health::Diverged, "diverged"),
        (Health::Unreachable, "unreachable"),
        (Health::NotFollowing, "not_following"),
    ];

    /// Returns whether the member vouches for the archive.
    pub fn is_restorable(self) -> bool {
        matches!(self, Health::Ok | Health::Unverified)
    }
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A base is complete.
    BaseStored(Point),
    /// A base was given up, because the store made no progress, or memory is scarce.
    BaseAbandoned,
    /// The archive lacks the entries before this index, and this member does not have them.
    Gap(LogIndex),
    /// This object shows that the archive has another log than this member. Nothing is archived.
    Diverged(String),
    /// The operator has resolved a divergence, and archiving continues in this history.
    Branched(History),
    /// The chain from the newest base lacks this object.
    Broken(String),
    /// A read-through has found an unusable object.
    Unreadable(Problem),
    /// The chain from the newest base needs this key, which the member's keys do not open.
    WrongKey(KeyId),
    /// A read-through has ended without a finding.
    Verified,
    /// The objects before this base have expired.
    Expired(Point),
    /// This base meets the last [`Archiver::demand_base`].
    DemandMet(Point),
    /// A base was given up, because this value cannot be read from disk. Another is tried after a pause.
    BaseUnreadable(String),
}

/// The request that is planned or in flight.
#[derive(Debug)]
enum Job {
    ListHistories,
    /// The next page of [`Archiver::listing`].
    List,
    CatchUp,
    PutMarker(&'static str),
    PutKeyLink(KeyLink),
    PutKeyUse(KeyUse),
    PutSegment(Segment, Entries),
    Audit,
    PutPart,
    /// Replaces a part that cannot be built. Its request has no effect, and its reply is ignored.
    AbandonBase,
    /// A failure of the following delays nothing else, because a policy may forbid them.
    CopyKeyLink(History, KeyLink),
    PutReceipt(Point),
    Inventory,
    ReadPeerClock,
    Delete,
    DeleteAbandoned(String),
    Get,
    Probe,
    Compare(Segment),
}

impl Job {
    /// Returns whether archiving waits for this upload.
    fn is_upload(&self) -> bool {
        matches!(self, Job::PutKeyLink(_) | Job::PutKeyUse(_) | Job::PutSegment(..) | Job::PutPart)
    }
}

/// The archiver of one member. A driver calls [`Archiver::plan`], [`Archiver::request`] and [`Archiver::complete`] in
/// turn, with one request in flight. Only the first needs the backlog, and only the others are slow.
#[derive(Debug)]
pub struct Archiver {
    config: ArchiveConfig,
    seed: u64,
    entropy: Entropy,
    own_keys: OwnKeys,
    history: Option<History>,
    /// Whether the archive's histories, and the keys of this one, must be listed before anything else.
    lists_histories: bool,
    lists_keys: bool,
    listed_keys: ListedKeys,
    /// The key that this member lacked in the previous branch.
    former_key: Option<KeyId>,
    /// The listing that all other requests wait for.
    listing: Option<Listing>,
    job: Option<Job>,
    log: Log,
    upkeep: Upkeep,
    upkeep_turns: u32,
    /// The failures since a request of the last failed kind has succeeded.
    failures: Option<(Discriminant<Job>, Backoff)>,
    /// The index at or after which the operator wants a base.
    demand: Option<LogIndex>,
    is_flushing: bool,
    health: Health,
    restorable: Option<Point>,
    events: Vec<Event>,
}

impl Archiver {
    /// Creates an archiver that writes plaintext. `seed` and `entropy` must be fresh.
    pub fn new(config: ArchiveConfig, seed: u64, entropy: Entropy) -> Archiver {
        Archiver {
            config,
            seed,
            entropy,
            own_keys: OwnKeys::default(),
            history: None,
            lists_histories: true,
            lists_keys: true,
            listed_keys: ListedKeys::default(),
            former_key: None,
            listing: None,
            job: None,
            log: Log::default(),
            upkeep: Upkeep::default(),
            upkeep_turns: 0,
            failures: None,
            demand: None,
            is_flushing: false,
            health: Health::Pending,
            restorable: None,
            events: Vec::new(),
        }
    }

    /// Encrypts new objects with the active key, after it has stored the other keys encrypted with that one. Like the
    /// following two, it must not be called while a request is in flight.
    pub fn set_keyring(&mut self, keyring: &Keyring) {
        if self.own_keys.keyring != *keyring {
            if self.own_keys.keyring.active != keyring.active {
                self.upkeep.upload = None;
                self.log.cancel_uploads();
            }
            self.own_keys.set(keyring);
            self.former_key = None;
            self.lists_histories = true;
            self.lists_keys = true;
            self.upkeep.distrust();
        }
    }

    /// Uploads the backlog without delay from now on, because the member is stopping.
    pub fn flush(&mut self) {
        self.is_flushing = true;
        self.end_pauses();
    }

    /// Stores a base that includes the applied entry `index`, unless there is one, checks it and reads it back. That
    /// ends with [`Event::DemandMet`]. `None` withdraws the demand.
    pub fn demand_base(&mut self, index: Option<LogIndex>) {
        self.demand = index;
        if index.is_some() {
            self.upkeep.start_over();
            self.end_pauses();
        }
    }

    fn end_pauses(&mut self) {
        self.failures = None;
        self.log.paused_until = Instant::default();
    }

    /// Returns the history that this member archives to, once it knows its cluster.
    pub fn history(&self) -> Option<History> {
        self.history
    }

    /// Returns the newest point that this member knows to be restorable with its own keys.
    pub fn restorable(&self) -> Option<Point> {
        self.restorable
    }

    /// Returns the state of the archive as of the last [`Archiver::plan`].
    pub fn health(&self) -> Health {
        self.health
    }

    /// Returns whether a request has failed, and will be repeated after a pause.
    pub fn is_retrying(&self) -> bool {
        self.failures.is_some()
    }

    /// Returns whether the request in flight is an audit's. Retention makes the same listings.
    #[doc(hidden)]
    pub fn is_auditing(&self) -> bool {
        matches!(self.job, Some(Job::Audit))
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Decides on the next request, and returns whether there is one. If not, call this again after a small fraction of
    /// [`ArchiveConfig::lag_max`].
    pub fn plan(&mut self, member: &MemberState<'_>, backlog: &mut Backlog) -> bool {
        assert!(self.job.is_none(), "one request is in flight at a time");
        let Some(history) = History::of(member.view) else {
            backlog.doubt(member.now);
            return false;
        };
        assert_eq!(self.history.get_or_insert(history).trunk(), history, "a running member has one identity");
        self.advance_log(member, backlog);
        self.advance_upkeep(member, backlog);
        if self.is_paused(member.now, backlog) {
            // The failed request may need the space that a deletion frees.
            self.job = self.next_expiry();
        } else {
            self.job = self.next_job(member, backlog);
            self.failures.take_if(|_| self.job.is_none());
        }
        self.report(member, backlog);
        self.job.is_some()
    }

    fn is_paused(&self, now: Instant, backlog: &Backlog) -> bool {
        let is_idle = backlog.oldest().is_none() && self.upkeep.upload.is_none() && self.demand.is_none();
        let longest = if is_idle { self.config.idle_interval } else { self.config.percent_of_lag(PAUSE_PERCENT_MAX) };
        let first = self.config.percent_of_lag(PAUSE_PERCENT);
        self.failures.is_some_and(|(_, backoff)| !backoff.is_over(now, first, longest))
    }

    fn next_job(&mut self, member: &MemberState<'_>, backlog: &Backlog) -> Option<Job> {
        if self.listing.is_some() {
            return Some(Job::List);
        } else if self.lists_histories {
            return Some(Job::ListHistories);
        } else if self.lists_keys {
            return Some(self.list(Listing::of(KEYS)));
        } else if let Some(link) = self.unstored_link() {
            return Some(Job::PutKeyLink(link));
        } else if let Some(consent) = self.listed_keys.plaintext_consent(&self.own_keys.keyring) {
            return Some(Job::PutKeyUse(consent));
        } else if let Some(job) = self.continue_round(member, backlog) {
            return Some(job);
        }
        let is_round_due = self.is_round_due(member, backlog);
        if (!is_round_due || self.upkeep_turns > 0)
            && let Some(job) = self.next_upkeep(member)
        {
            self.upkeep_turns = self.upkeep_turns.saturating_sub(1);
            return Some(job);
        }
        self.upkeep_turns = UPKEEP_TURNS;
        is_round_due.then(|| self.begin_round(backlog))
    }

    fn list(&mut self, listing: Listing) -> Job {
        self.listing = Some(listing);
        Job::List
    }

    fn unstored_link(&self) -> Option<KeyLink> {
        self.own_keys.links().find(|link| !self.listed_keys.links.contains(link))
    }

    /// Updates the health, the restorable point and the lag. The lag grows whenever the member cannot vouch for the
    /// archive, so that one which is cut off does not hide the lag of the others.
    fn report(&mut self, member: &MemberState<'_>, backlog: &mut Backlog) {
        let run = self.log.run.filter(|run| run.end.index == backlog.start());
        let is_stale = !is_in_contact(member.status) || self.log.is_behind(backlog);
        self.health = match self.upkeep.health() {
            found @ (Health::Broken | Health::WrongKey | Health::Diverged) => {
                self.restorable = None;
                found
            }
            _ if self.failures.is_some_and(|(_, backoff)| backoff.attempts >= FAILURES_MAX) => Health::Unreachable,
            // Without a run there is no audit that would say so.
            _ if let Some(key) = self.missing_key().filter(|_| self.log.lacks_run()) => {
                self.events.extend((self.health != Health::WrongKey).then_some(Event::WrongKey(key)));
                Health::WrongKey
            }
            _ if run.is_none() || is_stale => Health::Pending,
            Health::Ok if run.is_some_and(|run| self.listed_keys.is_unknown(run.since, self.own_keys.active())) => {
                Health::Unverified
            }
            found => found,
        };
        if self.health.is_restorable() {
            self.restorable = run.map(|run| run.end);
            backlog.confirm();
        } else {
            backlog.doubt(member.now);
        }
    }

    /// Returns the key for lack of which this member must store nothing.
    fn missing_key(&self) -> Option<KeyId> {
        self.listed_keys
            .forbids_plaintext(self.log.run.map(|run| run.since), &self.own_keys.keyring)
            .or(self.former_key)
    }

    fn own_history(&self) -> History {
        self.history.expect("it is known before the first request")
    }

    /// Continues in another branch, of which nothing is known.
    fn branch_to(&mut self, history: History) {
        self.former_key = self.missing_key();
        self.history = Some(history);
        self.lists_keys = true;
        self.log = Log::default();
        self.upkeep = Upkeep::default();
        self.restorable = None;
        self.events.push(Event::Branched(history));
    }

    /// Builds the planned request. This serializes, compresses and encrypts up to one object.
    ///
    /// # Panics
    /// Panics unless [`Archiver::plan`] has just returned true.
    pub fn request(&mut self) -> Request {
        const PLANNED: &str = "it has just been planned";
        let history = self.own_history();
        let mut put = |name: String, plain: &[u8]| {
            let key = self.own_keys.keyring.active.as_ref().map(MasterKey::for_archive);
            Request::Put { body: seal(&name, plain, key.as_ref().map(|key| (key, &mut self.entropy))), name }
        };
        match self.job.as_mut().expect(PLANNED) {
            Job::ListHistories => Request::ListHistories,
            Job::List => self.listing.as_ref().expect(PLANNED).request(history),
            Job::CatchUp | Job::AbandonBase => Request::CatchUp,
            Job::PutMarker(name) => put(history.join(name), &[]),
            Job::PutKeyLink(link) => put(history.join(&link.name()), &self.own_keys.secret_of(*link)),
            Job::CopyKeyLink(other, link) => put(other.join(&link.name()), &self.own_keys.secret_of(*link)),
            Job::PutReceipt(at) => put(history.join(&receipt_name(*at)), &[]),
            Job::PutKeyUse(used) => put(history.join(&used.name()), &[]),
            Job::PutSegment(segment, entries) => put(history.join(&segment.name()), &std::mem::take(entries).encode()),
            Job::Audit => self.upkeep.audit_listing().expect(PLANNED).request(history),
            Job::PutPart => match self.upkeep.upload.as_mut().expect(PLANNED).next_part(self.config.object_bytes) {
                Ok((name, plain)) => put(history.join(&name), plain),
                Err(value) => self.abandon_unreadable_base(&value),
            },
            Job::Inventory => self.upkeep.full_store.listing.as_ref().expect(PLANNED).request(history),
            Job::ReadPeerClock => Request::ReadPeerClock,
            Job::DeleteAbandoned(name) => Request::Delete { name: history.join(name) },
            Job::Delete => self.upkeep.deletion.as_mut().expect(PLANNED).request(history),
            Job::Probe => Request::Get { name: history.join(&self.upkeep.probe.as_ref().expect(PLANNED).names[0]) },
            Job::Get => Request::Get { name: history.join(self.upkeep.reading.as_ref().expect(PLANNED).next()) },
            Job::Compare(segment) => Request::Get { name: history.join(&segment.name()) },
        }
    }

    /// Takes the reply to the request, or `None` if it has failed.
    ///
    /// # Panics
    /// Panics if no request is in flight, or if the reply is that of another kind of request.
    pub fn complete(&mut self, now: Instant, reply: Option<Reply>) {
        let job = self.job.take().expect("a request is in flight");
        let kind = discriminant(&job);
        self.failures.take_if(|(failed, _)| *failed == kind && reply.is_some());
        match (job, reply) {
            (Job::CopyKeyLink(history, link), reply) => self.upkeep.link_copied(history, link, reply.is_some()),
            (Job::PutReceipt(at), Some(_)) => self.upkeep.receipted = at.index,
            // The next audit tries again.
            (Job::PutReceipt(_), None) => {}
            (Job::Inventory, Some(Reply::Page(page))) => self.upkeep.full_store.add(page, now, &self.config),
            (Job::Inventory, None) => self.upkeep.full_store.listing = None,
            (Job::AbandonBase, _) => self.upkeep.damaged_bases.count(now),
            (Job::ReadPeerClock, reply) => self.peer_clock_read(reply),
            (Job::DeleteAbandoned(_), reply) => self.upkeep.abandoned_part_deleted(reply.is_some()),
            (Job::Delete, reply) => self.continue_deletion(reply),
            (Job::Get, reply) => self.object_read(now, reply),
            (Job::Probe, reply) => self.probed(reply),
            (Job::Compare(segment), reply) => self.segment_read(segment, reply),
            (job, None) => {
                if job.is_upload() {
                    self.upkeep.full_store.upload_failed(now, &self.config);
                }
                let (_, mut backoff) = self.failures.unwrap_or((kind, Backoff::default()));
                backoff.count(now);
                self.failures = Some((kind, backoff));
                self.log.cancel_uploads();
            }
            (Job::ListHistories, Some(Reply::Histories(histories))) => self.histories_listed(&histories),
            (Job::List, Some(Reply::Page(page))) => match self.listing.take_if(|listing| listing.add(page)) {
                Some(listing) if listing.dir == KEYS => self.keys_listed(&listing),
                Some(listing) => self.log.listed(&listing),
                None => {}
            },
            (Job::Audit, Some(Reply::Page(page))) => self.continue_audit(page),
            (Job::CatchUp, _) => self.log.caught_up(),
            (Job::PutMarker(_), _) => {}
            (Job::PutKeyLink(link), _) => {
                self.listed_keys.links.insert(link);
                self.upkeep.unreadable.remove(&link.name());
            }
            (Job::PutKeyUse(used), _) => self.listed_keys.add(used),
            (Job::PutSegment(segment, _), _) => self.log.stored(segment),
            (Job::PutPart, _) => self.part_stored(now),
            (job, Some(_)) => panic!("{job:?} has got another request's reply"),
        }
    }

    fn histories_listed(&mut self, histories: &[History]) {
        self.lists_histories = false;
        let newest = self.own_history().newest_branch(histories);
        if newest != self.own_history() {
            self.branch_to(newest);
        }
        // Each history gets the links, so that it still opens when the others have been deleted.
        let others = histories.iter().filter(|other| **other != newest);
        self.upkeep.copy_links(others.flat_map(|other| self.own_keys.links().map(|link| (*other, link))).collect());
    }

    fn keys_listed(&mut self, listing: &Listing) {
        self.lists_keys = false;
        self.listed_keys = ListedKeys::new(listing.names().filter(|name| !self.upkeep.unreadable.contains(*name)));
    }
}
