//! Bounds what reading its history costs an etcd.
//!
//! A watcher that starts in the past gets 1,000 revisions every 100 ms. Each time, etcd decodes all later revisions
//! while it holds the lock of its writes (`syncWatchers`), whichever keys are watched. A snapshot takes no such lock,
//! and has the same history. `HashKV` stops the member's applies while it reads the whole database.

use std::time::Duration;

use crate::proto::etcdserverpb as pb;
use crate::state_machine::StoreView;

/// The most that a watcher may make etcd decode at once, which takes about 10 ms.
pub const SCAN_BYTES_MAX: u64 = 12 << 20;
/// What a version costs in a scan beside its own size.
const VERSION_BYTES: u64 = 512;
/// etcd's database is never this many times as large as its versions.
const DATABASE_FACTOR_MAX: u64 = 8;
/// The size of etcd's largest request by default.
const REVISION_BYTES_MAX: u64 = 3 << 19;

/// The pause after a hash is this many times as long as the hash, so that under 1 % of the writes meet one.
const HASH_PAUSE_FACTOR: u32 = 200;
/// How fast etcd hashes from the page cache.
const HASHED_BYTES_PER_US: u64 = 500;

/// Estimates the scan of `revisions`, if `bytes` hold `versions`.
pub fn scan_bytes(revisions: i64, bytes: u64, versions: u64) -> u64 {
    revisions.try_into().unwrap_or(0_u64).saturating_mul(bytes / versions.max(1) + VERSION_BYTES)
}

/// Estimates the scan for a watcher that continues from `view`, given the source's status.
pub fn scan_bytes_from(view: &StoreView, source: &pb::StatusResponse) -> u64 {
    let backlog = (source.header.unwrap_or_default().revision - view.revision()).max(0);
    let bytes = source.db_size_in_use.try_into().unwrap_or(0);
    let by_mean = scan_bytes(backlog, bytes, view.store.mvcc.len() as u64 + backlog.unsigned_abs());
    // The backlog's values may be much larger than the others.
    let growth = bytes.saturating_sub(view.logical_bytes().0.unsigned_abs() * DATABASE_FACTOR_MAX);
    by_mean.max(growth.min(scan_bytes(backlog, REVISION_BYTES_MAX, 1)))
}

/// Estimates the next scan for a watcher that has got `response`. It is 0 once etcd sends events as they happen.
pub fn scan_bytes_after(response: &pb::WatchResponse) -> u64 {
    let revisions = || response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision);
    let Some((first, last)) = revisions().next().zip(revisions().next_back()) else { return 0 };
    let backlog = response.header.unwrap_or_default().revision - last;
    scan_bytes(backlog, prost::Message::encoded_len(response) as u64, first.abs_diff(last) + 1)
}

/// Returns the shortest pause after a hash that has taken `duration`.
pub fn pause_after_hash(duration: Duration) -> Duration {
    duration * HASH_PAUSE_FACTOR
}

/// Like [`pause_after_hash`], for a leader that does not know when its predecessor last compared the hashes.
pub fn pause_after_unknown_hash(view: &StoreView) -> Duration {
    let duration = Duration::from_micros(view.logical_bytes().0.unsigned_abs() / HASHED_BYTES_PER_US);
    pause_after_hash(duration)
}
