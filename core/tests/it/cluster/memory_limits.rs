//! Tests that a member with little memory catches up, and does not stop the others (contract, section 1.5 NOMEMORY).

use detcd_core::api::{Request, Response, Status};
use detcd_core::encryption::{Keyring, MasterKey};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::snapshot::{checkpoint_name, parse_checkpoint_name};
use detcd_core::testing::cluster::{Cluster, id, snapshots_soon};
use detcd_core::{HaltReason, Input, Mark, MemoryUse, NodeConfig, Note, Readiness, Role};

use crate::cluster::{get, put, value_of};

const KEYS: usize = 50;
const VALUE_BYTES: usize = 2_000;

/// A cluster in which one member has a memory limit.
struct Limited {
    cluster: Cluster,
    leader: usize,
    small: usize,
    limit_bytes: u64,
    peak_bytes: u64,
}

fn adjust(config: &mut NodeConfig) {
    snapshots_soon(config);
    config.checkpoint_chunk_bytes = 1_000;
    config.checkpoint_read_bytes = 1_000;
}

impl Limited {
    /// Starts three members with a store that takes `percent` of the limit of one follower.
    fn new(percent: u64, mut cluster: Cluster) -> Limited {
        cluster.leader();
        cluster.run_ms(3_000);
        let leader = cluster.leader();
        let mut it = Limited { cluster, leader, small: (leader + 1) % 3, limit_bytes: u64::MAX, peak_bytes: 0 };
        it.fill("k", KEYS);
        it.limit_bytes = it.cluster.node(leader).view().memory_bytes() * 100 / percent;
        it
    }

    /// Like [`Limited::new`], but that follower has restarted and needs a snapshot.
    fn with_lagging_follower(percent: u64, cluster: Cluster) -> Limited {
        let mut it = Limited::new(percent, cluster);
        it.lag();
        it
    }

    fn lag(&mut self) {
        self.cluster.kill(self.small);
        for number in 0..40 {
            self.write(put("last", &number.to_string()));
        }
        self.cluster.open(self.small);
    }

    /// Like [`Limited::new`], but the limit is that of a new learner.
    fn with_learner(percent: u64, adjust_learner: fn(&mut NodeConfig)) -> Limited {
        let mut it = Limited::new(percent, Cluster::new(3, adjust));
        it.cluster.run_ms(6_000);
        let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://m3:2380".into()], is_learner: true, id: id(3).0 };
        it.cluster.ask(it.leader, Request::MemberAdd(add)).expect("a learner may join");
        it.small = it.cluster.join(it.leader, adjust_learner);
        it.cluster.open(it.small);
        it
    }

    fn fill(&mut self, prefix: &str, keys: usize) {
        for key in 0..keys {
            self.write(put(&format!("{prefix}{key}"), &"v".repeat(VALUE_BYTES)));
        }
    }

    fn write(&mut self, request: Request) {
        self.measure();
        self.cluster.ask(self.leader, request).expect("the voters take writes");
    }

    fn delete_and_compact(&mut self, key: &str, range_end: &str) {
        let key = key.to_string().into();
        let range_end = range_end.to_string().into();
        self.write(Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false }));
        self.write(put("last", ""));
        let revision = self.cluster.node(self.leader).view().revision();
        self.write(Request::Compact(pb::CompactionRequest { revision, physical: true }));
    }

    fn used_bytes(&self) -> u64 {
        self.cluster.nodes[self.small].as_ref().map_or(0, |it| it.view().memory_bytes() + it.snapshot_memory_bytes())
    }

    fn measure(&mut self) {
        let memory = MemoryUse { used_bytes: self.used_bytes(), limit_bytes: self.limit_bytes };
        let outputs = self.cluster.step(self.small, self.cluster.now(), Input::Memory(memory));
        outputs.into_iter().for_each(|out| self.cluster.perform(self.small, out));
    }

    /// Runs for `ms`, with a measurement at each wakeup. Stops after the first step for which `is_done` holds, and
    /// returns whether there was one.
    fn run_until(&mut self, ms: u64, mut is_done: impl FnMut(&Limited) -> bool) -> bool {
        let until_ms = self.cluster.now_ms + ms;
        loop {
            while let Some((at, out)) = self.cluster.step_next() {
                self.cluster.perform(at, out);
                self.peak_bytes = self.peak_bytes.max(self.used_bytes());
                if is_done(self) {
                    return true;
                }
            }
            if !self.cluster.wake_next(until_ms) {
                return false;
            }
            self.measure();
        }
    }

    fn run_ms(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    fn run_until_unloaded(&mut self) {
        assert!(self.run_until(5_000, |it| it.cluster.node(it.small).view().is_unloaded()));
    }

    fn catches_up(&mut self) -> bool {
        self.run_ms(10_000);
        let [small, leader] = [self.small, self.leader].map(|at| self.cluster.node(at).view());
        small.applied() == leader.applied() && small.recompute_digest() == leader.digest()
    }

    fn promote(&mut self) -> Result<Response, Status> {
        self.measure();
        self.cluster.ask(self.leader, Request::MemberPromote(pb::MemberPromoteRequest { id: id(self.small).0 }))
    }

    fn alarms(&self) -> Vec<u64> {
        self.cluster.node(self.leader).view().alarms().iter().map(|alarm| alarm.member_id).collect()
    }
}

#[test]
fn a_follower_drops_its_store_for_a_snapshot_only_if_two_do_not_fit() {
    for (percent, is_dropped) in [(30, false), (45, true), (75, true), (84, true)] {
        let mut it = Limited::with_lagging_follower(percent, Cluster::new(3, adjust));
        assert!(it.catches_up(), "at {percent} %");
        assert_eq!(it.cluster.marked(it.small, Mark::StoreUnloaded), is_dropped, "at {percent} %");
        assert!(it.peak_bytes < it.limit_bytes / 10 * 9, "{} of {} bytes", it.peak_bytes, it.limit_bytes);
        assert!(!it.cluster.marked(it.small, Mark::MemoryAlarmProposed));
        assert_eq!(it.cluster.node(it.small).status().readiness, Readiness::Ready);
    }
}

#[test]
fn an_encrypted_snapshot_with_compressed_values_is_loaded_from_disk() {
    let mut cluster = Cluster::unopened(3, |config| {
        adjust(config);
        config.compress_hot_bytes = 0;
        config.compress_step_bytes = 1;
    });
    for at in 0..3 {
        cluster.keyrings.insert(at, Keyring { active: Some(MasterKey::new(&[7; 32])), ..Keyring::default() });
        cluster.open(at);
    }
    let mut it = Limited::with_lagging_follower(60, cluster);
    it.limit_bytes *= 2;
    assert!(it.catches_up());
    assert!(it.cluster.marked(it.leader, Mark::CompressedAlone) && it.cluster.marked(it.small, Mark::StoreUnloaded));
}

#[test]
fn a_member_serves_no_read_and_casts_no_vote_until_it_has_loaded_the_snapshot() {
    let mut it = Limited::with_lagging_follower(75, Cluster::new(3, adjust));
    it.run_until_unloaded();
    let Limited { leader, small, .. } = it;
    it.cluster.held[small] = true;
    let serializable = pb::RangeRequest { key: "k1".into(), serializable: true, ..Default::default() };
    let read = it.cluster.call(small, Request::Range(serializable));
    it.cluster.kill(leader);
    it.run_ms(3_000);
    assert!(!it.cluster.answers.contains_key(&read));
    assert_ne!(it.cluster.node(3 - leader - small).status().role, Role::Leader);
    assert!(it.cluster.ask(small, Request::Status(pb::StatusRequest::default())).is_ok());
    it.cluster.held[small] = false;
    it.cluster.release(small, it.cluster.withheld[small].len());
    it.run_until(10_000, |it| it.cluster.answers.contains_key(&read));
    assert_eq!(value_of(it.cluster.answers.remove(&read).expect("it is loaded")), Some("v".repeat(VALUE_BYTES)));
    let leader = it.cluster.leader();
    assert_eq!(value_of(it.cluster.ask(leader, get("last"))), Some("39".into()));
}

#[test]
fn a_member_renews_leases_while_it_loads_a_snapshot() {
    let mut it = Limited::new(75, Cluster::new(3, adjust));
    it.write(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 }));
    it.cluster.run_ms(1_000);
    it.lag();
    it.run_until_unloaded();
    it.cluster.held[it.small] = true;
    let renewed = it.cluster.ask(it.small, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 7 }));
    assert!(matches!(renewed, Ok(Response::LeaseKeepAlive(response)) if response.ttl == 60));
    assert!(it.cluster.node(it.small).view().is_unloaded());
}

#[test]
fn a_power_loss_at_any_step_of_the_installation_leaves_one_whole_state() {
    let mut installed = Vec::new();
    for steps in (0..).step_by(3) {
        let mut cluster = Cluster::new(3, adjust);
        cluster.track_durability();
        let mut it = Limited::with_lagging_follower(75, cluster);
        it.run_until_unloaded();
        let before = it.cluster.node(it.small).view().revision();
        let mut counted = 0..;
        it.run_until(1_000, |_| counted.next() == Some(steps));
        let is_installed = it.cluster.notes[it.small].iter().any(|note| matches!(note, Note::Installed { .. }));
        it.cluster.lose_power(it.small, |_| steps % 2 == 0);
        it.cluster.open(it.small);
        assert!(it.run_until(1_000, |it| it.cluster.node(it.small).status().phase.takes_part()));
        let view = it.cluster.node(it.small).view();
        assert_eq!(view.recompute_digest(), view.digest());
        installed.push(view.revision() > before);
        assert!(it.catches_up(), "after {steps} steps");
        if is_installed {
            break;
        }
    }
    assert!(installed.len() > 3 && !installed[0] && installed.ends_with(&[true]), "{installed:?}");
}

#[test]
fn a_snapshot_that_is_damaged_on_disk_costs_no_state() {
    let damage = |it: &mut Limited| {
        let files = it.cluster.disks[it.small].iter_mut().filter(|(name, _)| parse_checkpoint_name(name).is_some());
        let (_, newest) = files.last().expect("the snapshot has its name");
        let at = newest.len() - 100;
        newest[at] ^= 1;
    };
    let is_renamed = |it: &Limited| {
        let leader = it.cluster.node(it.leader).status();
        it.cluster.disks[it.small].contains_key(&checkpoint_name(leader.term, leader.applied))
    };
    let mut it = Limited::with_lagging_follower(75, Cluster::new(3, adjust));
    assert!(it.run_until(5_000, is_renamed));
    damage(&mut it);
    assert!(it.catches_up() && it.cluster.marked(it.small, Mark::SnapshotDamaged));
    assert_eq!(it.cluster.marks(it.small, Mark::StoreUnloaded), 1, "it was verified before the store was dropped");

    let mut it = Limited::with_lagging_follower(75, Cluster::new(3, adjust));
    it.run_until_unloaded();
    damage(&mut it);
    it.run_ms(1_000);
    let halted = it.cluster.halted[it.small].clone();
    assert!(matches!(halted, Some(HaltReason::Disk { error, .. }) if error.contains("a restart fetches")));
    it.cluster.kill(it.small);
    it.cluster.open(it.small);
    assert!(it.catches_up());
}

#[test]
fn loading_waits_for_the_memory_of_the_old_store_but_not_forever() {
    let mut it = Limited::with_lagging_follower(75, Cluster::new(3, adjust));
    it.run_until_unloaded();
    let Limited { mut cluster, small, limit_bytes, .. } = it;
    cluster.input(small, Input::Memory(MemoryUse { used_bytes: limit_bytes / 4 * 3, limit_bytes }));
    cluster.run_ms(29_000);
    assert!(cluster.node(small).snapshot_memory_bytes() < limit_bytes / 5);
    cluster.run_ms(2_000);
    assert_eq!(value_of(cluster.ask(small, get("last"))), Some("39".into()));
}

#[test]
fn a_learner_that_is_too_small_stops_fetching_and_resumes_with_more_memory() {
    let mut it = Limited::with_learner(130, |config| config.seeks_promotion = true);
    it.run_ms(5_000);
    assert!(it.peak_bytes < it.limit_bytes && it.cluster.marked(it.small, Mark::LearnerShortOfMemory));
    it.cluster.filter(|kind| if kind.starts_with("snapshot") { panic!("{kind} for a short learner") } else { 1 });
    (0..100).for_each(|_| it.write(put("last", "")));
    let (base, _) = it.cluster.node(it.leader).log_in_memory();
    assert!(base.0 + 30 > it.cluster.node(it.leader).view().applied().0, "the leader keeps no log for it");
    assert_eq!(it.promote().err(), Some(Status::LearnerNotReady));
    let Ok(Response::Status(status)) = it.cluster.ask(it.small, Request::Status(Default::default())) else { panic!() };
    assert!(status.errors.iter().any(|error| error.contains("short of memory")), "{status:?}");
    it.run_ms(60_000);
    it.cluster.filter(|_| 1);
    it.limit_bytes *= 2;
    assert!(it.catches_up());
    assert!(!it.cluster.node(it.leader).view().is_learner(id(it.small)));
    assert_eq!(it.cluster.marks(it.small, Mark::SnapshotTooLarge), 1);
}

#[test]
fn a_learner_that_is_too_small_resumes_when_the_store_has_shrunk() {
    let mut it = Limited::with_learner(130, |_| {});
    assert!(!it.catches_up());
    it.delete_and_compact("k1", "k4");
    assert!(it.catches_up() && it.peak_bytes < it.limit_bytes);
}

#[test]
fn a_learner_that_outgrows_its_memory_cannot_be_promoted_until_the_store_fits() {
    let mut it = Limited::with_learner(76, |_| {});
    assert!(it.catches_up());
    it.fill("more", 11);
    assert_eq!(it.promote().err(), Some(Status::LearnerNotReady), "although it has most of the log");
    it.fill("more", KEYS);
    assert!(!it.catches_up() && it.alarms().is_empty());
    it.delete_and_compact("k4", "n");
    assert!(it.catches_up() && it.peak_bytes < it.limit_bytes);
    assert!(it.cluster.marked(it.leader, Mark::ShortLearnerOfferedSnapshot));
    assert!(it.promote().is_ok());
}

#[test]
fn a_short_learner_that_falls_silent_is_not_promoted_and_resumes_after_a_small_deletion() {
    let mut it = Limited::with_learner(76, |_| {});
    assert!(it.catches_up());
    it.fill("more", 11);
    it.run_ms(500);
    it.cluster.filter(|kind| usize::from(kind != "hello" && kind != "append"));
    it.run_ms(3_000);
    assert_eq!(it.promote().err(), Some(Status::LearnerNotReady));
    it.cluster.filter(|_| 1);
    it.run_ms(1_000);
    it.delete_and_compact("k10", "k17");
    assert!(it.catches_up() && it.promote().is_ok());
}

#[test]
fn a_learner_counts_the_index_and_the_reserve_of_small_keys_before_it_drops_its_store() {
    let mut it = Limited::with_learner(45, |_| {});
    assert!(it.catches_up());
    it.cluster.kill(it.small);
    (0..600).for_each(|key| it.write(put(&format!("small{key}"), "")));
    it.cluster.open(it.small);
    assert!(!it.catches_up() && it.cluster.marked(it.small, Mark::SnapshotTooLarge));
    assert!(!it.cluster.marked(it.small, Mark::StoreUnloaded));
}

#[test]
fn a_learners_quota_counts_only_once_it_is_promoted() {
    let mut it = Limited::with_learner(10, |config| config.quota_bytes = 1_000);
    assert!(it.catches_up());
    it.fill("more", 1);
    assert!(it.alarms().is_empty() && it.promote().is_ok());
    it.run_ms(1_000);
    assert_eq!(it.alarms(), [id(it.small).0]);
}

#[test]
fn an_undersized_voter_raises_the_alarm_unless_it_is_replacing_its_store() {
    let mut it = Limited::new(95, Cluster::new(3, adjust));
    it.run_ms(1_000);
    assert_eq!(it.alarms(), [id(it.small).0]);
    it.cluster.kill(it.small);
    it.run_ms(7_000);
    it.delete_and_compact("k1", "k4");
    (0..40).for_each(|_| it.write(put("last", "")));
    it.cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    it.cluster.open(it.small);
    it.run_ms(2_000);
    it.write(put("last", ""));
    it.cluster.filter(|_| 1);
    assert!(it.catches_up() && it.alarms().is_empty());
}
