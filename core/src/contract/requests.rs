//! The table of requests: what a client may ask of a member, and what becomes of it.
//!
//! A new call is one line here. Beside it stands only what is the call's own: its messages in `core/src/proto`, the
//! functions that its line names, and for one that is answered by the log, what the state machine does with it.

use prost::Message;

use super::{Status, quota, validate};
use crate::proto::etcdserverpb as pb;

/// Hands the table of requests to the macro `$each`, which makes of it what it needs.
///
/// A line has, in this order:
///
/// - the call's name, as histories and traces have it;
/// - the variant of [`Request`] and [`Response`], with the messages of both;
/// - `reads` or `writes`: whether it may change something, so that asking twice may do so twice;
/// - `for` whom it is while users are checked, by a function of `state_machine/auth/access.rs`;
/// - `checked by` a function of [`validate`], which needs no store; `anything` passes whatever comes;
/// - `costs` what a function of [`quota`] says, in bytes; `nothing` for what adds no data;
/// - `answered by` whom, and how:
///   - `log FIELD`: every member that applies the entry, in whose field of that name the request stands;
///   - `auth VARIANT`: the same for what changes users, roles or tokens, as this [`pb::AuthChange`];
///   - `view FUNCTION`: the store of the member that is asked, if need be after its leader confirmed that it is new
///     enough, as this function of [`crate::api::read`] says; `view FUNCTION or log FIELD` where that depends on the
///     request;
///   - `leader FUNCTION`: the leader's clock, asked by this function of the member;
///   - `member FUNCTION`: the member that is asked, by this function of its own.
macro_rules! requests {
    ($each:ident) => {
        $each! {
            range: Range(RangeRequest => RangeResponse)
                reads, for readers, checked by range, costs nothing, answered by view range;
            put: Put(PutRequest => PutResponse)
                writes, for writers, checked by put, costs of_put, answered by log put;
            delete_range: DeleteRange(DeleteRangeRequest => DeleteRangeResponse)
                writes, for deleters, checked by delete_range, costs nothing, answered by log delete_range;
            txn: Txn(TxnRequest => TxnResponse)
                writes, for all_its_parts, checked by txn, costs of_txn, answered by view txn or log txn;
            compact: Compact(CompactionRequest => CompactionResponse)
                writes, for root, checked by anything, costs nothing, answered by log compaction;
            lease_grant: LeaseGrant(LeaseGrantRequest => LeaseGrantResponse)
                writes, for users, checked by lease_grant, costs of_grant, answered by log lease_grant;
            lease_revoke: LeaseRevoke(LeaseRevokeRequest => LeaseRevokeResponse)
                writes, for revokers, checked by anything, costs nothing, answered by log lease_revoke;
            lease_keep_alive: LeaseKeepAlive(LeaseKeepAliveRequest => LeaseKeepAliveResponse)
                reads, for renewers, checked by anything, costs nothing, answered by leader keep_lease_alive;
            lease_time_to_live: LeaseTimeToLive(LeaseTimeToLiveRequest => LeaseTimeToLiveResponse)
                reads, for lease_readers, checked by anything, costs nothing, answered by leader ask_time_to_live;
            lease_leases: LeaseLeases(LeaseLeasesRequest => LeaseLeasesResponse)
                reads, for users, checked by anything, costs nothing, answered by member list_leases;
            member_list: MemberList(MemberListRequest => MemberListResponse)
                reads, for users, checked by anything, costs nothing, answered by view member_list;
            member_add: MemberAdd(MemberAddRequest => MemberAddResponse)
                writes, for root, checked by member_add, costs nothing, answered by member add_member;
            member_remove: MemberRemove(MemberRemoveRequest => MemberRemoveResponse)
                writes, for root, checked by anything, costs nothing, answered by member remove_member;
            member_update: MemberUpdate(MemberUpdateRequest => MemberUpdateResponse)
                writes, for root, checked by member_update, costs nothing, answered by log member_update;
            member_promote: MemberPromote(MemberPromoteRequest => MemberPromoteResponse)
                writes, for root, checked by anything, costs nothing, answered by member promote_member;
            status: Status(StatusRequest => StatusResponse)
                reads, for users, checked by anything, costs nothing, answered by member tell_status;
            alarm: Alarm(AlarmRequest => AlarmResponse)
                writes, for root_unless_listing, checked by anything, costs nothing,
                answered by view alarms or log alarm;
            defragment: Defragment(DefragmentRequest => DefragmentResponse)
                reads, for root, checked by anything, costs nothing, answered by member defragment;
            hash: Hash(HashRequest => HashResponse)
                reads, for root, checked by anything, costs nothing, answered by view hash;
            hash_kv: HashKv(HashKvRequest => HashKvResponse)
                reads, for root, checked by anything, costs nothing, answered by member hash_kv;
            move_leader: MoveLeader(MoveLeaderRequest => MoveLeaderResponse)
                reads, for root, checked by anything, costs nothing, answered by member move_leader;
            downgrade: Downgrade(DowngradeRequest => DowngradeResponse)
                reads, for root, checked by downgrade, costs nothing, answered by view downgrade;
            auth_enable: AuthEnable(AuthEnableRequest => AuthEnableResponse)
                writes, for root, checked by anything, costs nothing, answered by auth Enable;
            auth_disable: AuthDisable(AuthDisableRequest => AuthDisableResponse)
                writes, for root, checked by anything, costs nothing, answered by auth Disable;
            user_add: UserAdd(AuthUserAddRequest => AuthUserAddResponse)
                writes, for root, checked by user_add, costs nothing, answered by auth UserAdd;
            user_delete: UserDelete(AuthUserDeleteRequest => AuthUserDeleteResponse)
                writes, for root, checked by anything, costs nothing, answered by auth UserDelete;
            user_change_password: UserChangePassword(AuthUserChangePasswordRequest => AuthUserChangePasswordResponse)
                writes, for root, checked by user_change_password, costs nothing, answered by auth UserChangePassword;
            user_grant_role: UserGrantRole(AuthUserGrantRoleRequest => AuthUserGrantRoleResponse)
                writes, for root, checked by anything, costs nothing, answered by auth UserGrantRole;
            user_revoke_role: UserRevokeRole(AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse)
                writes, for root, checked by anything, costs nothing, answered by auth UserRevokeRole;
            role_add: RoleAdd(AuthRoleAddRequest => AuthRoleAddResponse)
                writes, for root, checked by anything, costs nothing, answered by auth RoleAdd;
            role_delete: RoleDelete(AuthRoleDeleteRequest => AuthRoleDeleteResponse)
                writes, for root, checked by anything, costs nothing, answered by auth RoleDelete;
            role_grant_permission:
                RoleGrantPermission(AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse)
                writes, for root, checked by anything, costs nothing, answered by auth RoleGrantPermission;
            role_revoke_permission:
                RoleRevokePermission(AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse)
                writes, for root, checked by anything, costs nothing, answered by auth RoleRevokePermission;
            login: Login(LoginRequest => LoginResponse)
                writes, for users, checked by anything, costs nothing, answered by auth Login;
            auth_status: AuthStatus(AuthStatusRequest => AuthStatusResponse)
                reads, for anybody, checked by anything, costs nothing, answered by view auth_status;
            user_get: UserGet(AuthUserGetRequest => AuthUserGetResponse)
                reads, for root_or_that_user, checked by anything, costs nothing, answered by view user_get;
            user_list: UserList(AuthUserListRequest => AuthUserListResponse)
                reads, for root, checked by anything, costs nothing, answered by view user_list;
            role_get: RoleGet(AuthRoleGetRequest => AuthRoleGetResponse)
                reads, for root_or_its_holders, checked by anything, costs nothing, answered by view role_get;
            role_list: RoleList(AuthRoleListRequest => AuthRoleListResponse)
                reads, for root, checked by anything, costs nothing, answered by view role_list;
        }
    };
}

pub(crate) use requests;

macro_rules! define {
    ($($name:ident: $variant:ident($request:ident => $response:ident)
        $effect:ident, for $who:ident, checked by $check:ident, costs $cost:ident, answered by $($by:ident)+;)+) => {
        /// A client's request.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, reason = "each variant is the etcd request of that name")]
        pub enum Request {
            $($variant(pb::$request),)+
        }

        /// The answer to a request of the same name.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, reason = "each variant is the etcd response of that name")]
        pub enum Response {
            $($variant(pb::$response),)+
        }

        impl Request {
            /// The call's name.
            pub fn name(&self) -> &'static str {
                match self { $(Request::$variant(_) => stringify!($name),)+ }
            }

            /// Whether it changes something: asked again without knowing what became of it, it may do so twice, and
            /// when its time is over, it may have done so.
            pub fn is_write(&self) -> bool {
                match self { $(Request::$variant(_) => define!(@ $effect),)+ }
            }

            /// Checks everything that needs no store, in etcd's order (contract, sections 1.1 and 1.3).
            ///
            /// # Errors
            /// What the client is told; nothing was done.
            pub fn check(&self, limits: &validate::Limits) -> Result<(), Status> {
                match self { $(Request::$variant(request) => validate::$check(request, limits),)+ }
            }

            /// What it may add to the store, in bytes, by the measure of quotas.
            pub fn cost_bytes(&self) -> i64 {
                match self { $(Request::$variant(request) => quota::$cost(request),)+ }
            }

            /// What the request in an entry may add to the store, in the same measure.
            pub fn cost_bytes_of_entry(entry: &pb::InternalRaftRequest) -> i64 {
                let mut bytes = 0;
                $(bytes += cost!(entry, quota::$cost, $($by)+);)+
                bytes
            }

            /// Appends the encoded message.
            pub fn encode(&self, to: &mut Vec<u8>) {
                match self { $(Request::$variant(request) => request.encode(to).expect("a vector has room"),)+ }
            }

            /// The request of the call with this name, from its encoded message.
            pub fn decode(name: &str, message: bytes::Bytes) -> Option<Request> {
                match name {
                    $(stringify!($name) => pb::$request::decode(message).ok().map(Request::$variant),)+
                    _ => None,
                }
            }

            /// Writes the request into the entry that carries it; whether there is such an entry. A transaction that
            /// only reads, or a request to list alarms, is not asked for.
            pub(super) fn enter(self, entry: &mut pb::InternalRaftRequest) -> bool {
                match self { $(Request::$variant(request) => enter!(entry, request, $($by)+),)+ }
            }
        }

        impl Response {
            /// The call's name.
            pub fn name(&self) -> &'static str {
                match self { $(Response::$variant(_) => stringify!($name),)+ }
            }

            /// Appends the encoded message.
            pub fn encode(&self, to: &mut Vec<u8>) {
                match self { $(Response::$variant(response) => response.encode(to).expect("a vector has room"),)+ }
            }

            /// The response of the call with this name, from its encoded message.
            pub fn decode(name: &str, message: bytes::Bytes) -> Option<Response> {
                match name {
                    $(stringify!($name) => pb::$response::decode(message).ok().map(Response::$variant),)+
                    _ => None,
                }
            }

            /// The response's header.
            pub fn header(&self) -> Option<&pb::ResponseHeader> {
                match self { $(Response::$variant(response) => response.header.as_ref(),)+ }
            }

            /// The response's header, to fill it in.
            pub fn header_mut(&mut self) -> &mut Option<pb::ResponseHeader> {
                match self { $(Response::$variant(response) => &mut response.header,)+ }
            }
        }
    };
    (@ reads) => { false };
    (@ writes) => { true };
}

/// The entry's field for a request, by who answers it.
macro_rules! enter {
    ($entry:ident, $request:ident, log $field:ident) => {{
        $entry.$field = Some($request);
        true
    }};
    ($entry:ident, $request:ident, auth $change:ident) => {{
        $entry.auth = Some(pb::AuthChange::$change($request));
        true
    }};
    ($entry:ident, $request:ident, view $function:ident or log $field:ident) => {
        enter!($entry, $request, log $field)
    };
    ($entry:ident, $request:ident, $who:ident $function:ident) => {{
        let _ = $request;
        false
    }};
}

/// What the entry's field for a request costs, if it has one and is set.
macro_rules! cost {
    ($entry:ident, $cost:path, log $field:ident) => {
        $entry.$field.as_ref().map_or(0, $cost)
    };
    ($entry:ident, $cost:path, view $function:ident or log $field:ident) => {
        cost!($entry, $cost, log $field)
    };
    ($entry:ident, $cost:path, $who:ident $function:ident) => {
        0
    };
}

requests!(define);
