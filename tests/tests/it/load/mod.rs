//! Puts a real cluster under load from the `etcd-client` crate and from etcdctl. The runner, the workload and the
//! reference watcher are those of `detcd-sim real`.

mod etcd_client;
mod etcdctl;

use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use detcd_core::proto::etcdserverpb::WatchCreateRequest;
use detcd_history::check::{CheckReport, check_history};
use detcd_real::clients::PlannedClient;
use detcd_real::run::{HISTORY, Recorded, record_script};
use detcd_real::support;
use detcd_real::world::World;
use detcd_sim::Scenario;
use detcd_sim::history::Nanos;
use detcd_sim::workload::{OpKind, PlannedOp};
use detcd_tests::launch;
use tokio::task::JoinSet;

use self::etcd_client::EtcdClient;
use self::etcdctl::Etcdctl;

/// The seed of all runs.
pub const SEED: u64 = 1;

/// Enough keys that old values survive, and few range reads and compactions. The watchers are not drawn.
const WORKLOAD: &str = "keys = 100\ntimeout_ms = 4_000\nlease_ttl_s = { min = 2, max = 12 }
    [workload.mix]\nput = 900\nget = 400\nrange = 20\nhistory = 30\nserializable = 50\ndelete = 160\ndelete_range = 2
    compare_and_swap = 200\nmulti_txn = 120\nnested_txn = 10\nlease = 40\ncompact = 1\nothers = 0";

/// The key ranges of the watchers of `etcd-client`, and that of etcdctl's.
const WATCHED: [(&str, &str); 4] = [("k0", "k3"), ("k3", "k5"), ("k25", "k26"), ("k", "l")];
const WATCHED_BY_ETCDCTL: (&str, &str) = ("k2", "k5");

/// The clients of a run.
pub struct Load {
    /// How many use the `etcd-client` crate.
    pub libraries: u32,
    /// How many run etcdctl.
    pub etcdctls: u32,
    /// How many operations all of them together start per second, if they can keep up.
    pub ops_per_second: u32,
    /// The environment variable that may name a file to save the history in.
    pub history_variable: &'static str,
}

/// A run in which the checkers have found no violation.
pub struct Run {
    /// The contents of its history file.
    pub history: Vec<u8>,
    /// The statistics of the history.
    pub checked: CheckReport,
    /// What the runner has counted.
    pub recorded: Recorded,
}

/// Follows a lease grant with a put and a renewal. The plan has those only later, and a client that has fallen behind
/// the plan would reach them after the lease has expired.
fn with_immediate_use(op: PlannedOp) -> impl Iterator<Item = PlannedOp> {
    let uses = match op.kind {
        OpKind::LeaseGrant { lease, .. } => vec![OpKind::LeaseAttach { lease }, OpKind::LeaseKeepAlive { lease }],
        _ => Vec::new(),
    };
    // The ID makes the value of a put unique. The grant itself writes none.
    std::iter::once(op.clone()).chain(uses.into_iter().map(move |kind| PlannedOp { kind, ..op }))
}

impl Load {
    /// Returns the IDs under which the history shows the clients that run etcdctl.
    pub fn etcdctl_clients(&self) -> Range<u32> {
        self.libraries..self.libraries + self.etcdctls
    }

    /// Runs the clients for as long as `script` takes, against members that have `flags`. `sections` is a scenario
    /// without its name and workload.
    ///
    /// # Panics
    /// If a member fails, the cluster does not converge, or the history is incomplete or has a violation.
    pub fn run(&self, sections: &str, flags: &[String], script: impl AsyncFnOnce(&Rc<World>)) -> Run {
        let rates = format!("clients = {}\nops_per_second = {}", self.etcdctl_clients().end, self.ops_per_second);
        let text = format!("name = 'load'\nwhy = ''\n{sections}\n[workload]\n{rates}\n{WORKLOAD}");
        let scenario = Scenario::parse("load.toml", &text).expect("the scenario is valid");
        let mut setup = support::setup(&scenario, SEED, &launch::detcd(), flags);
        setup.plan.ops = setup.plan.ops.into_iter().flat_map(with_immediate_use).collect();
        assert!(setup.left_out.is_empty(), "{:?}", setup.left_out);
        // It has the history and the members' logs, and is kept if the run fails.
        let directory = tempfile::Builder::new().prefix("detcd-load-").tempdir().expect("a directory").keep();
        let recorded = record_script(&setup, &directory, async |world| {
            let clients = self.start(world);
            script(world).await;
            world.end_load();
            clients.join_all().await;
        });
        let (recorded, path) = (recorded.expect("the run is recorded"), directory.join(HISTORY));
        let history = std::fs::read(&path).expect("the history can be read");
        if let Some(wanted) = std::env::var_os(self.history_variable).map(PathBuf::from) {
            std::fs::write(&wanted, &history).expect("the history can be saved");
            eprintln!("the history is in {}", wanted.display());
        }
        let (checked, hint) = (check_history(&history[..]), format!("detcd-sim check {}", path.display()));
        let checked = checked.unwrap_or_else(|error| panic!("{error}\n{hint}"));
        eprintln!("{} acknowledged writes; {checked}", recorded.acknowledged_writes);
        assert!(recorded.violation.is_none(), "{:?}\n{hint}", recorded.violation);
        assert_eq!(checked.by_key, None, "members send all numbers, and the reference watcher all revisions\n{hint}");
        assert_eq!(checked.detail, None, "{hint}");
        std::fs::remove_dir_all(directory).expect("the directory is ours");
        Run { history, checked, recorded }
    }

    fn start(&self, world: &Rc<World>) -> JoinSet<()> {
        let (client, mut tasks) = (|number| PlannedClient::new(world, number), JoinSet::new());
        let watch = |(key, range_end): (&'static str, &'static str), prev_kv| WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv,
            ..Default::default()
        };
        for number in 0..self.libraries {
            tasks.spawn_local(client(number).call_all::<EtcdClient>());
        }
        for (number, range) in (0..).zip(WATCHED) {
            let request = watch(range, number % 2 == 0);
            tasks.spawn_local(client(number).watch::<EtcdClient>(request, number.into(), Nanos::MAX));
        }
        for number in self.etcdctl_clients() {
            tasks.spawn_local(client(number).call_all::<Etcdctl>());
        }
        if let Some(number) = self.etcdctl_clients().next() {
            // etcdctl does not print where a watch without a start revision begins.
            let request = WatchCreateRequest { start_revision: 2, ..watch(WATCHED_BY_ETCDCTL, true) };
            tasks.spawn_local(client(number).watch::<Etcdctl>(request, 0, Nanos::MAX));
        }
        tasks
    }
}
