//! The faults that are aimed at a user's program.

use detcd_sim::scenario::FaultKind;
use etcd_client::{Client, Error};

use super::strike::StrikeTask;
use crate::event::Event;
use crate::world::{SECOND, within};

impl StrikeTask {
    pub async fn strike_program(&self) {
        let (world, strike) = (self.world(), &self.strike);
        let (key, kind) = ((strike.number, strike.target()), strike.fault.kind);
        if kind == FaultKind::LeaderChange {
            let successor = world.lock().machines[strike.machine].status.map_or(0, |status| status.member.0);
            self.ask_leader(async |mut client| client.move_leader(successor).await.map(drop)).await;
            return self.nemesis.end(strike);
        }
        world.tap.start(key, kind, strike.fault.draw);
        self.nemesis.pace();
        tokio::select! {
            biased;
            () = self.ended.cancelled() => {}
            // A lost reply ends its fault.
            () = world.tap.until(|| !world.tap.lock().faults.contains_key(&key)) => self.nemesis.end(strike),
        }
        if kind == FaultKind::WatchCompact {
            self.ask_leader(compact).await;
        }
        world.tap.end(key);
        self.nemesis.pace();
    }

    /// Makes an operator's call. It fails without a leader, or if the program has enabled authentication.
    async fn ask_leader(&self, call: impl AsyncFnOnce(Client) -> Result<(), Error>) {
        let world = self.world();
        let attempt = async { Some(call(self.nemesis.operator.connect(world.leader()?, 0).await?.client).await) };
        let why = match within(2 * SECOND, attempt).await.flatten() {
            Some(Ok(())) => return,
            Some(Err(Error::GRpcStatus(status))) => status.message().into(),
            Some(Err(error)) => error.to_string(),
            None => "no leader has answered".into(),
        };
        let text = format!("fault {} failed: {why}", self.strike.fault.kind.name());
        self.nemesis.errors.borrow_mut().insert(self.strike.fault.id, text.clone());
        world.emit(Event::Noted(text));
    }
}

async fn compact(mut client: Client) -> Result<(), Error> {
    let revision = client.status().await?.header().map_or(0, |header| header.revision());
    match client.compact(revision, None).await {
        // Nothing was written since the last compaction.
        Err(Error::GRpcStatus(status)) if status.code() == tonic::Code::OutOfRange => Ok(()),
        result => result.map(drop),
    }
}
