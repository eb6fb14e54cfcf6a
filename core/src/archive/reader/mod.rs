//! Restores and verifies an archive. Every object is untrusted, and the state digest is compared after each segment.

mod listing;
mod locked;
mod replay;
mod select;
mod term;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use self::listing::{list, list_catalog};
use self::replay::Replay;
pub use self::select::{ReadError, Selected};
use super::catalog::{Break, Catalog, Chain, Goal, Span};
use super::names::{Base, DIVERGED, History, KEYS, KeyLink, Point, Segment};
use super::object::{self, Entries, Unusable, archive_keys};
use super::requests::{Contents, MISSING};
use super::timeline::Stamps;
use crate::config::NodeConfig;
use crate::encryption::{Keyring, MasterKey};
use crate::snapshot::SnapshotLoader;
use crate::state_machine::{StateMachine, StoreView};
use crate::types::{ClusterId, LogIndex, NodeId};
use crate::values::spool::spool;

const TWO_CLUSTERS: &str = "two clusters with one identity have written here, so the last revisions may be either's";

/// The contents of objects, in the order of their names, or the store's error.
pub type Fetched<'a> = Box<dyn Iterator<Item = Result<Contents, String>> + 'a>;

/// Synchronous read access to an object store.
pub trait Objects {
    /// Returns all histories in the store.
    fn histories(&self) -> Vec<History>;

    /// Returns the names of all objects below a directory, at any depth.
    ///
    /// # Errors
    /// Returns the store's error.
    fn list(&self, dir: &str) -> Result<Vec<String>, String>;

    /// Like [`Objects::list`], with a listing that starts after the name `after`. It may stop after `enough` names.
    ///
    /// # Errors
    /// Returns the store's error.
    fn list_after(&self, dir: &str, after: &str, enough: usize) -> Result<Vec<String>, String> {
        Ok(self.list(dir)?.into_iter().filter(|name| name.as_str() > after).take(enough).collect())
    }

    /// Returns the settings by which a state from this store is kept within memory, if any. Only those of value files
    /// count.
    fn placement(&self) -> Option<NodeConfig> {
        None
    }

    /// Reads objects. They are named all at once, so that the store can read ahead.
    fn fetch(&self, names: Vec<String>) -> Fetched<'_>;
}

impl Objects for BTreeMap<String, Bytes> {
    fn histories(&self) -> Vec<History> {
        let dirs: BTreeSet<&str> = self.keys().filter_map(|name| name.split('/').next()).collect();
        dirs.into_iter().filter_map(History::parse).collect()
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        Ok(self.range(format!("{dir}/")..format!("{dir}0")).map(|(name, _)| name.clone()).collect())
    }

    fn fetch(&self, names: Vec<String>) -> Fetched<'_> {
        Box::new(names.into_iter().map(|name| Ok(self.get(&name).cloned().ok_or(MISSING))))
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

/// Receives the state after each entry that has made a revision.
type Visit<'a> = &'a mut dyn FnMut(&StoreView);

/// Receives the contents of a segment. An error makes the segment unusable.
type TakeSegment<'a> = &'a mut dyn FnMut(&Segment, Entries) -> Result<(), String>;

/// One history of an archive. Objects that turn out to be unusable are left out from then on.
pub struct Archive<'a> {
    objects: &'a dyn Objects,
    history: History,
    keyring: Keyring,
    catalog: Catalog,
    stamps: Stamps,
    problems: Vec<Problem>,
    /// The full names of the objects that the keys do not open, and the runs that have such a segment.
    locked: BTreeSet<String>,
    locked_runs: BTreeSet<LogIndex>,
    has_tried_keys: bool,
}

impl<'a> Archive<'a> {
    /// Lists a history, and obtains the former keys that those of `keyring` open.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn open(objects: &'a dyn Objects, history: History, keyring: &Keyring) -> Result<Archive<'a>, String> {
        let mut archive = Archive {
            objects,
            history,
            keyring: archive_keys(keyring),
            catalog: list_catalog(objects, history)?,
            stamps: Stamps::new(),
            problems: Vec::new(),
            locked: BTreeSet::new(),
            locked_runs: BTreeSet::new(),
            has_tried_keys: false,
        };
        if !archive.keyring.previous.is_empty() {
            archive.follow_key_links()?;
        }
        Ok(archive)
    }

    /// Follows the links of all histories, because release 0.3.0 stored them only in the cluster's current one.
    fn follow_key_links(&mut self) -> Result<(), String> {
        let mut links = Vec::new();
        for history in self.objects.histories() {
            let names = list(self.objects, history, KEYS)?;
            links.extend(names.iter().filter_map(|name| Some((history, KeyLink::parse(name)?))));
        }
        links.sort_by_key(|(history, _)| *history != self.history);
        let adds_key =
            |keyring: &Keyring, link: &KeyLink| keyring.get(link.new).is_ok() && keyring.get(link.old).is_err();
        while let Some(at) = links.iter().position(|(_, link)| adds_key(&self.keyring, link)) {
            let (history, link) = links.remove(at);
            let mut key = None;
            self.read(vec![history.join(&link.name())], &mut |plain| {
                key = Some(MasterKey::of_archive_secret(link.old, &plain).ok_or("it holds no key")?);
                Ok(())
            })?;
            self.keyring.previous.extend(key);
        }
        Ok(())
    }

    /// Returns whether two clusters have written to the history.
    pub fn is_shared(&self) -> bool {
        self.catalog.is_diverged || self.catalog.is_closed
    }

    /// Returns the end of the first segment, if the oldest base is later. Such segments are never read.
    pub fn first_without_base(&self) -> Option<Point> {
        self.catalog.first_without_base
    }

    /// Returns whether the log is deleted up to the oldest base, as retention leaves it.
    pub fn has_expired(&self) -> bool {
        self.catalog.is_trimmed && self.catalog.first_without_base.is_none()
    }

    /// Returns where to look for what precedes this history, if the archive has others.
    pub fn hint_at_other_histories(&self) -> Option<String> {
        let others = self.objects.histories().into_iter().filter(|other| other.trunk() != self.history.trunk());
        let names: Vec<String> = others.map(|other| other.to_string()).collect();
        (!names.is_empty()).then(|| {
            format!("for the time before a restore or a forced cluster, name the subdirectory {}", names.join(" or "))
        })
    }

    /// Returns a warning if the history has diverged, and the operator has let the cluster continue in a new branch.
    pub fn caveat(&self) -> Option<&'static str> {
        (self.catalog.is_closed && !self.catalog.is_diverged).then_some(TWO_CLUSTERS)
    }

    /// Returns whether the log is lost or not listed from the newest base on, so that later revisions may be missing.
    pub fn lacks_log(&self) -> bool {
        self.catalog.beyond_log.is_some()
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
        problems.extend(self.catalog.beyond_log.map(|base| {
            let what = format!(
                "the log is lost or not listed from the base at revision {} on, so later revisions may be missing",
                base.revision
            );
            problem(&format!("{}-*", Segment::prefix(base.index)), &what)
        }));
        problems
            .extend(self.catalog.strays.iter().map(|name| problem(name, "it is foreign: detcd writes no such name")));
        problems.extend(self.catalog.is_diverged.then(|| problem(DIVERGED, TWO_CLUSTERS)));
        problems
    }

    /// Reads every object, and replays the whole log. Afterwards [`Archive::problems`] is complete.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn verify(&mut self) -> Result<(), String> {
        let mut unread: BTreeSet<Segment> = self.catalog.segments.iter().copied().collect();
        for base in self.catalog.bases.clone() {
            let replayed = self.replay_to_next_base(base, &mut |_| {})?;
            for segment in replayed.iter().flat_map(|chain| &chain.segments) {
                unread.remove(segment);
            }
        }
        for segment in unread {
            if self.catalog.segments.binary_search(&segment).is_ok() {
                self.read_segments(&[segment], &mut |_, _| Ok(()))?;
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
            let chain = Chain::new(base, &self.catalog.segments, |point| next.is_none_or(|next| point.index < next));
            if self.replay(&chain, Goal::Newest, visit)?.is_some() {
                return Ok(Some(chain));
            }
        }
        Ok(None)
    }

    /// Replays a chain. Returns `None` if it had to remove one of its objects.
    fn replay(&mut self, chain: &Chain, goal: Goal, visit: Visit<'_>) -> Result<Option<Replay>, String> {
        let Some(state) = self.load(chain.base)? else {
            self.catalog.bases.retain(|base| *base != chain.base);
            self.leave_out_locked()?;
            return Ok(None);
        };
        let mut replay = Replay::new(state, goal, self.tool_config());
        let is_whole = self.read_segments(&chain.segments, &mut |segment, it| replay.apply(segment, &it, visit))?;
        replay.spool_error.take().map_or(Ok(is_whole.then_some(replay)), Err)
    }

    /// Passes segments to `take`. At the first unusable one, it removes that and returns false.
    fn read_segments(&mut self, segments: &[Segment], take: TakeSegment<'_>) -> Result<bool, String> {
        let names = segments.iter().map(|segment| self.history.join(&segment.name())).collect();
        let mut done = 0;
        let is_whole = self.read(names, &mut |plain| {
            take(&segments[done], Entries::decode(plain, &segments[done])?).map(|()| done += 1)
        })?;
        if !is_whole {
            self.catalog.segments.retain(|segment| *segment != segments[done]);
            if self.locked.contains(&self.history.join(&segments[done].name())) {
                self.locked_runs.insert(segments[done].since);
                self.leave_out_locked()?;
            }
        }
        Ok(is_whole)
    }

    fn tool_config(&self) -> NodeConfig {
        let defaults = NodeConfig::with_etcd_defaults(ClusterId(0), NodeId(0), Vec::new(), 0);
        self.objects.placement().iter().fold(defaults, NodeConfig::with_value_files_of)
    }

    fn load(&mut self, base: Base) -> Result<Option<StateMachine>, String> {
        let names = base.object_names().map(|name| self.history.join(&name)).collect();
        let mut loader = SnapshotLoader::new();
        let config = self.tool_config();
        let mut spooled = Ok(());
        let is_whole = self.read(names, &mut |plain| {
            loader.feed(&plain).map_err(|error| error.to_string())?;
            spooled = loader.store_to_place().map_or(Ok(()), |store| spool(&config, store));
            spooled.clone()
        })?;
        // That is no fault of the archive, so no older base must be used instead.
        spooled.map_err(|error| format!("cannot write a temporary file: {error}"))?;
        if !is_whole {
            return Ok(None);
        }
        let is_named = |view: &StoreView| {
            (History::of(view), view.applied(), view.revision())
                == (Some(self.history.trunk()), base.at.index, base.at.revision)
        };
        let what = match loader.finish() {
            Ok((_, state)) if is_named(state.as_view()) => return Ok(Some(state)),
            Ok(_) => "it is foreign: it holds another state than its name says".to_string(),
            Err(error) => error.to_string(),
        };
        self.problems.push(Problem { object: self.history.join(&base.name()), what });
        Ok(None)
    }

    /// Returns whether an error is that of one object, and not the store's.
    fn serves_other_than(&self, failed: &str) -> bool {
        let names = self.catalog.segments.iter().map(Segment::name).chain(self.catalog.bases.iter().map(Base::name));
        let other = names.map(|name| self.history.join(&name)).find(|name| name != failed);
        self.objects.fetch(Vec::from_iter(other)).any(|fetched| matches!(fetched, Ok(Ok(_))))
    }

    /// Passes the contents of objects to `take`. At the first unusable one, it notes the problem and returns false.
    fn read(&mut self, names: Vec<String>, take: &mut dyn FnMut(Bytes) -> Result<(), String>) -> Result<bool, String> {
        for (name, fetched) in names.iter().zip(self.objects.fetch(names.clone())) {
            let fetched = match fetched {
                Err(error) if !self.serves_other_than(name) => return Err(error),
                // The store may have recovered just now.
                Err(error) => self.objects.fetch(vec![name.clone()]).next().unwrap_or(Err(error)),
                fetched => fetched,
            };
            let body = fetched.and_then(|contents| Ok(contents?));
            let plain = body.map_err(Unusable::from).and_then(|it| object::open(name, &it, &self.keyring));
            if let Err(Unusable { what, is_locked }) = plain.and_then(|plain| Ok(take(plain)?)) {
                self.locked.extend(is_locked.then(|| name.clone()));
                self.problems.push(Problem { object: name.clone(), what });
                return Ok(false);
            }
        }
        Ok(true)
    }
}
