//! The `HashKV` by which a restored state is compared with the etcd that it came from.

use super::KEYS;
use super::read::{ReadAt, Reader};
use super::restore::{RestoreError, each};
use crate::state_machine::StoreView;
use crate::state_machine::hash::hash_with_markers;
use crate::types::Revision;

/// Returns the `HashKV` that etcd reports for a backup, if `restored` has all its keys and their history. Unlike
/// detcd's, it covers the markers of revision bumps, which a restore leaves out.
///
/// # Errors
/// Fails if the file that `read` reads is not a valid backup.
#[doc(hidden)]
pub fn hash_kv_in_etcd(read: ReadAt<'_>, restored: &StoreView) -> Result<u32, RestoreError> {
    Ok(hash_with_markers(&restored.store.mvcc, restored.revision(), &bumps(read)?))
}

/// Returns the revisions at which a backup has the marker of a bump.
pub(super) fn bumps(read: ReadAt<'_>) -> Result<Vec<Revision>, RestoreError> {
    let mut markers = Vec::new();
    each(&Reader::open(read)?, KEYS, &mut |key, value| {
        markers.extend(key.first_chunk().filter(|_| value.is_empty()).map(|it| Revision::from_be_bytes(*it)));
        Ok(())
    })?;
    Ok(markers)
}
