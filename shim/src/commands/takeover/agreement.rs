//! Checks that the voters of the source have the same data. The standby compares itself with only one of them, which
//! may be the member that has diverged.

use std::fmt::Display;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::Revision;
use futures_util::future::try_join_all;

use crate::client::{CallError, Client};
use crate::commands::fence::other_data;

/// A compaction can remove the revision at which the keys are being counted.
const COUNT_ATTEMPTS_MAX: u32 = 5;

/// Fails if two voters have other revisions, other numbers of keys, or other revisions of their users.
pub(super) async fn check_counts(voters: &[Client]) -> Result<(), String> {
    let [first, others @ ..] = voters else { return Ok(()) };
    common_value(voters, "auth revision", auth_revision).await?;
    for _ in 0..COUNT_ATTEMPTS_MAX {
        let revision = common_revision(voters).await?;
        let counts = match try_join_all(voters.iter().map(|voter| count_keys(voter, revision))).await {
            Err(error) if error.is(Status::Compacted) => continue,
            counts => counts?,
        };
        let keys = counts[0];
        return match others.iter().zip(&counts[1..]).find(|(_, found)| **found != keys) {
            Some((other, found)) => {
                Err(other_data(other, first, &format!("{found} keys against {keys} at revision {revision}")))
            }
            None => Ok(()),
        };
    }
    Err("compactions kept the keys of the source from being counted; repeat this command".into())
}

/// Fails if two voters have other hashes. This stalls each voter in turn.
pub(super) async fn check_hashes(voters: &[Client]) -> Result<(), String> {
    let [first, others @ ..] = voters else { return Ok(()) };
    let revision = common_revision(voters).await?;
    // Without keys, etcd's hash depends on the progress of its compaction.
    if others.is_empty() || count_keys(first, revision).await? == 0 {
        return Ok(());
    }
    // etcd hashes the compacted revision only from a cache that a restart empties, or as its newest revision.
    let is_compacted = count_keys(first, revision - 1).await.is_err_and(|error| error.is(Status::Compacted));
    let request = pb::HashKvRequest { revision: if is_compacted { 0 } else { revision } };
    let expected = hash(first, request).await?;
    for other in others {
        match (hash(other, request).await?, expected) {
            (Some((covered, found)), Some((wanted, hash))) if covered == wanted => {
                if found != hash {
                    return Err(other_data(other, first, &format!("another hash at revision {revision}")));
                }
            }
            _ => return Err(format!("a compaction kept {} from being compared; repeat the dry run", other.url)),
        }
    }
    Ok(())
}

/// Returns a revision that all voters have.
async fn common_revision(voters: &[Client]) -> Result<Revision, String> {
    common_value(voters, "revision", async |voter| Ok(voter.current().await?.revision)).await
}

/// Returns a value of a rising counter that all voters reach. Linearizable reads of one history never go back,
/// whichever member serves them, so two rounds find a member that is behind or ahead.
async fn common_value<T: Copy + Default + Display + Ord>(
    voters: &[Client],
    name: &str,
    read: impl AsyncFn(&Client) -> Result<T, CallError>,
) -> Result<T, String> {
    let mut last = (&voters[0], T::default());
    for voter in voters.iter().chain(voters) {
        let value = read(voter).await?;
        if value < last.1 {
            return Err(other_data(voter, last.0, &format!("{name} {value} against {}", last.1)));
        }
        last = (voter, value);
    }
    Ok(last.1)
}

async fn auth_revision(voter: &Client) -> Result<u64, CallError> {
    Ok(voter.auth_status().await?.auth_revision)
}

async fn count_keys(voter: &Client, revision: Revision) -> Result<i64, CallError> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    Ok(voter.call::<pb::RangeResponse>("KV/Range", &pb::RangeRequest { count_only: true, ..all }).await?.count)
}

/// Returns the revisions that a hash covers, and the hash. Returns `None` if the revision is compacted.
async fn hash(voter: &Client, request: pb::HashKvRequest) -> Result<Option<([Revision; 2], u32)>, CallError> {
    let response: pb::HashKvResponse = match voter.call("Maintenance/HashKV", &request).await {
        Err(error) if error.is(Status::Compacted) => return Ok(None),
        result => result?,
    };
    let last = if request.revision == 0 { response.hashed_revision() } else { request.revision };
    Ok(Some(([response.compact_revision, last], response.hash)))
}
