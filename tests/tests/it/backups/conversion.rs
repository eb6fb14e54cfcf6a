//! Tests every crash point of the conversion of a directory that `etcdutl` restored, on a model of a file system.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read as _;

use bytes::Bytes;
use detcd_core::backup::etcdutl::{DATABASE, convert, may_be_restored};
use detcd_core::backup::inspect;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::Command as Entry;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{DiskAction, DiskError, DiskReply, Listing, Member, Node, NodeConfig, RecoveryOutcome};

use super::*;

/// Each file's name and contents.
type Files = BTreeMap<String, Bytes>;
/// An atomic change to a directory: each name is linked to an inode, or unlinked.
type Change = Vec<(String, Option<usize>)>;

/// A file system that keeps only what fsync promises.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Disk {
    durable_names: BTreeMap<String, usize>,
    unsynced_changes: Vec<Change>,
    /// The durable and the current contents of each inode.
    inodes: BTreeMap<usize, (Bytes, Bytes)>,
}

fn change_names(names: &mut BTreeMap<String, usize>, change: &Change) {
    for (name, inode) in change {
        match inode {
            Some(inode) => names.insert(name.clone(), *inode),
            None => names.remove(name),
        };
    }
}

impl Disk {
    fn of(files: Files) -> Disk {
        let mut disk = Disk::default();
        for (inode, (name, bytes)) in files.into_iter().enumerate() {
            disk.durable_names.insert(name, inode);
            disk.inodes.insert(inode, (bytes.clone(), bytes));
        }
        disk
    }

    /// Returns the names after those unsynced changes whose bit is set in `kept`.
    fn names(&self, kept: usize) -> BTreeMap<String, usize> {
        let mut names = self.durable_names.clone();
        let changes = self.unsynced_changes.iter().enumerate().filter(|(bit, _)| kept >> bit & 1 == 1);
        changes.for_each(|(_, change)| change_names(&mut names, change));
        names
    }

    fn files(&self) -> Files {
        self.names(usize::MAX).into_iter().map(|(name, inode)| (name, self.inodes[&inode].1.clone())).collect()
    }

    /// Returns what a power failure may leave: any subset of the unsynced changes to directories, and of the unsynced
    /// writes all, none, or only the file sizes.
    fn after_power_failures(&self) -> Vec<Files> {
        let mut outcomes = Vec::new();
        for (kept, writes) in (0..1 << self.unsynced_changes.len()).flat_map(|kept| [(kept, 0), (kept, 1), (kept, 2)]) {
            let contents = |(durable, current): &(Bytes, Bytes)| match writes {
                0 => current.clone(),
                1 => durable.clone(),
                _ => [&durable[..], &vec![0; current.len() - durable.len()]].concat().into(),
            };
            let files = self.names(kept).into_iter().map(|(name, inode)| (name, contents(&self.inodes[&inode])));
            outcomes.push(files.collect());
        }
        outcomes
    }

    fn perform(&mut self, action: DiskAction) -> DiskReply {
        let names = self.names(usize::MAX);
        match action {
            DiskAction::Read { file, offset, len } => {
                return DiskReply::Data(slice(&self.inodes[&names[&*file]].1, offset, len));
            }
            DiskAction::Allocate { file, size_bytes } => {
                let inode = names.get(&*file).copied().unwrap_or_else(|| self.create(&file));
                self.write(inode, size_bytes, &[]);
            }
            DiskAction::Append { file, offset, bytes } => self.write(names[&*file], offset, &bytes),
            DiskAction::Sync { file } => {
                let (durable, current) = self.inodes.get_mut(&names[&*file]).expect("it exists");
                *durable = current.clone();
            }
            DiskAction::Rename { from, to } => {
                self.unsynced_changes.push(vec![(from.to_string(), None), (to.to_string(), Some(names[&*from]))]);
            }
            DiskAction::Remove { file } if names.contains_key(&*file) => {
                self.unsynced_changes.push(vec![(file.to_string(), None)]);
            }
            DiskAction::Remove { .. } => {}
            DiskAction::SyncDir { dir } => self.sync_dir(&dir),
        }
        DiskReply::Done
    }

    fn create(&mut self, name: &str) -> usize {
        let inode = (0..).find(|inode| !self.inodes.contains_key(inode)).expect("one is free");
        self.inodes.insert(inode, Default::default());
        self.unsynced_changes.push(vec![(name.to_owned(), Some(inode))]);
        inode
    }

    fn write(&mut self, inode: usize, offset: u64, bytes: &[u8]) {
        let (_, current) = self.inodes.get_mut(&inode).expect("it exists");
        let range = offset as usize..offset as usize + bytes.len();
        let mut written = [&current[..], &vec![0; range.end.saturating_sub(current.len())]].concat();
        written[range].copy_from_slice(bytes);
        *current = written.into();
    }

    fn sync_dir(&mut self, dir: &str) {
        for change in self.unsynced_changes.extract_if(.., |change| change[0].0.starts_with(dir)) {
            change_names(&mut self.durable_names, &change);
        }
        let unsynced = self.unsynced_changes.iter().flatten().filter_map(|(_, inode)| *inode);
        let linked: Vec<usize> = self.durable_names.values().copied().chain(unsynced).collect();
        self.inodes.retain(|inode, _| linked.contains(inode));
    }
}

fn slice(bytes: &Bytes, offset: u64, len: u64) -> Bytes {
    bytes.slice((offset as usize).min(bytes.len())..((offset + len) as usize).min(bytes.len()))
}

fn listing(files: &Files) -> Listing {
    Listing { files: files.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect() }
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
            files.insert(format!("{folder}/{}", entry.file_name().display()), bytes.into());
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
    let (mut seen, mut open) = (BTreeSet::from([restored.clone()]), VecDeque::from([(restored, 0u32)]));
    let mut expected: Option<Files> = None;
    while let Some((mut disk, crashes)) = open.pop_front() {
        let before = listing(&disk.files());
        let has = |suffix| before.files.iter().any(|(name, _)| name.ends_with(suffix));
        assert!(has(".wal"), "it would pass for an empty directory: {before:?}");
        assert!(!has(DATABASE) || may_be_restored(&before), "it would be refused: {before:?}");
        let mut perform = |action: DiskAction| -> Result<DiskReply, DiskError> {
            let reply = disk.perform(action);
            if crashes < crashes_max && matches!(reply, DiskReply::Done) {
                let killed = disk.clone();
                let crashed = disk.after_power_failures().into_iter().map(Disk::of);
                let new = crashed.chain([killed]).filter(|state| seen.insert(state.clone()));
                open.extend(new.map(|state| (state, crashes + 1)));
            }
            Ok(reply)
        };
        convert(&config, None, &before, &mut perform).unwrap_or_else(|error| panic!("{error}: {before:?}"));
        let mut after = disk.files();
        // The WAL's spare segment is not fsynced. Recovery removes it unread.
        after.remove("member/wal/0000000000000001.tmp");
        assert!(*expected.get_or_insert_with(|| after.clone()) == after, "{before:?} gave {:?}", listing(&after));
    }
    assert!(seen.len() > 30, "only {} states", seen.len());
    println!("{} states", seen.len());

    let files = expected.expect("one conversion was not interrupted");
    let read = |file: &str, offset: u64, len: u64| -> Result<Bytes, DiskError> { Ok(slice(&files[file], offset, len)) };
    assert_eq!(files.len(), 3, "a checkpoint, a segment and the watermark: {:?}", listing(&files));
    assert_eq!(Node::try_open(config, &Default::default(), listing(&files), &read), RecoveryOutcome::GoesOn);
    let view = inspect(&listing(&files), &Default::default(), &read).newest.expect("a state").view;
    assert!(view.get(&"key".into()).is_some() && view.members().count() == 3);
}
