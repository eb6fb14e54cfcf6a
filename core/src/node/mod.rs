//! A member behind its one door: opens a data directory, takes part, stops.
//!
//! A member has a few parts, and a function says in its signature which of them it may touch: `ctx` (who it is, and
//! what time it is), `clients` (who waits for what), `log` (consensus and its way to the disk), `store` (the replicated
//! state and what hangs on it), `snapshots`. The way of a put through them:
//!
//! 1. accepted: `accept` checks the request, `admission` its caller, and the table of requests says who answers it;
//! 2. proposed: `clients/propose` settles what is not a function of the state, and the leader takes it for its log;
//! 3. durable: `log` writes it, and `member` lets leave what waited for that;
//! 4. applied: `store/apply` changes the state, when a quorum has it;
//! 5. answered: `clients/answer` tells the client.

mod accept;
mod authorization;
mod clients;
mod context;
mod corruption_check;
mod deferred;
mod directory_id;
mod dry_run;
mod leadership_transfer;
mod log;
mod member;
mod opening;
mod peers;
mod reconfiguration;
mod removal;
mod snapshots;
mod status;
mod stopping;
mod store;
mod watch_streams;

use crate::config::NodeConfig;
use crate::contract::Status;
use crate::effect::{Effect, HaltReason, Note, Outputs};
use crate::input::{Input, Listing, StreamOp};
use crate::node_status::{NodeStatus, Phase, Wakeup};
use crate::state_machine::StoreView;
use crate::time::Instant;

pub use self::dry_run::Trial;
use self::member::Member;
use self::opening::{Opened, Opening};

/// A cluster member without its body: the driver supplies time, bytes and seeds, and carries out the effects.
pub struct Node {
    now: Instant,
    lifecycle: Lifecycle,
    /// Not before that is a disk asked again that had no room for a log.
    retry_at: Instant,
    /// What the member had last, once it is over; empty before.
    last_view: StoreView,
}

enum Lifecycle {
    /// Reading what the disk holds.
    Opening(Box<Opening>),
    /// Taking part, or stopping.
    Serving(Box<Member>),
    /// Stopped or halted.
    Terminated,
}

impl Node {
    /// Opens a data directory from the names and sizes of its files; everything else happens in [`Node::step`].
    pub fn open(config: NodeConfig, listing: Listing, now: Instant, out: &mut Outputs) -> Node {
        let mut node = Node { now, lifecycle: Lifecycle::Terminated, retry_at: now, last_view: StoreView::default() };
        match Opening::begin(config, &listing, out) {
            Ok(opened) => node.become_opened(opened, out),
            Err(reason) => node.halt(reason, out),
        }
        node
    }

    /// Takes one input at time `now` and appends effects and notes to `out`. Never fails, never blocks; bounded work.
    ///
    /// `now` never goes back.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Outputs) {
        assert!(now >= self.now, "time went back from {} to {now}", self.now);
        self.now = now;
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

    /// When [`Input::Wakeup`] is wanted next.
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

    /// The store as of the last step: immutable, O(1), to be published before the effects of that step are performed.
    ///
    /// A driver that keeps it no longer than it needs spares the next step copies of what that step writes.
    pub fn view(&self) -> StoreView {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.view(),
            Lifecycle::Opening(_) | Lifecycle::Terminated => self.last_view.clone(),
        }
    }

    /// A look from outside.
    pub fn status(&self) -> NodeStatus {
        match &self.lifecycle {
            Lifecycle::Opening(opening) => NodeStatus::of_phase(opening.phase()),
            Lifecycle::Serving(member) => member.status(),
            Lifecycle::Terminated => NodeStatus::of_phase(Phase::Halted),
        }
    }

    /// How many watchers the member serves.
    pub fn watcher_count(&self) -> usize {
        match &self.lifecycle {
            Lifecycle::Serving(member) => member.store.watches.watcher_count(),
            Lifecycle::Opening(_) | Lifecycle::Terminated => 0,
        }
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
            // Nothing was begun that would have to be finished.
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

/// Answers what waits for an answer from a node that does not serve.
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
        | Input::HandOn
        | Input::Stop => {}
    }
}

#[cfg(test)]
mod tests;
