//! How verdicts, stories and warnings name a program's keys, calls, watches and leases: by their keys and times,
//! because the program does not know the numbers that the simulator gives them.

use detcd_core::KeyRange;
use detcd_core::api::Request;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_sim::history::{MS, Nanos};

use super::leases::Expired;
use super::served::{Call, Served, Watch};
use crate::operations::key_ranges;

const KEY_BYTES_MAX: usize = 100;
const VALUE_BYTES_MAX: usize = 40;

/// Formats a duration.
pub(crate) fn seconds(ns: Nanos) -> String {
    format!("{}.{:03} s", ns / MS / 1_000, ns / MS % 1_000)
}

pub(super) fn quoted(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(KEY_BYTES_MAX)];
    let text = str::from_utf8(shown).map_or(shown.escape_ascii().to_string(), |text| text.escape_debug().to_string());
    format!("\"{text}{}\"", if shown.len() < bytes.len() { "…" } else { "" })
}

pub(super) fn keys(keys: &KeyRange) -> String {
    let is_prefix = |start: &[u8], end: &[u8]| match (start.split_last(), end.split_last()) {
        (Some((last, stem)), Some((next, same))) => stem == same && last.checked_add(1) == Some(*next),
        _ => false,
    };
    match keys {
        KeyRange::One(key) => quoted(key),
        KeyRange::Span(start, end) if is_prefix(start, end) => format!("the prefix {}", quoted(start)),
        KeyRange::From(start) if start[..] == [0] => "all keys".into(),
        _ => format!("the keys from {}", quoted(keys.start())),
    }
}

/// Names a lock. The recipes add a slash to the name that the program has given.
pub(super) fn lock(name: &[u8]) -> String {
    quoted(name.strip_suffix(b"/").unwrap_or(name))
}

/// Describes a change. A long value is left out.
pub(super) fn change(kv: &KeyValue) -> String {
    change_of(kv, b"")
}

/// Like [`change`], in a sentence that has already named the key `subject`.
pub(super) fn change_of(kv: &KeyValue, subject: &[u8]) -> String {
    let key = if kv.key == subject { "the key".into() } else { quoted(&kv.key) };
    match kv.version {
        0 => format!("deleted {key}"),
        1 if kv.value.len() > VALUE_BYTES_MAX => format!("created {key}"),
        _ if kv.value.len() > VALUE_BYTES_MAX => format!("updated {key}"),
        _ => format!("set {key} to {}", quoted(&kv.value)),
    }
}

pub(super) fn call(call: &Call, served: &Served) -> String {
    let first = key_ranges(&call.request).into_iter().next();
    let named = first.as_ref().map(|(range, _)| keys(range)).unwrap_or_default();
    let queue = first
        .filter(|(_, is_write)| *is_write)
        .and_then(|(range, _)| served.leases.lock_keys.get(range.start()).filter(|name| *name != range.start()));
    let what = match (&call.request, queue) {
        (Request::Txn(txn), Some(name)) if !txn.failure.is_empty() => {
            format!("Lock or Campaign call for {}", lock(name))
        }
        (Request::DeleteRange(_), Some(name)) => format!("Unlock call for {}", lock(name)),
        (Request::Range(range), _) if range.serializable => format!("serializable read of {named}"),
        (Request::Range(_), _) => format!("read of {named}"),
        (Request::Put(_), _) => format!("put of {named}"),
        (Request::DeleteRange(_), _) => format!("deletion of {named}"),
        (Request::Txn(_), _) if named.is_empty() => "transaction".into(),
        (Request::Txn(_), _) => format!("transaction on {named}"),
        (other, _) => format!("{} call", other.name().replace('_', " ")),
    };
    format!("the {what} at {}", served.zero.time(call.at))
}

pub(super) fn watch(watch: &Watch) -> String {
    format!("the {} of {}", if watch.is_observer() { "Observe stream" } else { "watch" }, keys(&watch.keys))
}

pub(super) fn lease(expired: &Expired) -> String {
    let name = expired.key().map_or(expired.id.to_string(), |key| format!("of {}", quoted(key)));
    format!("the lease {name} (TTL {} s)", expired.lease.ttl_s)
}
