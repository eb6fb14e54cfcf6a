//! The operator's calls of the cluster API. A change is repeated until it is known to have taken effect.

use detcd_core::api::Status;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Mistake;
use etcd_client::{Client, Error, Member, MemberAddOptions};

use super::{Kept, Operator};
use crate::clients::status_of;
use crate::host::world::within;

/// Turns the error that says that an earlier attempt has succeeded into a success.
fn done_if<T>(status: Status, result: Result<T, Error>) -> Result<(), Error> {
    result.map(drop).or_else(|error| if status_of(&error) == Some(status) { Ok(()) } else { Err(error) })
}

impl Operator {
    /// Makes one attempt at the command `name`, on a new connection to `machine`.
    pub(super) async fn call_at<T>(
        &self,
        machine: MachineId,
        name: &str,
        call: impl AsyncFnOnce(&mut Client) -> Result<T, Error>,
    ) -> Kept<T> {
        let mut client = self.connect(machine).await?.connection.client;
        let result = within(self.world.plan.workload.timeout_ns, Box::pin(call(&mut client))).await;
        result.ok_or(format!("`{name}` times out at {machine}"))?.map_err(|error| match error {
            Error::GRpcStatus(status) => format!("`{name}` fails at {machine}: {}", status.message()),
            other => format!("`{name}` fails at {machine}: {other}"),
        })
    }

    /// Makes one attempt at the next member.
    async fn call<T>(&self, name: &str, call: impl AsyncFnOnce(&mut Client) -> Result<T, Error>) -> Kept<T> {
        let members = self.world.members();
        self.call_at(members[self.calls.replace(self.calls.get() + 1) % members.len()], name, call).await
    }

    /// Makes a call that must not succeed.
    pub(super) async fn call_in_vain<T>(
        &self,
        what: &str,
        call: impl AsyncFnOnce(&mut Client) -> Result<T, Error>,
    ) -> Kept {
        Box::pin(self.call(what, call)).await.map_or(Ok(()), |_| Err(format!("{what} succeeds")))
    }

    /// Returns the member list of one member, which may lag.
    pub(super) async fn list(&self) -> Kept<Vec<Member>> {
        self.call("member list", async |client| Ok(client.member_list().await?.members().to_vec())).await
    }

    /// Adds a member, and returns its ID.
    pub(super) async fn add(&self, url: &str, is_learner: bool) -> Kept<u64> {
        self.note(format!("adds {url} as a {}", if is_learner { "learner" } else { "voter" }));
        let options = || is_learner.then(|| MemberAddOptions::new().with_is_learner());
        let add = async |client: &mut Client| client.member_add([url], options()).await;
        let is_added = |member: &&Member| member.peer_urls() == [url] && !self.removed.borrow().contains(&member.id());
        let attempt = async || match self.list().await?.iter().find(is_added) {
            Some(member) => Ok(member.id()),
            None => self.call("member add", add).await?.member().map(Member::id).ok_or("no member is added".into()),
        };
        let id = self.retry(attempt).await?;
        if self.makes(Mistake::RepeatedStep) {
            self.call_in_vain("a second `member add`", add).await?;
        }
        Ok(id)
    }

    pub(super) async fn promote(&self, id: u64) -> Kept {
        self.note(format!("promotes {id:x}"));
        let promote = async |client: &mut Client| done_if(Status::MemberNotLearner, client.member_promote(id).await);
        self.retry(async || self.call("member promote", promote).await).await?;
        if self.makes(Mistake::RepeatedStep) {
            self.call_in_vain("a second `member promote`", async |client| client.member_promote(id).await).await?;
        }
        Ok(())
    }

    pub(super) async fn remove(&self, id: u64) -> Kept {
        self.note(format!("removes {id:x}"));
        let remove = async |client: &mut Client| done_if(Status::MemberNotFound, client.member_remove(id).await);
        self.retry(async || self.call("member remove", remove).await).await?;
        self.removed.borrow_mut().insert(id);
        if self.makes(Mistake::RepeatedStep) {
            self.call_in_vain("a second `member remove`", async |client| client.member_remove(id).await).await?;
        }
        Ok(())
    }

    pub(super) async fn update_url(&self, id: u64, url: &str) -> Kept {
        let update = async |client: &mut Client| client.member_update(id, [url.to_string()]).await.map(drop);
        self.retry(async || self.call("member update", update).await).await
    }
}
