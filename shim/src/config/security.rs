//! Validates the flags for TLS, authentication and encryption at rest.

use std::path::Path;
use std::time::Duration;

use super::cipher_suites::{Suites, Versions};
use super::encryption::{EncryptionConfig, KeySource};
use super::jwt::JwtConfig;
use super::tls::{FlagFile, Pair, TlsConfig};
use super::{Config, ConfigError, duration, invalid, names, number, switch, text, u32_of};
use crate::config::flags::FlagValues;
use crate::os::urls::Url;

/// The flags for one kind of port.
struct Side {
    /// The subdirectory of the data directory for the certificate that auto-TLS generates.
    folder: &'static str,
    pair: [&'static str; 2],
    auto: &'static str,
    trusted_cas: &'static str,
    wants_certificates: &'static str,
    revoked: &'static str,
    hostnames: &'static str,
    common_names: &'static str,
}

const CLIENTS: Side = Side {
    folder: "fixtures/client",
    pair: ["cert-file", "key-file"],
    auto: "auto-tls",
    trusted_cas: "trusted-ca-file",
    wants_certificates: "client-cert-auth",
    revoked: "client-crl-file",
    hostnames: "client-cert-allowed-hostname",
    common_names: "client-cert-allowed-cn",
};

const MEMBERS: Side = Side {
    folder: "fixtures/peer",
    pair: ["peer-cert-file", "peer-key-file"],
    auto: "peer-auto-tls",
    trusted_cas: "peer-trusted-ca-file",
    wants_certificates: "peer-client-cert-auth",
    revoked: "peer-crl-file",
    hostnames: "peer-cert-allowed-hostname",
    common_names: "peer-cert-allowed-cn",
};

/// How often `--encryption-key-file` is read.
const KEY_FILE_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the settings of encryption at rest.
pub(super) fn encryption(given: &FlagValues) -> Result<Option<EncryptionConfig>, ConfigError> {
    const INTERVAL: &str = "encryption-key-command-interval";
    let source = KeySource::of_flags(given.get("encryption-key-file"), given.get("encryption-key-command"));
    let source = source.map_err(|why| invalid("encryption-key-file", why))?;
    let reload_interval = match source {
        Some(KeySource::Command(_)) => duration(given, INTERVAL)?,
        _ if given.get(INTERVAL).is_some() => return Err(invalid(INTERVAL, "requires --encryption-key-command")),
        _ => KEY_FILE_INTERVAL,
    };
    let is_required = switch(given, "encryption-required")?;
    if is_required && source.is_none() {
        return Err(invalid("encryption-required", "requires --encryption-key-file or --encryption-key-command"));
    }
    if source.is_some() && given.get("record").is_some() && given.get("record-public-key").is_none() {
        return Err(invalid("record", "requires --record-public-key on a member with encryption at rest"));
    }
    Ok(source.map(|source| EncryptionConfig { source, reload_interval, is_required }))
}

/// Reads the TLS settings for the client and metrics ports at `urls`.
pub(super) fn with_clients(given: &FlagValues, data_dir: &Path, urls: &[Url]) -> Result<TlsConfig, ConfigError> {
    CLIENTS.read(given, data_dir, urls)
}

/// Reads the TLS settings for the peer ports at `urls` and for outgoing peer connections.
pub(super) fn with_members(given: &FlagValues, data_dir: &Path, urls: &[Url]) -> Result<TlsConfig, ConfigError> {
    Ok(TlsConfig {
        client_identity: pair(given, ["peer-client-cert-file", "peer-client-key-file"])?,
        checks_client_san: !switch(given, "peer-skip-client-san-verification")?,
        ..MEMBERS.read(given, data_dir, urls)?
    })
}

impl Side {
    fn read(&self, given: &FlagValues, data_dir: &Path, urls: &[Url]) -> Result<TlsConfig, ConfigError> {
        let hosts: Vec<String> = urls.iter().filter(|url| url.is_tls()).map(|url| url.server_name().into()).collect();
        let identity = pair(given, self.pair)?;
        let makes_its_own = switch(given, self.auto)? && identity.is_none();
        let own = |name: &str| FlagFile { flag: self.auto, path: data_dir.join(self.folder).join(name) };
        let identity =
            identity.or_else(|| makes_its_own.then(|| Pair { certificate: own("cert.pem"), key: own("key.pem") }));
        if identity.is_none() && !hosts.is_empty() {
            return Err(invalid(self.pair[0], format!("is required for TLS URLs, unless --{} is set", self.auto)));
        }
        let (hostnames, common_names) = (names(given, self.hostnames), names(given, self.common_names));
        let trusted_cas = file(given, self.trusted_cas);
        let requires_client_cert =
            switch(given, self.wants_certificates)? || !hostnames.is_empty() || !common_names.is_empty();
        if requires_client_cert && trusted_cas.is_none() && !hosts.is_empty() {
            return Err(invalid(self.trusted_cas, "is required to verify the certificates of incoming connections"));
        }
        let revoked = file(given, self.revoked);
        if revoked.is_some() && trusted_cas.is_none() && !hosts.is_empty() {
            return Err(invalid(self.trusted_cas, format!("is required to enforce --{}", self.revoked)));
        }
        let versions = Versions::between(text(given, "tls-min-version"), text(given, "tls-max-version"));
        let years = u32_of(number(given, "self-signed-cert-validity", 1, 1_000)?);
        Ok(TlsConfig {
            identity,
            client_identity: None,
            trusted_cas,
            revoked,
            hostnames,
            common_names,
            requires_client_cert,
            checks_client_san: false,
            takes_any_server: false,
            suites: Suites::parse(text(given, "cipher-suites")).map_err(|error| invalid("cipher-suites", error))?,
            versions: versions.ok_or_else(|| {
                invalid("tls-min-version", "must be TLS1.2 or TLS1.3 and not exceed --tls-max-version")
            })?,
            auto_tls: makes_its_own.then_some((hosts, years)),
        })
    }
}

fn file(given: &FlagValues, flag: &'static str) -> Option<FlagFile> {
    given.get(flag).filter(|path| !path.is_empty()).map(|path| FlagFile { flag, path: path.into() })
}

fn pair(given: &FlagValues, flags @ [certificate, key]: [&'static str; 2]) -> Result<Option<Pair>, ConfigError> {
    match flags.map(|flag| file(given, flag)) {
        [Some(certificate), Some(key)] => Ok(Some(Pair { certificate, key })),
        [Some(_), None] => Err(invalid(key, format!("is required for TLS with --{certificate}"))),
        [None, Some(_)] => Err(invalid(certificate, format!("is required for TLS with --{key}"))),
        [None, None] => Ok(None),
    }
}

/// Reads the authentication settings, and adds the options that have no effect to `adjustments`.
pub(super) fn users(given: &FlagValues, adjustments: &mut Vec<super::Adjustment>) -> Result<UsersConfig, ConfigError> {
    const FLAG: &str = "auth-token";
    let value = text(given, FLAG);
    let jwt = match value.split_once(',').unwrap_or((value, "")) {
        ("simple" | "", _) => None,
        ("jwt", options) => Some(JwtConfig::parse(options).map_err(|what| invalid(FLAG, what))?),
        _ => return Err(invalid(FLAG, "must be simple, or jwt followed by its options")),
    };
    let warnings = jwt.iter().flat_map(|jwt| &jwt.warnings);
    adjustments.extend(warnings.map(|why| super::Adjustment { flag: FLAG, why: why.clone() }));
    let bcrypt_cost = u32_of(number(given, "bcrypt-cost", 0, u32::MAX.into())?);
    Ok(UsersConfig { jwt, bcrypt_cost, by_certificate: switch(given, CLIENTS.wants_certificates)? })
}

/// Reads `--auth-token-ttl`. 0 selects etcd's default of 300 seconds.
pub(super) fn token_ttl(given: &FlagValues) -> Result<Duration, ConfigError> {
    let seconds = number(given, "auth-token-ttl", 0, u32::MAX.into())?;
    Ok(Duration::from_secs(if seconds == 0 { 300 } else { seconds }))
}

/// What a connection to the peer port proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerProof {
    /// Less than a connection to the client port.
    Nothing,
    /// As much as a connection to the client port.
    Client,
    /// A certificate that only members have.
    Member,
}

impl Config {
    /// Returns what a process has proved by connecting to the peer port. It reads the CA files.
    pub(crate) fn peer_proof(&self) -> PeerProof {
        let has_names = |tls: &TlsConfig| !tls.hostnames.is_empty() || !tls.common_names.is_empty();
        let is_verified = self.listen_peer_urls.iter().all(Url::is_tls) && self.peer_tls.trusted_cas.is_some();
        let verifies_clients = self.listen_client_urls.iter().any(Url::is_tls) && self.tls.trusted_cas.is_some();
        if is_verified && (has_names(&self.peer_tls) || !self.peer_tls.trusts_a_ca_of(&self.tls)) {
            PeerProof::Member
        } else if !verifies_clients || is_verified && !has_names(&self.tls) {
            PeerProof::Client
        } else {
            PeerProof::Nothing
        }
    }

    /// Refuses `--auto-join` if it would add a process that could not even connect as a client.
    pub(super) fn check_auto_join(&self) -> Result<(), ConfigError> {
        if self.adds_itself && self.stateful_set.is_none() && self.peer_proof() == PeerProof::Nothing {
            let why = "would add a member without the certificate that clients need; use only https peer URLs, with \
                       --peer-trusted-ca-file, and with --peer-cert-allowed-hostname if clients have the same CA";
            return Err(invalid("auto-join", why));
        }
        Ok(())
    }

    /// Logs a warning for each TLS setting that gives less protection than it appears to.
    pub(crate) fn warn_of_tls(&self) {
        for (tls, urls) in [(&self.tls, &self.listen_client_urls), (&self.peer_tls, &self.listen_peer_urls)] {
            for url in urls.iter().filter(|url| {
                !url.is_tls() && (tls.identity.is_some() || tls.trusted_cas.is_some() || tls.requires_client_cert)
            }) {
                tracing::warn!(%url, "certificates are configured, but this URL accepts anyone without TLS; use https");
            }
        }
        if self.peer_tls.trusted_cas.is_none() && self.listen_peer_urls.iter().any(Url::is_tls) {
            tracing::warn!(
                "peer certificates are not verified, so anyone can act as a member; set --peer-trusted-ca-file"
            );
        }
        if !self.tls.suites.left_out.is_empty() {
            tracing::warn!(
                suites = self.tls.suites.left_out.join(", "),
                "ignoring insecure cipher suites; remove them from --cipher-suites"
            );
        }
    }
}

/// The authentication settings.
#[derive(Clone, Debug, Default)]
pub struct UsersConfig {
    /// The JWT settings, or `None` to use simple tokens.
    pub jwt: Option<JwtConfig>,
    /// The bcrypt cost for new password hashes.
    pub bcrypt_cost: u32,
    /// Whether a client certificate's Common Name identifies the user (`--client-cert-auth`).
    pub by_certificate: bool,
}

/// The wildcard that allows every host or origin.
pub(crate) const ALL: &str = "*";

/// The hosts and origins allowed in plain HTTP requests. `*` in a list allows all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The accepted values of the `Host` header, without a port.
    pub hosts: Vec<String>,
    /// The origins (scheme, host and port) that CORS allows to read responses.
    pub origins: Vec<String>,
}

impl Default for Access {
    fn default() -> Access {
        Access { hosts: vec![ALL.into()], origins: Vec::new() }
    }
}
