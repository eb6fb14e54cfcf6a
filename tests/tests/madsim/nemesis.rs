//! Applies and reverts the strikes of the fault schedule under madsim: crashes, pauses, partitions and packet loss.

use std::sync::Arc;
use std::time::Duration;

use detcd_sim::faults::{Change, Strike};
use detcd_sim::prng::nth;
use detcd_sim::scenario::FaultKind;
use detcd_tests::fault_cycle::{self, Members};
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::sleep;

use crate::member::Site;
use crate::record::Seen;

/// The share of packets that are lost between the faults.
const BACKGROUND_LOSS: f64 = 0.01;

/// The counts of the faults that were injected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Done {
    /// Members killed.
    pub kills: u64,
    /// Links and members that were cut off.
    pub clogs: u64,
    /// Periods of heavy packet loss.
    pub losses: u64,
    /// Members paused.
    pub pauses: u64,
}

/// Injects the faults of a run.
pub struct Nemesis {
    /// The members and their nodes, by machine index.
    pub members: Vec<(Arc<Site>, NodeId)>,
    /// The faults so far.
    pub done: Done,
}

impl Nemesis {
    /// Follows the schedule of `seed`, and returns when all faults have ended.
    pub async fn run(&mut self, seed: u64) {
        let (mut driver, mut now) = (fault_cycle::driver(seed), 0);
        set_loss(BACKGROUND_LOSS);
        while let Some(at) = driver.next_wakeup() {
            if at > now {
                sleep(Duration::from_nanos(at - now)).await;
                now = at;
            }
            for change in driver.poll(now, &Members(self.members.len())) {
                match change {
                    Change::Apply(strike) => self.apply(&strike),
                    Change::Revert(strike) => self.revert(&strike),
                }
            }
        }
        set_loss(0.0);
    }

    fn apply(&mut self, strike: &Strike) {
        let (net, handle) = (NetSim::current(), Handle::current());
        let node = &self.members[strike.machine.place()].1;
        match strike.fault.kind {
            FaultKind::Crash | FaultKind::PowerLoss => {
                for (site, node) in targets(&self.members, strike) {
                    // No task of the node runs after the kill, so no write comes between it and the power loss.
                    handle.kill(*node);
                    site.disk.lose_power(nth(strike.fault.draw, site.place as u64));
                    site.recorder.see(Seen::Died(site.place));
                    self.done.kills += 1;
                }
            }
            // This cuts off the clients, too.
            FaultKind::Isolate => {
                net.clog_node(*node);
                self.done.clogs += 1;
            }
            FaultKind::OneWayCut => {
                for (from, to) in &strike.links {
                    net.clog_link(self.members[from.place()].1, self.members[to.place()].1);
                }
                self.done.clogs += 1;
            }
            FaultKind::Loss => {
                set_loss(strike.fault.strength as f64 / 1_000.0);
                self.done.losses += 1;
            }
            FaultKind::Pause => {
                handle.pause(node);
                self.done.pauses += 1;
            }
            kind => unreachable!("{} is not in the cycle", kind.name()),
        }
    }

    fn revert(&self, strike: &Strike) {
        let (net, handle) = (NetSim::current(), Handle::current());
        let node = &self.members[strike.machine.place()].1;
        match strike.fault.kind {
            FaultKind::Crash | FaultKind::PowerLoss => {
                targets(&self.members, strike).iter().for_each(|(_, node)| handle.restart(node));
            }
            FaultKind::Isolate => net.unclog_node(*node),
            FaultKind::OneWayCut => {
                for (from, to) in &strike.links {
                    net.unclog_link(self.members[from.place()].1, self.members[to.place()].1);
                }
            }
            FaultKind::Loss => set_loss(BACKGROUND_LOSS),
            FaultKind::Pause => handle.resume(node),
            kind => unreachable!("{} is not in the cycle", kind.name()),
        }
    }
}

/// Returns those of `members` that `strike` affects.
fn targets<'a, T>(members: &'a [T], strike: &Strike) -> &'a [T] {
    strike.target().map_or(members, |machine| std::slice::from_ref(&members[machine.place()]))
}

fn set_loss(rate: f64) {
    NetSim::current().update_config(|config| config.packet_loss_rate = rate);
}
