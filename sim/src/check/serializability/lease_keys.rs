//! Checks what `LeaseRevoke` and `LeaseTimeToLive` responses imply about the keys attached to a lease.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::LeaseTimeToLiveResponse;
use detcd_core::types::Revision;

use super::Serializability;
use crate::check::dialect::Difference;
use crate::check::model::show;
use crate::check::{Excuse, Finding, Source};
use crate::sorted::SortedSet;

impl Serializability {
    /// Checks that no key is attached to a revoked lease. The revocation does not claim its header revision, because a
    /// deletion just before it may have had the same events.
    pub(super) fn check_revocation(&mut self, lease: i64, header: Revision) -> Result<(), Finding> {
        if header < self.store.floor() {
            self.excuses.count(Excuse::StateForgotten);
            return Ok(());
        }
        match self.keys_of(lease, header).first() {
            Some(key) => Err(finding!("at revision {header} the lease still has key {}", show(key)).about(key)),
            None => Ok(()),
        }
    }

    /// Checks that a time-to-live response has the lease's keys at its header revision, in any order, if they were
    /// requested. An unknown lease has none (contract, section 1.3 TimeToLive).
    pub(super) fn check_keys(
        &mut self,
        asked: bool,
        response: &LeaseTimeToLiveResponse,
        header: Revision,
    ) -> Result<(), Finding> {
        if header < self.store.floor() {
            self.excuses.count(Excuse::StateForgotten);
            return Ok(());
        }
        if asked && self.store.dialect.has(Difference::LeaseKeysHaveNoRevision) {
            return Ok(());
        }
        let is_unknown = response.ttl == -1 && response.granted_ttl == 0;
        let keys = if asked && !is_unknown { self.keys_of(response.id, header) } else { SortedSet::new() };
        let got: SortedSet<&Bytes> = response.keys.iter().collect();
        if got == keys && got.len() == response.keys.len() {
            return Ok(());
        }
        let list = |keys: &mut dyn Iterator<Item = &Bytes>| keys.map(|key| show(key)).collect::<Vec<_>>().join(" ");
        let got = list(&mut response.keys.iter());
        let wanted = list(&mut keys.iter().copied());
        Err(finding!("at revision {header} it has the keys [{got}]").instead_of(Source::Model, format!("[{wanted}]")))
    }

    /// Returns the keys that are attached to `lease` at a retained revision.
    fn keys_of(&self, lease: i64, revision: Revision) -> SortedSet<&Bytes> {
        let since = (revision + 1..=self.store.head()).flat_map(|revision| self.store.events(revision));
        let touched = since.filter_map(|event| event.kv.as_ref()).map(|kv| &kv.key);
        let attached = self.store.attached(lease).into_iter().flatten().chain(touched);
        attached.filter(|key| self.store.at(key, revision).is_some_and(|kv| kv.lease == lease)).collect()
    }
}
