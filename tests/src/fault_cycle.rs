//! The faults of the madsim test. They are here so that ordinary builds check them; that test needs `--cfg madsim`.

use detcd_sim::faults::{ClusterView, Driver, Schedule, draw};
use detcd_sim::machine::MachineId;
use detcd_sim::prng::Prng;
use detcd_sim::scenario::FaultKind::{self, Crash, Isolate, Loss, OneWayCut, Pause, PowerLoss};
use detcd_sim::scenario::{After, Cue, FaultSpec, FaultTarget, Span};

/// The kinds of faults, in the order in which they repeat.
const CYCLE: [FaultKind; 8] = [Crash, Isolate, Loss, Crash, OneWayCut, PowerLoss, Pause, Crash];
const FAULTS: usize = 3 * CYCLE.len();
/// The time before each fault, during which there is none.
const CALM_MS: u64 = 900;
/// The end of the fault phase, which is later than that of the last fault.
const HEAL_AT_NS: u64 = 3_600_000_000_000;

/// A cluster of so many members, whose leader is unknown.
#[derive(Clone, Copy, Debug)]
pub struct Members(pub usize);

impl ClusterView for Members {
    fn machine_count(&self) -> usize {
        self.0
    }

    fn candidates(&self, _: &FaultSpec) -> Vec<MachineId> {
        MachineId::first(self.0).collect()
    }

    fn leader(&self) -> Option<MachineId> {
        None
    }
}

/// Draws the faults of a seed. They come one at a time, each on a random member.
pub fn driver(seed: u64) -> Driver {
    let template = |(number, kind): (usize, FaultKind)| FaultSpec {
        name: Some(format!("f{number}")),
        after: number.checked_sub(1).map(|previous| After { fault: format!("f{previous}"), cue: Cue::Ends }),
        to: (kind == OneWayCut).then(FaultTarget::default),
        at_ms: Some(vec![CALM_MS]),
        duration_ms: Some(Span::new(200, 2_000)),
        strength: (kind == Loss).then_some(Span::fixed(250)),
        ..FaultSpec::new(kind, FaultTarget::default())
    };
    let templates: Vec<FaultSpec> = CYCLE.into_iter().cycle().take(FAULTS).enumerate().map(template).collect();
    let faults = draw(Prng::new(seed), &templates, 0, HEAL_AT_NS);
    Driver::new(Schedule::new(templates, faults, Default::default(), HEAL_AT_NS))
}

#[cfg(test)]
mod tests {
    use detcd_sim::faults::Change;

    use super::*;

    #[test]
    fn every_seed_has_three_cycles_of_faults_that_do_not_overlap() {
        for seed in 0..20 {
            let (mut driver, mut changes, mut calm_since) = (driver(seed), Vec::new(), 0);
            while let Some(at) = driver.next_wakeup() {
                changes.extend(driver.poll(at, &Members(3)).into_iter().map(|change| (at / 1_000_000, change)));
            }
            assert_eq!(changes.len(), 2 * FAULTS);
            for (pair, kind) in changes.chunks(2).zip(CYCLE.into_iter().cycle()) {
                let [(start, Change::Apply(strike)), (end, Change::Revert(_))] = pair else { panic!("{pair:?}") };
                assert!(*start == calm_since + CALM_MS && (200..=2_000).contains(&(end - start)), "{pair:?}");
                assert_eq!((strike.fault.kind, strike.affects_all), (kind, matches!(kind, Loss | PowerLoss)));
                assert!(kind != OneWayCut || strike.links.len() == 1, "{strike:?}");
                calm_since = *end;
            }
        }
    }
}
