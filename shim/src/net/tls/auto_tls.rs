//! Generates the self-signed certificates of `--auto-tls` and `--peer-auto-tls`. They protect against eavesdropping,
//! but authenticate nobody.

use std::io;
use std::path::Path;

use rcgen::{CertificateParams, KeyPair};

use crate::os::durable;
use crate::os::fs::fs;
use crate::os::host::wall_clock;

/// The number of days in a year of a certificate's validity.
const YEAR_DAYS: i64 = 365;

/// Writes a self-signed certificate for `hosts`, valid for `years`, and its private key, unless both files exist.
pub fn make(certificate: &Path, key: &Path, hosts: &[String], years: u32) -> io::Result<()> {
    if !fs().exists(certificate) || !fs().exists(key) {
        generate(certificate, key, hosts, years)?;
    }
    durable::sync_ancestors(certificate)
}

fn generate(certificate: &Path, key: &Path, hosts: &[String], years: u32) -> io::Result<()> {
    let mut wanted = CertificateParams::new(hosts).map_err(io::Error::other)?;
    wanted.not_before = time::OffsetDateTime::UNIX_EPOCH + wall_clock();
    wanted.not_after = wanted.not_before + time::Duration::days(YEAR_DAYS * i64::from(years));
    let pair = KeyPair::generate().map_err(io::Error::other)?;
    let made = wanted.self_signed(&pair).map_err(io::Error::other)?;
    fs().create_dir_all(key.parent().expect("a file is in a directory"))?;
    // Write the key first. A certificate left without its key could be paired with a different key after a second
    // interrupted start.
    durable::replace(key, pair.serialize_pem().as_bytes())?;
    durable::replace(certificate, made.pem().as_bytes())
}
