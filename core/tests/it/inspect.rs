//! Tests that inspecting a data directory yields the state that a member would recover from it. For a corrupt directory
//! it must yield the latest recoverable state that the member once had.

use std::collections::BTreeSet;

use detcd_core::api::Request;
use detcd_core::backup::{BackupWriter, Inspected, Revisions, Source, inspect, inspect_outline, restore, write_member};
use detcd_core::digest::Digest;
use detcd_core::proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, PutRequest};
use detcd_core::testing::cluster::{Cluster, snapshots_soon};
use detcd_core::testing::disk::{Files, listing, reader};
use detcd_core::types::{LogIndex, Term};
use detcd_core::{DiskAction, DiskError, DiskReply, HaltReason, Mark, Node, NodeConfig, Note, RecoveryOutcome, seed};

/// Also checks that the same is found without keeping the WAL in memory.
fn inspected(disk: &Files) -> Inspected {
    let found = inspect(&listing(disk), &Default::default(), &reader(disk));
    let outline = inspect_outline(&listing(disk), &Default::default(), &reader(disk), None);
    assert_eq!((Source::of_member(&outline), &outline.damage), (Source::of_member(&found), &found.damage));
    found
}

/// Members that wrote some keys, with leases, a compaction and checkpoints.
fn used(size: usize) -> Cluster {
    let mut cluster = Cluster::new(size, |config: &mut NodeConfig| {
        snapshots_soon(config);
        config.wal_segment_bytes = 4 << 10;
        config.checkpoint_growth_percent = 30;
    });
    let leader = cluster.leader();
    cluster.ask(leader, Request::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 9_000 })).expect("a lease");
    for number in 0..70 {
        let (key, lease) = (format!("key {}", number % 9).into(), if number % 4 == 0 { 5 } else { 0 });
        let put = PutRequest { key, value: vec![b'v'; number * 3].into(), lease, ..PutRequest::default() };
        cluster.ask(leader, Request::Put(put)).expect("it writes");
    }
    cluster.ask(leader, Request::Compact(CompactionRequest { revision: 40, physical: false })).expect("it compacts");
    cluster.run_ms(1_000);
    cluster
}

#[test]
fn what_is_found_is_what_the_member_had() {
    for size in [1, 3] {
        let cluster = used(size);
        for at in 0..size {
            let found = inspected(&cluster.disks[at]);
            let (view, status) = (cluster.node(at).view(), cluster.node(at).status());
            assert_eq!(found.damage, None);
            assert!(!found.checkpoints.is_empty() && found.checkpoints.iter().all(|file| file.damage.is_none()));
            assert_eq!(found.log.owner, Some((status.member, view.cluster_id())));
            let newest = found.newest.expect("there is a state");
            assert_eq!((newest.view.digest(), newest.term, newest.unknown), (view.digest(), status.term, None));
        }
    }
}

#[test]
fn an_outline_has_no_data_and_reports_a_wal_that_cannot_be_read_again() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    cluster.ask(0, put("k")).expect("it writes");
    let disk = &cluster.disks[0];
    let found = inspect_outline(&listing(disk), &Default::default(), &reader(disk), None);
    assert!(found.damage.is_none() && found.log.parts[0].entries.last().is_some_and(|entry| entry.data.is_empty()));
    let was_read = std::cell::Cell::new(false);
    let read = |file: &str, offset, len| {
        if file.ends_with(".wal") && offset == 0 && was_read.replace(true) {
            return Err(DiskError::Io("bad sector".into()));
        }
        reader(disk)(file, offset, len)
    };
    assert!(inspect_outline(&listing(disk), &Default::default(), &read, None).damage.is_some());
}

fn source(disk: &Files) -> Source {
    Source::of_member(&inspected(disk))
}

fn put(key: &'static str) -> Request {
    Request::Put(PutRequest { key: key.into(), ..PutRequest::default() })
}

#[test]
fn a_rolled_back_directory_lacks_the_history_that_it_has_lost() {
    let start = used(1).disks[0].clone();
    let continued = |elections: usize, keys: &[&'static str]| {
        let mut cluster = Cluster::unopened(1, |_| {});
        cluster.disks[0] = start.clone();
        for _ in 0..elections {
            cluster.kill(0);
            cluster.open(0);
            cluster.run_ms(3_000);
        }
        for key in keys {
            cluster.ask(0, put(key)).expect("it writes");
        }
        cluster.run_ms(3_000);
        source(&cluster.disks[0])
    };
    let lost = continued(1, &["a"; 5]);
    assert!(!lost.lacks_history_of(&source(&start)));
    assert!(!continued(1, &["a"; 9]).lacks_history_of(&lost));
    assert!(continued(2, &[]).lacks_history_of(&lost), "it is shorter");
    assert!(continued(2, &["b"; 9]).lacks_history_of(&lost), "its entry has another term");
    assert!(continued(1, &["b"; 5]).lacks_history_of(&lost), "it has other data");
    assert!(continued(1, &["b"; 9]).lacks_history_of(&lost), "it has used the term again, and is longer");
}

#[test]
fn the_uncommitted_entries_of_a_deposed_leader_are_no_other_history() {
    let mut cluster = used(3);
    let deposed = cluster.leader();
    cluster.filter(|_| 0);
    for _ in 0..5 {
        cluster.call(deposed, put("uncommitted"));
    }
    cluster.run_ms(100);
    cluster.kill(deposed);
    cluster.filter(|_| 1);
    cluster.run_ms(5_000);
    let leader = cluster.leader();
    let [newest, stale] = [leader, deposed].map(|at| source(&cluster.disks[at]));
    assert!(stale.last.1 > newest.last.1);
    assert!(!newest.lacks_history_of(&stale));
}

#[test]
fn without_a_checkpoint_the_state_is_made_from_the_founding_on() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    let newest = inspected(&cluster.disks[0]).newest.expect("there is a log");
    assert_eq!(newest.view.digest(), cluster.node(0).view().digest());
    assert!(inspected(&Files::new()).newest.is_none(), "nothing is in an empty directory");
}

#[test]
fn a_damaged_checkpoint_costs_nothing_that_the_log_still_has() {
    let mut cluster = Cluster::new(1, |config: &mut NodeConfig| {
        snapshots_soon(config);
        config.checkpoint_growth_percent = 0;
    });
    cluster.leader();
    for _ in 0..50 {
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        cluster.ask(0, Request::Put(put)).expect("it writes");
    }
    let mut disk = cluster.disks[0].clone();
    let found = inspected(&disk);
    let newest = &found.checkpoints[0];
    disk.get_mut(&newest.file).expect("it is there")[newest.size_bytes as usize / 2] ^= 1;
    let found = inspected(&disk);
    assert!(found.checkpoints[0].damage.is_some());
    assert_eq!(found.newest.expect("the log has it all").view.revision(), 51);
}

/// `detcd --help`: `detcd verify --save` writes the newest recoverable state.
#[test]
fn a_corrupt_snapshot_from_the_leader_does_not_cost_the_committed_entries_before_it() {
    let mut cluster = Cluster::new(3, snapshots_soon);
    let leader = cluster.leader();
    let at = (leader + 1) % 3;
    let write = |cluster: &mut Cluster, puts| {
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        (0..puts).for_each(|_| drop(cluster.ask(leader, Request::Put(put.clone())).expect("it writes")));
        cluster.run_ms(2_000);
    };
    write(&mut cluster, 5);
    cluster.kill(at);
    write(&mut cluster, 60);
    cluster.open(at);
    write(&mut cluster, 1);
    assert!(cluster.marked(at, Mark::SnapshotInstalled));
    let mut disk = cluster.disks[at].clone();
    let revision = |disk: &Files| inspected(disk).newest.map(|newest| newest.view.revision());
    assert_eq!(revision(&disk), Some(67));
    disk.iter_mut().filter(|(file, _)| file.ends_with(".ckpt")).for_each(|(_, bytes)| bytes[200] ^= 1);
    assert_eq!(revision(&disk), Some(6));
}

/// docs/server/recovery.md: `detcd verify --save` saves the intact data.
#[test]
fn damage_to_a_hard_state_or_a_segment_header_costs_no_entry() {
    const ENTRY_TYPE: u8 = 2;
    let mut cluster = Cluster::new(1, |config| config.wal_segment_bytes = 4 << 10);
    cluster.leader();
    for _ in 0..30 {
        let put = PutRequest { key: "k".into(), value: vec![b'v'; 300].into(), ..PutRequest::default() };
        cluster.ask(0, Request::Put(put)).expect("it writes");
    }
    cluster.run_ms(2_000);
    let whole = &cluster.disks[0];
    let (file, segment) = whole.iter().filter(|(file, _)| file.ends_with(".wal")).nth(1).expect("a second segment");
    let (mut at, mut damaged) = (0, 0);
    while let Some(length @ 1..) = segment[at..].first_chunk().map(|bytes| usize::from(u16::from_le_bytes(*bytes))) {
        // A frame has eight bytes of length, and then a record that starts with the tag of its type.
        if segment[at + 9] != ENTRY_TYPE {
            for (offset, bit) in (0..8 + length.next_multiple_of(8)).flat_map(|offset| [(offset, 1), (offset, 0x80)]) {
                let mut disk = whole.clone();
                disk.get_mut(file).expect("it is there")[at + offset] ^= bit;
                let found = inspected(&disk);
                assert!(found.damage.is_some(), "byte {offset} of the record at {at}");
                let revision = found.newest.map(|newest| newest.view.revision());
                assert_eq!(revision, Some(31), "byte {offset} of the record at {at}");
            }
            damaged += 1;
        }
        at += 8 + length.next_multiple_of(8);
    }
    assert!(damaged > 3, "the header has three records, and hard states follow");
}

/// Returns the directory of a single member that has written `puts` keys.
fn written(cluster_id: u64, puts: usize, adjust: fn(&mut NodeConfig)) -> Files {
    let mut cluster = Cluster::new(1, |config| {
        (config.cluster_id.0, config.wal_segment_bytes) = (cluster_id, 4 << 10);
        adjust(config);
    });
    cluster.leader();
    for _ in 0..puts {
        let put = PutRequest { key: "k".into(), value: vec![b'v'; 300].into(), ..PutRequest::default() };
        cluster.ask(0, Request::Put(put)).expect("it writes");
    }
    cluster.disks.remove(0)
}

#[test]
fn the_newer_checkpoint_of_another_cluster_is_reported_and_not_saved() {
    let mut disk = written(7, 5, |_| {});
    disk.extend(written(8, 30, snapshots_soon).into_iter().filter(|(file, _)| file.ends_with(".ckpt")));
    let found = inspected(&disk);
    assert_eq!(found.newest.map(|newest| (newest.view.cluster_id().0, newest.view.revision())), Some((7, 6)));
    assert!(matches!(found.checkpoints[0].damage, Some(HaltReason::Foreign { .. })));
}

#[test]
fn a_foreign_first_segment_does_not_hide_the_others() {
    let mut disk = written(7, 40, |_| {});
    disk.extend(written(8, 40, |_| {}).into_iter().find(|(file, _)| file.ends_with(".wal")));
    let log = inspected(&disk).log;
    assert_eq!(log.owner.map(|(_, cluster_id)| cluster_id.0), Some(7));
    assert!(log.parts[0].entries.len() > 20);
}

#[test]
fn a_corrupt_hard_state_after_the_watermark_costs_no_entry() {
    const HARD_STATE_TYPE: u8 = 3;
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    cluster.run_ms(2_010);
    for _ in 0..5 {
        let call = cluster.call(0, Request::Put(PutRequest { key: "k".into(), ..PutRequest::default() }));
        cluster.run_ms(2);
        assert!(cluster.answers[&call].is_ok());
    }
    let (_, segment) = cluster.disks[0].iter_mut().find(|(file, _)| file.ends_with(".wal")).expect("a segment");
    let (mut at, mut hard_states) = (0, Vec::new());
    while let Some(length @ 1..) = segment[at..].first_chunk().map(|bytes| usize::from(u16::from_le_bytes(*bytes))) {
        hard_states.extend((segment[at + 9] == HARD_STATE_TYPE).then_some(at + 7 + length));
        at += 8 + length.next_multiple_of(8);
    }
    segment[hard_states[hard_states.len() - 3]] ^= 1;
    let found = inspected(&cluster.disks[0]);
    assert!(found.damage.is_some_and(|damage| damage.to_string().contains("fully written")));
    assert_eq!(found.newest.map(|newest| newest.view.revision()), Some(6));
}

/// docs/server/monitoring.md: if a majority is rebuilding and cannot elect a leader, `detcd verify` saves the data.
#[test]
fn a_rebuild_that_has_begun_hides_nothing_that_the_damaged_files_have() {
    for extension in [".ckpt", ".wal"] {
        let mut cluster = Cluster::new(3, snapshots_soon);
        let leader = cluster.leader();
        for _ in 0..30 {
            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            cluster.ask(leader, Request::Put(put)).expect("it writes");
        }
        cluster.run_ms(2_000);
        (0..3).for_each(|at| cluster.kill(at));
        let (_, bytes) = cluster.disks[0].iter_mut().find(|(file, _)| file.ends_with(extension)).expect("there is one");
        bytes[200] ^= 1;
        let revision = |cluster: &Cluster| inspected(&cluster.disks[0]).newest.map(|newest| newest.view.revision());
        assert_eq!(revision(&cluster), Some(31), "{extension}");
        cluster.open(0);
        cluster.run_ms(1_000);
        assert!(cluster.marked(0, Mark::BegunAnew));
        cluster.kill(0);
        assert_eq!(revision(&cluster), Some(31), "{extension}");
        assert!(inspected(&cluster.disks[0]).damage.is_some());
    }
}

/// CONTRIBUTING.md, "Formats": release 0.1.0 would take a compressed checkpoint for corruption.
#[test]
fn a_restored_member_with_compressed_values_is_fenced_against_older_releases() {
    let mut cluster = used(1);
    let put = PutRequest { key: "large".into(), value: vec![b'v'; 4_000].into(), ..PutRequest::default() };
    (0..10).for_each(|_| drop(cluster.ask(0, Request::Put(put.clone())).expect("it writes")));
    let mut writer = BackupWriter::new(cluster.node(0).view(), Term(2));
    let backup: Vec<u8> = std::iter::from_fn(|| writer.next_piece(1 << 20)).flatten().collect();
    let read = |offset: u64, bytes| Some(backup.get(offset as usize..)?.get(..bytes)?.to_vec());
    for (compresses_values, slots) in [(false, 0), (true, 2)] {
        cluster.kill(0);
        cluster.disks[0].clear();
        let config = NodeConfig { compresses_values, compress_hot_bytes: 0, ..cluster.config_mut(0).clone() };
        let view = restore(&read, &config, Revisions::default()).expect("a backup").view();
        write_member(&config, None, &view, &mut |action| Ok(cluster.disk(0, action))).expect("it is written");
        let count =
            |magic: &[u8]| cluster.disks[0].values().flat_map(|it| it.windows(8)).filter(|it| *it == magic).count();
        assert_eq!(count(b"detcdck6") > 0, compresses_values);
        assert_eq!(count(b"detcdwl2"), slots);
        cluster.open(0);
        cluster.leader();
        assert_eq!(cluster.node(0).view().revision(), view.revision());
    }
}

#[test]
fn writing_a_member_fails_if_the_disk_has_no_space_for_the_wal() {
    let config = Cluster::new(1, |_| {}).config_mut(0).clone();
    let mut writer = BackupWriter::new(used(1).node(0).view(), Term(2));
    let backup: Vec<u8> = std::iter::from_fn(|| writer.next_piece(1 << 20)).flatten().collect();
    let read = |offset: u64, bytes| Some(backup.get(offset as usize..)?.get(..bytes)?.to_vec());
    let view = restore(&read, &config, Revisions::default()).expect("a backup").view();
    let mut perform = |action: DiskAction| match action {
        DiskAction::Allocate { file, .. } if file.starts_with("member/wal/") => Err(DiskError::NoSpace),
        _ => Ok(DiskReply::Done),
    };
    let written = write_member(&config, None, &view, &mut perform);
    assert!(matches!(written, Err(HaltReason::Disk { error, .. }) if error == "no space left on device"));
}

/// Damage that a disk may do, drawn by number: a file that is cut off, a sector that is lost, or a changed byte.
fn damage(disk: &mut Files, number: u64) -> String {
    let draw = |what, bound: usize| seed::draw_below(7, &[number, what], bound as u64) as usize;
    let file = disk.keys().nth(draw(0, disk.len())).expect("one of them").clone();
    let bytes = disk.get_mut(&file).expect("one of them");
    let at = draw(1, bytes.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1));
    match draw(2, 4) {
        0 => bytes.truncate(at),
        1 => bytes.iter_mut().skip(at / 512 * 512).take(512).for_each(|byte| *byte = 0),
        _ => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << draw(3, 8)),
    }
    format!("{file} damaged at {at}, draw {number}")
}

#[test]
fn whatever_is_damaged_what_is_found_was_there_and_is_all_there_if_a_member_starts() {
    for size in [1, 3] {
        let mut cluster = used(size);
        let applied = |note: &Note| match note {
            Note::Applied { index, state, .. } => Some((*index, *state)),
            _ => None,
        };
        let states: BTreeSet<(LogIndex, Digest)> = cluster.notes.iter().flatten().filter_map(applied).collect();
        let (whole, disk) = (cluster.node(0).view(), cluster.disks[0].clone());
        for number in 0..500 {
            let mut disk = disk.clone();
            let damage = damage(&mut disk, number);
            let found = inspected(&disk);
            let newest = found.newest.map(|newest| (newest.view.applied(), newest.view.digest()));
            assert!(newest.is_none_or(|newest| states.contains(&newest)), "{damage}: {newest:?} never was");
            let config = cluster.config_mut(0).clone();
            match Node::try_open(config, &Default::default(), listing(&disk), &reader(&disk)) {
                RecoveryOutcome::Halts(reason) | RecoveryOutcome::BeginsAnew(reason) => {
                    let is_reported =
                        found.damage.is_some() || found.checkpoints.iter().any(|file| file.damage.is_some());
                    assert!(is_reported, "{damage}: {reason}");
                }
                RecoveryOutcome::GoesOn if found.damage.is_some() => {}
                RecoveryOutcome::GoesOn => assert_eq!(newest, Some((whole.applied(), whole.digest())), "{damage}"),
            }
        }
    }
}

#[test]
fn a_backup_restores_leases_with_ids_of_any_sign() {
    let ids = [i64::MIN, -1, 1, i64::MAX];
    let mut cluster = used(1);
    for id in ids {
        cluster.ask(0, Request::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })).expect("the lease is granted");
    }
    let mut writer = BackupWriter::new(cluster.node(0).view(), Term(2));
    let backup: Vec<u8> = std::iter::from_fn(|| writer.next_piece(1 << 20)).flatten().collect();
    let read = |offset: u64, bytes| Some(backup.get(offset as usize..)?.get(..bytes)?.to_vec());
    let restored = restore(&read, cluster.config_mut(0), Revisions::default()).expect("the backup restores");
    assert_eq!(restored.view().leases().map(|lease| lease.0).filter(|id| ids.contains(id)).count(), ids.len());
}
