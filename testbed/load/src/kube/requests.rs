//! The requests that the phases share.

use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_rpc::kv_client::KvClient;
use detcd_rpc::lease_client::LeaseClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::objects::ROOT;
use crate::operation::put;

/// The timeout of a request, a restart or a join. A physical compaction of a large store can take minutes.
pub const TIMEOUT: Duration = Duration::from_secs(600);
/// The pause before a request is repeated.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The page size of Kubernetes' lists.
pub const PAGE_KEYS: usize = 500;

pub fn kv(channel: &Channel) -> KvClient<Channel> {
    KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX)
}

pub fn get(key: impl Into<Bytes>) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), ..Default::default() }
}

pub fn prefix_range(prefix: &str) -> pb::RangeRequest {
    let (key, end) = match prefix.as_bytes().split_last() {
        // UTF-8 has no byte 0xff, so the increment cannot overflow.
        Some((last, start)) => (prefix.into(), [start, &[last + 1]].concat()),
        None => (vec![0], vec![0]),
    };
    pb::RangeRequest { range_end: end.into(), ..get(key) }
}

pub fn put_op(key: Bytes, value: Vec<u8>) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put(key, value.into()))) }
}

/// Builds a transaction that writes `key` if it is new or exists, as `is_new` expects, and otherwise reads it.
pub fn compare_and_put(key: Bytes, value: Vec<u8>, is_new: bool) -> pb::TxnRequest {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};
    let compare = pb::Compare {
        result: if is_new { CompareResult::Equal } else { CompareResult::Greater }.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(0)),
        ..Default::default()
    };
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(get(key.clone()))) };
    pb::TxnRequest { compare: vec![compare], success: vec![put_op(key, value)], failure: vec![read] }
}

/// Returns whether the server is overloaded or unavailable. The code of "too many requests" varies.
pub fn is_transient(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.message().contains("too many requests")
}

pub fn is_compacted(status: &Status) -> bool {
    status.message().contains("has been compacted")
}

/// Repeats `call` while its error is transient, for at most [`RETRY_TIMEOUT`].
pub async fn retry<T, F: Future<Output = Result<T, Status>>>(mut call: impl FnMut() -> F) -> Result<T, Status> {
    let begin = Instant::now();
    loop {
        match call().await {
            Err(status) if is_transient(&status) && begin.elapsed() < RETRY_TIMEOUT => {}
            outcome => return outcome,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until the members behind `channels` have applied all earlier writes, and returns the newest revision.
pub async fn revision(channels: &[Channel]) -> Result<i64, Status> {
    let mut newest = 0;
    for channel in channels {
        let response = retry(|| async { kv(channel).range(get(ROOT)).await }).await?;
        newest = response.into_inner().header.map_or(0, |header| header.revision);
    }
    Ok(newest)
}

pub async fn compact(channel: &Channel, revision: i64, physical: bool) -> Result<(), Status> {
    match retry(|| async { kv(channel).compact(pb::CompactionRequest { revision, physical }).await }).await {
        Err(status) if !is_compacted(&status) => Err(status),
        _ => Ok(()),
    }
}

/// Grants a lease of 5 s and renews it three times per TTL, as etcd's client does. Returns only when it is lost.
pub async fn keep_lease(channel: Channel) -> Result<(), Status> {
    let (mut leases, ttl) = (LeaseClient::new(channel), Duration::from_secs(5));
    let grant = pb::LeaseGrantRequest { id: 0, ttl: ttl.as_secs().cast_signed() };
    let id = retry(|| async { leases.clone().lease_grant(grant).await }).await?.into_inner().id;
    loop {
        tokio::time::sleep(ttl / 3).await;
        let mut renewals =
            leases.lease_keep_alive(tokio_stream::once(pb::LeaseKeepAliveRequest { id })).await?.into_inner();
        let renewed = tokio::time::timeout(ttl - ttl / 3, renewals.message()).await;
        if !matches!(renewed, Ok(Ok(Some(response))) if response.ttl > 0) {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn overload_is_retried_but_a_full_quota_is_not() {
        let full = "etcdserver: mvcc: database space exceeded";
        let mut errors =
            [Status::unknown("etcdserver: too many requests"), Status::resource_exhausted(full)].into_iter();
        let outcome = retry(|| std::future::ready(errors.next().map_or(Ok(()), Err))).await;
        assert_eq!(outcome.expect_err("the second error is final").message(), full);
    }
}
