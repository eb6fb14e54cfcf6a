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

use std::fmt;
use std::path::PathBuf;

pub use self::counters::{Counters, Use};
use self::drive::{Found, Run};
pub use self::feed::Told;
pub use self::known::{Counts, Known};
pub use self::prng::Prng;
use self::server::Server;
pub use self::server::ServerError;
pub use self::step::{Answer, Refusal, Reply, Step};

/// The most members that a run can ask in turn: there has to be a watch stream to each.
pub const MEMBERS_MAX: usize = world::STREAMS;

/// After so many differences a run ends.
const DIFFERENCES_MAX: usize = 20;

/// What to compare.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How many requests.
    pub requests: u64,
    /// What they are drawn from.
    pub seed: u64,
    /// How many members each of the two has, from one to [`MEMBERS_MAX`].
    pub members: usize,
    /// What detcd is compared with: an etcd of the version that detcd says to be.
    pub etcd: PathBuf,
    /// The detcd.
    pub detcd: PathBuf,
}

/// Two answers that differ without a known reason.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The number of the request, from 1.
    pub position: u64,
    /// What was asked.
    pub step: Step,
    /// Where the answers differ.
    pub text: String,
}

/// What came of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// How many requests were sent to both.
    pub requests: u64,
    /// What they were drawn from.
    pub seed: u64,
    /// What both were asked for.
    pub counters: Counters,
    /// The differences that have a reason, and how often they were met.
    pub known: Counts,
    /// Those that have none.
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

/// Starts both servers, asks them, and ends them. Of several members the one that is asked is drawn, the same of both.
///
/// # Errors
/// One of them does not come up.
pub async fn run(settings: &Settings) -> Result<Report, ServerError> {
    // Nothing has to survive these servers.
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
