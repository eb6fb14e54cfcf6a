//! Warns if a new history begins at a lower revision than the archive has of the previous one.
//!
//! That happens if a cluster is forced from a survivor that was behind, restored from an older backup, or founded empty
//! after a loss of its data. It may be intended, and the store may be down in the same disaster. So the member serves
//! regardless, and the comparison runs beside it as soon as the store answers.

use detcd_core::archive::{Archive, History, Point};
use detcd_core::encryption::Keyring;
use detcd_core::types::Revision;

use super::reading::{ArchiveReader, format_time};
use crate::config::location::Location;
use crate::os::blocking::Blocking;
use crate::os::host::Host;

const REMEDY: &str = "unless this is intended, stop the clients, choose a history with `detcd verify --list`, and \
    `detcd restore` it";

/// Starts to compare the history `own`, which has begun at `revision`, with the archive at `location`.
pub(super) fn compare(host: &Host, location: Location, own: History, revision: Revision) {
    let failed = |error: String| tracing::warn!(error, "cannot tell whether the archive is newer than this cluster");
    let comparison = async move {
        match other_histories(&location, own) {
            Ok(others) => warn_if_newer(&location, &others, own, revision),
            Err(error) => failed(error),
        }
    };
    host.dedicated("archive-compare", comparison).unwrap_or_else(|error| failed(error.to_string()));
}

fn warn_if_newer(location: &Location, others: &[(History, Point)], own: History, revision: Revision) {
    // Several clusters may share a URL, so histories with the same cluster ID come first. The one that was written last
    // may be from an accidental empty start.
    let previous = others.iter().max_by_key(|(history, end)| (history.cluster_id == own.cluster_id, end.revision));
    let Some((history, end)) = previous.filter(|(_, end)| end.revision > revision) else { return };
    // A restore under a new token continues a history with another cluster ID.
    let later = others.iter().filter(|(_, other)| other.unix_ms > end.unix_ms).max_by_key(|(_, other)| other.unix_ms);
    tracing::warn!(
        archive = format!("{location}/{history}"),
        "archived-revision" = end.revision,
        "archived-time" = format_time(end.unix_ms),
        "later-archive" = later.map(|(history, _)| format!("{location}/{history}")),
        revision,
        "next-step" = REMEDY,
        "the archive has newer revisions than this cluster began with"
    );
}

/// Returns the other histories that have any write, with their ends.
fn other_histories(location: &Location, own: History) -> Result<Vec<(History, Point)>, String> {
    let blocking = Blocking::new()?;
    let reader = ArchiveReader::new(&blocking, location)?;
    let mut ends = Vec::new();
    for history in reader.histories.iter().filter(|other| other.trunk() != own.trunk()) {
        let span = Archive::open(&reader, *history, &Keyring::default())?.spans().pop();
        ends.extend(span.map(|span| (*history, span.last)).filter(|(_, end)| end.revision > 1));
    }
    Ok(ends)
}
