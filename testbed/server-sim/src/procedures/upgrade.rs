//! Rolling restarts, upgrades and rollbacks. An older release is this one with a lower cluster version.

use std::rc::Rc;

use detcd_core::config::CLUSTER_VERSION;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Mistake;
use etcd_client::{Client, DowngradeOptions, Error};

use super::services::{OLD_VERSION, Unit};
use super::{Kept, Operator, Tended};
use crate::host::world::{SECOND, sleep};

async fn finalize(client: &mut Client) -> Result<(), Error> {
    client.maintenance_client().downgrade(DowngradeOptions::Cancel).await.map(drop)
}

impl Operator {
    /// Restarts these members one after the other, each with a changed unit. Each becomes ready again.
    pub(super) async fn roll(self: &Rc<Self>, machines: &[MachineId], change: impl Fn(&mut Unit)) -> Kept {
        for machine in self.shuffled(machines.to_vec()) {
            let mut unit = self.stop(machine).await;
            change(&mut unit);
            self.maybe_interrupt(machine);
            self.start(machine, unit);
            self.wait_for(machine).await?;
        }
        self.settle().await
    }

    /// Upgrades all members under a hold, which keeps the cluster version. Then either the older release starts again,
    /// or the upgrade is finalized. That fails while a member is not upgraded.
    pub(super) async fn upgrade(self: &Rc<Self>) -> Kept {
        let members = self.shuffled(self.world.members());
        let (first, others) = members.split_at(1);
        let install = |unit: &mut Unit| (unit.version, unit.holds_version) = (CLUSTER_VERSION, true);
        self.roll(first, install).await?;
        if !others.is_empty() && self.makes_in_any_release(Mistake::WrongOrder) {
            if self.call_at(first[0], "downgrade cancel", finalize).await.is_ok() {
                return Err(format!("the upgrade is finalized before {others:?} are upgraded"));
            }
            // The request may outlast the client's timeout.
            sleep(3 * self.world.election_timeout(first[0])).await;
        }
        self.roll(others, install).await?;
        self.pause(5 * SECOND).await;
        self.wait_for_hold(true).await?;
        if self.chance(400) {
            self.roll(&members, |unit| (unit.version, unit.holds_version) = (OLD_VERSION, false)).await?;
            self.world.mark("operator: an upgrade was rolled back");
            return Ok(());
        }
        let attempt = async || match self.is_held(first[0]).await? {
            true => self.call_at(first[0], "downgrade cancel", finalize).await,
            false => Ok(()),
        };
        self.retry(attempt).await?;
        self.wait_for_hold(false).await?;
        self.cluster.update(|cluster| Tended { is_old: false, ..cluster });
        self.world.mark("operator: an upgrade was finalized");
        self.settle().await
    }

    /// Waits until each member reports that the cluster version is held, or that it is not.
    async fn wait_for_hold(&self, is_held: bool) -> Kept {
        for machine in self.world.members() {
            let error = format!("{machine} reports that the version is {}", if is_held { "not held" } else { "held" });
            self.retry(async || if self.is_held(machine).await? == is_held { Ok(()) } else { Err(error.clone()) })
                .await?;
        }
        Ok(())
    }

    async fn is_held(&self, machine: MachineId) -> Kept<bool> {
        let status = self.call_at(machine, "endpoint status", async |client| client.status().await).await?;
        Ok(status.downgrade_info().is_some_and(|info| info.enabled()))
    }
}
