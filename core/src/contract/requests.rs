//! The request table: every client request, with how it is authorized, validated and executed.
//!
//! A new RPC needs a row here, its messages in `core/src/proto`, the functions that the row names and, if it goes
//! through the log, its handling in the state machine. To be served, it also needs a line in the server's gRPC routes
//! (`shim/src/grpc/routes.rs`) and one in `testbed/build/src/services.rs`.

use prost::Message;

use super::{Status, quota, validate};
use crate::proto::etcdserverpb as pb;

/// Passes the request table to the macro `$each`, which generates code from it.
///
/// Each row has, in this order:
///
/// - the RPC's name in histories and traces;
/// - the variant of [`Request`] and [`Response`], with both message types;
/// - `reads` or `writes`: whether the request may change state, so that a retry may apply it twice;
/// - `for RULE`: the function in `state_machine/auth/access.rs` that authorizes it while authentication is enabled;
/// - `checked by FUNCTION`: its stateless validation in [`validate`], where `anything` accepts every request;
/// - `costs FUNCTION`: its quota cost in [`quota`], where `nothing` is for requests that add no data;
/// - `answered by`, followed by how it is executed:
///   - `log FIELD`: proposed in that field of a log entry, and applied by every member;
///   - `auth VARIANT`: proposed as that [`pb::AuthChange`], for changes to users, roles and tokens;
///   - `view FUNCTION`: read from the local store, after a ReadIndex round if that function of [`crate::api::read`]
///     requires one; `view FUNCTION or log FIELD` if it depends on the request whether it is a read;
///   - `leader FUNCTION`: sent to the leader's lease clock by that function of the member;
///   - `member FUNCTION`: handled by that function of the receiving member.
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
                reads, for users, checked by anything, costs nothing, answered by member report_status;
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
                reads, for root, checked by downgrade, costs nothing, answered by member downgrade;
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
                writes, for root, checked by role_add, costs nothing, answered by auth RoleAdd;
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
            standby: Standby(StandbyRequest => StandbyResponse)
                writes, for root, checked by anything, costs of_standby, answered by log standby;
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

        /// The response to the [`Request`] variant of the same name.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, reason = "each variant is the etcd response of that name")]
        pub enum Response {
            $($variant(pb::$response),)+
        }

        impl Request {
            /// Returns the name of the RPC.
            pub fn name(&self) -> &'static str {
                match self { $(Request::$variant(_) => stringify!($name),)+ }
            }

            /// Returns whether the request may change state. Such a request may have taken effect even if it timed out,
            /// and a retry may apply it twice.
            pub fn is_write(&self) -> bool {
                match self { $(Request::$variant(_) => define!(@ $effect),)+ }
            }

            /// Runs all validation that does not need the store, in etcd's order (contract, sections 1.1 and 1.3).
            ///
            /// # Errors
            /// Returns the error to send to the client.
            pub fn check(&self, limits: &validate::Limits) -> Result<(), Status> {
                match self { $(Request::$variant(request) => validate::$check(request, limits),)+ }
            }

            /// Returns the maximum number of bytes that the request may add against the quota.
            pub fn cost_bytes(&self) -> i64 {
                match self { $(Request::$variant(request) => quota::$cost(request),)+ }
            }

            /// Returns the quota cost of the request in a log entry, like [`Request::cost_bytes`].
            pub fn cost_bytes_of_entry(entry: &pb::InternalRaftRequest) -> i64 {
                let mut bytes = 0;
                $(bytes += cost!(entry, quota::$cost, $($by)+);)+
                bytes
            }

            /// Appends the protobuf encoding of the request to `to`.
            pub fn encode(&self, to: &mut Vec<u8>) {
                match self { $(Request::$variant(request) => request.encode(to).expect("a `Vec` grows"),)+ }
            }

            /// Decodes the request of the RPC `name`. Returns `None` if the name is unknown or the message is
            /// malformed.
            pub fn decode(name: &str, message: bytes::Bytes) -> Option<Request> {
                match name {
                    $(stringify!($name) => pb::$request::decode(message).ok().map(Request::$variant),)+
                    _ => None,
                }
            }

            /// Moves the request into its field of `entry`, and returns false if it has none. Must not be called for a
            /// read-only transaction or a request to list alarms.
            pub(super) fn enter(self, entry: &mut pb::InternalRaftRequest) -> bool {
                match self { $(Request::$variant(request) => enter!(entry, request, $($by)+),)+ }
            }
        }

        impl Response {
            /// Returns the name of the RPC.
            pub fn name(&self) -> &'static str {
                match self { $(Response::$variant(_) => stringify!($name),)+ }
            }

            /// Appends the protobuf encoding of the response to `to`.
            pub fn encode(&self, to: &mut Vec<u8>) {
                match self { $(Response::$variant(response) => response.encode(to).expect("a `Vec` grows"),)+ }
            }

            /// Decodes the response of the RPC `name`. Returns `None` if the name is unknown or the message is
            /// malformed.
            pub fn decode(name: &str, message: bytes::Bytes) -> Option<Response> {
                match name {
                    $(stringify!($name) => pb::$response::decode(message).ok().map(Response::$variant),)+
                    _ => None,
                }
            }

            /// Returns the response header.
            pub fn header(&self) -> Option<&pb::ResponseHeader> {
                match self { $(Response::$variant(response) => response.header.as_ref(),)+ }
            }

            /// Returns the response header for modification.
            pub fn header_mut(&mut self) -> &mut Option<pb::ResponseHeader> {
                match self { $(Response::$variant(response) => &mut response.header,)+ }
            }
        }
    };
    (@ reads) => { false };
    (@ writes) => { true };
}

/// Moves a request into its field of a log entry, according to the `answered by` column of its row.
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

/// Yields the quota cost of a request's field in a log entry, if the request has such a field and it is set.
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
