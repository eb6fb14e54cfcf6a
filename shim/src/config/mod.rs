//! A member's configuration: turns flag values into a [`Config`], validating them as etcd does (contract, section 4).

pub(crate) mod accounts;
pub(crate) mod arguments;
pub(crate) mod backups;
pub(crate) mod cipher_suites;
pub mod config_file;
pub(crate) mod diagnosis;
pub(crate) mod durations;
pub(crate) mod encryption;
#[doc(hidden)]
pub mod etcd_flags;
pub(crate) mod existing_data;
pub mod flags;
mod help;
#[doc(hidden)]
pub mod ids;
mod implied;
pub(crate) mod jwt;
pub(crate) mod location;
pub(crate) mod logging;
#[doc(hidden)]
pub mod peering;
#[doc(hidden)]
pub mod recording;
pub mod secret_arguments;
pub(crate) mod security;
pub(crate) mod standby;
pub(crate) mod stateful_set;
mod subcommands;
pub(crate) mod tls;
mod yaml;

use std::path::PathBuf;
use std::time::Duration;

use detcd_core::api::quota;
use detcd_core::config::{AutoCompaction, ELECTION_TIMEOUT_MS_MAX, HEARTBEATS_PER_ELECTION_MIN, REVISIONS_EVERY};
use detcd_core::state_machine::SWEEP_RECORDS_MAX;
use detcd_core::types::ClusterId;
use detcd_core::{Member, NodeConfig};
use detcd_wire::Manners;

pub use self::backups::Backups;
use self::encryption::EncryptionConfig;
use self::logging::LogConfig;
use self::peering::TokenDiscovery;
use self::recording::RecordConfig;
use self::security::{Access, UsersConfig};
use self::tls::TlsConfig;
use crate::config::flags::{FLAGS, FlagValues};
use crate::config::peering::Peering;
pub use crate::os::urls;
use crate::os::urls::Url;

pub use implied::Adjustment;

/// The upper limit of `--max-request-bytes`. A request must fit into one peer frame, with the overhead of the log and
/// Raft.
pub(crate) const REQUEST_BYTES_MAX: u64 = 32 << 20;
/// The shortest period of automatic compaction, which samples the revision ten times per period.
const PERIOD_MIN: Duration = Duration::from_secs(1);
/// What etcd adds to the request limit for gRPC's own bytes (contract, section 1).
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;

/// The validated configuration of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's name.
    pub name: String,
    /// The path of the data directory.
    pub data_dir: PathBuf,
    /// The dedicated WAL directory, or `None` if the WAL is wherever `member/wal` in the data directory leads.
    pub wal_dir: Option<PathBuf>,
    /// The URLs to listen on for peer traffic.
    pub listen_peer_urls: Vec<Url>,
    /// The URLs to listen on for client traffic.
    pub listen_client_urls: Vec<Url>,
    /// Those of `listen_client_urls` that come from `--listen-client-http-urls`.
    pub listen_client_http_urls: Vec<Url>,
    /// The client URLs that this member advertises.
    pub advertise_client_urls: Vec<Url>,
    /// The initial members, each with its name and peer URLs. A member with data uses them only to find its peers.
    pub initial_cluster: Vec<(String, Vec<Url>)>,
    /// Whether `--initial-cluster` is consistent with this member's name and peer URLs. If it is not, the data
    /// directory must already hold the membership.
    pub has_valid_initial_cluster: bool,
    /// Discovery, and where this member advertises itself and dials from.
    pub peering: Peering,
    /// Whether a member without data joins a running cluster (`--initial-cluster-state=existing`).
    pub joins: bool,
    /// `--initial-cluster-require-all`.
    pub requires_all_founders: bool,
    /// Whether `--force-new-cluster` is set.
    pub forces_new_cluster: bool,
    /// Whether this member, if it is a learner, requests its own promotion once it has caught up.
    pub seeks_promotion: bool,
    /// Whether this member keeps the cluster at its version until an operator finalizes the upgrade.
    pub holds_version: bool,
    /// Whether a member whose data is lost or beyond repair rejoins its cluster by itself.
    pub replaces_itself: bool,
    /// `--leader-priority`.
    pub leader_priority: u64,
    /// `--disconnect-when-stranded`.
    pub disconnects_when_stranded: bool,
    /// `--compress-values`.
    pub compresses_values: bool,
    /// Whether to reject membership changes that could cause quorum loss.
    pub strict_reconfiguration: bool,
    /// The maximum number of learners in the cluster.
    pub learners_max: usize,
    /// The token that is mixed into member IDs at bootstrap, to distinguish clusters with the same URLs.
    pub cluster_token: String,
    /// The interval between leader heartbeats.
    pub heartbeat_interval: Duration,
    /// How long a follower waits without hearing from the leader before it starts an election.
    pub election_timeout: Duration,
    /// The number of applied entries between two checkpoints (snapshots on disk).
    pub snapshot_count: u64,
    /// The number of Raft log entries kept after a checkpoint, for slow followers.
    pub catchup_entries: u64,
    /// The storage quota in bytes. A negative value disables the quota.
    pub quota_bytes: i64,
    /// The memory limit in bytes. With 0 it is detected, and a negative value disables the NOMEMORY alarm.
    pub memory_limit_bytes: i64,
    /// `--value-memory-bytes`.
    pub value_memory_bytes: i64,
    /// The number of CPUs for which the thread pools are sized. With 0 it is detected.
    pub cpus: usize,
    /// The auto-compaction policy.
    pub auto_compaction: AutoCompaction,
    /// The maximum number of key versions examined in one compaction batch.
    pub sweep_records: u32,
    /// The pause between compaction batches.
    pub sweep_interval: Duration,
    /// Whether the member compares its data with its peers before it serves clients (`InitialCorruptCheck`).
    pub compares_itself: bool,
    /// The interval between periodic corruption checks (`--corrupt-check-time`), or `None` if they are disabled.
    pub history_check_interval: Option<Duration>,
    /// The interval between comparisons of compaction hashes (`CompactHashCheck`), or `None` if they are disabled.
    pub compaction_check_interval: Option<Duration>,
    /// The interval between watch progress notifications.
    pub watch_progress_interval: Duration,
    /// The maximum number of operations in a transaction.
    pub txn_ops_max: usize,
    /// The maximum request size in bytes.
    pub request_bytes_max: usize,
    /// The minimum level of log lines.
    pub log_level: tracing::Level,
    /// Whether to log plain text instead of JSON.
    pub console_logs: bool,
    /// The log destinations and their rotation.
    pub log: LogConfig,
    /// The flags whose values do not take effect as given. [`Config::log_adjustments`] warns of them.
    pub adjustments: Vec<Adjustment>,
    /// The URLs that serve only metrics and health endpoints.
    pub listen_metrics_urls: Vec<Url>,
    /// The per-connection stream limit and gRPC keepalive settings.
    pub manners: Manners,
    /// The TLS settings of the client and metrics ports.
    pub tls: TlsConfig,
    /// The TLS settings of peer connections, in both directions.
    pub peer_tls: TlsConfig,
    /// The authentication settings.
    pub users: UsersConfig,
    /// The settings of encryption at rest, or `None` if there is no key source.
    pub encryption: Option<EncryptionConfig>,
    /// The cluster in which to discover the initial members, or `None` if there is none or the member has a checkpoint.
    pub token_discovery: Option<TokenDiscovery>,
    /// Whether the member adds itself to its cluster, and lets others do so.
    pub adds_itself: bool,
    /// The StatefulSet that states the size of the cluster.
    #[doc(hidden)]
    pub stateful_set: Option<stateful_set::StatefulSetConfig>,
    /// The declared users. With them, no client is served while authentication is off.
    #[doc(hidden)]
    pub accounts: Option<accounts::AccountsConfig>,
    /// Continuous backup, the copy at `member/snap/db`, and a restore at the first start.
    pub backups: Backups,
    /// The cluster that this one follows until it is promoted.
    #[doc(hidden)]
    pub standby: Option<standby::StandbyConfig>,
    /// The flight recorder's settings, or `None` if it is off.
    pub record: Option<RecordConfig>,
    /// How long a simple auth token stays valid after its last use.
    pub token_ttl: Duration,
    /// Whether to export gRPC latency histograms (`--metrics=extensive`).
    pub extensive_metrics: bool,
    /// Unary requests that take at least this long are logged.
    pub slow_after: Duration,
    /// Applied entries and reads that take longer are logged.
    pub slow_apply_after: Duration,
    /// Whether the JSON gateway is enabled.
    pub has_gateway: bool,
    /// Whether the console and its statistics are enabled.
    pub has_console: bool,
    /// Tracing and profiling.
    #[doc(hidden)]
    pub diagnosis: diagnosis::Diagnosis,
    /// The CORS origins and `Host` names that the client port accepts.
    pub access: Access,
}

/// An invalid flag value. It displays as one line that names the flag and the values it accepts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--{flag}: {what}")]
pub struct ConfigError {
    flag: &'static str,
    what: String,
}

fn invalid(flag: &'static str, what: impl ToString) -> ConfigError {
    ConfigError { flag, what: what.to_string() }
}

impl Config {
    /// Validates the flag values and fills in the defaults.
    pub fn new(given: &FlagValues) -> Result<Config, ConfigError> {
        let (ref given, mut adjustments) = implied::resolve(given);
        let name = text(given, "name").to_string();
        let wal_dir = given.get("wal-dir").map(PathBuf::from);
        let data_dir = given.get("data-dir").map_or_else(|| PathBuf::from(format!("{name}.etcd")), PathBuf::from);
        let has_data =
            existing_data::holds_member(&data_dir) || wal_dir.as_deref().is_some_and(existing_data::holds_wal);
        check_unsupported(given, has_data)?;
        let (heartbeat_interval, election_timeout) = timing(given)?;
        let peering = Peering::new(given)?;
        let (founders, has_valid_initial_cluster) = founders(given, &name, &peering.advertised_urls, has_data)?;
        let listen_client_urls = listen_client_urls(given)?;
        let listen_metrics_urls = more_urls(given, "listen-metrics-urls")?;
        let listen_peer_urls = urls(given, "listen-peer-urls", Url::parse_list_to_bind)?;
        let standby = standby::StandbyConfig::new(given, has_data)?;
        let takeover_urls = standby.as_ref().map_or(&[][..], |standby| &standby.takeover_urls);
        let served_urls = [&listen_client_urls, &listen_metrics_urls, takeover_urls].concat();
        let config = Config {
            peer_tls: security::with_members(given, &data_dir, &listen_peer_urls)?,
            users: security::users(given, &mut adjustments)?,
            record: record(given)?,
            backups: Backups::new(given, &data_dir)?,
            standby,
            encryption: security::encryption(given)?,
            token_ttl: security::token_ttl(given)?,
            tls: security::with_clients(given, &data_dir, &served_urls)?,
            initial_cluster: founders,
            has_valid_initial_cluster,
            stateful_set: stateful_set::StatefulSetConfig::new(given, &peering.advertised_urls)?,
            accounts: accounts::AccountsConfig::new(given)?,
            peering,
            token_discovery: peering::token_discovery(given, has_data)?,
            name,
            data_dir,
            wal_dir,
            listen_peer_urls,
            listen_client_urls,
            listen_client_http_urls: more_urls(given, "listen-client-http-urls")?,
            listen_metrics_urls,
            manners: manners(given)?,
            extensive_metrics: either(given, "metrics", ["basic", "extensive"])?,
            slow_after: slow_after(given)?,
            slow_apply_after: duration(given, "warning-apply-duration")?,
            has_gateway: switch(given, "enable-grpc-gateway")?,
            has_console: switch(given, "enable-console")?,
            diagnosis: diagnosis::Diagnosis::new(given, &mut adjustments),
            access: Access { hosts: names(given, "host-whitelist"), origins: names(given, "cors") },
            advertise_client_urls: advertise_client_urls(given)?,
            joins: either(given, "initial-cluster-state", ["new", "existing"])? || peering::is_joining(given),
            requires_all_founders: switch(given, "initial-cluster-require-all")?,
            adds_itself: switch(given, "auto-join")?,
            forces_new_cluster: switch(given, "force-new-cluster")?,
            seeks_promotion: switch(given, "auto-promote-learner")?,
            holds_version: switch(given, "hold-cluster-version")?,
            replaces_itself: switch(given, "auto-replace")?,
            leader_priority: leader_priority(given)?,
            disconnects_when_stranded: switch(given, "disconnect-when-stranded")?,
            compresses_values: switch(given, "compress-values")?,
            strict_reconfiguration: switch(given, "strict-reconfig-check")?,
            learners_max: usize_of(number(given, "max-learners", 0, u64::from(u32::MAX))?),
            cluster_token: given.get("discovery-token").unwrap_or(text(given, "initial-cluster-token")).to_string(),
            heartbeat_interval,
            election_timeout,
            snapshot_count: number(given, "snapshot-count", 1, u64::MAX)?,
            catchup_entries: number(given, "snapshot-catchup-entries", 0, u64::MAX)?,
            quota_bytes: signed_bytes(given, "quota-backend-bytes", quota::DEFAULT_BYTES)?,
            memory_limit_bytes: signed_bytes(given, "memory-limit-bytes", 0)?,
            value_memory_bytes: signed_bytes(given, "value-memory-bytes", 0)?,
            cpus: usize_of(number(given, "cpus", 0, u64::from(u16::MAX))?),
            auto_compaction: auto_compaction(given)?,
            sweep_records: u32_of(number(given, "compaction-batch-limit", 1, u64::from(SWEEP_RECORDS_MAX))?),
            sweep_interval: duration(given, "compaction-sleep-interval")?,
            compares_itself: gate(given, INITIAL_CORRUPT_CHECK)? || switch(given, "initial-corrupt-check")?,
            history_check_interval: Some(duration(given, "corrupt-check-time")?).filter(|time| !time.is_zero()),
            compaction_check_interval: compaction_check(given)?,
            watch_progress_interval: duration(given, "watch-progress-notify-interval")?,
            txn_ops_max: usize_of(number(given, "max-txn-ops", 1, u64::from(u32::MAX))?),
            request_bytes_max: usize_of(number(given, "max-request-bytes", 1, REQUEST_BYTES_MAX)?),
            log_level: log_level(given)?,
            console_logs: either(given, "log-format", ["json", "console"])?,
            log: logging::read(given, &mut adjustments)?,
            adjustments,
        };
        config.check_auto_join().map(|()| config)
    }

    /// Logs a warning for each flag whose value does not take effect as given.
    pub fn log_adjustments(&self) {
        for Adjustment { flag, why } in &self.adjustments {
            tracing::warn!(flag, reason = why, "flag does not take effect as given");
        }
    }

    /// Returns the cluster ID and the initial members, with IDs computed as in etcd.
    pub fn members(&self) -> (ClusterId, Vec<Member>) {
        let members: Vec<Member> = self.initial_cluster.iter().map(|(name, urls)| self.member(name, urls)).collect();
        (ids::cluster_id(members.iter().map(|member| member.id)), members)
    }

    /// Returns this member's advertised peer URLs, sorted.
    pub fn advertised_peer_urls(&self) -> &[Url] {
        let own = self.initial_cluster.iter().find(|(name, _)| *name == self.name);
        own.map_or(&[], |(_, urls)| urls)
    }

    /// Returns the peer URLs of the other members in `--initial-cluster`.
    pub(crate) fn other_peer_urls(&self) -> Vec<&Url> {
        self.initial_cluster.iter().filter(|(name, _)| *name != self.name).flat_map(|(_, urls)| urls).collect()
    }

    /// Returns whether the first initial member starts from a backup or a seed, and the others join it.
    pub(crate) fn starts_from_data(&self) -> bool {
        self.backups.restore_from.is_some() || self.standby.is_some()
    }

    /// Returns whether the flags state a cluster of several members. A StatefulSet states its own size.
    pub(crate) fn expects_peers(&self) -> bool {
        self.initial_cluster.len() > 1 && self.stateful_set.is_none()
    }

    /// Returns the advertised peer URLs whose ports this member listens on. The others may be stale leftovers from
    /// bootstrap.
    pub fn peer_urls_in_use(&self) -> Vec<Url> {
        let is_in_use = |url: &&Url| self.listen_peer_urls.iter().any(|bound| bound.port() == url.port());
        self.advertised_peer_urls().iter().filter(is_in_use).cloned().collect()
    }

    fn member(&self, name: &str, urls: &[Url]) -> Member {
        let peer_urls: Vec<String> = urls.iter().map(Url::to_string).collect();
        let id = ids::member_id(peer_urls.iter().map(String::as_str), &self.cluster_token);
        Member { id, name: name.into(), peer_urls }
    }

    /// Builds the configuration of the core state machine. `seed` seeds its PRNG and should come from the OS.
    pub fn node_config(&self, seed: u64) -> NodeConfig {
        let (cluster_id, mut members) = self.members();
        let own = members.iter_mut().find(|member| member.name == self.name).expect("checked: it is listed");
        let own_id = own.id;
        let name = self.peering.discovered_name.clone().map(|listed| std::mem::replace(&mut own.name, listed));
        NodeConfig {
            name,
            may_found: self.has_valid_initial_cluster && !self.joins,
            seeks_promotion: self.seeks_promotion,
            holds_version: self.holds_version,
            compresses_values: self.compresses_values,
            strict_reconfiguration: self.strict_reconfiguration,
            learners_max: self.learners_max,
            client_urls: self.advertise_client_urls.iter().map(Url::to_string).collect(),
            heartbeat_interval: self.heartbeat_interval,
            election_timeout: self.election_timeout,
            leader_priority: self.leader_priority,
            checkpoint_entries: self.snapshot_count,
            catchup_entries: self.catchup_entries,
            quota_bytes: self.quota_bytes,
            auto_compaction: self.auto_compaction,
            sweep_records: self.sweep_records,
            sweep_interval: self.sweep_interval,
            compares_itself: self.compares_itself,
            history_check_interval: self.history_check_interval,
            compaction_check_interval: self.compaction_check_interval,
            watch_progress_interval: self.watch_progress_interval,
            request_bytes_max: self.request_bytes_max,
            watch_fragment_bytes: self.grpc_receive_bytes_max(),
            txn_ops_max: self.txn_ops_max,
            token_ttl: self.token_ttl,
            notes_entries: self.backups.archive.is_some(),
            ..NodeConfig::with_etcd_defaults(cluster_id, own_id, members, seed)
        }
    }

    /// Returns the maximum size of an incoming gRPC message in bytes (contract, section 1).
    pub fn grpc_receive_bytes_max(&self) -> usize {
        self.request_bytes_max + GRPC_OVERHEAD_BYTES
    }
}

/// Rejects the unsupported etcd flags that are unsafe to ignore. Discovery applies only to a member without data, and
/// the flags that `--trusted-ca-file` and `--peer-trusted-ca-file` replace do not matter beside them.
fn check_unsupported(given: &FlagValues, has_data: bool) -> Result<(), ConfigError> {
    let is_moot = |name: &str| match name {
        "ca-file" => given.get("trusted-ca-file").is_some(),
        "peer-ca-file" => given.get("peer-trusted-ca-file").is_some(),
        _ => has_data && name.starts_with("discovery"),
    };
    let unsafe_flag = given.ignored.iter().find(|flag| flag.is_vital && !is_moot(flag.name));
    unsafe_flag.map_or(Ok(()), |flag| Err(invalid(flag.name, flag.why)))
}

fn text<'a>(given: &'a FlagValues, name: &str) -> &'a str {
    let flag = FLAGS.iter().find(|flag| flag.name == name).expect("a flag of ours");
    given.get(name).unwrap_or(flag.default)
}

/// Parses a flag's value as a comma-separated list.
fn names(given: &FlagValues, name: &str) -> Vec<String> {
    text(given, name).split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_string).collect()
}

/// Parses a flag that must be `first` or `second`, and returns whether it is `second`.
fn either(given: &FlagValues, name: &'static str, [first, second]: [&str; 2]) -> Result<bool, ConfigError> {
    match text(given, name) {
        value if value == first => Ok(false),
        value if value == second => Ok(true),
        other => Err(invalid(name, format!("must be {first} or {second}, got {other:?}"))),
    }
}

fn switch(given: &FlagValues, name: &'static str) -> Result<bool, ConfigError> {
    let value = text(given, name);
    flags::switch(value).ok_or_else(|| invalid(name, format!("must be true or false, got {value:?}")))
}

fn number(given: &FlagValues, name: &'static str, min: u64, max: u64) -> Result<u64, ConfigError> {
    let value = text(given, name);
    match value.parse() {
        Ok(number) if (min..=max).contains(&number) => Ok(number),
        _ if max == u64::MAX => Err(invalid(name, format!("must be an integer of at least {min}, got {value:?}"))),
        _ => Err(invalid(name, format!("must be an integer from {min} to {max}, got {value:?}"))),
    }
}

/// Parses `--leader-priority`. With its list form, all members can have the same flags.
fn leader_priority(given: &FlagValues) -> Result<u64, ConfigError> {
    const FLAG: &str = "leader-priority";
    let value = text(given, FLAG);
    if !value.contains('=') {
        return number(given, FLAG, 0, u64::from(u32::MAX));
    }
    let mut own = 0;
    for item in value.split(',') {
        let pair = item.split_once('=').and_then(|(name, priority)| Some((name, priority.parse::<u32>().ok()?)));
        let (name, priority) = pair.ok_or_else(|| invalid(FLAG, format!("must list NAME=NUMBER, got {item:?}")))?;
        if name.trim() == text(given, "name") {
            own = priority.into();
        }
    }
    Ok(own)
}

/// Parses the threshold for logging slow requests. As in etcd, 0 selects the default.
fn slow_after(given: &FlagValues) -> Result<Duration, ConfigError> {
    const FLAG: &str = "warning-unary-request-duration";
    duration(given, FLAG)
        .and_then(|time| if time.is_zero() { duration(&FlagValues::default(), FLAG) } else { Ok(time) })
}

/// Parses a size for which 0 stands for `default` (contract, section 4).
fn signed_bytes(given: &FlagValues, flag: &'static str, default: i64) -> Result<i64, ConfigError> {
    let value = text(given, flag);
    match value.parse() {
        Ok(0) => Ok(default),
        Ok(bytes) => Ok(bytes),
        Err(_) => Err(invalid(flag, format!("must be an integer number of bytes, got {value:?}"))),
    }
}

fn duration(given: &FlagValues, flag: &'static str) -> Result<Duration, ConfigError> {
    let value = text(given, flag);
    durations::parse(value)
        .ok_or_else(|| invalid(flag, format!("must be a duration such as 10ms or 1h30m, got {value:?}")))
}

/// The gates that `--feature-gates` accepts. The first two and `SetMemberLocalAddr` are off by default, and `AllAlpha`
/// enables them. The rest are etcd's and have no effect.
const GATES: [&str; 11] = [
    COMPACT_HASH_CHECK,
    INITIAL_CORRUPT_CHECK,
    "AllAlpha",
    "AllBeta",
    "FastLeaseKeepAlive",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "PriorityRequest",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];
const COMPACT_HASH_CHECK: &str = "CompactHashCheck";
const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";

/// Returns whether `--feature-gates` enables the gate `name`.
fn gate(given: &FlagValues, name: &str) -> Result<bool, ConfigError> {
    const FLAG: &str = "feature-gates";
    // Every gate that detcd implements is an alpha gate in etcd, so `AllAlpha` sets its default.
    let (mut is_on, mut all_are) = (None, false);
    for setting in text(given, FLAG).split(',').map(str::trim).filter(|setting| !setting.is_empty()) {
        let known = setting.split_once('=').map(|(gate, value)| (gate.trim(), value.trim()));
        let known = known.filter(|(gate, _)| GATES.contains(gate));
        let read = known.and_then(|(gate, value)| Some((gate, flags::switch(value)?)));
        let what = || format!("must be NAME=true or NAME=false, got {setting:?}; known gates: {}", GATES.join(", "));
        let (gate, value) = read.ok_or_else(|| invalid(FLAG, what()))?;
        match gate {
            "AllAlpha" => all_are = value,
            _ if gate == name => is_on = Some(value),
            _ => {}
        }
    }
    Ok(is_on.unwrap_or(all_are))
}

/// Returns the interval of the compaction hash check, or `None` if it is disabled. The interval is validated either
/// way.
fn compaction_check(given: &FlagValues) -> Result<Option<Duration>, ConfigError> {
    const FLAG: &str = "compact-hash-check-time";
    let time = duration(given, FLAG)?;
    if time.is_zero() {
        return Err(invalid(FLAG, "must be greater than 0"));
    }
    let is_on = gate(given, COMPACT_HASH_CHECK)? || switch(given, "compact-hash-check-enabled")?;
    Ok(is_on.then_some(time))
}

fn auto_compaction(given: &FlagValues) -> Result<AutoCompaction, ConfigError> {
    const MODE: &str = "auto-compaction-mode";
    const RETENTION: &str = "auto-compaction-retention";
    let value = text(given, RETENTION);
    match text(given, MODE) {
        "periodic" => {
            let hours = value.parse::<u32>().ok().map(|hours| Duration::from_secs(3600 * u64::from(hours)));
            match hours.or_else(|| durations::parse(value)) {
                Some(Duration::ZERO) => Ok(AutoCompaction::Off),
                Some(period) if period >= PERIOD_MIN => Ok(AutoCompaction::Periodic(period)),
                _ => {
                    let what =
                        format!("must be hours or a duration of at least 1s with --{MODE}=periodic, got {value:?}");
                    Err(invalid(RETENTION, what))
                }
            }
        }
        "revision" => match value.parse::<i64>() {
            Ok(0) => Ok(AutoCompaction::Off),
            Ok(kept) if kept > 0 => Ok(AutoCompaction::Revisions { kept, every: REVISIONS_EVERY }),
            _ => Err(invalid(RETENTION, format!("must be a revision count with --{MODE}=revision, got {value:?}"))),
        },
        other => Err(invalid(MODE, format!("must be periodic or revision, got {other:?}"))),
    }
}

fn record(given: &FlagValues) -> Result<Option<RecordConfig>, ConfigError> {
    let path = |flag| given.get(flag).filter(|path| !path.is_empty()).map(PathBuf::from);
    let (key, bytes_max) = (path("record-public-key"), number(given, "record-max-bytes", 1 << 20, u64::MAX)?);
    match (path("record"), ["record-max-bytes", "record-public-key"].into_iter().find(|flag| path(flag).is_some())) {
        (None, Some(flag)) => Err(invalid(flag, "requires --record")),
        (folder, _) => Ok(folder.map(|folder| RecordConfig { folder, bytes_max, key })),
    }
}

fn u32_of(number: u64) -> u32 {
    u32::try_from(number).expect("bounded by a type that fits")
}

fn usize_of(number: u64) -> usize {
    usize::try_from(number).expect("bounded by a type that fits")
}

fn urls<E: ToString>(
    given: &FlagValues,
    name: &'static str,
    parse: impl Fn(&str) -> Result<Vec<Url>, E>,
) -> Result<Vec<Url>, ConfigError> {
    parse(text(given, name)).map_err(|error| invalid(name, error))
}

fn listen_client_urls(given: &FlagValues) -> Result<Vec<Url>, ConfigError> {
    let for_grpc = urls(given, "listen-client-urls", Url::parse_list_to_bind)?;
    Ok([for_grpc, more_urls(given, "listen-client-http-urls")?].concat())
}

fn advertise_client_urls(given: &FlagValues) -> Result<Vec<Url>, ConfigError> {
    const FLAG: &str = "advertise-client-urls";
    if given.get("listen-client-urls").is_some() && given.get(FLAG).is_none() {
        return Err(invalid(FLAG, "is required when --listen-client-urls is given"));
    }
    urls(given, FLAG, Url::parse_list)
}

/// Parses an optional list of URLs to listen on.
fn more_urls(given: &FlagValues, name: &'static str) -> Result<Vec<Url>, ConfigError> {
    given.get(name).map_or(Ok(Vec::new()), |value| Url::parse_list_to_bind(value).map_err(|error| invalid(name, error)))
}

fn log_level(given: &FlagValues) -> Result<tracing::Level, ConfigError> {
    Ok(match text(given, "log-level").to_ascii_lowercase().as_str() {
        "debug" => tracing::Level::DEBUG,
        "info" => tracing::Level::INFO,
        "warn" | "warning" => tracing::Level::WARN,
        "error" | "dpanic" | "panic" | "fatal" => tracing::Level::ERROR,
        other => return Err(invalid("log-level", format!("must be debug, info, warn or error, got {other:?}"))),
    })
}

fn manners(given: &FlagValues) -> Result<Manners, ConfigError> {
    const STREAMS: &str = "max-concurrent-streams";
    let streams: u64 =
        text(given, STREAMS).parse().ok().filter(|streams| *streams > 0).ok_or_else(|| {
            invalid(STREAMS, format!("must be an integer of at least 1, got {:?}", text(given, STREAMS)))
        })?;
    Ok(Manners {
        streams_max: usize_of(streams),
        ping_pause_min: duration(given, "grpc-keepalive-min-time")?,
        // As in gRPC for Go, a shorter interval counts as a second.
        silence_max: Some(duration(given, "grpc-keepalive-interval")?)
            .filter(|time| !time.is_zero())
            .map(|time| time.max(Duration::from_secs(1))),
        sign_time_max: duration(given, "grpc-keepalive-timeout")?,
    })
}

fn timing(given: &FlagValues) -> Result<(Duration, Duration), ConfigError> {
    let heartbeat_ms = number(given, "heartbeat-interval", 1, ELECTION_TIMEOUT_MS_MAX)?;
    let election_ms = number(given, "election-timeout", 1, ELECTION_TIMEOUT_MS_MAX)?;
    let least_ms = HEARTBEATS_PER_ELECTION_MIN * heartbeat_ms;
    if election_ms < least_ms {
        let what = format!(
            "must be at least 5 times --heartbeat-interval ({heartbeat_ms} ms) = {least_ms} ms, got {election_ms} ms"
        );
        return Err(invalid("election-timeout", what));
    }
    Ok((Duration::from_millis(heartbeat_ms), Duration::from_millis(election_ms)))
}

/// The initial members, each with its name and peer URLs.
type Founders = Vec<(String, Vec<Url>)>;

/// Returns the initial members, and whether a cluster may be bootstrapped from them. Until discovery has run, it may
/// not. A member with data needs no valid list.
fn founders(
    given: &FlagValues,
    name: &str,
    advertised: &[Url],
    has_data: bool,
) -> Result<(Founders, bool), ConfigError> {
    match listed_founders(given, name, advertised, has_data) {
        Err(_) if has_data => {
            // The other members still say whom to ask and to dial, if this one is listed under another URL.
            let mut listed =
                given.get("initial-cluster").and_then(|it| parse_members(it, true).ok()).unwrap_or_default();
            match listed.iter_mut().find(|(founder, _)| founder == name) {
                Some((_, urls)) => *urls = advertised.to_vec(),
                None => listed = vec![(name.to_string(), advertised.to_vec())],
            }
            Ok((listed, false))
        }
        founders => Ok((founders?, given.get("discovery-srv").or(given.get("discovery-token")).is_none())),
    }
}

/// Parses `--initial-cluster`, and checks that it lists this member with the peer URLs that it advertises, as far as
/// that needs no name lookup.
fn listed_founders(
    given: &FlagValues,
    name: &str,
    advertised: &[Url],
    has_data: bool,
) -> Result<Founders, ConfigError> {
    let own = (name.to_string(), advertised.to_vec());
    let mut founders = match given.get("initial-cluster") {
        Some(listed) => {
            parse_members(listed, peering::is_joining(given)).map_err(|why| invalid("initial-cluster", why))?
        }
        None => vec![own.clone()],
    };
    if switch(given, "auto-join")? && founders.iter().all(|(founder, _)| founder != name) {
        founders.push(own);
    }
    let Some((_, own)) = founders.iter().find(|(founder, _)| founder == name) else {
        return Err(invalid("initial-cluster", format!("must include this member, {name:?} (the value of --name)")));
    };
    if own != advertised && (has_data || !peering::may_differ(given, own, advertised)) {
        let what = format!("is {}, but --initial-cluster lists {} for {name:?}", list(advertised), list(own));
        return Err(invalid("initial-advertise-peer-urls", what));
    }
    Ok(founders)
}

/// Parses a list of `name=url`. Names may be empty if `allows_unnamed`.
pub(crate) fn parse_members(value: &str, allows_unnamed: bool) -> Result<Founders, String> {
    let mut members: Vec<(String, Vec<Url>)> = Vec::new();
    for part in value.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        // `etcdctl member add` prints no name for other members that have not started yet.
        let Some((name, url)) = part.split_once('=').filter(|(name, _)| !name.is_empty() || allows_unnamed) else {
            return Err(format!("must be a comma-separated list of name=url, got {part:?}"));
        };
        let url = Url::parse(url).map_err(|error| error.to_string())?;
        if members.iter().any(|(_, urls)| urls.contains(&url)) {
            return Err(format!("contains duplicate URL {url}"));
        }
        match members.iter_mut().find(|(known, _)| known == name) {
            Some((_, urls)) => urls.push(url),
            None => members.push((name.to_string(), vec![url])),
        }
    }
    members.iter_mut().for_each(|(_, urls)| urls.sort());
    Ok(members)
}

fn list(urls: &[Url]) -> String {
    urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;
