//! Validates the flags for continuous backup, for a restore at the first start, and for the copy at `member/snap/db`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use detcd_core::archive::Target;
use detcd_core::types::Revision;

use super::flags::FlagValues;
use super::location::Location;
use super::subcommands::{parse_revision, parse_time};
use super::{ConfigError, duration, invalid, number};

/// The settings of a member's backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backups {
    /// Continuous backup, or `None` if it is off.
    pub archive: Option<ArchiveSettings>,
    /// What the first initial member restores instead of bootstrapping an empty store.
    pub restore_from: Option<(PathBuf, PointInTime)>,
    /// The time between two copies of the store at `member/snap/db`, or `None` if there is none.
    pub database_copy_interval: Option<Duration>,
}

impl Backups {
    pub(super) fn new(given: &FlagValues, data_dir: &Path) -> Result<Backups, ConfigError> {
        let (archive, restore_from) = (archive(given, data_dir)?, restore_from(given)?);
        Ok(Backups { archive, restore_from, database_copy_interval: database_copy_interval(given)? })
    }
}

fn archive(given: &FlagValues, data_dir: &Path) -> Result<Option<ArchiveSettings>, ConfigError> {
    const URL: &str = "archive-url";
    let Some(url) = given.get(URL) else {
        let stray = ["archive-max-lag", "archive-retention", "archive-buffer-bytes"]
            .into_iter()
            .find(|it| given.get(it).is_some());
        return stray.map_or(Ok(None), |flag| Err(invalid(flag, "requires --archive-url")));
    };
    let location = Location::parse(url).map_err(|why| invalid(URL, why))?;
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
    if matches!(&location, Location::Dir(path) if absolute(path).starts_with(absolute(data_dir))) {
        return Err(invalid(URL, "must be outside the data directory"));
    }
    let between = |flag, min: Duration, max: Duration| match duration(given, flag)? {
        time if (min..=max).contains(&time) => Ok(time),
        _ => Err(invalid(flag, format!("must be between {min:?} and {}h", max.as_secs() / 3_600))),
    };
    let lag_max = between("archive-max-lag", Duration::from_millis(100), Duration::from_hours(24))?;
    let retention = between("archive-retention", lag_max * 2, Duration::from_hours(1_000_000))?;
    Ok(Some(ArchiveSettings {
        location,
        lag_max,
        retention,
        buffer_bytes: number(given, "archive-buffer-bytes", 0, u64::MAX)?,
    }))
}

fn restore_from(given: &FlagValues) -> Result<Option<(PathBuf, PointInTime)>, ConfigError> {
    const TO: &str = "restore-to";
    let Some(source) = given.get("restore-from") else {
        return given.get(TO).map_or(Ok(None), |_| Err(invalid(TO, "requires --restore-from")));
    };
    let excluded = ["wal-dir", "discovery-srv", "discovery-token"].into_iter().find(|flag| given.get(flag).is_some());
    if let Some(flag) = excluded {
        return Err(invalid("restore-from", format!("cannot be combined with --{flag}; use `detcd restore`")));
    }
    let target = given.get(TO).map_or(Some(Default::default()), |text| parse_revision(text).or(parse_time(text)));
    let target = target.ok_or_else(|| invalid(TO, "must be a revision, or a time such as 2026-01-31T12:00:00Z"))?;
    Ok(Some((source.into(), PointInTime { target, is_only_restore: true, ..PointInTime::default() })))
}

fn database_copy_interval(given: &FlagValues) -> Result<Option<Duration>, ConfigError> {
    const FLAG: &str = "snap-db-interval";
    let interval = Some(duration(given, FLAG)?).filter(|interval| !interval.is_zero());
    if interval.is_some() && given.get("encryption-key-file").or(given.get("encryption-key-command")).is_some() {
        return Err(invalid(FLAG, "cannot be combined with encryption at rest, because the copy is plaintext"));
    }
    Ok(interval)
}

/// The settings of continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSettings {
    /// Where the archive is.
    pub location: Location,
    /// How far it may be behind.
    pub lag_max: Duration,
    /// How long a revision stays restorable.
    pub retention: Duration,
    /// The size of the backlog, or 0 for a default that fits the memory limit.
    pub buffer_bytes: u64,
}

/// The flags that say which state to restore, and which revision it gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PointInTime {
    /// `--revision` or `--time`.
    pub target: Target,
    /// `--bump-revision`, if it is given.
    pub bump: Option<Revision>,
    /// `--mark-compacted`, if it is given.
    pub mark_compacted: Option<bool>,
    /// Whether no other member is restored, so that the bump may depend on the archive's other histories.
    pub is_only_restore: bool,
}
