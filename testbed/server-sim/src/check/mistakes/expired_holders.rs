//! Finds a client that keeps renewing a lease after keepalives have reported its expiry. No renewal can succeed then.

use detcd_core::api::Response;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::sorted::{SortedMap, SortedSet};

use super::{Call, Served, names};

/// How long keepalives that were already sent may still arrive.
pub(crate) const REACT_WITHIN: Nanos = 500 * MS;

#[derive(Default)]
pub(super) struct ExpiredHolders {
    /// When keepalives have reported the expiry of each lease. Only the first two are kept.
    reports: SortedMap<i64, Vec<Nanos>>,
    warned: SortedSet<i64>,
}

impl ExpiredHolders {
    /// Judges a call that has ended. A report from before `lag_until` may not have reached the program.
    pub fn complete(&mut self, now: Nanos, call: &Call, served: &Served, lag_until: Nanos) -> Option<String> {
        let Response::LeaseKeepAlive(renewal) = call.response()? else { return None };
        if renewal.ttl > 0 {
            self.reports.remove(&renewal.id);
            return None;
        }
        let expired = served.leases.expired.iter().rfind(|it| it.id == renewal.id && it.key().is_some())?;
        let reports = self.reports.entry(renewal.id).or_default();
        reports.retain(|at| *at > lag_until);
        // A client that was paused may send one more keepalive before it reads the first report.
        let [first, second] = reports[..] else {
            reports.push(now);
            return None;
        };
        (second + REACT_WITHIN <= call.at && self.warned.insert(renewal.id)).then(|| {
            format!(
                "expired holder: {} was renewed at {}, although keepalives had reported its expiry since {}",
                names::lease(expired),
                served.zero.time(call.at),
                served.zero.time(first)
            )
        })
    }
}
