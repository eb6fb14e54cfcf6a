//! Catches up from a snapshot of the source, where a watch would stall it, or where it has compacted the next
//! revisions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use detcd_core::backup::{BackupHistory, CatchUp, CatchUpError, users_of_backup};
use detcd_core::proto::etcdserverpb::StandbyChange;
use detcd_core::standby::{can_heal, describe_gap};
use detcd_core::{Instant, StoreView};
use tokio::sync::oneshot;

use super::revisions::BATCH_BYTES;
use super::scratch::check_space;
use super::{Interruption, POLL_INTERVAL, Scratch, Session, Snapshot, Standby, lock};
use crate::config::Config;
use crate::os::durable;
use crate::os::fs::{fs, names_in};

/// The pause after a snapshot is this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;
/// How long a member that has just started may take to verify its archive.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_millis(2);
const FORMER_PREFIX: &str = "former-";

/// Puts the next snapshot off, however this one ends.
struct Fetching<'a>(&'a Standby, Instant);

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        let Fetching(standby, began) = *self;
        let now = standby.calls.host().now();
        *lock(&standby.snapshot_due_at) = now + (now - began) * PAUSE_FACTOR;
    }
}

impl From<CatchUpError> for Interruption {
    fn from(error: CatchUpError) -> Interruption {
        match error {
            CatchUpError::Unreadable(error) => Interruption::Retry(format!("the source's snapshot: {error}")),
            CatchUpError::Stop(why) => Interruption::Stop(why),
        }
    }
}

impl Standby {
    /// Returns how long the next snapshot has to wait.
    pub(super) fn snapshot_pause(&self) -> Duration {
        lock(&self.snapshot_due_at).since(self.calls.host().now())
    }

    /// Fetches a snapshot with all that the source has acknowledged. It needs a connection of its own, because it would
    /// take the watch's share of the flow control window.
    pub(super) async fn fetch_snapshot(&self) -> Result<Arc<Snapshot>, String> {
        let (endpoints, client, status) = self.connect_source(None).await?;
        tracing::info!(source = %client.url, bytes = status.db_size, "fetching a snapshot of the source");
        self.metrics.snapshots.inc();
        let _fetching = Fetching(self, self.calls.host().now());
        Snapshot::fetch(&endpoints, &client, &Scratch::of(&self.config)).await
    }

    /// Returns the names of the directories in which this member keeps former data.
    pub fn former_data(&self) -> Vec<String> {
        let mut names = Vec::from_iter(names_in(&self.config.data_dir).filter(|name| name.starts_with(FORMER_PREFIX)));
        names.sort();
        names
    }

    /// Makes sure that `view` outlasts a new seed, and returns where it is. The source may have been restored from a
    /// backup, and then lacks some of it.
    async fn keep_former(&self, view: StoreView) -> Result<String, String> {
        let host = self.calls.host();
        let revision = view.revision();
        let archived = async {
            while self.calls.published().archived_revision.load(Ordering::Relaxed) < revision {
                host.sleep(POLL_INTERVAL).await;
            }
        };
        if self.config.backups.archive.is_some() && host.within(ARCHIVE_TIMEOUT, archived).await.is_some() {
            return Ok("the archive".into());
        }
        let dir = self.config.data_dir.join(format!("{FORMER_PREFIX}{revision}"));
        let place = format!("{} of member {}", dir.display(), self.config.name);
        let parent = self.config.data_dir.clone();
        let config = Config { data_dir: parent.join("former.tmp"), wal_dir: None, ..self.config.clone() };
        let write_former = self.write_former;
        let write = move || {
            drop(fs().remove_dir_all(&config.data_dir));
            if !fs().exists(&dir) {
                check_space(&parent, view.stored_bytes())?;
                write_former(&config, &view).inspect_err(|_| drop(fs().remove_dir_all(&config.data_dir)))?;
                fs().rename(&config.data_dir, &dir).map_err(|error| error.to_string())?;
            }
            durable::sync_dir(&parent).map_err(|error| error.to_string())
        };
        // The thread outlives a session that ends meanwhile.
        let writing = Arc::clone(&self.writes_former).lock_owned().await;
        let (done, result) = oneshot::channel();
        let task = async move {
            drop(done.send(write()));
            drop(writing);
        };
        host.dedicated("former data", task).map_err(|error| error.to_string())?;
        let written = result.await.unwrap_or_else(|error| Err(error.to_string()));
        written.map_err(|why| format!("cannot keep the former data in {place}: {why}")).map(|()| place)
    }
}

impl Session<'_> {
    /// Brings the store up to a new snapshot, which is at least as new as the start of the session's watch.
    pub(super) async fn replay_snapshot(&self) -> Result<(), Interruption> {
        let standby = self.standby;
        let host = standby.calls.host();
        let snapshot = standby.fetch_snapshot().await?;
        let view = standby.calls.view();
        let own = Arc::clone(&snapshot);
        let plan = move || CatchUp::plan(&|offset, len| own.read(offset, len), &view).map(|plan| (plan, view));
        let (mut plan, view) = host.spawn_blocking(plan).await?;
        if let Some(gap) = plan.gap_mut().filter(|_| !view.is_seeding()) {
            if !can_heal(&view) {
                let next = gap.after + 1;
                let why = format!("the source has compacted revision {next}, and cluster version 7 cannot seed again");
                return Err(Interruption::Stop(why));
            }
            gap.kept_in = standby.keep_former(view).await?;
            standby.metrics.gaps.inc();
            tracing::warn!(gap = describe_gap(gap), "the source has compacted revisions that the standby lacks");
        } else {
            drop(view);
        }
        if plan.gap_mut().is_none() {
            let own = Arc::clone(&snapshot);
            let compacted = host.spawn_blocking(move || BackupHistory::compacted(&|offset, len| own.read(offset, len)));
            let compacted = compacted.await.map_err(CatchUpError::from)?;
            let own = *self.applied.borrow();
            self.compact(compacted.min(own)).await?;
        }
        loop {
            // The source has had to fit only what its compaction has left into the same quota.
            while standby.calls.view().is_sweeping() {
                host.sleep(SWEEP_INTERVAL).await;
            }
            let own = Arc::clone(&snapshot);
            let next =
                move || plan.next_changes(&|offset, len| own.read(offset, len), BATCH_BYTES).map(|it| (it, plan));
            let changes;
            (changes, plan) = host.spawn_blocking(next).await?;
            let Some(changes) = changes else { break };
            self.commit_all(changes).await?;
        }
        if *self.applied.borrow() < self.watched_after {
            return Err(format!("the source's snapshot lacks revision {}", self.watched_after).into());
        }
        tracing::info!(revision = *self.applied.borrow(), "caught up with a snapshot of the source");
        if !self.has_users().await? {
            self.import_users(snapshot).await?;
        }
        Ok(())
    }

    /// Takes the users and roles of a snapshot.
    pub(super) async fn import_users(&self, snapshot: Arc<Snapshot>) -> Result<(), String> {
        let read = move || users_of_backup(&|offset, len| snapshot.read(offset, len));
        let users = self.standby.calls.host().spawn_blocking(read).await;
        let users = users.map_err(|error| format!("the source's snapshot: {error}"))?;
        let revision = users.revision;
        self.commit(StandbyChange::Users(users)).await?;
        tracing::info!("auth-revision" = revision, "imported the source's users and roles");
        Ok(())
    }
}
