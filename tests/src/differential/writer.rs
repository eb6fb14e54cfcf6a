//! Sends the unary calls of a differential run to a single cluster, as a load.

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;

use super::generate::Generator;
use super::server::{Member, ServerError};
use super::step::Step;
use super::world::World;

/// The position in the requests of one seed.
#[derive(Debug)]
pub struct Writer {
    generator: Generator,
    world: World,
}

impl Writer {
    /// Creates the writer for an empty cluster.
    pub fn new(seed: u64) -> Writer {
        Writer { generator: Generator::new(seed), world: World::new() }
    }

    /// Sends the next `count` requests to the member at `url`. `before_compaction` gets the cluster's revision.
    ///
    /// # Errors
    /// Fails if the member cannot be reached. Errors of single requests are part of the load.
    pub async fn send(&mut self, url: &str, count: u64, before_compaction: impl Fn(i64)) -> Result<(), ServerError> {
        let mut member = Member::connect(url.into()).await?;
        let zero = Bytes::from_static(b"\0");
        let all = pb::RangeRequest { key: zero.clone(), range_end: zero, ..Default::default() };
        if let Ok(Response::Range(found)) = member.send(Request::Range(all)).await {
            self.world.live = found.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        }
        for _ in 0..count {
            let Step::Call(request) = self.generator.next(&self.world) else { continue };
            if matches!(request, Request::Compact(_)) {
                before_compaction(self.world.head);
            }
            let answer = member.send(request.clone()).await;
            self.world.learn(&request, &answer);
        }
        Ok(())
    }
}
