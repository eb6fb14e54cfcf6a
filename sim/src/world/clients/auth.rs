//! The credentials that clients send, and the tokens that they obtain by logging in.

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};

use super::ClientSide;
use super::call_state::Open;
use crate::history::Outcome;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::prng::{nth, permille};
use crate::workload::{Boundaries, OpKind, PlannedOp, users};
use crate::world::run::Run;

impl Run<'_> {
    /// Returns the credentials for probes and locks, which must work whatever the roles are.
    pub fn operator(&self) -> Caller {
        if self.plan.users.is_some() { users::root() } else { Caller::Nobody }
    }
}

impl ClientSide<'_, '_> {
    /// Draws the credentials for a planned operation.
    pub(in crate::world) fn caller_of(&self, op: &PlannedOp) -> Caller {
        let Some(users) = &self.run.plan.users else { return Caller::Nobody };
        users.caller(op, self.run.reference.auth.revision(), &self.clients.tokens)
    }

    /// Returns the store of the first running member.
    fn any_view(&self) -> Option<StoreView> {
        self.cluster.machines().find_map(|machine| Some(self.cluster[machine].process.node.as_ref()?.view()))
    }

    /// Often returns, for an operation on a lease, a user who may write one of the keys at which the lease is aimed.
    /// Its other keys then decide whether the operation is permitted.
    pub(in crate::world) fn lease_user(&self, op: &PlannedOp, boundaries: Boundaries<'_>) -> Option<Caller> {
        let draw = nth(op.draw, 901);
        let users = self.run.plan.users.as_ref().filter(|_| permille(draw, 500))?;
        let (OpKind::LeaseAttach { lease } | OpKind::LeaseKeepAlive { lease } | OpKind::LeaseRevoke { lease }) =
            op.kind
        else {
            return None;
        };
        let key = boundaries.permission(lease.cast_unsigned())?.key.clone();
        let put = Request::Put(PutRequest { key, ..Default::default() });
        let view = self.any_view()?;
        let mut callers = (0..4).map(|n| users.certified(nth(draw, n)));
        callers.find(|caller| view.permits(caller, &put).is_ok())
    }

    /// Models a user who has lost a permission and tries other members. Sometimes returns a lagging member, and a user
    /// and a key for which that member still has a read permission that the newest state lacks.
    pub(in crate::world) fn stale_permission(&self, draw: u64) -> Option<(MachineId, Caller, Bytes)> {
        let users = self.run.plan.users.as_ref().filter(|_| permille(draw, 700))?;
        let view_on = |machine| Some((machine, self.cluster[machine].process.node.as_ref()?.view()));
        let views: Vec<_> = self.cluster.machines().filter_map(view_on).collect();
        let (_, newest) = views.iter().max_by_key(|(_, view)| view.applied())?;
        let standing = |view: &StoreView| (view.auth().is_enabled(), view.auth().revision());
        let mut lagging = views.iter().filter(|(_, view)| standing(view) != standing(newest));
        lagging.find_map(|(machine, view)| {
            (0..30).find_map(|n| {
                let (caller, key) = users.reader(nth(draw, n), &self.run.plan.workload);
                let read = Request::Range(RangeRequest { key: key.clone(), ..Default::default() });
                let is_stale = view.permits(&caller, &read).is_ok() && newest.permits(&caller, &read).is_err();
                is_stale.then_some((*machine, caller, key))
            })
        })
    }

    /// Sometimes returns a user, and a watch of which that user may read the first key but not the whole range.
    pub(in crate::world) fn partly_permitted_watch(&self, draw: u64) -> Option<(Caller, WatchCreateRequest)> {
        let users = self.run.plan.users.as_ref().filter(|_| permille(draw, 200))?;
        let view = self.any_view()?;
        (0..30).find_map(|n| {
            let (caller, key) = users.reader(nth(draw, n), &self.run.plan.workload);
            let may_read = |range_end| {
                let read = Request::Range(RangeRequest { key: key.clone(), range_end, ..Default::default() });
                view.permits(&caller, &read).is_ok()
            };
            let range_end = Bytes::from_static(b"\0");
            let is_partial = may_read(Bytes::new()) && !may_read(range_end.clone());
            is_partial.then(|| (caller, WatchCreateRequest { key, range_end, ..Default::default() }))
        })
    }

    /// Keeps the token that a login may have created, or the permission that was granted, for all clients.
    pub(in crate::world) fn learn_as_user(&mut self, open: &Open, outcome: &Outcome) {
        match (&open.request, outcome) {
            (_, Outcome::Failed(Status::PermissionDenied)) => self.run.mark(Mark::PermissionDenied),
            (_, Outcome::Failed(Status::AuthOldRevision)) => self.run.mark(Mark::CallerStale),
            (Request::Login(login), Outcome::Ok(_) | Outcome::Unknown) => {
                self.clients.tokens.push(login.token_hash.clone())
            }
            (Request::RoleGrantPermission(grant), Outcome::Ok(_)) => {
                self.clients.permissions.extend(grant.perm.clone())
            }
            (_, Outcome::Ok(_)) if self.run.reference.auth.is_enabled() && open.caller != users::root() => {
                self.run.mark(Mark::UserLetIn);
            }
            _ => {}
        }
    }
}
