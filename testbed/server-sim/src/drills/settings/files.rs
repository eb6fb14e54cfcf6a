//! Drills of a member's files (contract, section 7).

// `key_command` requires: 7 Encryption at rest
// `key_command` forbids: 7 Encryption at rest
// `live_copy` requires: 7 A sole member starts on a copy of its files
// `live_copy` forbids: 7 A sole member starts on a copy of its files

use bytes::Bytes;
use detcd_core::wal::is_marks_link;
use detcd_sim::key_file::key_bytes;
use etcd_client::GetOptions;

use super::cluster::{Members, check_equal, machines};
use crate::drills::messages::noise;
use crate::drills::{Drill, DrillResult};
use crate::settings::ORIGINAL;

impl Members {
    /// Returns the names of the first machine's files and directories, in order.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = self.world.lock().machines[machines::<1>()[0]].volume.names();
        // The reserve is large, and has no contents.
        names.retain(|name| !name.contains("reserve"));
        names
    }

    pub(super) fn copy_of(&self, name: &str) -> Option<(String, Bytes)> {
        self.world.lock().machines[machines::<1>()[0]].volume.copy_of(name)
    }
}

/// The key that a command prints encrypts the files, and can be rotated. Without it, the member does not start.
///
/// Follows the advice of `HaltReason::Encryption`.
pub(super) async fn key_command(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::new(drill), machines());
    let mut flags = members.flags(machine, "--encryption-key-command-interval=200ms");
    flags.push("--encryption-key-command=cat /keys".into());
    let line = |key: &u64| key_bytes(*key).map(|byte| format!("{byte:02x}")).concat() + "\n";
    let print = |keys: &[u64]| members.provision(machine, "keys", keys.iter().map(line).collect::<String>());
    members.spawn_with(machine, flags.clone());
    members.refuses(machine, "--encryption-key-command: ").await?;
    print(&[1]);
    members.spawn_with(machine, flags.clone());
    members.ready(machine).await?;
    let value = noise(drill.draw, 16);
    members.client(machine).await?.put("k", value.clone(), None).await?;
    for (name, contents) in members.names().iter().filter_map(|name| members.copy_of(name)) {
        ensure!(!contents.windows(value.len()).any(|bytes| bytes == value), "{name} has a value in plaintext");
    }
    let encryption = || members.world.lock().machines[machine].status.map(|it| it.encryption).unwrap_or_default();
    let first = encryption().key;
    print(&[2, 1]);
    let has_rotated = || encryption().key != first && encryption().state.name() == "complete";
    members.wait("a member does not take the command's new key", has_rotated).await?;
    members.kill(machine);
    print(&[1]);
    members.spawn_with(machine, flags.clone());
    members.refuses(machine, "wrong encryption key").await?;
    print(&[2]);
    members.spawn_with(machine, flags);
    members.ready(machine).await?;
    let found = members.client(machine).await?.get("k", None).await?;
    check_equal("the value after a rotation", found.kvs().first().map(|kv| kv.value()), Some(&value[..]))
}

/// A sole member starts on a copy that was made in name order while it took writes. Without the hard link in it, the
/// same copy looks like a disk that has lost data.
pub(super) async fn live_copy(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::new(drill), machines());
    members.start(machine, "").await?;
    let (mut client, mut copy) = (members.client(machine).await?, Vec::new());
    client.put("before", "", None).await?;
    for name in members.names() {
        copy.extend(members.copy_of(&name));
        // Enough for the watermark to pass the end of the WAL in the copy, and too little to begin a segment.
        for n in (0..4).filter(|_| name.ends_with(".wal")) {
            client.put(format!("during-{n}"), noise(drill.draw, 1 << 10), None).await?;
        }
    }
    let is_link = |name: &str| name.strip_prefix(&format!("data/{ORIGINAL}/")).is_some_and(is_marks_link);
    ensure!(copy.iter().any(|(name, _)| is_link(name)), "a running member has no hard link to its watermark");
    for has_link in [false, true] {
        members.wipe(machine);
        let files = copy.iter().filter(|(name, _)| has_link || !is_link(name));
        files.for_each(|(name, contents)| members.provision(machine, name, contents));
        members.spawn(machine, "");
        if has_link { members.ready(machine).await } else { members.refuses(machine, "detcd restore").await }?;
    }
    let found = members.client(machine).await?.get("before", Some(GetOptions::new().with_count_only())).await?;
    check_equal("the number of keys from before the copy", found.count(), 1)
}
