//! The configuration that a node is opened with.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::proto::etcdserverpb as pb;
use crate::types::{ClusterId, NodeId, Revision};
use crate::value_disk::ValueDisk;

/// The ID, name and peer URLs of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Member {
    /// The member ID, computed as in etcd (contract, section 1.4) or assigned by the simulator.
    pub id: NodeId,
    /// The member name (`--name`).
    pub name: String,
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
}

impl From<&pb::Member> for Member {
    fn from(listed: &pb::Member) -> Member {
        Member { id: NodeId(listed.id), name: listed.name.clone(), peer_urls: listed.peer_ur_ls.clone() }
    }
}

/// The default size limit of an encoded proposal (contract, section 1).
const REQUEST_BYTES_MAX: usize = 1_572_864;

/// The default storage quota, in bytes (contract, section 1.5).
pub const QUOTA_BYTES: i64 = 2 << 30;

/// The default for [`NodeConfig::watch_slice_events`].
pub const SLICE_EVENTS: usize = 4096;

/// The largest and default [`NodeConfig::index_width`].
pub(crate) const INDEX_WIDTH_MAX: usize = 16;

/// The automatic compaction policy (contract, section 4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum AutoCompaction {
    /// Never compact automatically.
    Off,
    /// Keep the history of this retention period. The first compaction runs after one period; later ones run hourly, or
    /// once per period if that is shorter.
    Periodic(Duration),
    /// Keep a fixed number of recent revisions.
    Revisions {
        /// The number of revisions to keep.
        kept: Revision,
        /// The interval between compactions. etcd uses [`REVISIONS_EVERY`].
        every: Duration,
    },
}

/// The interval between etcd's automatic compactions in revision mode.
pub const REVISIONS_EVERY: Duration = Duration::from_secs(300);

/// The newest cluster version that this build supports. A cluster runs at a version that all its members support, and
/// does not propose, send or write anything from a later version.
pub const CLUSTER_VERSION: u64 = 8;

/// detcd's own version. It is spelled out because responses contain it, so it belongs to the digest of the sources.
pub const RELEASE: &str = "0.6.0";

/// The longest election timeout with which a real member starts, in milliseconds, as in etcd.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;

/// A real member starts only if its election timeout is at least this many heartbeat intervals, as in etcd.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;

/// The first cluster version whose checkpoints and snapshots may have compressed values.
const COMPRESSION_SINCE: u64 = 5;

/// The first cluster version whose checkpoints and snapshots say how their last terms began.
pub(crate) const TERM_STARTS_SINCE: u64 = 8;

/// The first cluster version in which the end of a dispute bumps the revision.
pub(crate) const DISPUTES_SINCE: u64 = 8;

/// The first cluster version in which a forced takeover also bumps the auth revision.
pub(crate) const AUTH_BUMP_SINCE: u64 = 8;

/// The first cluster version that has a cluster incarnation ID.
pub(crate) const INCARNATION_ID_SINCE: u64 = 2;

/// The first cluster version that supports membership changes.
pub(crate) const MEMBERS_CHANGE_SINCE: u64 = 3;

/// The first cluster version that supports users and roles.
pub(crate) const USERS_SINCE: u64 = 4;

/// The first cluster version that has the NOMEMORY alarm.
pub(crate) const MEMORY_ALARM_SINCE: u64 = 5;

/// The first cluster version in which an entry sweeps in proportion to its puts.
pub(crate) const PROPORTIONAL_SWEEP_SINCE: u64 = 6;

/// The first cluster version that has the entries of a standby.
pub(crate) const STANDBY_SINCE: u64 = 7;

/// The first cluster version in which a standby seeds again, and records that it does not follow.
pub(crate) const STANDBY_HEALING_SINCE: u64 = 8;

/// The first cluster version whose members may have value files.
pub(crate) const VALUE_FILES_SINCE: u64 = 7;

/// The first cluster version in which members exchange key-value hashes.
pub(crate) const HASH_EXCHANGE_SINCE: u64 = 3;

/// The configuration of one node. It contains every limit, so that a simulation can randomize each of them.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NodeConfig {
    /// The cluster ID for a new data directory. An existing data directory uses the ID stored in it.
    pub cluster_id: ClusterId,
    /// This member's ID. It must be in `members`, and must match the ID stored in an existing data directory.
    pub node_id: NodeId,
    /// The initial members. Every member must have the same list, in any order. An existing data directory already
    /// knows the membership, so only this member's name is used then.
    pub members: Vec<Member>,
    /// The name that this member publishes, if `members` lists it under a provisional one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The URLs at which clients reach this member. They are published through the Raft log.
    pub client_urls: Vec<String>,
    /// The seed of all the node's pseudo-random choices.
    pub seed: u64,
    /// Whether the node may bootstrap a new cluster of `members` if its data directory is empty.
    #[doc(alias = "may_bootstrap")]
    pub may_found: bool,
    /// How long the member has listened for peers before it bootstraps. That counts towards its first election timeout.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub listened: Duration,
    /// Whether the node joins an existing cluster if its data directory is empty. It then receives all state from the
    /// leader, and `members` must list the cluster's current members, including this one. If the cluster has bound this
    /// member to another directory, the node asks to replace that.
    pub joins: bool,
    /// Whether the node joins in place of a lost data directory, so that its cluster is known to exist. It then helps
    /// no member that starts a new one.
    #[serde(default)]
    pub replaces_directory: bool,
    /// Whether the node, if it is a learner, requests its own promotion as soon as it is eligible.
    #[doc(alias = "auto_promote")]
    pub seeks_promotion: bool,
    /// Whether the node emits [`crate::Note::Applying`] for every entry that it applies. The flight recorder and the
    /// archiver need this.
    pub notes_entries: bool,
    /// The newest cluster version that the node supports: [`CLUSTER_VERSION`], or less to emulate an older release.
    pub version: u64,
    /// Whether the node keeps an existing cluster at its current version until an operator finalizes the upgrade.
    #[serde(default)]
    pub holds_version: bool,

    /// The interval between leader heartbeats, which is also the length of a Raft tick.
    pub heartbeat_interval: Duration,
    /// The minimum time without a leader before a follower campaigns. The randomized timeout is at most twice this.
    pub election_timeout: Duration,
    /// A leader transfers its leadership to a healthy voter whose priority is higher. 0 is the lowest.
    #[serde(default)]
    pub leader_priority: u64,

    /// The size at which the WAL rotates to a new segment, in bytes.
    pub wal_segment_bytes: u64,
    /// The maximum number of WAL writes in flight at once.
    pub wal_writes_in_flight_max: usize,
    /// The approximate maximum size of one WAL write, in bytes.
    pub wal_write_bytes_max: usize,
    /// The durability watermark is written each time this many more bytes of the WAL have become durable.
    pub wal_mark_interval_bytes: u64,
    /// How far the durability watermark's bound on terms is raised beyond the current term, so that elections rarely
    /// wait for a watermark.
    #[serde(default = "wal_terms_ahead")]
    pub wal_terms_ahead: u64,
    /// The number of applied entries after which a checkpoint (a snapshot file) is due, provided that
    /// `checkpoint_growth_percent` is also reached. The in-memory log is truncated at the same interval.
    pub checkpoint_entries: u64,
    /// A checkpoint is not due until the entries applied since the last one reach this percentage of the state's size
    /// at that checkpoint. At 100, the total written to checkpoints stays below twice the total written to the WAL.
    pub checkpoint_growth_percent: u64,
    /// Members wait for up to this percentage more of that growth, evenly spaced in the order of their IDs, so that
    /// they do not all write a checkpoint at once.
    #[serde(default)]
    pub checkpoint_stagger_percent: u64,
    /// The approximate size of the chunks in which checkpoints are written and snapshots are sent, in bytes.
    pub checkpoint_chunk_bytes: usize,
    /// The size of the in-memory log at which applied entries are dropped from it, in bytes. A follower drops
    /// appends while twice as much waits for apply, or while that and `uncommitted_bytes_max` are exceeded by what
    /// waits for the WAL.
    pub log_bytes_max: u64,
    /// The number of applied entries kept in memory after a truncation, so that slow followers can catch up.
    pub catchup_entries: u64,

    /// Whether the node compresses cold values. If not, it also decompresses those that it loads or receives.
    #[serde(default)]
    pub compresses_values: bool,
    /// Shorter values are not compressed.
    #[serde(default)]
    pub compress_value_bytes_min: usize,
    /// The size of the newest records, which stay plain. When twice as many bytes are plain, and one step's more, apply
    /// waits for compression.
    #[serde(default)]
    pub compress_hot_bytes: u64,
    /// The approximate size of the records that one step compresses. A background job takes several times as much.
    #[serde(default)]
    pub compress_step_bytes: u64,

    /// Once the store takes more memory than this, large values move to value files, and only the newest records, up
    /// to a quarter of this, keep theirs in memory. With `None`, no value moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_budget_bytes: Option<u64>,
    /// Shorter values stay in memory.
    #[serde(default = "value_file_value_bytes_min")]
    pub value_file_value_bytes_min: usize,
    /// The approximate size of a value file. A member holds up to four in memory while it writes and collects them.
    #[serde(default = "value_file_bytes")]
    pub value_file_bytes: u64,
    /// How long a sole member keeps a value file that it no longer needs, because its directory may be being copied.
    #[serde(default = "value_file_grace_ms")]
    pub value_file_grace_ms: u64,
    /// A member begins to erase compacted values from its files between half of this time and all of it after their
    /// compaction. After a start or a snapshot, it waits a hundredth as long.
    #[serde(default = "erasure_delay_ms")]
    pub erasure_delay_ms: u64,
    /// The rate at which the scrub reads value files.
    #[serde(default = "value_scrub_bytes_per_s")]
    pub value_scrub_bytes_per_s: u64,
    /// How reads outside a step get the values in those files. Without it, they fail.
    #[serde(skip)]
    pub value_disk: Option<Arc<dyn ValueDisk>>,

    /// The number of threads on which the driver runs [`crate::Outputs::jobs`]. With 0, the node does that work in its
    /// steps.
    #[serde(default)]
    pub background_threads: usize,
    /// Whether a step for a client's call only admits it, and requests an immediate wakeup for the rest. The calls that
    /// the driver delivers until then share their messages, WAL write and ReadIndex round. A busy leader also lets a
    /// batch wait for the commit of the one before it, for at most a twentieth of the heartbeat interval.
    #[serde(default)]
    pub batches_calls: bool,

    /// The approximate maximum size of the entries in one Raft append message, in bytes.
    pub append_bytes_max: u64,
    /// The maximum number of unacknowledged append messages per follower.
    pub appends_in_flight_max: usize,
    /// The maximum number of unanswered messages that forward proposals to the leader. Beyond it, a follower batches
    /// further proposals.
    pub forwards_in_flight_max: usize,
    /// The total size of uncommitted proposals at which new proposals are rejected, in bytes.
    pub uncommitted_bytes_max: u64,
    /// The number of committed but unapplied entries at which new proposals are rejected.
    pub apply_lag_max: u64,
    /// The maximum number of pending client requests. Further requests fail with "too many requests".
    pub calls_waiting_max: usize,

    /// The storage quota in logical bytes (see [`crate::StoreView::logical_bytes`]). When the store reaches it, this
    /// member rejects writes and raises NOSPACE. A negative value disables the quota (contract, section 1.5).
    pub quota_bytes: i64,
    /// The automatic compaction policy.
    pub auto_compaction: AutoCompaction,
    /// If a lease is not renewed for this long and has more than this left, the leader checkpoints its remaining TTL,
    /// so that the next leader resumes from there (contract, section 1.3).
    pub lease_checkpoint_interval: Duration,
    /// A simple token expires when it has been unused for this long (contract, section 1.6).
    pub token_ttl: Duration,
    /// The number of records per batch that a member proposes to sweep (physically remove) after a compaction. At
    /// most [`crate::state_machine::SWEEP_RECORDS_MAX`].
    pub sweep_records: u32,
    /// The minimum delay between two sweep batches.
    pub sweep_interval: Duration,
    /// Whether the member compares its data with its peers' at startup, before it serves clients (etcd's initial
    /// corruption check).
    #[doc(alias = "initial_corrupt_check")]
    pub compares_itself: bool,
    /// The interval at which the leader compares all members' key-value hashes, or `None` to disable the check
    /// (contract, section 1.5).
    pub history_check_interval: Option<Duration>,
    /// The interval at which the leader compares the members' hashes as of the last compaction, or `None` to disable
    /// the check.
    pub compaction_check_interval: Option<Duration>,
    /// Whether to reject membership changes that could cause a loss of quorum.
    pub strict_reconfiguration: bool,
    /// How long a peer must have been connected to count as healthy for `strict_reconfiguration`.
    pub healthy_after: Duration,
    /// The maximum number of learners in the cluster.
    pub learners_max: usize,
    /// The maximum size of an encoded proposal, in bytes (contract, section 1).
    pub request_bytes_max: usize,
    /// The maximum number of compares, or of operations in one branch, of a transaction (contract, section 1.1).
    pub txn_ops_max: usize,
    /// How many keys the compares of a writing transaction may scan in total, unless the store has more than that
    /// (contract, section 1.1). A step stops applying entries when it has scanned this many.
    #[serde(default = "scan_keys_max")]
    pub scan_keys_max: u64,
    /// The approximate number of keys that one step deletes or compares, where each KiB of a key or of a value that is
    /// read or swept counts as another key. An entry that costs more is applied in slices of this size.
    #[serde(default = "apply_slice_keys")]
    pub apply_slice_keys: u64,
    /// The number of items at which a node of the key index splits, from 4 to 16. No result depends on it.
    #[serde(default = "index_width")]
    pub index_width: usize,
    /// The approximate size of the entries that one step applies, in bytes. It applies at least one.
    #[serde(default = "slice_bytes")]
    pub apply_step_bytes: usize,
    /// The size of each read from a checkpoint file at startup, in bytes. Reads from the WAL are at least as large.
    #[serde(default = "slice_bytes")]
    pub checkpoint_read_bytes: usize,
    /// The maximum number of leases that one step loads or frees after a leader change.
    #[serde(default = "leases_per_step")]
    pub leases_per_step: usize,
    /// The maximum number of requests that one step releases once a starting member is ready for them.
    #[serde(default = "released_per_step")]
    pub released_per_step: usize,
    /// The approximate size of the events that are read from the history at once, and shared among watchers, in bytes.
    #[serde(default = "slice_bytes")]
    pub watch_window_bytes: usize,
    /// The approximate size of the events in one watch response, in bytes. A response holds at least one revision.
    pub watch_batch_bytes: usize,
    /// The approximate size of a response fragment for watchers that allow fragmentation, in bytes. A fragment holds at
    /// least one event.
    pub watch_fragment_bytes: usize,
    /// The approximate number of events and watchers processed in one slice of watch work. Other work runs between
    /// slices.
    pub watch_slice_events: usize,
    /// The interval between progress notifications to idle watchers that requested them.
    pub watch_progress_interval: Duration,
}

/// Returns the default of [`NodeConfig::wal_terms_ahead`].
fn wal_terms_ahead() -> u64 {
    16
}

/// Returns the default of [`NodeConfig::value_file_value_bytes_min`].
fn value_file_value_bytes_min() -> usize {
    1 << 10
}

/// Returns the default of [`NodeConfig::value_file_bytes`].
fn value_file_bytes() -> u64 {
    32 << 20
}

/// Returns the default of [`NodeConfig::value_file_grace_ms`].
fn value_file_grace_ms() -> u64 {
    600_000
}

/// Returns the default of [`NodeConfig::erasure_delay_ms`]. It leaves four hours of a day for the work.
fn erasure_delay_ms() -> u64 {
    20 * 3_600_000
}

/// Returns the default of [`NodeConfig::value_scrub_bytes_per_s`]. A pass over 30 GB takes eight hours.
fn value_scrub_bytes_per_s() -> u64 {
    1 << 20
}

/// Returns the default of [`NodeConfig::scan_keys_max`]. Scanning that many keys takes less than a heartbeat interval.
fn scan_keys_max() -> u64 {
    1_000_000
}

/// Returns the default of [`NodeConfig::apply_slice_keys`].
fn apply_slice_keys() -> u64 {
    1_000
}

/// Returns the default of [`NodeConfig::index_width`].
fn index_width() -> usize {
    INDEX_WIDTH_MAX
}

/// Returns the default size of what is applied or read at once.
pub(crate) const fn slice_bytes() -> usize {
    256 << 10
}

/// Returns the default of [`NodeConfig::leases_per_step`].
pub(crate) fn leases_per_step() -> usize {
    1_000
}

/// Returns the default of [`NodeConfig::released_per_step`].
fn released_per_step() -> usize {
    256
}

impl NodeConfig {
    /// Returns the configuration of a member of a new cluster, with etcd's default values.
    pub fn with_etcd_defaults(cluster_id: ClusterId, node_id: NodeId, members: Vec<Member>, seed: u64) -> NodeConfig {
        NodeConfig {
            cluster_id,
            node_id,
            members,
            name: None,
            client_urls: Vec::new(),
            seed,
            may_found: true,
            listened: Duration::ZERO,
            joins: false,
            replaces_directory: false,
            seeks_promotion: false,
            notes_entries: false,
            version: CLUSTER_VERSION,
            holds_version: false,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(1000),
            leader_priority: 0,
            wal_segment_bytes: 64_000_000,
            wal_writes_in_flight_max: 1,
            wal_write_bytes_max: 4 << 20,
            wal_mark_interval_bytes: 1 << 20,
            wal_terms_ahead: wal_terms_ahead(),
            checkpoint_entries: 10_000,
            checkpoint_growth_percent: 100,
            checkpoint_stagger_percent: 25,
            checkpoint_chunk_bytes: 256 << 10,
            log_bytes_max: 32 << 20,
            catchup_entries: 5_000,
            compresses_values: true,
            compress_value_bytes_min: 1 << 10,
            compress_hot_bytes: 16 << 20,
            compress_step_bytes: 128 << 10,
            value_budget_bytes: None,
            value_file_value_bytes_min: value_file_value_bytes_min(),
            value_file_bytes: value_file_bytes(),
            value_file_grace_ms: value_file_grace_ms(),
            erasure_delay_ms: erasure_delay_ms(),
            value_scrub_bytes_per_s: value_scrub_bytes_per_s(),
            value_disk: None,
            background_threads: 0,
            batches_calls: false,
            append_bytes_max: 1 << 20,
            appends_in_flight_max: 512,
            forwards_in_flight_max: 16,
            uncommitted_bytes_max: 64 << 20,
            apply_lag_max: 5_000,
            calls_waiting_max: 20_000,
            quota_bytes: QUOTA_BYTES,
            auto_compaction: AutoCompaction::Off,
            lease_checkpoint_interval: Duration::from_secs(300),
            token_ttl: Duration::from_secs(300),
            sweep_records: 1_000,
            sweep_interval: Duration::from_millis(10),
            compares_itself: false,
            history_check_interval: None,
            compaction_check_interval: None,
            strict_reconfiguration: true,
            healthy_after: Duration::from_secs(5),
            learners_max: 1,
            request_bytes_max: REQUEST_BYTES_MAX,
            txn_ops_max: 128,
            scan_keys_max: scan_keys_max(),
            apply_slice_keys: apply_slice_keys(),
            index_width: index_width(),
            apply_step_bytes: slice_bytes(),
            checkpoint_read_bytes: slice_bytes(),
            leases_per_step: leases_per_step(),
            released_per_step: released_per_step(),
            watch_window_bytes: slice_bytes(),
            watch_batch_bytes: 256 << 10,
            watch_fragment_bytes: REQUEST_BYTES_MAX + (512 << 10),
            watch_slice_events: SLICE_EVENTS,
            watch_progress_interval: Duration::from_secs(600),
        }
    }

    /// Takes the settings of value files from `other`.
    pub(crate) fn with_value_files_of(self, other: &NodeConfig) -> NodeConfig {
        NodeConfig {
            value_budget_bytes: other.value_budget_bytes,
            value_file_value_bytes_min: other.value_file_value_bytes_min,
            value_file_bytes: other.value_file_bytes,
            value_disk: other.value_disk.clone(),
            ..self
        }
    }

    /// Returns whether the node compresses values at this cluster version.
    pub(crate) fn compresses_at(&self, version: u64) -> bool {
        self.compresses_values && version >= COMPRESSION_SINCE
    }

    /// Returns the timeout for proposals and linearizable reads: 5 s plus two election timeouts (contract, section 1).
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// Returns the minimum lease TTL: 1.5 election timeouts, rounded up to whole seconds (contract, section 1.3).
    pub fn lease_ttl_min_s(&self) -> i64 {
        let millis = self.election_timeout.as_millis() * 3 / 2;
        i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX).max(1)
    }
}
