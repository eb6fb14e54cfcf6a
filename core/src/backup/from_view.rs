//! Restores a member's state, or an earlier revision in its history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::restore::{REGRANTED_TTL_S, RestoreError, RestoreWarning, Restored, Revisions, beginning, mvcc_scalars};
use super::value_files::{may_restore_to_files, spool_restored, unreadable_values};
use crate::config::NodeConfig;
use crate::key_range::KeyRange;
use crate::snapshot::Assembly;
use crate::state_machine::auth::{Auth, Role, User};
use crate::state_machine::members::Members;
use crate::state_machine::mvcc::{Mvcc, ReadAt};
use crate::state_machine::store::Store;
use crate::state_machine::{Compressor, Contents, LeaseTime, Position, Record, StateMachine, StoreView, Unreadable};
use crate::types::{LeaseId, LogIndex, Revision};

const INVALID: RestoreError = RestoreError::Damaged("invalid state");

/// How many records are copied before their originals are released.
const RECORDS_PER_RELEASE: usize = 32;

/// Builds the initial state for the cluster in `config` from a member's state, such as [`inspect`](super::inspect())
/// finds. The result is that of restoring a backup of `view`.
///
/// # Errors
/// Fails if the bumped revision is out of range.
pub fn restore_view(view: &StoreView, config: &NodeConfig, revisions: Revisions) -> Result<StateMachine, RestoreError> {
    restore_revision(view, view.revision(), config, revisions).map(|restored| restored.state)
}

/// Like [`restore_view`], with the keys as they were at `revision`.
///
/// # Errors
/// Also fails if `view` has compacted that revision, or has not reached it.
pub fn restore_revision(
    view: &StoreView,
    revision: Revision,
    config: &NodeConfig,
    revisions: Revisions,
) -> Result<Restored, RestoreError> {
    restore_revision_from(view.clone(), revision, config, revisions)
}

/// Like [`restore_revision`]. If nothing else holds the records of `view`, they are freed as they are copied.
///
/// # Errors
/// Fails like [`restore_revision`].
pub fn restore_revision_from(
    view: StoreView,
    revision: Revision,
    config: &NodeConfig,
    revisions: Revisions,
) -> Result<Restored, RestoreError> {
    if !(view.compacted()..=view.revision()).contains(&revision) {
        return Err(RestoreError::Damaged("revision out of range"));
    } else if view.is_seeding() {
        return Err(RestoreError::Damaged("the standby was seeding again; restore its former data"));
    }
    let (source, is_rewound) = (&view.store.mvcc, revision < view.revision());
    let finished = if view.is_sweeping() { -1 } else { source.compacted() };
    let (newest, compacted, sweep_next) = mvcc_scalars(revision, (finished, source.compacted()), revisions)?;
    let compresses = !config.holds_version && config.compresses_at(config.version);
    let may_keep_forms =
        (compresses || !source.history.has_compressed()) && (may_restore_to_files(config) || !view.has_value_files());
    let auth = restored_auth(view.auth(), revisions).ok_or(INVALID)?;
    if !is_rewound && may_keep_forms {
        let mut mvcc = source.clone();
        mvcc.set_scalars(newest, compacted, sweep_next);
        let mut state = sharing_records(&view, mvcc, auth, config)?;
        drop(view);
        if compresses {
            let cold_bytes = state.as_view().unexamined_bytes().saturating_sub(config.compress_hot_bytes);
            state.compress(&mut Compressor::new(config.compress_value_bytes_min), cold_bytes);
        }
        spool_restored(config, state.store_mut())?;
        return Ok(Restored { state, warnings: Vec::new() });
    }
    copy_records(view, revision, config, Mvcc::with_scalars(newest, compacted, sweep_next), auth, &|_| true)
}

/// Like [`restore_revision_from`], for a state with damaged values. The result has no history, and lacks the keys whose
/// value at `revision` is damaged. Also returns those values.
///
/// # Errors
/// Fails like [`restore_revision`].
pub fn rescue(
    view: StoreView,
    revision: Revision,
    config: &NodeConfig,
    revisions: Revisions,
) -> Result<(Restored, Vec<Unreadable>), RestoreError> {
    if !(view.compacted()..=view.revision()).contains(&revision) {
        return Err(RestoreError::Damaged("revision out of range"));
    }
    let mut kept = BTreeSet::new();
    visit_keys(&view, revision, |record| _ = kept.insert(record.at()));
    let lost = unreadable_values(&view).filter(|value| kept.remove(&value.at)).map(|value| *value).collect();
    let (newest, compacted, sweep_next) = mvcc_scalars(revision, (revision, revision), revisions)?;
    let mvcc = Mvcc::with_scalars(newest, compacted, sweep_next);
    let auth = restored_auth(view.auth(), revisions).ok_or(INVALID)?;
    Ok((copy_records(view, revision, config, mvcc, auth, &|at| kept.contains(&at))?, lost))
}

/// Calls `visit` with the record of each key that exists at `revision`.
fn visit_keys(view: &StoreView, revision: Revision, mut visit: impl FnMut(&Record)) {
    let zero = Bytes::from_static(b"\0");
    view.store.mvcc.visit(&KeyRange::new(&zero, &zero), ReadAt::Revision(revision), |record| {
        visit(record);
        true
    });
}

/// Builds the new cluster's state in the empty `mvcc`, from the records up to `revision` for which `is_kept` holds.
fn copy_records(
    mut view: StoreView,
    revision: Revision,
    config: &NodeConfig,
    mvcc: Mvcc,
    auth: Auth,
    is_kept: &dyn Fn(Position) -> bool,
) -> Result<Restored, RestoreError> {
    let mut leases: BTreeMap<LeaseId, LeaseTime> = view.leases_after(None).collect();
    let known = leases.len();
    visit_keys(&view, revision, |record| {
        if record.lease() != 0 {
            leases.entry(LeaseId(record.lease())).or_insert(LeaseTime { ttl_s: REGRANTED_TTL_S, remaining_s: 0 });
        }
    });
    let mut assembly = Assembly::begin(config, beginning(config), mvcc, auth);
    for (LeaseId(id), time) in &leases {
        assembly.lease(*id, time.ttl_s, time.remaining_s).ok_or(INVALID)?;
    }
    let mut after = None;
    loop {
        let records = view.store.mvcc.records_after(after).take_while(|record| record.at().revision <= revision);
        let mut last = None;
        for record in records.take(RECORDS_PER_RELEASE) {
            last = Some(record.at());
            if !is_kept(record.at()) {
                continue;
            }
            let value = record.try_value().map_err(|value| RestoreError::Disk(format!("cannot read {value}")))?;
            assembly.record(&Contents { value: &value, ..record.stored_contents() }).ok_or(INVALID)?;
            spool_restored(config, assembly.store_mut())?;
        }
        let Some(last) = last else { break };
        view.release_through(last);
        after = Some(last);
    }
    let is_rewound = revision < view.revision();
    let warning = is_rewound.then(|| RestoreWarning::Rewound { from: view.revision(), leases: leases.len() - known });
    Ok(Restored { state: assembly.finish().ok_or(INVALID)?, warnings: warning.into_iter().collect() })
}

/// Builds the new cluster's state around `mvcc`, so that the records are not in memory twice.
fn sharing_records(
    view: &StoreView,
    mvcc: Mvcc,
    auth: Auth,
    config: &NodeConfig,
) -> Result<StateMachine, RestoreError> {
    let (cluster_id, applied, members) =
        (config.cluster_id, beginning(config).index, Members::founded_by(&config.members));
    let mut store = Store { cluster_id, applied, mvcc, members, auth: Arc::new(auth), ..Store::default() };
    for (id, lease) in view.store.leases.after(None) {
        store.leases.grant(id, lease.ttl_s, LogIndex(0)).or(Err(INVALID))?;
        store.leases.checkpoint(id, lease.remaining_s, LogIndex(0));
        lease.keys.iter().for_each(|key| store.leases.attach(key, 0, id.0));
    }
    Ok(StateMachine::from_store(store))
}

/// Copies the users and roles. Tokens are left out, because they refer to the old log.
fn restored_auth(source: &Auth, revisions: Revisions) -> Option<Auth> {
    if !source.is_used() {
        return Some(Auth::default());
    }
    let revision = source.revision().max(2);
    let mut auth = Auth::with_scalars(source.is_enabled(), revision)?;
    for role in source.roles_after(None) {
        auth.set_role(Role::decode(&role.encode())?);
    }
    for user in source.users_after(None) {
        auth.set_user(User::decode(&user.encode(), revision)?);
    }
    auth.bump(revisions.bump);
    Some(auth)
}
