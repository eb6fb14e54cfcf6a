//! The advice to members whose history is older than their cluster's, or another one.

use detcd_sim::machine::MachineId;
use http::StatusCode;

use super::operator::{FORCE, FORCE_ADVICE, KEY, Operator, in_data_dir, own_machine};
use crate::clients::probes::{get, metric, scrape};
use crate::drills::settings::cluster::{check_equal, machines};
use crate::drills::{Drill, DrillResult, or_retry};
use crate::flags::peer_url;
use crate::host::world::{SECOND, sleep};

const ROLLED_BACK: &str = "lost data that it had acknowledged";
const CLONED: &str = "another process runs as this member";
const DIVERGED: &str = "differs from that of a quorum";
const REPORT: &str = "ERROR a member has another history, and may have the only copy of acknowledged writes";

/// Follows the advice of `HaltReason::LostAcknowledged`, `Rule::RolledBack`, `JoinError::RolledBack`,
/// `Rule::NoLeader`.
pub(super) async fn rolled_back_disk(drill: &Drill) -> DrillResult {
    for advice in ["--auto-replace", "remove it and add it again", FORCE_ADVICE, "put its current data back"] {
        let operator = Operator::new(drill);
        let all @ [leader, follower, machine] = operator.found_three().await?;
        let older = operator.image(machine);
        operator.put(machine, "new").await?;
        sleep(SECOND).await;
        operator.kill(machine);
        let current = operator.image(machine);
        operator.mount(machine, older);
        operator.spawn(machine, &operator.founding());
        operator.read_exit(machine, &[ROLLED_BACK, "remove it and add it again", FORCE_ADVICE]).await?;
        operator.spawn(machine, &operator.founding());
        operator.read_exit(machine, &[ROLLED_BACK, advice]).await?;
        match advice {
            "--auto-replace" => {
                operator.kill(follower);
                operator.spawn(machine, &format!("{} --auto-replace", operator.founding()));
                operator.read_log(&["no-leader", "start the other members"]).await?;
                operator.spawn(follower, &operator.founding());
                operator.ready(machine).await?;
            }
            FORCE_ADVICE => operator.force_newest([machine, leader], "new").await?,
            "put its current data back" => {
                operator.mount(machine, current);
                // This is the marker that is left after the one in the advice is deleted.
                operator.provision(machine, &in_data_dir("member/rolled-back"), "");
                operator.spawn(machine, &operator.founding());
            }
            _ => operator.replace(leader, machine).await?,
        }
        operator.check_serving(&all, "new").await?;
    }
    Ok(())
}

/// The leader reaches a clone while no peer hears the original, which is cut off from them or down. The clone has the
/// member's own flags, and `--auto-replace`. Once both have run at the same time, it stays down.
pub(super) async fn unwitnessed_clone(drill: &Drill) -> DrillResult {
    for is_original_down in [false, true] {
        let operator = Operator::new(drill);
        let all @ [leader, follower, original] = operator.found_three().await?;
        let clone = own_machine();
        operator.mount(clone, operator.image(original));
        operator.put(original, "new").await?;
        sleep(SECOND).await;
        let peers = if is_original_down { &[][..] } else { &[leader, follower] };
        operator.set_cut(peers, &[original], true);
        if is_original_down {
            operator.kill(original);
        }
        // The peers give up their connections.
        sleep(7 * SECOND).await;

        let url = peer_url(&operator.world, original);
        let own = format!("--name={original} --initial-advertise-peer-urls={url}");
        let flags = format!("{} {own} --auto-replace", operator.founding());
        if is_original_down {
            operator.spawn(clone, &flags);
            operator.read_exit(clone, &[ROLLED_BACK]).await?;
            operator.start(original, &operator.founding()).await?;
        }
        operator.spawn(clone, &flags);
        operator.read_exit(clone, &[CLONED]).await?;

        operator.kill(original);
        operator.spawn(clone, &flags);
        operator.read_exit(clone, &[CLONED]).await?;
        operator.set_cut(peers, &[original], false);
        operator.spawn(original, &operator.founding());
        operator.check_serving(&all, "new").await?;
    }
    Ok(())
}

/// Checks what the metric of each member says about two histories, and that they pass their probes.
async fn check_reporting(operator: &Operator, members: &[MachineId], expected: f64) -> DrillResult {
    for machine in members.iter().copied() {
        let metrics = or_retry(scrape(&operator.clients, machine).await, "a scrape")?;
        let name = "detcd_server_has_two_histories";
        check_equal(&format!("{name} of {machine}"), metric(&metrics, name), Some(expected))?;
        for path in ["/livez", "/readyz", "/health"] {
            let (status, text) = or_retry(get(&operator.clients, machine, path).await, path)?;
            ensure!(status == StatusCode::OK, "{machine} fails {path}: {text}");
        }
    }
    Ok(())
}

/// Two members return from disk snapshots, and the third has the only copy of a write. The two report that, also after
/// their restart, until it is replaced.
///
/// Follows the advice of `HaltReason::Diverged`, `Rule::Diverged`, `JoinError::Diverged`, `Impasse::DivergedPeer`.
pub(super) async fn diverged_member(drill: &Drill) -> DrillResult {
    for keeps_cluster in [true, false] {
        let operator = Operator::new(drill);
        let all @ [first, second, diverged] = operator.found_three().await?;
        let survivors = [first, second];
        let images = survivors.map(|machine| (machine, operator.image(machine)));
        operator.put(diverged, "new").await?;
        sleep(SECOND).await;
        operator.stop_all();
        for (machine, image) in images {
            operator.mount(machine, image);
            operator.spawn(machine, &operator.founding());
        }
        operator.ready(first).await?;
        operator.client(first).await?.put("other", "", None).await?;
        // It halts first, and then refuses to start.
        for _ in 0..2 {
            operator.spawn(diverged, &operator.founding());
            operator.read_exit(diverged, &[DIVERGED, "--save FILE", "--compare", "add it again", FORCE]).await?;
        }
        operator.stop_all();
        operator.probes().log.clear();
        survivors.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
        for machine in survivors {
            operator.ready(machine).await?;
            operator.read_log(&[REPORT, "`detcd verify DIR --compare BACKUP`"]).await?;
        }
        sleep(2 * SECOND).await;
        check_reporting(&operator, &survivors, 1.0).await?;

        operator.provision(own_machine(), "backup", operator.back_up(first).await?);
        let dir = operator.gather(&[diverged]);
        let report = operator.output(&format!("verify {dir} --save=/saved --compare=/backup")).await?;
        let expected = format!(
            "saved       all data up to revision 3; restore it with `detcd restore /saved`\n\
             fork        at revision 3; the histories are equal up to revision 2\n\
             differing   2 keys\n\
             key         {KEY}: here put at revision 3, there put at revision 2\n\
             key         other: here absent, there put at revision 3\n"
        );
        ensure!(report.contains(&expected), "verify prints {report}");
        if keeps_cluster {
            operator.replace(first, diverged).await?;
            operator.check_serving(&all, "old").await?;
        } else {
            operator.force(diverged, "new").await?;
        }
        sleep(2 * SECOND).await;
        check_reporting(&operator, &all, 0.0).await?;
    }
    Ok(())
}

/// A member that has acknowledged a write is rolled back, and starts with one that has missed the write. The third has
/// committed it and runs, but is the last to campaign.
pub(super) async fn running_holder(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let [holder, rolled_back, lagging] = operator.found_three().await?;
    operator.kill(lagging);
    let older = operator.image(rolled_back);
    operator.put(holder, "new").await?;
    sleep(SECOND).await;
    operator.stop_all();
    operator.mount(rolled_back, older);
    operator.spawn(holder, &format!("{} --election-timeout=3000", operator.founding()));
    sleep(drill.pick(0, 2) as u64 * SECOND).await;
    [rolled_back, lagging].iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
    operator.ready(lagging).await?;
    operator.check_value(lagging, KEY, "new").await
}

/// The leader and a follower are rolled back, and restart at once. The third member still follows that leader, ignores
/// both new processes as clones, and is the last to campaign.
pub(super) async fn following_holder(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let [leader, follower, holder] = operator.found_three().await?;
    operator.start(holder, &format!("{} --election-timeout=3000", operator.founding())).await?;
    let images = [leader, follower].map(|machine| (machine, operator.image(machine)));
    operator.put(leader, "new").await?;
    sleep(SECOND).await;
    operator.check_value(holder, KEY, "new").await?;
    let flags = format!("{} --election-timeout={}", operator.founding(), 500 + 500 * drill.pick(0, 2));
    for (machine, image) in images {
        operator.mount(machine, image);
        operator.spawn(machine, &flags);
    }
    operator.ready(follower).await?;
    operator.check_value(follower, KEY, "new").await
}

/// Two members return from disk snapshots, and take a write. The third has compacted a longer history, which may have
/// used the same terms, and boots while their leader is down.
pub(super) async fn newer_disk(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let all @ [first, second, newer] = operator.found_three().await?;
    let flags = format!("{} --snapshot-count=20 --snapshot-catchup-entries=1", operator.founding());
    let images = [first, second].map(|machine| (machine, operator.image(machine)));
    for _ in 0..3 {
        all.iter().for_each(|machine| operator.spawn(*machine, &flags));
        operator.ready(newer).await?;
        for _ in 0..=10 * drill.pick(0, 2) {
            operator.put(newer, "lost").await?;
        }
    }
    let mut client = operator.client(newer).await?;
    for round in 0..200 {
        client.put(KEY, "lost", None).await?;
        if round == 100 {
            client.compact(operator.view(newer).revision(), None).await?;
        }
    }
    sleep(2 * SECOND).await;
    operator.stop_all();
    for (machine, image) in images {
        operator.mount(machine, image);
        operator.spawn(machine, &flags);
    }
    operator.ready(first).await?;
    operator.client(first).await?.put("acknowledged", "yes", None).await?;
    sleep(SECOND).await;
    let leader = if operator.leads(first) { first } else { second };
    operator.kill(leader);
    operator.spawn(newer, &flags);
    sleep(5 * SECOND).await;
    operator.start(leader, &flags).await?;
    operator.check_value(leader, "acknowledged", "yes").await?;
    operator.read_exit(newer, &[DIVERGED]).await
}

/// Copies of all disks run elsewhere, elect a leader in the originals' term, and get ahead. When one copy stops, the
/// others dial its listed URL. One original may be down.
pub(super) async fn copied_cluster(drill: &Drill) -> DrillResult {
    for is_one_down in [false, true] {
        let operator = Operator::with_spares(drill);
        operator.found_three().await?;
        operator.stop_all();
        let [first, second, third, _, copies @ ..] = machines::<7>();
        let originals = [first, second, third];
        let pairs = || originals.into_iter().zip(copies);
        let listed = pairs().map(|(name, copy)| format!("{name}={}", peer_url(&operator.world, copy)));
        let listing = Vec::from_iter(listed).join(",");
        for (name, copy) in pairs() {
            operator.mount(copy, operator.image(name));
            operator.spawn(copy, &format!("--name={name} --initial-cluster={listing}"));
        }
        operator.ready(copies[0]).await?;
        for _ in 0..30 {
            operator.put(copies[0], "drill").await?;
        }
        operator.set_cut(&originals, &copies, true);
        originals.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
        operator.ready(first).await?;
        operator.put(first, "new").await?;
        let down = originals.into_iter().find(|machine| is_one_down && !operator.leads(*machine));
        down.iter().for_each(|machine| operator.kill(*machine));
        sleep(2 * SECOND).await;

        operator.set_cut(&originals, &copies, false);
        let stopped = pairs().find(|(name, copy)| Some(*name) != down && !operator.leads(*copy));
        stopped.iter().for_each(|(_, copy)| operator.kill(*copy));
        sleep(15 * SECOND).await;
        for machine in originals.into_iter().filter(|machine| Some(*machine) != down) {
            ensure!(operator.exit(machine).is_none(), "a copy stops {machine}: {:?}", operator.exit(machine));
            operator.check_value(machine, KEY, "new").await?;
        }
    }
    Ok(())
}

/// Each member is restored from another backup.
///
/// Follows the advice of `HaltReason::Inconsistent`.
pub(super) async fn no_agreement(drill: &Drill) -> DrillResult {
    const ADVICE: &str = "stop all members, and restore one directory or backup on all";
    let operator = Operator::new(drill);
    let all = machines::<3>();
    let mut backup = Vec::new();
    for machine in all {
        operator.start(machine, "").await?;
        operator.put(machine, &machine.to_string()).await?;
        backup = operator.back_up(machine).await?;
        operator.restore(machine, &backup, "mixed").await?;
    }
    all.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
    operator.read_log(&["found hash mismatch", ADVICE]).await?;
    sleep(2 * SECOND).await;
    operator.spawn(all[0], &format!("{} --initial-corrupt-check", operator.founding()));
    operator.read_exit(all[0], &["found data inconsistency", ADVICE]).await?;
    operator.restore_all(&backup, &all[2].to_string()).await
}
