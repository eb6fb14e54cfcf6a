//! Adds up the operations of one group of clients: all of them, or those of a region.

use std::collections::BTreeMap;

use super::outages::{Background, Fault, Outages};
use super::{FaultImpact, Impact, Percentiles};
use crate::history::{MS, Nanos};

/// The operations whose latency and outages are measured.
#[derive(Clone, Copy, Debug)]
pub(super) enum Class {
    Write,
    /// A linearizable read.
    Read,
}

/// How an operation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Ok {
        sent_at: Nanos,
    },
    /// With an error that is the correct response to its request, such as "lease not found".
    Rejected,
    Failed,
    Indeterminate,
    Unsent,
}

/// The measurements of one [`Class`].
#[derive(Clone, Debug, Default)]
struct Samples {
    outages: Outages,
    /// The latencies of the successful operations, from when they were due and from when they were sent.
    from_due_us: Vec<u64>,
    from_send_us: Vec<u64>,
    /// When each of the others was due, and when it was given up.
    unserved: Vec<(Nanos, Nanos)>,
}

impl Samples {
    fn count(&self) -> u64 {
        (self.from_due_us.len() + self.unserved.len()) as u64
    }

    /// Takes the latencies of all operations. An unserved one ranks above every success. It lasts at least until the
    /// outage in which it was given up has ended, because no retry would have succeeded earlier.
    fn take_latency_us(&mut self) -> Percentiles {
        let mut all = std::mem::take(&mut self.from_due_us);
        let slowest_us = all.iter().copied().max().unwrap_or(1);
        let waits_us = self.unserved.iter().map(|(due_at, at)| (self.outages.end_of(*at) - due_at) / 1_000);
        all.extend(waits_us.map(|wait_us| wait_us.max(slowest_us)));
        Percentiles::of(all)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    /// The figures that are plain counts.
    pub counts: Impact,
    pub watch_lags_us: Vec<u64>,
    samples: [Samples; 2],
}

impl Tally {
    pub fn outages(&mut self, class: Class) -> &mut Outages {
        &mut self.samples[class as usize].outages
    }

    /// Adds an operation that was due at `due_at`, and has ended at `at`.
    pub fn add(&mut self, class: Option<Class>, due_at: Nanos, at: Nanos, end: End, background: &Background) {
        let is_measured = background.started_at.is_some_and(|started_at| due_at >= started_at);
        self.counts.planned += 1;
        *match end {
            _ if !is_measured => &mut self.counts.before_ready,
            End::Ok { .. } | End::Rejected => &mut self.counts.succeeded,
            End::Failed => &mut self.counts.failed,
            End::Indeterminate => &mut self.counts.indeterminate,
            End::Unsent => &mut self.counts.unsent,
        } += 1;
        let Some(class) = class else { return };
        let samples = &mut self.samples[class as usize];
        match end {
            End::Ok { .. } => {
                samples.outages.succeed(due_at, at, background.started_at.unwrap_or(at));
                samples.outages.remove(due_at, None);
            }
            End::Rejected => samples.outages.remove(due_at, None),
            End::Failed | End::Indeterminate => samples.outages.remove(due_at, Some(at)),
            End::Unsent => {}
        }
        match end {
            _ if !is_measured => {}
            End::Ok { sent_at } => {
                samples.from_due_us.push((at - due_at) / 1_000);
                samples.from_send_us.push((at - sent_at) / 1_000);
            }
            End::Rejected => {}
            End::Failed | End::Indeterminate | End::Unsent => samples.unserved.push((due_at, at)),
        }
    }

    /// Makes the unserved operations of `region` last until its own outage has ended, whatever other regions could do.
    pub fn extend_waits(&mut self, region: &mut Tally, now: Nanos, background: &Background) {
        for (all, own) in self.samples.iter_mut().zip(&mut region.samples) {
            own.outages.finish(now, background.started_at.unwrap_or(0));
            let ends = BTreeMap::from_iter(own.unserved.iter().map(|wait| (*wait, own.outages.end_of(wait.1))));
            for wait in &mut all.unserved {
                wait.1 = ends.get(wait).copied().unwrap_or(wait.1);
            }
        }
    }

    /// Returns the impact of a run that ends at `now`.
    pub fn finish(mut self, now: Nanos, background: &Background) -> Impact {
        self.samples.iter_mut().for_each(|samples| samples.outages.finish(now, background.started_at.unwrap_or(0)));
        let [mut writes, mut reads] = self.samples;
        let mut faults: Vec<&Fault> = background.faults.values().collect();
        faults.sort_by_key(|fault| fault.start);
        let of_fault = |fault: &&Fault| {
            let next = faults.get(faults.partition_point(|other| other.start <= fault.start)).map(|it| it.start);
            let step = background.disruptions.range(fault.end.unwrap_or(now) + 1..).next();
            let next = next.into_iter().chain(step.copied()).min();
            FaultImpact {
                kind: fault.kind.name().into(),
                machine: fault.machine.map(|machine| machine.to_string()),
                label: fault.label.clone(),
                had_no_effect: fault.had_no_effect,
                start_ms: fault.start / MS,
                duration_ms: (fault.end.unwrap_or(now) - fault.start) / MS,
                write_outage_ms: writes.outages.of_fault_ms(fault, next, now),
                read_outage_ms: reads.outages.of_fault_ms(fault, next, now),
            }
        };
        Impact {
            faults: faults.iter().map(of_fault).collect(),
            write_outage_ms: writes.outages.longest_ms(0, now),
            read_outage_ms: reads.outages.longest_ms(0, now),
            writes: writes.count(),
            reads: reads.count(),
            writes_unserved: writes.unserved.len() as u64,
            reads_unserved: reads.unserved.len() as u64,
            write_latency_us: writes.take_latency_us(),
            read_latency_us: reads.take_latency_us(),
            write_latency_from_send_us: Percentiles::of(writes.from_send_us),
            read_latency_from_send_us: Percentiles::of(reads.from_send_us),
            watch_lag_us: Percentiles::of(self.watch_lags_us),
            ..self.counts
        }
    }
}
