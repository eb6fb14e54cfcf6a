//! Runs a member's background jobs, each after a random delay, and so in any order.

use std::panic::catch_unwind;

use detcd_core::{Job, Outputs};

use super::host::without_reads;
use crate::machine::MachineId;
use crate::observe::{IoEvent, Task};
use crate::prng::{Domain, below, nth, permille};
use crate::tag;
use crate::world::World;
use crate::world::event::Event;

/// The longest that a job usually takes.
const USUAL_NS_MAX: u64 = 500_000;
/// This many jobs in a thousand wait for a CPU, so that sweeps, snapshots and elections overtake them.
const SLOW_PERMILLE: u64 = 30;
const SLOW_NS_MAX: u64 = 50_000_000;

impl World<'_> {
    /// Schedules the jobs of a step.
    pub(super) fn schedule_jobs(&mut self, machine: MachineId, out: &mut Outputs) {
        for (number, job) in (0..).zip(out.jobs.drain(..)) {
            if job.completion().is_some() {
                self.run.observe_io(machine, IoEvent::JobStarted);
            }
            let boot = self.cluster[machine].process.boot;
            let draw = self.run.prng.draw(Domain::Read, &[machine.word(), self.run.now(), number, 4]);
            let wait_ns = below(nth(draw, 0), if permille(draw, SLOW_PERMILLE) { SLOW_NS_MAX } else { USUAL_NS_MAX });
            self.run.after(wait_ns, Event::JobDue { machine, boot, job });
        }
    }

    /// Runs a job that is due, and delivers its completion.
    pub(in crate::world) fn job_due(&mut self, machine: MachineId, boot: u32, job: Job) {
        if !self.cluster[machine].process.is_running_as(boot) {
            return;
        }
        self.run.begin(tag::JOB, Some(machine));
        let completion = job.completion();
        match (completion, without_reads(self.cluster[machine].values.as_deref(), || catch_unwind(|| job.run()))) {
            (_, Err(payload)) => self.run.report_panic(machine, Task::Job, &*payload),
            (None, Ok(())) => self.run.record.say(|| "a background job prepares records for loading".into()),
            (Some(input), Ok(())) => {
                self.run.observe_io(machine, IoEvent::JobDone);
                self.step(machine, input);
            }
        }
    }
}
