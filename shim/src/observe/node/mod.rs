//! Turns what each step of the node reports into metrics and log lines. It runs on the node's thread, so a step in
//! which nothing unusual happened costs a few comparisons and counter updates.

mod auth;
mod cluster;
mod erasure;
mod followers;
mod snapshots;
mod store;

use std::collections::BTreeMap;
use std::time::Duration;

use detcd_core::activity::Event;
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{Effect, Instant, Mark, NodeStatus, Note, Phase, Role};

use self::cluster::ClusterObserver;
use self::erasure::ErasureObserver;
use self::followers::FollowerObserver;
use self::snapshots::SnapshotObserver;
use self::store::StoreObserver;
use crate::config::Config;
use crate::disk::DataDir;
use crate::logging::advice::{FREE_MEMORY, Impasse};
use crate::logging::{Repeated, limited, name_of};
use crate::metrics::NodeMetrics;
use crate::os::environment::Step;
use crate::os::host::Host;

/// How often the values are sampled that are too costly for every step.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// A missing leader or a stalled WAL is logged after this time, and then once per [`REMINDER_INTERVAL`].
const STALL_TIME_MAX: Duration = Duration::from_secs(5);
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);
const CHECK_DISK: &str = "check the disk, unless this directory is a copy that was made while its member was running";

/// The observer of a node's steps.
pub struct NodeObserver {
    metrics: NodeMetrics,
    heartbeat_interval: Duration,
    cluster: ClusterObserver,
    erasure: ErasureObserver,
    followers: FollowerObserver,
    store: StoreObserver,
    snapshots: SnapshotObserver,
    /// The start of the previous step, if the member was the leader after it.
    led_at: Option<Instant>,
    next_sample: Instant,
    /// The durable index at the previous sample.
    durable: LogIndex,
    wal_stall: Stall,
    leaderless: Stall,
    diverged_peer: Repeated,
    is_repairing: bool,
    /// When each learner that is short of memory was last logged.
    withheld: BTreeMap<NodeId, Repeated>,
    /// The commit index at recovery, and whether the member has applied that far. Entries up to it are not logged
    /// again.
    recovered: Option<LogIndex>,
    has_replayed: bool,
}

/// Decides when to log a condition that is a problem only if it lasts.
#[derive(Default)]
struct Stall(Option<(Instant, Instant)>);

impl Stall {
    /// Returns how long the condition has held, if it is time to log it.
    fn check(&mut self, holds: bool, now: Instant) -> Option<Duration> {
        if !holds {
            self.0 = None;
            return None;
        }
        let (since, log_at) = self.0.get_or_insert((now, now + STALL_TIME_MAX));
        (now >= *log_at).then(|| {
            *log_at = now + REMINDER_INTERVAL;
            now - *since
        })
    }
}

impl NodeObserver {
    /// Creates the observer, before the node is opened.
    pub fn new(host: Host, metrics: NodeMetrics, config: &Config) -> NodeObserver {
        NodeObserver {
            heartbeat_interval: config.heartbeat_interval,
            cluster: ClusterObserver::new(metrics.clone(), config.quota_bytes, DataDir::holds_member(&config.data_dir)),
            erasure: ErasureObserver::new(host.clone(), config),
            followers: FollowerObserver::new(metrics.followers.clone(), config.slow_after),
            store: StoreObserver::new(host, metrics.clone(), config.slow_apply_after),
            snapshots: SnapshotObserver::new(metrics.clone()),
            metrics,
            led_at: None,
            next_sample: Instant::default(),
            durable: LogIndex(0),
            wal_stall: Stall::default(),
            leaderless: Stall::default(),
            diverged_peer: Repeated::default(),
            is_repairing: false,
            withheld: BTreeMap::new(),
            recovered: None,
            has_replayed: false,
        }
    }

    /// Updates the metrics and logs the events of one step.
    pub fn observe(&mut self, step: &Step<'_>) {
        let NodeStatus { phase, commit, applied, .. } = *step.status;
        let has_replayed = self.has_replayed || phase.takes_part() && applied >= *self.recovered.get_or_insert(commit);
        if self.has_replayed {
            self.store.observe(step);
        }
        if has_replayed {
            self.cluster.observe(step);
        }
        for event in &step.outputs.activity.events {
            self.on_event(event, step);
        }
        for note in &step.outputs.notes {
            self.on_note(note, step);
        }
        for effect in &step.outputs.effects {
            if let Effect::Push { batch, .. } = effect {
                self.metrics.events.inc_by(batch.iter().map(|message| message.events().len() as u64).sum());
            }
        }
        self.has_replayed = has_replayed;
        self.check_heartbeat(step);
        self.followers.observe(step);
        if step.began >= self.next_sample {
            self.next_sample = step.began + SAMPLE_INTERVAL;
            self.sample(step);
        }
    }

    fn on_event(&mut self, event: &Event, step: &Step<'_>) {
        match event {
            Event::ReadIndexTimedOut => {
                self.metrics.slow_read_indexes.inc();
                limited!(
                    1,
                    warn,
                    leader = %step.status.leader,
                    "leader-name" = name_of(step.view, step.status.leader),
                    "next-step" = "check the network between the leader and the other members",
                    "waiting for ReadIndex response took too long, retrying"
                );
            }
            Event::ReadIndexLost => self.metrics.read_indexes_failed.inc(),
            Event::Compared { check, is_complete } => {
                let result = if *is_complete { "complete" } else { "incomplete" };
                self.metrics.comparisons.with_label_values(&[*check, result]).inc();
            }
            Event::Abstaining => tracing::warn!(
                reason = "the cluster ran before this data directory had any data",
                "not voting until caught up with a leader"
            ),
            Event::LiveCopy => tracing::warn!(
                "next-step" = "clients may have seen later revisions; restart them",
                "starting on a copy of a running member's data directory"
            ),
            Event::WalTruncated { file, offset, is_corrupt: false } => {
                tracing::info!(file, offset, reason = "a crash tore the last, unacknowledged write", "repaired WAL");
            }
            Event::WalTruncated { file, offset, is_corrupt: true } => tracing::error!(
                file,
                offset,
                "next-step" = CHECK_DISK,
                "truncated the damaged end of the WAL; fetching the lost entries from the leader"
            ),
            Event::ValueDamaged(value) => limited!(
                5,
                error,
                error = %value,
                "next-step" = CHECK_DISK,
                "found a damaged value; reads of it fail until a peer has sent it, or it is compacted"
            ),
            Event::Erased { compacted } => self.erasure.log(*compacted),
            Event::ValuesRepaired => limited!(1, info, "no value is damaged any more"),
            Event::ShortOfMemory { is_short } => self.on_shortage(*is_short),
            Event::LearnerWithheld { learner, capacity_bytes } => {
                let name = name_of(step.view, *learner);
                if self.withheld.entry(*learner).or_default().due(Some(String::new()), step.began).is_some() {
                    tracing::warn!(
                        "remote-peer-id" = %learner,
                        "remote-peer-name" = name,
                        "store-bytes" = step.view.stored_bytes(),
                        "learner-capacity-bytes" = capacity_bytes,
                        "next-step" = FREE_MEMORY,
                        "not replicating to a learner that is short of memory"
                    );
                }
            }
            other => self.snapshots.on_event(other, step),
        }
    }

    fn on_shortage(&self, is_short: bool) {
        let memory = &self.metrics.memory;
        memory.is_learner_short.set(i64::from(is_short));
        if is_short {
            tracing::warn!(
                "limit-bytes" = memory.limit.get(),
                "next-step" = FREE_MEMORY,
                "this learner is short of memory; it does not replicate and cannot be promoted until the store fits"
            );
        } else {
            tracing::info!("this learner resumes replication");
        }
    }

    fn on_note(&mut self, note: &Note, step: &Step<'_>) {
        match note {
            Note::Appended { .. } | Note::Applied { .. } | Note::Durable { .. } => {}
            Note::Judged { .. } | Note::LeaseGranted { .. } | Note::LeaseGone { .. } | Note::Compacted { .. }
                if !self.has_replayed => {}
            Note::Phase(phase) => self.on_phase(*phase),
            Note::Judged { entry, refusal: None, .. } => auth::log_change(entry),
            Note::Damaged(why) => tracing::error!(
                error = %why,
                "next-step" = CHECK_DISK,
                "found damaged data; rebuilding this member from its peers"
            ),
            Note::Mark(mark) if *mark == Mark::WatchCompacted.text() => limited!(
                1,
                warn,
                "compact-revision" = step.view.compacted(),
                "next-step" = "the client must list the keys again; if this repeats, keep more history",
                "canceled a watcher because its next revision is compacted"
            ),
            other => {
                self.cluster.on_note(other, step);
                self.store.on_note(other, step);
                self.snapshots.on_note(other, step);
            }
        }
    }

    fn on_phase(&mut self, phase: Phase) {
        let was_repairing = std::mem::replace(&mut self.is_repairing, phase == Phase::Repairing);
        match phase {
            Phase::Repairing => {
                tracing::warn!("repairing the log from the leader; this member does not vote until then");
            }
            Phase::Serving if was_repairing => tracing::info!("repaired the log from the leader"),
            _ => {}
        }
    }

    /// The node runs at least once per heartbeat interval, so a longer gap between two steps delayed the heartbeats.
    fn check_heartbeat(&mut self, step: &Step<'_>) {
        let led_at = std::mem::replace(&mut self.led_at, (step.status.role == Role::Leader).then_some(step.began));
        let (gap, expected) = (step.began - led_at.unwrap_or(step.began), 2 * self.heartbeat_interval);
        if gap > expected && step.status.phase == Phase::Serving && step.view.members().count() > 1 {
            self.metrics.heartbeat_send_failures.inc();
            self.followers.discard_timings();
            limited!(
                1,
                warn,
                "heartbeat-interval" = ?self.heartbeat_interval,
                "expected-duration" = ?expected,
                "exceeded-duration" = ?(gap - expected),
                "next-step" = "unlike in etcd, heartbeats do not wait for the disk: check for lack of CPU or memory",
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
    }

    fn log_diverged_peer(&mut self, step: &Step<'_>) {
        let peer = step.status.diverged_peer;
        if let Some(id) = self.diverged_peer.due(peer.map(|peer| peer.to_string()), step.began) {
            tracing::error!(
                "member-id" = id,
                "member-name" = peer.and_then(|peer| name_of(step.view, peer)),
                "next-step" = Impasse::DivergedPeer.advice(),
                "a member has another history, and may have the only copy of acknowledged writes"
            );
        }
    }

    fn sample(&mut self, step: &Step<'_>) {
        self.followers.sample(step);
        self.log_diverged_peer(step);
        self.metrics.memory.log.set(step.node.log_in_memory().1.cast_signed());
        let on_disk = step.view.values_on_disk();
        let gauges = &self.metrics.value_files;
        gauges.files.set(on_disk.files.cast_signed());
        gauges.file_bytes.set(on_disk.file_bytes.cast_signed());
        gauges.value_bytes.set(on_disk.value_bytes.cast_signed());
        gauges.damaged.set(step.node.damaged_values().cast_signed());
        self.metrics.slow_watchers.set(step.node.slow_watcher_count().try_into().unwrap_or(i64::MAX));
        let NodeStatus { phase, leader, term, last, durable, .. } = *step.status;
        let is_stuck = durable < last && durable == std::mem::replace(&mut self.durable, durable);
        if let Some(took) = self.wal_stall.check(is_stuck && phase.takes_part(), step.began) {
            tracing::error!(
                ?took,
                "durable-index" = durable.0,
                "last-index" = last.0,
                "next-step" = "check whether the disk hangs or is full",
                "WAL writes are not reaching the disk"
            );
        }
        // Term 1 has no leader. A later one shows that there was an election before this start.
        // So does an empty store, because a member that joins or replaces its directory gets its data from the leader.
        let is_empty = step.view.applied().0 == 0;
        let has_had_leader = self.cluster.has_seen_leader() || term.0 > 1 || is_empty;
        let has_lost_leader = leader == NodeId(0) && has_had_leader && phase.takes_part();
        if let Some(took) = self.leaderless.check(has_lost_leader, step.began) {
            let impasse = if phase == Phase::Repairing { Impasse::Unrepaired } else { Impasse::NoLeader };
            tracing::warn!(
                ?took,
                term = term.0,
                hint = is_empty.then_some("if the other members have a leader, remove this member and add it again"),
                "next-step" = impasse.advice(),
                "no leader; writes and linearizable reads fail"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_logged_once_it_has_lasted_and_then_only_now_and_then() {
        let mut stall = Stall::default();
        let mut check = |holds, s: u64| stall.check(holds, Instant::from_millis(s * 1_000)).map(|took| took.as_secs());
        assert_eq!([check(true, 0), check(true, 4), check(false, 5), check(true, 6)], [None; 4]);
        assert_eq!([check(true, 11), check(true, 40), check(true, 41)], [Some(5), None, Some(35)]);
    }
}
