//! The rules of `requests` for the messages that carry writes.
//!
//! * A message with several entries or proposals stays within `append_bytes_max`.
//! * A follower forwards a write at once, or at the end of its batch of calls, unless `forwards_in_flight_max` messages
//!   are in flight. Then it does not.
//! * A forwarded write without a response is sent again after two heartbeat intervals.

use std::collections::VecDeque;

use detcd_core::Instant;
use detcd_core::proto::detcdpeer::{self as pb, forward_request::What, frame::Body};
use detcd_core::types::CallId;

use super::calls::is_timeout;
use super::{Cause, Path, Step, body_of};
use crate::check::{Finding, Source};
use crate::observe::PeerFrame;

/// A follower waits longer before it resends if much more than this is in flight.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// A message whose only proposal belongs to a pending call. It is in flight until that call is answered.
#[derive(Debug)]
struct Message {
    call: CallId,
    sequence: u64,
    resend_at: Instant,
    /// Whether so little was in flight that the resend cannot be later.
    is_small: bool,
}

/// The messages with proposals that a follower has sent.
#[derive(Debug, Default)]
pub(super) struct Forwards {
    last_sequence: u64,
    /// The last write of a batch of calls, until it is forwarded.
    batched: Option<CallId>,
    tracked: Vec<Message>,
    /// When each of the other messages is no longer in flight for certain.
    untracked: VecDeque<Instant>,
}

impl Forwards {
    pub fn check(&mut self, step: &Step<'_>) -> Result<(), Finding> {
        while self.untracked.front().is_some_and(|until| *until <= step.now) {
            self.untracked.pop_front();
        }
        let limit = step.config.forwards_in_flight_max;
        let had_space = self.tracked.len() + self.untracked.len() < limit;
        let mut write = match (step.cause, self.batched.take()) {
            _ if !step.follows() || step.is_disrupted() => None,
            (Cause::Call(call, Path::Proposal), _) => Some(call),
            (Cause::Cancel(call), batched) if batched == Some(call) => None,
            (_, batched) => batched,
        };
        let messages = sent_proposals(step)?;
        if write.is_none() && messages.is_empty() && self.tracked.is_empty() {
            return Ok(());
        }
        self.untrack(step, |message| {
            step.is_disrupted() || matches!(step.cause, Cause::Cancel(call) if call == message.call)
        });
        for (call, error) in step.answers() {
            write.take_if(|write| *write == call);
            self.untrack(step, |message| message.call == call && error.is_some_and(is_timeout));
            self.tracked.retain(|message| message.call != call);
        }
        let is_full = || self.tracked.iter().filter(|message| step.now < message.resend_at).count() >= limit;
        let new = messages.iter().flatten().filter(|proposal| proposal.sequence > self.last_sequence).count();
        if new > 0 && is_full() {
            return Err("exceeds its limit of forwarded messages in flight".into());
        }
        if new == 0 && step.is_batching() {
            self.batched = write;
        } else if new == 0 && had_space && write.is_some() {
            return Err(finding!("does not forward a write")
                .although(Source::State, "it is below its limit of messages in flight"));
        }
        for proposals in &messages {
            // All waiting proposals are forwarded together, so a single new one is that of the new write.
            self.record(step, proposals, write.filter(|_| new == 1));
        }
        match self.tracked.iter().find(|message| message.is_small).map(|message| message.resend_at) {
            Some(resend_at) if resend_at <= step.now => Err("does not resend a forwarded write".into()),
            Some(resend_at) if resend_at < step.wakeup => Err("sets no timer to resend a forwarded write".into()),
            _ => Ok(()),
        }
    }

    fn record(&mut self, step: &Step<'_>, proposals: &[pb::Proposal], write: Option<CallId>) {
        self.untrack(step, |message| proposals.iter().any(|proposal| proposal.sequence == message.sequence));
        match (proposals, write) {
            ([proposal], Some(call)) if proposal.sequence > self.last_sequence => {
                let is_alone = self.tracked.is_empty() && self.untracked.is_empty();
                let is_small = is_alone && proposal.data.len() <= SMALL_BYTES_MAX;
                let resend_at = step.now + (2 * step.config.heartbeat_interval).min(step.config.request_timeout() / 2);
                self.tracked.push(Message { call, sequence: proposal.sequence, resend_at, is_small });
            }
            _ => self.untracked.push_back(expiry(step)),
        }
        self.last_sequence = proposals.iter().map(|proposal| proposal.sequence).fold(self.last_sequence, u64::max);
    }

    fn untrack(&mut self, step: &Step<'_>, is_unknown: impl Fn(&Message) -> bool) {
        for _ in self.tracked.extract_if(.., |message| is_unknown(message)) {
            self.untracked.push_back(expiry(step));
        }
    }
}

/// Returns the time from which no message that has been sent so far counts as in flight.
fn expiry(step: &Step<'_>) -> Instant {
    step.now + step.config.request_timeout() / 2
}

/// Returns the proposals in each message that the step forwards. Fails if one of these or an append is too large.
fn sent_proposals(step: &Step<'_>) -> Result<Vec<Vec<pb::Proposal>>, Finding> {
    let bytes_max = step.config.append_bytes_max;
    let is_too_large = |count: usize, bytes: usize| count > 1 && bytes as u64 > bytes_max;
    let mut messages = Vec::new();
    for (_, kind, frame) in step.sent() {
        if kind == "append"
            && frame.len() as u64 > bytes_max
            && let Some(PeerFrame::Raft(append)) = PeerFrame::decode(frame)
        {
            if is_too_large(append.entries().count(), append.entries().map(|entry| entry.data.len()).sum()) {
                return Err("sends an append that exceeds its size limit".into());
            }
        } else if kind == "forward-propose"
            && let Some(Body::Forward(pb::ForwardRequest { what: Some(What::Propose(sent)), .. })) = body_of(frame)
        {
            if is_too_large(sent.proposals.len(), sent.proposals.iter().map(|proposal| proposal.data.len()).sum()) {
                return Err("forwards proposals that exceed its size limit".into());
            }
            messages.push(sent.proposals);
        }
    }
    Ok(messages)
}
