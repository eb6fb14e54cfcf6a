//! `--auth-passwords-dir`: keeps the declared users as their files say, and enables authentication.
//!
//! Members see a change of a mounted file at different times, so only the leader acts. While authentication is off,
//! every member does: in a rolling update, the leader may be the last to get the flag. A new leader whose files may be
//! older than its predecessor's waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::accounts::{Account, DECLARED, Found, Freshness, NewPassword, ROOT};
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::NodeId;
use detcd_core::{Readiness, Role};

use super::passwords::Passwords;
use crate::config::accounts::{AccountsConfig, Declared};
use crate::driver::calls::Calls;
use crate::logging::{Repeated, audit};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The task that applies the declared users.
pub(crate) struct DeclaredUsers {
    config: AccountsConfig,
    calls: Arc<Calls>,
    passwords: Passwords,
    /// For each user, the password and the hash that are known to match, so that bcrypt runs only after a change.
    verified: BTreeMap<String, (String, Bytes)>,
    /// Each account and password that needed no change, with the auth revision at that time.
    settled: BTreeMap<String, (Account, Option<String>, u64)>,
}

impl DeclaredUsers {
    pub fn new(config: AccountsConfig, calls: Arc<Calls>, bcrypt_cost: u32) -> DeclaredUsers {
        let passwords = Passwords::new(calls.host().clone(), bcrypt_cost);
        DeclaredUsers { config, calls, passwords, verified: BTreeMap::new(), settled: BTreeMap::new() }
    }

    pub async fn run(mut self) {
        let mut warning = Repeated::default();
        let mut freshness = Freshness::doubtful(self.calls.host().now());
        let mut was_waiting = false;
        // The files as of the last poll, and as of the last poll at which the member was ready.
        let mut previous = None;
        let mut polled = None;
        while self.calls.status().phase.takes_part() {
            let config = self.config.clone();
            let files = self.calls.host().spawn_blocking(move || config.read()).await;
            let is_steady = previous.replace(files.clone()).as_ref() == Some(&files);
            let status = self.calls.status();
            let now = self.calls.host().now();
            let is_ready = status.readiness == Readiness::Ready;
            let polled = polled.get_or_insert_with(|| files.clone());
            if is_ready && (self.calls.awaits_auth() || self.calls.view().members().count() == 1) {
                freshness = Freshness::default();
            } else if is_ready {
                let leads_in = (status.role == Role::Leader).then_some(status.term);
                let have_changed = std::mem::replace(polled, files.clone()) != files;
                freshness.poll(self.calls.view().auth().revision(), leads_in, have_changed, now);
            }
            let is_responsible = self.is_responsible();
            let is_waiting = is_responsible && freshness.is_doubtful(now);
            if is_ready && !std::mem::replace(&mut was_waiting, is_waiting) && is_waiting {
                tracing::info!(
                    "another leader may have had newer files of declared users; \
                     applying these once they change, or within two minutes"
                );
            }
            if is_responsible && !is_waiting {
                let errors = self.apply_all(files, is_steady).await;
                let error = (!errors.is_empty()).then(|| errors.join("; "));
                if let Some(error) = warning.due(error, self.calls.host().now()) {
                    tracing::warn!(error, "cannot apply the declared users yet");
                }
            }
            self.calls.host().sleep(POLL_INTERVAL).await;
        }
    }

    fn is_responsible(&self) -> bool {
        let status = self.calls.status();
        status.role == Role::Leader || status.leader != NodeId(0) && self.calls.awaits_auth()
    }

    /// Returns the errors. A user whose password is missing does not keep the others out, and still loses revoked
    /// permissions. Users are deleted only if the files are steady, because one may be half written.
    async fn apply_all(&mut self, Declared { accounts, list }: Declared, is_steady: bool) -> Vec<String> {
        let mut errors = Vec::from_iter(list.clone().err());
        if list == Ok(true) && is_steady {
            let listed = accounts.iter().map(|(_, account)| account.name.as_str()).collect();
            errors.extend(self.delete_others(listed).await.err().map(|status| status.message().into()));
        }
        for (password, account) in accounts {
            let password = password.map_err(|error| errors.push(error)).ok();
            let may_enable = account == Account::root() && password.is_some() && list.is_ok();
            if let Err(status) = self.apply(&account, password).await {
                errors.push(format!("{}: {}", account.name, status.message()));
                // The first clients must find their users, so a passing failure delays them.
                if !matches!(status, Status::PasswordTooLong | Status::NoPasswordUser) {
                    return errors;
                }
            } else if may_enable && self.calls.awaits_auth() {
                let enabled = self.change(Request::AuthEnable(pb::AuthEnableRequest {})).await;
                errors.extend(enabled.err().map(|status| status.message().into()));
            }
        }
        errors
    }

    /// Deletes the users that an earlier users file has declared, and that are not `listed`. Their roles stay, because
    /// other users may have them.
    async fn delete_others(&self, listed: BTreeSet<&str>) -> Result<(), Status> {
        let others: Vec<String> = {
            let view = self.calls.view();
            view.auth()
                .users_with(DECLARED)
                .filter(|name| !listed.contains(&name[..]))
                .map(|it| it.to_string())
                .collect()
        };
        for name in others {
            self.change(Request::UserDelete(pb::AuthUserDeleteRequest { name })).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, account: &Account, password: Option<String>) -> Result<(), Status> {
        let state = (account.clone(), password.clone(), self.calls.view().auth().revision());
        if self.settled.get(&account.name) == Some(&state) {
            return Ok(());
        }
        // This read is linearizable, so the view after it is current.
        let request = Request::RoleGet(pb::AuthRoleGetRequest { role: account.name.clone() });
        let permissions = match self.calls.call(Caller::Member, request).await {
            Ok(Response::RoleGet(role)) => Some(role.perm),
            Ok(_) | Err(Status::RoleNotFound) => None,
            Err(status) => return Err(status),
        };
        let user = self.calls.view().auth().user(&account.name).cloned();
        let hash = user.as_ref().map(|user| user.password_hash.clone());
        let new_hash = match (hash, password) {
            (_, None) => Ok(None),
            (Some(None), _) => Err(Status::NoPasswordUser),
            (Some(Some(hash)), Some(password)) if self.matches(&account.name, &password, &hash).await? => Ok(None),
            (_, Some(password)) => self.passwords.hash(None, password).await.map(Some),
        };
        let password = new_hash.clone().ok().flatten().map(NewPassword::Hashed);
        let is_marked = user.as_ref().is_some_and(|user| user.roles.iter().any(|role| role == DECLARED));
        let needs_mark = account.name != ROOT && !is_marked && (user.is_some() || password.is_some());
        let mut changes = account.changes(&Found { roles: user.map(|user| user.roles), permissions }, password);
        if needs_mark {
            let (user, role) = (account.name.clone(), String::from(DECLARED));
            let add_role = Request::RoleAdd(pb::AuthRoleAddRequest { name: role.clone() });
            changes.extend((!self.calls.view().auth().has_role(DECLARED)).then_some(add_role));
            changes.push(Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }));
        }
        if changes.is_empty() && new_hash.is_ok() {
            self.settled.insert(account.name.clone(), state);
        }
        for request in changes {
            self.change(request).await?;
        }
        new_hash.map(drop)
    }

    async fn matches(&mut self, name: &str, password: &str, hash: &Bytes) -> Result<bool, Status> {
        let pair = (password.to_string(), hash.clone());
        let is_known = self.verified.get(name) == Some(&pair);
        let matches = is_known || self.passwords.verify(None, name, pair.0.clone().into(), Some(hash.clone())).await?;
        if matches {
            self.verified.insert(name.into(), pair);
        }
        Ok(matches)
    }

    /// Makes a change, unless another member has made it or has taken over.
    async fn change(&self, request: Request) -> Result<(), Status> {
        if !self.is_responsible() {
            return if self.calls.awaits_auth() { Err(Status::NoLeader) } else { Ok(()) };
        }
        let call = request.name();
        let what = audit::change(&request);
        match self.calls.call(Caller::Member, request).await {
            Ok(_) => tracing::info!(from = "--auth-passwords-dir", call, what, "audit: changed"),
            Err(Status::UserExists | Status::RoleExists) => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }
}
