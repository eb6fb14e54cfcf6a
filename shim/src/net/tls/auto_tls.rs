//! Generates the self-signed certificates of `--auto-tls` and `--peer-auto-tls`. They protect against eavesdropping,
//! but authenticate nobody.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use rcgen::{CertificateParams, KeyPair};

/// How many days a year has here.
const YEAR_DAYS: i64 = 365;

/// Writes a self-signed certificate for `hosts`, valid for `years`, and its private key, unless both files exist.
pub fn make(certificate: &Path, key: &Path, hosts: &[String], years: u32) -> io::Result<()> {
    if certificate.exists() && key.exists() {
        return Ok(());
    }
    let mut wanted = CertificateParams::new(hosts).map_err(io::Error::other)?;
    wanted.not_before = time::OffsetDateTime::now_utc();
    wanted.not_after = wanted.not_before + time::Duration::days(YEAR_DAYS * i64::from(years));
    let pair = KeyPair::generate().map_err(io::Error::other)?;
    let made = wanted.self_signed(&pair).map_err(io::Error::other)?;
    for (path, text) in [(key, pair.serialize_pem()), (certificate, made.pem())] {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().expect("they lie in a folder"))?;
        // Only the owner may read the key.
        let draft = path.with_extension("tmp");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        file.write_all(text.as_bytes())?;
        // Half a file after a loss of power would end every later start.
        file.sync_all()?;
        fs::rename(draft, path)?;
    }
    Ok(())
}
