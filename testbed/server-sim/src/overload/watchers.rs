//! Loads of watchers: many that read promptly, and one that has stopped reading.

use std::rc::Rc;

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_sim::finding;
use detcd_sim::sorted::SortedSet;
use etcd_client::WatchOptions;

use super::{Kept, Overload, deletion, ensure, put, revision_of, under};
use crate::clients::raw::{Protocol, WATCH};
use crate::host::cpu;
use crate::host::world::{MS, SECOND, sleep};

/// The most work that the watch hub may need for each event that it delivers.
const WORK_PER_EVENT_MAX: u64 = 12;

impl Overload {
    /// Deletes the parent of many watched prefixes. A put and a compaction of the deletion are already waiting.
    ///
    /// - `backlog`: the events arrive in a time that is proportional to their number.
    /// - `fairness`: no watcher is canceled, because the lag is the member's.
    pub(super) async fn watched_deletion(self: &Rc<Self>) -> Kept {
        let (watchers, keys) = (self.pick(0, 24, 30), self.pick(1, 65, 75));
        self.fill((0..watchers * keys).map(|key| format!("t/{:02}/{key:04}", key / keys)), 0, 100).await?;
        let broken = |end| ("fairness", finding!("the stream of a client that reads promptly ends: {end:?}"));
        let session = self.clients.session(self.machine, Protocol::Grpc).await.map_err(broken)?;
        let mut stream = session.open(WATCH).await.map_err(broken)?;
        for (key, range_end) in (0..watchers).map(|watcher| under(&format!("t/{watcher:02}"))) {
            let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
            stream.send(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
            stream.receive::<pb::WatchResponse>().await.map_err(broken)?;
        }
        let events = (watchers * keys) as u64;
        self.longest_entry.set(self.slowed(2 * events * cpu::DELETED_KEY));
        let (is_compacted, before) = (self.pick(2, 0, 2) > 0, self.expect(Request::Put(put("t".into(), 0))).await?);
        self.spawn_checked(async move |run| {
            // The well-behaved client may write once before the deletion.
            let revision = revision_of(&before) + if is_compacted { 3 } else { 0 };
            let later = async |delay, request| {
                sleep(delay).await;
                drop(run.call(run.client.clone(), request).await);
            };
            let write = || later(100 * MS, Request::Put(put("t".into(), 0)));
            let compaction = Request::Compact(pb::CompactionRequest { revision, physical: false });
            tokio::join!(biased; write(), write(), later(200 * MS, compaction));
            Ok(())
        });
        self.expect(Request::DeleteRange(deletion("t"))).await?;
        let began = self.world.now();
        let mut received = SortedSet::new();
        while (received.len() as u64) < events {
            let response: pb::WatchResponse = stream.receive().await.map_err(broken)?;
            ensure(!response.canceled, "fairness", || "a watcher whose client reads promptly is canceled".into())?;
            let are_new = response.events.into_iter().all(|event| event.kv.is_some_and(|kv| received.insert(kv.key)));
            ensure(are_new, "backlog", || "a deletion is delivered twice".into())?;
            let is_in_time = self.world.now() - began <= self.slowed(events * WORK_PER_EVENT_MAX * cpu::WATCH_WORK);
            ensure(is_in_time, "backlog", || {
                "the events of a deletion take time in proportion to the watchers".into()
            })?;
        }
        Ok(())
    }

    /// Deletes and compacts most of the memory under a `prev_kv` watcher that does not read.
    ///
    /// - `alarm-exit`: as much can be written again.
    pub(super) async fn stalled_watcher(&self) -> Kept {
        let (count, value_bytes) = (self.pick(0, 70, 80), 16 << 10);
        self.fill((0..count).map(|key| format!("old/{key}")), value_bytes, 2).await?;
        let connection = self.clients.connect_with_window(self.machine, 0, &self.clients.tls, Some(16 << 10)).await;
        let mut client = connection.ok_or(("goodput", "the member accepts no client".into()))?.client;
        let options = WatchOptions::new().with_prefix().with_prev_key();
        let options = if self.pick(1, 0, 1) == 0 { options } else { options.with_fragment() };
        let _stalled = client.watch("old/", Some(options)).await.map_err(|error| ("refusals", finding!("{error}")))?;
        sleep(SECOND).await;
        self.expect(Request::DeleteRange(deletion("old"))).await?;
        sleep(SECOND).await;
        self.compact(true).await?;
        self.put_patiently((0..count).map(|key| format!("new/{key}")), value_bytes, 0, 75 * SECOND).await
    }
}
