//! Tests the checks that etcd makes only without TLS: the host whitelist, and the limit on pings.

use std::sync::Arc;

use detcd_tests::certificates::Authority;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::*;

async fn plain(port: u16) -> TcpStream {
    TcpStream::connect(("127.0.0.1", port)).await.expect("connected")
}

#[expect(deprecated, reason = "as the server")]
async fn secure(port: u16, ca: &Authority) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).expect("a certificate")).expect("a root");
    let client = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let client = client.with_safe_default_protocol_versions().expect("versions").with_root_certificates(roots);
    let connector = TlsConnector::from(Arc::new(client.with_no_client_auth()));
    connector.connect("127.0.0.1".try_into().expect("an address"), plain(port).await).await.expect("a handshake")
}

/// Returns the status of a request whose host is not in the whitelist.
async fn status(stream: impl AsyncRead + AsyncWrite + Unpin) -> u16 {
    let request = http1::Request::http11("GET /version", "other").field("Connection", "close");
    exchange(stream, request).await.expect("a response").status
}

/// Sends ten pings without a call. Returns whether all are answered, rather than by `too_many_pings`.
async fn answers_pings(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> bool {
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    let pings = [&[0, 0, 8, PING, 0, 0, 0, 0, 0][..], b"anybody?"].concat().repeat(10);
    let greeting = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0, 0, 0, 4, 0, 0, 0, 0, 0], &pings].concat();
    stream.write_all(&greeting).await.expect("written");
    let mut answered = 0;
    while answered < 10 {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.expect("a frame");
        let mut payload = vec![0; head[2].into()];
        stream.read_exact(&mut payload).await.expect("a payload");
        if head[3] == GOAWAY {
            assert!(payload.ends_with(b"too_many_pings"));
            return false;
        }
        answered += usize::from(head[3] == PING);
    }
    true
}

/// The rules are those of etcd's `embed/serve.go`.
#[tokio::test(flavor = "multi_thread")]
async fn with_tls_any_host_is_served_and_pings_are_limited_only_on_a_port_for_grpc() {
    let (mut plan, ca, http_port) = (Plan::new(1), Authority::new("ca"), free_port());
    let (port, identity) = (plan.client_ports[0], ca.sign(&["127.0.0.1"], |_| {}));
    let (certificate, key) = (plan.cluster.folder().join("server.crt"), plan.cluster.folder().join("server.key"));
    std::fs::write(&certificate, identity.certificate).expect("written");
    std::fs::write(&key, identity.key).expect("written");
    plan.more = format!(
        "--listen-client-urls https://127.0.0.1:{port},http://127.0.0.1:{port} --host-whitelist listed \
         --cert-file {} --key-file {}",
        certificate.display(),
        key.display()
    );
    let member = plan.start(0).await;
    assert_eq!([status(plain(port).await).await, status(secure(port, &ca).await).await], [421, 200]);
    assert!(!answers_pings(plain(port).await).await);
    assert!(answers_pings(secure(port, &ca).await).await);
    stop(member).await;

    plan.more += &format!(" --listen-client-http-urls https://127.0.0.1:{http_port}");
    let member = plan.start(0).await;
    assert!(!answers_pings(secure(port, &ca).await).await);
    assert!(answers_pings(secure(http_port, &ca).await).await);
    stop(member).await;
}
