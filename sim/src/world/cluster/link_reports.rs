//! What a member's transport reports about its links. Reports may be late, lost, one-sided or false.

use detcd_core::Input;

use super::Cluster;
use crate::faults::Strike;
use crate::history::MS;
use crate::machine::MachineId;
use crate::prng::{Domain, below, nth, permille};
use crate::tag;
use crate::world::World;
use crate::world::event::Event;
use crate::world::run::Run;

/// The longest time for which a link is falsely reported as down.
const FALSE_REPORT_NS_MAX: u64 = 3_000 * MS;

impl Cluster {
    /// Schedules the reports about a member that has started or stopped.
    pub fn hint_peers(&self, run: &mut Run<'_>, machine: MachineId, up: bool) {
        for peer in self.machines().filter(|peer| *peer != machine) {
            let draw = run.prng.draw(Domain::Message, &[machine.word(), peer.word(), run.now()]);
            let wait_ns = run.plan.topology.between[machine][peer].delay_min_ns + MS + below(draw, 50 * MS);
            if up || !permille(nth(draw, 0), run.plan.topology.link_reports.lost_permille) {
                run.after(wait_ns, Event::LinkHint { machine: peer, peer: machine, up });
            }
            if up {
                run.after(wait_ns, Event::LinkHint { machine, peer, up });
            }
        }
    }
}

impl World<'_> {
    /// Reports a start or a stop, unless that is outdated or cannot arrive.
    pub(in crate::world) fn hint_arrives(&mut self, machine: MachineId, peer: MachineId, up: bool) {
        if self.cluster[peer].is_up() == up && !self.cluster.network.is_cut(peer, machine) {
            self.report_link(machine, peer, up);
        }
    }

    /// Reports a link to the member on `machine`. No connection reaches a peer that is down.
    pub(in crate::world) fn report_link(&mut self, machine: MachineId, peer: MachineId, up: bool) {
        if self.cluster[machine].is_up() && (self.cluster[peer].is_up() || !up) {
            self.run.begin(tag::LINK, Some(machine));
            self.run.record.number(peer.word());
            self.run.record.number(u64::from(up));
            self.step(machine, Input::Link { peer: self.cluster.members.on(peer), up });
        }
    }

    /// Cuts or mends the links of a partition. Each end of a link may learn of that, as from a proxy's reset.
    pub(in crate::world) fn set_cut(&mut self, strike: &Strike, is_cut: bool) {
        self.cluster.network.set_cut(&strike.links, is_cut);
        for &(peer, machine) in &strike.links {
            let draw = nth(nth(strike.fault.draw, peer.word()), machine.word());
            if permille(draw, self.run.plan.topology.link_reports.reset_permille) {
                self.run.after(below(nth(draw, 0), 20 * MS), Event::LinkReport { machine, peer, up: !is_cut });
            }
        }
    }

    /// Schedules the false reports. Each time, some peers of one member get one, or that member does.
    pub(in crate::world) fn schedule_false_link_reports(&mut self) {
        let founders = self.run.plan.founders;
        let reports_until = self.run.plan.heal_at.saturating_sub(FALSE_REPORT_NS_MAX);
        for number in 0..self.run.plan.topology.link_reports.false_per_minute * (reports_until / MS) / 60_000 {
            let draw = self.run.prng.draw(Domain::Message, &[number]);
            let at = below(nth(draw, 0), reports_until);
            let until = at + 1 + below(nth(draw, 1), FALSE_REPORT_NS_MAX >> below(nth(draw, 2), 8));
            let subject = MachineId::drawn(nth(draw, 3), founders);
            for other in MachineId::first(founders).filter(|other| *other != subject) {
                let draw = nth(draw, 10 + other.word());
                let (machine, peer) = if permille(nth(draw, 0), 800) { (other, subject) } else { (subject, other) };
                self.run.at(at, Event::LinkReport { machine, peer, up: false });
                self.run.at(until, Event::LinkReport { machine, peer, up: true });
            }
        }
    }
}
