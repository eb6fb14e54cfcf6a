//! `detcd check-certs`: tries a member's certificates with this version's rules, without starting the member.
//!
//! It opens no socket and writes no file, so it can run beside a running member, of detcd or of etcd.

use std::path::PathBuf;

pub use crate::config::arguments::CheckCerts;
use crate::config::tls::{FlagFile, TlsConfig};
use crate::config::{Config, config_file};
use crate::net::tls::Trial;
use crate::pki::x509::Role;

/// The result of `detcd check-certs`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// One line for each check.
    pub text: String,
    /// The number of checks that failed.
    pub failures: usize,
}

/// Loads the member's TLS files, verifies its peer certificates as a peer with the same flags would, and verifies the
/// given certificates as the member would.
///
/// # Errors
/// Returns a one-line message if the flags are invalid, or name nothing to check against. A rejected certificate is not
/// an error: it is described in the result.
pub fn check_certs(args: &CheckCerts) -> Result<Checked, String> {
    let given = config_file::resolve(args.given.clone()).map_err(|error| error.to_string())?;
    let config = Config::new(&given).map_err(|error| error.to_string())?;
    for (files, tls, flag, ca_flag) in [
        (&args.clients, &config.tls, "client", "trusted-ca-file"),
        (&args.peers, &config.peer_tls, "peer", "peer-trusted-ca-file"),
    ] {
        if !files.is_empty() && tls.trusted_cas.is_none() {
            return Err(format!("--{flag}: without --{ca_flag}, the member asks for no certificate"));
        }
    }
    let mut checked = Checked::default();
    if let Some(trial) = checked.load(&config.tls) {
        if let Some(file) = own_certificate(&config.tls) {
            checked.add(file, "with its key", Trial::check_validity(file));
        }
        checked.add_connecting(&trial, "client", &args.clients);
    }
    if let Some(trial) = checked.load(&config.peer_tls) {
        checked.add_own_peer_certificates(&trial, &config);
        checked.add_connecting(&trial, "peer", &args.peers);
    }
    if checked.text.is_empty() {
        return Err("no certificates to check; pass the member's flags, environment or --config-file".into());
    }
    Ok(checked)
}

/// Returns the certificate that the operator gave the member, as opposed to one that auto-TLS generates.
fn own_certificate(tls: &TlsConfig) -> Option<&FlagFile> {
    tls.identity.as_ref().filter(|_| tls.auto_tls.is_none()).map(|pair| &pair.certificate)
}

impl Checked {
    fn load(&mut self, tls: &TlsConfig) -> Option<Trial> {
        Trial::new(tls).map_err(|errors| errors.iter().for_each(|error| self.add_failure(&error.to_string()))).ok()
    }

    fn add_own_peer_certificates(&mut self, trial: &Trial, config: &Config) {
        let (tls, urls) = (&config.peer_tls, config.advertised_peer_urls());
        if let Some(file) = own_certificate(tls) {
            for url in urls.iter().filter(|url| url.is_tls()) {
                let verdict = trial.verify(file, Role::Server, Some(url.server_name()));
                self.add(file, &format!("as the peer at {url}"), verdict);
            }
            if !urls.iter().any(|url| url.is_tls()) {
                self.add(file, "as a listening peer, host not checked", trial.verify(file, Role::Server, None));
            }
        }
        let connecting = tls.client_identity.as_ref().map(|pair| &pair.certificate).or(own_certificate(tls));
        if let (Some(file), Some(_)) = (connecting, &tls.trusted_cas) {
            self.add(file, "as a connecting peer", trial.verify(file, Role::Client, None));
        }
    }

    fn add_connecting(&mut self, trial: &Trial, flag: &'static str, paths: &[PathBuf]) {
        for file in paths.iter().map(|path| FlagFile { flag, path: path.clone() }) {
            self.add(&file, &format!("as a connecting {flag}"), trial.verify(&file, Role::Client, None));
        }
    }

    fn add(&mut self, file: &FlagFile, usage: &str, verdict: Result<String, String>) {
        let what = format!("--{} {} {usage}", file.flag, file.path.display());
        match verdict {
            Ok(description) => self.text += &format!("ok      {what}: {description}\n"),
            Err(cause) => self.add_failure(&format!("{what}: {cause}")),
        }
    }

    fn add_failure(&mut self, line: &str) {
        self.text += &format!("FAILED  {line}\n");
        self.failures += 1;
    }
}
