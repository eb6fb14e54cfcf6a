//! The console's list of locks and elections, and the queue of each.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::RangeRequest;
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use serde::Serialize;
use serde_json::{Value, json};

use super::leases::{
    KEYS_PER_LEASE_MAX, KEYS_PER_PAGE, Lease, ROWS_MAX, SHOWN_BYTES_MAX, SHOWN_MAX, readable_keys, shown, visits_max,
};
use super::rights::{Rights, Span};
use super::{CallMetadata, Console, Query};

/// The number of keys that the search for locks visits, and again the number that it sorts.
const SEARCHED_KEYS_MAX: usize = 100_000;

#[derive(Default, Serialize)]
struct Page {
    locks: Vec<Lock>,
    /// The first lock of the next page.
    next: Option<String>,
    /// Whether the search met a limit.
    partial: bool,
}

#[derive(Serialize)]
struct Lock {
    prefix: String,
    count: i64,
    /// A part of the queue, which begins with the holder.
    contenders: Vec<Contender>,
}

#[derive(Serialize)]
struct Contender {
    #[serde(flatten)]
    lease: Lease,
    /// The number of contenders before this one.
    place: usize,
    /// `None` if the value is damaged.
    value: Option<String>,
    /// Whether `value` is only the start of the value.
    value_truncated: bool,
}

impl Contender {
    /// Reads the value by itself, so that a damaged one does not fail the list.
    fn new(rights: &Rights, place: usize, key: &Bytes) -> Contender {
        let lease = Lease::new(rights, rights.view.versions(key).next().map_or(0, |record| record.lease()));
        let read = rights.range(RangeRequest { key: key.clone(), ..Default::default() });
        let value = read.ok().and_then(|mut response| response.kvs.pop()).map(|kv| kv.value);
        let value_truncated = value.as_ref().is_some_and(|value| value.len() > SHOWN_BYTES_MAX);
        Contender { lease, place, value: value.as_deref().map(shown), value_truncated }
    }
}

impl Console {
    /// Lists the locks and elections from `query.from` on, each with the start of its queue.
    pub(super) async fn locks(&self, metadata: &CallMetadata, query: Query) -> Result<Value, Status> {
        self.completed(metadata, query.skip_ttl, move |rights| {
            let (mut prefixes, is_partial) = lock_prefixes(rights, &query.from);
            let next = if prefixes.len() > ROWS_MAX { prefixes.pop_last() } else { None };
            let page = queues(rights, &prefixes, 0, SHOWN_MAX)?;
            Ok(Page { next: next.map(|prefix| STANDARD.encode(prefix)), partial: is_partial || page.partial, ..page })
        })
        .await
    }

    /// Lists the lock with the prefix `query.key`, with a page of its queue from `query.place` on.
    pub(super) async fn lock(&self, metadata: &CallMetadata, query: Query) -> Result<Value, Status> {
        let list = move |rights: &Rights| queues(rights, &[query.key].into(), query.place as usize, KEYS_PER_PAGE);
        self.completed(metadata, query.skip_ttl, list).await
    }

    /// Runs `list`, and adds what the store does not know about the leases.
    async fn completed(
        &self,
        metadata: &CallMetadata,
        skip_ttl: bool,
        list: impl FnOnce(&Rights) -> Result<Page, Status> + Send + 'static,
    ) -> Result<Value, Status> {
        let (mut page, is_root) = self.scan(metadata, |rights| Ok((list(rights)?, rights.is_root()))).await?;
        let leases = page.locks.iter_mut().flat_map(|lock| &mut lock.contenders).map(|it| &mut it.lease).collect();
        self.complete(metadata, is_root, skip_ttl, leases).await;
        Ok(json!(page))
    }
}

/// Finds the prefixes that have a key named after its own lease, as the contenders of etcd's recipes are. Returns the
/// first from `from` on, one more than a page has, and whether the search met a limit.
fn lock_prefixes(rights: &Rights, from: &[u8]) -> (BTreeSet<Bytes>, bool) {
    let Some(visits_max) = visits_max(rights) else { return Default::default() };
    let mut prefixes = BTreeSet::new();
    let mut searched = 0;
    let mut is_partial = false;
    let mut ids = rights.view.leases();
    let leases = ids.by_ref().take(visits_max).filter_map(|id| Some((id.0, rights.view.lease(id)?)));
    for (id, lease) in leases.filter(|(_, lease)| !lease.keys.is_empty()) {
        let suffix = format!("/{}{:x}", if id < 0 { "-" } else { "" }, id.unsigned_abs());
        let before = searched;
        for key in readable_keys(rights, &lease, from) {
            if searched == SEARCHED_KEYS_MAX {
                return (prefixes, true);
            }
            searched += 1;
            if key.len() <= SHOWN_BYTES_MAX && key.ends_with(suffix.as_bytes()) {
                prefixes.extend(Some(key.slice(..=key.len() - suffix.len())).filter(|prefix| &prefix[..] >= from));
            }
            if prefixes.len() > ROWS_MAX + 1 {
                prefixes.pop_last();
            }
        }
        is_partial |= searched - before == KEYS_PER_LEASE_MAX;
    }
    (prefixes, is_partial || ids.next().is_some())
}

/// Lists up to `length` contenders under each prefix, from the place `first` on.
fn queues(rights: &Rights, prefixes: &BTreeSet<Bytes>, first: usize, length: usize) -> Result<Page, Status> {
    let mut page = Page::default();
    let mut sorted = 0;
    // Who holds a lock depends on all keys under its prefix.
    for span in prefixes.iter().map(|prefix| Span::prefix(prefix)).filter(|span| rights.permits(span).is_ok()) {
        let count = rights.count(span.clone())?;
        if sorted + count > SEARCHED_KEYS_MAX as i64 {
            page.partial = true;
            continue;
        }
        sorted += count;
        let oldest = rights.range(RangeRequest {
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Ascend.into(),
            limit: first.saturating_add(length) as i64,
            keys_only: true,
            ..span.request()
        })?;
        let contenders =
            oldest.kvs.iter().enumerate().skip(first).map(|(place, kv)| Contender::new(rights, place, &kv.key));
        page.locks.push(Lock { prefix: shown(&span.start), count, contenders: contenders.collect() });
    }
    Ok(page)
}
