//! Applies changes to users, roles and tokens. A change that fails has no effect.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;

use super::{Auth, ROOT, Role, Token, Tokens, User};
use crate::contract::{Response, Status};
use crate::key_range::KeyRange;
use crate::proto::authpb::Permission;
use crate::proto::etcdserverpb::{self as pb, AuthChange};
use crate::types::LogIndex;

impl Auth {
    /// Applies the change in the entry at `index` on behalf of `user`, who is already authorized. The response has no
    /// header.
    pub(crate) fn change(&mut self, change: &AuthChange, user: &str, index: LogIndex) -> Result<Response, Status> {
        fn answer<M: Default>(done: Result<(), Status>, response: fn(M) -> Response) -> Result<Response, Status> {
            done.map(|()| response(M::default()))
        }
        match change {
            AuthChange::Enable(_) => answer(self.enable(), Response::AuthEnable),
            AuthChange::Disable(_) => {
                self.disable();
                answer(Ok(()), Response::AuthDisable)
            }
            AuthChange::UserAdd(request) => answer(self.add_user(request), Response::UserAdd),
            AuthChange::UserDelete(request) => answer(self.delete_user(&request.name), Response::UserDelete),
            AuthChange::UserChangePassword(request) => answer(self.set_password(request), Response::UserChangePassword),
            AuthChange::UserGrantRole(request) => answer(self.grant_role(request), Response::UserGrantRole),
            AuthChange::UserRevokeRole(request) => answer(self.revoke_role(request), Response::UserRevokeRole),
            AuthChange::RoleAdd(request) => answer(self.add_role(&request.name), Response::RoleAdd),
            AuthChange::RoleDelete(request) => answer(self.delete_role(&request.role), Response::RoleDelete),
            AuthChange::RoleGrantPermission(request) => answer(self.grant(request), Response::RoleGrantPermission),
            AuthChange::RoleRevokePermission(request) => answer(self.revoke(request), Response::RoleRevokePermission),
            AuthChange::Login(request) => answer(self.log_in(user, &request.token_hash, index), Response::Login),
            AuthChange::Tokens(upkeep) => {
                self.tokens.keep_up(upkeep, index);
                // No client waits for this entry, so the response is a placeholder.
                answer(Ok(()), Response::Login)
            }
        }
    }

    /// Enables authentication. As in etcd, this does not change the auth revision.
    fn enable(&mut self) -> Result<(), Status> {
        if !self.user(ROOT).ok_or(Status::RootUserMissing)?.is_root() {
            return Err(Status::RootRoleMissing);
        }
        self.is_enabled = true;
        Ok(())
    }

    fn disable(&mut self) {
        if std::mem::take(&mut self.is_enabled) {
            self.tokens = Tokens::default();
            self.changes += 1;
        }
    }

    /// Rejects a change that would remove root's access while authentication is enabled.
    fn protect(&self, is_about_root: bool) -> Result<(), Status> {
        if self.is_enabled && is_about_root { Err(Status::InvalidAuthManagement) } else { Ok(()) }
    }

    fn add_user(&mut self, request: &pb::AuthUserAddRequest) -> Result<(), Status> {
        if request.name.is_empty() {
            return Err(Status::UserEmpty);
        }
        if self.user(&request.name).is_some() {
            return Err(Status::UserExists);
        }
        let has_password = !request.options.unwrap_or_default().no_password;
        let password_hash = has_password.then(|| hash_in(&request.hashed_password)).transpose()?;
        self.changes += 1;
        let name = request.name.as_str().into();
        self.set_user(User { name, password_hash, roles: Vec::new(), since: self.revision() });
        Ok(())
    }

    fn delete_user(&mut self, name: &str) -> Result<(), Status> {
        self.protect(name == ROOT)?;
        let user = self.users.remove(name).ok_or(Status::UserNotFound)?;
        self.sum.take(&user.counted());
        self.tokens.end_those_of(name);
        self.changes += 1;
        Ok(())
    }

    /// Changes a user's password and revokes the user's tokens. A user created without a password stays without one.
    fn set_password(&mut self, request: &pb::AuthUserChangePasswordRequest) -> Result<(), Status> {
        let user = self.user(&request.name).ok_or(Status::UserNotFound)?.clone();
        let password_hash = user.password_hash.map(|_| hash_in(&request.hashed_password)).transpose()?;
        self.changes += 1;
        self.set_user(User { password_hash, since: self.revision(), ..user });
        self.tokens.end_those_of(&request.name);
        Ok(())
    }

    /// Grants a role to a user. The root role can be granted without having been added.
    fn grant_role(&mut self, request: &pb::AuthUserGrantRoleRequest) -> Result<(), Status> {
        let mut user = self.user(&request.user).ok_or(Status::UserNotFound)?.clone();
        if request.role != ROOT {
            self.role(&request.role)?;
        }
        if let Err(position) = user.roles.binary_search(&request.role) {
            user.roles.insert(position, request.role.clone());
            self.set_user(user);
            self.changes += 1;
        }
        Ok(())
    }

    fn revoke_role(&mut self, request: &pb::AuthUserRevokeRoleRequest) -> Result<(), Status> {
        self.protect(request.name == ROOT && request.role == ROOT)?;
        let user = self.user(&request.name).ok_or(Status::UserNotFound)?;
        if !user.has_role(&request.role) {
            return Err(Status::RoleNotGranted);
        }
        self.set_user(user.without(&request.role));
        self.changes += 1;
        Ok(())
    }

    fn add_role(&mut self, name: &str) -> Result<(), Status> {
        if name.is_empty() {
            return Err(Status::RoleEmpty);
        }
        if self.role(name).is_ok() {
            return Err(Status::RoleExists);
        }
        self.set_role(Role::new(name.into(), Vec::new()));
        self.changes += 1;
        Ok(())
    }

    /// Deletes a role and revokes it from all users, so that a later role with the same name grants them nothing.
    fn delete_role(&mut self, name: &str) -> Result<(), Status> {
        self.protect(name == ROOT)?;
        self.remove_role(name).ok_or(Status::RoleNotFound)?;
        for user in self.users.clone().values().filter(|user| user.has_role(name)) {
            self.set_user(user.without(name));
        }
        self.changes += 1;
        Ok(())
    }

    /// Grants a permission to a role, replacing any permission on the same key range.
    fn grant(&mut self, request: &pb::AuthRoleGrantPermissionRequest) -> Result<(), Status> {
        let Permission { perm_type, key, range_end } = request.perm.as_ref().ok_or(Status::PermissionNotGiven)?;
        if key.is_empty() || KeyRange::new(key, range_end).is_empty() {
            return Err(Status::InvalidAuthManagement);
        }
        let role = self.role(&request.name)?;
        let mut permissions = role.permissions.clone();
        let is_on_them = |one: &Permission| one.key == key && one.range_end == range_end;
        let position = permissions.iter().position(is_on_them).unwrap_or(permissions.len());
        permissions.retain(|one| !is_on_them(one));
        // Copy the keys, so that they do not pin the buffer of the log entry.
        let (key, range_end) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end));
        permissions.insert(position, Permission { perm_type: *perm_type, key, range_end });
        self.set_role(Role::new(Arc::clone(&role.name), permissions));
        self.changes += 1;
        Ok(())
    }

    fn revoke(&mut self, request: &pb::AuthRoleRevokePermissionRequest) -> Result<(), Status> {
        let role = self.role(&request.role)?;
        let mut permissions = role.permissions.clone();
        permissions.retain(|one| one.key != request.key || one.range_end != request.range_end);
        if permissions.len() == role.permissions.len() {
            return Err(Status::PermissionNotGranted);
        }
        self.set_role(Role::new(Arc::clone(&role.name), permissions));
        self.changes += 1;
        Ok(())
    }

    fn log_in(&mut self, name: &str, token_hash: &[u8], index: LogIndex) -> Result<(), Status> {
        if !self.is_enabled {
            return Err(Status::AuthNotEnabled);
        }
        let user = self.user(name).filter(|user| user.password_hash.is_some()).ok_or(Status::AuthFailed)?;
        self.tokens.set(Token { hash: Bytes::copy_from_slice(token_hash), user: Arc::clone(&user.name), used: index });
        Ok(())
    }
}

/// Decodes the base64 password hash of a request. The error is the one that etcd returns.
fn hash_in(base64: &str) -> Result<Bytes, Status> {
    BASE64_STANDARD.decode(base64).map(Bytes::from).map_err(|_| Status::NoPasswordUser)
}
