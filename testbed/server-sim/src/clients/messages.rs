//! Translates between the messages of the workload and the API of `etcd-client`. The tests of real processes use
//! it, too. Each request is destructured without `..`, so that a new field is a compile error here.

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::compare::TargetUnion;
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op, response_op::Response as OpResponse};
use detcd_core::proto::mvccpb;
use etcd_client as etcd;
use etcd_client::{Client, Error};

/// Applies `with` to `options` if `is_set`.
fn when<T>(options: T, is_set: bool, with: impl FnOnce(T) -> T) -> T {
    if is_set { with(options) } else { options }
}

/// Makes a unary call.
pub async fn send(client: &mut Client, request: Request) -> Result<Response, Error> {
    Ok(match request {
        Request::Range(it) => Response::Range(range(&client.get(it.key.clone(), Some(get_options(&it))).await?)),
        Request::Put(it) => Response::Put(put(&client.put(it.key.clone(), it.value.clone(), put_options(&it)).await?)),
        Request::DeleteRange(it) => {
            Response::DeleteRange(delete(&client.delete(it.key.clone(), delete_options(&it)).await?))
        }
        Request::Txn(it) => Response::Txn(txn(&client.txn(transaction(&it)).await?)),
        Request::Compact(pb::CompactionRequest { revision, physical }) => {
            let options = when(etcd::CompactionOptions::new(), physical, etcd::CompactionOptions::with_physical);
            let done = client.compact(revision, Some(options)).await?;
            Response::Compact(pb::CompactionResponse { header: header(done.header()) })
        }
        Request::HashKv(pb::HashKvRequest { revision }) => {
            let done = client.hash_kv(revision).await?;
            let (hash, compact_revision, hash_revision) = (done.hash(), done.compact_version(), done.hash_revision());
            Response::HashKv(pb::HashKvResponse {
                header: header(done.header()),
                hash,
                compact_revision,
                hash_revision,
            })
        }
        Request::Alarm(pb::AlarmRequest { action, member_id, alarm }) => {
            let mut options = etcd::AlarmOptions::new();
            options.with_member(member_id);
            let action = action.try_into().expect("an action");
            let kind = alarm.try_into().expect("an alarm");
            let done = client.alarm(action, kind, Some(options)).await?;
            let alarm =
                |it: &etcd::AlarmMember| pb::AlarmMember { member_id: it.member_id(), alarm: it.alarm().into() };
            let alarms = done.alarms().iter().map(alarm).collect();
            Response::Alarm(pb::AlarmResponse { header: header(done.header()), alarms })
        }
        other => send_about_lease(client, other).await?,
    })
}

async fn send_about_lease(client: &mut Client, request: Request) -> Result<Response, Error> {
    Ok(match request {
        Request::LeaseGrant(pb::LeaseGrantRequest { ttl, id }) => {
            let done = client.lease_grant(ttl, Some(etcd::LeaseGrantOptions::new().with_id(id))).await?;
            let (id, ttl, error) = (done.id(), done.ttl(), done.error().into());
            Response::LeaseGrant(pb::LeaseGrantResponse { header: header(done.header()), id, ttl, error })
        }
        Request::LeaseRevoke(pb::LeaseRevokeRequest { id }) => {
            Response::LeaseRevoke(pb::LeaseRevokeResponse { header: header(client.lease_revoke(id).await?.header()) })
        }
        // The library hides the response to the first renewal of a stream, so this renews twice.
        Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id }) => {
            let (mut keeper, mut responses) = client.lease_keep_alive(id).await?;
            keeper.keep_alive().await?;
            let done = responses.message().await?.ok_or(Error::Internal("the stream has ended".into()))?;
            let (id, ttl) = (done.id(), done.ttl());
            Response::LeaseKeepAlive(pb::LeaseKeepAliveResponse { header: header(done.header()), id, ttl })
        }
        Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys }) => {
            let options = when(etcd::LeaseTimeToLiveOptions::new(), keys, etcd::LeaseTimeToLiveOptions::with_keys);
            let done = client.lease_time_to_live(id, Some(options)).await?;
            let (id, ttl, granted_ttl) = (done.id(), done.ttl(), done.granted_ttl());
            let keys = done.keys().iter().map(|key| Bytes::copy_from_slice(key)).collect();
            Response::LeaseTimeToLive(pb::LeaseTimeToLiveResponse {
                header: header(done.header()),
                id,
                ttl,
                granted_ttl,
                keys,
            })
        }
        Request::LeaseLeases(pb::LeaseLeasesRequest {}) => {
            let done = client.leases().await?;
            let leases = done.leases().iter().map(|lease| pb::LeaseStatus { id: lease.id() }).collect();
            Response::LeaseLeases(pb::LeaseLeasesResponse { header: header(done.header()), leases })
        }
        other => unreachable!("the workload has no {}", other.name()),
    })
}

pub(super) fn get_options(request: &pb::RangeRequest) -> etcd::GetOptions {
    let pb::RangeRequest {
        key: _,
        ref range_end,
        limit,
        revision,
        sort_order,
        sort_target,
        serializable,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    } = *request;
    let options = etcd::GetOptions::new()
        .with_range(range_end.clone())
        .with_limit(limit)
        .with_revision(revision)
        .with_min_mod_revision(min_mod_revision)
        .with_max_mod_revision(max_mod_revision)
        .with_min_create_revision(min_create_revision)
        .with_max_create_revision(max_create_revision)
        .with_sort(sort_target.try_into().expect("a target"), sort_order.try_into().expect("an order"));
    let options = when(options, serializable, etcd::GetOptions::with_serializable);
    when(when(options, keys_only, etcd::GetOptions::with_keys_only), count_only, etcd::GetOptions::with_count_only)
}

fn put_options(request: &pb::PutRequest) -> Option<etcd::PutOptions> {
    let pb::PutRequest { key: _, value: _, lease, prev_kv, ignore_value, ignore_lease } = *request;
    let options = when(etcd::PutOptions::new().with_lease(lease), prev_kv, etcd::PutOptions::with_prev_key);
    let options = when(options, ignore_value, etcd::PutOptions::with_ignore_value);
    Some(when(options, ignore_lease, etcd::PutOptions::with_ignore_lease))
}

fn delete_options(request: &pb::DeleteRangeRequest) -> Option<etcd::DeleteOptions> {
    let pb::DeleteRangeRequest { key: _, ref range_end, prev_kv } = *request;
    Some(when(etcd::DeleteOptions::new().with_range(range_end.clone()), prev_kv, etcd::DeleteOptions::with_prev_key))
}

/// Returns the options with which the library sends this request, except for `watch_id` and `fragment`.
pub fn watch_options(request: &pb::WatchCreateRequest) -> etcd::WatchOptions {
    let pb::WatchCreateRequest {
        key: _,
        ref range_end,
        start_revision,
        progress_notify,
        ref filters,
        prev_kv,
        watch_id: _,
        fragment: _,
    } = *request;
    let filter =
        |filter: &i32| if *filter == 0 { etcd::WatchFilterType::NoPut } else { etcd::WatchFilterType::NoDelete };
    let options = etcd::WatchOptions::new()
        .with_range(range_end.clone())
        .with_start_revision(start_revision)
        .with_filters(filters.iter().map(filter).collect::<Vec<_>>());
    let options = when(options, progress_notify, etcd::WatchOptions::with_progress_notify);
    when(options, prev_kv, etcd::WatchOptions::with_prev_key)
}

fn transaction(pb::TxnRequest { compare: conditions, success, failure }: &pb::TxnRequest) -> etcd::Txn {
    // The library derives the target from the operand.
    let compare = |pb::Compare { result, target: _, key, range_end, target_union }: &pb::Compare| {
        let key = key.clone();
        let op = (*result).try_into().expect("a comparison");
        let compare = match target_union.clone().expect("the workload sets an operand") {
            TargetUnion::Version(version) => etcd::Compare::version(key, op, version),
            TargetUnion::CreateRevision(revision) => etcd::Compare::create_revision(key, op, revision),
            TargetUnion::ModRevision(revision) => etcd::Compare::mod_revision(key, op, revision),
            TargetUnion::Value(value) => etcd::Compare::value(key, op, value),
            TargetUnion::Lease(lease) => etcd::Compare::lease(key, op, lease),
        };
        compare.with_range(range_end.clone())
    };
    let op = |pb::RequestOp { request }: &pb::RequestOp| match request.as_ref().expect("the workload sets a request") {
        Op::RequestRange(it) => etcd::TxnOp::get(it.key.clone(), Some(get_options(it))),
        Op::RequestPut(it) => etcd::TxnOp::put(it.key.clone(), it.value.clone(), put_options(it)),
        Op::RequestDeleteRange(it) => etcd::TxnOp::delete(it.key.clone(), delete_options(it)),
        Op::RequestTxn(it) => etcd::TxnOp::txn(transaction(it)),
    };
    etcd::Txn::new()
        .when(conditions.iter().map(compare).collect::<Vec<_>>())
        .and_then(success.iter().map(op).collect::<Vec<_>>())
        .or_else(failure.iter().map(op).collect::<Vec<_>>())
}

pub(super) fn header(header: Option<&etcd::ResponseHeader>) -> Option<pb::ResponseHeader> {
    header.map(|it| pb::ResponseHeader {
        cluster_id: it.cluster_id(),
        member_id: it.member_id(),
        revision: it.revision(),
        raft_term: it.raft_term(),
    })
}

fn key_value(it: &etcd::KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: Bytes::copy_from_slice(it.key()),
        value: Bytes::copy_from_slice(it.value()),
        create_revision: it.create_revision(),
        mod_revision: it.mod_revision(),
        version: it.version(),
        lease: it.lease(),
    }
}

pub(super) fn range(it: &etcd::GetResponse) -> pb::RangeResponse {
    let kvs = it.kvs().iter().map(key_value).collect();
    pb::RangeResponse { header: header(it.header()), kvs, more: it.more(), count: it.count() }
}

fn put(it: &etcd::PutResponse) -> pb::PutResponse {
    pb::PutResponse { header: header(it.header()), prev_kv: it.prev_key().map(key_value) }
}

fn delete(it: &etcd::DeleteResponse) -> pb::DeleteRangeResponse {
    let prev_kvs = it.prev_kvs().iter().map(key_value).collect();
    pb::DeleteRangeResponse { header: header(it.header()), deleted: it.deleted(), prev_kvs }
}

fn txn(it: &etcd::TxnResponse) -> pb::TxnResponse {
    let response = |response| match response {
        etcd::TxnOpResponse::Get(it) => OpResponse::ResponseRange(range(&it)),
        etcd::TxnOpResponse::Put(it) => OpResponse::ResponsePut(put(&it)),
        etcd::TxnOpResponse::Delete(it) => OpResponse::ResponseDeleteRange(delete(&it)),
        etcd::TxnOpResponse::Txn(it) => OpResponse::ResponseTxn(txn(&it)),
    };
    let responses = it.op_responses().into_iter().map(|it| pb::ResponseOp { response: Some(response(it)) }).collect();
    pb::TxnResponse { header: header(it.header()), succeeded: it.succeeded(), responses }
}

/// Converts a response. The library does not show whether it is a fragment.
pub fn watched(it: &etcd::WatchResponse) -> pb::WatchResponse {
    let event = |it: &etcd::Event| mvccpb::Event {
        r#type: it.event_type().into(),
        kv: it.kv().map(key_value),
        prev_kv: it.prev_kv().map(key_value),
    };
    pb::WatchResponse {
        header: header(it.header()),
        watch_id: it.watch_id(),
        created: it.created(),
        canceled: it.canceled(),
        compact_revision: it.compact_revision(),
        cancel_reason: it.cancel_reason().into(),
        events: it.events().iter().map(event).collect(),
        ..Default::default()
    }
}
