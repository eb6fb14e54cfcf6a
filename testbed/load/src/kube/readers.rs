//! The greedy clients of `flood`, which by default read all objects in a loop. They have their own process, so that
//! they do not delay the generator's writers.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use detcd_core::proto::etcdserverpb as pb;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

use super::figures::Figures;
use super::objects::PODS;
use super::requests::{RETRY_INTERVAL, is_transient, kv, prefix_range, put_op};
use super::{Error, Remote, block_on};
use crate::operation::put;
use crate::watcher::WatchStream;

/// The hidden `detcd-load` subcommand that calls [`run`].
pub const COMMAND: &str = "readers";

/// The keys that floods of writes overwrite, and the size of their values.
const KEYS: u64 = 4_096;
const VALUE_BYTES: usize = 100;
const PUTS_PER_TXN: u64 = 128;
/// The most calls that a client of an open loop has in flight.
const OPEN_IN_FLIGHT: usize = 10_000;

/// What the greedy clients ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// All objects, one call at a time.
    #[default]
    Reads,
    /// Small puts, 500 at a time.
    Puts,
    /// Transactions of 128 puts, 50 at a time.
    Txns,
    /// Watches of all objects from the first revision, 20 at a time. Each is dropped after its first events.
    Watches,
}

/// The load of the greedy clients.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Flood {
    /// What each of the `--readers` clients asks for in `flood`.
    #[arg(long, value_enum, default_value_t)]
    flood_with: Kind,
    /// Total calls per second of the greedy clients, whether or not earlier calls were answered.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    flood_rate: Option<u32>,
}

#[derive(Default)]
struct Counts {
    completed: AtomicU64,
    rejected: AtomicU64,
}

/// Runs `count` readers until standard input ends. Prints an empty line once they are connected, and at the end the
/// numbers of completed and rejected reads.
///
/// # Errors
/// Fails if a read fails for another reason than overload, or is incomplete.
pub fn run(remote: &Remote, count: usize) -> Result<(), Error> {
    run_flood(remote, count, Flood::default())
}

/// Like [`run`], with any kind of calls.
///
/// # Errors
/// Fails if a call fails for another reason than overload.
pub fn run_flood(remote: &Remote, count: usize, flood: Flood) -> Result<(), Error> {
    let (close, closed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || close.send(std::io::read_to_string(std::io::stdin())));
    block_on(async {
        let counts = Arc::new(Counts::default());
        let interval = flood.flood_rate.map(|rate| Duration::from_secs(count as u64) / rate);
        let client = |channel| keep_calling(channel, flood.flood_with, interval, counts.clone());
        let mut clients: JoinSet<_> = remote.connect(count).await?.into_iter().map(client).collect();
        println!();
        tokio::select! {
            Some(error) = clients.join_next() => return Err(error?),
            _ = closed => println!("[{},{}]", counts.completed.load(Relaxed), counts.rejected.load(Relaxed)),
        }
        Ok(())
    })
}

/// Makes a call every `interval`, or else in a closed loop, until one fails for good.
async fn keep_calling(channel: Channel, kind: Kind, interval: Option<Duration>, counts: Arc<Counts>) -> Error {
    let closed_in_flight = match kind {
        Kind::Reads => 1,
        Kind::Puts => 500,
        Kind::Txns => 50,
        Kind::Watches => 20,
    };
    let slots = Arc::new(Semaphore::new(if interval.is_some() { OPEN_IN_FLIGHT } else { closed_in_flight }));
    let (mut calls, mut due, mut number) = (JoinSet::new(), Instant::now(), 0);
    loop {
        let slot = slots.clone().acquire_owned().await;
        while let Some(ended) = calls.try_join_next() {
            if let Err(error) = ended.map_err(Error::from).flatten() {
                return error;
            }
        }
        (due, number) = (due + interval.unwrap_or_default(), number + 1);
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }
        let (channel, counts) = (channel.clone(), counts.clone());
        calls.spawn(async move {
            match call(channel, kind, number).await {
                Ok(()) => _ = counts.completed.fetch_add(1, Relaxed),
                Err(status) if is_transient(&status) => {
                    counts.rejected.fetch_add(1, Relaxed);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(status) => return Err(status.into()),
            }
            drop(slot);
            Ok(())
        });
    }
}

async fn call(channel: Channel, kind: Kind, number: u64) -> Result<(), Status> {
    let (key, value) = (|number: u64| format!("/kubeload/flood/{}", number % KEYS).into(), || vec![0; VALUE_BYTES]);
    match kind {
        Kind::Reads => match kv(&channel).range(prefix_range(PODS)).await?.into_inner() {
            all if all.kvs.len() as i64 == all.count => Ok(()),
            all => Err(Status::data_loss(format!("a range returned {} of {} keys", all.kvs.len(), all.count))),
        },
        Kind::Puts => kv(&channel).put(put(key(number), value().into())).await.map(drop),
        Kind::Txns => {
            let success =
                (0..PUTS_PER_TXN).map(|offset| put_op(key(number * PUTS_PER_TXN + offset), value())).collect();
            kv(&channel).txn(pb::TxnRequest { success, ..Default::default() }).await.map(drop)
        }
        Kind::Watches => {
            let pb::RangeRequest { key, range_end, .. } = prefix_range(PODS);
            let create = pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
            WatchStream::create(channel, create, 1).await?.next().await.map(drop)
        }
    }
}

/// The readers' process. Dropping it closes its standard input, which ends it.
pub(super) struct Readers {
    child: Child,
    begin: Instant,
    /// The name of its calls.
    name: String,
}

impl Readers {
    pub async fn start(remote: &Remote, count: u16, flood: Flood) -> Result<Readers, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([COMMAND, &count.to_string(), "--endpoints", &remote.endpoints.join(",")]);
        let name = flood.flood_with.to_possible_value().expect("no kind is hidden").get_name().to_string();
        command.args(["--flood-with", &name]).args(flood.flood_rate.map(|rate| format!("--flood-rate={rate}")));
        for (flag, path) in [("--cacert", &remote.tls.cacert), ("--cert", &remote.tls.cert), ("--key", &remote.tls.key)]
        {
            if let Some(path) = path {
                command.arg(flag).arg(path);
            }
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdout.as_mut().expect("it is piped").read_u8().await.map_err(|_| "the readers did not start")?;
        Ok(Readers { child, begin: Instant::now(), name })
    }

    pub async fn stop(mut self) -> Result<Figures, Error> {
        drop(self.child.stdin.take());
        let seconds = self.begin.elapsed().as_secs_f64();
        let output = self.child.wait_with_output().await?;
        let [completed, rejected]: [f64; 2] =
            serde_json::from_slice(&output.stdout).map_err(|_| "the readers failed")?;
        let figures = Figures::default().with(&format!("{}_per_s", self.name), completed / seconds);
        Ok(figures.with(&format!("rejected_{}_per_s", self.name), rejected / seconds))
    }
}
