//! Finds out whether the members of a fenced source have stopped. Learners count, too, because they serve stale reads.

use std::time::Duration;

use detcd_core::Instant;
use detcd_core::types::ClusterId;
use futures_util::future::join_all;

use super::source::Source;
use crate::client::{CallError, Client, Endpoints};
use crate::os::urls::Url;

/// After the stop command, a member counts as stopped if it is silent for this many times as long as a probe took while
/// it ran, and at least for the minimum. The fence keeps it from accepting writes in any case.
const TIMEOUT_FACTOR: u32 = 3;
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The timeout of a probe without such a measurement, or of a member that has answered since the stop command.
const LONG_TIMEOUT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(10);

/// Where the source's members are, and how long each may take to answer.
pub(super) struct Probes {
    /// Without a user. A login needs a quorum, so a last member would seem silent.
    endpoints: Endpoints,
    cluster: ClusterId,
    urls: Vec<Url>,
    timeout: Duration,
}

#[derive(Clone, Copy, PartialEq)]
enum Found {
    Member,
    /// The port is closed, its proxy has no backend, or it belongs to another cluster, such as the standby.
    Nobody,
    /// An error that proves neither.
    Unknown,
}

impl Probes {
    /// Returns the probes for a source whose members this run has not reached.
    pub fn unmeasured(source: &Source) -> Probes {
        let urls = source.urls(&source.advertised);
        Probes { endpoints: source.named.anonymous(), cluster: source.cluster, urls, timeout: LONG_TIMEOUT }
    }

    /// Measures how long the running `voters` take to answer. The members advertise `advertised`.
    pub async fn measure(source: &Source, voters: &[Client], advertised: &[String]) -> Probes {
        let mut probes = Probes { urls: source.urls(advertised), ..Probes::unmeasured(source) };
        probes.urls.extend(voters.iter().map(|voter| voter.url.clone()));
        probes.urls.sort();
        probes.urls.dedup();
        let host = &source.named.host;
        let began = host.now();
        host.within(LONG_TIMEOUT, join_all(voters.iter().map(|voter| probes.probe(&voter.url)))).await;
        Probes { timeout: TIMEOUT_MIN.max((host.now() - began) * TIMEOUT_FACTOR), ..probes }
    }

    /// Waits for the proof that no member runs. Silence is none.
    pub async fn proven_dead(&self) {
        let host = &self.endpoints.host;
        let wait = async |url: &Url| {
            while host.within(LONG_TIMEOUT, self.probe(url)).await != Some(Found::Nobody) {
                host.sleep(INTERVAL).await;
            }
        };
        join_all(self.urls.iter().map(wait)).await;
    }

    /// Waits until no member answers.
    pub async fn silent(&self, deadline: Instant) -> Result<(), String> {
        let host = &self.endpoints.host;
        let wait = async |url: &Url| {
            let mut timeout = self.timeout;
            while host.within(timeout, self.probe(url)).await == Some(Found::Member) {
                // It has outlasted the stop command, so one lost packet proves nothing.
                timeout = timeout.max(LONG_TIMEOUT);
                if host.now() >= deadline {
                    return Err(format!("{url} still answers; --stop-command must kill each member of the source"));
                }
                host.sleep(INTERVAL).await;
            }
            Ok(())
        };
        join_all(self.urls.iter().map(wait)).await.into_iter().collect()
    }

    async fn probe(&self, url: &Url) -> Found {
        let cluster = async {
            let client = self.endpoints.connect(url).await?;
            // etcd has no history, and may want a user for its status.
            match client.ask_for_history().await {
                Ok(Some(history)) => Ok(history.cluster_id.0),
                _ => Ok::<_, CallError>(client.status().await?.header.unwrap_or_default().cluster_id),
            }
        };
        match cluster.await {
            Ok(cluster) if cluster == self.cluster.0 => Found::Member,
            Ok(_) => Found::Nobody,
            Err(error) if error.is_etcds() => Found::Member,
            Err(error) if error.is_absent => Found::Nobody,
            Err(_) => Found::Unknown,
        }
    }
}
