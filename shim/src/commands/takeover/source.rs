//! The calls of a takeover to the source.

use std::net::IpAddr;
use std::time::Duration;

use detcd_core::Instant;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use detcd_core::standby::takeover::Fence;
use detcd_core::types::ClusterId;
use detcd_wire::grpc::Code;
use futures_util::future::join_all;

use crate::client::{CallError, Client, Endpoints};
use crate::commands::fence::change_alarm;
use crate::net::http_client::exchange;
use crate::net::tls::Http;
use crate::os::terminal::say;
use crate::os::urls::Url;
use crate::standby::source::connect;

/// A member counts as stopped if it is silent for this many times as long as a probe took while it ran, and at least
/// for the minimum. The fence keeps it from accepting writes in any case.
const PROBE_TIMEOUT_FACTOR: u32 = 3;
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The timeout of a probe without such a measurement, or of a member that has answered since the stop command.
const LONG_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
const METRICS_BYTES_MAX: usize = 16 << 20;

/// The cluster that the standby follows.
pub(super) struct Source {
    /// The endpoints that the operator has named, which must belong to the source.
    pub named: Endpoints,
    /// The other URLs that its voters advertise, which may lead elsewhere from this host.
    advertised: Endpoints,
    cluster: ClusterId,
}

/// Where the source's members are, and how long each may take to answer.
pub(super) struct Probes {
    urls: Vec<Url>,
    timeout: Duration,
}

/// Returns whether an error shows that a server runs. A load balancer without a backend only closes the connection.
fn is_from_server(error: &CallError) -> bool {
    error.code != Code::Unavailable || ["certificate", "alert"].iter().any(|word| error.message.contains(word))
}

fn lacks_quorum(error: &CallError) -> bool {
    error.is(Status::NotForwarded) || error.code == Code::Unavailable && error.message.starts_with("etcdserver: ")
}

/// Returns whether a URL means another server on each host.
fn is_local(url: &Url) -> bool {
    let address = url.host().parse::<IpAddr>();
    url.socket().is_some()
        || url.host() == "localhost"
        || address.is_ok_and(|it| it.is_loopback() || it.is_unspecified())
}

impl Source {
    pub fn new(named: Endpoints, advertised: &[String], cluster: ClusterId) -> Source {
        let runs_here = named.urls.iter().any(|(_, url)| is_local(url));
        let mut urls = Vec::from_iter(advertised.iter().filter_map(|it| Some((it.clone(), Url::parse(it).ok()?))));
        urls.retain(|(_, url)| named.urls.iter().all(|(_, known)| known != url) && (runs_here || !is_local(url)));
        // The command logs in there.
        let requires_tls = named.urls.iter().all(|(_, url)| url.is_tls());
        urls.retain(|(_, url)| url.is_tls() || !requires_tls);
        Source { advertised: Endpoints { urls, ..named.clone() }, named, cluster }
    }

    pub async fn connect(&self) -> Result<Client, String> {
        let (client, _) = match connect(&self.named, Some(self.cluster)).await {
            Ok(found) => found,
            Err(why) => connect(&self.advertised, Some(self.cluster)).await.map_err(|_| why)?,
        };
        Ok(client)
    }

    /// Returns the error of a member that runs and turns this command away, as for wrong TLS flags or a missing user.
    /// Such a member may serve other clients.
    pub async fn refusal(&self) -> Option<CallError> {
        let host = &self.named.host;
        let ask = async |url: &Url| {
            host.connect(url).await.ok()?;
            let read = async {
                let client = self.named.connect(url).await?;
                if client.status().await?.header.unwrap_or_default().cluster_id == self.cluster.0 {
                    client.current().await?;
                }
                Ok::<_, CallError>(())
            };
            read.await.err().filter(|error| !lacks_quorum(error))
        };
        let ask_all = async |endpoints: &Endpoints| {
            let refusals = join_all(endpoints.urls.iter().map(|(_, url)| host.within(REFUSAL_TIMEOUT, ask(url))));
            refusals.await.into_iter().flatten().flatten()
        };
        match ask_all(&self.named).await.next() {
            None => ask_all(&self.advertised).await.find(is_from_server),
            refusal => refusal,
        }
    }

    /// Returns the probes for a source whose members this run has not reached.
    pub fn unmeasured(&self) -> Probes {
        let urls = self.named.urls.iter().chain(&self.advertised.urls).map(|(_, url)| url.clone()).collect();
        Probes { urls, timeout: LONG_PROBE_TIMEOUT }
    }

    /// Returns the status of each voter, with its quota if that can be found.
    pub async fn statuses(&self, voters: &[Client]) -> Result<Vec<pb::StatusResponse>, String> {
        let mut statuses = Vec::new();
        for voter in voters {
            let mut status = voter.status().await?;
            if status.db_size_quota == 0 {
                let quota = self.named.host.within(METRICS_TIMEOUT, self.quota_in_metrics(&voter.url)).await;
                match quota.flatten() {
                    Some(quota) => status.db_size_quota = quota,
                    None => say(format!("warning: the quota of {} is unknown, and was not checked", voter.url)),
                }
            }
            statuses.push(status);
        }
        Ok(statuses)
    }

    /// The status of etcd 3.5 lacks the quota.
    async fn quota_in_metrics(&self, url: &Url) -> Option<i64> {
        let stream = self.named.tls.dial(url, Http::One).await.ok()?;
        let request = http::Request::get("/metrics").header("host", url.host()).body(Default::default());
        let (_, text) = exchange(&self.named.host, stream, request, METRICS_BYTES_MAX).await.ok()?;
        let mut lines = str::from_utf8(&text).ok()?.lines();
        let quota: f64 = lines.find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "))?.parse().ok()?;
        Some(quota as i64)
    }

    /// Lifts the fences that `fence` supersedes. Returns whether another fence remains.
    pub async fn lift_before(&self, fence: Fence) -> Result<bool, String> {
        let client = self.connect().await?;
        let mut is_fenced = false;
        for alarm in change_alarm(&client, AlarmAction::Get, 0).await? {
            if fence.supersedes(&alarm) {
                change_alarm(&client, AlarmAction::Deactivate, alarm.member_id).await?;
            } else {
                is_fenced |= Fence::of(&alarm).is_some();
            }
        }
        Ok(is_fenced)
    }

    /// Measures how long these running members take to answer a probe.
    pub async fn measure(&self, voters: &[Client]) -> Probes {
        let host = &self.named.host;
        let urls = Vec::from_iter(voters.iter().map(|voter| voter.url.clone()));
        let began = host.now();
        host.within(LONG_PROBE_TIMEOUT, join_all(urls.iter().map(|url| self.answers(url)))).await;
        Probes { urls, timeout: PROBE_TIMEOUT_MIN.max((host.now() - began) * PROBE_TIMEOUT_FACTOR) }
    }

    /// Waits until no member answers.
    pub async fn wait_until_stopped(&self, probes: &Probes, deadline: Instant) -> Result<(), String> {
        let host = &self.named.host;
        let wait = async |url: &Url| {
            let mut timeout = probes.timeout;
            while host.within(timeout, self.answers(url)).await == Some(true) {
                // It has outlasted the stop command, so one lost packet proves nothing.
                timeout = timeout.max(LONG_PROBE_TIMEOUT);
                if host.now() >= deadline {
                    return Err(format!("{url} still answers; --stop-command must kill each member of the source"));
                }
                host.sleep(PROBE_INTERVAL).await;
            }
            Ok(())
        };
        join_all(probes.urls.iter().map(wait)).await.into_iter().collect()
    }

    /// Returns whether a server answers at `url`, other than a member of another cluster, such as the standby.
    async fn answers(&self, url: &Url) -> bool {
        // A login needs a quorum, so a last member would seem silent.
        let endpoints = Endpoints { login: None, ..self.named.clone() };
        let Ok(client) = endpoints.connect(url).await else { return false };
        match client.ask_for_history().await {
            Ok(Some(history)) => history.cluster_id == self.cluster,
            // etcd has no history, and may want a user for its status.
            Ok(None) => {
                client.status().await.ok().and_then(|it| it.header).is_none_or(|it| it.cluster_id == self.cluster.0)
            }
            Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_wildcard_urls_are_local() {
        let is_local = |text| is_local(&Url::parse(text).expect("a URL"));
        assert_eq!(["http://localhost:2379", "http://0.0.0.0:2379", "http://[::1]:2379"].map(is_local), [true; 3]);
        assert_eq!(["http://etcd-0:2379", "https://10.0.0.1:2379"].map(is_local), [false; 2]);
    }
}
