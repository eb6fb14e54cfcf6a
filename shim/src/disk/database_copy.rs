//! `--snap-db-interval`: keeps a backup at `member/snap/db`, for tools that read etcd's database or test for it.
//!
//! An etcd that is started on the directory could serve that file. But etcd exits before it opens anything if the data
//! directory has both `member` and `proxy`. So a file `proxy` exists for as long as the copy does, and also says that
//! the copy is detcd's own.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::backup::BackupWriter;
use detcd_core::backup::etcdutl::{DATABASE, may_be_restored};
use detcd_core::pinned::Pinned;
use detcd_core::types::{LogIndex, Term};
use detcd_core::wal::MARKS_FILE;
use detcd_core::{Listing, NodeStatus, StoreView};
use tokio::sync::{mpsc, oneshot, watch};

use super::DataDir;
use crate::driver::Published;
use crate::os::durable;
use crate::os::fs::{OpenMode, fs};
use crate::os::host::Host;

const GUARD: &str = "proxy";
const GUARD_TEXT: &str = "This is a data directory of detcd. This file keeps etcd from starting on member/snap/db.\n";
/// A member removes such a file at startup.
const UNFINISHED: &str = "member/snap/db.copy.tmp";
/// Each piece is fsynced, because flushing a large file at once would stall the WAL.
const PIECE_BYTES: usize = 4 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns whether the database in `listing`, if there is one, is a copy that the member has made.
pub(super) fn is_own(root: &Path, listing: &Listing) -> bool {
    listing.has(MARKS_FILE) && !may_be_restored(listing) && fs().exists(&root.join(GUARD))
}

/// Removes the copy, which would become stale, and then its guard.
pub(crate) fn remove(dir: &DataDir) -> io::Result<()> {
    if !fs().exists(&dir.path_of(GUARD)) {
        return Ok(());
    }
    // A listing has only a database that is not the member's own.
    if fs().exists(&dir.path_of(DATABASE)) && !dir.listing().map_err(io::Error::other)?.has(DATABASE) {
        fs().remove_file(&dir.path_of(DATABASE))?;
        durable::sync_dir(&dir.path_of("member/snap"))?;
    }
    fs().remove_file(&dir.path_of(GUARD))
}

/// The thread that writes the copies. Dropping this ends it.
pub(crate) struct Copier {
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<()>,
}

impl Copier {
    /// Writes a copy as soon as the member has data, and then whenever it has changed and `interval` has passed. After
    /// an erasure it does not wait, and removes the former copy if it cannot replace it.
    pub fn start(host: &Host, dir: Arc<DataDir>, published: Arc<Published>, interval: Duration) -> io::Result<Copier> {
        let (stop, stops) = watch::channel(false);
        let (running, ended) = oneshot::channel();
        let (sender, mut requests) = mpsc::unbounded_channel();
        published.copy_requests.get_or_init(|| sender);
        let own = host.clone();
        host.dedicated("snap-db", async move {
            let mut copied = LogIndex(0);
            let mut due_at = own.now();
            let mut last_erased = 0;
            while stops.has_changed().is_ok() {
                let waiting: Vec<_> = std::iter::from_fn(|| requests.try_recv().ok()).collect();
                let is_last = *stops.borrow();
                let NodeStatus { term, erased, .. } = *published.status().borrow();
                let is_erasing = std::mem::replace(&mut last_erased, erased) < erased || !waiting.is_empty();
                let is_due = is_last || is_erasing || own.now() >= due_at;
                let view = is_due.then(|| published.view()).filter(|view| view.applied() > copied);
                let mut is_current = view.is_none();
                if let Some(view) = view.filter(|view| !view.is_unloaded() && !view.is_seeding()) {
                    let applied = view.applied();
                    let written = write(&dir, view, term, &published);
                    is_current = written.inspect_err(|error| log_failure(error, is_erasing)).is_ok();
                    copied = if is_current { applied } else { copied };
                    own.blocked().await;
                    due_at = own.now() + interval;
                }
                if is_erasing && (is_current || remove(&dir).is_ok()) {
                    waiting.into_iter().for_each(|request| request.send(()).unwrap_or_default());
                }
                if is_last {
                    break;
                }
                own.pause(POLL_INTERVAL).await;
            }
            drop((dir, running));
        })?;
        Ok(Copier { stop, ended })
    }

    /// Writes the last state of a node that has stopped.
    pub async fn finish(self) {
        self.stop.send_replace(true);
        drop(self.ended.await);
    }
}

fn log_failure(error: &io::Error, is_erasing: bool) {
    if is_erasing {
        tracing::warn!(%error, "failed to write member/snap/db; removing the previous one");
    } else {
        tracing::warn!(%error, "failed to write member/snap/db; keeping the previous one");
    }
}

fn write(dir: &DataDir, view: StoreView, term: Term, published: &Published) -> io::Result<()> {
    let pinned = Pinned::new(&view, published.memory_use());
    if !fs().exists(&dir.path_of(GUARD)) {
        durable::replace(&dir.path_of(GUARD), GUARD_TEXT.as_bytes())?;
    }
    let (new, mut backup) = (dir.path_of(UNFINISHED), BackupWriter::new(view, term));
    let (file, mut offset) = (fs().open(&new, OpenMode::Truncate)?, 0);
    let mut pieces = std::iter::from_fn(|| backup.try_next_piece(PIECE_BYTES).transpose());
    let written = pieces.try_for_each(|piece| {
        let piece = piece.map_err(|value| io::Error::other(format!("cannot read {value}")))?;
        let current = published.view();
        if current.is_unloaded() || !pinned.may_keep(pinned.bytes(&current), published.memory_use()) {
            return Err(io::Error::other("memory is low, and the copy keeps values that the store has dropped"));
        }
        file.write_all_at(&piece, offset)?;
        offset += piece.len() as u64;
        file.sync_data()
    });
    written.and_then(|()| fs().rename(&new, &dir.path_of(DATABASE))).inspect_err(|_| drop(fs().remove_file(&new)))?;
    durable::sync_dir(&dir.path_of("member/snap"))
}
