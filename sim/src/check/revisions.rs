//! The `revisions` checker: revisions never decrease and are never reused (REV).
//!
//! Rules and their sources:
//! * The header revisions that one client receives from one incarnation of a member never decrease, because the store
//!   only grows and the client has one operation in flight at a time (contract, section 6: per connection). A restarted
//!   member may be behind, because the commit index is not durable (Raft, figure 2). The response to an operation that
//!   began before the restart may come from the earlier incarnation, so it sets no lower bound.
//!   No connection survives a restart. [`super::monotonic_reads`] checks what the contract promises across one.
//! * Within one incarnation, a member's applied index, revision and compaction revision never decrease.
//! * A revision has the same events on every member and in every incarnation as when it was created (contract 1.1: one
//!   revision is one transaction; State Machine Safety). A member is compared after each of its steps. Compacted
//!   revisions have no events any more, except for the compaction revision itself.
//!
//! Harnesses for real clusters report a killed member as `Observation::Crashed`.

// `revisions` requires: 1 Response headers; 1.1 One revision
// `revisions` forbids: 6 Header revisions never decrease

use std::sync::Arc;

use detcd_core::in_order::InOrder;
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::state_machine::{Contents, Record};
use detcd_core::types::{LogIndex, NodeId, Revision};
use detcd_core::{NodeStatus, StoreView};

use super::serializability::header;
use super::window::Window;
use super::{CheckConfig, Checker, Detail, Finding, Interest, Violation};
use crate::history::{ClientId, HistoryEvent, OpId, Outcome};
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{Observation, Observed};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "revisions";

/// How many revisions stay comparable.
const WINDOW_REVISIONS: usize = 50_000;

/// A member's applied index and revisions in its current incarnation.
#[derive(Clone, Copy, Debug)]
struct ReplicaPosition {
    applied: LogIndex,
    revision: Revision,
    compacted: Revision,
}

/// The newest header revision that a client has received from a member, and its position in the history.
#[derive(Clone, Copy, Debug)]
struct Session {
    member: NodeId,
    revision: Revision,
    seq: u64,
}

/// The events of a revision, as they were first reported.
#[derive(Debug)]
struct ReportedRevision {
    events: Arc<[Event]>,
    /// If there is one event: the record in which some member was last seen to have it. Most members' are copies of
    /// it, which need not be compared with the event field by field.
    record: Option<Record>,
}

impl ReportedRevision {
    fn new(events: Arc<[Event]>) -> ReportedRevision {
        ReportedRevision { events, record: None }
    }

    /// Takes a member's next record, if it is a copy of the record that shows all of the revision.
    fn take_copy(&self, records: &mut &[&Record]) -> bool {
        let (Some(seen), [next, behind @ ..]) = (&self.record, *records) else { return false };
        let is_copy = next.is_copy_of(seen);
        if is_copy {
            *records = behind;
        }
        is_copy
    }

    /// Takes a member's records, one for each event.
    ///
    /// # Errors
    /// The first that shows something else than its event; `None` if there are no more.
    fn take<'a>(&mut self, records: &mut &[&'a Record]) -> Result<(), Option<&'a Record>> {
        for (event, kv) in with_keys(&self.events) {
            let record = records.split_off_first().copied();
            let same = record.filter(|record| record.with_contents(|it| shows(it, event, kv))).ok_or(record)?;
            self.record = (self.events.len() == 1).then(|| same.clone());
        }
        Ok(())
    }
}

/// Checks that revisions are monotonic and keep their contents.
#[derive(Debug)]
pub struct Revisions {
    is_recorded: bool,
    members: Members,
    seq: u64,
    positions: PerMachine<Option<ReplicaPosition>>,
    /// The position of each member's last crash.
    crashed: PerMachine<u64>,
    /// The events of each revision as they were first reported.
    contents: Window<ReportedRevision>,
    /// Whose each open operation is, and the position of its invocation.
    open: InOrder<(ClientId, u64), OpId>,
    /// The last header that each client has received from each member.
    sessions: SortedMap<ClientId, Vec<Session>>,
}

impl Revisions {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Revisions {
        Revisions {
            is_recorded: config.witness == super::RevisionSource::Recorded,
            members: config.members.clone(),
            seq: 0,
            positions: PerMachine::new(config.members.count(), |_| None),
            crashed: PerMachine::new(config.members.count(), |_| 0),
            contents: Window::new(WINDOW_REVISIONS),
            open: InOrder::default(),
            sessions: SortedMap::new(),
        }
    }

    fn stepped(&mut self, machine: MachineId, status: &NodeStatus, view: &StoreView) -> Result<(), Finding> {
        if !status.phase.takes_part() {
            return Ok(());
        }
        let now = ReplicaPosition { applied: status.applied, revision: view.revision(), compacted: view.compacted() };
        let before = self.positions[machine].replace(now);
        if let Some(before) = before {
            let pairs = [
                ("applied index", before.applied.0 as i64, now.applied.0 as i64),
                ("revision", before.revision, now.revision),
                ("compacted revision", before.compacted, now.compacted),
            ];
            for (what, before, now) in pairs {
                if now < before {
                    return Err(finding!("the {what} of {machine} went back from {before} to {now}"));
                }
            }
            if before.revision == now.revision {
                return Ok(());
            }
        }
        let known = before.map_or(1, |before| before.revision);
        self.compare(machine, (known + 1).max(now.compacted), now.revision, view)
    }

    /// Compares the events of `first..=last` on a member with what they were first, as far as that is still known.
    fn compare(
        &mut self,
        machine: MachineId,
        first: Revision,
        last: Revision,
        view: &StoreView,
    ) -> Result<(), Finding> {
        let records = view.records_between(first, last);
        let mut records = &records[..];
        for revision in first..=last {
            let Some(reported) = self.contents.get_mut(number(revision)) else {
                let events: Arc<[Event]> = view.events_between(revision, revision).collect();
                records = &records[events.len().min(records.len())..];
                self.contents.get_or_insert(number(revision), ReportedRevision::new(events));
                continue;
            };
            if !reported.take_copy(&mut records)
                && let Err(wrong) = reported.take(&mut records)
            {
                // An event too many shows only where the next one should be.
                let wrong = wrong.map_or(revision, |record| record.at().revision.min(revision));
                return Err(differs_on(machine, wrong, view));
            }
        }
        records.first().map_or(Ok(()), |record| Err(differs_on(machine, record.at().revision, view)))
    }

    fn check_history(&mut self, event: &HistoryEvent) -> Result<(), Finding> {
        self.seq += 1;
        match event {
            HistoryEvent::Invoke { op, client, .. } => {
                self.open.insert(*op, (*client, self.seq));
                Ok(())
            }
            HistoryEvent::Return { op, outcome } => {
                let Some((client, invoked)) = self.open.remove(*op) else { return Ok(()) };
                let Outcome::Ok(response) = outcome else { return Ok(()) };
                // No member has the id 0: who answered was not recorded.
                match header(response).flatten().filter(|header| header.member_id != 0 || !self.is_recorded) {
                    Some(header) => self.answered(client, invoked, NodeId(header.member_id), header.revision),
                    None => Ok(()),
                }
            }
            HistoryEvent::Revision { revision, events } => {
                let first = self.contents.get_or_insert(number(*revision), ReportedRevision::new(events.clone()));
                let first = first.map(|reported| &reported.events);
                match first.is_none_or(|first| Arc::ptr_eq(first, events) || shown(first).eq(shown(events))) {
                    true => Ok(()),
                    false => Err(differs(*revision, events).then(", according to the reference watcher")),
                }
            }
            _ => Ok(()),
        }
    }

    fn answered(&mut self, client: ClientId, invoked: u64, member: NodeId, revision: Revision) -> Result<(), Finding> {
        let born = self.members.machine_of(member).map_or(0, |machine| self.crashed[machine]);
        if invoked < born {
            return Ok(());
        }
        let now = Session { member, revision, seq: self.seq };
        let sessions = self.sessions.entry(client).or_default();
        let Some(session) = sessions.iter_mut().find(|session| session.member == member) else {
            sessions.push(now);
            return Ok(());
        };
        let before = std::mem::replace(session, now);
        if before.seq > born && revision < before.revision {
            let (before, member) = (before.revision, self.members.name(member));
            return Err(finding!("client {} was told revision {revision} by {member} after {before}", client.0)
                .about_revision(revision));
        }
        Ok(())
    }
}

/// All events that have a key, with what they tell of it.
fn with_keys(events: &[Event]) -> impl Iterator<Item = (&Event, &KeyValue)> {
    events.iter().filter_map(|event| Some((event, event.kv.as_ref()?)))
}

/// Everything that a client can see of the events that have a key.
fn shown(events: &[Event]) -> impl Iterator<Item = (EventType, [i64; 4], &[u8], &[u8])> {
    with_keys(events).map(|(event, kv)| {
        let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
        (event.r#type(), numbers, &kv.key[..], &kv.value[..])
    })
}

/// Whether all of that is the same in a record and an event.
fn shows(record: &Contents<'_>, event: &Event, kv: &KeyValue) -> bool {
    record.at.revision == kv.mod_revision
        && record.create_revision == kv.create_revision
        && record.version == kv.version
        && record.lease == kv.lease
        && record.is_tombstone() == (event.r#type() == EventType::Delete)
        && record.key == kv.key
        && record.value == kv.value
}

/// The place of a revision among all.
fn number(revision: Revision) -> u64 {
    u64::try_from(revision).expect("revisions begin at 1")
}

fn differs_on(machine: MachineId, revision: Revision, view: &StoreView) -> Finding {
    let its: Vec<Event> = view.events_between(revision, revision).collect();
    let compacted = if view.compacted() == revision { ", which is compacted at that revision" } else { "" };
    differs(revision, &its).then(format!(" on {machine}{compacted}"))
}

fn differs(revision: Revision, events: &[Event]) -> Finding {
    let key = events.first().and_then(|event| event.kv.as_ref()).map(super::model::show_kv);
    let shown = key.unwrap_or_else(|| "nothing".into());
    finding!("revision {revision} has other events than when it was made, {} of them: {shown}", events.len())
        .about_revision(revision)
}

impl Checker for Revisions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES.and(Interest::OPERATIONS).with(&[Detail::Revision])
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let judged = match seen.what {
            Observation::Stepped { machine, status, view, .. } => self.stepped(machine, status, view),
            Observation::Opened { machine } | Observation::Crashed { machine } => {
                self.seq += 1;
                self.positions[machine] = None;
                self.crashed[machine] = self.seq;
                Ok(())
            }
            Observation::History(event) => self.check_history(event),
            _ => Ok(()),
        };
        judged.map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::etcdserverpb as pb;
    use pb::request_op::Request as Op;

    use super::*;
    use crate::check::observations::{Replica, Script, bytes, invoke_get, range_answered};
    use crate::machine::{M1, M2};

    fn script() -> Script {
        Script::new(Box::new(Revisions::new(&CheckConfig::new(3))))
    }

    #[test]
    fn a_header_that_goes_back_on_one_member_is_a_violation_and_on_another_is_not() {
        let checked = |member: u64, revision: Revision| {
            let mut run = script();
            run.history(&invoke_get(1, 1, "k")).history(&range_answered(1, 1, 9));
            run.history(&invoke_get(2, 1, "k")).history(&range_answered(2, member, revision));
            run.verdict()
        };
        assert!(checked(1, 8).expect_err("went back").detail.contains("after 9"));
        assert_eq!(checked(1, 9), Ok(()));
        assert_eq!(checked(2, 8), Ok(()));
    }

    #[test]
    fn a_restarted_member_may_be_behind() {
        let mut run = script();
        run.history(&invoke_get(1, 1, "k")).history(&range_answered(1, 1, 9));
        run.history(&invoke_get(2, 1, "k"));
        run.crash(M1).open(M1);
        // This response may be from the earlier incarnation, so it sets no bound.
        run.history(&range_answered(2, 1, 10));
        run.history(&invoke_get(3, 1, "k")).history(&range_answered(3, 1, 7));
        assert_eq!(run.verdict(), Ok(()));
        run.history(&invoke_get(4, 1, "k")).history(&range_answered(4, 1, 6));
        assert!(run.verdict().is_err());
    }

    #[test]
    fn a_store_that_goes_back_within_an_incarnation_is_a_violation() {
        let checked = |crash: bool| {
            let (mut run, mut replica) = (script(), Replica::new());
            let empty = replica.view();
            replica.put("k", "v");
            run.view(M1, replica.view()).notes(M1, &[]);
            if crash {
                run.crash(M1).open(M1);
            }
            run.view(M1, empty).notes(M1, &[]);
            run.verdict()
        };
        assert!(checked(false).expect_err("went back").detail.contains("went back from 2 to 1"));
        assert_eq!(checked(true), Ok(()));
    }

    #[test]
    fn a_revision_used_again_with_other_events_is_a_violation() {
        let checked = |value: &str, crash: bool| {
            let (mut run, mut first, mut second) = (script(), Replica::new(), Replica::new());
            first.put("k", "v");
            second.put("k", value);
            run.view(M1, first.view()).notes(M1, &[]);
            for event in first.witness(2) {
                run.history(&event);
            }
            let machine = if crash { M1 } else { M2 };
            if crash {
                run.crash(M1).open(M1);
            }
            run.view(machine, second.view()).notes(machine, &[]);
            run.verdict()
        };
        for crash in [false, true] {
            assert!(checked("w", crash).expect_err("other").detail.contains("revision 2 has other events"));
            assert_eq!(checked("v", crash), Ok(()));
        }
    }

    #[test]
    fn a_revision_with_an_event_less_or_more_is_named() {
        let put = |key: &str| pb::PutRequest { key: bytes(key), value: bytes("v"), ..Default::default() };
        let op = |key: &str| pb::RequestOp { request: Some(Op::RequestPut(put(key))) };
        let replica = |revisions: &[&[&str]]| {
            let mut replica = Replica::new();
            for keys in revisions {
                let txn = pb::TxnRequest { success: keys.iter().map(|key| op(key)).collect(), ..Default::default() };
                let request = pb::InternalRaftRequest { txn: Some(txn), ..Default::default() };
                replica.apply(request).expect("a transaction");
            }
            replica
        };
        let checked = |first: &[&[&str]], second: &[&[&str]]| {
            let mut run = script();
            for event in replica(first).witness(2) {
                run.history(&event);
            }
            run.view(M2, replica(second).view()).notes(M2, &[]);
            run.verdict()
        };
        let (one, two): (&[&[&str]], &[&[&str]]) = (&[&["k"], &["l"]], &[&["k", "l"], &["l"]]);
        for (first, second) in [(one, two), (two, one), (&one[..1], &two[..1]), (&two[..1], &one[..1])] {
            let why = checked(first, second).expect_err("another number of events").detail;
            assert!(why.contains("revision 2 has other events") && why.contains("on m2"), "{why}");
        }
        assert_eq!(checked(two, two), Ok(()));
    }
}
