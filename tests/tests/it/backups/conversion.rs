//! Tests every crash point of the conversion of a directory that `etcdutl` restored, on a model of a file system.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Read as _;

use detcd_core::backup::etcdutl::{DATABASE, convert, may_be_restored};
use detcd_core::backup::inspect;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::Command as Entry;
use detcd_core::testing::disk::{Disk, Files, Unsynced, listing, reader};
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{DiskAction, DiskError, DiskReply, Member, Node, NodeConfig, RecoveryOutcome};

use super::*;

/// Returns what a power failure may leave: any subset of the unsynced changes to directories, and of the unsynced
/// writes all, none, or only the file sizes.
fn after_power_failures(disk: &Disk) -> Vec<Disk> {
    // Bit `n` of `names` keeps the `n`th change to a directory. Also returns the number of these changes.
    let crash = |names: u32, (keeps_sizes, keeps_data): (bool, bool)| {
        let (mut disk, mut changes) = (disk.clone(), 0);
        disk.lose_power(|change| match change {
            Unsynced::Size { .. } => keeps_sizes,
            Unsynced::Sector { .. } => keeps_data,
            Unsynced::RenamedInode => true,
            Unsynced::Name => {
                changes += 1;
                names >> (changes - 1) & 1 == 1
            }
        });
        (disk, changes)
    };
    let changes: u32 = crash(0, (false, false)).1;
    let writes = [(true, true), (false, false), (true, false)];
    (0..1 << changes).flat_map(|names| writes.map(|writes| crash(names, writes).0)).collect()
}

/// Identifies a disk by its files and by those that a power failure may leave. The disks themselves never repeat,
/// because each has the history of its unsynced changes.
fn fingerprint(disk: &Disk) -> (u64, BTreeSet<u64>) {
    let hash = |disk: &Disk| {
        let mut hasher = DefaultHasher::new();
        disk.files().hash(&mut hasher);
        hasher.finish()
    };
    (hash(disk), after_power_failures(disk).iter().map(hash).collect())
}

/// Returns the files that `etcdutl` writes for one of three members, from a backup with the key `key`.
fn restored_files(etcdutl: &Path) -> Files {
    let mut state = StateMachine::genesis(ClusterId(1), &[]);
    let put = Some(pb::PutRequest { key: "key".into(), ..Default::default() });
    state.apply(state.applied().next(), &Entry::from(pb::InternalRaftRequest { put, ..Default::default() }));
    let cluster = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("folders and ports");
    let (file, dir) = (cluster.folder().join("backup.db"), cluster.members()[1].data_dir());
    std::fs::write(&file, backup_of(&state)).expect("it can be written");
    etcdutl_restore(etcdutl, &cluster, 1, &file, &["--skip-hash-check"]);
    let mut files = Files::new();
    for folder in ["member/snap", "member/wal"] {
        for entry in std::fs::read_dir(dir.join(folder)).expect("it is there") {
            let (entry, mut bytes) = (entry.expect("an entry"), Vec::new());
            // The rest is preallocated space.
            let used = if folder == "member/wal" { 4 << 10 } else { 96 << 10 };
            let read = std::fs::File::open(entry.path()).and_then(|file| file.take(used).read_to_end(&mut bytes));
            read.expect("it can be read");
            files.insert(format!("{folder}/{}", entry.file_name().display()), bytes);
        }
    }
    files
}

/// Explores every state that a kill or a power failure can leave, or a sequence of up to `DETCD_CONVERSION_CRASHES` of
/// them. From each, a start must arrive at the same files as an uninterrupted conversion.
#[test]
fn a_conversion_gives_the_same_member_after_any_crashes_at_any_points() {
    let Some(etcdutl) = find_etcdutl("crashes during the conversion of etcdutl's directory") else { return };
    let members = vec![Member { id: NodeId(9), name: "m2".into(), peer_urls: Vec::new() }];
    let defaults = NodeConfig::with_etcd_defaults(ClusterId(3), NodeId(9), members, 1);
    let config = NodeConfig { wal_segment_bytes: 4 << 10, ..defaults };
    let restored = Disk::of(restored_files(&etcdutl));
    let crashes_max: u32 = std::env::var("DETCD_CONVERSION_CRASHES").map_or(1, |max| max.parse().expect("a number"));
    let (mut seen, mut open) = (BTreeSet::from([fingerprint(&restored)]), VecDeque::from([(restored, 0u32)]));
    let mut expected: Option<Files> = None;
    while let Some((mut disk, crashes)) = open.pop_front() {
        let before = disk.listing();
        let has = |suffix| before.files.iter().any(|(name, _)| name.ends_with(suffix));
        assert!(has(".wal"), "it would pass for an empty directory: {before:?}");
        assert!(!has(DATABASE) || may_be_restored(&before), "it would be refused: {before:?}");
        let mut perform = |action: DiskAction| -> Result<DiskReply, DiskError> {
            let reply = disk.perform(&action)?;
            if crashes < crashes_max && matches!(reply, DiskReply::Done) {
                let (crashed, killed) = (after_power_failures(&disk).into_iter(), disk.clone());
                let new = crashed.chain([killed]).filter(|state| seen.insert(fingerprint(state)));
                open.extend(new.map(|state| (state, crashes + 1)));
            }
            Ok(reply)
        };
        convert(&config, None, &before, &mut perform).unwrap_or_else(|error| panic!("{error}: {before:?}"));
        let mut after = disk.files().clone();
        // The WAL's spare segment is not fsynced. Recovery removes it unread.
        after.remove("member/wal/0000000000000001.tmp");
        assert!(*expected.get_or_insert_with(|| after.clone()) == after, "{before:?} gave {:?}", listing(&after));
    }
    assert!(seen.len() > 30, "only {} states", seen.len());
    println!("{} states", seen.len());

    let files = expected.expect("one conversion was not interrupted");
    let read = reader(&files);
    assert_eq!(files.len(), 3, "a checkpoint, a segment and the watermark: {:?}", listing(&files));
    assert_eq!(Node::try_open(config, &Default::default(), listing(&files), &read), RecoveryOutcome::GoesOn);
    let view = inspect(&listing(&files), &Default::default(), &read).newest.expect("a state").view;
    assert!(view.get(&"key".into()).is_some() && view.members().count() == 3);
}
