//! A store that refuses uploads for lack of space (`docs/reference/archive.md`, "Full store").

use super::*;

fn bytes_of(store: &Store) -> usize {
    store.values().map(Bytes::len).sum()
}

fn is_no_put(request: &Request) -> bool {
    !matches!(request, Request::Put { .. })
}

impl Member {
    /// Writes once per second to a store that holds at most `bytes_max`.
    fn write_within(&mut self, seconds: u64, store: &mut Store, bytes_max: usize) {
        for _ in 0..seconds {
            self.put("value");
            self.now_ms += 1_000;
            self.with(|archiver, _, state| archiver.expire(state));
            loop {
                let free_bytes = bytes_max - bytes_of(store);
                let fits = |request: &Request| !matches!(request, Request::Put { body, .. } if body.len() > free_bytes);
                if !self.step(store, fits) {
                    break;
                }
            }
        }
    }

    /// Writes once, and waits while the store serves only what `accepts` accepts.
    fn wait_if(&mut self, seconds: u64, store: &mut Store, accepts: impl Fn(&Request) -> bool) {
        self.put("value");
        (0..seconds * 1_000 / TICK_MS).for_each(|_| self.tick_if(store, &accepts));
    }
}

#[test]
fn archiving_resumes_once_objects_have_expired_also_after_a_restart() {
    for has_checkpoint in [None, Some(false), Some(true)] {
        let (mut store, mut leader) = running(350);
        let bases = names(&store, "bases");
        let bytes_max = bytes_of(&store);
        leader.write_within(30, &mut store, bytes_max);
        assert_eq!(leader.archiver.health(), Health::Unreachable);
        assert_eq!(names(&store, "bases"), bases, "none has expired");
        has_checkpoint.into_iter().for_each(|has_checkpoint| leader.restart(has_checkpoint));
        leader.write_within(300, &mut store, bytes_max);
        assert!(!store.contains_key(&bases[0]));
        assert_eq!(leader.archiver.health(), Health::Ok, "{has_checkpoint:?}");
        assert_restores(&mut open(&store), leader.archiver.restorable().unwrap().revision);
    }
}

#[test]
fn the_newest_two_bases_stay_however_long_uploads_fail() {
    let (mut store, mut leader) = running(350);
    let bases = names(&store, "bases");
    let revision = leader.archiver.restorable().unwrap().revision;
    leader.wait_if(1_000, &mut store, is_no_put);
    assert_eq!(names(&store, "bases"), bases[bases.len() - 2..]);
    assert_restores(&mut open(&store), revision);
}

/// The files of this store all have the same time.
#[test]
fn a_sole_member_counts_half_of_the_time_that_it_has_waited_and_no_jump() {
    let own = detcd_core::Member { id: NodeId(1), name: "m".into(), peer_urls: vec!["http://m:1".into()] };
    let mut sole = Member::among(HISTORY, true, &[own]);
    let mut store = Store::new();
    sole.write_for(350, &mut store, true);
    let bases = names(&store, "bases");
    sole.wait_if(50, &mut store, is_no_put);
    sole.now_ms += 3_600_000;
    sole.wait_if(700, &mut store, is_no_put);
    assert_eq!(names(&store, "bases"), bases);
    sole.wait_if(150, &mut store, is_no_put);
    assert_eq!(names(&store, "bases"), bases[bases.len() - 2..]);
}

#[test]
fn nothing_expires_if_the_base_that_stays_cannot_be_read_or_a_clone_has_written() {
    let (mut store, mut leader) = running(350);
    let before = store.clone();
    leader.wait_if(400, &mut store, |request| is_no_put(request) && !matches!(request, Request::Get { .. }));
    assert!(store == before);

    let (mut store, mut leader) = running(350);
    store.insert(format!("{HISTORY}/log/diverged"), Bytes::new());
    let before = store.clone();
    leader.archiver.set_keyring(&Keyring { active: Some(MasterKey::new(&[1; 32])), ..Keyring::default() });
    leader.wait_if(400, &mut store, is_no_put);
    assert!(store == before);
}

#[test]
fn the_parts_of_an_abandoned_base_are_deleted() {
    let mut store = Store::new();
    let mut leader = Member::new(true);
    (0..3_000).for_each(|_| leader.put("value"));
    let is_first_part = |request: &Request| matches!(request, Request::Put { name, .. } if name.ends_with("-000000"));
    let accepts = |request: &Request| !is_put(request, "parts") || is_first_part(request);
    leader.wait_if(30, &mut store, accepts);
    let parts = names(&store, "parts");
    assert_eq!(parts.len(), 1);
    leader.wait_if(60, &mut store, accepts);
    assert!(!store.contains_key(&parts[0]));
}
