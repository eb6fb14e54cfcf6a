//! Validates `--log-outputs` and the flags of log rotation.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::flags::FlagValues;
use super::{Adjustment, ConfigError, invalid, names, switch, text};

const SETTINGS: &str = "log-rotation-config-json";

/// Reads the log destinations, and adds the settings that have no effect to `adjustments`.
pub(super) fn read(given: &FlagValues, adjustments: &mut Vec<Adjustment>) -> Result<LogConfig, ConfigError> {
    let mut outputs: Vec<LogOutput> = names(given, "log-outputs").iter().map(|name| output(name)).collect();
    outputs.sort();
    outputs.dedup();
    let rotation = switch(given, "enable-log-rotation")?.then(|| rotation(given, adjustments)).transpose()?;
    if rotation.is_some() && !outputs.iter().any(|output| matches!(output, LogOutput::File(_))) {
        let why = "nothing is rotated, because --log-outputs names no file".into();
        adjustments.push(Adjustment { flag: "enable-log-rotation", why });
    }
    Ok(LogConfig { outputs, rotation })
}

fn output(name: &str) -> LogOutput {
    match name {
        // Under systemd these devices are sockets, which cannot be opened.
        "default" | "stderr" | "/dev/stderr" => LogOutput::Stderr,
        "stdout" | "/dev/stdout" => LogOutput::Stdout,
        "systemd/journal" => LogOutput::Journal,
        path => LogOutput::File(Path::new(path.strip_prefix("file://").unwrap_or(path)).into()),
    }
}

fn rotation(given: &FlagValues, adjustments: &mut Vec<Adjustment>) -> Result<Rotation, ConfigError> {
    let settings: Map<String, Value> = serde_json::from_str(text(given, SETTINGS))
        .map_err(|error| invalid(SETTINGS, format!("must be a JSON object such as {{\"maxsize\": 100}}: {error}")))?;
    let mut rotation = Rotation::default();
    let mut adjust = |why: String| adjustments.push(Adjustment { flag: SETTINGS, why });
    for (name, value) in settings.iter().filter(|(_, value)| !value.is_null()) {
        let wrong = |kind: &str| invalid(SETTINGS, format!("{name} must be {kind}, got {value}"));
        let count = || value.as_i64().map(|count| u64::try_from(count).unwrap_or(0)).ok_or_else(|| wrong("an integer"));
        let is_on = || value.as_bool().ok_or_else(|| wrong("true or false"));
        match name.to_ascii_lowercase().as_str() {
            "maxsize" if count()? == 0 => {}
            "maxsize" => rotation.bytes_max = count()?.saturating_mul(1 << 20),
            "maxage" => rotation.days_max = count()?,
            "maxbackups" => rotation.backups_max = count()?,
            "compress" => rotation.compresses = is_on()?,
            "localtime" if is_on()? => adjust("localtime is not supported; rotated files are named in UTC".into()),
            "localtime" => {}
            _ => adjust(format!("{name} is ignored; the settings are maxsize, maxage, maxbackups and compress")),
        }
    }
    Ok(rotation)
}

/// The settings of `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// A file is rotated before it exceeds this size.
    pub bytes_max: u64,
    /// Rotated files older than this many days are deleted. 0 keeps all.
    pub days_max: u64,
    /// The number of rotated files to keep. 0 keeps all.
    pub backups_max: u64,
    /// Whether rotated files are compressed with gzip.
    pub compresses: bool,
}

impl Default for Rotation {
    fn default() -> Rotation {
        Rotation { bytes_max: 100 << 20, days_max: 0, backups_max: 0, compresses: false }
    }
}

/// A log destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// The systemd journal, with each line's level as its priority.
    Journal,
    /// A file, which is appended to.
    File(PathBuf),
}

/// The validated values of `--log-outputs` and of the rotation flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The destinations, without duplicates. If there are none, the log goes to stderr.
    pub outputs: Vec<LogOutput>,
    /// How files are rotated, or `None` if they are not.
    pub rotation: Option<Rotation>,
}
