//! Validates the flags of a standby.

use std::path::PathBuf;
use std::time::Duration;

use super::arguments::ClientFlags;
use super::flags::FlagValues;
use super::{Config, ConfigError, duration, invalid, more_urls, switch};
use crate::os::urls::Url;

const SOURCE: &str = "standby-of";
const COMPARE_INTERVAL: &str = "standby-compare-interval";
const PASSWORD_FILE: &str = "standby-password-file";
const TAKEOVER_URLS: &str = "takeover-listen-urls";

/// The flags that have no effect without `--standby-of`.
const DEPENDENT: [&str; 8] = [
    "standby-user",
    "standby-password",
    PASSWORD_FILE,
    "standby-cacert",
    "standby-cert",
    "standby-key",
    COMPARE_INTERVAL,
    TAKEOVER_URLS,
];

/// The settings of a member that follows another cluster until it is promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyConfig {
    /// How to reach the source.
    pub source: ClientFlags,
    /// The file with the user's password, which is read for each connection.
    pub password_file: Option<PathBuf>,
    /// The time between two comparisons of the hashes.
    pub compare_interval: Duration,
    /// Whether that time grows with the duration of a hash, because the operator has not chosen it.
    pub paces_comparisons: bool,
    /// The client URLs on which the member listens from the drain of a takeover on.
    pub takeover_urls: Vec<Url>,
}

impl StandbyConfig {
    pub(super) fn new(given: &FlagValues, has_data: bool) -> Result<Option<StandbyConfig>, ConfigError> {
        let Some(endpoints) = given.get(SOURCE) else {
            let stray = DEPENDENT.into_iter().find(|flag| given.get(flag).is_some());
            return stray.map_or(Ok(None), |flag| Err(invalid(flag, "requires --standby-of")));
        };
        let excluded = ["restore-from", "auth-passwords-dir", "discovery-srv", "discovery-token"];
        if let Some(flag) = excluded.into_iter().find(|flag| given.get(flag).is_some()) {
            return Err(invalid(SOURCE, format!("cannot be combined with --{flag}")));
        } else if !has_data && given.get("wal-dir").is_some() {
            return Err(invalid(SOURCE, "cannot seed a member with --wal-dir; add that flag after the seed"));
        } else if !has_data && switch(given, "hold-cluster-version")? {
            return Err(invalid(SOURCE, "needs cluster version 7; remove --hold-cluster-version"));
        }
        let compare_interval = duration(given, COMPARE_INTERVAL)?;
        if compare_interval.is_zero() {
            return Err(invalid(COMPARE_INTERVAL, "must be greater than 0"));
        }
        let value = |name| given.get(name).map(String::from);
        let password_file = given.get(PASSWORD_FILE).map(PathBuf::from);
        let is_only_name = given.get("standby-user").is_some_and(|user| !user.contains(':'));
        if password_file.is_some() && (!is_only_name || given.get("standby-password").is_some()) {
            return Err(invalid(PASSWORD_FILE, "requires only a name in --standby-user, and no --standby-password"));
        }
        let source = ClientFlags {
            endpoints: endpoints.into(),
            user: value("standby-user"),
            password: value("standby-password"),
            cacert: value("standby-cacert").map(Into::into),
            cert: value("standby-cert").map(Into::into),
            key: value("standby-key").map(Into::into),
            ..ClientFlags::default()
        };
        Ok(Some(StandbyConfig {
            source,
            password_file,
            compare_interval,
            paces_comparisons: given.get(COMPARE_INTERVAL).is_none(),
            takeover_urls: more_urls(given, TAKEOVER_URLS)?,
        }))
    }
}

impl Config {
    /// Returns whether only clients with a certificate get through to `url`.
    pub(crate) fn requires_certificate_at(&self, url: &Url) -> bool {
        url.is_tls() && self.tls.trusted_cas.is_some()
    }

    /// Returns whether the member is a standby that needs a certificate for its source, and admits clients without one.
    pub(crate) fn may_expose_source(&self) -> bool {
        self.standby.as_ref().filter(|standby| standby.source.cert.is_some()).is_some_and(|standby| {
            let mut urls = self.listen_client_urls.iter().chain(&standby.takeover_urls);
            !urls.all(|url| self.requires_certificate_at(url))
        })
    }
}
