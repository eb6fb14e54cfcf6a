//! Executes one request on the model at a given revision (contract, section 1.1), and compares the result with the
//! response that the client received.

use bytes::Bytes;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::Revision;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request as Op;
use pb::response_op::Response as Answer;

use super::{KeyRange, Store, show, show_kv, tombstone};
use crate::check::dialect::{Dialect, Difference};
use crate::check::{Finding, Source};
use crate::sorted::SortedMap;

/// The reason why an operation cannot have been executed at a given revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// etcd would have failed with this error, without any effect.
    With(Status),
    /// etcd would have returned another response.
    Otherwise(Finding),
}

/// The effects of an operation.
#[derive(Debug, Default)]
pub(crate) struct Done {
    /// Its events, in order.
    pub(crate) events: Vec<Event>,
    /// The leases that must have existed for it to succeed, in order.
    pub(crate) leases: Vec<i64>,
}

/// Executes a KV request other than a compaction on the state at revision `base`, and compares the result with
/// `response`.
///
/// Without a `response` only the effects matter. `compacted` is the compacted revision, or
/// [`super::NEVER_COMPACTED`].
pub(crate) fn execute(
    store: &Store,
    base: Revision,
    compacted: Revision,
    request: &Request,
    response: Option<&Response>,
) -> Result<Done, Refused> {
    let is_txn = matches!(request, Request::Txn(_));
    let mut run = Run { store, base, compacted, is_txn, overlay: SortedMap::new(), done: Done::default() };
    match (request, response) {
        (Request::Range(range), Some(Response::Range(actual))) => run.plain_range(range, Some(actual))?,
        (Request::Range(range), None) => run.plain_range(range, None)?,
        (Request::Put(put), Some(Response::Put(actual))) => run.plain_put(put, Some(actual))?,
        (Request::Put(put), None) => run.plain_put(put, None)?,
        (Request::DeleteRange(delete), Some(Response::DeleteRange(actual))) => run.delete(delete, Some(actual))?,
        (Request::DeleteRange(delete), None) => run.delete(delete, None)?,
        (Request::Txn(txn), Some(Response::Txn(actual))) => run.whole_txn(txn, Some(actual))?,
        (Request::Txn(txn), None) => run.whole_txn(txn, None)?,
        _ => return Err(Refused::Otherwise("the response is of another kind than the request".into())),
    }
    Ok(run.done)
}

/// Returns whether `response` shows that the request modified the store and so created a revision.
pub fn has_effect(response: &Response) -> bool {
    match response {
        Response::Put(_) => true,
        Response::DeleteRange(deleted) => deleted.deleted > 0,
        Response::Txn(txn) => txn_has_effect(txn),
        _ => false,
    }
}

fn txn_has_effect(txn: &pb::TxnResponse) -> bool {
    txn.responses.iter().any(|answer| match &answer.response {
        Some(Answer::ResponsePut(_)) => true,
        Some(Answer::ResponseDeleteRange(deleted)) => deleted.deleted > 0,
        Some(Answer::ResponseTxn(nested)) => txn_has_effect(nested),
        _ => false,
    })
}

struct Run<'a> {
    store: &'a Store,
    base: Revision,
    compacted: Revision,
    /// Whether what it has written so far can still be read in it.
    is_txn: bool,
    /// What this operation has written so far, if it is a transaction.
    overlay: SortedMap<Bytes, Option<KeyValue>>,
    done: Done,
}

impl Run<'_> {
    /// The revision that a read in the middle of the operation sees.
    fn revision(&self) -> Revision {
        self.base + Revision::from(!self.done.events.is_empty())
    }

    fn get(&self, key: &Bytes) -> Option<&KeyValue> {
        match self.overlay.get(key) {
            Some(written) => written.as_ref(),
            None => self.store.at(key, self.base),
        }
    }

    /// The keys of `range` as the operation sees them now, in byte order.
    fn list(&self, range: &KeyRange) -> Vec<KeyValue> {
        if let Some(key) = range.point() {
            return self.get(key).cloned().into_iter().collect();
        }
        let mut before = self.store.range(range, self.base).peekable();
        let mut found = Vec::new();
        for (key, written) in self.overlay.range::<[u8], _>(range.bounds()) {
            while let Some(kv) = before.next_if(|kv| kv.key < *key) {
                found.push(kv.clone());
            }
            let _ = before.next_if(|kv| kv.key == *key);
            found.extend(written.clone());
        }
        found.extend(before.cloned());
        found
    }

    fn plain_range(&mut self, range: &pb::RangeRequest, actual: Option<&pb::RangeResponse>) -> Result<(), Refused> {
        if range.revision > 0 {
            self.check_read_revision(range.revision)?;
        }
        self.range(range, actual)
    }

    fn check_read_revision(&self, revision: Revision) -> Result<(), Refused> {
        if revision > self.base {
            return Err(Refused::With(Status::FutureRevision));
        }
        if revision < self.compacted {
            return Err(Refused::With(Status::Compacted));
        }
        Ok(())
    }

    fn range(&mut self, range: &pb::RangeRequest, actual: Option<&pb::RangeResponse>) -> Result<(), Refused> {
        let Some(actual) = actual else { return Ok(()) };
        check_revision("the range", actual.header.as_ref(), self.revision())?;
        let wanted = KeyRange::new(&range.key, &range.range_end);
        let all: Vec<KeyValue> = if range.revision > 0 {
            if range.revision < self.store.floor() {
                return Ok(()); // Forgotten: nobody can judge it any more.
            }
            self.store.range(&wanted, range.revision).cloned().collect()
        } else {
            self.list(&wanted)
        };
        compare_range(range, all, actual, self.store.dialect).map_err(Refused::Otherwise)
    }

    fn plain_put(&mut self, put: &pb::PutRequest, actual: Option<&pb::PutResponse>) -> Result<(), Refused> {
        self.check_put(put)?;
        self.put(put, actual)
    }

    fn check_put(&mut self, put: &pb::PutRequest) -> Result<(), Refused> {
        if put.lease != 0
            && let Err(place) = self.done.leases.binary_search(&put.lease)
        {
            self.done.leases.insert(place, put.lease);
        }
        if (put.ignore_value || put.ignore_lease) && self.store.at(&put.key, self.base).is_none() {
            return Err(Refused::With(Status::KeyNotFound));
        }
        Ok(())
    }

    fn put(&mut self, put: &pb::PutRequest, actual: Option<&pb::PutResponse>) -> Result<(), Refused> {
        let before = self.get(&put.key);
        if let Some(actual) = actual {
            let expected = before.filter(|_| put.prev_kv);
            compare_kv("prev_kv of the put", actual.prev_kv.as_ref(), expected)?;
            check_revision("the put", actual.header.as_ref(), self.base + 1)?;
        }
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: before.map_or(self.base + 1, |kv| kv.create_revision),
            mod_revision: self.base + 1,
            version: before.map_or(0, |kv| kv.version) + 1,
            value: match before {
                Some(kv) if put.ignore_value => kv.value.clone(),
                _ => put.value.clone(),
            },
            lease: match before {
                Some(kv) if put.ignore_lease => kv.lease,
                _ => put.lease,
            },
        };
        self.write(EventType::Put, kv);
        Ok(())
    }

    fn delete(
        &mut self,
        delete: &pb::DeleteRangeRequest,
        actual: Option<&pb::DeleteRangeResponse>,
    ) -> Result<(), Refused> {
        let gone = self.list(&KeyRange::new(&delete.key, &delete.range_end));
        for kv in &gone {
            self.write(EventType::Delete, tombstone(&kv.key, self.base + 1));
        }
        let Some(actual) = actual else { return Ok(()) };
        check_revision("the deletion", actual.header.as_ref(), self.revision())?;
        if usize::try_from(actual.deleted) != Ok(gone.len()) {
            return Err(Refused::Otherwise(
                finding!("it deleted {} keys", actual.deleted).instead_of(Source::Model, gone.len()),
            ));
        }
        let expected: &[KeyValue] = if delete.prev_kv { &gone } else { &[] };
        if actual.prev_kvs.len() != expected.len() {
            let count = actual.prev_kvs.len();
            return Err(Refused::Otherwise(
                finding!("the deletion has {count} prev_kvs").instead_of(Source::Model, expected.len()),
            ));
        }
        for (actual, expected) in actual.prev_kvs.iter().zip(expected) {
            compare_kv("prev_kv of the deletion", Some(actual), Some(expected))?;
        }
        Ok(())
    }

    fn write(&mut self, kind: EventType, shown: KeyValue) {
        if self.is_txn {
            self.overlay.insert(shown.key.clone(), (kind == EventType::Put).then(|| shown.clone()));
        }
        if self.done.events.is_empty() {
            // Most operations write one key, and an event is large.
            self.done.events.reserve_exact(1);
        }
        self.done.events.push(Event { r#type: kind.into(), kv: Some(shown), prev_kv: None });
    }

    fn whole_txn(&mut self, txn: &pb::TxnRequest, actual: Option<&pb::TxnResponse>) -> Result<(), Refused> {
        self.check_txn(txn)?;
        self.txn(txn, actual)?;
        match actual {
            Some(actual) => check_revision("the transaction", actual.header.as_ref(), self.revision()),
            None => Ok(()),
        }
    }

    /// Everything that makes etcd refuse a transaction is checked on the state before it.
    fn check_txn(&mut self, txn: &pb::TxnRequest) -> Result<(), Refused> {
        for op in self.branch(txn).1 {
            match &op.request {
                Some(Op::RequestRange(range)) if range.revision != 0 => self.check_read_revision(range.revision)?,
                Some(Op::RequestPut(put)) => self.check_put(put)?,
                Some(Op::RequestTxn(nested)) => self.check_txn(nested)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether the compares hold, and the branch that follows; nested ones too look at the state before everything.
    fn branch<'t>(&self, txn: &'t pb::TxnRequest) -> (bool, &'t [pb::RequestOp]) {
        let held = txn.compare.iter().all(|compare| self.compare(compare));
        (held, if held { &txn.success } else { &txn.failure })
    }

    fn compare(&self, compare: &pb::Compare) -> bool {
        let range = KeyRange::new(&compare.key, &compare.range_end);
        let mut found = self.store.range(&range, self.base).peekable();
        if found.peek().is_none() {
            // An absent key compares as zero, but never as a value.
            return compare.target() != CompareTarget::Value && compare_one(compare, &KeyValue::default());
        }
        found.all(|kv| compare_one(compare, kv))
    }

    /// Says why a transaction had to take the other branch.
    fn wrong_branch(&self, txn: &pb::TxnRequest) -> Finding {
        let Some(compare) = txn.compare.iter().find(|compare| !self.compare(compare)) else {
            return finding!("it took the failure branch").but(Source::Model, "all its comparisons are true");
        };
        let range = KeyRange::new(&compare.key, &compare.range_end);
        let key = self.store.range(&range, self.base).find(|kv| !compare_one(compare, kv));
        let key = key.map_or("an absent key".into(), show_kv);
        finding!("it took the success branch")
            .but(Source::Model, format!("{} is false for {key}", crate::describe::compare(compare)))
    }

    fn txn(&mut self, txn: &pb::TxnRequest, actual: Option<&pb::TxnResponse>) -> Result<(), Refused> {
        let (held, ops) = self.branch(txn);
        if let Some(actual) = actual {
            if actual.succeeded != held {
                return Err(Refused::Otherwise(self.wrong_branch(txn)));
            }
            if actual.responses.len() != ops.len() {
                let count = actual.responses.len();
                return Err(Refused::Otherwise(
                    finding!("it has {count} responses").instead_of(Source::Model, ops.len()),
                ));
            }
        }
        for (place, op) in ops.iter().enumerate() {
            let answer = actual.map(|actual| actual.responses[place].response.as_ref());
            match (&op.request, answer) {
                (Some(Op::RequestRange(range)), None) => self.range(range, None)?,
                (Some(Op::RequestRange(range)), Some(Some(Answer::ResponseRange(actual)))) => {
                    self.range(range, Some(actual))?;
                }
                (Some(Op::RequestPut(put)), None) => self.put(put, None)?,
                (Some(Op::RequestPut(put)), Some(Some(Answer::ResponsePut(actual)))) => self.put(put, Some(actual))?,
                (Some(Op::RequestDeleteRange(delete)), None) => self.delete(delete, None)?,
                (Some(Op::RequestDeleteRange(delete)), Some(Some(Answer::ResponseDeleteRange(actual)))) => {
                    self.delete(delete, Some(actual))?;
                }
                (Some(Op::RequestTxn(nested)), None) => self.txn(nested, None)?,
                (Some(Op::RequestTxn(nested)), Some(Some(Answer::ResponseTxn(actual)))) => {
                    self.txn(nested, Some(actual))?;
                }
                _ => return Err(Refused::Otherwise(finding!("its response {place} does not fit its operation"))),
            }
        }
        Ok(())
    }
}

fn compare_one(compare: &pb::Compare, kv: &KeyValue) -> bool {
    let number = |theirs: i64, ours: i64| theirs.cmp(&ours);
    let order = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(ours))) => number(kv.version, *ours),
        (CompareTarget::Version, _) => number(kv.version, 0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(ours))) => number(kv.create_revision, *ours),
        (CompareTarget::Create, _) => number(kv.create_revision, 0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(ours))) => number(kv.mod_revision, *ours),
        (CompareTarget::Mod, _) => number(kv.mod_revision, 0),
        (CompareTarget::Lease, Some(TargetUnion::Lease(ours))) => number(kv.lease, *ours),
        (CompareTarget::Lease, _) => number(kv.lease, 0),
        (CompareTarget::Value, Some(TargetUnion::Value(ours))) => kv.value.cmp(ours),
        (CompareTarget::Value, _) => kv.value.as_ref().cmp(&[]),
    };
    match compare.result() {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}

fn check_revision(what: &str, header: Option<&pb::ResponseHeader>, expected: Revision) -> Result<(), Refused> {
    let actual = header.map_or(0, |header| header.revision);
    if actual == expected {
        return Ok(());
    }
    Err(Refused::Otherwise(finding!("{what} has header revision {actual}").instead_of(Source::Model, expected)))
}

fn compare_kv(what: &str, actual: Option<&KeyValue>, expected: Option<&KeyValue>) -> Result<(), Refused> {
    if actual == expected {
        return Ok(());
    }
    let shown = |kv: Option<&KeyValue>| kv.map_or("absent".to_string(), show_kv);
    Err(Refused::Otherwise(finding!("{what} is {}", shown(actual)).instead_of(Source::Model, shown(expected))))
}

/// Compares a range response with `all`, the keys of the range in byte order (contract, section 1.1: count, limit,
/// filters, sort, keys_only).
fn compare_range(
    range: &pb::RangeRequest,
    all: Vec<KeyValue>,
    actual: &pb::RangeResponse,
    dialect: Dialect,
) -> Result<(), Finding> {
    if usize::try_from(actual.count) != Ok(all.len()) {
        return Err(finding!("it counts {} keys", actual.count).instead_of(Source::Model, all.len()));
    }
    let (wanted, more) = if range.count_only { (Vec::new(), false) } else { cut(range, all) };
    if actual.more != more {
        return Err(finding!("it says more={}", actual.more).instead_of(Source::Model, more));
    }
    let candidates = wanted;
    let shown = match usize::try_from(range.limit) {
        Ok(limit @ 1..) => candidates.len().min(limit),
        _ => candidates.len(),
    };
    if actual.kvs.len() != shown {
        return Err(finding!("it has {} keys", actual.kvs.len()).instead_of(Source::Model, shown));
    }
    let mut unused: SortedMap<&Bytes, &KeyValue> = candidates.iter().map(|kv| (&kv.key, kv)).collect();
    for (place, actual) in actual.kvs.iter().enumerate() {
        // Equal sort keys may come in any order (contract: "sort is unstable on ties").
        let Some(kv) = unused.remove(&actual.key) else {
            return Err(finding!("it has key {}, which does not belong there", show(&actual.key)).about(&actual.key));
        };
        let expected = as_shown(range, kv, dialect);
        if *actual != expected {
            return Err(finding!("it has {}", show_kv(actual)).instead_of(Source::Model, show_kv(&expected)));
        }
        if !same_rank(range.sort_target(), kv, &candidates[place]) {
            return Err(
                finding!("it has key {} at place {place}, which is out of order", show(&actual.key)).about(&actual.key)
            );
        }
    }
    Ok(())
}

/// The keys among which the response's are, in order, and whether there are more than the limit.
fn cut(range: &pb::RangeRequest, mut all: Vec<KeyValue>) -> (Vec<KeyValue>, bool) {
    let (order, target) = (range.sort_order(), range.sort_target());
    let filtered =
        [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision]
            != [0; 4];
    let in_key_order = order == SortOrder::None || (target == SortTarget::Key && order == SortOrder::Ascend);
    let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0);
    if let (Some(limit), true, false) = (limit, in_key_order, filtered) {
        // The quirk: with no order given, the limit is applied in key order before the sort, with one key to spare.
        all.truncate(limit.saturating_add(1));
    }
    let unset_or = |bound: i64, holds: bool| bound == 0 || holds;
    all.retain(|kv| {
        unset_or(range.min_mod_revision, kv.mod_revision >= range.min_mod_revision)
            && unset_or(range.max_mod_revision, kv.mod_revision <= range.max_mod_revision)
            && unset_or(range.min_create_revision, kv.create_revision >= range.min_create_revision)
            && unset_or(range.max_create_revision, kv.create_revision <= range.max_create_revision)
    });
    match target {
        SortTarget::Key => {}
        SortTarget::Version => all.sort_by_key(|kv| kv.version),
        SortTarget::Create => all.sort_by_key(|kv| kv.create_revision),
        SortTarget::Mod => all.sort_by_key(|kv| kv.mod_revision),
        SortTarget::Value => all.sort_by(|a, b| a.value.cmp(&b.value)),
    }
    if order == SortOrder::Descend {
        all.reverse();
    }
    let more = limit.is_some_and(|limit| all.len() > limit);
    (all, more)
}

fn same_rank(target: SortTarget, a: &KeyValue, b: &KeyValue) -> bool {
    match target {
        SortTarget::Key => a.key == b.key,
        SortTarget::Version => a.version == b.version,
        SortTarget::Create => a.create_revision == b.create_revision,
        SortTarget::Mod => a.mod_revision == b.mod_revision,
        SortTarget::Value => a.value == b.value,
    }
}

/// A key as a response shows it. From etcd 3.7 on `keys_only` is answered from the index, which knows no lease, unless
/// the sort needs the value (contract, section 0).
fn as_shown(range: &pb::RangeRequest, kv: &KeyValue, dialect: Dialect) -> KeyValue {
    if !range.keys_only {
        return kv.clone();
    }
    let has_lease = range.sort_target() == SortTarget::Value || dialect.has(Difference::KeysOnlyHasLeases);
    let lease = if has_lease { kv.lease } else { 0 };
    KeyValue { value: Bytes::new(), lease, ..kv.clone() }
}
