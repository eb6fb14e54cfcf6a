//! Bounds the work for each put by counts, which unlike times are the same on every machine. Three drivers run in
//! rounds of a millisecond. A frame, a disk action and a job each take one round.

use detcd_core::Role;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::{CompactionRequest, PutRequest};
use detcd_core::testing::cluster::{CLUSTER, id, members};
use detcd_core::testing::disk::Disk;
use detcd_core::types::CallId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::*;

const KEYS: u64 = 2_000;
const PUTS_PER_ROUND: u64 = 12;
const VALUE: &[u8] = &[7; 1_100];

/// The work of all members.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    allocations: u64,
    fsyncs: u64,
    frames: u64,
    /// The most that one member has allocated in one round, outside its jobs.
    round_bytes_max: u64,
    step_swept_records_max: u64,
}

#[derive(Default)]
struct Backend {
    now: Instant,
    shares_thread: bool,
    frames: Vec<(NodeId, Bytes)>,
    actions: Vec<(DiskOp, DiskAction)>,
    jobs: Vec<Job>,
    swept_records: u64,
    step_swept_records_max: u64,
}

impl IoBackend for Backend {
    fn now(&self) -> Instant {
        self.now
    }

    async fn take(&mut self, _: Duration, _: &mut Vec<Item>) {
        unreachable!("the test passes the batches")
    }

    fn shares_thread(&self) -> bool {
        self.shares_thread
    }

    fn send(&mut self, to: NodeId, frame: Bytes) {
        self.frames.push((to, frame));
    }

    fn issue(&mut self, op: DiskOp, action: DiskAction) {
        self.actions.push((op, action));
    }

    fn run_job(&mut self, job: Job) -> Option<Job> {
        self.jobs.push(job);
        None
    }

    fn stepped(&mut self, _: &[Note], _: &NodeStatus, view: &StoreView) {
        let before = std::mem::replace(&mut self.swept_records, view.swept_records());
        self.step_swept_records_max = self.step_swept_records_max.max(self.swept_records - before);
    }

    fn hash(&mut self, _: HashWork) {}

    fn discard(&mut self, _: Garbage) {}

    fn close(&mut self) {}
}

struct Cluster {
    members: [(Driver<Backend>, Disk); 3],
    inboxes: [Vec<Item>; 3],
    answers: Vec<oneshot::Receiver<(Answer, OwnedSemaphorePermit)>>,
    calls: u64,
    counts: Counts,
}

impl Cluster {
    /// Returns a cluster in which every key has about two versions.
    fn filled(shares_thread: bool) -> Cluster {
        let members = [0, 1, 2].map(|at| {
            let config = NodeConfig {
                background_threads: 1,
                batches_calls: true,
                wal_segment_bytes: 1 << 20,
                checkpoint_entries: 500,
                checkpoint_growth_percent: 10,
                checkpoint_chunk_bytes: 1 << 20,
                compress_hot_bytes: 2 << 20,
                ..NodeConfig::with_etcd_defaults(CLUSTER, id(at), members(3), at as u64)
            };
            let mut driver = Driver::open(config, Listing::default(), Backend { shares_thread, ..Backend::default() });
            driver.perform(Instant::default());
            (driver, Disk::default())
        });
        let (inboxes, answers, counts) = Default::default();
        let mut cluster = Cluster { members, inboxes, answers, calls: 0, counts };
        (0..4_000).for_each(|_| cluster.round());
        assert!(cluster.members.iter().any(|(driver, _)| driver.status.role == Role::Leader));
        cluster.put(2 * KEYS);
        cluster
    }

    fn round(&mut self) {
        for (at, mut items) in std::mem::take(&mut self.inboxes).into_iter().enumerate() {
            let (driver, disk) = &mut self.members[at];
            driver.backend.now = driver.backend.now + Duration::from_millis(1);
            let allocated = allocation_counter::measure(|| driver.process(&mut items));
            self.counts.allocations += allocated.count_total;
            self.counts.round_bytes_max = self.counts.round_bytes_max.max(allocated.bytes_total);
            let Backend { frames, actions, jobs, step_swept_records_max, .. } = &mut driver.backend;
            self.counts.step_swept_records_max = self.counts.step_swept_records_max.max(*step_swept_records_max);
            for (to, frame) in frames.drain(..) {
                self.counts.frames += 1;
                self.inboxes[to.0 as usize - 1].push(Input::Peer { from: id(at), frame }.into());
            }
            for (op, action) in actions.drain(..) {
                self.counts.fsyncs += u64::from(matches!(action, DiskAction::Sync { .. } | DiskAction::SyncDir { .. }));
                self.inboxes[at].push(Input::DiskDone { op, result: disk.perform(&action) }.into());
            }
            for job in jobs.drain(..) {
                self.inboxes[at].extend(job.completion().map(Item::from));
                job.run();
            }
        }
    }

    fn call(&mut self, request: Request) {
        self.calls += 1;
        let (waiting, answer) = Waiting::new(Arc::new(Semaphore::new(1)).try_acquire_owned().expect("it is free"));
        let call = CallId(self.calls);
        let item = Item::Call { call, caller: Caller::Nobody, deadline: Instant::NEVER, request, waiting };
        self.inboxes[self.calls as usize % 3].push(item);
        self.answers.push(answer);
    }

    /// Writes random keys through all members, and returns the work until all are answered.
    fn put(&mut self, puts: u64) -> Counts {
        self.counts = Counts::default();
        for put in 1..=puts {
            let key = (detcd_core::seed::draw(0, &[self.calls]) % KEYS).to_string().into();
            self.call(Request::Put(PutRequest { key, value: VALUE.into(), ..Default::default() }));
            if put % PUTS_PER_ROUND == 0 {
                self.round();
            }
        }
        (0..10).for_each(|_| self.round());
        for mut answer in self.answers.drain(..) {
            assert!(matches!(answer.try_recv(), Ok((Answer::Reply(Ok(_)), _))));
        }
        self.counts
    }

    /// Returns the work of a thousand puts, and that of as many during the sweep of a compaction.
    fn measure(mut self) -> [Counts; 2] {
        let plain = self.put(1_000);
        let revision = self.members[0].0.node.view().revision();
        self.call(Request::Compact(CompactionRequest { revision, physical: false }));
        let sweeping = self.put(1_000);
        assert!(self.members[0].0.node.view().is_sweeping() && sweeping.step_swept_records_max > 0);
        [plain, sweeping]
    }
}

/// The bounds are about a tenth above the counts. Lower them when the counts fall.
#[test]
fn the_work_for_a_thousand_puts_is_bounded() {
    let [in_place, published] = [true, false].map(|shares_thread| Cluster::filled(shares_thread).measure());
    // Apply copies each row and tree node that it shares with the published view, with one or two allocations.
    let copies = |phase: usize| published[phase].allocations - in_place[phase].allocations;
    let [plain, sweeping] = in_place;
    let bounds = [
        ("allocations", plain.allocations, 26_400),
        ("allocations during a sweep", sweeping.allocations, 44_000),
        ("copied rows", copies(0), 6_900),
        ("copied rows during a sweep", copies(1), 12_700),
        ("fsyncs", plain.fsyncs.max(sweeping.fsyncs), 135),
        ("frames", plain.frames.max(sweeping.frames), 335),
        ("bytes allocated in one round", plain.round_bytes_max.max(sweeping.round_bytes_max), 400_000),
        ("records swept in one step", sweeping.step_swept_records_max, 115),
    ];
    assert!(bounds.iter().all(|(_, count, max)| count <= max), "{bounds:?}");
}
