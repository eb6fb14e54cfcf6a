//! The `encryption` checker: a member with a key leaves no plaintext on its disk, and repeats no nonce (ENC).
//!
//! The checker knows the master keys, and decrypts every write. A data key may appear in one file of one incarnation,
//! at increasing offsets, and each message must open with its offset in the nonce. `at_rest` reads the whole disk when
//! a member reports a complete rewrite.

// `encryption` requires: 7 Encryption at rest
// `encryption` forbids: 7 Encryption at rest

mod at_rest;
mod format;

use std::ops::Range;

use bytes::Bytes;
use detcd_core::encryption::{EncryptionState, EncryptionStatus, KeyId};
use detcd_core::{DiskAction, NodeConfig, Phase, Readiness};
use ring::aead::LessSafeKey;

use self::at_rest::LastWrites;
pub(super) use self::at_rest::has_encrypted_files;
use self::format::{Format, Message};
use super::{CheckConfig, Checker, Detail, Excuses, Finding, Interest, Violation};
use crate::disk::{Disk, MARKS_FILE, is_value_file};
use crate::key_file::KeyFile;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, StepEnd};
use crate::prng::nth;
use crate::sorted::{SortedMap, SortedSet};

/// The checker's name.
pub const NAME: &str = "encryption";

/// The first cluster version in which an existing member may turn encryption on.
const SINCE_VERSION: u64 = 5;
/// The first segment of a WAL that is being created. The log that it replaces, if any, is corrupt already.
const NEW_WAL: &str = "member/wal/0000000000000000.tmp";
/// The number of disks per run on which wrong keys and forged tags are tried. Each costs two restarts.
const DRILLS_MAX: u32 = 2;

/// The data key with which a file is being written.
#[derive(Debug)]
struct Stream {
    master: KeyId,
    salt: Vec<u8>,
    key: LessSafeKey,
    /// The offset and the running checksum after the last message.
    end: (u64, u32),
}

/// One incarnation of a member.
#[derive(Debug, Default)]
struct Incarnation {
    config: Option<NodeConfig>,
    keys: KeyFile,
    active: Option<KeyId>,
    /// The key that was active before.
    previous: Option<KeyId>,
    status: EncryptionStatus,
    /// Whether every write must be under the active key, because the member is new or has rewritten its files.
    is_strict: bool,
    streams: SortedMap<String, Stream>,
    last_writes: SortedMap<String, LastWrites>,
}

impl Incarnation {
    fn record_write(&mut self, file: &str, key: Option<KeyId>, bytes: Range<u64>) {
        match self.last_writes.get_mut(file) {
            Some(last) if last.key == key && last.bytes.end == bytes.start => last.bytes.end = bytes.end,
            _ => drop(self.last_writes.insert(file.into(), LastWrites { key, bytes })),
        }
    }
}

/// Checks what members with keys write, and what they report about their files.
#[derive(Debug)]
pub struct Encryption {
    is_used: bool,
    members: PerMachine<Incarnation>,
    masters: SortedMap<KeyId, u64>,
    /// All data keys and salts so far, of all members.
    seen: SortedSet<Vec<u8>>,
    drills: u32,
    /// The master keys that each value file may have.
    value_files: PerMachine<SortedMap<String, [Option<KeyId>; 2]>>,
    /// Whether each member has served without ever encrypting, so that its upgrade must stay reversible.
    is_reversible: PerMachine<Option<bool>>,
    /// The highest cluster version that any member has applied.
    version: u64,
    excuses: Excuses,
}

impl Encryption {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Encryption {
        let members = PerMachine::new(config.members.count(), |_| Incarnation::default());
        Encryption {
            is_used: config.has_encryption,
            members,
            masters: SortedMap::new(),
            seen: SortedSet::new(),
            drills: 0,
            value_files: PerMachine::new(config.members.count(), |_| SortedMap::new()),
            is_reversible: PerMachine::new(config.members.count(), |_| None),
            version: 0,
            excuses: Excuses::default(),
        }
    }

    fn written(
        &mut self,
        machine: MachineId,
        (file, mut offset, mut rest): (&str, u64, Bytes),
        disk: &Disk,
    ) -> Result<(), Finding> {
        // Recovery zeroes a torn tail, and writes the records before it again.
        let is_recovering = self.members[machine].config.is_none();
        let is_old = || is_zero(&rest) || disk.peek(file, offset, rest.len() as u64) == rest;
        if file.starts_with(MARKS_FILE) || is_recovering && is_old() {
            return Ok(());
        }
        if is_value_file(file) {
            let Incarnation { active, previous, is_strict, .. } = self.members[machine];
            // A file gets its key before it is built, so a rewrite may begin in between.
            self.value_files[machine].insert(file.into(), [active, if is_strict { active } else { previous }]);
            return if is_strict && active.is_some() && has_text(&rest) { Err("plaintext".into()) } else { Ok(()) };
        }
        let format = Format::of(file).ok_or("unknown data")?;
        if offset == 0 {
            self.members[machine].streams.remove(file);
        }
        while !rest.is_empty() {
            let message = format.parse(&rest, offset).ok_or("unframed data")?;
            (rest, offset) = (rest.slice(message.bytes..), offset + message.bytes as u64);
            if message.is_preamble() {
                continue;
            }
            let used = self.decrypt(machine, file, &message)?;
            self.members[machine].record_write(file, used, message.offset..offset);
            let Incarnation { active, status, is_strict, .. } = self.members[machine];
            // A checkpoint that is under way keeps its key, and a segment stays encrypted to its end.
            let is_due = format == Format::Wal && active.is_some() && status.state == EncryptionState::Rewriting;
            if used != active && (is_strict || is_due && status.key == active) {
                return Err(if used.is_some() { "data under a previous key" } else { "plaintext" }.into());
            }
            let is_readable = |slot| matches!(&disk.peek(MARKS_FILE, slot, 8)[..], b"detcdwal" | b"detcdwl2");
            let is_in_use = format == Format::Wal && file != NEW_WAL;
            if is_in_use && message.envelope().is_some() && [0, 4_096].into_iter().any(is_readable) {
                return Err("ciphertext that an older release would take for corruption".into());
            }
        }
        Ok(())
    }

    /// Checks one message, and returns its master key.
    fn decrypt(&mut self, machine: MachineId, name: &str, message: &Message) -> Result<Option<KeyId>, Finding> {
        let streams = &mut self.members[machine].streams;
        let end = (message.offset + message.bytes as u64, message.crc);
        if let Some(envelope) = message.envelope().filter(|it| streams.get(name).is_none_or(|own| own.salt != it.salt))
        {
            let (master, salt) = (KeyId(envelope.master), envelope.salt.to_vec());
            let key = self.masters.get(&master).and_then(|number| envelope.unwrap(*number));
            let key = key.ok_or("a data key that no master key unwraps")?;
            if !self.seen.insert(key.clone()) || !self.seen.insert(salt.clone()) {
                return Err("a key that was used before, which repeats nonces,".into());
            }
            streams.insert(name.into(), Stream { master, salt, key: format::cipher(&key), end });
            return Ok(Some(master));
        }
        let Some(stream) = streams.get_mut(name) else { return Ok(None) };
        let (offset, crc) = std::mem::replace(&mut stream.end, end);
        if offset != message.offset || !message.is_sealed(&stream.key, crc) {
            return Err("data that is not encrypted with the next nonce".into());
        }
        Ok(Some(stream.master))
    }

    fn step_ended(&mut self, machine: MachineId, step: &StepEnd<'_>, draw: u64) -> Result<(), Finding> {
        let (member, status) = (&mut self.members[machine], step.status.encryption);
        let is_new = std::mem::replace(&mut member.status, status) != status;
        self.version = self.version.max(step.view.version());
        let is_reversible = &mut self.is_reversible[machine];
        if !member.streams.is_empty() && is_reversible.replace(false) == Some(true) && self.version < SINCE_VERSION {
            return Err(finding!("turns encryption on at cluster version {}", self.version));
        }
        if step.status.readiness == Readiness::Ready && step.status.durable >= step.status.applied && self.version > 1 {
            is_reversible.get_or_insert(true);
        }
        match (status.state, &member.config) {
            (EncryptionState::Blocked, _)
                if step.view.version() >= SINCE_VERSION && step.status.phase != Phase::Stopping =>
            {
                Err(finding!("does not encrypt at cluster version {}", step.view.version()))
            }
            (EncryptionState::Complete, Some(config)) if is_new => {
                member.is_strict = status.key == member.active;
                at_rest::check_files(step.disk, status.key, &member.last_writes, &mut self.excuses)?;
                at_rest::check_value_files(step.disk, status.key, &self.value_files[machine])?;
                let has_checkpoint = step.disk.files().any(|file| file.ends_with(".ckpt"));
                if status.key.is_none() || !has_checkpoint || self.drills == DRILLS_MAX {
                    return Ok(());
                }
                self.drills += 1;
                at_rest::check_refusals(step.disk, config, &member.keys.keyring(), draw)
            }
            _ => Ok(()),
        }
    }

    fn io(&mut self, machine: MachineId, event: IoEvent<'_>, at: u64) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Keys(keys) => {
                member.is_strict = member.is_strict && keys.active == member.keys.active
                    || keys.is_required && keys.previous.is_empty();
                if member.active != keys.active_id() {
                    member.previous = member.active;
                }
                (member.keys, member.active) = (keys.clone(), keys.active_id());
                self.masters.extend(member.active.zip(keys.active));
            }
            IoEvent::Recovered(config) => member.config = Some(config.clone()),
            IoEvent::DiskIssued { action: DiskAction::Append { file, offset, bytes }, disk, .. } => {
                let checked = self.written(machine, (file, *offset, bytes.clone()), disk);
                return checked.map_err(|what| finding!("writes {what} to {file}").about_file(file));
            }
            IoEvent::DiskIssued { action: DiskAction::Rename { from, to }, .. } => {
                let stream = member.streams.remove(&**from);
                member.streams.extend(stream.map(|stream| (to.to_string(), stream)));
            }
            IoEvent::DiskIssued { disk, .. } => member.is_strict |= disk.files().next().is_none(),
            IoEvent::StepEnded(step) => return self.step_ended(machine, step, nth(at, machine.word())),
            _ => {}
        }
        Ok(())
    }
}

/// Returns whether `bytes` have a run of the characters of the workload's values that is too long for chance. A value
/// file has no framing and no key, so this is how its plaintext shows.
fn has_text(bytes: &[u8]) -> bool {
    bytes.split(|byte| !matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'.')).any(|run| run.len() >= 18)
}

/// Unlike `all`, this is vectorized.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |any, byte| any | byte) == 0
}

impl Checker for Encryption {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        let all = Interest::FATES.with(&[Detail::Wal, Detail::DiskIssued, Detail::StepEnd]);
        if self.is_used { all } else { Interest::FATES }
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Opened { machine } => self.members[machine] = Incarnation::default(),
            Observation::Damaged { machine, .. } => self.is_reversible[machine] = Some(false),
            Observation::Io { machine, event } if self.is_used => {
                let checked = self.io(machine, event, seen.at);
                checked.map_err(|what| what.by(machine).safety(NAME, seen.at))?;
            }
            _ => {}
        }
        Ok(())
    }
}
