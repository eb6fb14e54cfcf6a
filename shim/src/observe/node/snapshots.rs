//! Measures and logs checkpoints, and the snapshots that a member sends and receives.

use std::collections::BTreeMap;
use std::time::Duration;

use detcd_core::activity::Event;
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{Instant, Mark, Note};

use crate::logging::{limited, name_of};
use crate::metrics::{NodeMetrics, TransferMetrics};
use crate::os::environment::Step;

/// The checkpoint and the snapshot transfers that are in progress, each with its start time and index.
pub(super) struct SnapshotObserver {
    metrics: NodeMetrics,
    checkpoint: Option<(Instant, LogIndex)>,
    sends: BTreeMap<NodeId, (Instant, LogIndex)>,
    receive: Option<(NodeId, Instant, LogIndex)>,
}

impl SnapshotObserver {
    pub(super) fn new(metrics: NodeMetrics) -> SnapshotObserver {
        SnapshotObserver { metrics, checkpoint: None, sends: BTreeMap::new(), receive: None }
    }

    pub(super) fn on_event(&mut self, event: &Event, step: &Step<'_>) {
        match *event {
            Event::SnapshotSendStarted { to, index } => {
                count_start(&self.metrics.sends, to);
                self.sends.insert(to, (step.began, index));
                log_transfer("sending database snapshot", step, to, index, None);
            }
            Event::SnapshotSendEnded { to, is_acknowledged } => {
                let Some((began, index)) = self.sends.remove(&to) else { return };
                count_end(&self.metrics.sends, to, is_acknowledged.then(|| step.began - began));
                if is_acknowledged {
                    log_transfer("sent database snapshot", step, to, index, Some(began));
                } else {
                    log_failure("failed to send database snapshot", step, to, index);
                }
            }
            Event::SnapshotFetchStarted { from, index } => {
                count_start(&self.metrics.receives, from);
                // The snapshot replaces a checkpoint that was being written.
                (self.receive, self.checkpoint) = (Some((from, step.began, index)), None);
                log_transfer("receiving database snapshot", step, from, index, None);
            }
            Event::SnapshotFetchAbandoned => {
                let Some((from, _, index)) = self.receive.take() else { return };
                count_end(&self.metrics.receives, from, None);
                if step.outputs.notes.contains(&Note::Mark(Mark::SnapshotNotNeeded.text())) {
                    log_transfer("discarded a database snapshot that is no longer needed", step, from, index, None);
                } else if step.outputs.notes.contains(&Note::Mark(Mark::SnapshotTooLarge.text())) {
                    log_transfer(
                        "discarded a database snapshot that does not fit into memory",
                        step,
                        from,
                        index,
                        None,
                    );
                } else {
                    log_failure("failed to save incoming database snapshot", step, from, index);
                }
            }
            Event::SnapshotLacksSpace { needed_bytes, available_bytes } => limited!(
                1,
                warn,
                "needed-bytes" = needed_bytes,
                "available-bytes" = available_bytes,
                "next-step" = "free space on this member's disk or enlarge it; or delete keys and compact",
                "no space for the snapshot beside the present store; waiting"
            ),
            Event::StoreUnloaded { bytes } => tracing::info!(
                "store-bytes" = bytes,
                reason = "two stores do not fit into the memory limit",
                "dropped the store to load the snapshot from disk; clients of this member wait until then"
            ),
            _ => {}
        }
    }

    pub(super) fn on_note(&mut self, note: &Note, step: &Step<'_>) {
        match *note {
            Note::Installing { index, .. } => {
                if let Some((from, began, _)) = self.receive.take() {
                    count_end(&self.metrics.receives, from, Some(step.began - began));
                    self.metrics.snap_db_save_duration.observe((step.began - began).as_secs_f64());
                    log_transfer("received and saved database snapshot", step, from, index, Some(began));
                }
                self.metrics.snapshot_apply_in_progress.set(1);
                tracing::info!(
                    "incoming-leader-snapshot-index" = index.0,
                    "current-applied-index" = step.view.applied().0,
                    "current-rev" = step.view.revision(),
                    "applying snapshot"
                );
            }
            Note::Installed { index, .. } => {
                self.metrics.snapshot_apply_in_progress.set(0);
                tracing::info!(
                    "incoming-leader-snapshot-index" = index.0,
                    "current-rev" = step.view.revision(),
                    "current-db-size-bytes" = step.view.logical_bytes().0,
                    "applied snapshot"
                );
            }
            Note::Mark(mark) if mark == Mark::CheckpointBegun.text() => {
                let index = step.view.applied();
                self.checkpoint = Some((step.began, index));
                limited!(1, info, "local-member-applied-index" = index.0, "triggering snapshot");
            }
            Note::Mark(mark) if mark == Mark::CheckpointDurable.text() => {
                let Some((began, index)) = self.checkpoint.take() else { return };
                let took = step.began - began;
                self.metrics.snap_save_duration.observe(took.as_secs_f64());
                limited!(1, info, ?took, "snapshot-index" = index.0, "saved snapshot to disk");
            }
            Note::Mark(mark) if mark == Mark::CheckpointWithoutRoom.text() => limited!(
                1,
                error,
                error = "no space left on device",
                "next-step" = "free disk space, or delete keys and run `etcdctl compact`",
                "failed to save snapshot to disk"
            ),
            Note::Mark(mark) if mark == Mark::SpilledLogDropped.text() => limited!(
                1,
                warn,
                reason = "this member's disk is full, or has returned damaged data",
                "next-step" = "check this member's disk; the follower will need another snapshot",
                "dropped the log that was kept for a snapshot"
            ),
            _ => {}
        }
    }
}

/// Counts the start of a transfer. The peer's counters are created at 0, so that `rate` sees their first increase.
fn count_start(metrics: &TransferMetrics, peer: NodeId) {
    let peer = &[peer.to_string()];
    metrics.inflights.with_label_values(peer).inc();
    metrics.successes.with_label_values(peer).inc_by(0);
    metrics.failures.with_label_values(peer).inc_by(0);
}

/// Counts the end of a transfer, which failed if `took` is `None`.
fn count_end(metrics: &TransferMetrics, peer: NodeId, took: Option<Duration>) {
    let peer = &[peer.to_string()];
    metrics.inflights.with_label_values(peer).dec();
    match took {
        Some(took) => {
            metrics.successes.with_label_values(peer).inc();
            metrics.duration.with_label_values(peer).observe(took.as_secs_f64());
        }
        None => metrics.failures.with_label_values(peer).inc(),
    }
}

fn log_transfer(message: &str, step: &Step<'_>, peer: NodeId, index: LogIndex, began: Option<Instant>) {
    limited!(
        10,
        info,
        took = began.map(|began| tracing::field::debug(step.began - began)),
        "snapshot-index" = index.0,
        "remote-peer-id" = %peer,
        "remote-peer-name" = name_of(step.view, peer),
        "{message}"
    );
}

fn log_failure(message: &str, step: &Step<'_>, peer: NodeId, index: LogIndex) {
    limited!(
        2,
        warn,
        "snapshot-index" = index.0,
        "remote-peer-id" = %peer,
        "remote-peer-name" = name_of(step.view, peer),
        "next-step" = "the leader retries; if this repeats, check the network and the follower's disk space",
        "{message}"
    );
}
