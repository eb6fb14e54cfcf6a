//! Generates CAs, certificates and revocation lists at run time, for tests and benchmarks.

use std::path::Path;

use rcgen::{
    CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};

/// A self-signed certificate authority (CA).
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its private key.
pub struct Identity {
    /// The certificate, in PEM format.
    pub certificate: String,
    /// The private key, in PEM format.
    pub key: String,
}

impl Authority {
    /// Creates a CA with the common name `name` and a new key.
    pub fn new(name: &str) -> Authority {
        let mut own = CertificateParams::default();
        own.distinguished_name.push(DnType::CommonName, name);
        own.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Authority(CertifiedIssuer::self_signed(own, KeyPair::generate().expect("a key")).expect("a certificate"))
    }

    /// Issues a certificate for the given host names and IP addresses. `edit` can change its parameters before signing.
    pub fn sign(&self, names: &[&str], edit: impl FnOnce(&mut CertificateParams)) -> Identity {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut wanted = CertificateParams::new(names).expect("good names");
        edit(&mut wanted);
        let key = KeyPair::generate().expect("a key");
        let certificate = wanted.signed_by(&key, &self.0).expect("a certificate").pem();
        Identity { certificate, key: key.serialize_pem() }
    }

    /// Issues a certificate with the common name `name` and no subject alternative names.
    pub fn name(&self, name: &str) -> Identity {
        self.sign(&[], |wanted| wanted.distinguished_name.push(DnType::CommonName, name))
    }

    /// Returns the CA certificate in PEM format.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Writes the CA certificate and `identity` to `directory`, and returns the server flags that enable mutual TLS
    /// with them. `prefixes` selects the listeners: `""` for clients, `"peer-"` for peers.
    pub fn flags(&self, directory: &Path, prefixes: &[&str], identity: &Identity) -> Vec<String> {
        let mut flags: Vec<String> = prefixes.iter().map(|prefix| format!("--{prefix}client-cert-auth")).collect();
        for (flag, text) in
            [("trusted-ca-file", &self.pem()), ("cert-file", &identity.certificate), ("key-file", &identity.key)]
        {
            std::fs::write(directory.join(flag), text).expect("the directory can be written");
            flags.extend(prefixes.iter().map(|prefix| format!("--{prefix}{flag}={}", directory.join(flag).display())));
        }
        flags
    }

    /// Returns a certificate revocation list (CRL), in PEM format, that revokes the certificate with this serial
    /// number.
    pub fn revoke(&self, serial: u64) -> String {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(serial),
            revocation_time: date_time_ymd(2021, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2021, 1, 1),
            // etcd also honours a revocation list that is out of date.
            next_update: date_time_ymd(2021, 2, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).expect("a list").pem().expect("in PEM")
    }
}
