//! Measures and logs what happens to the store: applied entries, leases and compactions.

use std::time::Duration;

use detcd_core::activity::{Activity, AppliedEntries};
use detcd_core::state_machine::Command;
use detcd_core::{Instant, Mark, Note};
use prometheus::local::LocalHistogram;

use crate::logging::{limited, name_of, request_text};
use crate::metrics::NodeMetrics;
use crate::os::environment::Step;
use crate::os::host::Host;

/// The observer of the store.
pub(super) struct StoreObserver {
    host: Host,
    metrics: NodeMetrics,
    slow_apply_after: Duration,
    /// The apply durations of each kind of entry and outcome that has occurred.
    durations: Vec<(&'static str, bool, LocalHistogram)>,
    /// The store's count of swept records after the previous step.
    swept_records: u64,
    /// When the compaction in progress began, and how many records it has removed.
    compaction: Option<(Instant, u64)>,
    /// When the entry that is being applied in slices began.
    sliced_since: Option<Instant>,
}

impl StoreObserver {
    pub(super) fn new(host: Host, metrics: NodeMetrics, slow_apply_after: Duration) -> StoreObserver {
        StoreObserver {
            host,
            metrics,
            slow_apply_after,
            durations: Vec::new(),
            swept_records: 0,
            compaction: None,
            sliced_since: None,
        }
    }

    pub(super) fn observe(&mut self, step: &Step<'_>) {
        self.record_applied(step);
        if step.outputs.notes.contains(&Note::Mark(Mark::EntryInSlices.text())) {
            self.sliced_since = Some(step.began);
        }
    }

    fn record_applied(&mut self, step: &Step<'_>) {
        let Activity { applied, operations, leases_renewed, .. } = &step.outputs.activity;
        if *leases_renewed > 0 {
            self.metrics.leases.renewed.inc_by(*leases_renewed);
        }
        if applied.is_empty() {
            return;
        }
        let apply = &self.metrics.apply;
        for (counter, count) in [
            (&apply.ranges, operations.ranges),
            (&apply.puts, operations.puts),
            (&apply.deletes, operations.deletes),
            (&apply.txns, operations.txns),
        ] {
            if count > 0 {
                counter.inc_by(count);
            }
        }
        apply.put_bytes.add(operations.put_bytes.cast_signed());
        let now = self.host.now();
        let took = now - self.sliced_since.take().unwrap_or(step.began);
        let entries: u32 = applied.iter().map(|entries| entries.count).sum();
        // The node has no clock, so the entries of a step share its duration.
        for kind in applied {
            self.record_durations(*kind, took / entries);
        }
        if took > self.slow_apply_after {
            self.log_slow_apply(step, took, entries);
        }
        self.follow_compaction(step, now - step.began);
    }

    pub(super) fn on_note(&mut self, note: &Note, step: &Step<'_>) {
        let leases = &self.metrics.leases;
        match note {
            Note::LeaseGranted { lease, .. } => {
                leases.granted.inc();
                if let Some(ttl_s) = step.view.lease_ttl_s(*lease) {
                    leases.ttl.observe(ttl_s as f64);
                }
            }
            Note::LeaseGone { .. } => leases.revoked.inc(),
            Note::LeaseExpired { lease, .. } => {
                leases.expired.inc();
                let ttl = step.view.lease_ttl_s(*lease);
                limited!(1, info, "lease-id" = %lease, ttl, "lease expired; revoking it and deleting its keys");
            }
            Note::CompactionProposed { revision, .. } => limited!(1, info, revision, "starting auto compaction"),
            Note::Compacted { revision, proposer, .. } => {
                let name = name_of(step.view, *proposer);
                limited!(1, info, revision, from = %proposer, "from-name" = name, "compact tree index");
            }
            Note::Installed { .. } => {
                self.swept_records = step.view.swept_records();
                self.compaction = None;
                self.sliced_since = None;
            }
            _ => {}
        }
    }

    fn record_durations(&mut self, AppliedEntries { op, is_success, count }: AppliedEntries, each: Duration) {
        let known = self.durations.iter().position(|known| (known.0, known.1) == (op, is_success));
        let index = known.unwrap_or_else(|| {
            let labels = ["v3", op, if is_success { "true" } else { "false" }];
            self.durations.push((op, is_success, self.metrics.apply.duration.with_label_values(&labels).local()));
            self.durations.len() - 1
        });
        let (_, _, histogram) = &self.durations[index];
        (0..count).for_each(|_| histogram.observe(each.as_secs_f64()));
        histogram.flush();
    }

    fn log_slow_apply(&self, step: &Step<'_>, took: Duration, entries: u32) {
        self.metrics.apply.slow.inc();
        let Some((_, entry)) = &step.outputs.activity.costliest else { return };
        let Ok(command) = Command::decode(entry.kind, &entry.data) else { return };
        let caller = command.caller();
        limited!(
            5,
            warn,
            ?took,
            "expected-duration" = ?self.slow_apply_after,
            prefix = "",
            request = request_text::command(&command),
            "request size" = entry.data.len(),
            user = request_text::user(&caller),
            entries,
            "apply request took too long"
        );
    }

    /// Counts the records that the step removed, and logs a compaction once it has removed all of its records.
    fn follow_compaction(&mut self, step: &Step<'_>, took: Duration) {
        let (view, compactions) = (step.view, &self.metrics.compactions);
        let swept = view.swept_records().saturating_sub(self.swept_records);
        self.swept_records = view.swept_records();
        let has_applied = |op| step.outputs.activity.applied.iter().any(|kind| kind.is_success && kind.op == op);
        if self.compaction.is_none() && (swept > 0 || has_applied("Compaction")) {
            self.compaction = Some((step.began, 0));
        }
        let Some((began, removed)) = &mut self.compaction else { return };
        *removed += swept;
        compactions.keys.inc_by(swept);
        if has_applied("Sweep") || has_applied("Compaction") {
            compactions.pause_ms.observe(took.as_secs_f64() * 1e3);
        }
        if view.is_sweeping() {
            return;
        }
        let took = step.began + took - *began;
        compactions.total_ms.observe(took.as_secs_f64() * 1e3);
        compactions.last.set((self.host.calendar_nanos() / 1_000_000_000).try_into().unwrap_or(i64::MAX));
        limited!(
            1,
            info,
            ?took,
            "compact-revision" = view.compacted(),
            "number-of-keys-compacted" = *removed,
            "current-db-size-bytes" = view.logical_bytes().0,
            "finished scheduled compaction"
        );
        self.compaction = None;
    }
}
