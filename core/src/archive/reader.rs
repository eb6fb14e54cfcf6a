//! Restores and verifies an archive. Every object is untrusted, and the state digest is compared after each segment.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use super::catalog::{Break, Catalog, Chain, Span, Target};
use super::names::{BASES, Base, DIVERGED, History, KEYS, LOG, Point, Segment, parse_key_link, short};
use super::object::{self, Entries};
use crate::config::{CLUSTER_VERSION, NodeConfig};
use crate::encryption::{Keyring, MasterKey};
use crate::node::{compression_backlog_bytes, decode_supported};
use crate::snapshot::SnapshotLoader;
use crate::state_machine::{Asker, Compressor, StateMachine, StoreView};
use crate::types::{NodeId, Revision};

/// The contents of objects, in the order of their names: `None` for one that does not exist, or the store's error.
pub type Fetched<'a> = Box<dyn Iterator<Item = Result<Option<Bytes>, String>> + 'a>;

/// Synchronous read access to an object store.
pub trait Objects {
    /// Returns the names of all objects below a directory, at any depth.
    ///
    /// # Errors
    /// Returns the store's error.
    fn list(&self, dir: &str) -> Result<Vec<String>, String>;

    /// Reads objects. They are named all at once, so that the store can read ahead.
    fn fetch(&self, names: Vec<String>) -> Fetched<'_>;
}

impl Objects for BTreeMap<String, Bytes> {
    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        Ok(self.range(format!("{dir}/")..format!("{dir}0")).map(|(name, _)| name.clone()).collect())
    }

    fn fetch(&self, names: Vec<String>) -> Fetched<'_> {
        Box::new(names.into_iter().map(|name| Ok(self.get(&name).cloned())))
    }
}

/// An object that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Its full name.
    pub object: String,
    /// What is wrong with it.
    pub what: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.what)
    }
}

/// The reason why a state could not be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The store has failed.
    Store(String),
    /// The archive does not have that state.
    Unavailable {
        /// The cause, with the object if one is at fault.
        why: String,
        /// The last revision before it that can be restored.
        last: Option<Revision>,
    },
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Store(why) | ReadError::Unavailable { why, last: None } => f.write_str(why),
            ReadError::Unavailable { why, last: Some(last) } => {
                write!(f, "{why}; the last revision that can be restored is {last}")
            }
        }
    }
}

/// Receives the state after each entry that has made a revision, and a Unix time in milliseconds by which it had.
type Visit<'a> = &'a mut dyn FnMut(&StoreView, u64);

/// One history of an archive. Objects that turn out to be unusable are left out from then on.
pub struct Archive<'a> {
    objects: &'a dyn Objects,
    history: History,
    keyring: Keyring,
    catalog: Catalog,
    problems: Vec<Problem>,
}

impl<'a> Archive<'a> {
    /// Lists a history, and obtains the former keys that those of `keyring` open.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn open(objects: &'a dyn Objects, history: History, keyring: &Keyring) -> Result<Archive<'a>, String> {
        let list = |dir: &str| -> Result<Vec<String>, String> {
            let prefix = history.join("");
            let names = objects.list(&history.join(dir))?;
            Ok(names.iter().filter_map(|name| name.strip_prefix(&prefix).map(String::from)).collect())
        };
        let catalog = Catalog::new([list(BASES)?, list(LOG)?].concat());
        let previous = keyring.active.iter().chain(&keyring.previous).map(MasterKey::for_archive).collect();
        let keyring = Keyring { active: None, previous, ..*keyring };
        let mut archive = Archive { objects, history, keyring, catalog, problems: Vec::new() };
        let mut links: Vec<_> =
            list(KEYS)?.into_iter().filter_map(|name| Some((parse_key_link(&name)?, name))).collect();
        let has = |archive: &Archive<'_>, id| archive.keyring.get(id).is_ok();
        while let Some(at) = links.iter().position(|((old, new), _)| has(&archive, *new) && !has(&archive, *old)) {
            let ((old, _), name) = links.swap_remove(at);
            let mut key = None;
            archive.read(vec![name], &mut |plain| {
                key = Some(MasterKey::of_archive_secret(old, &plain).ok_or("it holds no key")?);
                Ok(())
            })?;
            archive.keyring.previous.extend(key);
        }
        Ok(archive)
    }

    /// Returns the restorable ranges, oldest first.
    pub fn spans(&self) -> Vec<Span> {
        self.catalog.spans()
    }

    /// Returns the newest point of any object. It is not restorable if its base or an earlier segment is missing.
    pub fn newest(&self) -> Option<Point> {
        self.catalog.newest
    }

    /// Returns the unusable objects that have been found so far, and those that the listing shows to be wrong.
    pub fn problems(&self) -> Vec<Problem> {
        let problem = |name: &str, what: &str| Problem { object: self.history.join(name), what: what.into() };
        let mut problems = self.problems.clone();
        for span in self.spans() {
            let Some(Break::Missing { first, last }) = span.then else { continue };
            let prefix = Segment::prefix(last);
            if !self.problems.iter().any(|known| known.object.starts_with(&self.history.join(&prefix))) {
                problems
                    .push(problem(&format!("{prefix}-*"), &format!("it is missing, with entries {first} to {last}")));
            }
        }
        problems
            .extend(self.catalog.strays.iter().map(|name| problem(name, "it is foreign: detcd writes no such name")));
        let diverged = "two clusters with one identity have written here, so archiving has stopped";
        problems.extend(self.catalog.is_diverged.then(|| problem(DIVERGED, diverged)));
        problems
    }

    /// Restores a state. If an object is unusable, it tries an overlapping segment or an older base.
    ///
    /// # Errors
    /// Fails if the store does, or if no usable objects lead to that state.
    pub fn restore(&mut self, target: Target) -> Result<StoreView, ReadError> {
        let known = self.problems.len();
        while let Some(chain) = self.catalog.chain_to(target) {
            if let Some(view) = self.replay(&chain, target, &mut |_, _| {}).map_err(ReadError::Store)? {
                return Ok(view);
            }
        }
        let before = self.catalog.span_before(target);
        let why = match (self.problems.get(known), before.as_ref().map(|span| &span.then), self.spans().first()) {
            (Some(problem), ..) => problem.to_string(),
            (_, Some(Some(missing @ Break::Missing { .. })), _) => self.history.join(&missing.to_string()),
            (_, Some(Some(Break::Gap)), _) => "the archive has a gap there, or no base after one".into(),
            (_, Some(None), _) => "the archive ends earlier".into(),
            (_, None, Some(oldest)) => format!("the archive begins later, at revision {}", oldest.bases[0].revision),
            (_, None, None) => format!("{} has no base", self.history.join(BASES)),
        };
        Err(ReadError::Unavailable { why, last: before.map(|span| span.last.revision) })
    }

    /// Reads every object, and replays the whole log. Afterwards [`Archive::problems`] is complete.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn verify(&mut self) -> Result<(), String> {
        let mut unread: BTreeSet<Segment> = self.catalog.segments.iter().copied().collect();
        for base in self.catalog.bases.clone() {
            let replayed = self.replay_to_next_base(base, &mut |_, _| {})?;
            for segment in replayed.iter().flat_map(|chain| &chain.segments) {
                unread.remove(segment);
            }
        }
        for segment in unread {
            let is_known = |it: &Segment| self.catalog.segments.binary_search(it).is_ok();
            if is_known(&segment) && !self.read(vec![segment.name()], &mut |_| Ok(()))? {
                self.catalog.segments.retain(|other| *other != segment);
            }
        }
        Ok(())
    }

    /// Replays the log from the base at `at` up to the next one, and shows `visit` each new revision. Revisions may be
    /// shown twice.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn scan(&mut self, at: Point, visit: Visit<'_>) -> Result<(), String> {
        let base = self.catalog.bases.iter().find(|base| base.at == at).copied();
        base.map_or(Ok(()), |base| self.replay_to_next_base(base, visit).map(drop))
    }

    /// Returns the chain that was replayed, or `None` if the base is unusable.
    fn replay_to_next_base(&mut self, base: Base, visit: Visit<'_>) -> Result<Option<Chain>, String> {
        let next = self.catalog.bases.iter().find(|next| **next > base).map(|next| next.at.index);
        while self.catalog.bases.contains(&base) {
            let chain = self.catalog.chain(base, |point| next.is_none_or(|next| point.index < next));
            if self.replay(&chain, Target::Newest, visit)?.is_some() {
                return Ok(Some(chain));
            }
        }
        Ok(None)
    }

    /// Replays a chain, and returns the state at `target`. Returns `None` if it had to remove one of its objects.
    fn replay(&mut self, chain: &Chain, target: Target, visit: Visit<'_>) -> Result<Option<StoreView>, String> {
        let Some(state) = self.load(chain.base)? else {
            self.catalog.bases.retain(|base| *base != chain.base);
            return Ok(None);
        };
        let (mut replay, mut done) = (Replay::new(state, target), 0);
        let names = chain.segments.iter().map(Segment::name).collect();
        if self.read(names, &mut |plain| replay.apply(&chain.segments[done], plain, visit).map(|()| done += 1))? {
            return Ok(Some(replay.found.unwrap_or_else(|| replay.state.view())));
        }
        self.catalog.segments.retain(|segment| *segment != chain.segments[done]);
        Ok(None)
    }

    fn load(&mut self, base: Base) -> Result<Option<StateMachine>, String> {
        let names = (0..base.parts).map(|number| base.part_name(number)).chain([base.name()]).collect();
        let mut loader = SnapshotLoader::new();
        if !self.read(names, &mut |plain| loader.feed(&plain).map_err(|error| error.to_string()))? {
            return Ok(None);
        }
        let is_named = |view: &StoreView| {
            (History::of(view), view.applied(), view.revision())
                == (Some(self.history), base.at.index, base.at.revision)
        };
        let what = match loader.finish() {
            Ok((_, state)) if is_named(state.as_view()) => return Ok(Some(state)),
            Ok(_) => "it is foreign: it holds another state than its name says".to_string(),
            Err(error) => error.to_string(),
        };
        self.problems.push(Problem { object: self.history.join(&base.name()), what });
        Ok(None)
    }

    /// Passes the contents of objects to `take`. At the first unusable one, it notes the problem and returns false.
    fn read(&mut self, names: Vec<String>, take: &mut dyn FnMut(Bytes) -> Result<(), String>) -> Result<bool, String> {
        let names: Vec<String> = names.iter().map(|name| self.history.join(name)).collect();
        for (name, fetched) in names.iter().zip(self.objects.fetch(names.clone())) {
            let plain = fetched?.ok_or("it is missing".into()).and_then(|it| object::open(name, &it, &self.keyring));
            if let Err(what) = plain.and_then(&mut *take) {
                self.problems.push(Problem { object: name.clone(), what });
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A state to which segments are being applied.
struct Replay {
    state: StateMachine,
    target: Target,
    /// The state at the target, once it has been passed. The rest of the segment is applied to compare its digest.
    found: Option<StoreView>,
    /// Values are compressed as by a member with these settings, so that the state takes as little memory.
    config: NodeConfig,
    compressor: Compressor,
}

impl Replay {
    fn new(state: StateMachine, target: Target) -> Replay {
        let config = NodeConfig::with_etcd_defaults(state.as_view().cluster_id(), NodeId(0), Vec::new(), 0);
        Replay { state, target, found: None, compressor: Compressor::new(config.compress_value_bytes_min), config }
    }

    fn apply(&mut self, segment: &Segment, plain: Bytes, visit: Visit<'_>) -> Result<(), String> {
        let invalid = "its entries are invalid";
        let Entries { times, entries } = Entries::decode(plain).ok_or(invalid)?;
        let (mut times, applied) = (times.into_iter().peekable(), self.state.applied());
        for entry in entries.iter().skip_while(|entry| entry.index <= applied) {
            while times.next_if(|(index, _)| *index < entry.index).is_some() {}
            let (_, unix_ms) = times.peek().filter(|_| entry.index == self.state.applied().next()).ok_or(invalid)?;
            let command =
                decode_supported(entry, self.state.as_view(), CLUSTER_VERSION).map_err(|it| it.to_string())?;
            let revision = self.state.as_view().revision();
            let is_late = matches!(self.target, Target::Time(limit) if *unix_ms > limit);
            let may_pass = self.found.is_none() && (is_late || self.target == Target::Revision(revision));
            let before = may_pass.then(|| self.state.view());
            self.state.apply_for(entry.index, &command, Asker::IsElsewhere);
            let is_new = self.state.as_view().revision() > revision;
            if is_new {
                visit(self.state.as_view(), *unix_ms);
            }
            if may_pass && (is_late || is_new) {
                self.found = before;
            }
        }
        let end = (self.state.applied(), self.state.as_view().revision(), short(self.state.digest()));
        if end != (segment.end.index, segment.end.revision, segment.digest) {
            return Err("it is foreign: its entries do not lead to the state that its name says".into());
        }
        if let Some(bytes) = compression_backlog_bytes(&self.config, &self.state).filter(|_| self.found.is_none()) {
            self.state.compress(&mut self.compressor, bytes);
        }
        Ok(())
    }
}
