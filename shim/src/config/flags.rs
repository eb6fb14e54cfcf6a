//! Parses the command line and the environment by etcd's rules (contract, section 4), and generates `--help`.
//!
//! `-f` and `--f` are equivalent. A value follows `=` or is the next argument. If a flag is repeated, the last value
//! wins. The environment variable `ETCD_F` supplies a flag that is not on the command line. Flags that are accepted but
//! not implemented are listed in [`etcd_flags`].

use std::collections::BTreeMap;

use super::arguments::{ArchiveNow, CheckCerts, Gateway, Migrate, Reconcile, Restore, Takeover, Top, Undelete, Verify};
use crate::config::durations;
use crate::config::etcd_flags::{self, EtcdFlag};
use crate::config::{help, subcommands};

/// The definition of a server flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The flag name, without leading dashes.
    pub name: &'static str,
    /// The default value.
    pub default: &'static str,
    /// The help text.
    pub about: &'static str,
}

impl Flag {
    /// Returns whether the flag takes an integer.
    pub(crate) fn is_integer(&self) -> bool {
        self.default.parse::<u64>().is_ok()
    }

    /// Returns whether the flag takes a duration with a unit.
    pub(crate) fn is_duration(&self) -> bool {
        !self.is_integer() && durations::parse(self.default).is_some()
    }
}

macro_rules! flags {
    ($($name:literal, $default:literal, $about:literal;)*) => {
        /// All server flags that detcd implements, in the order of `--help`.
        pub const FLAGS: &[Flag] = &[$(Flag { name: $name, default: $default, about: $about },)*];
    };
}

flags! {
    "config-file", "",
        "Path to a YAML file that maps flag names to values. If set, all other flags and environment variables are \
         ignored";
    "name", "default", "Human-readable name for this member";
    "data-dir", "${name}.etcd", "Path to the data directory";
    "wal-dir", "",
        "Path to a dedicated directory for the WAL, usually on its own disk. member/wal in the data directory becomes \
         a symlink to it";
    "listen-peer-urls", "http://localhost:2380", "Comma-separated list of URLs to listen on for peer traffic";
    "listen-client-urls", "http://localhost:2379",
        "Comma-separated list of URLs to listen on for client gRPC and HTTP traffic";
    "listen-client-http-urls", "",
        "Additional client URLs to listen on. Unlike in etcd, they serve gRPC as well as HTTP";
    "heartbeat-interval", "100", "Time (in milliseconds) between leader heartbeats";
    "election-timeout", "1000",
        "Time (in milliseconds) a follower waits without hearing from the leader before it starts an election. Must \
         be at least 5 heartbeat intervals";
    "snapshot-count", "10000", "Number of applied entries that triggers a checkpoint (a snapshot of the store on disk)";
    "snapshot-catchup-entries", "5000",
        "Number of Raft log entries to keep after a checkpoint, so that slow followers can catch up without a \
         snapshot";
    "quota-backend-bytes", "0",
        "Raise the NOSPACE alarm when the store's size (dbSize, without compacted tombstones) exceeds this many \
         bytes. 0 means 2 GiB; a negative value disables the quota";
    "memory-limit-bytes", "0",
        "Raise the NOMEMORY alarm when the member uses 90% of this many bytes. 0 means the limit of its cgroup, or \
         else the physical memory; a negative value disables the alarm";
    "value-memory-bytes", "0",
        "Move values of 1 KiB or more to value files once the store takes this many bytes of memory. 0 means two \
         fifths of the memory limit; a negative value keeps new values in memory";
    "cpus", "0",
        "Size the thread pools for this many CPUs. 0 means as many as the process may use. At most 8 are used, and \
         fewer with a memory limit below 2 GiB";

    "initial-advertise-peer-urls", "http://localhost:2380",
        "Comma-separated list of this member's peer URLs to advertise to the rest of the cluster";
    "advertise-client-urls", "http://localhost:2379",
        "Comma-separated list of this member's client URLs to advertise to clients";
    "initial-cluster", "",
        "Initial cluster configuration, as comma-separated name=url pairs. A member with data uses it only to \
         find its peers. Defaults to this member alone";
    "initial-cluster-state", "new",
        "'new' to bootstrap a cluster, or 'existing' to join the running cluster listed in --initial-cluster";
    "initial-cluster-require-all", "false",
        "Bootstrap a cluster only once every member in --initial-cluster has agreed, instead of a majority";
    "initial-cluster-token", "etcd-cluster",
        "Token used at bootstrap to give distinct IDs to clusters whose members have the same URLs";
    "discovery-srv", "",
        "DNS domain whose SRV records list the initial members, instead of --initial-cluster. Used only when the data \
         directory is empty";
    "discovery-srv-name", "", "Suffix of the service name in the SRV records of --discovery-srv";
    "discovery-endpoints", "",
        "Comma-separated list of endpoints of another cluster, in which the initial members find each other";
    "discovery-token", "",
        "Name of the new cluster in the discovery cluster, whose key /_etcd/registry/TOKEN/_config/size must hold the \
         number of members";
    "discovery-dial-timeout", "2s", "Timeout of a connection to the discovery cluster";
    "discovery-request-timeout", "5s", "Timeout of a round of requests to the discovery cluster";
    "discovery-insecure-transport", "true",
        "Use plaintext for discovery endpoints without a scheme, unless a discovery TLS flag is set";
    "discovery-insecure-skip-tls-verify", "false", "Accept any certificate of the discovery cluster";
    "discovery-cacert", "", "Path to the PEM CA certificates that verify the discovery cluster";
    "discovery-cert", "", "Path to the PEM client certificate for the discovery cluster";
    "discovery-key", "", "Path to the private key for --discovery-cert";
    "discovery-user", "", "User in the discovery cluster, as name or name:password";
    "discovery-password", "", "The password, if --discovery-user is only a name";
    "force-new-cluster", "false",
        "Force a new one-member cluster from this member's data, after the other members are permanently lost. Takes \
         effect only once; a start without the flag resets it";
    "auto-promote-learner", "false",
        "If this member is a learner, request its promotion to voter once it has caught up";
    "auto-replace", "false",
        "If this member's data is lost or beyond repair, rejoin the cluster under the same member ID. Needs another \
         member in --initial-cluster, and a quorum of the others";
    "auto-join", "false",
        "Add this member to its cluster if it is new or was removed. It asks the members in --initial-cluster, which \
         need not list it. Those members also need this flag, and ask for as much proof as they ask of a client";
    "statefulset", "",
        "NAMESPACE/NAME of the Kubernetes StatefulSet whose replicas set the cluster's size. Bootstrap waits for all \
         its pods, and the leader removes the members of surplus pods. Requires --auto-join";
    "statefulset-record", "",
        "Name of a ConfigMap beside the StatefulSet, in which the leader records that the cluster exists. While it \
         says so, empty pods bootstrap no cluster";
    "kubernetes-api-url", "",
        "URL of the Kubernetes API, for --statefulset. Defaults to the address in the pod's environment";
    "kubernetes-credentials-dir", "/var/run/secrets/kubernetes.io/serviceaccount",
        "Directory with the files token and ca.crt, for --statefulset";
    "hold-cluster-version", "false",
        "Keep the cluster version after an upgrade, so that it can be rolled back. `etcdctl downgrade cancel` \
         finalizes the upgrade";
    "leader-priority", "0",
        "This member's priority as leader: a number, or a list such as m1=2,m2=1, in which an unlisted member has 0. A \
         leader transfers its leadership to a healthy voter with a higher priority. Any voter can still be elected";
    "disconnect-when-stranded", "false",
        "Close and refuse gRPC connections while this member cannot serve but a quorum works, so that clients move to \
         other members";
    "max-learners", "1", "Maximum number of learners in the cluster";
    "strict-reconfig-check", "true", "Reject membership changes that could cause quorum loss";

    "compress-values", "true",
        "Compress cold values in memory, checkpoints and snapshots. If false, compressed values are expanded at \
         startup";
    "max-txn-ops", "128", "Maximum number of operations in a transaction";
    "max-request-bytes", "1572864", "Maximum client request size in bytes. Values above 32 MiB are treated as 32 MiB";
    "max-concurrent-streams", "4294967295",
        "Maximum number of concurrent gRPC streams per client connection";
    "grpc-keepalive-min-time", "5s",
        "Minimum interval between a client's keepalive pings. With TLS, it applies only with --listen-client-http-urls";
    "grpc-keepalive-interval", "2h",
        "Idle time after which the server pings a client to check that the connection is alive. 0s disables pings";
    "grpc-keepalive-timeout", "20s", "How long to wait for a reply to a keepalive ping before closing the connection";
    "watch-progress-notify-interval", "10m", "Interval between progress notifications to watchers that request them";
    "enable-grpc-gateway", "true", "Enable the JSON-over-HTTP gateway to the gRPC API";
    "enable-console", "false",
        "Serve the web console at /console/ on the client URLs, and collect its statistics from startup";

    "auto-compaction-mode", "periodic",
        "How to interpret --auto-compaction-retention: 'periodic' (by time) or 'revision' (by number of revisions)";
    "auto-compaction-retention", "0",
        "MVCC history that auto-compaction keeps: hours or a duration such as 30m in periodic mode, a number of \
         revisions in revision mode. 0 disables auto-compaction";
    "compaction-batch-limit", "1000", "Maximum number of key versions examined in each compaction batch, at most 10000";
    "compaction-sleep-interval", "10ms",
        "Pause between compaction batches. Under load, each put removes compacted records instead";
    "corrupt-check-time", "0s",
        "Interval between corruption checks, which compare a hash of all data across members. 0s disables them";
    "compact-hash-check-time", "1m",
        "Interval between comparisons of the members' compaction hashes. Requires the CompactHashCheck feature gate";
    "feature-gates", "",
        "Comma-separated NAME=true or NAME=false pairs. InitialCorruptCheck compares data with the peers before \
         serving clients, CompactHashCheck compares compaction hashes periodically, and AllAlpha enables both. etcd's \
         other gates are accepted and ignored";
    "initial-corrupt-check", "false",
        "Compare this member's data with its peers before serving clients. Equivalent to --feature-gates \
         InitialCorruptCheck=true";
    "compact-hash-check-enabled", "false",
        "Periodically compare the members' compaction hashes. Equivalent to --feature-gates CompactHashCheck=true";

    "cert-file", "", "Path to the PEM certificate chain presented to clients, leaf certificate first";
    "key-file", "", "Path to the private key for --cert-file";
    "trusted-ca-file", "",
        "Path to the CA certificates for verifying clients. If set, every TLS client must present a certificate \
         signed by one of them";
    "client-cert-auth", "false",
        "Authenticate a TLS client as the user named by its certificate's Common Name. Requires --trusted-ca-file";
    "client-crl-file", "", "Path to the certificate revocation list for client certificates";
    "client-cert-allowed-hostname", "",
        "Comma-separated list of host names or IP addresses. A client's certificate must be valid for one of them";
    "client-cert-allowed-cn", "", "Comma-separated list of Common Names allowed in client certificates";
    "auto-tls", "false",
        "Use a generated self-signed certificate for client TLS. This encrypts traffic but does not authenticate the \
         server";
    "cors", "",
        "Comma-separated list of origins (http://host:port) whose web pages may call the client port. '*' allows all, \
         except with --enable-console";
    "host-whitelist", "*",
        "Comma-separated list of host names accepted in the Host header of HTTP requests without TLS. '*' allows all";

    "peer-cert-file", "", "Path to the PEM certificate chain presented to peers, leaf certificate first";
    "peer-key-file", "", "Path to the private key for --peer-cert-file";
    "peer-client-cert-file", "",
        "Path to the PEM certificate chain presented on outgoing peer connections. Defaults to --peer-cert-file";
    "peer-client-key-file", "", "Path to the private key for --peer-client-cert-file";
    "peer-trusted-ca-file", "",
        "Path to the CA certificates for verifying peers. If set, every peer must present a certificate signed by one \
         of them";
    "peer-client-cert-auth", "false",
        "Require a valid client certificate on incoming peer connections. Requires --peer-trusted-ca-file";
    "peer-crl-file", "", "Path to the certificate revocation list for peer certificates";
    "peer-cert-allowed-cn", "", "Comma-separated list of Common Names allowed in peer certificates";
    "peer-cert-allowed-hostname", "",
        "Comma-separated list of host names or IP addresses. A peer's certificate must be valid for one of them";
    "peer-skip-client-san-verification", "false",
        "Do not check that a peer connects from an address listed in its certificate's SAN field";
    "peer-auto-tls", "false",
        "Use a generated self-signed certificate for peer TLS, and accept any peer certificate unless \
         --peer-trusted-ca-file is set";

    "self-signed-cert-validity", "1",
        "Validity period (in years) of the certificates generated by --auto-tls and --peer-auto-tls";
    "cipher-suites", "",
        "Comma-separated list of TLS 1.2 cipher suites, by their Go names. Defaults to all supported suites";
    "tls-min-version", "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3";
    "tls-max-version", "", "Maximum TLS version: TLS1.2 or TLS1.3. Defaults to the newest";

    "auth-token", "simple",
        "Auth token type: 'simple', or 'jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m' with one or both \
         keys";
    "auth-token-ttl", "300", "Time (in seconds) after its last use at which a simple token expires";
    "auth-passwords-dir", "",
        "Directory with a password file for root and each user in --auth-users-file. The member enables \
         authentication, and serves no client while authentication is off";
    "auth-users-file", "",
        "YAML file that declares users and their key prefixes. A user that is removed from it is deleted. Requires \
         --auth-passwords-dir";
    "bcrypt-cost", "10",
        "Cost factor of bcrypt for hashing passwords, from 4 to 31. Each increment doubles the hashing time";

    "log-level", "info", "Log level: debug, info, warn or error. 'panic' and 'fatal' are treated as error";
    "log-format", "json", "Log format: 'json', or 'console' for plain text";
    "log-outputs", "default",
        "Comma-separated list of log destinations: stderr (the default), stdout, systemd/journal, or file paths";
    "enable-log-rotation", "false", "Rotate the log files of --log-outputs";
    "log-rotation-config-json", r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "compress": false}"#,
        "Log rotation settings: the size (in MiB) at which a file is rotated, the age (in days) and number of rotated \
         files to keep (0 keeps all), and whether to gzip them";
    "warning-apply-duration", "100ms", "Log a warning when applying entries, or serving a read, takes longer than this";
    "warning-unary-request-duration", "300ms", "Log a warning when a unary request takes longer than this";
    "metrics", "basic", "Level of detail of the metrics: 'basic', or 'extensive' to add gRPC latency histograms";
    "listen-metrics-urls", "",
        "Comma-separated list of additional URLs that serve only /metrics, /version and the health endpoints";
    "enable-pprof", "false", "Serve profiles of CPU time and memory at /debug/pprof/ on the client URLs";
    "enable-distributed-tracing", "false", "Send OpenTelemetry spans of client requests to a collector";
    "distributed-tracing-address", "localhost:4317", "The collector's host:port for OTLP over gRPC, without TLS";
    "distributed-tracing-service-name", "etcd", "The service.name of the spans";
    "distributed-tracing-instance-id", "", "The service.instance.id of the spans";
    "distributed-tracing-sampling-rate", "0",
        "Of every million requests without a trace context, trace this many. A request with a trace context is traced \
         if its client samples it";

    "encryption-key-file", "",
        "Path to the master key that encrypts the WAL and checkpoints: 32 raw bytes, or one key per line in hex or \
         base64, the active one first. Changes take effect without a restart";
    "encryption-key-command", "",
        "Shell command that prints keys in the format of --encryption-key-file, for example from a KMS";
    "encryption-key-command-interval", "1m0s",
        "Time between runs of --encryption-key-command. 0 runs it only at startup";
    "encryption-required", "false", "Refuse to start on plaintext data, which is not authenticated";
    "archive-url", "",
        "Where to back up continuously: s3://BUCKET/PREFIX or a directory. The endpoint and the credentials come from \
         AWS_* variables or the shared AWS files";
    "archive-max-lag", "10s", "How far the archive may lag behind the cluster while the object store is available";
    "archive-retention", "168h0m0s", "How long a revision stays restorable from the archive";
    "archive-buffer-bytes", "0",
        "Memory for entries that are not archived yet. If an outage of the object store fills it, the archive gets a \
         gap. 0 means 256 MiB, or an eighth of the memory limit if that is less";
    "restore-from", "",
        "Bootstrap the cluster from this archive or backup. The first member in --initial-cluster restores it, and the \
         others join. Has no effect once the cluster exists";
    "restore-to", "", "The revision or RFC 3339 time to restore, instead of the newest";
    "snap-db-interval", "0s",
        "Keep a copy of the store in etcd's format at member/snap/db, and renew it this often and at a clean stop";
    "standby-of", "",
        "Comma-separated client URLs of an etcd or detcd cluster to follow, the source. The first member in \
         --initial-cluster copies the source's data, and the others join. Has no effect after `detcd takeover`";
    "standby-user", "", "A user of the source with the root role, as name:password";
    "standby-password", "", "The password, if --standby-user is only a name";
    "standby-password-file", "", "Path to a file with that password, which may change while the member runs";
    "standby-cacert", "", "Path to the PEM CA certificates that verify the source";
    "standby-cert", "", "Path to the PEM client certificate for the source";
    "standby-key", "", "Path to the private key for --standby-cert";
    "standby-compare-interval", "5m0s",
        "Time between comparisons of HashKV with the source. The default grows to 200 times a hash's duration";
    "takeover-listen-urls", "",
        "Additional client URLs to listen on after a takeover, usually the URLs of the etcd on this machine";
    "record", "",
        "Directory in which to record every input of this member and a summary of its outputs, for debugging with \
         detcd-replay";
    "record-max-bytes", "1073741824",
        "Maximum size of the recording in bytes. When it is reached, the oldest segment is deleted";
    "record-public-key", "", "Path to a PEM X25519 public key with which to encrypt the recording";
}

/// The headings in `--help`, each with the first flag of its section.
const SECTIONS: [(&str, &str); 13] = [
    ("config-file", "Member"),
    ("initial-advertise-peer-urls", "Clustering"),
    ("max-txn-ops", "Client requests"),
    ("auto-compaction-mode", "Compaction and corruption checks"),
    ("cert-file", "Client security"),
    ("peer-cert-file", "Peer security"),
    ("self-signed-cert-validity", "TLS"),
    ("auth-token", "Auth"),
    ("log-level", "Logging and monitoring"),
    ("encryption-key-file", "Encryption at rest"),
    ("archive-url", "Backups"),
    ("standby-of", "Standby"),
    ("record", "Flight recorder"),
];

/// The boolean flags, which may be given without a value.
const SWITCHES: &[&str] = &[
    "auto-join",
    "auto-promote-learner",
    "auto-replace",
    "auto-tls",
    "client-cert-auth",
    "compact-hash-check-enabled",
    "disconnect-when-stranded",
    "discovery-insecure-skip-tls-verify",
    "discovery-insecure-transport",
    "enable-console",
    "enable-distributed-tracing",
    "enable-grpc-gateway",
    "enable-log-rotation",
    "enable-pprof",
    "encryption-required",
    "force-new-cluster",
    "hold-cluster-version",
    "compress-values",
    "initial-cluster-require-all",
    "initial-corrupt-check",
    "peer-auto-tls",
    "peer-client-cert-auth",
    "peer-skip-client-san-verification",
    "strict-reconfig-check",
];

/// The unvalidated flag values from the command line, the environment or a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlagValues {
    values: BTreeMap<&'static str, String>,
    /// Whether the values come from a configuration file.
    pub(super) is_from_file: bool,
    /// `ETCD_*` environment variables that match no flag. The caller should log a warning for each.
    pub unknown_variables: Vec<String>,
    /// Keys in the configuration file that match no flag.
    pub unknown_fields: Vec<String>,
    /// Unsupported etcd flags that were set to a non-neutral value.
    pub ignored: Vec<EtcdFlag>,
}

/// The former name of [`FlagValues`].
#[doc(hidden)]
pub use self::FlagValues as Given;

/// The action that the command line selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Run a member.
    Run(FlagValues),
    /// Create a data directory from a backup.
    Restore(Restore),
    /// Check a stopped member's data directory.
    Verify(Verify),
    /// Try a member's certificates without starting it.
    CheckCerts(CheckCerts),
    /// Run a TCP proxy in front of the members.
    Gateway(Gateway),
    /// Print what fills and loads a running cluster.
    Top(Top),
    /// Write former values back into a running cluster.
    Undelete(Undelete),
    /// Stop the writes of a running etcd and save its data, or undo that.
    Migrate(Migrate),
    /// Remove unwanted members, and create users.
    Reconcile(Reconcile),
    /// Store a base in the archive of a running cluster.
    ArchiveNow(ArchiveNow),
    /// Promote a standby in place of its source, or call that off.
    Takeover(Takeover),
    /// Print the version.
    Version,
    /// Print the help text.
    Help,
}

/// An invalid command line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FlagsError {
    /// The flag is unknown.
    #[error("unknown flag --{0}; see detcd --help")]
    Unknown(String),
    /// A positional argument appears where a flag is expected.
    #[error("{0:?} is not a flag; see detcd --help")]
    NotAFlag(String),
    /// The last argument is a flag that needs a value.
    #[error("--{name} needs a value: {about}")]
    MissingValue {
        /// The flag name.
        name: &'static str,
        /// The flag's help text.
        about: &'static str,
    },
    /// `detcd restore` was given no backup file.
    #[error("restore needs a backup file; usage: detcd restore FILE --data-dir DIR")]
    NoBackup,
    /// `detcd verify` was given no directory.
    #[error("verify needs the data directory of a stopped member; usage: detcd verify DIR")]
    NoDirectory,
    /// The value of `--write-out` is neither `simple` nor `json`.
    #[error("--write-out must be simple or json, got {0:?}")]
    NotAFormat(String),
    /// The value is not a non-negative integer.
    #[error("--{name} must be a non-negative integer, got {value:?}")]
    NotANumber {
        /// The flag name.
        name: &'static str,
        /// The rejected value.
        value: String,
    },
    /// The value of `--time` is not a timestamp.
    #[error("--time must be an RFC 3339 timestamp such as 2026-01-31T12:00:00Z, got {0:?}")]
    NotATimestamp(String),
    /// Two flags exclude each other.
    #[error("--{0} and --{1} cannot be given together")]
    Conflict(&'static str, &'static str),
    /// The value of `--revision` is not a positive integer.
    #[error("--revision must be a positive integer, got {0:?}")]
    NotARevision(String),
    /// The value is not a duration.
    #[error("--{name} must be a duration such as 1m30s, got {value:?}")]
    NotATime {
        /// The flag name.
        name: &'static str,
        /// The rejected value.
        value: String,
    },
    /// The value is not a list of `host:port` addresses.
    #[error("--{name} must be host:port, got {value:?}")]
    NotAnAddress {
        /// The flag name.
        name: &'static str,
        /// The rejected value.
        value: String,
    },
    /// The value is not a boolean.
    #[error("--{name} must be true or false, got {value:?}")]
    NotABoolean {
        /// The flag name.
        name: &'static str,
        /// The rejected value.
        value: String,
    },
}

impl FlagsError {
    /// Returns the process exit status: 2 for an unknown flag or a stray argument, as in etcd, and 1 otherwise.
    pub fn exit_status(&self) -> u8 {
        match self {
            FlagsError::Unknown(_) | FlagsError::NotAFlag(_) => 2,
            FlagsError::MissingValue { .. }
            | FlagsError::NotABoolean { .. }
            | FlagsError::NotANumber { .. }
            | FlagsError::NotATime { .. }
            | FlagsError::NotAnAddress { .. }
            | FlagsError::NotATimestamp(_)
            | FlagsError::NotARevision(_)
            | FlagsError::Conflict(..)
            | FlagsError::NoBackup
            | FlagsError::NoDirectory
            | FlagsError::NotAFormat(_) => 1,
        }
    }
}

impl FlagValues {
    /// Returns the value of a flag, or `None` if it is unset or empty.
    ///
    /// # Panics
    /// Panics if `name` is not in [`FLAGS`].
    pub fn get(&self, name: &str) -> Option<&str> {
        assert!(FLAGS.iter().any(|flag| flag.name == name), "--{name} is no flag");
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Sets a flag. An empty value selects its default.
    pub(super) fn set(&mut self, name: &'static str, value: impl ToString) {
        self.values.insert(name, value.to_string());
    }

    /// Builds the flag values from the name-value pairs of a configuration file.
    pub(crate) fn of_file(pairs: impl IntoIterator<Item = (String, String)>) -> FlagValues {
        let mut given = FlagValues { is_from_file: true, ..FlagValues::default() };
        for (name, value) in pairs {
            match known(&name) {
                Some((name, ..)) => drop(given.values.insert(name, value)),
                None => given.unknown_fields.push(name),
            }
        }
        given.extract_ignored();
        given
    }

    /// Removes unsupported etcd flags from `values`, and records those with a non-neutral value in `ignored`.
    fn extract_ignored(&mut self) {
        self.values.retain(|name, value| {
            let flag = etcd_flags::find(name);
            self.ignored.extend(flag.filter(|flag| flag.requests_feature(value)));
            flag.is_none()
        });
    }
}

/// Parses the command-line arguments (without the program name) and the environment variables.
pub fn parse(
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Command, FlagsError> {
    let mut given = FlagValues::default();
    let mut command = None;
    let mut arguments = arguments.into_iter().peekable();
    let mut restore = None;
    if let Some(name) = arguments.next_if(|first| subcommands::WITH_OWN_FLAGS.contains(&first.as_str())) {
        return subcommands::parse(&name, arguments, environment);
    }
    if arguments.next_if(|first| first == "restore").is_some() {
        let file = arguments.next_if(|file| !file.starts_with('-'));
        let other_dirs =
            std::iter::from_fn(|| arguments.next_if(|dir| !dir.starts_with('-'))).map(Into::into).collect();
        restore = Some(Restore { file: file.map(Into::into).unwrap_or_default(), other_dirs, ..Restore::default() });
    }
    let mut check =
        arguments.next_if(|first| restore.is_none() && first == "check-certs").map(|_| CheckCerts::default());
    while let Some(argument) = arguments.next() {
        if argument == "--" && arguments.peek().is_none() {
            break;
        }
        let (name, value) = flag(&argument)?;
        match name {
            "client" | "peer" if let Some(CheckCerts { clients, peers, .. }) = &mut check => {
                let (name, files) = if name == "client" { ("client", clients) } else { ("peer", peers) };
                let missing = FlagsError::MissingValue { name, about: "Path to a PEM certificate chain" };
                files.push(value.or_else(|| arguments.next()).ok_or(missing)?.into());
            }
            "version" => command = boolean("version", value)?.then_some(Command::Version).or(command),
            "help" | "h" => command = boolean("help", value)?.then_some(Command::Help).or(command),
            _ if let Some(restore) = &mut restore
                && restore.takes(name, &value, &mut arguments)? => {}
            _ => {
                let (name, about, is_switch) = known(name).ok_or_else(|| FlagsError::Unknown(name.into()))?;
                let mut value = match is_switch {
                    true if etcd_flags::takes_any_value(name) => value.unwrap_or_else(|| "true".into()),
                    true => boolean(name, value)?.to_string(),
                    false => {
                        let missing = FlagsError::MissingValue { name, about };
                        value.or_else(|| arguments.next()).ok_or(missing)?
                    }
                };
                // Repeated feature gates add up.
                if let Some(earlier) = given.values.get(name).filter(|_| name == "feature-gates") {
                    value = format!("{earlier},{value}");
                }
                given.values.insert(name, value);
            }
        }
    }
    add_environment(&mut given, environment);
    given.extract_ignored();
    Ok(match (command, restore) {
        (Some(command), _) => command,
        (None, None) if let Some(check) = check => Command::CheckCerts(CheckCerts { given, ..check }),
        (None, None) => Command::Run(given),
        (None, Some(restore)) if restore.file.as_os_str().is_empty() => return Err(FlagsError::NoBackup),
        (None, Some(restore)) => Command::Restore(Restore { given, ..restore }),
    })
}

/// Looks up a detcd or etcd flag, with or without the `experimental-` prefix. Returns its name, its help text and
/// whether it is boolean.
fn known(name: &str) -> Option<(&'static str, &'static str, bool)> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    if let Some(flag) = FLAGS.iter().find(|flag| flag.name == name) {
        return Some((flag.name, flag.about, SWITCHES.contains(&flag.name)));
    }
    etcd_flags::find(name).map(|flag| (flag.name, "see etcd --help", flag.is_switch))
}

/// Returns whether `name` is a flag of detcd or etcd.
pub(super) fn is_known(name: &str) -> bool {
    known(name).is_some()
}

/// Returns whether `name` is a boolean flag of detcd or etcd.
pub(super) fn is_switch(name: &str) -> bool {
    known(name).is_some_and(|(_, _, is_switch)| is_switch)
}

/// Parses an integer as Go's flags and YAML 1.1 do: with a sign, underscores, and a prefix `0x`, `0b` or `0o`. A
/// leading zero alone does not mean octal, because released versions read such numbers as decimal.
pub(super) fn integer(text: &str) -> Option<i128> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text).replace('_', "").to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0b", 2), ("0o", 8), ("", 10)];
    let unsigned = prefixes.into_iter().find_map(|(prefix, radix)| {
        u64::from_str_radix(digits.strip_prefix(prefix).filter(|digits| !digits.starts_with('+'))?, radix).ok()
    })?;
    Some(if text.starts_with('-') { -i128::from(unsigned) } else { i128::from(unsigned) })
}

/// Splits `--name` or `--name=value` into the name and the value, if there is one.
pub(super) fn flag(argument: &str) -> Result<(&str, Option<String>), FlagsError> {
    let stripped = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
    let Some(text) = stripped.filter(|text| !text.is_empty()) else {
        return Err(FlagsError::NotAFlag(argument.into()));
    };
    Ok(match text.split_once('=') {
        Some((name, value)) => (name, Some(value.to_string())),
        None => (text, None),
    })
}

fn add_environment(given: &mut FlagValues, environment: impl IntoIterator<Item = (String, String)>) {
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

pub(super) fn boolean(name: &'static str, value: Option<String>) -> Result<bool, FlagsError> {
    match value {
        None => Ok(true),
        Some(value) => switch(&value).ok_or(FlagsError::NotABoolean { name, value }),
    }
}

/// Parses a boolean in any of the spellings that Go's `strconv.ParseBool` accepts.
pub fn switch(value: &str) -> Option<bool> {
    match value {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => Some(true),
        "false" | "0" | "f" | "F" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Returns the text of `--help`.
pub fn help() -> String {
    let mut text = help::usage();
    for flag in FLAGS {
        if let Some((_, heading)) = SECTIONS.iter().find(|(first, _)| *first == flag.name) {
            text.push_str(&format!("\n{heading}:\n"));
        }
        text.push_str(&help_entry(flag));
    }
    text.push_str("\nOther etcd flags are accepted and ignored with a warning. Setting any of these is an error:\n");
    let vital: Vec<&str> = etcd_flags::all().filter(|flag| flag.is_vital).map(|flag| flag.name).collect();
    for line in vital.chunks(4) {
        text.push_str(&format!("  --{}\n", line.join(", --")));
    }
    text
}

fn help_entry(flag: &Flag) -> String {
    format!("  --{} '{}'\n    {}.\n", flag.name, flag.default, flag.about)
}

/// Returns the text of `--help` for the subcommand `name`, if there is one.
#[doc(hidden)]
pub fn help_of(name: &str) -> Option<String> {
    let command = help::SUBCOMMANDS.iter().find(|command| command.name == name)?;
    let mut text = format!("Usage:\n{}\nFlags:{}", command.usage(), command.flags);
    text.extend(FLAGS.iter().filter(|flag| command.member_flags.contains(&flag.name)).map(help_entry));
    text.extend(command.is_client.then_some(help::CLIENT_FLAGS));
    Some(format!("{text}\nExample:\n  detcd {name} {}\n", command.example))
}

#[cfg(test)]
mod tests;
