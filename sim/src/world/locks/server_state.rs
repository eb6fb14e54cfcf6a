//! The state that a member keeps for each Lock or Election call (a *conversation*) that it is serving.

use std::convert::Infallible;

use bytes::Bytes;
use detcd_core::api::{Request, Response, Status};
use detcd_core::locks::{Ask, Campaign, Conversation, Leader, Left, Lock, Observe, Pending, Proclaim, Resign, Unlock};
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::proto::v3electionpb::{CampaignResponse, LeaderKey, LeaderResponse, ProclaimResponse, ResignResponse};
use detcd_core::proto::v3lockpb::{LockResponse, UnlockResponse};
use detcd_core::types::{CallId, Revision, StreamId};

use crate::history::{ClientId, OpId, Outcome, says_nothing_was_done};
use crate::sorted::SortedMap;
use crate::workload::locks::{FIRST_SESSION, Mutex, Tried};
use crate::world::event::{LockServiceReply, LockServiceRequest};

/// The first operation ID of conversations. Each conversation has [`CALLS_MAX`] of them.
const FIRST_CALL: u64 = 1 << 42;
const CALLS_MAX: u64 = 1 << 10;
/// In the history each conversation is a client of its own; these are numbered from here on.
const FIRST_CLIENT: u32 = 2_000_000;

/// Returns the client under which the history has the calls of a conversation.
pub(in crate::world) fn client_of(number: u64) -> ClientId {
    ClientId(FIRST_CLIENT + u32::try_from(number - FIRST_SESSION).expect("a number of a session"))
}

/// A member's conversations by ID, and the node calls and watch streams that belong to them. A crash loses them.
#[derive(Debug, Default)]
pub(in crate::world) struct Conversations {
    pub held: SortedMap<u64, ConversationState>,
    pub calls: SortedMap<CallId, u64>,
    pub streams: SortedMap<StreamId, u64>,
}

impl Conversations {
    /// Returns whether a conversation is still due to end, or has a pending call.
    pub fn has_to_end(&self) -> bool {
        self.held.values().any(|talk| !talk.is_observed() || talk.call.is_some())
    }
}

/// The state of one conversation.
#[derive(Debug)]
pub(in crate::world) struct ConversationState {
    pub worker: u32,
    pub state: State,
    /// Its result, until that is sent to the client.
    pub answer: Option<Result<Answer, Status>>,
    /// Its pending call, and that call's ID in the history.
    pub call: Option<(CallId, OpId)>,
    calls: u64,
    /// The stream on which it watches.
    pub stream: Option<StreamId>,
    /// The create revision of its key, once known.
    created: Revision,
    /// Whether it has had to wait for another contender.
    pub has_watched: bool,
    /// When its last event arrives, so that none overtakes another.
    pub last_word_at: u64,
}

/// Whether the client of a conversation is still waiting, and what must be undone if not.
#[derive(Debug)]
pub(in crate::world) enum State {
    /// Its client waits.
    Held(Held),
    /// Its client has disconnected. The response to its last call shows what must be undone.
    Pending(Pending),
    /// Its client has disconnected, and this cleanup request is retried until that time.
    Undoing(Request, u64),
    /// It has ended.
    Over,
}

/// The state machine of the call that a conversation serves.
#[derive(Debug)]
pub(in crate::world) enum Held {
    Lock(Lock),
    Unlock(Unlock),
    Campaign(Campaign),
    Resign(Resign),
    Proclaim(Proclaim),
    Leader(Leader),
    Observe(Observe),
}

impl Held {
    /// Returns whether it creates a key that may have to queue behind others.
    fn contends(&self) -> bool {
        matches!(self, Held::Lock(_) | Held::Campaign(_))
    }
}

/// The result of a conversation that has succeeded.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::world) enum Answer {
    /// The key that owns the lock.
    Key(Bytes),
    /// The leader key that won an election.
    Elected(LeaderKey),
    /// A response without contents.
    Done,
    /// The owner of the lock.
    Leader(Box<LeaderResponse>),
}

impl ConversationState {
    /// Creates a conversation that has made no call yet.
    pub fn new(worker: u32, asked: LockServiceRequest) -> ConversationState {
        let held = match asked {
            LockServiceRequest::Lock(request) => Held::Lock(Lock::new(&request)),
            LockServiceRequest::Unlock(request) => Held::Unlock(Unlock::new(request)),
            LockServiceRequest::Campaign(request) => Held::Campaign(Campaign::new(request)),
            LockServiceRequest::Resign(request) => Held::Resign(Resign::new(request)),
            LockServiceRequest::Proclaim(request) => Held::Proclaim(Proclaim::new(request)),
            LockServiceRequest::Leader(request) => Held::Leader(Leader::new(request)),
            LockServiceRequest::Observe(request) => Held::Observe(Observe::new(&request)),
        };
        ConversationState {
            worker,
            state: State::Held(held),
            answer: None,
            call: None,
            calls: 0,
            stream: None,
            created: 0,
            has_watched: false,
            last_word_at: 0,
        }
    }

    /// Returns the ID of the next call of the conversation `number`, or `None` if an observer has used up its IDs.
    pub fn next_op(&mut self, number: u64) -> Option<OpId> {
        self.calls += 1;
        let has_one = self.calls < CALLS_MAX;
        assert!(has_one || self.is_observed(), "conversation {number} does not end");
        has_one.then(|| OpId(FIRST_CALL + (number - FIRST_SESSION) * CALLS_MAX + self.calls))
    }

    /// Takes the create revision of a contender's key from the response to its first transaction.
    pub fn learn(&mut self, result: &Result<Response, Status>) {
        if let (0, State::Held(held), Ok(response)) = (self.created, &self.state, result)
            && held.contends()
            && let Tried::Owns(own) | Tried::Waits(own) = Mutex::acquired(response)
        {
            self.created = own;
        }
    }

    /// Returns whether it serves `Observe`, which lasts until the client cancels it.
    pub fn is_observed(&self) -> bool {
        matches!(self.state, State::Held(Held::Observe(_)))
    }

    /// Takes the responses that an `Observe` call has yet to send, in order.
    pub fn tells(&mut self) -> Vec<LockServiceReply> {
        let State::Held(Held::Observe(observe)) = &mut self.state else { return Vec::new() };
        observe.take().into_iter().map(|leader| LockServiceReply::Led(Box::new(leader))).collect()
    }

    /// Returns the reply of a conversation that has ended.
    pub fn reply(self) -> Option<LockServiceReply> {
        self.answer.map(|answer| match answer {
            Ok(Answer::Key(key)) => {
                LockServiceReply::Locked { key, created: self.created, waited: self.has_watched, elected: None }
            }
            Ok(Answer::Elected(leader)) => LockServiceReply::Locked {
                key: leader.key.clone(),
                created: leader.rev,
                waited: self.has_watched,
                elected: Some(Box::new(leader)),
            },
            Ok(Answer::Done) => LockServiceReply::Done,
            Ok(Answer::Leader(leader)) => LockServiceReply::Led(leader),
            Err(why) => LockServiceReply::Failed(why),
        })
    }
}

impl From<LockResponse> for Answer {
    fn from(response: LockResponse) -> Answer {
        Answer::Key(response.key)
    }
}

impl From<CampaignResponse> for Answer {
    fn from(response: CampaignResponse) -> Answer {
        Answer::Elected(response.leader.expect("who is elected has a key"))
    }
}

impl From<UnlockResponse> for Answer {
    fn from(_: UnlockResponse) -> Answer {
        Answer::Done
    }
}

impl From<ResignResponse> for Answer {
    fn from(_: ResignResponse) -> Answer {
        Answer::Done
    }
}

impl From<ProclaimResponse> for Answer {
    fn from(_: ProclaimResponse) -> Answer {
        Answer::Done
    }
}

impl From<LeaderResponse> for Answer {
    fn from(leader: LeaderResponse) -> Answer {
        Answer::Leader(Box::new(leader))
    }
}

impl From<Infallible> for Answer {
    fn from(never: Infallible) -> Answer {
        match never {}
    }
}

/// Evaluates one expression for whichever kind of conversation is held.
macro_rules! of_each {
    ($held:expr, $conversation:ident => $what:expr) => {
        match $held {
            Held::Lock($conversation) => $what,
            Held::Unlock($conversation) => $what,
            Held::Campaign($conversation) => $what,
            Held::Resign($conversation) => $what,
            Held::Proclaim($conversation) => $what,
            Held::Leader($conversation) => $what,
            Held::Observe($conversation) => $what,
        }
    };
}

impl Conversation for Held {
    type Answer = Answer;

    fn begin(&mut self) -> Ask<Answer> {
        of_each!(self, held => held.begin().map(Answer::from))
    }

    fn answered(&mut self, result: Result<Response, Status>) -> Ask<Answer> {
        of_each!(self, held => held.answered(result).map(Answer::from))
    }

    fn watched(&mut self, response: WatchResponse) -> Option<Ask<Answer>> {
        of_each!(self, held => held.watched(response).map(|ask| ask.map(Answer::from)))
    }

    fn interrupted(&mut self, why: Status) -> Ask<Answer> {
        of_each!(self, held => held.interrupted(why).map(Answer::from))
    }

    fn leave(self) -> Left {
        of_each!(self, held => held.leave())
    }
}

/// Returns the outcome of a conversation's call. Any of them may write.
pub(in crate::world) fn outcome_of(result: &Result<Response, Status>) -> Outcome {
    match result {
        Ok(response) => Outcome::Ok(response.clone()),
        Err(status) if says_nothing_was_done(*status) => Outcome::Failed(*status),
        Err(_) => Outcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_core::proto::etcdserverpb as pb;
    use detcd_core::proto::v3electionpb::LeaderRequest;
    use detcd_core::proto::v3lockpb::{LockRequest, UnlockRequest};

    fn lock() -> ConversationState {
        ConversationState::new(3, LockServiceRequest::Lock(LockRequest { name: "held/01".into(), lease: 7 }))
    }

    #[test]
    fn calls_of_conversations_have_numbers_and_clients_of_their_own() {
        let (mut one, mut other) = (lock(), lock());
        let (first, next) = (FIRST_SESSION + 5, FIRST_SESSION + 6);
        let ops: Vec<u64> = (1..CALLS_MAX).filter_map(|_| one.next_op(first)).map(|op| op.0).collect();
        assert!(ops.is_sorted_by(|a, b| a < b) && ops.last() < other.next_op(next).map(|op| op.0).as_ref());
        assert_ne!(client_of(first), client_of(next));
    }

    #[test]
    fn an_owner_receives_its_key_and_its_create_revision() {
        let mut talk = lock();
        let State::Held(held) = &mut talk.state else { panic!("it is held") };
        let Ask::Call(Request::Txn(enter)) = held.begin() else { panic!("it enters") };
        let header = Some(pb::ResponseHeader { revision: 9, ..Default::default() });
        let kv = detcd_core::proto::mvccpb::KeyValue { create_revision: 9, ..Default::default() };
        let first = pb::RangeResponse { kvs: vec![kv], ..Default::default() };
        let responses = [
            pb::response_op::Response::ResponsePut(pb::PutResponse::default()),
            pb::response_op::Response::ResponseRange(first),
        ];
        let responses = responses.map(|response| pb::ResponseOp { response: Some(response) }).into();
        assert_eq!(enter.success.len(), 2, "what is answered here");
        let result = Ok(Response::Txn(pb::TxnResponse { header, succeeded: true, responses }));
        talk.learn(&result);
        let State::Held(held) = &mut talk.state else { panic!("it is held") };
        let Ask::Done(answer) = held.answered(result) else { panic!("it owns the lock") };
        talk.answer = Some(answer);
        let reply = talk.reply();
        let Some(LockServiceReply::Locked { key, created: 9, waited: false, elected: None }) = reply else {
            panic!("{reply:?}")
        };
        assert_eq!(key, Mutex::new(1, 7).key);
    }

    #[test]
    fn observers_need_not_end_but_for_a_call_and_have_so_many_of_them() {
        let mut talk = ConversationState::new(3, LockServiceRequest::Observe(LeaderRequest { name: "held/01".into() }));
        let ops = std::iter::from_fn(|| talk.next_op(FIRST_SESSION)).count() as u64;
        assert_eq!(ops, CALLS_MAX - 1);
        let mut conversations = Conversations::default();
        conversations.held.insert(FIRST_SESSION, talk);
        assert!(!conversations.has_to_end());
        let observer = conversations.held.get_mut(&FIRST_SESSION).expect("held");
        observer.call = Some((CallId(1), OpId(1)));
        assert!(conversations.has_to_end(), "it may be about to be told");
        conversations.held.insert(FIRST_SESSION, lock());
        assert!(conversations.has_to_end());
    }

    #[test]
    fn an_unlock_is_answered_with_success_or_its_error() {
        let end = |result: Result<Response, Status>| {
            let mut talk =
                ConversationState::new(3, LockServiceRequest::Unlock(UnlockRequest { key: "held/01/7".into() }));
            let State::Held(held) = &mut talk.state else { panic!("it is held") };
            assert!(matches!(held.begin(), Ask::Call(Request::DeleteRange(_))));
            let Ask::Done(answer) = held.answered(result) else { panic!("it is over") };
            talk.answer = Some(answer);
            talk.reply()
        };
        assert!(matches!(
            end(Ok(Response::DeleteRange(pb::DeleteRangeResponse::default()))),
            Some(LockServiceReply::Done)
        ));
        assert!(matches!(end(Err(Status::NoLeader)), Some(LockServiceReply::Failed(Status::NoLeader))));
    }
}
