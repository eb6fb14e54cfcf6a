//! One key opens the archive, or a member says that it does not.

use std::cell::Cell;

use super::*;

/// The first is active.
fn keyring(keys: &[u8]) -> Keyring {
    let mut keys = keys.iter().map(|byte| MasterKey::new(&[*byte; 32]));
    Keyring { active: keys.next(), previous: keys.collect(), ..Keyring::default() }
}

fn restore(store: &Store, key: u8, target: Target) -> Result<Revision, ReadError> {
    Archive::open(store, HISTORY, &keyring(&[key])).unwrap().restore(target).map(|view| view.revision())
}

#[test]
fn the_newest_key_opens_what_former_keys_encrypted_and_not_the_reverse() {
    let (mut store, mut leader) = running(0);
    for active in 1..=3 {
        leader.archiver.set_keyring(&keyring(&[active]));
        leader.write_for(10, &mut store, true);
    }
    leader.flush(&mut store);
    leader.assert_archived(&store, &keyring(&[3]));
    assert_eq!([1, 3].map(|key| restore(&store, key, Target::Revision(60))), [Ok(60), Ok(60)]);
    let needed = keyring(&[3]).active.unwrap().id();
    let error = restore(&store, 1, Target::Newest).unwrap_err().to_string();
    assert!(error.contains(&format!("it needs key {needed}")), "{error}");
    assert!(open(&store).restore(Target::Newest).unwrap_err().to_string().contains("no key was given"));
}

#[test]
fn a_member_with_another_key_vouches_for_nothing_until_it_has_its_own_base() {
    let (mut store, _, mut follower) = with_follower(&[2]);
    follower.status.role = Role::Leader;
    follower.write_for(5, &mut store, true);
    follower.idle_for(5, &mut store);
    follower.assert_archived(&store, &keyring(&[2]));
}

/// Returns a store, a leader with key 1, and a follower that lacks it.
fn with_follower(own: &[u8]) -> (Store, Member, Member) {
    let (mut store, mut leader) = running(0);
    let mut follower = Member::new(false);
    leader.archiver.set_keyring(&keyring(&[1]));
    follower.archiver.set_keyring(&keyring(own));
    for _ in 0..20 {
        [&mut leader, &mut follower].into_iter().for_each(|member| member.write_for(1, &mut store, true));
    }
    assert_eq!((follower.archiver.health(), follower.archiver.restorable()), (Health::WrongKey, None));
    assert_eq!(follower.archiver.take_events(), [Event::WrongKey(keyring(&[1]).active.unwrap().id())]);
    (store, leader, follower)
}

#[test]
fn a_follower_with_a_wrong_key_stores_nothing_when_it_stops() {
    for own in [&[2][..], &[]] {
        let (mut store, _, mut follower) = with_follower(own);
        let before = store.clone();
        follower.put("value");
        follower.flush(&mut store);
        assert!(store == before);
    }
}

#[test]
fn plaintext_follows_an_encrypted_run_only_after_a_member_with_a_key_has_turned_encryption_off() {
    // The longer time overflows the backlog.
    for seconds in [20, 200] {
        let (mut store, mut former, mut keyless) = with_follower(&[]);
        let before = store.clone();
        keyless.status.role = Role::Leader;
        keyless.write_for(seconds, &mut store, true);
        assert!(store == before && keyless.archiver.health() == Health::WrongKey);
        former.archiver.set_keyring(&Keyring { active: None, ..keyring(&[0, 1]) });
        former.tick_if(&mut store, |request| !is_put(request, "log"));
        keyless.idle_for(30, &mut store);
        keyless.assert_archived(&store, &Keyring::default());
    }
}

#[test]
fn a_follower_with_a_key_does_not_vouch_for_segments_that_it_cannot_open() {
    let (mut store, mut leader) = running(0);
    leader.archiver.set_keyring(&keyring(&[1]));
    leader.write_for(10, &mut store, true);
    leader.flush(&mut store);
    // As if release 0.3.0 had continued a run of key 2.
    let [actual, declared] = [1, 2].map(|key| keyring(&[key]).active.unwrap().id().to_string());
    let mut store = store.into_iter().map(|(name, body)| (name.replace(&actual, &declared), body)).collect();
    for (ticks_without_gets, seconds) in [(0, 5), (50, 900)] {
        let mut follower = Member::new(false);
        follower.archiver.set_keyring(&keyring(&[2]));
        (0..100).for_each(|_| follower.put("value"));
        (0..ticks_without_gets).for_each(|_| follower.tick_if(&mut store, |it| !matches!(it, Request::Get { .. })));
        follower.idle_for(seconds, &mut store);
        assert_eq!(follower.archiver.health(), Health::Broken);
    }
}

#[test]
fn a_key_change_opens_earlier_histories_through_their_own_links_or_a_later_history() {
    for is_read_only in [false, true] {
        let (mut store, mut first) = running(0);
        first.archiver.set_keyring(&keyring(&[1]));
        first.write_for(10, &mut store, true);
        let mut restored = Member::of(History { incarnation: 10, ..HISTORY }, true);
        restored.archiver.set_keyring(&keyring(&[2, 1]));
        let is_earlier = |name: &str| name.starts_with(&HISTORY.to_string());
        restored
            .tick_if(&mut store, |it| !(is_read_only && matches!(it, Request::Put { name, .. } if is_earlier(name))));
        restored.assert_archived(&store, &keyring(&[2]));
        store.retain(|name, _| is_read_only || is_earlier(name));
        assert_eq!(restore(&store, 2, Target::Revision(50)), Ok(50));
    }
}

#[test]
fn a_member_with_a_key_does_not_call_a_log_ok_that_declares_none() {
    let (mut store, _) = archived(10);
    let mut follower = Member::new(false);
    follower.archiver.set_keyring(&keyring(&[1]));
    (0..100).for_each(|_| follower.put("value"));
    follower.idle_for(1, &mut store);
    assert_eq!(follower.archiver.health(), Health::Unverified);
}

#[test]
fn a_member_without_a_key_says_so_after_a_restart_and_begins_no_branch() {
    let (mut store, _, mut keyless) = with_follower(&[]);
    keyless.put("value");
    keyless.restart(true);
    keyless.idle_for(5, &mut store);
    assert_eq!(keyless.archiver.health(), Health::WrongKey);
    store.insert(format!("{HISTORY}/log/closed"), Bytes::new());
    keyless.status.role = Role::Leader;
    keyless.write_for(30, &mut store, true);
    assert_eq!((store.histories(), keyless.archiver.health()), (vec![HISTORY], Health::WrongKey));
}

/// A store that counts its gets.
struct Counting<'a>(&'a Store, Cell<usize>);

impl Objects for Counting<'_> {
    fn histories(&self) -> Vec<History> {
        self.0.histories()
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        self.0.list(dir)
    }

    fn fetch(&self, names: Vec<String>) -> detcd_core::archive::Fetched<'_> {
        Box::new(self.0.fetch(names).inspect(|_| self.1.set(self.1.get() + 1)))
    }
}

#[test]
fn a_missing_key_is_named_after_few_gets_with_a_revision_that_restores_without_it() {
    let (mut store, mut leader) = running(0);
    for (active, seconds) in [(1, 10), (2, 300)] {
        leader.archiver.set_keyring(&keyring(&[active]));
        leader.write_for(seconds, &mut store, true);
    }
    assert!(names(&store, "log").len() > 70);
    for given in [&[][..], &[1], &[3]] {
        let counting = Counting(&store, Cell::new(0));
        let open = || Archive::open(&counting, HISTORY, &keyring(given)).unwrap();
        for target in [Target::Newest, Target::Revision(1_500), Target::Time(50_000)] {
            let Err(ReadError::Unavailable { why, last }) = open().restore(target) else { panic!("{target:?}") };
            assert!(why.contains(" key "), "{why}");
            assert!(counting.1.take() < 20, "{given:?} {target:?}");
            assert_eq!(last.is_some(), given == [1]);
            assert!(last.is_none_or(|last| restore(&store, 1, Target::Revision(last)) == Ok(last)));
        }
        assert_eq!(open().restore(Target::Time(5_000)).is_ok(), given == [1]);
        assert!(counting.1.take() < 30, "{given:?}");
        let mut archive = open();
        archive.verify().unwrap();
        assert!(counting.1.take() < 25, "{given:?}");
        assert!(!archive.problems().is_empty() && archive.problems().iter().all(|it| archive.is_locked(it)));
    }
}
