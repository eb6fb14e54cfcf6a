//! Brings a standby up to a snapshot of its source, which has every revision since the source's compaction.
//!
//! If the standby lacks earlier ones, it seeds again in place: it takes the versions that the compaction has kept, and
//! deletes the keys that are gone. The older versions in the snapshot must be the standby's own.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;

use super::KEYS;
use super::etcd_hash::bumps;
use super::read::{ReadAt, Reader};
use super::restore::{RestoreError, compactions, leases, position};
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb::{self as pb, StandbyChange};
use crate::proto::mvccpb::{Event, KeyValue, event::EventType};
use crate::standby::{Feed, lease_changes};
use crate::state_machine::hash::store_position;
use crate::state_machine::record::{Contents, Position};
use crate::state_machine::{StoreView, mvcc};
use crate::types::{LeaseId, Revision};

/// The reason why a snapshot does not bring a standby further.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpError {
    /// Another snapshot may.
    Unreadable(RestoreError),
    /// The source does not continue the standby's history.
    Stop(String),
}

impl From<RestoreError> for CatchUpError {
    fn from(error: RestoreError) -> CatchUpError {
        CatchUpError::Unreadable(error)
    }
}

/// Calls `take` for the versions from `first` on, until it returns false. A deletion has the version 0.
fn each_version(
    read: ReadAt<'_>,
    first: Position,
    take: &mut dyn FnMut(Position, KeyValue) -> bool,
) -> Result<(), RestoreError> {
    let file = Reader::open(read)?;
    let keys = file.bucket(KEYS)?.ok_or(RestoreError::NoBackup)?;
    let mut first_key = Vec::new();
    store_position(first, &mut first_key);
    let decode = &mut |_, key: &[u8], value: &[u8]| {
        let (at, is_tombstone) = position(key)?;
        let stored = KeyValue::decode(value).map_err(|_| RestoreError::Damaged("cannot decode a key"))?;
        let kv = if is_tombstone { KeyValue { key: stored.key, ..KeyValue::default() } } else { stored };
        // The marker of a bump has no key.
        Ok(kv.key.is_empty() || take(at, KeyValue { mod_revision: at.revision, ..kv }))
    };
    file.each_from(&keys, &first_key, decode).map(drop)
}

/// Reads the events of a backup in pieces.
#[derive(Clone, Copy, Debug)]
pub struct BackupHistory {
    next: Option<Position>,
}

impl BackupHistory {
    /// Begins with the revision `first`.
    pub fn since(first: Revision) -> BackupHistory {
        BackupHistory { next: Some(Position::first_of(first)) }
    }

    /// Returns the compacted revision of a backup, or -1.
    ///
    /// # Errors
    /// Fails if the file that `read` reads is not a valid backup.
    pub fn compacted(read: ReadAt<'_>) -> Result<Revision, RestoreError> {
        compactions(&Reader::open(read)?).map(|(finished, scheduled)| finished.max(scheduled))
    }

    /// Returns about `bytes` of events, as a watcher gets them in fragments, or `None` after the last.
    ///
    /// # Errors
    /// Fails if the file that `read` reads is not a valid backup.
    pub fn next_piece(&mut self, read: ReadAt<'_>, bytes: usize) -> Result<Option<pb::WatchResponse>, RestoreError> {
        let Some(first) = self.next.take() else { return Ok(None) };
        let mut events = Vec::new();
        let mut taken_bytes = 0;
        each_version(read, first, &mut |at, kv| {
            taken_bytes += kv.encoded_len();
            let kind = if kv.version == 0 { EventType::Delete } else { EventType::Put };
            events.push(Event { r#type: kind.into(), kv: Some(kv), prev_kv: None });
            self.next = (taken_bytes >= bytes).then(|| at.next());
            self.next.is_none()
        })?;
        Ok(Some(pb::WatchResponse { events, fragment: self.next.is_some(), ..Default::default() }))
    }
}

/// The changes that lead from a standby's store to the newest revision of a snapshot.
#[derive(Debug)]
pub struct CatchUp {
    leases: Vec<pb::SourceLeases>,
    seed: Option<Seed>,
    history: BackupHistory,
    feed: Feed,
}

impl CatchUp {
    /// Plans the way from `view`. With a gap, this reads the whole snapshot.
    ///
    /// # Errors
    /// Fails if the snapshot is invalid, or shows that the source has gone back.
    pub fn plan(read: ReadAt<'_>, view: &StoreView) -> Result<CatchUp, CatchUpError> {
        let compacted = BackupHistory::compacted(read)?;
        let has_gap = compacted > view.revision() + 1;
        if view.is_seeding() && !has_gap {
            return Err(CatchUpError::Stop(format!("the source's compaction went back to revision {compacted}")));
        }
        let seed = has_gap.then(|| Seed::plan(read, view, compacted)).transpose()?;
        let ttls = leases(&Reader::open(read)?)?.into_iter().map(|lease| (LeaseId(lease.id), Some(lease.ttl)));
        let after = if has_gap { compacted } else { view.revision() };
        let history = BackupHistory::since(after + 1);
        Ok(CatchUp { leases: lease_changes(view, ttls), seed, history, feed: Feed::after(after).0 })
    }

    /// Returns the gap that is still to be crossed. The caller says in it where the former state is kept.
    pub fn gap_mut(&mut self) -> Option<&mut pb::SourceGap> {
        self.seed.as_mut().map(|seed| &mut seed.gap)
    }

    /// Returns the next changes, of about `bytes`, or `None` after the last.
    ///
    /// # Errors
    /// Fails if the snapshot is invalid, or skips a revision.
    pub fn next_changes(&mut self, read: ReadAt<'_>, bytes: usize) -> Result<Option<Vec<StandbyChange>>, CatchUpError> {
        if let Some(leases) = self.leases.pop() {
            return Ok(Some(vec![StandbyChange::Leases(leases)]));
        } else if let Some(seed) = self.seed.as_mut().filter(|seed| seed.reached < seed.gap.until) {
            return Ok(Some(vec![StandbyChange::Seed(seed.next_part(read, bytes)?)]));
        }
        let Some(piece) = self.history.next_piece(read, bytes)? else { return Ok(None) };
        let mut whole = Vec::new();
        self.feed.take(piece, &mut whole).map_err(CatchUpError::Stop)?;
        Ok(Some(whole.into_iter().map(StandbyChange::Revision).collect()))
    }
}

/// What is left to cross a gap.
#[derive(Debug)]
struct Seed {
    gap: pb::SourceGap,
    reached: Revision,
    /// The puts before the compacted revision that are their keys' newest. The source may not have swept the others.
    kept: BTreeSet<Position>,
    deleted: Vec<Bytes>,
    bumps: Vec<Revision>,
}

impl Seed {
    fn plan(read: ReadAt<'_>, view: &StoreView, compacted: Revision) -> Result<Seed, CatchUpError> {
        let mvcc = &view.store.mvcc;
        let reached = view.revision();
        let begun = view.standby().and_then(|state| state.gap.clone()).filter(|_| view.is_seeding());
        let gap = begun.unwrap_or(pb::SourceGap { after: reached, ..Default::default() });
        // The newest version of each key that exists at the compacted revision, or is deleted by it, and whether that
        // version can follow the standby's.
        let mut newest: BTreeMap<Bytes, (Position, bool)> = BTreeMap::new();
        each_version(read, Position::default(), &mut |at, kv| {
            if at.revision > compacted {
                return false;
            }
            let own = mvcc.get(&kv.key, mvcc::ReadAt::Latest);
            let continues = match own {
                _ if kv.version == 0 || kv.create_revision > gap.after && at.revision > reached => true,
                Some(own) if at.revision <= reached => own.digest() == Contents::of(&kv, at).digest(),
                Some(own) => own.create_revision() == kv.create_revision && own.version() < kv.version,
                None => false,
            };
            if kv.version == 0 && at.revision < compacted {
                newest.remove(&kv.key);
            } else {
                newest.insert(Bytes::copy_from_slice(&kv.key), (at, continues));
            }
            true
        })?;
        if let Some((_, (at, _))) = newest.iter().find(|(_, (_, continues))| !continues) {
            let revision = at.revision;
            return Err(CatchUpError::Stop(format!("the source went back: its revision {revision} contradicts a key")));
        }
        let mut deleted = Vec::new();
        mvcc.visit(&KeyRange::From(Bytes::new()), mvcc::ReadAt::Latest, |record| {
            deleted.extend((!newest.contains_key(record.key())).then(|| Bytes::copy_from_slice(record.key())));
            true
        });
        let kept = newest.into_values().map(|(at, _)| at).filter(|at| at.revision > reached).collect();
        Ok(Seed { gap: pb::SourceGap { until: compacted, ..gap }, reached, kept, deleted, bumps: bumps(read)? })
    }

    fn next_part(&mut self, read: ReadAt<'_>, bytes: usize) -> Result<pb::SeedPart, RestoreError> {
        let after = self.reached;
        let until = self.gap.until;
        let deleted = self.take_deleted(bytes);
        // A part has at least two revisions, and no more while the deletions need further parts.
        let bytes = if self.deleted.is_empty() { bytes } else { 0 };
        let mut revision = until;
        let mut versions = Vec::new();
        let mut taken_bytes = 0;
        let mut last = after + 2;
        each_version(read, Position::first_of(after + 1), &mut |at, kv| {
            if at.revision > until || at.revision > last && taken_bytes >= bytes && last + 2 <= until {
                return false;
            } else if at.revision == until || self.kept.contains(&at) {
                last = last.max(at.revision);
                taken_bytes += kv.encoded_len();
                versions.push(pb::SeedVersion { kv: Some(kv), sub: at.sub });
            }
            true
        })?;
        if taken_bytes >= bytes && last + 2 <= until {
            revision = last;
        }
        self.reached = revision;
        Ok(pb::SeedPart { gap: Some(self.gap.clone()), after, revision, versions, deleted, bumps: self.bumps.clone() })
    }

    /// Takes `bytes` of the deleted keys, or more if the remaining revisions make too few parts for that.
    fn take_deleted(&mut self, bytes: usize) -> Vec<Bytes> {
        let parts_max = usize::try_from((self.gap.until - self.reached) / 2).unwrap_or(usize::MAX);
        let mut taken_bytes = 0;
        let fitting = self.deleted.iter().rev().take_while(|key| {
            taken_bytes += key.len();
            taken_bytes <= bytes
        });
        let count = fitting.count().max(self.deleted.len().div_ceil(parts_max));
        self.deleted.split_off(self.deleted.len() - count)
    }
}
