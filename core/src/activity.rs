//! What a node reports for a real member's metrics and log. Unlike notes, none of it is part of a simulator trace, a
//! digest or a recording, and the node never reads it.

use crate::contract::{Response, Status};
use crate::log::Entry;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::state_machine::{Command, Unreadable};
use crate::types::{CallId, LogIndex, NodeId, Revision};

/// The work that a node has done since [`crate::Outputs::clear`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Activity {
    /// The applied entries, with one element for each kind and outcome.
    pub applied: Vec<AppliedEntries>,
    /// The applied entry that was probably the slowest, and its estimated cost.
    pub costliest: Option<(u64, Entry)>,
    /// The key-value operations that the applied entries executed.
    pub operations: Operations,
    /// The number of leases that this member renewed as the leader.
    pub leases_renewed: u64,
    /// The number of events and watchers that were examined for watch responses.
    pub watch_work: u64,
    /// The number of pending reads and lease operations that were examined.
    pub request_work: u64,
    /// Whether records were copied into new allocations.
    pub has_repacked: bool,
    /// In a member's first step, the entries that its WAL still has from before the loaded state. They are reported
    /// only with [`crate::NodeConfig::notes_entries`], because an archive may lack them.
    pub checkpointed: Vec<Entry>,
    /// Rare events, in order.
    pub events: Vec<Event>,
    /// The progress of calls in the last step, in order. The driver has the clock, and times the stages.
    pub progress: Vec<(CallId, CallProgress)>,
}

/// What has happened to a pending call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallProgress {
    /// It waits for admission, or for a leader to take its proposal.
    Held,
    /// Its proposal is appended to the log, or forwarded to the leader.
    Proposed,
    /// It waits for a ReadIndex round.
    AwaitsReadIndex,
    /// The entry that it has waited for is applied: its own, or the one at its read index.
    Applied(LogIndex),
}

/// The number of applied entries of one kind and outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedEntries {
    /// The kind of entry. It is etcd's `op` label where etcd has this kind.
    pub op: &'static str,
    /// Whether the state machine accepted them.
    pub is_success: bool,
    /// How many there were.
    pub count: u32,
}

/// Counts of key-value operations, including those inside transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Range operations.
    pub ranges: u64,
    /// Put operations.
    pub puts: u64,
    /// The total size of their keys and values.
    pub put_bytes: u64,
    /// Delete operations, however many keys each one deleted.
    pub deletes: u64,
    /// Transactions that executed more than one operation, which is what etcd counts.
    pub txns: u64,
}

/// A rare event that an operator may want to know of.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A ReadIndex round got no response within an election timeout, and is retried.
    ReadIndexTimedOut,
    /// A ReadIndex round was lost because the term changed, and is retried.
    ReadIndexLost,
    /// A value file has turned out to be damaged. This is the first of its values that could not be read.
    ValueDamaged(Box<Unreadable>),
    /// All damaged values have been repaired or compacted.
    ValuesRepaired,
    /// The member's files no longer have any value that a compaction had removed.
    Erased {
        /// The revision of that compaction.
        compacted: Revision,
    },
    /// This member may have been wiped, and does not vote until it has caught up with a leader.
    Abstaining,
    /// The leader started to send a snapshot.
    SnapshotSendStarted {
        /// The follower.
        to: NodeId,
        /// The index of the last entry in the snapshot.
        index: LogIndex,
    },
    /// The leader stopped sending a snapshot.
    SnapshotSendEnded {
        /// The follower.
        to: NodeId,
        /// Whether the follower confirmed that it no longer needs a snapshot.
        is_acknowledged: bool,
    },
    /// A follower started to fetch a snapshot. [`crate::Note::Installing`] reports success.
    SnapshotFetchStarted {
        /// The leader.
        from: NodeId,
        /// The index of the last entry in the snapshot.
        index: LogIndex,
    },
    /// The follower gave up the snapshot that it was fetching.
    SnapshotFetchAbandoned,
    /// The follower's disk has no space for a snapshot.
    SnapshotLacksSpace {
        /// About how much free space it needs, or 0 if the sender has not said.
        needed_bytes: u64,
        /// How much of that it has had.
        available_bytes: u64,
    },
    /// The follower has dropped its store, to load a snapshot that does not fit beside it.
    StoreUnloaded {
        /// The approximate memory that the store took.
        bytes: u64,
    },
    /// This learner has begun or ceased to be short of memory.
    ShortOfMemory {
        /// Whether it is.
        is_short: bool,
    },
    /// The leader replicates nothing to a learner that is short of memory. This is repeated on every report.
    LearnerWithheld {
        /// The learner.
        learner: NodeId,
        /// The stored size of a store that it could hold.
        capacity_bytes: u64,
    },
    /// Recovery has applied the entries that did not fit into the in-memory log.
    WalReplayed {
        /// The index of the checkpoint or bootstrap state to which it applied them.
        after: LogIndex,
        /// Their number.
        entries: u64,
        /// The size of their data.
        bytes: u64,
    },
    /// Recovery truncates the WAL.
    WalTruncated {
        /// The segment.
        file: String,
        /// The byte offset at which its intact records end.
        offset: u64,
        /// Whether the tail was corrupt. Otherwise a crash tore it before it was acknowledged.
        is_corrupt: bool,
    },
    /// The data directory was copied while its member wrote to it, and may lack the writes after the copy began.
    LiveCopy,
    /// This member has tried to compare its data with its peers'.
    Compared {
        /// What was compared: `digest` or `hash`.
        check: &'static str,
        /// Whether that was possible for all of them.
        is_complete: bool,
    },
}

/// The number of events that are kept for a driver that never clears them.
pub(crate) const UNREAD_EVENTS_MAX: usize = 1_024;

/// The cost of touching one key, in bytes of an entry that take as long to apply.
const KEY_COST: u64 = 256;

impl Activity {
    /// Resets everything, and keeps the capacity of the lists.
    pub(crate) fn clear(&mut self) {
        self.applied.clear();
        self.events.clear();
        self.progress.clear();
        self.request_work = 0;
        self.has_repacked = false;
        (self.watch_work, self.checkpointed) = (0, Vec::new());
        (self.costliest, self.operations, self.leases_renewed) = (None, Operations::default(), 0);
    }

    /// Counts an applied entry, which scanned or deleted `keys` keys.
    pub(crate) fn count_applied(
        &mut self,
        entry: &Entry,
        command: &Command<'_>,
        result: &Result<Response, Status>,
        keys: u64,
    ) {
        let (op, is_success) = (op(command), result.is_ok());
        match self.applied.iter_mut().find(|kind| kind.op == op && kind.is_success == is_success) {
            Some(kind) => kind.count = kind.count.saturating_add(1),
            None => self.applied.push(AppliedEntries { op, is_success, count: 1 }),
        }
        let cost = entry.data.len() as u64 + (keys + command.swept_records() as u64) * KEY_COST;
        if self.costliest.as_ref().is_none_or(|(highest, _)| cost > *highest) {
            self.costliest = Some((cost, entry.clone()));
        }
        match (command, result) {
            (Command::Put(plain), Ok(_)) => self.operations.count_put(plain.put.key, plain.put.value),
            (Command::Request(request), Ok(response)) => self.operations.count_request(request, response),
            _ => {}
        }
    }
}

impl Operations {
    fn count_put(&mut self, key: &[u8], value: &[u8]) {
        self.puts += 1;
        self.put_bytes += (key.len() + value.len()) as u64;
    }

    fn count_request(&mut self, request: &pb::InternalRaftRequest, response: &Response) {
        match (response, &request.put, &request.txn) {
            (Response::Put(_), Some(put), _) => self.count_put(&put.key, &put.value),
            (Response::DeleteRange(_), _, _) => self.deletes += 1,
            (Response::Txn(response), _, Some(txn)) => {
                let before = self.ranges + self.puts + self.deletes;
                self.count_branch(txn, response);
                self.txns += u64::from(self.ranges + self.puts + self.deletes > before + 1);
            }
            _ => {}
        }
    }

    fn count_branch(&mut self, txn: &pb::TxnRequest, response: &pb::TxnResponse) {
        let branch = if response.succeeded { &txn.success } else { &txn.failure };
        for (operation, outcome) in branch.iter().zip(&response.responses) {
            match (&operation.request, &outcome.response) {
                (Some(Op::RequestRange(_)), _) => self.ranges += 1,
                (Some(Op::RequestPut(put)), _) => self.count_put(&put.key, &put.value),
                (Some(Op::RequestDeleteRange(_)), _) => self.deletes += 1,
                (Some(Op::RequestTxn(txn)), Some(OpResponse::ResponseTxn(nested))) => self.count_branch(txn, nested),
                _ => {}
            }
        }
    }
}

/// Returns the kind of a command, as in [`AppliedEntries::op`].
pub fn op(command: &Command<'_>) -> &'static str {
    let request = match command {
        Command::Put(_) => return "Put",
        Command::Empty => return "Noop",
        Command::ConfChange(_) => return "ConfChange",
        Command::Request(request) => request,
    };
    match &request.auth {
        Some(change) => auth_op(change),
        None if request.txn.is_some() => "Txn",
        None if request.put.is_some() => "Put",
        None if request.delete_range.is_some() => "DeleteRange",
        None if request.compaction.is_some() => "Compaction",
        None if request.lease_grant.is_some() => "LeaseGrant",
        None if request.lease_revoke.is_some() => "LeaseRevoke",
        None if request.lease_checkpoint.is_some() => "LeaseCheckpoint",
        None if request.alarm.is_some() || request.quota_reached.is_some() => "Alarm",
        None if request.sweep.is_some() => "Sweep",
        None if request.cluster_member_attr_set.is_some() => "ClusterMemberAttrSet",
        None if request.cluster_version.is_some() => "ClusterVersionSet",
        None if request.member_update.is_some() => "MemberUpdate",
        None if request.standby.is_some() => "Standby",
        None => "Unknown",
    }
}

fn auth_op(change: &pb::AuthChange) -> &'static str {
    use pb::AuthChange as Change;
    match change {
        Change::Enable(_) => "AuthEnable",
        Change::Disable(_) => "AuthDisable",
        Change::UserAdd(_) => "AuthUserAdd",
        Change::UserDelete(_) => "AuthUserDelete",
        Change::UserChangePassword(_) => "AuthUserChangePassword",
        Change::UserGrantRole(_) => "AuthUserGrantRole",
        Change::UserRevokeRole(_) => "AuthUserRevokeRole",
        Change::RoleAdd(_) => "AuthRoleAdd",
        Change::RoleDelete(_) => "AuthRoleDelete",
        Change::RoleGrantPermission(_) => "AuthRoleGrantPermission",
        Change::RoleRevokePermission(_) => "AuthRoleRevokePermission",
        Change::Login(_) => "Authenticate",
        Change::Tokens(_) => "AuthTokens",
    }
}
