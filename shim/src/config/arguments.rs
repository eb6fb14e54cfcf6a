//! The arguments of the subcommands, as `subcommands` parses them.

use std::path::PathBuf;
use std::time::Duration;

use detcd_core::archive::Target;
use detcd_core::proto::authpb::permission;

use super::backups::PointInTime;
use super::encryption::KeyFlags;
use super::flags::FlagValues;
use crate::os::urls::Url;

/// etcdctl's flags for endpoints, TLS and users. It does not print its password with `Debug`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClientFlags {
    /// Comma-separated client URLs or addresses.
    pub endpoints: String,
    /// The user, as `name` or `name:password`.
    pub user: Option<String>,
    /// The password, if `user` is only a name.
    pub password: Option<String>,
    /// The CA certificates that verify the members.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key: Option<PathBuf>,
    /// Whether endpoints without a scheme use TLS even without any of these files.
    pub requires_tls: bool,
    /// Whether any server certificate is accepted.
    pub skips_verification: bool,
}

impl std::fmt::Debug for ClientFlags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientFlags").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// How an argument selects keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Matching {
    /// It is the key.
    #[default]
    Exact,
    /// It is a prefix.
    Prefix,
    /// Each `*` in it stands for any bytes, slashes included.
    Glob,
    /// It is the name or the key of a Kubernetes namespace, and selects that with all its objects.
    KubernetesNamespace,
}

/// The arguments of `detcd restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restore {
    /// The backup file, the archive, or the data directory of a stopped member.
    pub file: PathBuf,
    /// The dedicated WAL directory of that member, if it had one.
    pub source_wal_dir: Option<PathBuf>,
    /// The data directories of other members of its cluster.
    pub other_dirs: Vec<PathBuf>,
    /// Their dedicated WAL directories, in the same order.
    pub other_wal_dirs: Vec<PathBuf>,
    /// Whether to skip the checksum check. A database file copied from etcd's data directory has no checksum.
    pub skip_hash_check: bool,
    /// Which state to restore, and with which revision.
    pub point: PointInTime,
    /// The server flags, which give the data directory and the new cluster's members.
    pub given: FlagValues,
}

/// The arguments of `detcd verify`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verify {
    /// The data directory or the archive to check.
    pub dir: PathBuf,
    /// The data directories of other members of its cluster.
    pub other_dirs: Vec<PathBuf>,
    /// The directory from which to read the WAL, instead of `member/wal`.
    pub wal_dir: Option<PathBuf>,
    /// The file in which to save a backup of the newest recoverable state.
    pub save: Option<PathBuf>,
    /// The backup or data directory whose keys and history to compare with those of `dir`.
    pub compare: Option<PathBuf>,
    /// Which state to save.
    pub point: PointInTime,
    /// Whether to list an archive without reading its objects.
    pub lists_only: bool,
    /// The keys of encrypted data.
    pub keys: KeyFlags,
    /// Whether to report in JSON.
    pub as_json: bool,
}

/// The arguments of `detcd check-certs`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckCerts {
    /// The member's flags.
    pub given: FlagValues,
    /// Certificate chains that clients present to this member.
    pub clients: Vec<PathBuf>,
    /// Certificate chains that other members present when they connect to this one.
    pub peers: Vec<PathBuf>,
}

/// The arguments of `detcd gateway start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gateway {
    /// The members' client endpoints.
    pub endpoints: Vec<Url>,
    /// The address to listen on.
    pub listen: Url,
    /// How long an unreachable endpoint is avoided. It is tried earlier only if no other endpoint is reachable.
    pub retry_delay: Duration,
    /// The DNS domain whose SRV records replace `endpoints`.
    pub discovery_domain: Option<String>,
    /// The suffix of the service name in those records.
    pub discovery_suffix: Option<String>,
    /// Whether records of endpoints without TLS are used, too.
    pub insecure_discovery: bool,
    /// Whether `--trusted-ca-file` was given. etcd verifies nothing with it either.
    pub has_ca_file: bool,
}

impl Default for Gateway {
    fn default() -> Gateway {
        let local = |port| Url::parse(&format!("http://127.0.0.1:{port}")).expect("a URL");
        Gateway {
            endpoints: vec![local(2379)],
            listen: local(23790),
            retry_delay: Duration::from_secs(60),
            discovery_domain: None,
            discovery_suffix: None,
            insecure_discovery: false,
            has_ca_file: false,
        }
    }
}

/// The arguments of `detcd top`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Top {
    /// How to reach the members.
    pub client: ClientFlags,
    /// Whether to print JSON.
    pub as_json: bool,
}

/// The arguments of `detcd undelete`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Undelete {
    /// The keys, prefixes or patterns.
    pub patterns: Vec<String>,
    /// Which of these they are.
    pub matching: Matching,
    /// The state to take the values from. The default is the one before the last deletion.
    pub target: Target,
    /// The value of `--archive-url`.
    pub archive: Option<String>,
    /// The keys of an encrypted archive.
    pub keys: KeyFlags,
    /// Whether to write nothing.
    pub is_dry_run: bool,
    /// Whether to replace newer values.
    pub overwrites: bool,
    /// Whether to restore keys whose leases are gone, without a lease.
    pub drops_leases: bool,
    /// How to reach the cluster.
    pub client: ClientFlags,
}

/// The arguments of `detcd migrate`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Migrate {
    /// How to reach the old cluster.
    pub client: ClientFlags,
    /// The backup to write.
    pub save: Option<PathBuf>,
    /// Whether to lift the fence instead.
    pub undoes: bool,
    /// For an undo, the data directories of the stopped new members.
    pub new_dirs: Vec<PathBuf>,
    /// Their keys.
    pub keys: KeyFlags,
}

/// The arguments of `detcd reconcile`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconcile {
    /// How to reach the cluster.
    pub client: ClientFlags,
    /// The peer URLs of the members that stay. If there are none, all do.
    pub peer_urls: Vec<String>,
    /// Whether to create the user root with the client's password, and to enable authentication.
    pub enables_auth: bool,
    /// Users, each with the file that has its password.
    pub users: Vec<(String, PathBuf)>,
    /// What those users may do: each name with a kind of access and a prefix.
    pub grants: Vec<(String, permission::Type, String)>,
    /// How long to retry.
    pub timeout: Duration,
}

/// The arguments of `detcd archive-now`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveNow {
    /// How to reach the cluster.
    pub client: ClientFlags,
    /// How long to wait for the base.
    pub timeout: Duration,
}

/// The arguments of `detcd takeover`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Takeover {
    /// How to reach the standby. The source is reached with the same user and certificates.
    pub client: ClientFlags,
    /// The endpoints of the source, if they are not those of `--standby-of`.
    pub source_endpoints: Option<String>,
    /// The shell command that kills all members of the source.
    pub stop_command: Option<String>,
    /// How long the source may take to stop, and the standby to take its addresses.
    pub timeout: Duration,
    /// Whether only to check the conditions.
    pub is_dry_run: bool,
    /// Whether to call off a takeover instead.
    pub undoes: bool,
    /// Whether to promote without a fence.
    pub is_forced: bool,
    /// The kinds of differences between the standby and its source that do not stop the takeover.
    pub accepted: Vec<String>,
}

impl Takeover {
    /// The values of `--accept`.
    pub(crate) const DIFFERENCES: [&str; 4] = ["addresses", "tls", "authentication", "limits"];
}
