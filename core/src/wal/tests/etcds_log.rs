//! Tests of reading a stopped etcd's WAL. The WAL is built as etcd writes it, omitting zero and empty fields.

use proptest::prelude::*;
use prost::Message;

use super::*;
use crate::backup::{BackupWriter, Revisions, Source, StoppedEtcd, restore_stopped_etcd};
use crate::config::{Member, NodeConfig};
use crate::contract::Caller;
use crate::input::Listing;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::{etcdserverpb as pb, raftpb};
use crate::state_machine::{Command, MemberAction, MemberAttributes, MemberChange, StateMachine};
use crate::wal::etcds_log::{EtcdsLog, read_etcds_log};
use crate::wal::record::{RecordKind, put_record};

/// Builds a WAL: its segments, and the running checksum.
#[derive(Clone, Default)]
struct Etcd {
    files: Vec<(String, Vec<u8>)>,
    crc: u32,
}

impl Etcd {
    fn put(&mut self, kind: RecordKind, data: &[u8]) {
        let (_, bytes) = self.files.last_mut().expect("a segment was begun");
        put_record(bytes, &mut self.crc, kind, data.len(), |out| out.extend_from_slice(data));
    }

    fn cut(&mut self, index: u64) {
        let name = format!("member/wal/{:016x}-{index:016x}.wal", self.files.len());
        self.files.push((name, Vec::new()));
        self.put(RecordKind::Crc, &[]);
        self.put(RecordKind::Metadata, &raftpb::Metadata { node_id: Some(1), cluster_id: Some(2) }.encode_to_vec());
    }

    fn entry(&mut self, term: u64, index: u64) {
        let data = (!index.is_multiple_of(3)).then(|| Bytes::from(vec![index as u8; 700]));
        self.entry_with(term, index, data);
    }

    fn entry_with(&mut self, term: u64, index: u64, data: Option<Bytes>) {
        let entry = raftpb::Entry { r#type: None, term: Some(term), index: Some(index), data };
        self.put(RecordKind::Entry, &entry.encode_to_vec());
    }

    fn commit(&mut self, commit: u64) {
        let state = raftpb::HardState { term: Some(9), vote: None, commit: Some(commit) };
        self.put(RecordKind::HardState, &state.encode_to_vec());
    }

    fn snapshot(&mut self, index: u64) {
        let mark = raftpb::SnapshotMark { index: Some(index), term: Some(2), conf_state: None };
        self.put(RecordKind::Snapshot, &mark.encode_to_vec());
    }

    fn listing(&self) -> Listing {
        Listing { files: self.files.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect() }
    }

    /// Adds a complete segment, with preallocated space after its records.
    fn file(&self, file: &str) -> Bytes {
        let found = self.files.iter().find(|(name, _)| name == file).expect("a file that was listed");
        [&found.1[..], &[0; 2000]].concat().into()
    }

    /// The log behind this entry.
    fn read(&self, index: u64, term: u64) -> Result<EtcdsLog, HaltReason> {
        read_etcds_log(&self.listing(), (LogIndex(index), Term(term)), &|file, _, _| Ok(self.file(file)))
    }
}

/// Entries 1 to 9 in two segments; the last two of term 2 took the place of three others.
fn two_segments() -> Etcd {
    let mut etcd = Etcd::default();
    etcd.cut(0);
    (1..=6).for_each(|index| etcd.entry(1, index));
    etcd.commit(4);
    etcd.cut(7);
    (7..=10).for_each(|index| etcd.entry(1, index));
    (8..=9).for_each(|index| etcd.entry(2, index));
    etcd.commit(8);
    etcd
}

fn indexes(log: &EtcdsLog) -> Vec<(u64, u64)> {
    log.entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect()
}

#[test]
fn what_the_log_has_behind_the_database_is_read_across_segments_and_without_what_was_overwritten() {
    let etcd = two_segments();
    let log = etcd.read(5, 1).expect("it is whole");
    assert_eq!((indexes(&log), log.last.0), (vec![(6, 1), (7, 1), (8, 2), (9, 2)], Term(2)));
    assert_eq!(log.entries[0].data, Bytes::new(), "an entry without data has none");
    assert_eq!(indexes(&etcd.read(0, 0).expect("a database that was never written")).len(), 9);
    let EtcdsLog { entries, last, owner } = etcd.read(9, 0).expect("the WAL is intact");
    assert_eq!((entries, last, owner.map(|(id, _)| id)), (Vec::new(), (Term(2), LogIndex(9)), Some(NodeId(1))));
    let mut without_the_first = etcd;
    without_the_first.files.remove(0);
    assert_eq!(indexes(&without_the_first.read(6, 1).expect("all of that is applied")).len(), 3);
}

#[test]
fn a_log_that_does_not_go_on_from_the_database_is_refused_with_the_reason() {
    let refusal = |etcd: &Etcd, index, term| etcd.read(index, term).expect_err("they do not meet").to_string();
    let mut etcd = two_segments();
    assert!(refusal(&etcd, 12, 2).contains("the WAL ends at entry 9, but the database ends at entry 12"));
    assert!(refusal(&etcd, 9, 1).contains("entry 9 has term 2 in the WAL, but term 1 in the database"));
    let mut later = etcd.clone();
    later.files.remove(0);
    assert!(refusal(&later, 3, 1).contains("the database ends at entry 3, but the WAL starts at entry 7"));
    let mut torn_apart = etcd.clone();
    torn_apart.commit(11);
    assert!(refusal(&torn_apart, 5, 1).contains("entry 11 is committed, but the WAL ends at entry 9"));
    etcd.snapshot(20);
    assert_eq!(indexes(&etcd.read(5, 1).expect("a snapshot that never counted")).len(), 4);
    etcd.entry(2, 21);
    assert!(refusal(&etcd, 5, 1).contains("from a snapshot at entry 20, but the database ends at entry 5"));
    assert_eq!(indexes(&etcd.read(20, 2).expect("the database has the snapshot")), [(21, 2)]);
    let mut gap = two_segments();
    gap.entry(2, 11);
    assert!(refusal(&gap, 5, 1).contains("found entry 11, expected entry 10"));
}

#[test]
fn a_torn_end_is_left_out_and_a_flipped_bit_is_refused_with_its_place() {
    let mut etcd = two_segments();
    let before = etcd.files[1].1.len();
    etcd.entry(2, 10);
    let whole = etcd.clone();
    let end = etcd.files[1].1.len();
    etcd.files[1].1[before.next_multiple_of(512)..].fill(0);
    assert_eq!(etcd.read(5, 1).expect("a crash leaves that").entries.len(), 4);
    etcd.files[1].1.truncate(before + 100);
    assert_eq!(etcd.read(5, 1).expect("a crash leaves that, too").entries.len(), 4);
    for (segment, flipped) in [(0, 100), (1, 200), (1, end - 300)] {
        let mut etcd = whole.clone();
        etcd.files[segment].1[flipped] ^= 4;
        let Err(HaltReason::Damaged { file, offset, .. }) = etcd.read(5, 1) else { panic!("{flipped} is refused") };
        assert_eq!(file, etcd.files[segment].0);
        assert!(offset <= flipped as u64 && flipped as u64 - offset < 800, "{offset} is not {flipped}");
    }
}

#[test]
fn what_an_etcd_refused_for_an_alarm_is_refused_again_and_the_alarm_is_left_behind() {
    let put = |key: &'static str| pb::InternalRaftRequest {
        put: Some(pb::PutRequest { key: key.into(), ..Default::default() }),
        ..Default::default()
    };
    let alarm = |action: AlarmAction| pb::InternalRaftRequest {
        alarm: Some(pb::AlarmRequest { action: action.into(), member_id: 5, alarm: pb::AlarmType::Nospace.into() }),
        ..Default::default()
    };
    let mut state = StateMachine::genesis(ClusterId(3), &[]);
    let mut etcd = Etcd::default();
    etcd.cut(0);
    for (index, request) in (1..).zip([put("a"), alarm(AlarmAction::Activate)]) {
        etcd.entry_with(1, index, Some(request.encode_to_vec().into()));
        state.apply(LogIndex(index), &Command::from(request));
    }
    for (index, request) in (3..).zip([put("refused"), alarm(AlarmAction::Deactivate), put("b")]) {
        etcd.entry_with(1, index, Some(request.encode_to_vec().into()));
    }
    let mut writer = BackupWriter::new(state.view(), Term(1));
    let store: Vec<u8> = std::iter::from_fn(|| writer.next_piece(1)).flatten().collect();
    let read_store = |offset: u64, len: usize| store.get(offset as usize..offset as usize + len).map(<[u8]>::to_vec);
    let listing = etcd.listing();
    let stopped = StoppedEtcd { store: &read_store, listing: &listing, read: &|file, _, _| Ok(etcd.file(file)) };
    let members = vec![Member { id: NodeId(9), name: "m".into(), peer_urls: vec!["http://m:1".into()] }];
    let config = NodeConfig::with_etcd_defaults(ClusterId(7), NodeId(9), members, 1);
    let found = restore_stopped_etcd(&stopped, &config, Revisions::default()).expect("it is whole");
    let view = found.state.view();
    assert_eq!((view.revision(), found.last), (3, (Term(1), LogIndex(5))));
    assert!(view.get(&"b".into()).is_some() && view.get(&"refused".into()).is_none() && view.alarms().is_empty());
    assert_eq!(view.members().map(|member| member.id).collect::<Vec<_>>(), [9]);
}

proptest! {
    #[test]
    fn any_log_is_read_or_refused_and_what_is_read_was_written(
        changes in prop::collection::vec((0..2usize, any::<prop::sample::Index>(), any::<u8>()), 0..4),
        rubbish in prop::option::of(prop::collection::vec(any::<u8>(), 0..300)),
        after in 0..12u64,
    ) {
        let whole = two_segments();
        let mut etcd = whole.clone();
        for (segment, at, byte) in changes {
            let bytes = &mut etcd.files[segment].1;
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Some(rubbish) = rubbish {
            etcd.files[1].1 = rubbish;
        }
        if let Ok(log) = etcd.read(after, 0) {
            let written = whole.read(after, 0).expect("it is whole").entries;
            let same = |(read, written): (&Entry, &Entry)| read == written || read.term < written.term;
            prop_assert!(log.entries.iter().zip(&written).all(same), "{:?}", indexes(&log));
        }
    }
}

#[test]
fn the_wal_of_a_member_that_the_database_does_not_know_is_refused() {
    let members = vec![Member { id: NodeId(9), name: "m".into(), peer_urls: vec!["http://m:1".into()] }];
    let state = StateMachine::genesis(ClusterId(3), &members);
    let mut writer = BackupWriter::new(state.view(), Term(1));
    let store: Vec<u8> = std::iter::from_fn(|| writer.next_piece(1)).flatten().collect();
    let read_store = |offset: u64, len: usize| store.get(offset as usize..offset as usize + len).map(<[u8]>::to_vec);
    let mut etcd = Etcd::default();
    etcd.cut(0);
    (1..=3).for_each(|index| etcd.entry_with(1, index, None));
    let listing = etcd.listing();
    let stopped = StoppedEtcd { store: &read_store, listing: &listing, read: &|file, _, _| Ok(etcd.file(file)) };
    let config = NodeConfig::with_etcd_defaults(ClusterId(7), NodeId(9), members, 1);
    let refused = restore_stopped_etcd(&stopped, &config, Revisions::default());
    assert!(refused.is_err_and(|why| why.to_string().contains("which the database does not know")));
}

#[test]
fn a_snapshot_from_the_leader_discards_a_longer_log_that_conflicts_with_it() {
    let mut etcd = Etcd::default();
    etcd.cut(0);
    (1..=9).for_each(|index| etcd.entry(1, index));
    etcd.commit(4);
    etcd.snapshot(6);
    etcd.commit(6);
    // A database before 3.5 records no term.
    for term in [0, 2] {
        let log = etcd.read(6, term).expect("the database is the snapshot");
        assert_eq!((indexes(&log), log.last.0), (Vec::new(), Term(2)));
    }
    etcd.entry(2, 7);
    assert_eq!(indexes(&etcd.read(6, 2).expect("the log continues from the snapshot")), [(7, 2)]);
}

/// Returns the database of an etcd 3.`minor` that has applied `index` entries, and that lists `ids` as learners.
fn stale_database(minor: u8, index: u64, ids: &[u64]) -> Vec<u8> {
    let member =
        |id: &u64| Member { id: NodeId(*id), name: format!("m{id}"), peer_urls: vec![format!("http://m{id}")] };
    let mut state = StateMachine::genesis(ClusterId(3), &Vec::from_iter(ids.iter().map(member)));
    (state.applied().0 + 1..=index).for_each(|index| drop(state.apply(LogIndex(index), &Command::Empty)));
    let mut writer = BackupWriter::new(state.view(), Term(2));
    let mut store: Vec<u8> = std::iter::from_fn(|| writer.next_piece(1)).flatten().collect();
    let version = format!("clusterVersion3.{minor}");
    for (old, new) in [("clusterVersion3.7", version.as_str()), (r#""isLearner":false"#, r#""isLearner":true "#)] {
        while let Some(at) = store.windows(old.len()).position(|window| window == old.as_bytes()) {
            store[at..at + old.len()].copy_from_slice(new.as_bytes());
        }
    }
    store
}

impl Etcd {
    fn conf_change(&mut self, index: u64, id: u64, action: MemberAction) {
        let change =
            MemberChange { proposer: NodeId(0), id: index, node_id: NodeId(id), action, caller: Caller::Nobody };
        let entry = raftpb::Entry { r#type: Some(1), term: Some(2), index: Some(index), data: Some(change.encode()) };
        self.put(RecordKind::Entry, &entry.encode_to_vec());
    }

    /// Returns the voters, as a restore finds them. `snap` is the content of a `.snap` file.
    fn voters(&self, store: &[u8], snap: &[u8]) -> Vec<u64> {
        let read_store = |offset: u64, len: usize| store.get(offset as usize..offset as usize + len).map(Vec::from);
        let mut listing = self.listing();
        listing.files.insert(0, ("member/snap/any.snap".into(), snap.len() as u64));
        let read = |file: &str, _, _| Ok(if file.ends_with(".snap") { snap.to_vec().into() } else { self.file(file) });
        let source = Source::of_etcd(&StoppedEtcd { store: &read_store, listing: &listing, read: &read });
        source.expect("it is whole").voters().map(|member| member.id).collect()
    }
}

fn at(host: &str) -> MemberAttributes {
    MemberAttributes { peer_urls: vec![format!("http://{host}")], ..MemberAttributes::default() }
}

#[test]
fn the_members_of_an_old_etcd_are_those_of_its_wal_whatever_its_database_lists() {
    let mut etcd = Etcd::default();
    etcd.cut(0);
    etcd.conf_change(1, 1, MemberAction::AddVoter(at("m1")));
    etcd.conf_change(2, 2, MemberAction::AddLearner(at("m2")));
    etcd.conf_change(3, 2, MemberAction::Promote);
    // etcd rejects the first for its URL, and overwrites the second.
    etcd.conf_change(4, 7, MemberAction::AddVoter(at("m2")));
    etcd.conf_change(5, 8, MemberAction::AddVoter(at("m8")));
    etcd.entry_with(2, 5, None);
    etcd.cut(6);
    etcd.entry_with(2, 6, None);
    etcd.conf_change(7, 3, MemberAction::AddVoter(at("m3")));
    assert_eq!(etcd.voters(&stale_database(5, 6, &[1, 2, 9]), &[]), [1, 2, 3]);
    assert_eq!(etcd.voters(&stale_database(6, 6, &[1, 2, 9]), &[]), [1, 2, 3, 9], "3.6 starts from its database");
    etcd.files.remove(0);
    assert_eq!(etcd.voters(&stale_database(5, 6, &[1, 2, 9]), &[]), [1, 2, 3, 9], "nothing else is left");
}

#[test]
fn the_members_of_an_old_etcd_begin_with_those_of_its_snap_file() {
    // The voters 1 and 4 and the learner 5, at index 6 and term 2.
    let snapshot = b"\x12\x0c\x0a\x06\x08\x01\x08\x04\x10\x05\x10\x06\x18\x02";
    let mut snap = Vec::new();
    prost::encoding::uint32::encode(1, &crc32c::crc32c(snapshot), &mut snap);
    prost::encoding::bytes::encode(2, &snapshot.to_vec(), &mut snap);
    let mut etcd = Etcd::default();
    etcd.cut(6);
    etcd.conf_change(6, 2, MemberAction::AddVoter(at("m2")));
    etcd.conf_change(7, 5, MemberAction::Promote);
    etcd.entry_with(2, 8, None);
    let store = stale_database(4, 8, &[1, 9]);
    assert_eq!(etcd.voters(&store, &snap), [1, 4, 5]);
    snap[1] ^= 1;
    assert_eq!(etcd.voters(&store, &snap), [1, 9]);
}
