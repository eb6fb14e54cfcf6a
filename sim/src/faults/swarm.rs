//! Draws the fault templates of swarm runs.

use crate::machine::MachineId;
use crate::prng::{below, nth, permille};
use crate::scenario::kinds::Victim;
use crate::scenario::levels::Level;
use crate::scenario::{After, Count, Cue, FaultKind, FaultSpec, FaultTarget, Group, Span, When};

/// Draws the fault templates of a swarm run: several random kinds, each with its own rate and strength, and always one
/// that targets the leader.
pub(crate) fn mixed(draw: u64, nodes: u64) -> Vec<FaultSpec> {
    let kinds = 3 + below(nth(draw, 0), 5);
    let mut specs = vec![leader_fault(nth(draw, 1), nodes)];
    let mut pool = kinds_of(Level::Core);
    for n in 0..kinds {
        let pick = nth(draw, 10 + n);
        let kind = pool.swap_remove(usize::try_from(below(pick, pool.len() as u64)).expect("a short list"));
        let when = one_of(nth(pick, 1), &[None, None, None, None, Some(When::Election), Some(When::RareBranch)]);
        let when = if permille(nth(pick, 2), 60) { Some(When::Repair) } else { when };
        specs.push(FaultSpec { when, ..template(kind, nth(pick, 0)) });
    }
    if nodes >= 3 && permille(nth(draw, 4), 200) {
        specs.extend(quorum_flip(nth(draw, 5), None));
    }
    // Short outages test shutdown and recovery, and take little time from the other faults.
    if permille(nth(draw, 6), 600) {
        let kind = one_of(nth(draw, 8), &[FaultKind::Crash, FaultKind::Restart]);
        specs.push(FaultSpec { duration_ms: Some(Span::new(10, 200)), ..template(kind, nth(draw, 7)) });
    }
    specs
}

/// What the frequent faults of a regime aim at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aim {
    /// The leader, and each new one.
    Leader,
    /// A follower, which falls behind while it has clients.
    Follower,
    /// A write or an fsync in progress.
    Write,
    /// A request other than a plain read or write.
    Request,
    /// A branch that the members have not taken lately.
    RareState,
}

/// Draws the templates of a regime. An outage is over before anybody notices, forces an election, or outlasts the
/// members' longest waits.
pub(crate) fn aimed(aim: Aim, draw: u64, election_timeout_ms: u64) -> Vec<FaultSpec> {
    use FaultKind::{Crash, DiskStall, Isolate, OneWayCut, Pause, PowerLoss, Restart, SyncError, WriteError};
    let timeouts = |min, max| Span::new(min * election_timeout_ms, max * election_timeout_ms);
    let brief = Span::new(10, 200);
    let outage = |n: u64, kinds: &[FaultKind], group, when, durations: &[Span]| FaultSpec {
        when,
        per_minute: Some(Span::new(15, 40)),
        duration_ms: Some(one_of(nth(draw, 10 + n), durations)),
        ..FaultSpec::new(one_of(nth(draw, n), kinds), FaultTarget::one_of(group))
    };
    let stalls = [Crash, Isolate, DiskStall, Pause];
    let pair = |when| [0, 1].map(|n| outage(n, &stalls, Group::Any, Some(when), &[timeouts(1, 3), timeouts(6, 8)]));
    Vec::from(match aim {
        Aim::Leader => [
            outage(0, &[Crash, Isolate, OneWayCut, Restart, Restart], Group::Leader, None, &[brief, timeouts(1, 3)]),
            outage(1, &[Crash, Isolate], Group::Any, Some(When::Election), &[timeouts(1, 3), timeouts(2, 5)]),
        ],
        Aim::Follower => [0, 1].map(|n| outage(n, &[Isolate], Group::Follower, None, &[timeouts(1, 2)])),
        Aim::Write => [
            outage(0, &[Crash, PowerLoss], Group::Any, None, &[brief]),
            outage(1, &[Crash, SyncError, SyncError, WriteError], Group::Any, None, &[brief]),
        ],
        Aim::Request => pair(When::Request),
        Aim::RareState => pair(When::RareBranch),
    })
}

/// Returns the kinds from which a swarm of this level draws. The faults of memory, keys and value files have odds of
/// their own. No member has to survive a disk that ignores fsync, and a random `crash` includes the kills.
fn kinds_of(level: Level) -> Vec<FaultKind> {
    use FaultKind::{KeyChange, Kill, KillAtFsync, KillAtWrite, LowMemory, MemoryLimit, SyncIgnored};
    let is_drawn = |kind: &FaultKind| {
        !matches!(kind, LowMemory | MemoryLimit | KeyChange | SyncIgnored | Kill | KillAtWrite | KillAtFsync)
            && kind.victim() != Victim::Values
    };
    FaultKind::ALL.iter().copied().filter(|kind| level.supports(*kind)).filter(is_drawn).collect()
}

/// Draws the fault templates of a server-level run: some of any kind, and some that only this level has.
pub(crate) fn of_server_level(draw: u64, nodes: u64) -> Vec<FaultSpec> {
    let all = kinds_of(Level::Server);
    let mut own: Vec<FaultKind> = all.iter().copied().filter(|kind| !kind.is_of_core_level()).collect();
    own.extend([FaultKind::Restart, FaultKind::Restart, FaultKind::Crash]);
    let drawn = (0..3 + below(nth(draw, 0), 4)).map(|n| {
        let pick = nth(draw, 10 + n);
        template(one_of(pick, if n % 2 == 0 { &own } else { &all }), nth(pick, 0))
    });
    let mut specs: Vec<FaultSpec> = drawn.chain([leader_fault(nth(draw, 1), nodes)]).collect();
    specs.extend(permille(nth(draw, 2), 150).then(|| low_memory(nth(draw, 3))));
    specs.extend(permille(nth(draw, 4), 300).then(|| key_changes(nth(draw, 5))));
    specs
}

/// Draws the fault templates of a run with many membership changes. Most of the faults aim at those changes.
pub(crate) fn around_changes(draw: u64) -> Vec<FaultSpec> {
    use FaultKind::{Crash, DiskStall, Isolate, NoSpace, PowerLoss, Rot, RotTail, Wipe};
    let [restart, _] = first_and_last();
    let mut specs = vec![leader_fault(nth(draw, 1), 1), restart];
    let aimed = |kind, n: u64| {
        let when = [None, Some(When::MembershipChange), Some(When::MembershipChange), Some(When::Join)];
        FaultSpec { when: one_of(nth(draw, 10 + n), &when), ..template(kind, nth(draw, 20 + n)) }
    };
    specs.push(FaultSpec { per_minute: Some(Span::new(6, 20)), ..aimed(Crash, 0) });
    specs.push(aimed(one_of(nth(draw, 4), &[Crash, Isolate, PowerLoss, DiskStall, NoSpace]), 1));
    specs.push(aimed(one_of(nth(draw, 5), &[Crash, Rot, RotTail, Wipe]), 2));
    specs
}

/// Returns the templates of followers that are briefly low on memory after a join, and crash at membership changes.
pub(crate) fn around_promotions() -> [FaultSpec; 2] {
    let of_follower = |kind, when, duration_ms| FaultSpec {
        when: Some(when),
        per_minute: Some(Span::new(20, 40)),
        duration_ms: Some(duration_ms),
        ..FaultSpec::new(kind, FaultTarget::one_of(Group::Follower))
    };
    [
        of_follower(FaultKind::LowMemory, When::Join, Span::new(300, 1_500)),
        of_follower(FaultKind::Crash, When::MembershipChange, Span::new(1_000, 4_000)),
    ]
}

/// Draws the fault templates of a run that tests whether quorums intersect while members join and leave.
pub(crate) fn flips_at_changes(draw: u64) -> Vec<FaultSpec> {
    let when = if permille(nth(draw, 0), 750) { When::Join } else { When::MembershipChange };
    [&quorum_flip(nth(draw, 1), Some(when))[..], &first_and_last()].concat()
}

/// Draws the fault templates of a run in which followers are wiped. In most runs, the leader outlives their old
/// directories. In the others, an election takes place before the new ones are bound.
pub(crate) fn wipes(draw: u64) -> Vec<FaultSpec> {
    let at_ms = [0, 1, 2].map(|round| 4_000 + 7_500 * round + below(nth(draw, round), 2_000));
    let wipe = timed(FaultKind::Wipe, FaultTarget::one_of(Group::Follower), &at_ms, Span::new(10, 100));
    let election_ms = at_ms.map(|at_ms| at_ms + 200 + below(nth(draw, at_ms), 800));
    let election = timed(FaultKind::Crash, FaultTarget::one_of(Group::Leader), &election_ms, Span::new(500, 2_500));
    let other = template(one_of(nth(draw, 3), &kinds_of(Level::Core)), nth(draw, 4));
    // The old directories have then been started more often than the new ones.
    let reboot = timed(FaultKind::PowerLoss, FaultTarget::one_of(Group::Any), &[200], Span::new(50, 500));
    let mut specs = vec![reboot, wipe, other];
    specs.extend(permille(nth(draw, 5), 300).then_some(election));
    specs
}

/// Returns two short outages of the leader, at the beginning and at the end of the faults.
fn first_and_last() -> [FaultSpec; 2] {
    let outage = |(kind, at_ms)| timed(kind, FaultTarget::one_of(Group::Leader), &[at_ms], Span::new(100, 1_500));
    [(FaultKind::Restart, 200), (FaultKind::Crash, 28_500)].map(outage)
}

/// Draws the fault templates of a run in which several disks stay full for longer than the timeout of the `progress`
/// checker. The leader restarts before and after that.
pub(crate) fn held_full_disks(draw: u64) -> Vec<FaultSpec> {
    let all = FaultTarget::all_of;
    let all_but_one = FaultTarget { but: vec![Group::Machine(MachineId::at(0))], ..all(Group::Any) };
    let place = one_of(draw, &[all(Group::Follower), all(Group::Any), all_but_one]);
    first_and_last().into_iter().chain([timed(FaultKind::NoSpace, place, &[3_000], Span::fixed(25_200))]).collect()
}

/// Draws the fault templates of a run in which snapshots replace logs, and members crash soon after an installation.
///
/// A leader is isolated together with the clients, so that its uncommitted log outgrows that of its successor. Twice, a
/// member restarts with a corrupt disk that is also full.
pub(crate) fn around_snapshots(draw: u64, election_timeout_ms: u64) -> Vec<FaultSpec> {
    use FaultKind::{ClientCut, Crash, Isolate, NoSpace, OneWayCut, Rot, RotTail};
    let timeouts = |min, max| Some(Span::new(min * election_timeout_ms, max * election_timeout_ms));
    let along = |fault: &str, kind, place, duration_ms| FaultSpec {
        after: Some(After { fault: fault.into(), cue: Cue::Starts }),
        duration_ms,
        ..FaultSpec::new(kind, place)
    };
    let deposed = FaultSpec {
        name: Some("deposed".into()),
        per_minute: Some(Span::new(10, 16)),
        duration_ms: timeouts(2, 3),
        ..FaultSpec::new(one_of(nth(draw, 1), &[Isolate, Isolate, OneWayCut]), FaultTarget::one_of(Group::Leader))
    };
    let others = FaultTarget { count: Count::All, but: vec![Group::Named("deposed".into())], ..FaultTarget::default() };
    let crash = FaultSpec {
        when: Some(When::Snapshot),
        per_minute: Some(Span::new(40, 60)),
        duration_ms: Some(Span::new(10, 200)),
        ..FaultSpec::new(Crash, FaultTarget::one_of(Group::Follower))
    };
    let at_ms = [15_000 + below(nth(draw, 0), 5_000), 25_000];
    let corrupt = timed(one_of(draw, &[Rot, RotTail]), FaultTarget::default(), &at_ms, Span::new(10, 200));
    let full = along("corrupt", NoSpace, FaultTarget::one_of(Group::Named("corrupt".into())), timeouts(1, 2));
    let corrupt = FaultSpec { name: Some("corrupt".into()), ..corrupt };
    vec![deposed, along("deposed", ClientCut, others, timeouts(3, 4)), crash, corrupt, full]
}

/// Repeats each corruption of disks in the last two seconds of the faults, when it may cost the quorum.
pub(crate) fn corrupt_last(specs: &mut Vec<FaultSpec>, faults_ms: u64, draw: u64) {
    let at_ms = (faults_ms + below(draw, 1_500)).saturating_sub(2_000).min(faults_ms - 1);
    let fatal = specs.iter().map(|spec| spec.kind).filter(|kind| kind.damage().is_some() && *kind != FaultKind::Wipe);
    let last = Vec::from_iter(fatal.map(|kind| timed(kind, FaultTarget::default(), &[at_ms], Span::new(10, 500))));
    specs.extend(last);
}

/// Draws the template of members that are low on memory now and then.
pub(crate) fn low_memory(draw: u64) -> FaultSpec {
    FaultSpec { duration_ms: Some(Span::new(100, 3_000)), ..template(FaultKind::LowMemory, draw) }
}

/// Returns the template of a leader that is often low on memory, so also while it sends a snapshot.
pub(crate) fn low_leader() -> FaultSpec {
    FaultSpec {
        per_minute: Some(Span::new(20, 30)),
        duration_ms: Some(Span::new(500, 3_000)),
        ..FaultSpec::new(FaultKind::LowMemory, FaultTarget::one_of(Group::Leader))
    }
}

/// Draws the template of members that can hold the store, but not twice, for most of the run.
pub(crate) fn tight_memory(draw: u64) -> FaultSpec {
    let place = FaultTarget::all_of(Group::Any);
    let limit = timed(FaultKind::MemoryLimit, place, &[below(draw, 2_000)], Span::fixed(26_000));
    FaultSpec { strength: Some(Span::new(550, 780)), ..limit }
}

/// Draws the template of followers that are now and then too small for the store. Only learners may go unnoticed.
pub(crate) fn small_followers(draw: u64) -> FaultSpec {
    FaultSpec { place: FaultTarget::all_of(Group::Follower), ..template(FaultKind::MemoryLimit, draw) }
}

/// Draws the faults in value files. Values rot only if there is a rate for it.
pub(crate) fn of_value_files(draw: u64, rot_per_minute: Option<Span>) -> impl Iterator<Item = FaultSpec> {
    let rot = |rate| FaultSpec { per_minute: Some(rate), ..template(FaultKind::RotValue, nth(draw, 0)) };
    let read_errors = permille(nth(draw, 1), 400).then(|| template(FaultKind::ReadError, nth(draw, 2)));
    rot_per_minute.map(rot).into_iter().chain(read_errors)
}

/// Draws the template of key changes, from rare to so frequent that they overlap.
pub(crate) fn key_changes(draw: u64) -> FaultSpec {
    FaultSpec { per_minute: Some(Span::fixed(one_of(draw, &[4, 20, 120]))), ..template(FaultKind::KeyChange, draw) }
}

/// Draws the template of a restart of all members, one after the other.
pub(crate) fn rolling_restart(draw: u64) -> FaultSpec {
    let each = FaultTarget { count: Count::Each, ..FaultTarget::one_of(Group::Any) };
    timed(FaultKind::Restart, each, &[6_000 + below(nth(draw, 6), 6_000)], Span::new(100, 800))
}

/// Restarts all members one after the other, three times.
pub(crate) fn rolling_restarts(draw: u64) -> FaultSpec {
    let at_ms = [0, 1, 2].map(|round| 1_000 + 9_000 * round + below(nth(draw, round), 4_000));
    FaultSpec { at_ms: Some(at_ms.to_vec()), ..rolling_restart(draw) }
}

/// Tests that quorums intersect. A follower falls behind while the others commit. When it returns, the leader is lost
/// and another follower restarts, possibly with a damaged disk, so the next election depends on that one's vote.
fn quorum_flip(draw: u64, when: Option<When>) -> [FaultSpec; 3] {
    use FaultKind::{Crash, Isolate, RotTail, Wipe};
    let behind = FaultSpec {
        name: Some("behind".into()),
        when,
        per_minute: Some(Span::new(8, 16)),
        duration_ms: Some(Span::new(1_000, 4_000)),
        ..FaultSpec::new(Isolate, FaultTarget::one_of(Group::Follower))
    };
    let next = |kind, place, duration_ms| FaultSpec {
        after: Some(After { fault: "behind".into(), cue: Cue::Ends }),
        duration_ms: Some(duration_ms),
        ..FaultSpec::new(kind, place)
    };
    let pivot = FaultTarget { but: vec![Group::Named("behind".into())], ..FaultTarget::one_of(Group::Follower) };
    let pivot = next(one_of(nth(draw, 0), &[Crash, RotTail, Wipe, Wipe, Wipe]), pivot, Span::new(10, 300));
    let leader = FaultTarget::one_of(Group::Leader);
    [behind, pivot, next(one_of(nth(draw, 1), &[Crash, Isolate]), leader, Span::new(1_500, 4_000))]
}

/// Draws one of `choices`.
pub(crate) fn one_of<T: Clone>(draw: u64, choices: &[T]) -> T {
    choices[usize::try_from(below(draw, choices.len() as u64)).expect("a short list")].clone()
}

fn timed(kind: FaultKind, place: FaultTarget, at_ms: &[u64], duration_ms: Span) -> FaultSpec {
    FaultSpec { at_ms: Some(at_ms.to_vec()), duration_ms: Some(duration_ms), ..FaultSpec::new(kind, place) }
}

/// A partition that outlasts the timeout of the `progress` checker, with no concurrent fault that would suspend that
/// checker. The leader restarts before and after it.
pub(crate) fn held_partition(draw: u64, nodes: u64) -> Vec<FaultSpec> {
    let shapes = [FaultKind::Isolate, FaultKind::Split, FaultKind::OneWayCut, FaultKind::Bridge, FaultKind::Ring];
    // Among three members, a ring cuts no link, and a bridge often cuts none.
    let choice = if nodes < 4 { 3 } else { 5 };
    let shape = one_of(draw, &shapes[..choice]);
    let place = if below(nth(draw, 0), 4) == 0 { Group::Any } else { Group::Leader };
    first_and_last()
        .into_iter()
        .chain([timed(shape, FaultTarget::one_of(place), &[3_000], Span::fixed(25_200))])
        .collect()
}

/// Draws the template that every swarm run has: it strikes the leader twice, for long enough to force an election.
fn leader_fault(draw: u64, nodes: u64) -> FaultSpec {
    let kinds = [FaultKind::Crash, FaultKind::Pause, FaultKind::Isolate, FaultKind::DiskStall, FaultKind::Restart];
    // Below three members, the others cannot elect a leader, so only a crash is certain to start a new term.
    let kind = one_of(draw, if nodes < 3 { &kinds[..1] } else { &kinds });
    FaultSpec {
        at_ms: Some(vec![1_000 + below(nth(draw, 0), 4_000), 12_000 + below(nth(draw, 1), 4_000)]),
        duration_ms: Some(Span::new(3_000, 6_000)),
        ..FaultSpec::new(kind, FaultTarget::one_of(Group::Leader))
    }
}

/// Draws a template of this kind, with a rate, a target and the usual ranges of duration and strength.
pub(super) fn template(kind: FaultKind, draw: u64) -> FaultSpec {
    let (duration_ms, strength) = match kind {
        FaultKind::LateWakeups => (Span::new(500, 8_000), Some(Span::new(10, 2_000))),
        FaultKind::SlowMember => (Span::new(500, 8_000), Some(Span::new(100, 1_000 << below(nth(draw, 3), 7)))),
        FaultKind::SlowDisk => (Span::new(500, 10_000), Some(Span::new(2, 100))),
        FaultKind::ClockSkew => (Span::new(1_000, 20_000), Some(Span::new(1, 200))),
        FaultKind::ClockStep => (Span::fixed(0), Some(Span::new(1, 4_000))),
        FaultKind::Loss => (Span::new(200, 5_000), Some(Span::new(50, 600))),
        FaultKind::Delay => (Span::new(200, 5_000), Some(Span::new(10, 1_000))),
        FaultKind::SlowDns => (Span::new(1_000, 15_000), Some(Span::new(100, 10_000))),
        FaultKind::ConnectionReset
        | FaultKind::ConnectionStall
        | FaultKind::HalfClose
        | FaultKind::ConnectionVanish => (Span::new(100, 8_000), Some(Span::new(200, 1_000))),
        FaultKind::MemoryLimit => (Span::new(500, 3_000), Some(Span::new(800, 2_000))),
        FaultKind::ReadError => (Span::new(100, 4_000), Some(Span::new(20, 1_000))),
        FaultKind::PowerLoss => (Span::new(50, 2_000), None),
        FaultKind::Crash => (Span::new(10, 5_000), None),
        _ => (Span::new(100, 6_000), None),
    };
    // Most partitions are short; some are held for long, and some flap.
    let (duration_ms, flap_ms) = match (kind.cuts_links(), below(nth(draw, 2), 5)) {
        (true, 0) => (Span::new(6_000, 20_000), None),
        (true, 1) => (Span::new(2_000, 12_000), Some(Span::new(30, 1_500))),
        _ => (duration_ms, None),
    };
    let place = one_of(nth(draw, 0), &[Group::Any, Group::Leader, Group::Follower]);
    let is_of_all = matches!(kind, FaultKind::Loss | FaultKind::Delay | FaultKind::Ring);
    let place = if is_of_all { Group::Any } else { place };
    FaultSpec {
        per_minute: Some(Span::fixed(2 + below(nth(draw, 1), 9))),
        duration_ms: (!kind.is_instant()).then_some(duration_ms),
        strength,
        flap_ms,
        ..FaultSpec::new(kind, FaultTarget::one_of(place))
    }
}
