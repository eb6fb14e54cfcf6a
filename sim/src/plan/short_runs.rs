//! The short runs of a swarm, which `phases.short_runs_permille` asks for.
//!
//! Most bugs need a certain combination of features and faults, and then show within a few hundred operations. A short
//! run has about as many faults as a whole one, but a fraction of its operations, so more combinations are tried in a
//! CPU second. `docs/reference/simulator-speed.md` has the measurements.

use crate::faults::swarm::one_of;
use crate::prng::{Choice, Prng, nth, permille};
use crate::scenario::{Expect, NODES_MAX, Scenario, Span};

/// By how much a run is reduced.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShortRun {
    /// The divisor of the fault phase.
    time: u64,
    /// The divisor of the rate of operations.
    rate: u64,
    watches_max: u64,
    nodes_max: u64,
}

/// The first finds the most planted bugs. The others keep dense loads, real durations and large clusters frequent.
const SHORT_RUNS: [ShortRun; 5] = [
    ShortRun { time: 4, rate: 2, watches_max: 2, nodes_max: 3 },
    ShortRun { time: 4, rate: 2, watches_max: 2, nodes_max: 3 },
    ShortRun { time: 4, rate: 1, watches_max: 4, nodes_max: 4 },
    ShortRun { time: 1, rate: 4, watches_max: 4, nodes_max: 4 },
    ShortRun { time: 2, rate: 4, watches_max: 2, nodes_max: NODES_MAX },
];

impl Scenario {
    /// Only what a swarm has drawn is reduced. Steps and upper bounds are written for a whole run, too.
    pub(crate) fn may_have_short_runs(&self) -> bool {
        let is_drawn =
            self.faults.is_none() && self.workload.is_none() && self.members.is_none() && self.disk.is_none();
        self.swarm && is_drawn && self.steps.is_empty() && self.expect.upper_bounds() == Expect::default()
    }

    /// Returns the scenario for a level that ignores `phases.short_runs_permille`.
    #[doc(hidden)]
    #[must_use]
    pub fn without_short_runs(&self) -> Scenario {
        let mut scenario = self.clone();
        scenario.phases.short_runs_permille = 0;
        scenario
    }
}

impl ShortRun {
    /// Returns `None` for a whole run.
    pub fn draw(prng: Prng, scenario: &Scenario) -> Option<ShortRun> {
        let draw = prng.choose(Choice::SwarmFocus, [3]);
        let is_short = scenario.may_have_short_runs() && permille(draw, scenario.phases.short_runs_permille.into());
        is_short.then(|| one_of(nth(draw, 0), &SHORT_RUNS))
    }

    /// Returns those of the cluster sizes that the run may have.
    pub fn nodes(self, sizes: Span) -> Span {
        Span::new(sizes.min, self.nodes_max.clamp(sizes.min, sizes.max))
    }

    /// Returns a run with as few operations, but the whole duration.
    pub fn at_full_length(self) -> ShortRun {
        ShortRun { time: 1, rate: self.time * self.rate, ..self }
    }

    /// Reduces a scenario whose sections have been drawn.
    pub fn apply(self, scenario: &mut Scenario) {
        let ShortRun { time, rate, watches_max, .. } = self;
        let shorten = |span: &mut Span| *span = divided(*span, time);
        let hasten = |span: &mut Span| *span = Span::new(span.min * time, span.max * time);
        shorten(&mut scenario.phases.faults_ms);
        for fault in scenario.faults.iter_mut().flatten() {
            fault.at_ms.iter_mut().flatten().for_each(|at_ms| *at_ms /= time);
            fault.per_minute.iter_mut().for_each(hasten);
            fault.duration_ms.iter_mut().for_each(shorten);
        }
        let warmup_ms = scenario.phases.warmup_ms.min;
        if let Some(until) = scenario.disk.as_mut().and_then(|disk| disk.intact_quorum_until_ms.as_mut()) {
            *until = Span::fixed(warmup_ms + until.min.saturating_sub(warmup_ms) / time);
        }
        if let Some(members) = &mut scenario.members {
            hasten(&mut members.changes_per_minute);
            shorten(&mut members.healthy_after_ms);
            shorten(&mut members.late_start_ms);
            shorten(&mut members.upgrade_after_ms);
        }
        if let Some(workload) = &mut scenario.workload {
            workload.ops_per_second = divided(workload.ops_per_second, rate);
            workload.open_watches_max = Some(watches_max);
        }
        let Expect { ops, sim_ms, .. } = &mut scenario.expect;
        *ops /= time * rate;
        *sim_ms /= time;
    }
}

fn divided(span: Span, divisor: u64) -> Span {
    Span::new(span.min.div_ceil(divisor), span.max.div_ceil(divisor))
}
