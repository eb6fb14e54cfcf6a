//! The shapes of network partitions, and the timing of those that flap.

use super::{Episode, Links};
use crate::machine::{MachineId, PerMachine};
use crate::prng::{below, nth, permille};
use crate::scenario::{FaultKind, Variant};

/// Returns the time until a flapping partition flips again: 0.5 to 1.5 times the fault's interval.
pub(super) fn flap_ns(fault: &Episode, flips: u64) -> u64 {
    fault.flap_ns / 2 + below(nth(fault.draw, 1_000 + flips), fault.flap_ns) + 1
}

/// Draws the links among `machines` machines that a fault on `machine` cuts. There are none unless it is a partition.
pub(super) fn links_to_cut(machines: usize, machine: MachineId, fault: &Episode, variant: Option<Variant>) -> Links {
    if !fault.kind.cuts_links() {
        return Links::new();
    }
    let side = |member: MachineId| permille(nth(fault.draw, 100 + member.word()), 500);
    let outgoing = matches!(variant, Some(Variant::Outgoing | Variant::OneLinkOut));
    let one_peer = matches!(variant, Some(Variant::OneLinkOut | Variant::OneLinkIn));
    let peer = MachineId::drawn(nth(fault.draw, 3), machines);
    let ring = ring(machines, fault.draw);
    let cuts = |from: MachineId, to: MachineId| match fault.kind {
        FaultKind::Isolate | FaultKind::StaleMember => from == machine || to == machine,
        // The target is always on the first side and the next machine on the second, so neither side is empty.
        FaultKind::Split | FaultKind::Bridge => {
            let is_bridge = |n| fault.kind == FaultKind::Bridge && n == peer;
            let second = |n: MachineId| n != machine && (side(n) || n == machine.behind(1, machines));
            second(from) != second(to) && !is_bridge(from) && !is_bridge(to)
        }
        FaultKind::Ring => {
            let apart = ring[from].abs_diff(ring[to]);
            apart != 1 && apart != machines - 1
        }
        // `one-way-cut`
        _ => {
            let (near, far) = if outgoing { (from, to) } else { (to, from) };
            near == machine && (!one_peer || far == peer)
        }
    };
    let all = MachineId::first(machines);
    let links = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
    links.filter(|(from, to)| from != to && cuts(*from, *to)).collect()
}

/// Draws the position of each machine in a ring.
fn ring(machines: usize, draw: u64) -> PerMachine<usize> {
    let mut order: Vec<MachineId> = MachineId::first(machines).collect();
    order.sort_by_key(|machine| nth(draw, 200 + machine.word()));
    PerMachine::new(machines, |machine| order.iter().position(|other| *other == machine).expect("all are there"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{M1, M2, M3};

    fn fault(kind: FaultKind, draw: u64) -> Episode {
        Episode { id: 0, kind, after: None, start: 0, end: 1, is_timed: false, strength: 0, flap_ns: 0, draw }
    }

    #[test]
    fn in_a_ring_each_member_reaches_two_others_and_everybody_is_reached() {
        for machines in 4..=7 {
            let mut orders = std::collections::BTreeSet::new();
            for draw in 0..50 {
                let links = links_to_cut(machines, M1, &fault(FaultKind::Ring, draw), None);
                for machine in MachineId::first(machines) {
                    let cut = |link: &&(MachineId, MachineId)| link.0 == machine;
                    assert_eq!(links.iter().filter(cut).count(), machines - 3, "two neighbours are left");
                    assert!(links.iter().all(|(from, to)| links.contains(&(*to, *from))));
                }
                let mut reached = vec![M1];
                while let Some(next) = MachineId::first(machines)
                    .find(|to| !reached.contains(to) && reached.iter().any(|from| !links.contains(&(*from, *to))))
                {
                    reached.push(next);
                }
                assert_eq!(reached.len(), machines);
                orders.insert(links);
            }
            assert!(orders.len() > 2, "the ring goes round in several orders");
        }
        assert_eq!(
            links_to_cut(3, M2, &fault(FaultKind::Ring, 9), None),
            [],
            "three members in a ring all reach each other"
        );
    }

    #[test]
    fn a_bridge_leaves_one_member_that_reaches_all() {
        for draw in 0..50 {
            let links = links_to_cut(5, M3, &fault(FaultKind::Bridge, draw), None);
            let touched = |machine: MachineId| links.iter().any(|(from, to)| *from == machine || *to == machine);
            assert!(links.is_empty() || MachineId::first(5).any(|machine| !touched(machine)));
        }
    }

    #[test]
    fn a_partition_that_flaps_changes_after_about_the_time_that_it_says() {
        let fault = Episode { flap_ns: 1_000, ..fault(FaultKind::Split, 3) };
        let times: Vec<u64> = (0..200).map(|flips| flap_ns(&fault, flips)).collect();
        assert!(times.iter().all(|ns| (501..=1_500).contains(ns)));
        assert!(times.iter().max().expect("some") - times.iter().min().expect("some") > 800);
    }
}
