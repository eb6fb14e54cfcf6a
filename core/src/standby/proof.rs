//! Compares the standby's keys and their history with the source's `HashKV`.

use crate::proto::etcdserverpb as pb;
use crate::state_machine::StoreView;
use crate::state_machine::hash::{has_keys, hash_up_to, hash_with_markers};
use crate::types::Revision;

impl pb::HashKvResponse {
    /// Returns the revision that a request for the newest one has hashed. etcd 3.5 has it only in the header.
    #[doc(hidden)]
    pub fn hashed_revision(&self) -> Revision {
        if self.hash_revision > 0 { self.hash_revision } else { self.header.unwrap_or_default().revision }
    }
}

/// Compares a standby's store with the response of its source. This reads the whole history.
///
/// # Errors
/// Says why the two cannot be compared, which proves nothing.
pub fn compare(view: &StoreView, source: &pb::HashKvResponse) -> Result<pb::HashComparison, String> {
    let revision = source.hashed_revision();
    let compacted = source.compact_revision.max(0);
    let mvcc = &view.store.mvcc;
    if view.is_unloaded() || view.is_seeding() || !(view.compacted().max(1)..=view.revision()).contains(&revision) {
        return Err(format!("the standby does not have revision {revision}"));
    } else if compacted != view.compacted() {
        return Err(format!("the source was compacted at {compacted}, and the standby at {}", view.compacted()));
    }
    let bumps = view.standby().map_or(&[][..], |standby| &standby.bumps);
    let is_empty = !has_keys(mvcc, revision);
    // Only then does etcd hash other records than detcd.
    let may_be_etcds = !bumps.is_empty() || is_empty;
    let is_equal = source.hash == hash_up_to(mvcc, revision)
        || may_be_etcds && source.hash == hash_with_markers(mvcc, revision, bumps);
    if !is_equal && is_empty && compacted > 0 {
        return Err("the source has no keys, so its hash depends on the progress of its compaction".into());
    }
    Ok(pb::HashComparison { revision, is_equal })
}
