//! Checks what `LeaseRevoke` and `LeaseTimeToLive` responses imply about the keys attached to a lease.

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{LeaseTimeToLiveResponse, PutRequest, TxnRequest};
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
        let is_unknown = response.ttl == -1 && response.granted_ttl == 0;
        if asked && !is_unknown && self.store.dialect.has(Difference::LeaseKeysHaveNoRevision) {
            return self.check_keys_of_any_revision(response);
        }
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

    /// Checks that each key is listed once, and that some request has attached it. A deposed leader may lack any.
    fn check_keys_of_any_revision(&self, response: &LeaseTimeToLiveResponse) -> Result<(), Finding> {
        let mut listed = SortedSet::new();
        for key in &response.keys {
            if !listed.insert(key) {
                return Err(finding!("it has the key {} twice", show(key)).about(key));
            }
            if !self.attachments.contains(&(response.id, key.clone())) {
                return Err(finding!("it has the key {}, which no request has attached", show(key)).about(key));
            }
        }
        Ok(())
    }

    /// Records the keys that a request may attach to leases, if time-to-live responses have no revision.
    pub(super) fn record_attachments(&mut self, request: &Request) {
        if !self.store.dialect.has(Difference::LeaseKeysHaveNoRevision) {
            return;
        }
        match request {
            Request::Put(put) => self.record_put(put),
            Request::Txn(txn) => self.record_txn(txn),
            _ => {}
        }
    }

    fn record_put(&mut self, put: &PutRequest) {
        if put.lease != 0 {
            self.attachments.insert((put.lease, put.key.clone()));
        }
    }

    fn record_txn(&mut self, txn: &TxnRequest) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestPut(put)) => self.record_put(put),
                Some(Op::RequestTxn(nested)) => self.record_txn(nested),
                _ => {}
            }
        }
    }

    /// Returns the keys that are attached to `lease` at a retained revision.
    fn keys_of(&self, lease: i64, revision: Revision) -> SortedSet<&Bytes> {
        let since = (revision + 1..=self.store.head()).flat_map(|revision| self.store.events(revision));
        let touched = since.filter_map(|event| event.kv.as_ref()).map(|kv| &kv.key);
        let attached = self.store.attached(lease).into_iter().flatten().chain(touched);
        attached.filter(|key| self.store.at(key, revision).is_some_and(|kv| kv.lease == lease)).collect()
    }
}
