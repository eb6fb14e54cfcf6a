//! Differential testing against a real etcd: sends the same requests to both servers and compares all responses.
//!
//! [`generate`] derives the requests from a seed. Because they refer to revisions and leases, they also depend on
//! earlier responses, which are identical until a difference occurs. Every field of every response, event and error is
//! compared, except those that identify the server. A reference watcher watches all keys on both servers, and every
//! other watcher is checked against it, which detects an event that both servers omit. [`known`] lists the allowed
//! differences, and [`Counters::unused`] reports options that never succeeded.

mod compare;
mod counters;
mod drive;
mod feed;
mod generate;
mod known;
mod options;
mod prng;
mod server;
mod step;
mod stream;
mod world;
mod writer;

use std::fmt;
use std::path::PathBuf;

pub use self::counters::{Counters, Use};
use self::drive::{Found, Run};
pub use self::feed::Received;
pub use self::known::{Counts, Known};
pub use self::prng::Prng;
use self::server::Server;
pub use self::server::ServerError;
pub use self::step::{Answer, Refusal, Reply, Step};
pub use self::writer::Writer;

/// The maximum cluster size. Each member needs a watch stream of its own.
pub const MEMBERS_MAX: usize = world::STREAMS;

/// A run stops after this many differences.
const DIFFERENCES_MAX: usize = 20;

/// The parameters of a differential run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of requests.
    pub requests: u64,
    /// The seed from which the requests are drawn.
    pub seed: u64,
    /// The number of members in each cluster, from one to [`MEMBERS_MAX`].
    pub members: usize,
    /// The path of an etcd binary of the version that detcd reports.
    pub etcd: PathBuf,
    /// The path of the detcd binary.
    pub detcd: PathBuf,
}

/// Two answers that differ without a known reason.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The number of the request, from 1.
    pub position: u64,
    /// The request.
    pub step: Step,
    /// Where the answers differ.
    pub text: String,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// How many requests were sent to both.
    pub requests: u64,
    /// The seed from which the requests are drawn.
    pub seed: u64,
    /// How often each request option was used.
    pub counters: Counters,
    /// How often each known difference occurred.
    pub known: Counts,
    /// The differences that are not known, which fail the test.
    pub differences: Vec<Difference>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.counters)?;
        writeln!(f, "{:>8}  known difference", "times")?;
        self.known.iter().try_for_each(|(known, times)| writeln!(f, "{times:>8}  {known:?}"))?;
        for difference in &self.differences {
            let Difference { position, step, text } = difference;
            writeln!(f, "\nseed {}, request {position}: {}", self.seed, compare::brief(step))?;
            writeln!(f, "- etcd\n+ detcd\n{text}")?;
        }
        write!(f, "{} requests of seed {}, {} differences", self.requests, self.seed, self.differences.len())
    }
}

/// Starts both clusters, compares their responses, and stops them. Each request goes to a random member, which has the
/// same index in both.
///
/// # Errors
/// Fails if a cluster does not start.
pub async fn run(settings: &Settings) -> Result<Report, ServerError> {
    // The data need not survive a crash, so etcd can skip its fsyncs.
    let etcd = Server::start(settings.etcd.clone(), settings.members, vec!["--unsafe-no-fsync".to_owned()]).await?;
    let detcd = Server::start(settings.detcd.clone(), settings.members, Vec::new()).await?;
    let mut run = match Run::new(etcd, detcd, settings).await {
        Ok(run) => run,
        Err(Found::Difference(text) | Found::Divergence(text)) => panic!("the observer cannot begin: {text}"),
    };
    let mut differences = Vec::new();
    let mut position = 0;
    while position < settings.requests && differences.len() < DIFFERENCES_MAX {
        position += 1;
        let step = run.next();
        let mut found = run.perform(position, &step).await;
        if position == settings.requests && found.is_ok() {
            found = run.settle().await;
        }
        match found {
            Ok(()) => {}
            Err(Found::Difference(text)) => differences.push(Difference { position, step, text }),
            Err(Found::Divergence(text)) => {
                let text = format!("{text}\nasked since the watchers were last compared:\n{}", run.uncompared());
                differences.push(Difference { position, step, text });
                break;
            }
        }
    }
    let (counters, known) = (run.counters.clone(), run.known.clone());
    Ok(Report { requests: position, seed: settings.seed, counters, known, differences })
}
