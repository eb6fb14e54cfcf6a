//! Finds a client that keeps renewing a lease after a keepalive has reported its expiry. It presumably still acts as
//! the holder of that lease's keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::api::Response;
use detcd_core::proto::mvccpb::Event;
use detcd_sim::history::{MS, Nanos, Outcome};

use super::{Call, kvs};

/// How long keepalives that were already sent may still arrive.
pub(crate) const REACT_WITHIN: Nanos = 500 * MS;

#[derive(Default)]
pub(super) struct ExpiredHolders {
    /// For each lease that has had keys, the first of them, and when a keepalive first reported its expiry.
    leases: BTreeMap<i64, (Bytes, Option<Nanos>)>,
}

impl ExpiredHolders {
    pub fn apply(&mut self, events: &[Event]) {
        kvs(events)
            .filter(|kv| kv.lease != 0)
            .for_each(|kv| _ = self.leases.entry(kv.lease).or_insert((kv.key.clone(), None)));
    }

    /// Notes a fault that may have held up keepalives, or the replies to them.
    pub fn restart_clocks(&mut self) {
        self.leases.values_mut().for_each(|(_, reported_at)| *reported_at = None);
    }

    pub fn complete(&mut self, now: Nanos, call: &Call, outcome: &Outcome) -> Option<String> {
        let Outcome::Ok(Response::LeaseKeepAlive(renewal)) = outcome else { return None };
        let (_, reported_at) = self.leases.get_mut(&renewal.id)?;
        *reported_at = (renewal.ttl <= 0).then(|| reported_at.unwrap_or(now));
        reported_at.filter(|at| at + REACT_WITHIN <= call.at)?;
        let (op, id, (key, _)) = (call.op.0, renewal.id, self.leases.remove(&renewal.id)?);
        Some(format!(
            "expired holder: operation {op} renews lease {id:x}, although an earlier keepalive reported that it has \
             expired; {} is no longer held",
            key.escape_ascii()
        ))
    }
}
