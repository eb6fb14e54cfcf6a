//! The `work` checker: the work of a step and the memory of the store are bounded.
//!
//! * A step deletes at most two slices of keys, and scans at most twice the limit. It stops once it has reached the
//!   slice or the limit, and its last entry may do as much again.
//! * No more keys vanish from a store than its member has reported as deleted for those entries.
//! * Small requests do not take the store far beyond its quota. The limit on uncommitted data bounds the growth that
//!   requests carry themselves. A put with `ignore_value` carries nothing, and stores a value again. Every other value
//!   of the workload is unique, so such puts show in the history of revisions. Those in flight when the quota is
//!   reached may add at most the quota (contract, section 1.5 NOSPACE).

// `work` forbids: 1.1 Scans; 1.5 NOSPACE

use bytes::Bytes;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::LogIndex;
use detcd_core::{NodeConfig, Note};

use super::cluster_model::ClusterModel;
use super::{CheckConfig, Detail, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Violation};
use crate::history::HistoryEvent;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{Observation, Observed};
use crate::sorted::SortedMap;

const NAME: &str = "work";

/// Checks the work of each step, and the growth of the store beyond its quota.
pub(super) type Work = Standalone<WorkCheck>;

#[derive(Debug)]
pub(super) struct WorkCheck {
    /// An upper bound on the number of keys that exist at the same time.
    keys_max: u64,
    quota: Option<QuotaBound>,
    /// The number of keys in each store, and of those that slices of the next entry have deleted.
    keys: PerMachine<(u64, u64)>,
}

impl FromConfig for WorkCheck {
    fn new(config: &CheckConfig) -> WorkCheck {
        let quota = config.simulation.quota_bytes.map(|quota_bytes| QuotaBound { quota_bytes, ..Default::default() });
        let keys = PerMachine::new(config.members.count(), |_| (0, 0));
        WorkCheck { keys_max: config.simulation.keys_max, quota, keys }
    }
}

impl WorkCheck {
    /// Checks the reported deletions of a step after which the store has `keys`.
    fn check_deletions(&mut self, machine: MachineId, notes: &[Note], keys: u64) -> Result<(), Finding> {
        let ((mut before, mut sliced), mut deleted) = (self.keys[machine], 0);
        for note in notes {
            match note {
                Note::Deleted { keys } => sliced += keys,
                Note::Applied { .. } => deleted += std::mem::take(&mut sliced),
                Note::Installed { .. } => (before, sliced) = (0, 0),
                _ => {}
            }
        }
        self.keys[machine] = (keys, sliced);
        if before > keys + deleted {
            return Err(finding!("lost {} keys in one step", before - keys)
                .but(Source::State, format!("reports {deleted} as deleted")));
        }
        Ok(())
    }

    fn check_step(&self, config: &NodeConfig, notes: &[Note]) -> Result<(), Finding> {
        let (mut scanned_keys, mut deleted_keys) = (0, 0);
        for note in notes {
            match note {
                Note::Scanned { keys } => scanned_keys += keys,
                Note::Deleted { keys } => deleted_keys += keys,
                _ => {}
            }
        }
        let slice_keys = config.apply_slice_keys;
        if deleted_keys > 0 && deleted_keys >= slice_keys.saturating_mul(2) {
            return Err(finding!("deleted {deleted_keys} keys in one step, with slices of {slice_keys}"));
        }
        let keys_max = config.scan_keys_max.max(self.keys_max).saturating_mul(2);
        if scanned_keys > keys_max {
            return Err(finding!("scanned {scanned_keys} keys in one step")
                .but(Source::Settings, format!("the limit is {keys_max}")));
        }
        Ok(())
    }
}

/// Checks how much is stored again after the largest quota of any member has been reached.
#[derive(Debug, Default)]
struct QuotaBound {
    quota_bytes: u64,
    values: SortedMap<Bytes, Bytes>,
    applied: LogIndex,
    /// The size of the values that were stored again since the store was last below the quota.
    kept_bytes: u64,
}

impl QuotaBound {
    /// Returns the size of the values that `events` store again.
    fn count_kept(&mut self, events: &[Event]) -> u64 {
        let written = events.iter().flat_map(|event| &event.kv);
        let kept =
            written.filter(|kv| self.values.insert(kv.key.clone(), kv.value.clone()).as_ref() == Some(&kv.value));
        kept.map(|kv| kv.value.len() as u64).sum()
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
                    let finding = finding!(
                        "revision {revision} stores values again, after {before} such bytes beyond a quota of {quota}"
                    )
                    .about_revision(revision);
                    return Err(finding.safety(NAME, seen.at));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl ModelChecker for WorkCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        if self.quota.is_some() { Interest::STATES.with(&[Detail::Revision]) } else { Interest::STATES }
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        if let Observation::Opened { machine } = seen.what {
            self.keys[machine] = (0, 0);
        } else if let Observation::Stepped { machine, notes, view, .. } = seen.what
            && let Some(config) = &cluster[machine].config
        {
            if view.is_unloaded() {
                self.keys[machine] = (0, 0);
            }
            let checked = self.check_step(config, notes.with_rare());
            let checked = checked.and_then(|()| self.check_deletions(machine, notes.all(), view.key_count()));
            checked.map_err(|what| what.by(machine).liveness(NAME, seen.at))?;
        }
        self.quota.as_mut().map_or(Ok(()), |quota| quota.observe(seen))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::{ClusterId, NodeId};

    use super::*;
    use crate::check::observations::judge;
    use crate::machine::M1;

    #[test]
    fn keys_do_not_vanish_without_a_report() {
        let applied = || Note::Applied { index: LogIndex(1), term: Default::default(), state: Default::default() };
        for (reported, is_allowed) in [(2, true), (1, false)] {
            let mut work = Work::new(&CheckConfig::new(1));
            assert_eq!(work.checker.check_deletions(M1, &[Note::Deleted { keys: reported }], 5), Ok(()));
            assert_eq!(work.checker.check_deletions(M1, &[applied()], 3).is_ok(), is_allowed);
        }
    }

    #[test]
    fn a_step_may_exceed_its_slice_or_its_limit_only_by_its_last_entry() {
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let passes = |notes: &[Note]| {
            judge(Work::new(&CheckConfig::new(1)), |run| _ = run.recover(M1, &[1]).notes(M1, notes)).is_ok()
        };
        let (deleted, scanned) = (|keys| Note::Deleted { keys }, |keys| Note::Scanned { keys });
        let (slice, limit) = (config.apply_slice_keys, config.scan_keys_max);
        assert!(passes(&[deleted(slice - 1), deleted(slice)]) && !passes(&[deleted(slice), deleted(slice)]));
        assert!(passes(&[scanned(limit), scanned(limit)]) && !passes(&[scanned(limit), scanned(limit + 1)]));
    }
}
