//! After its steps, the operator follows the advice that the members print, until all hosts are one cluster.
//!
//! If the disks have several histories, the operator keeps any one of them. The cluster must then serve every write
//! that a disk of that history has shown.

use std::collections::BTreeSet;

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::MemberUpdateRequest;
use detcd_sim::check::{ServerExcuse, Source, Violation};
use detcd_sim::finding;
use detcd_sim::machine::MachineId;
use detcd_sim::steps::{Act, Operation, Setting};

use super::{Hosts, Operator, Summary, WAIT_MAX};

/// The words by which members advise to force a new cluster, and to add a member again.
const FORCE: &[&str] = &["with --force-new-cluster", MISPLACED];
const REPLACE: &[&str] =
    &["add it again", "add it to that cluster", "add this one", "member add", "add the members", "list one that runs"];
/// A member on another one's directory cannot tell more. The operator knows where that came from.
const MISPLACED: &str = "that this member's volume is mounted";

/// Hosts whose members are detcd's.
#[expect(async_fn_in_trait, reason = "all tasks run on one thread")]
pub trait Advisers: Hosts {
    /// Returns the errors and the advice that a service's members have printed since a step last started it.
    fn advice(&self, host: MachineId) -> Vec<String>;
    /// Returns the host whose directory `detcd verify` names among those of these stopped ones, or its error.
    async fn verify(&self, hosts: &[MachineId]) -> Result<MachineId, String>;
}

impl<H: Advisers> Operator<H> {
    /// Follows the advice after [`Operator::perform`] has returned `summary`.
    ///
    /// # Errors
    /// Fails if a member needs help and gives no advice, if the advice fails, or if it loses a write.
    pub async fn follow_advice(&self, mut summary: Summary) -> Result<(), Violation> {
        let all = Vec::from_iter(MachineId::first(self.count));
        let is_stopped = |host: &&MachineId| self.ledger.borrow().start_of(**host).is_none();
        let stopped = Vec::from_iter(all.iter().filter(is_stopped));
        for host in &stopped {
            self.take(Act::Start, **host).await?;
        }
        if !stopped.is_empty() {
            summary = self.settle().await?;
        }
        let histories = self.ledger.borrow_mut().histories();
        // The number of writes so far is as good as a random draw.
        let Some(kept) = histories.get(self.last_key.get() as usize % histories.len().max(1)).copied() else {
            return Ok(());
        };
        let promised = self.ledger.borrow().keys(kept);
        let is_kept = |host: &MachineId| self.ledger.borrow().are_related(kept, *host);
        let mut members = Vec::from_iter(summary.serving.iter().copied().filter(is_kept));
        if members.is_empty() {
            self.need_advice(if summary.serving.is_empty() { &all } else { std::slice::from_ref(&kept) }, FORCE)?;
            members.push(self.force(kept).await?);
        } else {
            let idle = all.iter().filter(|host| !summary.serving.contains(host));
            idle.into_iter().try_for_each(|host| self.need_advice(&[*host], &[REPLACE, FORCE].concat()))?;
        }
        for host in all.iter().filter(|host| !members.contains(host)) {
            self.stop(*host, Act::Stop).await;
            self.take(Act::Wipe, *host).await?;
        }
        // A member that believes itself removed serves nobody, but the quorum may have needed its vote.
        if !self.wait_for(members[0], WAIT_MAX).await {
            self.need_advice(&members, FORCE)?;
            self.ledger.borrow_mut().excuse(ServerExcuse::ForcedAfterReplacement);
            members = vec![self.force(members[0]).await?];
            for host in all.iter().filter(|host| **host != members[0]) {
                self.stop(*host, Act::Stop).await;
                self.take(Act::Wipe, *host).await?;
            }
        }
        self.add_others(members).await?;
        all.into_iter().try_for_each(|host| self.check_keys(host, kept, &promised))
    }

    fn need_advice(&self, hosts: &[MachineId], words: &[&str]) -> Result<(), Violation> {
        let advice = Vec::from_iter(hosts.iter().flat_map(|host| self.hosts.advice(*host)));
        if advice.iter().any(|text| words.iter().any(|word| text.contains(word))) {
            return Ok(());
        }
        let fact = format!("no advice of {hosts:?} has any of {words:?}: {advice:?}");
        Err(self.broken(finding!("takes no write").but(Source::History, fact).by(hosts[0])))
    }

    /// Forces a new cluster from the newest directory of the history of `kept`, and returns its host.
    async fn force(&self, kept: MachineId) -> Result<MachineId, Violation> {
        for host in MachineId::first(self.count) {
            self.take(Act::Stop, host).await?;
        }
        let mut given = vec![kept];
        let refused = |why| self.broken(finding!("`detcd verify` refuses the data of {kept}: {why}").about(kept));
        let mut newest = self.hosts.verify(&given).await.map_err(refused)?;
        // The command refuses a directory that is empty, or of another history.
        for host in MachineId::first(self.count).filter(|host| *host != kept) {
            given.push(host);
            match self.hosts.verify(&given).await {
                Ok(named) => newest = named,
                Err(why) => {
                    given.pop();
                    let mut ledger = self.ledger.borrow_mut();
                    if why.contains("different histories") && ledger.are_related(kept, host) {
                        ledger.excuse(ServerExcuse::VerifyRefuses);
                    }
                }
            }
        }
        self.take(Act::Force, newest).await?;
        self.expect(newest).await?;
        if self.misplaced_id(newest).await.is_some() {
            self.need_advice(&[newest], &["member update"])?;
        }
        Ok(newest)
    }

    /// Returns the ID of a sole member that is listed at another host, from which its directory was copied.
    async fn misplaced_id(&self, host: MachineId) -> Option<u64> {
        match self.members(host).await?[..] {
            [(listed, id)] if listed != host => Some(id),
            _ => None,
        }
    }

    /// Removes the wiped hosts that are not among `members`, and adds them again.
    async fn add_others(&self, mut members: Vec<MachineId>) -> Result<(), Violation> {
        if let Some(id) = self.misplaced_id(members[0]).await {
            let update = MemberUpdateRequest { id, peer_ur_ls: vec![self.hosts.peer_url(members[0])] };
            drop(self.hosts.call(members[0], Request::MemberUpdate(update)).await);
        }
        let others = Vec::from_iter(MachineId::first(self.count).filter(|host| !members.contains(host)));
        for host in &others {
            self.take(Act::Remove, *host).await?;
        }
        for host in others {
            self.take(Act::Add, host).await?;
            let settings = vec![Setting::List(members.clone()), Setting::Joins(true)];
            self.operate(&Operation { settings, ..Operation::new(Act::Start, host) }, None).await.map(drop)?;
            self.expect(host).await?;
            members.push(host);
        }
        for host in members {
            self.expect(host).await?;
        }
        Ok(())
    }

    fn check_keys(&self, host: MachineId, kept: MachineId, promised: &BTreeSet<u64>) -> Result<(), Violation> {
        let lacking = promised.difference(&self.ledger.borrow().keys(host)).count();
        if lacking == 0 {
            return Ok(());
        }
        let fact = format!("it lacks {lacking} keys that the disk of {kept} had");
        let finding = finding!("serves after the operator has followed the advice").but(Source::History, fact);
        Err(finding.by(host).safety("promised-data", self.hosts.now()))
    }

    /// Returns the excuses that the run has used since the last call, once for each use.
    pub fn take_excuses(&self) -> Vec<ServerExcuse> {
        std::mem::take(&mut self.ledger.borrow_mut().promises.excuses)
    }
}
