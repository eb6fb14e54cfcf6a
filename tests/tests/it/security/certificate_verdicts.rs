//! Compares detcd's verdicts on generated certificates with a real etcd's, and tests `detcd check-certs`.

use detcd_tests::certificates::Authority;
use detcd_tests::cluster::free_port;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};

use super::*;

/// `DETCD_CERTIFICATES` sets the number of chains, and `DETCD_CERTIFICATES_SEED` the seed. The generator is the Go
/// program in `tests/etcd/certificates`, because Go can present keys that rustls cannot.
#[test]
fn generated_certificates_and_key_files_get_the_verdicts_of_etcd() {
    let Some(etcd) = etcd::peer("certificates as etcd judges them") else { return };
    let Some(program) = etcd::program("certificates") else {
        return etcd::skipped("the Go program `certificates` was not found; `.ci/run packages` builds it");
    };
    let mut command = Command::new(program);
    for (flag, server) in [("-etcd", etcd), ("-detcd", launch::detcd())] {
        command.arg(flag).arg(std::path::absolute(server).expect("a path"));
    }
    command.arg("-ports").arg([(); 4].map(|()| free_port().to_string()).join(","));
    for (flag, variable) in [("-cases", "DETCD_CERTIFICATES"), ("-seed", "DETCD_CERTIFICATES_SEED")] {
        command.args(std::env::var(variable).map(|value| format!("{flag}={value}")));
    }
    let output = command.output().expect("it starts");
    let report = String::from_utf8_lossy(&output.stdout);
    println!("{report}");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for kind in ["client", "connecting peer", "listening peer", "own certificate and key"] {
        for verdict in ["accept", "reject"] {
            assert!(report.contains(&format!("{kind}: both {verdict}")), "no {kind} that both {verdict}");
        }
    }
}

/// Runs `detcd check-certs` in `folder`, for a member with a TLS peer URL, and returns its exit status and output.
fn check_certs(folder: &Path, flags: &[String], more: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(launch::detcd());
    command.arg("check-certs").env("ETCD_INITIAL_ADVERTISE_PEER_URLS", "https://one.etcd:2380");
    let output = command.args(flags).args(more).current_dir(folder).output().expect("it starts");
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

#[test]
fn check_certs_names_what_would_lock_out_a_member_or_a_client() {
    let (ours, folder) = (Authority::new("ours"), tempfile::tempdir().expect("a folder"));
    let check = |host, edit: fn(&mut CertificateParams), more: &[&str]| {
        check_certs(folder.path(), &ours.flags(folder.path(), &["", "peer-"], &ours.sign(&[host], edit)), more)
    };
    for (name, by) in [("app", &ours), ("forged", &Authority::new("foreign"))] {
        std::fs::write(folder.path().join(name), by.name(name).certificate).expect("written");
    }
    let (status, text) = check("*.etcd", |_| {}, &["--client", "app", "--peer=app"]);
    assert_eq!((status, text.lines().filter(|line| line.starts_with("ok ")).count()), (Some(0), 5), "{text}");

    let server_only = |own: &mut CertificateParams| own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for ((status, text), expected) in [
        (
            check("two.etcd", |_| {}, &[]),
            "https://one.etcd:2380: x509: certificate is valid for two.etcd, not one.etcd",
        ),
        (check("*.etcd", server_only, &[]), "as a connecting peer: x509: certificate specifies an incompatible key"),
        (
            check("*.etcd", |own| own.not_after = date_time_ymd(2020, 1, 1), &[]),
            "its key: x509: certificate has expired",
        ),
        (check("*.etcd", |_| {}, &["--client=app", "--client=forged"]), "the issuer CN=foreign"),
        (check("*.etcd", |_| {}, &["--peer=missing"]), "missing: No such file"),
        (check("*.etcd", |_| {}, &["--peer-cert-allowed-cn=member"]), "none of the allowed Common Names: member"),
        (check("*.etcd", |_| {}, &["--key-file=app"]), "--key-file: app: found a certificate rather than"),
    ] {
        assert_eq!(status, Some(1), "{text}");
        assert!(text.lines().any(|line| line.starts_with("FAILED ") && line.contains(expected)), "{expected}: {text}");
    }
    for (more, expected) in [("--peer-auto-tls", "no certificates to check"), ("--client=app", "--trusted-ca-file")] {
        let (status, text) = check_certs(folder.path(), &[], &[more]);
        assert!(status == Some(1) && text.contains(expected), "{text}");
    }
    assert!(!folder.path().join("default.etcd").exists(), "it writes nothing");
}
