//! The NOSPACE, NOMEMORY and CORRUPT alarms, which block writes until they are cleared (contract, section 1.5).

use im::OrdSet;

use super::put::Put;
use crate::config::MEMORY_ALARM_SINCE;
use crate::contract::{Request, Status, quota};
use crate::digest::Digest;
use crate::proto::etcdserverpb as pb;
use crate::types::{NodeId, Revision};

/// The member ID of a dispute has "2h" in ASCII, above the low bits of the holder's ID.
pub(crate) const DISPUTE_MARK: u64 = 0x3268;
pub(crate) const HOLDER_BITS: u32 = 48;

/// What the end of a dispute adds to the revision. The dropped history may have been restored many times.
pub(super) const DISPUTE_BUMP: Revision = 1_000_000_000_000;

/// An alarm's type and the member that it is raised for.
pub(crate) type Alarm = (i32, NodeId);

/// The set of active alarms.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms {
    on: OrdSet<Alarm>,
    contents: Digest,
}

impl pb::AlarmRequest {
    /// Returns whether the request activates NOMEMORY.
    pub(crate) fn raises_no_memory(&self) -> bool {
        self.action() == pb::alarm_request::AlarmAction::Activate && self.alarm() == pb::AlarmType::Nomemory
    }
}

impl Alarms {
    /// Activates an alarm. Does nothing if it is already active.
    pub(crate) fn activate(&mut self, alarm: Alarm) {
        if self.on.insert(alarm).is_none() {
            self.contents = self.contents.with(alarm_digest(alarm));
        }
    }

    /// Deactivates an alarm, and returns whether it was active.
    pub(crate) fn deactivate(&mut self, alarm: Alarm) -> bool {
        let was_on = self.on.remove(&alarm).is_some();
        if was_on {
            self.contents = self.contents.without(alarm_digest(alarm));
        }
        was_on
    }

    /// Returns whether this alarm is active.
    pub(crate) fn is_on(&self, alarm: Alarm) -> bool {
        self.on.contains(&alarm)
    }

    /// Whether any member has an alarm of this kind.
    pub(crate) fn any(&self, kind: pb::AlarmType) -> bool {
        let first = (i32::from(kind), NodeId(0));
        !self.on.is_empty() && self.on.range(first..=(first.0, NodeId(u64::MAX))).next().is_some()
    }

    /// Returns the active alarms, ordered by type and member.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Alarm> + '_ {
        self.on.iter().copied()
    }

    /// Executes an alarm request, and returns the alarms for its response.
    pub(crate) fn request(&mut self, request: &pb::AlarmRequest) -> Vec<pb::AlarmMember> {
        use pb::alarm_request::AlarmAction;
        let alarm = (request.alarm, NodeId(request.member_id));
        let is_reported = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => return self.list(request.alarm),
            Ok(AlarmAction::Activate) if request.alarm != i32::from(pb::AlarmType::None) => {
                self.activate(alarm);
                true
            }
            Ok(AlarmAction::Deactivate) => self.deactivate(alarm),
            // An unknown action does nothing, and neither does activating the type NONE.
            Ok(AlarmAction::Activate) | Err(_) => false,
        };
        if is_reported { vec![to_alarm_member(alarm)] } else { Vec::new() }
    }

    /// Lists the active alarms of one type, or all of them if `kind` is NONE.
    pub(crate) fn list(&self, kind: i32) -> Vec<pb::AlarmMember> {
        let all = kind == i32::from(pb::AlarmType::None);
        self.iter().filter(|alarm| all || alarm.0 == kind).map(to_alarm_member).collect()
    }

    /// Rejects an entry that an active alarm blocks. This is decided at apply time from the state and the entry alone,
    /// so every member rejects the same entries.
    pub(crate) fn admit(&self, entry: &pb::InternalRaftRequest) -> Result<(), Status> {
        if self.on.is_empty() {
            return Ok(());
        }
        // The requests that etcd rejects under a CORRUPT alarm. Alarms, members and users can still be changed, so that
        // the operator can repair the cluster.
        let is_clients = entry.put.is_some()
            || entry.delete_range.is_some()
            || entry.txn.is_some()
            || entry.compaction.is_some()
            || entry.lease_grant.is_some()
            || entry.lease_revoke.is_some()
            || entry.standby.as_ref().is_some_and(pb::StandbyRequest::changes_keys);
        self.admit_write(is_clients, Request::cost_bytes_of_entry(entry))
    }

    /// Rejects a put that an active alarm blocks.
    pub(crate) fn admit_put(&self, put: &Put<'_>) -> Result<(), Status> {
        if self.on.is_empty() {
            return Ok(());
        }
        self.admit_write(true, quota::of_put_bytes(put.key.len() + put.value.len()))
    }

    fn admit_write(&self, is_clients: bool, cost_bytes: i64) -> Result<(), Status> {
        if is_clients && self.any(pb::AlarmType::Corrupt) {
            return Err(Status::Corrupt);
        }
        if cost_bytes > 0 && self.any(pb::AlarmType::Nospace) {
            return Err(Status::NoSpace);
        }
        Ok(())
    }

    /// Rejects an entry that adds data while a NOMEMORY alarm is active. Before cluster `version` 5, a client could
    /// activate that type without any effect.
    pub(crate) fn check_memory(&self, version: u64, adds_data: impl FnOnce() -> bool) -> Result<(), Status> {
        let is_active = !self.on.is_empty() && version >= MEMORY_ALARM_SINCE && self.any(pb::AlarmType::Nomemory);
        if is_active && adds_data() { Err(Status::NoMemory) } else { Ok(()) }
    }

    pub(crate) fn digest(&self) -> Digest {
        self.contents
    }

    pub(crate) fn recompute_digest(&self) -> Digest {
        self.iter().fold(Digest::default(), |digest, alarm| digest.with(alarm_digest(alarm)))
    }
}

/// Returns whether an alarm with this type and member ID is a dispute between two histories.
pub(crate) fn is_dispute(kind: i32, member_id: u64) -> bool {
    kind == i32::from(pb::AlarmType::Corrupt) && member_id >> HOLDER_BITS == DISPUTE_MARK
}

fn to_alarm_member((alarm, NodeId(member_id)): Alarm) -> pb::AlarmMember {
    pb::AlarmMember { member_id, alarm }
}

fn alarm_digest((kind, node): Alarm) -> Digest {
    let mut bytes = [0u8; 16];
    bytes[0..4].copy_from_slice(b"alm1");
    bytes[4..8].copy_from_slice(&kind.to_le_bytes());
    bytes[8..16].copy_from_slice(&node.0.to_le_bytes());
    Digest::of(&bytes)
}
