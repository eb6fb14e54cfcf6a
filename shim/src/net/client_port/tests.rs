//! Tests ALPN on a TLS port, before and after the member starts to accept gRPC requests.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use detcd_wire::grpc::Status;
use detcd_wire::{Answers, Body, Call, Manners, Memory, Messages, Method};
use http_body_util::{BodyExt, Empty};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::*;
use crate::config::tls::{FlagFile, Pair, TlsConfig};
use crate::net::tls::{Tls, provider};
use crate::os::host::Listener;

/// A service that answers probes. The test controls whether it accepts gRPC calls.
struct Probed(Arc<AtomicBool>);

impl Service for Probed {
    fn find(&self, path: &[u8]) -> Result<Method, Status> {
        Err(Status::unknown_method(path, false))
    }

    fn one(&self, _: Call, _: Bytes) -> Answers {
        unreachable!("there is no method")
    }

    fn many(&self, _: Call, _: Messages) -> Answers {
        unreachable!("there is no method")
    }

    fn plain(&self, _: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static {
        std::future::ready(http::Response::new(Body::new(Empty::new().map_err(|never| match never {}))))
    }

    fn takes_calls(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[tokio::test]
async fn a_probe_that_would_take_http_2_is_answered_before_there_are_calls() {
    let (host, folder) = (Host::start(), tempfile::tempdir().expect("a folder"));
    let own = rcgen::generate_simple_self_signed(["localhost".to_string()]).expect("a certificate");
    let file = |flag, text: String| {
        std::fs::write(folder.path().join(flag), text).expect("written");
        FlagFile { flag, path: folder.path().join(flag) }
    };
    let (certificate, key) = (file("cert-file", own.cert.pem()), file("key-file", own.signing_key.serialize_pem()));
    let config = TlsConfig { identity: Some(Pair { certificate, key }), ..TlsConfig::default() };
    let acceptor = Acceptor::Tls(Tls::new(host.clone(), config).expect("the files are good"));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let (takes_calls, (_stop, stopping)) = (Arc::new(AtomicBool::new(false)), watch::channel(false));
    let server = Server::new(Probed(Arc::clone(&takes_calls)), 1 << 10, Manners::default(), Memory::new(1 << 20));
    let ports = vec![Port { listener: Listener::Network(listener), acceptor }];
    let _tasks = all(&host, ports, &[], Arc::new(server), connections(64).0, Arc::default(), &stopping);

    let dial = async |offered: &[&str]| {
        let mut roots = RootCertStore::empty();
        roots.add(own.cert.der().clone()).expect("it is good");
        let client = ClientConfig::builder_with_provider(provider().into()).with_safe_default_protocol_versions();
        let mut client = client.expect("they fit").with_root_certificates(roots).with_no_client_auth();
        client.alpn_protocols = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
        let (stream, name) = (TcpStream::connect(address).await.expect("open"), "localhost".try_into());
        TlsConnector::from(Arc::new(client)).connect(name.expect("a name"), stream).await.expect("keys are agreed")
    };
    let mut probe = dial(&["h2", "http/1.1"]).await;
    assert_eq!(probe.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    probe.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await.expect("written");
    let mut answer = String::new();
    probe.read_to_string(&mut answer).await.expect("the connection ends with the answer");
    assert!(answer.starts_with("HTTP/1.1 200 OK") && answer.contains("Connection: close"), "{answer}");

    let mut caller = dial(&["h2"]).await;
    caller.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("written");
    assert!(caller.read_u8().await.is_err(), "a client of gRPC hears nothing, and goes elsewhere");

    takes_calls.store(true, Ordering::Relaxed);
    assert_eq!(dial(&["h2", "http/1.1"]).await.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
}
