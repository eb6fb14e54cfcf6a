//! Reads etcd's configuration file (contract, section 4), a YAML map from flag names to values. When it is used, other
//! flags and environment variables are ignored. TLS settings are in two nested sections, and durations given as numbers
//! are nanoseconds.

use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::existing_data;
use crate::config::flags::{self, FLAGS, FlagValues};
use crate::config::yaml;
use crate::os::fs::fs;

/// The nested sections, each with the prefix that turns its keys into flag names.
const GROUPS: [(&str, &str); 7] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
    ("discovery-client", "discovery-"),
    ("discovery-secure", "discovery-"),
    ("discovery-auth", "discovery-"),
];

/// An error in reading the configuration file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The file cannot be read.
    #[error("--config-file: cannot read {}: {error}", .path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The file is not valid YAML, or is not a map.
    #[error("--config-file: {} is not a YAML map of flag names to values: {error}", .path.display())]
    NotYaml {
        /// The path of the file.
        path: PathBuf,
        /// The parser's message.
        error: String,
    },
    /// A value is neither a scalar nor a list of scalars.
    #[error("--config-file: {name} must be a scalar or a list, got {value}")]
    NotAValue {
        /// The flag name.
        name: String,
        /// The rejected value.
        value: Value,
    },
    /// A section, such as `peer-transport-security`, is not a map.
    #[error("--config-file: {0} must be a map of settings")]
    NotASection(String),
    /// The member's data is in a directory that an earlier release derived from a misread value.
    #[error(
        "--config-file: an earlier version misread `{setting}`, and its data is in {former}; set `data-dir: {former}`"
    )]
    Renamed {
        /// The field and its value in the file.
        setting: String,
        /// The data directory of the earlier release.
        former: String,
    },
}

/// Returns the flag values that take effect: those of the file that `--config-file` names, or else `given`.
///
/// # Errors
/// Fails if the file cannot be read or is malformed.
pub fn resolve(given: FlagValues) -> Result<FlagValues, FileError> {
    match given.get("config-file") {
        Some(path) => read(path.as_ref()),
        None => Ok(given),
    }
}

/// Reads the configuration file at `path` and returns the flag values that it sets.
///
/// # Errors
/// Fails if the file cannot be read or is malformed.
pub fn read(path: &Path) -> Result<FlagValues, FileError> {
    let bytes = fs().read(path).map_err(|error| FileError::Unreadable { path: path.into(), error })?;
    let fields = yaml::parse(&bytes).map_err(|error| FileError::NotYaml { path: path.into(), error })?;
    let given = given(fields)?;
    check_renamed(&given, Path::new(""))?;
    Ok(given)
}

fn given(fields: Map<String, Value>) -> Result<FlagValues, FileError> {
    let mut values = Vec::new();
    for (name, value) in fields {
        flatten(name, value, &mut values)?;
    }
    let mut pairs = Vec::new();
    for (name, value) in values {
        // An unknown field may have any shape. Only its name is reported.
        let text = if flags::is_known(&name) { text_of(&name, &value)? } else { Some(String::new()) };
        pairs.extend(text.map(|text| (name, text)));
    }
    Ok(FlagValues::of_file(pairs))
}

/// Adds a field to `values` under its flag name, or the fields in it if it is one of [`GROUPS`].
fn flatten(name: String, value: Value, values: &mut Vec<(String, Value)>) -> Result<(), FileError> {
    match (GROUPS.iter().find(|(group, _)| *group == name), value) {
        (Some((_, prefix)), Value::Object(group)) => {
            group.into_iter().try_for_each(|(name, value)| flatten(flag_of(prefix, &name), value, values))?;
        }
        (Some(_), Value::Null) => {}
        (Some(_), _) => return Err(FileError::NotASection(name)),
        (None, value) => values.push((name, value)),
    }
    Ok(())
}

/// Returns the flag for the key `name` of the group with this `prefix`.
fn flag_of(prefix: &str, name: &str) -> String {
    let side = if prefix.is_empty() { "client-" } else { prefix };
    match name {
        "allowed-cn" | "allowed-hostname" => format!("{side}cert-{name}"),
        "username" => format!("{prefix}user"),
        "crl-file" => format!("{side}{name}"),
        _ => format!("{prefix}{name}"),
    }
}

/// Returns a value in the syntax of the command line, or `None` for null.
fn text_of(name: &str, value: &Value) -> Result<Option<String>, FileError> {
    let invalid = || FileError::NotAValue { name: name.into(), value: value.clone() };
    match value {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(converted(name, text).unwrap_or_else(|| text.clone()))),
        Value::Array(list) => {
            let texts: Option<Vec<&str>> = list.iter().map(Value::as_str).collect();
            Ok(Some(texts.ok_or_else(invalid)?.join(",")))
        }
        _ => Err(invalid()),
    }
}

/// Converts a YAML 1.1 boolean or number, if the flag takes one. Returns `None` for any other text.
fn converted(name: &str, text: &str) -> Option<String> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    let flag = FLAGS.iter().find(|flag| flag.name == name);
    if flags::is_switch(name) {
        return boolean(text);
    }
    let unit = match flag? {
        flag if flag.is_integer() => "",
        flag if flag.is_duration() => "ns",
        _ => return None,
    };
    // Helm writes large numbers as floats: 8.589934592e+09.
    let float = || text.replace('_', "").parse::<f64>().ok().filter(|number| number.fract() == 0.0);
    let number = flags::integer(text).or_else(|| float().map(|number| number as i128))?;
    Some(format!("{number}{unit}"))
}

/// Refuses to start on a new data directory in `folder` while the one of release 0.1.0 exists. That release read `01`
/// as `1.0` and `no` as `false`, both in `data-dir` and in the `name` from which the default is derived.
fn check_renamed(given: &FlagValues, folder: &Path) -> Result<(), FileError> {
    let (field, suffix) = if given.get("data-dir").is_some() { ("data-dir", "") } else { ("name", ".etcd") };
    let Some(text) = given.get(field) else { return Ok(()) };
    let holds_member = |dir: &String| existing_data::holds_member(&folder.join(dir));
    let integer = flags::integer(text).map(|number| number.to_string());
    let float = text.parse::<f64>().ok().map(|number| Value::from(number).to_string());
    let mut readings = float.into_iter().chain(integer).chain(boolean(text)).map(|former| former + suffix);
    match readings.find(holds_member).filter(|_| !holds_member(&format!("{text}{suffix}"))) {
        Some(former) => Err(FileError::Renamed { setting: format!("{field}: {text}"), former }),
        None => Ok(()),
    }
}

/// Converts a YAML 1.1 boolean to `true` or `false`.
fn boolean(text: &str) -> Option<String> {
    match text.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" | "true" => Some("true".into()),
        "n" | "no" | "off" | "false" => Some("false".into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::config::Config;

    fn read_text(text: &str) -> FlagValues {
        given(yaml::parse(text.as_bytes()).expect("YAML")).expect("values")
    }

    /// A file as k3s writes it, with plain URLs.
    #[test]
    fn a_file_of_k3s_makes_a_member() {
        let text = "\
advertise-client-urls: http://10.0.0.1:2379
client-transport-security:
  client-cert-auth: false
  cert-file: \"\"
data-dir: /var/lib/rancher/k3s/server/db/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: http://10.0.0.1:2380
initial-cluster: node-1=http://10.0.0.1:2380
listen-client-urls: http://127.0.0.1:2379,http://10.0.0.1:2379
listen-metrics-urls: http://127.0.0.1:2381
listen-peer-urls: http://127.0.0.1:2380,http://10.0.0.1:2380
log-outputs:
- stderr
logger: zap
name: node-1
peer-transport-security:
  client-cert-auth: false
snapshot-count: 10000
";
        let given = read_text(text);
        let ignored: Vec<&str> = given.ignored.iter().map(|flag| flag.name).collect();
        assert_eq!(ignored, [""; 0]);
        let config = Config::new(&given).expect("a configuration");
        assert!(config.compares_itself);
        assert_eq!((config.name.as_str(), config.election_timeout.as_millis()), ("node-1", 5_000));
        assert_eq!(config.watch_progress_interval.as_secs(), 5);
        assert_eq!(config.listen_client_urls.len(), 2);
    }

    #[test]
    fn access_control_fields_apply_inside_their_sections_too() {
        let group = "{cert-file: c, key-file: k, trusted-ca-file: a, client-cert-auth: true, allowed-cn: [member]}";
        let given = read_text(&format!("peer-transport-security: {group}\nstrange: 1\n"));
        let tls = Config::new(&given).expect("a member").peer_tls;
        assert!(tls.trusted_cas.is_some() && tls.common_names == ["member"], "{tls:?}");
        assert_eq!(given.unknown_fields, ["strange"]);
    }

    #[test]
    fn a_malformed_file_is_named() {
        let error = given(yaml::parse(b"name: {a: b}").expect("YAML")).expect_err("a map is no name");
        assert_eq!(error.to_string(), "--config-file: name must be a scalar or a list, got {\"a\":\"b\"}");
        let missing = read(Path::new("/nowhere/etcd.yaml")).expect_err("it is not there").to_string();
        assert!(missing.starts_with("--config-file: cannot read /nowhere/etcd.yaml: "), "{missing}");
    }

    #[test]
    fn the_flag_decides_whether_a_scalar_is_text_a_number_or_a_boolean() {
        let table = [
            ("name", "01", "01"),
            ("name", "1e3", "1e3"),
            ("name", "no", "no"),
            ("initial-cluster-token", "0x1F", "0x1F"),
            ("data-dir", "1.10", "1.10"),
            ("quota-backend-bytes", "8.589934592e+09", "8589934592"),
            ("quota-backend-bytes", "9223372036854775807", "9223372036854775807"),
            ("snapshot-count", "10_000", "10000"),
            ("snapshot-count", "1.5", "1.5"),
            ("election-timeout", "1000.0", "1000"),
            ("auto-compaction-retention", "1", "1"),
            ("auto-compaction-retention", "30m", "30m"),
            ("watch-progress-notify-interval", "5e+09", "5000000000ns"),
            ("watch-progress-notify-interval", "5s", "5s"),
            ("strict-reconfig-check", "off", "false"),
            ("force-new-cluster", "Yes", "true"),
            ("log-outputs", "[stdout, a.log]", "stdout,a.log"),
        ];
        for (name, written, expected) in table {
            assert_eq!(read_text(&format!("{name}: {written}")).get(name), Some(expected), "{name}: {written}");
        }
    }

    #[test]
    fn a_file_in_any_encoding_replaces_all_other_flags() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let line = [format!("--config-file={}", file.path().display()), "--max-txn-ops=7".into()];
        let Ok(flags::Command::Run(given)) = flags::parse(line, [("ETCD_MAX_LEARNERS".into(), "7".into())]) else {
            panic!("invalid flags")
        };
        let utf16 = |unit: fn(u16) -> [u8; 2]| "\u{feff}name: a".encode_utf16().flat_map(unit).collect();
        for bytes in [Vec::from("name: a"), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            fs::write(file.path(), bytes).expect("written");
            assert_eq!(resolve(given.clone()).expect("a valid file"), read_text("name: a"));
        }
    }

    #[test]
    fn a_file_needs_no_advertised_client_urls() {
        let config = Config::new(&read_text("listen-client-urls: http://127.0.0.1:1")).expect("as in etcd");
        assert_eq!(config.node_config(0).client_urls, ["http://localhost:2379"]);
    }

    #[test]
    fn unknown_fields_have_any_shape_and_nested_ones_are_not_overlooked() {
        let given = read_text("labels: {a: [b]}\npeer-transport-security:\nsocket-options: {reuse-port: yes}");
        assert_eq!(given.unknown_fields, ["labels"]);
        assert_eq!(given.ignored.iter().map(|flag| flag.name).collect::<Vec<_>>(), ["socket-reuse-port"]);
        let refused = Config::new(&read_text("discovery-config: {client: {endpoints: ['a:1']}}"));
        assert!(refused.is_err_and(|why| why.to_string().starts_with("--discovery-endpoints: ")));
        for section in ["peer-transport-security: [a]", "client-transport-security: 'cert-file: c'"] {
            assert!(super::given(yaml::parse(section.as_bytes()).expect("YAML")).is_err(), "{section}");
        }
    }

    #[test]
    fn data_under_the_name_that_an_earlier_release_read_is_not_left_behind() {
        let folder = tempfile::tempdir().expect("a folder");
        let check = |text| check_renamed(&read_text(text), folder.path());
        assert!(check("name: 01").is_ok());
        let wal = folder.path().join("1.0.etcd/member/wal");
        fs::create_dir_all(&wal).and_then(|()| fs::write(wal.join("0.wal"), "")).expect("a member");
        assert!(check("name: 01").is_err_and(|why| why.to_string().ends_with("set `data-dir: 1.0.etcd`")));
        assert!(check("name: 01\ndata-dir: 1.0.etcd").is_ok() && check("name: '1.0'").is_ok());
        for (from, to, text) in [("1.0.etcd", "1.1", "data-dir: 1.10"), ("1.1", "false.etcd", "name: no")] {
            fs::rename(folder.path().join(from), folder.path().join(to)).expect("renamed");
            assert!(check(text).is_err_and(|why| why.to_string().ends_with(&format!("set `data-dir: {to}`"))));
        }
    }
}
