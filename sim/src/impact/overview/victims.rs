//! Says who suffered in an incident: which kinds of operations, from which regions, at which members.

use super::cluster::{Machines, Obstacle};
use super::incident::{Kind, Operation};
use crate::machine::MachineId;
use crate::sorted::SortedMap;

/// A group is spared if its share of suffering operations is this many times lower than that of the worst group.
const SPARED_FACTOR: u64 = 4;

/// The operations of an incident that suffered far more often than the others.
#[derive(Debug, Default)]
pub(super) struct Victims {
    /// Each of these three is empty if none was spared.
    pub kinds: Vec<Kind>,
    pub regions: Vec<usize>,
    pub members: Vec<MachineId>,
    /// The percentage of those operations that suffered.
    percent: u64,
    /// What was wrong with the members of most that suffered.
    pub obstacles: Vec<(Obstacle, Machines)>,
}

/// How many operations of a group suffered, and how many it has.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    suffered: u64,
    all: u64,
}

/// Returns the groups that suffered, if there are others that were spared.
fn singled_out<G: Copy + Ord>(operations: impl Iterator<Item = (G, bool)>) -> Vec<G> {
    let mut groups = SortedMap::<G, Share>::new();
    for (group, has_suffered) in operations {
        let share = groups.entry(group).or_default();
        share.suffered += u64::from(has_suffered);
        share.all += 1;
    }
    // The group that has the most is a better measure than one with a single unlucky operation.
    let Some(worst) = groups.values().copied().max_by_key(|share| share.suffered) else { return Vec::new() };
    let is_hit = |share: &Share| share.suffered * worst.all * SPARED_FACTOR > worst.suffered * share.all;
    let spared: u64 = groups.values().filter(|share| !is_hit(share)).map(|share| share.all).sum();
    // At the rate of the worst group, at least two of the spared operations would have suffered.
    if spared * worst.suffered < 2 * worst.all {
        return Vec::new();
    }
    let total: u64 = groups.values().map(|share| share.suffered).sum();
    let hit = groups.iter().filter(|(_, share)| is_hit(share) && share.suffered * 20 >= total);
    hit.map(|(group, _)| *group).collect()
}

/// Returns whether an operation suffered at its member, and not only in the queue of its client.
pub(super) fn has_suffered_at_member(operation: &Operation) -> bool {
    operation.attempt.is_some_and(|attempt| operation.is_error || attempt.waited > operation.limit)
}

impl Victims {
    /// Returns one group, or two if a region has suffered at all members, and the others only at some.
    pub fn groups(operations: Vec<&Operation>) -> Vec<Victims> {
        let whole = Victims::of(operations.clone());
        if !whole.members.is_empty() || !whole.regions.is_empty() {
            return vec![whole];
        }
        let last_region = operations.iter().filter_map(|operation| operation.region).max();
        for region in last_region.into_iter().flat_map(|last| 0..=last) {
            let (inside, outside) = operations.iter().partition(|operation| operation.region == Some(region));
            let local = Victims { regions: vec![region], ..Victims::of(inside) };
            let others = Victims::of(outside);
            if local.percent > 50 && local.members.is_empty() && !others.members.is_empty() {
                return vec![local, others];
            }
        }
        vec![whole]
    }

    fn of(mut operations: Vec<&Operation>) -> Victims {
        let at_member = |it: &&Operation| Some((it.attempt?.machine, has_suffered_at_member(it)));
        let members = singled_out(operations.iter().filter_map(at_member));
        let regions = singled_out(operations.iter().filter_map(|it| Some((it.region?, it.has_suffered()))));
        operations.retain(|it| members.is_empty() || it.attempt.is_some_and(|it| members.contains(&it.machine)));
        operations.retain(|it| regions.is_empty() || it.region.is_some_and(|region| regions.contains(&region)));
        let has_suffered =
            |it: &Operation| if members.is_empty() { it.has_suffered() } else { has_suffered_at_member(it) };
        let kinds = singled_out(operations.iter().map(|it| (it.kind, has_suffered(it))));
        operations.retain(|it| kinds.is_empty() || kinds.contains(&it.kind));
        let count = operations.len().max(1);
        operations.retain(|it| has_suffered(it));
        let percent = (operations.len() * 100 / count) as u64;
        // A region that is cut off with its member also tries the others, which have no obstacle.
        let percent_min = if regions.is_empty() { 50 } else { 10 };
        Victims { kinds, regions, members, percent, obstacles: obstacles(&operations, percent_min) }
    }

    /// Describes them, such as "all writes from eu that went to m1, which was paused".
    pub fn describe(&self, regions: &[String]) -> String {
        let noun = |kind: &Kind| match kind {
            Kind::Write => "writes",
            Kind::Read => "linearizable reads",
            Kind::Other => "other requests",
            Kind::Maintenance => "watches or maintenance requests",
        };
        let nouns = Vec::from_iter(self.kinds.iter().map(noun)).join(" and ");
        let nouns = if nouns.is_empty() || self.kinds.len() > 2 { "operations" } else { &nouns };
        let mut text = match self.percent {
            100 => format!("all {nouns}"),
            90.. => format!("nearly all {nouns}"),
            percent => format!("{percent} % of the {nouns}"),
        };
        if !regions.is_empty() {
            text += &format!(" from {}", regions.join(" and "));
        }
        let members = Machines::from_iter(self.members.iter().copied());
        if members.count() > 0 {
            text += &format!(" that went to {members}");
        }
        let clause = |(obstacle, machines): &(Obstacle, Machines)| format!("{machines} {}", obstacle.of(*machines));
        match &self.obstacles[..] {
            [] => text,
            [(obstacle, machines)] if *machines == members => format!("{text}, which {}", obstacle.of(members)),
            all => format!("{text}: {}", Vec::from_iter(all.iter().map(clause)).join("; ")),
        }
    }
}

/// Returns the obstacle that most of these operations met at each member, if this share of all has met one.
fn obstacles(operations: &[&Operation], percent_min: usize) -> Vec<(Obstacle, Machines)> {
    let mut counts = SortedMap::<(MachineId, Obstacle), usize>::new();
    for attempt in operations.iter().filter_map(|operation| operation.attempt) {
        if let Some(obstacle) = attempt.obstacle {
            *counts.entry((attempt.machine, obstacle)).or_default() += 1;
        }
    }
    if counts.values().sum::<usize>() * 100 < operations.len() * percent_min {
        return Vec::new();
    }
    let counts = Vec::from_iter(counts.into_iter().filter(|(_, count)| count * 10 >= operations.len()));
    let mut members = SortedMap::<Obstacle, Vec<MachineId>>::new();
    for of_member in counts.chunk_by(|one, next| one.0.0 == next.0.0) {
        if let Some(((machine, obstacle), _)) = of_member.iter().max_by_key(|(_, count)| *count) {
            members.entry(*obstacle).or_default().push(*machine);
        }
    }
    members.into_iter().map(|(obstacle, machines)| (obstacle, machines.into_iter().collect())).collect()
}
