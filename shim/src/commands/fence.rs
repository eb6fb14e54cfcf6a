//! Stops the writes of a running cluster, for `migrate` and `takeover`.
//!
//! The fence is a CORRUPT alarm for a member ID that does not exist. etcd then rejects, at apply time and on every
//! member, all requests that change keys or leases. Reads and changes of users and members go on. In 3.5, raising or
//! clearing NOSPACE replaces the applier, and lifts the fence although the alarm stays listed. So the fence is probed.

use std::collections::BTreeSet;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{LeaseId, Revision};

use crate::client::{CallError, Client, Endpoints};
use crate::os::urls::Url;

/// What must not change behind a fence.
#[derive(Debug, PartialEq)]
pub(super) struct Standing {
    pub cluster_id: u64,
    pub revision: Revision,
    /// Whether authentication is enabled, and its revision. etcd 3.4 does not report them.
    pub auth: Option<(bool, u64)>,
    pub members: Vec<pb::Member>,
    pub leases: BTreeSet<LeaseId>,
}

/// Returns whether a member rejects writes. The probe goes through the log, so the member has then applied the fence.
pub(super) async fn rejects_writes(client: &Client) -> Result<bool, CallError> {
    match client.call::<pb::LeaseRevokeResponse>("Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: 0 }).await {
        Err(error) if error.is(Status::Corrupt) => Ok(true),
        Err(error) if !error.is(Status::LeaseNotFound) => Err(error),
        _ => Ok(false),
    }
}

pub(super) async fn standing(client: &Client) -> Result<Standing, CallError> {
    let header = client.current().await?;
    let auth = match client.auth_status().await {
        Err(error) if error.message.starts_with("unknown method") => None,
        status => status.map(|status| Some((status.enabled, status.auth_revision)))?,
    };
    let mut members = client.members().await?.members;
    members.sort_by_key(|member| member.id);
    Ok(Standing {
        cluster_id: header.cluster_id,
        revision: header.revision,
        auth,
        members,
        leases: client.leases().await?,
    })
}

/// Connects to each voter, through the given endpoints or else its advertised URLs. Also returns the others. The
/// cluster `successor` may have taken the address of a voter that has stopped.
pub(super) async fn connect_voters(
    endpoints: &Endpoints,
    first: &Client,
    successor: Option<u64>,
) -> Result<(Vec<Client>, Vec<pb::Member>), String> {
    let listed = first.members().await?;
    let cluster_id = listed.header.unwrap_or_default().cluster_id;
    let mut unreached: Vec<pb::Member> = listed.members.into_iter().filter(|member| !member.is_learner).collect();
    let advertised =
        unreached.iter().flat_map(|it| it.client_ur_ls.iter().map(|url| (Some(it.id), Url::parse(url).ok())));
    let given = endpoints.urls.iter().map(|(_, url)| (None, Some(url.clone())));
    let mut clients = Vec::new();
    for (id, url) in given.chain(advertised).collect::<Vec<_>>() {
        let Some(url) = url.filter(|_| id.is_none_or(|id| unreached.iter().any(|it| it.id == id))) else { continue };
        let Ok(client) = endpoints.connect(&url).await else { continue };
        let Ok(status) = client.status().await else {
            continue;
        };
        let header = status.header.unwrap_or_default();
        if header.cluster_id != cluster_id && url == first.url {
            return Err(format!("{url} is a proxy; list the members themselves in --endpoints"));
        } else if header.cluster_id != cluster_id && id.is_none() && Some(header.cluster_id) != successor {
            return Err(format!("--endpoints: {url} and {} belong to different clusters", first.url));
        }
        if let Some(at) = unreached.iter().position(|it| it.id == header.member_id && header.cluster_id == cluster_id) {
            unreached.remove(at);
            clients.push(client);
        }
    }
    if clients.is_empty() {
        Err("no voting member reports its status; the user needs the root role".into())
    } else {
        Ok((clients, unreached))
    }
}

/// Checks that every member rejects writes and has the same revision and leases, and returns the state of the cluster.
pub(super) async fn fenced_standing(voters: &[Client]) -> Result<Standing, String> {
    for voter in voters {
        if !rejects_writes(voter).await? {
            return Err(format!("{} accepts writes, because an alarm was raised or cleared meanwhile", voter.url));
        }
    }
    let standing = standing(&voters[0]).await?;
    for voter in &voters[1..] {
        let revision = voter.current().await?.revision;
        if revision != standing.revision {
            return Err(other_data(voter, &voters[0], &format!("revision {revision} against {}", standing.revision)));
        } else if let Some(lease) = voter.leases().await?.symmetric_difference(&standing.leases).next() {
            return Err(other_lease(voter, &voters[0], *lease));
        }
    }
    Ok(standing)
}

/// Describes two members of one cluster that have diverged.
pub(super) fn other_data(member: &Client, other: &Client, difference: &str) -> String {
    format!("{} has other data than {} ({difference}); repair that cluster first", member.url, other.url)
}

pub(super) fn other_lease(member: &Client, other: &Client, lease: LeaseId) -> String {
    other_data(member, other, &format!("only one has the lease {:016x}", lease.0))
}
