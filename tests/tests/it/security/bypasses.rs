//! Tests a way around the permissions that releases of etcd have had. `server/tls.rs` has the one of its gateway.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use detcd_tests::http1;
use serde_json::json;

use super::*;

/// Posts to the gateway, and returns the response's body.
fn post(cluster: &Cluster, token: &str, path: &str, body: &serde_json::Value) -> String {
    let request = http1::Request::http10(&format!("POST /v3/{path}")).body(&body.to_string());
    request.field("Authorization", token).send(cluster.members()[0].client_port()).body
}

fn with_protected_key() -> (Cluster, String) {
    let cluster = start(1, &[]);
    let token = block_on(async {
        let channel = channel(&cluster, 0);
        assert_eq!(put(&channel, "", "other").await, Code::Ok);
        set_up(&channel).await;
        log_in(&channel, "app", PASSWORD).await.expect("the password is right")
    });
    (cluster, token)
}

/// An empty `range_end` means one key, whether it is absent or encoded. etcd took the latter for all keys from `key`.
#[test]
fn an_empty_range_end_selects_one_key_and_needs_its_permission() {
    let (cluster, token) = with_protected_key();
    for (key, is_allowed) in [("app/", true), ("other", false)] {
        let range = json!({"key": BASE64_STANDARD.encode(key), "range_end": ""});
        let compare = json!({"key": range["key"], "range_end": "", "target": "VERSION", "version": 0});
        for (path, body) in [
            ("kv/range", range.clone()),
            ("kv/deleterange", range.clone()),
            ("kv/txn", json!({"success": [{"request_range": range}, {"request_delete_range": range}]})),
            ("kv/txn", json!({"compare": [compare]})),
        ] {
            let response = post(&cluster, &token, path, &body);
            assert_eq!(!response.contains("permission denied"), is_allowed, "{body}: {response}");
            assert!(!response.contains("kvs") && !response.contains("deleted"), "{body}: {response}");
        }
    }
}
