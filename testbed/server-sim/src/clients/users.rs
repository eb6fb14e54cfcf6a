//! Enables auth, edits users and roles, and checks that tokens admit only whom they should (`admission`).

use std::rc::Rc;

use detcd_core::api::Status;
use detcd_sim::check::ViolationKind;
use detcd_sim::prng::{below, nth, permille};
use etcd_client::{Client, Error, Permission};
use futures_util::future::{join, join_all};

use super::{Clients, errors};
use crate::flags::token_ttl_s;
use crate::host::world::{MS, SECOND, sleep, within};

/// The user who may read the keys with this prefix, and nothing else.
pub(crate) const GUEST: &str = "guest";
/// How often a client logs in while its password is being changed.
const LOGINS_MAX: u32 = 8;

pub(crate) fn root() -> (String, String) {
    ("root".into(), "root's password".into())
}

/// Creates root and the guest, and enables auth. It repeats each step until that has succeeded.
pub(crate) async fn enable_auth(clients: Rc<Clients>) {
    let mut step = 0;
    for attempt in (0..).take_while(|_| !clients.has_finished.get()) {
        if let Some(mut connection) = clients.connect(clients.member(nth(0, attempt)), 0).await {
            while let Some(result) = within(clients.timeout(), set_up(&mut connection.client, step)).await {
                let is_done = |status| matches!(status, Status::UserExists | Status::RoleExists);
                match result {
                    Ok(false) => return clients.world().mark("server: auth was enabled"),
                    Err(error) if !errors::status_of(&error).is_some_and(is_done) => break,
                    _ => step += 1,
                }
            }
        }
        sleep(200 * MS).await;
    }
}

/// Performs one step of the setup. Returns false if there is none left.
async fn set_up(client: &mut Client, step: u32) -> Result<bool, Error> {
    let (root, password) = root();
    match step {
        0 => _ = client.user_add(root, password, None).await?,
        1 => _ = client.role_add(root).await?,
        2 => _ = client.user_grant_role(&root, &root).await?,
        3 => _ = client.user_add(GUEST, GUEST, None).await?,
        4 => _ = client.role_add(GUEST).await?,
        5 => _ = client.role_grant_permission(GUEST, Permission::read(GUEST).with_prefix()).await?,
        6 => _ = client.user_grant_role(GUEST, GUEST).await?,
        7 => _ = client.auth_enable().await?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Changes or reads another user or role. A change invalidates all JWTs.
pub(super) async fn edit(clients: Rc<Clients>, draw: u64) {
    let users = clients.world().plan.users.as_ref().expect("the run has users");
    let (user, role) =
        (format!("u{}", below(nth(draw, 0), users.users)), format!("r{}", below(nth(draw, 1), users.roles)));
    let Some(connection) = clients.connect(clients.member(nth(draw, 2)), 0).await else { return };
    let mut client = connection.client;
    let edit = async {
        match below(nth(draw, 3), 12) {
            0 | 1 => client.user_add(&user, &user, None).await.map(drop),
            2 => client.role_add(role).await.map(drop),
            3 => client.user_grant_role(user, role).await.map(drop),
            4 => client.user_revoke_role(user, role).await.map(drop),
            5 => client.role_grant_permission(role, Permission::read_write("k").with_prefix()).await.map(drop),
            6 => client.role_revoke_permission(role, "k", None).await.map(drop),
            7 => client.user_change_password(user, "new").await.map(drop),
            8 => client.user_delete(user).await.map(drop),
            9 => client.role_delete(role).await.map(drop),
            10 => client.user_list().await.and(client.user_get(user).await).map(drop),
            _ => client.role_list().await.and(client.role_get(role).await).map(drop),
        }
    };
    within(clients.timeout(), edit).await;
}

/// Logs in, and tries what must be refused.
pub(super) async fn visit(clients: Rc<Clients>, draw: u64) {
    let served = match permille(nth(draw, 3), 400) {
        true => race_password_change(&clients, draw).await,
        false => trespass(&clients, draw).await,
    };
    if let Some(served) = served {
        clients.world().fail(ViolationKind::Safety, "admission", format!("a member served {served}"));
    }
}

/// Returns the request that a member should have refused, if there is one.
async fn trespass(clients: &Clients, draw: u64) -> Option<&'static str> {
    let (machine, timeout) = (clients.member(nth(draw, 0)), clients.timeout());
    let mut client = clients.connect_anonymously(machine, 0, &clients.tls).await?.client;
    let mut log_in =
        async |password: &str| within(timeout, client.update_user(Some((GUEST.into(), password.into())))).await;
    if permille(nth(draw, 1), 200) {
        return log_in("wrong").await?.ok().map(|()| "a login with a wrong password");
    }
    log_in(GUEST).await?.ok()?;
    within(timeout, client.get(GUEST, None)).await?.ok()?;
    match below(nth(draw, 2), 6) {
        0 => within(timeout, client.get("k0", None)).await?.ok().map(|_| "a read outside the guest's prefix"),
        1 => within(timeout, client.put(GUEST, "", None)).await?.ok().map(|_| "a write of the guest"),
        2 => within(timeout, async { client.snapshot().await.ok()?.message().await.ok()? })
            .await?
            .map(|_| "a backup for the guest"),
        3 => {
            let mut stream = within(timeout, client.watch("k0", None)).await?.ok()?;
            let created = within(timeout, stream.message()).await?.ok()??;
            (!created.canceled()).then_some("a watch outside the guest's prefix")
        }
        4 => {
            client.update_user(None).await.ok()?;
            within(timeout, client.get(GUEST, None)).await?.ok().map(|_| "a read without a token")
        }
        // A simple token expires through the log, which faults can delay.
        _ => {
            sleep((token_ttl_s(clients.world()) + 1) * SECOND).await;
            let read = within(timeout, client.get(GUEST, None)).await?;
            read.ok().filter(|_| clients.world().settings.has_jwt).map(|_| "a read with an expired JWT")
        }
    }
}

/// Keeps logging in while root changes the password. Afterwards, no token for the old password may be valid.
async fn race_password_change(clients: &Clients, draw: u64) -> Option<&'static str> {
    let (name, timeout) = (format!("visitor-{draw:x}"), clients.timeout());
    let mut root = clients.connect(clients.member(nth(draw, 0)), 0).await?.client;
    within(timeout, root.user_add(&name, "old", None)).await?.ok()?;
    within(timeout, root.user_grant_role(&name, GUEST)).await?.ok()?;
    let log_in = async |n| {
        let mut client = clients.connect_anonymously(clients.member(nth(draw, n)), 0, &clients.tls).await?.client;
        let mut has_token = false;
        for _ in 0..LOGINS_MAX {
            let Some(Ok(())) = within(timeout, client.update_user(Some((name.clone(), "old".into())))).await else {
                break;
            };
            has_token = true;
        }
        has_token.then_some(client)
    };
    let change = async {
        sleep(below(nth(draw, 1), 50 * MS)).await;
        within(timeout, root.user_change_password(&name, "new")).await?.ok()
    };
    let (visitors, changed) = join(join_all((10..14).map(log_in)), change).await;
    changed?;
    for mut visitor in visitors.into_iter().flatten() {
        if let Some(Ok(_)) = within(timeout, visitor.get(GUEST, None)).await {
            return Some("a read with a token for a password that has been changed");
        }
    }
    None
}
