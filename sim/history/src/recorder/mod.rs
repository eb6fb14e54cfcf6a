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

use detcd_core::api::{Code, Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, HistoryEvent, Outcome, WatcherId};
use detcd_sim::prng::nth;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

pub use self::connection::{Connection, Endpoints, TIMEOUT, WatchStream};
pub use self::log::Log;
use self::workload::{Load, Prefix};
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
    witnessed: Cell<Option<Revision>>,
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
        // It finds nothing, and needs a leader and the permission to write.
        let resp = async { cluster.connect(turn).await?.call(prefix.deletion()).await }.await;
        let header = resp.map_err(|why| format!("{url}: {why}"))?.header().copied().unwrap_or_default();
        members.push(header.member_id);
        revision = revision.max(header.revision);
    }
    let header = Header { has_users: options.user.is_some(), ..Header::of_real_cluster(members) };
    let log = Log::create(path, &header)?;
    let (time, witnessed) = (options.duration, (revision == 1).then_some(2).into());
    let _ = writeln!(
        io::stderr(),
        "sending load to the keys under {}/ for {time:?}; recording to {}",
        prefix.0,
        path.display()
    );
    (stop.arm)();
    let session = Rc::new(Session { cluster, prefix, time, stop, log, witnessed });
    let (mut clients, mut watchers) = (JoinSet::new(), JoinSet::new());
    for turn in 0..=options.endpoints.len() {
        watchers.spawn_local(Rc::clone(&session).watch(turn, revision + 1, turn == 0));
    }
    for turn in 0..options.clients {
        clients.spawn_local(Rc::clone(&session).work(turn as usize, nth(options.seed, turn.into())));
    }
    clients.join_all().await;
    if !session.clean_up().await {
        let _ = writeln!(
            io::stderr(),
            "the cluster does not respond; the keys under {}/ were not deleted",
            session.prefix.0
        );
    }
    watchers.shutdown().await;
    session.log.finish()
}

/// Returns the revision in which an event happened.
pub fn revision_of(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

impl Session {
    fn is_running(&self) -> bool {
        Duration::from_nanos(self.log.now()) < self.time && !(self.stop.is_requested)() && self.log.is_open()
    }

    async fn work(self: Rc<Self>, first_turn: usize, mut draw: u64) {
        let mut load = Load::default();
        for turn in (first_turn..).take_while(|_| self.is_running()) {
            let (mut connection, client) = (self.cluster.connect(turn).await, self.log.new_id());
            while let Some(connection) = connection.as_mut().ok().filter(|_| self.is_running()) {
                draw = nth(draw, 7);
                match self.log.call(connection, client, load.request(&self.prefix, draw)).await {
                    Outcome::Ok(response) => load.learn(&response),
                    Outcome::Failed(status) if status.code() == Code::NotFound => {}
                    _ => break,
                }
                sleep(PAUSE).await;
            }
            sleep(PAUSE_AFTER_ERROR).await;
        }
    }

    /// Reads and then deletes all keys, and waits for the reference watcher to catch up. Returns whether the cluster
    /// responded.
    async fn clean_up(&self) -> bool {
        let until = Instant::now() + 10 * TIMEOUT;
        let may_try = |turn: &usize| *turn < self.cluster.endpoints.len() || !(self.stop.is_requested)();
        for turn in (0..).take_while(|turn| Instant::now() < until && may_try(turn)) {
            if let Ok(connection) = &mut self.cluster.connect(turn).await
                && let Outcome::Ok(_) =
                    self.log.call(connection, self.log.new_id(), Request::Range(self.prefix.range())).await
                && let Outcome::Ok(Response::DeleteRange(resp)) =
                    self.log.call(connection, self.log.new_id(), self.prefix.deletion()).await
            {
                let last = resp.header.unwrap_or_default().revision;
                while self.witnessed.get().is_some_and(|next| next <= last) && Instant::now() < until {
                    sleep(PAUSE).await;
                }
                return true;
            }
            sleep(PAUSE_AFTER_ERROR).await;
        }
        false
    }

    /// Follows all keys, and resumes at the next member when one falls silent.
    async fn watch(self: Rc<Self>, first_turn: usize, mut start_revision: Revision, is_witness: bool) {
        for turn in (first_turn..).take_while(|_| !is_witness || self.witnessed.get().is_some()) {
            let (pb::RangeRequest { key, range_end, .. }, client) = (self.prefix.range(), ClientId(self.log.new_id()));
            let request = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
            let (watcher, record_event) =
                (WatcherId(client.0.into()), |event| (!is_witness).then(|| self.log.event(event)));
            if let Ok(mut connection) = self.cluster.connect(turn).await {
                record_event(HistoryEvent::WatchOpen { watcher, client, request: request.clone() });
                let mut stream = connection.watch(request).await;
                while let Ok(stream) = &mut stream
                    && let Some(response) = stream.receive().await
                {
                    // Who compacted, or took its permission, is not in the history.
                    if response.canceled {
                        start_revision = start_revision.max(response.compact_revision);
                        break;
                    }
                    start_revision = response.events.last().map_or(start_revision, |event| revision_of(event) + 1);
                    is_witness.then(|| self.witness(&response.events));
                    record_event(HistoryEvent::WatchReceive { watcher, response });
                }
                record_event(HistoryEvent::WatchEnd { watcher });
            }
            sleep(PAUSE_AFTER_ERROR).await;
        }
    }

    fn witness(&self, events: &[Event]) {
        for events in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
            let revision = revision_of(&events[0]);
            if self.witnessed.take().is_some_and(|next| revision <= next) {
                self.witnessed.set(Some(revision + 1));
                self.log.event(HistoryEvent::Revision { revision, events: events.into() });
            }
        }
    }
}
