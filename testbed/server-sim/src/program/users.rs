//! The users of a program's cluster.

use std::rc::Rc;

use detcd_core::api::Status;
use etcd_client::{Client, Error, Permission};

use crate::clients::{Clients, status_of};
use crate::host::world::{MS, SECOND, sleep, within};
use crate::settings::User;

/// Returns `users` with root first, which is added if there are others. Its password is then `root`.
pub(crate) fn with_root(users: &[User]) -> Vec<User> {
    let (mut roots, others): (Vec<_>, Vec<_>) = users.iter().cloned().partition(|user| user.name == "root");
    roots.extend((roots.is_empty() && !others.is_empty()).then(|| "root:root".parse().expect("a user")));
    [roots, others].concat()
}

/// Creates the users, each with a role of its name, and enables authentication. It retries until that has succeeded.
pub(super) async fn enable_auth(operator: &Rc<Clients>) {
    let world = operator.world();
    let attempt = async || {
        let mut client = operator.connect(world.leader()?, 0).await?.client;
        for user in &world.settings.users {
            add(&mut client, user).await.ok()?;
        }
        client.auth_enable().await.ok()
    };
    while !world.settings.users.is_empty() && within(5 * SECOND, attempt()).await.flatten().is_none() {
        sleep(20 * MS).await;
    }
}

async fn add(client: &mut Client, User { name, password, prefix }: &User) -> Result<(), Error> {
    let unless_it_exists = |error: Error| match status_of(&error) {
        Some(Status::UserExists | Status::RoleExists) => Ok(()),
        _ => Err(error),
    };
    client.user_add(name, password, None).await.map(drop).or_else(unless_it_exists)?;
    client.role_add(name).await.map(drop).or_else(unless_it_exists)?;
    let keys = Permission::read_write(prefix.as_str());
    client
        .role_grant_permission(name, if prefix.is_empty() { keys.with_all_keys() } else { keys.with_prefix() })
        .await?;
    client.user_grant_role(name, name).await.map(drop)
}
