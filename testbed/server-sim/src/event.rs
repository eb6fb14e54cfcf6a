//! The events of a run, which hosts, clients and the nemesis report to the checkers and the trace.

use std::sync::Arc;

use bytes::Bytes;
use detcd_core::api::{Request, Status};
use detcd_core::proto::mvccpb;
use detcd_core::types::Revision;
use detcd_core::{KeyRange, NodeStatus, Note, StoreView};
use detcd_history::operator::Seen;
use detcd_sim::check::{Finding, ViolationKind};
use detcd_sim::faults::{Deviation, Episode};
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, WatcherId};
use detcd_sim::impact::{Due, StepResult};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Variant;
use detcd_sim::workload::PlannedOp;

#[derive(Debug)]
pub(crate) enum Event {
    /// A client sent or received something.
    History(HistoryEvent),
    /// The clients begin the operations of the plan. They assign calls or watchers to those for which this holds.
    LoadStarted(fn(&PlannedOp) -> bool),
    /// This call will be made for a planned operation.
    CallAssigned(OpId, Due),
    /// A call waits for this member from now on.
    Attempted(OpId, MachineId),
    /// This watcher will be opened for a planned watch.
    WatcherAssigned(WatcherId, Due),
    /// A client could not send this request, because its attempt to connect has failed.
    Unconnected(Due, Request),
    /// A step of the scenario has ended.
    StepEnded(StepResult),
    /// The strike with this number is over, and has had no effect on the members.
    FaultHadNoEffect(usize),
    /// The fault phase is over, and has differed from the scenario in these ways.
    Deviated(Vec<Deviation>),
    /// A member received or answered a call of a user's program. The status is that of an error.
    Served(Route, HistoryEvent, Option<Status>),
    /// A fault may have reached a user's program.
    Encountered(Encounter),
    /// A line that a user's program logged, or a description of what happened to it or what the operator does.
    Noted(String),
    /// A service may execute these requests for a client, at most once each and at any later time.
    Delegated(Vec<Request>),
    /// TCP delivered bytes to a machine, or to the clients. Their values are not in the digest, because TLS key
    /// exchange draws real entropy.
    Delivered { to: Option<MachineId>, bytes: usize },
    /// A node received a frame of this size from the member on this machine.
    Heard(MachineId, usize),
    /// A node took a step.
    Stepped { machine: MachineId, status: NodeStatus, notes: Vec<Note>, view: StoreView },
    /// A server process started with these arguments.
    Started(MachineId, Vec<String>),
    /// A server process ended, for this reason.
    Ended(MachineId, String),
    /// A member logged a line. It is only formatted in a traced run, and in a scratch cluster.
    Logged(MachineId, String),
    /// A member claimed to be ready, in its log or in answer to a probe that was sent at `asked_at`.
    Ready { machine: MachineId, asked_at: Option<Nanos>, claim: &'static str },
    /// A fault started or ended.
    Fault {
        index: usize,
        fault: Episode,
        variant: Option<Variant>,
        machine: Option<MachineId>,
        is_active: bool,
        cut: Vec<(MachineId, MachineId)>,
    },
    /// `Lock` or `Campaign` returned this key to its client.
    Acquired(Bytes),
    /// A backup stream ended with OK. The client had seen `not_before` on the same member.
    BackedUp { file: Arc<[u8]>, not_before: Revision },
    /// A recovered cluster has these keys at this revision.
    Recovered { revision: Revision, keys: Vec<mvccpb::KeyValue> },
    /// The operator of `[server.operator]`, or one of its clients, saw this.
    Seen(Seen),
    /// The clients' history is complete. Later steps belong to a recovered cluster.
    HistoryEnded,
    /// The run reached this coverage mark.
    Mark(&'static str),
    /// A violation that was detected where it happened, and needs no checker.
    Violation(ViolationKind, &'static str, Finding),
}

/// The member and the connection by which a call or a watch of a user's program has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub machine: MachineId,
    pub connection: u64,
}

/// What the testbed knows about a user's program, beyond its calls. A number is the index of a fault.
#[derive(Debug)]
pub(crate) enum Encounter {
    /// The fault was aimed at this call.
    CallStruck(usize, OpId),
    /// The member that had this call has died.
    CallOrphaned(OpId),
    /// This watch has ended in a way that a healthy cluster does not explain.
    WatchBroken(WatcherId, WatchEnd),
    /// The fault has held back the creation of a watch until now. If the client gave up, there is no `watcher`.
    WatchHeld {
        index: usize,
        keys: KeyRange,
        watcher: Option<WatcherId>,
        from: Nanos,
    },
    /// The fault has compacted the history at this revision.
    Compacted(usize, Revision),
    /// The fault is about to end this lease.
    LeaseChosen(usize, i64),
    /// The fault has paused or crashed the program that has this client, or else all of it.
    Halted(usize, Option<ClientId>),
    /// The fault has paused or crashed the command, but not a child that has left its process group.
    PartlyHalted(usize),
    Connection(Mishap),
    /// The program has closed the connection with this number. The member learns of that later.
    Closed(u64),
    /// The program has asked for a fault, and got this error.
    DemandRefused(String),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum WatchEnd {
    /// The fault with this index has ended the stream with an error.
    Cut(usize),
    /// Its member has ended it with an error, because it is stopping or has no leader.
    Refused,
    /// Its member has died.
    Orphaned,
    /// The client has left a member that is stopping or has no leader.
    Abandoned,
}

/// What has happened to a connection of a user's program, or to an attempt to open one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mishap {
    pub kind: MishapKind,
    pub machine: MachineId,
    pub client: ClientId,
    pub connection: Option<u64>,
    pub opened_at: Nanos,
    /// The ID of the connection fault that has last hit it.
    pub trap: Option<u64>,
    /// Whether packets can pass between the clients and the machine.
    pub is_routed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MishapKind {
    Refused,
    Unanswered,
    Stalled,
    Broken,
}
