//! Reads what a cluster leaves outside its members' disks, before its flags found it again.

use detcd_core::start::Record;
use detcd_core::types::ClusterId;

use super::start::Start;
use crate::archive::witness::{Archived, find_writes};

/// Returns what the StatefulSet's record and the archive say of `cluster`, and for the log, why that is not blank.
pub(super) async fn read(start: &Start, cluster: ClusterId) -> (Record, Option<String>) {
    match find(start, cluster).await {
        Ok(None) => (Record::Blank, None),
        Ok(evidence) => (Record::Exists, evidence),
        Err(error) => (Record::Unread, Some(error)),
    }
}

/// Returns whether the flags name anything to read.
pub(super) fn is_named(Start { config, .. }: &Start) -> bool {
    config.stateful_set.as_ref().is_some_and(|set| set.record_path.is_some())
        || config.backups.archive.is_some() && !config.starts_from_data()
}

async fn find(
    Start { config, dialer, stateful_set, .. }: &Start,
    cluster: ClusterId,
) -> Result<Option<String>, String> {
    if let Some(set) = stateful_set
        && let Some(incarnation) = set.recorded_incarnation().await?
    {
        return Ok(Some(format!("the ConfigMap of --statefulset-record has the incarnation ID {incarnation}")));
    }
    // A restore or a seed is meant to follow the archive's histories.
    let Some(archive) = config.backups.archive.as_ref().filter(|_| !config.starts_from_data()) else { return Ok(None) };
    let found = find_writes(&dialer.host, &archive.location, cluster).await;
    let describe = |Archived { url, end }| format!("{url} has revision {} of this cluster", end.revision);
    Ok(found.map_err(|error| format!("--archive-url: {error}"))?.map(describe))
}
