//! Restores a backup or forces a new cluster on a simulated disk, as the server does, and starts the member on it.

use std::collections::VecDeque;
use std::sync::Arc;

use detcd_core::backup::{BackupWriter, Revisions, Survivor, restore, write_member};
use detcd_core::encryption::Encryption;
use detcd_core::types::{LogIndex, Term};
use detcd_core::{
    DiskError, Effect, HaltReason, Input, Instant, Member, Node, NodeConfig, NodeStatus, Outputs, Role, StoreView,
};

use super::compare_bumped;
use crate::check::Finding;
use crate::disk::{CrashOdds, Disk, SECTOR_BYTES, ValueReaders};
use crate::key_file::KeyFile;
use crate::prng::{below, nth};

const POWER_LOSS: CrashOdds = CrashOdds { keeps_permille: 500, tears_permille: 500, grain_bytes: SECTOR_BYTES };
/// The first attempt to force a new cluster is interrupted within this many disk actions. Most need fewer.
const INTERRUPTED_WITHIN: u64 = 40;
/// A member that needs more steps than this to start will never start.
const STEPS_MAX: u32 = 100_000;

/// Returns the backup file of `view`.
pub(super) fn back_up(view: &StoreView, term: Term, draw: u64) -> Result<Vec<u8>, Finding> {
    let mut writer = BackupWriter::new(view.clone(), term);
    let piece_bytes = 1 << (10 + below(draw, 10));
    let file = Vec::from_iter(std::iter::from_fn(|| writer.next_piece(piece_bytes))).concat();
    if file.len() as u64 != writer.file_bytes() {
        return Err(finding!("the file has {} bytes instead of {}", file.len(), writer.file_bytes()));
    }
    Ok(file)
}

pub(super) fn reader(file: &[u8]) -> impl Fn(u64, usize) -> Option<Vec<u8>> {
    |offset, len| Some(file.get(usize::try_from(offset).ok()?..)?.get(..len)?.to_vec())
}

/// Backs up `view`, restores a cluster of one member from the backup, and returns the store that it starts with.
pub(super) fn back_up_and_restore(
    view: &StoreView,
    term: Term,
    config: &NodeConfig,
    keys: &KeyFile,
    draw: u64,
) -> Result<StoreView, Finding> {
    let file = back_up(view, term, draw)?;
    let name = config.name.clone().unwrap_or_else(|| "restored".into());
    let members = vec![Member { id: config.node_id, name, peer_urls: vec!["http://restored:2380".into()] }];
    let config = NodeConfig { members, joins: false, ..on_disk(config, &Disk::default()).0 };
    let state = restore(&reader(&file), &config, Revisions::default()).map_err(|error| error.to_string())?;
    let mut disk = Disk::default();
    write_member(&config, Some(keys.encryption(nth(draw, 3))), &state.view(), &mut |action| disk.perform(action))
        .map_err(|why| why.to_string())?;
    disk.crash(POWER_LOSS, nth(draw, 0));
    start_alone(config, keys.encryption(nth(draw, 4)), &mut disk)
        .map_err(after_power_loss)
        .and_then(|(recovered, _)| sole(recovered))
}

/// Forces a new cluster, with a power loss during the first attempt and after the second, and returns the store that
/// the member starts with, as it was before a bump. Returns `None` if it refuses the disk for a reason that
/// `may_refuse` accepts.
pub(super) fn force_new_cluster(
    mut disk: Disk,
    incarnation_id: u64,
    (config, keys): (&NodeConfig, &KeyFile),
    may_refuse: &dyn Fn(&HaltReason) -> bool,
    draw: u64,
) -> Result<Option<StoreView>, Finding> {
    disk.fail_next(None);
    // A member that holds its version may refuse a key.
    let config = &NodeConfig { holds_version: config.holds_version && keys.active.is_none(), ..config.clone() };
    let mut alone_in_attempt = None;
    let mut found = None;
    for (attempt, mut actions_left) in [(1, below(draw, INTERRUPTED_WITHIN)), (2, u64::MAX)] {
        let config = &on_disk(config, &disk).0;
        let read = |file: &str, offset, len| Ok(disk.peek(file, offset, len));
        let survivor = match Survivor::find(config, &keys.keyring(), &disk.listing(), &read) {
            Ok(survivor) => survivor,
            Err(why) if may_refuse(&why) => return Ok(None),
            Err(why) => return Err(finding!("it refuses its disk: {why}").about_halt(&why)),
        };
        if survivor.others().next().is_none() {
            alone_in_attempt = Some(attempt);
            break;
        }
        found = Some(survivor.view().clone());
        let forced = survivor.go_on_alone(config, Some(keys.encryption(nth(draw, 4 + attempt))), &mut |action| {
            actions_left = actions_left.checked_sub(1).ok_or_else(|| DiskError::Io("power loss".into()))?;
            disk.perform(action)
        });
        disk.crash(POWER_LOSS, nth(draw, attempt));
        match forced {
            Ok(_) => break,
            Err(_) if actions_left == 0 => {}
            Err(why) => return Err(finding!("it fails: {why}")),
        }
    }
    let (recovered, caught_up) =
        start_alone(config.clone(), keys.encryption(nth(draw, 4)), &mut disk).map_err(after_power_loss)?;
    // The power loss may have undone the first attempt, and an unsynced entry that added the only other member.
    let was_alone = alone_in_attempt.is_some_and(|attempt| attempt == 1 || caught_up.founding() == incarnation_id);
    // Nothing was forced on a sole member, so it still has to apply the end of its log, which may remove the others.
    match found.filter(|_| !was_alone) {
        Some(found) => before_bump(found, sole(recovered)?).map(Some),
        None => sole(caught_up).map(Some),
    }
}

/// Checks the bump that has led from the state `found` on the disk to `forced`. Returns the one that has the history.
fn before_bump(found: StoreView, forced: StoreView) -> Result<StoreView, Finding> {
    let voters = found.conf_state().voters.len();
    match forced.revision() - found.revision() {
        0 if voters > 2 && found.standby().is_none() => {
            Err(finding!("it keeps its revision, although the other of its {voters} voters could write without it"))
        }
        0 => Ok(forced),
        _ => Ok(compare_bumped(&found, &forced).map(|()| found)?),
    }
}

/// Returns `config` with access to the value files on `disk`, and those readers.
fn on_disk(config: &NodeConfig, disk: &Disk) -> (NodeConfig, Arc<ValueReaders>) {
    let values = Arc::new(ValueReaders::default());
    values.follow(disk);
    (NodeConfig { value_disk: Some(values.clone()), ..config.clone() }, values)
}

fn sole(view: StoreView) -> Result<StoreView, Finding> {
    if view.members().count() == 1 { Ok(view) } else { Err("it starts with other members".into()) }
}

fn after_power_loss(why: Finding) -> Finding {
    finding!("followed by a power loss, ").then(why)
}

/// Runs a member without peers until it has applied a new entry. Returns the store that it recovered, and that one.
fn start_alone(config: NodeConfig, encryption: Encryption, disk: &mut Disk) -> Result<(StoreView, StoreView), Finding> {
    let (mut now, mut out, mut effects) = (Instant::default(), Outputs::default(), VecDeque::new());
    let (config, values) = on_disk(&NodeConfig { background_threads: 0, ..config }, disk);
    let mut node = Node::open_encrypted(config, Some(encryption), disk.listing(), now, &mut out);
    let mut recovered = None;
    for _ in 0..STEPS_MAX {
        effects.extend(out.effects.drain(..));
        out.clear();
        if node.status().phase.takes_part() {
            // A sole voter appends the first entry of its term in the step that ends recovery.
            let first = || (node.view(), LogIndex(node.status().last.0.saturating_sub(1)).max(node.status().applied));
            let (recovered, last) = recovered.get_or_insert_with(first);
            let NodeStatus { role, applied, last: end, .. } = node.status();
            if applied > *last && applied == end && role == Role::Leader {
                return Ok((recovered.clone(), node.view()));
            }
        }
        let input = match effects.pop_front() {
            Some(Effect::Disk { op, action }) => {
                values.issued(&action, disk);
                Input::DiskDone { op, result: disk.perform(action) }
            }
            Some(Effect::Halt(why)) => return Err(finding!("it halts: {why}").about_halt(&why)),
            Some(_) => continue,
            None => {
                now = now.max(node.next_wakeup().at);
                Input::Wakeup
            }
        };
        node.step(now, input, &mut out);
    }
    Err("it never commits an entry".into())
}
