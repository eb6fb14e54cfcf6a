//! Runs a local cluster of real processes: `detcd`, or any program that accepts etcd's flags.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use tempfile::TempDir;

use crate::launch;

/// The log message with which a member reports that it is serving. It is the same as etcd's.
pub const READY: &str = "ready to serve client requests";

/// How long a member may take to become ready, generous because test machines are small.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// An error in starting or stopping a member. Where a member is at fault, the message includes the end of its log.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// An I/O operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The process exited before it became ready.
    #[error("{name} exited before becoming ready ({status}):\n{log}")]
    Ended {
        /// The member's name.
        name: String,
        /// The exit status of the process.
        status: ExitStatus,
        /// The last lines of the member's log.
        log: String,
    },
    /// The process is running, but did not become ready or exit in time.
    #[error("{name} did not {what} within {within:?}:\n{log}")]
    Late {
        /// The member's name.
        name: String,
        /// What the member was expected to do.
        what: &'static str,
        /// The timeout that expired.
        within: Duration,
        /// The last lines of the member's log.
        log: String,
    },
}

fn failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> ClusterError {
    let what = what.into();
    move |source| ClusterError::Io { what, source }
}

/// One member of a [`Cluster`]: its name, ports and flags, and its process while it is running.
#[derive(Debug)]
pub struct MemberProcess {
    name: String,
    client_port: u16,
    peer_port: u16,
    /// The schemes of the client URL and the peer URL.
    schemes: [&'static str; 2],
    folder: PathBuf,
    arguments: Vec<String>,
    child: Option<Child>,
    /// The log file offset at which the output of the latest start begins.
    log_start: usize,
}

impl MemberProcess {
    /// Creates member `number` of the cluster in `folder`, with free ports and no flags yet. Its URLs use https if
    /// `flags` configure a certificate for them.
    fn new(number: usize, folder: &Path, flags: &[String]) -> MemberProcess {
        let has = |name: String| flags.iter().any(|flag| flag.starts_with(&name));
        let scheme =
            |side| if has(format!("--{side}cert-file")) || has(format!("--{side}auto-tls")) { "https" } else { "http" };
        MemberProcess {
            schemes: ["", "peer-"].map(scheme),
            name: format!("m{number}"),
            client_port: free_port(),
            peer_port: free_port(),
            folder: folder.to_owned(),
            arguments: Vec::new(),
            child: None,
            log_start: 0,
        }
    }

    /// Sets the member's flags. `peers` is its `--initial-cluster`, and `more` is appended.
    fn configure(&mut self, peers: &str, more: &[String]) {
        let token = self.folder.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let flags = [
            ("--name", self.name.clone()),
            ("--data-dir", self.data_dir().to_string_lossy().into_owned()),
            ("--listen-client-urls", self.client_url()),
            ("--advertise-client-urls", self.client_url()),
            ("--listen-peer-urls", self.peer_url()),
            ("--initial-advertise-peer-urls", self.peer_url()),
            ("--initial-cluster", peers.to_owned()),
            ("--initial-cluster-token", token),
        ];
        self.arguments = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
        self.arguments.extend(more.iter().cloned());
    }

    /// Returns the member's name: `m1`, `m2` and so on.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of the member's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.folder.join(format!("{}.etcd", self.name))
    }

    /// Returns the loopback port on which the member serves clients.
    pub fn client_port(&self) -> u16 {
        self.client_port
    }

    /// Returns the loopback port on which the member serves its peers.
    pub fn peer_port(&self) -> u16 {
        self.peer_port
    }

    /// Returns the member's client URL.
    pub fn client_url(&self) -> String {
        format!("{}://127.0.0.1:{}", self.schemes[0], self.client_port)
    }

    /// Returns the member's peer URL.
    pub fn peer_url(&self) -> String {
        format!("{}://127.0.0.1:{}", self.schemes[1], self.peer_port)
    }

    /// Returns the member's command-line arguments.
    pub fn arguments(&self) -> &[String] {
        &self.arguments
    }

    /// Returns the PID of the member's process, or `None` if it is not running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the member's stdout and stderr since its latest start.
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes[self.log_start.min(bytes.len())..]).into_owned()
    }

    /// Returns the path of the file with the member's stdout and stderr of all starts.
    pub fn log_path(&self) -> PathBuf {
        self.folder.join(format!("{}.log", self.name))
    }

    fn log_end(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    fn start(&mut self, wrapper: &[String], program: &Path) -> Result<(), ClusterError> {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())
            .map_err(failed(format!("open {}", self.log_path().display())))?;
        let length = log.metadata().map_err(failed("read the size of the log file"))?.len();
        self.log_start = usize::try_from(length).expect("a log fits in memory");
        let mut words = wrapper.iter().map(Path::new).chain([program]);
        let first = words.next().expect("there is the program");
        let mut command = launch::dying_with_us(first).map_err(failed("find the launcher"))?;
        command.args(words).args(&self.arguments).stdin(Stdio::null());
        command.stdout(log.try_clone().map_err(failed("duplicate the log file descriptor"))?).stderr(log);
        self.child = Some(launch::spawn(command).map_err(failed(format!("start {}", program.display())))?);
        Ok(())
    }

    fn wait_ready(&mut self) -> Result<(), ClusterError> {
        let begin = Instant::now();
        loop {
            if self.log().contains(READY) {
                return Ok(());
            }
            let child = self.child.as_mut().expect("a member that is waited for was started");
            if let Some(status) = child.try_wait().map_err(failed("wait for a member"))? {
                self.child = None;
                return Err(ClusterError::Ended { name: self.name.clone(), status, log: self.log_end() });
            }
            if begin.elapsed() > READY_WITHIN {
                return Err(self.late("become ready", READY_WITHIN));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn late(&self, what: &'static str, within: Duration) -> ClusterError {
        ClusterError::Late { name: self.name.clone(), what, within, log: self.log_end() }
    }

    fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("only a running member gets signals");
        let number = i32::try_from(child.id()).expect("process numbers are small");
        let pid = Pid::from_raw(number).expect("process numbers are positive");
        kill_process(pid, signal).expect("our own child can be signalled");
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have exited already.
            let _ = child.kill();
            // If it leads a process group, it may be a script that has forked the server.
            let _ = rustix::process::kill_process_group(Pid::from_child(&child), Signal::KILL);
            let _ = child.wait();
        }
    }
}

/// The configuration of a [`Cluster`].
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The server binary that every member runs.
    pub program: PathBuf,
    /// The number of members.
    pub members: usize,
    /// Extra flags passed to every member.
    pub flags: Vec<String>,
}

impl ClusterOptions {
    /// Returns the options for three members of `program` with no extra flags.
    pub fn three(program: PathBuf) -> ClusterOptions {
        ClusterOptions { program, members: 3, flags: Vec::new() }
    }
}

/// A cluster of member processes in a temporary directory. Dropping it kills them and deletes the directory.
///
/// If `DETCD_KEEP` is set or the test panics, the directory is kept and its path is printed.
#[derive(Debug)]
pub struct Cluster {
    wrapper: Vec<String>,
    program: PathBuf,
    members: Vec<MemberProcess>,
    /// Extra flags passed to every member.
    flags: Vec<String>,
    folder: Option<TempDir>,
}

impl Cluster {
    /// Starts all members and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a member does not become ready.
    pub fn start(options: &ClusterOptions) -> Result<Cluster, ClusterError> {
        let mut cluster = Cluster::prepare(options)?;
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Creates the temporary directory and assigns ports and flags, without starting any process.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn prepare(options: &ClusterOptions) -> Result<Cluster, ClusterError> {
        let folder = tempfile::Builder::new()
            .prefix("detcd-cluster-")
            .tempdir()
            .map_err(failed("create a temporary directory"))?;
        let mut members: Vec<MemberProcess> =
            (1..=options.members).map(|number| MemberProcess::new(number, folder.path(), &options.flags)).collect();
        let peers = initial_cluster(&members);
        for member in &mut members {
            member.configure(&peers, &options.flags);
        }
        let ClusterOptions { program, flags, .. } = options.clone();
        Ok(Cluster { wrapper: Vec::new(), program, members, flags, folder: Some(folder) })
    }

    /// Prepares a new member that will join the members with the indexes `present`, and returns its index. The caller
    /// must add it to the cluster with MemberAdd, and then start it.
    pub fn prepare_joining(&mut self, present: &[usize]) -> usize {
        let index = self.members.len();
        self.members.push(MemberProcess::new(index + 1, self.folder(), &self.flags));
        let listed = present.iter().chain([&index]).map(|index| &self.members[*index]);
        let peers = initial_cluster(listed);
        let more = [&self.flags[..], &["--initial-cluster-state".into(), "existing".into()]].concat();
        self.members[index].configure(&peers, &more);
        index
    }

    /// Starts all stopped members concurrently and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a member does not become ready.
    pub fn start_all(&mut self) -> Result<(), ClusterError> {
        let down: Vec<usize> = (0..self.members.len()).filter(|index| self.members[*index].child.is_none()).collect();
        for index in &down {
            self.members[*index].start(&self.wrapper, &self.program)?;
        }
        down.into_iter().try_for_each(|index| self.members[index].wait_ready())
    }

    /// Starts the member at the zero-based `index`, without waiting until it is ready.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned.
    pub fn launch(&mut self, index: usize) -> Result<(), ClusterError> {
        self.members[index].start(&self.wrapper, &self.program)
    }

    /// Waits until the member at `index` is ready to serve clients.
    ///
    /// # Errors
    /// Fails if the member exits or does not become ready in time.
    pub fn wait_ready(&mut self, index: usize) -> Result<(), ClusterError> {
        self.members[index].wait_ready()
    }

    /// Starts the stopped member at `index` and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the member exits or does not become ready in time.
    pub fn restart(&mut self, index: usize) -> Result<(), ClusterError> {
        self.launch(index)?;
        self.wait_ready(index)
    }

    /// Waits until the process of the member at `index` exits, and returns its exit status.
    ///
    /// # Errors
    /// Fails if the process is still running after `within`.
    pub fn wait_exit(&mut self, index: usize, within: Duration) -> Result<ExitStatus, ClusterError> {
        let begin = Instant::now();
        loop {
            if let Some(status) = self.poll_exit(index)? {
                return Ok(status);
            }
            if begin.elapsed() > within {
                return Err(self.members[index].late("exit", within));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the exit status of the started member at `index`, or `None` if it is still running.
    ///
    /// # Errors
    /// Fails if the operating system cannot report the status.
    pub fn poll_exit(&mut self, index: usize) -> Result<Option<ExitStatus>, ClusterError> {
        let child = self.members[index].child.as_mut().expect("a member that is waited for was started");
        Ok(child.try_wait().map_err(failed("wait for a member"))?.inspect(|_| self.members[index].child = None))
    }

    /// Sends SIGTERM to the member at `index`, without waiting until it exits.
    pub fn request_stop(&self, index: usize) {
        self.members[index].signal(Signal::TERM);
    }

    /// Kills the member at `index` with SIGKILL, if it is running.
    pub fn kill(&mut self, index: usize) {
        self.members[index].kill();
    }

    /// Sends SIGTERM to the member at `index` and waits until it exits.
    ///
    /// # Errors
    /// Fails if the member does not exit within 30 seconds.
    pub fn terminate(&mut self, index: usize) -> Result<ExitStatus, ClusterError> {
        self.request_stop(index);
        self.wait_exit(index, Duration::from_secs(30))
    }

    /// Sends SIGSTOP to the member at `index`. Its threads run on until one of them handles the signal.
    pub fn request_pause(&self, index: usize) {
        self.members[index].signal(Signal::STOP);
    }

    /// Pauses the member at `index` with SIGSTOP, and waits until all its threads have stopped. Its connections stay
    /// open.
    pub fn pause(&self, index: usize) {
        self.request_pause(index);
        launch::wait_until_stopped(self.members[index].child.as_ref().expect("it got the signal"));
    }

    /// Resumes the paused member at `index` with SIGCONT.
    pub fn resume(&self, index: usize) {
        self.members[index].signal(Signal::CONT);
    }

    /// Sets the binary that members run from their next start.
    pub fn set_program(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Sets a command, such as `strace -D`, under which members run from their next start. It must execute the program
    /// in its own process, because that is the one that gets the signals.
    pub fn set_wrapper(&mut self, wrapper: Vec<String>) {
        self.wrapper = wrapper;
    }

    /// Replaces the command-line arguments of the member at `index`, from its next start.
    pub fn set_arguments(&mut self, index: usize, arguments: Vec<String>) {
        self.members[index].arguments = arguments;
    }

    /// Returns whether every member has logged a cluster version above 1. That happens once all members have contacted
    /// each other and recorded each other's data directory IDs.
    pub fn has_met(&self) -> bool {
        self.versions().all(|version| version > 1)
    }

    /// Returns the highest cluster version that each member has logged since its latest start, or 1 if it logged none.
    pub fn versions(&self) -> impl Iterator<Item = u64> {
        let version = |line: &str| line.split_once("\"version\":")?.1.trim_end_matches('}').parse().ok();
        // Earlier releases of detcd log "is listed in a cluster" instead of "updated cluster version".
        let is_about_version =
            |line: &&str| line.contains("updated cluster version") || line.contains("is listed in a cluster");
        self.members
            .iter()
            .map(move |member| member.log().lines().filter(is_about_version).filter_map(version).max().unwrap_or(1))
    }

    /// Returns the members, in index order.
    pub fn members(&self) -> &[MemberProcess] {
        &self.members
    }

    /// Returns the members' client URLs, in index order.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(MemberProcess::client_url).collect()
    }

    /// Returns the PIDs of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(MemberProcess::pid).collect()
    }

    /// Returns the temporary directory that holds the members' data directories and logs.
    pub fn folder(&self) -> &Path {
        self.folder.as_ref().expect("the folder goes last").path()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.kill();
        }
        if let Some(folder) = self.folder.take()
            && (std::thread::panicking() || std::env::var_os("DETCD_KEEP").is_some())
        {
            eprintln!("the members' data and logs are kept in {}", folder.keep().display());
        }
    }
}

/// Returns the value of `--initial-cluster` for these members.
fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a MemberProcess>) -> String {
    let named = members.into_iter().map(|member| format!("{}={}", member.name, member.peer_url()));
    named.collect::<Vec<_>>().join(",")
}

/// The sockets that reserve the ports of [`free_port`].
static TAKEN: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// Gives up a port of [`free_port`], so that a process that starts many clusters does not run out of descriptors.
pub fn release_port(port: u16) {
    TAKEN.lock().expect("nobody panics with it").retain(|socket| socket.local_addr().is_ok_and(|it| it.port() != port));
}

/// Reserves and returns a free loopback TCP port.
///
/// The port is below the ephemeral range, so no outgoing connection takes it while its member is down. To keep other
/// test processes from choosing it, this process holds the UDP port with the same number until it exits.
///
/// # Panics
/// Panics if no port is free.
pub fn free_port() -> u16 {
    const FIRST: u16 = 20_000;
    const COUNT: u16 = 12_000;
    let mut taken = TAKEN.lock().expect("nobody panics with it");
    if taken.is_empty() {
        allow_many_files();
    }
    // Concurrent test processes start their searches at different ports.
    let own = std::process::id() % u32::from(COUNT) * 97 + u32::try_from(taken.len()).expect("few ports");
    for offset in 0..u32::from(COUNT) {
        let port = FIRST + u16::try_from((own + offset) % u32::from(COUNT)).expect("less than COUNT");
        let address = (Ipv4Addr::LOCALHOST, port);
        if let Ok(sign) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            taken.push(sign);
            return port;
        }
    }
    panic!("no port is free between {FIRST} and {}", FIRST + COUNT);
}

/// Each port that is taken holds a descriptor, and a shell on macOS allows only 256.
fn allow_many_files() {
    const FILES_MIN: u64 = 10_240;
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.map(|files| files.max(FILES_MIN));
    // Under a lower hard limit this fails, and the descriptors may still suffice.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, ..limit });
}

/// Returns the contents of every file under `folder`, keyed by path. Tests compare two such maps to check that a
/// directory was not modified.
///
/// # Errors
/// Fails if a file or directory cannot be read.
pub fn image(folder: &Path) -> io::Result<std::collections::BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = std::collections::BTreeMap::new();
    let mut open = vec![folder.to_owned()];
    while let Some(next) = open.pop() {
        for entry in std::fs::read_dir(&next)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                open.push(entry.path());
                found.insert(entry.path(), b"folder".to_vec());
            } else {
                let mut content = Vec::new();
                io::Read::read_to_end(&mut File::open(entry.path())?, &mut content)?;
                found.insert(entry.path(), content);
            }
        }
    }
    Ok(found)
}
