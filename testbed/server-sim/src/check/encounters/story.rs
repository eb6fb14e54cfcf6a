//! Ranks what the faults did to a program, so that the likely cause of a failure comes first.

use std::cmp::Reverse;

use detcd_sim::faults::Episode;
use detcd_sim::history::Nanos;
use detcd_sim::sorted::{SortedMap, SortedSet};

/// How many effects are described. The others are counted.
const DESCRIBED_MAX: usize = 5;

/// What happened to one call, watch or lease, and what the program did next.
#[derive(Clone, Debug)]
pub(super) struct Effect {
    pub at: Nanos,
    pub text: String,
    /// What such effects are called where they are counted.
    pub sort: &'static str,
    pub harm: Harm,
    pub fault: Option<Episode>,
}

/// How likely it is that the program has gone wrong here. This is a guess, so it only orders the lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    /// It has only waited, or has repeated, resumed or replaced what it lost.
    Slight,
    /// It has not, but the members saw no consequence.
    Unlikely,
    /// The members cannot see whether it has drawn the right conclusion.
    Possible,
    /// Likewise, and few programs are prepared for it.
    Likely,
    /// The members saw what is often a mistake.
    Suspect,
    /// It has not got back what it lost.
    Lasting,
}

/// Returns the lines of the story: the worst effect of each fault that `is_left` after shrinking, then the others by
/// harm and the latest first, and then one line that counts the rest.
pub(super) fn rank(effects: &[Effect], is_left: impl Fn(&Episode) -> bool) -> Vec<(Nanos, String)> {
    // One fault may do the same to dozens of watches.
    let mut alike = SortedMap::new();
    for effect in effects {
        let key = (effect.fault.map(|fault| fault.id), effect.sort, effect.harm);
        alike.entry(key).or_insert((effect, 0)).1 += 1;
    }
    let mut groups = Vec::from_iter(alike.into_values());
    groups.sort_by_key(|(effect, _)| Reverse((effect.harm, effect.at)));
    let mut seen = SortedSet::new();
    let (mut described, others): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|(effect, _)| effect.fault.is_some_and(|it| is_left(&it) && seen.insert(it.id)));
    described.extend(others);
    let rest = described.split_off(described.len().min(DESCRIBED_MAX));
    let more = format!("and {} more", rest.iter().map(|(_, count)| count).sum::<usize>());
    described.into_iter().map(describe).chain(count(&more, &rest)).collect()
}

fn describe((effect, count): (&Effect, usize)) -> (Nanos, String) {
    let others = if count > 1 { format!(" (one of {count} {})", effect.sort) } else { String::new() };
    (effect.at, format!("{}{others}", effect.text))
}

fn count(label: &str, groups: &[(&Effect, usize)]) -> Option<(Nanos, String)> {
    let mut counts = SortedMap::<_, usize>::new();
    groups.iter().for_each(|(effect, count)| *counts.entry(effect.sort).or_default() += count);
    let parts = Vec::from_iter(counts.iter().map(|(sort, count)| format!("{sort} ({count})")));
    groups.first().map(|(effect, _)| (effect.at, format!("{label}: {}", parts.join(", "))))
}
