//! Backups, restores and forced clusters hide no missing write.

use etcd_client::{MemberAddOptions, WatchOptions};

use super::operator::{FORCE, KEY, Operator, own_machine};
use crate::check::restored_view;
use crate::drills::settings::cluster::check_equal;
use crate::drills::{Drill, DrillError, DrillResult, or_retry};
use crate::flags::peer_url;
use crate::host::world::{SECOND, sleep};
use crate::settings::ORIGINAL;

/// A client has seen writes that a restore or a force loses. It resumes its watch after the last of them.
pub(super) async fn connected_watcher(drill: &Drill) -> DrillResult {
    for is_forced in [false, true] {
        let operator = Operator::new(drill);
        let [leader, _, lagging] = operator.found_three().await?;
        let backup = operator.back_up(leader).await?;
        operator.kill(lagging);
        operator.put(leader, "lost").await?;
        let seen = operator.view(leader).revision();
        if is_forced {
            operator.stop_all();
            operator.start(lagging, &format!("{} {FORCE}", operator.founding())).await?;
        } else {
            operator.restore_all(&backup, "old").await?;
        }
        let mut client = operator.client(lagging).await?;
        let mut watch = client.watch(KEY, Some(WatchOptions::new().with_start_revision(seen + 1))).await?;
        operator.put(lagging, "hidden").await?;
        operator.put(lagging, "shown").await?;
        loop {
            let response = or_retry(watch.message().await?, "watching")?;
            ensure!(response.events().is_empty(), "a watcher resumes after lost writes, and is not told to list again");
            if response.compact_revision() > seen {
                break;
            }
        }
    }
    Ok(())
}

/// A follower is asked for a backup while it lags. Later, it is the last survivor.
pub(super) async fn lagging_backup(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let [leader, other, follower] = operator.found_three().await?;
    let revision_of = |backup: &[u8]| restored_view(backup).map(|view| view.revision()).map_err(DrillError::Wrong);
    operator.set_cut(&[follower], &[leader, other], true);
    operator.put(leader, "new").await?;
    let acknowledged = operator.view(leader).revision();
    let heal = async {
        sleep(SECOND / 4).await;
        operator.set_cut(&[follower], &[leader, other], false);
    };
    let (backup, ()) = futures_util::future::join(operator.back_up(follower), heal).await;
    check_equal("the revision of a follower's backup", revision_of(&backup?)?, acknowledged)?;
    ensure!(operator.logged("may be stale").is_empty(), "a member with a quorum doubts its backup");

    [leader, other].iter().for_each(|machine| operator.kill(*machine));
    let began = operator.world.now();
    check_equal("the revision of the last backup", revision_of(&operator.back_up(follower).await?)?, acknowledged)?;
    ensure!(operator.world.now() - began < 10 * SECOND, "the last survivor's backup takes over ten seconds");
    operator.read_log(&["WARN the backup may be stale"]).await
}

/// One directory of three lacks a write. Two have it, whichever they are.
pub(super) async fn directory_of_a_minority(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let [leader, _, lagging] = operator.found_three().await?;
    operator.kill(lagging);
    operator.put(leader, "new").await?;
    operator.stop_all();
    let both = operator.gather(&[lagging, leader]);
    let restore = async |line: String, error| operator.run(own_machine(), &line, error).await;
    restore(format!("restore /data/{lagging} --data-dir=/a"), Some("give --revision 2")).await?;
    restore(format!("verify /data/{lagging} --save=/b"), Some("give --revision 2")).await?;
    restore(format!("restore /data/{lagging} --data-dir=/a --revision=2"), None).await?;
    restore(format!("restore {both} --data-dir=/data/{ORIGINAL}"), None).await?;
    operator.start(own_machine(), "--name=default").await?;
    operator.check_value(own_machine(), KEY, "new").await
}

/// A learner has committed a write that a rolled-back voter and a lagging one lack. Later, it is the last survivor.
pub(super) async fn surviving_learner(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let [leader, rolled_back, lagging] = operator.found_three().await?;
    let learner = own_machine();
    let as_learner = Some(MemberAddOptions::new().with_is_learner());
    sleep(6 * SECOND).await;
    operator.client(leader).await?.member_add([peer_url(&operator.world, learner)], as_learner).await?;
    let listing = operator.listing(&[leader, rolled_back, lagging, learner]);
    operator.spawn(learner, &format!("{listing} --initial-cluster-state=existing"));
    sleep(3 * SECOND).await;
    operator.kill(lagging);
    let older = operator.image(rolled_back);
    operator.put(leader, "new").await?;
    let acknowledged = operator.view(leader).revision();
    sleep(SECOND).await;
    [leader, rolled_back].iter().for_each(|machine| operator.kill(*machine));
    let backup = restored_view(&operator.back_up(learner).await?).map_err(DrillError::Wrong)?;
    check_equal("the revision of a learner's backup", backup.revision(), acknowledged)?;

    operator.mount(rolled_back, older);
    [rolled_back, lagging].iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
    sleep(8 * SECOND).await;
    operator.start(leader, &operator.founding()).await?;
    operator.check_value(leader, KEY, "new").await
}
