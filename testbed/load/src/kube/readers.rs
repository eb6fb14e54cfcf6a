//! Clients that read all objects in a loop. They have their own process, so that their large responses do not delay
//! the generator's writers.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::figures::Figures;
use super::objects::PODS;
use super::requests::{RETRY_INTERVAL, is_transient, kv, prefix_range};
use super::{Error, Remote, block_on};

/// The hidden `detcd-load` subcommand that calls [`run`].
pub const COMMAND: &str = "readers";

#[derive(Default)]
struct Counts {
    reads: AtomicU64,
    rejected: AtomicU64,
}

/// Runs `count` readers until standard input ends. Prints an empty line once they are connected, and at the end the
/// numbers of completed and rejected reads.
///
/// # Errors
/// Fails if a read fails for another reason than overload, or is incomplete.
pub fn run(remote: &Remote, count: usize) -> Result<(), Error> {
    let (close, closed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || close.send(std::io::read_to_string(std::io::stdin())));
    block_on(async {
        let counts = Arc::new(Counts::default());
        let channels = remote.connect(count).await?;
        let mut readers: JoinSet<_> = channels.into_iter().map(|channel| read(channel, counts.clone())).collect();
        println!();
        tokio::select! {
            Some(error) = readers.join_next() => return Err(error?),
            _ = closed => println!("[{},{}]", counts.reads.load(Relaxed), counts.rejected.load(Relaxed)),
        }
        Ok(())
    })
}

async fn read(channel: Channel, counts: Arc<Counts>) -> Error {
    loop {
        match kv(&channel).range(prefix_range(PODS)).await.map(tonic::Response::into_inner) {
            Ok(all) if all.kvs.len() as i64 == all.count => _ = counts.reads.fetch_add(1, Relaxed),
            Ok(all) => return format!("a range returned {} of {} keys", all.kvs.len(), all.count).into(),
            Err(status) if is_transient(&status) => {
                counts.rejected.fetch_add(1, Relaxed);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(status) => return status.into(),
        }
    }
}

/// The readers' process. Dropping it closes its standard input, which ends it.
pub(super) struct Readers {
    child: Child,
    begin: Instant,
}

impl Readers {
    pub async fn start(remote: &Remote, count: u16) -> Result<Readers, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([COMMAND, &count.to_string(), "--endpoints", &remote.endpoints.join(",")]);
        for (flag, path) in [("--cacert", &remote.tls.cacert), ("--cert", &remote.tls.cert), ("--key", &remote.tls.key)]
        {
            if let Some(path) = path {
                command.arg(flag).arg(path);
            }
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdout.as_mut().expect("it is piped").read_u8().await.map_err(|_| "the readers did not start")?;
        Ok(Readers { child, begin: Instant::now() })
    }

    pub async fn stop(mut self) -> Result<Figures, Error> {
        drop(self.child.stdin.take());
        let seconds = self.begin.elapsed().as_secs_f64();
        let output = self.child.wait_with_output().await?;
        let [reads, rejected]: [f64; 2] = serde_json::from_slice(&output.stdout).map_err(|_| "the readers failed")?;
        Ok(Figures::default().with("reads_per_s", reads / seconds).with("rejected_reads_per_s", rejected / seconds))
    }
}
