//! What the archive says of a cluster that is about to be bootstrapped or forced. It may hold writes that no running
//! member has.

use std::collections::BTreeSet;
use std::time::Duration;

use detcd_core::StoreView;
use detcd_core::archive::{Archive, History, Objects as _, Point, Target};
use detcd_core::encryption::Keyring;
use detcd_core::types::{ClusterId, LeaseId};
use tokio::sync::oneshot;

use super::reading::ArchiveReader;
use crate::config::location::Location;
use crate::os::blocking::Blocking;
use crate::os::host::Host;

/// How long a request to the store is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// A history that has writes.
pub(crate) struct Archived {
    /// Its subdirectory.
    pub url: String,
    /// Its newest point.
    pub end: Point,
}

/// Returns the longest history of `cluster` in the archive, if one has writes.
pub(crate) async fn find_writes(
    host: &Host,
    location: &Location,
    cluster: ClusterId,
) -> Result<Option<Archived>, String> {
    read(host, location, move |reader| {
        let written = ends(reader, cluster)?.into_iter().filter(|(_, end)| end.revision > 1);
        Ok(written.max_by_key(|(_, end)| end.revision).map(|found| describe(reader, found)))
    })
    .await
}

/// Returns the history in the archive that has writes which `view` lacks, if there is one. That is the history of
/// `view`, or a later one of its cluster, as after an earlier force.
pub(crate) async fn find_later_writes(
    host: &Host,
    location: &Location,
    view: &StoreView,
    keyring: Keyring,
) -> Result<Option<Archived>, String> {
    let Some(own) = History::of(view) else { return Ok(None) };
    let applied = view.applied();
    let revision = view.revision();
    let other_state = state_without_revision(view);
    read(host, location, move |reader| {
        let ends = ends(reader, own.cluster_id)?;
        let own_ends = ends.iter().filter(|(history, _)| history.trunk() == own.trunk());
        let Some(&(branch, own_end)) = own_ends.max_by_key(|(history, _)| *history) else { return Ok(None) };
        let later = ends.iter().filter(|(history, end)| *history == branch || end.unix_ms > own_end.unix_ms);
        if let Some(found) = later.filter(|(_, end)| end.revision > revision).max_by_key(|(_, end)| end.unix_ms) {
            return Ok(Some(describe(reader, *found)));
        }
        if own_end.index <= applied {
            return Ok(None);
        }
        let newest = Archive::open(reader, branch, &keyring)?.restore(Target::Newest).map_err(|it| it.to_string())?;
        Ok((state_without_revision(&newest) != other_state).then(|| describe(reader, (branch, own_end))))
    })
    .await
}

/// Users and leases change without a new revision. Most other entries, such as an election's, change nothing.
fn state_without_revision(view: &StoreView) -> (u64, BTreeSet<LeaseId>) {
    (view.auth().revision(), view.leases().collect())
}

fn describe(reader: &ArchiveReader<'_>, (history, end): (History, Point)) -> Archived {
    Archived { url: format!("{}/{history}", reader.root), end }
}

/// Returns the histories of `cluster`, or of members whose flags would found it, with their newest points.
fn ends(reader: &ArchiveReader<'_>, cluster: ClusterId) -> Result<Vec<(History, Point)>, String> {
    let mut ends = Vec::new();
    for history in &reader.histories {
        let object = history.flags_object(cluster);
        let (dir, _) = object.rsplit_once('/').expect("it is in a directory");
        if history.cluster_id != cluster && !reader.list(dir)?.contains(&object) {
            continue;
        }
        ends.extend(Archive::open(reader, *history, &Keyring::default())?.newest().map(|end| (*history, end)));
    }
    Ok(ends)
}

/// Runs `work` on a thread of its own, because the reader blocks.
async fn read<T: Send + 'static>(
    host: &Host,
    location: &Location,
    work: impl FnOnce(&ArchiveReader<'_>) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let location = location.clone();
    let read = move || work(&ArchiveReader::find(&Blocking::new()?, &location, RETRY_TIMEOUT)?);
    let (done, result) = oneshot::channel();
    host.dedicated("archive-witness", async move { drop(done.send(read())) }).map_err(|error| error.to_string())?;
    result.await.map_err(|error| error.to_string())?
}
