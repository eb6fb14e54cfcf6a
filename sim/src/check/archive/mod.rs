//! The `archive` checker: what the object store holds restores to what clients saw.
//!
//! * A revision that a member reports as restorable restores with that member's keys, from what the store has now.
//! * It stays so for the retention, with the keys that the member's operator still has.
//! * A revision that the listing offers restores to the keys of the history.
//! * A time restores to the last write before it, also after a restart. It is refused only if the stamps leave a doubt.
//! * A store that ends its listings early, without saying so, offers the same revisions.
//! * No object is missing or unusable, whenever the archivers are interrupted.
//! * There is no gap in entries that a member held in its backlog until it reported a later one.
//! * A member uploads nothing that was archived before it started, and with a key no plaintext. None takes its own
//!   cluster's objects for foreign.
//! * An encrypted archive stays so until encryption is turned off.
//! * A member that a full store keeps refusing deletes what has expired.
//! * A restore never uses a damaged object, does without it if it can, and otherwise names it.
//! * What a member reports as read through restores, despite the damage that it was served or that is older.
//!
//! All rules but the first are checked on a copy of the store that loses nothing, and only the last two with damage.
//! Listings and restores are sampled, so that their cost stays proportional to what was archived.

// `archive` requires: 7 An archive restores every revision
// `archive` forbids: 7 An archive restores every revision

mod damage;
mod expiry;
mod listings;
mod names;
mod restores;
mod times;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::archive::{History, Point};
use detcd_core::proto::mvccpb::Event;
use detcd_core::time::nanos;
use detcd_core::types::{LogIndex, Revision};
use detcd_core::{NodeStatus, Note, Role, StoreView};

use self::expiry::Refusals;
use self::names::{Object, history_of};
use self::times::Step;
use super::{CheckConfig, Checker, Detail, Excuse, Excuses, Finding, Interest, Source, Violation};
use crate::history::{HistoryEvent, Nanos};
use crate::key_file::KeyFile;
use crate::machine::MachineId;
use crate::observe::{ArchiveChange, KernelEvent, Observation, Observed};
use crate::plan::ArchivePlan;
use crate::prng::{below, nth};

pub(super) const NAME: &str = "archive";

/// What a backlog counts for an entry beside its data, and the part of it that remains while memory is low.
const ENTRY_BYTES: u64 = 128;
const LOW_MEMORY_PARTS: u64 = 16;

type Store = BTreeMap<String, Bytes>;

fn is_plaintext(name: &str, body: &[u8]) -> bool {
    body.get(9 + name.len()) == Some(&0)
}

/// The entries that a member has applied one by one since its last start or snapshot.
#[derive(Clone, Copy, Debug)]
struct Applied {
    after: LogIndex,
    bytes: u64,
}

/// One run of a member's process.
#[derive(Debug, Default)]
struct Process {
    /// When it started, and the oldest base at that time.
    started_at: Nanos,
    oldest_base: Option<String>,
    applied: Option<Applied>,
    steps: Vec<Step>,
    /// The last entry that earlier processes have applied.
    replays_until: LogIndex,
    /// The keys that it has had, and whether it has made a report since its start or the last damage.
    keys: BTreeSet<u64>,
    has_reported: bool,
    /// When it has last reported a read-through. The next began after that.
    verified_at: Nanos,
    /// The objects that it has been served since, and whether each was damaged the first time. A member may fetch one
    /// again only to see whether the store works.
    served: BTreeMap<String, bool>,
    /// The newest base of which it has been served an object, while there was a later one.
    tried_base: LogIndex,
    refusals: Option<Refusals>,
    /// Whether it has no peer, whose clock it could read.
    is_sole: bool,
}

/// What is expected of one history.
#[derive(Debug, Default)]
struct Expected {
    /// The revisions that members have reported as restorable, each with the first such member.
    promised: BTreeMap<Revision, MachineId>,
    /// For each member, the last range of entries that it has reported without having had to drop one.
    unbroken: BTreeMap<MachineId, (LogIndex, LogIndex)>,
    /// Times, and the revisions that they have selected.
    selected: Vec<(u64, Revision)>,
    /// The last revision that is not a clone's, if one has written here.
    forked_at: Option<Revision>,
}

/// Compares the archive with the history of revisions.
#[derive(Debug)]
pub(super) struct Archived {
    plan: ArchivePlan,
    has_low_memory: bool,
    /// The time and the events of each revision from 2 on.
    revisions: Vec<(Nanos, Arc<[Event]>)>,
    processes: BTreeMap<MachineId, Process>,
    /// The operator destroys a key once a process that had it has reported the archive restorable under another.
    kept_keys: BTreeMap<MachineId, BTreeSet<u64>>,
    histories: BTreeMap<History, Expected>,
    lossless: Store,
    /// What is served for the damaged objects, and since when.
    damaged: BTreeMap<String, (Nanos, Bytes)>,
    stored_at: BTreeMap<String, Nanos>,
    /// The steps in which the uploader of each segment has applied its entries.
    uploads: BTreeMap<Bytes, Vec<Step>>,
    has_had_plaintext: bool,
    has_had_keys: bool,
    changes: u64,
    excuses: Excuses,
}

impl Archived {
    /// Returns `None` for a run without an archive.
    pub(super) fn new(config: &CheckConfig) -> Option<Archived> {
        Some(Archived {
            plan: config.simulation.archive?,
            has_low_memory: config.has_low_memory,
            revisions: Vec::new(),
            processes: BTreeMap::new(),
            kept_keys: BTreeMap::new(),
            histories: BTreeMap::new(),
            lossless: Store::new(),
            damaged: BTreeMap::new(),
            stored_at: BTreeMap::new(),
            uploads: BTreeMap::new(),
            has_had_plaintext: false,
            has_had_keys: false,
            changes: 0,
            excuses: Excuses::default(),
        })
    }

    fn is_retained(&self, revision: Revision, now: Nanos) -> bool {
        let created = usize::try_from(revision - 2).ok().and_then(|at| self.revisions.get(at));
        created.map_or(0, |(at, _)| *at) > now.saturating_sub(nanos(self.plan.config.retention))
    }

    fn stepped(&mut self, now: Nanos, machine: MachineId, notes: &[Note], status: &NodeStatus, view: &StoreView) {
        let process = self.processes.entry(machine).or_default();
        process.is_sole = view.members().count() == 1;
        let mut first = None;
        for note in notes {
            match note {
                Note::Installed { .. } => process.applied = None,
                Note::Applying(entry) => {
                    let applied =
                        process.applied.get_or_insert(Applied { after: LogIndex(entry.index.0 - 1), bytes: 0 });
                    applied.bytes += entry.data.len() as u64 + ENTRY_BYTES;
                    first.get_or_insert(entry);
                }
                _ => {}
            }
        }
        let before = process.steps.last().map_or(LogIndex(0), |step| step.end.index);
        if view.applied() > before {
            process.steps.push(Step {
                first: before.next(),
                end: Point {
                    index: view.applied(),
                    revision: view.revision(),
                    unix_ms: self.plan.unix_ms(machine, now),
                },
                is_replay: view.applied() <= process.replays_until,
                is_commit: status.role == Role::Leader && first.is_some_and(|entry| entry.term == status.term),
            });
        }
    }

    fn changed(&mut self, now: Nanos, objects: &Store, change: ArchiveChange<'_>) -> Result<(), Finding> {
        self.check_expiry(now, objects, change)?;
        let history = match change {
            ArchiveChange::Full(_) | ArchiveChange::Failed(_) => return Ok(()),
            ArchiveChange::Sent { name, body, has_key: true, .. } if is_plaintext(name, body) => {
                return Err(finding!("{name} is plaintext").although(Source::Archive, "its member has a key"));
            }
            ArchiveChange::Sent { name, has_key: false, .. } if self.continues_encrypted_log(now, name, objects) => {
                return Err(
                    finding!("{name} is plaintext").although(Source::Archive, "nobody has turned encryption off")
                );
            }
            ArchiveChange::Sent { machine, name, body, .. } => return self.sent(machine, name, body, objects),
            ArchiveChange::Stored(name) => {
                self.lossless.insert(name.into(), objects[name].clone());
                self.damaged.remove(name);
                self.stored_at.insert(name.into(), now);
                self.has_had_plaintext |= is_plaintext(name, &objects[name]);
                self.has_had_keys |= !is_plaintext(name, &objects[name]);
                self.history_of(name)?
            }
            ArchiveChange::Deleted(name) => {
                self.deleted(name, objects);
                self.history_of(name)?
            }
            ArchiveChange::Damaged(name, body) => {
                let since = self.damaged.get(name).map_or(now, |(since, _)| *since);
                self.damaged.insert(name.into(), (since, body.clone()));
                return self.check_damaged_restore(name, body);
            }
            ArchiveChange::Served(machine, name) => {
                let served = &mut self.processes.entry(machine).or_default().served;
                served.entry(name.into()).or_insert(self.damaged.contains_key(name));
                return Ok(());
            }
            ArchiveChange::Verified(machine, history, point) => {
                return self.check_read_through(now, machine, history, point.revision);
            }
            ArchiveChange::VerifiedButUnhealthy => {
                self.excuses.count(Excuse::ArchiveUnhealthy);
                return Ok(());
            }
            ArchiveChange::Cloned(history, revision) => {
                let forked_at = self.histories.entry(history).or_default().forked_at.get_or_insert(revision);
                *forked_at = revision.min(*forked_at);
                return Ok(());
            }
            ArchiveChange::Refused(machine, name) => match self.is_cloned(self.history_of(name)?) {
                true => return Ok(()),
                false => return Err(finding!("{machine} takes {name} for foreign").about(machine)),
            },
            ArchiveChange::Restorable { machine, history, point, keys, may_be_unaware } => {
                let is_first = self.promise(machine, history, point, keys, may_be_unaware);
                self.excuses.count_if(may_be_unaware, Excuse::ArchiveNotAudited);
                if !may_be_unaware && (is_first || self.is_sampled(now)) {
                    self.check_report(now, objects, machine, history, point.revision)?;
                }
                history
            }
            ArchiveChange::RunEnded(index) => return self.check_end(now, objects, index),
        };
        self.changes += 1;
        match below(nth(now, self.changes), 1 + objects.len() as u64 / 32) {
            0 => self.check_history(now, objects, history, false),
            _ => Ok(()),
        }
    }

    /// Returns whether a segment follows one that its member has had time to list, in an archive without plaintext.
    /// The consent to plaintext is such an object.
    fn continues_encrypted_log(&self, now: Nanos, name: &str, objects: &Store) -> bool {
        let Some(Object::Segment(entries)) = Object::parse(name) else { return false };
        let is_previous = |other: &String| {
            matches!(Object::parse(other), Some(Object::Segment(had)) if had.end().next() == *entries.start())
                && history_of(other) == history_of(name)
                && self.stored_at[other] + self.plan.latency_ns < now
        };
        !self.has_had_plaintext && objects.keys().any(is_previous)
    }

    fn is_sampled(&self, now: Nanos) -> bool {
        below(nth(nth(now, self.changes), 0), 1 + self.changes / 3) == 0
    }

    fn is_cloned(&self, history: History) -> bool {
        self.histories.get(&history).is_some_and(|expected| expected.forked_at.is_some())
    }

    /// Returns the history of an object. Only a clone justifies a second one.
    fn history_of(&self, name: &str) -> Result<History, Finding> {
        let is_expected = |history: &History| match history.branch.checked_sub(1) {
            Some(branch) => self.is_cloned(History { branch, ..*history }),
            None => self.histories.keys().all(|other| other.trunk() == *history),
        };
        history_of(name).filter(is_expected).ok_or_else(|| finding!("{name} is in an unexpected history"))
    }

    fn sent(&mut self, machine: MachineId, name: &str, body: &Bytes, objects: &Store) -> Result<(), Finding> {
        let Some(Object::Segment(entries)) = Object::parse(name) else { return Ok(()) };
        let process = &self.processes[&machine];
        let steps = process.steps.iter().filter(|step| entries.contains(&step.end.index));
        self.uploads.insert(
            body.clone(),
            steps.map(|step| Step { first: step.first.max(*entries.start()), ..*step }).collect(),
        );
        // A segment may overlap others only at its end, to fill a hole after the oldest base.
        let had_first = |other: &&String| {
            let had = match Object::parse(other) {
                Some(Object::Segment(had)) => had.contains(entries.start()),
                Some(Object::Base(at)) if process.oldest_base.as_ref() == Some(other) => {
                    at.index > *entries.start() && entries.contains(&at.index)
                }
                _ => false,
            };
            had && self.stored_at[*other] < process.started_at && history_of(other) == history_of(name)
        };
        let Some(other) = objects.keys().find(had_first) else { return Ok(()) };
        let segment = |other: &String| match Object::parse(other) {
            Some(Object::Segment(had)) if history_of(other) == history_of(name) => Some(had),
            _ => None,
        };
        let from_before_start = objects.keys().filter(|other| self.stored_at[*other] < process.started_at);
        let kept = Vec::from_iter(from_before_start.filter_map(segment));
        let is_kept = |index| kept.iter().any(|had| had.contains(&LogIndex(index)));
        let mut lost = self.lossless.keys().filter(|other| !objects.contains_key(*other)).filter_map(segment);
        if lost.any(|had| had.start() <= entries.start() && !(had.start().0..=had.end().0).all(is_kept)) {
            self.excuses.count(Excuse::UploadAfterHole);
            return Ok(());
        }
        Err(finding!("{machine} uploads the entries of {other} again, as {name}").about(machine))
    }

    /// Deletes an object from the copy, and the lost bases that would have been deleted before it.
    fn deleted(&mut self, name: &str, objects: &Store) {
        self.lossless.remove(name);
        self.damaged.remove(name);
        let Some(object) = Object::parse(name) else { return };
        // The parts of an abandoned base are deleted before their time, and so say nothing of other bases.
        let oldest = if let Object::Part(index) = object { index } else { LogIndex(0) };
        let earlier = oldest..=object.index();
        self.lossless.retain(|other, _| {
            objects.contains_key(other)
                || history_of(other) != history_of(name)
                || !matches!(Object::parse(other), Some(Object::Base(at)) if earlier.contains(&at.index))
        });
    }

    /// Notes a report. Returns whether it is the member's first since its start, damage, or a change of its keys.
    fn promise(
        &mut self,
        machine: MachineId,
        history: History,
        point: Point,
        keys: &KeyFile,
        may_be_unaware: bool,
    ) -> bool {
        let process = self.processes.entry(machine).or_default();
        let expected = self.histories.entry(history).or_default();
        expected.promised.entry(point.revision).or_insert(machine);
        let bytes_max = self.plan.buffer_bytes / if self.has_low_memory { LOW_MEMORY_PARTS } else { 1 };
        // A member has discarded what it has seen in an earlier branch.
        if let Some(applied) = process.applied.filter(|applied| applied.bytes <= bytes_max && history.branch == 0) {
            expected.unbroken.insert(machine, (applied.after, point.index));
        }
        let kept = self.kept_keys.entry(machine).or_default();
        let before = kept.clone();
        kept.retain(|key| keys.active.is_none() || !process.keys.contains(key));
        kept.extend(keys.active.iter().chain(&keys.previous));
        process.keys.extend(keys.active.iter().chain(&keys.previous));
        !std::mem::replace(&mut process.has_reported, !may_be_unaware) || *kept != before
    }
}

impl Checker for Archived {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::RARE_STEPS.and(Interest::FATES).with(&[Detail::Revision, Detail::Archive])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::History(HistoryEvent::Revision { events, .. }) => {
                self.revisions.push((seen.at, Arc::clone(events)));
            }
            Observation::Opened { machine } => {
                let process = self.processes.entry(machine).or_default();
                let replays_until = process.steps.last().map_or(process.replays_until, |step| step.end.index);
                let oldest_base = self.lossless.keys().find(|name| name.contains("/bases/")).cloned();
                *process = Process { started_at: seen.at, oldest_base, replays_until, ..Process::default() };
            }
            Observation::Stepped { machine, notes, status, view } => {
                self.stepped(seen.at, machine, notes.all(), status, view)
            }
            Observation::Kernel(KernelEvent::Archive(objects, change)) => {
                return self.changed(seen.at, objects, change).map_err(|what| what.safety(NAME, seen.at));
            }
            _ => {}
        }
        Ok(())
    }
}
