//! The `alarms` checker: requests that an alarm forbids fail while it is active, and only then.
//!
//! An alarm is a pair of a type and a member. Rules (contract, section 1.5 Alarm, NOSPACE, CORRUPT):
//! * An alarm is active from some point during an operation that activates it until some point during one that
//!   deactivates it. An operation with an indeterminate outcome may take effect at any later time.
//! * While any `NOSPACE` alarm is active, no request that contains a put or a lease grant succeeds, whichever branch a
//!   transaction takes. While any `CORRUPT` alarm is active, no client write succeeds.
//! * No request is rejected because of an alarm while no alarm of that type can be active, or because of a full disk in
//!   a run without full disks.
//! * After such a rejection, the alarm list contains an alarm of that type, unless it may have been deactivated since.
//! * The alarm list contains exactly the active alarms of the requested type. A member that reaches its quota activates
//!   its own alarm. In a simulation, no request is rejected for NOSPACE before a store has come near its quota.
//! * `NOMEMORY` is listed, and requests that add data are rejected for it, only if a member may be low on memory. An
//!   entry that is applied while it is active stores no value and grants no lease.
//!
//! In a simulation, `applied` takes the state of each alarm from the stores, and `resources` checks each refusal for a
//! full disk or low memory at its member. `peaks` checks what a snapshot takes of the memory.

// `alarms` requires: 1.5 Alarm; 1.5 NOSPACE; 1.5 NOMEMORY; 1.5 Full disk; 1.5 CORRUPT; 2 ResourceExhausted; 2 DataLoss
// `alarms` requires: 7 Disk space is reserved
// `alarms` forbids: 1.5 Alarm; 1.5 NOSPACE; 1.5 NOMEMORY; 1.5 Full disk; 1.5 CORRUPT; 2 ResourceExhausted; 2 DataLoss
// `alarms` forbids: 2 Other errors mean no effect

mod applied;
mod disk_space;
mod peaks;
mod quota;
mod resources;

use detcd_core::api::{Request, Response, Status};
use detcd_core::in_order::InOrder;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{LogIndex, NodeId, Revision};
use detcd_core::{Note, StoreView};
use pb::alarm_request::AlarmAction;
use pb::request_op::Request as Op;
use prost::Message as _;

pub(super) use self::disk_space::DELETION_BYTES_MAX;
use self::quota::QuotaUse;
pub(super) use self::quota::{LEASE_BYTES, PUT_BYTES, put_bytes};
use self::resources::Resources;
use super::cluster_model::ClusterModel;
use super::model::Causes;
use super::{CheckConfig, Detail, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Violation};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome};
use crate::members::Members;
use crate::observe::{Observation, Observed};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "alarms";

const NOSPACE: i32 = pb::AlarmType::Nospace as i32;
const NOMEMORY: i32 = pb::AlarmType::Nomemory as i32;
const CORRUPT: i32 = pb::AlarmType::Corrupt as i32;

/// The type of an alarm, and the ID of its member.
type Alarm = (i32, u64);

/// What a request needs of a member's disk and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    Nothing,
    /// A log entry that frees space, for which the WAL has a reserve.
    Relief,
    /// Any other log entry that adds no keys or leases.
    Entry,
    Data,
}

impl Demand {
    fn of(request: &Request) -> Demand {
        match request {
            Request::DeleteRange(_) | Request::Compact(_) | Request::LeaseRevoke(_) => Demand::Relief,
            _ if is_costly(request) => Demand::Data,
            Request::Txn(_) if !is_write(request) => Demand::Nothing,
            Request::Txn(txn) if txn.encoded_len() as u64 <= DELETION_BYTES_MAX / 4 => Demand::Relief,
            _ if request.is_write() => Demand::Entry,
            _ => Demand::Nothing,
        }
    }
}

/// The activations, or the deactivations, of one alarm: how many are open or have an unknown outcome, and when the last
/// one ended.
#[derive(Clone, Copy, Debug, Default)]
struct Changes {
    open: u64,
    last_end: Option<Nanos>,
    /// In a simulation: which of them have been applied, and when the last one was.
    causes: Causes,
    applied_at: Option<Nanos>,
}

impl Changes {
    /// Whether none of them can have had its effect at `since` or later.
    fn quiet_since(self, since: Nanos) -> bool {
        self.open == 0 && self.last_end.is_none_or(|end| end < since)
    }
}

/// What is known of an alarm.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// A time since which it has certainly been active.
    on_since: Option<Nanos>,
    /// A time since which it has certainly been inactive.
    off_since: Option<Nanos>,
    activations: Changes,
    deactivations: Changes,
}

impl Known {
    fn changes(&mut self, activates: bool) -> &mut Changes {
        if activates { &mut self.activations } else { &mut self.deactivations }
    }

    /// Records that it was active at some time between `since` and `now`.
    fn was_on(&mut self, since: Nanos, now: Nanos) {
        if self.deactivations.quiet_since(since) {
            self.on_since.get_or_insert(now);
        }
    }

    /// Records that it was inactive at some time between `since` and `now`.
    fn was_off(&mut self, since: Nanos, now: Nanos) {
        if self.activations.quiet_since(since) {
            self.off_since.get_or_insert(now);
        }
    }
}

/// An operation that is under way.
#[derive(Debug)]
struct Open {
    invoked: Nanos,
    /// Its request, if it is an alarm request.
    alarm: Option<Box<pb::AlarmRequest>>,
    /// It is a client's write.
    is_write: bool,
    /// It may add to the store.
    is_costly: bool,
}

impl Open {
    /// Returns `None` for a request that no alarm affects.
    fn new(invoked: Nanos, request: &Request) -> Option<Open> {
        let is_write = is_write(request);
        let alarm = match request {
            Request::Alarm(alarm) => Some(Box::new(*alarm)),
            _ if is_write => None,
            _ => return None,
        };
        Some(Open { invoked, alarm, is_write, is_costly: is_costly(request) })
    }

    /// Returns the alarm that it changes, and whether it activates it.
    fn change(&self) -> Option<(Alarm, bool)> {
        self.alarm.as_deref().and_then(change)
    }
}

/// Checks alarms and the requests that they forbid.
pub type Alarms = Standalone<AlarmsCheck>;

#[derive(Debug)]
pub struct AlarmsCheck {
    is_simulated: bool,
    /// Whether members may raise NOSPACE by themselves.
    has_quota: bool,
    /// `None` in a recorded history, and if no member may raise it.
    quota_use: Option<QuotaUse>,
    /// `None` unless a disk may be full, or a member low on memory.
    resources: Option<Resources>,
    has_full_disks: bool,
    has_low_memory: bool,
    /// The newest applied index of any member, and the revision there if `NOMEMORY` is active.
    newest: (LogIndex, Option<Revision>),
    members: Members,
    open: InOrder<Open, OpId>,
    /// The alarms that any request or response has named. All others are inactive.
    alarms: SortedMap<Alarm, Known>,
    /// For each type, a time since which some member's alarm has been active, because a write was rejected for it.
    refused_since: SortedMap<i32, Nanos>,
    excuses: Excuses,
}

impl FromConfig for AlarmsCheck {
    fn new(config: &CheckConfig) -> AlarmsCheck {
        AlarmsCheck {
            is_simulated: config.is_simulated(),
            has_quota: config.has_quota,
            quota_use: config.simulation.quota_bytes_min.map(QuotaUse::new),
            resources: (config.has_full_disks || config.has_low_memory).then(|| Resources::new(config)),
            has_full_disks: config.has_full_disks,
            has_low_memory: config.has_low_memory,
            newest: (LogIndex(0), None),
            members: config.members.clone(),
            open: InOrder::default(),
            alarms: SortedMap::new(),
            refused_since: SortedMap::new(),
            excuses: Excuses::default(),
        }
    }
}

impl AlarmsCheck {
    fn known(&mut self, alarm: Alarm) -> &mut Known {
        let clears_itself = alarm.0 == NOMEMORY && self.has_low_memory;
        let raises_itself = clears_itself || alarm.0 == NOSPACE && self.has_quota;
        let is_off = !raises_itself || self.is_followed(alarm);
        self.alarms.entry(alarm).or_insert_with(|| Known {
            off_since: is_off.then_some(0),
            activations: Changes { open: u64::from(raises_itself), ..Changes::default() },
            deactivations: Changes { open: u64::from(clears_itself), ..Changes::default() },
            ..Known::default()
        })
    }

    /// Checks the first step that applies an entry. Within a step of several entries, the alarm may have changed.
    fn stepped(&mut self, now: Nanos, notes: &[Note], view: &StoreView, cluster: &ClusterModel) -> Result<(), Finding> {
        self.quota_use.iter_mut().for_each(|quota| quota.record_store(notes, view));
        let applied = view.applied();
        if applied <= self.newest.0 {
            return Ok(());
        }
        if self.is_simulated {
            self.follow(now, applied.0 - self.newest.0.0, view, cluster)?;
            self.quota_use.iter_mut().for_each(|quota| quota.record_newest(view));
        }
        let is_active = self.has_low_memory && view.alarms().iter().any(|alarm| alarm.alarm == NOMEMORY);
        let (before, revision) = std::mem::replace(&mut self.newest, (applied, is_active.then(|| view.revision())));
        let Some(revision) = revision.filter(|_| applied == before.next()) else { return Ok(()) };
        let stores = view.revision() > revision
            && view.records_between(revision + 1, view.revision()).iter().any(|record| !record.is_tombstone());
        if stores || notes.iter().any(|note| matches!(note, Note::LeaseGranted { index, .. } if *index == applied)) {
            return Err(finding!("entry {applied} added data although NOMEMORY was active").about(applied));
        }
        Ok(())
    }

    fn take(&mut self, now: Nanos, event: &HistoryEvent) -> Result<(), Finding> {
        match event {
            HistoryEvent::Invoke { op, request, .. } => {
                self.quota_use.iter_mut().for_each(|quota| quota.record_request(request));
                let Some(open) = Open::new(now, request) else { return Ok(()) };
                if let Some((alarm, activates)) = open.change() {
                    let (is_followed, known) = (self.is_followed(alarm), self.known(alarm));
                    known.changes(activates).open += 1;
                    known.changes(activates).causes.invoked();
                    (if activates { &mut known.off_since } else { &mut known.on_since }).take_if(|_| !is_followed);
                    if !activates {
                        self.refused_since.remove(&alarm.0);
                    }
                }
                self.open.insert(*op, open);
                Ok(())
            }
            HistoryEvent::Return { op, outcome } => {
                let Some(open) = self.open.remove(*op) else {
                    return match outcome {
                        Outcome::Failed(status @ (Status::NoSpace | Status::NoMemory | Status::Corrupt)) => {
                            Err(finding!("a request fails with \"{status}\"")
                                .but(Source::History, "no alarm forbids such a request"))
                        }
                        _ => Ok(()),
                    };
                };
                match outcome {
                    Outcome::Ok(response) => self.succeeded(now, op.0, &open, response),
                    Outcome::Failed(status) => self.failed(now, &open, *status),
                    // A change may still take effect, so it stays open.
                    Outcome::Unknown => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    fn succeeded(&mut self, now: Nanos, op: u64, open: &Open, response: &Response) -> Result<(), Finding> {
        if let Some((alarm, activates)) = open.change() {
            self.check_change(open.invoked, alarm, activates, true)?;
            self.changed(now, open.invoked, alarm, activates);
        } else if let (Some(request), Response::Alarm(response)) = (&open.alarm, response) {
            return self.listed(now, open.invoked, request.alarm, &response.alarms);
        }
        for (kind, forbids) in [(NOSPACE, open.is_costly), (CORRUPT, open.is_write)] {
            let since = |known: &Known| known.on_since.is_some_and(|since| since <= open.invoked);
            let on = self.alarms.iter().find(|(alarm, known)| alarm.0 == kind && since(known));
            if let Some((alarm, _)) = on.filter(|_| forbids) {
                let alarm = show(*alarm, &self.members);
                return Err(finding!("operation {op} succeeded")
                    .although(Source::History, format!("the alarm {alarm} was active throughout"))
                    .about(OpId(op)));
            }
        }
        Ok(())
    }

    fn changed(&mut self, now: Nanos, invoked: Nanos, alarm: Alarm, activates: bool) {
        let known = self.known(alarm);
        let changes = known.changes(activates);
        changes.open -= 1;
        changes.last_end = Some(now);
        if activates {
            known.was_on(invoked, now);
        } else {
            known.was_off(invoked, now);
        }
    }

    fn listed(&mut self, now: Nanos, invoked: Nanos, kind: i32, list: &[pb::AlarmMember]) -> Result<(), Finding> {
        let returned: Vec<Alarm> = list.iter().map(|alarm| (alarm.alarm, alarm.member_id)).collect();
        let lacks = |of: &i32| (kind == 0 || kind == *of) && returned.iter().all(|alarm| alarm.0 != *of);
        let mut refused = self.refused_since.iter().filter(|(_, since)| **since <= invoked);
        if let Some((of, _)) = refused.find(|(of, _)| lacks(of)) {
            return Err(finding!("an alarm list has no {}", kind_name(*of))
                .although(Source::History, "a write was already refused because of it"));
        }
        for alarm in &returned {
            if kind != 0 && alarm.0 != kind {
                return Err(finding!("an alarm list of another kind has {}", show(*alarm, &self.members)));
            }
            let known = self.known(*alarm);
            if known.off_since.is_some_and(|since| since <= invoked) {
                return Err(finding!(
                    "an alarm list has {}, which was inactive throughout",
                    show(*alarm, &self.members)
                ));
            }
            known.was_on(invoked, now);
        }
        let missing = |alarm: &Alarm| (kind == 0 || alarm.0 == kind) && !returned.contains(alarm);
        for (alarm, known) in self.alarms.iter_mut().filter(|(alarm, _)| missing(alarm)) {
            if known.on_since.is_some_and(|since| since <= invoked) {
                return Err(finding!(
                    "an alarm list lacks {}, which was active throughout",
                    show(*alarm, &self.members)
                ));
            }
            known.was_off(invoked, now);
        }
        Ok(())
    }

    fn failed(&mut self, now: Nanos, open: &Open, status: Status) -> Result<(), Finding> {
        if let Some((alarm, activates)) = open.change() {
            // The change had no effect, and is no longer open.
            self.check_change(open.invoked, alarm, activates, false)?;
            let changes = self.known(alarm).changes(activates);
            changes.open -= 1;
            changes.last_end = Some(now);
        }
        let (kind, may_be) = match status {
            Status::NoSpace | Status::NoMemory if !open.is_costly => {
                return Err(
                    finding!("a request fails with \"{status}\"").but(Source::History, "the request adds no data")
                );
            }
            Status::DiskFull if self.has_full_disks => return Ok(()),
            Status::DiskFull => {
                return Err(finding!("a request fails with \"{status}\"").but(Source::Faults, "no disk was full"));
            }
            Status::NoMemory if self.has_low_memory => return Ok(()),
            Status::NoMemory => {
                return Err(
                    finding!("a request fails with \"{status}\"").but(Source::Faults, "no member was low on memory")
                );
            }
            Status::NoSpace => (NOSPACE, open.is_costly),
            Status::Corrupt => (CORRUPT, open.is_write),
            _ => return Ok(()),
        };
        if may_be {
            self.refused_for(kind, open.invoked, now);
        }
        if kind == NOSPACE && self.has_quota {
            let is_for_memory = self.resources.as_ref().is_some_and(|it| it.may_have_raised_nospace);
            if !is_for_memory && self.quota_use.as_ref().is_some_and(|quota| !quota.may_have_alarm()) {
                return Err(finding!("a request fails with \"{status}\"")
                    .but(Source::History, "no store has come near its quota"));
            }
            if !self.is_simulated {
                return Ok(());
            }
        }
        let may_be_on = |known: &Known| known.off_since.is_none_or(|since| since > open.invoked);
        if may_be && self.alarms.iter().any(|(alarm, known)| alarm.0 == kind && may_be_on(known)) {
            return Ok(());
        }
        Err(finding!("a request fails with \"{status}\"").but(Source::History, "no alarm forbade the operation"))
    }

    /// Records the rejection of an operation that was invoked at `since`. An alarm of that type was active, and still
    /// is unless one may have been deactivated.
    fn refused_for(&mut self, kind: i32, since: Nanos, now: Nanos) {
        let mut of_kind = self.alarms.iter().filter(|(alarm, _)| alarm.0 == kind);
        if of_kind.all(|(_, known)| known.deactivations.quiet_since(since)) {
            self.refused_since.entry(kind).or_insert(now);
        }
    }
}

/// Returns the name of an alarm type.
fn kind_name(kind: i32) -> &'static str {
    pb::AlarmType::try_from(kind).map_or("an unknown alarm", |kind| kind.as_str_name())
}

/// Returns the alarm that a request changes, and whether it activates it.
fn change(request: &pb::AlarmRequest) -> Option<(Alarm, bool)> {
    let alarm = (request.alarm, request.member_id);
    match request.action() {
        AlarmAction::Get => None,
        AlarmAction::Activate => (request.alarm != 0).then_some((alarm, true)),
        AlarmAction::Deactivate => Some((alarm, false)),
    }
}

/// Returns whether `request` is a client's write. A transaction with only ranges is not.
fn is_write(request: &Request) -> bool {
    match request {
        Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Compact(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_) => true,
        Request::Txn(txn) => {
            txn.success.iter().chain(&txn.failure).any(|op| !matches!(op.request, Some(Op::RequestRange(_))))
        }
        _ => false,
    }
}

/// Whether it may add to the store.
fn is_costly(request: &Request) -> bool {
    match request {
        Request::Put(_) | Request::LeaseGrant(_) => true,
        Request::Txn(txn) => puts(txn),
        _ => false,
    }
}

fn puts(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestPut(_)) => true,
        Some(Op::RequestTxn(nested)) => puts(nested),
        _ => false,
    })
}

fn show((kind, member): Alarm, members: &Members) -> String {
    format!("{} of {}", kind_name(kind), members.name(NodeId(member)))
}

impl ModelChecker for AlarmsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        let stores = Interest::OPERATIONS.and(Interest::CHANGES);
        match (&self.resources, &self.quota_use) {
            (Some(resources), _) => {
                let steps = stores.and(Interest::CALLS).and(Interest::DISKS);
                let steps = steps.with(&[Detail::ForwardReply, Detail::StepEnd]);
                if resources.has_previous_release { steps.with(&[Detail::Output]) } else { steps }
            }
            (None, quota) if quota.is_some() || self.is_simulated => stores,
            (None, _) => Interest::OPERATIONS,
        }
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let checked = match seen.what {
            Observation::History(event) => self.take(seen.at, event),
            Observation::Stepped { notes, view, .. } => self.stepped(seen.at, notes.all(), view, cluster),
            _ => Ok(()),
        };
        let of_resources = self.resources.as_mut().map_or(Ok(()), |it| it.check(seen, cluster, &mut self.excuses));
        checked.and(of_resources).map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests;
