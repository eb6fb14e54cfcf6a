//! The path of a fault from the scenario file to the cluster:
//!
//! 1. Each `[[faults]]` entry is a template, a [`FaultSpec`]. For a swarm run, `swarm` draws the templates.
//! 2. Before the run, [`draw`] turns each template into [`Episode`]s: faults with a start, an end and a strength.
//! 3. During the run, the [`Schedule`] starts each episode and resolves its `place`, which gives [`Strike`]s: faults
//!    with a machine and, for a partition, the links to cut.
//! 4. A runner applies and reverts the strikes; for a partition, with
//!    [`Network::set_cut`](crate::network::Network::set_cut). The runner of the core level is
//!    `world/faults/nemesis.rs`. The others use the schedule through a [`Driver`].
//! 5. When a strike ends, the schedule asks the runner whether it has had an effect. Only then does it count.

mod cluster_view;
mod deviation;
mod driver;
mod effects;
mod partition;
mod schedule;
mod strike;
pub(crate) mod swarm;
mod targets;

pub use cluster_view::ClusterView;
#[doc(hidden)]
pub use deviation::Deviation;
pub use driver::{Change, Driver};
#[doc(hidden)]
pub use effects::Hits;
pub use schedule::{Action, Schedule, Timer};
pub use strike::Strike;
pub use targets::Links;

use crate::history::MS;
use crate::machine::MachineId;
use crate::prng::{Domain, Prng, below, nth};
use crate::scenario::{Count, Cue, FaultKind, FaultSpec, Span};

/// The ID of the fault of the first step. It is above those of the first template, and below those of the second.
pub(crate) const FIRST_STEP_FAULT: u64 = 1_000_000_000;

/// One planned fault of a run. Its targets are chosen when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Episode {
    /// An ID that is unique within the run. The upper 32 bits are the index of the template, and the lower 32 bits
    /// count the faults of that template.
    pub id: u64,
    /// The kind of fault.
    pub kind: FaultKind,
    /// The ID of the fault that triggers this one, if any. `start` is then only an estimate.
    pub after: Option<u64>,
    /// The start, in nanoseconds of virtual time.
    pub start: u64,
    /// The end, in nanoseconds of virtual time.
    pub end: u64,
    /// Whether the scenario fixes the start time. If not, a crash may be delayed until a critical moment.
    pub is_timed: bool,
    /// The intensity of the fault. Its unit depends on the kind. For `slow-disk`, a value above the range of factors
    /// is a latency in nanoseconds.
    pub strength: u64,
    /// The average interval at which a partition alternates between cut and healed, or 0 if it does not flap.
    pub flap_ns: u64,
    /// A random number from which all remaining choices, such as the target, are derived.
    pub draw: u64,
}

impl Episode {
    /// The `end` of a fault that lasts until the cluster is healed.
    pub const ENDLESS: u64 = u64::MAX;

    /// Draws a fault that a user asks for at the time `start`. Without a duration, it is endless unless it is instant.
    pub fn on_demand(spec: &FaultSpec, id: u64, start: u64, draw: u64) -> Episode {
        let pick = |span: Option<Span>| span.map(|span| span.pick(draw));
        let duration_ms = pick(spec.duration_ms).or(spec.kind.is_instant().then_some(0));
        Episode {
            id,
            kind: spec.kind,
            after: None,
            start,
            end: duration_ms.map_or(Episode::ENDLESS, |ms| start + ms * MS),
            is_timed: true,
            strength: spec.pick_strength(draw),
            flap_ns: pick(spec.flap_ms).unwrap_or(0).min(u32::MAX.into()) * MS,
            draw,
        }
    }

    /// Returns the index of this fault's template in the scenario's list of faults.
    pub fn template(&self) -> usize {
        (self.id >> 32) as usize
    }

    /// Returns the latency of a `slow-disk` fault that has one instead of a factor.
    pub(crate) fn disk_latency_ns(&self) -> Option<u64> {
        (self.kind == FaultKind::SlowDisk && self.strength > *self.kind.strengths()?.end()).then_some(self.strength)
    }

    /// Returns the time from the start to the end.
    pub fn duration_ns(&self) -> u64 {
        self.end - self.start
    }
}

/// Draws the faults of the templates `specs` that start between `from` and `until`, sorted by start time. No fault
/// lasts beyond `until`.
pub fn draw(prng: Prng, specs: &[FaultSpec], from: u64, until: u64) -> Vec<Episode> {
    let mut episodes = Vec::new();
    for (template, spec) in (0u64..).zip(specs) {
        let times = match spec.after {
            Some(_) => triggered_starts(spec, specs, &episodes, until),
            None => starts(prng, template, spec, from, until).into_iter().map(|start| (start, None)).collect(),
        };
        for (ordinal, (start, after)) in (0u64..).zip(times) {
            let draw = prng.draw(Domain::Fault, &[template, ordinal, 1]);
            let duration_ms = spec.duration_ms.map_or(0, |span| span.pick(nth(draw, 0)));
            let end = if spec.is_endless() { until } else { start + duration_ms * MS };
            episodes.push(Episode {
                id: template << 32 | ordinal,
                kind: spec.kind,
                after,
                start,
                end: end.min(until),
                is_timed: spec.at_ms.is_some() || spec.when.is_some() || spec.is_scripted(),
                strength: spec.pick_strength(nth(draw, 1)),
                flap_ns: spec.flap_ms.map_or(0, |span| span.pick(nth(draw, 3))) * MS,
                draw: nth(draw, 2),
            });
        }
    }
    episodes.sort_by_key(|episode| (episode.start, episode.id));
    episodes
}

/// Draws the targets of a fault from the candidates `all`: one, or several in a random order.
pub fn some_of(mut all: Vec<MachineId>, count: Count, draw: u64) -> Vec<MachineId> {
    if count == Count::One {
        return all.get(MachineId::drawn(draw, all.len()).place()).copied().into_iter().collect();
    }
    all.sort_by_key(|machine| nth(draw, machine.word()));
    all.truncate(count.of(all.len()));
    all
}

/// Returns the delay between the trigger of a fault (`after`) and its start.
fn delay_ns(spec: &FaultSpec) -> u64 {
    spec.at_ms.iter().flatten().sum::<u64>() * MS
}

/// For a template with `after`, returns the estimated start and the trigger's ID of one fault for each trigger.
fn triggered_starts(spec: &FaultSpec, specs: &[FaultSpec], earlier: &[Episode], until: u64) -> Vec<(u64, Option<u64>)> {
    let after = spec.after.as_ref().expect("it follows another one");
    let others = earlier.iter().filter(|other| specs[other.template()].name.as_ref() == Some(&after.fault));
    let start = |other: &Episode| delay_ns(spec) + if after.cue == Cue::Starts { other.start } else { other.end };
    others.map(|other| (start(other), Some(other.id))).filter(|(start, _)| *start < until).collect()
}

/// Draws the start times of the template with the index `template`, from its `at_ms` or its `per_minute`.
fn starts(prng: Prng, template: u64, spec: &FaultSpec, from: u64, until: u64) -> Vec<u64> {
    if let Some(times) = &spec.at_ms {
        return times.iter().map(|ms| from + ms * MS).filter(|start| *start < until).collect();
    }
    let draw = prng.draw(Domain::Fault, &[template]);
    let per_minute = spec.per_minute.expect("checked: a rate or times").pick(nth(draw, 0));
    // Half a fault on average is one fault in every other run.
    let expected = u128::from(per_minute) * u128::from(until - from) * 1_000 / (60_000 * u128::from(MS));
    let expected = u64::try_from(expected).unwrap_or(u64::MAX);
    let rounding = below(nth(draw, 1), 1_000);
    let count = (expected + rounding) / 1_000;
    let start = |n| from + below(prng.draw(Domain::Fault, &[template, n]), until - from);
    (0..count).map(start).collect()
}

#[cfg(test)]
mod tests {
    use super::swarm::{mixed, template};
    use super::*;
    use crate::scenario::Group;

    fn spec(per_minute: u64) -> FaultSpec {
        FaultSpec { per_minute: Some(Span::fixed(per_minute)), ..template(FaultKind::Crash, 1) }
    }

    #[test]
    fn a_rate_gives_as_many_faults_as_it_says_and_none_outside_its_time() {
        let count: usize = (0..200)
            .map(|seed| {
                let episodes = draw(Prng::new(seed), &[spec(5)], 2_000 * MS, 32_000 * MS);
                assert!(episodes.iter().all(|e| e.start >= 2_000 * MS && e.end <= 32_000 * MS && e.start <= e.end));
                episodes.len()
            })
            .sum();
        assert!((450..550).contains(&count), "{count} faults in 100 minutes at 5 a minute");
    }

    #[test]
    fn every_fault_has_its_own_number_and_they_come_in_order() {
        let episodes = draw(Prng::new(1), &[spec(20), spec(20)], 0, 60_000 * MS);
        let mut ids: Vec<u64> = episodes.iter().map(|episode| episode.id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), episodes.len());
        assert!(episodes.is_sorted_by_key(|episode| episode.start));
    }

    #[test]
    fn every_swarm_strikes_a_leader_and_has_faults_of_two_kinds() {
        for seed in 0..100 {
            let specs = mixed(nth(seed, 0), 1 + seed % 5);
            let episodes = draw(Prng::new(seed), &specs, 0, 30_000 * MS);
            assert!(
                episodes.iter().filter(|episode| specs[episode.template()].place.of == [Group::Leader]).count() >= 2
            );
            assert!(episodes.len() >= 3);
        }
    }
}
