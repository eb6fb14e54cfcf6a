//! Finds the members of the source, and chooses the one that a standby calls.

use std::net::IpAddr;
use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::standby::check_version;
use detcd_core::types::ClusterId;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::client::{Client, Endpoints};
use crate::config::accounts::read_password;
use crate::config::arguments::ClientFlags;
use crate::config::standby::StandbyConfig;
use crate::net::http_client::exchange;
use crate::net::tls::Http;
use crate::os::host::Host;
use crate::os::urls::Url;

/// How long a member may take to connect, to log in and to serve a linearizable read.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a follower once a less suitable member has answered.
const FOLLOWER_GRACE: Duration = Duration::from_millis(250);
/// The same for a follower at an advertised URL, which may be out of reach.
const ADVERTISED_GRACE: Duration = Duration::from_secs(1);
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
const METRICS_BYTES_MAX: usize = 16 << 20;

/// Validates the flags that reach the source, and reads their files.
pub(crate) fn endpoints(host: &Host, settings: &StandbyConfig) -> Result<Endpoints, String> {
    let from_file = settings.password_file.as_deref().map(read_password).transpose();
    let password = from_file.map_err(|why| format!("--standby-password-file: {why}"))?;
    let flags = ClientFlags { password: password.or(settings.source.password.clone()), ..settings.source.clone() };
    flags.resolve(host).map_err(|why| why.replace("--endpoints", "--of").replace("--", "--standby-"))
}

/// Returns whether a URL means another server on each host.
fn is_local(url: &Url) -> bool {
    let address = url.host().parse::<IpAddr>();
    url.socket().is_some()
        || url.host() == "localhost"
        || address.is_ok_and(|it| it.is_loopback() || it.is_unspecified())
}

/// Returns the endpoints that the source's members advertise beside the `named` ones, as far as they can lead there
/// from this host.
pub(crate) fn other_endpoints<'a>(named: &Endpoints, advertised: impl IntoIterator<Item = &'a String>) -> Endpoints {
    let runs_here = named.urls.iter().any(|(_, url)| is_local(url));
    let mut urls = Vec::from_iter(advertised.into_iter().filter_map(|it| Some((it.clone(), Url::parse(it).ok()?))));
    urls.retain(|(_, url)| named.urls.iter().all(|(_, known)| known != url) && (runs_here || !is_local(url)));
    // The password is sent there.
    let requires_tls = named.urls.iter().all(|(_, url)| url.is_tls());
    urls.retain(|(_, url)| url.is_tls() || !requires_tls);
    Endpoints { urls, ..named.clone() }
}

/// Like [`connect`], and tries the `advertised` URLs if no suitable follower serves at the `named` ones.
pub(crate) async fn connect_anywhere(
    named: &Endpoints,
    advertised: &[String],
    cluster: ClusterId,
    spared: Option<&Url>,
) -> Result<(Client, pb::StatusResponse), String> {
    let others = other_endpoints(named, advertised);
    let other = connect_sparing(&others, Some(cluster), spared);
    let is_suitable = |(client, status): &(Client, pb::StatusResponse)| !leads(status) && Some(&client.url) != spared;
    match connect_sparing(named, Some(cluster), spared).await {
        Ok(found) if is_suitable(&found) => Ok(found),
        Ok(found) => {
            let other = named.host.within(ADVERTISED_GRACE, other).await.and_then(Result::ok);
            Ok(other.filter(is_suitable).unwrap_or(found))
        }
        Err(why) => other.await.map_err(|_| why),
    }
}

fn leads(status: &pb::StatusResponse) -> bool {
    status.leader == status.header.unwrap_or_default().member_id
}

/// Returns the quota of the member at `url` that has this status, if it can be found. etcd 3.5 has it in its metrics.
pub(crate) async fn quota_bytes(endpoints: &Endpoints, url: &Url, status: &pb::StatusResponse) -> Option<i64> {
    if status.db_size_quota != 0 {
        return Some(status.db_size_quota).filter(|quota| *quota > 0);
    }
    let fetch = async {
        let stream = endpoints.tls.dial(url, Http::One).await.ok()?;
        let request = http::Request::get("/metrics").header("host", url.host()).body(Default::default());
        exchange(&endpoints.host, stream, request, METRICS_BYTES_MAX).await.ok()
    };
    let (_, text) = endpoints.host.within(METRICS_TIMEOUT, fetch).await??;
    let mut lines = str::from_utf8(&text).ok()?.lines();
    let quota: f64 = lines.find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "))?.parse().ok()?;
    Some(quota as i64).filter(|quota| *quota > 0)
}

/// Connects to a member that serves linearizable reads, and returns its status, too. It prefers a follower, because
/// `HashKV` and snapshots slow their member down. `cluster` is the source's ID, unless the standby has no seed yet.
pub(crate) async fn connect(
    endpoints: &Endpoints,
    cluster: Option<ClusterId>,
) -> Result<(Client, pb::StatusResponse), String> {
    connect_sparing(endpoints, cluster, None).await
}

/// Like [`connect`], and prefers another follower than `spared`.
async fn connect_sparing(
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
            Some(Ok((client, status))) if leads(&status) => {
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
