//! Finds a client that keeps renewing a lease after a keepalive has reported its expiry. It presumably still acts as
//! the holder of that lease's keys.

use detcd_core::api::Response;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::sorted::{SortedMap, SortedSet};

use super::{Call, Served, names};

/// How long keepalives that were already sent may still arrive.
pub(crate) const REACT_WITHIN: Nanos = 500 * MS;

#[derive(Default)]
pub(super) struct ExpiredHolders {
    /// When a keepalive first reported the expiry of each lease.
    reported_at: SortedMap<i64, Nanos>,
    warned: SortedSet<i64>,
}

impl ExpiredHolders {
    /// Notes a fault that may have held up keepalives, or the replies to them.
    pub fn restart_clocks(&mut self) {
        self.reported_at.clear();
    }

    pub fn complete(&mut self, now: Nanos, call: &Call, served: &Served) -> Option<String> {
        let Response::LeaseKeepAlive(renewal) = call.response()? else { return None };
        if renewal.ttl > 0 {
            self.reported_at.remove(&renewal.id);
            return None;
        }
        let expired = served.leases.expired.iter().rfind(|it| it.id == renewal.id && it.key().is_some())?;
        let reported_at = *self.reported_at.entry(renewal.id).or_insert(now);
        (reported_at + REACT_WITHIN <= call.at && self.warned.insert(renewal.id)).then(|| {
            format!(
                "expired holder: {} was renewed at {}, although a keepalive had reported its expiry at {}",
                names::lease(expired),
                names::seconds(call.at),
                names::seconds(reported_at)
            )
        })
    }
}
