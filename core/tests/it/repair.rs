//! Tests a member with a corrupt WAL tail. It may have acknowledged the lost entries, so it must not help elect a
//! leader that lacks them.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{PutRequest, RangeRequest};
use detcd_core::seed::draw_below;
use detcd_core::testing::cluster::{Cluster, snapshots_soon};
use detcd_core::testing::disk::{Files, listing, reader};
use detcd_core::types::{CallId, ClusterId, NodeId};
use detcd_core::wal::{Recovery, WalConfig};
use detcd_core::{HaltReason, Mark, Note, Phase, Role};

fn put(key: &str) -> Request {
    Request::Put(PutRequest { key: key.to_owned().into(), value: "value".into(), ..PutRequest::default() })
}

fn count(cluster: &mut Cluster, at: usize, key: &str) -> i64 {
    let range = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    match cluster.ask(at, Request::Range(range)) {
        Ok(Response::Range(range)) => range.count,
        other => panic!("{other:?}"),
    }
}

/// Puts a key, and returns before the watermark covers it.
fn put_quickly(cluster: &mut Cluster, at: usize, key: &str) {
    // A tick has just passed.
    cluster.run_ms(120);
    let call = cluster.call(at, put(key));
    for _ in 0..20 {
        cluster.run_ms(1);
        if let Some(answer) = cluster.answers.remove(&call) {
            assert!(answer.is_ok(), "{answer:?}");
            return;
        }
    }
    panic!("no answer");
}

/// Flips a bit of the last record of a log.
fn rot(cluster: &mut Cluster, at: usize) -> (String, u64) {
    let is_segment = |(name, _): &(&String, &mut Vec<u8>)| name.ends_with(".wal");
    let (name, content) = cluster.disks[at].iter_mut().filter(is_segment).last().expect("a segment");
    let last = content.iter().rposition(|&byte| byte != 0).expect("a record");
    content[last - 4] ^= 4;
    (name.clone(), last as u64)
}

fn phase(cluster: &Cluster, at: usize) -> Phase {
    cluster.node(at).status().phase
}

fn leads(cluster: &Cluster) -> bool {
    cluster.nodes.iter().flatten().any(|node| node.status().role == Role::Leader)
}

#[test]
fn a_rotten_tail_comes_back_from_the_others() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let rotten = (leader + 1) % 3;
    put_quickly(&mut cluster, leader, "k");
    cluster.run_ms(3);
    cluster.kill(rotten);
    let before = cluster.node(leader).status();
    rot(&mut cluster, rotten);
    cluster.open(rotten);
    cluster.run_ms(3);
    assert!(cluster.marked(rotten, Mark::RottenTailCut));
    assert_eq!(phase(&cluster, rotten), Phase::Repairing);
    assert!(cluster.node(rotten).status().last < before.last, "something is cut off");
    let mut waited_ms = 0;
    while phase(&cluster, rotten) != Phase::Serving {
        cluster.run_ms(100);
        waited_ms += 100;
        assert!(waited_ms < 20_000, "{:?}", cluster.node(rotten).status());
    }
    assert!(cluster.marked(rotten, Mark::RepairOver));
    let now = cluster.node(rotten).status();
    assert!(now.term > before.term, "a leader that relies on old acknowledgements cannot repair");
    assert!(now.last > before.last);
    assert_eq!(count(&mut cluster, rotten, "k"), 1);

    // Its vote counts again, and nothing of the loss is left.
    let other = (0..3).find(|at| *at != rotten).expect("there are three");
    cluster.kill(other);
    cluster.leader();
    cluster.kill(rotten);
    cluster.open(rotten);
    cluster.run_ms(3);
    assert_eq!(phase(&cluster, rotten), Phase::Serving);
    cluster.leader();
}

#[test]
fn a_member_that_may_have_lost_a_committed_entry_does_not_elect_one_that_lacks_it() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let (rotten, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(behind);
    put_quickly(&mut cluster, leader, "k");
    cluster.run_ms(3);
    cluster.kill(leader);
    cluster.kill(rotten);
    rot(&mut cluster, rotten);
    cluster.open(rotten);
    cluster.open(behind);
    for _ in 0..40 {
        cluster.run_ms(500);
        assert!(!leads(&cluster), "these two do not have the entry that was acknowledged");
    }
    // Being killed again changes nothing.
    cluster.kill(rotten);
    cluster.open(rotten);
    for _ in 0..40 {
        cluster.run_ms(500);
        assert!(!leads(&cluster) && phase(&cluster, rotten) == Phase::Repairing);
    }
    cluster.open(leader);
    assert_ne!(cluster.leader(), rotten, "it has no vote, not even for itself");
    cluster.run_ms(2_000);
    assert_eq!(phase(&cluster, rotten), Phase::Serving);
    for at in 0..3 {
        assert_eq!(count(&mut cluster, at, "k"), 1);
    }
}

#[test]
fn a_leader_whose_tail_rots_does_not_lead_again_before_it_has_it_back() {
    let mut cluster = Cluster::new(3, |_| {});
    let rotten = cluster.leader();
    put_quickly(&mut cluster, rotten, "k");
    cluster.run_ms(3);
    cluster.kill(rotten);
    rot(&mut cluster, rotten);
    cluster.open(rotten);
    let leader = cluster.leader();
    assert_ne!(leader, rotten);
    cluster.run_ms(2_000);
    assert_eq!(phase(&cluster, rotten), Phase::Serving);
    assert_eq!(count(&mut cluster, rotten, "k"), 1);
}

/// Random writes, crashes and corruption on three or five members. At most one at a time lacks acknowledged entries.
struct RandomRun {
    cluster: Cluster,
    seed: u64,
    draws: u64,
    /// The member that may lack entries, until it serves again.
    lacking: Option<usize>,
    waiting: Vec<(CallId, String)>,
    acknowledged: Vec<String>,
    rotten_tails: usize,
}

impl RandomRun {
    fn new(seed: u64) -> RandomRun {
        let size = 3 + 2 * (seed as usize % 2);
        let mut cluster = Cluster::new(size, |config| config.checkpoint_entries = 30);
        cluster.leader();
        let mut messages = 0;
        cluster.filter(move |_| {
            messages += 1;
            usize::from(draw_below(seed, &[1, messages], 30) > 0)
        });
        let (waiting, acknowledged) = (Vec::new(), Vec::new());
        RandomRun { cluster, seed, draws: 0, lacking: None, waiting, acknowledged, rotten_tails: 0 }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.draws += 1;
        draw_below(self.seed, &[2, self.draws], bound as u64) as usize
    }

    fn step(&mut self) {
        let at = self.below(self.cluster.nodes.len());
        let is_up = self.cluster.nodes[at].is_some();
        match self.below(5) {
            0 | 1 if is_up => self.put(at),
            2 if is_up => {
                self.cluster.kill(at);
                if self.lacking.is_none_or(|lacking| lacking == at) {
                    self.rot_and_open(at);
                }
            }
            3 if !is_up => self.cluster.open(at),
            4 => self.black_out(at),
            _ => {}
        }
        let ms = [2, 20, 150, 1_500][self.below(4)];
        self.cluster.run_ms(ms);
        self.take_answers();
        self.notice_repair();
    }

    fn put(&mut self, at: usize) {
        let key = format!("k{}", self.draws);
        self.waiting.push((self.cluster.call(at, put(&key)), key));
    }

    /// Without `behind` something is written, then all go down. Those come back first that may not have it any more.
    fn black_out(&mut self, behind: usize) {
        let size = self.cluster.nodes.len();
        self.cluster.kill(behind);
        self.cluster.run_ms(3_000);
        for at in (0..size).filter(|at| *at != behind) {
            if self.cluster.nodes[at].is_some() {
                self.put(at);
            }
        }
        self.cluster.run_ms(15);
        self.take_answers();
        (0..size).for_each(|at| self.cluster.kill(at));
        let rotten = (behind + 1 + self.below(size - 1)) % size;
        if self.lacking.is_none_or(|lacking| lacking == rotten) {
            self.rot_and_open(rotten);
        }
        for at in [behind, rotten] {
            if self.cluster.nodes[at].is_none() {
                self.cluster.open(at);
            }
        }
        self.cluster.run_ms(4_000);
    }

    fn rot_and_open(&mut self, at: usize) {
        rot(&mut self.cluster, at);
        self.cluster.open(at);
        self.cluster.run_ms(3);
        if self.cluster.halted[at].is_some() {
            // The watermark covers the record. Flipping the same bit again repairs it.
            rot(&mut self.cluster, at);
            self.cluster.open(at);
        } else {
            self.rotten_tails += 1;
            self.lacking = Some(at);
        }
    }

    fn take_answers(&mut self) {
        let answered = |(call, key): &(CallId, String)| match self.cluster.answers.get(call) {
            Some(Ok(_)) => Some(key.clone()),
            _ => None,
        };
        self.acknowledged.extend(self.waiting.iter().filter_map(answered));
        self.waiting.retain(|(call, _)| !self.cluster.answers.contains_key(call));
    }

    fn notice_repair(&mut self) {
        let serves = |at: usize| self.cluster.nodes[at].is_some() && phase(&self.cluster, at) == Phase::Serving;
        if self.lacking.is_some_and(serves) {
            self.lacking = None;
        }
    }

    /// Restarts all members, and checks that no acknowledged write is lost.
    fn end(mut self) -> (usize, usize) {
        self.cluster.filter(|_| 1);
        for at in 0..self.cluster.nodes.len() {
            if self.cluster.nodes[at].is_none() {
                self.cluster.open(at);
            }
        }
        self.cluster.run_ms(20_000);
        let leader = self.cluster.leader();
        self.notice_repair();
        assert_eq!(self.lacking, None, "seed {}: a repair does not end", self.seed);
        for key in &self.acknowledged {
            assert_eq!(count(&mut self.cluster, leader, key), 1, "seed {}: {key} is gone", self.seed);
        }
        (self.rotten_tails, self.acknowledged.len())
    }
}

#[test]
fn no_rotten_tail_takes_what_was_acknowledged() {
    let seeds = crate::sized(25, 100);
    let ended = (0..seeds).map(|seed| {
        let mut run = RandomRun::new(seed);
        (0..40).for_each(|_| run.step());
        run.end()
    });
    let (rotten_tails, acknowledged) = ended.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    assert!(
        rotten_tails as u64 > seeds && acknowledged as u64 > 5 * seeds,
        "{rotten_tails} tails, {acknowledged} keys: too few"
    );
}

/// Where the last record of a log ends, about.
fn end(cluster: &mut Cluster, at: usize) -> usize {
    let (_, content) = cluster.disks[at].iter_mut().rfind(|(name, _)| name.ends_with(".wal")).expect("a segment");
    content.iter().rposition(|&byte| byte != 0).expect("a record") + 1
}

/// Returns the file and the damage that made a member rebuild its data.
fn found_damaged(cluster: &Cluster, at: usize) -> Option<(String, String)> {
    cluster.notes[at].iter().find_map(|note| match note {
        Note::Damaged(HaltReason::Damaged { file, what, .. }) => Some((file.clone(), what.clone())),
        _ => None,
    })
}

/// The limit of detection: a record that is lost entirely looks as if it was never written, unless the watermark
/// covers it. The watermark advances at the next tick.
#[test]
fn a_lost_write_is_damage_from_the_next_tick_on() {
    for passed_ms in [0, 150, 250, 350] {
        let mut cluster = Cluster::new(3, |_| {});
        let leader = cluster.leader();
        let before = end(&mut cluster, leader);
        put_quickly(&mut cluster, leader, "k");
        cluster.run_ms(passed_ms);
        cluster.kill(leader);
        let after = end(&mut cluster, leader);
        let (_, content) = cluster.disks[leader].iter_mut().rfind(|(name, _)| name.ends_with(".wal")).expect("found");
        content[before..after].fill(0);
        cluster.open(leader);
        cluster.run_ms(1);
        match found_damaged(&cluster, leader) {
            None => assert_eq!((passed_ms, phase(&cluster, leader)), (0, Phase::Serving), "no mark was written"),
            Some((_, what)) => {
                assert!(passed_ms > 0 && what.contains("the log was durable up to"), "{passed_ms} ms: {what}");
            }
        }
    }
}

#[test]
fn without_enough_others_a_rotten_tail_is_refused_and_nothing_is_written() {
    for size in [1, 2] {
        let mut cluster = Cluster::new(size, |_| {});
        let leader = cluster.leader();
        put_quickly(&mut cluster, leader, "k");
        cluster.run_ms(3);
        cluster.kill(leader);
        let (name, last) = rot(&mut cluster, leader);
        let disk = cluster.disks[leader].clone();
        cluster.open(leader);
        cluster.run_ms(100);
        let Some(reason @ HaltReason::Damaged { file, offset, .. }) = &cluster.halted[leader] else {
            panic!("{:?}", cluster.halted[leader])
        };
        assert_eq!(*file, name);
        assert!(*offset < last);
        let message = reason.to_string();
        assert!(message.contains("may have been acknowledged") && !message.contains('\n'), "{message}");
        assert!(disk == cluster.disks[leader], "something was written");
    }
}

#[test]
fn a_wal_without_its_checkpoint_is_reported_by_its_corrupt_tail_if_it_has_one() {
    for is_rotten in [false, true] {
        let mut cluster = Cluster::new(3, |config| {
            snapshots_soon(config);
            config.wal_segment_bytes = 1_024;
        });
        let leader = cluster.leader();
        let behind = (leader + 1) % 3;
        while cluster.marks(behind, Mark::CheckpointDurable) < 4 {
            put_quickly(&mut cluster, leader, "k");
        }
        put_quickly(&mut cluster, leader, "k");
        cluster.run_ms(3);
        cluster.kill(behind);
        // As if the corrupt tail had the snapshot record of a newer checkpoint, which lets the older one be removed.
        cluster.disks[behind].retain(|name, _| !name.ends_with(".ckpt"));
        let segment = if is_rotten { rot(&mut cluster, behind).0 } else { String::new() };
        cluster.open(behind);
        cluster.run_ms(100);
        let (file, _) = found_damaged(&cluster, behind).expect("it has nothing to go on from");
        assert!(if is_rotten { file == segment } else { file.ends_with(".ckpt") }, "{file}");
    }
}

/// The recovered WAL may not be durable: a failed write can still lose its last records.
#[test]
fn a_checkpoint_stays_until_the_mark_of_the_newer_one_is_durable_again() {
    let mut cluster = Cluster::new(3, snapshots_soon);
    let leader = cluster.leader();
    let at = (leader + 1) % 3;
    let checkpoints = |cluster: &Cluster| -> Vec<String> {
        cluster.disks[at].keys().filter(|name| name.ends_with(".ckpt")).cloned().collect()
    };
    while cluster.marks(at, Mark::CheckpointDurable) < 2 {
        put_quickly(&mut cluster, leader, "k");
    }
    let [older] = &checkpoints(&cluster)[..] else { panic!("one is there") };
    let (older, bytes) = (older.clone(), cluster.disks[at][older].clone());
    while cluster.marks(at, Mark::CheckpointDurable) < 3 {
        put_quickly(&mut cluster, leader, "k");
    }
    cluster.run_ms(10);
    cluster.kill(at);
    assert!(!checkpoints(&cluster).contains(&older), "the newer one has taken its place");
    // As if it had died before it could remove the older one.
    cluster.disks[at].insert(older.clone(), bytes);
    cluster.held[at] = true;
    cluster.open(at);
    while matches!(phase(&cluster, at), Phase::Loading { .. }) {
        assert!(checkpoints(&cluster).contains(&older), "the log is not written again yet");
        let one = cluster.withheld[at].len().min(1);
        cluster.release(at, one);
        cluster.run_ms(1);
    }
    cluster.held[at] = false;
    let rest = cluster.withheld[at].len();
    cluster.release(at, rest);
    cluster.run_ms(100);
    assert!(!checkpoints(&cluster).contains(&older), "it goes in the end");
}

/// The names of the files that a member's log or state consists of.
fn files(cluster: &Cluster, at: usize) -> Vec<String> {
    let counts = |file: &&String| file.ends_with(".wal") || file.ends_with(".ckpt");
    cluster.disks[at].keys().filter(counts).cloned().collect()
}

#[test]
fn the_corrupt_first_segment_is_removed_although_the_member_restarts_during_its_rebuild() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let at = (leader + 1) % 3;
    put_quickly(&mut cluster, leader, "k");
    cluster.run_ms(2_000);
    cluster.kill(at);
    let middle = end(&mut cluster, at) / 2;
    let (first, content) = cluster.disks[at].iter_mut().find(|(name, _)| name.ends_with(".wal")).expect("a segment");
    content[middle] ^= 4;
    let first = first.clone();
    cluster.filter(|_| 0);
    cluster.open(at);
    cluster.run_ms(50);
    assert_eq!(phase(&cluster, at), Phase::Repairing);
    cluster.kill(at);
    cluster.open(at);
    cluster.filter(|_| 1);
    cluster.run_ms(20_000);
    assert_eq!(phase(&cluster, at), Phase::Serving);
    assert!(!files(&cluster, at).contains(&first));
}

/// ARCHITECTURE.md, "Storage": the member keeps its files until it has all data back.
#[test]
fn a_restart_halfway_through_a_rebuild_keeps_the_former_checkpoint() {
    let mut cluster = Cluster::new(3, |config| (config.append_bytes_max, config.checkpoint_entries) = (100, 20));
    let leader = cluster.leader();
    let at = (leader + 1) % 3;
    for n in 0..30 {
        cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
    }
    cluster.run_ms(2_000);
    cluster.kill(at);
    let former = files(&cluster, at);
    assert!(former[0].ends_with(".ckpt"));
    cluster.disks[at].get_mut(&former[1]).expect("a segment")[200] ^= 1;
    cluster.sync_ms = 5;
    cluster.open(at);
    let config = WalConfig::of(cluster.config_mut(at));
    let is_halfway = |disk: &Files| {
        let log = Recovery::read(config.clone(), &listing(disk), &reader(disk));
        log.is_ok_and(|log| log.lost_until.is_some() && log.hard_state.commit.0 > 0)
    };
    while !is_halfway(&cluster.disks[at]) {
        assert_ne!(phase(&cluster, at), Phase::Serving);
        cluster.run_ms(1);
    }
    cluster.kill(at);
    cluster.filter(|_| 0);
    cluster.open(at);
    cluster.run_ms(200);
    assert_eq!(phase(&cluster, at), Phase::Repairing);
    assert!(former.iter().all(|file| files(&cluster, at).contains(file)), "{:?}", files(&cluster, at));
    cluster.filter(|_| 1);
    cluster.run_ms(20_000);
    assert_eq!(count(&mut cluster, at, "k29"), 1);
    assert!(!files(&cluster, at).contains(&former[1]));
    assert_eq!(files(&cluster, at).iter().filter(|file| file.ends_with(".ckpt")).count(), 1);
}

/// ARCHITECTURE.md, "Storage": the member keeps its files until it has all data back.
#[test]
fn an_abandoned_snapshot_with_the_name_of_the_former_checkpoint_does_not_remove_it() {
    let mut cluster = Cluster::new(3, |config| {
        snapshots_soon(config);
        config.checkpoint_growth_percent = 0;
    });
    let first = cluster.leader();
    let at = (first + 1) % 3;
    while cluster.marks(at, Mark::CheckpointDurable) < 3 {
        cluster.ask(first, put("k")).expect("a write");
    }
    cluster.run_ms(2_000);
    cluster.kill(at);
    let former = files(&cluster, at);
    cluster.disks[at].get_mut(&former[1]).expect("a segment")[200] ^= 1;
    let term = cluster.node(first).status().term;
    cluster.sync_ms = 5;
    cluster.open(at);
    // The next leader cannot commit yet, so its snapshot is of the last entry of the old term.
    let is_next = |cluster: &Cluster, at| {
        let status = cluster.node(at).status();
        status.role == Role::Leader && status.term > term
    };
    let leader = loop {
        cluster.run_ms(1);
        if let Some(leader) = (0..3).find(|at| is_next(&cluster, *at)) {
            break leader;
        }
    };
    let other = 3 - at - leader;
    cluster.kill(other);
    cluster.held[at] = true;
    let (temporary, until_ms) = (format!("{}.tmp", former[0]), cluster.now_ms + 900);
    for exists in [false, true] {
        while cluster.disks[at].contains_key(&temporary) == exists {
            assert!(cluster.now_ms < until_ms, "{:?}", cluster.disks[at].keys());
            cluster.release(at, cluster.withheld[at].len().min(1));
            cluster.run_ms(1);
        }
    }
    // Before the rename completes, another leader announces a newer snapshot, which does not arrive.
    let renamed = cluster.withheld[at].pop_back().expect("the rename");
    cluster.held[at] = false;
    cluster.release(at, cluster.withheld[at].len());
    cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    cluster.open(other);
    cluster.run_ms(5_000);
    cluster.kill(leader);
    cluster.open(leader);
    cluster.run_ms(10_000);
    assert_eq!(phase(&cluster, at), Phase::Repairing);
    assert!(files(&cluster, at).contains(&former[0]), "{:?}", files(&cluster, at));
    cluster.input(at, renamed);
    cluster.filter(|_| 1);
    cluster.run_ms(20_000);
    assert_eq!(count(&mut cluster, at, "k"), 1);
    assert!(former.iter().all(|file| !files(&cluster, at).contains(file)), "{:?}", files(&cluster, at));
}

/// Returns a stopped cluster of three members.
fn stopped(cluster_id: u64, wal_segment_bytes: u64) -> Cluster {
    let mut cluster = Cluster::new(3, |config| {
        (config.cluster_id, config.wal_segment_bytes) = (ClusterId(cluster_id), wal_segment_bytes);
    });
    let leader = cluster.leader();
    for n in 0..30 {
        cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
    }
    (0..3).for_each(|at| cluster.kill(at));
    cluster
}

fn expect_mismatch(mut cluster: Cluster) {
    let before = cluster.disks[0].clone();
    cluster.open(0);
    cluster.run_ms(100);
    assert!(matches!(cluster.halted[0], Some(HaltReason::Foreign { .. })), "{:?}", cluster.node(0).status());
    assert!(cluster.disks[0] == before, "something was written");
}

#[test]
fn a_rebuild_does_not_take_its_ids_from_a_foreign_first_segment() {
    for (cluster_id, at) in [(7, 1), (8, 0)] {
        let (mut cluster, mut other) = (stopped(7, 2 << 10), stopped(cluster_id, 2 << 10));
        let first = files(&cluster, 0).into_iter().find(|file| file.ends_with(".wal")).expect("a segment");
        cluster.disks[0].insert(first.clone(), other.disks[at].remove(&first).expect("it has the same name"));
        expect_mismatch(cluster);
    }
}

#[test]
fn a_corrupt_copy_of_the_directory_of_another_member_is_not_rebuilt() {
    for has_begun in [false, true] {
        let mut cluster = stopped(7, 64 << 10);
        let segment = files(&cluster, 1).pop().expect("a segment");
        cluster.disks[1].get_mut(&segment).expect("it is there")[200] ^= 1;
        if has_begun {
            cluster.open(1);
            cluster.run_ms(100);
            cluster.kill(1);
        }
        cluster.disks[0] = cluster.disks[1].clone();
        expect_mismatch(cluster);
    }
}

/// The flags name the directory's owner in the first case, and the bootstrap entries in the second.
#[test]
fn a_copy_of_the_directory_of_another_member_is_not_rebuilt_if_its_checkpoint_is_corrupt() {
    for has_bootstrap in [false, true] {
        let mut cluster = Cluster::new(3, |config| {
            snapshots_soon(config);
            config.checkpoint_growth_percent = 0;
            config.wal_segment_bytes = if has_bootstrap { 64 << 10 } else { 2 << 10 };
        });
        let leader = cluster.leader();
        for n in 0..100 {
            cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
        }
        (0..3).for_each(|at| cluster.kill(at));
        let files = files(&cluster, 1);
        assert_eq!(files[1].starts_with("member/wal/0000000000000000-"), has_bootstrap);
        cluster.disks[0] = cluster.disks[1].clone();
        cluster.disks[0].get_mut(&files[0]).expect("a checkpoint")[100] ^= 1;
        cluster.config_mut(0).members.truncate(if has_bootstrap { 1 } else { 3 });
        expect_mismatch(cluster);
    }
}

#[test]
fn a_member_whose_log_or_checkpoint_is_damaged_anywhere_gets_everything_back() {
    for (part, percent) in [(0, 0), (0, 50), (1, 30), (2, 50)] {
        let mut cluster = Cluster::new(3, |config| {
            snapshots_soon(config);
            config.wal_segment_bytes = 4 << 10;
        });
        let leader = cluster.leader();
        let rotten = (leader + 1) % 3;
        for n in 0..60 {
            cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
        }
        cluster.run_ms(2_000);
        cluster.kill(rotten);
        let damaged = files(&cluster, rotten);
        // A checkpoint sorts before the segments of the log.
        let file = &damaged[if part == 2 { 0 } else { damaged.len() - 2 + part }];
        let content = cluster.disks[rotten].get_mut(file).expect("it is there");
        let end = content.iter().rposition(|byte| *byte != 0).expect("it has something");
        content[end * percent / 100] ^= 0x10;
        let file = file.clone();
        cluster.open(rotten);
        cluster.run_ms(30);
        assert_eq!(cluster.halted[rotten], None, "{file}");
        assert_eq!(phase(&cluster, rotten), Phase::Repairing, "{file}");
        assert!(files(&cluster, rotten).contains(&file), "it may be the only copy yet");
        cluster.run_ms(10_000);
        assert_eq!(phase(&cluster, rotten), Phase::Serving, "{file}");
        assert!(!files(&cluster, rotten).contains(&file));
        assert_eq!(count(&mut cluster, rotten, "k59"), 1);
        cluster.kill(rotten);
        cluster.open(rotten);
        cluster.run_ms(3_000);
        assert_eq!(count(&mut cluster, rotten, "k0"), 1);
    }
}

#[test]
fn a_snapshot_with_the_name_of_a_damaged_checkpoint_stays() {
    let mut cluster = Cluster::new(3, snapshots_soon);
    let leader = cluster.leader();
    let rotten = (leader + 1) % 3;
    for n in 0..60 {
        cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
    }
    cluster.run_ms(2_000);
    cluster.kill(rotten);
    let segment = files(&cluster, rotten).pop().expect("there is a log");
    cluster.disks[rotten].get_mut(&segment).expect("it is there")[100] ^= 1;
    let before = files(&cluster, rotten);
    cluster.held[rotten] = true;
    cluster.open(rotten);
    // The checkpoint has its name, but no snapshot record in the WAL yet. After a restart it counts as damaged, too.
    let has_new =
        |cluster: &Cluster| files(cluster, rotten).iter().any(|file| file.ends_with(".ckpt") && !before.contains(file));
    while !has_new(&cluster) {
        cluster.run_ms(1);
        let waits = usize::from(!cluster.withheld[rotten].is_empty());
        cluster.release(rotten, waits);
    }
    assert_eq!(phase(&cluster, rotten), Phase::Repairing);
    cluster.kill(rotten);
    cluster.held[rotten] = false;
    cluster.open(rotten);
    cluster.run_ms(10_000);
    assert_eq!(phase(&cluster, rotten), Phase::Serving);
    cluster.kill(rotten);
    cluster.open(rotten);
    cluster.run_ms(100);
    assert_eq!(phase(&cluster, rotten), Phase::Serving, "it has everything");
}

#[test]
fn a_majority_that_is_damaged_elects_nobody_and_keeps_what_it_has() {
    let mut cluster = Cluster::new(3, snapshots_soon);
    let leader = cluster.leader();
    for n in 0..30 {
        cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
    }
    cluster.run_ms(2_000);
    let before: Vec<_> = (0..3).map(|at| files(&cluster, at)).collect();
    (0..3).for_each(|at| cluster.kill(at));
    for (at, files) in before.iter().enumerate().take(2) {
        let checkpoint = files.iter().find(|file| file.ends_with(".ckpt")).expect("there is one");
        cluster.disks[at].get_mut(checkpoint).expect("it is there")[40] ^= 1;
    }
    for _ in 0..2 {
        (0..3).for_each(|at| cluster.open(at));
        cluster.run_ms(20_000);
        assert!(!leads(&cluster));
        for (at, before) in before.iter().enumerate().take(2) {
            assert!(before.iter().all(|file| files(&cluster, at).contains(file)), "{:?}", files(&cluster, at));
        }
        (0..3).for_each(|at| cluster.kill(at));
    }
}

#[test]
fn a_member_that_two_cannot_spare_names_its_damage_and_writes_nothing() {
    let mut cluster = Cluster::new(2, snapshots_soon);
    let leader = cluster.leader();
    for n in 0..30 {
        cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
    }
    cluster.run_ms(2_000);
    cluster.kill(leader);
    let checkpoint = files(&cluster, leader).into_iter().find(|file| file.ends_with(".ckpt")).expect("there is one");
    cluster.disks[leader].get_mut(&checkpoint).expect("it is there")[40] ^= 1;
    let before = cluster.disks[leader].clone();
    cluster.open(leader);
    cluster.run_ms(100);
    assert!(matches!(&cluster.halted[leader], Some(HaltReason::Damaged { file, .. }) if *file == checkpoint));
    assert!(cluster.disks[leader] == before);
}

#[test]
fn a_damaged_member_on_a_full_disk_is_rebuilt_in_its_reserve() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let rotten = (leader + 1) % 3;
    for n in 0..120 {
        let put = PutRequest { key: format!("k{n}").into(), value: "v".repeat(1_000).into(), ..PutRequest::default() };
        cluster.ask(leader, Request::Put(put)).expect("a write");
    }
    cluster.run_ms(2_000);
    cluster.kill(rotten);
    cluster.room_bytes = cluster.used_bytes(rotten);
    let checkpoint = files(&cluster, rotten).into_iter().find(|file| file.ends_with(".ckpt")).expect("there is one");
    cluster.disks[rotten].get_mut(&checkpoint).expect("it is there")[40] ^= 1;
    cluster.open(rotten);
    cluster.run_ms(30_000);
    assert!(cluster.marked(rotten, Mark::BegunAnew));
    assert_eq!(phase(&cluster, rotten), Phase::Serving, "{:?}", cluster.disks[rotten].keys());
    assert_eq!(count(&mut cluster, rotten, "k119"), 1);
}

#[test]
fn a_member_that_lost_a_segment_keeps_its_ids_whatever_its_flags_say() {
    let mut cluster = Cluster::new(3, |config| config.wal_segment_bytes = 1_024);
    let leader = cluster.leader();
    let at = (leader + 1) % 3;
    for n in 0..100 {
        cluster.ask(leader, put(&format!("k{n}"))).expect("a write");
    }
    cluster.kill(at);
    // As without `--initial-cluster`.
    let config = cluster.config_mut(at);
    let own = config.node_id;
    config.members.retain(|member| member.id == own);
    (config.members[0].id, config.node_id, config.cluster_id) = (NodeId(99), NodeId(99), ClusterId(8));
    config.may_found = false;
    cluster.open(at);
    cluster.run_ms(3_000);
    assert_eq!(count(&mut cluster, at, "k99"), 1, "the data directory decides");

    cluster.kill(at);
    let segments: Vec<String> = files(&cluster, at).into_iter().filter(|file| file.ends_with(".wal")).collect();
    assert!(segments.len() > 2, "{segments:?}");
    cluster.disks[at].remove(&segments[1]);
    cluster.open(at);
    cluster.run_ms(15_000);
    assert_eq!((cluster.node(at).status().member, phase(&cluster, at)), (own, Phase::Serving));
}
