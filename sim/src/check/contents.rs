//! The `contents` checker: what a member computes from its store agrees with the history of revisions.
//!
//! * `HashKV` is the CRC-32C of the records up to its revision, in etcd's storage format (contract, section 1.5).
//! * The size of the store, which is `dbSize` and counts against the quota, is that of the records that compaction
//!   keeps. It may be larger only while compacted records are being removed.
//! * The versions of a key, which the console lists, are those that a read or a watch can still see.
//! * The state digest, which a member updates with each entry, equals one that is computed from scratch. Different
//!   alarms have different digests.
//!
//! Each check reads the whole history, so they are sampled: their total cost is proportional to what was written. The
//! checker does nothing without [`IoEvent`]s, because a recorded history may be incomplete.

// `contents` requires: 1.5 Hash, HashKV

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use detcd_core::StoreView;
use detcd_core::api::Response;
use detcd_core::digest::Digest;
use detcd_core::proto::etcdserverpb::{AlarmMember, HashKvResponse};
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::Revision;
use prost::Message as _;

use super::{Checker, Detail, Excuse, Excuses, Finding, Interest, Source, Topic, Violation};
use crate::describe;
use crate::history::{HistoryEvent, Outcome};
use crate::observe::{IoEvent, Observation, Observed};

/// The checker's name.
pub const NAME: &str = "contents";

/// What a record adds to the size of the store, beside its key and value.
pub(super) const RECORD_BYTES: i64 = 64;
/// The size of the history at which the checker discards it, and stops.
const HISTORY_BYTES_MAX: i64 = 32 << 20;
/// How often the checks of hashes, and those of stores, may read each record on average.
const HASH_READS: u64 = 6;
const STORE_READS: u64 = 2;
/// The fixed cost of a check, in records.
const CHECK_COST: u64 = 30;

/// Compares hashes, sizes and digests with the history of revisions.
#[derive(Debug, Default)]
pub struct Contents {
    is_simulated: bool,
    /// The events of each revision from 2 on.
    revisions: Vec<Arc<[Event]>>,
    records: u64,
    history_bytes: i64,
    /// The number of records that each kind of check has read.
    hash_reads: u64,
    store_reads: u64,
    /// The alarms that each digest of alarms has stood for.
    alarms: BTreeMap<Digest, Vec<AlarmMember>>,
    excuses: Excuses,
}

/// A write in the history.
struct Record<'a> {
    kv: &'a KeyValue,
    sub_revision: u64,
    is_tombstone: bool,
}

fn size_bytes(kv: &KeyValue) -> i64 {
    RECORD_BYTES + i64::try_from(kv.key.len() + kv.value.len()).expect("it fits in memory")
}

/// Charges a check of `records` records to `reads`, unless that would exceed `reads_per_record`.
fn spend(reads: &mut u64, records: u64, reads_per_record: u64) -> bool {
    let total = *reads + records + CHECK_COST;
    let is_affordable = total <= (records + CHECK_COST) * reads_per_record;
    if is_affordable {
        *reads = total;
    }
    is_affordable
}

impl Contents {
    fn append(&mut self, events: &Arc<[Event]>) {
        self.records += events.len() as u64;
        self.history_bytes += events.iter().flat_map(|event| &event.kv).map(size_bytes).sum::<i64>();
        if self.history_bytes <= HISTORY_BYTES_MAX {
            self.revisions.push(Arc::clone(events));
        } else {
            self.revisions.clear();
        }
    }

    fn knows(&self, revision: Revision) -> bool {
        usize::try_from(revision.saturating_sub(1)).is_ok_and(|revisions| revisions <= self.revisions.len())
    }

    /// Returns the records up to `revision`, newest first.
    fn records_until(&self, revision: Revision) -> impl Iterator<Item = Record<'_>> {
        let known = &self.revisions[..usize::try_from(revision - 1).unwrap_or(0)];
        known.iter().rev().flat_map(|events| events.iter().enumerate().rev()).filter_map(|(place, event)| {
            let is_tombstone = event.r#type() == EventType::Delete;
            Some(Record { kv: event.kv.as_ref()?, sub_revision: place as u64, is_tombstone })
        })
    }

    /// Returns the versions of the keys that exist at `revision`.
    fn live_at(&self, revision: Revision) -> impl Iterator<Item = &KeyValue> {
        let mut keys = BTreeSet::new();
        let newest = self.records_until(revision).filter(move |record| keys.insert(&record.kv.key[..]));
        newest.filter(|record| !record.is_tombstone).map(|record| record.kv)
    }

    /// Computes `HashKV`. It covers all records after `compacted`, and the older ones that are live at `revision`.
    fn hash(&self, revision: Revision, compacted: Revision) -> u32 {
        let mut keys = BTreeSet::new();
        let mut covered = Vec::new();
        for record in self.records_until(revision) {
            if keys.insert(&record.kv.key[..]) && !record.is_tombstone || record.kv.mod_revision > compacted {
                covered.push(record);
            }
        }
        let mut stored = b"key".to_vec();
        for Record { kv, sub_revision, is_tombstone } in covered.into_iter().rev() {
            stored.extend(kv.mod_revision.to_be_bytes());
            stored.push(b'_');
            stored.extend(sub_revision.to_be_bytes());
            let encoded = if is_tombstone {
                stored.push(b't');
                KeyValue { key: kv.key.clone(), ..KeyValue::default() }.encode(&mut stored)
            } else {
                kv.encode(&mut stored)
            };
            encoded.expect("a vector has room");
        }
        crc32c::crc32c(&stored)
    }

    fn check_hash(&mut self, response: &HashKvResponse) -> Result<(), Finding> {
        let HashKvResponse { hash, hash_revision: revision, compact_revision: compacted, .. } = *response;
        if !self.knows(revision) || !spend(&mut self.hash_reads, self.records, HASH_READS) {
            self.excuses.count(Excuse::ContentsSampled);
            return Ok(());
        }
        let expected = self.hash(revision, compacted);
        if hash == expected {
            return Ok(());
        }
        Err(finding!("HashKV of revision {revision}, compacted at {compacted}, is {hash:08x}")
            .instead_of(Source::Model, format!("{expected:08x}"))
            .about(Topic::Compaction))
    }

    /// Checks the versions of the key that was written at the compacted revision, or else last.
    fn check_versions(&self, view: &StoreView) -> Result<(), Finding> {
        let (revision, compacted) = (view.revision(), view.compacted());
        let Some(Record { kv: KeyValue { key, .. }, .. }) =
            self.records_until(if compacted > 1 { compacted } else { revision }).next()
        else {
            return Ok(());
        };
        let mut expected = Vec::new();
        for Record { kv, is_tombstone, .. } in self.records_until(revision).filter(|record| record.kv.key == key) {
            expected.extend((!is_tombstone || kv.mod_revision >= compacted).then_some(kv.mod_revision));
            if kv.mod_revision <= compacted {
                break;
            }
        }
        let listed: Vec<Revision> = view.versions(key).map(|record| record.at().revision).collect();
        let [listed, expected] = [listed, expected].map(BTreeSet::from_iter);
        match listed.symmetric_difference(&expected).next() {
            Some(wrong) => Err(finding!("lists the versions of a key wrongly at revision {wrong}")),
            None => Ok(()),
        }
    }

    fn check_store(&mut self, view: &StoreView) -> Result<(), Finding> {
        let (revision, compacted) = (view.revision(), view.compacted());
        let (_, digest) = view.digests().into_iter().find(|(part, _)| *part == "alarms").expect("alarms have a digest");
        let alarms = view.alarms();
        if *self.alarms.entry(digest).or_insert_with(|| alarms.clone()) != alarms {
            return Err(finding!("has the digest of other alarms at index {}", view.applied())
                .about(view.applied())
                .about(Topic::Alarms));
        }
        if !self.knows(revision) || !spend(&mut self.store_reads, self.records, STORE_READS) {
            self.excuses.count(Excuse::ContentsSampled);
            return Ok(());
        }
        let recent = self.records_until(revision).map(|record| record.kv).take_while(|kv| kv.mod_revision >= compacted);
        let older = self.live_at(compacted).filter(|kv| kv.mod_revision < compacted);
        let kept: i64 = recent.chain(older).map(size_bytes).sum();
        let live: i64 = self.live_at(revision).map(size_bytes).sum();
        let (all_bytes, live_bytes) = view.logical_bytes();
        if live_bytes != live {
            return Err(
                finding!("has {live_bytes} bytes of live keys at revision {revision}").instead_of(Source::Model, live)
            );
        }
        if all_bytes < kept || all_bytes > kept && !view.is_sweeping() {
            return Err(finding!("has {all_bytes} bytes in revisions {compacted} to {revision}")
                .instead_of(Source::Model, kept)
                .about(Topic::Compaction));
        }
        let last = self.records_until(compacted).take_while(|record| record.kv.mod_revision == compacted);
        let charged = kept - last.filter(|record| record.is_tombstone).map(|record| size_bytes(record.kv)).sum::<i64>();
        if view.charged_bytes() != charged && !view.is_sweeping() {
            return Err(finding!("charges {} bytes to its quota", view.charged_bytes())
                .instead_of(Source::Model, charged)
                .about(Topic::Compaction)
                .about(Topic::Recovery));
        }
        self.check_versions(view)?;
        match catch_unwind(AssertUnwindSafe(|| view.recompute_digest())) {
            Ok(digest) if digest == view.digest() => Ok(()),
            Ok(_) => Err(finding!("has a digest at index {} that is not that of its state", view.applied())
                .about(view.applied())),
            Err(why) => Err(finding!("has an inconsistent store: {}", describe::panic(&*why))),
        }
    }
}

impl Checker for Contents {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::RARE_STEPS.with(&[Detail::Revision, Detail::Return, Detail::Wal])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        self.is_simulated |= matches!(seen.what, Observation::Io { event: IoEvent::Recovered(_), .. });
        let checked = match seen.what {
            _ if !self.is_simulated => Ok(()),
            Observation::History(HistoryEvent::Revision { events, .. }) => {
                self.append(events);
                Ok(())
            }
            Observation::History(HistoryEvent::Return { outcome: Outcome::Ok(Response::HashKv(response)), .. }) => {
                self.check_hash(response)
            }
            // `alarms` checks when a store may be unloaded.
            Observation::Stepped { view, .. } if view.is_unloaded() => Ok(()),
            Observation::Stepped { machine, view, .. } => self.check_store(view).map_err(|why| why.by(machine)),
            _ => Ok(()),
        };
        checked.map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::api::{ReadRequest, read};

    use super::*;
    use crate::check::observations::{Replica, answered, judge};
    use crate::machine::M1;

    fn replica(value: &str) -> Replica {
        let mut replica = Replica::new();
        replica.put("k", value);
        replica
    }

    #[test]
    fn a_hash_and_a_size_must_be_those_of_the_history() {
        for (value, is_right) in [("a", true), ("bb", false)] {
            let view = replica(value).view();
            let hash = read::execute(&view, &ReadRequest::HashKv(Default::default()), Default::default());
            let written = &replica("a").witness(2)[0];
            let hashed = judge(Contents::default(), |run| {
                run.recover(M1, &[1]).history(written).history(&answered(1, hash.expect("a hash")));
            });
            let sized = judge(Contents::default(), |run| {
                run.recover(M1, &[1]).history(written).view(M1, view).lead(M1, 1);
            });
            assert_eq!((hashed.is_ok(), sized.is_ok()), (is_right, is_right));
        }
    }
}
