//! Tests the server's side of the console, and `detcd top`. `shim/console/tests/` tests the pages in a browser.

use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use detcd::rpc::kv_client::KvClient;
use detcd::rpc::watch_client::WatchClient;
use detcd_core::proto::etcdserverpb as pb;
use detcd_harness::certificates::Authority;
use detcd_harness::cluster::{Cluster, ClusterOptions, free_port};
use detcd_harness::http1::{Request, Response};
use serde_json::{Value, json};
use tonic::transport::Channel;

const DETCD: &str = env!("CARGO_BIN_EXE_detcd");

/// A member, and the token with which it is called.
struct Session {
    cluster: Cluster,
    port: u16,
    token: Option<String>,
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("an array").iter().map(|row| row[field].clone()).collect()
}

fn wait_for(what: &str, is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(60), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn read_until(stream: &mut BufReader<TcpStream>, end: &str) -> String {
    let (mut text, mut byte) = (String::new(), [0]);
    while !text.ends_with(end) {
        stream.read_exact(&mut byte).expect(&text);
        text.push(byte[0].into());
    }
    text
}

impl Session {
    fn start(flags: &str) -> Session {
        let port = free_port();
        let flags = format!("--bcrypt-cost=4 --listen-client-http-urls=http://127.0.0.1:{port} {flags}");
        let flags = flags.split_whitespace().map(String::from).collect();
        let cluster = Cluster::start(&ClusterOptions { program: DETCD.into(), members: 1, flags }).expect("it starts");
        Session { cluster, port, token: None }
    }

    /// Returns the status, the head in lower case and the body of the response.
    fn http(&self, line: &str, fields: &str, body: &str) -> (u16, String, String) {
        let response = Request::http10(line).fields(fields).body(body).send(self.port);
        (response.status, response.head.to_lowercase(), response.body)
    }

    fn try_call(&self, call: &str, body: Value) -> Result<Value, u16> {
        let token = self.token.as_ref().map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        match self.http(&format!("POST /console/api/{call}"), &(token + "Detcd-Console: 1\r\n"), &body.to_string()) {
            (200, _, body) => Ok(serde_json::from_str(&body).expect("JSON")),
            (status, ..) => Err(status),
        }
    }

    fn call(&self, call: &str, body: Value) -> Value {
        self.try_call(call, body).expect(call)
    }

    fn put(&self, key: impl AsRef<[u8]>, lease: i64) {
        self.call("v3/kv/put", json!({"key": base64(key), "value": base64([7; 1000]), "lease": lease}));
    }

    fn enable_auth(&self, permissions_of_app: &[(&str, &str, &str)]) {
        for name in ["root", "app"] {
            wait_for("users", || self.try_call("v3/auth/role/add", json!({"name": name})).is_ok());
            self.call("v3/auth/user/add", json!({"name": name, "password": "secret"}));
            self.call("v3/auth/user/grant", json!({"user": name, "role": name}));
        }
        for (kind, key, end) in permissions_of_app {
            let perm = json!({"permType": kind, "key": base64(key), "range_end": base64(end)});
            self.call("v3/auth/role/grant", json!({"name": "app", "perm": perm}));
        }
        self.call("v3/auth/enable", json!({}));
    }

    fn log_in(&mut self, name: &str) {
        let response = self.call("v3/auth/authenticate", json!({"name": name, "password": "secret"}));
        self.token = response["token"].as_str().map(String::from);
    }

    /// Sends the head of a call, and leaves its body of `length` bytes to the caller.
    fn begin(&self, call: &str, length: usize) -> BufReader<TcpStream> {
        let request = Request::http11(&format!("POST /console/api/{call}"), "localhost").field("Detcd-Console", 1);
        let request = request.field("Authorization", self.token.as_ref().expect("a token"));
        let mut stream = request.field("Expect", "100-continue").field("Content-Length", length).send_head(self.port);
        assert_eq!(Response::read_head(&mut stream).expect("a response").status, 100);
        stream
    }

    /// Returns the requests and the sent bytes that are attributed to a user.
    fn traffic(&self, user: &str) -> [f64; 2] {
        let load = self.call("load", json!({}));
        let row = load["users"].as_array().expect("rows").iter().find(|row| row["name"] == user).expect("the user");
        let number = |value: &Value| value.as_f64().expect("a number");
        ["requests_per_s", "sent_bytes_per_s"].map(|rate| (number(&row[rate]) * number(&load["window_s"])).round())
    }

    fn top(&self, flags: &str) -> Result<String, String> {
        let mut command = Command::new(DETCD);
        command.arg("top").args(flags.split_whitespace()).env_clear();
        let output = command.env("ETCDCTL_ENDPOINTS", &self.cluster.endpoints()[0]).output().expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }
}

#[test]
fn without_the_flag_there_is_no_console() {
    let member = Session::start("--cors=*");
    assert_eq!(member.http("GET /console/", "", "").0, 404);
    assert_eq!(member.http("POST /v3/kv/put", "Origin: http://other\r\n", r#"{"key":"YQ=="}"#).0, 200);
    assert_eq!(member.try_call("tree", json!({})), Err(404));
    assert_eq!(member.http("POST /console/api/load", "Origin: http://other\r\nDetcd-Console: 1\r\n", "").0, 403);
    assert!(member.top("").expect("it needs no console").contains("Most connections"));
}

#[test]
fn other_sites_can_neither_embed_nor_call_the_console() {
    let member = Session::start("--enable-console --cors=*,http://friend");
    let (status, head, _) = member.http("GET /console/", "Origin: http://friend\r\n", "");
    assert!(status == 403 && !head.contains("access-control"), "{head}");
    let (_, head, _) = member.http("GET /console/", "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: document\r\n", "");
    assert!(head.contains("content-security-policy: default-src 'none'") && head.contains("frame-ancestors 'none'"));
    assert!(!head.contains("unsafe-") && !head.contains("access-control"), "{head}");
    let put = |path, fields: &str| member.http(&format!("POST {path}/kv/put"), fields, r#"{"key":"YQ=="}"#).0;
    for (host, origin, expected) in [
        ("localhost:1", "http://localhost:1", [200, 200]),
        ("[::1]:1", "http://[::1]:1", [200, 200]),
        ("localhost:1", "https://proxy\r\nSec-Fetch-Site: same-origin", [200, 200]),
        ("localhost:1", "http://friend", [403, 200]),
        ("localhost:1", "http://localhost:2", [403, 403]),
        ("localhost:1", "http://localhost:2\r\nSec-Fetch-Site: same-site", [403, 403]),
        ("localhost:1", "http://other\r\nUpgrade: websocket\r\nConnection: upgrade", [403, 403]),
        ("localhost:1", "null", [403, 403]),
        ("rebound:1", "http://rebound:1", [403, 403]),
    ] {
        let fields = format!("Host: {host}\r\nOrigin: {origin}\r\nDetcd-Console: 1\r\n");
        assert_eq!(["/console/api/v3", "/v3"].map(|path| put(path, &fields)), expected, "{fields}");
    }
    assert_eq!(["/console/api/v3", "/v3"].map(|path| put(path, "")), [403, 200]);
}

#[test]
fn a_websocket_library_may_use_any_host_name_but_a_rebound_page_may_not() {
    let member = Session::start("");
    for (origin, agent, expected) in [
        ("http://db:1", "Python/3", 101),
        ("https://db:1", "", 101),
        ("http://db", "", 101),
        ("http://localhost/", "", 101),
        ("http://db:1", "Mozilla/5.0", 403),
        ("http://localhost", "Mozilla/5.0", 403),
        ("http://other", "", 403),
    ] {
        let request = Request::http11("GET /v3/watch", "db:1").field("Origin", origin).field("User-Agent", agent);
        let request = request.fields("Upgrade: websocket\r\nConnection: upgrade\r\nSec-WebSocket-Version: 13\r\n");
        let mut stream = request.field("Sec-WebSocket-Key", base64([0; 16])).send_head(member.port);
        assert_eq!(Response::read_head(&mut stream).expect("a response").status, expected, "{origin} {agent}");
    }
}

/// Contract, "Browser access": the check of the origin stands in front of every route.
#[tokio::test(flavor = "multi_thread")]
async fn another_origin_reaches_no_route_unless_it_is_allowed() {
    for (flag, expected, has_friend) in [
        ("", false, false),
        ("--cors=http://friend", false, true),
        ("--cors=*", true, true),
        ("--enable-console --cors=*,http://friend", false, true),
    ] {
        let member = Session::start(flag);
        for (origin, expected) in [("http://other", expected), ("http://friend", has_friend)] {
            let fields = format!("Host: localhost\r\nOrigin: {origin}\r\nSec-Fetch-Site: cross-site\r\n");
            for line in ["GET /metrics", "GET /health", "GET /debug/vars", "OPTIONS /etcdserverpb.KV/Put"] {
                let (status, head, _) = member.http(line, &fields, "");
                let is_readable = head.contains("access-control-allow-origin");
                assert_eq!((status == 200, is_readable), (expected, expected), "{flag} {origin} {line}");
            }
            let channel = Channel::from_shared(member.cluster.endpoints().remove(0)).expect("a URL").connect_lazy();
            let from_page = |mut request: tonic::Request<()>| {
                request.metadata_mut().insert("origin", origin.parse().expect("ASCII"));
                Ok(request)
            };
            let put = pb::PutRequest { key: origin.into(), ..Default::default() };
            let put = KvClient::with_interceptor(channel.clone(), from_page).put(put).await.map(drop);
            let no_requests = tokio_stream::empty::<pb::WatchRequest>();
            let watch = WatchClient::with_interceptor(channel, from_page).watch(no_requests).await.map(drop);
            for result in [put, watch] {
                let code = result.err().map(|status| status.code());
                assert_eq!(code, (!expected).then_some(tonic::Code::PermissionDenied), "{flag} {origin}");
            }
            let (_, _, found) = member.http("POST /v3/kv/range", "", &json!({"key": base64(origin)}).to_string());
            assert_eq!(found.contains("kvs"), expected, "{flag} {origin}");
        }
        for (dest, expected) in [("document", true), ("iframe", expected), ("script", expected)] {
            let fields = format!("Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: {dest}\r\n");
            assert_eq!(member.http("GET /metrics", &fields, "").0 == 200, expected, "{flag} {dest}");
        }
    }
}

#[test]
fn a_user_sees_only_the_keys_counts_and_leases_that_it_may_read() {
    let mut member = Session::start("--enable-console");
    (1..=4).for_each(|id| drop(member.call("v3/lease/grant", json!({"ID": id, "TTL": 600}))));
    for (key, lease) in [("a/lock/2", 2), ("a/lock/1", 1), ("b/3", 3), ("b/1", 1), ("w/1", 1)] {
        member.put(key, lease);
    }
    member.enable_auth(&[("READ", "a/", "a0"), ("READ", "a/l", "a/m"), ("READ", "b/1", ""), ("WRITE", "w/", "w0")]);
    for call in ["cluster", "charts", "load", "tree", "versions", "leases", "lease", "locks", "lock"] {
        assert_eq!(member.try_call(call, json!({})), Err(400), "{call}");
    }
    member.log_in("app");
    for call in ["charts", "load", "versions", "v3/kv/range", "v3/kv/put"] {
        assert_eq!(member.try_call(call, json!({"key": base64("b/3")})), Err(403), "{call}");
    }
    let [tree, cluster, leases, locks] = ["tree", "cluster", "leases", "locks"].map(|it| member.call(it, json!({})));
    assert_eq!(tree["entries"], json!([{"key": base64("a/"), "count": 2}, {"key": base64("b/"), "count": 1}]));
    assert_eq!(tree["count"], 3);
    let hidden = [&cluster["store"], &cluster["slow"], &cluster["members"][0]["usage"], &leases["leases"][0]["client"]];
    assert_eq!(hidden, [&Value::Null; 4]);
    assert_eq!(column(&leases["leases"], "keys"), json!([[base64("a/lock/1"), base64("b/1")], [base64("a/lock/2")]]));
    assert_eq!(column(&leases["leases"], "key_count"), json!([2, 1]));
    assert_eq!(column(&locks["locks"], "prefix"), json!([base64("a/lock/")]));
    assert_eq!(column(&locks["locks"][0]["contenders"], "id"), json!(["0000000000000002", "0000000000000001"]));
    let lease = |id: &str, from: &str| member.call("lease", json!({"lease": id, "from": base64(from)}));
    assert_eq!(column(&lease("1", "a0")["leases"], "keys"), json!([[base64("b/1")]]));
    assert_eq!(lease("3", "")["leases"], json!([]));
    assert_eq!(member.call("lock", json!({"key": base64("b/")}))["locks"], json!([]));
    assert_eq!((&tree["restricted"], &tree["read_only"]), (&json!(true), &json!("permission")));
    member.log_in("root");
    let leases = &member.call("leases", json!({"lease": "2"}))["leases"];
    assert_eq!(column(leases, "key_count"), json!([1, 1, 0]));
    assert!(leases[0]["client"]["address"].is_string() && leases[0]["left_s"].as_i64() > Some(0), "{leases}");
    member.call("v3/kv/deleterange", json!({"key": base64("b/"), "range_end": base64("b0")}));
    member.log_in("app");
    assert_eq!(
        ["b/1", "b/3"].map(|key| member.call("tree", json!({"key": base64(key)}))["deleted"].take()),
        [true, false]
    );
    member.token = Some("expired.1".into());
    assert_eq!((member.call("session", json!({})), member.try_call("tree", json!({}))), (Value::Null, Err(401)));
}

#[test]
fn the_tree_has_pages_and_the_versions_end_at_the_compaction() {
    let member = Session::start("--enable-console --enable-grpc-gateway=false");
    assert_eq!(member.http("POST /v3/kv/range", "", "").0, 404);
    (0..2).for_each(|_| member.put("k", 0));
    member.call("v3/kv/deleterange", json!({"key": base64("k")}));
    member.put("k", 0);
    let puts: Value = (150..=255).map(|byte| json!({"request_put": {"key": base64([255, byte])}})).collect();
    member.call("v3/kv/txn", json!({"success": puts}));
    for (revision, expected) in [(1, json!([1, 0, 2, 1])), (3, json!([1, 0, 2])), (4, json!([1, 0])), (6, json!([1]))] {
        member.call("v3/kv/compaction", json!({"revision": revision}));
        assert_eq!(column(&member.call("versions", json!({"key": base64("k")}))["versions"], "version"), expected);
    }
    let first = member.call("tree", json!({"key": base64([255])}));
    let last = member.call("tree", json!({"key": base64([255]), "from": first["next"]}));
    assert_eq!((&first["entries"][99]["key"], &last["next"]), (&json!(base64([255, 249])), &Value::Null));
    assert_eq!(column(&last["entries"], "key"), (250..=255).map(|byte| base64([255, byte])).collect::<Value>());
    for (call, body) in [("tree", json!({"key": "?"})), ("tree", json!(1)), ("leases", json!({"lease": "x"}))] {
        assert_eq!(member.try_call(call, body), Err(400));
    }
}

#[test]
fn requests_that_wait_for_their_bodies_block_nobody_and_keep_no_rights() {
    let mut member = Session::start("--enable-console");
    member.enable_auth(&[("READ", "k", "")]);
    member.log_in("app");
    let body = json!({"key": base64("k")}).to_string();
    let waiting = [(); 16].map(|()| member.begin("versions", body.len()));
    member.log_in("root");
    member.call("tree", json!({}));
    member.call("v3/auth/user/revoke", json!({"name": "app", "role": "app"}));
    for mut stream in waiting {
        stream.get_mut().write_all(body.as_bytes()).expect("written");
        assert_eq!(Response::read_head(stream).expect("a response").status, 403);
    }
}

#[test]
fn a_watch_stream_counts_each_creation_for_its_user_and_ends_with_its_password() {
    let mut member = Session::start("--enable-console");
    member.enable_auth(&[("READ", "k", "")]);
    member.log_in("app");
    let body = format!("{}\n", json!({"create_request": {"key": base64("k")}})).repeat(3);
    let mut stream = member.begin("v3/watch", body.len());
    stream.get_mut().write_all(body.as_bytes()).expect("written");
    (0..3).for_each(|_| drop(read_until(&mut stream, "created")));
    let token = member.token.take();
    member.log_in("root");
    member.put("k", 0);
    (0..3).for_each(|_| drop(read_until(&mut stream, "events")));
    member.call("v3/auth/user/changepw", json!({"name": "app", "password": "other"}));
    read_until(&mut stream, "request timed out");
    let [requests, sent] = member.traffic("app");
    assert!(requests == 3.0 && sent > 3000.0, "{requests} requests, {sent} bytes");
    member.token = token;
    assert_eq!(member.call("session", json!({})), Value::Null);
}

#[test]
fn previous_values_and_the_keys_of_a_lease_count_as_sent() {
    let member = Session::start("--enable-console");
    member.call("v3/lease/grant", json!({"ID": 1, "TTL": 600}));
    member.put("key", 1);
    member.call("v3/lease/timetolive", json!({"ID": 1, "keys": true}));
    let put = json!({"key": base64("key"), "value": base64("new"), "prev_kv": true});
    member.call("v3/kv/put", put.clone());
    member.call("v3/kv/txn", json!({"success": [{"request_put": put}]}));
    assert_eq!(member.traffic("")[1], 3.0 + 1003.0 + 6.0);
}

#[test]
fn a_keepalive_of_a_missing_lease_does_not_evict_the_client_of_another() {
    let member = Session::start("--enable-console");
    member.call("v3/lease/grant", json!({"ID": 1, "TTL": 600}));
    // Both IDs have the same slot in the cache.
    member.call("v3/lease/keepalive", json!({"ID": 1 + 16_381}));
    assert!(member.call("leases", json!({}))["leases"][0]["client"]["address"].is_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_watcher_lags_until_it_reads() {
    let member = Session::start("--enable-console");
    let endpoint = Channel::from_shared(member.cluster.endpoints().remove(0)).expect("a URL");
    let mut client = WatchClient::new(endpoint.initial_stream_window_size(1024).connect_lazy());
    let create = pb::WatchCreateRequest { key: "k".into(), start_revision: 1, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut stream = client.watch(tokio_stream::iter([request])).await.expect("a stream").into_inner();
    let lagging = || column(&member.call("load", json!({}))["watchers"], "ranges");
    wait_for("the lag", || {
        member.call("v3/kv/put", json!({"key": base64("k"), "value": base64([7; 20_000])}));
        lagging() == json!([[r#"key:"k""#]])
    });
    let reader = tokio::spawn(async move { while let Ok(Some(_)) = stream.message().await {} });
    wait_for("the end of the lag", || lagging() == json!([]));
    assert!(!reader.is_finished());
}

#[test]
fn top_names_the_load_for_root_by_certificate_or_password() {
    let (authority, folder) = (Authority::new("ours"), tempfile::tempdir().expect("a folder"));
    let tls = authority.flags(folder.path(), &[""], &authority.sign(&["127.0.0.1"], |_| {})).join(" ");
    let mut member = Session::start(&format!("--enable-console {tls}"));
    member.enable_auth(&[("READWRITE", "/a/", "/a0")]);
    member.log_in("app");
    (0..10).for_each(|number| member.put(format!("/a/b/{number}"), 0));
    member.call("v3/kv/range", json!({"key": base64("/a/"), "range_end": base64("/a0")}));
    let top = |name, flags: &str| {
        let (identity, mut flags) = (authority.name(name), flags.to_string());
        for (flag, text) in [("cacert", authority.pem()), ("cert", identity.certificate), ("key", identity.key)] {
            let path = folder.path().join(format!("{name}.{flag}"));
            std::fs::write(&path, text).expect("written");
            flags += &format!(" --{flag}={}", path.display());
        }
        member.top(&flags)
    };
    assert!(top("app", "").expect_err("not root").contains("permission denied"));
    assert!(top("app", "--user root:secret").expect("root").contains(r#"range key:"/a/" range_end:"/a0""#));
    let report = || serde_json::from_str::<Value>(&top("root", "-w json").expect("root")).expect("JSON")[0].take();
    wait_for("the writes", || report()["writes"][1]["prefix"] == "/a/b/");
    let report = report();
    let space = &report["space"]["prefixes"][1];
    assert_eq!((&space["prefix"], &space["versions"]), (&json!("/a/b/"), &json!(10.0)));
    assert_eq!([&report["users"][0]["name"], &report["reads"][0]["client"]["user"]], ["app"; 2]);
    assert_eq!(report["reads"][0]["bytes"], 10_060);
}
