//! Drills of the Lock and Election services, by users other than root (contract, sections 1.6 and 1.7).

// `election_calls` requires: 1.6 Permissions; 1.7 The oldest key owns the lock; 1.7 Campaign; 1.7 Proclaim, Resign
// `election_calls` forbids: 1.6 Permissions; 1.7 Campaign; 1.7 Proclaim, Resign; 2 Unknown
// `lock_calls` requires: 1.6 Permissions; 1.7 The oldest key owns the lock; 1.7 Lock
// `lock_calls` forbids: 1.6 Permissions; 1.7 Lock; 2 Unknown

use bytes::Bytes;
use detcd_core::api::Code;
use detcd_core::proto::v3electionpb::{self as election, LeaderKey};
use detcd_core::proto::v3lockpb as lock;
use etcd_client::{Client, Permission};
use futures_util::future::join;

use super::cluster::{Members, call, check_equal, check_error, machines};
use crate::clients::raw::{End, Session};
use crate::drills::{Drill, DrillResult, or_retry};

const NAME: &str = "name";
const NOT_LEADER: &str = "election: not leader";
/// The lease that exists, and its key.
const LEASE: i64 = 0xabc;
const KEY: &str = "name/abc";
/// The users who lack one of the two permissions on the keys under `name/`, or have both on only some.
const UNAUTHORIZED: [&str; 3] = ["reader", "writer", "partial"];

/// Starts a member with the lease, the unauthorized users and the user `owner`. Returns root's client.
async fn set_up(members: &Members) -> DrillResult<Client> {
    let [machine] = machines();
    members.start(machine, "").await?;
    let mut root = members.enable_auth(machine).await?;
    let permissions = [Permission::read("name/"), Permission::write("name/"), Permission::read_write("name/a")];
    for (user, permission) in
        UNAUTHORIZED.into_iter().zip(permissions).chain([("owner", Permission::read_write("name/"))])
    {
        root.role_add(user).await?;
        root.role_grant_permission(user, permission.with_prefix()).await?;
        root.user_add(user, user, None).await?;
        root.user_grant_role(user, user).await?;
    }
    root.lease_grant(3_600, Some(etcd_client::LeaseGrantOptions::new().with_id(LEASE))).await?;
    Ok(root)
}

/// Checks what `Lock` and `Campaign` have in common. `contend` makes one of these calls with a lease, and returns its
/// key. `lost` is its error if the key is deleted. Afterwards, no key is left.
async fn check_contention(
    members: &Members,
    root: &mut Client,
    lost: &str,
    contend: impl AsyncFn(&Session<'_>, i64) -> Result<Bytes, End>,
) -> DrillResult {
    let [machine] = machines();
    for user in UNAUTHORIZED {
        let result = contend(&members.session_of(machine, user).await?, LEASE).await;
        check_error(&format!("a call by {user}"), result, Code::Unknown, "etcdserver: permission denied")?;
    }
    let owner = members.session_of(machine, "owner").await?;
    let result = contend(&owner, LEASE + 1).await;
    check_error("a call with an unknown lease", result, Code::Unknown, "etcdserver: requested lease not found")?;
    let held = contend(&owner, 0).await?;
    let lease = or_retry(members.view(machine).get(&held), "reading the key of the holder")?.lease;
    check_equal("the key of the holder", &held[..], format!("{NAME}/{lease:x}").as_bytes())?;
    check_equal("the TTL of the member's lease", root.lease_time_to_live(lease, None).await?.granted_ttl(), 60)?;
    let mut delete_when_waiting = async |key: &[u8]| {
        members.wait("a contender has no key", || members.view(machine).get(&KEY.into()).is_some()).await?;
        DrillResult::Ok(root.delete(key, None).await?)
    };
    let (result, deleted) = join(contend(&owner, LEASE), delete_when_waiting(KEY.as_bytes())).await;
    deleted.and(check_error("a call whose key is deleted", result, Code::Unknown, lost))?;
    let (result, deleted) = join(contend(&owner, LEASE), delete_when_waiting(&held)).await;
    deleted.and(check_equal("the key of the next holder", result, Ok(KEY.into())))?;
    Ok(root.delete(KEY, None).await.map(drop)?)
}

/// A user with both permissions can lock and unlock. `Lock` fails with etcd's errors.
pub(super) async fn lock_calls(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::new(drill), machines());
    let acquire = async |session: &Session<'_>, lease| {
        let request = lock::LockRequest { name: NAME.into(), lease };
        call::<lock::LockResponse>(session, "v3lockpb.Lock/Lock", &request).await.map(|response| response.key)
    };
    check_contention(&members, &mut set_up(&members).await?, "mutex: session is expired", &acquire).await?;
    let owner = members.session_of(machine, "owner").await?;
    let request = lock::UnlockRequest { key: acquire(&owner, LEASE).await? };
    call::<lock::UnlockResponse>(&owner, "v3lockpb.Lock/Unlock", &request).await?;
    check_equal("the number of keys after Unlock", members.view(machine).key_count(), 0)
}

async fn campaign(session: &Session<'_>, lease: i64) -> Result<LeaderKey, End> {
    let request = election::CampaignRequest { name: NAME.into(), lease, value: "first".into() };
    let response: election::CampaignResponse = call(session, "v3electionpb.Election/Campaign", &request).await?;
    Ok(response.leader.unwrap_or_default())
}

/// A user with both permissions can campaign. `Proclaim` and `Resign` act on any key with the given create revision.
pub(super) async fn election_calls(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::new(drill), machines());
    let contend = async |session: &Session<'_>, lease| campaign(session, lease).await.map(|leader| leader.key);
    check_contention(&members, &mut set_up(&members).await?, NOT_LEADER, contend).await?;
    let owner = members.session_of(machine, "owner").await?;
    let proclaim = async |leader: Option<&LeaderKey>| {
        let request = election::ProclaimRequest { leader: leader.cloned(), value: "second".into() };
        call::<election::ProclaimResponse>(&owner, "v3electionpb.Election/Proclaim", &request).await
    };
    let resign = async |leader: Option<&LeaderKey>| {
        let request = election::ResignRequest { leader: leader.cloned() };
        call::<election::ResignResponse>(&owner, "v3electionpb.Election/Resign", &request).await
    };
    for result in [proclaim(None).await.map(drop), resign(None).await.map(drop)] {
        check_error("a call without a leader", result, Code::Unknown, "\"leader\" field must be provided")?;
    }
    let proclaim_and_resign = async |key: &LeaderKey| {
        let value = || members.view(machine).get(&key.key).map(|kv| kv.value);
        let stale = LeaderKey { rev: key.rev - 1, ..key.clone() };
        check_error("Proclaim with another revision", proclaim(Some(&stale)).await, Code::Unknown, NOT_LEADER)?;
        resign(Some(&stale)).await?;
        check_equal("the value after calls with another revision", value(), Some("first".into()))?;
        proclaim(Some(key)).await?;
        check_equal("the value after Proclaim", value(), Some("second".into()))?;
        resign(Some(key)).await?;
        check_equal("the value after Resign", value(), None)?;
        check_error("Proclaim after Resign", proclaim(Some(key)).await, Code::Unknown, NOT_LEADER)
    };
    let leader = campaign(&owner, 0).await?;
    let as_waiter = async {
        let waiting = || members.view(machine).get(&KEY.into());
        members.wait("a contender has no key", || waiting().is_some()).await?;
        let rev = waiting().unwrap_or_default().create_revision;
        proclaim_and_resign(&LeaderKey { name: NAME.into(), key: KEY.into(), rev, lease: LEASE }).await
    };
    let (result, acted) = join(campaign(&owner, LEASE), as_waiter).await;
    acted.and(check_error("a campaign that has resigned", result, Code::Unknown, NOT_LEADER))?;
    proclaim_and_resign(&leader).await?;
    let request = election::LeaderRequest { name: NAME.into() };
    let result = call::<election::LeaderResponse>(&owner, "v3electionpb.Election/Leader", &request).await;
    check_error("Leader without contenders", result, Code::Unknown, "election: no leader")
}
