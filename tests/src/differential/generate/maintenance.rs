//! Generates Maintenance requests.

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::alarm_request::AlarmAction;

use super::kv;
use crate::differential::prng::Prng;
use crate::differential::world::World;

/// The member IDs for which alarms are raised. No member has them, but the servers do not check that.
const MEMBER_IDS: [u64; 4] = [1, 42, 1 << 63, u64::MAX];

/// A kind of alarm that does not exist.
const UNKNOWN_KIND: i32 = 9;

/// The number of steps between the deactivations of two alarms.
const STEPS_BETWEEN: u64 = 3;

/// The active alarms, by type and member ID.
#[derive(Debug)]
pub(super) struct Alarms {
    on: Vec<(pb::AlarmType, u64)>,
    /// The number of steps until the next alarm is deactivated.
    pub steps_left: u64,
}

impl Alarms {
    /// Draws NOSPACE alarms for one or two members, and sometimes a CORRUPT alarm with them.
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

    /// Draws a CORRUPT alarm, with which nearly all requests are rejected.
    pub fn of_corruption(prng: &mut Prng) -> Alarms {
        Alarms { on: vec![(pb::AlarmType::Corrupt, prng.pick(&MEMBER_IDS))], steps_left: 2 + prng.below(5) }
    }

    /// Returns the requests that activate the alarms and list them.
    pub fn activate(&self) -> Vec<Request> {
        let on = |(kind, member_id): &(pb::AlarmType, u64)| alarm(AlarmAction::Activate, *kind as i32, *member_id);
        let mut requests: Vec<Request> = self.on.iter().map(on).collect();
        let (kind, member_id) = self.on[0];
        requests.push(get(kind as i32, member_id));
        requests
    }

    /// Returns the requests that deactivate the last alarm, deactivate it again, and list the remaining ones.
    pub fn deactivate_one(&mut self) -> Vec<Request> {
        let (kind, member_id) = self.on.pop().expect("one is on");
        self.steps_left = STEPS_BETWEEN;
        let off = alarm(AlarmAction::Deactivate, kind as i32, member_id);
        vec![off.clone(), off, get(pb::AlarmType::None as i32, 0)]
    }

    /// Returns whether any of the alarms is still active.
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

/// Draws an alarm request that changes nothing: it activates an alarm of type NONE, deactivates an inactive one, or
/// lists alarms. A list ignores the member ID (contract, section 1.5).
pub(super) fn harmless_alarm(prng: &mut Prng) -> Request {
    let member_id = if prng.chance(50) { 0 } else { prng.pick(&MEMBER_IDS) };
    let none = pb::AlarmType::None as i32;
    match prng.below(10) {
        0 => alarm(AlarmAction::Activate, none, member_id),
        // Member 7 never has an alarm.
        1 => alarm(AlarmAction::Deactivate, prng.pick(&[none, 1, 2, UNKNOWN_KIND]), 7),
        2..=5 => get(none, member_id),
        _ => get(prng.pick(&[1, 1, 2, UNKNOWN_KIND]), member_id),
    }
}

/// Draws a `HashKV` request for any kind of revision. 0 means the current one.
pub(super) fn hash_kv(prng: &mut Prng, world: &World) -> Request {
    let compactions = &world.compactions;
    let revision = match prng.below(4) {
        0 => 0,
        1 if !compactions.is_empty() => prng.pick(compactions),
        _ => kv::revision(prng, world),
    };
    Request::HashKv(pb::HashKvRequest { revision })
}

/// Returns all kinds of downgrade requests except a valid `Enable`, which etcd would carry out.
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
