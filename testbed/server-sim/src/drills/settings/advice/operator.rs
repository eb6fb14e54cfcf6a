//! What an operator reads and does in these drills.

use std::ops::Deref;

use detcd_core::Role;
use detcd_sim::disk::Disk;
use detcd_sim::machine::MachineId;

use crate::drills::settings::cluster::{Members, check_equal, machines, words};
use crate::drills::{Drill, DrillError, DrillResult, or_retry};
use crate::flags::peer_url;
use crate::host::tcp::METRICS_PORT;
use crate::host::world::{MS, SECOND, sleep};
use crate::launch::{Exit, run_beside};
use crate::settings::ORIGINAL;

/// The key whose value each remedy must keep.
pub const KEY: &str = "k";
pub const FORCE: &str = "--force-new-cluster";
pub const FORCE_ADVICE: &str =
    "stop all members, and start the one that `detcd verify DIR...` names with --force-new-cluster";
/// How often a membership change is tried. It is refused while members are still connecting.
const CHANGE_ATTEMPTS_MAX: usize = 30;

/// Three machines for members, and the operator's own.
pub(super) struct Operator(Members);

impl Deref for Operator {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.0
    }
}

pub fn own_machine() -> MachineId {
    machines::<4>()[3]
}

/// Returns the name on its volume of a file in a member's data directory.
pub fn in_data_dir(file: &str) -> String {
    format!("data/{ORIGINAL}/{file}")
}

impl Operator {
    pub fn new(drill: &Drill) -> Operator {
        Operator(Members::new(drill))
    }

    /// Like [`Operator::new`], with three more machines after the operator's.
    pub fn with_spares(drill: &Drill) -> Operator {
        Operator(Members::create(drill, 7, false))
    }

    /// Cuts or heals all links between two groups of machines.
    pub fn set_cut(&self, one: &[MachineId], other: &[MachineId], is_cut: bool) {
        let pairs = one.iter().flat_map(|from| other.iter().flat_map(move |to| [(*from, *to), (*to, *from)]));
        self.world.lock().tcp.network.set_cut(&Vec::from_iter(pairs), is_cut);
    }

    /// Returns the flags of a founder of three.
    pub fn founding(&self) -> String {
        format!("{} --listen-metrics-urls=http://0.0.0.0:{METRICS_PORT}", self.listing(&machines::<3>()))
    }

    /// Starts three members, and puts "old". Returns them with the leader first.
    pub async fn found_three(&self) -> DrillResult<[MachineId; 3]> {
        let mut all = machines();
        all.iter().for_each(|machine| self.spawn(*machine, &self.founding()));
        for machine in all {
            self.ready(machine).await?;
        }
        self.put(all[0], "old").await?;
        // They agree on their version and bind their directories meanwhile.
        sleep(SECOND).await;
        all.sort_by_key(|machine| !self.leads(*machine));
        Ok(all)
    }

    pub fn leads(&self, machine: MachineId) -> bool {
        self.world.lock().machines[machine].status.is_some_and(|it| it.role == Role::Leader)
    }

    pub async fn put(&self, machine: MachineId, value: &str) -> DrillResult {
        Ok(self.client(machine).await?.put(KEY, value, None).await.map(drop)?)
    }

    /// Checks that these are all members, and that each gets ready, has `value` and takes a write.
    pub async fn check_serving(&self, members: &[MachineId], value: &str) -> DrillResult {
        for machine in members.iter().copied() {
            self.ready(machine).await?;
            self.check_value(machine, KEY, value).await?;
            self.client(machine).await?.put("served", "", None).await?;
            check_equal("the number of members", self.view(machine).members().count(), members.len())?;
        }
        Ok(())
    }

    /// Checks that new members get ready, and form one cluster.
    pub async fn check_founded(&self, members: &[MachineId]) -> DrillResult {
        self.ready(members[0]).await?;
        self.put(members[0], "founded").await?;
        self.check_serving(members, "founded").await
    }

    /// Waits for a log line with all these `parts`, and forgets the log up to it.
    pub async fn read_log(&self, parts: &[&str]) -> DrillResult {
        let position = || self.probes().log.iter().position(|line| parts.iter().all(|part| line.contains(part)));
        self.wait(&format!("no member logs {parts:?}"), || position().is_some()).await?;
        let last = position().expect("it was just found");
        self.probes().log.drain(..=last);
        Ok(())
    }

    /// Waits until the member on `machine` exits, and checks that its error has all these `parts`.
    pub async fn read_exit(&self, machine: MachineId, parts: &[&str]) -> DrillResult {
        self.wait(&format!("{machine} does not exit with {parts:?}"), || self.exit(machine).is_some()).await?;
        let exit = self.exit(machine);
        let has_all = matches!(&exit, Some(Exit::Failure(error)) if parts.iter().all(|part| error.contains(part)));
        ensure!(has_all, "{machine} should exit with {parts:?}, but its exit is {exit:?}");
        Ok(())
    }

    pub fn stop_all(&self) {
        machines::<3>().into_iter().for_each(|machine| self.kill(machine));
    }

    /// Takes a snapshot of a machine's disk.
    pub fn image(&self, machine: MachineId) -> Disk {
        self.world.lock().machines[machine].volume.drive.disk.clone()
    }

    /// Stops a member, and replaces its disk.
    pub fn mount(&self, machine: MachineId, disk: Disk) {
        self.kill(machine);
        self.world.lock().machines[machine].volume.drive.disk = disk;
    }

    /// Returns the names of a machine's files and directories, in order, without the large reserve.
    pub fn files(&self, machine: MachineId) -> Vec<String> {
        let mut names = self.world.lock().machines[machine].volume.names();
        names.retain(|name| !name.contains("reserve"));
        names
    }

    pub fn copy(&self, machine: MachineId, name: &str) -> Option<(String, bytes::Bytes)> {
        self.world.lock().machines[machine].volume.copy_of(name)
    }

    /// Deletes the files for which `is_deleted` holds.
    pub fn delete(&self, machine: MachineId, is_deleted: impl Fn(&str) -> bool) {
        let names = self.files(machine).into_iter().filter(|name| !is_deleted(name));
        let kept: Vec<_> = names.filter_map(|name| self.copy(machine, &name)).collect();
        self.wipe(machine);
        kept.iter().for_each(|(name, contents)| self.provision(machine, name, contents));
    }

    /// Copies the directories of stopped members to the operator's machine. Returns their paths there.
    pub fn gather(&self, members: &[MachineId]) -> String {
        for machine in members.iter().copied() {
            for (name, contents) in self.files(machine).iter().filter_map(|name| self.copy(machine, name)) {
                self.provision(own_machine(), &name.replace(ORIGINAL, &machine.to_string()), contents);
            }
        }
        Vec::from_iter(members.iter().map(|machine| format!("/data/{machine}"))).join(" ")
    }

    /// Runs a command on the operator's machine, and returns its output, whatever its exit status.
    pub async fn output(&self, line: &str) -> DrillResult<String> {
        // A command's output is available only beside a running process.
        self.start(own_machine(), "").await?;
        let result = or_retry(run_beside(&self.world, own_machine(), words(line)).await, line)?;
        self.kill(own_machine());
        Ok(result.unwrap_or_else(|output| output))
    }

    /// Saves a backup of a running member, as `etcdctl snapshot save` does.
    pub async fn back_up(&self, machine: MachineId) -> DrillResult<Vec<u8>> {
        let mut stream = self.client(machine).await?.snapshot().await?;
        let mut backup = Vec::new();
        while let Some(part) = stream.message().await? {
            backup.extend_from_slice(part.blob());
        }
        Ok(backup)
    }

    /// Restores `backup` into an empty directory of one of three members.
    pub async fn restore(&self, machine: MachineId, backup: &[u8], token: &str) -> DrillResult {
        self.wipe(machine);
        self.provision(machine, "backup", backup);
        let url = peer_url(&self.world, machine);
        let own = format!("--name={machine} --data-dir=/data/{ORIGINAL} --initial-advertise-peer-urls={url}");
        let listing = self.listing(&machines::<3>());
        self.run(machine, &format!("restore /backup {own} {listing} --initial-cluster-token={token}"), None).await
    }

    /// Restores `backup` on all three members, starts them, and checks that they serve `value`.
    pub async fn restore_all(&self, backup: &[u8], value: &str) -> DrillResult {
        self.stop_all();
        let all = machines::<3>();
        for machine in all {
            self.restore(machine, backup, "restored").await?;
        }
        all.iter().for_each(|machine| self.spawn(*machine, &self.founding()));
        self.check_serving(&all, value).await
    }

    async fn change<T>(&self, attempt: impl AsyncFn() -> DrillResult<T>) -> DrillResult<T> {
        for _ in 1..CHANGE_ATTEMPTS_MAX {
            match attempt().await {
                Err(DrillError::Failed(_)) => sleep(200 * MS).await,
                result => return result,
            }
        }
        attempt().await
    }

    /// Removes the member at the peer URL of `machine`, through the member on `via`.
    pub async fn remove(&self, via: MachineId, machine: MachineId) -> DrillResult {
        let urls = [peer_url(&self.world, machine)];
        let id = or_retry(self.view(via).members().find(|it| it.peer_ur_ls == urls).map(|it| it.id), "finding it")?;
        self.change(async || Ok(self.client(via).await?.member_remove(id).await.map(drop)?)).await
    }

    /// Adds a member at the peer URL of `machine`, through the member on `via`.
    pub async fn add(&self, via: MachineId, machine: MachineId) -> DrillResult {
        let url = peer_url(&self.world, machine);
        self.change(async || Ok(self.client(via).await?.member_add([url.clone()], None).await.map(drop)?)).await
    }

    /// Adds a member, and starts it with an empty directory.
    pub async fn join(&self, via: MachineId, machine: MachineId) -> DrillResult {
        self.wipe(machine);
        self.add(via, machine).await?;
        self.start(machine, &format!("{} --initial-cluster-state=existing", self.founding())).await
    }

    /// Removes a member, and adds it again with an empty directory.
    pub async fn replace(&self, via: MachineId, machine: MachineId) -> DrillResult {
        self.kill(machine);
        self.remove(via, machine).await?;
        self.join(via, machine).await
    }

    /// Follows [`FORCE_ADVICE`] with the directories of two `survivors`.
    pub async fn force_newest(&self, survivors: [MachineId; 2], value: &str) -> DrillResult {
        self.stop_all();
        let report = self.output(&format!("verify {}", self.gather(&survivors))).await?;
        let named = survivors.into_iter().find(|machine| report.contains(&format!("newest      /data/{machine},")));
        let Some(newest) = named else { return Err(DrillError::Wrong(format!("verify names no member: {report}"))) };
        self.force(newest, value).await
    }

    /// Forces a new cluster from `survivor`, and follows its advice until three members serve `value`.
    ///
    /// Follows the advice of `Impasse::LeftAlone`.
    pub async fn force(&self, survivor: MachineId, value: &str) -> DrillResult {
        self.stop_all();
        self.start(survivor, &format!("{} {FORCE}", self.founding())).await?;
        self.read_log(&["is a cluster of its own", "keep this member's data; add the others"]).await?;
        let all = machines::<3>();
        for machine in all.into_iter().filter(|machine| *machine != survivor) {
            self.join(survivor, machine).await?;
        }
        self.check_serving(&all, value).await
    }
}
