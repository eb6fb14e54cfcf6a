//! Archivers and the reader, on a store in memory. The simulator adds faults; these tests check exact bounds, damage,
//! keys and divergence.

mod clones;
mod full_store;
mod health;
mod keys;
mod listings;
mod times;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::archive::{
    Archive, ArchiveConfig, Archiver, Backlog, Break, Event, Health, History, MISSING, MemberState, Objects, Page,
    ReadError, Reply, Request, Target,
};
use detcd_core::encryption::{Entropy, Keyring, MasterKey};
use detcd_core::log::{Entry, EntryKind};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::types::{ClusterId, NodeId, Revision, Term};
use detcd_core::{Instant, NodeStatus, Note, Outputs, Phase, Readiness, Role};
use prost::Message;

type Store = BTreeMap<String, Bytes>;

const HISTORY: History = History { cluster_id: ClusterId(7), incarnation: 9, branch: 0 };
const PAGE_NAMES: usize = 20;
const TICK_MS: u64 = 100;
const BUFFER_BYTES: u64 = 200_000;
const CONFIG: ArchiveConfig = ArchiveConfig {
    lag_max: Duration::from_secs(10),
    retention: Duration::from_secs(400),
    object_bytes: 8_000,
    idle_interval: Duration::from_secs(60),
    read_interval: Duration::from_hours(19),
    has_store_clock: false,
};

/// A member that applies what it is given.
struct Member {
    state: StateMachine,
    archiver: Archiver,
    backlog: Backlog,
    status: NodeStatus,
    is_memory_scarce: bool,
    now_ms: u64,
    /// The error of its wall clock.
    offset_ms: i64,
    /// All that it has applied, and all requests that it has made.
    notes: Vec<Note>,
    requests: Vec<Request>,
}

impl Member {
    fn new(is_leader: bool) -> Member {
        Member::of(HISTORY, is_leader)
    }

    fn of(history: History, is_leader: bool) -> Member {
        Member::among(history, is_leader, &[])
    }

    fn among(history: History, is_leader: bool, members: &[detcd_core::Member]) -> Member {
        let role = if is_leader { Role::Leader } else { Role::Follower };
        let mut member = Member {
            state: StateMachine::genesis(history.cluster_id, members),
            archiver: Archiver::new(CONFIG, is_leader.into(), Entropy::new([is_leader.into(); 32])),
            backlog: Backlog::new(BUFFER_BYTES),
            status: NodeStatus {
                role,
                term: Term(2),
                leader: NodeId(1),
                readiness: Readiness::Ready,
                ..NodeStatus::of_phase(Phase::Serving)
            },
            is_memory_scarce: false,
            now_ms: 0,
            offset_ms: 0,
            notes: Vec::new(),
            requests: Vec::new(),
        };
        let cluster_version = Some(pb::ClusterVersion { version: 6, founding: history.incarnation });
        member.apply(pb::InternalRaftRequest { cluster_version, ..Default::default() });
        member
    }

    fn with<T>(&mut self, work: impl FnOnce(&mut Archiver, &mut Backlog, &MemberState<'_>) -> T) -> T {
        let state = MemberState {
            now: Instant::from_millis(self.now_ms),
            unix_ms: self.now_ms.saturating_add_signed(self.offset_ms),
            view: &self.state.view(),
            status: &self.status,
            is_memory_scarce: self.is_memory_scarce,
        };
        work(&mut self.archiver, &mut self.backlog, &state)
    }

    fn apply(&mut self, request: pb::InternalRaftRequest) {
        let index = self.state.applied().next();
        let term = self.status.term;
        let entry = Entry { term, index, kind: EntryKind::Normal, data: request.encode_to_vec().into() };
        self.state.apply(index, &Command::from(request));
        let notes = vec![Note::Applying(entry), Note::Applied { index, term, state: self.state.digest() }];
        self.notes.extend(notes.clone());
        self.with(|_, backlog, state| backlog.record(&Outputs { notes, ..Outputs::default() }, state));
    }

    /// Restarts after a minute, in a new term. Entries that a checkpoint has overtaken come without their digests.
    fn restart(&mut self, has_checkpoint: bool) {
        self.now_ms += 60_000;
        self.status.term.0 += 1;
        self.archiver = Archiver::new(CONFIG, self.now_ms, Entropy::new([self.status.term.0 as u8; 32]));
        self.backlog = Backlog::new(100 * BUFFER_BYTES);
        let mut notes = self.notes.clone();
        notes.retain(|note| !has_checkpoint || matches!(note, Note::Applying(_)));
        self.with(|_, backlog, state| backlog.record(&Outputs { notes, ..Outputs::default() }, state));
    }

    fn lag(&self) -> Duration {
        self.backlog.lag(Instant::from_millis(self.now_ms))
    }

    fn idle_for(&mut self, seconds: u64, store: &mut Store) {
        (0..seconds * 1_000 / TICK_MS).for_each(|_| self.tick_if(store, |_| true));
    }

    /// Asserts that the member vouches for its state, and that the store restores that.
    #[track_caller]
    fn assert_archived(&self, store: &Store, keyring: &Keyring) {
        assert_eq!(self.archiver.health(), Health::Ok);
        assert_eq!(self.lag(), Duration::ZERO);
        let mut archive = Archive::open(store, self.archiver.history().unwrap(), keyring).unwrap();
        assert_eq!(archive.restore(Target::Newest).unwrap().digest(), self.state.digest());
    }

    /// Writes the next revision's number into a key, after `label`.
    fn put(&mut self, label: &str) {
        let revision = self.revision() + 1;
        let (key, value) = (format!("k{}", revision % 50).into(), format!("{label} {revision}").into());
        let put = Some(pb::PutRequest { key, value, ..Default::default() });
        self.apply(pb::InternalRaftRequest { put, ..Default::default() });
    }

    fn revision(&self) -> Revision {
        self.state.view().revision()
    }

    /// Lets one tick pass, in which the store serves all requests that `accepts` accepts.
    fn tick_if(&mut self, store: &mut Store, accepts: impl Fn(&Request) -> bool) {
        self.now_ms += TICK_MS;
        self.with(|archiver, _, state| archiver.expire(state));
        while self.step(store, &accepts) {}
    }

    /// Executes the next request, and returns whether there was one.
    fn step(&mut self, store: &mut Store, accepts: impl Fn(&Request) -> bool) -> bool {
        if !self.with(|archiver, backlog, state| archiver.plan(state, backlog)) {
            return false;
        }
        let request = self.archiver.request();
        self.requests.push(request.clone());
        let reply = Some(request).filter(accepts).map(|request| serve(store, request, self.now_ms));
        self.archiver.complete(Instant::from_millis(self.now_ms), reply);
        true
    }

    /// Writes once per tick.
    fn write_for(&mut self, seconds: u64, store: &mut Store, is_up: bool) {
        for _ in 0..seconds * 1_000 / TICK_MS {
            self.put("value");
            self.tick_if(store, |_| is_up);
        }
    }

    fn flush(&mut self, store: &mut Store) {
        self.archiver.flush();
        self.tick_if(store, |_| true);
    }
}

/// Executes a request. The peers have the right time, and the files have none.
fn serve(store: &mut Store, request: Request, now_ms: u64) -> Reply {
    match request {
        Request::ListHistories => return Reply::Histories(store.histories()),
        Request::List { dir, after } => {
            let mut names = store.range(after + "\0"..dir + "0").map(|(name, _)| (name.clone(), 0));
            let objects = names.by_ref().take(PAGE_NAMES).collect();
            return Reply::Page(Page { objects, has_more: names.next().is_some() });
        }
        Request::Get { name } => return Reply::Object(store.get(&name).cloned().ok_or(MISSING)),
        Request::ReadPeerClock => return Reply::Time(now_ms),
        Request::CatchUp => None,
        Request::Put { name, body } => store.insert(name, body),
        Request::Delete { name } => store.remove(&name),
    };
    Reply::Done
}

fn is_put(request: &Request, dir: &str) -> bool {
    matches!(request, Request::Put { name, .. } if name.contains(&format!("/{dir}/")))
}

/// Returns a store and a leader that has written to it for a while.
fn running(seconds: u64) -> (Store, Member) {
    let mut store = Store::new();
    let mut leader = Member::new(true);
    leader.write_for(seconds, &mut store, true);
    (store, leader)
}

fn open(store: &Store) -> Archive<'_> {
    Archive::open(store, HISTORY, &Keyring::default()).unwrap()
}

fn names(store: &Store, dir: &str) -> Vec<String> {
    store.keys().filter(|name| name.contains(&format!("/{dir}/"))).cloned().collect()
}

/// Returns an archive with one base, and the newest revision.
fn archived(seconds: u64) -> (Store, Revision) {
    let (mut store, mut leader) = running(seconds);
    leader.flush(&mut store);
    (store, leader.revision())
}

fn assert_restores(archive: &mut Archive<'_>, revision: Revision) {
    let view = archive.restore(Target::Revision(revision)).unwrap();
    let newest = view.get(&format!("k{}", revision % 50).into()).unwrap();
    assert_eq!((view.revision(), newest.value), (revision, format!("value {revision}").into()));
}

#[test]
fn the_archive_is_within_the_lag_whether_the_leader_or_only_a_follower_reaches_it() {
    for is_leader in [true, false] {
        let (mut store, mut member) = (Store::new(), Member::new(is_leader));
        for _ in 0..60 {
            member.write_for(1, &mut store, true);
            let newest_ms = open(&store).spans().last().map_or(0, |span| span.last.unix_ms);
            assert!(member.now_ms - newest_ms <= 7_000, "{newest_ms} at {}", member.now_ms);
            let lag = member.lag();
            assert!(lag <= Duration::from_secs(7), "{lag:?} at {} ms, as leader: {is_leader}", member.now_ms);
        }
    }
}

#[test]
fn a_follower_uploads_nothing_while_the_leader_does() {
    let (mut store, mut members) = (Store::new(), [Member::new(true), Member::new(false)]);
    for _ in 0..600 {
        members.iter_mut().for_each(|member| member.put("value"));
        members[0].tick_if(&mut store, |_| true);
        members[1].tick_if(&mut store, |request| {
            matches!(request, Request::List { .. } | Request::ListHistories) || panic!("{request:?}")
        });
    }
    assert!(members[1].archiver.restorable().unwrap().revision > 500);
}

#[test]
fn an_outage_leaves_no_gap_if_the_backlog_holds_it_and_a_new_base_if_not() {
    for (outage_s, spans) in [(60, 1), (180, 2)] {
        let (mut store, mut leader) = (Store::new(), Member::new(true));
        leader.write_for(10, &mut store, true);
        leader.write_for(outage_s, &mut store, false);
        assert!(leader.backlog.bytes() <= BUFFER_BYTES);
        assert!(leader.lag().as_secs() >= outage_s);
        leader.write_for(10, &mut store, true);
        leader.flush(&mut store);
        let mut archive = open(&store);
        assert_eq!(archive.spans().len(), spans);
        assert_eq!(archive.spans()[0].then, (spans > 1).then_some(Break::Gap));
        assert_eq!(leader.archiver.take_events().iter().any(|event| matches!(event, Event::Gap(_))), spans > 1);
        assert_eq!(archive.restore(Target::Newest).unwrap().digest(), leader.state.digest());
        assert_eq!(archive.restore(Target::Time(30_000)).is_ok(), spans == 1);
        assert_eq!(archive.problems(), []);
    }
}

#[test]
fn scarce_memory_shrinks_the_backlog_and_a_stalled_base_releases_its_view() {
    let (mut store, mut leader) = (Store::new(), Member::new(true));
    let is_log = |request: &Request| !matches!(request, Request::Put { name, .. } if !name.contains("/log/"));
    for _ in 0..700 {
        leader.put("value");
        leader.tick_if(&mut store, is_log);
    }
    assert_eq!(leader.archiver.take_events(), [Event::BaseAbandoned]);
    assert_eq!(leader.archiver.restorable(), None, "a log without a base restores nothing");
    leader.is_memory_scarce = true;
    leader.write_for(60, &mut store, false);
    assert!(leader.backlog.bytes() <= BUFFER_BYTES / 16);
}

#[test]
fn a_base_is_abandoned_before_its_view_raises_the_memory_alarm() {
    let mut store = Store::new();
    let mut leader = Member::new(true);
    let is_log = |request: &Request| !matches!(request, Request::Put { name, .. } if !name.contains("/log/"));
    let measure = |leader: &mut Member, used_bytes| {
        let memory = detcd_core::MemoryUse { used_bytes, limit_bytes: 100 };
        leader.archiver.limit_memory(&leader.state.view(), memory);
        leader.archiver.take_events()
    };
    for _ in 0..50 {
        leader.put("value");
        leader.tick_if(&mut store, is_log);
    }
    assert_eq!(measure(&mut leader, 89), []);
    let everything = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    leader.apply(pb::InternalRaftRequest { delete_range: Some(everything), ..Default::default() });
    let compaction = Some(pb::CompactionRequest { revision: leader.state.view().revision(), physical: false });
    leader.apply(pb::InternalRaftRequest { compaction, ..Default::default() });
    (0..20).for_each(|_| leader.put("value"));
    assert_eq!(measure(&mut leader, 86), []);
    assert_eq!(measure(&mut leader, 89), [Event::BaseAbandoned]);
}

#[test]
fn a_base_is_stored_only_once_the_log_reaches_it() {
    let (mut store, mut leader) = running(0);
    let has_segment = std::cell::Cell::new(false);
    leader.tick_if(&mut store, |request| !has_segment.replace(is_put(request, "log")));
    leader.put("after the segment");
    (0..100).for_each(|_| leader.tick_if(&mut store, |request| !is_put(request, "log")));
    assert!(names(&store, "bases").is_empty(), "nobody could tell it from a clone's");
    assert_eq!(leader.archiver.restorable(), None);
    leader.idle_for(6, &mut store);
    assert_eq!(leader.archiver.restorable().map(|point| point.revision), Some(leader.revision()));
}

#[test]
fn a_time_restores_the_last_revision_before_it() {
    let (store, newest) = archived(30);
    let mut archive = open(&store);
    // Revision 2 is written at 0 ms, and one more at each tick.
    for (unix_ms, revision) in [(12_299, 124), (12_300, 125), (u64::MAX, newest)] {
        assert_eq!(archive.restore(Target::Time(unix_ms)).unwrap().revision(), revision);
    }
    let error = archive.restore(Target::Time(1)).unwrap_err().to_string();
    assert!(error.starts_with("the archive begins later, at revision "), "{error}");
}

#[test]
fn retention_bounds_the_archive_and_keeps_every_younger_revision() {
    let (store, newest) = archived(1_500);
    let mut archive = open(&store);
    let [span] = &archive.spans()[..] else { panic!("{:?}", archive.spans()) };
    let age_ms = 1_500_000 + TICK_MS - span.bases[0].unix_ms;
    assert!((400_000..=610_000).contains(&age_ms), "{age_ms}");
    assert!(names(&store, "log").len() <= 160);
    assert_restores(&mut archive, newest - 3_999);
    archive.verify().unwrap();
    assert_eq!(archive.problems(), []);
}

#[test]
fn a_missing_truncated_or_foreign_segment_is_named_with_the_last_good_revision() {
    let (intact, newest) = archived(30);
    let segments = names(&intact, "log");
    let (name, last) = (&segments[4], segments[3].rsplit('/').next().unwrap().split('-').nth(1).unwrap());
    let last: Revision = last.parse().unwrap();
    for (replacement, what) in [
        (None, "is missing"),
        (Some(intact[name].slice(..intact[name].len() - 1)), "truncated or corrupt"),
        (Some(Bytes::new()), "truncated or corrupt"),
        (Some(intact[&segments[5]].clone()), "foreign"),
        (Some(Bytes::from("<html>an error page</html>")), "not an object of a detcd archive"),
    ] {
        let mut store = intact.clone();
        store.remove(name);
        store.extend(replacement.map(|bytes| (name.clone(), bytes)));
        let prefix = &name[..name.rfind('/').unwrap() + 17];
        for target in [Target::Newest, Target::Revision(newest), Target::Time(29_000)] {
            let Err(ReadError::Unavailable { why, last: found }) = open(&store).restore(target) else {
                panic!("{what}")
            };
            assert!(why.starts_with(prefix) && why.contains(what), "{why}");
            assert_eq!(found, Some(last));
        }
        assert_restores(&mut open(&store), last);
        let mut archive = open(&store);
        archive.verify().unwrap();
        let [problem] = &archive.problems()[..] else { panic!("{:?}", archive.problems()) };
        assert!(problem.object.starts_with(prefix), "{problem}");
    }
}

#[test]
fn an_older_base_replaces_one_that_lacks_a_part() {
    let (mut store, newest) = archived(150);
    let part = names(&store, "parts").pop().unwrap();
    store.remove(&part);
    let mut listed = open(&store);
    listed.list_parts().unwrap();
    assert_eq!(listed.problems()[0].object, part);
    let mut archive = open(&store);
    assert_restores(&mut archive, newest);
    assert_eq!(
        archive.problems().iter().map(ToString::to_string).collect::<Vec<_>>(),
        [format!("{part}: it is missing")]
    );
}

#[test]
fn an_emptied_store_gets_a_new_base() {
    let (mut store, mut leader) = (Store::new(), Member::new(true));
    leader.write_for(20, &mut store, true);
    store.clear();
    leader.write_for(10, &mut store, true);
    leader.flush(&mut store);
    assert_restores(&mut open(&store), leader.revision());
}
