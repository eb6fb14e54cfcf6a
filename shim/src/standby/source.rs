//! Chooses the member of the source that a standby calls.

use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::standby::check_version;
use detcd_core::types::ClusterId;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::client::{Client, Endpoints};
use crate::os::urls::Url;

/// How long a member may take to connect, to log in and to serve a linearizable read.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a follower once a less suitable member has answered.
const FOLLOWER_GRACE: Duration = Duration::from_millis(250);

/// Connects to a member that serves linearizable reads, and returns its status, too. It prefers a follower, because
/// `HashKV` and snapshots slow their member down. `cluster` is the source's ID, unless the standby has no seed yet.
pub(crate) async fn connect(
    endpoints: &Endpoints,
    cluster: Option<ClusterId>,
) -> Result<(Client, pb::StatusResponse), String> {
    connect_sparing(endpoints, cluster, None).await
}

/// Like [`connect`], and prefers another follower than `spared`.
pub(super) async fn connect_sparing(
    endpoints: &Endpoints,
    cluster: Option<ClusterId>,
    spared: Option<&Url>,
) -> Result<(Client, pb::StatusResponse), String> {
    let mut attempts: FuturesUnordered<_> =
        endpoints.urls.iter().map(|(_, url)| try_member(endpoints, url, cluster)).collect();
    let mut errors = Vec::new();
    let mut fallback = None;
    loop {
        let timeout = if fallback.is_some() { FOLLOWER_GRACE } else { CONNECT_TIMEOUT * 2 };
        match endpoints.host.within(timeout, attempts.next()).await.flatten() {
            Some(Ok((client, status))) if status.leader == status.header.unwrap_or_default().member_id => {
                fallback.get_or_insert((client, status));
            }
            Some(Ok(found)) if Some(&found.0.url) == spared => fallback = Some(found),
            Some(Ok(found)) => return Ok(found),
            Some(Err(error)) => errors.push(error),
            None => break,
        }
    }
    // In a fixed order, so that a repeated error is recognized.
    errors.sort();
    fallback.ok_or_else(|| errors.join("; "))
}

async fn try_member(
    endpoints: &Endpoints,
    url: &Url,
    cluster: Option<ClusterId>,
) -> Result<(Client, pb::StatusResponse), String> {
    let attempt = async {
        let client = endpoints.connect(url).await?;
        let status = client.status().await.map_err(|error| {
            let lacks_root = error.is(Status::PermissionDenied) || error.is(Status::UserEmpty);
            if lacks_root {
                format!("{}; a user with the root role is needed", String::from(error))
            } else {
                error.into()
            }
        })?;
        let found = ClusterId(status.header.unwrap_or_default().cluster_id);
        if let Some(wanted) = cluster.filter(|wanted| *wanted != found) {
            return Err(format!("{url} belongs to cluster {found}, and the source is {wanted}"));
        }
        check_version(&status.version).map_err(|why| format!("{url}: {why}"))?;
        client.current().await?;
        Ok((client, status))
    };
    endpoints.host.within(CONNECT_TIMEOUT, attempt).await.unwrap_or_else(|| Err(format!("{url}: timed out")))
}
