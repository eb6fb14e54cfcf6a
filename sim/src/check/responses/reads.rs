//! The rules of `responses` for reads, which are judged against the store that they have read.
//!
//! * A revision is refused exactly if this store has compacted it or does not have it yet (contract, section 1.1).
//! * `Leases` lists each lease of this store once. None has more time left than a new leader gives it (section 1.3).
//! * `MemberList` has the client URLs with which each member was started (section 1.4).

use detcd_core::StoreView;
use detcd_core::api::{ReadRequest, Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};
use detcd_core::types::{LeaseId, NodeId, Revision};

use crate::check::cluster_model::ClusterModel;
use crate::check::{Finding, Source};
use crate::observe::ExecutedRead;

pub(super) fn check(cluster: &ClusterModel, read: &ExecutedRead<'_>) -> Result<(), Finding> {
    check_revisions(read)?;
    let (Ok(response), view) = (read.result, read.view) else { return Ok(()) };
    let revision = match response {
        Response::MemberList(_) => 0,
        // The member hands over some writes, to compute their responses.
        Response::Txn(_) | Response::DeleteRange(_) => view.revision() + i64::from(crate::check::has_effect(response)),
        _ => view.revision(),
    };
    let expected = pb::ResponseHeader { revision, ..read.header };
    if response.header() != Some(&expected) {
        let [header, expected] = [response.header(), Some(&expected)].map(|it| crate::terse::terse(&it));
        return Err(finding!("answers a read with the header {header}").instead_of(Source::State, expected));
    }
    match response {
        Response::LeaseLeases(list) => {
            let mut listed: Vec<i64> = list.leases.iter().map(|lease| lease.id).collect();
            listed.sort_unstable();
            if !listed.iter().copied().eq(view.leases().map(|id| id.0)) {
                return Err(finding!("lists {} leases, which are not its {}", listed.len(), view.leases().count()));
            }
        }
        Response::LeaseTimeToLive(pb::LeaseTimeToLiveResponse { id, ttl, granted_ttl, .. }) => {
            let timeouts = cluster.members().flat_map(|member| &member.config).map(|it| it.election_timeout.as_secs());
            if *ttl > granted_ttl + timeouts.max().unwrap_or(0).cast_signed() + 1 {
                return Err(finding!("gives lease {id:x} {ttl} s of its {granted_ttl} s").about(LeaseId(*id)));
            }
        }
        Response::MemberList(list) => {
            for listed in list.members.iter().filter(|listed| !listed.client_ur_ls.is_empty()) {
                let config = cluster.member(NodeId(listed.id)).and_then(|member| member.config.as_ref());
                if listed.name.is_empty() || config.is_none_or(|config| config.client_urls != listed.client_ur_ls) {
                    return Err(finding!("lists a member that was not started so: {}", crate::terse::terse(listed)));
                }
            }
        }
        _ => {}
    }
    Ok(())
}

fn check_revisions(&ExecutedRead { request, view, result, .. }: &ExecutedRead<'_>) -> Result<(), Finding> {
    let error = result.as_ref().err().filter(|it| matches!(it, Status::Compacted | Status::FutureRevision)).copied();
    let state = || format!("it is at revision {} and compacted at {}", view.revision(), view.compacted());
    let mut revisions = Vec::new();
    match (request, result) {
        (ReadRequest::Range(range), _) if range.revision > 0 || error.is_some() => revisions.push(range.revision),
        (ReadRequest::HashKv(hash), _) => revisions.push(hash.revision),
        (ReadRequest::Txn(txn), Ok(Response::Txn(response))) => {
            revisions.extend(revisions_of(if response.succeeded { &txn.success } else { &txn.failure }));
        }
        (ReadRequest::Txn(txn), _) => revisions.extend(revisions_of(&txn.success).chain(revisions_of(&txn.failure))),
        _ => {}
    }
    let mut refusals = revisions.iter().filter_map(|revision| Some((revision, refusal(view, *revision)?)));
    match error {
        Some(error) if !refusals.any(|(_, it)| it == error) => {
            Err(finding!("refuses a read at the revisions {revisions:?} with \"{error}\"").but(Source::State, state()))
        }
        None if let Some((revision, _)) = refusals.next().filter(|_| result.is_ok()) => {
            Err(finding!("serves a read at revision {revision}").but(Source::State, state()))
        }
        _ => Ok(()),
    }
}

/// Returns the revisions that the ranges of a branch name.
fn revisions_of(branch: &[pb::RequestOp]) -> impl Iterator<Item = Revision> {
    branch.iter().filter_map(|op| match &op.request {
        Some(Op::RequestRange(range)) if range.revision > 0 => Some(range.revision),
        _ => None,
    })
}

fn refusal(view: &StoreView, revision: Revision) -> Option<Status> {
    if revision > view.revision() {
        return Some(Status::FutureRevision);
    }
    (1..view.compacted()).contains(&revision).then_some(Status::Compacted)
}
