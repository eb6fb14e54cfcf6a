//! Checks that the voters of the source have the same data. The standby copies only one of them, which may be the
//! member that has diverged.

use std::fmt::Display;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::Revision;

use crate::client::{CallError, Client};
use crate::commands::fence::{other_data, other_lease};
use crate::os::host::Host;
use crate::os::terminal::say;
use crate::standby::CANNOT_COMPARE;

/// Fails if two voters have other revisions of their users, or other leases.
pub(super) async fn check_users_and_leases(voters: &[Client]) -> Result<(), String> {
    common_value(voters, "auth revision", auth_revision).await?;
    let mut lists = Vec::new();
    for voter in voters.iter().chain(voters).filter(|_| voters.len() > 1) {
        voter.current().await?;
        lists.push((voter, voter.leases().await?));
    }
    // A lease that a voter lists twice has existed while the others were asked.
    for round in lists.windows(voters.len() + 1) {
        let [(voter, before), others @ .., (_, after)] = round else { continue };
        for (other, listed) in others {
            if let Some(lease) = before.intersection(after).find(|lease| !listed.contains(lease)) {
                return Err(other_lease(other, voter, *lease));
            }
        }
    }
    Ok(())
}

/// Fails if two voters have other hashes. This stalls each voter in turn. Returns their hash, if it was needed.
pub(super) async fn common_hash(host: &Host, voters: &[Client]) -> Result<Option<pb::HashKvResponse>, String> {
    let first = &voters[0];
    let revision = common_revision(voters).await?;
    // Without keys, etcd's hash depends on the progress of its compaction.
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), count_only: true, ..Default::default() };
    let mut has_keys = false;
    for voter in voters {
        has_keys = has_keys || voter.call::<pb::RangeResponse>("KV/Range", &all).await?.count > 0;
    }
    if !has_keys {
        return Ok(None);
    }
    // etcd hashes the compacted revision only from a cache that a restart empties, or as its newest revision.
    let is_compacted = first.compacted_after("\0".into(), revision - 1).await?.is_some();
    let revision = if is_compacted { 0 } else { revision };
    let covered = |it: &pb::HashKvResponse| [it.compact_revision, it.hash_revision];
    let expected = hash(host, first, revision).await?;
    for other in &voters[1..] {
        let found = hash(host, other, revision).await?;
        if covered(&found) != covered(&expected) {
            return Err(compacted_meanwhile(other));
        } else if found.hash != expected.hash {
            return Err(other_data(other, first, &format!("another hash at revision {}", found.hash_revision)));
        }
    }
    Ok(Some(expected))
}

fn compacted_meanwhile(voter: &Client) -> String {
    format!("{CANNOT_COMPARE}: a compaction kept {} from being compared", voter.url)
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

/// Returns the hash with the revision that it covers, once the voter has caught up again, so that only one is behind.
async fn hash(host: &Host, voter: &Client, revision: Revision) -> Result<pb::HashKvResponse, String> {
    let began = host.now();
    let response = match voter.hash_kv(revision).await {
        Err(error) if error.is(Status::Compacted) => return Err(compacted_meanwhile(voter)),
        result => result?,
    };
    say(format!("{} has hashed its keys in {} ms", voter.url, (host.now() - began).as_millis()));
    voter.current().await?;
    let hash_revision = if revision == 0 { response.hashed_revision() } else { revision };
    Ok(pb::HashKvResponse { hash_revision, ..response })
}
