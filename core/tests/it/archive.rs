//! Archivers and the reader, on a store in memory. The simulator adds faults; these tests check exact bounds, damage,
//! keys and divergence.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::archive::{
    Archive, ArchiveConfig, Archiver, Backlog, Break, Event, History, LIST_NAMES_MAX, MemberState, ReadError, Request,
    Target,
};
use detcd_core::encryption::{Entropy, Keyring, MasterKey};
use detcd_core::log::{Entry, EntryKind};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::types::{ClusterId, Revision, Term};
use detcd_core::{Instant, Note, Outputs};
use prost::Message;

type Store = BTreeMap<String, Bytes>;

const HISTORY: History = History { cluster_id: ClusterId(7), incarnation: 9 };
const TICK_MS: u64 = 100;
const BUFFER_BYTES: u64 = 200_000;
const CONFIG: ArchiveConfig =
    ArchiveConfig { lag_max: Duration::from_secs(10), retention: Duration::from_secs(400), object_bytes: 8_000 };

/// A member that applies what it is given.
struct Member {
    state: StateMachine,
    archiver: Archiver,
    backlog: Backlog,
    is_leader: bool,
    is_memory_scarce: bool,
    now_ms: u64,
}

impl Member {
    fn new(is_leader: bool) -> Member {
        let (state, backlog) = (StateMachine::genesis(HISTORY.cluster_id, &[]), Backlog::new(BUFFER_BYTES));
        let archiver = Archiver::new(CONFIG, is_leader.into(), Entropy::new([is_leader.into(); 32]));
        let mut member = Member { state, archiver, backlog, is_leader, is_memory_scarce: false, now_ms: 0 };
        let cluster_version = Some(pb::ClusterVersion { version: 6, founding: HISTORY.incarnation });
        member.apply(pb::InternalRaftRequest { cluster_version, ..Default::default() });
        member
    }

    fn with<T>(&mut self, work: impl FnOnce(&mut Archiver, &mut Backlog, &MemberState<'_>) -> T) -> T {
        let (view, now) = (&self.state.view(), Instant::from_millis(self.now_ms));
        let Member { is_leader, is_memory_scarce, .. } = *self;
        let state = MemberState { now, unix_ms: self.now_ms, view, is_leader, is_memory_scarce };
        work(&mut self.archiver, &mut self.backlog, &state)
    }

    fn apply(&mut self, request: pb::InternalRaftRequest) {
        let (index, term, data) = (self.state.applied().next(), Term(2), request.encode_to_vec().into());
        self.state.apply(index, &Command::from(request));
        let applied = Note::Applied { index, term, state: self.state.digest() };
        let notes = vec![Note::Applying(Entry { term, index, kind: EntryKind::Normal, data }), applied];
        self.with(|_, backlog, state| backlog.record(&Outputs { notes, ..Outputs::default() }, state));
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
        self.with(|archiver, backlog, state| {
            archiver.expire(state);
            while archiver.plan(state, backlog) {
                let result = Some(archiver.request()).filter(&accepts).map(|request| serve(store, request));
                archiver.complete(state.now, result);
            }
        });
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

fn serve(store: &mut Store, request: Request) -> Vec<String> {
    match request {
        Request::List { dir, after } => {
            let names = store.range(after..format!("{dir}0")).map(|(name, _)| name.clone());
            return names.take(LIST_NAMES_MAX).collect();
        }
        Request::Put { name, body } => store.insert(name, body),
        Request::Delete { name } => store.remove(&name),
    };
    Vec::new()
}

fn open(store: &Store) -> Archive<'_> {
    Archive::open(store, HISTORY, &Keyring::default()).unwrap()
}

fn names(store: &Store, dir: &str) -> Vec<String> {
    store.keys().filter(|name| name.contains(&format!("/{dir}/"))).cloned().collect()
}

/// Returns an archive with one base, and the newest revision.
fn archived(seconds: u64) -> (Store, Revision) {
    let (mut store, mut leader) = (Store::new(), Member::new(true));
    leader.write_for(seconds, &mut store, true);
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
            let lag = member.backlog.lag(Instant::from_millis(member.now_ms));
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
        members[1].tick_if(&mut store, |request| matches!(request, Request::List { .. }) || panic!("{request:?}"));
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
        assert!(leader.backlog.lag(Instant::from_millis(leader.now_ms)).as_secs() >= outage_s);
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
fn a_base_is_reported_as_restorable_only_once_the_log_reaches_it() {
    let (mut store, mut leader) = (Store::new(), Member::new(true));
    let lists_bases = |request: &Request| matches!(request, Request::List { dir, .. } if dir.ends_with("/bases"));
    while names(&store, "log").is_empty() {
        leader.put("value");
        leader.tick_if(&mut store, |request| !lists_bases(request));
    }
    leader.put("after the segment");
    let is_segment = |request: &Request| matches!(request, Request::Put { name, .. } if name.contains("/log/"));
    while names(&store, "bases").is_empty() {
        leader.tick_if(&mut store, |request| !is_segment(request));
    }
    assert_eq!(leader.archiver.restorable(), None, "the next run of the log might not begin before the base");
    // The segment is due at once, but a failed upload is retried only after a second.
    (0..=1_000 / TICK_MS).for_each(|_| leader.tick_if(&mut store, |_| true));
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
    let mut archive = open(&store);
    assert_restores(&mut archive, newest);
    assert_eq!(
        archive.problems().iter().map(ToString::to_string).collect::<Vec<_>>(),
        [format!("{part}: it is missing")]
    );
}

#[test]
fn the_newest_key_opens_what_former_keys_encrypted_and_not_the_reverse() {
    let keyring = |active: u8| Keyring { active: Some(MasterKey::new(&[active; 32])), ..Keyring::default() };
    let (mut store, mut leader) = (Store::new(), Member::new(true));
    for active in 1..=3 {
        leader.archiver.set_keyring(&keyring(active));
        leader.write_for(10, &mut store, true);
    }
    leader.flush(&mut store);
    let restore = |keyring, target| Archive::open(&store, HISTORY, &keyring).unwrap().restore(target);
    assert_eq!(restore(keyring(3), Target::Newest).unwrap().digest(), leader.state.digest());
    assert!(restore(keyring(1), Target::Revision(60)).is_ok());
    let needed = keyring(2).active.unwrap().id();
    let error = restore(keyring(1), Target::Newest).unwrap_err().to_string();
    assert!(error.contains(&format!("it needs key {needed}")), "{error}");
    assert!(restore(Keyring::default(), Target::Newest).unwrap_err().to_string().contains("no key was given"));
}

#[test]
fn a_rolled_back_cluster_adds_nothing_to_the_archive_even_after_a_restart() {
    let (mut store, _) = archived(30);
    let before = store.clone();
    let mut copy = Member::new(true);
    for number in 0..600 {
        copy.put(if number < 250 { "value" } else { "another history" });
        copy.tick_if(&mut store, |_| true);
    }
    assert!(matches!(copy.archiver.take_events()[..], [Event::Diverged(_)]));
    assert!(copy.backlog.lag(Instant::from_millis(copy.now_ms)).as_secs() >= 35);
    (copy.archiver, copy.backlog) = (Archiver::new(CONFIG, 5, Entropy::new([5; 32])), Backlog::new(BUFFER_BYTES));
    copy.write_for(30, &mut store, true);
    assert!(open(&store).problems()[0].what.starts_with("two clusters"));
    store.remove(&format!("{HISTORY}/log/diverged"));
    assert!(store == before);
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
