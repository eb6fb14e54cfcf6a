//! Loads of followers that need a snapshot, and take it slowly or not at all.

use std::rc::Rc;

use detcd_core::Phase;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;

use super::{Kept, Overload, ensure, under};
use crate::host::process::{Death, Process};
use crate::host::world::{MS, SECOND, sleep};

const HANG_TIME: Nanos = 50 * SECOND;

impl Overload {
    /// Kills a follower that no client uses, and writes `count` values meanwhile, so that it needs a snapshot.
    async fn leave_behind(&self, count: usize, value_bytes: usize) -> Kept<MachineId> {
        let (world, leader) = (&self.world, self.world.leader());
        let follower = world.members().into_iter().find(|it| *it != self.machine && Some(*it) != leader);
        let follower = follower.expect("there are three members");
        world.lock().machines[follower].downs += 1;
        Process::kill(world, follower, Death::Exit, "killed");
        self.fill((0..count).map(|key| format!("large/{key}")), value_bytes, 1).await?;
        Ok(follower)
    }

    /// Waits until a member serves `count` of those values.
    async fn wait_for_values(&self, machine: MachineId, count: usize, time: Nanos) -> Kept {
        let ((key, range_end), deadline) = (under("large"), self.world.now() + time);
        let range = pb::RangeRequest { key, range_end, count_only: true, serializable: true, ..Default::default() };
        loop {
            sleep(SECOND).await;
            let has_all = match Box::pin(self.clients.connect(machine, 0)).await {
                Some(connection) => self.call(connection.client, Request::Range(range.clone())).await.ok(),
                None => None,
            };
            let detail = || finding!("has not caught up after {} s", time / SECOND).by(machine);
            ensure(self.world.now() < deadline, "backlog", detail)?;
            if matches!(has_all, Some(Response::Range(found)) if found.count == count as i64) {
                return Ok(());
            }
        }
    }

    /// Overwrites half of the memory again and again, while a follower's disk hangs during a snapshot.
    ///
    /// - `alarm-exit`: the writes go on.
    /// - `backlog`: the follower catches up once its disk works.
    pub(super) async fn hung_follower(self: &Rc<Self>) -> Kept {
        let (world, count, value_bytes) = (&self.world, self.pick(0, 58, 62), 16 << 10);
        let follower = self.leave_behind(count, value_bytes).await?;
        world.lock().machines[follower].downs -= 1;
        let serves = || world.lock().machines[follower].status.is_some_and(|status| status.phase == Phase::Serving);
        world.wait_until(Nanos::MAX, serves).await;
        let until = world.now() + HANG_TIME;
        world.lock().machines[follower].volume.drive.stall(until);
        self.start_compactor();
        let keys = (0..2 * count).map(|key| format!("large/{}", key % count));
        self.put_patiently(keys, value_bytes, 200 * MS, HANG_TIME - 5 * SECOND).await?;
        world.sleep_until(until).await;
        self.wait_for_values(follower, count, 20 * SECOND).await
    }

    /// Restarts a follower behind a link on which each value takes longer than an election timeout.
    ///
    /// - `backlog`: it catches up within twice the time that the data needs.
    pub(super) async fn slow_link(&self) -> Kept {
        let (world, count, value_bytes, kbit) =
            (&self.world, 8, self.pick(0, 110, 130) << 10, self.pick(1, 400, 700) as u64);
        let follower = self.leave_behind(count, value_bytes).await?;
        world.members().into_iter().for_each(|from| world.lock().tcp.network.limit_bandwidth(from, follower, kbit));
        world.lock().machines[follower].downs -= 1;
        self.wait_for_values(follower, count, 2 * (count * value_bytes) as u64 * 8 * MS / kbit + 3 * SECOND).await
    }
}
