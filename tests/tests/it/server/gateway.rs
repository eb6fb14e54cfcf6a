//! Tests the JSON gateway.

use serde_json::{Value, json};

use super::gateway_transports::{Call, Transport};
use super::*;

/// Makes a call, and returns the status and the JSON of the response.
async fn call(port: u16, path: &str, body: &str) -> (u16, Value) {
    let (code, text) = http_with(port, "POST", path, body).await;
    (code, serde_json::from_str(&text).unwrap_or_else(|error| panic!("{path}: {error}: {text}")))
}

/// Sends a request on a stream in several chunks, as a network may split it, and ends it with a newline.
fn send_in_pieces(stream: &Call, request: &str) {
    let (begin, end) = request.split_at(request.len() / 2);
    [begin, end, "\n"].into_iter().for_each(|piece| stream.send(piece));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_watches_work_with_json_as_well() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let port = plan.client_ports[0];

    let (code, answer) = call(port, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    assert_eq!((code, &answer["header"]["revision"]), (200, &json!("2")));
    for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3//kv/range", "//v3/kv/range"] {
        let (code, answer) = call(port, path, r#"{"key":"Zm9v"}"#).await;
        assert_eq!((code, &answer["kvs"][0]["value"], &answer["count"]), (200, &json!("YmFy"), &json!("1")));
    }

    let mut watching = Call::open(Transport::Http1, port, "watch", "");
    send_in_pieces(&watching, r#"{"create_request":{"key":"Zm9v","start_revision":2}}"#);
    assert_eq!(watching.json().await["result"]["created"], json!(true));
    assert_eq!(watching.json().await["result"]["events"][0]["kv"]["value"], json!("YmFy"));
    send_in_pieces(&watching, r#"{"create_request":{"key":"YQ=="}}"#);
    assert_eq!(watching.json().await["result"]["watch_id"], json!("1"));
    let (_, txn) = call(port, "/v3/kv/txn", r#"{"success":[{"request_put":{"key":"YQ==","value":"Yg=="}}]}"#).await;
    assert_eq!(txn["succeeded"], json!(true));
    assert_eq!(watching.json().await["result"]["watch_id"], json!("1"));

    for (path, body, status, code) in [
        ("/v3/kv/range", "{}", 400, 3),
        ("/v3/kv/range", "nonsense", 400, 3),
        ("/v3/lease/revoke", r#"{"ID":"7"}"#, 404, 5),
        ("/v3/election/leader", r#"{"name":"YQ=="}"#, 500, 2),
        ("/v3/nothing", "{}", 404, 5),
    ] {
        let (actual, answer) = call(port, path, body).await;
        assert_eq!((actual, &answer["code"]), (status, &json!(code)), "{path} {body}: {answer}");
    }
    let (code, _) = http(port, "GET", "/v3/kv/range").await;
    assert_eq!(code, 501);
    let (_, metrics) = http(port, "GET", "/metrics").await;
    let counted = r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV""#;
    let line = metrics.lines().find(|line| line.starts_with(counted)).expect("it is counted like any call");
    assert!(line.ends_with(" 1"), "{line}");
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_does_not_fit_or_does_not_come_is_refused() {
    let mut plan = Plan::new(1);
    plan.more = "--max-request-bytes 1000".into();
    let member = plan.start(0).await;
    ready(&member).await;
    let port = plan.client_ports[0];
    let large = |length: usize| format!(r#"{{"key":"YQ==","value":"{}"}}"#, "AAAA".repeat(length / 3));
    let (code, answer) = call(port, "/v3/kv/put", &large(10_000)).await;
    assert_eq!((code, &answer["message"]), (400, &json!("etcdserver: request is too large")));
    for length in [600_000, 3_000_000, 12_000_000] {
        let (code, answer) = call(port, "/v3/kv/put", &large(length)).await;
        assert_eq!((code, &answer["code"]), (429, &json!(8)), "{answer}");
    }
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_and_foreign_names_can_be_switched_off() {
    let mut plan = Plan::new(1);
    plan.more = "--enable-grpc-gateway=false --host-whitelist localhost".into();
    let member = plan.start(0).await;
    ready(&member).await;
    let (code, _) = http_with(plan.client_ports[0], "POST", "/v3/kv/range", "{}").await;
    assert_eq!(code, 404);
    stop(member).await;
    plan.more = "--host-whitelist example.com".into();
    let member = plan.start(0).await;
    ready(&member).await;
    let (code, text) = http(plan.client_ports[0], "GET", "/health").await;
    assert_eq!(code, 421, "{text}");
    stop(member).await;
}
