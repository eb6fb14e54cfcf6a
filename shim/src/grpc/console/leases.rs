//! The console's list of leases. A user sees a lease only through keys that it may read.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::LeaseRecord;
use detcd_core::types::LeaseId;
use detcd_wire::grpc;
use futures_util::future::join_all;
use serde::Serialize;
use serde_json::{Value, json};

use super::rights::{End, Rights, Span};
use super::{CallMetadata, Console, Query, invalid};
use crate::load::report::Client;

/// The number of leases, or of locks, in a response.
pub(super) const ROWS_MAX: usize = 50;
/// The number of keys that are shown for a lease, and of contenders for a lock, in a list of many.
pub(super) const SHOWN_MAX: usize = 10;
/// The number of either on the page of one lease or lock.
pub(super) const KEYS_PER_PAGE: usize = 100;
/// Longer keys and values are truncated, and are not the names of locks.
pub(super) const SHOWN_BYTES_MAX: usize = 512;
/// The number of keys of one lease that are counted one by one, or searched for locks.
pub(super) const KEYS_PER_LEASE_MAX: usize = 1_000;
/// The number of leases that a scan visits, times the number of ranges that it looks up in each.
const LOOKUPS_MAX: usize = 100_000;
/// How long to wait for the leader, which alone knows the time left.
const TTL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default, Serialize)]
pub(super) struct Lease {
    #[serde(skip)]
    number: i64,
    id: String,
    granted_s: Option<i64>,
    left_s: Option<i64>,
    client: Option<Client>,
    keys: Vec<String>,
    /// Whether each of `keys` is only the start of a key.
    truncated: Vec<bool>,
    key_count: usize,
    /// Whether `key_count` is a lower bound.
    key_count_partial: bool,
    /// The first key after `keys`.
    #[serde(skip)]
    next_key: Option<Bytes>,
}

impl Lease {
    pub(super) fn new(rights: &Rights, number: i64) -> Lease {
        let granted_s = rights.view.lease_ttl_s(LeaseId(number));
        Lease { number, id: format!("{number:016x}"), granted_s, ..Lease::default() }
    }

    /// Describes a lease with up to `keys_max` keys from `from` on, if it exists and is visible.
    fn with_keys(rights: &Rights, number: i64, from: &[u8], keys_max: usize) -> Option<Lease> {
        let lease = rights.view.lease(LeaseId(number))?;
        let is_root = rights.is_root();
        let key_count = if is_root { lease.keys.len() } else { readable_keys(rights, &lease, b"").count() };
        (is_root || key_count > 0).then(|| {
            let mut rest = readable_keys(rights, &lease, from);
            let page = rest.by_ref().take(keys_max);
            let (keys, truncated) = page.map(|key| (shown(key), key.len() > SHOWN_BYTES_MAX)).unzip();
            let next_key = rest.next().cloned();
            let key_count_partial = !is_root && key_count == KEYS_PER_LEASE_MAX;
            Lease { keys, truncated, key_count, key_count_partial, next_key, ..Lease::new(rights, number) }
        })
    }
}

impl Console {
    /// Lists the leases from `first` on.
    pub(super) async fn leases(
        &self,
        metadata: &CallMetadata,
        first: Option<i64>,
        skip_ttl: bool,
    ) -> Result<Value, Status> {
        let after = first.and_then(|id| id.checked_sub(1)).map(LeaseId);
        let ((mut leases, is_partial), is_root) =
            self.scan(metadata, move |rights| Ok((page(rights, after), rights.is_root()))).await?;
        let next = leases.get(ROWS_MAX).map(|lease| lease.id.clone());
        leases.truncate(ROWS_MAX);
        self.complete(metadata, is_root, skip_ttl, leases.iter_mut().collect()).await;
        Ok(json!({"leases": leases, "next": next, "partial": is_partial}))
    }

    /// Lists one lease, if it is visible, with a page of its keys from `query.from` on.
    pub(super) async fn lease(&self, metadata: &CallMetadata, id: Option<i64>, query: Query) -> Result<Value, Status> {
        let find = move |rights: &Rights| {
            let found = id.and_then(|id| Lease::with_keys(rights, id, &query.from, KEYS_PER_PAGE));
            Ok((found, rights.is_root()))
        };
        let (mut lease, is_root) = self.scan(metadata, find).await?;
        self.complete(metadata, is_root, query.skip_ttl, lease.iter_mut().collect()).await;
        let next = lease.as_ref().and_then(|lease| lease.next_key.as_ref()).map(|key| STANDARD.encode(key));
        Ok(json!({"leases": lease.as_slice(), "next": next}))
    }

    /// Fills in each lease's remaining TTL and, for root, the client that uses it.
    pub(super) async fn complete(
        &self,
        metadata: &CallMetadata,
        is_root: bool,
        skip_ttl: bool,
        leases: Vec<&mut Lease>,
    ) {
        let mut by_id = BTreeMap::<i64, Vec<&mut Lease>>::new();
        for lease in leases {
            lease.client = self.load().lease_holder(lease.number).filter(|_| is_root);
            if !skip_ttl && lease.granted_s.is_some() {
                by_id.entry(lease.number).or_default().push(lease);
            }
        }
        let mut requests = Vec::new();
        for (id, rows) in by_id {
            let request = Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: false });
            requests.push(async move {
                if let Ok(Response::LeaseTimeToLive(response)) = self.services.call(metadata, request).await {
                    rows.into_iter().for_each(|lease| lease.left_s = Some(response.ttl.max(0)));
                }
            });
        }
        self.services.calls.host().within(TTL_TIMEOUT, join_all(requests)).await;
    }
}

/// Parses a lease ID, unless the text is empty.
pub(super) fn parse_id(text: &str) -> Result<Option<i64>, grpc::Status> {
    let id = (!text.is_empty()).then(|| u64::from_str_radix(text, 16).map(u64::cast_signed));
    id.transpose().map_err(|_| invalid("a lease ID has up to 16 hexadecimal digits"))
}

/// Returns how many leases a scan may visit, or `None` if the caller may read nothing.
pub(super) fn visits_max(rights: &Rights) -> Option<usize> {
    LOOKUPS_MAX.checked_div(rights.readable().len())
}

pub(super) fn shown(bytes: &[u8]) -> String {
    STANDARD.encode(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)])
}

/// Returns the first keys of a lease, from `from` on, that the caller may read.
pub(super) fn readable_keys<'a>(
    rights: &'a Rights,
    lease: &'a LeaseRecord,
    from: &[u8],
) -> impl Iterator<Item = &'a Bytes> {
    let keys = rights.within(Span::new(from, &[0])).flat_map(|span| {
        let end = if let End::Before(end) = span.end { Bound::Excluded(end) } else { Bound::Unbounded };
        lease.keys.range::<_, Bytes>((Bound::Included(span.start), end))
    });
    keys.take(KEYS_PER_LEASE_MAX)
}

/// Returns the visible leases after `after`, and one more than a page has. Also returns whether the search met its
/// limit, but not where: that would name a hidden lease.
fn page(rights: &Rights, after: Option<LeaseId>) -> (Vec<Lease>, bool) {
    let Some(visits_max) = visits_max(rights) else { return Default::default() };
    let mut ids = rights.view.leases_after(after);
    let visible = ids.by_ref().take(visits_max).filter_map(|(id, _)| Lease::with_keys(rights, id.0, b"", SHOWN_MAX));
    let leases: Vec<_> = visible.take(ROWS_MAX + 1).collect();
    let is_partial = leases.len() <= ROWS_MAX && ids.next().is_some();
    (leases, is_partial)
}
