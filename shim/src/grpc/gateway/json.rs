//! Converts messages between protobuf and JSON, using protobuf's JSON mapping and the field names of etcd's `.proto`
//! files.

use std::sync::LazyLock;

use bytes::Bytes;
use detcd_wire::Reply;
use detcd_wire::grpc::{Code, Status};
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};

use super::duplicate_fields::Unique;
use super::json_pieces::Transcoder;

/// Clients' messages and services, as the build has described them.
static MESSAGES: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let described = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
    DescriptorPool::decode(&described[..]).expect("the build describes what there is")
});

/// Converts the request and response messages of one RPC method.
#[derive(Clone, Debug)]
pub struct Translation {
    request: MessageDescriptor,
    response: MessageDescriptor,
}

impl Translation {
    /// Returns the converter for the method with this gRPC path, if there is one.
    pub fn of(path: &str) -> Option<Translation> {
        let (service, method) = path.trim_start_matches('/').split_once('/')?;
        let service = MESSAGES.get_service_by_name(service)?;
        let method = service.methods().find(|found| found.name() == method)?;
        Some(Translation { request: method.input(), response: method.output() })
    }

    /// Converts a JSON request to protobuf bytes. Unknown fields are ignored, and duplicate fields are rejected.
    pub fn request(&self, text: &[u8]) -> Result<Bytes, Status> {
        let wrong = |error: serde_json::Error| {
            // The error quotes what it found.
            let words = match self.request.get_field_by_name("password") {
                Some(_) => {
                    format!("invalid {} at line {} column {}", self.request.name(), error.line(), error.column())
                }
                None => error.to_string(),
            };
            Status::new(Code::InvalidArgument, words)
        };
        let mut json = serde_json::Deserializer::from_slice(text);
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message = DynamicMessage::deserialize_with_options(self.request.clone(), &mut json, &options);
        let message = message.map_err(wrong)?;
        json.end().map_err(wrong)?;
        let Unique = serde_json::from_slice(text).map_err(wrong)?;
        Ok(message.encode_to_vec().into())
    }

    /// Starts to convert a response of `length` bytes that comes in pieces.
    pub fn transcoder(&self, length: usize) -> Transcoder {
        Transcoder::new(self.response.clone(), length)
    }

    /// Converts a response to JSON, omitting fields that have their default value.
    pub fn response(&self, reply: &dyn Reply) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(reply.length());
        reply.write(&mut bytes);
        let message = DynamicMessage::decode(self.response.clone(), &bytes[..]).expect("we wrote it");
        let mut text = Vec::with_capacity(2 * bytes.len());
        let options = SerializeOptions::new().use_proto_field_name(true);
        let mut json = serde_json::Serializer::new(&mut text);
        message.serialize_with_options(&mut json, &options).expect("into memory");
        text
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::etcdserverpb as pb;
    use detcd_core::proto::mvccpb::{Event, KeyValue};
    use detcd_wire::grpc::decode;

    use super::*;

    fn request<M: Message + Default>(path: &str, text: &str) -> Result<M, Status> {
        decode(Translation::of(path).expect(path).request(text.as_bytes())?)
    }

    #[test]
    fn clients_write_numbers_and_names_as_they_like() {
        let expected = pb::RangeRequest { key: "foo".into(), limit: 5, sort_order: 2, ..Default::default() };
        for text in [
            r#"{"key":"Zm9v","limit":"5","sort_order":"DESCEND"}"#,
            r#"{"key":"Zm9v","limit":5,"sortOrder":2,"unknown":{"a":[]},"revision":null}"#,
        ] {
            assert_eq!(request("/etcdserverpb.KV/Range", text).as_ref(), Ok(&expected), "{text}");
        }
        for text in
            ["nonsense", r#"{"key":"%%%"}"#, r#"{"limit":"x"}"#, "[]", r#"{"key":"#, r#"{"key":"YQ==","key":"Yg=="}"#]
        {
            let status = request::<pb::RangeRequest>("/etcdserverpb.KV/Range", text).expect_err(text);
            assert_eq!(status.code, Code::InvalidArgument, "{text}");
        }
    }

    #[test]
    fn the_transcoder_writes_the_same_text() {
        use pb::response_op::Response as Op;
        let header = Some(pb::ResponseHeader { member_id: u64::MAX, revision: 2, ..Default::default() });
        let kv = KeyValue { key: "k".into(), value: vec![0xff; 200].into(), lease: -1, ..Default::default() };
        let kvs = vec![kv.clone(); 2];
        let txn = |ops: Vec<Op>| {
            let responses = ops.into_iter().map(|op| pb::ResponseOp { response: Some(op) }).collect();
            pb::TxnResponse { header: Some(Default::default()), succeeded: true, responses }
        };
        let txn = txn(vec![
            Op::ResponseRange(pb::RangeResponse { header, kvs: kvs.clone(), more: true, count: 7 }),
            Op::ResponseTxn(txn(vec![Op::ResponsePut(Default::default()), Op::ResponseTxn(txn(Vec::new()))])),
            Op::ResponseDeleteRange(pb::DeleteRangeResponse { header, deleted: 2, prev_kvs: kvs }),
        ]);
        let event = |r#type| Event { r#type, kv: Some(kv.clone()), prev_kv: Some(kv.clone()) };
        let events = vec![event(0), event(1)];
        let watch = pb::WatchResponse { header, cancel_reason: "a \"b\"".into(), events, ..Default::default() };
        for (path, reply) in [("/etcdserverpb.KV/Txn", &txn as &dyn Reply), ("/etcdserverpb.Watch/Watch", &watch)] {
            let (translation, mut encoded) = (Translation::of(path).expect(path), Vec::new());
            reply.write(&mut encoded);
            let text = translation.transcoder(encoded.len()).convert(&encoded);
            assert_eq!(text, String::from_utf8_lossy(&translation.response(reply)));
        }
    }

    #[test]
    fn answers_have_etcds_names_in_the_order_of_their_numbers() {
        let response = |path: &str, reply: &dyn Reply| {
            String::from_utf8(Translation::of(path).expect(path).response(reply)).expect("JSON")
        };
        let member = pb::Member { id: u64::MAX, peer_ur_ls: vec!["http://a:1".into()], ..Default::default() };
        assert_eq!(
            response(
                "/etcdserverpb.Cluster/MemberList",
                &pb::MemberListResponse { header: None, members: vec![member] }
            ),
            r#"{"members":[{"ID":"18446744073709551615","peerURLs":["http://a:1"]}]}"#
        );
        let kvs = vec![KeyValue { key: "foo".into(), version: 1, ..Default::default() }];
        let header = Some(pb::ResponseHeader { revision: 2, ..Default::default() });
        let range = pb::RangeResponse { header, kvs, more: true, count: 7 };
        assert_eq!(
            response("/etcdserverpb.KV/Range", &range),
            r#"{"header":{"revision":"2"},"kvs":[{"key":"Zm9v","version":"1"}],"more":true,"count":"7"}"#
        );
        let status = pb::StatusResponse { db_size: 1, downgrade_info: Some(Default::default()), ..Default::default() };
        assert_eq!(response("/etcdserverpb.Maintenance/Status", &status), r#"{"dbSize":"1","downgradeInfo":{}}"#);
    }
}
