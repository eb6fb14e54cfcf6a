//! Matches the auth changes that members report with the calls that arrive at members (contract, section 2).
//!
//! Each applied change has a call of its own that did not fail, and names that call's user or none. Each acknowledged
//! call has an applied change.

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::etcdserverpb::{AuthChange, InternalRaftRequest};
use detcd_core::types::CallId;
use prost::Message as _;

use crate::check::model::Causes;
use crate::check::responses::entry_of;
use crate::check::{Finding, Source};
use crate::machine::MachineId;
use crate::sorted::{SortedMap, SortedSet};

#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The calls and the callers of each encoded change.
    requested: SortedMap<Vec<u8>, (Causes, Vec<Caller>)>,
    pending: SortedMap<(MachineId, CallId), Vec<u8>>,
    /// The names that each token has had.
    users: SortedSet<(Bytes, String)>,
}

fn encode(change: &AuthChange) -> Vec<u8> {
    InternalRaftRequest { auth: Some(change.clone()), ..Default::default() }.encode_to_vec()
}

impl Changes {
    pub fn called(&mut self, call: (MachineId, CallId), caller: &Caller, request: &Request) {
        // A call of an earlier incarnation may have had this ID.
        self.pending.remove(&call);
        if !request.is_write() || matches!(request, Request::Put(_) | Request::Txn(_) | Request::DeleteRange(_)) {
            return;
        }
        let Some(change) = entry_of(request, caller).and_then(|entry| entry.auth) else { return };
        let (causes, callers) = self.requested.entry(encode(&change)).or_default();
        causes.invoked();
        callers.push(caller.clone());
        self.pending.insert(call, encode(&change));
    }

    pub fn answered(&mut self, call: (MachineId, CallId), error: Option<Status>) -> Result<(), Finding> {
        let Some(change) = self.pending.remove(&call) else { return Ok(()) };
        let Some((causes, _)) = self.requested.get_mut(&change) else { return Ok(()) };
        match error {
            None if !causes.acknowledged() => {
                return Err(finding!("{} acknowledges an auth change without an entry", call.0));
            }
            Some(error) if crate::history::says_nothing_was_done(error) && !causes.denied() => {
                return Err(
                    finding!("{} fails an auth change with \"{error}\"", call.0).but(Source::Model, "it was applied")
                );
            }
            _ => {}
        }
        if *causes == Causes::default() {
            self.requested.remove(&change);
        }
        Ok(())
    }

    pub fn record_token(&mut self, token: &Bytes, user: &str) {
        self.users.insert((token.clone(), user.into()));
    }

    /// Records an applied change that names `user`, and returns whether a call explains it.
    pub fn apply(&mut self, change: &AuthChange, user: &str) -> bool {
        let Some((causes, callers)) = self.requested.get_mut(&encode(change)) else { return false };
        let is_user = |caller: &Caller| match caller {
            Caller::User { name, .. } => **name == *user,
            Caller::Token(token) => self.users.contains(&(token.clone(), user.into())),
            _ => false,
        };
        (user.is_empty() || callers.iter().any(is_user)) && causes.apply()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::M1;

    #[test]
    fn a_change_needs_a_call_of_its_user_that_does_not_fail() {
        let (mut changes, change) = (Changes::default(), AuthChange::RoleAdd(Default::default()));
        changes.called((M1, CallId(1)), &Caller::certified("app"), &Request::RoleAdd(Default::default()));
        assert!(!changes.apply(&change, "root") && changes.apply(&change, "app") && !changes.apply(&change, "app"));
        assert!(changes.answered((M1, CallId(1)), Some(Status::PermissionDenied)).is_err());
    }
}
