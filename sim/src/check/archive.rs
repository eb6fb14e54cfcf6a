//! The `archive` checker: what the object store holds restores to what clients saw.
//!
//! * A revision that the listing offers restores to the keys of the history, and a time to no later write.
//! * No object is missing or unusable, whenever the archivers are interrupted.
//! * A revision that a member has reported as restorable stays so for the retention.
//! * There is no gap in entries that a member held in its backlog until it reported a later one.
//! * A member with a key stores no plaintext, and none takes its own cluster's objects for foreign.
//!
//! Listings and restores are sampled, so that their cost stays proportional to what was archived.

// `archive` requires: 7 An archive restores every revision
// `archive` forbids: 7 An archive restores every revision

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::archive::{Archive, History, Point, Span, Target};
use detcd_core::backup::{Revisions, restore_view};
use detcd_core::encryption::{Keyring, MasterKey};
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::time::nanos;
use detcd_core::types::{ClusterId, LogIndex, NodeId, Revision};
use detcd_core::{NodeConfig, Note, StoreView};

use super::{CheckConfig, Checker, Interest, Violation};
use crate::history::{HistoryEvent, MS, Nanos};
use crate::key_file::{KEYS, key_bytes};
use crate::machine::MachineId;
use crate::observe::{ArchiveChange, KernelEvent, Observation, Observed};
use crate::plan::ArchivePlan;
use crate::prng::{below, nth};

pub(super) const NAME: &str = "archive";

/// What a backlog counts for an entry beside its data, and the part of it that remains while memory is low.
const ENTRY_BYTES: u64 = 128;
const LOW_MEMORY_PARTS: u64 = 16;

/// The entries that a member has applied one by one since its last start or snapshot.
#[derive(Clone, Copy, Debug)]
struct Applied {
    after: LogIndex,
    bytes: u64,
}

/// Compares the archive with the history of revisions.
#[derive(Debug)]
pub(super) struct Archived {
    plan: ArchivePlan,
    has_low_memory: bool,
    /// The time and the events of each revision from 2 on.
    revisions: Vec<(Nanos, Arc<[Event]>)>,
    applied: BTreeMap<MachineId, Applied>,
    /// The revisions that members have reported as restorable, each with the first such member.
    promised: BTreeMap<Revision, MachineId>,
    /// For each member, the last range of entries that it has reported without having had to drop one.
    unbroken: BTreeMap<MachineId, (LogIndex, LogIndex)>,
    changes: u64,
}

impl Archived {
    /// Returns `None` for a run without an archive.
    pub(super) fn new(config: &CheckConfig) -> Option<Archived> {
        Some(Archived {
            plan: config.simulation.archive?,
            has_low_memory: config.has_low_memory,
            revisions: Vec::new(),
            applied: BTreeMap::new(),
            promised: BTreeMap::new(),
            unbroken: BTreeMap::new(),
            changes: 0,
        })
    }

    fn created_at(&self, revision: Revision) -> Nanos {
        usize::try_from(revision - 2).ok().and_then(|at| self.revisions.get(at)).map_or(0, |(at, _)| *at)
    }

    fn promise(&mut self, machine: MachineId, point: Point) {
        self.promised.entry(point.revision).or_insert(machine);
        let bytes_max = self.plan.buffer_bytes / if self.has_low_memory { LOW_MEMORY_PARTS } else { 1 };
        if let Some(applied) = self.applied.get(&machine).filter(|applied| applied.bytes <= bytes_max) {
            self.unbroken.insert(machine, (applied.after, point.index));
        }
    }

    fn changed(
        &mut self,
        now: Nanos,
        objects: &BTreeMap<String, Bytes>,
        change: ArchiveChange<'_>,
    ) -> Result<(), String> {
        match change {
            ArchiveChange::Stored { name, has_key: true } if objects[name].get(9 + name.len()) == Some(&0) => {
                return Err(format!("{name} is plaintext, although its member has a key"));
            }
            ArchiveChange::Refused(machine, name) => return Err(format!("{machine} takes {name} for foreign")),
            ArchiveChange::Restorable(machine, point) => self.promise(machine, point),
            _ => {}
        }
        self.changes += 1;
        let (draw, has_ended) = (nth(now, self.changes), matches!(change, ArchiveChange::RunEnded));
        if !has_ended && below(draw, 1 + objects.len() as u64 / 32) > 0 {
            return Ok(());
        }
        let mut histories = [objects.keys().next(), objects.keys().next_back()]
            .map(|name| name.and_then(|name| History::parse(name.split('/').next()?)));
        histories.sort_unstable();
        let history = match histories {
            [None, None] if self.promised.is_empty() => return Ok(()),
            [Some(first), Some(last)] if first == last => first,
            _ => return Err("the store does not have exactly one history".into()),
        };
        let previous = (1..=KEYS).map(|number| MasterKey::new(&key_bytes(number))).collect();
        let mut archive = Archive::open(objects, history, &Keyring { previous, ..Keyring::default() })?;
        self.check_spans(&archive.spans(), now.saturating_sub(nanos(self.plan.config.retention)))?;
        if has_ended {
            archive.verify()?;
        }
        let restores = if has_ended { 3 } else { u64::from(below(nth(draw, 0), 1 + self.changes / 3) == 0) };
        (1..=restores).try_for_each(|number| self.check_restore(&mut archive, nth(draw, number)))?;
        archive.problems().first().map_or(Ok(()), |problem| Err(problem.to_string()))
    }

    /// Checks the promises for the revisions that were created after `expired_at`.
    fn check_spans(&self, spans: &[Span], expired_at: Nanos) -> Result<(), String> {
        let is_offered = |revision| spans.iter().any(|it| (it.bases[0].revision..=it.last.revision).contains(revision));
        for (revision, machine) in self.promised.iter().rev() {
            if self.created_at(*revision) <= expired_at {
                break;
            } else if !is_offered(revision) {
                return Err(format!("revision {revision} cannot be restored, although {machine} has reported that"));
            }
        }
        for (machine, (after, last)) in &self.unbroken {
            if let Some(span) = spans.iter().find(|span| (*after..*last).contains(&span.last.index)) {
                return Err(format!("there is a gap after entry {}, although {machine} had the next", span.last.index));
            }
        }
        Ok(())
    }

    /// Restores a revision or a time that the archive offers.
    fn check_restore(&self, archive: &mut Archive<'_>, draw: u64) -> Result<(), String> {
        let spans = archive.spans();
        let Some(Span { bases, last, .. }) = spans.get(below(draw, spans.len().max(1) as u64) as usize) else {
            return Ok(());
        };
        let revision = bases[0].revision + below(nth(draw, 0), last.revision.abs_diff(bases[0].revision) + 1) as i64;
        // Members stamp an entry when they apply it, so the times of one span need not be in order.
        let is_by_time = spans.len() == 1 && last.unix_ms > bases[0].unix_ms && below(nth(draw, 1), 3) == 0;
        let target = match is_by_time {
            true => Target::Time(bases[0].unix_ms + below(nth(draw, 2), last.unix_ms - bases[0].unix_ms)),
            false => Target::Revision(revision),
        };
        let view = archive.restore(target).map_err(|error| format!("{target:?} cannot be restored: {error}"))?;
        let is_right = match target {
            Target::Time(unix_ms) => self.created_at(view.revision()) / MS <= unix_ms,
            _ => view.revision() == revision,
        };
        if !is_right {
            return Err(format!("{target:?} is restored as revision {}", view.revision()));
        }
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let bumped = Revisions { bump: 1_000, mark_compacted: true };
        let restored = restore_view(&view, &config, bumped).map_err(|error| error.to_string())?;
        self.check_keys(view.revision(), &restored.view())
    }

    fn check_keys(&self, revision: Revision, restored: &StoreView) -> Result<(), String> {
        let count = usize::try_from(revision - 1).unwrap_or(usize::MAX);
        let revisions = self.revisions.get(..count).ok_or(format!("revision {revision} has never existed"))?;
        let mut keys: BTreeMap<&Bytes, &KeyValue> = BTreeMap::new();
        for event in revisions.iter().flat_map(|(_, events)| events.iter()) {
            let Some(kv) = &event.kv else { continue };
            match event.r#type() {
                EventType::Put => keys.insert(&kv.key, kv),
                EventType::Delete => keys.remove(&kv.key),
            };
        }
        match keys.iter().find(|(key, kv)| restored.get(key).as_ref() != Some(**kv)) {
            Some((key, _)) => {
                Err(format!("revision {revision} restores another {} than clients saw", key.escape_ascii()))
            }
            None if restored.key_count() != keys.len() as u64 => {
                Err(format!("revision {revision} restores extra keys"))
            }
            None if restored.digest() != restored.recompute_digest() => Err("a restored digest is wrong".into()),
            None => Ok(()),
        }
    }
}

impl Checker for Archived {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::RARE_STEPS.and(Interest::FATES).and(Interest::CLIENTS_BUT_KV).and(Interest::KERNEL)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::History(HistoryEvent::Revision { events, .. }) => {
                self.revisions.push((seen.at, Arc::clone(events)));
            }
            Observation::Opened { machine } => drop(self.applied.remove(&machine)),
            Observation::Stepped { machine, notes, .. } => {
                for note in notes.with_rare() {
                    match note {
                        Note::Installed { .. } => drop(self.applied.remove(&machine)),
                        Note::Applying(entry) => {
                            let first = Applied { after: LogIndex(entry.index.0 - 1), bytes: 0 };
                            self.applied.entry(machine).or_insert(first).bytes += entry.data.len() as u64 + ENTRY_BYTES;
                        }
                        _ => {}
                    }
                }
            }
            Observation::Kernel(KernelEvent::Archive(objects, change)) => {
                return self.changed(seen.at, objects, change).map_err(|what| Violation::safety(NAME, seen.at, what));
            }
            _ => {}
        }
        Ok(())
    }
}
