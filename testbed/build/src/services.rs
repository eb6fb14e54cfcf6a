//! The gRPC services of the client contract, for the build scripts of the server and of `detcd-rpc`.

/// A method's name, request type and response type.
pub type Row = (&'static str, &'static str, &'static str);

/// Services by package and name, each with its calls.
#[rustfmt::skip]
pub const SERVICES: [(&str, &str, &[Row]); 8] = [
    ("etcdserverpb", "KV", &[
        ("Range", "RangeRequest", "RangeResponse"),
        ("RangeStream", "RangeRequest", "stream RangeStreamResponse"),
        ("Put", "PutRequest", "PutResponse"),
        ("DeleteRange", "DeleteRangeRequest", "DeleteRangeResponse"),
        ("Txn", "TxnRequest", "TxnResponse"),
        ("Compact", "CompactionRequest", "CompactionResponse"),
    ]),
    ("etcdserverpb", "Watch", &[
        ("Watch", "stream WatchRequest", "stream WatchResponse"),
    ]),
    ("etcdserverpb", "Lease", &[
        ("LeaseGrant", "LeaseGrantRequest", "LeaseGrantResponse"),
        ("LeaseRevoke", "LeaseRevokeRequest", "LeaseRevokeResponse"),
        ("LeaseKeepAlive", "stream LeaseKeepAliveRequest", "stream LeaseKeepAliveResponse"),
        ("LeaseTimeToLive", "LeaseTimeToLiveRequest", "LeaseTimeToLiveResponse"),
        ("LeaseLeases", "LeaseLeasesRequest", "LeaseLeasesResponse"),
    ]),
    ("etcdserverpb", "Cluster", &[
        ("MemberList", "MemberListRequest", "MemberListResponse"),
        ("MemberAdd", "MemberAddRequest", "MemberAddResponse"),
        ("MemberRemove", "MemberRemoveRequest", "MemberRemoveResponse"),
        ("MemberUpdate", "MemberUpdateRequest", "MemberUpdateResponse"),
        ("MemberPromote", "MemberPromoteRequest", "MemberPromoteResponse"),
    ]),
    ("etcdserverpb", "Maintenance", &[
        ("Alarm", "AlarmRequest", "AlarmResponse"),
        ("Status", "StatusRequest", "StatusResponse"),
        ("Defragment", "DefragmentRequest", "DefragmentResponse"),
        ("Hash", "HashRequest", "HashResponse"),
        ("HashKV", "HashKvRequest", "HashKvResponse"),
        ("MoveLeader", "MoveLeaderRequest", "MoveLeaderResponse"),
        ("Downgrade", "DowngradeRequest", "DowngradeResponse"),
        ("Snapshot", "SnapshotRequest", "stream SnapshotResponse"),
    ]),
    ("etcdserverpb", "Auth", &[
        ("AuthStatus", "AuthStatusRequest", "AuthStatusResponse"),
        ("Authenticate", "AuthenticateRequest", "AuthenticateResponse"),
        ("AuthEnable", "AuthEnableRequest", "AuthEnableResponse"),
        ("AuthDisable", "AuthDisableRequest", "AuthDisableResponse"),
        ("UserAdd", "AuthUserAddRequest", "AuthUserAddResponse"),
        ("UserGet", "AuthUserGetRequest", "AuthUserGetResponse"),
        ("UserList", "AuthUserListRequest", "AuthUserListResponse"),
        ("UserDelete", "AuthUserDeleteRequest", "AuthUserDeleteResponse"),
        ("UserChangePassword", "AuthUserChangePasswordRequest", "AuthUserChangePasswordResponse"),
        ("UserGrantRole", "AuthUserGrantRoleRequest", "AuthUserGrantRoleResponse"),
        ("UserRevokeRole", "AuthUserRevokeRoleRequest", "AuthUserRevokeRoleResponse"),
        ("RoleAdd", "AuthRoleAddRequest", "AuthRoleAddResponse"),
        ("RoleGet", "AuthRoleGetRequest", "AuthRoleGetResponse"),
        ("RoleList", "AuthRoleListRequest", "AuthRoleListResponse"),
        ("RoleDelete", "AuthRoleDeleteRequest", "AuthRoleDeleteResponse"),
        ("RoleGrantPermission", "AuthRoleGrantPermissionRequest", "AuthRoleGrantPermissionResponse"),
        ("RoleRevokePermission", "AuthRoleRevokePermissionRequest", "AuthRoleRevokePermissionResponse"),
    ]),
    ("v3lockpb", "Lock", &[
        ("Lock", "LockRequest", "LockResponse"),
        ("Unlock", "UnlockRequest", "UnlockResponse"),
    ]),
    ("v3electionpb", "Election", &[
        ("Campaign", "CampaignRequest", "CampaignResponse"),
        ("Proclaim", "ProclaimRequest", "ProclaimResponse"),
        ("Leader", "LeaderRequest", "LeaderResponse"),
        ("Observe", "LeaderRequest", "stream LeaderResponse"),
        ("Resign", "ResignRequest", "ResignResponse"),
    ]),
];

/// Strips the prefix `stream ` from a message type, and returns whether it was there.
pub fn message(text: &str) -> (&str, bool) {
    text.strip_prefix("stream ").map_or((text, false), |message| (message, true))
}

/// `lease_grant` for `LeaseGrant`, `hash_kv` for `HashKV`.
pub fn snake(name: &str) -> String {
    let mut snake = String::new();
    let mut after_small = false;
    for letter in name.chars() {
        if after_small && letter.is_uppercase() {
            snake.push('_');
        }
        after_small = letter.is_lowercase();
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
