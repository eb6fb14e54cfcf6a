//! Starts members from their disks, and handles crashes, graceful shutdowns and halts.

use std::panic::{AssertUnwindSafe, catch_unwind};

use detcd_core::{HaltReason, Input, Node, Outputs};

use super::membership::MachineState;
use crate::clock::Clock;
use crate::history::MS;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::network::Activity;
use crate::observe::{IoEvent, Observation, Task};
use crate::prng::{Domain, below, nth};
use crate::scenario::FaultKind;
use crate::tag;
use crate::world::World;
use crate::world::event::Event;

/// How a member goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum Death {
    /// The machine loses power: the PRNG decides which unsynced writes survive.
    Power,
    /// The process dies; the operating system keeps what it wrote.
    Process,
}

impl World<'_> {
    /// Starts the member on what its disk holds, unless it is up, or was started since this was planned.
    pub(in crate::world) fn start(&mut self, machine: MachineId, boot: u32) {
        let is_there = self.cluster.membership.machine_states[machine] == MachineState::Taken;
        let is_due = self.cluster.first_start_at(machine) <= self.run.now();
        let host = &self.cluster[machine];
        if host.is_up() || host.faults.downs > 0 || host.process.boot != boot || !is_there || !is_due {
            return;
        }
        let open = self.choose_release(machine, boot);
        let value_disk = self.open_value_files(machine);
        let host = &mut self.cluster[machine];
        host.process.boot += 1;
        let draw = self.run.prng.draw(Domain::Node, &[machine.word(), u64::from(host.process.boot), 1]);
        let rate_ppm = host.clock.rate_ppm();
        // The origin of a monotonic clock is arbitrary.
        host.clock = Clock::new(self.run.now(), below(draw, 1_000_000 * MS), rate_ppm);
        let mut config = self.run.plan.nodes[machine].clone();
        config.seed = nth(config.seed, u64::from(host.process.boot));
        config.value_disk = value_disk;
        config.notes_entries |= self.run.plan.archive.is_some();
        let (listing, now) = (host.drive.disk.listing(), host.clock.local(self.run.now()));
        self.run.begin(tag::START, Some(machine));
        self.run.record.number(u64::from(host.process.boot));
        for (name, size) in &listing.files {
            self.run.record.bytes(name.as_bytes());
            self.run.record.number(*size);
        }
        let release = if self.cluster[machine].has_previous_release() { " the previous release" } else { "" };
        self.run.record.say(|| format!("starts{release} on {} files", listing.files.len()));
        self.run.observe(Observation::Opened { machine });
        let mut out = Outputs::default();
        let encryption = self.encryption_at_start(machine, draw);
        let open = || match encryption {
            None => open(config, listing, now, &mut out),
            Some(_) => Box::new(Node::open_encrypted(config, encryption, listing, now, &mut out)),
        };
        match catch_unwind(AssertUnwindSafe(open)) {
            Ok(node) => {
                self.cluster[machine].process.node = Some(node);
                self.cluster.network.set_activity(machine, Activity::Active);
                self.start_archiver(machine, nth(draw, 2));
                self.stepped(machine, &mut out);
                self.cluster.hint_peers(&mut self.run, machine, true);
                if self.run.plan.has_low_memory() {
                    self.run.after(MS, Event::MemoryDue { machine, boot: boot + 1 });
                }
            }
            Err(payload) => self.run.report_panic(machine, Task::Open, &*payload),
        }
    }

    /// Kills the member, if it is up. Its machine loses power even if the process was already down.
    pub(in crate::world) fn kill(&mut self, machine: MachineId, death: Death) {
        let draw = self.run.prng.draw(Domain::Crash, &[machine.word(), self.run.now()]);
        let odds = self.run.plan.disk.crash;
        if death == Death::Power && self.cluster[machine].drive.disk.has_ignored_sync() {
            self.cluster[machine].hits.record(FaultKind::SyncIgnored);
        }
        if !self.cluster[machine].is_up() {
            if death == Death::Power {
                self.run
                    .record
                    .power_loss(machine, &mut self.cluster[machine].drive.disk, |disk| disk.crash(odds, draw));
            }
            return;
        }
        self.run.record.say(|| format!("{machine} {}", if death == Death::Power { "loses power" } else { "exits" }));
        self.break_connections(machine, death == Death::Process);
        self.cluster.network.set_activity(machine, Activity::Down);
        let host = &mut self.cluster[machine];
        let (status, view) =
            (host.process.status, host.process.node.as_ref().map(|node| node.view()).unwrap_or_default());
        host.die(self.run.now());
        if death == Death::Power {
            self.run.record.power_loss(machine, &mut host.drive.disk, |disk| disk.crash(odds, draw));
        }
        let event = IoEvent::Down { disk: &host.drive.disk, status: &status, view: &view };
        self.run.observe(Observation::Io { machine, event });
        self.run.observe(Observation::Crashed { machine });
        if self.cluster[machine].service.silences == 0 {
            self.cluster.hint_peers(&mut self.run, machine, false);
        }
        self.report_conditions();
    }

    /// Ends the process of a member that has shut down.
    pub(in crate::world) fn stopped(&mut self, machine: MachineId) {
        self.report_exit(machine, None);
        if !self.run.has_failed() {
            self.kill(machine, Death::Process);
        }
    }

    /// Ends the process of a member that halts, and does what its operator would do about that reason.
    pub(in crate::world) fn halted(&mut self, machine: MachineId, reason: &HaltReason) {
        let is_first_to_apply_removal = *reason == HaltReason::Removed
            && !self.cluster.membership.has_removed(machine)
            && self.cluster.knows_removed(machine, machine);
        if is_first_to_apply_removal {
            self.membership_changes(machine);
        }
        self.report_exit(machine, Some(reason));
        match reason {
            _ if self.run.has_failed() => {}
            HaltReason::Removed => self.leaves(machine),
            HaltReason::EncryptionHeld { .. } => self.withdraw_key(machine),
            HaltReason::TooOld { .. } => self.replace_old_release(machine),
            HaltReason::Damaged { .. } => self.stays_down(machine, reason, "start", Mark::DamagedDiskRefused),
            HaltReason::Bootstrapped { .. } | HaltReason::LostAcknowledged { .. } => {
                if !self.replace_directory(machine) {
                    self.stays_down(machine, reason, "go on", Mark::EmptiedDiskRefused);
                }
            }
            _ => {
                self.run.record.say(|| format!("{machine} halts: {reason}"));
                self.run.mark(Mark::HaltedOverDisk);
                self.halted_over_disk(machine);
            }
        }
    }

    /// Keeps a member down for the rest of the run, because it refuses to do `what` on its corrupt or wiped disk.
    fn stays_down(&mut self, machine: MachineId, reason: &HaltReason, what: &str, mark: Mark) {
        let host = &mut self.cluster[machine];
        host.drive.damages.refusal = Some(reason.to_string());
        host.faults.downs += 1;
        self.run.record.say(|| format!("{machine} refuses to {what}: {reason}"));
        self.run.mark(mark);
        self.kill(machine, Death::Process);
        self.do_without(machine);
    }

    /// Asks the member to shut down gracefully.
    pub(in crate::world) fn ask_to_stop(&mut self, machine: MachineId) {
        if self.cluster[machine].is_up() && !self.cluster[machine].process.is_stopping {
            self.cluster[machine].process.is_stopping = true;
            self.step(machine, Input::HandOn);
            self.step(machine, Input::Stop);
        }
    }
}
