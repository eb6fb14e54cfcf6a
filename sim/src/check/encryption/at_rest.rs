//! Checks the disk of a member that reports a complete rewrite.

use std::cell::Cell;
use std::ops::Range;

use detcd_core::encryption::{KeyId, Keyring};
use detcd_core::{HaltReason, Node, NodeConfig, RecoveryOutcome};

use super::format::{Format, TAG_BYTES};
use crate::check::{Excuse, Excuses, Finding, Source};
use crate::disk::{Disk, is_value_file};
use crate::faults::swarm::one_of;
use crate::key_file::KeyFile;
use crate::prng::nth;
use crate::sorted::SortedMap;

/// The CRC-32C polynomial. XOR with it changes data, but not its checksum.
const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];

/// How much is read after the last record of a file, where a torn write would remain.
const TAIL_BYTES: u64 = 16 << 10;

/// The last consecutive messages that a running member has written to a file under one key.
#[derive(Debug)]
pub(super) struct LastWrites {
    pub key: Option<KeyId>,
    pub bytes: Range<u64>,
}

/// Returns whether any WAL segment or checkpoint has a data key.
pub(in crate::check) fn has_encrypted_files(disk: &Disk) -> bool {
    disk.files().any(|file| Format::of(file).is_some_and(|it| it.read(disk, file).any(|it| it.envelope().is_some())))
}

/// Checks that all data is under `key`, both now and after a power loss that undoes everything it can.
pub(super) fn check_files(
    disk: &Disk,
    key: Option<KeyId>,
    last_writes: &SortedMap<String, LastWrites>,
    excuses: &mut Excuses,
) -> Result<(), Finding> {
    for (disk, when) in [(disk, ""), (&disk.only_durable(), "after a power loss, ")] {
        for file in disk.files() {
            let Some(format) = Format::of(file) else { continue };
            let (mut used, mut end) = (None, 0);
            for message in format.read(disk, file) {
                used = message.envelope().map(|envelope| KeyId(envelope.master)).or(used);
                end += message.bytes as u64;
                if used != key && !message.is_preamble() {
                    let what = if used.is_some() { "data under a previous key" } else { "plaintext" };
                    return Err(finding!("reports a complete rewrite")
                        .but(Source::Disk, format!("{when}{file} has {what}"))
                        .about_file(file));
                }
            }
            // A write that is in flight, or whose fsync has failed, leaves a hole before the member's later writes.
            if let Some(last) = last_writes.get(file).filter(|last| last.key == key && last.bytes.contains(&end)) {
                excuses.count_if(
                    !super::is_zero(&disk.peek(file, end, last.bytes.end - end)),
                    Excuse::OwnWritesBehindHole,
                );
                end = last.bytes.end;
            }
            if !super::is_zero(&disk.peek(file, end, TAIL_BYTES)) {
                return Err(finding!("reports a complete rewrite")
                    .but(Source::Disk, format!("{when}{file} has data after its last record"))
                    .about_file(file));
            }
        }
    }
    Ok(())
}

/// Does the same for value files, given the keys that each may have.
pub(super) fn check_value_files(
    disk: &Disk,
    key: Option<KeyId>,
    written_under: &SortedMap<String, [Option<KeyId>; 2]>,
) -> Result<(), Finding> {
    if key.is_none() || written_under.is_empty() {
        return Ok(());
    }
    for (disk, when) in [(disk, ""), (&disk.only_durable(), "after a power loss, ")] {
        for file in disk.files().filter(|file| is_value_file(file)) {
            let bytes = disk.peek(file, 0, u64::MAX);
            let is_older = written_under.get(file).is_some_and(|keys| !keys.contains(&key));
            if is_older && !super::is_zero(&bytes) || super::has_text(&bytes) {
                return Err(finding!("reports a complete rewrite")
                    .but(Source::Disk, format!("{when}{file} is from before the key change"))
                    .about_file(file));
            }
        }
    }
    Ok(())
}

/// Checks that recovery halts, before any write, on a wrong key and on a forged tag in each file.
pub(super) fn check_refusals(disk: &Disk, config: &NodeConfig, keyring: &Keyring, draw: u64) -> Result<(), Finding> {
    let is_refusal = |trial| matches!(trial, RecoveryOutcome::Halts(HaltReason::Encryption { .. }));
    let wrong = KeyFile { active: one_of(draw, &[None, Some(0)]), ..KeyFile::default() }.keyring();
    // The loss of all segments must not hide that the key is wrong.
    let is_lost = |file: &str| file.ends_with(".wal") && nth(draw, 1).is_multiple_of(2);
    let read = |file: &str, offset, len| Ok(disk.peek(file, offset, if is_lost(file) { 0 } else { len }));
    if !is_refusal(Node::try_open(config.clone(), &wrong, disk.listing(), &read)) {
        return Err("would not refuse to start with a wrong key".into());
    }
    for (suffix, format) in [(".wal", Format::Wal), (".ckpt", Format::Checkpoint)] {
        let Some(forged) = disk.files().find(|file| file.ends_with(suffix)) else { continue };
        let tags: Vec<u64> = format
            .read(disk, forged)
            .filter(|it| !it.is_preamble())
            .map(|message| message.data_end - TAG_BYTES as u64)
            .collect();
        if tags.is_empty() {
            continue;
        }
        let (tag, was_read) = (one_of(nth(draw, 0), &tags), Cell::new(false));
        let read = |file: &str, offset, len| {
            let mut bytes = Vec::from(disk.peek(file, offset, len));
            for (at, mask) in (tag..).zip(POLYNOMIAL).filter(|_| file == forged) {
                if let Some(byte) = at.checked_sub(offset).and_then(|at| bytes.get_mut(usize::try_from(at).ok()?)) {
                    *byte ^= mask;
                    was_read.set(true);
                }
            }
            Ok(bytes.into())
        };
        if !is_refusal(Node::try_open(config.clone(), keyring, disk.listing(), &read)) && was_read.get() {
            return Err(finding!("would not refuse to start with a forged tag in {forged}").about_file(forged));
        }
    }
    Ok(())
}
