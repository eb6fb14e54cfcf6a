//! What has truly happened in a run before an observation. Falsifications select their cases by it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::api::{Caller, ReadRequest, Request, Response, read};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{CallId, LeaseId, Revision, Term};
use detcd_core::{NodeStatus, Note, Phase, Role, StoreView};
use detcd_sim::disk::Disk;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome, WatcherId};
use detcd_sim::machine::MachineId;
use detcd_sim::observe::{CallerRequest, IoEvent, LockEvent, Observation, Observed};
use detcd_sim::workload::locks::Mutex;

/// An operation of a client.
pub struct Operation {
    pub client: ClientId,
    pub request: Request,
    pub caller: Caller,
    /// The newest store at its invocation.
    pub view: StoreView,
}

/// A pending call at a member.
pub struct Call {
    pub machine: MachineId,
    pub request: Request,
    pub arrived_at: Nanos,
    /// The member's status at its arrival.
    pub status: NodeStatus,
    /// The names of the requests that were pending at any member then.
    pub behind: Vec<&'static str>,
}

#[derive(Default)]
pub struct Facts {
    pub now: Nanos,
    /// The newest store of any member.
    pub view: StoreView,
    /// The first store with each revision, unless a step has passed over it.
    pub views: BTreeMap<Revision, StoreView>,
    pub operations: BTreeMap<OpId, Operation>,
    pub calls: BTreeMap<(MachineId, CallId), Call>,
    pub watchers: BTreeMap<WatcherId, pb::WatchCreateRequest>,
    /// The last header that each client has received.
    pub headers: BTreeMap<ClientId, pb::ResponseHeader>,
    /// The term in which each lease was last granted or renewed.
    pub lease_terms: BTreeMap<LeaseId, Term>,
    /// The disk and the revision with which each member last went down.
    pub last_down: BTreeMap<MachineId, (Disk, Revision)>,
    /// When a member last reported a full disk.
    pub full_at: Option<Nanos>,
    /// The owners of locks so far, with the create revisions of their keys.
    pub owners: Vec<(Mutex, Revision)>,
    /// The client that last asked for a lock.
    pub contender: ClientId,
    pub proclaimed: BTreeSet<Bytes>,
    statuses: BTreeMap<MachineId, NodeStatus>,
}

/// Returns the response of `view` to a range or a read-only transaction.
pub fn execute(view: &StoreView, request: &Request) -> Option<Response> {
    let request = match request {
        Request::Range(range) => ReadRequest::Range(range.clone()),
        Request::Txn(txn) => ReadRequest::Txn(txn.clone()),
        _ => return None,
    };
    read::execute(view, &request, Default::default()).ok()
}

impl Facts {
    pub fn status(&self, machine: MachineId) -> NodeStatus {
        self.statuses.get(&machine).copied().unwrap_or(NodeStatus::of_phase(Phase::Halted))
    }

    pub fn record(&mut self, seen: &Observed<'_>) {
        self.now = seen.at;
        match seen.what {
            Observation::History(event) => self.record_history(event),
            Observation::Io { machine, event } => self.record_io(machine, event),
            Observation::Stepped { machine, notes, status, view } => {
                self.statuses.insert(machine, *status);
                self.record_step(notes.with_rare(), status, view);
            }
            Observation::Crashed { machine } => {
                self.statuses.remove(&machine);
                self.calls.retain(|_, call| call.machine != machine);
            }
            Observation::Asks { caller, what: CallerRequest::Call { op, .. } } => {
                self.operations.entry(op).and_modify(|op| op.caller = caller.clone());
            }
            Observation::Lock(LockEvent::Wants { worker, .. }) => self.contender = worker,
            Observation::Lock(LockEvent::Owns { mutex, created, .. }) => self.owners.push((mutex.clone(), created)),
            Observation::Lock(LockEvent::Proclaims { value, .. }) => _ = self.proclaimed.insert(value.clone()),
            _ => {}
        }
    }

    fn record_step(&mut self, notes: &[Note], status: &NodeStatus, view: &StoreView) {
        if view.applied() > self.view.applied() {
            self.view = view.clone();
            self.views.entry(view.revision()).or_insert_with(|| view.clone());
        }
        if status.is_disk_full {
            self.full_at = Some(self.now);
        }
        for note in notes.iter().filter(|_| status.role == Role::Leader) {
            if let Note::LeaseGranted { lease, .. } | Note::LeaseRenewed { lease } = note {
                self.lease_terms.insert(*lease, status.term);
            }
        }
    }

    fn record_history(&mut self, event: &HistoryEvent) {
        match event {
            HistoryEvent::Invoke { op, client, request } => {
                let view = self.view.clone();
                let operation = Operation { client: *client, request: request.clone(), caller: Caller::Nobody, view };
                self.operations.insert(*op, operation);
            }
            HistoryEvent::Return { op, outcome } => {
                if let Some(op) = self.operations.remove(op)
                    && let Outcome::Ok(response) = outcome
                {
                    self.headers.extend(response.header().map(|header| (op.client, *header)));
                }
            }
            HistoryEvent::WatchOpen { watcher, request, .. } => _ = self.watchers.insert(*watcher, request.clone()),
            _ => {}
        }
    }

    fn record_io(&mut self, machine: MachineId, event: IoEvent<'_>) {
        match event {
            IoEvent::Called { call, request, .. } => {
                let behind = self.calls.values().map(|call| call.request.name()).collect();
                let pending = Call {
                    machine,
                    request: request.clone(),
                    arrived_at: self.now,
                    status: self.status(machine),
                    behind,
                };
                self.calls.insert((machine, call), pending);
            }
            IoEvent::Answered { call, .. } | IoEvent::Canceled(call) => _ = self.calls.remove(&(machine, call)),
            IoEvent::Down { disk, view, .. } => _ = self.last_down.insert(machine, (disk.clone(), view.revision())),
            _ => {}
        }
    }
}
