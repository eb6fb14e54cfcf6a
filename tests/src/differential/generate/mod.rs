//! Generates the next request from the seed, the request's position, and the responses of both servers so far.

mod kv;
mod lease;
mod maintenance;
mod txn;
mod watch;

use std::collections::VecDeque;

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;

use self::maintenance::Alarms;
use super::prng::Prng;
use super::step::Step;
use super::world::World;

/// Draws the steps of a run.
#[derive(Debug)]
pub(super) struct Generator {
    seed: u64,
    position: u64,
    /// The follow-up steps of one that was drawn earlier.
    planned: VecDeque<Step>,
    /// The active alarms.
    alarms: Option<Alarms>,
    /// The entries of [`DUE`] that are still to come.
    due: VecDeque<(u64, Kind)>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Range,
    Chunks,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Lease,
    Watch,
    Expiry,
    Fragments,
    Oversize,
    HashKv,
    Alarm,
    SpaceAlarms,
    CorruptionAlarm,
    Defragment,
    Downgrade,
}

const KINDS: [(u64, Kind); 16] = [
    (2_700, Kind::Range),
    (100, Kind::Chunks),
    (2_200, Kind::Put),
    (600, Kind::DeleteRange),
    (2_600, Kind::Txn),
    (120, Kind::Compact),
    (1_200, Kind::Lease),
    (400, Kind::Watch),
    (400, Kind::HashKv),
    (60, Kind::Alarm),
    (40, Kind::SpaceAlarms),
    (3, Kind::CorruptionAlarm),
    // These take seconds, so they are rare, and a run begins with one of each.
    (2, Kind::Expiry),
    (2, Kind::Fragments),
    (2, Kind::Oversize),
    (2, Kind::Defragment),
];

/// The weights of the kinds of steps while an alarm is active: mostly writes.
const ALARMED_KINDS: [(u64, Kind); 8] = [
    (15, Kind::Range),
    (20, Kind::Put),
    (12, Kind::DeleteRange),
    (25, Kind::Txn),
    (3, Kind::Compact),
    (15, Kind::Lease),
    (4, Kind::HashKv),
    (6, Kind::Alarm),
];

/// The rare kinds of steps that every run includes, each with its earliest position.
const DUE: [(u64, Kind); 7] = [
    (500, Kind::Expiry),
    (700, Kind::Fragments),
    (750, Kind::Oversize),
    (760, Kind::SpaceAlarms),
    (770, Kind::CorruptionAlarm),
    (780, Kind::Defragment),
    (785, Kind::Downgrade),
];

impl Generator {
    /// Creates the generator for the run with this seed.
    pub fn new(seed: u64) -> Generator {
        let (planned, due) = (VecDeque::new(), VecDeque::from(DUE));
        Generator { seed, position: 0, planned, alarms: None, due }
    }

    /// Draws the next step.
    pub fn next(&mut self, world: &World) -> Step {
        self.position += 1;
        if let Some(step) = self.planned.pop_front() {
            return step;
        }
        let prng = &mut Prng::new(self.seed, self.position);
        let kind = match self.alarms.take() {
            Some(mut alarms) if alarms.steps_left == 0 => {
                let calls = alarms.deactivate_one();
                self.alarms = alarms.are_on().then_some(alarms);
                return self.plan_calls(calls);
            }
            Some(mut alarms) => {
                alarms.steps_left -= 1;
                self.alarms = Some(alarms);
                prng.weighted(&ALARMED_KINDS)
            }
            None => self.due().unwrap_or_else(|| prng.weighted(&KINDS)),
        };
        self.draw(kind, prng, world)
    }

    /// Removes and returns the next entry of [`DUE`], if its position has been reached.
    fn due(&mut self) -> Option<Kind> {
        let (_, kind) = self.due.pop_front_if(|(from, _)| *from <= self.position)?;
        Some(kind)
    }

    fn draw(&mut self, kind: Kind, prng: &mut Prng, world: &World) -> Step {
        match kind {
            Kind::Range => Step::Call(Request::Range(kv::range(prng, world))),
            Kind::Chunks => Step::Chunks(kv::chunks(prng, world)),
            Kind::Put => Step::Call(Request::Put(kv::put(prng, world))),
            Kind::DeleteRange => Step::Call(Request::DeleteRange(kv::delete_range(prng))),
            Kind::Txn => Step::Call(Request::Txn(txn::txn(prng, world))),
            Kind::Compact => Step::Call(Request::Compact(kv::compaction(prng, world))),
            Kind::Lease => self.plan(lease::lease(prng, world)),
            Kind::Watch => watch::watch(prng, world),
            Kind::Expiry => self.plan(lease::expiry(prng, world)),
            Kind::Fragments => self.plan(watch::fragments()),
            Kind::Oversize => self.plan(kv::oversize()),
            Kind::HashKv => Step::Call(maintenance::hash_kv(prng, world)),
            Kind::Alarm => Step::Call(maintenance::harmless_alarm(prng)),
            Kind::SpaceAlarms => self.alarm(Alarms::of_space(prng)),
            Kind::CorruptionAlarm => self.alarm(Alarms::of_corruption(prng)),
            Kind::Defragment => Step::Call(Request::Defragment(pb::DefragmentRequest {})),
            Kind::Downgrade => self.plan_calls(maintenance::downgrades()),
        }
    }

    /// Activates `alarms`. They are deactivated a few steps later.
    fn alarm(&mut self, alarms: Alarms) -> Step {
        let first = self.plan_calls(alarms.activate());
        self.alarms = Some(alarms);
        first
    }

    fn plan_calls(&mut self, requests: Vec<Request>) -> Step {
        self.plan(requests.into_iter().map(Step::Call).collect())
    }

    /// Queues `steps`, and returns the first of them.
    fn plan(&mut self, steps: Vec<Step>) -> Step {
        self.planned.extend(steps);
        self.planned.pop_front().expect("a plan has a step")
    }
}

/// Draws a key from a set so small that most requests find an existing one. The set includes extreme keys.
fn key(prng: &mut Prng) -> Bytes {
    const ODD: [&[u8]; 6] = [b"\0", b"a", b"b/\0", b"z\xff", b"\xff", b"\xff\xff"];
    if prng.chance(15) {
        return Bytes::from_static(prng.pick(&ODD));
    }
    let folder = prng.pick(b"abc");
    Bytes::from(vec![folder, b'/', b'0' + u8::try_from(prng.below(7)).expect("a digit")])
}

/// Returns a range with so few keys that etcd sorts them stably.
fn few_keys() -> (Bytes, Bytes) {
    (Bytes::from_static(b"a/0"), Bytes::from_static(b"a/9"))
}

/// Draws a `key` and `range_end` in any of the forms of the contract (section 1.1).
fn key_range(prng: &mut Prng) -> (Bytes, Bytes) {
    let start = key(prng);
    let open = Bytes::from_static(b"\0");
    match prng.below(10) {
        0..=2 => (start, Bytes::new()),
        3..=4 => {
            let other = key(prng);
            if start <= other { (start, other) } else { (other, start) }
        }
        5..=6 => {
            let prefix = prng.pick(&[&b"a"[..], b"b/", b"c", b"\xff", b"z"]);
            (Bytes::from_static(prefix), end_of_prefix(prefix))
        }
        7 => (start, open),
        8 => (open.clone(), open),
        // This range is usually empty.
        _ => (start, key(prng)),
    }
}

/// The end of the range of all keys that begin with `prefix`.
fn end_of_prefix(prefix: &[u8]) -> Bytes {
    let kept = prefix.iter().rposition(|byte| *byte != 0xff).map_or(0, |place| place + 1);
    let mut end = prefix[..kept].to_vec();
    match end.last_mut() {
        Some(last) => *last += 1,
        None => end.push(0),
    }
    Bytes::from(end)
}

/// A value; equal ones are common, so that sorts have ties.
fn value(prng: &mut Prng) -> Bytes {
    match prng.below(10) {
        0 => Bytes::new(),
        1..=6 => Bytes::from(vec![b'v', b'0' + u8::try_from(prng.below(10)).expect("a digit")]),
        _ => Bytes::from(vec![b'w'; usize::try_from(prng.below(200)).expect("small")]),
    }
}

/// Draws a lease ID, usually of a lease that exists.
fn lease_of(prng: &mut Prng, world: &World) -> i64 {
    let ids: Vec<i64> = world.leases.keys().copied().collect();
    if ids.is_empty() || prng.chance(5) { prng.pick(&[7_777, -7_777]) } else { prng.pick(&ids) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(seed: u64, count: usize) -> Vec<Step> {
        let mut generator = Generator::new(seed);
        let world = World::new();
        (0..count).map(|_| generator.next(&world)).collect()
    }

    #[test]
    fn a_seed_draws_the_same_steps_again_and_another_one_others() {
        assert_eq!(steps(1, 300), steps(1, 300));
        assert_ne!(steps(1, 300), steps(2, 300));
        assert_eq!(steps(1, 300)[..200], steps(1, 200)[..]);
    }

    #[test]
    fn each_slow_kind_of_step_occurs_once_early() {
        let steps = steps(1, 800);
        assert!(steps.iter().any(|step| matches!(step, Step::AwaitExpiry { .. })));
        let long = |step: &Step| matches!(step, Step::Call(Request::Put(put)) if put.key.starts_with(b"long/"));
        assert!(steps.iter().any(long));
    }

    #[test]
    fn every_activated_alarm_is_deactivated() {
        let mut on = std::collections::BTreeMap::new();
        let mut most = 0;
        for step in steps(1, 20_000) {
            let Step::Call(Request::Alarm(pb::AlarmRequest { action, member_id, alarm })) = step else { continue };
            match action {
                1 if alarm != 0 => drop(on.insert((alarm, member_id), ())),
                2 => drop(on.remove(&(alarm, member_id))),
                _ => {}
            }
            most = most.max(on.len());
        }
        assert_eq!(most, 3, "at times those of two members, and of both kinds");
        assert!(on.len() <= 3, "the last ones may still be on, and no more: {on:?}");
    }

    #[test]
    fn a_prefix_ends_before_the_next_key_of_its_length() {
        assert_eq!(end_of_prefix(b"a/"), Bytes::from_static(b"a0"));
        assert_eq!(end_of_prefix(b"a\xff"), Bytes::from_static(b"b"));
        assert_eq!(end_of_prefix(b"\xff"), Bytes::from_static(b"\0"), "no key is behind them");
    }
}
