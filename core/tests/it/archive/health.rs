//! A member vouches only for what can be restored, repairs what cannot, and makes few requests for that.

use std::cell::Cell;

use super::*;

fn breaks(member: &mut Member) -> usize {
    member.archiver.take_events().iter().filter(|event| matches!(event, Event::Broken(_))).count()
}

#[test]
fn a_lost_object_is_reported_once_and_a_base_follows_whether_the_cluster_is_busy_or_idle() {
    for (dir, from_end) in [("log", 0), ("log", 2), ("parts", 0), ("bases", 0)] {
        for busy_s in [0, 50] {
            let (mut store, mut leader) = running(120);
            leader.idle_for(5, &mut store);
            store.remove(names(&store, dir).iter().nth_back(from_end).unwrap());
            leader.write_for(busy_s, &mut store, true);
            leader.idle_for(if busy_s == 0 { 720 } else { 5 }, &mut store);
            assert_eq!(breaks(&mut leader), 1, "{dir} {from_end} {busy_s}");
            leader.assert_archived(&store, &Keyring::default());
        }
    }
}

#[test]
fn the_daily_read_through_finds_a_damaged_base_of_an_idle_cluster() {
    for dir in ["parts", "bases"] {
        let (mut store, mut leader) = running(120);
        leader.idle_for(200, &mut store);
        store.insert(names(&store, dir).pop().unwrap(), "rot".into());
        leader.now_ms += 24 * 3_600_000;
        leader.idle_for(5, &mut store);
        assert_eq!(breaks(&mut leader), 1);
        let mut archive = open(&store);
        assert_restores(&mut archive, leader.revision());
        assert_eq!(archive.problems(), []);
    }
}

#[test]
fn a_read_through_finds_a_damaged_segment() {
    let (mut store, mut leader) = running(20);
    store.insert(names(&store, "log").remove(2), "rot".into());
    leader.restart(false);
    leader.idle_for(5, &mut store);
    assert_eq!(breaks(&mut leader), 1);
    leader.assert_archived(&store, &Keyring::default());
}

#[test]
fn bases_back_off_while_the_store_keeps_losing_them() {
    let (mut store, mut leader) = running(10);
    leader.requests.clear();
    for _ in 0..36_000 {
        store.retain(|name, _| !name.contains("/bases/"));
        leader.now_ms += TICK_MS;
        leader.step(&mut store, |_| true);
    }
    let bases = leader.requests.iter().filter(|request| is_put(request, "bases")).count();
    assert!((5..=10).contains(&bases), "{bases}");
    assert_eq!((leader.archiver.health(), leader.archiver.restorable()), (Health::Broken, None));
    assert!(leader.lag().as_secs() > 3_000);
}

#[test]
fn without_the_permission_to_get_the_archive_is_unverified_until_it_is_granted() {
    let (mut store, mut leader) = running(0);
    (0..600).for_each(|_| leader.tick_if(&mut store, |request| !matches!(request, Request::Get { .. })));
    assert_eq!((leader.archiver.health(), leader.lag()), (Health::Unverified, Duration::ZERO));
    assert_eq!(breaks(&mut leader), 0);
    leader.idle_for(600, &mut store);
    leader.assert_archived(&store, &Keyring::default());
}

#[test]
fn the_lag_of_an_idle_member_grows_while_it_is_cut_off_from_its_cluster_or_its_store() {
    let (mut store, mut member) = running(5);
    member.idle_for(200, &mut store);
    (0..9_000).for_each(|_| member.tick_if(&mut store, |_| false));
    assert_eq!(member.archiver.health(), Health::Unreachable);
    assert!(member.lag().as_secs() > 60);
    member.idle_for(61, &mut store);
    member.assert_archived(&store, &Keyring::default());
    member.status = NodeStatus { role: Role::Follower, leader: NodeId(0), ..member.status };
    member.idle_for(70, &mut store);
    assert!(member.lag().as_secs() > 60);
}

#[test]
fn a_demand_is_met_at_once_and_only_after_the_base_was_read_back() {
    for is_leader in [true, false] {
        let mut store = Store::new();
        let mut member = Member::new(is_leader);
        member.write_for(21, &mut store, true);
        member.archiver.take_events();
        member.archiver.demand_base(Some(member.state.applied()));
        member.tick_if(&mut store, |_| true);
        let events = member.archiver.take_events();
        let [Event::BaseStored(_), Event::Verified, Event::DemandMet(base)] = events[..] else { panic!("{events:?}") };
        assert_eq!(base.revision, member.revision());
        member.assert_archived(&store, &Keyring::default());
    }
}

/// In 600 s of this load, release 0.3.0 made a put and three lists every four seconds.
#[test]
fn an_idle_member_makes_less_than_a_request_a_minute_and_a_busy_cluster_few_more_than_its_rounds() {
    let mut store = Store::new();
    let mut members = [true, false, false].map(Member::new);
    for member in &mut members {
        let config = ArchiveConfig { retention: Duration::from_hours(168), object_bytes: 4 << 20, ..CONFIG };
        member.archiver = Archiver::new(config, 0, Entropy::new([0; 32]));
    }
    for _ in 0..6_000 {
        members.iter_mut().for_each(|member| member.put("value"));
        members.iter_mut().for_each(|member| member.tick_if(&mut store, |_| true));
    }
    let count = |is_kind: fn(&&Request) -> bool| members.iter().flat_map(|it| &it.requests).filter(is_kind).count();
    let puts = count(|request| matches!(request, Request::Put { .. }));
    let lists = count(|request| matches!(request, Request::List { .. }));
    assert!(puts <= 160 && lists <= 750, "{puts} puts, {lists} lists");
    for member in &mut members {
        member.requests.clear();
        member.idle_for(2 * 3_600, &mut store);
        assert!((10..=80).contains(&member.requests.len()), "{}", member.requests.len());
    }
}

#[test]
fn retention_keeps_the_predecessor_of_a_damaged_base() {
    let (mut store, mut leader) = running(250);
    store.insert(names(&store, "bases").remove(1), "rot".into());
    leader.write_for(340, &mut store, true);
    assert_restores(&mut open(&store), 1_950);
    leader.write_for(100, &mut store, true);
    assert!(open(&store).spans()[0].bases[0].revision > 1_950);
}

#[test]
fn denied_deletions_delay_nothing_and_have_no_base_read_twice() {
    let (mut store, mut leader) = running(0);
    for _ in 0..7_000 {
        leader.put("value");
        leader.tick_if(&mut store, |request| !matches!(request, Request::Delete { .. }));
        assert!(leader.lag().as_secs() < 5);
    }
    leader.requests.retain(|request| matches!(request, Request::Get { name } if name.contains("/bases/")));
    assert!(leader.requests.len() > 1 && leader.requests.windows(2).all(|pair| pair[0] != pair[1]));
}

/// A store that fails so many gets of one object.
struct Rotten<'a>(&'a Store, &'a str, Cell<u32>);

impl Objects for Rotten<'_> {
    fn histories(&self) -> Vec<History> {
        self.0.histories()
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        self.0.list(dir)
    }

    fn fetch(&self, names: Vec<String>) -> detcd_core::archive::Fetched<'_> {
        Box::new(names.into_iter().map(|name| {
            let fails = name == self.1 && self.2.replace(self.2.get().saturating_sub(1)) > 0;
            if fails { Err("503".into()) } else { Ok(Ok(self.0[&name].clone())) }
        }))
    }
}

#[test]
fn a_restore_does_not_take_one_failed_get_for_damage() {
    let (store, revision) = archived(30);
    let newest = names(&store, "bases").pop().unwrap();
    let objects = Rotten(&store, &newest, Cell::new(1));
    let mut archive = Archive::open(&objects, HISTORY, &Keyring::default()).unwrap();
    assert_restores(&mut archive, revision);
    assert_eq!((objects.2.get(), archive.problems().len()), (0, 0));
}

#[test]
fn an_object_that_alone_keeps_failing_is_bypassed_by_a_restore_and_replaced_by_its_member() {
    let (mut store, mut leader) = running(120);
    leader.flush(&mut store);
    let rotten = names(&store, "bases").pop().unwrap();
    let objects = Rotten(&store, &rotten, Cell::new(u32::MAX));
    assert_restores(&mut Archive::open(&objects, HISTORY, &Keyring::default()).unwrap(), leader.revision());
    leader.restart(false);
    (0..300).for_each(|_| leader.tick_if(&mut store, |it| !matches!(it, Request::Get { name } if *name == rotten)));
    assert_eq!(breaks(&mut leader), 1);
    assert_ne!(names(&store, "bases").pop().unwrap(), rotten);
    leader.assert_archived(&store, &Keyring::default());
}

#[test]
fn a_follower_that_skips_a_lost_segment_does_not_report_later_revisions() {
    let mut store = Store::new();
    let mut leader = Member::new(true);
    let mut follower = Member::new(false);
    let mut write = |ticks: u64, follows: bool, store: &mut Store| {
        for _ in 0..ticks {
            leader.put("value");
            leader.tick_if(store, |_| true);
            if follows {
                follower.put("value");
                follower.tick_if(store, |request| !matches!(request, Request::Put { .. }));
            } else {
                // It gets a snapshot instead of the entry.
                follower.state = leader.state.clone();
                follower.with(|_, backlog, state| backlog.record(&Outputs::default(), state));
            }
        }
        follower.archiver.restorable().map(|point| point.revision)
    };
    let before = write(200, true, &mut store).expect("it has audited the archive");
    write(200, false, &mut store);
    let lost = names(&store, "log").into_iter().nth_back(1).expect("the leader has stored segments");
    store.remove(&lost);
    let after = write(100, true, &mut store);
    let restorable = open(&store).spans().last().expect("it has a base").last.revision;
    assert!(after.is_none_or(|revision| revision <= restorable), "{after:?} after {before}, of {restorable}");
}
