//! The faults that are aimed at a user's program.

use std::rc::Rc;

use detcd_sim::scenario::{FaultKind, When};
use etcd_client::{Client, Error};

use super::following::{ATTEMPTS, TARGET_WITHIN};
use super::strike::StrikeTask;
use super::{Nemesis, is_demanded};
use crate::event::{Encounter, Event};
use crate::host::world::{SECOND, World, within};

/// A key that another client writes and deletes, so that a compaction passes the program's last write.
pub(crate) const SCRATCH_KEY: &str = "detcd-sim/watch-compact";

impl StrikeTask {
    pub async fn strike_program(&self) {
        let (world, strike) = (self.world(), &self.strike);
        let (key, kind) = ((strike.number, strike.target()), strike.fault.kind);
        if kind == FaultKind::LeaderChange {
            let successor = world.lock().machines[strike.machine].status.map_or(0, |status| status.member.0);
            let transfer = async |mut client: Client| {
                client.move_leader(successor).await?;
                self.nemesis.program.encounters.borrow_mut().confirm(|number| number == strike.number);
                Ok(())
            };
            self.operate(transfer).await;
            return self.nemesis.end(strike.number);
        }
        if kind == FaultKind::LeaseExpiry {
            let awaits_ttl = self.nemesis.program.has_real_ttl && !is_demanded(&strike.fault);
            match self.when() {
                None | Some(When::Watch) if awaits_ttl => self.expire_lease(When::Lease).await,
                None | Some(When::Watch) => {
                    self.operate(async |client| revoke_leases(world, key.0, client).await).await
                }
                Some(when) => self.expire_lease(when).await,
            }
            return self.nemesis.end(strike.number);
        }
        // These halt the program for as long as the tap lists them.
        let halts = matches!(kind, FaultKind::FastForward | FaultKind::ProgramPause | FaultKind::ProgramCrash);
        if halts && world.plan.has_inert_faults {
            return self.ended.cancelled().await;
        }
        world.tap.start(key, kind, strike.fault.draw);
        self.nemesis.pace();
        if kind == FaultKind::FastForward {
            world.emit(Event::Encountered(Encounter::Halted(key.0, None)));
        }
        tokio::select! {
            biased;
            () = self.ended.cancelled() => {}
            // A lost request or reply ends its fault.
            () = world.tap.until(|| !world.tap.lock().faults.contains_key(&key)) => self.nemesis.end(strike.number),
        }
        if self.when() == Some(When::Watch) {
            self.hold_idle_watches().await;
        }
        if kind == FaultKind::WatchCompact && self.when().is_some() {
            for _ in 0..ATTEMPTS {
                if !self.nemesis.wait_for_leader(|| true).await || self.nemesis.compact_past_watches(key.0).await {
                    break;
                }
            }
        } else if kind == FaultKind::WatchCompact {
            self.operate(async |client| compact(world, key.0, client).await).await;
        }
        world.tap.end(key);
        self.nemesis.pace();
    }

    async fn operate(&self, call: impl AsyncFnOnce(Client) -> Result<(), Error>) {
        if let Err(text) = self.nemesis.ask_leader(self.strike.fault.kind, call).await {
            self.nemesis.errors.borrow_mut().insert(self.strike.fault.id, text);
        }
    }
}

impl Nemesis {
    /// Does the operator's part of the faults that are tied to calls.
    pub async fn serve_call_faults(self: Rc<Self>) {
        let world = self.world();
        loop {
            world.tap.until(|| !world.tap.lock().for_operator.is_empty()).await;
            let (kind, index, _done) = world.tap.lock().for_operator.pop_front().expect("there is one");
            match kind {
                FaultKind::LeaseExpiry => {
                    _ = self.ask_leader(kind, async |client| revoke_leases(world, index, client).await).await
                }
                _ => _ = self.compact_past_watches(index).await,
            }
        }
    }

    /// Adds two revisions and compacts, so that even a watch that has missed nothing cannot resume. Returns whether it
    /// has succeeded.
    async fn compact_past_watches(&self, index: usize) -> bool {
        let world = self.world();
        let kind = FaultKind::WatchCompact;
        let put = async |mut client: Client| client.put(SCRATCH_KEY, "", None).await.map(drop);
        let delete = async |mut client: Client| client.delete(SCRATCH_KEY, None).await.map(drop);
        let has_put = self.ask_leader(kind, put).await.is_ok();
        // A put that has failed may still have committed, and the program must not find its key.
        for _ in 0..ATTEMPTS {
            if self.ask_leader(kind, delete).await.is_ok() {
                let compact = async |client| compact(world, index, client).await;
                return has_put && self.ask_leader(kind, compact).await.is_ok();
            }
            world.wait_until(world.now() + TARGET_WITHIN, || world.is_healthy()).await;
        }
        false
    }

    /// Makes an operator's call for a fault, and notes its failure in the trace. It fails without a leader, or if the
    /// program itself has enabled authentication.
    pub(super) async fn ask_leader(
        &self,
        kind: FaultKind,
        call: impl AsyncFnOnce(Client) -> Result<(), Error>,
    ) -> Result<(), String> {
        let world = self.world();
        if world.plan.has_inert_faults {
            return Ok(());
        }
        let attempt = async { Some(call(self.operator.connect(world.leader()?, 0).await?.client).await) };
        let why = match within(2 * SECOND, attempt).await.flatten() {
            Some(Ok(())) => return Ok(()),
            Some(Err(Error::GRpcStatus(status))) => status.message().into(),
            Some(Err(error)) => error.to_string(),
            None => "no leader has answered".into(),
        };
        let text = format!("fault {} failed: {why}", kind.name());
        world.emit(Event::Noted(text.clone()));
        Err(text)
    }
}

/// Compacts all history, and waits for all running members. One that is partitioned or paused gets a second.
async fn compact(world: &World, index: usize, mut client: Client) -> Result<(), Error> {
    let revision = client.status().await?.header().map_or(0, |header| header.revision());
    match client.compact(revision, None).await {
        // Nothing was written since the last compaction.
        Err(Error::GRpcStatus(status)) if status.code() == tonic::Code::OutOfRange => {}
        Err(error) => return Err(error),
        Ok(_) => world.emit(Event::Encountered(Encounter::Compacted(index, revision))),
    }
    let is_done = || world.lock().machines.iter().all(|it| it.process.is_none() || it.view.compacted() >= revision);
    world.wait_until(world.now() + SECOND, is_done).await;
    Ok(())
}

async fn revoke_leases(world: &World, index: usize, mut client: Client) -> Result<(), Error> {
    for lease in client.leases().await?.leases() {
        world.emit(Event::Encountered(Encounter::LeaseChosen(index, lease.id())));
        match client.lease_revoke(lease.id()).await {
            Err(Error::GRpcStatus(status)) if status.code() == tonic::Code::NotFound => {}
            result => _ = result?,
        }
    }
    Ok(())
}
