//! The advice to members whose flags do not fit their peers.

use super::operator::{Operator, own_machine};
use crate::drills::settings::cluster::machines;
use crate::drills::{Drill, DrillResult};
use crate::host::kubernetes::{API_ADDRESS, Api};
use crate::host::world::{SECOND, sleep};

/// Follows the advice of `Rule::TooFew`.
pub(super) async fn missing_founder(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let pair @ [first, second] = machines();
    let listing = operator.listing(&pair);
    operator.spawn(first, &listing);
    operator.read_log(&["too-few", "start the other initial members"]).await?;
    operator.spawn(second, &format!("{listing} --initial-cluster-token=typo"));
    let mismatch = "ERROR request sent was ignored due to cluster ID mismatch";
    operator.read_log(&[mismatch, "give all initial members the same --initial-cluster, token"]).await?;
    operator.spawn(second, &listing);
    operator.check_founded(&pair).await
}

/// Follows the advice of `Rule::NotWanted`, `Rule::PodsMissing`.
pub(super) async fn missing_pod(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let pods @ [first, second] = machines();
    let api = format!("--kubernetes-api-url=http://{API_ADDRESS} --kubernetes-credentials-dir=/");
    let flags = format!("{} --statefulset=sim/m {api} --auto-join --auto-replace", operator.founding());
    pods.iter().for_each(|machine| operator.provision(*machine, "token", "token"));
    operator.world.lock().api = Api { replicas: 2, is_down: true, ..Api::default() };
    operator.spawn(first, &flags);
    operator.read_log(&["not-wanted", "let this pod read its StatefulSet"]).await?;
    operator.world.lock().api.is_down = false;
    operator.read_log(&["pods-missing", "start all pods"]).await?;
    operator.spawn(second, &flags);
    operator.check_founded(&pods).await
}

/// Follows the advice of `Rule::OtherCluster`.
pub(super) async fn other_cluster(drill: &Drill) -> DrillResult {
    for keeps_data in [true, false] {
        let operator = Operator::new(drill);
        let pair @ [old, new] = machines();
        let listing = operator.listing(&pair);
        operator.start(old, "").await?;
        operator.put(old, "old").await?;
        operator.spawn(new, &listing);
        let advice = ["other-cluster", "add the members of that cluster", "stop all members, and empty their data"];
        operator.read_log(&advice).await?;
        operator.read_log(&["ERROR request sent was ignored due to cluster ID mismatch"]).await?;
        if keeps_data {
            operator.add(old, new).await?;
            operator.check_serving(&pair, "old").await?;
        } else {
            pair.iter().for_each(|machine| operator.wipe(*machine));
            operator.start_pair(&listing).await?;
            operator.check_founded(&pair).await?;
        }
    }
    Ok(())
}

/// A member is to join, but lists no peer, then reaches none, and then has not been added.
///
/// Follows the advice of `Rule::NoPeers`, `JoinError::NobodyToAsk`, `Rule::NoList`, `Rule::NoAnswer`,
/// `JoinError::NoAnswer`, `Rule::NotListed`, `Rule::NotAdded`, `JoinError::NotAdded`.
pub(super) async fn early_joiner(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let pair @ [founder, joiner] = machines();
    operator.spawn(joiner, "--initial-cluster-state=existing");
    operator.read_exit(joiner, &["another member to join in --initial-cluster"]).await?;
    let flags = format!("{} --initial-cluster-state=existing", operator.listing(&pair));
    operator.spawn(joiner, &flags);
    operator.read_log(&["no-list", "start the other members"]).await?;
    operator.read_exit(joiner, &["cannot reach any member", "Start one"]).await?;
    operator.start(founder, "").await?;
    operator.put(founder, "old").await?;
    operator.spawn(joiner, &flags);
    operator.read_log(&["not-listed", "add this member with `etcdctl member add`"]).await?;
    operator.read_exit(joiner, &["add it first, with `etcdctl member add`"]).await?;
    operator.add(founder, joiner).await?;
    operator.spawn(joiner, &flags);
    operator.check_serving(&pair, "old").await
}

/// Follows the advice of `Rule::AddsItself`.
pub(super) async fn refused_addition(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let old @ [.., down] = operator.found_three().await?;
    operator.kill(down);
    operator.spawn(own_machine(), &format!("{} --auto-join", operator.listing(&machines::<4>())));
    operator
        .read_log(&["adds-itself", "give all members --auto-join, and start or remove those that are down"])
        .await?;
    for machine in old.into_iter().rev() {
        operator.start(machine, &format!("{} --auto-join", operator.founding())).await?;
    }
    operator.ready(own_machine()).await?;
    operator.check_serving(&machines::<4>(), "old").await
}

/// Follows the advice of `Rule::OtherName`, `JoinError::OtherName`.
pub(super) async fn other_name(drill: &Drill) -> DrillResult {
    for keeps_name in [true, false] {
        let operator = Operator::new(drill);
        let all @ [leader, _, renamed] = operator.found_three().await?;
        let flags = format!("{} --auto-replace", operator.founding());
        let with_new_name = flags.replace(&format!("{renamed}="), "new=") + " --name=new";
        operator.wipe(renamed);
        operator.spawn(renamed, &with_new_name);
        operator.read_exit(renamed, &["correct --name, or remove that member and add this one"]).await?;
        if keeps_name {
            operator.spawn(renamed, &flags);
        } else {
            operator.remove(leader, renamed).await?;
            operator.add(leader, renamed).await?;
            operator.spawn(renamed, &with_new_name);
        }
        operator.ready(renamed).await?;
        operator.check_serving(&all, "old").await?;
    }
    Ok(())
}

/// A member has run alone, as after the installation of a package, and then gets the flags of a cluster.
///
/// Follows the advice of `Impasse::FoundedAlone`.
pub(super) async fn founded_alone(drill: &Drill) -> DrillResult {
    for keeps_data in [true, false] {
        let operator = Operator::new(drill);
        let all @ [first, second, third] = machines();
        operator.start(first, "").await?;
        operator.put(first, "old").await?;
        sleep(SECOND).await;
        operator.start(first, &operator.founding()).await?;
        operator.read_log(&["is a cluster of its own", "add the others", "to discard it, stop all members"]).await?;
        if keeps_data {
            operator.join(first, second).await?;
            operator.join(first, third).await?;
            operator.check_serving(&all, "old").await?;
        } else {
            operator.wipe(first);
            all.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
            operator.check_founded(&all).await?;
        }
    }
    Ok(())
}
