//! Synchronous access to an archive, for the subcommands.

use std::collections::VecDeque;

use detcd_core::archive::{Archive, Fetched, History, Objects};
use detcd_core::encryption::Keyring;
use detcd_core::types::ClusterId;
use tokio::sync::oneshot;

use super::directory::UNFINISHED;
use super::store::{Location, Store};
use crate::commands::progress::Progress;
use crate::runtime::blocking::Blocking;

/// The number of objects that are read ahead. A day has thousands of small segments.
const READS_IN_FLIGHT: usize = 8;
const RETRIES: usize = 4;

/// An archive with all its histories, or the directory of one.
pub(crate) struct ArchiveReader<'a> {
    blocking: &'a Blocking,
    store: Store,
    /// The directory that has the histories.
    pub root: Location,
    pub histories: Vec<History>,
}

/// Formats a Unix time in milliseconds as `--time` accepts it.
pub(crate) fn format_time(unix_ms: u64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(unix_ms.try_into().unwrap_or(i64::MAX));
    time.map_or_else(|| "an invalid time".into(), |time| time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
}

impl<'a> ArchiveReader<'a> {
    /// Finds the histories at `location`. It is an error if there is none.
    pub fn new(blocking: &'a Blocking, location: &Location) -> Result<ArchiveReader<'a>, String> {
        let (root, named) = location.split_history().unzip();
        let root = root.unwrap_or_else(|| location.clone());
        let store = Store::open(&blocking.host, &root, RETRIES)?;
        let mut histories = blocking.run(store.histories())?;
        histories.retain(|history| named.is_none_or(|named| named == *history));
        if histories.is_empty() {
            return Err(format!("there is no archive at {location}"));
        }
        Ok(ArchiveReader { blocking, store, root, histories })
    }

    /// Opens the only history, or the only one of `cluster_id`. The newest need not be the right one: a cluster that has
    /// lost its data begins a history, too.
    pub fn open_only(&self, keyring: &Keyring, cluster_id: Option<ClusterId>) -> Result<Archive<'_>, String> {
        let own: Vec<History> = self.histories.iter().copied().filter(|it| Some(it.cluster_id) == cluster_id).collect();
        if let ([history], _) | (_, [history]) = (&self.histories[..], &own[..]) {
            return Archive::open(self, *history, keyring);
        }
        let describe = |history: &History| {
            let newest = Archive::open(self, *history, keyring)?.newest().unwrap_or_default();
            Ok(format!("{}/{history} (revision {} at {})", self.root, newest.revision, format_time(newest.unix_ms)))
        };
        let described = self.histories.iter().map(describe).collect::<Result<Vec<_>, String>>()?;
        Err(format!("the archive has several histories; give one of {}", described.join(", ")))
    }
}

impl Objects for ArchiveReader<'_> {
    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        let mut names = self.blocking.run(self.store.list(dir, dir, usize::MAX))?;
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
