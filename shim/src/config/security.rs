//! What flags say about certificates and users.

use std::path::Path;
use std::time::Duration;

use super::{Config, ConfigError, names, number, switch, text, u32_of, wrong};
use crate::config::flags::Given;
use crate::config::urls::Url;
use crate::net::tls::{Named, Pair, Suites, TlsConfig, Versions};
use crate::users::{JwtConfig, UsersConfig};

/// The flags for one kind of port.
struct Side {
    /// Where its own certificate is kept, in the data directory.
    folder: &'static str,
    pair: [&'static str; 2],
    auto: &'static str,
    authorities: &'static str,
    wants_certificates: &'static str,
    revoked: &'static str,
    hostnames: &'static str,
    common_names: &'static str,
}

const CLIENTS: Side = Side {
    folder: "fixtures/client",
    pair: ["cert-file", "key-file"],
    auto: "auto-tls",
    authorities: "trusted-ca-file",
    wants_certificates: "client-cert-auth",
    revoked: "client-crl-file",
    hostnames: "client-cert-allowed-hostname",
    common_names: "client-cert-allowed-cn",
};

const MEMBERS: Side = Side {
    folder: "fixtures/peer",
    pair: ["peer-cert-file", "peer-key-file"],
    auto: "peer-auto-tls",
    authorities: "peer-trusted-ca-file",
    wants_certificates: "peer-client-cert-auth",
    revoked: "peer-crl-file",
    hostnames: "peer-cert-allowed-hostname",
    common_names: "peer-cert-allowed-cn",
};

/// TLS at these ports for clients and probes.
pub(super) fn with_clients(given: &Given, data_dir: &Path, urls: &[Url]) -> Result<TlsConfig, ConfigError> {
    CLIENTS.read(given, data_dir, urls)
}

/// TLS at these ports for members, and towards theirs.
pub(super) fn with_members(given: &Given, data_dir: &Path, urls: &[Url]) -> Result<TlsConfig, ConfigError> {
    Ok(TlsConfig {
        shown_as_client: pair(given, ["peer-client-cert-file", "peer-client-key-file"])?,
        checks_origin: !switch(given, "peer-skip-client-san-verification")?,
        ..MEMBERS.read(given, data_dir, urls)?
    })
}

impl Side {
    fn read(&self, given: &Given, data_dir: &Path, urls: &[Url]) -> Result<TlsConfig, ConfigError> {
        let hosts: Vec<String> = urls.iter().filter(|url| url.is_tls()).map(|url| url.server_name().into()).collect();
        let shown = pair(given, self.pair)?;
        let makes_its_own = switch(given, self.auto)? && shown.is_none();
        let own = |name: &str| Named { flag: self.auto, path: data_dir.join(self.folder).join(name) };
        let shown = shown.or_else(|| makes_its_own.then(|| Pair { certificate: own("cert.pem"), key: own("key.pem") }));
        if shown.is_none() && !hosts.is_empty() {
            return Err(wrong(self.pair[0], format!("is required for TLS URLs, unless --{} is set", self.auto)));
        }
        let (hostnames, common_names) = (names(given, self.hostnames), names(given, self.common_names));
        let authorities = file(given, self.authorities);
        let is_choosy = switch(given, self.wants_certificates)? || !hostnames.is_empty() || !common_names.is_empty();
        if is_choosy && authorities.is_none() && !hosts.is_empty() {
            return Err(wrong(self.authorities, "is required to verify the certificates of incoming connections"));
        }
        let versions = Versions::between(text(given, "tls-min-version"), text(given, "tls-max-version"));
        let years = u32_of(number(given, "self-signed-cert-validity", 1, 1_000)?);
        Ok(TlsConfig {
            shown,
            shown_as_client: None,
            authorities,
            revoked: file(given, self.revoked),
            hostnames,
            common_names,
            is_choosy,
            checks_origin: false,
            suites: Suites::parse(text(given, "cipher-suites")).map_err(|error| wrong("cipher-suites", error))?,
            versions: versions
                .ok_or_else(|| wrong("tls-min-version", "must be TLS1.2 or TLS1.3 and not exceed --tls-max-version"))?,
            made_for: makes_its_own.then_some((hosts, years)),
        })
    }
}

fn file(given: &Given, flag: &'static str) -> Option<Named> {
    given.get(flag).filter(|path| !path.is_empty()).map(|path| Named { flag, path: path.into() })
}

fn pair(given: &Given, flags @ [certificate, key]: [&'static str; 2]) -> Result<Option<Pair>, ConfigError> {
    match flags.map(|flag| file(given, flag)) {
        [Some(certificate), Some(key)] => Ok(Some(Pair { certificate, key })),
        [Some(_), None] => Err(wrong(key, format!("is required for TLS with --{certificate}"))),
        [None, Some(_)] => Err(wrong(certificate, format!("is required for TLS with --{key}"))),
        [None, None] => Ok(None),
    }
}

/// How callers are known.
pub(super) fn users(given: &Given) -> Result<UsersConfig, ConfigError> {
    const FLAG: &str = "auth-token";
    let value = text(given, FLAG);
    let jwt = match value.split_once(',').unwrap_or((value, "")) {
        ("simple" | "", "") => None,
        ("jwt", options) => Some(JwtConfig::parse(options).map_err(|what| wrong(FLAG, what))?),
        _ => return Err(wrong(FLAG, "must be simple, or jwt followed by its options")),
    };
    let bcrypt_cost = u32_of(number(given, "bcrypt-cost", 0, u32::MAX.into())?);
    Ok(UsersConfig { jwt, bcrypt_cost, by_certificate: switch(given, CLIENTS.wants_certificates)? })
}

/// 0 stands for etcd's default.
pub(super) fn token_ttl(given: &Given) -> Result<Duration, ConfigError> {
    let seconds = number(given, "auth-token-ttl", 0, u32::MAX.into())?;
    Ok(Duration::from_secs(if seconds == 0 { 300 } else { seconds }))
}

impl Config {
    /// Tells the operator where flags about TLS do less than they seem to.
    pub(crate) fn warn_of_tls(&self) {
        for (tls, urls) in [(&self.tls, &self.listen_client_urls), (&self.peer_tls, &self.listen_peer_urls)] {
            for url in urls
                .iter()
                .filter(|url| !url.is_tls() && (tls.shown.is_some() || tls.authorities.is_some() || tls.is_choosy))
            {
                tracing::warn!(%url, "flags speak of certificates, but this URL has no TLS: anybody may use it");
            }
            if let (Some(Named { flag, .. }), None) = (&tls.revoked, &tls.authorities) {
                tracing::warn!(flag, "without authorities nobody is asked for a certificate, revoked or not");
            }
        }
        if self.peer_tls.authorities.is_none() && self.listen_peer_urls.iter().any(Url::is_tls) {
            tracing::warn!("without --peer-trusted-ca-file, whoever reaches the port for members can act as one");
        }
        if !self.tls.suites.left_out.is_empty() {
            tracing::warn!(
                suites = self.tls.suites.left_out.join(", "),
                "these cipher suites are too weak to be there"
            );
        }
    }
}
