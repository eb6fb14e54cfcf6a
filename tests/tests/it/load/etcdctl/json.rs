//! Parses the output of `etcdctl --write-out=json`, which Go's JSON encoder produces. Bytes are in base64, zero fields
//! are omitted, and the fields of types that are not protobuf messages are capitalized.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use detcd_core::proto::{etcdserverpb as pb, mvccpb};
use serde_json::Value;

/// A put's response.
pub fn put(json: &Value) -> Option<pb::PutResponse> {
    Some(pb::PutResponse { header: header(json, "header")?, prev_kv: key_value_if(json, "prev_kv")? })
}

/// A range's response.
pub fn range(json: &Value) -> Option<pb::RangeResponse> {
    Some(pb::RangeResponse {
        header: header(json, "header")?,
        kvs: list(json, "kvs", key_value)?,
        more: boolean(json, "more")?,
        count: number(json, "count")?,
    })
}

/// A deletion's response.
pub fn delete_range(json: &Value) -> Option<pb::DeleteRangeResponse> {
    Some(pb::DeleteRangeResponse {
        header: header(json, "header")?,
        deleted: number(json, "deleted")?,
        prev_kvs: list(json, "prev_kvs", key_value)?,
    })
}

/// A transaction's response.
pub fn txn(json: &Value) -> Option<pb::TxnResponse> {
    Some(pb::TxnResponse {
        header: header(json, "header")?,
        succeeded: boolean(json, "succeeded")?,
        responses: list(json, "responses", response_op)?,
    })
}

/// A watch response. It has no watch ID, because the process has only one watcher.
pub fn watch(json: &Value) -> Option<pb::WatchResponse> {
    Some(pb::WatchResponse {
        header: header(json, "Header")?,
        canceled: boolean(json, "Canceled")?,
        compact_revision: number(json, "CompactRevision")?,
        events: list(json, "Events", event)?,
        ..Default::default()
    })
}

fn response_op(json: &Value) -> Option<pb::ResponseOp> {
    use pb::response_op::Response;
    let (kind, json) = json.get("Response")?.as_object()?.iter().next()?;
    // The second names are those of etcdctl 3.7.
    let response = match kind.as_str() {
        "ResponsePut" | "response_put" => Response::ResponsePut(put(json)?),
        "ResponseRange" | "response_range" => Response::ResponseRange(range(json)?),
        "ResponseDeleteRange" | "response_delete_range" => Response::ResponseDeleteRange(delete_range(json)?),
        "ResponseTxn" | "response_txn" => Response::ResponseTxn(txn(json)?),
        _ => return None,
    };
    Some(pb::ResponseOp { response: Some(response) })
}

fn event(json: &Value) -> Option<mvccpb::Event> {
    Some(mvccpb::Event {
        r#type: i32::try_from(number(json, "type")?).ok()?,
        kv: key_value_if(json, "kv")?,
        prev_kv: key_value_if(json, "prev_kv")?,
    })
}

fn key_value(json: &Value) -> Option<mvccpb::KeyValue> {
    Some(mvccpb::KeyValue {
        key: bytes(json, "key")?,
        create_revision: number(json, "create_revision")?,
        mod_revision: number(json, "mod_revision")?,
        version: number(json, "version")?,
        value: bytes(json, "value")?,
        lease: number(json, "lease")?,
    })
}

/// The key in this field, if there is one; `None` if it is malformed.
fn key_value_if(json: &Value, field: &str) -> Option<Option<mvccpb::KeyValue>> {
    match given(json, field) {
        Some(json) => key_value(json).map(Some),
        None => Some(None),
    }
}

fn header(json: &Value, field: &str) -> Option<Option<pb::ResponseHeader>> {
    let unsigned = |json: &Value, field: &str| given(json, field).map_or(Some(0), Value::as_u64);
    let Some(json) = given(json, field) else { return Some(None) };
    Some(Some(pb::ResponseHeader {
        cluster_id: unsigned(json, "cluster_id")?,
        member_id: unsigned(json, "member_id")?,
        revision: number(json, "revision")?,
        raft_term: unsigned(json, "raft_term")?,
    }))
}

/// The field's value, unless it is zero: then it is left out or, for lists, null.
fn given<'a>(json: &'a Value, field: &str) -> Option<&'a Value> {
    json.get(field).filter(|value| !value.is_null())
}

fn number(json: &Value, field: &str) -> Option<i64> {
    given(json, field).map_or(Some(0), Value::as_i64)
}

fn boolean(json: &Value, field: &str) -> Option<bool> {
    given(json, field).map_or(Some(false), Value::as_bool)
}

fn bytes(json: &Value, field: &str) -> Option<Bytes> {
    let Some(json) = given(json, field) else { return Some(Bytes::new()) };
    BASE64_STANDARD.decode(json.as_str()?).ok().map(Bytes::from)
}

fn list<T>(json: &Value, field: &str, one: impl Fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    match given(json, field) {
        Some(json) => json.as_array()?.iter().map(one).collect(),
        None => Some(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Value {
        serde_json::from_str(text).expect("JSON")
    }

    fn kv(value: &'static str, revision: i64, version: i64) -> mvccpb::KeyValue {
        mvccpb::KeyValue {
            key: "a".into(),
            create_revision: 2,
            mod_revision: revision,
            version,
            value: value.into(),
            lease: 0,
        }
    }

    /// As etcdctl 3.4.23 printed it.
    #[test]
    fn a_transaction_reads_back_with_all_that_it_did() {
        let text = r#"{"header":{"cluster_id":12594610892185013773,"member_id":6490522009283052099,"revision":4,
            "raft_term":2},"succeeded":true,"responses":[{"Response":{"ResponsePut":{"header":{"revision":4}}}},
            {"Response":{"ResponseRange":{"header":{"revision":4},"kvs":[{"key":"YQ==","create_revision":2,
            "mod_revision":4,"version":3,"value":"eC4x"}],"count":1}}}]}"#;
        let of_3_7 = text.replace("ResponsePut", "response_put").replace("ResponseRange", "response_range");
        let txn = txn(&parsed(text)).expect("a response");
        assert_eq!(super::txn(&parsed(&of_3_7)), Some(txn.clone()));
        let header = txn.header.expect("a header");
        assert_eq!((header.cluster_id, header.revision), (12_594_610_892_185_013_773, 4));
        let [put, range] = &txn.responses[..] else { panic!("{txn:?}") };
        let header = Some(pb::ResponseHeader { revision: 4, ..Default::default() });
        let expected = pb::PutResponse { header, prev_kv: None };
        assert_eq!(put.response, Some(pb::response_op::Response::ResponsePut(expected)));
        let expected = pb::RangeResponse { header, kvs: vec![kv("x.1", 4, 3)], more: false, count: 1 };
        assert_eq!(range.response, Some(pb::response_op::Response::ResponseRange(expected)));
    }

    #[test]
    fn events_read_back_puts_and_deletions() {
        let text = r#"{"Header":{"revision":5},"Events":[{"kv":{"key":"YQ==","create_revision":2,"mod_revision":3,
            "version":2,"value":"Mg=="},"prev_kv":{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,
            "value":"MQ=="}},{"type":1,"kv":{"key":"YQ==","mod_revision":5}}],"CompactRevision":0,"Canceled":false,
            "Created":false}"#;
        let response = watch(&parsed(text)).expect("a response");
        assert_eq!((response.canceled, response.compact_revision), (false, 0));
        let put = mvccpb::Event { r#type: 0, kv: Some(kv("2", 3, 2)), prev_kv: Some(kv("1", 2, 1)) };
        let gone = mvccpb::KeyValue { key: "a".into(), mod_revision: 5, ..Default::default() };
        let deletion = mvccpb::Event { r#type: 1, kv: Some(gone), prev_kv: None };
        assert_eq!(response.events, [put, deletion]);
    }

    /// As etcdctl 3.4.23 printed it when all its members were gone for some time.
    #[test]
    fn a_watch_that_has_ended_reads_back_without_events() {
        let text = r#"{"Header":{},"Events":null,"CompactRevision":0,"Canceled":true,"Created":false}"#;
        let response = watch(&parsed(text)).expect("a response");
        assert_eq!((response.canceled, response.events.len()), (true, 0));
    }

    #[test]
    fn a_malformed_field_is_not_taken_for_an_omitted_one() {
        for text in [r#"{"kvs":7}"#, r#"{"count":"many"}"#, r#"{"kvs":[{"key":"?"}]}"#, r#"{"header":{"revision":""}}"#]
        {
            assert_eq!(range(&parsed(text)), None, "{text}");
        }
    }
}
