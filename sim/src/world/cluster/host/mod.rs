//! One simulated machine: its clock, disk, member process, client connections and active faults.

mod active_faults;
mod process;
mod service;
mod wakeups;

use std::sync::Arc;

use crate::disk::{Reading, ValueReaders};
use crate::drive::Drive;
use active_faults::HostFaults;
use process::Process;
pub(in crate::world) use service::Caller;
use service::Service;
use wakeups::Wakeups;

use crate::clock::Clock;
use crate::faults::Hits;
use crate::key_file::KeyFile;
use crate::scenario::FaultKind;

pub(in crate::world) struct Host {
    pub clock: Clock,
    pub process: Process,
    pub wakeups: Wakeups,
    pub drive: Drive,
    pub service: Service,
    pub faults: HostFaults,
    /// The effects of faults, other than those that the drive and the service count.
    pub hits: Hits,
    /// The newest cluster version that the previous release supports, if that release is installed.
    pub previous_release: Option<u64>,
    /// The key file, in a run with encryption.
    pub keys: Option<KeyFile>,
    /// The access to its value files, if its member has a budget for values.
    pub values: Option<Arc<ValueReaders>>,
}

impl Host {
    /// Creates a host whose clock runs at `rate_ppm`; 1,000,000 is the true rate.
    pub fn new(rate_ppm: u64) -> Host {
        Host {
            clock: Clock::new(0, 0, rate_ppm),
            process: Process::default(),
            wakeups: Wakeups::default(),
            drive: Drive::default(),
            service: Service::default(),
            faults: HostFaults::default(),
            hits: Hits::default(),
            previous_release: None,
            keys: None,
            values: None,
        }
    }

    pub fn has_previous_release(&self) -> bool {
        self.previous_release.is_some()
    }

    pub fn is_up(&self) -> bool {
        self.process.is_up()
    }

    /// Returns whether its member refuses to start on its corrupt or wiped disk.
    pub fn refuses(&self) -> bool {
        self.drive.damages.refusal.is_some()
    }

    /// Returns whether an input that arrives at `now` has to wait, and counts that as an effect of a pause.
    pub fn holds_up_input(&mut self, now: u64) -> bool {
        if self.faults.is_paused() {
            self.hits.record(FaultKind::Pause);
        }
        self.faults.is_blocked(now)
    }

    /// Drops the state of a process that has ended.
    pub fn die(&mut self, now: u64) {
        if let Some(node) = &self.process.node {
            self.drive.disk.note_stop(&node.view());
        }
        self.process.die(now);
        self.wakeups.forget();
        self.service.end();
        self.faults.forget();
    }
}

/// Runs a step or a job of a member with these value files, which it must not read.
pub(in crate::world) fn without_reads<T>(values: Option<&ValueReaders>, work: impl FnOnce() -> T) -> T {
    match values {
        Some(values) => values.during(Reading::Step, work).0,
        None => work(),
    }
}
