//! Generates Maintenance requests.

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::alarm_request::AlarmAction;

use super::kv;
use crate::differential::prng::Prng;
use crate::differential::world::World;

/// Whose alarms are put on and off. No member has such an id, but nobody asks whose it is.
const MEMBER_IDS: [u64; 4] = [1, 42, 1 << 63, u64::MAX];

/// A kind of alarm that does not exist.
const UNKNOWN_KIND: i32 = 9;

/// How many steps are taken between two alarms that go off.
const STEPS_BETWEEN: u64 = 3;

/// Alarms that are on for a while: who has which.
#[derive(Debug)]
pub(super) struct Alarms {
    on: Vec<(pb::AlarmType, u64)>,
    /// How many steps are still taken while they are on.
    pub steps_left: u64,
}

impl Alarms {
    /// Alarms of the kind that refuses what needs space, of one or two members; sometimes with one of the other kind.
    pub fn of_space(prng: &mut Prng) -> Alarms {
        let first = prng.pick(&MEMBER_IDS);
        let second = prng.pick(&MEMBER_IDS);
        let mut on = vec![(pb::AlarmType::Nospace, first)];
        if first != second && prng.chance(40) {
            on.push((pb::AlarmType::Nospace, second));
        }
        if prng.chance(20) {
            on.push((pb::AlarmType::Corrupt, second));
        }
        Alarms { on, steps_left: 4 + prng.below(12) }
    }

    /// An alarm of the kind that refuses nearly everything.
    pub fn of_corruption(prng: &mut Prng) -> Alarms {
        Alarms { on: vec![(pb::AlarmType::Corrupt, prng.pick(&MEMBER_IDS))], steps_left: 2 + prng.below(5) }
    }

    /// Puts them on, and lists them.
    pub fn activate(&self) -> Vec<Request> {
        let on = |(kind, member_id): &(pb::AlarmType, u64)| alarm(AlarmAction::Activate, *kind as i32, *member_id);
        let mut requests: Vec<Request> = self.on.iter().map(on).collect();
        let (kind, member_id) = self.on[0];
        requests.push(get(kind as i32, member_id));
        requests
    }

    /// Puts the last one off, and once more, though it is off already, and lists what is left.
    pub fn deactivate_one(&mut self) -> Vec<Request> {
        let (kind, member_id) = self.on.pop().expect("one is on");
        self.steps_left = STEPS_BETWEEN;
        let off = alarm(AlarmAction::Deactivate, kind as i32, member_id);
        vec![off.clone(), off, get(pb::AlarmType::None as i32, 0)]
    }

    /// Whether any of them is still on.
    pub fn are_on(&self) -> bool {
        !self.on.is_empty()
    }
}

fn alarm(action: AlarmAction, alarm: i32, member_id: u64) -> Request {
    Request::Alarm(pb::AlarmRequest { action: action as i32, member_id, alarm })
}

fn get(kind: i32, member_id: u64) -> Request {
    alarm(AlarmAction::Get, kind, member_id)
}

/// A list of alarms, of one kind or of all, with or without a member, who does not matter (contract, section 1.5); or
/// what changes nothing: an alarm of no kind that goes on, and one that is off and goes off.
pub(super) fn harmless_alarm(prng: &mut Prng) -> Request {
    let member_id = if prng.chance(50) { 0 } else { prng.pick(&MEMBER_IDS) };
    let none = pb::AlarmType::None as i32;
    match prng.below(10) {
        0 => alarm(AlarmAction::Activate, none, member_id),
        // No member of these ids ever has an alarm.
        1 => alarm(AlarmAction::Deactivate, prng.pick(&[none, 1, 2, UNKNOWN_KIND]), 7),
        2..=5 => get(none, member_id),
        _ => get(prng.pick(&[1, 1, 2, UNKNOWN_KIND]), member_id),
    }
}

/// A hash of the history up to a revision of any standing; 0 is now.
pub(super) fn hash_kv(prng: &mut Prng, world: &World) -> Request {
    let compactions = &world.compactions;
    let revision = match prng.below(4) {
        0 => 0,
        1 if !compactions.is_empty() => prng.pick(compactions),
        _ => kv::revision(prng, world),
    };
    Request::HashKv(pb::HashKvRequest { revision })
}

/// All that may be asked about downgrades but for one that is begun: etcd would do it.
pub(super) fn downgrades() -> Vec<Request> {
    use pb::downgrade_request::DowngradeAction::{Cancel, Enable, Validate};
    let asked =
        |action, version: &str| Request::Downgrade(pb::DowngradeRequest { action, version: version.to_owned() });
    let versions = ["3.6", "3.6.0", "3.6.5-rc.1+linux", "3.7", "3.5", "4.6", "3", "", "v3.6", "3.6-rc", "3.6.0.0"];
    let mut requests: Vec<Request> = versions.iter().map(|version| asked(Validate as i32, version)).collect();
    requests.extend([
        asked(Enable as i32, "3.5"),
        asked(Enable as i32, "3"),
        asked(Cancel as i32, ""),
        asked(7, "3.6"),
    ]);
    requests
}
