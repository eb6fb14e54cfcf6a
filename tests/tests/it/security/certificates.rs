//! Tests peer certificates, and client certificates that identify users (contract, section 4).

use detcd_tests::certificates::{Authority, Identity};
use rcgen::{CertificateParams, DnType, date_time_ymd};
use tonic::transport::{self, Certificate, ClientTlsConfig};

use super::*;

/// Returns a TLS channel to the first member.
fn secured(cluster: &Cluster, trusted: &Authority, Identity { certificate, key }: Identity) -> Channel {
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(trusted.pem()));
    let tls = tls.identity(transport::Identity::from_pem(certificate, key));
    Channel::from_shared(cluster.endpoints().remove(0)).expect("a URL").tls_config(tls).expect("TLS").connect_lazy()
}

#[test]
fn a_member_is_accepted_only_with_a_valid_certificate_and_at_once_when_it_gets_one() {
    let (ours, foreign) = (Authority::new("ours"), Authority::new("foreign"));
    let member = |by: &Authority, host, edit: fn(&mut CertificateParams)| {
        by.sign(&[host], |wanted| {
            wanted.distinguished_name.push(DnType::CommonName, "member");
            edit(wanted);
        })
    };
    let [common, own] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let (good, list) = (member(&ours, "127.0.0.1", |_| {}), common.path().join("revoked"));
    std::fs::write(&list, ours.revoke(7)).expect("written");
    let mut flags = ours.flags(common.path(), &["peer-"], &good);
    flags.extend(["--peer-cert-allowed-cn=member".into(), format!("--peer-crl-file={}", list.display())]);
    let mut cluster = prepare(3, &flags);
    let wrong = [
        (member(&foreign, "127.0.0.1", |_| {}), ["unknown authority"; 2]),
        (member(&ours, "127.0.0.1", |wanted| wanted.not_after = date_time_ymd(2020, 1, 1)), ["expired"; 2]),
        (
            member(&ours, "127.0.0.1", |wanted| wanted.serial_number = Some(7.into())),
            ["certificate revoked (CN=member, serial 07)"; 2],
        ),
        (ours.sign(&["127.0.0.1"], |_| {}), ["none of the allowed"; 2]),
        (member(&ours, "192.0.2.1", |_| {}), ["valid for 192.0.2.1, not 127.0.0.1"; 2]),
    ];
    let give = |shown: &Identity| ours.flags(own.path(), &["peer-"], shown);
    cluster.set_arguments(2, [cluster.members()[2].arguments(), &give(&wrong[0].0)].concat());
    (0..3).for_each(|place| cluster.launch(place).expect("it starts"));
    cluster.wait_ready(0).expect("two are a quorum");
    // The value is larger than a socket buffer.
    let large = pb::PutRequest { key: "large".into(), value: vec![7; 1 << 20].into(), ..Default::default() };
    block_on(async {
        for _ in 0..12 {
            KvClient::new(channel(&cluster, 0)).put(large.clone()).await.expect("the two go on");
        }
    });
    for (shown, reasons) in &wrong {
        give(shown);
        for (way, why) in
            ["rejected connection on peer endpoint", "cannot connect to a member"].into_iter().zip(reasons)
        {
            wait_for(why, || cluster.members()[0].log().lines().any(|line| line.contains(way) && line.contains(why)));
        }
        assert!(!cluster.members()[2].log().contains("established TCP streaming connection"), "{reasons:?}");
    }
    give(&good);
    cluster.wait_ready(2).expect("it needs no restart");
    let range = pb::RangeRequest { key: "large".into(), ..Default::default() };
    let found = block_on(async { KvClient::new(channel(&cluster, 2)).range(range).await }).expect("it has caught up");
    assert!(found.get_ref().kvs[0].value == large.value);
}

#[test]
fn a_common_name_is_a_user_unless_there_is_a_token() {
    let (ours, folder) = (Authority::new("ours"), tempfile::tempdir().expect("a folder"));
    let cluster = start(1, &ours.flags(folder.path(), &[""], &ours.sign(&["127.0.0.1"], |_| {})));
    block_on(async {
        let [root, app, unknown, nameless] =
            ["root", "app", "stranger", ""].map(|name| secured(&cluster, &ours, ours.name(name)));
        set_up(&root).await;
        let token = log_in(&nameless, "app", PASSWORD).await.expect("a token");
        for (channel, token, key, expected) in [
            (&root, "", "any", Code::Ok),
            (&app, "", "app/key", Code::Ok),
            (&app, "", "any", Code::PermissionDenied),
            (&unknown, "", "app/key", Code::PermissionDenied),
            (&nameless, "", "app/key", Code::InvalidArgument),
            (&root, &token, "any", Code::PermissionDenied),
            (&root, "forged", "any", Code::Unauthenticated),
        ] {
            assert_eq!(put(channel, token, key).await, expected, "{key}");
        }
    });
    if openssl(folder.path(), "version") {
        let response = dial(&cluster, &ours.name("root"), "", "POST /v3/auth/user/list");
        assert!(response.contains("400 Bad Request") && response.contains("CommonName of client"), "{response}");
        let is_logged =
            |line: &str| ["audit: refused", r#""root""#, "/v3/auth/user/list"].iter().all(|it| line.contains(it));
        wait_for("the audit line", || cluster.members()[0].log().lines().any(is_logged));
    }
}

/// By default, `openssl` creates CA certificates and, up to its version 3.1, X.509 version 1 certificates.
#[test]
fn the_default_certificates_of_openssl_are_accepted_as_by_etcd() {
    let Some(ctl) = etcd::etcdctl("certificates of openssl") else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let new = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let own = "-x509 -subj /CN=own -addext subjectAltName=IP:127.0.0.1";
    let sign = |name, by, days| {
        format!("x509 -req -in app.csr -CA {by}.crt -CAkey {by}.key -set_serial 1 -days {days} -out {name}.crt")
    };
    let making = [
        format!("{new} {own} -keyout own.key -out own.crt"),
        format!("{new} {own} -keyout twin.key -out twin.crt"),
        format!("{new} -subj /CN=app -keyout app.key -out app.csr"),
        sign("app", "own", 1),
        sign("foreign", "twin", 1),
        sign("expired", "own", 0),
    ];
    if !making.iter().all(|words| openssl(folder.path(), words)) {
        return;
    }
    std::thread::sleep(Duration::from_secs(1));
    for version in ["TLS1.2", "TLS1.3"] {
        let files = [("cert", "crt"), ("key", "key"), ("trusted-ca", "crt")];
        let side = |side| files.map(|(flag, end)| format!("--{side}{flag}-file={}/own.{end}", folder.path().display()));
        let cluster = start(2, &[&side("")[..], &side("peer-"), &[format!("--tls-max-version={version}")]].concat());
        for (certificate, key, counts) in [
            ("own", "own", true),
            ("app", "app", true),
            ("twin", "twin", false),
            ("foreign", "app", false),
            ("expired", "app", false),
        ] {
            let (url, timeout) = (&cluster.endpoints()[0], if counts { "30s" } else { "500ms" });
            let words = format!("get key --cacert own.crt --cert {certificate}.crt --key {key}.key --endpoints {url}");
            let mut asking = Command::new(&ctl);
            asking.args(words.split(' ')).args(["--command-timeout", timeout, "--dial-timeout", timeout]);
            assert_eq!(
                asking.current_dir(&folder).output().expect("it starts").status.success(),
                counts,
                "{certificate}"
            );
        }
    }
}

#[test]
fn members_can_make_their_own_certificates() {
    let cluster = start(2, &["--peer-auto-tls".into()]);
    assert!(cluster.members().iter().all(|member| member.peer_url().starts_with("https://")));
    assert_eq!(block_on(async { put(&channel(&cluster, 0), "", "key").await }), Code::Ok);
}

#[test]
fn a_member_may_dial_with_another_certificate_whose_names_are_checked_as_flags_say() {
    let (ours, folder) = (Authority::new("ours"), tempfile::tempdir().expect("a folder"));
    let mut flags = ours.flags(folder.path(), &["peer-"], &ours.sign(&["127.0.0.1", "listens"], |_| {}));
    let Identity { certificate, key } = ours.sign(&["127.0.0.9"], |_| {});
    for (flag, text) in [("peer-client-cert-file", certificate), ("peer-client-key-file", key)] {
        std::fs::write(folder.path().join(flag), text).expect("written");
        flags.push(format!("--{flag}={}", folder.path().join(flag).display()));
    }
    let with = |names: &str, skips: bool| {
        let more =
            [format!("--peer-cert-allowed-hostname={names}"), format!("--peer-skip-client-san-verification={skips}")];
        [&flags[..], &more].concat()
    };
    let cluster = start(2, &with("listens,127.0.0.9", true));
    assert_eq!(block_on(async { put(&channel(&cluster, 0), "", "key").await }), Code::Ok);
    for (flags, why) in [(with("listens", true), "none of the allowed"), (with("", false), "not 127.0.0.1")] {
        let mut cluster = prepare(2, &flags);
        (0..2).for_each(|place| cluster.launch(place).expect("it starts"));
        wait_for(why, || cluster.members()[0].log().contains(why));
    }
}

/// Sends `request` through `openssl` with this certificate and these options. Returns the response, which is empty if
/// the handshake is rejected.
fn dial(cluster: &Cluster, shown: &Identity, options: &str, request: &str) -> String {
    let [identity, asked] = ["identity", "asked"].map(|name| cluster.folder().join(name));
    std::fs::write(&identity, format!("{}{}", shown.certificate, shown.key)).expect("written");
    std::fs::write(&asked, detcd_tests::http1::Request::http10(request).body("{}").to_bytes()).expect("written");
    let mut command = Command::new("openssl");
    command.args(["s_client", "-quiet", "-connect", &cluster.endpoints()[0]["https://".len()..], "-cert"]);
    command.arg(identity).args(options.split_whitespace()).stdin(std::fs::File::open(asked).expect("it is there"));
    String::from_utf8_lossy(&command.output().expect("it starts").stdout).into_owned()
}

#[test]
fn clients_need_a_version_a_suite_and_a_common_name_that_flags_allow() {
    let (ours, folder) = (Authority::new("ours"), tempfile::tempdir().expect("a folder"));
    if !openssl(folder.path(), "version") {
        return;
    }
    let flags = ours.flags(folder.path(), &[""], &ours.sign(&["127.0.0.1"], |_| {}));
    let suite = "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
    let [wide, narrow] = [256, 128].map(|bits| format!("-tls1_2 -cipher ECDHE-ECDSA-AES{bits}-GCM-SHA{}", bits + 128));
    for (flag, good, bad) in [
        ("--tls-min-version=TLS1.3", ("app", "-tls1_3"), ("app", "-tls1_2")),
        ("--tls-max-version=TLS1.2", ("app", "-tls1_2"), ("app", "-tls1_3")),
        (suite, ("app", &wide), ("app", &narrow)),
        ("--client-cert-allowed-cn=one,app", ("app", ""), ("other", "")),
    ] {
        let cluster = start(1, &[&flags[..], &[flag.into()]].concat());
        let response = [good, bad].map(|(name, options)| dial(&cluster, &ours.name(name), options, "GET /version"));
        assert!(response[0].contains("200 OK") && response[1].is_empty(), "{flag}: {response:?}");
    }
}

#[test]
fn a_file_that_cannot_be_used_holds_back_no_other() {
    let (ours, folder) = (Authority::new("ours"), tempfile::tempdir().expect("a folder"));
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("written");
    write("revoked", &ours.revoke(1));
    let mut flags = ours.flags(folder.path(), &[""], &ours.sign(&["127.0.0.1"], |_| {}));
    flags.push(format!("--client-crl-file={}", folder.path().join("revoked").display()));
    let cluster = start(1, &flags);
    let is_let_in = |by: &Authority, serial: u64| {
        let shown = by.sign(&[], |wanted| wanted.serial_number = Some(serial.into()));
        block_on(async { put(&secured(&cluster, &ours, shown), "", "key").await }) == Code::Ok
    };
    write("key-file", "");
    assert!(is_let_in(&ours, 7), "the former key goes on");
    write("revoked", &ours.revoke(7));
    assert_eq!([7, 8].map(|serial| is_let_in(&ours, serial)), [false, true]);

    let next = Authority::new("next");
    assert!(!is_let_in(&next, 8));
    write("revoked", "cut off");
    write("trusted-ca-file", &(ours.pem() + &next.pem()));
    assert_eq!([7, 8].map(|serial| is_let_in(&next, serial)), [false, true], "the former list goes on");
    for flag in ["--key-file: ", "--client-crl-file: "] {
        wait_for(flag, || cluster.members()[0].log().contains(flag));
    }
}

#[test]
fn handshakes_that_never_end_keep_out_neither_clients_nor_members() {
    let (ours, folder) = (Authority::new("ours"), tempfile::tempdir().expect("a folder"));
    let shown = ours.sign(&["127.0.0.1"], |_| {});
    let mut cluster = prepare(2, &ours.flags(folder.path(), &["", "peer-"], &shown));
    cluster.launch(0).expect("it starts");
    let mut begun = Vec::new();
    // More connections than the peer port admits at once.
    for (url, count) in [(cluster.members()[0].peer_url(), 300), (cluster.members()[0].client_url(), 100)] {
        let connect = || std::net::TcpStream::connect(&url["https://".len()..]);
        wait_for("the port", || connect().is_ok());
        for _ in 0..count {
            let mut stream = connect().expect("it listens");
            std::io::Write::write_all(&mut stream, &[0x16, 3, 1, 2, 0, 1]).expect("written");
            begun.push(stream);
        }
    }
    cluster.restart(1).expect("the two find each other");
    assert_eq!(block_on(async { put(&secured(&cluster, &ours, shown), "", "key").await }), Code::Ok);
}
