//! A standby of three members, which the tests feed as the server would (contract, section 1.8).

use detcd_core::StoreView;
use detcd_core::api::{Caller, ReadRequest, Request, Response, Status, read};
use detcd_core::backup::{BackupWriter, CatchUp, CatchUpError, seed_standby, users_of_backup, write_member};
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::{compare, lease_changes, trouble};
use detcd_core::state_machine::PLACEHOLDER_TTL_S;
use detcd_core::testing::cluster::{Cluster, snapshots_soon};
use detcd_core::types::{LeaseId, Term};

use crate::old_disks::put;

struct Pair {
    source: Cluster,
    standby: Cluster,
}

fn with_backup<T>(view: StoreView, work: impl FnOnce(&dyn Fn(u64, usize) -> Option<Vec<u8>>) -> T) -> T {
    let mut writer = BackupWriter::new(view, Term(2));
    let backup: Vec<u8> = std::iter::from_fn(|| writer.next_piece(1 << 20)).flatten().collect();
    work(&|offset, bytes| Some(backup.get(offset as usize..)?.get(..bytes)?.to_vec()))
}

fn leased(key: &'static str, lease: i64) -> Request {
    Request::Put(pb::PutRequest { key: key.into(), lease, ..Default::default() })
}

impl Pair {
    /// The seed has the key `seeded`, with the lease 1 of five seconds.
    fn new(version: Option<u64>) -> Pair {
        let mut source = Cluster::new(1, |_| {});
        source.leader();
        source.ask(0, Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 5 })).unwrap();
        source.ask(0, leased("seeded", 1)).unwrap();
        let mut standby = Cluster::unopened(3, |config| {
            snapshots_soon(config);
            config.version = version.unwrap_or(config.version);
        });
        for at in 0..3 {
            let config = standby.config(at).clone();
            let view = source.node(0).view();
            let seed = with_backup(view.clone(), |read| seed_standby(read, &config, view.cluster_id())).unwrap();
            write_member(&config, None, &seed.state.view(), &mut |action| Ok(standby.disk(at, action))).unwrap();
            standby.open(at);
        }
        standby.leader();
        standby.run_ms(2_000);
        Pair { source, standby }
    }

    fn view(&mut self) -> StoreView {
        let leader = self.standby.leader();
        self.standby.node(leader).view()
    }

    fn change(&mut self, change: StandbyChange) -> Result<(), Status> {
        let leader = self.standby.leader();
        let caller = std::mem::replace(&mut self.standby.caller, Caller::Member);
        let result = self.standby.ask(leader, Request::Standby(pb::StandbyRequest { change: Some(change) }));
        self.standby.caller = caller;
        result.map(drop)
    }

    /// Makes a revision in the source, and returns it.
    fn write(&mut self, request: Request) -> pb::SourceRevision {
        self.source.ask(0, request).unwrap();
        let view = self.source.node(0).view();
        let events = view.events_since(view.revision()).collect();
        pb::SourceRevision { revision: view.revision(), events, written_after_ms: 0 }
    }

    fn copy(&mut self, request: Request) {
        let revision = self.write(request);
        self.change(StandbyChange::Revision(revision)).unwrap();
    }

    fn compare(&mut self) -> Result<bool, String> {
        let request = ReadRequest::HashKv(pb::HashKvRequest { revision: 0 });
        let Ok(Response::HashKv(hash)) = read::execute(&self.source.node(0).view(), &request, Default::default())
        else {
            panic!("no hash");
        };
        compare(&self.view(), &hash).map(|compared| compared.is_equal)
    }

    fn compact_source(&mut self) {
        let revision = self.source.node(0).view().revision();
        self.source.ask(0, Request::Compact(pb::CompactionRequest { revision, physical: false })).unwrap();
    }

    /// Commits up to `count_max` of the smallest changes from a snapshot of the source.
    fn catch_up(&mut self, count_max: usize) -> Result<(), CatchUpError> {
        with_backup(self.source.node(0).view(), |read| {
            let mut plan = CatchUp::plan(read, &self.view())?;
            for _ in 0..count_max {
                let Some(changes) = plan.next_changes(read, 1)? else { break };
                changes.into_iter().for_each(|change| self.change(change).unwrap());
            }
            Ok(())
        })
    }

    fn point(&mut self) -> pb::TakeoverPoint {
        let view = self.view();
        pb::TakeoverPoint { takeover: view.standby().unwrap().takeover, revision: view.revision() }
    }
}

#[test]
fn a_standby_takes_each_revision_once_and_in_order_also_through_snapshots_and_restarts() {
    let mut pair = Pair::new(None);
    let follower = (pair.standby.leader() + 1) % 3;
    pair.standby.kill(follower);
    // Otherwise the end of its lease would be a revision.
    pair.copy(put("seeded"));
    (0..60).for_each(|number| pair.copy(put(&format!("k{}", number % 7))));
    let range = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let [first, second] = [put("a"), Request::DeleteRange(range)].map(|it| StandbyChange::Revision(pair.write(it)));
    assert!(pair.compare().is_err(), "a standby that is behind has passed a comparison");
    let results = [&second, &first, &first, &second].map(|change| pair.change(change.clone()));
    assert_eq!(results, [Err(Status::StandbyOutdated), Ok(()), Err(Status::StandbyOutdated), Ok(())]);
    assert_eq!(pair.compare(), Ok(true));
    (0..3).filter(|at| *at != follower).for_each(|at| pair.standby.kill(at));
    (0..3).for_each(|at| pair.standby.open(at));
    pair.standby.run_ms(5_000);
    let restored = pair.standby.node(follower).view();
    assert!(restored.standby().is_some() && restored.recompute_digest() == pair.view().digest());
}

#[test]
fn a_standby_refuses_what_only_its_source_can_serve_and_expires_no_lease() {
    let mut pair = Pair::new(None);
    let range = pb::RangeRequest { key: "seeded".into(), ..Default::default() };
    for request in [
        put("k"),
        Request::Range(range.clone()),
        Request::Compact(pb::CompactionRequest { revision: 2, physical: false }),
        Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }),
        Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 1 }),
        Request::RoleAdd(pb::AuthRoleAddRequest { name: "role".into() }),
    ] {
        assert_eq!(pair.standby.ask(0, request), Err(Status::Standby));
    }
    pair.standby.run_ms(20_000);
    let found = pair.standby.ask(0, Request::Range(pb::RangeRequest { serializable: true, ..range }));
    assert!(matches!(found, Ok(Response::Range(found)) if found.count == 1));
}

#[test]
fn an_altered_event_is_refused_or_changes_the_hash() {
    let mut pair = Pair::new(None);
    let mut altered = pair.write(put("seeded"));
    altered.events[0].kv.as_mut().unwrap().version += 1;
    assert_eq!(pair.change(StandbyChange::Revision(altered.clone())), Err(Status::StandbyDiverged));
    let kv = altered.events[0].kv.as_mut().unwrap();
    kv.version -= 1;
    kv.value = "altered".into();
    pair.change(StandbyChange::Revision(altered)).unwrap();
    assert_eq!(pair.compare(), Ok(false));
    pair.change(StandbyChange::Compared(pb::HashComparison { revision: 3, is_equal: false })).unwrap();
    let point = pair.point();
    assert_eq!(pair.change(StandbyChange::Drain(point)), Err(Status::StandbyOutdated));
    pair.source.ask(0, Request::Compact(pb::CompactionRequest { revision: 3, physical: false })).unwrap();
    assert!(pair.compare().is_err(), "hashes were compared across a compaction");
}

#[test]
fn a_lease_gets_its_ttl_from_the_source_and_ends_only_without_keys() {
    let mut pair = Pair::new(None);
    pair.source.ask(0, Request::LeaseGrant(pb::LeaseGrantRequest { id: 2, ttl: 900 })).unwrap();
    pair.copy(leased("k", 2));
    assert_eq!(pair.view().lease_ttl_s(LeaseId(2)), Some(PLACEHOLDER_TTL_S));
    let revocation = pair.write(Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }));
    let reported = [(LeaseId(1), None), (LeaseId(2), Some(900)), (LeaseId(3), Some(900))];
    let changes = lease_changes(&pair.view(), reported).remove(0);
    pair.change(StandbyChange::Leases(pb::SourceLeases { ended: vec![1], ..changes })).unwrap();
    let ttls = |view: StoreView| [1, 2, 3].map(|id| view.lease_ttl_s(LeaseId(id)));
    assert_eq!(ttls(pair.view()), [Some(5), Some(900), Some(900)]);
    assert_eq!(lease_changes(&pair.view(), reported), []);
    pair.change(StandbyChange::Revision(revocation)).unwrap();
    let changes = lease_changes(&pair.view(), reported).remove(0);
    pair.change(StandbyChange::Leases(changes)).unwrap();
    assert_eq!(ttls(pair.view()), [None, Some(900), Some(900)]);
}

#[test]
fn imported_users_replace_the_former_ones_and_never_go_back() {
    let mut pair = Pair::new(None);
    let mut change = |request| {
        pair.source.ask(0, request).unwrap();
        with_backup(pair.source.node(0).view(), users_of_backup).unwrap()
    };
    let add = |name: &str| Request::UserAdd(pb::AuthUserAddRequest { name: name.into(), ..Default::default() });
    let older = change(add("former"));
    change(add("later"));
    let newer = change(Request::UserDelete(pb::AuthUserDeleteRequest { name: "former".into() }));
    let results = [&older, &newer, &older].map(|users| pair.change(StandbyChange::Users(users.clone())));
    assert_eq!(results, [Ok(()), Ok(()), Err(Status::StandbyOutdated)]);
    let view = pair.view();
    assert!(view.auth().user("former").is_none() && view.auth().user("later").is_some());
    assert_eq!(view.auth().revision(), pair.source.node(0).view().auth().revision());
}

#[test]
fn only_the_current_takeover_promotes_and_only_if_nothing_has_followed_its_drain() {
    let mut pair = Pair::new(None);
    let first = pair.point();
    assert_eq!(pair.change(StandbyChange::Promote(first)), Err(Status::StandbyOutdated));
    pair.change(StandbyChange::Drain(first)).unwrap();
    let held = pair.standby.call(0, put("held"));
    pair.standby.run_ms(500);
    assert!(!pair.standby.answers.contains_key(&held));
    pair.change(StandbyChange::NextTakeover(())).unwrap();
    pair.standby.run_ms(500);
    assert_eq!(pair.standby.answers[&held], Err(Status::NotForwarded));
    assert_eq!(pair.change(StandbyChange::Drain(first)), Err(Status::StandbyOutdated));
    let second = pair.point();
    pair.change(StandbyChange::Drain(second)).unwrap();
    assert_eq!(pair.change(StandbyChange::Promote(first)), Err(Status::StandbyOutdated));
    pair.copy(put("through the fence"));
    for point in [second, pair.point()] {
        assert_eq!(pair.change(StandbyChange::Promote(point)), Err(Status::StandbyOutdated));
    }
}

#[test]
fn a_promotion_serves_the_held_calls_and_gives_each_lease_its_full_ttl() {
    let mut pair = Pair::new(None);
    pair.standby.run_ms(20_000);
    let point = pair.point();
    pair.change(StandbyChange::Drain(point)).unwrap();
    pair.standby.run_ms(200);
    let held = [0, 1, 2].map(|at| pair.standby.call(at, put("held")));
    pair.change(StandbyChange::Promote(point)).unwrap();
    pair.standby.run_ms(5_000);
    assert!(held.iter().all(|call| pair.standby.answers[call].is_ok()) && pair.view().lease_count() == 1);
    pair.standby.run_ms(2_000);
    assert_eq!(pair.view().lease_count(), 0);
    assert!(pair.view().takes_over() && !pair.source.node(0).view().takes_over());
    assert_eq!(pair.change(StandbyChange::NextTakeover(())), Err(Status::NotStandby));
}

#[test]
fn a_forced_promotion_bumps_the_revision_and_compacts_there() {
    let mut pair = Pair::new(None);
    pair.change(StandbyChange::Stop("the source is gone".into())).unwrap();
    let next = pair.write(put("k"));
    assert_eq!(pair.change(StandbyChange::Revision(next)), Err(Status::StandbyOutdated));
    pair.change(StandbyChange::Force(1_000)).unwrap();
    let view = pair.view();
    assert_eq!((view.revision(), view.compacted(), view.key_count()), (1_002, 1_002, 1));
    pair.standby.ask(0, put("k")).unwrap();
}

#[test]
fn no_entry_of_a_standby_is_proposed_before_cluster_version_7() {
    assert_eq!(Pair::new(Some(6)).change(StandbyChange::NextTakeover(())), Err(Status::NotCapable));
}

#[test]
fn a_standby_serves_nothing_in_the_middle_of_a_gap_and_crosses_it_also_from_a_later_snapshot() {
    let mut pair = Pair::new(None);
    (0..20).for_each(|number| pair.copy(put(&format!("old{number}"))));
    let after = pair.view().revision();
    let range = pb::DeleteRangeRequest { key: "old1".into(), range_end: "old2".into(), prev_kv: false };
    pair.write(Request::DeleteRange(range));
    (0..300).for_each(|number| _ = pair.write(put(&format!("{}{}", ["old", "new"][number % 2], number / 6))));
    pair.write(put("seeded"));
    pair.compact_source();
    pair.catch_up(20).unwrap();
    assert!(pair.view().is_seeding() && trouble(&pair.view()).is_some_and(|it| it.contains("SEEDING AGAIN")));
    let read = Request::Range(pb::RangeRequest { key: "old0".into(), serializable: true, ..Default::default() });
    assert_eq!(pair.standby.ask(0, read.clone()), Err(Status::Standby));
    let point = pair.point();
    for change in [StandbyChange::Force(1_000), StandbyChange::Drain(point)] {
        assert_eq!(pair.change(change), Err(Status::StandbyOutdated));
    }
    (0..3).for_each(|at| pair.standby.kill(at));
    (0..3).for_each(|at| pair.standby.open(at));
    pair.write(Request::DeleteRange(pb::DeleteRangeRequest { key: "new0".into(), ..Default::default() }));
    pair.compact_source();
    let until = pair.source.node(0).view().revision();
    pair.write(put("later"));
    pair.catch_up(usize::MAX).unwrap();
    let gap = pair.view().standby().unwrap().gap.clone().unwrap();
    assert_eq!((gap.after, gap.until, pair.compare()), (after, until, Ok(true)));
    assert!(pair.standby.ask(0, read).is_ok() && pair.view().lease(LeaseId(1)).is_none_or(|it| it.keys.is_empty()));
}

#[test]
fn a_source_that_has_lost_a_write_and_compacted_seeds_no_standby() {
    let mut pair = Pair::new(None);
    pair.copy(put("k"));
    let mut lost = pair.write(put("other"));
    let kv = lost.events[0].kv.as_mut().unwrap();
    kv.value = "only the standby has this".into();
    pair.change(StandbyChange::Revision(lost)).unwrap();
    (0..3).for_each(|_| _ = pair.write(put("k")));
    pair.compact_source();
    assert!(matches!(pair.catch_up(1), Err(CatchUpError::Stop(why)) if why.contains("went back")));
}

#[test]
fn a_standby_neither_seeds_again_nor_records_a_lapse_before_cluster_version_8() {
    let mut pair = Pair::new(Some(7));
    for change in [StandbyChange::Seed(Default::default()), StandbyChange::Lapse("it lags".into())] {
        assert_eq!(pair.change(change), Err(Status::NotCapable));
    }
}
