//! Builds the state of a restored cluster.

use std::sync::Arc;

use super::SnapshotHeader;
use super::load::Progress;
use crate::config::NodeConfig;
use crate::log::SnapshotMeta;
use crate::state_machine::alarm::Alarms;
use crate::state_machine::lease::Leases;
use crate::state_machine::members::Members;
use crate::state_machine::mvcc::{Mvcc, ReadAt};
use crate::state_machine::record::{Contents, Record};
use crate::state_machine::store::{Settled, Store};
use crate::state_machine::{Auth, Compressor, StateMachine};
use crate::types::{LeaseId, LogIndex};

/// Builds a state from leases and records, with the validation that loading a snapshot does.
pub(crate) struct Assembly<'a> {
    progress: Progress,
    config: &'a NodeConfig,
    compressor: Option<Compressor>,
}

impl<'a> Assembly<'a> {
    /// Starts the state of the cluster in `config`, at the log position `meta`. Values are compressed as they are
    /// added, like on a running member with that configuration.
    pub(crate) fn begin(config: &'a NodeConfig, meta: SnapshotMeta, mvcc: Mvcc, auth: Auth) -> Assembly<'a> {
        let cluster_id = config.cluster_id;
        let store = Store {
            cluster_id,
            settled: Settled::default(),
            applied: meta.index,
            mvcc,
            leases: Leases::default(),
            alarms: Alarms::default(),
            members: Members::founded_by(&config.members),
            auth: Arc::new(auth),
            ..Store::default()
        };
        let header = SnapshotHeader { cluster_id, meta };
        let compresses = !config.holds_version && config.compresses_at(config.version);
        let compressor = compresses.then(|| Compressor::new(config.compress_value_bytes_min));
        Assembly { progress: Progress::new(header, store), config, compressor }
    }

    /// Adds a lease; leases must come in ID order. Returns `None` if it is invalid.
    pub(crate) fn lease(&mut self, id: i64, ttl_s: i64, remaining_s: i64) -> Option<()> {
        self.progress.lease(LeaseId(id), ttl_s, remaining_s, LogIndex(0))
    }

    /// Adds a record; records must come in revision order. Returns `None` if it is invalid.
    pub(crate) fn record(&mut self, record: &Contents<'_>) -> Option<()> {
        self.progress.record(record, None)?;
        if let Some(compressor) = &mut self.compressor {
            let store = &mut self.progress.store;
            compressor.run(store, store.mvcc.history.unexamined_bytes().saturating_sub(self.config.compress_hot_bytes));
        }
        Some(())
    }

    /// Returns the store so far, to move its values out of memory.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.progress.store
    }

    /// Returns the current versions of the keys that are attached to a lease that does not exist, oldest first.
    pub(crate) fn dangling(&self) -> Vec<Record> {
        if self.progress.dangling == 0 {
            return Vec::new();
        }
        let Store { mvcc, leases, .. } = &self.progress.store;
        let is_dangling = |record: &&Record| {
            record.lease() != 0
                && leases.get(LeaseId(record.lease())).is_none()
                && mvcc.get(record.key(), ReadAt::Latest).is_some_and(|newest| newest.at() == record.at())
        };
        mvcc.records_after(None).filter(is_dangling).cloned().collect()
    }

    /// Returns the state, or `None` if a key is attached to a lease that does not exist.
    pub(crate) fn finish(self) -> Option<StateMachine> {
        (self.progress.dangling == 0).then(|| StateMachine::from_store(self.progress.store))
    }
}
