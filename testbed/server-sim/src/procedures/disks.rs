//! Reads the operator's disks: which writes they hold, and which of them `detcd verify` names.

use std::collections::BTreeSet;
use std::rc::Rc;

use detcd_core::backup::inspect;
use detcd_core::encryption::Keyring;
use detcd_core::wal::WAL_DIR;
use detcd_core::{Listing, StoreView};
use detcd_history::operator::Seen;
use detcd_sim::disk::Disk;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;

use super::Operator;
use crate::host::executor::spawn;
use crate::host::world::{SECOND, sleep};
use crate::launch::run_command;

const SURVEY_INTERVAL: Nanos = 2 * SECOND;

/// Returns the keys in the durable checkpoint and WAL of the cluster `token`, committed or not.
fn keys_on(disk: &Disk, token: &str) -> BTreeSet<u64> {
    let disk = disk.only_durable();
    let path_in_data_dir = |name: &str| match name.strip_prefix(&format!("wal/{token}/")) {
        Some(file) => Some(format!("{WAL_DIR}/{file}")),
        None => name.strip_prefix(&format!("data/{token}/")).map(String::from),
    };
    let files = disk.listing().files.into_iter().filter(|(name, _)| !name.contains('\0'));
    let files = Vec::from_iter(files.filter_map(|(name, size)| Some((path_in_data_dir(&name)?, name, size))));
    let listing = Listing { files: files.iter().map(|(path, _, size)| (path.clone(), *size)).collect() };
    let read = |path: &str, offset, len| {
        let (_, name, _) = files.iter().find(|(listed, ..)| listed == path).expect("only listed files are read");
        Ok(disk.peek(name, offset, len))
    };
    inspect(&listing, &Keyring::default(), &read).newest.map(|newest| keys_in(&newest.view)).unwrap_or_default()
}

pub(super) fn keys_in(view: &StoreView) -> BTreeSet<u64> {
    // Clients do not delete. A recovery may have compacted older keys, whose loss no rollback excuses.
    let records = view.records_between(2, view.revision());
    records.iter().filter_map(|record| str::from_utf8(record.key()).ok()?.parse().ok()).collect()
}

impl Operator {
    /// Reports which keys a quorum of `members` has on disk, now and then until the result is dropped. A member may
    /// have several machines, and then has the keys that all of them have.
    pub(super) fn survey_disks(self: &Rc<Self>, members: Vec<Vec<MachineId>>) -> Rc<()> {
        self.report_disks(&members);
        let guard = Rc::new(());
        let wanted = Rc::downgrade(&guard);
        let operator = Rc::clone(self);
        spawn(async move {
            sleep(SURVEY_INTERVAL).await;
            while wanted.strong_count() > 0 {
                operator.report_disks(&members);
                sleep(SURVEY_INTERVAL).await;
            }
        });
        guard
    }

    fn report_disks(&self, members: &[Vec<MachineId>]) {
        let tended = self.cluster.get();
        let of_machine = |it: &MachineId| keys_on(&self.world.lock().machines[*it].volume.drive.disk, tended.token);
        let of_member = |machines: &Vec<MachineId>| machines.iter().map(of_machine).reduce(|all, next| &all & &next);
        let held = Vec::from_iter(members.iter().filter_map(of_member));
        let is_on_quorum = |key: &u64| held.iter().filter(|keys| keys.contains(key)).count() > members.len() / 2;
        let keys = held.iter().flatten().copied().filter(is_on_quorum).collect();
        self.report(Seen::OnQuorum { cluster: tended.number, keys });
    }

    /// Runs `detcd verify` on copies of the directories of stopped `members`, and returns the one that it names.
    pub(super) async fn verify(&self, members: &[MachineId]) -> Result<MachineId, String> {
        let token = self.cluster.get().token;
        let host = members[0];
        let own_disk = self.world.lock().machines[host].volume.drive.disk.clone();
        for member in members.iter().copied() {
            let disk = self.world.lock().machines[member].volume.drive.disk.clone();
            let rename = |text: &str| text.replace(token, &format!("copy-of-{member}"));
            let files = disk.listing().files.into_iter();
            for (name, size) in files.filter(|(name, _)| name.contains(token) && !name.contains("reserve")) {
                let bytes = disk.peek(&name, 0, size);
                let contents = match name.ends_with(crate::host::volume::LINK) {
                    true => rename(&String::from_utf8_lossy(&bytes)).into(),
                    false => bytes,
                };
                self.world.lock().machines[host].volume.provision(&rename(&name), &contents);
            }
        }
        let dir = |member: &MachineId| format!("/data/copy-of-{member}");
        let arguments = std::iter::once("verify".into()).chain(members.iter().map(dir)).collect();
        let output = run_command(&self.world, host, arguments).await;
        self.world.lock().machines[host].volume.drive.disk = own_disk;
        let is_named = |member: &&MachineId| match &output {
            Ok(_) if members.len() == 1 => true,
            Ok(text) | Err(text) => text.contains(&format!("newest      {},", dir(member))),
        };
        members.iter().find(is_named).copied().ok_or_else(|| output.unwrap_or_else(|error| error))
    }
}
