//! The evidence that keeps members from founding a cluster beside their own, or that stops such a cluster.

use detcd_core::api::Status;
use detcd_sim::machine::MachineId;
use etcd_client::GetOptions;
use http::StatusCode;

use super::operator::{FORCE, KEY, Operator, own_machine};
use crate::clients::probes::get;
use crate::drills::settings::cluster::machines;
use crate::drills::{Drill, DrillResult, or_retry};
use crate::host::kubernetes::{API_ADDRESS, Api};
use crate::host::world::{MS, SECOND, sleep};

/// Checks that these members refuse writes and linearizable reads, and are alive.
async fn check_disputed(operator: &Operator, members: &[MachineId]) -> DrillResult {
    for machine in members.iter().copied() {
        let mut client = operator.client(machine).await?;
        let results = [client.get(KEY, None).await.map(drop), client.put(KEY, "late", None).await.map(drop)];
        let is_refused = |error: &etcd_client::Error| error.to_string().contains(Status::Corrupt.message());
        ensure!(results.iter().all(|it| it.as_ref().is_err_and(is_refused)), "{machine} answers {results:?}");
        client.get(KEY, Some(GetOptions::new().with_serializable())).await?;
        for path in ["/livez", "/health?serializable=true&exclude=NOSPACE"] {
            let (status, text) = or_retry(get(&operator.clients, machine, path).await, path)?;
            ensure!(status == StatusCode::OK, "{machine} fails {path}: {text}");
        }
    }
    Ok(())
}

/// Two members lose their disks, and found an empty cluster while the third is down. Then that returns.
///
/// Follows the advice of `Impasse::Disputed`.
pub(super) async fn returning_holder(drill: &Drill) -> DrillResult {
    for (keeps_holder, removes_holder) in [(true, false), (false, true), (false, false)] {
        let operator = Operator::new(drill);
        let all @ [first, second, holder] = operator.found_three().await?;
        let founders = [first, second];
        let id = or_retry(operator.world.lock().machines[holder].status, "reading the holder's status")?.member;
        operator.stop_all();
        founders.iter().for_each(|machine| operator.wipe(*machine));
        founders.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
        operator.ready(first).await?;
        operator.put(first, "new").await?;
        sleep(3 * SECOND).await;

        operator.spawn(holder, &operator.founding());
        sleep(2 * SECOND).await;
        check_disputed(&operator, &founders).await?;
        // The evidence outlasts its holder, and a restart.
        operator.stop_all();
        operator.probes().log.clear();
        founders.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
        operator.read_log(&["alarm raised", FORCE, &format!("`etcdctl member remove {id}`")]).await?;
        sleep(3 * SECOND).await;
        check_disputed(&operator, &founders).await?;

        if keeps_holder {
            operator.start(holder, &format!("{} {FORCE}", operator.founding())).await?;
            operator.check_serving(&[holder], "old").await?;
            check_disputed(&operator, &founders).await?;
            founders.iter().for_each(|machine| operator.kill(*machine));
            operator.join(holder, first).await?;
            operator.join(holder, second).await?;
        } else {
            if removes_holder {
                operator.spawn(holder, &operator.founding());
                operator.remove(second, holder).await?;
            } else {
                operator.wipe(holder);
                operator.spawn(holder, &operator.founding());
            }
            sleep(6 * SECOND).await;
            operator.check_value(first, KEY, "new").await?;
            let compacted = operator.view(first).compacted();
            ensure!(compacted > 2, "the holder's clients are not made to list again: it is compacted at {compacted}");
            if removes_holder {
                operator.join(first, holder).await?;
            }
        }
        operator.check_serving(&all, if keeps_holder { "old" } else { "new" }).await?;
    }
    Ok(())
}

/// One founder was replaced. The other two restart empty with their first flags, while its successor runs.
pub(super) async fn unlisted_survivor(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let [first, second, replaced] = operator.found_three().await?;
    let successor = own_machine();
    operator.kill(replaced);
    operator.remove(first, replaced).await?;
    operator.add(first, successor).await?;
    let listing = operator.listing(&[first, second, successor]);
    operator.start(successor, &format!("{listing} --initial-cluster-state=existing")).await?;
    for attempt in 0..4 {
        [first, second].iter().for_each(|machine| operator.wipe(*machine));
        sleep(3 * SECOND + drill.pick(attempt, 1_000) as u64 * MS).await;
        [first, second].iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
        sleep(3 * SECOND).await;
        for machine in [first, second] {
            let has_founded = operator.files(machine).iter().any(|name| name.ends_with(".wal"));
            ensure!(!has_founded, "{machine} founds a cluster beside {successor}, which has the data and dials it");
        }
    }
    Ok(())
}

/// Each member has run alone without a write, and gets the flags of one cluster: together, or one after the other.
///
/// Follows the advice of `Impasse::OutdatedJoin`.
pub(super) async fn unused_members(drill: &Drill) -> DrillResult {
    for is_first_early in [false, true] {
        let operator = Operator::new(drill);
        let all @ [first, second, third] = machines();
        for machine in all {
            operator.start(machine, "").await?;
        }
        sleep(SECOND).await;
        operator.stop_all();
        if is_first_early {
            // Its flags may only anticipate the members that it is about to add.
            operator.start(first, &operator.founding()).await?;
            [second, third].iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
            operator.read_exit(first, &["holds nothing, and makes way", "start the member again"]).await?;
            operator.spawn(first, &operator.founding());
        } else {
            all.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
        }
        operator.check_founded(&all).await?;
    }
    Ok(())
}

/// All pods lose their volumes.
///
/// Follows the advice of `Rule::Recorded`, `Rule::RecordUnread`.
pub(super) async fn recorded_cluster(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let pods = machines::<2>();
    let api = format!("--kubernetes-api-url=http://{API_ADDRESS} --kubernetes-credentials-dir=/");
    let flags = format!("{} --statefulset=sim/m --statefulset-record=m {api} --auto-join", operator.founding());
    let start_empty = || {
        for machine in pods {
            operator.wipe(machine);
            operator.provision(machine, "token", "token");
            operator.spawn(machine, &flags);
        }
    };
    operator.world.lock().api = Api { replicas: 2, denies_record: true, ..Api::default() };
    start_empty();
    operator.read_log(&["record-unread", "403 Forbidden", "let this member read"]).await?;
    operator.world.lock().api.denies_record = false;
    operator.check_founded(&pods).await?;
    sleep(SECOND).await;

    start_empty();
    sleep(5 * SECOND).await;
    let has_founded = |pod: &MachineId| operator.files(*pod).iter().any(|name| name.ends_with(".wal"));
    ensure!(!pods.iter().any(has_founded), "the pods found an empty cluster, although the ConfigMap has a record");
    operator.read_log(&["was founded before", "mount this member's volume", "empty the ConfigMap"]).await?;
    operator.world.lock().api = Api { replicas: 2, ..Api::default() };
    operator.check_founded(&pods).await
}
