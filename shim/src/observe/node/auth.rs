//! Logs the changes to users and roles that a member applies, with etcd's messages. The audit log, on the member that
//! received the request, says who asked.

use bytes::Bytes;
use detcd_core::log::EntryKind;
use detcd_core::proto::etcdserverpb::AuthChange;
use detcd_core::state_machine::Command;

use crate::logging::audit::short;
use crate::logging::limited;

/// Logs the auth change in an accepted entry, if it has one.
pub(super) fn log_change(entry: &Bytes) {
    let Ok(command) = Command::decode(EntryKind::Normal, entry) else { return };
    let (message, user, role) = match command.auth_change() {
        Some(AuthChange::Enable(_)) => ("enabled authentication", None, None),
        Some(AuthChange::Disable(_)) => ("disabled authentication", None, None),
        Some(AuthChange::UserAdd(change)) => ("added a user", Some(&change.name), None),
        Some(AuthChange::UserDelete(change)) => ("deleted a user", Some(&change.name), None),
        Some(AuthChange::UserChangePassword(change)) => ("changed a password of a user", Some(&change.name), None),
        Some(AuthChange::UserGrantRole(change)) => ("granted a role to a user", Some(&change.user), Some(&change.role)),
        Some(AuthChange::UserRevokeRole(change)) => {
            ("revoked a role from a user", Some(&change.name), Some(&change.role))
        }
        Some(AuthChange::RoleAdd(change)) => ("created a role", None, Some(&change.name)),
        Some(AuthChange::RoleDelete(change)) => ("deleted a role", None, Some(&change.role)),
        Some(AuthChange::RoleGrantPermission(change)) => {
            ("granted/updated a permission to a user", None, Some(&change.name))
        }
        Some(AuthChange::RoleRevokePermission(change)) => ("revoked a permission on range", None, Some(&change.role)),
        Some(AuthChange::Login(_) | AuthChange::Tokens(_)) | None => return,
    };
    let (user, role) = (user.map(|name| short(name)), role.map(|name| short(name)));
    limited!(20, info, "user-name" = user, "role-name" = role, "{message}");
}
