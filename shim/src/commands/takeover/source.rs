//! The calls of a takeover to the source.

use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::standby::takeover::Fence;
use detcd_core::types::ClusterId;
use detcd_wire::grpc::Code;
use futures_util::future::join_all;

use crate::client::{CallError, Client, Endpoints};
use crate::os::terminal::say;
use crate::os::urls::Url;
use crate::standby::source::{connect_anywhere, other_endpoints, quota_bytes};

const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster that the standby follows.
pub(super) struct Source {
    /// The endpoints that the operator has named, which must belong to the source.
    pub named: Endpoints,
    /// The URLs that its members have last advertised, which may lead elsewhere from this host.
    pub advertised: Vec<String>,
    pub cluster: ClusterId,
}

/// Returns whether an error shows that a server runs. A proxy without a backend says so, or closes the connection.
fn is_from_server(error: &CallError) -> bool {
    error.code != Code::Unavailable || ["certificate", "alert"].iter().any(|word| error.message.contains(word))
}

/// Returns whether an error comes from a member that serves no writes.
fn is_idle(error: &CallError) -> bool {
    error.is(Status::NotForwarded)
        || error.is(Status::NotForLearner)
        || error.code == Code::Unavailable && error.is_etcds()
}

impl Source {
    pub async fn connect(&self) -> Result<Client, String> {
        Ok(connect_anywhere(&self.named, &self.advertised, self.cluster, None).await?.0)
    }

    /// Returns the named URLs, and those of `advertised` that can lead to the source.
    pub fn urls<'a>(&self, advertised: impl IntoIterator<Item = &'a String>) -> Vec<Url> {
        let others = other_endpoints(&self.named, advertised);
        self.named.urls.iter().chain(&others.urls).map(|(_, url)| url.clone()).collect()
    }

    /// Returns the error of a member that runs and turns this command away, as for wrong TLS flags or a missing user.
    /// Such a member may serve other clients.
    pub async fn refusal(&self) -> Option<CallError> {
        let urls = self.urls(&self.advertised);
        let refusals = join_all(urls.iter().map(|url| self.named.host.within(REFUSAL_TIMEOUT, self.refusal_at(url))));
        refusals.await.into_iter().flatten().flatten().next()
    }

    async fn refusal_at(&self, url: &Url) -> Option<CallError> {
        let read = async |endpoints: &Endpoints, url: &Url| {
            let client = endpoints.connect(url).await?;
            let is_source = client.status().await?.header.unwrap_or_default().cluster_id == self.cluster.0;
            if is_source { client.current().await.map(|_| true) } else { Ok(false) }
        };
        let error = read(&self.named, url).await.err().filter(|error| !is_idle(error) && !error.is_absent)?;
        if is_from_server(&error) {
            return Some(error);
        }
        // A server that has the other scheme closes the connection, too.
        let other = Url::of_host(!url.is_tls(), url.host(), url.port()).ok()?;
        let answers = read(&self.named.anonymous(), &other).await.unwrap_or_else(|error| is_from_server(&error));
        answers.then_some(error)
    }

    /// Returns the status of each voter, with its quota if that can be found.
    pub async fn statuses(&self, voters: &[Client]) -> Result<Vec<pb::StatusResponse>, String> {
        let mut statuses = Vec::new();
        for voter in voters {
            let mut status = voter.status().await?;
            match quota_bytes(&self.named, &voter.url, &status).await {
                Some(quota) => status.db_size_quota = quota,
                None => say(format!("warning: the quota of {} is unknown, and was not checked", voter.url)),
            }
            statuses.push(status);
        }
        Ok(statuses)
    }

    /// Lifts the fences that `fence` supersedes. Returns whether another fence remains.
    pub async fn lift_before(&self, fence: Fence) -> Result<bool, String> {
        let client = self.connect().await?;
        let mut is_fenced = false;
        for alarm in client.alarms().await? {
            if fence.supersedes(&alarm) {
                client.clear_fence(alarm.member_id).await?;
            } else {
                is_fenced |= Fence::of(&alarm).is_some();
            }
        }
        Ok(is_fenced)
    }
}
