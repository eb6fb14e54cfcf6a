//! The drills of `--auth-passwords-dir` and `--auth-users-file`.

use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::machine::MachineId;
use etcd_client::Client;

use super::cluster::{Members, check_equal, machines};
use crate::clients::raw::{End, PUT, Protocol, Session};
use crate::drills::{Drill, DrillResult};
use crate::host::world::{MS, SECOND, sleep};

const FLAGS: &str = "--auth-passwords-dir=/ --auth-users-file=/users";

async fn put(session: &Session<'_>, key: &'static str) -> Result<pb::PutResponse, End> {
    session.unary(PUT, &pb::PutRequest { key: key.into(), ..Default::default() }).await
}

/// Tries anonymous puts for three seconds.
async fn check_closed(members: &Members, machine: MachineId) -> DrillResult {
    for attempt in 0..30 {
        let protocol = Protocol::draw(detcd_sim::prng::nth(0, attempt));
        let result = async { put(&members.clients.session(machine, protocol).await?, "k").await }.await;
        ensure!(result.is_err(), "a member with declared users takes an anonymous put");
        sleep(100 * MS).await;
    }
    Ok(())
}

/// One member with the flags enables authentication, and serves nobody before. The users then follow the files.
pub(super) async fn declared_users(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let pair @ [first, second] = machines();
    let provision = |name, text| pair.iter().for_each(|machine| members.provision(*machine, name, text));
    provision("users", "users: [{name: late}, {name: app, readwrite: [a]}]");
    provision("app", "app\n");
    members.start_pair(&members.listing(&pair)).await?;
    members.spawn(first, FLAGS);
    check_closed(&members, first).await?;
    ensure!(!members.world.lock().machines[first].is_ready, "a member without root's password is ready");
    provision("users", "usres: []");
    provision("root", "root");
    check_closed(&members, first).await?;
    ensure!(!members.world.lock().machines[first].is_ready, "a member that cannot read its users is ready");
    provision("users", "users: [{name: late}, {name: app, readwrite: [a]}]");
    check_closed(&members, first).await?;
    members.ready(first).await?;
    let app = members.session_of(first, "app").await?;
    check_equal("what app may write", [put(&app, "a").await.is_ok(), put(&app, "b").await.is_ok()], [true, false])?;

    let revision = members.view(first).auth().revision();
    members.start(second, FLAGS).await?;
    sleep(3 * SECOND).await;
    check_equal("the auth revision after a restart", members.view(first).auth().revision(), revision)?;
    let mut root = members.client(first).await?;
    root.update_user(Some(("root".into(), "root".into()))).await?;
    ensure!(root.auth_disable().await.is_err(), "authentication is disabled despite declared users");

    provision("app", "");
    provision("users", "users: [{name: app, readwrite: [b]}, {name: late}]");
    provision("late", "late");
    members.wait("a new user is not added", || members.view(first).auth().user("late").is_some()).await?;
    check_equal("what app may write", [put(&app, "a").await.is_ok(), put(&app, "b").await.is_ok()], [false, true])?;
    let has = |name| members.view(first).auth().user(name).is_some();
    root.user_add("by-hand", "", None).await?;
    provision("users", "users: [{name: late}]");
    members.wait("a user that is no longer declared is not deleted", || !has("app")).await?;
    ensure!(has("late") && has("by-hand"), "a user is deleted that is still declared, or never was");
    let set_at = || members.view(first).auth().user("root").map(|root| root.since);
    let before = set_at();
    provision("root", "another");
    members.wait("a password does not follow its file", || set_at() != before).await?;
    Ok(members.session(first).await?.log_in("root", "another").await.map(drop)?)
}

/// A new leader whose password file is still the old one does not bring the old password back.
pub(super) async fn older_files(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let pair @ [first, second] = machines();
    pair.iter().for_each(|machine| members.provision(*machine, "root", "root"));
    members.start_pair(&format!("{} --auth-passwords-dir=/", members.listing(&pair))).await?;
    sleep(3 * SECOND).await;
    let as_root = async |machine, password: &str| -> DrillResult<Client> {
        let mut root = members.client(machine).await?;
        root.update_user(Some(("root".into(), password.into()))).await?;
        Ok(root)
    };
    let status = as_root(first, "root").await?.status().await?;
    let first_leads = status.header().is_some_and(|header| header.member_id() == status.leader());
    let (leader, follower) = if first_leads { (first, second) } else { (second, first) };
    let set_at = || members.view(follower).auth().user("root").map(|root| root.since);
    let old = set_at();
    members.provision(leader, "root", "new");
    members.wait("a password does not follow the leader's file", || set_at() != old).await?;
    let (new, successor) =
        (set_at(), members.view(leader).members().find(|it| it.id != status.leader()).map(|it| it.id));
    as_root(leader, "new").await?.move_leader(successor.unwrap_or_default()).await?;
    sleep(10 * SECOND).await;
    check_equal("when the password was set, after a change of the leader", set_at(), new)?;
    ensure!(!members.logged("may have had newer files").is_empty(), "the new leader does not say that it waits");
    members.provision(follower, "root", "newest");
    members.wait("a password does not follow the new leader's file", || set_at() != new).await
}

/// With authentication and without peer certificates, `--auto-join` adds only a member that has root's password.
pub(super) async fn proven_joins(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let pair @ [first, second] = machines();
    members.start(first, "--auto-join").await?;
    members.enable_auth(first).await?;
    let joining = format!("{} --auto-join --initial-cluster-state=existing", members.listing(&pair));
    for (own, theirs, why) in [
        ("", "", "authentication is enabled"),
        ("--auth-passwords-dir=/", "", "needs the same password"),
        ("--auth-passwords-dir=/", "--auth-passwords-dir=/", "needs the same password"),
    ] {
        members.provision(first, "root", "root");
        members.provision(second, "root", "guessed");
        members.start(first, &format!("--auto-join {own}")).await?;
        members.spawn(second, &format!("{joining} {theirs}"));
        let before = members.logged(why).len();
        let is_decided = || members.logged(why).len() > before || members.view(first).members().count() > 1;
        members.wait("the request to join is not answered", is_decided).await?;
        check_equal(&format!("the members after a request with `{theirs}`"), members.view(first).members().count(), 1)?;
    }
    members.provision(second, "root", "root");
    members.ready(second).await
}
