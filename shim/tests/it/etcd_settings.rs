//! Runs `detcd` with the settings of etcd deployments: a dedicated WAL directory, log files, and service managers.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use detcd::rpc::kv_client::KvClient;
use detcd_core::proto::etcdserverpb::{PutRequest, RangeRequest};
use detcd_harness::cluster::free_port;
use rustix::process::{Pid, Signal, kill_process};
use tonic::transport::Channel;

/// How long anything may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const READY: &str = "ready to serve client requests";

/// A `detcd` process in `folder`, with its output in the files `stdout` and `stderr`. It is killed when dropped.
struct Process<'a> {
    child: Child,
    folder: &'a Path,
    port: u16,
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl<'a> Process<'a> {
    /// Runs `detcd` with `arguments`, after the shell commands in `setup`.
    fn spawn(folder: &'a Path, setup: &str, arguments: &str) -> Process<'a> {
        let port = free_port();
        let url = format!("http://127.0.0.1:{port}");
        let output = |name| File::create(folder.join(name)).expect("a file");
        let child = Command::new("sh")
            .args(["-c", &format!("{setup}\nexec \"$0\" {arguments}"), env!("CARGO_BIN_EXE_detcd")])
            .envs([("ETCD_LISTEN_CLIENT_URLS", url.as_str()), ("ETCD_ADVERTISE_CLIENT_URLS", url.as_str())])
            .envs([("ETCD_LISTEN_PEER_URLS", "http://127.0.0.1:0"), ("ETCD_DATA_DIR", "data")])
            .current_dir(folder)
            .stdout(output("stdout"))
            .stderr(output("stderr"))
            .spawn();
        Process { child: child.expect("it starts"), folder, port }
    }

    fn text(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(file)).unwrap_or_default()
    }

    fn wait_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) {
        let begun = Instant::now();
        while !is_done(self) {
            assert!(begun.elapsed() < TIMEOUT, "timed out: {}", self.text("stderr"));
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn exit_status(&mut self) -> ExitStatus {
        self.wait_until(|process| process.child.try_wait().expect("our child").is_some());
        self.child.wait().expect("our child")
    }

    async fn client(&mut self) -> KvClient<Channel> {
        self.wait_until(|process| process.text("stderr").contains(READY));
        let channel = Channel::from_shared(format!("http://127.0.0.1:{}", self.port)).expect("a URL");
        KvClient::new(channel.connect().await.expect("it listens"))
    }
}

/// Runs `detcd` to its end, and checks its exit status and that its output contains `expected`.
fn assert_exits(folder: &Path, arguments: &str, status: i32, expected: &str) {
    let mut process = Process::spawn(folder, "", arguments);
    let (code, output) = (process.exit_status().code(), process.text("stdout") + &process.text("stderr"));
    assert!(code == Some(status) && output.contains(expected), "{arguments}: {code:?}: {output}");
}

async fn assert_serves_the_key(folder: &Path, arguments: &str) {
    let mut member = Process::spawn(folder, "", arguments);
    let found = member.client().await.range(RangeRequest { key: "k".into(), ..Default::default() }).await;
    assert_eq!(found.expect("a range").into_inner().count, 1, "{arguments}");
}

#[tokio::test]
async fn a_dedicated_wal_directory_works_with_every_command() {
    let temporary = tempfile::tempdir().expect("a folder");
    let folder = temporary.path();
    for mount_point in ["wal", "restored", "restored-wal"] {
        fs::create_dir_all(folder.join(mount_point).join("lost+found")).expect("a directory");
    }
    let mut member = Process::spawn(folder, "", "--wal-dir wal");
    member.client().await.put(PutRequest { key: "k".into(), ..Default::default() }).await.expect("a put");
    member.wait_until(|_| detcd::disk::wal_dir::holds_checkpoint(&folder.join("data")));
    drop(member);
    assert!(detcd::disk::wal_dir::holds_wal(&folder.join("wal")));
    assert_exits(folder, "verify data", 0, "");

    fs::rename(folder.join("wal"), folder.join("moved")).expect("renamed");
    fs::create_dir(folder.join("wal")).expect("an empty mount point");
    for arguments in ["--wal-dir wal", "--wal-dir wal --force-new-cluster", ""] {
        assert_exits(folder, arguments, 1, "is missing from");
    }
    assert_exits(folder, "verify data --save rescued.db", 1, "the WAL that continues from this checkpoint is missing");
    assert!(folder.join("rescued.db").exists());
    assert_exits(folder, "--data-dir wiped --wal-dir moved", 1, "does not belong to");
    assert_exits(folder, "verify data --wal-dir moved --save backup.db", 0, "");
    assert_serves_the_key(folder, "--wal-dir moved --force-new-cluster").await;

    assert_exits(folder, "restore backup.db --data-dir restored --wal-dir moved", 1, "--wal-dir: moved is not empty");
    assert_exits(folder, "restore backup.db --data-dir restored --wal-dir restored-wal", 0, "source's revision 2");
    assert!(detcd::disk::wal_dir::holds_wal(&folder.join("restored-wal")));
    assert_serves_the_key(folder, "--data-dir restored --wal-dir restored-wal").await;
}

#[tokio::test]
async fn an_etcd_with_a_dedicated_wal_directory_is_imported() {
    let Some(etcd) = detcd_harness::etcd::peer("importing an etcd with --wal-dir") else { return };
    let temporary = tempfile::tempdir().expect("a folder");
    let folder = temporary.path();
    let start = format!(
        "ETCD_DATA_DIR=old exec '{}' --wal-dir old-wal --heartbeat-interval 10 --election-timeout 100",
        etcd.display()
    );
    let mut old = Process::spawn(folder, &start, "");
    old.client().await.put(PutRequest { key: "k".into(), ..Default::default() }).await.expect("a put");
    drop(old);
    assert_exits(folder, "--data-dir old --wal-dir old-wal", 1, "is an etcd data directory");
    assert_exits(folder, "restore old", 1, "no WAL found");
    assert_exits(folder, "restore old --source-wal-dir old-wal --wal-dir wal", 0, "source's revision 2");
    assert_serves_the_key(folder, "--wal-dir wal").await;
}

#[test]
fn the_log_goes_to_every_output_and_a_full_file_is_rotated() {
    let temporary = tempfile::tempdir().expect("a folder");
    let folder = temporary.path();
    // The member falls back to stderr, where it then logs that the data directory is unusable.
    let flags = "--log-outputs logs/etcd.log --data-dir /dev/null/data";
    assert_exits(folder, flags, 1, "--log-outputs: cannot open logs/etcd.log");
    assert_exits(folder, flags, 1, "failed to start");
    fs::create_dir(folder.join("logs")).expect("a directory");
    File::create(folder.join("logs/etcd.log")).and_then(|file| file.set_len(1 << 20)).expect("a full file");
    let flags =
        r#"--log-outputs stdout,logs/etcd.log --enable-log-rotation --log-rotation-config-json '{"maxsize":1}'"#;
    let mut member = Process::spawn(folder, "", flags);
    member.wait_until(|member| member.text("logs/etcd.log").contains(READY) && member.text("stdout").contains(READY));
    assert!(member.text("logs/etcd.log").starts_with("{\"level\":"));
    assert_eq!(
        (fs::read_dir(folder.join("logs")).expect("a directory").count(), member.text("stderr")),
        (2, String::new())
    );
}

#[test]
fn a_log_line_that_a_file_does_not_take_goes_to_stderr() {
    if detcd_harness::etcd::lacks_linux("logging to /dev/full") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let mut member = Process::spawn(folder.path(), "", "--log-outputs /dev/full");
    member.wait_until(|member| member.text("stderr").contains(READY));
}

#[cfg(not(target_os = "linux"))]
#[test]
fn a_notification_socket_in_the_abstract_namespace_is_said_to_require_linux() {
    detcd_harness::etcd::skipped("readiness on an abstract socket: Linux is required");
    let folder = tempfile::tempdir().expect("a folder");
    let mut member = Process::spawn(folder.path(), "export NOTIFY_SOCKET=@name", "");
    member.wait_until(|member| member.text("stderr").contains("abstract namespace requires Linux"));
}

#[cfg(target_os = "linux")]
#[test]
fn readiness_reaches_a_notification_socket_in_the_abstract_namespace() {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let folder = tempfile::tempdir().expect("a folder");
    let name = folder.path().display().to_string();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).expect("a name")).expect("a socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let _member = Process::spawn(folder.path(), &format!("export NOTIFY_SOCKET='@{name}'"), "");
    let mut message = [0; 100];
    let length = socket.recv(&mut message).expect("a notification");
    assert_eq!(&message[..length], b"READY=1\n");
}

#[test]
fn a_file_size_limit_is_reported_as_an_error() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut member = Process::spawn(folder.path(), "ulimit -f 1000", "");
    assert_eq!(member.exit_status().code(), Some(1));
    assert!(member.text("stderr").contains("File too large"), "{}", member.text("stderr"));
}

#[test]
fn sigterm_ends_a_member_that_is_waiting_to_join() {
    let folder = tempfile::tempdir().expect("a folder");
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    silent.set_nonblocking(true).expect("non-blocking");
    let members = format!("default=http://localhost:2380,other=http://{}", silent.local_addr().expect("an address"));
    let mut member =
        Process::spawn(folder.path(), "", &format!("--initial-cluster-state existing --initial-cluster {members}"));
    member.wait_until(|_| silent.accept().is_ok());
    kill_process(Pid::from_child(&member.child), Signal::TERM).expect("it runs");
    assert_eq!(member.exit_status().signal(), Some(Signal::TERM.as_raw()));
}

#[tokio::test]
async fn a_burst_of_connections_waits_in_the_backlog() {
    let url = detcd::urls::Url::parse("http://127.0.0.1:0").expect("a URL");
    let listener = detcd::host::Host::start().listen(&url).await.expect("a listener");
    let limit = fs::read_to_string("/proc/sys/net/core/somaxconn").ok().and_then(|text| text.trim().parse().ok());
    let address = listener.address().expect("TCP");
    let connect = |_| TcpStream::connect_timeout(&address, TIMEOUT).expect("a place in the backlog");
    let _waiting: Vec<TcpStream> = (0..limit.unwrap_or(128).min(200)).map(connect).collect();
}

#[test]
fn every_flag_in_the_help_of_etcd_is_accepted() {
    let Some(etcd) = detcd_harness::etcd::peer("the flags of etcd --help") else { return };
    let help = String::from_utf8(Command::new(etcd).arg("--help").output().expect("it runs").stdout).expect("text");
    let names: Vec<&str> =
        help.lines().filter_map(|line| line.strip_prefix("  --")?.split([' ', '=']).next()).collect();
    assert!(names.len() > 90, "{help}");
    for name in names {
        detcd::flags::parse([format!("--{name}=0")], []).expect(name);
    }
}
