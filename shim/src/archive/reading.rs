//! Synchronous access to an archive, for the subcommands.

use std::collections::VecDeque;
use std::time::Duration;

use detcd_core::NodeConfig;
use detcd_core::archive::{Archive, Fetched, History, Objects};
use detcd_core::encryption::Keyring;
use detcd_core::types::{ClusterId, NodeId};
use tokio::sync::oneshot;

use super::directory::UNFINISHED;
use super::store::Store;
use crate::config::location::Location;
use crate::disk::value_files::for_tool;
use crate::logging::progress::Progress;
use crate::os::blocking::Blocking;

/// The number of objects that are read ahead. A day has thousands of small segments.
const READS_IN_FLIGHT: usize = 8;
const RETRY_TIMEOUT: Duration = Duration::from_mins(5);

/// An archive with all its histories, or the directory of one.
pub(crate) struct ArchiveReader<'a> {
    blocking: &'a Blocking,
    store: Store,
    /// The directory that has the histories.
    pub root: Location,
    all: Vec<History>,
    /// All of them, or the one that was named.
    pub histories: Vec<History>,
    /// The settings by which a state is kept within memory.
    pub placement: NodeConfig,
}

/// Formats a Unix time in milliseconds as `--time` accepts it.
pub(crate) fn format_time(unix_ms: u64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(unix_ms.try_into().unwrap_or(i64::MAX));
    time.map_or_else(|| "an invalid time".into(), |time| time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
}

impl<'a> ArchiveReader<'a> {
    /// Finds the histories at `location`. It is an error if there is none.
    pub fn new(blocking: &'a Blocking, location: &Location) -> Result<ArchiveReader<'a>, String> {
        let reader = ArchiveReader::find(blocking, location, RETRY_TIMEOUT)?;
        if reader.histories.is_empty() { Err(format!("there is no archive at {location}")) } else { Ok(reader) }
    }

    /// Finds the histories at `location`, if any. Each request is retried for `retry_timeout`.
    pub fn find(blocking: &'a Blocking, location: &Location, retry_timeout: Duration) -> Result<Self, String> {
        let (root, named) = location.split_history().unzip();
        let root = root.unwrap_or_else(|| location.clone());
        let store = Store::open(&blocking.host, &root, retry_timeout)?;
        let all = blocking.run(store.histories())?;
        let mut histories = all.clone();
        histories.retain(|history| named.is_none_or(|named| named == *history));
        let placement = for_tool(NodeConfig::with_etcd_defaults(ClusterId(0), NodeId(0), Vec::new(), 0), None);
        Ok(ArchiveReader { blocking, store, root, all, histories, placement })
    }

    /// Opens the newest branch of the only history. Of several, the newest need not be the right one: a cluster that
    /// has lost its data begins a history, too.
    pub fn open_only(&self, keyring: &Keyring) -> Result<Archive<'_>, String> {
        if self.histories.iter().all(|other| other.trunk() == self.histories[0].trunk()) {
            let branches = self.histories.iter().map(|history| Archive::open(self, *history, keyring));
            let mut branches = branches.collect::<Result<Vec<_>, String>>()?;
            let last = branches.pop().expect("there is a history");
            // After a rollback, release 0.3.0 continues the first branch.
            let end_ms = |archive: &Archive<'_>| archive.newest().map(|point| point.unix_ms);
            if branches.iter().all(|earlier| end_ms(earlier) <= end_ms(&last)) {
                return Ok(last);
            }
        }
        Err(format!("the archive has several histories; give one of {}", self.describe_histories()?))
    }

    /// Returns the first branch of the history of a standby of `source`. After a new seed, that is the newest one.
    pub fn standby_of(&self, source: ClusterId, keyring: &Keyring) -> Result<Option<History>, String> {
        let mut found = Vec::new();
        for history in &self.histories {
            let mut archive = Archive::open(self, *history, keyring)?;
            if archive.standby_source()? == Some(source) {
                found.push((archive.newest().unwrap_or_default().unix_ms, history.trunk()));
            }
        }
        Ok(found.into_iter().max().map(|(_, history)| history))
    }

    /// Lists the URLs of the histories, with their newest points.
    pub fn describe_histories(&self) -> Result<String, String> {
        let keyring = &Keyring::default();
        let describe = |history: &History| {
            let newest = Archive::open(self, *history, keyring)?.newest().unwrap_or_default();
            Ok(format!("{}/{history} (revision {} at {})", self.root, newest.revision, format_time(newest.unix_ms)))
        };
        Ok(self.histories.iter().map(describe).collect::<Result<Vec<_>, String>>()?.join(", "))
    }
}

impl Objects for ArchiveReader<'_> {
    fn histories(&self) -> Vec<History> {
        self.all.clone()
    }

    fn placement(&self) -> Option<NodeConfig> {
        Some(self.placement.clone())
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        self.list_after(dir, dir, usize::MAX)
    }

    fn list_after(&self, dir: &str, after: &str, enough: usize) -> Result<Vec<String>, String> {
        let mut names: Vec<String> = Vec::new();
        while names.len() < enough {
            let (page, has_more) = self.blocking.run(self.store.list(dir, names.last().map_or(after, |last| last)))?;
            names.extend(page.into_iter().map(|(name, _)| name));
            if !has_more {
                break;
            }
        }
        names.retain(|name| !name.ends_with(UNFINISHED));
        Ok(names)
    }

    fn fetch(&self, names: Vec<String>) -> Fetched<'_> {
        let what = if names.first().is_some_and(|name| name.contains("/log/")) {
            "replaying the log"
        } else {
            "loading a base"
        };
        let mut progress = Progress::new(&self.blocking.host, what, names.len() as u64);
        let (mut names, mut reads) = (names.into_iter(), VecDeque::new());
        Box::new(std::iter::from_fn(move || {
            self.blocking.run(async {
                for name in names.by_ref().take(READS_IN_FLIGHT - reads.len()) {
                    let (store, (done, result)) = (self.store.clone(), oneshot::channel());
                    let task = self.blocking.host.spawn(async move { drop(done.send(store.get(&name).await)) });
                    reads.push_back((task, result));
                }
                let (_task, result) = reads.pop_front()?;
                progress.advance(1);
                Some(result.await.unwrap_or_else(|error| Err(error.to_string())))
            })
        }))
    }
}
