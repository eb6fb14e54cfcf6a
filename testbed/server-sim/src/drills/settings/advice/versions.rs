//! The advice to members whose release or cluster version is too old.

use detcd_core::config::CLUSTER_VERSION;
use detcd_core::voters::BINDINGS_SINCE;
use detcd_sim::key_file::key_bytes;
use detcd_sim::machine::MachineId;
use etcd_client::DowngradeOptions;

use super::operator::{FORCE, Operator};
use crate::drills::settings::cluster::machines;
use crate::drills::{Drill, DrillResult};
use crate::host::world::{SECOND, sleep};

const HOLD: &str = "--hold-cluster-version";

/// Installs the release that supports this cluster `version`. It runs from the next start on.
fn install(operator: &Operator, members: &[MachineId], version: u64) {
    members.iter().for_each(|machine| operator.world.lock().machines[*machine].version = version);
}

/// Follows the advice of `Rule::OldVersion`, `JoinError::CannotReplace`.
pub(super) async fn old_cluster(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    install(&operator, &machines::<3>(), BINDINGS_SINCE - 1);
    let all @ [leader, _, emptied] = operator.found_three().await?;
    operator.wipe(emptied);
    operator.spawn(emptied, &format!("{} --auto-replace", operator.founding()));
    operator.read_exit(emptied, &["has cluster version 6 or later", "add it again"]).await?;
    operator.replace(leader, emptied).await?;
    operator.check_serving(&all, "old").await
}

/// Follows the advice of `HaltReason::TooOld`.
pub(super) async fn old_member(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let all @ [.., downgraded] = operator.found_three().await?;
    install(&operator, &[downgraded], CLUSTER_VERSION - 1);
    operator.spawn(downgraded, &operator.founding());
    operator.read_exit(downgraded, &["too old", "the data is intact, so upgrade this member"]).await?;
    install(&operator, &[downgraded], CLUSTER_VERSION);
    operator.spawn(downgraded, &operator.founding());
    operator.check_serving(&all, "old").await
}

/// A held upgrade from the first release allows neither encryption nor a forced cluster.
///
/// Follows the advice of `HaltReason::EncryptionHeld`, `ForceError::BreaksHold`.
pub(super) async fn held_upgrade(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let pair @ [machine, lost] = machines();
    install(&operator, &pair, 1);
    operator.start_pair(&operator.listing(&pair)).await?;
    operator.put(machine, "old").await?;
    sleep(SECOND).await;
    operator.stop_all();
    let images = pair.map(|it| (it, operator.image(it)));
    install(&operator, &pair, CLUSTER_VERSION);
    operator.spawn(machine, &format!("{HOLD} {FORCE}"));
    operator.read_exit(machine, &["Start without --hold-cluster-version"]).await?;
    operator.spawn(machine, FORCE);
    operator.check_serving(&[machine], "old").await?;

    images.into_iter().for_each(|(it, image)| operator.mount(it, image));
    operator.provision(machine, "key", key_bytes(1).map(|byte| format!("{byte:02x}")).concat());
    let encrypting = format!("{HOLD} --encryption-key-file=/key");
    operator.spawn(machine, &encrypting);
    operator.read_exit(machine, &["Start without the key, and finalize the upgrade first"]).await?;
    operator.start_pair(HOLD).await?;
    operator.client(lost).await?.maintenance_client().downgrade(DowngradeOptions::Cancel).await?;
    sleep(SECOND).await;
    operator.spawn(machine, &encrypting);
    operator.check_serving(&pair, "old").await
}
