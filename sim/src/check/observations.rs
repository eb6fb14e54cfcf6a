//! Test fixtures for the checkers: scripted observations, and the stores and histories that they contain.

use detcd_core::log::ConfState;
use detcd_core::types::{CallId, ClusterId, LogIndex, NodeId, Term};
use detcd_core::{Instant, NodeConfig, NodeStatus, Note, Phase, Role, StoreView};

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::types::Revision;

use super::{Checker, Violation};
use crate::disk::{Disk, WalRecord};
use crate::drive::Drive;
use crate::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{HostState, IoEvent, KernelEvent, Notes, Observation, Observed, PeerFrame, StepEnd};

/// Runs a script against `checker`, and returns its verdict.
pub(crate) fn judge(checker: impl Checker + 'static, run: impl FnOnce(&mut Script)) -> Result<(), Violation> {
    let mut script = Script::new(Box::new(checker));
    run(&mut script);
    script.verdict()
}

/// Feeds scripted observations to one checker, and stops at the first violation.
pub(crate) struct Script {
    checker: Box<dyn Checker>,
    at: Nanos,
    statuses: PerMachine<NodeStatus>,
    views: PerMachine<StoreView>,
    verdict: Result<(), Violation>,
}

impl Script {
    pub(crate) fn new(checker: Box<dyn Checker>) -> Script {
        let status = NodeStatus { term: Term(1), ..NodeStatus::of_phase(Phase::Serving) };
        Script {
            checker,
            at: 0,
            statuses: PerMachine::new(8, |_| status),
            views: PerMachine::new(8, |_| StoreView::default()),
            verdict: Ok(()),
        }
    }

    pub(crate) fn tell(&mut self, what: Observation<'_>) -> &mut Script {
        // As a run tells it.
        if self.verdict.is_ok() && self.checker.interest().covers(&what) {
            self.verdict = self.checker.observe(&Observed { at: self.at, what });
        }
        self
    }

    pub(crate) fn at_ms(&mut self, ms: u64) -> &mut Script {
        self.at = ms * 1_000_000;
        self
    }

    pub(crate) fn status(&mut self, machine: MachineId) -> &mut NodeStatus {
        &mut self.statuses[machine]
    }

    pub(crate) fn term(&mut self, machine: MachineId, term: u64) -> &mut Script {
        self.statuses[machine].term = Term(term);
        self
    }

    /// A step of `machine` with these notes, from which its status follows as far as it can.
    pub(crate) fn notes(&mut self, machine: MachineId, notes: &[Note]) -> &mut Script {
        for note in notes {
            let status = &mut self.statuses[machine];
            match note {
                Note::Role { role, term, leader } => {
                    (status.role, status.term, status.leader) = (*role, *term, *leader);
                }
                Note::Appended { index, .. } => status.last = *index,
                Note::Applied { index, state, .. } => (status.applied, status.state) = (*index, *state),
                Note::Installed { index, state, .. } => {
                    (status.applied, status.state, status.last) = (*index, *state, *index);
                }
                Note::Durable { index, term, .. } => {
                    (status.durable, status.term) = (*index, status.term.max(*term));
                }
                Note::Voted { term, .. } => status.term = status.term.max(*term),
                _ => {}
            }
        }
        let (status, view) = (self.statuses[machine], self.views[machine].clone());
        self.tell(Observation::Stepped { machine, notes: Notes::new(notes), status: &status, view: &view })
    }

    /// The store of `machine` from its next step on.
    pub(crate) fn view(&mut self, machine: MachineId, view: StoreView) -> &mut Script {
        self.views[machine] = view;
        self
    }

    pub(crate) fn crash(&mut self, machine: MachineId) -> &mut Script {
        self.statuses[machine].role = Role::Follower;
        self.tell(Observation::Crashed { machine })
    }

    pub(crate) fn open(&mut self, machine: MachineId) -> &mut Script {
        self.tell(Observation::Opened { machine })
    }

    pub(crate) fn history(&mut self, event: &HistoryEvent) -> &mut Script {
        self.tell(Observation::History(event))
    }

    pub(crate) fn io(&mut self, machine: MachineId, event: IoEvent<'_>) -> &mut Script {
        self.tell(Observation::Io { machine, event })
    }

    pub(crate) fn kernel(&mut self, event: KernelEvent<'_>) -> &mut Script {
        self.tell(Observation::Kernel(event))
    }

    /// `machine` finishes recovery, with etcd's defaults and these voters.
    pub(crate) fn recover(&mut self, machine: MachineId, voters: &[u64]) -> &mut Script {
        self.load(machine, &[]).notes(machine, &[configured(0, voters, &[])])
    }

    /// `machine` has read this WAL. Its next step is the first after recovery.
    pub(crate) fn load(&mut self, machine: MachineId, wal: &[WalRecord]) -> &mut Script {
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(machine.number()), Vec::new(), 0);
        self.io(machine, IoEvent::Recovered(&config)).fsync(machine, wal)
    }

    /// The outputs of the last step of `machine` have been performed.
    pub(crate) fn end_step(&mut self, machine: MachineId) -> &mut Script {
        let now = Instant::default() + std::time::Duration::from_nanos(self.at);
        let (status, view, disk) = (&{ self.statuses[machine] }, &self.views[machine].clone(), &Disk::default());
        let (notes, events, log_base) = (&[][..], &[][..], LogIndex(0));
        let end = StepEnd { now, wakeup: now, notes, events, status, view, log_base, log_bytes: 0, disk };
        self.io(machine, IoEvent::StepEnded(&end))
    }

    pub(crate) fn lead(&mut self, machine: MachineId, term: u64) -> &mut Script {
        self.notes(machine, &[Note::Role { role: Role::Leader, term: Term(term), leader: NodeId(machine.number()) }])
    }

    pub(crate) fn fsync(&mut self, machine: MachineId, records: &[WalRecord]) -> &mut Script {
        self.io(machine, IoEvent::Fsynced(records))
    }

    pub(crate) fn send(&mut self, from: MachineId, to: MachineId, frame: PeerFrame<'_>) -> &mut Script {
        self.io(from, IoEvent::Sent { to: NodeId(to.number()), frame: &frame })
    }

    pub(crate) fn deliver(&mut self, from: MachineId, to: MachineId, frame: PeerFrame<'_>) -> &mut Script {
        self.io(to, IoEvent::Received { from: NodeId(from.number()), frame: &frame })
    }

    /// A request arrives at `machine`, which has no other call.
    pub(crate) fn call(&mut self, machine: MachineId, request: &Request) -> &mut Script {
        self.io(machine, IoEvent::Called { call: CallId(1), caller: &Caller::Nobody, request })
    }

    pub(crate) fn answer(&mut self, machine: MachineId, error: Option<Status>) -> &mut Script {
        self.io(machine, IoEvent::Answered { call: CallId(1), error })
    }

    pub(crate) fn verdict(&mut self) -> Result<(), Violation> {
        self.verdict.clone()
    }

    pub(crate) fn finish(&mut self) -> Result<(), Violation> {
        self.verdict.clone()?;
        self.checker.finish(self.at)
    }
}

/// A machine with an empty disk, whose member serves with etcd's defaults.
pub(crate) struct Host {
    machine: MachineId,
    config: NodeConfig,
    pub status: NodeStatus,
    drive: Drive,
}

impl Host {
    pub(crate) fn new(machine: MachineId) -> Host {
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(machine.number()), Vec::new(), 0);
        Host { machine, config, status: NodeStatus::of_phase(Phase::Serving), drive: Drive::default() }
    }

    pub(crate) fn state(&self) -> HostState<'_> {
        HostState {
            machine: self.machine,
            config: &self.config,
            status: &self.status,
            view: None,
            drive: &self.drive,
            keys: None,
            has_started: true,
            is_stopping: false,
            has_disk_failed: false,
            is_connected: true,
        }
    }
}

/// The core's own state machine without a node around it.
pub(crate) struct Replica(StateMachine);

impl Replica {
    pub(crate) fn new() -> Replica {
        Replica(StateMachine::default())
    }

    pub(crate) fn apply(&mut self, request: pb::InternalRaftRequest) -> Result<Response, Status> {
        self.0.apply(self.0.applied().next(), &Command::from(request)).result
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) {
        let put = pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
        self.apply(pb::InternalRaftRequest { put: Some(put), ..Default::default() }).expect("a put");
    }

    pub(crate) fn view(&self) -> StoreView {
        self.0.view()
    }

    /// Returns the events that the reference watcher would report for the revisions from `first` on.
    pub(crate) fn witness(&self, first: Revision) -> Vec<HistoryEvent> {
        let mut history: Vec<HistoryEvent> = Vec::new();
        for event in self.view().events_since(first) {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            match history.last_mut() {
                Some(HistoryEvent::Revision { revision: last, events }) if *last == revision => {
                    *events = events.iter().cloned().chain([event]).collect();
                }
                _ => history.push(HistoryEvent::Revision { revision, events: [event].into() }),
            }
        }
        history
    }
}

/// Returns the note of a member that has this configuration after the entry at `index`.
pub(crate) fn configured(index: u64, voters: &[u64], learners: &[u64]) -> Note {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    let conf = ConfState { voters: ids(voters), learners: ids(learners), ..ConfState::default() };
    Note::Configured { index: LogIndex(index), conf }
}

pub(crate) fn role(role: Role, term: u64, leader: u64) -> Note {
    Note::Role { role, term: Term(term), leader: NodeId(leader) }
}

pub(crate) fn appended(index: u64, term: u64) -> Note {
    Note::Appended { index: LogIndex(index), term: Term(term), entry: Default::default() }
}

pub(crate) fn entry_record(index: u64, term: u64) -> WalRecord {
    WalRecord::Entry(LogIndex(index), Term(term))
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn header(member_id: u64, revision: Revision) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { member_id, revision, ..Default::default() })
}

pub(crate) fn invoke(op: u64, client: u32, request: Request) -> HistoryEvent {
    HistoryEvent::Invoke { op: OpId(op), client: ClientId(client), request }
}

pub(crate) fn answered(op: u64, response: Response) -> HistoryEvent {
    HistoryEvent::Return { op: OpId(op), outcome: Outcome::Ok(response) }
}

pub(crate) fn unknown(op: u64) -> HistoryEvent {
    HistoryEvent::Return { op: OpId(op), outcome: Outcome::Unknown }
}

pub(crate) fn failed(op: u64, status: Status) -> HistoryEvent {
    HistoryEvent::Return { op: OpId(op), outcome: Outcome::Failed(status) }
}

pub(crate) fn invoke_get(op: u64, client: u32, key: &str) -> HistoryEvent {
    invoke(op, client, Request::Range(pb::RangeRequest { key: bytes(key), ..Default::default() }))
}

/// An answer to a range that found nothing.
pub(crate) fn range_answered(op: u64, member: u64, revision: Revision) -> HistoryEvent {
    answered(op, Response::Range(pb::RangeResponse { header: header(member, revision), ..Default::default() }))
}

pub(crate) fn put_answered(op: u64, revision: Revision) -> HistoryEvent {
    answered(op, Response::Put(pb::PutResponse { header: header(1, revision), prev_kv: None }))
}
