//! Gives an incident its causes: the outages within it, and who suffered beside them.

use super::cluster::{Cause, Machines};
use super::duration;
use super::incident::{Incident, Kind, LENGTH_MIN, Operation};
use super::outage::{self, Outage};
use super::victims::{Victims, has_suffered_at_member};
use crate::history::{MS, Nanos};

/// An incident names at most this many outages. Each lasts a tenth of it, or this long.
const OUTAGES_MAX: usize = 2;
pub(super) const LONG_OUTAGE: Nanos = 500 * MS;
/// The operations that an outage has held are served within this time after it.
const BACKLOG: Nanos = 100 * MS;

/// What is known about a run beside its operations.
pub(super) struct Context<'a> {
    /// What kept writes, and linearizable reads, from succeeding at each time.
    pub periods: [&'a [(Nanos, Nanos, Cause)]; 2],
    /// The names of the regions, by their indexes.
    pub regions: &'a [String],
}

impl Context<'_> {
    /// Fills in the causes of `incident`, and marks the `outages` that it names. Those are ordered by their lengths.
    pub fn explain(&self, incident: &mut Incident, operations: &[Operation], outages: &mut [Outage]) {
        let (from, to) = incident.interval();
        // Each outage, with that of the reads if it was at the same time.
        let mut named: Vec<(Outage, Option<Outage>)> = Vec::new();
        for is_of_writes in [true, false] {
            for outage in outages.iter_mut().filter(|outage| outage.is_of_writes == is_of_writes) {
                if !self.is_real(outage, from, to, operations) {
                    continue;
                }
                let is_same = |other: &Outage| other.overlap(outage.from, outage.to) * 2 > outage.length();
                if let Some((_, of_reads)) = named.iter_mut().find(|(other, _)| is_same(other)) {
                    outage.is_in_incident = true;
                    of_reads.get_or_insert(outage.clone());
                } else if named.len() < OUTAGES_MAX {
                    outage.is_in_incident = true;
                    named.push((outage.clone(), None));
                }
            }
        }
        named.sort_by_key(|(outage, _)| outage.from);
        for (outage, of_reads) in &named {
            incident.causes.push(describe(outage, of_reads.as_ref()));
            incident.cover(outage.from, outage.to);
        }
        // An outage holds the clients of all members, and so tells nothing about any of them.
        let is_held = |it: &&Operation| {
            let mut intervals = named.iter().map(|(outage, _)| outage.from..outage.to + BACKLOG);
            intervals.any(|interval| interval.contains(&it.due) || interval.contains(&it.end))
        };
        let others = Vec::from_iter(operations.iter().filter(|it| !is_held(it)));
        let suffered = others.iter().filter(|it| it.has_suffered()).count() as u64;
        if named.is_empty() || suffered >= 3 && suffered * 10 >= incident.suffered() {
            for victims in Victims::groups(others) {
                self.add_victims(incident, &victims, !named.is_empty());
            }
        }
    }

    /// Tells an outage within the interval of an incident from a gap in which the clients happened to ask only the
    /// members that could not serve.
    fn is_real(&self, outage: &Outage, from: Nanos, to: Nanos, operations: &[Operation]) -> bool {
        let overlap = outage.overlap(from, to);
        let sums = outage::sums(self.periods[usize::from(!outage.is_of_writes)], outage.from, outage.to);
        let total: Nanos = sums.iter().filter(|(cause, _)| cause.is_total()).map(|(_, ns)| ns).sum();
        let is_long = outage.length() >= LENGTH_MIN && (overlap >= LONG_OUTAGE || overlap * 10 > to - from);
        is_long && (total * 2 > outage.length() || overlap * 4 > (to - from) * 3 || has_hit_most(outage, operations))
    }

    fn add_victims(&self, incident: &mut Incident, victims: &Victims, has_outage: bool) {
        let regions = Vec::from_iter(victims.regions.iter().map(|index| self.regions[*index].clone()));
        let mut text = victims.describe(&regions);
        incident.members.extend(victims.members.iter().map(ToString::to_string));
        incident.regions.extend(regions);
        if victims.obstacles.is_empty() {
            let (from, to) = incident.interval();
            let sums = outage::sums(self.periods[usize::from(victims.kinds == [Kind::Read])], from, to);
            let worst = sums.into_iter().max_by_key(|(_, ns)| *ns).filter(|(_, ns)| ns * 4 > to - from);
            match worst {
                // The outage has said that already.
                Some((cause, _)) if has_outage && cause.is_total() && victims.members.is_empty() => return,
                // Over long links, some entry is always on its way.
                Some((Cause::Replication, _)) if !victims.regions.is_empty() => {}
                Some((cause, _)) => text += &format!(": {cause}"),
                None => {}
            }
        }
        incident.causes.push(if has_outage { format!("otherwise {text}") } else { text });
    }
}

/// Returns whether the operations that were due in an outage have suffered at most of the members that clients use, and
/// are too many in a row for the share that has suffered in the whole incident.
fn has_hit_most(outage: &Outage, operations: &[Operation]) -> bool {
    let kind = if outage.is_of_writes { Kind::Write } else { Kind::Read };
    let all = Vec::from_iter(operations.iter().filter(|operation| operation.kind == kind));
    let suffered = Vec::from_iter(all.iter().copied().filter(|operation| has_suffered_at_member(operation)));
    let hit = Vec::from_iter(suffered.iter().copied().filter(|it| (outage.from..outage.to).contains(&it.due)));
    let members = |some: &[&Operation]| Machines::from_iter(some.iter().filter_map(|it| Some(it.attempt?.machine)));
    // In how many of a million such incidents as many would suffer in a row by chance.
    let count = all.len() as u128;
    let by_chance = hit.iter().fold(count * 1_000_000, |odds, _| odds * suffered.len() as u128 / count);
    let is_evident = by_chance < 10_000 || suffered.len() * 10 >= all.len() * 9;
    is_evident && members(&hit).count() > (members(&all).count() / 2).max(1)
}

fn describe(outage: &Outage, of_reads: Option<&Outage>) -> String {
    match of_reads {
        None => outage.describe(outage.noun()),
        Some(reads) if reads.length().abs_diff(outage.length()) * 20 <= outage.length() => {
            outage.describe("write or read")
        }
        Some(reads) => format!("{}; no read for {}", outage.describe(outage.noun()), duration(reads.length())),
    }
}
