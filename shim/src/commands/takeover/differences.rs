//! Finds what the source's clients would notice after a takeover: addresses, TLS, authentication and limits.

use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::{self as pb, request_op};
use detcd_wire::grpc::Code;

use super::standby::Standby;
use crate::client::{CallError, Client};
use crate::os::terminal::say;
use crate::standby::preflight::{Difference, Preflight};

/// A `RangeRequest` with a field that servers skip.
#[derive(prost::Message)]
struct PaddedRange {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bool, tag = "7")]
    serializable: bool,
    #[prost(bytes = "vec", tag = "1000")]
    padding: Vec<u8>,
}

/// The voters of the source.
#[derive(Clone, Copy)]
pub(super) struct Voters<'a> {
    pub listed: &'a [pb::Member],
    /// Those that answer, and their statuses.
    pub clients: &'a [Client],
    pub statuses: &'a [pb::StatusResponse],
}

/// Returns the differences. The standby must have the source's users.
pub(super) async fn find(standby: &Standby, source: Voters<'_>) -> Result<Vec<Difference>, String> {
    let urls = Vec::from_iter(source.listed.iter().flat_map(|voter| voter.client_ur_ls.clone()));
    let mut differences = Vec::new();
    let mut preflights = Vec::new();
    for member in &standby.voters {
        let mut preflight = standby.preflight(member, &urls).await?;
        let mut own = std::mem::take(&mut preflight.differences);
        own.extend(other_quota(member, source.statuses).await?);
        own.extend(other_tokens(standby, member, &source.clients[0]).await?);
        differences.extend(own.into_iter().map(|it| Difference { what: format!("{}: {}", member.url, it.what), ..it }));
        preflights.push(preflight);
    }
    if source.clients[0].token().is_none() && source.clients[0].auth_status().await?.enabled {
        say("warning: the source's tokens were not tried on the standby; give --user if its clients have JWTs");
    }
    if !standby.takeover_urls.is_empty() {
        differences.extend(lost_addresses(source.listed, &preflights).map(|why| Difference::new("addresses", why)));
    }
    for voter in source.clients {
        differences.extend(higher_limit(voter, &preflights).await?.map(|why| Difference::new("limits", why)));
    }
    Ok(differences)
}

/// Describes the voters' addresses on which no member will listen. If the standby runs on none of the source's
/// machines, the stop command has to move the clients.
fn lost_addresses(voters: &[pb::Member], preflights: &[Preflight]) -> impl Iterator<Item = String> {
    let found = Vec::from_iter(preflights.iter().flat_map(|preflight| &preflight.addresses));
    let mut lost = std::collections::BTreeSet::new();
    for voter in voters.iter().filter(|_| !found.is_empty()) {
        let own = Vec::from_iter(found.iter().filter(|address| voter.client_ur_ls.contains(&address.advertised)));
        if own.is_empty() {
            lost.insert(format!("no member runs on the machine of {}", voter.client_ur_ls.join(", ")));
        }
        let untaken = own.iter().filter(|address| !own.iter().any(|it| it.is_taken && it.local == address.local));
        lost.extend(untaken.map(|it| format!("no member has {}'s {} in --takeover-listen-urls", voter.name, it.local)));
    }
    lost.into_iter()
}

async fn other_quota(member: &Client, source: &[pb::StatusResponse]) -> Result<Option<Difference>, CallError> {
    let own = member.status().await?.db_size_quota;
    // The member with the lowest quota stops the writes of all.
    let lowest = source.iter().map(|status| status.db_size_quota).filter(|quota| *quota > 0).min();
    let describe = |quota| format!("its --quota-backend-bytes is {own}, and the source's {quota}");
    Ok(lowest.filter(|quota| (1..*quota).contains(&own)).map(|quota| Difference::new("limits", describe(quota))))
}

/// Simple tokens end with any restart, but clients may keep a JWT, or sign their own.
async fn other_tokens(standby: &Standby, member: &Client, voter: &Client) -> Result<Option<Difference>, CallError> {
    let Some(token) = voter.token().filter(|token| token.split('.').count() == 3) else { return Ok(None) };
    let client = standby.endpoints.anonymous().connect(&member.url).await?;
    client.set_token(Some(token));
    let get = pb::RangeRequest { key: "\0".into(), serializable: true, count_only: true, ..Default::default() };
    match client.call::<pb::RangeResponse>("KV/Range", &get).await {
        Err(error) if error.is(Status::InvalidAuthToken) => {
            Ok(Some(Difference::new("authentication", "it rejects the source's JWTs; copy --auth-token".into())))
        }
        Err(error) if !error.is(Status::AuthOldRevision) => Err(error),
        _ => Ok(None),
    }
}

/// Sends the voter serializable reads that are just too large for the standby, because etcd reports neither limit.
async fn higher_limit(voter: &Client, preflights: &[Preflight]) -> Result<Option<String>, CallError> {
    let lowest = |limit: fn(&Preflight) -> u64| preflights.iter().map(limit).min().unwrap_or(0) as usize;
    let key = Bytes::from_static(b"\0");
    let range = pb::RangeRequest { key: key.clone(), serializable: true, count_only: true, ..Default::default() };
    let operation = pb::RequestOp { request: Some(request_op::Request::RequestRange(range)) };
    // The branch is not taken.
    let txn = pb::TxnRequest { failure: vec![operation; lowest(|it| it.txn_ops_max) + 1], ..Default::default() };
    match voter.call::<pb::TxnResponse>("KV/Txn", &txn).await {
        Ok(_) => return Ok(Some(format!("{} has a higher --max-txn-ops than the standby", voter.url))),
        Err(error) if error.is(Status::TooManyOps) || error.code == Code::ResourceExhausted => {}
        Err(error) => return Err(error),
    }
    let padded = PaddedRange { key, serializable: true, padding: vec![0; lowest(|it| it.message_bytes_max)] };
    match voter.call::<pb::RangeResponse>("KV/Range", &padded).await {
        Ok(_) => Ok(Some(format!("{} has a higher --max-request-bytes than the standby", voter.url))),
        Err(error) if error.code == Code::ResourceExhausted => Ok(None),
        Err(error) => Err(error),
    }
}
