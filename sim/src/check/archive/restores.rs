//! The rules that list or restore the archive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::archive::{Archive, History, Objects as _, Point, Span, Target};
use detcd_core::backup::{Revisions, restore_view};
use detcd_core::encryption::{Keyring, MasterKey};
use detcd_core::proto::mvccpb::{KeyValue, event::EventType};
use detcd_core::time::nanos;
use detcd_core::types::{ClusterId, LogIndex, NodeId, Revision};
use detcd_core::{NodeConfig, StoreView};

use super::listings::check_short_listings;
use super::names::{Object, history_of};
use super::times::Times;
use super::{Archived, Store};
use crate::check::{Excuse, Finding, Source};
use crate::history::Nanos;
use crate::key_file::{KEYS, key_bytes};
use crate::machine::MachineId;
use crate::plan::ArchivePlan;
use crate::prng::{below, nth};

/// How many restores to a time are repeated after each restart.
const REPEATS: usize = 2;

pub(super) fn open(
    objects: &Store,
    history: History,
    keys: impl IntoIterator<Item = u64>,
) -> Result<Archive<'_>, String> {
    let previous = keys.into_iter().map(|number| MasterKey::new(&key_bytes(number))).collect();
    Archive::open(objects, history, &Keyring { previous, ..Keyring::default() })
}

fn spans_time(archive: &Archive<'_>, unix_ms: u64) -> bool {
    archive.spans().iter().any(|span| (span.bases[0].unix_ms..span.last.unix_ms).contains(&unix_ms))
}

impl Archived {
    /// Restores what a member reports now, the oldest revision that it has reported, and some earlier times.
    pub(super) fn check_report(
        &mut self,
        now: Nanos,
        objects: &Store,
        machine: MachineId,
        history: History,
        revision: Revision,
    ) -> Result<(), Finding> {
        let expected = &self.histories[&history];
        let restore = |objects, revision| {
            let mut archive = open(objects, history, self.kept_keys[&machine].iter().copied())?;
            self.check_revision(&mut archive, revision)
                .map_err(|why| why.but(Source::Archive, format!("{machine} has reported it")).about(machine))
        };
        if self.is_retained(revision, now) {
            restore(objects, revision)?;
        }
        if expected.forked_at.is_some() {
            return Ok(());
        }
        let mut earlier = expected.promised.range(..revision);
        if let Some((oldest, _)) = earlier.find(|(it, by)| **by == machine && self.is_retained(**it, now)) {
            restore(&self.lossless, *oldest)?;
        }
        let mut archive = open(&self.lossless, history, 1..=KEYS)?;
        let times = Times::new(history, &self.lossless, &self.uploads);
        for (unix_ms, before) in expected.selected.iter().rev().take(REPEATS) {
            let selected = self.check_time(&mut archive, &times, *unix_ms)?;
            self.excuses.count_if(selected.is_none() && spans_time(&archive, *unix_ms), Excuse::TimeRefused);
            if let Some(after) = selected
                && (after < *before || after > *before && !times.has_first_stamp(after, *unix_ms))
            {
                return Err(finding!("time {unix_ms} has selected revision {before}, and now selects {after}")
                    .about_revision(before));
            }
        }
        Ok(())
    }

    pub(super) fn check_end(&mut self, now: Nanos, objects: &Store, index: Option<LogIndex>) -> Result<(), Finding> {
        let histories: BTreeSet<History> = self.histories.keys().copied().chain(objects.histories()).collect();
        histories.iter().try_for_each(|history| self.check_history(now, objects, *history, true))?;
        let Some((history, index)) = histories.last().zip(index) else { return Ok(()) };
        let newest = open(objects, *history, 1..=KEYS)?.restore(Target::Newest);
        match newest.map_err(|error| finding!("the newest revision cannot be restored: {error}"))? {
            view if view.applied() < index => Err(finding!("the archive ends before entry {index}").about(index)),
            view => self.check_state(&view),
        }
    }

    pub(super) fn check_history(
        &mut self,
        now: Nanos,
        objects: &Store,
        history: History,
        has_ended: bool,
    ) -> Result<(), Finding> {
        let forked_at = self.histories.entry(history).or_default().forked_at;
        let is_cloned = forked_at.is_some();
        self.excuses.count_if(is_cloned, Excuse::ArchiveOfClone);
        let mut archive = open(&self.lossless, history, 1..=KEYS)?;
        let spans = archive.spans();
        let has_excused_gap = self.check_spans(now, objects, history, &spans)?;
        self.excuses.count_if(has_excused_gap, Excuse::GapWithoutBase);
        if has_ended && !is_cloned {
            archive.verify()?;
        }
        let restores = if has_ended { 3 } else { u64::from(self.is_sampled(now)) };
        for draw in (1..=restores).map(|number| nth(nth(now, self.changes), number)) {
            let Some(Span { bases, last, .. }) = spans.get(below(draw, spans.len().max(1) as u64) as usize) else {
                break;
            };
            check_short_listings(&self.lossless, history, nth(draw, 2))?;
            let revision =
                bases[0].revision + below(nth(draw, 0), last.revision.abs_diff(bases[0].revision) + 1) as i64;
            if forked_at.is_none_or(|forked_at| revision < forked_at) {
                self.check_revision(&mut archive, revision)?;
            }
            if !is_cloned {
                let age = below(nth(draw, 1), now.min(nanos(self.plan.config.retention)));
                let unix_ms = ArchivePlan::true_unix_ms(now - age);
                let selected =
                    self.check_time(&mut archive, &Times::new(history, &self.lossless, &self.uploads), unix_ms)?;
                self.excuses.count_if(selected.is_none() && spans_time(&archive, unix_ms), Excuse::TimeRefused);
                let lasting = selected.filter(|selected| *selected < last.revision);
                self.histories.entry(history).or_default().selected.extend(lasting.map(|it| (unix_ms, it)));
            }
        }
        archive.problems().first().filter(|_| !is_cloned).map_or(Ok(()), |problem| Err(finding!("{problem}")))
    }

    /// Returns whether a gap was excused, because the store has lost all bases before it.
    fn check_spans(&self, now: Nanos, objects: &Store, history: History, spans: &[Span]) -> Result<bool, Finding> {
        let expected = &self.histories[&history];
        let is_offered = |revision| spans.iter().any(|it| (it.bases[0].revision..=it.last.revision).contains(revision));
        let shared = ..expected.forked_at.unwrap_or(Revision::MAX);
        for (revision, machine) in expected.promised.range(shared).rev() {
            if !self.is_retained(*revision, now) {
                break;
            } else if !is_offered(revision) {
                return Err(finding!("revision {revision} cannot be restored")
                    .although(Source::Archive, format!("{machine} has reported that"))
                    .about_revision(revision)
                    .about(machine));
            }
        }
        let mut has_excused_gap = false;
        for (machine, (after, last)) in &expected.unbroken {
            let ends_early = |end: &Point| (*after..*last).contains(&end.index) && shared.contains(&end.revision);
            for Span { last: end, .. } in spans.iter().filter(|span| ends_early(&span.last)) {
                let is_earlier_base = |name: &String| {
                    matches!(Object::parse(name), Some(Object::Base(at)) if at.index <= end.index)
                        && history_of(name) == Some(history)
                };
                if !objects.keys().any(is_earlier_base) {
                    has_excused_gap = true;
                    continue;
                }
                return Err(finding!("there is a gap after entry {}", end.index)
                    .although(
                        Source::Archive,
                        format!("{machine} had the next, and has reported entry {last} as archived"),
                    )
                    .about(machine));
            }
        }
        Ok(has_excused_gap)
    }

    pub(super) fn check_revision(&self, archive: &mut Archive<'_>, revision: Revision) -> Result<(), Finding> {
        match archive.restore(Target::Revision(revision)) {
            Ok(view) if view.revision() == revision => self.check_state(&view),
            Ok(view) => Err(finding!("revision {revision} is restored as revision {}", view.revision())
                .about_revision(revision)
                .about_revision(view.revision())),
            Err(error) => Err(finding!("revision {revision} cannot be restored: {error}").about_revision(revision)),
        }
    }

    /// Returns the revision that a time selects, if it selects one.
    fn check_time(&self, archive: &mut Archive<'_>, times: &Times, unix_ms: u64) -> Result<Option<Revision>, Finding> {
        match archive.restore(Target::Time(unix_ms)) {
            Ok(view) => {
                let revision = view.revision();
                let checked = times.check(unix_ms, view.applied(), revision);
                checked.map_err(|why| {
                    finding!("time {unix_ms} selects revision {revision}")
                        .but(Source::Archive, why)
                        .about_revision(revision)
                })?;
                self.check_state(&view).map(|()| Some(revision))
            }
            Err(error) if spans_time(archive, unix_ms) && times.is_unambiguous(unix_ms) => {
                Err(finding!("time {unix_ms} cannot be restored: {error}"))
            }
            Err(_) => Ok(None),
        }
    }

    fn check_state(&self, view: &StoreView) -> Result<(), Finding> {
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let bumped = Revisions { bump: 1_000, mark_compacted: true };
        let restored = restore_view(view, &config, bumped).map_err(|error| error.to_string())?;
        self.check_keys(view.revision(), &restored.view())
    }

    fn check_keys(&self, revision: Revision, restored: &StoreView) -> Result<(), Finding> {
        let count = usize::try_from(revision - 1).unwrap_or(usize::MAX);
        let revisions = self
            .revisions
            .get(..count)
            .ok_or(finding!("revision {revision} has never existed").about_revision(revision))?;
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
                Err(finding!("revision {revision} restores another {} than clients saw", key.escape_ascii())
                    .about_revision(revision))
            }
            None if restored.key_count() != keys.len() as u64 => {
                Err(finding!("revision {revision} restores extra keys").about_revision(revision))
            }
            None if restored.digest() != restored.recompute_digest() => Err("a restored digest is wrong".into()),
            None => Ok(()),
        }
    }
}
