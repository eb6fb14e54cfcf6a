//! The console's key tree, and the versions of a key. A page of the tree costs O(log n) per entry.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::RangeRequest;
use detcd_core::types::NodeId;
use serde_json::{Value, json};

use super::Query;
use super::rights::{End, Rights, Span};

const ENTRIES_MAX: usize = 100;
/// A page ends once its names have this many bytes.
const PAGE_BYTES_MAX: usize = 256 << 10;
const VERSIONS_MAX: usize = 50;

/// Lists the readable keys that start with `query.key`, from `query.from` on. Keys with a further slash are grouped.
pub fn tree(rights: &Rights, member: NodeId, query: &Query) -> Result<Value, Status> {
    let all = Span::prefix(&query.key);
    let mut cursor = End::Before((&query.from).max(&all.start).clone());
    let (mut entries, mut bytes, mut next) = (Vec::new(), 0, None);
    while let End::Before(start) = cursor
        && let Some(key) = first_key(rights, Span { start, end: all.end.clone() })?
    {
        if entries.len() == ENTRIES_MAX || bytes >= PAGE_BYTES_MAX {
            next = Some(STANDARD.encode(&key));
            break;
        }
        bytes += key.len();
        // A leading slash is not a level of its own.
        cursor = if let Some(slash) = (query.key.len().max(1)..key.len()).find(|at| key[*at] == b'/') {
            let group = Span::prefix(&key[..=slash]);
            entries.push(json!({"key": STANDARD.encode(&group.start), "count": rights.count(group.clone())?}));
            group.end
        } else {
            let size = rights.view.versions(&key).next().map(|record| record.value_len());
            entries.push(json!({"key": STANDARD.encode(&key), "bytes": size}));
            Span::new(&key, b"").end
        };
    }
    let ranges = rights.within(all.clone()).map(|part| part.request());
    let ranges: Value =
        ranges.map(|it| json!({"key": STANDARD.encode(it.key), "range_end": STANDARD.encode(it.range_end)})).collect();
    Ok(json!({
        "entries": entries,
        "next": next,
        "count": rights.count(all.clone())?,
        "ranges": ranges,
        "restricted": rights.permits(&all).is_err(),
        "deleted": is_deleted(rights, &query.key),
        "read_only": read_only(rights, member, &all),
    }))
}

/// Returns whether `key` is readable, and its history ends with a deletion.
fn is_deleted(rights: &Rights, key: &[u8]) -> bool {
    rights.permits(&Span::new(key, b"")).is_ok()
        && rights.view.versions(key).next().is_some_and(|record| record.is_tombstone())
}

/// Returns why the caller cannot edit any key in `span` through `member`, if that is so.
fn read_only(rights: &Rights, member: NodeId, span: &Span) -> Option<&'static str> {
    if rights.view.standby().is_some() {
        Some("standby")
    } else if rights.view.is_learner(member) {
        Some("learner")
    } else {
        (!rights.may_edit_within(span)).then_some("permission")
    }
}

fn first_key(rights: &Rights, span: Span) -> Result<Option<Bytes>, Status> {
    for part in rights.within(span) {
        if let Some(first) = rights.range(RangeRequest { limit: 1, keys_only: true, ..part.request() })?.kvs.pop() {
            return Ok(Some(first.key));
        }
    }
    Ok(None)
}

/// Lists the versions of `query.key` up to `query.revision`, newest first, as a watch would show them. Version 0 is a
/// deletion.
pub fn versions(rights: &Rights, member: NodeId, query: &Query) -> Result<Value, Status> {
    let span = Span::new(&query.key, b"");
    rights.permits(&span)?;
    let (view, newest) = (&rights.view, query.revision.unwrap_or(i64::MAX));
    let mut records = view.versions(&query.key).skip_while(|record| record.at().revision > newest);
    let page = records.by_ref().take(VERSIONS_MAX);
    let page: Value = page
        .map(|it| json!({"revision": it.at().revision, "version": it.version(), "bytes": it.value_len()}))
        .collect();
    Ok(json!({
        "versions": page,
        "next": records.next().map(|record| record.at().revision),
        "newest": view.versions(&query.key).next().map(|record| record.at().revision),
        "compacted": view.compacted(),
        "read_only": read_only(rights, member, &span),
    }))
}
