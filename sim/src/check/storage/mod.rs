//! The `storage` checker: a member keeps on its disk and in its memory what it needs, and no more (STOR).
//!
//! The rules are those of ARCHITECTURE.md, "Storage", and of the fields of [`NodeConfig`]. `files` has those for WAL
//! writes, obsolete files and the disk reserve, `checkpoints` says when a checkpoint is due, and `memory` bounds the
//! in-memory log from both sides. `compression` bounds the values that wait to be compressed, and `value_files` has
//! the rules for the values on disk.
//!
//! No rule has a deadline in simulated time, so pauses, clock faults and slow disks need no excuse. What must happen is
//! checked when the member is *at rest*: it has no disk operation or job in flight, is not receiving a snapshot, and
//! has had time to recover from a full disk. Whatever it has left undone by then, it has forgotten.

// `storage` requires: 7 Checkpoints; 7 Disk space is reserved
// `storage` forbids: 7 Corruption is never ignored

mod checkpoints;
mod compression;
mod files;
mod memory;
#[cfg(test)]
mod tests;
mod value_files;

use detcd_core::activity::Event;
use detcd_core::encryption::Keyring;
use detcd_core::types::{LogIndex, Term};
use detcd_core::{DiskAction, Instant, Mark, NodeConfig, Note, Phase, StoreView};
use raft::eraftpb::MessageType;

use self::checkpoints::{Checkpoints, Replayed};
use self::compression::Compression;
use self::files::Files;
use self::memory::{FaultyRead, Memory};
use self::value_files::ValueFiles;
use super::{CheckConfig, Checker, Detail, Excuse, Excuses, Finding, Interest, Source, Violation};
use crate::disk::{Disk, WalRecord, written_records};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, StepEnd};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "storage";

/// A member retries a failed allocation within ten ticks. After this many without a failure, its disk has space.
const RECOVERY_TICKS: u64 = 25;

/// The size of the data of each entry that any member has written to its WAL: for each term, the index of its first
/// entry and the sizes from there on. A member may come back from any index, so none is dropped.
#[derive(Debug, Default)]
struct EntrySizes(SortedMap<Term, (LogIndex, Vec<Option<u32>>)>);

impl EntrySizes {
    fn insert(&mut self, index: LogIndex, term: Term, bytes: u64) {
        let (first, sizes) = self.0.entry(term).or_insert((index, Vec::new()));
        if index < *first {
            sizes.splice(0..0, (index.0..first.0).map(|_| None));
            *first = index;
        }
        let place = usize::try_from(index.0 - first.0).expect("the entries fit in memory");
        sizes.resize(sizes.len().max(place + 1), None);
        sizes[place] = u32::try_from(bytes).ok();
    }

    fn get(&self, index: LogIndex, term: Term) -> Option<u64> {
        let (first, sizes) = self.0.get(&term)?;
        sizes.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)?.map(u64::from)
    }
}

/// Returns the size of a store with its history, as its member writes it into a checkpoint.
fn state_bytes(view: &StoreView) -> u64 {
    view.resident_bytes()
}

/// One incarnation of a member.
#[derive(Debug, Default)]
struct Incarnation {
    /// The number of disk operations in flight.
    in_flight: u64,
    /// Whether an allocation has failed for lack of space.
    was_refused: bool,
    /// Whether recovery has discarded corrupt data.
    has_lost_data: bool,
    /// Whether the input of the current step is a call.
    is_called: bool,
    replayed: Option<Replayed>,
    keyring: Keyring,
    running: Option<Running>,
}

/// A member that has finished recovery.
#[derive(Debug)]
struct Running {
    config: NodeConfig,
    keyring: Keyring,
    files: Files,
    replayed: Option<Replayed>,
    checkpoints: Checkpoints,
    compression: Compression,
    value_files: ValueFiles,
    /// The outstanding reads from value files that a fault has affected.
    faulty_reads: SortedMap<u64, FaultyRead>,
    memory: Memory,
    /// The number of heartbeat intervals in which the member took a step, and the start of the next one.
    ticks: u64,
    next_tick: Option<Instant>,
    /// The tick until which a full disk explains missing files and early checkpoints.
    full_until: Option<u64>,
    /// The number of snapshots that are being fetched or installed.
    receiving: u64,
    /// Whether nothing has changed since the member was last checked at rest.
    is_checked: bool,
    /// Whether the member has learned of its removal. Like a stopping member, it starts no new work.
    is_removed: bool,
}

impl Running {
    /// `is_full` says that an allocation has failed during recovery.
    fn new(config: &NodeConfig, is_full: bool) -> Running {
        Running {
            config: config.clone(),
            keyring: Keyring::default(),
            files: Files::default(),
            replayed: None,
            checkpoints: Checkpoints::default(),
            compression: Compression::default(),
            value_files: ValueFiles::default(),
            faulty_reads: SortedMap::new(),
            memory: Memory::default(),
            ticks: 0,
            next_tick: None,
            full_until: is_full.then_some(RECOVERY_TICKS),
            receiving: 0,
            is_checked: false,
            is_removed: false,
        }
    }

    fn note_full_disk(&mut self) {
        self.full_until = Some(self.ticks + RECOVERY_TICKS);
    }

    fn step_ended(&mut self, step: &StepEnd<'_>, sizes: &EntrySizes) -> Result<(), Finding> {
        if self.next_tick.is_none() {
            let start = step.notes.iter().find_map(|note| match note {
                Note::Configured { index, .. } => Some(*index),
                _ => None,
            });
            let start = start.unwrap_or(step.log_base);
            let replayed = self.replayed.unwrap_or(Replayed { after: start, entries: 0, bytes: 0 });
            self.checkpoints = Checkpoints::new((&self.config, &self.keyring), replayed, step);
            self.memory = Memory::new(start);
        }
        if self.next_tick.is_none_or(|at| step.now >= at) {
            (self.ticks, self.next_tick) = (self.ticks + 1, Some(step.now + self.config.heartbeat_interval));
        }
        self.checkpoints.follow_encryption(step.status.encryption);
        for event in step.events {
            match event {
                Event::SnapshotFetchStarted { .. } => self.receiving += 1,
                Event::SnapshotFetchAbandoned => self.receiving = self.receiving.saturating_sub(1),
                _ => {}
            }
        }
        // The reserve is not allocated again while a checkpoint or snapshot is written.
        let is_busy = self.receiving > 0 || self.checkpoints.is_writing();
        if step.status.is_disk_full || is_busy && self.full_until.is_some() {
            self.note_full_disk();
        }
        for note in step.notes {
            self.is_checked = false;
            self.take_note(note, step, sizes)?;
        }
        self.files.check_reserve_changes(&self.config, step, self.full_until.is_some())?;
        self.compression.step_ended(&self.config, step)?;
        self.value_files.step_ended(step)?;
        self.memory.may_lack_space = self.full_until.is_some();
        self.memory.step_ended(&self.config, step)
    }

    fn take_note(&mut self, note: &Note, step: &StepEnd<'_>, sizes: &EntrySizes) -> Result<(), Finding> {
        match *note {
            Note::Applied { index, term, .. } => {
                let bytes = sizes.get(index, term).ok_or_else(|| {
                    finding!("applies entry {index}, which no WAL has").about(index).about_file(".wal")
                })?;
                self.checkpoints.applied(bytes);
                self.memory.applied(bytes);
            }
            Note::Installing { index, .. } => self.memory.replace(index),
            Note::Installed { index, term, .. } => {
                files::check_snapshot_record(index, term, step.disk)?;
                self.receiving = self.receiving.saturating_sub(1);
                self.checkpoints.installed(step.view);
            }
            Note::Mark(text) if text == Mark::CheckpointBegun.text() => {
                let is_excused = self.value_files.begins_after_damage(step)
                    || self.full_until.is_some()
                    || value_files::frees_enough(&self.config, step);
                self.checkpoints.begun(&self.config, step.view, is_excused)?;
            }
            Note::Mark(text) if text == Mark::CheckpointDurable.text() => self.checkpoints.durable(step.disk)?,
            Note::Mark(text) if text == Mark::ErasureRewrites.text() => self.checkpoints.may_erase = true,
            Note::Mark(text) if text == Mark::RemovedMemberStays.text() => self.is_removed = true,
            _ => {}
        }
        Ok(())
    }

    /// Checks a member that has no disk operation in flight, if it is at rest.
    fn check_at_rest(&mut self, step: &StepEnd<'_>) -> Result<(), Finding> {
        let status = step.status;
        let is_full = self.full_until.is_some_and(|until| self.ticks < until);
        if self.is_checked || is_full || self.receiving > 0 || status.phase == Phase::Stopping || self.is_removed {
            return Ok(());
        }
        (self.is_checked, self.full_until) = (true, None);
        if status.durable < status.last {
            return Err(finding!("leaves its disk idle")
                .but(Source::Disk, format!("only {} of {} entries are durable", status.durable, status.last)));
        }
        self.files.check_reserve(&self.config, step)?;
        self.checkpoints.check_none_is_due(&self.config, step.view)?;
        // A member in repair keeps its corrupt files.
        if status.phase != Phase::Serving {
            return Ok(());
        }
        self.value_files.check_at_rest(&self.config, step, self.ticks)?;
        self.files.check_none_is_obsolete(step.disk)
    }
}

/// Checks each member's files and in-memory log against its configuration.
#[derive(Debug)]
pub struct Storage {
    members: PerMachine<Incarnation>,
    sizes: EntrySizes,
    excuses: Excuses,
}

impl Storage {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Storage {
        let members = PerMachine::new(config.members.count(), |_| Incarnation::default());
        Storage { members, sizes: EntrySizes::default(), excuses: Excuses::default() }
    }

    fn issued(&mut self, machine: MachineId, op: u64, action: &DiskAction, disk: &Disk) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        member.in_flight += 1;
        files::check_action(action, disk)?;
        if let DiskAction::Append { file, bytes, .. } = action
            && files::is_segment(file)
        {
            for (record, data_bytes) in written_records(bytes) {
                match (record, &mut member.running) {
                    (WalRecord::Entry(index, term), _) => self.sizes.insert(index, term, data_bytes),
                    (WalRecord::Snapshot(index, term), running) => {
                        files::check_snapshot_record(index, term, disk)?;
                        running.iter_mut().for_each(|running| running.files.snapshot_recorded(file, index));
                    }
                    (WalRecord::HardState(..) | WalRecord::Commit(_), _) => {}
                }
            }
        }
        let Some(running) = &mut member.running else { return Ok(()) };
        running.is_checked = false;
        if let DiskAction::Read { file, .. } = action
            && disk.was_unreadable(file)
        {
            let read = if running.value_files.holds_log(file) { FaultyRead::Log } else { FaultyRead::Value };
            running.faulty_reads.insert(op, read);
        }
        running.value_files.issued(action);
        running.files.issued(&running.config, op, action, disk)
    }

    fn step_ended(&mut self, machine: MachineId, step: &StepEnd<'_>) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        let is_called = std::mem::take(&mut member.is_called);
        let Some(running) = &mut member.running else {
            let has = |mark: Mark| step.notes.contains(&Note::Mark(mark.text()));
            member.has_lost_data |= has(Mark::RottenTailCut) || has(Mark::BegunAnew);
            for event in step.events {
                if let Event::WalReplayed { after, entries, bytes } = *event {
                    member.replayed = Some(Replayed { after, entries, bytes });
                }
            }
            return Ok(());
        };
        if std::mem::take(&mut member.has_lost_data) && step.status.phase == Phase::Serving {
            return Err("discarded corrupt data, and serves without a repair".into());
        }
        if step.status.is_disk_full && !member.was_refused {
            return Err(finding!("reports a full disk").but(Source::Disk, "no allocation has failed"));
        }
        running.step_ended(step, &self.sizes)?;
        self.excuses.count_if(std::mem::take(&mut running.memory.has_given_up), Excuse::TransferNearAlarm);
        running.memory.faulty_read = None;
        self.excuses.count_if(std::mem::take(&mut running.memory.has_met_damage), Excuse::TransferOfDamagedValue);
        self.excuses.count_if(std::mem::take(&mut running.memory.has_lacked_space), Excuse::LogOnFullDisk);
        // Such a step may compress values, and leaves the consequences to the end of its batch.
        let is_batching = is_called && running.config.batches_calls && step.wakeup <= step.now;
        if member.in_flight == 0 && !is_batching {
            running.check_at_rest(step)?;
        }
        self.excuses.count_if(!running.is_checked, Excuse::StorageNotAtRest);
        Ok(())
    }

    fn io(&mut self, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        match (event, &mut member.running) {
            (IoEvent::Keys(keys), _) => member.keyring = keys.keyring(),
            (IoEvent::Recovered(config), running) => {
                *running = Some(Running {
                    replayed: member.replayed,
                    keyring: member.keyring.clone(),
                    ..Running::new(config, member.was_refused)
                })
            }
            (IoEvent::DiskIssued { op, action, disk }, _) => return self.issued(machine, op.0, action, disk),
            (IoEvent::DiskDone { op, is_refused }, running) => {
                member.in_flight = member.in_flight.saturating_sub(1);
                member.was_refused |= is_refused;
                if let Some(running) = running {
                    running.files.done(op.0);
                    running.memory.faulty_read = running.faulty_reads.remove(&op.0);
                    if is_refused {
                        running.note_full_disk();
                    }
                }
            }
            (IoEvent::Called { .. }, _) => member.is_called = true,
            (IoEvent::MemoryMeasured(memory), Some(running)) => running.memory.measured(memory),
            (IoEvent::JobStarted, _) => member.in_flight += 1,
            (IoEvent::JobDone, _) => member.in_flight -= 1,
            (IoEvent::StepEnded(step), _) => return self.step_ended(machine, step),
            (IoEvent::Received { from, frame: PeerFrame::Raft(message) }, Some(running))
                if message.kind == MessageType::MsgAppendResponse =>
            {
                if message.reject {
                    running.memory.rejected(from);
                } else {
                    running.memory.acknowledged(from, message.index);
                    running.value_files.acknowledged(from, message.index);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Checker for Storage {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{AppendResponseReceived, Call, KvCall, StepEnd, Wal};
        Interest::FATES.and(Interest::DISKS).with(&[Wal, AppendResponseReceived, Call, KvCall, StepEnd])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Opened { machine } => self.members[machine] = Incarnation::default(),
            Observation::Io { machine, event } => {
                self.io(machine, event).map_err(|what| what.by(machine).safety(NAME, seen.at))?
            }
            _ => {}
        }
        Ok(())
    }
}
