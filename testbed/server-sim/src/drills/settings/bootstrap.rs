//! Drills of how clusters begin and grow (contract, sections 1.4 and 4).

// `auto_promotion` requires: 1.4 Promote
// `auto_promotion` forbids: 1.4 Promote
// `forced_once` requires: 4 --force-new-cluster
// `forced_once` forbids: 4 --force-new-cluster
// `member_ids` requires: 1.4 IDs; 4 Bootstrap
// `member_urls` requires: 1.4 Add, Update
// `member_urls` forbids: 1.4 Add, Update
// `token_discovery` requires: 1.4 IDs; 4 Other etcd flags; 4 Bootstrap
// `token_discovery` forbids: 4 Bootstrap

use detcd_core::api::Code;
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::machine::MachineId;
use etcd_client::MemberAddOptions;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::cluster::{Members, call, check_equal, check_error, machines};
use crate::drills::{Drill, DrillResult, or_retry};
use crate::flags::peer_url;
use crate::host::tcp::CLIENT_PORT;
use crate::host::world::{EPOCH, MS, SECOND, host_name, sleep};

const ADD: &str = "etcdserverpb.Cluster/MemberAdd";
const UPDATE: &str = "etcdserverpb.Cluster/MemberUpdate";

/// Returns the first eight bytes of a SHA-1. The server has another implementation.
fn id_of(bytes: impl AsRef<[u8]>) -> u64 {
    let sha1 = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes.as_ref());
    u64::from_be_bytes(*sha1.as_ref().first_chunk().expect("it has 20 bytes"))
}

fn new_learner(urls: &[&str]) -> pb::MemberAddRequest {
    let peer_ur_ls = urls.iter().map(ToString::to_string).collect();
    pb::MemberAddRequest { peer_ur_ls, is_learner: true, ..Default::default() }
}

/// Returns the cluster ID and the member ID in the responses of a member.
async fn ids(members: &Members, machine: MachineId) -> DrillResult<(u64, u64)> {
    Ok(members.status(machine).await?.header.map(|it| (it.cluster_id, it.member_id)).unwrap_or_default())
}

/// Adds `joiner` to the sole member `founder`. Returns the flags with which it joins.
async fn add(members: &Members, [founder, joiner]: [MachineId; 2], is_learner: bool) -> DrillResult<String> {
    let options = is_learner.then(|| MemberAddOptions::new().with_is_learner());
    members.client(founder).await?.member_add([peer_url(&members.world, joiner)], options).await?;
    Ok(format!("{} --initial-cluster-state=existing", members.listing(&[founder, joiner])))
}

/// The IDs of initial members, of their cluster and of an added member are etcd's hashes. Later flags change none.
pub(super) async fn member_ids(drill: &Drill) -> DrillResult {
    let (members, pair @ [first, second]) = (Members::new(drill), machines());
    let (token, urls) = (format!("{:x}", drill.draw), pair.map(|machine| peer_url(&members.world, machine)));
    let spare = format!("http://{}:9", host_name(second));
    let listed = format!("--initial-cluster={second}={spare},{first}={},{second}={}", urls[0], urls[1]);
    members.spawn(first, &format!("{listed} --initial-cluster-token={token}"));
    let advertised = format!("--initial-advertise-peer-urls={spare},{}", urls[1]);
    members.start(second, &format!("{listed} --initial-cluster-token={token} {advertised}")).await?;
    let founders = [id_of(format!("{}{token}", urls[0])), id_of(format!("{}{spare}{token}", urls[1]))];
    let sorted = [founders[0].min(founders[1]), founders[0].max(founders[1])];
    let cluster = id_of(sorted.map(u64::to_be_bytes).as_flattened());
    members.start(first, "--initial-cluster-token=another --strict-reconfig-check=false").await?;
    for (machine, id) in pair.into_iter().zip(founders) {
        check_equal("the cluster ID and member ID", ids(&members, machine).await?, (cluster, id))?;
    }
    let (session, began) = (members.session(first).await?, members.world.now());
    let added: pb::MemberAddResponse = call(&session, ADD, &new_learner(&["http://b:1", "http://a:1"])).await?;
    let id_at = |ms| id_of(format!("http://a:1http://b:1{}", EPOCH.as_nanos() + u128::from(began + ms * MS)));
    let id = added.member.unwrap_or_default().id;
    ensure!((0..=(members.world.now() - began) / MS).any(|ms| id_at(ms) == id), "an added member has the ID {id:x}");
    Ok(())
}

/// `MemberAdd` and `MemberUpdate` take etcd's forms of a URL, and no others.
pub(super) async fn member_urls(drill: &Drill) -> DrillResult {
    const MALFORMED: [&str; 9] = [
        "",
        "a:1",
        "ftp://a:1",
        "http://a",
        "http://:1",
        "http://a:x",
        "http://a:65536",
        "http://a:1/p",
        "http://::1:1",
    ];
    let (members, [machine]) = (Members::new(drill), machines());
    members.start(machine, "").await?;
    let session = members.session(machine).await?;
    let add = async |urls: &[&str]| call::<pb::MemberAddResponse>(&session, ADD, &new_learner(urls)).await;
    let id = or_retry(add(&["http://a:65535"]).await?.member, "adding a member")?.id;
    let update = async |urls: &[&str]| {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: new_learner(urls).peer_ur_ls };
        call::<pb::MemberUpdateResponse>(&session, UPDATE, &request).await
    };
    for (n, url) in (0..).zip(MALFORMED) {
        let urls = &["http://valid:1", url][drill.pick(n, 2)..];
        for result in [add(urls).await.map(drop), update(urls).await.map(drop)] {
            let message = "etcdserver: given member URLs are invalid";
            check_error(&format!("a change to {urls:?}"), result, Code::InvalidArgument, message)?;
        }
    }
    for url in ["https://a-b.sim:1", "http://10.9.9.9:1", "http://[fd00::1]:1", "unix://a:1", "unixs://a:1"] {
        let listed = update(&[url]).await?.members;
        ensure!(listed.iter().any(|it| it.id == id && it.peer_ur_ls == [url]), "{url} is not in {listed:?}");
    }
    Ok(())
}

/// A learner is promoted by itself if it has `--auto-promote-learner`, and only then.
pub(super) async fn auto_promotion(drill: &Drill) -> DrillResult {
    let (members, pair @ [founder, learner]) = (Members::new(drill), machines());
    members.start(founder, "--auto-promote-learner").await?;
    let joining = add(&members, pair, true).await?;
    let has_learner = || members.view(founder).members().any(|member| member.is_learner);
    members.start(learner, &joining).await?;
    sleep(2 * SECOND).await;
    ensure!(has_learner(), "a learner without --auto-promote-learner is promoted");
    members.start(learner, &format!("{joining} --auto-promote-learner")).await?;
    members.wait("a learner does not request its promotion", || !has_learner()).await?;
    check_equal("the number of members", members.view(founder).members().count(), 2)
}

/// Members find each other through another cluster, up to the registered size. With data, they need it no more.
pub(super) async fn token_discovery(drill: &Drill) -> DrillResult {
    let (members, [first, second, surplus, registry]) = (Members::new(drill), machines());
    members.start(registry, "").await?;
    let flags = format!("--discovery-endpoints={}:{CLIENT_PORT} --discovery-token=blue", host_name(registry));
    members.start_in_vain(first, &flags, "size key not found").await?;
    members.client(registry).await?.put("/_etcd/registry/blue/_config/size", "2", None).await?;
    members.start_pair(&flags).await?;
    let mut expected = [first, second].map(|machine| id_of(peer_url(&members.world, machine) + "blue"));
    expected.sort_unstable();
    members.start_in_vain(surplus, &flags, "cluster is full").await?;
    members.kill(registry);
    members.start(first, &format!("{flags} --discovery=http://discovery.sim")).await?;
    for machine in [first, second] {
        let cluster = id_of(expected.map(u64::to_be_bytes).as_flattened());
        check_equal("the ID of a discovered cluster", ids(&members, machine).await?.0, cluster)?;
    }
    Ok(())
}

/// `--force-new-cluster` takes effect once, and again only after a start without it.
pub(super) async fn forced_once(drill: &Drill) -> DrillResult {
    const FORCE: &str = "--force-new-cluster";
    let (members, [survivor, lost, added]) = (Members::new(drill), machines());
    let check = async |count| {
        let mut client = members.client(survivor).await?;
        check_equal("the number of keys", client.get("k", None).await?.count(), 1)?;
        check_equal("the number of members", client.member_list().await?.members().len(), count)
    };
    members.start_pair(&members.listing(&[survivor, lost])).await?;
    members.client(survivor).await?.put("k", "", None).await?;
    members.kill(lost);
    members.start(survivor, FORCE).await?;
    check(1).await?;
    members.start(added, &add(&members, [survivor, added], false).await?).await?;
    for flags in [FORCE, ""] {
        members.start(survivor, flags).await?;
        check(2).await?;
    }
    members.start_in_vain(survivor, FORCE, "may still be running").await?;
    members.kill(added);
    members.start(survivor, FORCE).await?;
    check(1).await
}
