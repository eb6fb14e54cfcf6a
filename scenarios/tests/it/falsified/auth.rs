//! Users, permissions and tokens (contract, section 1.6).

use detcd_core::Note;
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_sim::history::Outcome;

use super::claim::{Applied, Claim, Part, Step, Table, only, set};
use super::facts::{Facts, Operation, execute};

pub const PARTS: &[Part] = &[credentials, permissions, changes];

const USERS: &str = "
nodes = 1
phases = { faults_ms = 6000 }
users = { users = 2, roles = 1, edits_per_minute = 600, logins_per_minute = 300, guests_permille = 900 }
workload = { ops_per_second = 120, mix = { get = 20, put = 2, compact = 2, lease = 1, watch = 1, others = 0 } }
";

/// Users and roles change while most requests are in flight. A step applies one entry, so their order is known.
const EDITS: &str = "
nodes = 1
phases = { faults_ms = 8000 }
disk = { sync_us = 20000 }
knobs = { apply_step_bytes = 1 }
users = { users = 1, roles = 1, edits_per_minute = 6000, guests_permille = 1000 }
workload = { clients = 20, ops_per_second = 100, mix = { delete = 1, others = 0 } }
";

fn is_token(caller: &Caller) -> bool {
    matches!(caller, Caller::Token(_))
}

fn is_jwt(caller: &Caller) -> bool {
    matches!(caller, Caller::User { auth_revision, .. } if *auth_revision != u64::MAX)
}

/// Returns whether the caller has the certificate of a user other than root.
fn is_certified(caller: &Caller) -> bool {
    matches!(caller, Caller::User { name, auth_revision: u64::MAX } if &**name != "root")
}

/// Applies if auth is enabled, and no entry was applied during the read.
fn only_settled_read(facts: &Facts, op: &Operation) -> Applied {
    only(
        matches!(op.request, Request::Range(_))
            && op.view.auth().is_enabled()
            && op.view.applied() == facts.view.applied(),
    )
}

impl Claim<'_> {
    fn refuse_read(self, error: Status, is_caller: fn(&Caller) -> bool) {
        self.fail(error, move |facts, op| only_settled_read(facts, op).and(only(is_caller(&op.caller))));
    }

    fn serve_read(self, error: Status, is_caller: fn(&Caller) -> bool) {
        self.succeed(error, move |facts, op| {
            only_settled_read(facts, op).and(only(is_caller(&op.caller)))?;
            execute(&facts.view, &op.request)
        });
    }
}

fn credentials(table: &mut Table) {
    table.select("permissions", USERS);
    table.forbids("1.6 Enable", "A read without a user succeeds.").serve_read(Status::UserEmpty, |_| true);
    let rules = "1.6 Simple tokens; 2 Unauthenticated";
    table.requires(rules, "A valid token is refused.").refuse_read(Status::InvalidAuthToken, is_token);
    table.forbids(rules, "A token that has ended is accepted.").serve_read(
        Status::InvalidAuthToken,
        |caller| matches!(caller, Caller::Token(hash) if !hash.is_empty() && hash != "forged"),
    );
    table.requires("1.6 jwt", "A current token is refused as stale.").refuse_read(Status::AuthOldRevision, is_jwt);
    table.forbids("1.6 jwt", "A stale token reads a key that its user may read.").succeed(
        Status::AuthOldRevision,
        |facts, op| {
            only_settled_read(facts, op)?;
            let Caller::User { name, .. } = &op.caller else { return None };
            facts.view.permits(&Caller::certified(name), &op.request).ok()?;
            execute(&facts.view, &op.request)
        },
    );
    let rule = "1.6 --client-cert-auth";
    table.requires(rule, "A common name is not taken for the user.").refuse_read(Status::UserEmpty, is_certified);
    table.forbids(rule, "A common name that is no user reads a key.").succeed(Status::PermissionDenied, |facts, op| {
        only_settled_read(facts, op)?;
        let Caller::User { name, .. } = &op.caller else { return None };
        only(is_certified(&op.caller) && facts.view.auth().user(name).is_none())?;
        execute(&facts.view, &op.request)
    });
}

fn permissions(table: &mut Table) {
    table.select("permissions", USERS);
    let denied = Status::PermissionDenied;
    let rules = "1.6 Permissions; 2 PermissionDenied";
    table.requires(rules, "A user is denied a key that its role may read.").refuse_read(denied, is_certified);
    table.forbids(rules, "A user reads a key that its roles do not cover.").serve_read(denied, is_token);
    table.requires("1.6 Root-only calls", "A user other than root is denied a lease.").fail(denied, |_, op| {
        only(matches!(op.request, Request::LeaseGrant(_)) && is_certified(&op.caller) && op.view.auth().is_enabled())
    });
    table.forbids("1.6 Root-only calls", "A user other than root compacts.").succeed(denied, |_, op| {
        matches!(op.request, Request::Compact(_)).then(|| Response::Compact(Default::default()))
    });
    let rule = "1.2 Permissions of a watcher";
    table.requires(rule, "A permitted watcher is denied.").watched(|facts, _, response| {
        only(response.created && !response.canceled && facts.view.auth().is_enabled())?;
        response.canceled = true;
        set(&mut response.cancel_reason, Status::PermissionDenied.long_form())
    });
    table.forbids(rule, "A watcher without the permission is created.").watched(|_, _, response| {
        // At the first revisions, auth may not have been enabled yet.
        only(response.cancel_reason == Status::PermissionDenied.long_form() && response.header?.revision > 4)?;
        response.canceled = false;
        set(&mut response.cancel_reason, String::new())
    });
    let rule = "1.6 Open watchers";
    table.requires(rule, "An open watcher is canceled, although it may read its keys.").watched(|_, _, response| {
        only(!response.events.is_empty())?;
        response.events.clear();
        response.canceled = true;
        set(&mut response.cancel_reason, Status::PermissionDenied.long_form())
    });
}

/// Replaces the result of the only auth change that a step applies.
fn replace_refusal(step: &mut Step<'_>, from: Option<Status>, to: Option<Status>) -> Applied {
    let mut refusals = step.notes.iter_mut().filter_map(|note| match note {
        Note::Judged { refusal, .. } => Some(refusal),
        _ => None,
    });
    let refusal = refusals.next()?;
    only(*refusal == from && refusals.next().is_none())?;
    set(refusal, to)
}

fn changes(table: &mut Table) {
    table.select("permissions", EDITS);
    table.requires("0 AuthStatus", "AuthStatus needs a valid token.").fail(Status::InvalidAuthToken, |facts, op| {
        only(matches!(op.request, Request::AuthStatus(_)) && is_token(&facts.view.auth().identify(&op.caller)))
    });
    table.requires("1.6 Enable", "AuthEnable fails although root has its role.").step(|facts, step| {
        only(step.view.auth().is_enabled() && !facts.view.auth().is_enabled())?;
        replace_refusal(step, None, Some(Status::RootRoleMissing))
    });
    let rule = "1.6 Protection of root";
    table.requires(rule, "Another user is protected from deletion like root.").step(|facts, step| {
        only(facts.view.auth().user("u0").is_some() && step.view.auth().user("u0").is_none())?;
        replace_refusal(step, None, Some(Status::InvalidAuthManagement))
    });
    table.forbids(rule, "The user or the role root is removed while auth is enabled.").step(|facts, step| {
        // A permission with an empty range has the same error.
        only(!facts.calls.values().any(|call| matches!(call.request, Request::RoleGrantPermission(_))))?;
        replace_refusal(step, Some(Status::InvalidAuthManagement), None)
    });
    let rule = "1.6 Time of the check";
    table.requires(rule, "A write is refused by the state in which it arrived.").outcome(|facts, op, outcome| {
        only(matches!(outcome, Outcome::Ok(Response::DeleteRange(_))) && !is_token(&op.caller))?;
        facts.view.permits(&op.caller, &op.request).ok()?;
        set(outcome, Outcome::Failed(op.view.permits(&op.caller, &op.request).err()?))
    });
    table.forbids(rule, "A write is authorized only when it arrives.").succeed(Status::AuthOldRevision, |_, op| {
        only(matches!(op.request, Request::DeleteRange(_)) && is_jwt(&op.caller))?;
        op.view.permits(&op.caller, &op.request).ok()?;
        Some(Response::DeleteRange(Default::default()))
    });
}
