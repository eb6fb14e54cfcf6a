//! Tests which TLS clients are accepted and which are rejected.

use std::path::Path;
use std::sync::Arc;

use rcgen::{CertificateParams, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use super::*;
use detcd_tests::certificates::{Authority, Identity};

/// Returns the status of `/health`, or `None` if either side rejects the other.
async fn ask(port: u16, trusted: &Authority, shown: Option<&Identity>) -> Option<u16> {
    send(port, trusted, shown, http1::Request::http10("GET /health")).await
}

#[expect(deprecated, reason = "as the server")]
async fn send(port: u16, trusted: &Authority, shown: Option<&Identity>, request: http1::Request) -> Option<u16> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(trusted.pem().as_bytes()).expect("a certificate")).expect("a root");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().expect("versions");
    let client = client.with_root_certificates(roots);
    let client = match shown {
        Some(Identity { certificate, key }) => {
            let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).expect("a certificate");
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
            client.with_client_auth_cert(vec![certificate], key).expect("they belong together")
        }
        None => client.with_no_client_auth(),
    };
    let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    let stream = TlsConnector::from(Arc::new(client)).connect(name, stream).await.ok()?;
    Some(exchange(stream, request).await?.status)
}

fn write(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).expect("written");
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_clients_with_a_certificate_that_counts_are_let_in() {
    let (ours, foreign) = (Authority::new("ours"), Authority::new("foreign"));
    let mut plan = Plan::new(1);
    let port = plan.client_ports[0];
    let for_probes = free_port();
    let folder = plan.cluster.folder();
    let server = ours.sign(&["127.0.0.1", "localhost"], |_| {});
    let certificate = write(folder, "server.crt", &server.certificate);
    let key = write(folder, "server.key", &server.key);
    let authorities = write(folder, "ca.crt", &ours.pem());
    let revoked = write(folder, "revoked.crl", &ours.revoke(7));
    plan.more = format!(
        "--listen-client-urls https://127.0.0.1:{port} --advertise-client-urls https://127.0.0.1:{port} \
         --cert-file {certificate} --key-file {key} --trusted-ca-file {authorities} --client-cert-auth \
         --client-crl-file {revoked} --client-cert-allowed-hostname good,127.0.0.1 \
         --listen-metrics-urls https://127.0.0.1:{for_probes}"
    );
    let member = plan.start(0).await;
    ready(&member).await;

    let good = ours.sign(&["127.0.0.1"], |_| {});
    assert_eq!(ask(port, &ours, Some(&good)).await, Some(200));
    let expired = |wanted: &mut CertificateParams| wanted.not_after = date_time_ymd(2020, 1, 1);
    for (why, shown) in [
        ("none", None),
        ("signed by somebody else", Some(foreign.sign(&["127.0.0.1"], |_| {}))),
        ("expired", Some(ours.sign(&["127.0.0.1"], expired))),
        ("revoked", Some(ours.sign(&["127.0.0.1"], |wanted| wanted.serial_number = Some(7.into())))),
        ("another name", Some(ours.sign(&["localhost"], |_| {}))),
        ("another address", Some(ours.sign(&["10.0.0.1"], |_| {}))),
    ] {
        assert_eq!(ask(port, &ours, shown.as_ref()).await, None, "{why}");
        assert_eq!(ask(for_probes, &ours, shown.as_ref()).await, None, "{why}, for probes");
    }
    let elsewhere = ours.sign(&["good", "10.0.0.1"], |_| {});
    assert!(ask(port, &ours, Some(&elsewhere)).await.is_some(), "as with etcd, a client may come from anywhere");
    // A plaintext client gets no response, and blocks nobody.
    let mut plain = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
    plain.write_all(&http1::Request::http10("GET /health").to_bytes()).await.expect("written");
    let mut text = Vec::new();
    let _ = plain.read_to_end(&mut text).await;
    assert!(!text.starts_with(b"HTTP"), "{text:?}");

    // Nor do unfinished handshakes, even if they exceed the port's connection limit.
    let mut begun = Vec::new();
    for _ in 0..200 {
        let mut stream = TcpStream::connect(("127.0.0.1", for_probes)).await.expect("it listens");
        stream.write_all(&[0x16, 3, 1, 2, 0, 1]).await.expect("written");
        begun.push(stream);
    }
    assert!(ask(for_probes, &ours, Some(&good)).await.is_some());
    assert!(begun[0].read_u8().await.is_err(), "the oldest has made way");
    let newest = begun[199].try_read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(newest, Err(std::io::ErrorKind::WouldBlock), "nobody has waited for its time to be over");

    // The server's certificate is replaced while it runs.
    assert_eq!(ask(port, &foreign, Some(&good)).await, None, "the client does not trust the server");
    let next = foreign.sign(&["127.0.0.1"], |_| {});
    write(folder, "server.key", &next.key);
    write(folder, "server.crt", &next.certificate);
    let begun = std::time::Instant::now();
    while ask(port, &foreign, Some(&good)).await.is_none() {
        assert!(begun.elapsed() < TIMEOUT, "the new certificate does not count");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_can_make_its_own_certificate_and_shows_it_again() {
    let mut plan = Plan::new(1);
    let port = plan.client_ports[0];
    plan.more = format!(
        "--auto-tls --listen-client-urls https://127.0.0.1:{port} --advertise-client-urls https://127.0.0.1:{port}"
    );
    let mut certificates = Vec::new();
    for _ in 0..2 {
        let member = plan.start(0).await;
        ready(&member).await;
        let folder = plan.cluster.members()[0].data_dir().join("fixtures/client");
        certificates.push(std::fs::read_to_string(folder.join("cert.pem")).expect("a certificate"));
        assert_eq!(ask(port, &Authority::new("nobody"), None).await, None, "nobody vouches for it");
        stop(member).await;
    }
    assert_eq!(certificates[0], certificates[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_is_named_with_tls_and_without_has_both() {
    let (ours, mut plan) = (Authority::new("ours"), Plan::new(1));
    let port = plan.client_ports[0];
    let flags = ours.flags(plan.cluster.folder(), &[""], &ours.sign(&["127.0.0.1"], |_| {})).join(" ");
    plan.more = format!("{flags} --listen-client-urls https://127.0.0.1:{port},http://127.0.0.1:{port}");
    let member = plan.start(0).await;
    ready(&member).await;
    assert_eq!(value(&plan.channel(0).await, "nothing").await, None);
    assert!(ask(port, &ours, Some(&ours.name("app"))).await.is_some());
    assert_eq!(ask(port, &ours, None).await, None);
    stop(member).await;
}

/// Without the header `Accept`, etcd's gateway took a request for one of the user in the member's own certificate.
#[tokio::test(flavor = "multi_thread")]
async fn no_certificate_names_the_user_of_a_gateway_request_whatever_it_accepts() {
    let (ours, mut plan) = (Authority::new("ours"), Plan::new(1));
    let port = plan.client_ports[0];
    let own = ours.sign(&["127.0.0.1"], |it| it.distinguished_name.push(rcgen::DnType::CommonName, "root"));
    let flags = ours.flags(plan.cluster.folder(), &[""], &own).join(" ");
    plan.more = format!("{flags} --listen-client-urls https://127.0.0.1:{port} --bcrypt-cost 4");
    let member = plan.start(0).await;
    ready(&member).await;
    let nameless = ours.name("");
    let post = async |shown, path: &str, fields, body| {
        send(port, &ours, Some(shown), http1::Request::http10(&format!("POST /v3/{path}")).fields(fields).body(body))
            .await
    };
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
    ] {
        let begun = std::time::Instant::now();
        while post(&nameless, path, "", body).await != Some(200) {
            assert!(begun.elapsed() < TIMEOUT, "{path} fails");
        }
    }
    for (shown, fields) in [&nameless, &own].into_iter().flat_map(|it| [(it, ""), (it, "Accept: */*\r\n")]) {
        assert_eq!(post(shown, "kv/range", fields, r#"{"key":"YQ=="}"#).await, Some(400), "{fields}");
    }
    stop(member).await;
}
