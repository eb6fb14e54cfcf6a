//! The part of the `work` checker that bounds memory: small requests must not take the store far beyond its quota.
//!
//! The limit on uncommitted data bounds the growth that requests carry themselves. A put with `ignore_value` carries
//! nothing, and stores a value again. Every other value of the workload is unique, so such puts show in the history of
//! revisions. Those in flight when the quota is reached may add at most the quota (contract, section 1.5 NOSPACE).

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::LogIndex;

use crate::check::{Checker, Interest, Violation};
use crate::history::HistoryEvent;
use crate::observe::{Observation, Observed};

/// Checks how much is stored again after the largest quota of any member has been reached.
#[derive(Debug, Default)]
pub(super) struct QuotaBound {
    quota_bytes: u64,
    values: BTreeMap<Bytes, Bytes>,
    applied: LogIndex,
    /// The size of the values that were stored again since the store was last below the quota.
    kept_bytes: u64,
}

impl QuotaBound {
    pub fn new(quota_bytes: u64) -> QuotaBound {
        QuotaBound { quota_bytes, ..QuotaBound::default() }
    }

    /// Returns the size of the values that `events` store again.
    fn count_kept(&mut self, events: &[Event]) -> u64 {
        let written = events.iter().flat_map(|event| &event.kv);
        let kept =
            written.filter(|kv| self.values.insert(kv.key.clone(), kv.value.clone()).as_ref() == Some(&kv.value));
        kept.map(|kv| kv.value.len() as u64).sum()
    }
}

impl Checker for QuotaBound {
    fn name(&self) -> &'static str {
        "work"
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::HISTORY)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Stepped { view, .. } if view.applied() > self.applied => {
                self.applied = view.applied();
                if view.logical_bytes().0.unsigned_abs() < self.quota_bytes {
                    self.kept_bytes = 0;
                }
            }
            Observation::History(HistoryEvent::Revision { revision, events }) => {
                let (before, more) = (self.kept_bytes, self.count_kept(events));
                self.kept_bytes += more;
                if more > 0 && before > self.quota_bytes {
                    let quota = self.quota_bytes;
                    let detail = format!(
                        "revision {revision} stores values again, after {before} such bytes beyond a quota of {quota}"
                    );
                    return Err(Violation::safety(self.name(), seen.at, detail));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
