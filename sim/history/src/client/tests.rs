//! Tests the client loop against a transport that plays a script.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::ResponseHeader;
use detcd_core::proto::mvccpb::KeyValue;

use super::*;

/// The ID of a client is the turn of its connection.
#[derive(Default)]
struct Script {
    unreachable_turns: Vec<usize>,
    outcomes: RefCell<VecDeque<Outcome>>,
    streams: RefCell<VecDeque<Vec<WatchResponse>>>,
    history: RefCell<Vec<HistoryEvent>>,
    back_offs: Cell<u32>,
}

impl Transport for &Script {
    type Connection = ();
    type Stream = std::vec::IntoIter<WatchResponse>;

    async fn connect(&self, turn: usize) -> Option<(ClientId, ())> {
        (!self.unreachable_turns.contains(&turn)).then_some((ClientId(turn as u32), ()))
    }

    async fn send(&self, (): &mut (), _: Request) -> Outcome {
        assert!(matches!(self.history.borrow().last(), Some(HistoryEvent::Invoke { .. })), "sent before recorded");
        self.outcomes.borrow_mut().pop_front().expect("the script has an outcome for each call")
    }

    async fn watch(&self, (): &mut (), _: &WatchCreateRequest) -> Option<Self::Stream> {
        self.streams.borrow_mut().pop_front().map(Vec::into_iter)
    }

    async fn receive(&self, stream: &mut Self::Stream) -> Option<WatchResponse> {
        stream.next()
    }

    async fn back_off(&self) {
        self.back_offs.update(|count| count + 1);
    }

    fn new_id(&self) -> u64 {
        self.history.borrow().len() as u64
    }

    fn record(&self, event: HistoryEvent) {
        self.history.borrow_mut().push(event);
    }
}

impl Script {
    fn callers(&self) -> Vec<u32> {
        let caller = |event: &HistoryEvent| match event {
            HistoryEvent::Invoke { client, .. } => Some(client.0),
            _ => None,
        };
        self.history.borrow().iter().filter_map(caller).collect()
    }

    fn has_played_all_streams(&self) -> bool {
        self.streams.borrow().is_empty()
    }
}

fn run<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the loop waits only for its transport"),
    }
}

fn put() -> Request {
    Request::Put(Default::default())
}

fn ok() -> Outcome {
    Outcome::Ok(Response::Put(Default::default()))
}

fn events(revisions: &[Revision]) -> WatchResponse {
    let event = |&mod_revision| Event { kv: Some(KeyValue { mod_revision, ..Default::default() }), ..Event::default() };
    WatchResponse { events: revisions.iter().map(event).collect(), ..Default::default() }
}

#[test]
fn a_client_fails_over_after_an_unknown_outcome_or_a_rejected_token_but_not_after_other_errors() {
    let failed = [Status::LeaseNotFound, Status::InvalidAuthToken].map(Outcome::Failed);
    let outcomes = [ok(), failed[0].clone(), Outcome::Unknown, failed[1].clone(), ok()];
    let script = Script { outcomes: RefCell::new(outcomes.clone().into()), ..Script::default() };
    let mut client = Client::new(&script, 7);
    for outcome in outcomes {
        assert_eq!(run(client.call(put())), Some(outcome));
    }
    assert_eq!(script.callers(), [7, 7, 7, 8, 9]);
}

#[test]
fn a_call_to_an_unreachable_member_is_not_in_the_history() {
    let script =
        Script { unreachable_turns: vec![0, 1, 2], outcomes: RefCell::new([ok()].into()), ..Script::default() };
    let mut client = Client::new(&script, 0);
    assert_eq!(run(client.call(put())), None);
    assert!(!run(client.connect(|| true)) && run(client.connect(|| false)));
    assert_eq!(run(client.call(put())), Some(ok()));
    assert_eq!((script.callers(), script.back_offs.get()), (vec![3], 2));
}

#[test]
fn each_retry_is_an_operation_of_its_own_on_the_next_member() {
    let outcomes = [Outcome::Unknown, Outcome::Failed(Status::TooManyRequests), ok(), Outcome::Unknown];
    let script = Script { unreachable_turns: vec![1], outcomes: RefCell::new(outcomes.into()), ..Script::default() };
    let mut client = Client::new(&script, 0);
    assert!(run(client.retry(|_| Some(put()))).is_some());
    assert_eq!(run(client.retry(|failures| (failures < 1).then(put))), None);
    assert_eq!(script.callers(), [0, 2, 3, 3]);
}

#[test]
fn a_watch_resumes_at_the_first_revision_that_it_has_not_received_completely() {
    let header = Some(ResponseHeader { revision: 4, ..Default::default() });
    let created = WatchResponse { header, created: true, ..Default::default() };
    let streams = [
        vec![WatchResponse { canceled: true, ..created.clone() }],
        vec![created.clone()],
        vec![created.clone(), events(&[5, 6])],
        vec![created.clone(), WatchResponse { fragment: true, ..events(&[7, 8]) }],
        vec![created, WatchResponse { canceled: true, compact_revision: 20, ..Default::default() }, events(&[30])],
        vec![],
    ];
    let script = Script { streams: RefCell::new(streams.into()), ..Script::default() };
    run(Client::new(&script, 0).watch(WatchCreateRequest::default(), || script.has_played_all_streams()));
    let history = script.history.take();
    let start = |event: &HistoryEvent| match event {
        HistoryEvent::WatchOpen { client, request, .. } => Some((client.0, request.start_revision)),
        _ => None,
    };
    assert_eq!(Vec::from_iter(history.iter().filter_map(start)), [(0, 0), (1, 0), (2, 5), (3, 7), (4, 8), (5, 20)]);
    assert_eq!(history.iter().filter(|event| matches!(event, HistoryEvent::WatchEnd { .. })).count(), 6);
}

#[test]
fn a_reference_watcher_reports_revisions_one_by_one_and_records_nothing() {
    let streams = [vec![events(&[2, 3, 3])], vec![events(&[4])]];
    let script = Script { streams: RefCell::new(streams.into()), ..Script::default() };
    let reported = RefCell::new(Vec::new());
    let report = |revision, events: &[Event]| reported.borrow_mut().push((revision, events.len()));
    run(Client::new(&script, 0).watch_revisions(Default::default(), || script.has_played_all_streams(), report));
    assert_eq!(reported.take(), [(2, 1), (3, 2), (4, 1)]);
    assert_eq!(script.history.take(), []);
}
