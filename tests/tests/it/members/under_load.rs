//! Grows a cluster from one member to five, replaces all five, and shrinks it to one, while clients read, write and
//! watch and members are killed. The simulator's checkers verify the client history.

use std::rc::Rc;
use std::time::Duration;

use detcd_core::seed::draw_below;
use detcd_real::world::World;
use detcd_sim::machine::MachineId;
use detcd_tests::cluster::READY;
use detcd_tests::etcd;

use crate::load::{Load, SEED};
use crate::members::{WITHIN, operator};

/// The size to which the cluster grows.
const MEMBERS_MAX: usize = 5;
/// How long the load is planned for each round. It ends with the last change.
const ROUND_MS_MAX: usize = 600_000;
/// How long a member may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Changes the members of a cluster. The current ones are the world's `endpoints`, oldest first.
struct Changes<'a> {
    world: &'a Rc<World>,
    /// The number of changes so far.
    count: u64,
}

impl Changes<'_> {
    fn members(&self) -> Vec<MachineId> {
        self.world.endpoints.borrow().clone()
    }

    fn urls(&self, members: &[MachineId]) -> Vec<String> {
        members.iter().map(|machine| self.world.servers.borrow().process(*machine).client_url()).collect()
    }

    fn log(&self, machine: MachineId) -> String {
        self.world.servers.borrow().process(machine).log()
    }

    fn draw_member(&self, word: u64) -> MachineId {
        let members = self.members();
        members[draw_below(SEED, &[self.count, word], members.len() as u64) as usize]
    }

    /// Waits until a member is ready, or has been removed and has exited.
    async fn wait_for(&self, machine: MachineId) {
        let is_there = || self.world.has_left(machine) || self.log(machine).contains(READY);
        let waited = tokio::time::timeout(START_TIMEOUT, self.world.wait_until(is_there)).await;
        assert!(waited.is_ok(), "{machine} did not become ready: {}", self.log(machine));
    }

    /// Kills a member, which starts again while the next change is under way.
    async fn kill_any(&mut self) -> MachineId {
        self.count += 1;
        let victim = self.draw_member(0);
        self.world.crash(victim, Duration::from_millis(100 * draw_below(SEED, &[self.count, 1], 4))).await;
        victim
    }

    /// Adds a member. Every other one joins as a learner, and is promoted.
    async fn grow(&mut self) {
        let victim = self.kill_any().await;
        let machine = self.world.servers.borrow_mut().prepare_joining(&self.members());
        let (urls, is_learner) = (self.urls(&self.members()), machine.place().is_multiple_of(2));
        let peer_url = self.world.servers.borrow().process(machine).peer_url();
        let id = operator::add(&urls, &peer_url, is_learner).await;
        detcd_real::run::join(self.world, machine, id);
        self.wait_for(machine).await;
        if is_learner {
            operator::promote(&urls, id).await;
        }
        self.world.endpoints.borrow_mut().push(machine);
        self.wait_for(victim).await;
    }

    /// Removes a member, which may be the one that was just killed. The run fails unless it exits with status 0.
    async fn shrink(&mut self, machine: MachineId) {
        let victim = self.kill_any().await;
        let others = Vec::from_iter(self.members().into_iter().filter(|other| *other != machine));
        self.world.servers.borrow_mut().leaving.insert(machine);
        operator::remove(&self.urls(&others), self.world.all_ids()[machine]).await;
        self.world.endpoints.replace(others);
        let waited = tokio::time::timeout(WITHIN, self.world.wait_until(|| self.world.has_left(machine))).await;
        assert!(waited.is_ok(), "{machine} was removed, but did not exit: {}", self.log(machine));
        self.wait_for(victim).await;
    }

    async fn round(&mut self) {
        while self.members().len() < MEMBERS_MAX {
            self.grow().await;
        }
        for _ in 0..MEMBERS_MAX {
            self.grow().await;
            self.shrink(self.members()[0]).await;
        }
        while self.members().len() > 1 {
            self.shrink(self.draw_member(2)).await;
        }
    }
}

#[test]
fn all_members_are_replaced_under_load_and_nothing_acknowledged_is_lost() {
    let rounds: usize =
        std::env::var("DETCD_MEMBERS").map_or(1, |rounds| rounds.parse().expect("DETCD_MEMBERS is a number"));
    // The strict check requires members to be connected for five seconds before each change.
    let flags = if rounds > 1 { Vec::new() } else { vec!["--strict-reconfig-check=false".to_owned()] };
    let etcdctls = etcd::etcdctl("etcdctl while members come and go").is_some().into();
    let load = Load { libraries: 8, etcdctls, ops_per_second: 400, history_variable: "DETCD_MEMBERS_HISTORY" };
    let scenario = format!("nodes = 1\nphases = {{ warmup_ms = 0, faults_ms = {} }}", rounds * ROUND_MS_MAX);
    let run = load.run(&scenario, &flags, async |world| {
        let mut changes = Changes { world, count: 0 };
        for _ in 0..rounds {
            changes.round().await;
        }
        assert!(world.log.now() < world.plan.heal_at, "the load has ended before the changes");
    });
    assert!(run.recorded.acknowledged_writes > 100, "the clients had too little work");
}
