//! The rules of a takeover: its conditions, its fence, and how it continues after an interruption.
//!
//! The source and the standby never both accept writes, for three reasons:
//!
//! - Each run of the command commits a new takeover number on the standby, and then raises a fence with that number.
//! - The standby is promoted only under its current number, and only if it was drained behind that number's fence.
//! - A fence is lifted only if its number can no longer promote: the standby has committed a higher one, or the run
//!   that owns the number has not asked for the drain. The standby lifts such fences, too, because one may arrive late.

use std::time::Duration;

use crate::proto::etcdserverpb::{self as pb, AlarmType};
use crate::types::Revision;

/// The longest lag with which a takeover begins. The source is fenced for about that much longer.
pub const LAG_MAX: Duration = Duration::from_secs(1);

/// A fence needs this share of the source's quota to be free. In etcd 3.5, raising NOSPACE lifts the fence.
const QUOTA_FREE_PARTS: i64 = 20;

/// "tk" in ASCII, above the standby's ID and the takeover's number.
const FENCE_MARK: u64 = 0x746b;
const FIELD_BITS: u32 = 24;
const FIELD_MASK: u64 = (1 << FIELD_BITS) - 1;

/// The member ID of the CORRUPT alarm with which `detcd migrate` stops writes: "migrate" in ASCII.
pub const MIGRATION_FENCE_ID: u64 = 0x6d_6967_7261_7465;

/// A CORRUPT alarm in the source, for a member ID that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    standby: u64,
    takeover: u64,
}

impl Fence {
    /// Returns the fence of a takeover by the standby with this cluster incarnation ID.
    pub fn new(incarnation: u64, takeover: u64) -> Fence {
        Fence { standby: incarnation >> FIELD_BITS & FIELD_MASK, takeover: takeover & FIELD_MASK }
    }

    /// Returns the fence that an alarm is, if it is one.
    pub fn of(alarm: &pb::AlarmMember) -> Option<Fence> {
        let id = alarm.member_id;
        let is_fence = alarm.alarm() == AlarmType::Corrupt && id >> (2 * FIELD_BITS) == FENCE_MARK;
        is_fence.then(|| Fence::new(id, id))
    }

    /// Returns the member ID of the alarm.
    pub fn member_id(self) -> u64 {
        FENCE_MARK << (2 * FIELD_BITS) | self.standby << FIELD_BITS | self.takeover
    }

    /// Returns the fence of the same standby's next takeover.
    #[must_use]
    pub fn next(self) -> Fence {
        Fence { takeover: self.takeover + 1, ..self }
    }

    /// Returns whether `alarm` is the fence of an earlier takeover by the same standby.
    pub fn supersedes(self, alarm: &pb::AlarmMember) -> bool {
        Fence::of(alarm).is_some_and(|other| other.standby == self.standby && other.takeover < self.takeover)
    }

    /// Checks that the source has no alarm but this fence and earlier ones.
    ///
    /// # Errors
    /// Returns one line for the operator.
    pub fn check_alarms(self, alarms: &[pb::AlarmMember]) -> Result<(), String> {
        match alarms.iter().find(|alarm| !self.next().supersedes(alarm)) {
            None => Ok(()),
            Some(alarm) if Fence::of(alarm).is_some() => Err("another takeover has fenced the source".into()),
            Some(alarm) => {
                Err(format!("the source has the alarm {} of member {:x}", alarm.alarm().as_str_name(), alarm.member_id))
            }
        }
    }
}

/// What the command has found before it changes anything.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// The state of the standby.
    pub standby: &'a pb::StandbyState,
    /// Whether a member of the source has served a linearizable request.
    pub source_serves: bool,
    /// Whether the operator has given up the source.
    pub is_forced: bool,
}

/// Where a run of the command begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Check the conditions, and fence the source.
    Fence,
    /// An earlier run has drained the standby, and the source no longer serves. Stop what is left of it.
    StopSource,
    /// Promote without a fence.
    Force,
}

/// Decides where a run begins. A source that serves is fenced and drained again, in case its fence was lifted.
///
/// # Errors
/// Returns one line for the operator.
pub fn decide(evidence: &Evidence<'_>) -> Result<Start, &'static str> {
    match (evidence.source_serves, evidence.is_forced) {
        (true, true) => Err("--force: the source still serves; stop it, or take over without --force and lose nothing"),
        (true, false) => Ok(Start::Fence),
        (false, true) => Ok(Start::Force),
        (false, false) if evidence.standby.is_drained => Ok(Start::StopSource),
        (false, false) => Err("the source does not serve; start it, or give --force if it is lost"),
    }
}

/// What must hold before the source is fenced.
#[derive(Clone, Copy, Debug)]
pub struct Conditions<'a> {
    /// The state of the standby, just after a comparison.
    pub standby: &'a pb::StandbyState,
    /// Its revision.
    pub revision: Revision,
    /// Its alarms.
    pub alarms: &'a [pb::AlarmMember],
    /// How long it took to get the source's newest revision.
    pub lag: Duration,
    /// The status of each member of the source that has answered.
    pub source: &'a [pb::StatusResponse],
}

impl Conditions<'_> {
    /// Returns each unmet condition, as one line for the operator.
    pub fn unmet(&self) -> Vec<String> {
        let mut unmet = Vec::new();
        if !self.standby.stop_reason.is_empty() || self.standby.differs || self.standby.equal_revision == 0 {
            unmet.push(super::describe(self.standby, self.revision));
        }
        unmet.extend(self.alarms.iter().map(|it| format!("the standby has the alarm {}", it.alarm().as_str_name())));
        if self.lag >= LAG_MAX {
            unmet.push(format!("the standby lags by {} ms, and may by less than {LAG_MAX:?}", self.lag.as_millis()));
        }
        for status in self.source {
            let quota = status.db_size_quota;
            if quota > 0 && status.db_size > quota - quota / QUOTA_FREE_PARTS {
                let member = status.header.unwrap_or_default().member_id;
                unmet.push(format!("member {member:x} of the source has used {} of {quota} bytes", status.db_size));
            }
        }
        unmet
    }
}
