//! Draws the fault schedule before a run starts: the kind, start, end and strength of each fault.

use crate::scenario::{Cue, FaultKind, FaultSpec, FaultTarget, Group, Span};
use crate::weather::{Choice, Domain, Weather, below, nth};

/// One scheduled fault of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Episode {
    /// An ID that is unique within the run. The upper 32 bits are the index of the template, and the lower 32 bits
    /// count the faults of that template.
    pub id: u64,
    /// The kind of fault.
    pub kind: FaultKind,
    /// The ID of the fault that triggers this one, if any. `start` is then only the earliest possible start.
    pub after: Option<u64>,
    /// The start, in nanoseconds of virtual time.
    pub start: u64,
    /// The end, in nanoseconds of virtual time.
    pub end: u64,
    /// Whether the scenario fixes the start time. If not, a crash may be delayed until a critical moment.
    pub is_timed: bool,
    /// The intensity of the fault. Its unit depends on the kind.
    pub strength: u64,
    /// The average interval at which a partition alternates between cut and healed, or 0 if it does not flap.
    pub flap_ns: u64,
    /// A random number from which all remaining choices, such as the target, are derived.
    pub draw: u64,
}

impl Episode {
    /// Returns the index of this fault's template in the scenario's list of faults.
    pub fn list(&self) -> usize {
        (self.id >> 32) as usize
    }
}

const MS: u64 = 1_000_000;

/// Draws the faults of the templates `specs` that start between `from` and `until`, sorted by start time. No fault
/// lasts beyond `until`.
pub fn draw(weather: Weather, specs: &[FaultSpec], from: u64, until: u64) -> Vec<Episode> {
    let mut episodes = Vec::new();
    for (list, spec) in (0u64..).zip(specs) {
        let times = match spec.after {
            Some(_) => following(spec, specs, &episodes, until),
            None => starts(weather, list, spec, from, until).into_iter().map(|start| (start, None)).collect(),
        };
        for (ordinal, (start, after)) in (0u64..).zip(times) {
            let draw = weather.draw(Domain::Fault, &[list, ordinal, 1]);
            let end = start + spec.duration_ms.map_or(0, |span| span.pick(nth(draw, 0))) * MS;
            episodes.push(Episode {
                id: list << 32 | ordinal,
                kind: spec.kind,
                after,
                start,
                end: end.min(until),
                is_timed: spec.at_ms.is_some() || spec.is_scripted(),
                strength: spec.strength.map_or(0, |span| span.pick(nth(draw, 1))),
                flap_ns: spec.flap_ms.map_or(0, |span| span.pick(nth(draw, 3))) * MS,
                draw: nth(draw, 2),
            });
        }
    }
    episodes.sort_by_key(|episode| (episode.start, episode.id));
    episodes
}

/// Returns the delay between the trigger of a fault (`after`) and its start.
pub(crate) fn delay_ns(spec: &FaultSpec) -> u64 {
    spec.at_ms.iter().flatten().sum::<u64>() * MS
}

/// One for each of those that it waits for: its earliest start, and the number of that one.
fn following(spec: &FaultSpec, specs: &[FaultSpec], earlier: &[Episode], until: u64) -> Vec<(u64, Option<u64>)> {
    let after = spec.after.as_ref().expect("it follows another one");
    let others = earlier.iter().filter(|other| specs[other.list()].name.as_ref() == Some(&after.fault));
    let start = |other: &Episode| delay_ns(spec) + if after.cue == Cue::Starts { other.start } else { other.end };
    others.map(|other| (start(other), Some(other.id))).filter(|(start, _)| *start < until).collect()
}

fn starts(weather: Weather, list: u64, spec: &FaultSpec, from: u64, until: u64) -> Vec<u64> {
    if let Some(times) = &spec.at_ms {
        return times.iter().map(|ms| from + ms * MS).filter(|start| *start < until).collect();
    }
    let draw = weather.draw(Domain::Fault, &[list]);
    let per_minute = spec.per_minute.expect("checked: a rate or times").pick(nth(draw, 0));
    // Half a fault on average is one fault in every other run.
    let expected = u128::from(per_minute) * u128::from(until - from) * 1_000 / (60_000 * u128::from(MS));
    let expected = u64::try_from(expected).unwrap_or(u64::MAX);
    let count = (expected + below(nth(draw, 1), 1_000)) / 1_000;
    let start = |n| from + below(weather.draw(Domain::Fault, &[list, n]), until - from);
    (0..count).map(start).collect()
}

/// Draws the fault templates of a swarm run: several random kinds, each with its own rate and strength, and always one
/// that targets the leader.
pub fn swarm(weather: Weather, nodes: u64) -> Vec<FaultSpec> {
    let draw = weather.choose(Choice::SwarmFaults, []);
    if nodes >= 3 && below(nth(draw, 2), 8) == 0 {
        return held_partition(nth(draw, 3), nodes);
    }
    let kinds = 3 + below(nth(draw, 0), 5);
    let mut specs = vec![certain_blow(nth(draw, 1), nodes)];
    let mut pool = FaultKind::ALL.to_vec();
    for n in 0..kinds {
        let pick = nth(draw, 10 + n);
        let kind = pool.swap_remove(usize::try_from(below(pick, pool.len() as u64)).expect("a short list"));
        specs.push(template(kind, nth(pick, 0)));
    }
    specs
}

/// A partition that outlasts the timeout of the `progress` checker, with no concurrent fault that would suspend that
/// checker. The leader crashes before and after it.
fn held_partition(draw: u64, nodes: u64) -> Vec<FaultSpec> {
    let shapes = [FaultKind::Isolate, FaultKind::Split, FaultKind::OneWayCut, FaultKind::Bridge, FaultKind::Ring];
    // Three members are a ring anyhow, and who stands between two others may be all that a bridge is.
    let choice = if nodes < 4 { 3 } else { 5 };
    let shape = shapes[usize::try_from(below(draw, choice)).expect("a short list")];
    let place = if below(nth(draw, 0), 4) == 0 { Group::Any } else { Group::Leader };
    let at = |kind: FaultKind, place: Group, at_ms: &[u64], duration_ms: Span| FaultSpec {
        at_ms: Some(at_ms.to_vec()),
        duration_ms: Some(duration_ms),
        ..FaultSpec::new(kind, FaultTarget::one_of(place))
    };
    vec![
        at(FaultKind::Crash, Group::Leader, &[200, 28_500], Span::new(100, 1_500)),
        at(shape, place, &[3_000], Span::fixed(25_200)),
    ]
}

/// At least one leader goes, and at least three faults of two kinds strike.
fn certain_blow(draw: u64, nodes: u64) -> FaultSpec {
    let kinds = [FaultKind::Crash, FaultKind::Pause, FaultKind::Isolate, FaultKind::DiskStall];
    // Where nobody else can win, a leader has to die to be another one's predecessor, or its own.
    let choice = if nodes < 3 { 1 } else { 4 };
    let kind = kinds[usize::try_from(below(draw, choice)).expect("below four")];
    FaultSpec {
        at_ms: Some(vec![1_000 + below(nth(draw, 0), 4_000), 12_000 + below(nth(draw, 1), 4_000)]),
        duration_ms: Some(Span::new(3_000, 6_000)),
        ..FaultSpec::new(kind, FaultTarget::one_of(Group::Leader))
    }
}

fn template(kind: FaultKind, draw: u64) -> FaultSpec {
    let (duration_ms, strength) = match kind {
        FaultKind::LateWakeups => (Span::new(500, 8_000), Some(Span::new(10, 2_000))),
        FaultKind::SlowDisk => (Span::new(500, 10_000), Some(Span::new(2, 100))),
        FaultKind::ClockSkew => (Span::new(1_000, 20_000), Some(Span::new(1, 200))),
        FaultKind::ClockStep => (Span::fixed(0), Some(Span::new(1, 4_000))),
        FaultKind::Loss => (Span::new(200, 5_000), Some(Span::new(50, 600))),
        FaultKind::Delay => (Span::new(200, 5_000), Some(Span::new(10, 1_000))),
        FaultKind::PowerLoss => (Span::new(50, 2_000), None),
        FaultKind::Crash => (Span::new(10, 5_000), None),
        _ => (Span::new(100, 6_000), None),
    };
    // Most partitions are short; some are held for long, and some flap.
    let (duration_ms, flap_ms) = match (kind.cuts_links(), below(nth(draw, 2), 5)) {
        (true, 0) => (Span::new(6_000, 20_000), None),
        (true, 1) => (Span::new(2_000, 12_000), Some(Span::new(30, 1_500))),
        _ => (duration_ms, None),
    };
    let places = [Group::Any, Group::Leader, Group::Follower];
    let place = places[usize::try_from(below(nth(draw, 0), 3)).expect("below three")].clone();
    FaultSpec {
        per_minute: Some(Span::fixed(2 + below(nth(draw, 1), 9))),
        duration_ms: (!kind.is_instant()).then_some(duration_ms),
        strength,
        flap_ms,
        ..FaultSpec::new(kind, FaultTarget::one_of(place))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(per_minute: u64) -> FaultSpec {
        FaultSpec { per_minute: Some(Span::fixed(per_minute)), ..template(FaultKind::Crash, 1) }
    }

    #[test]
    fn a_rate_gives_as_many_faults_as_it_says_and_none_outside_its_time() {
        let count: usize = (0..200)
            .map(|seed| {
                let episodes = draw(Weather::new(seed), &[spec(5)], 2_000 * MS, 32_000 * MS);
                assert!(episodes.iter().all(|e| e.start >= 2_000 * MS && e.end <= 32_000 * MS && e.start <= e.end));
                episodes.len()
            })
            .sum();
        assert!((450..550).contains(&count), "{count} faults in 100 minutes at 5 a minute");
    }

    #[test]
    fn every_fault_has_its_own_number_and_they_come_in_order() {
        let episodes = draw(Weather::new(1), &[spec(20), spec(20)], 0, 60_000 * MS);
        let mut ids: Vec<u64> = episodes.iter().map(|episode| episode.id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), episodes.len());
        assert!(episodes.is_sorted_by_key(|episode| episode.start));
    }

    #[test]
    fn every_swarm_strikes_a_leader_and_has_faults_of_two_kinds() {
        for seed in 0..100 {
            let specs = swarm(Weather::new(seed), 1 + seed % 5);
            let episodes = draw(Weather::new(seed), &specs, 0, 30_000 * MS);
            assert!(episodes.iter().filter(|episode| specs[episode.list()].place.of == [Group::Leader]).count() >= 2);
            assert!(episodes.len() >= 3);
        }
    }
}
