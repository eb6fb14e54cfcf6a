//! Range streams and backups, which clients may read slowly. The `streams` checker: one that ends with OK is complete.

// `streams` requires: 0 KV.RangeStream; 1 Slow readers; 1.1 RangeStream; 1.5 Snapshot
// `streams` forbids: 1 End of a stream

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::check::ViolationKind;
use detcd_sim::history::{Nanos, OpId, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use futures_util::future::join_all;
use sha2::{Digest as _, Sha256};

use super::{Clients, all_keys, messages};
use crate::event::Event;
use crate::host::world::{MS, SECOND, sleep, within};

impl Clients {
    /// Waits as long as a reader pauses before message number `n`. The long pauses exceed the server's timeouts.
    async fn pause_reading(&self, draw: u64, n: u64) {
        if permille(nth(draw, 10), self.world().settings.spec.slow_readers_permille.into()) {
            let long = [SECOND, 3 * SECOND, 9 * SECOND, 9 * SECOND][below(nth(draw, 11), 4) as usize];
            let long: Nanos = if permille(nth(draw, 13), 10) { 70 * SECOND } else { long };
            sleep(if n == below(nth(draw, 12), 2) { long } else { below(nth(draw, 20 + n), 50 * MS) }).await;
        }
    }

    pub(super) fn incomplete(&self, detail: String) {
        self.world().fail(ViolationKind::Safety, "streams", detail);
    }
}

/// Reads a range with `RangeStream`. The history has it as one `Range`.
pub(super) async fn range(
    clients: &Clients,
    machine: MachineId,
    op: OpId,
    request: pb::RangeRequest,
    draw: u64,
) -> Option<()> {
    let connection = clients.connect(machine, draw).await?;
    let read = async {
        let (mut kv, options) = (connection.client.kv_client(), Some(messages::get_options(&request)));
        let mut chunks = match within(clients.timeout(), kv.get_stream(request.key.clone(), options)).await? {
            Ok(chunks) => chunks,
            Err(error) => return Some(clients.outcome_of_error(&error)),
        };
        let mut whole = pb::RangeResponse::default();
        for n in 0.. {
            clients.pause_reading(draw, n).await;
            match within(clients.timeout(), chunks.message()).await? {
                Ok(Some(chunk)) => {
                    let chunk = messages::range(&chunk);
                    whole = pb::RangeResponse { kvs: [whole.kvs, chunk.kvs].concat(), ..chunk };
                }
                Ok(None) => break,
                // The outcome is unknown even for a compaction, which may have come after the range began.
                Err(_) => {
                    clients.world().mark("server: a range stream failed midway");
                    return None;
                }
            }
        }
        if whole.header.is_none() {
            clients.incomplete(format!("a range stream of {machine} ended with OK before its last chunk"));
        }
        clients.world().mark("server: a range stream was complete");
        Some(Outcome::Ok(Response::Range(whole)))
    };
    let outcome = async { read.await.unwrap_or(Outcome::Unknown) };
    clients.record_call(op, connection.id, Request::Range(request.clone()), outcome).await;
    Some(())
}

/// Lists all keys with more streams than a member serves at once, as a fleet of controllers does when it restarts.
pub(super) async fn many_ranges(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let list = async |n| {
        sleep(below(nth(draw, 100 + n), 8 * SECOND)).await;
        range(clients, machine, clients.new_op(), all_keys(0), nth(draw, 1_000 + n)).await
    };
    join_all((0..3 * clients.world().settings.range_streams_max as u64).map(list)).await.into_iter().collect()
}

/// Takes a backup, and checks it as `etcdctl snapshot save` does.
pub(crate) async fn backup(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let mut client = clients.connect(machine, draw).await?.client;
    let local = Some(etcd_client::GetOptions::new().with_serializable());
    let not_before = within(clients.timeout(), client.get("probe", local)).await?.ok()?.header()?.revision();
    let (mut blobs, mut file) = (within(clients.timeout(), client.snapshot()).await?.ok()?, Vec::new());
    for n in 0.. {
        clients.pause_reading(draw, n).await;
        let Some(blob) = within(clients.timeout(), blobs.message()).await?.ok()? else { break };
        file.extend_from_slice(blob.blob());
    }
    let (database, checksum) = file.split_at(file.len().saturating_sub(32));
    if Sha256::digest(database)[..] != *checksum {
        clients.incomplete(format!("a backup of {machine} ended with OK, but without its checksum"));
    }
    clients.world().mark("server: a backup was complete");
    let file = clients.last_backup.borrow_mut().insert(file.into()).clone();
    clients.world().emit(Event::BackedUp { file, not_before });
    Some(())
}
