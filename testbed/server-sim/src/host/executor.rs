//! Runs the tasks of all processes inside one tokio task. The seed decides which of the ready tasks runs next.
//!
//! tokio supplies only the paused clock. Its own scheduler would not do: it runs tasks in the order in which they were
//! woken, which its `watch` channel randomizes, and it cannot pause or kill the tasks of one process.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};

use detcd_sim::machine::MachineId;
use detcd_sim::prng::below;
use detcd_sim::scenario::FaultKind;
use futures_util::future::LocalBoxFuture;
use futures_util::task::AtomicWaker;

use super::process::Process;
use super::world::{Stream, World};

/// Identifies one process on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner {
    pub machine: MachineId,
    pub boot: u32,
}

type TaskId = u64;
type Spawned = (Option<Arc<Process>>, LocalBoxFuture<'static, ()>);

struct Task {
    future: LocalBoxFuture<'static, ()>,
    /// `None` for clients and the simulator's own tasks.
    process: Option<Arc<Process>>,
    waker: Waker,
    lineage: Lineage,
}

/// How a task relates to client connections. The `leaks` checker counts the tasks that work for a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Lineage {
    #[default]
    Unrelated,
    /// The task has accepted a client connection.
    Acceptor,
    /// The task was spawned by an acceptor, or by one of its descendants.
    ForClient,
}

thread_local! {
    /// The tasks that were spawned during the current poll.
    static SPAWNED: RefCell<Vec<Spawned>> = const { RefCell::new(Vec::new()) };
}

/// Spawns a task of a client or of the simulator.
pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) {
    SPAWNED.with_borrow_mut(|spawned| spawned.push((None, Box::pin(future))));
}

/// Spawns a task of a process.
pub(crate) fn spawn_in(process: Arc<Process>, future: LocalBoxFuture<'static, ()>) {
    SPAWNED.with_borrow_mut(|spawned| spawned.push((Some(process), future)));
}

/// The part of the executor that tasks and wakers can reach.
#[derive(Clone, Default)]
pub(crate) struct Scheduler(Arc<(Mutex<Queues>, AtomicWaker)>);

#[derive(Default)]
pub(crate) struct Queues {
    ready: BTreeSet<TaskId>,
    /// The ready tasks of paused processes.
    held: Vec<TaskId>,
    /// The processes whose tasks must be dropped.
    pub killed: Vec<Owner>,
    /// The lineage of the running task.
    pub lineage: Lineage,
    /// The number of tasks that work for clients, by process.
    pub client_tasks: BTreeMap<Owner, usize>,
    /// The number of worlds whose tasks have run here.
    worlds: u32,
}

impl Scheduler {
    pub fn lock(&self) -> MutexGuard<'_, Queues> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number from which a new world counts its boots, so that its processes have owners of their own.
    pub fn reserve_boots(&self) -> u32 {
        let worlds = &mut self.lock().worlds;
        *worlds += 1;
        (*worlds - 1) << 20
    }

    /// Lets the tasks of processes that are no longer paused run again.
    pub fn resume(&self) {
        let queues = &mut *self.lock();
        queues.ready.extend(queues.held.drain(..));
    }
}

struct TaskWaker(TaskId, Scheduler);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.lock().ready.insert(self.0);
        self.1.0.1.wake();
    }
}

pub(crate) struct Executor {
    world: Arc<World>,
    tasks: BTreeMap<TaskId, Task>,
    last_id: TaskId,
}

impl Executor {
    pub fn new(world: Arc<World>) -> Executor {
        Executor { world, tasks: BTreeMap::new(), last_id: 0 }
    }

    /// Polls one ready task. Returns false if there is none; `context` is then woken when there is.
    pub fn step(&mut self, context: &mut Context<'_>) -> bool {
        self.adopt(Lineage::Unrelated);
        let Some(id) = self.pick() else {
            self.world.scheduler.0.1.register(context.waker());
            return false;
        };
        let Some(task) = self.tasks.get_mut(&id) else { return true };
        if let Some(process) = task.process.as_ref().filter(|process| process.is_paused()) {
            process.on_machine(|machine| machine.hits.record(FaultKind::Pause));
            self.world.scheduler.lock().held.push(id);
            return true;
        }
        self.world.scheduler.lock().lineage = task.lineage;
        let mut poll = || task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_ready();
        let is_done = match &task.process {
            // A task that panics just ends, because the panic hook has already reported the violation.
            Some(process) => process.enter(|| catch_unwind(AssertUnwindSafe(poll)).unwrap_or(true)),
            None => poll(),
        };
        task.lineage = self.world.scheduler.lock().lineage;
        let inherited = if task.lineage == Lineage::Unrelated { Lineage::Unrelated } else { Lineage::ForClient };
        if is_done {
            self.remove(id);
        }
        self.adopt(inherited);
        self.reap();
        true
    }

    fn pick(&self) -> Option<TaskId> {
        let count = self.world.scheduler.lock().ready.len();
        let place = if count > 1 { below(self.world.draw(Stream::Scheduling), count as u64) } else { 0 };
        let ready = &mut self.world.scheduler.lock().ready;
        let id = *ready.iter().nth(place as usize)?;
        ready.take(&id)
    }

    fn adopt(&mut self, lineage: Lineage) {
        for (process, future) in SPAWNED.take() {
            self.last_id += 1;
            let waker = Waker::from(Arc::new(TaskWaker(self.last_id, self.world.scheduler.clone())));
            let mut queues = self.world.scheduler.lock();
            queues.ready.insert(self.last_id);
            if let (Some(process), Lineage::ForClient) = (&process, lineage) {
                *queues.client_tasks.entry(process.owner).or_default() += 1;
            }
            self.tasks.insert(self.last_id, Task { future, process, waker, lineage });
        }
    }

    fn remove(&mut self, id: TaskId) {
        let Some(Task { future, process: Some(process), lineage, .. }) = self.tasks.remove(&id) else { return };
        process.enter(|| drop(future));
        if lineage == Lineage::ForClient {
            *self.world.scheduler.lock().client_tasks.entry(process.owner).or_default() -= 1;
        }
    }

    /// Drops the tasks of killed processes.
    fn reap(&mut self) {
        let killed = std::mem::take(&mut self.world.scheduler.lock().killed);
        for owner in killed {
            let is_own = |task: &Task| task.process.as_ref().is_some_and(|process| process.owner == owner);
            // A destructor may spawn another task.
            while let Some(id) = self.tasks.iter().find(|(_, task)| is_own(task)).map(|(id, _)| *id) {
                self.remove(id);
                self.adopt(Lineage::Unrelated);
            }
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.adopt(Lineage::Unrelated);
        while let Some(id) = self.tasks.keys().next().copied() {
            self.remove(id);
            self.adopt(Lineage::Unrelated);
        }
        // Break a reference cycle: the world's sockets hold wakers, which hold server futures, which hold the world.
        let wakers = self.world.lock().tcp.take_wakers();
        drop(wakers);
    }
}
