//! Checks that the voters of the source have the same data. The standby compares itself with only one of them, which
//! may be the member that has diverged.

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::Revision;

use crate::client::{CallError, Client};
use crate::commands::fence::other_data;
use crate::os::terminal::say;

/// What the voters are compared by.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Depth {
    /// Their revisions and numbers of keys.
    Counts,
    /// Also their hashes, which stall each member in turn.
    Hashes,
}

/// Fails if two voters are shown to differ.
pub(super) async fn check(voters: &[Client], depth: Depth) -> Result<(), String> {
    let [first, others @ ..] = voters else { return Ok(()) };
    if others.is_empty() {
        return Ok(());
    }
    let revision = common_revision(voters).await?;
    let keys = count_keys(first, revision).await?;
    for other in others {
        let found = count_keys(other, revision).await?;
        if found != keys {
            return Err(other_data(other, first, &format!("{found} keys against {keys} at revision {revision}")));
        }
    }
    // Without keys, etcd's hash depends on the progress of its compaction.
    if depth == Depth::Counts || keys == 0 {
        return Ok(());
    }
    let expected = hash(first, revision).await?;
    for other in others {
        match hash(other, revision).await?.zip(expected) {
            Some((found, expected)) if found.compact_revision == expected.compact_revision => {
                if found.hash != expected.hash {
                    return Err(other_data(other, first, &format!("another hash at revision {revision}")));
                }
            }
            _ => say(format!("warning: a compaction kept {} from being compared; repeat the dry run", other.url)),
        }
    }
    Ok(())
}

/// Returns a revision that all voters have. Linearizable reads of one history never go back, whichever member serves
/// them, so two rounds find a member that is behind or ahead.
async fn common_revision(voters: &[Client]) -> Result<Revision, String> {
    let mut last = (&voters[0], 0);
    for voter in voters.iter().chain(voters) {
        let revision = voter.current().await?.revision;
        if revision < last.1 {
            return Err(other_data(voter, last.0, &format!("revision {revision} against {}", last.1)));
        }
        last = (voter, revision);
    }
    Ok(last.1)
}

async fn count_keys(voter: &Client, revision: Revision) -> Result<i64, CallError> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    Ok(voter.call::<pb::RangeResponse>("KV/Range", &pb::RangeRequest { count_only: true, ..all }).await?.count)
}

/// Returns `None` if the revision is compacted.
async fn hash(voter: &Client, revision: Revision) -> Result<Option<pb::HashKvResponse>, CallError> {
    match voter.call("Maintenance/HashKV", &pb::HashKvRequest { revision }).await {
        Err(error) if error.is(Status::Compacted) => Ok(None),
        result => result.map(Some),
    }
}
