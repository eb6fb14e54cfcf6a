//! Tests that large responses take little of a member's memory (contract, section 1, "Large reads").

use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use prost::Message;
use tower::ServiceExt as _;

use super::*;

pub const MB: usize = 1_000_000;

/// A member in a process of its own, so that its memory can be measured.
pub struct Process(pub Plan);

impl Process {
    /// Starts a member with `keys` values of 1 MB, from `k00` on.
    pub async fn with_values(keys: u8) -> Process {
        let mut plan = Plan::new(1);
        tokio::task::block_in_place(|| plan.cluster.start_all()).expect("it starts");
        let mut kv = KvClient::new(plan.channel(0).await);
        for n in 0..keys {
            insist("a put", async || kv.put(put(&format!("k{n:02}"), vec![n; MB])).await).await;
        }
        Process(plan)
    }

    fn peak_bytes(&self) -> usize {
        self.status_bytes("VmHWM:")
    }

    pub fn resident_bytes(&self) -> usize {
        self.status_bytes("VmRSS:")
    }

    fn status_bytes(&self, name: &str) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.cluster.pids()[0])).expect("it lives");
        let kib = status.split_whitespace().skip_while(|word| *word != name).nth(1);
        1024 * kib.expect("a size").parse::<usize>().expect("a number")
    }

    async fn reads_in_progress(&self) -> usize {
        let (_, page) = http(self.0.client_ports[0], "GET", "/metrics").await;
        page.lines().find_map(|line| line.strip_prefix("detcd_server_large_reads ")?.parse().ok()).expect("a gauge")
    }

    /// Makes a call on a new connection, and reads only the headers of the response.
    async fn begin(&self, path: &str, content_type: &str, body: Vec<u8>) -> http::Response<tonic::body::Body> {
        let request = http::Request::post(path).header("content-type", content_type);
        let request = request.body(tonic::body::Body::new(axum::body::Body::from(body))).expect("a request");
        let response = self.0.channel(0).await.oneshot(request).await.expect("a response");
        assert!(response.status() == 200 && !response.headers().contains_key("grpc-status"), "{response:?}");
        response
    }

    async fn begin_grpc(&self, method: &str, request: &impl Message) -> http::Response<tonic::body::Body> {
        let body = [&[0][..], &(request.encoded_len() as u32).to_be_bytes(), &request.encode_to_vec()].concat();
        self.begin(&format!("/etcdserverpb.KV/{method}"), "application/grpc", body).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_ranges_stay_within_the_budget_and_hold_up_nobody() {
    if detcd_tests::etcd::lacks_linux("the peak memory of large reads") {
        return;
    }
    let member = Process::with_values(40).await;
    let (before, all) = (member.peak_bytes(), pb::RangeRequest { range_end: "l".into(), ..get("k") });
    let mut unread = Vec::new();
    for _ in 0..24 {
        unread.push(member.begin_grpc("Range", &all).await);
    }
    assert_eq!(member.reads_in_progress().await, 24);
    let mut kv = KvClient::new(member.0.channel(0).await).max_decoding_message_size(usize::MAX);
    let kvs = kv.range(all.clone()).await.expect("a range").into_inner().kvs;
    assert!(kvs.iter().map(|kv| &kv.value[..]).eq((0..40).map(|n| vec![n; MB])));
    let (mut chunks, mut streamed) = (kv.range_stream(all).await.expect("a stream").into_inner(), Vec::new());
    while let Some(chunk) = chunks.message().await.expect("no error") {
        streamed.extend(chunk.range_response.expect("a chunk").kvs);
    }
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    assert!(streamed == kvs && kv.delete_range(delete).await.expect("a deletion").into_inner().prev_kvs == kvs);
    assert!(member.peak_bytes() < before + 200 * MB, "from {before} to {}", member.peak_bytes());
    drop(unread);
    let released = async { while member.reads_in_progress().await > 0 {} };
    tokio::time::timeout(TIMEOUT, released).await.expect("cancelled reads end");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_transaction_with_a_response_of_gigabytes_takes_megabytes() {
    if detcd_tests::etcd::lacks_linux("the peak memory of large reads") {
        return;
    }
    let member = Process::with_values(1).await;
    let before = member.peak_bytes();
    let json = |op: &str, times| format!(r#"{{"success":[{}]}}"#, vec![op; times].join(","));
    let inner = format!(r#"{{"request_txn":{}}}"#, json(r#"{"request_range":{"key":"azAw"}}"#, 64));
    let _gateway = member.begin("/v3/kv/txn", "application/json", json(&inner, 30).into()).await;
    let op = |op| pb::RequestOp { request: Some(op) };
    let txn = |request, times| pb::TxnRequest { success: vec![op(request); times], ..Default::default() };
    let mut request = txn(Op::RequestTxn(txn(Op::RequestRange(get("k00")), 64)), 30);
    let _reading = member.begin_grpc("Txn", &request).await;
    request.success.push(op(Op::RequestPut(put("written", "yes"))));
    let _writing = member.begin_grpc("Txn", &request).await;
    assert_eq!(value(&member.0.channel(0).await, "written").await.as_deref(), Some("yes"));
    assert_eq!(member.reads_in_progress().await, 3);
    assert!(member.peak_bytes() < before + 100 * MB, "from {before} to {}", member.peak_bytes());
}
