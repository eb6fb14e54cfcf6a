//! Clients under madsim. They use the loop of [`detcd_history::client`], with calls in lossy datagrams and watches on
//! TCP streams.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request};
use detcd_history::client::{Client, Transport};
use detcd_history::format::outcome_of_error;
use detcd_sim::history::{ClientId, HistoryEvent, Outcome};
use madsim::net::{Endpoint, TcpStream};
use madsim::time::{sleep, timeout};

use crate::member::{Answered, Asked, CALL_TAG, MEMBERS, datagrams_of, read_message, streams_of, write_message};
use crate::record::{Recorder, Seen};
use crate::workload::{Workload, all_keys};

/// How long a call waits for its response. After that its outcome is unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A watch that is silent for this long resumes on another member.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(20);
/// Responses have the tags above this one.
const REPLY_TAGS: u64 = 1_000;

/// The state that all clients of a run share.
pub struct Load {
    /// The seed of the run.
    pub seed: u64,
    /// The recorder of their history.
    pub recorder: Arc<Recorder>,
    /// Set when they have to stop.
    pub stop: AtomicBool,
    last_id: AtomicU64,
    /// The newest revision that any of them has seen.
    newest: AtomicI64,
    writes: AtomicU64,
    unknown: AtomicU64,
}

impl Load {
    /// Creates the state before the first request.
    pub fn new(seed: u64, recorder: Arc<Recorder>) -> Load {
        Load {
            seed,
            recorder,
            stop: AtomicBool::new(false),
            last_id: AtomicU64::new(0),
            newest: AtomicI64::new(1),
            writes: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
        }
    }

    /// Returns how many writes were acknowledged.
    pub fn acknowledged_writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Returns how many operations have an unknown outcome.
    pub fn unknown_outcomes(&self) -> u64 {
        self.unknown.load(Ordering::Relaxed)
    }

    fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// Returns the address of a client's machine.
pub fn ip(client: u32) -> Ipv4Addr {
    [10, 0, 1, u8::try_from(client + 1).expect("few clients")].into()
}

/// Makes the calls of client `id`, until the load is over.
pub async fn work(id: u32, load: Arc<Load>) {
    let (mut client, mut workload) = (client(id, Arc::clone(&load)).await, Workload::default());
    for number in 0_u64.. {
        if load.is_over() {
            return;
        }
        let request = workload.request(load.seed, id.into(), number, load.newest.load(Ordering::Relaxed));
        let outcome = client.call(request.clone()).await;
        if let Some(Outcome::Ok(response)) = &outcome {
            workload.learn(&request, Some(response));
            let is_write = matches!(response, Response::Put(_) | Response::DeleteRange(_) | Response::Txn(_));
            load.writes.fetch_add(u64::from(is_write), Ordering::Relaxed);
            load.newest.fetch_max(revision_of(response).unwrap_or(0), Ordering::Relaxed);
        } else {
            workload.learn(&request, None);
            load.unknown.fetch_add(u64::from(outcome == Some(Outcome::Unknown)), Ordering::Relaxed);
            sleep(PAUSE).await;
        }
    }
}

/// Watches the keys from `key` to `range_end` as client `id`, until the load is over.
pub async fn follow(id: u32, load: Arc<Load>, key: &'static str, range_end: &'static str) {
    let prev_kv = id.is_multiple_of(2);
    let request = WatchCreateRequest { key: key.into(), range_end: range_end.into(), prev_kv, ..Default::default() };
    client(id, Arc::clone(&load)).await.watch(request, move || load.is_over()).await;
}

/// Reads all keys as client `id`, retrying until a member responds. Returns the revision of the response.
pub async fn read_all(id: u32, load: Arc<Load>) -> Option<i64> {
    let response = client(id, load).await.retry(|_: usize| Some(Request::Range(all_keys()))).await?;
    revision_of(&response)
}

/// Creates a client on the machine that the calling task runs on.
async fn client(id: u32, load: Arc<Load>) -> Client<Network> {
    let endpoint = Endpoint::bind((ip(id), 1)).await.expect("the address is the client's own");
    let network = Network { id: ClientId(id), load, endpoint, last_tag: AtomicU64::new(REPLY_TAGS) };
    Client::new(network, id as usize)
}

/// The transport of one client.
struct Network {
    id: ClientId,
    load: Arc<Load>,
    endpoint: Endpoint,
    last_tag: AtomicU64,
}

impl Network {
    /// Sends a request to a member, and returns the response if that arrives in time.
    async fn exchange(&self, member: usize, request: Request) -> Option<Answered> {
        let reply_tag = self.last_tag.fetch_add(1, Ordering::Relaxed) + 1;
        let asked = Asked { reply_tag, timeout: CALL_TIMEOUT, request };
        self.endpoint.send_to_raw(datagrams_of(member), CALL_TAG, Box::new(asked)).await.ok()?;
        let (answered, _) = timeout(CALL_TIMEOUT, self.endpoint.recv_from_raw(reply_tag)).await.ok()?.ok()?;
        Some(*answered.downcast::<Answered>().expect("only members use this tag"))
    }
}

impl Transport for Network {
    /// The index of a member. Datagrams need no connection, and each watch opens its own.
    type Connection = usize;
    type Stream = TcpStream;

    async fn connect(&self, turn: usize) -> Option<(ClientId, usize)> {
        Some((self.id, turn % MEMBERS))
    }

    async fn send(&self, member: &mut usize, request: Request) -> Outcome {
        match self.exchange(*member, request).await {
            Some(Ok(response)) => Outcome::Ok(response),
            Some(Err(status)) => outcome_of_error(status.message()),
            None => Outcome::Unknown,
        }
    }

    async fn watch(&self, member: &mut usize, request: &WatchCreateRequest) -> Option<TcpStream> {
        let mut stream = timeout(SILENCE_MAX, TcpStream::connect(streams_of(*member))).await.ok()?.ok()?;
        let create = watch_request::RequestUnion::CreateRequest(request.clone());
        write_message(&mut stream, &WatchRequest { request_union: Some(create) }).await.ok()?;
        Some(stream)
    }

    async fn receive(&self, stream: &mut TcpStream) -> Option<WatchResponse> {
        if self.load.is_over() {
            return None;
        }
        timeout(SILENCE_MAX, read_message(stream)).await.ok()?.ok()?
    }

    async fn back_off(&self) {
        sleep(PAUSE).await;
    }

    fn new_id(&self) -> u64 {
        self.load.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn record(&self, event: HistoryEvent) {
        self.load.recorder.see(Seen::History(event));
    }
}

/// Returns the revision in the header of a response to a read or write of keys.
fn revision_of(response: &Response) -> Option<i64> {
    let header = match response {
        Response::Put(response) => response.header,
        Response::Range(response) => response.header,
        Response::DeleteRange(response) => response.header,
        Response::Txn(response) => response.header,
        _ => None,
    };
    header.map(|header| header.revision)
}
