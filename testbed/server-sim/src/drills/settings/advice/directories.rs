//! The advice to members whose data directory is empty, incomplete, faulty or not theirs.

use detcd_sim::disk::Failing;

use super::operator::{FORCE_ADVICE, Operator, in_data_dir};
use crate::drills::settings::cluster::{check_equal, machines};
use crate::drills::{Drill, DrillResult};
use crate::flags::peer_url;
use crate::host::world::{SECOND, sleep};
use crate::launch::Exit;
use crate::settings::ORIGINAL;

/// Follows the advice of `Rule::Bootstrapped`, `JoinError::Bootstrapped`.
pub(super) async fn emptied_directory(drill: &Drill) -> DrillResult {
    for advice in ["restore its data", "remove the member and add it again", "--auto-replace", FORCE_ADVICE] {
        let operator = Operator::new(drill);
        let all @ [leader, follower, emptied] = operator.found_three().await?;
        operator.kill(emptied);
        let image = operator.image(emptied);
        operator.wipe(emptied);
        operator.spawn(emptied, &operator.founding());
        operator.read_exit(emptied, &["but --data-dir is empty", advice]).await?;
        match advice {
            "restore its data" => {
                operator.mount(emptied, image);
                operator.start(emptied, &operator.founding()).await?;
            }
            "--auto-replace" => operator.start(emptied, &format!("{} --auto-replace", operator.founding())).await?,
            FORCE_ADVICE => operator.force_newest([leader, follower], "old").await?,
            _ => operator.replace(leader, emptied).await?,
        }
        operator.check_serving(&all, "old").await?;
    }
    Ok(())
}

/// A member knows that it has lost its data, and its peers are down.
///
/// Follows the advice of `Rule::ClusterExists`, `JoinError::HasBelonged`.
pub(super) async fn emptied_and_alone(drill: &Drill) -> DrillResult {
    for keeps_data in [true, false] {
        let operator = Operator::new(drill);
        let all @ [leader, follower, emptied] = operator.found_three().await?;
        operator.wipe(emptied);
        operator.start_in_vain(emptied, &operator.founding(), "has already been bootstrapped").await?;
        operator.stop_all();
        // On a full disk, the marker names no peers.
        operator.provision(emptied, &in_data_dir("member/unusable"), "");
        operator.spawn(emptied, "");
        operator.read_exit(emptied, &["list its peers in --initial-cluster, or empty the directory"]).await?;
        operator.spawn(emptied, &format!("{} --auto-replace", operator.founding()));
        operator.read_log(&["cluster-exists", "start or add the members", "empty their data directories"]).await?;
        if keeps_data {
            [leader, follower].iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
            operator.ready(emptied).await?;
            operator.check_serving(&all, "old").await?;
        } else {
            all.iter().for_each(|machine| operator.wipe(*machine));
            all.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
            operator.check_founded(&all).await?;
        }
    }
    Ok(())
}

/// An emptied member bootstraps again while the others are down, and meets them later.
///
/// Follows the advice of `HaltReason::Bootstrapped`.
pub(super) async fn second_bootstrap(drill: &Drill) -> DrillResult {
    for advice in ["restore that directory", "remove the member and add it again"] {
        let operator = Operator::new(drill);
        let all @ [leader, follower, emptied] = operator.found_three().await?;
        operator.stop_all();
        let [followers_image, own_image] = [follower, emptied].map(|machine| operator.image(machine));
        // The follower agrees without its volume, but founds nothing itself.
        [follower, emptied].iter().for_each(|machine| operator.wipe(*machine));
        operator.probes().log.clear();
        operator.spawn(follower, &format!("{} --initial-cluster-require-all", operator.founding()));
        operator.spawn(emptied, &operator.founding());
        operator.read_log(&["starting local member"]).await?;
        operator.mount(follower, followers_image);
        [leader, follower].iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
        operator.read_exit(emptied, &["bootstrapped with a different data directory", advice]).await?;
        if advice == "restore that directory" {
            operator.mount(emptied, own_image);
            operator.spawn(emptied, &operator.founding());
        } else {
            operator.ready(leader).await?;
            operator.replace(leader, emptied).await?;
        }
        operator.check_serving(&all, "old").await?;
    }
    Ok(())
}

/// A member gets the volume of another.
///
/// Follows the advice of `HaltReason::Foreign`.
pub(super) async fn wrong_directory(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let all @ [_, other, machine] = operator.found_three().await?;
    operator.kill(machine);
    let own = operator.image(machine);
    operator.mount(machine, operator.image(other));
    operator.spawn(machine, &operator.founding());
    operator.read_exit(machine, &["data directory mismatch", "that this member's volume is mounted"]).await?;
    operator.mount(machine, own);
    operator.spawn(machine, &operator.founding());
    operator.check_serving(&all, "old").await
}

/// Follows the advice of `Rule::Unpaired`, `DataDirError::WalDir`.
pub(super) async fn missing_wal(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let all @ [leader, _, machine] = operator.found_three().await?;
    let flags = |wal| format!("{} --initial-cluster-state=existing --wal-dir={wal}", operator.founding());
    let replace = async || {
        operator.wipe(machine);
        operator.remove(leader, machine).await?;
        operator.add(leader, machine).await?;
        operator.start(machine, &flags("/wal/own")).await
    };
    replace().await?;
    operator.spawn(machine, &flags("/wal/typo"));
    operator.read_exit(machine, &["is missing from /wal/typo", "Check the path"]).await?;
    operator.start(machine, &flags("/wal/own")).await?;

    operator.kill(machine);
    operator.world.lock().machines[machine].volume.empty("wal");
    operator.spawn(machine, &flags("/wal/own"));
    operator.read_exit(machine, &["save what is left with `detcd verify --save`, then replace the member"]).await?;
    let verify = format!("verify /data/{ORIGINAL} --save=/backup");
    operator.run(machine, &verify, Some("saved       all data up to revision 2")).await?;
    replace().await?;
    operator.check_serving(&all, "old").await
}

/// Follows the advice of `StartError::UnfinishedRestore`.
pub(super) async fn unfinished_restore(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let [machine] = machines();
    operator.start(machine, "").await?;
    operator.put(machine, "old").await?;
    let backup = operator.back_up(machine).await?;
    operator.wipe(machine);
    operator.provision(machine, "backup", backup);
    let url = peer_url(&operator.world, machine);
    let own = format!("--name={machine} --initial-advertise-peer-urls={url} {}", operator.listing(&[machine]));
    let restore = format!("restore /backup --data-dir=/data/{ORIGINAL} {own}");
    operator.run(machine, &restore, None).await?;
    operator.provision(machine, &in_data_dir("member/restoring"), "");
    operator.spawn(machine, "");
    operator.read_exit(machine, &["has not finished; repeat it"]).await?;
    operator.run(machine, &restore, None).await?;
    operator.spawn(machine, "");
    operator.check_serving(&[machine], "old").await
}

/// A write fails. Later, the member loses its checkpoint and its saved member list.
///
/// Follows the advice of `HaltReason::Disk`, `JoinError::Damaged`.
pub(super) async fn failed_disk(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let all @ [leader, _, machine] = operator.found_three().await?;
    let failing = Failing { is_sync: true, reverts: false };
    operator.world.lock().machines[machine].volume.drive.disk.fail_next(Some(failing));
    operator.put(leader, "new").await?;
    operator.read_exit(machine, &["disk failed", "Start the member again once its disk works"]).await?;
    operator.spawn(machine, &operator.founding());
    operator.check_serving(&all, "new").await?;

    operator.kill(machine);
    operator.delete(machine, |file| file.ends_with(".ckpt"));
    operator.provision(machine, &in_data_dir("member/introduction"), "garbage");
    operator.spawn(machine, &operator.founding());
    operator.read_exit(machine, &["member/introduction", "remove the member, and add it again"]).await?;
    operator.replace(leader, machine).await?;
    operator.check_serving(&all, "new").await
}

/// Follows the advice of `HaltReason::Removed`.
pub(super) async fn removed_member(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let all @ [leader, _, removed] = operator.found_three().await?;
    operator.remove(leader, removed).await?;
    operator.read_log(&["to add it again, use an empty data directory"]).await?;
    sleep(SECOND).await;
    check_equal("the exit of a removed member", operator.exit(removed), Some(Exit::Success))?;
    operator.join(leader, removed).await?;
    operator.check_serving(&all, "old").await
}
