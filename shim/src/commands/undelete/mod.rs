//! `detcd undelete`: writes former values back into a running cluster, from its history or from an archive.

mod changes;
mod history;
mod keys;
mod lineage;
mod write_back;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::api::{ReadRequest, Response, Status, read};
use detcd_core::archive::{Archive, History, Point, Target};
use detcd_core::encryption::Keyring;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::{ClusterId, Revision};
use futures_util::future::LocalBoxFuture;

use self::changes::Changes;
use self::keys::Keys;
use self::write_back::WriteBack;
use crate::archive::ArchiveReader;
use crate::client::{CallError, Client, Endpoints};
pub use crate::config::arguments::{Matching, Undelete};
use crate::config::location::Location;
use crate::os::blocking::Blocking;
use crate::os::host::Host;
use crate::os::terminal::print;
use crate::recovery::point_in_time::{Archived, describe_selected, ends_earlier, from_archive};

/// How long to wait for an archive that is behind, in steps of a second. The default lag is ten.
const CATCH_UP_SECONDS: u32 = 15;

/// The cluster and the archive.
struct Sources<'a> {
    host: &'a Host,
    endpoints: &'a Endpoints,
    client: &'a Client,
    keys: Keys,
    /// The cluster's revision at the start.
    revision: Revision,
    archive: Option<(Location, Keyring)>,
    /// Whether `--archive-url` names another history than the cluster's, in which its revisions mean nothing.
    is_foreign: bool,
    history: Option<History>,
}

/// The keys as they were.
struct Former {
    keys: Vec<KeyValue>,
    revision: Revision,
    is_archived: bool,
}

/// Runs the command, and prints its output. Returns a one-line error.
pub fn undelete(args: &Undelete) -> Result<(), String> {
    Blocking::command(async |host| run(host, args).await)
}

/// Like [`undelete`], on any host.
pub async fn run(host: &Host, args: &Undelete) -> Result<(), String> {
    run_boxed(host, args).await
}

/// Keeps the code of the future in this crate, as `Member::start_boxed` does.
fn run_boxed<'a>(host: &'a Host, args: &'a Undelete) -> LocalBoxFuture<'a, Result<(), String>> {
    Box::pin(perform(host, args))
}

async fn perform(host: &Host, args: &Undelete) -> Result<(), String> {
    if args.patterns.is_empty() || args.matching != Matching::Prefix && args.patterns.iter().any(String::is_empty) {
        return Err("undelete needs a key; usage: detcd undelete KEY... [--prefix | --glob]".into());
    } else if args.patterns.iter().any(|pattern| pattern.contains(char::REPLACEMENT_CHARACTER)) {
        return Err("an argument is not UTF-8; select binary keys with --prefix or --glob".into());
    }
    let keys = Keys::new(&args.patterns, args.matching);
    if let Some(key) = keys.namespace().filter(|_| args.target == Target::Newest) {
        return Err(format!(
            "--kubernetes-namespace: give a --time or --revision before the namespace began to terminate; \
             `detcd undelete {key} --dry-run` lists its changes"
        ));
    }
    let location =
        args.archive.as_deref().map(Location::parse).transpose().map_err(|why| format!("--archive-url: {why}"))?;
    let archive = location.zip(Some(args.keys.keyring()?));
    let endpoints = &args.client.resolve(host)?;
    let client = &endpoints.connect_any().await?;
    let first = pb::RangeRequest { key: keys.first(), count_only: true, ..Default::default() };
    let header = client.call::<pb::RangeResponse>("KV/Range", &first).await?.header.unwrap_or_default();
    let revision = header.revision;
    let mut sources = Sources { host, endpoints, client, keys, revision, archive, is_foreign: false, history: None };
    if let Some((location, keyring)) = &sources.archive {
        sources.history = sources.find_history(location, keyring, ClusterId(header.cluster_id)).await?;
        sources.is_foreign = lineage::is_foreign(location, sources.history)?;
    }
    let changes =
        if args.target == Target::Newest { Some(sources.find_deletion(args.is_dry_run).await?) } else { None };
    let deletion = changes.as_ref().and_then(Changes::last_deletion);
    let target = deletion.map_or(args.target, |deletion| Target::Revision(deletion - 1));
    let Former { keys: former, revision, is_archived } = sources.read_former(target).await?;
    // The pages need not be of one revision: each write compares its own key.
    let (current, damaged) = sources.read_current().await?;
    let existing = current.iter().map(|kv| kv.key.clone()).collect();
    if former.is_empty() {
        sources.print_remainder(changes, revision, &existing).await;
        return Err(format!("no such key existed at revision {revision}"));
    }
    let mut write_back = WriteBack::plan(args, client, former, current, &damaged).await?;
    if !args.is_dry_run {
        let failed = |error| format!("{error}; some keys may have been written; repeat with --revision {revision}");
        write_back.execute(host, client).await.map_err(failed)?;
    }
    print(write_back.report(args.is_dry_run).trim_end());
    // These may wait for the archive, so they follow the writes.
    if !is_archived && sources.archive.is_some() {
        let archived = sources.with_archive(
            |newest| newest.revision >= sources.revision.min(revision + 1),
            |it| from_archive(it, target),
        );
        print(archived.map_or_else(
            |why| format!("warning: {why}"),
            |it| format!("selected {}", describe_selected(&it.selected)),
        ));
    }
    sources.print_remainder(changes, revision, &existing).await;
    write_back.refusals()
}

/// Returns whether an error says that the member cannot read a value from disk.
fn is_damage(error: &str) -> bool {
    error.contains(Status::ValueUnreadable.message())
}

impl Sources<'_> {
    async fn changes_in_cluster(&self) -> Result<Changes, String> {
        if self.is_foreign {
            return Ok(Changes::default());
        }
        match self.read_history().await {
            // A watch does not get past a damaged value, so the archive replaces the history, as after a compaction.
            Err(why) if is_damage(&why) && self.archive.is_some() => Ok(Changes::since(self.revision)),
            changes => changes,
        }
    }

    /// Prints and returns the changes back to the last deletion.
    async fn find_deletion(&self, is_dry_run: bool) -> Result<Changes, String> {
        let mut changes = self.changes_in_cluster().await?;
        let mut hint = None;
        if changes.last_deletion().is_none() && changes.since != 1 && self.archive.is_some() {
            let compacted = changes.since;
            self.with_archive(
                |newest| newest.revision >= compacted,
                |archive| {
                    hint = archive.hint_at_other_histories();
                    changes.add_archive(archive, &self.keys)
                },
            )?;
        }
        // Writes do not wait for the archive only to show times.
        let only_lists = is_dry_run || changes.last_deletion().is_none();
        if let Some(last) = changes.last().filter(|_| only_lists && self.archive.is_some()) {
            let complete = |archive: &mut Archive<'_>| changes.complete_table(archive, &self.keys);
            if let Err(why) = self.with_archive(|newest| newest.revision >= last, complete) {
                print(format!("warning: the table may lack times and earlier changes: {why}"));
            }
        }
        changes.table().into_iter().for_each(print);
        if changes.last_deletion().is_none() {
            let more = if changes.since > 1 && self.archive.is_none() { "--archive-url, or " } else { "" };
            let since = changes.since;
            let hint = hint.or(changes.follows_gap.then(|| "the standby has missed the revisions before".into()));
            let hint = hint.map_or(String::new(), |hint| format!("; {hint}"));
            return Err(format!(
                "none of the keys was deleted since revision {since}; give {more}--revision or --time{hint}"
            ));
        }
        Ok(changes)
    }

    /// Says which deleted keys `revision` does not bring back, and where it has not looked for them.
    async fn print_remainder(&self, known: Option<Changes>, revision: Revision, existing: &BTreeSet<Bytes>) {
        let changes = if let Some(changes) = known { Ok(changes) } else { self.changes_in_cluster().await };
        let mut changes = match changes {
            Ok(changes) => changes,
            Err(why) => return print(format!("warning: other deletions are unknown: {why}")),
        };
        if changes.since != 1 && self.archive.is_some() {
            let since = changes.since;
            let scan = |archive: &mut Archive<'_>| changes.extend_back(archive, &self.keys, |it| it.since < revision);
            if let Err(why) = self.with_archive(|newest| newest.revision >= since, scan) {
                print(format!("warning: {why}"));
            }
        }
        changes.remainder(revision, existing).into_iter().for_each(print);
        if changes.since > 1 {
            let how = if self.archive.is_none() { "; give --archive-url" } else { "" };
            print(format!("deletions before revision {} were not searched{how}", changes.since));
        }
    }

    /// Reads the keys as they were, from the cluster if it still has them.
    async fn read_former(&self, target: Target) -> Result<Former, String> {
        let why = match target {
            Target::Revision(revision) if !self.is_foreign => match self.read_cluster(revision).await {
                Ok(keys) => {
                    print(format!("the keys at revision {revision}, from the cluster's history:"));
                    return Ok(Former { keys, revision, is_archived: false });
                }
                Err(error) if error.is(Status::Compacted) => format!("revision {revision} is compacted"),
                Err(error) if is_damage(&error.message) => error.into(),
                Err(error) => return Err(error.into()),
            },
            _ => "--time: only an archive has times".to_string(),
        };
        if self.archive.is_none() {
            return Err(format!("{why}; give --archive-url"));
        }
        let deadline = self.host.now() + Duration::from_secs(u64::from(CATCH_UP_SECONDS) - 1);
        let is_current = |newest: Point| match target {
            // A stamp after the time may come from a fast clock, which only later entries reveal.
            Target::Time(unix_ms) => {
                newest.revision >= self.revision || newest.unix_ms > unix_ms && self.host.now() >= deadline
            }
            Target::Revision(revision) => newest.revision >= revision,
            Target::Newest => true,
        };
        let Archived { view, selected, warnings } = self.with_archive(is_current, |archive| {
            let mut archived = from_archive(archive, target)?;
            archived.warnings.extend(ends_earlier(archive, target).filter(|_| self.is_foreign));
            let is_behind = archive.newest().is_some_and(|newest| newest.revision < self.revision);
            if is_behind && !self.is_foreign && matches!(target, Target::Time(_)) {
                archived.warnings.push("the archive is behind, so a fast clock would go unnoticed".into());
            }
            Ok(archived)
        })?;
        warnings.iter().for_each(|warning| print(format!("warning: {warning}")));
        print(format!("selected {}", describe_selected(&selected)));
        print(format!("the keys at revision {}, from the archive:", view.revision()));
        Ok(Former { keys: self.read_view(&view).await?, revision: view.revision(), is_archived: true })
    }

    async fn read_view(&self, view: &StoreView) -> Result<Vec<KeyValue>, String> {
        let page = async |request| match read::execute(view, &ReadRequest::Range(request), Default::default()) {
            Ok(Response::Range(page)) => Ok(page),
            other => Err(format!("cannot read the keys: {other:?}")),
        };
        self.keys.read(0, page).await
    }

    async fn read_cluster(&self, revision: Revision) -> Result<Vec<KeyValue>, CallError> {
        self.keys.read(revision, async |request| self.client.call("KV/Range", &request).await).await
    }

    /// Reads the keys as they are. Also returns those whose values are damaged, and therefore left empty.
    async fn read_current(&self) -> Result<(Vec<KeyValue>, BTreeSet<Bytes>), CallError> {
        let range = async |request: &pb::RangeRequest| self.client.call::<pb::RangeResponse>("KV/Range", request).await;
        let mut damaged = BTreeSet::new();
        let page = async |request: pb::RangeRequest| {
            let mut page = match range(&request).await {
                Err(error) if is_damage(&error.message) => {
                    range(&pb::RangeRequest { keys_only: true, ..request }).await?
                }
                page => return page,
            };
            for kv in &mut page.kvs {
                let get = pb::RangeRequest { key: kv.key.clone(), ..Default::default() };
                match range(&get).await {
                    Ok(found) => found.kvs.into_iter().for_each(|whole| *kv = whole),
                    Err(error) if is_damage(&error.message) => _ = damaged.insert(get.key),
                    Err(error) => return Err(error),
                }
            }
            Ok(page)
        };
        let current = self.keys.read(0, page).await?;
        Ok((current, damaged))
    }

    /// Opens the history that was named, or else the cluster's. It waits a while for the latter to be current.
    fn with_archive<T>(
        &self,
        is_current: impl Fn(Point) -> bool,
        work: impl FnOnce(&mut Archive<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let (location, keyring) = self.archive.as_ref().expect("the caller has checked");
        let blocking = &Blocking::new()?;
        let reader = ArchiveReader::new(blocking, location)?;
        if self.is_foreign {
            return work(&mut reader.open_only(keyring)?);
        }
        let own = self.history.map(|own| own.newest_branch(&reader.histories));
        let Some(history) = own.filter(|own| reader.histories.contains(own)) else {
            let others = reader.describe_histories()?;
            return Err(format!("the archive lacks this cluster's history; to use another, give one of {others}"));
        };
        let mut seconds = 0..CATCH_UP_SECONDS;
        loop {
            let mut archive = Archive::open(&reader, history, keyring)?;
            if archive.is_shared() {
                return Err(format!(
                    "two clusters have written to the archive; name its subdirectory {history}, and give --revision"
                ));
            }
            let newest = archive.spans().last().map(|span| span.last).unwrap_or_default();
            if is_current(newest) {
                return work(&mut archive);
            } else if seconds.next().is_none() {
                let end = newest.revision;
                return Err(format!(
                    "the archive is behind, and ends at revision {end}; give that or an earlier --revision"
                ));
            }
            blocking.run(self.host.sleep(Duration::from_secs(1)));
        }
    }
}
