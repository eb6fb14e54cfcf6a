//! Drills of the TLS flags (contract, section 4).

// `cipher_suites` requires: 4 --cipher-suites
// `cipher_suites` forbids: 4 --cipher-suites
// `client_certificates` requires: 4 Client certificates
// `client_certificates` forbids: 4 Client certificates
// `peer_cas` requires: 4 Peer certificates
// `peer_cas` forbids: 4 Peer certificates
// `peer_names` requires: 4 Peer certificates
// `peer_names` forbids: 4 Peer certificates
// `server_certificate` requires: 4 Server certificate
// `server_certificate` forbids: 4 Server certificate

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CipherSuite, ClientConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;

use super::cluster::{Members, check_equal, machines};
use crate::clients::peer_port::{MEMBER_LIST, MEMBER_LIST_REQUEST, handshake};
use crate::drills::{Drill, DrillResult, or_retry};
use crate::falsify::observed;
use crate::host::process::SYSTEM_CAS;
use crate::host::tcp::{CLIENT_PORT, METRICS_PORT};
use crate::host::world::{SECOND, address, host_name, sleep};
use crate::pki::{self, CLIENT_HOST, Defect, Key, Subject};
use crate::settings::{KeyKind, ORIGINAL};

const FOR_CLIENTS: &str = "--cert-file=/own.crt --key-file=/own.key";
const FOR_PEERS: &str = "--peer-cert-file=/own.crt --peer-key-file=/own.key";

impl Members {
    /// Gets `/version` from a port of the first machine, whose certificate must be valid for `name`. Returns that
    /// certificate if the request is served.
    async fn fetch_as(&self, name: &str, port: u16, tls: ClientConfig) -> Option<CertificateDer<'static>> {
        let ([machine], name) = (machines(), ServerName::try_from(name.to_string()).expect("a host"));
        let socket = self.clients.open_tcp(machine, port).await?;
        let mut stream = TlsConnector::from(Arc::new(tls)).connect(name, socket).await.ok()?;
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: member\r\n\r\n").await.and(stream.flush().await).ok()?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.ok().filter(|_| status == *b"HTTP/1.1 200")?;
        stream.get_ref().1.peer_certificates()?.first().cloned()
    }

    async fn fetch(&self, port: u16, tls: ClientConfig) -> Option<CertificateDer<'static>> {
        observed("TLS", self.fetch_as(&host_name(machines::<1>()[0]), port, tls).await)
    }

    /// Returns the configuration of a client whose certificate names `host` and `user`.
    fn certified(&self, host: &str, user: Option<&str>, defect: Option<Defect>) -> ClientConfig {
        let subject =
            Subject { host: host.into(), user: user.map(String::from), ..Subject::client(&self.world.settings) };
        self.clients.cluster.ca.client_config(&self.world, Some(self.clients.cluster.ca.issue(&subject, defect)))
    }

    fn anonymous(&self) -> ClientConfig {
        self.clients.cluster.ca.client_config(&self.world, None)
    }

    /// Returns the first certificate in a file of the first machine.
    fn certificate_in(&self, name: &str) -> Option<CertificateDer<'static>> {
        let pem = self.world.lock().machines[machines::<1>()[0]].volume.contents(name)?;
        CertificateDer::from_pem_slice(&pem).ok()
    }
}

/// A member presents the certificate in its files, also after they are replaced, or else one that it has generated.
pub(super) async fn server_certificate(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::with_tls(drill), machines());
    members.start_in_vain(machine, FOR_PEERS, "--cert-file: is required").await?;
    members.provision(machine, "other.key", Key::new(KeyKind::Ed25519, 77).pem());
    let flags = format!("{FOR_PEERS} {FOR_CLIENTS}");
    members.start_in_vain(machine, &format!("{flags} --key-file=/other.key"), "does not match").await?;
    members.start(machine, &flags).await?;
    let presents = async |expected: &CertificateDer<'_>, when: &str| {
        let presented = members.fetch(CLIENT_PORT, members.anonymous()).await;
        ensure!(presented.as_deref() == Some(&expected[..]), "a member presents another certificate, or none, {when}");
        Ok(())
    };
    let first = or_retry(members.certificate_in("own.crt"), "reading a certificate")?;
    presents(&first, "than that of --cert-file").await?;
    let subject = Subject { number: 77, key: KeyKind::Ed25519, host: host_name(machine), user: None };
    let next = members.clients.cluster.ca.issue(&subject, None);
    members.provision(machine, "own.crt", next.chain_pem());
    presents(&first, "while only the certificate has been replaced").await?;
    members.provision(machine, "own.key", next.key.pem());
    presents(&or_retry(members.certificate_in("own.crt"), "reading a certificate")?, "after a replacement").await?;
    let (own, mut generated) = (address(machine, 0).to_string(), None);
    for _ in 0..2 {
        members
            .start(machine, &format!("{FOR_PEERS} --auto-tls --listen-client-urls=https://{own}:{CLIENT_PORT}"))
            .await?;
        generated = generated.or_else(|| members.certificate_in(&format!("data/{ORIGINAL}/fixtures/client/cert.pem")));
        let root = or_retry(generated.clone(), "reading the certificate in fixtures/client")?;
        let presented = members.fetch_as(&own, CLIENT_PORT, pki::client_config(&members.world, root, None, None)).await;
        ensure!(presented == generated, "a member does not present the certificate that --auto-tls has generated");
    }
    let presented = members.fetch_as(&own, CLIENT_PORT, members.anonymous()).await;
    ensure!(presented.is_none(), "the certificate of --auto-tls passes for one of the CA");
    Ok(())
}

/// The client port and an `https` metrics port admit the same clients.
pub(super) async fn client_certificates(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::with_tls(drill), machines());
    let flags = format!(
        "{FOR_PEERS} {FOR_CLIENTS} --trusted-ca-file=/ca.crt --client-crl-file=/ca.crl \
         --listen-metrics-urls=https://0.0.0.0:{METRICS_PORT}"
    );
    for (allowed, admits) in [
        ("", [true, true, true]),
        ("--client-cert-allowed-cn=first,second", [true, false, false]),
        ("--client-cert-allowed-hostname=first.sim,second.sim", [false, true, false]),
    ] {
        members.start(machine, &format!("{flags} {allowed}")).await?;
        let defective = |defect| members.certified("second.sim", Some("second"), Some(defect));
        for (who, tls, is_admitted) in [
            ("a listed Common Name", members.certified(CLIENT_HOST, Some("second"), None), admits[0]),
            ("a listed host", members.certified("second.sim", Some("secon"), None), admits[1]),
            ("no Common Name", members.certified(CLIENT_HOST, None, None), admits[2]),
            ("no certificate", members.anonymous(), false),
            ("a revoked certificate", defective(Defect::Revoked), false),
            ("another CA", defective(Defect::OtherCa), false),
        ] {
            for port in [CLIENT_PORT, METRICS_PORT] {
                let is_served = members.fetch(port, tls.clone()).await.is_some();
                check_equal(&format!("whether port {port} with `{allowed}` admits {who}"), is_served, is_admitted)?;
            }
        }
    }
    Ok(())
}

/// A peer must dial from an address that its certificate names, unless that check is skipped. The others remain.
pub(super) async fn peer_names(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::with_tls(drill), machines());
    let flags = format!("{FOR_PEERS} {FOR_CLIENTS} --peer-trusted-ca-file=/ca.crt --peer-cert-allowed-cn=peer");
    for skips in [false, true] {
        members.start(machine, &format!("{flags} --peer-skip-client-san-verification={skips}")).await?;
        for (host, user, defect, is_admitted) in [
            (CLIENT_HOST, "peer", None, true),
            ("", "peer", None, true),
            ("10.9.9.9", "peer", None, skips),
            (&host_name(machine), "peer", None, skips),
            (CLIENT_HOST, "other", None, false),
            (CLIENT_HOST, "peer", Some(Defect::OtherCa), false),
        ] {
            let tls = members.certified(host, Some(user), defect);
            let answer = observed("peer", handshake(&members.clients, machine, &tls, MEMBER_LIST_REQUEST).await);
            let what = format!("the answer to {:?}, with the skip flag {skips},", (host, user, defect));
            check_equal(&what, answer, is_admitted.then_some(MEMBER_LIST))?;
        }
    }
    Ok(())
}

/// Without a CA file, the system's CAs verify a peer. With `--peer-auto-tls` alone, nothing does.
pub(super) async fn peer_cas(drill: &Drill) -> DrillResult {
    let (members, pair) = (Members::with_tls(drill), machines::<2>());
    let flags = format!("{FOR_CLIENTS} {}", members.listing(&pair));
    pair.iter().for_each(|machine| members.spawn(*machine, &format!("{flags} {FOR_PEERS}")));
    sleep(3 * SECOND / 2).await;
    let has_heard = pair.iter().any(|machine| members.world.lock().machines[*machine].has_heard);
    ensure!(!has_heard, "members accept each other, although the system does not have their CA");
    retry_unless!(!members.logged("unknown authority").is_empty(), "no member says that the CA of its peer is unknown");
    pair.iter().for_each(|machine| members.provision(*machine, SYSTEM_CAS, members.clients.cluster.ca.pem()));
    members.start_pair(&format!("{flags} {FOR_PEERS}")).await?;
    members.start_pair(&format!("{flags} --peer-auto-tls")).await
}

/// A member refuses flags that promise a check which it could not make: `--auto-join` with a peer port that asks for
/// less than the client port, and a CRL without a CA.
pub(super) async fn unsafe_flags(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::with_tls(drill), machines());
    members.provision(machine, "other.crt", pki::Authority::new(102, KeyKind::Ed25519, false).pem());
    let (joins, names) = ("--auto-join --trusted-ca-file=/ca.crt", "--client-cert-allowed-cn=app");
    for (flags, cause) in [
        (joins.into(), "--auto-join: "),
        (format!("{joins} --peer-trusted-ca-file=/ca.crt"), ""),
        (format!("{joins} {names} --peer-trusted-ca-file=/ca.crt"), "--auto-join: "),
        (format!("{joins} {names} --peer-trusted-ca-file=/ca.crt --peer-cert-allowed-cn=member"), ""),
        (format!("{joins} {names} --peer-trusted-ca-file=/other.crt"), ""),
        ("--client-crl-file=/ca.crl".into(), "is required to enforce --client-crl-file"),
        ("--peer-crl-file=/ca.crl".into(), "is required to enforce --peer-crl-file"),
    ] {
        let flags = format!("{FOR_CLIENTS} {FOR_PEERS} {flags}");
        match cause {
            "" => members.start(machine, &flags).await?,
            cause => members.start_in_vain(machine, &flags, cause).await?,
        }
    }
    Ok(())
}

/// A member negotiates only the listed suites. Weak ones are dropped, but cannot be the only ones.
pub(super) async fn cipher_suites(drill: &Drill) -> DrillResult {
    const WEAK: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA";
    // Go and rustls both use IANA's names.
    const ECDSA: [CipherSuite; 3] = [
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ];
    const RSA: [CipherSuite; 3] = [
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ];
    let members = Members::with_tls(drill);
    let [machine] = machines();
    let (key, suites) = if drill.flip(0) { (KeyKind::Rsa, RSA) } else { (KeyKind::Ed25519, ECDSA) };
    let ca = &members.clients.cluster.ca;
    let listed = suites[drill.pick(1, suites.len())];
    let identity = ca.issue(&Subject { number: 77, key, host: host_name(machine), user: None }, None);
    members.provision(machine, "own.crt", identity.chain_pem());
    members.provision(machine, "own.key", identity.key.pem());
    members.start_in_vain(machine, &format!("{FOR_PEERS} {FOR_CLIENTS} --cipher-suites={WEAK}"), "insecure").await?;
    members.start(machine, &format!("{FOR_PEERS} {FOR_CLIENTS} --cipher-suites={WEAK},{listed:?}")).await?;
    ensure!(members.logged(WEAK).iter().any(|line| line.starts_with("WARN")), "{WEAK} is dropped without a warning");
    for suite in suites {
        let tls = pki::client_config(&members.world, ca.certificate(), None, Some(suite));
        let is_served = members.fetch(CLIENT_PORT, tls).await.is_some();
        check_equal(&format!("whether a member with {listed:?} takes {suite:?}"), is_served, suite == listed)?;
    }
    Ok(())
}
