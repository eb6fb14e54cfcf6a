//! Runs `detcd` as systemd does: with a configuration file and a notification socket (`sd_notify`).

use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// The timeout for anything that must happen. It is generous because test machines are busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A process that is killed when this is dropped, even if the test fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn systemd_gets_readiness_watchdog_and_stopping_notifications() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    let anywhere = "http://127.0.0.1:0";
    let text = format!(
        "name: m\ndata-dir: {}\nlisten-client-urls: {anywhere}\nadvertise-client-urls: {anywhere}\n\
         listen-peer-urls: {anywhere}\n",
        path("data").display()
    );
    std::fs::write(path("etcd.yaml"), text).expect("written");
    let notifications = UnixDatagram::bind(path("notify")).expect("a socket");
    notifications.set_read_timeout(Some(TIMEOUT)).expect("a time limit");
    let child = Command::new(env!("CARGO_BIN_EXE_detcd"))
        .args(["--config-file", path("etcd.yaml").to_str().expect("a text"), "--name", "does-not-count"])
        .env("NOTIFY_SOCKET", path("notify"))
        .env("WATCHDOG_USEC", "50000")
        .spawn()
        .expect("it starts");
    let mut running = Running(child);
    let next = || {
        let mut words = [0; 100];
        let length = notifications.recv(&mut words).expect("a word in time");
        String::from_utf8_lossy(&words[..length]).trim().to_string()
    };
    assert_eq!([next(), next(), next()], ["READY=1", "WATCHDOG=1", "WATCHDOG=1"]);
    let pid = Pid::from_child(&running.0);
    kill_process(pid, Signal::TERM).expect("it runs");
    while next() != "STOPPING=1" {}
    running.0.wait().expect("it ends");
    assert!(path("data/member").is_dir());
}

/// This happens with clients that leak connections, or with a low limit on open files.
#[tokio::test]
async fn idle_connections_leave_files_for_the_disk() {
    const FILES: usize = 60;
    let folder = tempfile::tempdir().expect("a folder");
    let log = folder.path().join("log");
    let port = detcd_harness::cluster::free_port();
    let program = format!(
        "ulimit -n {FILES}; exec {} --data-dir {} --snapshot-count 10 --listen-client-urls http://127.0.0.1:{port} \
         --advertise-client-urls http://127.0.0.1:{port} --listen-peer-urls http://127.0.0.1:0 --log-level debug",
        env!("CARGO_BIN_EXE_detcd"),
        folder.path().join("data").display()
    );
    let errors = std::fs::File::create(&log).expect("a file");
    let child = Command::new("sh").args(["-c", &program]).stderr(errors).spawn().expect("it starts");
    let _running = Running(child);
    let begun = std::time::Instant::now();
    while !std::fs::read_to_string(&log).expect("a log").contains("ready to serve") {
        assert!(begun.elapsed() < TIMEOUT, "it does not serve");
        std::thread::sleep(Duration::from_millis(20));
    }
    let channel = tonic::transport::Channel::from_shared(format!("http://127.0.0.1:{port}")).expect("a URL");
    let mut kv = detcd::rpc::kv_client::KvClient::new(channel.connect().await.expect("it listens"));
    let idle: Vec<_> = (0..2 * FILES).map(|_| std::net::TcpStream::connect(("127.0.0.1", port))).collect();
    for _ in 0..200 {
        let put = detcd_core::proto::etcdserverpb::PutRequest { key: "k".into(), ..Default::default() };
        kv.put(put).await.expect("it goes on, and writes checkpoints");
    }
    drop(idle);
    let text = std::fs::read_to_string(&log).expect("a log");
    assert!(!text.contains("Too many open files"), "{text}");
}
