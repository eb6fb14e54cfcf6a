//! Different states at one index have different digests. `replicas-agree`, the verification of checkpoints and the
//! leader's search for diverged members all rely on that, and would pass with a digest that omits some state.

use detcd_core::api::{Caller, ReadRequest, Response, read};
use detcd_core::proto::authpb::Permission;
use detcd_core::proto::etcdserverpb::{self as pb, AuthChange, InternalRaftRequest};
use detcd_core::state_machine::{Command, MemberAction, MemberAttributes, MemberChange, StateMachine};
use detcd_core::testing::cluster::{CLUSTER, members};
use detcd_core::types::NodeId;

use super::checked_cluster::put;
use crate::sorted::SortedMap;

/// A description, and entries that lead to a state of their own.
type Variant = (&'static str, Vec<Command<'static>>);

/// Empty entries bring every variant to this many entries.
const ENTRIES: usize = 4;

macro_rules! entry {
    ($field:ident: $request:expr) => {
        Command::from(InternalRaftRequest { $field: Some($request), ..Default::default() })
    };
}

/// Applies each variant to the same state, and compares the digests, and the results of `Hash`.
/// The states are fixed, because 32-bit hashes of drawn ones could collide by chance.
#[test]
fn states_that_differ_in_one_item_have_different_digests() {
    let mut digests = SortedMap::new();
    let mut hashes = SortedMap::new();
    let hashed = keys_leases_and_alarms().into_iter().map(|variant| (variant, true));
    for ((what, entries), is_hashed) in hashed.chain(members_and_users().into_iter().map(|variant| (variant, false))) {
        let mut state = StateMachine::genesis(CLUSTER, &members(2));
        for entry in entries.iter().chain(std::iter::repeat(&Command::Empty)).take(ENTRIES) {
            state.apply(state.applied().next(), entry).result.expect(what);
        }
        assert_eq!(state.digest(), state.recompute_digest(), "{what}");
        assert_eq!(digests.insert(state.digest(), what), None, "the same digest after {what}");
        if let Ok(Response::Hash(response)) = read::execute(&state.view(), &ReadRequest::Hash, Default::default())
            && is_hashed
        {
            assert_eq!(hashes.insert(response.hash, what), None, "the same Hash after {what}");
        }
    }
}

fn keys_leases_and_alarms() -> Vec<Variant> {
    let ttl = 60;
    let write = |key, value, lease| entry!(put: pb::PutRequest { lease, ..put(key, value) });
    let delete = || entry!(delete_range: pb::DeleteRangeRequest { key: "k".into(), ..Default::default() });
    let grant = |id, ttl| entry!(lease_grant: pb::LeaseGrantRequest { id, ttl });
    let checkpoints = vec![pb::LeaseCheckpoint { id: 1, remaining_ttl: 5 }];
    let checkpoint = entry!(lease_checkpoint: pb::LeaseCheckpointRequest { checkpoints, seen_index: u64::MAX });
    let compact = |revision| entry!(compaction: pb::CompactionRequest { revision, physical: false });
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let alarm =
        |kind: pb::AlarmType, member_id| entry!(alarm: pb::AlarmRequest { action, member_id, alarm: kind.into() });
    vec![
        ("no change", vec![]),
        ("a put", vec![write("k", "a", 0)]),
        ("a put of another value", vec![write("k", "b", 0)]),
        ("a put of another key", vec![write("l", "a", 0)]),
        ("two puts", vec![write("k", "a", 0), write("l", "a", 0)]),
        ("two puts in reverse", vec![write("l", "a", 0), write("k", "a", 0)]),
        ("a deletion", vec![write("k", "a", 0), delete()]),
        ("an empty value", vec![write("k", "a", 0), write("k", "", 0)]),
        ("a compaction", vec![write("k", "a", 0), compact(1)]),
        ("another compaction", vec![write("k", "a", 0), compact(2)]),
        ("a grant", vec![grant(1, ttl)]),
        ("a grant of another ID", vec![grant(2, ttl)]),
        ("a grant of another TTL", vec![grant(1, ttl + 1)]),
        ("a later grant", vec![Command::Empty, grant(1, ttl)]),
        ("a lease checkpoint", vec![grant(1, ttl), checkpoint]),
        ("a put with a lease", vec![grant(1, ttl), write("k", "a", 1)]),
        ("a put without the lease", vec![grant(1, ttl), write("k", "a", 0)]),
        ("an alarm", vec![alarm(pb::AlarmType::Nospace, 1)]),
        ("an alarm of another member", vec![alarm(pb::AlarmType::Nospace, 2)]),
        ("an alarm of another type", vec![alarm(pb::AlarmType::Corrupt, 1)]),
    ]
}

fn members_and_users() -> Vec<Variant> {
    let change = |id, action| {
        let change = MemberChange { proposer: NodeId(1), id: 1, node_id: NodeId(id), action, caller: Caller::Nobody };
        Command::ConfChange(change)
    };
    let learner = |id| change(id, MemberAction::AddLearner(MemberAttributes::default()));
    let publish = |name: &str, directory| {
        let member_attributes = Some(pb::MemberAttributes { name: name.into(), client_urls: Vec::new() });
        entry!(cluster_member_attr_set: pb::ClusterMemberAttrSetRequest { member_id: 1, member_attributes, directory })
    };
    let version = |version, founding| entry!(cluster_version: pb::ClusterVersion { version, founding });
    let user = |name: &str| {
        let request = pb::AuthUserAddRequest { name: name.into(), ..Default::default() };
        entry!(auth: AuthChange::UserAdd(request))
    };
    let role = |name: &str| entry!(auth: AuthChange::RoleAdd(pb::AuthRoleAddRequest { name: name.into() }));
    let assign = |role: &str| {
        let request = pb::AuthUserGrantRoleRequest { user: "root".into(), role: role.into() };
        entry!(auth: AuthChange::UserGrantRole(request))
    };
    let permit = |key: &'static str| {
        let perm = Some(Permission { key: key.into(), ..Default::default() });
        entry!(auth: AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm }))
    };
    let enable = entry!(auth: AuthChange::Enable(pb::AuthEnableRequest {}));
    vec![
        ("a new learner", vec![learner(8)]),
        ("another learner", vec![learner(9)]),
        ("a promotion", vec![learner(8), change(8, MemberAction::Promote)]),
        ("a removal", vec![learner(8), change(8, MemberAction::Remove)]),
        ("another removal", vec![learner(9), change(9, MemberAction::Remove)]),
        ("a new name", vec![publish("name", 0)]),
        ("a directory ID", vec![publish("name", 5)]),
        ("another directory ID", vec![publish("name", 6)]),
        ("a cluster version", vec![version(2, 0)]),
        ("another cluster version", vec![version(3, 0)]),
        ("an incarnation ID", vec![version(2, 7)]),
        ("a user", vec![user("root")]),
        ("another user", vec![user("u")]),
        ("a role", vec![role("r")]),
        ("another role", vec![role("s")]),
        ("a permission", vec![role("r"), permit("k")]),
        ("another permission", vec![role("r"), permit("l")]),
        ("a role grant", vec![user("root"), role("r"), assign("root")]),
        ("another role grant", vec![user("root"), role("r"), assign("r")]),
        ("enabling auth", vec![user("root"), role("r"), assign("root"), enable]),
    ]
}
