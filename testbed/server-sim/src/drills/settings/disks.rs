//! Drills of disks that a member's own data fills (contract, section 7).

// `filled_disks` requires: 7 Disk space is reserved
// `lagging_voter` requires: 7 Disk space is reserved
// `returned_space` requires: 7 Disk space is reserved

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::DiskAction;
use detcd_core::api::Status;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use etcd_client::{Client, CompactionOptions, GetOptions, Txn, TxnOp};

use super::cluster::{Members, check_equal, machines};
use crate::drills::messages::noise;
use crate::drills::{Drill, DrillResult};
use crate::host::world::{MS, SECOND, sleep, within};

const VALUE_BYTES: usize = 2 << 10;
const KEYS_PER_WRITE: u64 = 8;
/// Keeps 32 values in memory.
const VALUE_FILES: &str = "--value-memory-bytes=65536";
/// A disk is full once it has refused a write this many times in a row.
const REFUSALS: u32 = 20;

/// A client that writes numbered keys with incompressible values.
struct Writer {
    client: Client,
    live: BTreeSet<u64>,
    next: u64,
}

fn key(number: u64) -> String {
    format!("k{number:05}")
}

impl Writer {
    async fn new(members: &Members, machine: MachineId) -> DrillResult<Writer> {
        Ok(Writer { client: members.client(machine).await?, live: BTreeSet::new(), next: 0 })
    }

    /// Repeats a transaction until it is acknowledged. Returns false if it is refused throughout.
    async fn commit(&mut self, ops: Vec<TxnOp>) -> bool {
        for _ in 0..REFUSALS {
            if self.client.txn(Txn::new().and_then(ops.clone())).await.is_ok() {
                return true;
            }
            sleep(200 * MS).await;
        }
        false
    }

    /// Writes up to `count` new keys, and returns how many fit.
    async fn write(&mut self, count: u64) -> u64 {
        let first = self.next;
        while self.next - first < count {
            let numbers = self.next..self.next + KEYS_PER_WRITE;
            if !self.commit(numbers.clone().map(|it| TxnOp::put(key(it), noise(it, VALUE_BYTES), None)).collect()).await
            {
                break;
            }
            self.live.extend(numbers);
            self.next += KEYS_PER_WRITE;
        }
        self.next - first
    }

    /// Deletes `tenths` of every ten keys, and compacts. Returns their number.
    async fn delete(&mut self, tenths: usize, draw: u64) -> DrillResult<u64> {
        let places = below(draw, 10) as usize..;
        let chosen = Vec::from_iter(places.zip(&self.live).filter(|(at, _)| at % 10 < tenths).map(|(_, it)| *it));
        for numbers in chosen.chunks(100) {
            let deletions = numbers.iter().map(|number| TxnOp::delete(key(*number), None)).collect();
            ensure!(self.commit(deletions).await, "a deletion is refused");
        }
        chosen.iter().for_each(|number| _ = self.live.remove(number));
        let revision = self.client.get("k", None).await?.header().map_or(0, |header| header.revision());
        self.client.compact(revision, Some(CompactionOptions::new().with_physical())).await?;
        Ok(chosen.len() as u64)
    }

    /// Checks that `machine` has each key with its value.
    async fn check(&self, members: &Members, machine: MachineId) -> DrillResult {
        let options = GetOptions::new().with_range(key(self.next));
        let found = members.client(machine).await?.get(key(0), Some(options)).await?;
        let expected = self.live.iter().map(|number| (key(*number).into_bytes(), noise(*number, VALUE_BYTES).to_vec()));
        let is_same = found.kvs().iter().map(|kv| (kv.key().to_vec(), kv.value().to_vec())).eq(expected);
        ensure!(is_same, "{machine} has {} keys, and not the {} that were written", found.count(), self.live.len());
        Ok(())
    }
}

impl Members {
    fn resize_disk(&self, machine: MachineId, size_bytes: u64) {
        self.world.lock().machines[machine].volume.drive.disk.resize(Some(size_bytes));
    }

    /// Returns the size of the checkpoints, the value files and the reserve.
    fn bytes_beside_wal(&self, machine: MachineId) -> u64 {
        let listing = self.world.lock().machines[machine].volume.drive.disk.listing();
        listing.files.iter().filter(|(name, _)| name.contains("/snap/")).map(|(_, bytes)| bytes).sum()
    }

    /// Says what the files of each kind take.
    fn describe_disk(&self, machine: MachineId) -> String {
        let mut by_kind: BTreeMap<String, u64> = BTreeMap::new();
        for (name, bytes) in self.world.lock().machines[machine].volume.drive.disk.listing().files {
            let kind =
                name.rsplit('/').next().unwrap_or_default().trim_start_matches(|it| "0123456789abcdef-".contains(it));
            *by_kind.entry(kind.into()).or_default() += bytes;
        }
        by_kind.retain(|_, bytes| *bytes > 0);
        format!("{machine} has {by_kind:?}")
    }

    /// Starts a cluster on these machines, and returns its flags.
    async fn start_all(&self, machines: &[MachineId], others: &str) -> DrillResult<String> {
        let flags = format!("{} {others}", self.listing(machines));
        machines.iter().for_each(|machine| self.spawn(*machine, &flags));
        for machine in machines {
            self.ready(*machine).await?;
        }
        Ok(flags)
    }
}

/// Whenever its own data has filled its disk, a cluster takes writes again after it has deleted a tenth of that data,
/// which lies in all its files. Neither a restart nor `Defragment` changes that, nor does a slower member.
pub(super) async fn filled_disks(drill: &Drill) -> DrillResult {
    let all: [MachineId; 3] = machines();
    for (count, others) in [(1, ""), (1, VALUE_FILES), (3, ""), (3, VALUE_FILES)] {
        let members = Members::new(drill);
        let draw = nth(drill.draw, members.world.now() + count as u64);
        all.iter().for_each(|machine| members.resize_disk(*machine, (1 << 20) + below(draw, 1 << 19)));
        let flags = members.start_all(&all[..count], others).await?;
        let mut writer = Writer::new(&members, all[0]).await?;
        ensure!(writer.write(1_000).await < 1_000, "a disk takes more than its size");
        for round in 0..4 {
            if round % 2 == 1 {
                members.start(all[0], &flags).await?;
                writer.client = members.client(all[0]).await?;
            }
            let slowness = 1 + below(nth(draw, 10 + round), 40);
            members.world.lock().machines[all[2]].volume.drive.slow_down(slowness, u64::MAX / 2);
            let deleted = writer.delete(1, nth(draw, round)).await?;
            if round == 2 {
                // It fails if its rotation of the WAL finds no space.
                drop(writer.client.defragment().await);
            }
            let written = writer.write(1_000).await;
            ensure!(
                2 * (written + KEYS_PER_WRITE) > deleted,
                "{count} members with `{others}` take {written} keys after a deletion of {deleted}; {}",
                members.describe_disk(all[0])
            );
        }
        for machine in &all[..count] {
            writer.check(&members, *machine).await?;
        }
    }
    Ok(())
}

/// After the disks were full, a leader does not outrun a voter that frees its space later, but waits only for so long.
pub(super) async fn lagging_voter(drill: &Drill) -> DrillResult {
    for (stall, is_awaited) in [(10 * SECOND, true), (100 * SECOND, false)] {
        let members = Members::new(drill);
        let all: [MachineId; 3] = machines();
        all.iter().for_each(|machine| members.resize_disk(*machine, 3 << 19));
        members.start_all(&all, "--snapshot-count=5 --snapshot-catchup-entries=12").await?;
        let mut writer = Writer::new(&members, all[0]).await?;
        writer.write(1_000).await;
        let lagging = if members.leads(all[1]) { all[2] } else { all[1] };
        let stall_end = members.world.now() + stall;
        members.world.lock().machines[lagging].volume.drive.stall(stall_end);
        let deleted = writer.delete(9, drill.draw).await?;
        let mut written = 0;
        while written < deleted / 4 * 3 {
            written += writer.write(KEYS_PER_WRITE).await;
            ensure!(members.world.now() < stall_end + 10 * SECOND, "only {written} keys follow {deleted} deletions");
        }
        if is_awaited {
            writer.check(&members, lagging).await?;
            check_equal("the snapshots", members.logged("sending database snapshot"), Vec::new())?;
        } else {
            ensure!(members.world.now() < stall_end, "a leader waits for a hung voter without end");
        }
    }
    Ok(())
}

/// A follower waits while its disk cannot hold a snapshot beside its former store, and needs no more than that.
pub(super) async fn tight_snapshot(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let all @ [first, _, follower] = machines();
    let others = format!("{VALUE_FILES} --snapshot-count=10 --snapshot-catchup-entries=2");
    let flags = members.start_all(&all, &others).await?;
    let mut writer = Writer::new(&members, first).await?;
    writer.write(400).await;
    writer.check(&members, follower).await?;
    members.kill(follower);
    writer.write(200).await;
    let [old_bytes, new_bytes] = [400, 600].map(|keys| keys * VALUE_BYTES as u64);
    // Three segments, and the checkpoints of both stores.
    let other_bytes = 400 << 10;
    members.resize_disk(follower, other_bytes + old_bytes + new_bytes / 2);
    members.spawn(follower, &flags);
    let says_need = || members.logged("no space for the snapshot").iter().any(|line| line.contains("needed-bytes=12"));
    members.wait("a follower does not say how much space it needs", says_need).await?;
    check_equal("the keys that are written meanwhile", writer.write(KEYS_PER_WRITE).await, KEYS_PER_WRITE)?;
    members.resize_disk(follower, other_bytes + old_bytes + new_bytes);
    let has_caught_up = || members.view(follower).revision() == members.view(first).revision();
    members.wait("a follower needs more space than both stores take", has_caught_up).await?;
    members.start(follower, &flags).await?;
    writer.check(&members, follower).await
}

/// The files beside the WAL shrink with the store: in a cluster by themselves, and on a sole member for `Defragment`.
pub(super) async fn returned_space(drill: &Drill) -> DrillResult {
    let all: [MachineId; 2] = machines();
    for (count, others) in [(1, VALUE_FILES), (2, VALUE_FILES), (2, "--snapshot-count=10")] {
        let members = Members::new(drill);
        members.start_all(&all[..count], others).await?;
        let mut writer = Writer::new(&members, all[0]).await?;
        writer.write(800).await;
        writer.delete(9, drill.draw).await?;
        // The live data, and a reserve for it and a segment.
        let has_shrunk = || members.bytes_beside_wal(all[0]) < 4 * 80 * VALUE_BYTES as u64;
        if count == 1 {
            writer.client.defragment().await?;
            ensure!(has_shrunk(), "Defragment leaves {} bytes", members.bytes_beside_wal(all[0]));
        }
        members.wait(&format!("the files of a member with `{others}` do not shrink"), has_shrunk).await?;
        writer.check(&members, all[0]).await?;
    }
    Ok(())
}

/// A backup outlasts the removal of more value files than its member may open. `Defragment` waits for those files.
pub(super) async fn slow_backup(drill: &Drill) -> DrillResult {
    const FILES_MAX: usize = 128;
    let members = Members::new(drill);
    let all @ [first, _] = machines();
    members.world.lock().machines[first].volume.handles_max = FILES_MAX;
    members.start_all(&all, VALUE_FILES).await?;
    let mut writer = Writer::new(&members, first).await?;
    let store_bytes = writer.write(4_000).await as usize * VALUE_BYTES;
    let mut backup = members.client(first).await?.snapshot().await?;
    let mut received_bytes = backup.message().await?.map_or(0, |piece| piece.blob().len());
    writer.delete(10, drill.draw).await?;
    let count = |suffix: &str| {
        let names = members.world.lock().machines[first].volume.names();
        names.iter().filter(|name| name.ends_with(suffix)).count()
    };
    members.wait("compacted value files stay", || count(".val") == 0).await?;
    check_equal("the keys that are written meanwhile", writer.write(80).await, 80)?;
    ensure!(members.exit(first).is_none(), "a member exits during a backup: {:?}", members.exit(first));
    let parked = count(".val.tmp");
    ensure!(within(5 * SECOND, writer.client.defragment()).await.is_none(), "Defragment leaves a backup's files");
    while let Some(piece) = backup.message().await? {
        received_bytes += piece.blob().len();
    }
    ensure!(received_bytes > store_bytes, "a backup of {store_bytes} bytes ends after {received_bytes}");
    ensure!(parked > FILES_MAX, "the backup has needed only {parked} files");
    writer.client.defragment().await?;
    check_equal("the files that are left of a backup", count(".val.tmp"), 0)
}

/// A long list that meets a damaged value fails with an error that clients repeat. The next one names the key.
pub(super) async fn damaged_list(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [only] = machines();
    members.start_all(&[only], VALUE_FILES).await?;
    let mut writer = Writer::new(&members, only).await?;
    writer.write(400).await;
    let start = noise(300, VALUE_BYTES).slice(..16);
    let damage = || {
        let disk = &mut members.world.lock().machines[only].volume.drive.disk;
        let (file, offset) = disk.listing().files.into_iter().find_map(|(name, size_bytes)| {
            let offset = disk.peek(&name, 0, size_bytes).windows(start.len()).position(|bytes| bytes == start)?;
            name.ends_with(".val").then_some((name, offset as u64))
        })?;
        disk.perform(DiskAction::Append { file: file.as_str().into(), offset, bytes: vec![0; 16].into() }).ok()
    };
    sleep(SECOND).await;
    ensure!(damage().is_some(), "the value is in no file");
    let mut errors = Vec::new();
    for _ in 0..2 {
        let list = writer.client.get("k", Some(GetOptions::new().with_prefix())).await;
        let Err(etcd_client::Error::GRpcStatus(status)) = list else { return check_equal("a list fails", false, true) };
        let names_key =
            status.message().starts_with(Status::ValueUnreadable.message()) && status.message().contains(&key(300));
        errors.push((status.code() as i32, names_key));
        sleep(200 * MS).await;
    }
    // The first is a reset of the stream, because most libraries ignore a status that interrupts a message.
    let unavailable = Status::ValueUnreadable.code() as i32;
    check_equal("the codes, and whether they name the key", errors, vec![(unavailable, false), (unavailable, true)])
}
