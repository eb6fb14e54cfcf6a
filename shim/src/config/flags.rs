//! The command line and the environment, with the rules of etcd's flags (contract, section 4).
//!
//! `-f` and `--f` are the same; a value follows after `=` or as the next argument; a flag may be repeated and the last
//! one counts; `ETCD_F` in the environment stands in for a flag that is not given. `etcd_flags` has those that are only
//! taken.

use std::collections::BTreeMap;

use crate::commands::restore::Restore;
use crate::commands::tcp_proxy::Gateway;
use crate::commands::verify::Verify;
use crate::config::durations;
use crate::config::etcd_flags::{self, EtcdFlag};
use crate::config::urls::{Url, UrlError};

/// A flag: its name, its default as `--help` shows it, and what it takes.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name, without dashes.
    pub name: &'static str,
    /// The value when it is not given.
    pub default: &'static str,
    /// What it takes and means.
    pub about: &'static str,
}

macro_rules! flags {
    ($($name:literal, $default:literal, $about:literal;)*) => {
        /// All flags that take a value.
        pub const FLAGS: &[Flag] = &[$(Flag { name: $name, default: $default, about: $about },)*];
    };
}

flags! {
    "config-file", "", "a YAML file with the names of the flags; then other flags and variables do not count";
    "name", "default", "name of this member";
    "data-dir", "${name}.etcd", "folder of this member's data";
    "listen-peer-urls", "http://localhost:2380", "URLs to listen on for other members";
    "listen-client-urls", "http://localhost:2379", "URLs to listen on for clients, gRPC and HTTP";
    "initial-advertise-peer-urls", "http://localhost:2380", "URLs at which other members reach this one";
    "advertise-client-urls", "http://localhost:2379", "URLs at which clients reach this member";
    "initial-cluster", "", "founders of a fresh data-dir, name=url with commas between; by default this member alone";
    "initial-cluster-state", "new", "new, or existing to join a running cluster, which --initial-cluster names";
    "initial-cluster-token", "etcd-cluster", "word that tells clusters apart whose members have the same URLs";
    "force-new-cluster", "false", "go on as the only member of a new cluster, as the others are lost for good; once";
    "auto-promote-learner", "false", "whether this member asks for its promotion if it is a learner and has caught up";
    "max-learners", "1", "how many learners the cluster may have";
    "strict-reconfig-check", "true", "whether to refuse changes of members that might cost the cluster its quorum";
    "heartbeat-interval", "100", "milliseconds between two heartbeats of the leader";
    "election-timeout", "1000", "milliseconds without a leader before an election, at least 5 heartbeat intervals";
    "snapshot-count", "10000", "entries applied between two checkpoints";
    "snapshot-catchup-entries", "5000", "entries kept behind a checkpoint for members that lag";
    "quota-backend-bytes", "0", "bytes that the store may take, as dbSize counts; 0 for 2 GiB, less for no quota";
    "auto-compaction-mode", "periodic", "periodic or revision: what --auto-compaction-retention counts";
    "auto-compaction-retention", "0", "hours, or a time like 30m, or revisions, that are kept; 0 for all";
    "compaction-batch-limit", "1000", "records looked at in one slice of a compaction, at most 10000";
    "compaction-sleep-interval", "10ms", "time between two slices of a compaction";
    "corrupt-check-time", "0s", "time between two comparisons of all data between the members; 0s for none";
    "compact-hash-check-time", "1m", "time between those of what compactions left, with the gate CompactHashCheck";
    "feature-gates", "", "CompactHashCheck=true, InitialCorruptCheck=true to compare data before clients are served";
    "initial-corrupt-check", "false", "the same as --feature-gates InitialCorruptCheck=true";
    "compact-hash-check-enabled", "false", "the same as --feature-gates CompactHashCheck=true";
    "watch-progress-notify-interval", "10m", "time between two notifications of watchers that ask for progress";
    "max-txn-ops", "128", "operations in one transaction";
    "max-request-bytes", "1572864", "bytes in one request, at most 32 MiB";
    "log-level", "info", "debug, info, warn or error; panic and fatal count as error";
    "log-format", "json", "json, or console for people";
    "warning-unary-request-duration", "300ms", "time after which a call is worth a log line";
    "metrics", "basic", "basic, or extensive to count how long calls take, too";
    "listen-client-http-urls", "", "more URLs to listen on for clients";
    "listen-metrics-urls", "", "URLs to listen on for probes alone";
    "cert-file", "", "certificates of this server for clients, in PEM; its own first";
    "key-file", "", "the key of the first one";
    "trusted-ca-file", "", "who signs clients' certificates; with it, each client has to have one";
    "client-cert-auth", "false", "whether the common name in a client's certificate is its user";
    "client-crl-file", "", "list of certificates that do not count any more";
    "client-cert-allowed-hostname", "", "names, with commas between, of which a client's certificate has to have one";
    "client-cert-allowed-cn", "", "common names, with commas between, of which a client's certificate has to have one";
    "auto-tls", "false", "whether this member makes a certificate for clients itself, which proves nothing";
    "peer-cert-file", "", "certificates of this member for the others, in PEM; its own first";
    "peer-key-file", "", "the key of the first one";
    "peer-client-cert-file", "", "certificates that it shows when it dials, if they are others";
    "peer-client-key-file", "", "the key of the first one";
    "peer-trusted-ca-file", "", "who signs members' certificates; with it, each member has to have one";
    "peer-client-cert-auth", "false", "whether each member has to have a certificate; needs the authorities";
    "peer-crl-file", "", "list of members' certificates that do not count any more";
    "peer-cert-allowed-cn", "", "common names, with commas between, of which a member's certificate has to have one";
    "peer-cert-allowed-hostname", "", "names, with commas between, of which a member's certificate has to have one";
    "peer-skip-client-san-verification", "false", "whether a member may come from where its certificate does not say";
    "peer-auto-tls", "false", "whether this member makes a certificate for members itself, and takes any";
    "self-signed-cert-validity", "1", "years for which such a certificate counts";
    "cipher-suites", "", "cipher suites of TLS 1.2 by Go's names, with commas between; by default all that are there";
    "tls-min-version", "TLS1.2", "TLS1.2 or TLS1.3";
    "tls-max-version", "", "TLS1.2 or TLS1.3; by default the newest";
    "auth-token", "simple", "simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m with one key or both";
    "auth-token-ttl", "300", "seconds for which a simple token counts after its last use";
    "bcrypt-cost", "10", "how dear it is to try a password, from 4 to 31; each step doubles it";
    "record", "", "folder in which to record all that the member takes and does, for detcd-replay";
    "record-max-bytes", "1073741824", "bytes that the recording may take; then its oldest stretch goes";
    "record-public-key", "", "PEM file with the X25519 key to which the recording is encrypted";
    "enable-grpc-gateway", "true", "whether clients may call with JSON over HTTP";
    "cors", "*", "web pages that may read answers, as http://host:port with commas between; * for all";
    "host-whitelist", "*", "hosts by which clients may call this member over HTTP, with commas between; * for all";
    "max-concurrent-streams", "16384", "calls and streams that one connection may have open, at most 16384";
    "grpc-keepalive-min-time", "5s", "time between two pings of a client; one that asks more often has to go";
    "grpc-keepalive-interval", "2h", "silence after which a client is asked for a sign of life; 0s for never";
    "grpc-keepalive-timeout", "20s", "time to give it";
}

/// Flags that are either on or off, and may stand without a value.
const SWITCHES: [&str; 11] = [
    "auto-promote-learner",
    "auto-tls",
    "client-cert-auth",
    "compact-hash-check-enabled",
    "enable-grpc-gateway",
    "force-new-cluster",
    "initial-corrupt-check",
    "peer-auto-tls",
    "peer-client-cert-auth",
    "peer-skip-client-san-verification",
    "strict-reconfig-check",
];

/// What the command line and the environment gave.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given {
    values: BTreeMap<&'static str, String>,
    /// Variables that look like flags and are none; worth a warning.
    pub unknown_variables: Vec<String>,
    /// The same in a configuration file.
    pub unknown_fields: Vec<String>,
    /// Flags of etcd's that ask for something that is not done.
    pub undone: Vec<EtcdFlag>,
}

/// What the user wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Run a member.
    Run(Given),
    /// Make a data directory from a backup.
    Restore(Restore),
    /// Say what a data directory holds.
    Verify(Verify),
    /// Be one address for many members.
    Gateway(Gateway),
    /// Print the version.
    Version,
    /// Print the flags.
    Help,
}

/// A command line that makes no sense.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FlagsError {
    /// There is no such flag.
    #[error("unknown flag --{0}; detcd --help lists the flags")]
    Unknown(String),
    /// Something is no flag at all.
    #[error("{0:?} is not a flag; detcd --help lists the flags")]
    NotAFlag(String),
    /// A flag stands at the end without its value.
    #[error("--{name} needs a value: {about}")]
    MissingValue {
        /// The flag.
        name: &'static str,
        /// What it takes.
        about: &'static str,
    },
    /// `detcd restore` without a file.
    #[error("restore needs a backup: detcd restore FILE --data-dir DIR")]
    NoBackup,
    /// `detcd verify` without a directory.
    #[error("verify needs the data directory of a stopped member: detcd verify DIR")]
    NoDirectory,
    /// `--write-out yaml`.
    #[error("--write-out takes simple or json, not {0:?}")]
    NotAFormat(String),
    /// A number that is none.
    #[error("--{name} takes a whole number, not {value:?}")]
    NotANumber {
        /// The flag.
        name: &'static str,
        /// What was given.
        value: String,
    },
    /// A time that is none.
    #[error("--{name} takes a time like 1m30s, not {value:?}")]
    NotATime {
        /// The flag.
        name: &'static str,
        /// What was given.
        value: String,
    },
    /// `detcd gateway --endpoints nonsense`.
    #[error("--{name} takes host:port, not {value:?}")]
    NotAnAddress {
        /// The flag.
        name: &'static str,
        /// What was given.
        value: String,
    },
    /// `--version=maybe`.
    #[error("--{name} takes true or false, not {value:?}")]
    NotABoolean {
        /// The flag.
        name: &'static str,
        /// What was given.
        value: String,
    },
}

impl FlagsError {
    /// The exit status: 2, as etcd's, except where a known flag has a bad value.
    pub fn exit_status(&self) -> u8 {
        match self {
            FlagsError::Unknown(_) | FlagsError::NotAFlag(_) => 2,
            FlagsError::MissingValue { .. }
            | FlagsError::NotABoolean { .. }
            | FlagsError::NotANumber { .. }
            | FlagsError::NotATime { .. }
            | FlagsError::NotAnAddress { .. }
            | FlagsError::NoBackup
            | FlagsError::NoDirectory
            | FlagsError::NotAFormat(_) => 1,
        }
    }
}

impl Given {
    /// The value of a flag, if one was given and is not empty.
    ///
    /// # Panics
    ///
    /// If there is no flag of that name.
    pub fn get(&self, name: &str) -> Option<&str> {
        assert!(FLAGS.iter().any(|flag| flag.name == name), "--{name} is no flag");
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// What a configuration file gave.
    pub(crate) fn of_file(pairs: impl IntoIterator<Item = (String, String)>) -> Given {
        let mut given = Given::default();
        for (name, value) in pairs {
            match known(&name) {
                Some((name, ..)) => drop(given.values.insert(name, value)),
                None => given.unknown_fields.push(name),
            }
        }
        given.set_apart_undone();
        given
    }

    /// Takes out what is not done.
    fn set_apart_undone(&mut self) {
        self.values.retain(|name, value| {
            let flag = etcd_flags::find(name);
            self.undone.extend(flag.filter(|flag| flag.asks_for_something(value)));
            flag.is_none()
        });
    }
}

/// Reads the arguments (without the program's name) and the environment.
pub fn parse(
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Command, FlagsError> {
    let mut given = Given::default();
    let mut command = None;
    let mut arguments = arguments.into_iter().peekable();
    let mut restore = None;
    if arguments.next_if(|first| first == "verify").is_some() {
        return verify(arguments);
    }
    if arguments.next_if(|first| first == "gateway").is_some() {
        // As with etcd, it may stand among the flags; no flag takes it as its value.
        return gateway(arguments.filter(|argument| argument != "start"));
    }
    if arguments.next_if(|first| first == "restore").is_some() {
        let file = arguments.next_if(|file| !file.starts_with('-'));
        restore = Some(Restore { file: file.map(Into::into).unwrap_or_default(), ..Restore::default() });
    }
    while let Some(argument) = arguments.next() {
        let (name, value) = flag(&argument)?;
        match name {
            "version" => command = boolean("version", value)?.then_some(Command::Version).or(command),
            "help" | "h" => command = boolean("help", value)?.then_some(Command::Help).or(command),
            _ if let Some(restore) = &mut restore
                && restore.takes(name, &value, &mut arguments)? => {}
            _ => {
                let (name, about, is_switch) = known(name).ok_or_else(|| FlagsError::Unknown(name.into()))?;
                let value = match is_switch {
                    true => boolean(name, value)?.to_string(),
                    false => {
                        let missing = FlagsError::MissingValue { name, about };
                        value.or_else(|| arguments.next()).ok_or(missing)?
                    }
                };
                given.values.insert(name, value);
            }
        }
    }
    add_environment(&mut given, environment);
    given.set_apart_undone();
    Ok(match (command, restore) {
        (Some(command), _) => command,
        (None, None) => Command::Run(given),
        (None, Some(restore)) if restore.file.as_os_str().is_empty() => return Err(FlagsError::NoBackup),
        (None, Some(restore)) => Command::Restore(Restore { given, ..restore }),
    })
}

/// A flag of ours or etcd's: its name, what it takes, and whether it is a switch. Those that etcd had as experiments
/// are known by their later names, too.
fn known(name: &str) -> Option<(&'static str, &'static str, bool)> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    if let Some(flag) = FLAGS.iter().find(|flag| flag.name == name) {
        return Some((flag.name, flag.about, SWITCHES.contains(&flag.name)));
    }
    etcd_flags::find(name).map(|flag| (flag.name, "as in etcd", flag.is_switch))
}

/// The name of a flag, and its value if that stands in the same argument.
fn flag(argument: &str) -> Result<(&str, Option<String>), FlagsError> {
    let stripped = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
    let Some(text) = stripped.filter(|text| !text.is_empty()) else {
        return Err(FlagsError::NotAFlag(argument.into()));
    };
    Ok(match text.split_once('=') {
        Some((name, value)) => (name, Some(value.to_string())),
        None => (text, None),
    })
}

/// Reads what stands behind `detcd verify`. Flags and environment of a member mean nothing to it.
fn verify(mut arguments: impl Iterator<Item = String>) -> Result<Command, FlagsError> {
    let mut asked = Verify::default();
    while let Some(argument) = arguments.next() {
        if !argument.starts_with('-') && asked.dir.as_os_str().is_empty() {
            asked.dir = argument.into();
            continue;
        }
        let (name, value) = flag(&argument)?;
        let mut value_of =
            |name, about| value.clone().or_else(|| arguments.next()).ok_or(FlagsError::MissingValue { name, about });
        match name {
            "save" => asked.save = Some(value_of("save", "the file for a backup")?.into()),
            "write-out" | "w" => {
                let format = value_of("write-out", "simple or json")?;
                asked.as_json = match format.as_str() {
                    "json" => true,
                    "simple" => false,
                    _ => return Err(FlagsError::NotAFormat(format)),
                };
            }
            "help" | "h" if boolean("help", value.clone())? => return Ok(Command::Help),
            _ => return Err(FlagsError::Unknown(name.into())),
        }
    }
    if asked.dir.as_os_str().is_empty() { Err(FlagsError::NoDirectory) } else { Ok(Command::Verify(asked)) }
}

/// Reads what stands behind `detcd gateway start`.
fn gateway(mut arguments: impl Iterator<Item = String>) -> Result<Command, FlagsError> {
    let mut asked = Gateway::default();
    while let Some(argument) = arguments.next() {
        let (name, value) = flag(&argument)?;
        let mut value_of =
            |name, about| value.clone().or_else(|| arguments.next()).ok_or(FlagsError::MissingValue { name, about });
        match name {
            "endpoints" => {
                let about = "members, as host:port with commas between";
                asked.endpoints = addresses("endpoints", &value_of("endpoints", about)?)?;
            }
            "listen-addr" => {
                let value = value_of("listen-addr", "an address to listen on, as host:port")?;
                asked.listen = addresses("listen-addr", &value)?.swap_remove(0);
            }
            "retry-delay" => {
                let value = value_of("retry-delay", "a time like 1m0s")?;
                asked.retry_delay =
                    durations::parse(&value).ok_or(FlagsError::NotATime { name: "retry-delay", value })?;
            }
            "help" | "h" if boolean("help", value.clone())? => return Ok(Command::Help),
            _ => return Err(FlagsError::Unknown(name.into())),
        }
    }
    Ok(Command::Gateway(asked))
}

/// Addresses with or without `http://`.
fn addresses(name: &'static str, text: &str) -> Result<Vec<Url>, FlagsError> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let urls: Result<Vec<Url>, UrlError> =
        parts.map(|part| Url::parse(&format!("http://{}", part.trim_start_matches("http://")))).collect();
    match urls {
        Ok(urls) if !urls.is_empty() => Ok(urls),
        _ => Err(FlagsError::NotAnAddress { name, value: text.into() }),
    }
}

impl Restore {
    /// Takes a flag that only `detcd restore` has; false for any other.
    fn takes(
        &mut self,
        name: &str,
        value: &Option<String>,
        rest: &mut impl Iterator<Item = String>,
    ) -> Result<bool, FlagsError> {
        match name {
            "skip-hash-check" => self.skip_hash_check = boolean("skip-hash-check", value.clone())?,
            "mark-compacted" => self.revisions.mark_compacted = boolean("mark-compacted", value.clone())?,
            "bump-revision" => {
                let (name, about) = ("bump-revision", "by how much revisions go on higher");
                let value = value.clone().or_else(|| rest.next()).ok_or(FlagsError::MissingValue { name, about })?;
                let number = value.parse().ok().filter(|number| *number >= 0);
                self.revisions.bump = number.ok_or(FlagsError::NotANumber { name, value })?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn add_environment(given: &mut Given, environment: impl IntoIterator<Item = (String, String)>) {
    for (variable, value) in environment {
        let Some(rest) = variable.strip_prefix("ETCD_") else { continue };
        let name = rest.to_ascii_lowercase().replace('_', "-");
        match known(&name) {
            Some((name, ..)) if !value.is_empty() => {
                given.values.entry(name).or_insert(value);
            }
            Some(_) => {}
            None => given.unknown_variables.push(variable),
        }
    }
    given.unknown_variables.sort();
}

fn boolean(name: &'static str, value: Option<String>) -> Result<bool, FlagsError> {
    match value {
        None => Ok(true),
        Some(value) => switch(&value).ok_or(FlagsError::NotABoolean { name, value }),
    }
}

/// Whether a switch is on, in the words that Go takes.
pub fn switch(value: &str) -> Option<bool> {
    match value {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => Some(true),
        "false" | "0" | "f" | "F" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// What `--help` says of the other commands.
const OTHERS: &str = "detcd restore FILE|DIR [flags]
    Make a data directory from a backup, detcd's or etcd's, or from the data directory of a stopped etcd, with --name,
    --data-dir and the --initial-... flags.
  --skip-hash-check
      Take a file without a checksum: the database of an etcd without its log.
  --bump-revision '0'
      By how much revisions go on higher, so that clients who have seen later ones notice.
  --mark-compacted
      Compact all that is before, so that watchers begin anew.

detcd verify DIR [flags]
    Say what the data directory of a stopped member holds, and change nothing there. The exit status is 0 if it is
    whole.
  --save FILE
      Write a backup of the newest state that can be made from it, also if it is damaged.
  -w, --write-out 'simple'
      simple or json.

detcd gateway start [flags]
    Be one address for many members.
  --endpoints '127.0.0.1:2379'
      The members, with commas between.
  --listen-addr '127.0.0.1:23790'
      Where clients reach them.
  --retry-delay '1m0s'
      Time after which a member that could not be reached is tried again.

";

/// The text of `--help`.
pub fn help() -> String {
    let mut text = String::from("detcd [flags]\n    Run one member of a cluster.\n\nFlags:\n");
    for flag in FLAGS {
        text.push_str(&format!("  --{} '{}'\n      {}.\n", flag.name, flag.default, flag.about));
    }
    text.push_str("  --version\n      Print the version and exit.\n\n");
    text.push_str("etcd's other flags are taken, and the log says what is not done. These end the start instead:\n");
    let vital: Vec<&str> = etcd_flags::all().filter(|flag| flag.is_vital).map(|flag| flag.name).collect();
    for line in vital.chunks(4) {
        text.push_str(&format!("  --{}\n", line.join(", --")));
    }
    text.push('\n');
    text.push_str(OTHERS);
    text.push_str("Each flag is also read from the environment, as ETCD_NAME, ETCD_DATA_DIR and so on.\n");
    text
}

#[cfg(test)]
mod tests;
