//! Counts the faults of a run. A strike counts only if it has hit a message, a disk operation or a running member.

use crate::faults::Strike;
use crate::machine::MachineId;
use crate::scenario::FaultKind;
use crate::world::World;

/// A strike that is not in the statistics yet.
#[derive(Debug)]
pub(super) struct Uncounted {
    strike: Strike,
    /// The value of [`World::hits`] at its start, or `None` if it is already known to have had an effect.
    hits_before: Option<u64>,
}

impl World<'_> {
    /// Begins to track the effect of a strike that is about to be applied.
    pub(super) fn uncounted(&self, strike: &Strike) -> Uncounted {
        let kind = strike.fault.kind;
        let hits_before = (!self.hits_at_once(kind, strike.machine)).then(|| self.hits(kind, strike.machine));
        Uncounted { strike: strike.clone(), hits_before }
    }

    /// Returns whether a strike that starts now has an immediate effect.
    fn hits_at_once(&self, kind: FaultKind, machine: MachineId) -> bool {
        use FaultKind as Kind;
        match kind {
            Kind::PowerLoss => self.cluster.hosts.iter().any(|host| host.is_up()),
            Kind::Crash | Kind::Restart | Kind::Pause | Kind::SlowMember | Kind::ClientCut => {
                self.cluster[machine].is_up()
            }
            Kind::KeyChange => self.cluster[machine].keys.is_some(),
            Kind::LateWakeups | Kind::ClockSkew | Kind::ClockStep | Kind::LowMemory => self.cluster[machine].is_up(),
            Kind::MemoryLimit => self.cluster[machine].is_up(),
            _ => kind.damage().is_some(),
        }
    }

    /// Returns a counter that grows whenever a strike of this kind on `machine` has an effect.
    fn hits(&self, kind: FaultKind, machine: MachineId) -> u64 {
        use FaultKind as Kind;
        let host = &self.cluster[machine];
        match kind {
            // `message_is_lost` tracks partitions.
            _ if kind.cuts_links() => 0,
            Kind::Loss | Kind::Delay => self.run.stats.messages,
            _ => host.drive.met.hits_of(kind).unwrap_or(host.process.boot.into()),
        }
    }

    /// Records an effect of each partition that cuts the link of a lost message.
    pub(in crate::world) fn message_is_lost(&mut self, from: MachineId, to: MachineId) {
        for (number, uncounted) in &mut self.nemesis.uncounted {
            uncounted.hits_before.take_if(|_| self.nemesis.schedule.cuts(*number, from, to));
        }
    }

    /// Adds a strike that has ended to the statistics, if it has had an effect.
    pub(super) fn count_strike(&mut self, number: usize) {
        let Some(Uncounted { strike, hits_before }) = self.nemesis.uncounted.remove(&number) else { return };
        let kind = strike.fault.kind;
        if hits_before == Some(self.hits(kind, strike.machine)) {
            self.nemesis.schedule.dismiss(&strike, "it met no message, disk operation or running member");
            self.run.record.say(|| "it had no effect".into());
        } else {
            *self.run.stats.faults.entry(kind.name()).or_default() += 1;
        }
    }

    /// Counts the strikes that are still active at the end of the run.
    pub(in crate::world) fn count_active_strikes(&mut self) {
        while let Some((&number, _)) = self.nemesis.uncounted.first_key_value() {
            self.count_strike(number);
        }
    }
}
