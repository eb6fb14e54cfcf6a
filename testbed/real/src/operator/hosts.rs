//! An operator's hosts, as processes and directories.

use std::cell::{Cell, RefCell};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use detcd_core::NodeConfig;
use detcd_core::api::{Request, Response};
use detcd_harness::cluster::{Cluster, ClusterOptions};
use detcd_history::operator::{HostFlags, Hosts};
use detcd_history::recorder::Endpoints;
use detcd_sim::check::{Finding, Violation, ViolationKind};
use detcd_sim::history::Nanos;
use detcd_sim::impact::StepResult;
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::steps::{Act, Operation, Reply, UNREACHABLE};
use tokio::time::sleep;

use crate::servers::{has_panicked, is_accident, last_words};
use crate::support::{Setup, changed_flags};
use crate::world::POLL;

const RESTART_PAUSE: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
const BACKUP: &str = "backup.db";

#[derive(Default)]
struct Service {
    is_started: bool,
    /// Whether its member has answered since then.
    has_served: bool,
    exited_at: Option<Instant>,
    /// The term in which its member leads.
    leads_in: Option<u64>,
    /// The flags for the knobs that steps have changed.
    knob_flags: Vec<String>,
}

pub(super) struct Processes {
    program: PathBuf,
    pub is_detcd: bool,
    /// The flags that no step sets, and the knobs that they stand for.
    flags: Vec<Vec<String>>,
    planned: PerMachine<NodeConfig>,
    has_quota: bool,
    pub results: RefCell<Vec<StepResult>>,
    /// The first exit of a member that is a bug.
    pub crash: RefCell<Option<Violation>>,
    /// Whether a step has changed a disk, the flags or the members, after which a member may have a reason to exit.
    is_altered: Cell<bool>,
    cluster: RefCell<Cluster>,
    services: RefCell<PerMachine<Service>>,
    began: Instant,
    /// The first failure of this runner, as opposed to one of the servers.
    error: RefCell<Option<String>>,
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    // Preallocated WAL segments stay sparse, and hard links stay.
    let status = Command::new("cp").args(["--archive", "--sparse=always"]).args([from, to]).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("cannot copy {}", from.display()))) }
}

impl Processes {
    pub fn new(Setup { program, flags, plan, .. }: &Setup) -> Result<Processes, String> {
        let help = Command::new(program).arg("--help").output().map_err(|it| format!("{}: {it}", program.display()))?;
        let options = ClusterOptions { program: program.into(), members: flags.len(), flags: Vec::new() };
        Ok(Processes {
            program: program.into(),
            is_detcd: String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("--auto-replace"),
            cluster: Cluster::prepare(&options).map_err(|error| error.to_string())?.into(),
            services: PerMachine::new(flags.len(), |_| Service::default()).into(),
            flags: flags.clone(),
            planned: plan.nodes.clone(),
            has_quota: plan.has_quota(),
            results: RefCell::default(),
            crash: RefCell::default(),
            is_altered: false.into(),
            began: Instant::now(),
            error: RefCell::default(),
        })
    }

    fn checked<T>(&self, result: Result<T, impl ToString>) -> Option<T> {
        result.map_err(|error| _ = self.error.borrow_mut().get_or_insert(error.to_string())).ok()
    }

    /// Follows whether a member leads.
    pub async fn poll_status(&self, host: MachineId) {
        loop {
            let status = self.call(host, Request::Status(Default::default())).await;
            self.services.borrow_mut()[host].has_served |= status.is_ok();
            self.services.borrow_mut()[host].leads_in = match status {
                Ok(Response::Status(it)) if it.header.is_some_and(|own| own.member_id == it.leader) => {
                    Some(it.raft_term)
                }
                _ => None,
            };
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Restarts the members that have exited, until this runner fails.
    pub async fn supervise(&self) -> String {
        loop {
            if let Some(error) = self.error.take() {
                return error;
            }
            for host in MachineId::first(self.flags.len()).filter(|host| !self.is_running(*host)) {
                let Service { is_started, exited_at, .. } = self.services.borrow()[host];
                if is_started && exited_at.is_some_and(|at| at.elapsed() >= RESTART_PAUSE) {
                    self.checked(self.cluster.borrow_mut().launch(host.place()));
                }
            }
            sleep(POLL).await;
        }
    }

    /// Returns the log of each member.
    pub fn logs(&self) -> Vec<Vec<u8>> {
        self.cluster.borrow().members().iter().map(|member| fs::read(member.log_path()).unwrap_or_default()).collect()
    }

    fn data_dir(&self, host: MachineId) -> PathBuf {
        self.cluster.borrow().members()[host.place()].data_dir()
    }

    fn client_url(&self, host: MachineId) -> String {
        self.cluster.borrow().members()[host.place()].client_url()
    }

    /// Returns the flags that a restore takes, too.
    fn identity(&self, host: MachineId, flags: &HostFlags) -> Vec<String> {
        let listed = Vec::from_iter(flags.listed.iter().map(|it| format!("{it}={}", self.peer_url(*it))));
        vec![
            format!("--name={host}"),
            format!("--data-dir={}", self.data_dir(host).display()),
            format!("--initial-advertise-peer-urls={}", self.peer_url(host)),
            format!("--initial-cluster={}", listed.join(",")),
            format!("--initial-cluster-token=token-{}", flags.token),
        ]
    }

    /// Runs a program's subcommand on the backup. An error has what it has printed.
    async fn run_on_backup(&self, program: &Path, subcommand: &str, flags: Vec<String>) -> Result<(), String> {
        let mut command = Command::new(program);
        command.args(subcommand.split(' ')).arg(self.cluster.borrow().folder().join(BACKUP)).args(flags);
        let output = tokio::task::spawn_blocking(move || command.output()).await.expect("it does not panic");
        match self.checked(output.map_err(|error| format!("this step needs {}: {error}", program.display()))) {
            Some(output) if output.status.success() => Ok(()),
            Some(output) => Err(String::from_utf8_lossy(&output.stderr).trim().into()),
            None => std::future::pending().await,
        }
    }
}

impl Hosts for Processes {
    type Image = PathBuf;

    fn now(&self) -> Nanos {
        self.began.elapsed().as_nanos() as Nanos
    }

    async fn sleep(&self, time: Nanos) {
        sleep(Duration::from_nanos(time)).await;
    }

    fn begin(&self, operation: &Operation, _: Option<usize>) {
        use Act::{Backup, Expect, Image, Kill, Start, Stop, Wait};
        use io::Write as _;
        if !matches!(operation.act, Start | Stop | Kill | Wait | Expect | Image | Backup)
            || !operation.settings.is_empty()
        {
            self.is_altered.set(true);
        }
        for member in self.cluster.borrow().members() {
            let log = fs::File::options().create(true).append(true).open(member.log_path());
            self.checked(log.and_then(|mut log| log.write_all(format!("==== {operation}\n").as_bytes())));
        }
    }

    fn report(&self, result: StepResult) {
        self.results.borrow_mut().push(result);
    }

    fn configure(&self, host: MachineId, config: &NodeConfig) {
        self.is_altered.set(true);
        self.services.borrow_mut()[host].knob_flags = changed_flags(&self.program, &self.planned[host], config);
    }

    fn start(&self, host: MachineId, flags: &HostFlags) {
        let mut arguments = self.identity(host, flags);
        arguments.extend([
            format!("--listen-peer-urls={}", self.peer_url(host)),
            format!("--listen-client-urls={}", self.client_url(host)),
            format!("--advertise-client-urls={}", self.client_url(host)),
            format!("--initial-cluster-state={}", if flags.joins { "existing" } else { "new" }),
        ]);
        arguments.extend(flags.forces.then(|| "--force-new-cluster".into()));
        arguments.extend((flags.replaces_itself && self.is_detcd).then(|| "--auto-replace".into()));
        arguments.extend(self.flags[host.place()].iter().cloned());
        let knob_flags = self.services.borrow()[host].knob_flags.clone();
        arguments.extend(knob_flags.iter().cloned());
        self.cluster.borrow_mut().set_arguments(host.place(), arguments);
        self.checked(self.cluster.borrow_mut().launch(host.place()));
        self.services.borrow_mut()[host] = Service { is_started: true, knob_flags, ..Service::default() };
    }

    async fn stop(&self, host: MachineId, how: Act) {
        let is_running = self.is_running(host);
        self.services.borrow_mut()[host].is_started = false;
        let began = Instant::now();
        if how == Act::Stop && is_running {
            self.cluster.borrow().request_stop(host.place());
            while self.is_running(host) && began.elapsed() < STOP_TIMEOUT {
                sleep(POLL).await;
            }
        }
        self.cluster.borrow_mut().kill(host.place());
    }

    /// Reaps the member if it has exited, and returns whether it runs.
    fn is_running(&self, host: MachineId) -> bool {
        let mut cluster = self.cluster.borrow_mut();
        let has_process = |cluster: &Cluster| cluster.members()[host.place()].pid().is_some();
        if has_process(&cluster)
            && let Some(status) = self.checked(cluster.poll_exit(host.place())).flatten()
        {
            let service = &mut self.services.borrow_mut()[host];
            let log = cluster.members()[host.place()].log();
            // A member that exits over its data again and again may be about to do so when it is stopped.
            let is_shutting_down = !service.is_started && service.has_served && service.exited_at.is_none();
            service.exited_at = Some(Instant::now());
            let has_no_reason = service.is_started && !self.is_altered.get();
            if has_no_reason || is_accident(status, &log) || is_shutting_down && has_panicked(&log) {
                let finding = Finding::from(format!("{host} exited ({status}): {}", last_words(&log).0));
                self.crash.borrow_mut().get_or_insert(finding.violation(ViolationKind::Crash, "no-halt", self.now()));
            }
        }
        has_process(&cluster)
    }

    fn leader(&self) -> Option<MachineId> {
        let services = self.services.borrow();
        let leaders = services.by_machine().filter(|(_, service)| service.is_started && service.leads_in.is_some());
        leaders.max_by_key(|(_, service)| service.leads_in).map(|(host, _)| host)
    }

    fn has_exited(&self, host: MachineId) -> bool {
        self.services.borrow()[host].exited_at.is_some()
    }

    fn last_exit(&self, host: MachineId) -> Option<String> {
        self.has_exited(host).then(|| last_words(&self.cluster.borrow().members()[host.place()].log()).0)
    }

    fn has_wal(&self, host: MachineId) -> bool {
        let files = fs::read_dir(self.data_dir(host).join("member/wal"));
        files.into_iter().flatten().flatten().any(|file| file.path().extension().is_some_and(|it| it == "wal"))
    }

    fn image(&self, host: MachineId) -> PathBuf {
        let running = self.is_running(host).then_some(host.place());
        let cluster = self.cluster.borrow();
        let path = cluster.folder().join(format!("image-{}", self.now()));
        running.inspect(|index| cluster.pause(*index));
        self.checked(copy_directory(&self.data_dir(host), &path));
        running.inspect(|index| cluster.resume(*index));
        path
    }

    fn set_disk(&self, host: MachineId, image: Option<PathBuf>) {
        let directory = self.data_dir(host);
        if directory.exists() {
            self.checked(fs::remove_dir_all(&directory));
        }
        self.checked(image.map_or(Ok(()), |image| copy_directory(&image, &directory)));
    }

    async fn back_up(&self, host: MachineId) -> bool {
        let flags = vec!["--command-timeout=10s".into(), format!("--endpoints={}", self.client_url(host))];
        self.run_on_backup("etcdctl".as_ref(), "snapshot save", flags).await.is_ok()
    }

    async fn restore(&self, host: MachineId, flags: &HostFlags) -> Result<(), String> {
        let program = if self.is_detcd { &self.program } else { Path::new("etcdutl") };
        let command = if self.is_detcd { "restore" } else { "snapshot restore" };
        let mut flags = self.identity(host, flags);
        flags.extend(self.is_detcd.then(|| "--bump-revision=0".into()));
        self.run_on_backup(program, command, flags).await
    }

    fn has_quota(&self) -> bool {
        self.has_quota
    }

    fn peer_url(&self, host: MachineId) -> String {
        self.cluster.borrow().members()[host.place()].peer_url()
    }

    async fn call(&self, host: MachineId, request: Request) -> Reply {
        let port = self.cluster.borrow().members()[host.place()].client_port();
        let connection = Endpoints::on_loopback([port].into_iter()).connect(0).await;
        connection.map_err(|_| UNREACHABLE)?.call(request).await
    }
}
