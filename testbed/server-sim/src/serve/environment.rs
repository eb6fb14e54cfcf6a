//! The environment variables and files by which a program finds its cluster.

use std::io;

use detcd_scenarios::usage::UsageError;
use tempfile::TempDir;

use super::args::ServeArgs;
use super::control;
use super::ports::Ports;
use crate::pki::{Authority, Subject};
use crate::settings::Settings;

pub(super) struct Environment {
    pub variables: Vec<(&'static str, String)>,
    _certificates: Option<TempDir>,
}

impl Environment {
    /// The endpoints are those of the `founders`, without the members that steps may add.
    pub fn new(
        args: &ServeArgs,
        settings: &Settings,
        ports: &Ports,
        founders: usize,
        seed: u64,
    ) -> Result<Environment, UsageError> {
        let url = |address| format!("{}://{address}", settings.scheme());
        let endpoints = Vec::from_iter(settings.real_addresses[..founders].iter().map(url)).join(",");
        let mut variables = vec![
            ("ETCD_ENDPOINTS", endpoints.clone()),
            ("ETCDCTL_ENDPOINTS", endpoints),
            (control::VARIABLE, format!("http://{}", ports.control_address())),
            ("DETCD_SEED", seed.to_string()),
        ];
        if let Some(user) = args.user.first() {
            variables.extend(["DETCD_USER", "ETCDCTL_USER"].map(|it| (it, format!("{}:{}", user.name, user.password))));
        }
        let certificates = settings.has_tls.then(|| write_certificates(settings, &mut variables)).transpose();
        let _certificates =
            certificates.map_err(|error| UsageError(format!("failed to write the certificates: {error}")))?;
        variables.retain(|(name, _)| !args.no_etcdctl_env || !name.starts_with("ETCDCTL_"));
        Ok(Environment { variables, _certificates })
    }
}

fn write_certificates(settings: &Settings, variables: &mut Vec<(&str, String)>) -> io::Result<TempDir> {
    let (directory, ca) = (tempfile::tempdir()?, Authority::for_real_clients());
    let client = ca.issue(&Subject::client(settings), None);
    let files = [
        ("ca.crt", ca.pem(), ["DETCD_CACERT", "ETCDCTL_CACERT"]),
        ("client.crt", client.chain_pem(), ["DETCD_CERT", "ETCDCTL_CERT"]),
        ("client.key", client.key.pem(), ["DETCD_KEY", "ETCDCTL_KEY"]),
    ];
    for (name, pem, names) in files.into_iter().take(if settings.requires_client_certs { 3 } else { 1 }) {
        let path = directory.path().join(name);
        std::fs::write(&path, pem)?;
        variables.extend(names.map(|name| (name, path.display().to_string())));
    }
    Ok(directory)
}
