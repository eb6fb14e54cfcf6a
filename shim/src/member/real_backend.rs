//! The I/O backend of a real member: the node's thread, disk workers, background jobs and peer connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::effect::{Garbage, HashWork};
use detcd_core::types::{DiskOp, NodeId};
use detcd_core::{DiskAction, Instant, Job, NodeStatus, Note, StoreView};
use tokio::sync::{mpsc, watch};

use super::jobs::Jobs;
use super::turns::Turns;
use crate::disk::Disk;
use crate::driver::inbox::{Inbox, Item};
use crate::driver::{Driver, End, IoBackend};
use crate::observe::node::NodeObserver;
use crate::os::environment::Step;
use crate::os::host::Host;
use crate::os::tasks::Runtime;
use crate::peers::Outboxes;

/// How long to wait for disk actions in flight after the node has halted.
const DISK_TIME_MAX: Duration = Duration::from_secs(5);

/// Peer messages are batched over at most this many steps before a flush, so that no heartbeat waits for long.
const STEPS_PER_FLUSH_MAX: u32 = 32;

/// The [`IoBackend`] that connects the node's thread to real disks and sockets.
pub struct RealBackend {
    /// The clock.
    pub host: Host,
    /// The node's input queue.
    pub inbox: Arc<Inbox>,
    /// Set if the node shares the thread of the connections.
    pub turns: Option<Turns>,
    /// Runs the background jobs.
    pub jobs: Arc<Jobs>,
    /// The disk workers.
    pub disk: Disk,
    /// The send queues to the peers.
    pub peers: Outboxes,
    /// The number of steps since the oldest unflushed peer message, or `None` if everything is flushed.
    pub unsent: Option<u32>,
    /// The channel to the thread that computes hashes.
    pub hashes: mpsc::UnboundedSender<HashWork>,
    /// The channel to the thread that drops large values.
    pub garbage: mpsc::UnboundedSender<Garbage>,
    /// Turns steps into metrics and log lines.
    pub observer: NodeObserver,
    /// Receives the applied entries, with continuous backup.
    pub archive: Option<crate::archive::Feed>,
}

impl IoBackend for RealBackend {
    fn now(&self) -> Instant {
        self.host.now()
    }

    fn shares_thread(&self) -> bool {
        self.turns.is_some()
    }

    async fn end_batch(&mut self) {
        self.flush();
        if let Some(environment) = self.host.simulated() {
            environment.computed().await;
        }
    }

    async fn take(&mut self, timeout: Duration, into: &mut Vec<Item>) {
        if let Some(turns) = &mut self.turns {
            turns.wait(&self.host, &self.inbox, timeout).await;
        } else if self.host.simulated().is_some() {
            self.host.within(timeout, self.inbox.filled()).await;
        } else {
            return self.inbox.take(timeout, into);
        }
        self.inbox.take(Duration::ZERO, into);
        let Some(environment) = self.host.simulated() else { return };
        for item in into {
            if let Item::Input { input, .. } = item {
                environment.observe_input(input);
            }
        }
    }

    fn send(&mut self, to: NodeId, frame: Bytes) {
        self.peers.send(to, frame);
        self.unsent.get_or_insert(0);
    }

    fn issue(&mut self, op: DiskOp, action: DiskAction) {
        self.disk.issue(op, action);
    }

    fn hash(&mut self, work: HashWork) {
        // This cannot fail: the hashing thread runs until the backend is dropped.
        let _ = self.hashes.send(work);
    }

    fn run_job(&mut self, job: Job) -> Option<Job> {
        self.jobs.start(job);
        None
    }

    fn discard(&mut self, garbage: Garbage) {
        // If that thread has exited, the value is dropped here, which is only slower.
        let _ = self.garbage.send(garbage);
    }

    fn stepped(&mut self, _: &[Note], _: &NodeStatus, _: &StoreView) {
        if let Some(steps) = &mut self.unsent {
            *steps += 1;
            if *steps == STEPS_PER_FLUSH_MAX {
                self.flush();
            }
        }
    }

    fn observe(&mut self, step: &Step<'_>) {
        if let Some(environment) = self.host.simulated() {
            environment.observe_step(step);
        }
        self.observer.observe(step);
        if let Some(feed) = &mut self.archive {
            feed.record(step);
        }
    }

    fn close(&mut self) {
        self.flush();
        self.inbox.close();
    }
}

impl RealBackend {
    /// Writes the buffered peer messages to their sockets, with one system call per peer.
    fn flush(&mut self) {
        if self.unsent.take().is_some() {
            self.peers.flush();
        }
    }
}

/// Runs the node until it stops or halts, on `shared` or else on this thread, which must be a dedicated one. Sends the
/// reason to `end`, or for a halt what `after_halt` makes of it. Returns `None` if a task has failed.
///
/// A clean stop is reported after all disk actions have finished. A halt is reported before waiting for the disk,
/// because a hung disk may be its cause.
pub async fn run<F: Future<Output = Option<End>>>(
    mut driver: Driver<RealBackend>,
    host: Host,
    shared: Option<Runtime>,
    end: &watch::Sender<Option<End>>,
    after_halt: impl FnOnce(detcd_core::HaltReason) -> F,
) -> Option<()> {
    let running = async move {
        if let Err(error) = crate::logging::log_outputs::queue_on_this_thread(&host) {
            tracing::warn!(%error, "cannot start the log thread; a blocked log output will block this member");
        }
        (driver.run().await, driver)
    };
    let (how, driver) = match shared {
        Some(runtime) => runtime.run(running).await?,
        None => running.await,
    };
    let (backend, _node) = driver.into_parts();
    if how == End::Stopped {
        backend.disk.close(None).await;
        // A member that stops its own node has already said why.
        end.send_modify(|end| _ = end.get_or_insert(how));
    } else {
        let how = match how {
            End::Halted(reason) => after_halt(reason).await?,
            other => other,
        };
        end.send_replace(Some(how));
        backend.disk.close(Some(DISK_TIME_MAX)).await;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::flags::{self, Command};
    use crate::disk::{DataDir, Done};
    use detcd_core::{DiskError, Input};
    use std::sync::Mutex;

    #[tokio::test]
    async fn a_node_that_halts_says_why_before_it_waits_for_a_disk_that_hangs() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = Arc::new(DataDir::open(folder.path()).expect("a data directory"));
        let Ok(Command::Run(given)) = flags::parse([], []) else { panic!("no flags at all make a member") };
        let config = Config::new(&given).expect("a configuration");
        let observer = NodeObserver::new(Host::start(), crate::metrics::Metrics::new(&config).node, &config);
        let config = config.node_config(1);
        let listing = dir.listing().expect("a listing");
        let host = Host::start();
        let inbox = Arc::new(Inbox::default());
        // The first disk action fails, and the next one hangs.
        let (release, released) = std::sync::mpsc::channel::<()>();
        let released = Mutex::new(released);
        let done: Done = {
            let inbox = Arc::clone(&inbox);
            Arc::new(move |op, _| {
                inbox.enqueue(Input::DiskDone { op, result: Err(DiskError::Io("broken".into())) }.into());
                let _ = released.lock().expect("nobody panics with the lock").recv();
            })
        };
        let disk = Disk::new(host.clone(), dir, done, Arc::new(|_, _| {}));
        let (garbage, _garbage_of) = mpsc::unbounded_channel();
        let (hashes, _hashes_of) = mpsc::unbounded_channel();
        let peers = Outboxes::default();
        let (end, ended) = watch::channel(None);
        let driver = Driver::open(
            config,
            listing,
            RealBackend {
                jobs: Jobs::new(host.runtime(), Arc::clone(&inbox), 0),
                host,
                inbox,
                turns: None,
                disk,
                peers,
                unsent: None,
                hashes,
                garbage,
                observer,
                archive: None,
            },
        );
        let after_halt = |reason| std::future::ready(Some(End::Halted(reason)));
        let thread =
            std::thread::spawn(move || crate::os::tasks::block_on(run(driver, Host::start(), None, &end, after_halt)));
        let begin = std::time::Instant::now();
        while ended.borrow().is_none() && begin.elapsed() < DISK_TIME_MAX * 4 / 5 {
            std::thread::sleep(Duration::from_millis(5));
        }
        let outcome = ended.borrow().clone();
        assert!(matches!(outcome, Some(End::Halted(_))), "{outcome:?}, and the disk still hangs");
        drop(release);
        thread.join().expect("no panic");
    }
}
