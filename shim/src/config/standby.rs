//! Validates the flags of a standby.

use std::time::Duration;

use super::arguments::ClientFlags;
use super::flags::FlagValues;
use super::{ConfigError, duration, invalid, more_urls, switch};
use crate::os::urls::Url;

const SOURCE: &str = "standby-of";
const COMPARE_INTERVAL: &str = "standby-compare-interval";
const TAKEOVER_URLS: &str = "takeover-listen-urls";

/// The flags that have no effect without `--standby-of`.
const DEPENDENT: [&str; 7] = [
    "standby-user",
    "standby-password",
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
    /// The time between two comparisons of the hashes.
    pub compare_interval: Duration,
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
        let source = ClientFlags {
            endpoints: endpoints.into(),
            user: value("standby-user"),
            password: value("standby-password"),
            cacert: value("standby-cacert").map(Into::into),
            cert: value("standby-cert").map(Into::into),
            key: value("standby-key").map(Into::into),
            ..ClientFlags::default()
        };
        Ok(Some(StandbyConfig { source, compare_interval, takeover_urls: more_urls(given, TAKEOVER_URLS)? }))
    }
}
