//! The spans that etcd has for each kind of request, with its names and attributes. They have keys, but no values.

use detcd_core::api::{Request, Response, validate};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_wire::grpc::Code;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};

use super::{Parent, Span};

/// Keys are truncated to this length.
const KEY_BYTES_MAX: usize = 256;

fn pair(name: &str, value: Value) -> KeyValue {
    KeyValue { key: name.into(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}

pub(super) fn attribute(name: &str, text: &str) -> KeyValue {
    pair(name, Value::StringValue(text.into()))
}

/// A collector rejects a whole batch for one string that is not UTF-8.
fn key(name: &str, key: &[u8]) -> KeyValue {
    attribute(name, &String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_MAX)]))
}

fn number(name: &str, number: i64) -> KeyValue {
    pair(name, Value::IntValue(number))
}

fn switch(name: &str, is_on: bool) -> KeyValue {
    pair(name, Value::BoolValue(is_on))
}

/// Spells a code as the gRPC specification does, such as `INVALID_ARGUMENT`.
pub(super) fn status_code(code: Code) -> KeyValue {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    attribute("rpc.response.status_code", &name)
}

impl Parent {
    /// Starts the span of a request, if etcd has one besides that of the call.
    pub fn request(&self, request: &Request) -> Option<Span> {
        let (name, attributes) = match request {
            Request::Range(it) => ("range", [range(it), vec![switch("keys_only", it.keys_only)]].concat()),
            Request::Put(it) => ("put", vec![key("key", &it.key)]),
            Request::DeleteRange(it) => {
                ("delete_range", vec![key("range_begin", &it.key), key("range_end", &it.range_end)])
            }
            Request::Txn(it) => ("txn", txn(it)),
            Request::Compact(it) => ("compact", vec![switch("is_physical", it.physical), number("rev", it.revision)]),
            Request::LeaseGrant(it) => ("lease_grant", vec![number("id", it.id), number("ttl", it.ttl)]),
            Request::LeaseRevoke(it) => ("lease_revoke", vec![number("id", it.id)]),
            Request::LeaseKeepAlive(it) => ("lease_renew", vec![number("id", it.id)]),
            _ => return None,
        };
        Some(self.child_with(name, attributes))
    }

    /// Starts the span of a `RangeStream`.
    pub fn range_stream(&self, request: &pb::RangeRequest) -> Span {
        self.child_with("range_streaming", range(request))
    }

    /// Starts the span of a watcher.
    pub fn watch(&self, request: &pb::WatchCreateRequest) -> Span {
        let attributes = vec![
            // etcd has replaced these two by then.
            key("key", if request.key.is_empty() { b"\0" } else { &request.key }),
            key("range_end", if request.range_end[..] == [0] { b"" } else { &request.range_end }),
            number("start_rev", request.start_revision),
            switch("progress_notify", request.progress_notify),
            switch("prev_kv", request.prev_kv),
            switch("fragment", request.fragment),
        ];
        self.child_with("watch", attributes)
    }

    fn child_with(&self, name: &str, attributes: Vec<KeyValue>) -> Span {
        let mut span = self.child(name);
        span.message.attributes = attributes;
        span
    }
}

impl Span {
    /// Adds what the server has chosen for the request of this span.
    pub fn set_response(&mut self, response: &Response) {
        if let Response::LeaseGrant(granted) = response {
            self.message.attributes.retain(|pair| pair.key != "id");
            self.message.attributes.insert(0, number("id", granted.id));
        }
    }
}

fn range(request: &pb::RangeRequest) -> Vec<KeyValue> {
    vec![
        key("range_begin", &request.key),
        key("range_end", &request.range_end),
        number("rev", request.revision),
        number("limit", request.limit),
        switch("count_only", request.count_only),
    ]
}

fn txn(request: &pb::TxnRequest) -> Vec<KeyValue> {
    let success = || request.success.iter().flat_map(|op| &op.request);
    let first_key = success().map(kind_and_key).map(|(_, key)| key).find(|key| !key.is_empty());
    let first_lease = success().find_map(|op| if let Op::RequestPut(put) = op { Some(put.lease) } else { None });
    let first_compared = request.compare.iter().map(|compare| &compare.key[..]).find(|key| !key.is_empty());
    vec![
        key("compare_first_key", first_compared.unwrap_or_default()),
        key("success_first_key", first_key.unwrap_or_default()),
        attribute("success_first_type", success().next().map_or("", |op| kind_and_key(op).0)),
        number("success_first_lease", first_lease.unwrap_or(-1)),
        number("compare_len", request.compare.len() as i64),
        number("success_len", request.success.len() as i64),
        number("failure_len", request.failure.len() as i64),
        switch("read_only", validate::is_read_only(request)),
    ]
}

fn kind_and_key(op: &Op) -> (&'static str, &[u8]) {
    match op {
        Op::RequestPut(put) => ("put", &put.key),
        Op::RequestRange(range) => ("range", &range.key),
        Op::RequestDeleteRange(delete) => ("delete_range", &delete.key),
        Op::RequestTxn(_) => ("txn", &[]),
    }
}
