//! The cases for the gRPC services (contract, sections 0 and 1).

use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb as pb;
use http::Version;
use prost::Message as _;

use super::observations::{Head, Next, begins, decoded, error, exists, fails, fails_at_end, failure, succeeds};
use super::{Case, forbids, requires};
use crate::clients::raw::{End, Received};
use crate::falsify::{Falsification, alter};

pub(super) fn cases() -> Vec<Case> {
    [methods(), calls(), standby()].into_iter().flatten().collect()
}

fn is_missing(path: &'static str) -> Falsification {
    alter(path, Next::is_err, |next| *next = Err(failure(Code::Unimplemented, "unknown method")))
}

fn methods() -> Vec<Case> {
    let not_serving = alter("Health/Check", Next::is_ok, |next| *next = Ok(Received::Protobuf("\x08\x02".into())));
    let is_http1 = |head: &Head| head.as_ref().is_ok_and(|it| it.version() == Version::HTTP_11);
    let any_service = alter("Health/Check", Option::is_some, |code| *code = Some(http::HeaderValue::from(0)));
    vec![
        requires("0 KV.RangeStream", "methods", "RangeStream is unimplemented.")
            .by(is_missing("/RangeStream"), "RangeStream ends with Failed(12"),
        forbids("0 KV.RangeStream", "gateway", "The gateway serves RangeStream.")
            .by(exists("/rangestream"), "RangeStream with the status 200"),
        requires("1 etcdserverpb.KV, Watch, Lease, Cluster, Auth", "methods", "MemberPromote is unimplemented.")
            .by(is_missing("/MemberPromote"), "MemberPromote ends with Failed(12"),
        requires("1 etcdserverpb.Maintenance", "methods", "Defragment is unimplemented.")
            .by(is_missing("/Defragment"), "Defragment ends with Failed(12"),
        requires("1 v3lockpb.Lock, v3electionpb.Election", "methods", "Observe is unimplemented.")
            .by(is_missing("/Observe"), "Observe ends with Failed(12"),
        requires("1 grpc.health.v1.Health", "methods", "Check returns NOT_SERVING.").by(not_serving, "answers Check"),
        forbids("1 grpc.health.v1.Health", "protocol", "Check succeeds for an unknown service.")
            .by(any_service, "Health/Check"),
        requires("1 Protocols of a client port", "large_values", "An HTTP/1.1 connection ends without a response.")
            .by(alter("", is_http1, |head| *head = Err(End::Broken)), "ends with Broken"),
        forbids("1 Protocols of a client port", "methods", "The reflection service responds.")
            .by(succeeds("/ServerReflectionInfo", |_| true), "ServerReflectionInfo"),
    ]
}

fn calls() -> Vec<Case> {
    let other_id = alter("/Status", Next::is_ok, |next| {
        let mut status: pb::StatusResponse = decoded(next).expect("a status");
        status.header.get_or_insert_default().member_id ^= 1;
        *next = Ok(Received::Protobuf(status.encode_to_vec().into()));
    });
    vec![
        requires("1 Metadata", "credentials", "A read with a valid `token` field fails as anonymous.")
            .by(fails("/Range", error(Status::UserEmpty)), "user name is empty")
            .with_users()
            .picking(2, 5, 1),
        forbids("1 Metadata", "no_leader", "A read with `hasleader` succeeds without a leader.")
            .by(succeeds("/Range", |end| end.is(Status::NoLeader)), "a call that requires a leader")
            .with_peers(),
        requires("1 End of a stream", "keep_alives", "A complete keepalive stream ends with an error.")
            .by(fails_at_end("/LeaseKeepAlive", error(Status::Stopped)), "server stopped"),
        forbids("1.1 RangeStream", "methods", "A RangeStream with a revision filter is served.")
            .by(succeeds("/RangeStream", |end| end.has_code(Code::Unimplemented)), "RangeStream serves"),
        requires("1.4 IDs", "member_ids", "A member's ID differs from etcd's in one bit.").by(other_id, "member ID"),
        forbids("1.5 Snapshot", "backup_slots", "A fifth concurrent backup begins.")
            .by(begins("/Snapshot"), "call 5 of etcdserverpb.Maintenance/Snapshot is served"),
        requires("1.6 Passwords", "password_errors", "A password of 72 bytes is refused as too long.")
            .by(fails("/UserAdd", failure(Code::Unknown, "bcrypt: password length exceeds 72 bytes")), "72 bytes"),
        forbids("1.6 Passwords", "password_errors", "A login with a wrong password succeeds.")
            .by(succeeds("/Authenticate", |end| end.is(Status::AuthFailed)), "a login of root is None"),
        requires("1.7 A waiter that disconnects loses its key", "locks", "The key of one abandoned call remains.")
            .by(alter("an-abandoned-lock", |_| true, |keys: &mut i64| *keys += 1), "keeps the keys of 1 clients"),
    ]
}

fn standby() -> Vec<Case> {
    let has_keys = |next: &Next| decoded::<pb::RangeResponse>(next).is_some_and(|it| !it.kvs.is_empty());
    let loses_key = alter("KV/Range", has_keys, |next| {
        let mut response: pb::RangeResponse = decoded(next).expect("it has matched");
        response.kvs.remove(0);
        *next = Ok(Received::Protobuf(response.encode_to_vec().into()));
    });
    vec![
        forbids("1.8 Takeover", "takeover", "The promoted standby lacks an acknowledged put.")
            .by(loses_key, "the revision of the acknowledged"),
        forbids("1.8 Forced promotion", "lost_source", "A lost revision can be read.")
            .by(succeeds("KV/Range", |end| *end == error(Status::Compacted)), "a read at the lost revision"),
    ]
}
