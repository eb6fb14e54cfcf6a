//! The `erasure` checker: after a `Defragment`, or an erasure of its own, a member's disk has no compacted value.
//!
//! The checker reads the disk as it is, and as a power loss could leave it.
//! * No checkpoint or value file has the first bytes of a value that was replaced up to the compacted revision. Those
//!   bytes are unique to a write of the workload. Encryption hides them, and compression may.
//! * The WAL has no entry from before the compaction. A later entry may name a compacted value in a compare.
//!
//! A `Defragment` covers every compaction that any member had applied when the call arrived.

// `erasure` forbids: 1.5 Defragment

use std::collections::VecDeque;
use std::sync::Arc;

use detcd_core::Note;
use detcd_core::api::Request;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::{CallId, LogIndex, Revision};

use super::{CheckConfig, Checker, Detail, Finding, Interest, Source, Violation};
use crate::disk::{Disk, WalRecord, written_records};
use crate::history::HistoryEvent;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, StepEnd};
use crate::sorted::SortedMap;

/// The checker's name.
const NAME: &str = "erasure";

/// Only the values of this many of the newest revisions are searched for.
const WINDOW_REVISIONS: usize = 4_096;

/// The first bytes of a value.
type Tag = [u8; 8];

/// Returns the tag at the start of `bytes`, if that has the form of a workload's value.
fn tag_of(bytes: &[u8]) -> Option<Tag> {
    let tag = *bytes.first_chunk::<8>()?;
    let digits = tag.iter().take_while(|byte| byte.is_ascii_digit()).count();
    matches!(tag[digits..], [b'.', b'0'..=b'9', ..] if digits > 0).then_some(tag)
}

/// One incarnation of a member.
#[derive(Debug, Default)]
struct Incarnation {
    /// The pending `Defragment` calls, each with the compaction that it covers.
    calls: SortedMap<CallId, Revision>,
    /// The newest compaction that an answer of the current step covers.
    answered: Revision,
    /// The newest compaction for which the disk has been checked.
    checked: Revision,
}

/// Searches the disks of members for values that they claim to have erased.
#[derive(Debug)]
pub struct Erasure {
    members: PerMachine<Incarnation>,
    /// The events of the newest revisions.
    revisions: VecDeque<Arc<[Event]>>,
    /// The index of the entry of each compaction.
    compactions: SortedMap<Revision, LogIndex>,
}

impl Erasure {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Erasure {
        let members = PerMachine::new(config.members.count(), |_| Incarnation::default());
        Erasure { members, revisions: VecDeque::new(), compactions: SortedMap::new() }
    }

    /// Returns the values that no key has had from the revision `compacted` on, each with the revision of its write.
    fn compacted_values(&self, compacted: Revision) -> SortedMap<Tag, Revision> {
        let mut replaced = SortedMap::new();
        let mut kept = Vec::new();
        let mut newest = SortedMap::new();
        for kv in self.revisions.iter().flat_map(|events| events.iter()).flat_map(|event| &event.kv) {
            let tag = tag_of(&kv.value);
            if kv.mod_revision > compacted {
                kept.extend(tag);
            } else if let Some((Some(tag), written)) = newest.insert(&kv.key, (tag, kv.mod_revision)) {
                replaced.insert(tag, written);
            }
        }
        kept.extend(newest.values().filter_map(|(tag, _)| *tag));
        kept.iter().for_each(|tag| _ = replaced.remove(tag));
        replaced
    }

    fn check_disk(&self, disk: &Disk, compacted: Revision) -> Result<(), Finding> {
        let values = self.compacted_values(compacted);
        let compaction = self.compactions.get(&compacted).copied().unwrap_or_default();
        let durable = (!disk.has_ignored_sync()).then(|| disk.only_durable());
        for (disk, when) in [(disk, "")].into_iter().chain(durable.iter().map(|it| (it, "after a power loss, "))) {
            for file in disk.files() {
                let found = if file.ends_with(".wal") {
                    find_entry(&disk.peek(file, 0, u64::MAX), compaction)
                } else if file.contains(".ckpt") || file.ends_with(".val") {
                    find_value(&disk.peek(file, 0, u64::MAX), &values)
                } else {
                    None
                };
                if let Some(what) = found {
                    return Err(finding!("has erased what was compacted at revision {compacted}")
                        .but(Source::Disk, format!("{when}{file} has {what}"))
                        .about_file(file));
                }
            }
        }
        Ok(())
    }

    fn step_ended(&mut self, machine: MachineId, step: &StepEnd<'_>) -> Result<(), Finding> {
        if step.view.compacted() > self.compactions.last_key_value().map_or(0, |(revision, _)| *revision) {
            let mut applied = LogIndex(0);
            for note in step.notes {
                match *note {
                    Note::Applied { index, .. } => applied = index,
                    Note::Compacted { revision, .. } => _ = self.compactions.insert(revision, applied),
                    _ => {}
                }
            }
        }
        let member = &mut self.members[machine];
        let erased = step.status.erased.max(std::mem::take(&mut member.answered));
        if erased <= member.checked {
            return Ok(());
        }
        member.checked = erased;
        self.check_disk(step.disk, erased)
    }

    fn io(&mut self, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Called { call, request: Request::Defragment(_), .. } => {
                member.calls.insert(call, self.compactions.last_key_value().map_or(0, |(revision, _)| *revision));
            }
            IoEvent::Answered { call, error } => {
                let covered = member.calls.remove(&call).filter(|_| error.is_none());
                member.answered = member.answered.max(covered.unwrap_or(0));
            }
            IoEvent::Canceled(call) => _ = member.calls.remove(&call),
            IoEvent::StepEnded(step) => return self.step_ended(machine, step),
            _ => {}
        }
        Ok(())
    }
}

/// Describes the first entry of a WAL segment that precedes the entry `compaction`.
fn find_entry(segment: &[u8], compaction: LogIndex) -> Option<String> {
    written_records(segment).find_map(|(record, _)| match record {
        WalRecord::Entry(index, _) if index < compaction => Some(format!("entry {index}, which precedes it")),
        _ => None,
    })
}

/// Describes the first of `values` in a file.
fn find_value(file: &[u8], values: &SortedMap<Tag, Revision>) -> Option<String> {
    let mut starts = (1..file.len()).filter(|at| file[*at].is_ascii_digit() && !file[at - 1].is_ascii_digit());
    let written = starts.find_map(|at| values.get(&tag_of(&file[at..])?))?;
    Some(format!("a value of revision {written}"))
}

impl Checker for Erasure {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::FATES.with(&[Detail::Revision, Detail::Call, Detail::CallEnd, Detail::StepEnd])
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Opened { machine } => self.members[machine] = Incarnation::default(),
            Observation::History(HistoryEvent::Revision { events, .. }) => {
                if self.revisions.len() == WINDOW_REVISIONS {
                    self.revisions.pop_front();
                }
                self.revisions.push_back(events.clone());
            }
            Observation::Io { machine, event } => {
                self.io(machine, event).map_err(|what| what.by(machine).safety(NAME, seen.at))?;
            }
            _ => {}
        }
        Ok(())
    }
}
