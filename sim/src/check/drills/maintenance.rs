//! An operator's calls succeed, and have exactly their results (contract, sections 1, 1.4 and 1.5).

// `drills` requires: 1 Response headers; 1.4 MemberList; 1.4 --strict-reconfig-check; 1.5 Status; 1.5 Hash, HashKV
// `drills` requires: 1.5 Defragment; 1.5 MoveLeader; 1.5 Downgrade; 2 Unimplemented
// `drills` forbids: 1.4 --strict-reconfig-check; 1.5 Hash, HashKV; 1.5 MoveLeader; 1.5 Downgrade; 2 Unimplemented

use detcd_core::Role;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, downgrade_request::DowngradeAction};
use detcd_core::testing::cluster::id;

use super::checked_cluster::{CheckedCluster, between, put};
use super::falsifier::Falsifier;
use crate::prng::nth;

/// Makes the calls that change nothing, at each member.
pub(super) fn calls(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let urls = |id| vec![format!("http://client{id}")];
    let mut cluster =
        CheckedCluster::start(falsifier, 3, nth(draw, 0), |config| config.client_urls = urls(config.node_id.0))?;
    let place = between(nth(draw, 1), 0, 2);
    let empty = call!(cluster, place, Hash(pb::HashRequest {}));
    let revisions = [empty.header, call!(cluster, place, Put(put("k", "v"))).header].map(|it| it.map(|it| it.revision));
    ensure!(revisions == [Some(1), Some(2)], "an empty store and its first write have the revisions {revisions:?}");
    cluster.wait(2)?;
    let (hash, leader) = (call!(cluster, place, Hash(pb::HashRequest {})).hash, id(cluster.leader).0);
    ensure!(hash != empty.hash, "a put does not change the result of Hash");
    let listed = |member: &detcd_core::Member| pb::Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: urls(member.id.0),
        is_learner: false,
    };
    let members: Vec<pb::Member> = cluster.config(0).members.iter().map(listed).collect();
    for place in 0..3 {
        let began = cluster.now();
        ensure!(call!(cluster, place, Hash(pb::HashRequest {})).hash == hash, "the members differ in Hash");
        let status = call!(cluster, place, Status(pb::StatusRequest {}));
        ensure!(status.leader == leader && status.errors.is_empty(), "a healthy member has the status {status:?}");
        ensure!(cluster.now() == began, "Hash or Status does not return at once");
        call!(cluster, place, Defragment(pb::DefragmentRequest {}));
        let list = call!(cluster, place, MemberList(pb::MemberListRequest { linearizable: place == 0 })).members;
        ensure!(list == members, "the members are listed as {list:?}");
    }
    downgrades(&mut cluster, place)
}

fn downgrades(cluster: &mut CheckedCluster, place: usize) -> Result<(), String> {
    use DowngradeAction::{Cancel, Enable, Validate};
    let request =
        |action: DowngradeAction, to: &str| pb::DowngradeRequest { action: action.into(), version: to.into() };
    for (action, to) in [(Validate, "3.6"), (Validate, "3.6.1"), (Cancel, "")] {
        let version = call!(cluster, place, Downgrade(request(action, to))).version;
        ensure!(version == "3.7", "a downgrade request is answered with the version {version}");
    }
    let refusals = [
        (Validate, "3.5", Status::InvalidDowngradeTarget),
        (Validate, "3.7", Status::InvalidDowngradeTarget),
        (Validate, "new", Status::WrongDowngradeFormat),
        (Enable, "3.6", Status::DowngradeNotPossible),
    ];
    refusals
        .into_iter()
        .try_for_each(|(action, to, error)| cluster.fail(place, Request::Downgrade(request(action, to)), error))
}

fn add(number: u64, is_learner: bool) -> pb::MemberAddRequest {
    pb::MemberAddRequest { peer_ur_ls: vec![format!("http://added{number}")], is_learner, id: 0 }
}

/// Passes the leadership around, and offers it to those that must not get it.
pub(super) fn transfer(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let mut cluster =
        CheckedCluster::start(falsifier, 3, nth(draw, 0), |config| config.strict_reconfiguration = false)?;
    let (mut leader, to) = (cluster.leader, |target_id| Request::MoveLeader(pb::MoveLeaderRequest { target_id }));
    let learner = call!(cluster, leader, MemberAdd(add(0, true))).member.unwrap_or_default().id;
    for round in 1..4 {
        let (follower, target) = ((leader + 1) % 3, between(nth(draw, round), 0, 2));
        cluster.fail(follower, to(id(target).0), Status::NotLeader)?;
        [learner, learner ^ 1]
            .into_iter()
            .try_for_each(|it| cluster.fail(leader, to(it), Status::BadLeaderTransferee))?;
        cluster.succeed(leader, to(id(target).0))?;
        ensure!(cluster.node(target).status().role == Role::Leader, "MoveLeader returns before its target leads");
        leader = target;
    }
    Ok(())
}

/// The strict check is that of the member which receives a change, whatever the leader's flag says.
pub(super) fn strict_check(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let lenient = between(nth(draw, 0), 0, 1);
    let mut cluster = CheckedCluster::start(falsifier, 2, nth(draw, 1), |config| {
        (config.strict_reconfiguration, config.healthy_after) = (config.node_id != id(lenient), Default::default());
    })?;
    cluster.succeed(lenient, Request::MemberAdd(add(0, false)))?;
    cluster.fail(1 - lenient, Request::MemberAdd(add(1, false)), Status::NotEnoughStarted)?;
    cluster.succeed(lenient, Request::MemberAdd(add(1, false)))?;
    let mut alone = CheckedCluster::start(falsifier, 1, nth(draw, 2), |config| config.strict_reconfiguration = false)?;
    let removal = alone.ask(0, Request::MemberRemove(pb::MemberRemoveRequest { id: id(0).0 }))?;
    ensure!(removal.is_err(), "the last voter is removed");
    Ok(())
}
