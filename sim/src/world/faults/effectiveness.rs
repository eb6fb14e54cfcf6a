//! Decides whether a fault had an effect. It is counted only if it hit a message, a disk operation or a running member.

use super::nemesis::ActiveFault;
use crate::machine::MachineId;
use crate::scenario::FaultKind;
use crate::world::World;

impl World<'_> {
    /// A number that grows whenever a fault of this kind at this machine meets something.
    pub(in crate::world) fn met(&self, kind: FaultKind, machine: MachineId) -> u64 {
        use FaultKind as Kind;
        let (host, drive) = (&self.cluster[machine], &self.cluster[machine].drive);
        match kind {
            // They are told by each message.
            _ if kind.cuts_links() => 0,
            Kind::Loss | Kind::Delay => self.run.stats.messages,
            Kind::SlowDisk | Kind::DiskStall => drive.met.actions,
            Kind::SyncStall => drive.met.syncs,
            Kind::NoSpace => drive.met.refusals,
            Kind::WriteError | Kind::SyncError => drive.met.errors,
            _ => host.process.boot.into(),
        }
    }

    /// The partitions that cut its link have met something.
    pub(in crate::world) fn message_is_lost(&mut self, from: MachineId, to: MachineId) {
        for (index, (_, met)) in &mut self.nemesis.uncounted {
            met.take_if(|_| matches!(&self.nemesis.struck[*index], Some(ActiveFault::Links(it)) if it.cuts(from, to)));
        }
    }

    /// Whether it meets something as it strikes.
    pub(in crate::world) fn meets_at_once(&self, kind: FaultKind, machine: MachineId) -> bool {
        use FaultKind as Kind;
        match kind {
            Kind::PowerLoss => self.cluster.hosts.iter().any(|host| host.is_up()),
            Kind::Crash | Kind::Restart | Kind::Pause | Kind::ClientCut => self.cluster[machine].is_up(),
            Kind::KeyChange => self.cluster[machine].keys.is_some(),
            Kind::LateWakeups | Kind::ClockSkew | Kind::ClockStep | Kind::LowMemory => self.cluster[machine].is_up(),
            _ => kind.damage().is_some(),
        }
    }

    /// A fault is over, or the run is: it counts if it has met something by now.
    pub(in crate::world) fn count_fault(&mut self, index: usize) {
        let kind = self.run.plan.faults[index].kind;
        match self.nemesis.uncounted.remove(&index) {
            Some((machine, Some(met))) if self.met(kind, machine) == met => {
                self.run.record.say(|| "it had no effect".into());
            }
            Some(_) => *self.run.stats.faults.entry(kind.name()).or_default() += 1,
            None => {}
        }
    }
}
