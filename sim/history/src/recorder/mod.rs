//! The recorder behind `detcd-sim record --endpoints`: it runs a workload against any etcd v3 cluster and writes the
//! history of its clients. It injects no faults; that is up to the user.
//!
//! All clients run on one thread, so the lines are in real-time order. The recorder does not learn of member crashes,
//! so a client takes a new ID whenever it reconnects. If the cluster has never been written to, the history includes a
//! reference watcher, which ends as soon as some other client writes to the cluster.

mod connection;
mod log;
mod workload;

use std::cell::Cell;
use std::io::{self, Write};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use detcd_core::api::{Code, Request};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, HistoryEvent, Outcome};
use detcd_sim::prng::nth;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

pub use self::connection::{Connection, Endpoints, TIMEOUT, WatchStream};
pub use self::log::Log;
use self::workload::{Load, Prefix};
#[doc(inline)]
pub use crate::client::revision_of;
use crate::client::{Client, Transport};
use crate::format::Header;

const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(200);

/// The cluster to record, the load to put on it, and the file to write.
#[derive(Clone)]
pub struct Options {
    /// The client URLs of the members.
    pub endpoints: Vec<String>,
    /// The CA certificate file for verifying the members. If it is set, the connections use TLS.
    pub cacert: Option<PathBuf>,
    /// The client certificate file, for mutual TLS.
    pub cert: Option<PathBuf>,
    /// The private key file of the client certificate.
    pub key: Option<PathBuf>,
    /// The user to authenticate as: `NAME:PASSWORD`, or `NAME` with the password in `ETCDCTL_PASSWORD`.
    pub user: Option<String>,
    /// The number of concurrent clients.
    pub clients: u32,
    /// How long the clients send requests.
    pub duration: Duration,
    /// A number that is unique to this recording. All keys are written under the prefix `/detcd-sim/ID/`.
    pub id: u64,
    /// The seed from which the clients choose their requests.
    pub seed: u64,
    /// The history file to create. It must not exist yet.
    pub path: PathBuf,
}

/// Lets the caller end a recording early, typically on Ctrl-C. The history is still complete and the keys are deleted.
#[derive(Clone, Copy, Debug)]
pub struct Stop {
    /// Called once, after all endpoints have responded and before the load starts. Install the signal hook here, so
    /// that Ctrl-C still ends the process at once while it is connecting.
    pub arm: fn(),
    /// Polled during the recording; returns true once the recording should end.
    pub is_requested: fn() -> bool,
}

struct Session {
    cluster: Endpoints,
    prefix: Prefix,
    time: Duration,
    stop: Stop,
    log: Log,
    /// The next revision that the reference watcher must report, or `None` if there is no reference watcher (any more).
    next_revision: Cell<Option<Revision>>,
}

/// Runs the workload against the cluster, and writes the history to `options.path`.
///
/// # Errors
/// Returns a one-line message if an endpoint cannot be reached at the start, or if the file cannot be written.
pub fn record(options: &Options, stop: Stop) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    LocalSet::new().block_on(&runtime, run(options, stop))
}

async fn run(options: &Options, stop: Stop) -> Result<(), String> {
    let (cluster, name, path) = (Endpoints::of(options)?, options.id, &options.path);
    let prefix = Prefix(format!("/detcd-sim/{name}"));
    let (mut members, mut revision) = (Vec::new(), 1);
    for (turn, url) in options.endpoints.iter().enumerate() {
        // The prefix is new, so this deletes nothing. It checks that there is a leader, and that the user may write.
        let resp = async { cluster.connect(turn).await?.call(prefix.deletion()).await }.await;
        let header = resp.map_err(|why| format!("{url}: {why}"))?.header().copied().unwrap_or_default();
        members.push(header.member_id);
        revision = revision.max(header.revision);
    }
    let header = Header { has_users: options.user.is_some(), ..Header::of_real_cluster(members) };
    let log = Log::create(path, &header)?;
    let (time, next_revision) = (options.duration, (revision == 1).then_some(2).into());
    let _ = writeln!(
        io::stderr(),
        "sending load to the keys under {}/ for {time:?}; recording to {}",
        prefix.0,
        path.display()
    );
    (stop.arm)();
    let session = Rc::new(Session { cluster, prefix, time, stop, log, next_revision });
    let (mut clients, mut watchers) = (JoinSet::new(), JoinSet::new());
    for turn in 0..=options.endpoints.len() {
        watchers.spawn_local(Rc::clone(&session).watch_prefix(turn, revision + 1, turn == 0));
    }
    for turn in 0..options.clients {
        clients.spawn_local(Rc::clone(&session).work(turn as usize, nth(options.seed, turn.into())));
    }
    clients.join_all().await;
    if session.clean_up().await.is_none() {
        let _ = writeln!(
            io::stderr(),
            "the cluster does not respond; the keys under {}/ were not deleted",
            session.prefix.0
        );
    }
    watchers.shutdown().await;
    session.log.finish()
}

impl Session {
    fn is_over(&self) -> bool {
        Duration::from_nanos(self.log.now()) >= self.time || (self.stop.is_requested)() || !self.log.is_open()
    }

    async fn work(self: Rc<Self>, first_turn: usize, mut draw: u64) {
        let (mut client, mut load) = (Client::new(&*self, first_turn), Load::default());
        while client.connect(|| self.is_over()).await {
            draw = nth(draw, 7);
            match client.call(load.request(&self.prefix, draw)).await {
                Some(Outcome::Ok(response)) => load.learn(&response),
                Some(Outcome::Failed(status)) if status.code() == Code::NotFound => {}
                _ => sleep(PAUSE_AFTER_ERROR).await,
            }
            sleep(PAUSE).await;
        }
    }

    /// Reads and then deletes all keys, and waits for the reference watcher to catch up. Returns `None` if the cluster
    /// does not respond.
    async fn clean_up(&self) -> Option<()> {
        let (mut client, until) = (Client::new(self, 0), Instant::now() + 10 * TIMEOUT);
        // After Ctrl-C, each member gets only one attempt.
        let may_try = |failures: usize| {
            Instant::now() < until && (failures < self.cluster.endpoints.len() || !(self.stop.is_requested)())
        };
        client.retry(|failures| may_try(failures).then(|| Request::Range(self.prefix.range()))).await?;
        let deleted = client.retry(|failures| may_try(failures).then(|| self.prefix.deletion())).await?;
        let last = deleted.header().map_or(0, |header| header.revision);
        while self.next_revision.get().is_some_and(|next| next <= last) && Instant::now() < until {
            sleep(PAUSE).await;
        }
        Some(())
    }

    /// Watches all keys under the prefix, as the reference watcher or as an ordinary client.
    async fn watch_prefix(self: Rc<Self>, first_turn: usize, start_revision: Revision, is_reference: bool) {
        let (pb::RangeRequest { key, range_end, .. }, client) = (self.prefix.range(), Client::new(&*self, first_turn));
        let request = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        if !is_reference {
            return client.watch(request, || false).await;
        }
        // A gap in the revisions is a write by some other client, which ends the reference watcher.
        let report = |revision: Revision, events: &[Event]| {
            if self.next_revision.take().is_some_and(|next| revision <= next) {
                self.next_revision.set(Some(revision + 1));
                self.log.event(HistoryEvent::Revision { revision, events: events.into() });
            }
        };
        client.watch_revisions(request, || self.next_revision.get().is_none(), report).await;
    }
}

impl Transport for &Session {
    type Connection = Connection;
    type Stream = WatchStream;

    // The history does not show who has compacted, or who has revoked a permission.
    const RECORDS_CANCELLATIONS: bool = false;

    async fn connect(&self, turn: usize) -> Option<(ClientId, Connection)> {
        let connection = self.cluster.connect(turn).await.ok()?;
        Some((ClientId(self.log.new_id()), connection))
    }

    async fn send(&self, connection: &mut Connection, request: Request) -> Outcome {
        connection.send(request).await
    }

    async fn watch(&self, connection: &mut Connection, request: &pb::WatchCreateRequest) -> Option<WatchStream> {
        connection.watch(request.clone()).await.ok()
    }

    async fn receive(&self, stream: &mut WatchStream) -> Option<pb::WatchResponse> {
        stream.receive().await
    }

    async fn back_off(&self) {
        sleep(PAUSE_AFTER_ERROR).await;
    }

    fn new_id(&self) -> u64 {
        self.log.new_id().into()
    }

    fn record(&self, event: HistoryEvent) {
        self.log.event(event);
    }
}
