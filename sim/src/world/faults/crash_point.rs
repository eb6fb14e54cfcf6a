//! Crash-point sweeps: lists the points at which a member could crash, or injects one crash at a chosen point with a
//! chosen outcome on disk, in addition to the planned faults.
//!
//! A crash point is before or after one effect of a step. All earlier effects have been performed: their messages are
//! sent, even those that had not left the machine yet, and their disk actions are issued. Up to that point the run is
//! identical to the run without the crash.

use detcd_core::{Effect, Outputs};

use crate::disk::Image;
use crate::machine::MachineId;
use crate::observe::Observation;
use crate::options::{CrashPoint, Moment};
use crate::world::World;
use crate::world::event::Event;

/// How long a member stays down after such a crash.
const DOWN_NS: u64 = 150_000_000;

/// Counts the crash points of one member, to list them or to crash at one of them.
#[derive(Debug)]
pub(in crate::world) struct Sweep {
    machine: MachineId,
    number: u64,
    mode: Mode,
}

#[derive(Debug)]
enum Mode {
    /// Lists the crash points in this window of virtual time.
    Scout { from: u64, to: u64, moments: Vec<Moment> },
    /// Crashes at the point with the number `moment`, and records that point in `struck`.
    Strike { moment: u64, image: Image, struck: Option<Moment> },
}

impl Sweep {
    pub fn scout(machine: MachineId, from: u64, to: u64) -> Sweep {
        Sweep { machine, number: 0, mode: Mode::Scout { from, to, moments: Vec::new() } }
    }

    pub fn strike(point: &CrashPoint) -> Sweep {
        let mode = Mode::Strike { moment: point.moment, image: point.image.clone(), struck: None };
        Sweep { machine: point.machine, number: 0, mode }
    }

    /// Returns the crash points that were listed, or the one at which the member crashed.
    pub fn into_moments(self) -> Vec<Moment> {
        match self.mode {
            Mode::Scout { moments, .. } => moments,
            Mode::Strike { struck, .. } => struck.into_iter().collect(),
        }
    }
}

impl World<'_> {
    /// Performs the effects of a step, unless a crash comes between them.
    pub(in crate::world) fn perform_all(&mut self, machine: MachineId, out: &mut Outputs) {
        self.inspect_notes(machine, &out.notes);
        let swept = self.sweep.as_ref().is_some_and(|sweep| sweep.machine == machine);
        // A step without effects has no crash point.
        if swept && !out.effects.is_empty() && self.pass_crash_point(machine) {
            return;
        }
        for effect in &mut out.effects {
            self.run.record.effect(effect, &self.cluster.members);
            let ends = matches!(effect, Effect::Stopped | Effect::Halt(_));
            // Effects are large, so each is moved only once. Its placeholder is dropped with the list.
            self.perform(machine, std::mem::replace(effect, Effect::Stopped));
            if swept && !ends && self.pass_crash_point(machine) {
                break;
            }
        }
        out.effects.clear();
    }

    /// Passes a crash point of the swept member, and returns whether the member has crashed there.
    fn pass_crash_point(&mut self, machine: MachineId) -> bool {
        let Some(mut sweep) = self.sweep.take() else { return false };
        sweep.number += 1;
        let died = self.list_or_crash(machine, &mut sweep);
        self.sweep = Some(sweep);
        died
    }

    fn list_or_crash(&mut self, machine: MachineId, sweep: &mut Sweep) -> bool {
        match &mut sweep.mode {
            Mode::Scout { from, to, moments } => {
                if (*from..*to).contains(&self.run.now()) && self.cluster[machine].is_up() {
                    moments.push(self.moment(machine, sweep.number));
                }
                false
            }
            Mode::Strike { moment, image, struck } => {
                if *moment != sweep.number || !self.cluster[machine].is_up() {
                    return false;
                }
                *struck = Some(self.moment(machine, sweep.number));
                self.crash_to(machine, image);
                true
            }
        }
    }

    fn moment(&self, machine: MachineId, number: u64) -> Moment {
        let unsynced = self.cluster[machine].drive.disk.unsynced(self.run.plan.disk.crash.grain_bytes);
        Moment { number, at: self.run.now(), events: self.run.record.events, digest: self.run.record.digest, unsynced }
    }

    fn crash_to(&mut self, machine: MachineId, image: &[u64]) {
        self.run.record.say(|| format!("{machine} loses power here"));
        self.break_connections(machine, false);
        let host = &mut self.cluster[machine];
        host.die(self.run.now());
        host.process.let_everything_go();
        self.run.record.power_loss(machine, &mut host.drive.disk, |disk| {
            disk.crash_to(image, self.run.plan.disk.crash.grain_bytes)
        });
        host.faults.downs += 1;
        self.run.observe(Observation::Crashed { machine });
        self.cluster.hint_peers(&mut self.run, machine, false);
        self.run.after(DOWN_NS, Event::PowerReturns { machine });
    }

    /// Restarts the member after the crash.
    pub(in crate::world) fn power_returns(&mut self, machine: MachineId) {
        self.bring_up(machine);
    }
}
