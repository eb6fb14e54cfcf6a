//! Decides what a member uploads and deletes, and when.
//!
//! A round lists the log from the start of the backlog, and discards the entries that are there. What remains is
//! uploaded if it is due. If the log does not reach the backlog, a new *run* of segments begins, which needs a base of
//! its own. Bases and deletions proceed between the segments.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::backlog::Backlog;
use super::base_upload::BaseUpload;
use super::names::{BASES, Base, DIVERGED, History, LOG, PARTS, Point, Segment, index_of, key_link};
use super::object::{Entries, seal};
use crate::encryption::{Entropy, Keyring, MasterKey};
use crate::seed;
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::LogIndex;

/// A listing returns at most this many names.
pub const LIST_NAMES_MAX: usize = 1_000;

/// When the leader uploads an entry, and when a follower does, in percent of [`ArchiveConfig::lag_max`].
const LEADER_DELAY_PERCENT: u32 = 40;
const FOLLOWER_DELAY_PERCENT: u32 = 65;
/// The pause after a failure, or after a round that has left overdue entries to others.
const PAUSE_PERCENT: u32 = 10;

/// The longest times between two bases, and between two searches for expired objects. A short retention shortens both.
const BASE_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3_600);

/// A base is also due when the log since the last one exceeds this multiple of the store, plus this many objects. That
/// keeps the time of a restore linear in the size of the store.
const LOG_FACTOR_MAX: u64 = 4;
const LOG_OBJECTS_MIN: u64 = 64;

/// A base that has stored no part for this multiple of [`ArchiveConfig::lag_max`] is abandoned, to release its view.
const STALL_FACTOR: u32 = 6;

/// The requests for bases and deletions that follow each segment, even if the next one is due.
const BACKGROUND_TURNS: u32 = 2;

/// The settings of an archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// How far the archive may be behind while the store works.
    pub lag_max: Duration,
    /// How long a revision stays restorable.
    pub retention: Duration,
    /// The intended size of an object before compression.
    pub object_bytes: usize,
}

/// What an archiver needs to know of its member.
#[derive(Clone, Copy, Debug)]
pub struct MemberState<'a> {
    /// The monotonic clock.
    pub now: Instant,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The store.
    pub view: &'a StoreView,
    /// Whether the member is the leader.
    pub is_leader: bool,
    /// Whether its memory has reached the warning level.
    pub is_memory_scarce: bool,
}

impl MemberState<'_> {
    pub(super) fn point(&self) -> Point {
        Point { index: self.view.applied(), revision: self.view.revision(), unix_ms: self.unix_ms }
    }
}

/// A request to the object store. A failed one may still take effect, even later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Return the first [`LIST_NAMES_MAX`] names below a directory, at any depth, in ascending order.
    List {
        /// The directory, without a trailing slash.
        dir: String,
        /// Only greater names count.
        after: String,
    },
    /// Store an object atomically and durably.
    Put {
        /// Its name.
        name: String,
        /// Its contents.
        body: Bytes,
    },
    /// Delete an object, if it exists.
    Delete {
        /// Its name.
        name: String,
    },
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A base is complete.
    BaseStored(Point),
    /// A base was given up, because the store made no progress or memory is scarce.
    BaseAbandoned,
    /// The archive lacks the entries between its newest base and this index, and this member does not have them.
    Gap(LogIndex),
    /// This object shows that the archive has another log than this member. Nothing is archived.
    Diverged(String),
}

/// The request that is planned or in flight.
#[derive(Debug)]
enum Job {
    ListLog(LogIndex),
    ListBases,
    /// The directory is the first of [`Garbage::dirs`].
    ListGarbage,
    PutSegment(Segment, Entries),
    PutPart,
    PutKeyLink(MasterKey, MasterKey),
    PutDiverged,
    Delete(String),
}

/// What the last request has returned, as far as it needs the backlog or the member.
#[derive(Debug)]
enum Outcome {
    Log(Vec<String>),
    Bases,
    Segment(Segment),
}

/// An unbroken range of archived entries that reached the start of the backlog.
#[derive(Clone, Copy, Debug)]
struct Run {
    since: LogIndex,
    end: Point,
    /// Whether this member has uploaded the last of them.
    is_own: bool,
}

/// The deletion of the objects before a base. Older bases go first, so that no base lacks its log or its parts.
#[derive(Debug, Default)]
struct Garbage {
    before: LogIndex,
    dirs: VecDeque<&'static str>,
    names: VecDeque<String>,
}

/// The archiver of one member. A driver calls [`Archiver::plan`], [`Archiver::request`] and [`Archiver::complete`] in
/// turn, with one request in flight. Only the first needs the backlog, and only the others are slow.
#[derive(Debug)]
pub struct Archiver {
    config: ArchiveConfig,
    seed: u64,
    entropy: Entropy,
    /// The active master key, and all that this process has had. The `bool` says that the archive key of the former
    /// opens that of the latter.
    key: Option<MasterKey>,
    keys: Vec<(MasterKey, bool)>,
    history: Option<History>,
    job: Option<Job>,
    outcome: Option<Outcome>,
    run: Option<Run>,
    /// Whether the archive has entries that this member has not applied. They may belong to another log.
    is_behind: bool,
    /// Whether the log was listed, and the bases are to be listed next.
    lists_bases: bool,
    bases: Vec<Base>,
    /// The index of the newest base, and the backlog's total size when it was first seen.
    newest_base: (LogIndex, u64),
    upload: Option<BaseUpload>,
    garbage: Garbage,
    background_turns: u32,
    restorable: Option<Point>,
    /// Set for good by a digest that differs. The `bool` says that the archive has the marker.
    diverged: Option<bool>,
    is_flushing: bool,
    listed_at: Instant,
    maintenance_at: Instant,
    /// No request starts before the first, and no round before the second.
    paused_until: (Instant, Instant),
    events: Vec<Event>,
}

impl Archiver {
    /// Creates an archiver that writes plaintext. `seed` and `entropy` must be fresh.
    pub fn new(config: ArchiveConfig, seed: u64, entropy: Entropy) -> Archiver {
        Archiver {
            config,
            seed,
            entropy,
            key: None,
            keys: Vec::new(),
            history: None,
            job: None,
            outcome: None,
            run: None,
            is_behind: false,
            lists_bases: false,
            bases: Vec::new(),
            newest_base: (LogIndex(0), 0),
            upload: None,
            garbage: Garbage::default(),
            background_turns: 0,
            restorable: None,
            diverged: None,
            is_flushing: false,
            listed_at: Instant::default(),
            maintenance_at: Instant::default(),
            paused_until: Default::default(),
            events: Vec::new(),
        }
    }

    /// Encrypts new objects with the active key, after it has stored the other keys encrypted with that one.
    pub fn set_keyring(&mut self, keyring: &Keyring) {
        for key in keyring.active.iter().chain(&keyring.previous) {
            if self.keys.iter().all(|(known, _)| known != key) {
                self.keys.push((key.clone(), Some(key) == self.key.as_ref()));
            }
        }
        if self.key != keyring.active {
            self.key = keyring.active.clone();
            self.keys.iter_mut().for_each(|(key, is_linked)| *is_linked = Some(&*key) == self.key.as_ref());
        }
    }

    /// Uploads the backlog without delay from now on, because the member is stopping.
    pub fn flush(&mut self) {
        (self.is_flushing, self.paused_until) = (true, Default::default());
    }

    /// Returns the newest point that this member knows to be restorable.
    pub fn restorable(&self) -> Option<Point> {
        self.restorable
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Abandons a base that holds memory in vain. Call it regularly, also while a request is in flight.
    pub fn expire(&mut self, member: &MemberState<'_>) {
        // While memory is scarce, a base gets less time. It is not refused: the archive may need it.
        let stall = self.config.lag_max * if member.is_memory_scarce { 1 } else { STALL_FACTOR };
        if self.upload.take_if(|upload| member.now.since(upload.progressed_at) > stall).is_some() {
            self.events.push(Event::BaseAbandoned);
        }
    }

    /// Decides on the next request, and returns whether there is one. If not, call this again after a small fraction of
    /// [`ArchiveConfig::lag_max`].
    pub fn plan(&mut self, member: &MemberState<'_>, backlog: &mut Backlog) -> bool {
        assert!(self.job.is_none(), "one request is in flight at a time");
        let Some(history) = History::of(member.view) else { return false };
        assert_eq!(*self.history.get_or_insert(history), history, "a running member has one history");
        let segment = match self.outcome.take() {
            Some(Outcome::Log(names)) => self.log_listed(&names, member, backlog),
            Some(Outcome::Bases) => {
                self.bases_listed(member, backlog);
                None
            }
            Some(Outcome::Segment(Segment { end, since, .. })) => {
                backlog.discard_through(end.index);
                self.run = Some(Run { since, end, is_own: true });
                None
            }
            None => None,
        };
        if let Some(run) = self.run.filter(|run| run.end.index == backlog.start())
            && let Some(base) = self.first_base(&run).filter(|base| base.at.index <= run.end.index)
        {
            self.restorable = Some(run.end.max(base.at));
            backlog.confirm();
        }
        self.job = segment.or_else(|| self.next_job(member, backlog));
        self.job.is_some()
    }

    fn next_job(&mut self, member: &MemberState<'_>, backlog: &Backlog) -> Option<Job> {
        if member.now < self.paused_until.0 {
            return None;
        }
        if let Some(is_marked) = self.diverged {
            // A follower's state may be the one that is wrong, and must not stop the others.
            return (!is_marked && member.is_leader).then_some(Job::PutDiverged);
        }
        if let Some((new, (old, _))) = self.key.as_ref().zip(self.keys.iter().find(|(_, is_linked)| !is_linked)) {
            return Some(Job::PutKeyLink(old.clone(), new.clone()));
        }
        if self.lists_bases {
            return Some(Job::ListBases);
        }
        let waits_for_base = self.upload.is_some() || !backlog.lag(member.now).is_zero() && backlog.oldest().is_none();
        let is_round_due = self.is_overdue(member, backlog)
            || waits_for_base && member.now.since(self.listed_at) >= self.delay(member)
            || member.now >= self.maintenance_at;
        let round = (is_round_due && member.now >= self.paused_until.1).then(|| Job::ListLog(backlog.start()));
        if round.is_some() && self.background_turns == 0 {
            return round;
        }
        self.background_turns = self.background_turns.saturating_sub(1);
        let Garbage { dirs, names, .. } = &mut self.garbage;
        let part = self.upload.as_ref().map(|_| Job::PutPart);
        let deletion = || names.pop_front().map(Job::Delete).or(dirs.front().map(|_| Job::ListGarbage));
        part.or_else(deletion).or(round)
    }

    fn percent_of_lag(&self, percent: u32) -> Duration {
        self.config.lag_max / 100 * percent
    }

    /// Returns how long this member leaves an entry in the backlog.
    fn delay(&self, member: &MemberState<'_>) -> Duration {
        self.percent_of_lag(if member.is_leader { LEADER_DELAY_PERCENT } else { FOLLOWER_DELAY_PERCENT })
    }

    fn is_overdue(&self, member: &MemberState<'_>, backlog: &Backlog) -> bool {
        let bytes_max = match member.is_leader {
            true => (backlog.bytes_max() / 32).min(self.config.object_bytes as u64),
            false => backlog.bytes_max() / 4,
        };
        // The first base of a run counts only once the log has reached it.
        let holds_up_base = self
            .run
            .is_some_and(|run| run.is_own && self.first_base(&run).is_some_and(|base| base.at.index > run.end.index));
        backlog.oldest().is_some_and(|oldest| {
            self.is_flushing
                || holds_up_base
                || member.now.since(oldest) >= self.delay(member)
                || backlog.bytes() >= bytes_max
        })
    }

    /// Discards the entries that the listed segments have, and returns the upload of the next ones if it is due.
    fn log_listed(&mut self, names: &[String], member: &MemberState<'_>, backlog: &mut Backlog) -> Option<Job> {
        self.listed_at = member.now;
        let mut segments: Vec<Segment> = names.iter().filter_map(|name| Segment::parse(name)).collect();
        segments.sort_unstable();
        let differs = |it: &&Segment| backlog.digest_at(it.end.index).is_some_and(|own| own != it.digest);
        let different = segments.iter().find(differs).map(Segment::name);
        self.diverged = different.as_ref().map(|_| false);
        if let Some(name) = different.or_else(|| names.iter().find(|name| *name == DIVERGED).cloned()) {
            self.events.push(Event::Diverged(self.full_name(&name)));
            (self.upload, self.garbage) = (None, Garbage::default());
            self.paused_until.0 = member.now + self.config.lag_max;
            return None;
        }
        // An entry counts as archived only once the digest at the end of its segment has been compared.
        let (start, last, mut run) = (backlog.start(), backlog.last(), None::<Run>);
        self.is_behind = segments.iter().any(|segment| segment.end.index > last);
        for segment in segments.iter().filter(|segment| (start..=last).contains(&segment.end.index)) {
            if segment.after <= run.map_or(start, |run| run.end.index) {
                let run = run.get_or_insert(Run { since: segment.since, end: segment.end, is_own: false });
                (run.since, run.end) = (run.since.min(segment.since), run.end.max(segment.end));
            }
        }
        let has_grown = run.is_some_and(|run| run.end.index > start);
        let is_own = !has_grown && self.run.is_some_and(|run| run.is_own);
        self.run = run.map(|run| Run { is_own, ..run });
        backlog.discard_through(run.map_or(start, |run| run.end.index));
        self.lists_bases = run.is_none()
            || self.upload.is_some()
            || self.is_base_due(member, backlog)
            || member.now >= self.maintenance_at;
        let goes_first = member.is_leader || self.is_flushing;
        // After an outage all members are overdue. Followers yield to one that makes progress.
        let writes = !self.is_behind && (goes_first || !has_grown && self.is_overdue(member, backlog));
        let (entries, end, digest) = writes.then(|| backlog.oldest_entries(self.config.object_bytes as u64))??;
        let after = backlog.start();
        Some(Job::PutSegment(Segment { after, end, since: run.map_or(after, |run| run.since), digest }, entries))
    }

    fn first_base(&self, run: &Run) -> Option<&Base> {
        self.bases.iter().find(|base| base.at.index >= run.since)
    }

    fn is_base_due(&self, member: &MemberState<'_>, backlog: &Backlog) -> bool {
        let (Some(run), Some(Base { at: newest, .. })) = (self.run, self.bases.last()) else {
            return self.run.is_some();
        };
        let age = Duration::from_millis(member.unix_ms.saturating_sub(newest.unix_ms));
        let bytes_max = LOG_FACTOR_MAX * member.view.stored_bytes() + LOG_OBJECTS_MIN * self.config.object_bytes as u64;
        let is_old = age >= BASE_INTERVAL.min(self.config.retention / 4)
            || backlog.total_bytes() - self.newest_base.1 > bytes_max;
        newest.index < run.since || is_old && newest.index < member.view.applied()
    }

    /// Begins a base and the deletion of expired objects, if they are due and this member writes the log.
    fn bases_listed(&mut self, member: &MemberState<'_>, backlog: &Backlog) {
        let newest = self.bases.last().map(|base| base.at.index);
        if newest.unwrap_or_default() != self.newest_base.0 {
            self.newest_base = (newest.unwrap_or_default(), backlog.total_bytes());
        }
        let is_maintenance_due = member.now >= self.maintenance_at;
        if is_maintenance_due {
            self.maintenance_at = member.now + MAINTENANCE_INTERVAL.min(self.config.retention / 4);
        }
        let Some(run) = self.run.filter(|run| !self.is_behind && (member.is_leader || run.is_own)) else { return };
        if self.upload.is_none() && self.is_base_due(member, backlog) {
            self.events.extend(newest.filter(|newest| *newest < run.since).map(|_| Event::Gap(run.since)));
            self.upload = Some(BaseUpload::begin(member, seed::draw(self.seed, &[member.now.as_nanos()])));
        }
        // The newest expired base stays, because the oldest revisions within the retention are restored from it.
        let is_expired = |base: &&Base| {
            Duration::from_millis(member.unix_ms.saturating_sub(base.at.unix_ms)) >= self.config.retention
        };
        if let Some(kept) = self.bases.iter().rfind(is_expired).filter(|_| is_maintenance_due) {
            self.garbage = Garbage { before: kept.at.index, dirs: [BASES, LOG, PARTS].into(), names: VecDeque::new() };
        }
    }

    fn full_name(&self, name: &str) -> String {
        self.history.expect("it is known before the first request").join(name)
    }

    /// Builds the planned request. This serializes, compresses and encrypts up to one object.
    ///
    /// # Panics
    /// Panics unless [`Archiver::plan`] has just returned true.
    pub fn request(&mut self) -> Request {
        let history = self.history.expect("it is known before the first request");
        let list = |dir: &str, after: &str| Request::List { dir: history.join(dir), after: history.join(after) };
        let mut put = |name: &str, plain: &[u8], key: Option<&MasterKey>| {
            let name = history.join(name);
            let key = key.map(MasterKey::for_archive);
            Request::Put { body: seal(&name, plain, key.as_ref().map(|key| (key, &mut self.entropy))), name }
        };
        match self.job.as_mut().expect("a request is planned") {
            Job::ListLog(start) => list(LOG, &Segment::prefix(*start)),
            Job::ListBases => list(BASES, BASES),
            Job::ListGarbage => list(self.garbage.dirs[0], self.garbage.dirs[0]),
            Job::PutSegment(segment, entries) => {
                put(&segment.name(), &std::mem::take(entries).encode(), self.key.as_ref())
            }
            Job::PutPart => {
                let upload = self.upload.as_mut().expect("it has not expired since it was planned");
                let (name, plain) = upload.next_part(self.config.object_bytes);
                put(&name, plain, self.key.as_ref())
            }
            Job::PutKeyLink(old, new) => put(&key_link(old.id(), new.id()), &old.archive_secret(), Some(&*new)),
            Job::PutDiverged => put(DIVERGED, &[], self.key.as_ref()),
            Job::Delete(name) => Request::Delete { name: history.join(name) },
        }
    }

    /// Takes the result of the request: the listed names, which are none for other requests, or `None` if it failed.
    pub fn complete(&mut self, now: Instant, result: Option<Vec<String>>) {
        let (job, pause) = (self.job.take().expect("a request is in flight"), self.percent_of_lag(PAUSE_PERCENT));
        let Some(names) = result else {
            if matches!(job, Job::ListGarbage | Job::Delete(_)) {
                // What follows may be deleted only after this. The next maintenance starts over.
                self.garbage = Garbage::default();
            }
            self.paused_until.0 = now + pause;
            return;
        };
        let prefix = self.full_name("");
        let names = names.iter().filter_map(|name| name.strip_prefix(&prefix).map(String::from));
        match job {
            Job::ListLog(_) => {
                self.outcome = Some(Outcome::Log(names.collect()));
                self.paused_until.1 = now + pause;
            }
            Job::ListBases => {
                self.bases = names.filter_map(|name| Base::parse(&name)).collect();
                self.bases.sort_unstable();
                let newest = self.bases.last().map(|base| base.at.index);
                self.upload.take_if(|upload| newest >= Some(upload.base.at.index));
                (self.outcome, self.lists_bases) = (Some(Outcome::Bases), false);
            }
            Job::ListGarbage => {
                let Garbage { before, dirs, names: expired } = &mut self.garbage;
                expired.extend(names.filter(|name| index_of(name).is_some_and(|index| index < *before)));
                dirs.pop_front_if(|_| expired.is_empty());
            }
            Job::PutSegment(segment, _) => {
                (self.outcome, self.background_turns) = (Some(Outcome::Segment(segment)), BACKGROUND_TURNS);
                self.paused_until.1 = now;
            }
            Job::PutPart => {
                if let Some(BaseUpload { base, .. }) = self.upload.take_if(|upload| upload.part_stored(now)) {
                    self.events.push(Event::BaseStored(base.at));
                    self.lists_bases = true;
                }
            }
            Job::PutKeyLink(old, new) => {
                let links = self.keys.iter_mut().filter(|(key, _)| *key == old && self.key.as_ref() == Some(&new));
                links.for_each(|(_, is_linked)| *is_linked = true);
            }
            Job::PutDiverged => self.diverged = Some(true),
            Job::Delete(_) => {}
        }
    }
}
