//! `--auth-passwords-dir`: keeps the declared users as their files say, and enables authentication.
//!
//! Members see a change of a mounted file at different times, so only the leader acts. While authentication is off,
//! every member does: in a rolling update, the leader may be the last to get the flag.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::Role;
use detcd_core::accounts::{Account, Found, NewPassword};
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::NodeId;

use super::passwords::Passwords;
use crate::config::accounts::{AccountsConfig, read_password};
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
        while self.calls.status().phase.takes_part() {
            if self.is_responsible() {
                let errors = self.apply_all().await;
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
    /// permissions.
    async fn apply_all(&mut self) -> Vec<String> {
        let mut errors = Vec::new();
        let config = self.config.clone();
        let users = self.calls.host().spawn_blocking(move || config.read_users()).await;
        let has_users = users.is_ok();
        let users = users.map_err(|error| errors.push(error)).unwrap_or_default();
        for account in users.into_iter().chain([Account::root()]) {
            let path = self.config.passwords.join(&account.name);
            let password = self.calls.host().spawn_blocking(move || read_password(&path)).await;
            let password = password.map_err(|error| errors.push(error)).ok();
            let may_enable = account == Account::root() && password.is_some() && has_users;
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
        let changes = account.changes(&Found { roles: user.map(|user| user.roles), permissions }, password);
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
