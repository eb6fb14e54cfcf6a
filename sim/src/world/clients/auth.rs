//! The credentials that clients send, and the tokens that they obtain by logging in.

use detcd_core::api::{Caller, Request, Status};

use super::ClientSide;
use super::call_state::Open;
use crate::history::Outcome;
use crate::mark::Mark;
use crate::workload::{PlannedOp, users};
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

    /// An operation has ended. A token is known to all clients from now on, if it may be one.
    pub(in crate::world) fn learn_as_user(&mut self, open: &Open, outcome: &Outcome) {
        match (&open.request, outcome) {
            (_, Outcome::Failed(Status::PermissionDenied)) => self.run.mark(Mark::PermissionDenied),
            (_, Outcome::Failed(Status::AuthOldRevision)) => self.run.mark(Mark::CallerStale),
            (Request::Login(login), Outcome::Ok(_) | Outcome::Unknown) => {
                self.clients.tokens.push(login.token_hash.clone())
            }
            (_, Outcome::Ok(_)) if self.run.reference.auth.is_enabled() && open.caller != users::root() => {
                self.run.mark(Mark::UserLetIn);
            }
            _ => {}
        }
    }
}
