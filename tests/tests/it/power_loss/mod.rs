//! Tests the real binary on a disk that forgets. SIGKILL keeps the page cache, so it cannot show a missing fsync.
//!
//! An activity runs once under strace. Its system calls are played back on the simulator's disk, which loses power at
//! every fsync. The resulting states are written to the real disk, and the real binary must recover from them with all
//! that had been acknowledged.
//!
//! `DETCD_POWER_LOSS` is the number of states to try for each activity, besides the one that has lost the most. It
//! is 1 by default. Setting it adds two checks:
//!
//! - The activity is cut off during each kind of fsync, as by a kill, and the power fails after the restart. A process
//!   must not rely on what its predecessor left unsynced.
//! - Each kind of fsync is left out of the playback in turn, and recovery must then fail.

mod activities;
mod fsyncs;
mod playback;
mod session;
mod strace;
mod tree;

use std::collections::{BTreeMap, BTreeSet};

use detcd_tests::etcd;

use activities::Activity;
use fsyncs::{NEEDED, NOT_LEFT_OUT, NOT_NEEDED};
use playback::Playback;
use session::{Acknowledged, Event, Session};
use strace::Call;
use tree::Tree;

type State = (Acknowledged, Tree);

/// The events of one or more runs on a tree.
struct History {
    before: Tree,
    events: Vec<Event>,
    /// The power fails only from this event on.
    first_point: usize,
}

impl History {
    /// Ends the session's recording, and checks that its playback leaves what the real disk has.
    fn recorded(session: &mut Session) -> History {
        let (before, events) = session.finish_recording();
        let history = History { before, events, first_point: 0 };
        let (played, real) = (history.play(None, |_, _, _| ()).tree(), Tree::read(&session.root()));
        assert!(played == real, "the playback has\n{}but the real disk has\n{}", played.listing(), real.listing());
        history
    }

    /// Plays the events back without the fsyncs of `skipped`. Calls `visit` before each fsync returns, and at the end.
    fn play(&self, skipped: Option<&str>, mut visit: impl FnMut(usize, Acknowledged, &Playback)) -> Playback {
        let (mut playback, mut acknowledged) = (Playback::of(&self.before), Acknowledged::default());
        for (point, event) in self.events.iter().enumerate() {
            if matches!(event, Event::Call(Call::FsyncReturns { .. })) && point >= self.first_point {
                visit(point, acknowledged, &playback);
            }
            match event {
                Event::Call(Call::Fsync { site, .. }) if skipped == Some(site) => {}
                Event::Call(call) => playback.apply(call),
                Event::Acknowledged(now) => acknowledged = *now,
            }
        }
        visit(self.events.len(), acknowledged, &playback);
        playback
    }
}

fn states(histories: &[History], skipped: Option<&str>) -> BTreeSet<State> {
    let mut states = BTreeSet::new();
    for history in histories {
        history.play(skipped, |_, acknowledged, playback| {
            states.extend(playback.after_power_loss().map(|tree| (acknowledged, tree)));
        });
    }
    states
}

/// Returns up to `count` items, the last first, in an order in which every prefix is spread evenly.
fn sample<T>(items: impl IntoIterator<Item = T>, count: usize) -> Vec<T> {
    let items: Vec<T> = items.into_iter().collect();
    let mut numbered: Vec<(u32, T)> = (0..).zip(items.into_iter().rev()).collect();
    numbered.sort_by_key(|(number, _)| number.reverse_bits());
    numbered.into_iter().take(count).map(|(_, item)| item).collect()
}

fn restore(session: &mut Session, (acknowledged, tree): &State) {
    session.kill();
    tree.write(&session.root());
    session.acknowledged = *acknowledged;
}

fn recover(session: &mut Session, activity: &Activity, state: &State) -> Result<(), String> {
    (activity.recover)(session).map_err(|error| format!("{error}\nafter {:?}, with\n{}", state.0, state.1.listing()))
}

/// Records the restart after a kill during each kind of fsync in `whole`, which is the activity's history.
fn record_kills(session: &mut Session, activity: &Activity, whole: &History) -> Vec<History> {
    let mut kills = BTreeMap::new();
    whole.play(None, |point, acknowledged, playback| {
        if let Some(Event::Call(Call::FsyncReturns { site, .. })) = whole.events.get(point) {
            kills.entry(site).or_insert_with(|| (point, (acknowledged, playback.clone().tree())));
        }
    });
    let mut histories = Vec::new();
    for (point, state) in kills.into_values() {
        restore(session, &state);
        session.record();
        recover(session, activity, &state).unwrap_or_else(|error| panic!("after a kill: {error}"));
        let restart = History::recorded(session).events;
        // The fsyncs of the shutdown would hide what is missing.
        let last = restart.iter().rposition(|event| matches!(event, Event::Acknowledged(_))).expect("one comes first");
        let events = [&whole.events[..point], &restart[..=last]].concat();
        histories.push(History { before: whole.before.clone(), first_point: events.len(), events });
    }
    histories
}

fn first_failure(session: &mut Session, activity: &Activity, states: Vec<&State>) -> Option<String> {
    states.into_iter().find_map(|state| {
        restore(session, state);
        recover(session, activity, state).err()
    })
}

fn check(activity: &Activity) {
    if !strace::is_available() {
        return etcd::skipped("real members on a disk that forgets: strace is missing, or may not trace");
    }
    let count = std::env::var("DETCD_POWER_LOSS").ok().map(|count| count.parse().expect("a number"));
    let mut session = Session::new(activity.members);
    (activity.perform)(&mut session).unwrap_or_else(|error| panic!("without a fault: {error}"));
    let whole = History::recorded(&mut session);
    let mut histories = if count.is_some() { record_kills(&mut session, activity, &whole) } else { Vec::new() };
    histories.push(whole);
    let possible = states(&histories, None);
    let mut tried = sample(&possible, count.unwrap_or(1));
    // Also try the state with the fewest files among those that follow the last acknowledgement.
    let last = possible.iter().filter(|state| state.0 == tried[0].0);
    tried.extend(last.min_by_key(|(_, tree)| tree.0.len()));
    println!("{}: {} of {} states, {} kills", activity.name, tried.len(), possible.len(), histories.len() - 1);
    if let Some(error) = first_failure(&mut session, activity, tried) {
        panic!("after a power loss: {error}");
    }
    let mut sites = BTreeSet::new();
    for event in histories.iter().flat_map(|history| &history.events) {
        if let Event::Call(Call::Fsync { site, .. }) = event {
            sites.insert(&site[..]);
        }
    }
    let needed = NEEDED.iter().filter(|(name, _)| *name == activity.name).map(|(_, site)| *site);
    for site in needed.clone().filter(|site| !site.ends_with("no change")) {
        assert!(sites.contains(site), "there was no fsync of {site}");
    }
    if count.is_none() {
        return;
    }
    sites.retain(|site| NEEDED.iter().all(|(_, needed)| needed != site));
    sites.retain(|site| !NOT_NEEDED.iter().chain(NOT_LEFT_OUT).any(|part| site.contains(part)));
    assert!(sites.is_empty(), "add {sites:?} to fsyncs.rs");
    for site in needed {
        let without = states(&histories, Some(site));
        let failure = first_failure(&mut session, activity, sample(without.difference(&possible), usize::MAX));
        let failure = failure.unwrap_or_else(|| panic!("nothing fails without the fsync of {site}"));
        println!("{}: without the fsync of {site}: {}", activity.name, failure.lines().next().unwrap_or_default());
    }
}

#[test]
fn a_member_keeps_its_writes_through_bootstrap_checkpoints_and_a_restart() {
    check(&activities::CHECKPOINTS);
}

#[test]
fn a_member_keeps_a_large_write() {
    check(&activities::LARGE_WRITE);
}

#[test]
fn three_members_that_lose_power_together_keep_their_writes() {
    check(&activities::THREE_MEMBERS);
}

#[test]
fn a_member_with_a_wal_directory_keeps_its_writes() {
    check(&activities::WAL_DIR);
}

#[test]
fn a_member_keeps_a_wal_that_was_moved() {
    check(&activities::MOVED_WAL);
}

#[test]
fn a_member_keeps_its_generated_certificate() {
    check(&activities::AUTO_TLS);
}

#[test]
fn a_member_can_finish_joining() {
    check(&activities::JOIN);
}

#[test]
fn force_new_cluster_keeps_the_data_and_takes_effect_once() {
    check(&activities::FORCE_NEW_CLUSTER);
}

#[test]
fn a_start_without_force_new_cluster_rearms_it() {
    check(&activities::FORCE_NEW_CLUSTER_AGAIN);
}

#[test]
fn a_backup_that_verify_has_saved_restores() {
    check(&activities::SAVE);
}

#[test]
fn a_restore_is_all_or_nothing() {
    check(&activities::RESTORE);
}

#[test]
fn a_directory_that_etcdutl_restored_keeps_its_data() {
    if crate::backups::find_etcdutl("a power loss during the conversion of etcdutl's directory").is_some() {
        check(&activities::CONVERSION);
    }
}

#[test]
fn a_rotated_log_survives_its_compression() {
    check(&activities::LOG_COMPRESSION);
}
