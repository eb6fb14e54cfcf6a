//! Drills of the commands and flags that rescue, move or remove data.

use detcd_sim::machine::MachineId;

use super::cluster::{Members, check_equal, machines, words};
use crate::drills::{Drill, DrillResult, or_retry};
use crate::flags::peer_url;
use crate::host::tcp::CLIENT_PORT;
use crate::host::world::host_name;
use crate::launch::{Exit, run_process};
use crate::settings::ORIGINAL;

impl Members {
    /// Runs a command on a machine without a member. It must fail with `error`, or else succeed.
    pub(super) async fn run(&self, machine: MachineId, line: &str, error: Option<&str>) -> DrillResult {
        let exit = run_process(&self.world, machine, words(line)).await;
        let fails_with = |text| matches!(&exit, Exit::Failure(actual) if actual.contains(text));
        ensure!(error.map_or(exit == Exit::Success, fails_with), "`{line}` ends with {exit:?}");
        Ok(())
    }

    pub(super) async fn check_value(&self, machine: MachineId, key: &str, expected: &str) -> DrillResult {
        let found = self.client(machine).await?.get(key, None).await?;
        check_equal(key, found.kvs().first().and_then(|kv| kv.value_str().ok()), Some(expected))
    }
}

fn endpoint(machine: MachineId) -> String {
    format!("--endpoints={}:{CLIENT_PORT}", host_name(machine))
}

/// `undelete` writes deleted keys back, and overwrites a newer value only on request.
pub(super) async fn undelete(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [machine, operator] = machines();
    members.start(machine, "").await?;
    let mut client = members.client(machine).await?;
    client.put("/deleted", "old", None).await?;
    client.put("/changed", "old", None).await?;
    client.delete("/deleted", None).await?;
    client.put("/changed", "new", None).await?;
    let command = format!("undelete / --prefix {}", endpoint(machine));
    members.run(operator, &format!("{command} --dry-run"), None).await?;
    check_equal("the revision after a dry run", members.view(machine).revision(), 5)?;
    members.run(operator, &command, None).await?;
    members.check_value(machine, "/deleted", "old").await?;
    members.check_value(machine, "/changed", "new").await?;
    members.run(operator, &format!("{command} --overwrite"), None).await?;
    members.check_value(machine, "/changed", "old").await
}

/// `migrate` stops the writes and saves all earlier ones. `--restore-from` starts on that, but never over newer data.
/// The migration is not undone once the new cluster has a write.
pub(super) async fn migration(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [old, new] = machines();
    members.start(old, "").await?;
    members.client(old).await?.put("k", "before", None).await?;
    members.run(new, &format!("migrate --save=/backup {}", endpoint(old)), None).await?;
    members.start(new, "--restore-from=/backup").await?;
    members.check_value(new, "k", "before").await?;
    members.client(new).await?.put("k", "after", None).await?;
    members.start(new, "--restore-from=/backup").await?;
    members.check_value(new, "k", "after").await?;
    members.kill(new);
    members.run(new, &format!("migrate --undo /data/{ORIGINAL} {}", endpoint(old)), Some("changed keys")).await?;
    ensure!(members.client(old).await?.put("k", "", None).await.is_err(), "a migrated cluster takes a write");
    Ok(())
}

/// `reconcile` removes the members that are not listed, but not all voters.
pub(super) async fn reconcile(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [kept, unwanted, operator] = machines();
    members.start_pair(&members.listing(&[kept, unwanted])).await?;
    let keep =
        |it| format!("reconcile --timeout=5s {} --keep-peer-urls={}", endpoint(kept), peer_url(&members.world, it));
    members.run(operator, &keep(operator), Some("none of the voters would stay")).await?;
    check_equal("the number of members", members.view(kept).members().count(), 2)?;
    members.run(operator, &keep(kept), None).await?;
    check_equal("the number of members", members.view(kept).members().count(), 1)
}

/// Of several directories, `verify --save` takes the newest, in whichever order they are given.
pub(super) async fn newest_directory(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [machine] = machines();
    members.start(machine, "").await?;
    members.client(machine).await?.put("k", "old", None).await?;
    members.kill(machine);
    for (name, contents) in members.names().iter().filter_map(|name| members.copy_of(name)) {
        members.provision(machine, &name.replace(ORIGINAL, "stale"), contents);
    }
    members.start(machine, "").await?;
    members.client(machine).await?.put("k", "new", None).await?;
    members.kill(machine);
    let [first, second] = [[ORIGINAL, "stale"], ["stale", ORIGINAL]][drill.pick(0, 2)];
    members.run(machine, &format!("verify /data/{first} /data/{second} --save=/backup"), None).await?;
    let (_, backup) = or_retry(members.copy_of("backup"), "reading the backup")?;
    members.wipe(machine);
    members.provision(machine, "backup", backup);
    members.start(machine, "--restore-from=/backup").await?;
    members.check_value(machine, "k", "new").await
}

/// A member never takes its own copy at `member/snap/db` for restored data, and removes it without the flag.
pub(super) async fn database_copy(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [machine] = machines();
    let has_copy = || members.names().iter().any(|name| name.ends_with("snap/db"));
    members.start(machine, "--snap-db-interval=1h").await?;
    members.wait("a member writes no copy", has_copy).await?;
    members.client(machine).await?.put("k", "newer", None).await?;
    for flags in ["--snap-db-interval=1h", ""] {
        members.start(machine, flags).await?;
        members.check_value(machine, "k", "newer").await?;
        check_equal("whether there is a copy", has_copy(), !flags.is_empty())?;
    }
    Ok(())
}
