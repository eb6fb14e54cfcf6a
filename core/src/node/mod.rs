//! A cluster member as a deterministic state machine: it recovers from a data directory, serves, and shuts down, all
//! through [`Node::step`].
//!
//! The modules form layers, and each imports only from those before it:
//!
//! 1. `budget`, `context` and `peers`: identity, configuration, the step's time and budget, and the known peers.
//! 2. `log`: Raft and the WAL.
//! 3. `store`: the replicated state, watches and lease deadlines.
//! 4. `clients`: pending requests. `snapshots`: checkpoints and snapshot transfers.
//! 5. `maintenance`: the proposals that a member makes without a client.
//! 6. `member`: owns all of these, and runs them in each step. Below it, a function's signature shows which parts it
//!    can touch.
//! 7. `opening`: recovery, which builds a member.
//!
//! # The path of a put
//!
//! | Stage | Where | What happens |
//! |---|---|---|
//! | Step | `member/mod.rs` | `step` passes the call to `accept`, and ends with `settle`. |
//! | Admit | `member/admit.rs` | The checks pass, fail the call, or make it `Waiting`. |
//! | Dispatch | `member/dispatch.rs` | The request table sends a write to `queue_proposal`. |
//! | Propose | `clients/propose.rs` | The call is `Queued`, then `Sent`: to Raft, or by a follower to the leader. |
//! | Persist | `member/settle.rs` | Raft's `Ready` goes to the WAL and the peers, and later has the committed entry. |
//! | Apply | `member/apply.rs` | The store applies the entry, and returns the outcome. |
//! | Respond | `clients/respond.rs` | The call gets its response. |

mod budget;
mod clients;
mod context;
mod directory_id;
mod directory_owner;
mod dry_run;
mod log;
mod maintenance;
mod marker_file;
mod member;
mod opening;
mod opening_values;
mod peers;
mod read_ahead;
mod replay;
mod snapshots;
mod space;
mod store;

use crate::config::NodeConfig;
use crate::contract::Status;
use crate::effect::{Effect, HaltReason, Note, Outputs};
use crate::encryption::Encryption;
use crate::input::{Input, Listing, StreamOp};
use crate::node_status::{NodeStatus, Phase, Wakeup};
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

pub use self::dry_run::RecoveryOutcome;
use self::member::Member;
use self::opening::{Opened, Opening};
pub(crate) use self::store::apply::decode_supported;
pub(crate) use self::store::compression::backlog_bytes as compression_backlog_bytes;

/// A cluster member that does no I/O. Its driver (the server or the simulator) supplies the time, the inputs and a
/// random seed, and performs the effects that each step returns.
pub struct Node {
    now: Instant,
    lifecycle: Lifecycle,
    /// The earliest time at which to retry a WAL allocation that failed during recovery because the disk was full.
    retry_at: Instant,
    /// The last view of the store, kept after the node has stopped or halted. Empty until then.
    last_view: StoreView,
}

enum Lifecycle {
    /// Recovering from the data directory.
    Opening(Box<Opening>),
    /// Serving, or shutting down.
    Serving(Box<Member>),
    /// Stopped or halted.
    Terminated,
}

impl Node {
    /// Creates a node and starts recovery from a data directory, given the names and sizes of its files.
    ///
    /// The first disk actions are appended to `out`. Recovery continues as their results are passed to [`Node::step`].
    pub fn open(config: NodeConfig, listing: Listing, now: Instant, out: &mut Outputs) -> Node {
        Node::open_encrypted(config, None, listing, now, out)
    }

    /// Like [`Node::open`], with optional encryption at rest.
    pub fn open_encrypted(
        config: NodeConfig,
        encryption: Option<Encryption>,
        listing: Listing,
        now: Instant,
        out: &mut Outputs,
    ) -> Node {
        let mut node = Node { now, lifecycle: Lifecycle::Terminated, retry_at: now, last_view: StoreView::default() };
        match Opening::begin(config, encryption, &listing, out) {
            Ok(opened) => node.become_opened(opened, out),
            Err(reason) => node.halt(reason, out),
        }
        node
    }

    /// Processes one input at time `now`, and appends the resulting effects and notes to `out`. A step does a bounded
    /// amount of work, and returns no error: a fatal error is reported as [`Effect::Halt`]. It blocks only for a
    /// running [`crate::Job`] without a completion.
    ///
    /// # Panics
    /// Panics if `now` is earlier than in the previous step.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Outputs) {
        assert!(now >= self.now, "time went back from {} to {now}", self.now);
        self.now = now;
        out.activity.events.truncate(crate::activity::UNREAD_EVENTS_MAX);
        out.activity.progress.clear();
        match &mut self.lifecycle {
            Lifecycle::Opening(_) => self.step_opening(input, out),
            Lifecycle::Serving(member) => match member.step(now, input, out) {
                None => {}
                Some(member::Exit::Stopped) => self.stopped(out),
                Some(member::Exit::Halted(reason)) => self.halt(reason, out),
            },
            Lifecycle::Terminated => refuse(input, out),
        }
    }

    /// Returns the time at which the driver should next send [`Input::Wakeup`], and the reason.
    pub fn next_wakeup(&self) -> Wakeup {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.next_wakeup(self.now),
            Lifecycle::Opening(opening) if opening.space_retry_interval().is_some() => {
                Wakeup { at: self.retry_at, why: "room for the log" }
            }
            Lifecycle::Opening(_) => Wakeup { at: Instant::NEVER, why: "the disk is being read" },
            Lifecycle::Terminated => Wakeup { at: Instant::NEVER, why: "it is over" },
        }
    }

    /// Returns an immutable view of the store as of the last step, in O(1). The driver must publish it to readers
    /// before it performs that step's effects.
    ///
    /// Drop the view as soon as possible: while it is held, the next step has to copy what it modifies.
    pub fn view(&self) -> StoreView {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.view(),
            Lifecycle::Opening(_) | Lifecycle::Terminated => self.last_view.clone(),
        }
    }

    /// Returns the node's current phase, Raft state, log positions and health.
    pub fn status(&self) -> NodeStatus {
        match &self.lifecycle {
            Lifecycle::Opening(opening) => NodeStatus::of_phase(opening.phase()),
            Lifecycle::Serving(member) => member.status(),
            Lifecycle::Terminated => NodeStatus::of_phase(Phase::Halted),
        }
    }

    /// Returns what this process tells its peers of itself, once it runs and has a cluster incarnation ID.
    #[doc(hidden)]
    pub fn presence(&self) -> Option<crate::clones::Presence> {
        let Lifecycle::Serving(member) = &self.lifecycle else { return None };
        member.presence()
    }

    /// Returns whether the member hears no leader, and no peer that has committed an entry which it lacks.
    #[doc(hidden)]
    pub fn may_be_last_survivor(&self) -> bool {
        let Lifecycle::Serving(member) = &self.lifecycle else { return false };
        member.may_be_last_survivor()
    }

    /// Returns the index before the first entry of the in-memory log, and the size of its entries' data in bytes. A
    /// follower that needs earlier entries gets a snapshot. Both are 0 unless the node is running.
    pub fn log_in_memory(&self) -> (LogIndex, u64) {
        match &self.lifecycle {
            Lifecycle::Serving(member) => (member.log.consensus.log_base(), member.log.consensus.log_bytes()),
            Lifecycle::Opening(_) | Lifecycle::Terminated => (LogIndex(0), 0),
        }
    }

    /// Returns the last index that `follower` has acknowledged as durable, if this node is its leader.
    pub fn match_index(&self, follower: NodeId) -> Option<LogIndex> {
        let Lifecycle::Serving(member) = &self.lifecycle else { return None };
        let consensus = &member.log.consensus;
        if consensus.is_leader() { consensus.matched(follower).map(|(index, _)| index) } else { None }
    }

    /// Returns the calls whose writes are proposed and not applied yet, each with the data of its entry.
    pub fn proposals(&self) -> Vec<(crate::types::CallId, bytes::Bytes)> {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.clients.proposals.by_call().collect(),
            Lifecycle::Opening(_) | Lifecycle::Terminated => Vec::new(),
        }
    }

    /// Returns whether the driver should finish the current [`crate::Effect::Hash`] without pausing: a request or
    /// another compaction waits for it, memory is scarce, or much has been written since it began. Its view keeps the
    /// compacted records allocated.
    pub fn is_hash_urgent(&self) -> bool {
        let Lifecycle::Serving(member) = &self.lifecycle else { return false };
        let is_memory_scarce = member.maintenance.memory.is_scarce;
        member.store.hashes.is_urgent(member.store.state.as_view(), is_memory_scarce) || member.store.is_unloaded()
    }

    /// Returns whether the last measurement of the memory reached the warning level.
    pub fn is_memory_scarce(&self) -> bool {
        matches!(&self.lifecycle, Lifecycle::Serving(member) if member.maintenance.memory.is_scarce)
    }

    /// Returns the approximate memory that the state of an incoming snapshot takes beside [`Node::view`], in bytes.
    pub fn snapshot_memory_bytes(&self) -> u64 {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.snapshots.receiving.memory_bytes(),
            Lifecycle::Opening(_) | Lifecycle::Terminated => 0,
        }
    }

    /// Returns the number of values that are known to be damaged on disk, and are not repaired yet.
    pub fn damaged_values(&self) -> u64 {
        if let Lifecycle::Serving(member) = &self.lifecycle { member.store.values.repair.damaged_values() } else { 0 }
    }

    /// Returns whether writes wait for the NOSPACE alarm, or for a sweep that may free enough of the quota.
    pub fn has_writes_at_quota(&self) -> bool {
        matches!(&self.lifecycle, Lifecycle::Serving(member) if !member.clients.waiting.quota_alarm.is_empty())
    }

    /// Returns the number of watchers that the member currently serves.
    pub fn watcher_count(&self) -> usize {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.store.watches.watcher_count(),
            Lifecycle::Opening(_) | Lifecycle::Terminated => 0,
        }
    }

    /// Returns the number of watchers that lag behind the store. Takes time linear in the number of watch streams.
    pub fn slow_watcher_count(&self) -> usize {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.store.watches.watchers().1,
            Lifecycle::Opening(_) | Lifecycle::Terminated => 0,
        }
    }

    /// Asserts the invariants of the log's tail, the WAL, the leases and the watchers. Returns the items visited.
    pub(crate) fn verify_parts(&self) -> usize {
        if let Lifecycle::Serving(member) = &self.lifecycle { member.verify_parts() } else { 0 }
    }

    /// Asserts the invariants of the whole log and store. Returns the items visited.
    pub(crate) fn verify_contents(&self) -> usize {
        if let Lifecycle::Serving(member) = &self.lifecycle { member.verify_contents() } else { 0 }
    }

    fn step_opening(&mut self, input: Input, out: &mut Outputs) {
        let Lifecycle::Opening(opening) = std::mem::replace(&mut self.lifecycle, Lifecycle::Terminated) else {
            unreachable!("only called while opening");
        };
        match input {
            Input::DiskDone { op, result } => match opening.disk_done(op, result, out) {
                Ok(opened) => self.become_opened(opened, out),
                Err(reason) => self.halt(reason, out),
            },
            Input::Wakeup => match opening.space_retry_interval().filter(|_| self.now >= self.retry_at) {
                None => self.lifecycle = Lifecycle::Opening(opening),
                Some(pause) => {
                    self.retry_at = self.now + pause;
                    match opening.retry(out) {
                        Ok(opened) => self.become_opened(opened, out),
                        Err(reason) => self.halt(reason, out),
                    }
                }
            },
            // Recovery can be interrupted at any point, so there is nothing to wait for.
            Input::Stop => self.stopped(out),
            other => {
                refuse(other, out);
                self.lifecycle = Lifecycle::Opening(opening);
            }
        }
    }

    fn become_opened(&mut self, opened: Opened, out: &mut Outputs) {
        match opened {
            Opened::NotYet(opening) => self.lifecycle = Lifecycle::Opening(opening),
            Opened::Ready(start) => {
                self.lifecycle = Lifecycle::Serving(Box::new(Member::new(*start, self.now, out)));
            }
        }
    }

    fn end(&mut self) {
        self.last_view = self.view();
        self.lifecycle = Lifecycle::Terminated;
    }

    fn stopped(&mut self, out: &mut Outputs) {
        self.end();
        out.notes.push(Note::Phase(Phase::Halted));
        out.effects.push(Effect::Stopped);
    }

    fn halt(&mut self, reason: HaltReason, out: &mut Outputs) {
        self.end();
        out.notes.push(Note::Phase(Phase::Halted));
        out.effects.push(Effect::Halt(reason));
    }
}

/// Handles an input while the node is not serving: calls fail with [`Status::Stopped`], and other inputs are ignored.
fn refuse(input: Input, out: &mut Outputs) {
    match input {
        Input::Call { call, .. } | Input::CallBy { call, .. } => {
            out.effects.push(Effect::Reply { call, result: Err(Status::Stopped) })
        }
        Input::Stream { op: StreamOp::Open, .. }
        | Input::Stream { .. }
        | Input::Wakeup
        | Input::Peer { .. }
        | Input::Link { .. }
        | Input::Removed { .. }
        | Input::Cancel { .. }
        | Input::DiskDone { .. }
        | Input::Hashed { .. }
        | Input::JobDone { .. }
        | Input::Memory(_)
        | Input::Unreadable { .. }
        | Input::ActiveKey(_)
        | Input::HandOn
        | Input::Stop => {}
    }
}

#[cfg(test)]
mod tests;
