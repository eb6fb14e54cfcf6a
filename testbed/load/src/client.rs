//! A load client, which executes one operation at a time.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use tonic::Status;
use tonic::transport::Channel;

use crate::fan_out::FanOut;
use crate::lease::{KeptLease, grant};
use crate::operation::{Operation, key, put, range, read_and_write, watched_key};
use crate::watcher::Watcher;
use detcd_rpc::kv_client::KvClient;
use detcd_rpc::lease_client::LeaseClient;

/// The settings shared by all clients of a run.
#[derive(Clone)]
pub struct Task {
    /// The operation to repeat.
    pub operation: Operation,
    /// The value to write.
    pub value: Bytes,
    /// The number of keys that a range reads; at most `key_space`.
    pub limit: u64,
    /// The number of distinct keys to choose from.
    pub key_space: u64,
    /// The shared watchers, which receive every write. If `None`, each client watches its own key.
    pub fan_out: Option<FanOut>,
}

/// A client with its connection and any watch or keepalive stream that its operation needs.
pub struct Client {
    task: Task,
    number: u64,
    kv: KvClient<Channel>,
    leases: LeaseClient<Channel>,
    watcher: Option<Watcher>,
    kept_lease: Option<KeptLease>,
}

impl Client {
    /// Creates a client on `channel`. `number` is the client's unique index in the run.
    ///
    /// # Errors
    /// Fails if the client's watcher or lease cannot be created.
    pub async fn open(task: Task, channel: Channel, number: u64) -> Result<Client, Status> {
        let watches_alone = task.operation == Operation::Watch && task.fan_out.is_none();
        let watcher =
            if watches_alone { Some(Watcher::open(channel.clone(), watched_key(number)).await?) } else { None };
        let keeps = task.operation == Operation::LeaseKeepalive;
        let kept_lease = if keeps { Some(KeptLease::open(channel.clone()).await?) } else { None };
        let kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        Ok(Client { task, number, kv, leases: LeaseClient::new(channel), watcher, kept_lease })
    }

    /// Executes the operation once, on the key with index `number`.
    ///
    /// # Errors
    /// Returns the server's or the transport's error.
    pub async fn perform(&mut self, number: u64) -> Result<(), Status> {
        match self.task.operation {
            Operation::Put => {
                self.kv.put(put(key(number), self.task.value.clone())).await?;
            }
            Operation::Get => {
                let request = pb::RangeRequest { key: key(number), ..Default::default() };
                expect_keys(&self.kv.range(request).await?.into_inner(), 1)?;
            }
            Operation::Range => self.read_range(number).await?,
            Operation::Txn => {
                self.kv.txn(read_and_write(&key(number), &self.task.value)).await?;
            }
            Operation::Watch => self.put_and_await_event().await?,
            Operation::LeaseGrant => {
                grant(&mut self.leases).await?;
            }
            Operation::LeaseKeepalive => {
                self.kept_lease.as_mut().expect("a client that renews has a lease").renew().await?;
            }
        }
        Ok(())
    }

    /// Reads `limit` consecutive keys from index `number` on, or the last `limit` keys if too few follow it.
    async fn read_range(&mut self, number: u64) -> Result<(), Status> {
        let count = self.task.limit;
        let first = number.min(self.task.key_space - count);
        expect_keys(&self.kv.range(range(first, count)).await?.into_inner(), count)
    }

    async fn put_and_await_event(&mut self) -> Result<(), Status> {
        let write = put(watched_key(self.number), self.task.value.clone());
        let response = self.kv.put(write).await?.into_inner();
        let revision = response.header.map_or(0, |header| header.revision);
        match (&mut self.task.fan_out, &mut self.watcher) {
            (Some(fan_out), _) => fan_out.wait(revision).await,
            (None, Some(watcher)) => watcher.wait(revision).await,
            (None, None) => unreachable!("a client that watches has a watcher"),
        }
    }
}

/// Fails if a read returned the wrong number of keys, because it would then measure a different workload.
fn expect_keys(response: &pb::RangeResponse, count: u64) -> Result<(), Status> {
    if response.kvs.len() as u64 == count {
        return Ok(());
    }
    Err(Status::not_found(format!("found only {} of {count} preloaded keys", response.kvs.len())))
}
