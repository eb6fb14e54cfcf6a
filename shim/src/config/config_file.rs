//! Reads etcd's configuration file (contract, section 4), a YAML map from flag names to values. When it is used, other
//! flags and environment variables are ignored. TLS settings are in two nested sections, and durations given as numbers
//! are nanoseconds.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::{Map, Value};

use crate::config::durations;
use crate::config::flags::{FLAGS, FlagValues};

/// The nested TLS sections, each with the prefix that turns its keys into flag names.
const GROUPS: [(&str, &str); 2] = [("client-transport-security", ""), ("peer-transport-security", "peer-")];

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
}

/// Reads the configuration file at `path` and returns the flag values that it sets.
///
/// # Errors
/// Fails if the file cannot be read or is malformed.
pub fn read(path: &Path) -> Result<FlagValues, FileError> {
    let text = fs::read_to_string(path).map_err(|error| FileError::Unreadable { path: path.into(), error })?;
    let fields = parse(&text).map_err(|error| FileError::NotYaml { path: path.into(), error })?;
    given(fields)
}

fn parse(text: &str) -> Result<Map<String, Value>, String> {
    // A file of comments alone has no value at all.
    let fields: Option<Map<String, Value>> = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    Ok(fields.unwrap_or_default())
}

fn given(fields: Map<String, Value>) -> Result<FlagValues, FileError> {
    let mut values = Vec::new();
    for (name, value) in fields {
        match (GROUPS.iter().find(|(group, _)| *group == name), value) {
            (Some((_, before)), Value::Object(group)) => {
                values.extend(group.into_iter().map(|(name, value)| (flag_of(before, &name), value)));
            }
            (_, value) => values.push((name, value)),
        }
    }
    let mut pairs = Vec::new();
    for (name, value) in values {
        if let Some(text) = text_of(&name, &value)? {
            pairs.push((name, text));
        }
    }
    Ok(FlagValues::of_file(pairs))
}

/// The flag that a name in a group stands for.
fn flag_of(before: &str, name: &str) -> String {
    let side = if before.is_empty() { "client-" } else { before };
    match name {
        "allowed-cn" | "allowed-hostname" => format!("{side}cert-{name}"),
        "crl-file" => format!("{side}{name}"),
        _ => format!("{before}{name}"),
    }
}

/// A value as a flag has it; `None` if there is none.
fn text_of(name: &str, value: &Value) -> Result<Option<String>, FileError> {
    let invalid = || FileError::NotAValue { name: name.into(), value: value.clone() };
    Ok(Some(match value {
        Value::Null => return Ok(None),
        Value::Bool(value) => value.to_string(),
        Value::Number(number) if is_time(name) => format!("{number}ns"),
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
        Value::Array(list) => {
            let texts: Result<Vec<String>, _> =
                list.iter().map(|value| text_of(name, value)?.ok_or_else(invalid)).collect();
            texts?.join(",")
        }
        Value::Object(_) => return Err(invalid()),
    }))
}

/// Whether a flag takes a length of time with its unit.
fn is_time(name: &str) -> bool {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    let flag = FLAGS.iter().find(|flag| flag.name == name);
    flag.is_some_and(|flag| flag.default.ends_with(char::is_alphabetic) && durations::parse(flag.default).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn read_text(text: &str) -> FlagValues {
        given(parse(text).expect("YAML")).expect("values")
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
    fn what_decides_who_gets_in_counts_in_its_group_too() {
        let group = "{cert-file: c, key-file: k, trusted-ca-file: a, client-cert-auth: true, allowed-cn: [member]}";
        let given = read_text(&format!("peer-transport-security: {group}\nstrange: 1\n"));
        let tls = Config::new(&given).expect("a member").peer_tls;
        assert!(tls.trusted_cas.is_some() && tls.common_names == ["member"], "{tls:?}");
        assert_eq!(given.unknown_fields, ["strange"]);
    }

    #[test]
    fn a_file_that_is_none_says_where() {
        for text in ["name", "name: [", "- a\n- b\n"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(parse("# nothing\n"), Ok(Map::new()));
        let error = given(parse("name: {a: b}").expect("YAML")).expect_err("a map is no name");
        assert_eq!(error.to_string(), "--config-file: name must be a scalar or a list, got {\"a\":\"b\"}");
        let missing = read(Path::new("/nowhere/etcd.yaml")).expect_err("it is not there").to_string();
        assert!(missing.starts_with("--config-file: cannot read /nowhere/etcd.yaml: "), "{missing}");
    }
}
