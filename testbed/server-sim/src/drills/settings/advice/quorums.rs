//! The advice to members that cannot elect a leader.

use super::operator::{FORCE, FORCE_ADVICE, Operator, own_machine};
use crate::drills::messages::noise;
use crate::drills::{Drill, DrillResult, or_retry};
use crate::host::world::{MS, sleep};

/// A majority is down, and returns. Then it has lost its data, and the operator forces the wrong members first.
///
/// Follows the advice of `Impasse::NoLeader`, `ForceError::IsAnswered`, `ForceError::NoMember`.
pub(super) async fn lost_quorum(drill: &Drill) -> DrillResult {
    let operator = Operator::new(drill);
    let all @ [survivor, second, third] = operator.found_three().await?;
    [second, third].iter().for_each(|machine| operator.kill(*machine));
    operator.read_log(&["no leader", "check that a majority of the members are running", FORCE_ADVICE]).await?;
    let forcing = format!("{} {FORCE}", operator.founding());
    operator.spawn(second, &forcing);
    operator.read_exit(second, &["may still be running", "start without it, or stop them first"]).await?;
    [second, third].iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
    operator.ready(second).await?;
    operator.check_serving(&all, "old").await?;

    let backup = operator.back_up(survivor).await?;
    [second, third].iter().for_each(|machine| operator.wipe(*machine));
    operator.force(survivor, "old").await?;

    all.iter().for_each(|machine| operator.wipe(*machine));
    operator.spawn(survivor, &forcing);
    operator.read_exit(survivor, &["contains no member data", "use `detcd restore`"]).await?;
    operator.restore_all(&backup, "old").await
}

/// Each member's files are copied in name order while it takes writes, and all copies are put back. Each looks damaged,
/// and waits for the others to repair it.
///
/// Follows the advice of `Impasse::Unrepaired`, `ForceError::Damaged`.
pub(super) async fn live_copies(drill: &Drill) -> DrillResult {
    const SAVE: &str = "`detcd verify DIR... --save FILE`";
    let operator = Operator::new(drill);
    let all @ [leader, ..] = operator.found_three().await?;
    let mut client = operator.client(leader).await?;
    let mut copies = Vec::new();
    for machine in all {
        for name in operator.files(machine) {
            copies.extend(operator.copy(machine, &name).map(|file| (machine, file)));
            if name.ends_with(".wal") {
                client.put("during", noise(drill.draw, 4 << 10), None).await?;
                // The watermark passes the end of the copied WAL meanwhile.
                sleep(300 * MS).await;
            }
        }
    }
    all.iter().for_each(|machine| operator.wipe(*machine));
    copies.iter().for_each(|(machine, (name, contents))| operator.provision(*machine, name, contents));
    all.iter().for_each(|machine| operator.spawn(*machine, &operator.founding()));
    for _ in all {
        operator.read_log(&["no leader", "copies of running members", SAVE, "`detcd restore FILE`"]).await?;
    }
    operator.stop_all();
    operator.spawn(leader, &format!("{} {FORCE}", operator.founding()));
    operator.read_exit(leader, &["data is damaged", SAVE]).await?;

    let report = operator.output(&format!("verify {} --save=/backup", operator.gather(&all))).await?;
    ensure!(report.contains("restore it with `detcd restore /backup`"), "verify prints {report}");
    let (_, backup) = or_retry(operator.copy(own_machine(), "backup"), "reading the backup")?;
    operator.restore_all(&backup, "old").await
}
