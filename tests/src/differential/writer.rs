//! Sends the unary calls of a differential run to a single cluster, as a load.

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};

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
            let Step::Call(mut request) = self.generator.next(&self.world) else { continue };
            match &mut request {
                Request::Range(_) => continue,
                Request::Txn(txn) => simplify_reads(txn),
                Request::Compact(_) => before_compaction(self.world.head),
                _ => {}
            }
            let answer = member.send(request.clone()).await;
            self.world.learn(&request, &answer);
        }
        Ok(())
    }
}

/// The members of etcd 3.5 and 3.6 differ after a transaction that reads a revision which they lack (etcd#18667).
/// 3.5 also panics at an unknown sort target.
fn simplify_reads(txn: &mut pb::TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Op::RequestRange(range)) => {
                range.revision = 0;
                range.sort_target = 0;
            }
            Some(Op::RequestTxn(nested)) => simplify_reads(nested),
            _ => {}
        }
    }
}
