//! The well-behaved client, and the checkers of what it sees.
//!
//! - `fairness`: its calls succeed within [`LATENCY_MAX`], its lease stays alive, and its idle watcher stays open.
//! - `alarm-exit`: only a load that fills the memory makes it see NOMEMORY, and for at most [`ALARM_TIME_MAX`].

// `fairness` requires: 1 Large reads; 1 CPU; 1 Overload

use std::rc::Rc;

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::LeaseId;
use detcd_sim::history::{Nanos, Outcome};
use detcd_sim::scenario::Load;
use detcd_sim::{describe, finding};

use super::{Kept, Overload, connect, ensure, put};
use crate::clients::Connection;
use crate::host::world::{MS, SECOND, sleep};

/// The longest latency, in the time of a real CPU. An idle cluster takes about a twentieth of it.
const LATENCY_MAX: Nanos = 7_500_000;
const ALARM_TIME_MAX: Nanos = 30 * SECOND;
const CALL_INTERVAL: Nanos = 250 * MS;
const LEASE: pb::LeaseGrantRequest = pb::LeaseGrantRequest { id: 1, ttl: 5 };

impl Overload {
    pub(super) async fn start_bystander(self: &Rc<Self>, load: Load) -> Kept {
        let connection = connect(&self.clients, self.machine).await?;
        let (mut watching, renewing) = (connection.client.clone(), connection.client.clone());
        self.expect(Request::LeaseGrant(LEASE)).await?;
        self.spawn_checked(async move |run| run.write_and_read(connection, load).await);
        self.spawn_checked(async move |run| {
            loop {
                sleep(SECOND).await;
                let renewed = run
                    .call(renewing.clone(), Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: LEASE.id }))
                    .await;
                let is_alive = matches!(renewed, Ok(Response::LeaseKeepAlive(it)) if it.ttl > 0);
                ensure(is_alive, "fairness", || {
                    finding!("a client that renews its lease every second loses it").about(LeaseId(LEASE.id))
                })?;
            }
        });
        self.spawn_checked(async move |_| {
            if let Ok(mut stream) = watching.watch("idle", None).await {
                while stream.message().await.is_ok_and(|it| it.is_some_and(|it| !it.canceled())) {}
            }
            Err(("fairness", "the watcher of a key that nobody writes is canceled".into()))
        });
        Ok(())
    }

    async fn write_and_read(&self, mut connection: Connection, load: Load) -> Kept {
        let get = Request::Range(pb::RangeRequest { key: "modest".into(), ..Default::default() });
        // Its puts would give a full store the revisions that it lacks.
        let write = if load == Load::FullQuota { get.clone() } else { Request::Put(put("modest".into(), 8)) };
        let mut written_at = self.world.now();
        for request in [write, get].into_iter().cycle() {
            let (name, began, is_write) = (request.name(), self.world.now(), request.is_write());
            let op = self.clients.new_op();
            let outcome = Box::pin(self.clients.call(&mut connection, op, request)).await;
            let (now, allowed) = (self.world.now(), self.slowed(LATENCY_MAX) + self.longest_entry.get());
            match outcome {
                Outcome::Ok(_) if is_write => written_at = now,
                Outcome::Ok(_) => {}
                Outcome::Failed(Status::NoMemory) if matches!(load, Load::StalledWatcher | Load::HungFollower) => {
                    let detail = || finding!("no write is accepted for {} s", ALARM_TIME_MAX / SECOND).about(op);
                    ensure(now - written_at < ALARM_TIME_MAX, "alarm-exit", detail)?;
                }
                other => {
                    return Err((
                        "fairness",
                        finding!("a modest client's {name} ends: {}", describe::outcome(&other)).about(op),
                    ));
                }
            }
            let detail =
                || finding!("a modest client's {name} takes {} ms of {}", (now - began) / MS, allowed / MS).about(op);
            ensure(now - began <= allowed, "fairness", detail)?;
            sleep(CALL_INTERVAL).await;
        }
        Ok(())
    }
}
