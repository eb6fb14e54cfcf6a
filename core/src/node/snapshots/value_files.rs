//! Decides when a value file may be removed: once neither the store, a checkpoint nor a transfer refers to it.
//!
//! A file that only the newest checkpoint names takes its space until the next one. So do the values in a checkpoint
//! that have since been compacted, or moved to value files. A checkpoint is therefore also due if it frees enough.
//! Damage makes one due as well, so that a restart replays no entry that needs a damaged value.
//!
//! A copy of a running member, as `kubeadm upgrade` makes it, takes the checkpoint before the value files. A sole
//! member has no peer to repair what the copy misses, so it keeps an unneeded file for a grace period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::encryption::KeyId;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint::checkpoint_bytes;
use crate::node::store::Store;
use crate::time::Instant;

/// On a tight disk, a checkpoint is due once it would be smaller than the newest by one of this many parts.
const SHRUNK_PARTS: u64 = 32;

/// The number of ticks after which a value file that found the disk full is tried again.
const RETRY_TICKS: u64 = 10;

/// The unneeded value files that a sole member keeps.
#[derive(Default)]
pub(crate) struct Grace {
    /// Since when each file is unneeded.
    since: BTreeMap<u64, Instant>,
    /// Whether the next tick keeps none of them, because a client has asked for a defragmentation.
    pub(crate) is_waived: bool,
}

impl Grace {
    /// Returns those of the `unneeded` files that stay. Together they are no larger than the quota, as etcd's database.
    fn keep(&mut self, ctx: &NodeContext, log: &Log, store: &Store, unneeded: &BTreeSet<u64>) -> BTreeSet<u64> {
        self.since.retain(|number, _| unneeded.contains(number));
        if self.is_waived || store.state.as_view().members().count() > 1 || log.grants.is_tight {
            return BTreeSet::new();
        }
        let grace = Duration::from_millis(ctx.config.value_file_grace_ms);
        let mut left_bytes = u64::try_from(ctx.config.quota_bytes).ok().filter(|it| *it > 0).unwrap_or(u64::MAX);
        let mut stays = |number: &u64| {
            let listed = log.value_files.files[number];
            let since = *self.since.entry(*number).or_insert(ctx.now);
            let stays = ctx.now.since(since) < grace
                && listed.key == Some(log.writer.active_key())
                && listed.size_bytes <= left_bytes;
            left_bytes -= if stays { listed.size_bytes } else { 0 };
            stays
        };
        unneeded.iter().copied().filter(|number| stays(number)).collect()
    }
}

impl Snapshots {
    /// Removes the value files that are no longer needed, and retries those that have found no space. Called on every
    /// tick.
    pub(crate) fn tick_value_files(&mut self, ctx: &NodeContext, log: &mut Log, store: &mut Store) {
        let files = &store.state.as_view().store.mvcc.history.files;
        let count = log.value_files.files.len();
        // During a rebuild, the old files may hold the only copy.
        if count > 0 && !log.consensus.is_repairing() && self.damaged_files.is_empty() {
            let written = store.values.new_files().chain(&self.receiving.placer.file).map(|file| file.number);
            let in_use: BTreeSet<u64> = written
                .chain(store.values.log.files())
                .chain(self.sending.value_files())
                .chain(self.receiving.value_files())
                .collect();
            let is_needed =
                |number| files.get(number).is_some() || in_use.contains(&number) || self.checkpoints.names(number);
            let unneeded: BTreeSet<u64> = log.value_files.files.keys().copied().filter(|it| !is_needed(*it)).collect();
            let kept = self.grace.keep(ctx, log, store, &unneeded);
            log.value_files.remove_unneeded(|it| !unneeded.contains(&it) || kept.contains(&it), &mut log.disk);
        }
        self.checkpoints.frees_files = !self.checkpoints.is_busy() && self.is_checkpoint_worthwhile(ctx, log, store);
        let has_removed = log.value_files.files.len() < count;
        if has_removed {
            self.reserve.expect_space();
        }
        if has_removed || log.ticks.is_multiple_of(RETRY_TICKS) {
            store.values.retry(log);
            self.receiving.placer.retry(&mut log.value_files, &mut log.disk);
        }
    }

    pub(super) fn is_checkpoint_worthwhile(&self, ctx: &NodeContext, log: &Log, store: &Store) -> bool {
        let files = &store.state.as_view().store.mvcc.history.files;
        let newest = &self.checkpoints.newest_extent;
        let unused = newest.value_files.iter().filter(|number| files.get(**number).is_none());
        let unused = || unused.clone().filter_map(|number| log.value_files.files.get(number));
        let unused_bytes: u64 = unused().map(|listed| listed.size_bytes).sum();
        let next_bytes = checkpoint_bytes(store);
        // During a sweep, the checkpoint is still shrinking.
        let is_sweeping = store.state.as_view().is_sweeping();
        let shrunk_bytes = if is_sweeping { 0 } else { newest.size_bytes.saturating_sub(next_bytes) };
        // It frees its own size, or twice that beside value files, of which a steady load keeps collecting some.
        let worthwhile_bytes = next_bytes + next_bytes.min(files.totals.value_bytes);
        let key = log.writer.active_key();
        let ends_key_change =
            unused().any(|listed| listed.key != Some(key)) && files.iter().all(|used| used.file.master_key() == key);
        let collection = &store.values.collection;
        let is_replaced = |number: &u64| newest.value_files.contains(number) && files.get(*number).is_none();
        let avoids_damage =
            self.checkpoints.newest_index() < collection.damage_found_at || collection.damaged.iter().any(is_replaced);
        unused_bytes + shrunk_bytes >= worthwhile_bytes.max(ctx.config.value_file_bytes)
            || log.grants.is_tight && (unused_bytes > 0 || shrunk_bytes > next_bytes / SHRUNK_PARTS)
            || ends_key_change
            || avoids_damage
    }

    /// Returns whether all value files have this master key, also those that are being written.
    pub(crate) fn all_value_files_match(&self, log: &Log, store: &Store, key: Option<KeyId>) -> bool {
        let mut written = store.values.new_files().map(|file| file.key).chain(store.values.collection.key());
        log.value_files.files.values().all(|listed| listed.key == Some(key))
            && written.all(|used| used == key)
            && self.receiving.placer.file.iter().all(|file| file.key == key)
    }
}
