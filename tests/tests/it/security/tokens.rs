//! Passwords and tokens (contract, section 1.6).

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use detcd_tests::cluster::image;
use detcd_tests::http1;
use detcd_tests::rpc::watch_client::WatchClient;
use serde_json::Value;

use super::*;

/// Returns the head and the body of the response.
fn http(cluster: &Cluster, line: &str, token: &str, body: &str) -> String {
    let request = http1::Request::http10(line).field("Authorization", token).body(body);
    let response = request.send(cluster.members()[0].client_port());
    response.head + &response.body
}

async fn change_password(channel: &Channel, token: &str, name: &str) -> Code {
    let request =
        pb::AuthUserChangePasswordRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
    let answer = AuthClient::new(channel.clone()).user_change_password(with(token, request)).await;
    answer.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[test]
fn a_simple_token_is_good_on_every_member_and_after_kills_until_the_password_changes() {
    let mut cluster = start(3, &["--snapshot-count=3".into()]);
    let token = block_on(async {
        set_up(&channel(&cluster, 0)).await;
        let token = log_in(&channel(&cluster, 1), "app", PASSWORD).await.expect("a token");
        assert_eq!(put(&channel(&cluster, 2), &token, "app/key").await, Code::Ok);
        token
    });
    (0..3).for_each(|place| cluster.kill(place));
    cluster.start_all().expect("they have their data");
    block_on(async {
        let [one, other] = [0, 1].map(|place| channel(&cluster, place));
        assert_eq!(put(&one, &token, "app/key").await, Code::Ok);
        assert_eq!(put(&one, &format!("{token}0"), "app/key").await, Code::Unauthenticated);
        let root = log_in(&one, "root", PASSWORD).await.expect("a token");
        assert_eq!(change_password(&other, &root, "app").await, Code::Ok);
        assert_eq!(put(&one, &token, "app/key").await, Code::Unauthenticated);
        assert_eq!(put(&one, &root, "any").await, Code::Ok, "the tokens of others stay");
    });
}

#[test]
fn an_audit_finds_each_refusal_and_change_and_nobody_finds_a_secret() {
    let flags = ["--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns", "--metrics=extensive"];
    let mut cluster = start(1, &flags.map(String::from));
    let token = block_on(async {
        let channel = channel(&cluster, 0);
        set_up(&channel).await;
        for name in ["app", "nobody"] {
            assert_eq!(log_in(&channel, name, &PASSWORD.repeat(2)).await, Err(Code::InvalidArgument));
        }
        let token = log_in(&channel, "app", PASSWORD).await.expect("a token");
        assert_eq!(put(&channel, &token, "other").await, Code::PermissionDenied);
        assert_eq!(put(&channel, &format!("{token}1"), "app/").await, Code::Unauthenticated);
        assert_eq!(change_password(&channel, &token, "root").await, Code::PermissionDenied);
        let root = log_in(&channel, "root", PASSWORD).await.expect("a token");
        let long = pb::AuthUserAddRequest { name: "long".into(), password: PASSWORD.repeat(6), ..Default::default() };
        AuthClient::new(channel.clone()).user_add(with(&root, long)).await.expect_err("bcrypt takes 72 bytes");
        let create = pb::WatchCreateRequest { key: "app/".into(), range_end: "\0".into(), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let response = WatchClient::new(channel).watch(with(&token, tokio_stream::iter([request]))).await;
        let response = response.expect("a stream").into_inner().message().await.expect("no error").expect("a response");
        assert_eq!(response.cancel_reason, "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
        token
    });
    assert!(http(&cluster, "POST /v3/kv/range", &token, r#"{"key":"YXBwLw=="}"#).contains("200 OK"));
    assert!(http(&cluster, "POST /v3/cluster/member/remove", &token, r#"{"ID":255}"#).contains("403 Forbidden"));
    assert!(http(&cluster, "GET /readyz", "", "").contains("200 OK"), "probes need no user");
    let responses = [
        http(&cluster, "POST /v3/auth/authenticate", "", &format!("{PASSWORD:?}")),
        http(&cluster, "GET /metrics", "", ""),
    ];
    cluster.terminate(0).expect("it stops");

    let log = cluster.members()[0].log();
    let lines = log.lines().filter(|line| line.contains("audit: ")).map(|line| {
        let line: Value = serde_json::from_str(line).expect("JSON");
        assert!(line["from"].as_str().is_some_and(|from| from.starts_with("127.0.0.1:")), "{line}");
        ["msg", "user", "call", "what"].map(|field| line[field].as_str().unwrap_or_default()).join("|")
    });
    let expected = [
        "audit: changed||role_grant_permission|role app, READWRITE on keys from app/ before app0",
        "audit: changed||auth_enable|",
        "audit: login failed|app|authenticate|",
        "audit: login failed|nobody|authenticate|",
        "audit: refused|app|put|key other",
        "audit: refused||put|key app/",
        "audit: refused|app|user_change_password|user root",
        "audit: not changed|root|user_add|user long",
        "audit: refused|app|watch|keys from app/ on",
        "audit: refused|app|member_remove|member ff",
    ];
    assert_eq!(lines.skip(6).collect::<Vec<_>>(), expected);
    let files = image(cluster.folder()).expect("it can be read");
    let files = files.values().map(|bytes| String::from_utf8_lossy(&bytes[..bytes.len().min(1 << 20)]).into_owned());
    for text in files.chain(responses) {
        for secret in [PASSWORD, &token[..16], VALUE] {
            assert!(!text.contains(secret), "{secret}");
        }
    }
}

#[test]
fn signed_tokens_are_valid_with_each_method_here_and_in_etcd_unless_forged_or_stale() {
    let folder = tempfile::tempdir().expect("a folder");
    let rsa = "genrsa -out key 2048";
    let peer = etcd::peer("signed tokens of etcd");
    for (method, making) in [
        ("RS256", rsa),
        ("PS256", rsa),
        ("ES256", "ecparam -genkey -noout -name prime256v1 -out key"),
        ("ES512", "ecparam -genkey -noout -name secp521r1 -out key"),
        ("EdDSA", "genpkey -algorithm ed25519 -out key"),
        ("HS256", rsa),
    ] {
        if !openssl(folder.path(), making) || !openssl(folder.path(), "pkey -in key -pubout -out public") {
            return;
        }
        let token_flag = format!(
            "--auth-token=jwt,sign-method={method},priv-key={0}/key,pub-key={0}/public",
            folder.path().display()
        );
        let flags = vec![token_flag, "--bcrypt-cost=4".into()];
        let ours = start(1, &flags);
        let theirs = peer
            .clone()
            .map(|program| Cluster::start(&ClusterOptions { program, members: 1, flags }).expect("it comes up"));
        block_on(async {
            let here = channel(&ours, 0);
            set_up(&here).await;
            let token = log_in(&here, "app", PASSWORD).await.expect("a token");
            let root = log_in(&here, "root", PASSWORD).await.expect("a token");
            assert_eq!(
                [put(&here, &token, "app/").await, put(&here, &token, "b").await],
                [Code::Ok, Code::PermissionDenied]
            );
            if let Some(there) = theirs.as_ref().map(|theirs| channel(theirs, 0)) {
                set_up(&there).await;
                let other = log_in(&there, "app", PASSWORD).await.expect("a token");
                assert_eq!(
                    [put(&there, &token, "app/").await, put(&here, &other, "app/").await],
                    [Code::Ok; 2],
                    "{method}"
                );
            }
            let [parts, of_root] = [&token, &root].map(|token| token.split('.').collect::<Vec<_>>());
            let unsigned = BASE64.encode(r#"{"alg":"none"}"#);
            for forged in
                [[parts[0], of_root[1], parts[2]], [&unsigned, of_root[1], ""], [parts[0], parts[1], ""], [""; 3]]
            {
                assert_eq!(put(&here, &forged.join("."), "app/").await, Code::Unauthenticated, "{method}");
            }
            assert_eq!(change_password(&here, &root, "app").await, Code::Ok);
            assert_eq!(put(&here, &token, "app/").await, Code::InvalidArgument, "it is stale");
            assert_eq!(change_password(&here, &root, "root").await, Code::Ok, "root manages on with a stale one");
            assert_eq!(
                change_password(&here, &root, "root").await,
                Code::InvalidArgument,
                "but not of a former password"
            );
        });
    }
    let flag = format!("--auth-token=jwt,sign-method=RS256,priv-key={}/key,ttl=0s", folder.path().display());
    let cluster = start(1, &[flag]);
    block_on(async {
        let here = channel(&cluster, 0);
        set_up(&here).await;
        let expired = log_in(&here, "root", PASSWORD).await.expect("a token");
        assert_eq!(put(&here, &expired, "key").await, Code::Unauthenticated);
    });
}

#[test]
fn others_are_served_and_log_in_during_a_flood_of_logins() {
    let cluster = start(1, &["--bcrypt-cost=10".into()]);
    block_on(async {
        let (calm, flooded) = (channel(&cluster, 0), channel(&cluster, 0));
        set_up(&calm).await;
        let mut flood = tokio::task::JoinSet::new();
        for channel in std::iter::repeat_n(flooded, 3_000) {
            flood.spawn(async move { log_in(&channel, "root", "a guess").await });
        }
        while flood.join_next().await.expect("some are too many").expect("no panic") != Err(Code::Unknown) {}
        let token = log_in(&calm, "app", PASSWORD).await.expect("a token");
        assert_eq!(put(&calm, &token, "app/key").await, Code::Ok);
        while let Some(ended) = flood.try_join_next() {
            assert!(ended.expect("no panic").is_err());
        }
        assert!(!flood.is_empty(), "nobody has waited for its end");
    });
}

#[test]
fn a_lock_waiter_that_loses_its_token_leaves_no_key() {
    let cluster = start(1, &[]);
    let [root, app] = block_on(async {
        let channel = channel(&cluster, 0);
        set_up(&channel).await;
        [log_in(&channel, "root", PASSWORD).await, log_in(&channel, "app", PASSWORD).await].map(Result::unwrap)
    });
    let lock = |token: &str| http(&cluster, "POST /v3/lock/lock", token, r#"{"name":"YXBw"}"#);
    let keys = || http(&cluster, "POST /v3/kv/range", &root, r#"{"key":"AA==","range_end":"AA=="}"#);
    let owned = lock(&root);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| lock(&app));
        wait_for("the second to enter", || keys().contains(r#""count":"2""#));
        assert_eq!(block_on(async { change_password(&channel(&cluster, 0), &root, "app").await }), Code::Ok);
        http(&cluster, "POST /v3/lock/unlock", &root, owned.split_once("\r\n\r\n").expect("a body").1);
        assert!(waiting.join().expect("it is answered").contains("invalid auth token"));
    });
    assert!(keys().contains("200 OK") && !keys().contains("kvs"), "{}", keys());
}

#[test]
fn an_unauthenticated_client_cannot_use_up_the_streams_of_others() {
    let cluster = start(1, &[]);
    block_on(async {
        let channel = channel(&cluster, 0);
        set_up(&channel).await;
        let token = log_in(&channel, "app", PASSWORD).await.expect("a token");
        let watch = async |token: &str| {
            let create = pb::WatchCreateRequest { key: "app/".into(), ..Default::default() };
            let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
            let requests = with(token, tokio_stream::iter([pb::WatchRequest { request_union }]));
            let mut stream = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
            Ok::<_, tonic::Status>((stream.message().await?.expect("a response").canceled, stream))
        };
        let mut held = Vec::new();
        for token in ["", "forged"].repeat(512) {
            held.push(watch(token).await.expect("a stream"));
        }
        assert!(held.iter().all(|(is_refused, _)| *is_refused));
        assert_eq!(watch("").await.expect_err("it is one too many").message(), "etcdserver: too many requests");
        assert!(!watch(&token).await.expect("a user has one").0);
        held.clear();
        let begun = Instant::now();
        while watch("").await.is_err() {
            assert!(begun.elapsed() < Duration::from_secs(60), "their places come free");
        }
    });
}
