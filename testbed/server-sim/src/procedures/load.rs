//! The clients of a run with an operator. They use every member that runs, whichever cluster it belongs to. Each put
//! has a new key, so that the keys of a member show which writes it has.

use std::rc::Rc;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_history::operator::{ClusterNumber, Seen};
use detcd_sim::describe;
use detcd_sim::history::{Nanos, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use http::StatusCode;

use super::services::Service;
use super::{Kept, Operator};
use crate::clients::{Connection, all_keys, probes};
use crate::host::executor::spawn;
use crate::host::world::{SECOND, sleep};

const PROBE_INTERVAL: Nanos = 2 * SECOND;
/// Only a value can move to a value file.
const VALUE: &str = "a value that is longer than a reference to it";

/// A connection to one process, which stays in one cluster.
pub(super) struct Session {
    pub connection: Connection,
    machine: MachineId,
    cluster: ClusterNumber,
}

impl Operator {
    pub(super) fn start_load(self: &Rc<Self>) {
        let load = &self.world.plan.workload;
        let Some(interval) = (SECOND * u64::from(load.clients)).checked_div(load.ops_per_second) else { return };
        for client in 0..load.clients {
            spawn(Rc::clone(self).use_members(nth(nth(self.world.settings.draw, 23), client.into()), interval));
        }
    }

    /// Makes a call every `interval` on average, and changes the member after an error and now and then.
    async fn use_members(self: Rc<Self>, draw: u64, interval: Nanos) {
        let mut kept = None;
        for draw in (0..).map(|n| nth(draw, n)) {
            sleep(1 + below(nth(draw, 0), 2 * interval + 1)).await;
            let running = self.started();
            if (kept.is_none() || permille(nth(draw, 1), 250)) && !running.is_empty() {
                kept = self.connect(running[below(nth(draw, 2), running.len() as u64) as usize]).await.ok();
            }
            let Some(session) = &mut kept else { continue };
            let done = if permille(nth(draw, 3), 100) { self.read(session).await } else { self.write(session).await };
            kept = kept.filter(|_| done.is_ok());
        }
    }

    /// Probes a member, as an orchestrator does.
    pub(super) async fn monitor(self: Rc<Self>, machine: MachineId, service: Rc<Service>) {
        let excluded = if self.world.plan.has_quota() { "&exclude=NOSPACE" } else { "" };
        let path = format!("/health?serializable=true{excluded}");
        while !service.is_stopped.get() {
            if let Ok(mut session) = self.connect(machine).await
                && self.inspect(&mut session).await.is_ok()
                && let Some((status, body)) = probes::get(&self.clients, machine, &path).await
            {
                let health = if status == StatusCode::OK { Ok(()) } else { Err(body.trim().into()) };
                self.report(Seen::Probed { machine, health });
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    pub(super) async fn connect(&self, machine: MachineId) -> Kept<Session> {
        let service = self.clients.cluster.services.borrow().get(&machine).cloned();
        let service = service.ok_or(format!("{machine} is stopped"))?;
        // If the service was stopped meanwhile, its successor may have accepted the connection.
        let connection = Box::pin(self.clients.connect(machine, 0)).await.filter(|_| !service.is_stopped.get());
        let cluster = service.unit.borrow().cluster;
        Ok(Session { connection: connection.ok_or(format!("{machine} accepts no client"))?, machine, cluster })
    }

    pub(super) async fn write(&self, Session { connection, machine, cluster }: &mut Session) -> Kept {
        let (op, sent_at) = (self.clients.new_op(), self.world.now());
        let put = pb::PutRequest { key: op.0.to_string().into(), value: VALUE.into(), ..Default::default() };
        match Box::pin(self.clients.call(connection, op, Request::Put(put))).await {
            Outcome::Ok(response) => {
                let term = response.header().map_or(0, |header| header.raft_term);
                self.report(Seen::Wrote { cluster: *cluster, machine: *machine, key: op.0, sent_at, term });
            }
            other => return Err(format!("{machine} takes no write: {}", describe::outcome(&other))),
        }
        Ok(())
    }

    /// Reads all keys linearizably.
    pub(super) async fn read(&self, session: &mut Session) -> Kept {
        self.report_keys(session, self.world.now(), false).await
    }

    /// Asks whether a member is ready, and if so reads the keys that it has.
    pub(super) async fn inspect(&self, session: &mut Session) -> Kept {
        let (machine, asked_at) = (session.machine, self.world.now());
        match probes::get(&self.clients, machine, "/readyz").await {
            Some((StatusCode::OK, _)) => self.report_keys(session, asked_at, true).await,
            Some((_, body)) => Err(format!("{machine} is not ready: {}", body.trim().replace('\n', ", "))),
            None => Err(format!("{machine} does not answer /readyz")),
        }
    }

    async fn report_keys(&self, session: &mut Session, asked_at: Nanos, serializable: bool) -> Kept {
        let (machine, cluster) = (session.machine, session.cluster);
        let range = Request::Range(pb::RangeRequest { serializable, ..all_keys(0) });
        let keys = match Box::pin(self.clients.call(&mut session.connection, self.clients.new_op(), range)).await {
            Outcome::Ok(Response::Range(range)) => range.kvs,
            other => return Err(format!("{machine} serves no read: {}", describe::outcome(&other))),
        };
        let keys = keys.iter().filter_map(|kv| str::from_utf8(&kv.key).ok()?.parse().ok()).collect();
        let claim = if serializable { "is ready" } else { "serves a linearizable read" };
        self.report(Seen::Read { cluster, machine, keys, asked_at, claim });
        Ok(())
    }
}
