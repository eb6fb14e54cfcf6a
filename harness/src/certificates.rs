//! Certificates for tests, made when they run.

use std::path::Path;

use rcgen::{
    CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};

/// Who signs certificates.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// What somebody shows, and the key for it, in PEM.
pub struct Identity {
    /// What is shown.
    pub certificate: String,
    /// What proves it.
    pub key: String,
}

impl Authority {
    /// A new one.
    pub fn new(name: &str) -> Authority {
        let mut own = CertificateParams::default();
        own.distinguished_name.push(DnType::CommonName, name);
        own.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Authority(CertifiedIssuer::self_signed(own, KeyPair::generate().expect("a key")).expect("a certificate"))
    }

    /// A certificate for these hosts and addresses.
    pub fn sign(&self, names: &[&str], edit: impl FnOnce(&mut CertificateParams)) -> Identity {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut wanted = CertificateParams::new(names).expect("good names");
        edit(&mut wanted);
        let key = KeyPair::generate().expect("a key");
        let certificate = wanted.signed_by(&key, &self.0).expect("a certificate").pem();
        Identity { certificate, key: key.serialize_pem() }
    }

    /// One with this common name, and no hosts.
    pub fn name(&self, name: &str) -> Identity {
        self.sign(&[], |wanted| wanted.distinguished_name.push(DnType::CommonName, name))
    }

    /// Its own certificate.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Writes files, and gives the flags for mutual TLS with them: on the side `""` of clients, `"peer-"` of members.
    pub fn flags(&self, folder: &Path, sides: &[&str], shown: &Identity) -> Vec<String> {
        let mut flags: Vec<String> = sides.iter().map(|side| format!("--{side}client-cert-auth")).collect();
        for (flag, text) in
            [("trusted-ca-file", &self.pem()), ("cert-file", &shown.certificate), ("key-file", &shown.key)]
        {
            std::fs::write(folder.join(flag), text).expect("the folder can be written");
            flags.extend(sides.iter().map(|side| format!("--{side}{flag}={}", folder.join(flag).display())));
        }
        flags
    }

    /// A list with this serial number.
    pub fn revoke(&self, serial: u64) -> String {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(serial),
            revocation_time: date_time_ymd(2021, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2021, 1, 1),
            // As old lists count in etcd, they do here.
            next_update: date_time_ymd(2021, 2, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).expect("a list").pem().expect("in PEM")
    }
}
