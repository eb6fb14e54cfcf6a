//! etcdctl as a client library of the runner: one process for each call, and a longer-lived one for each watcher.

mod command;
mod json;
mod watch;

use std::io::{Write as _, read_to_string};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_history::format::outcome_of_error;
use detcd_real::clients::Library;
use detcd_sim::history::Outcome;
use detcd_tests::{etcd, launch};

use self::watch::Watch;

/// `etcdctl txn` ignores `--command-timeout`, and would wait forever for a member that has left.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of the next processes. Each of them makes its own connection.
pub struct Etcdctl {
    ports: Vec<u16>,
    call_timeout: Duration,
}

impl Etcdctl {
    /// Returns a command that prints JSON and connects to `ports`. It still lacks its subcommand.
    fn command(&self, ports: &[u16]) -> Command {
        let program = etcd::program("etcdctl").expect("the test has checked for it");
        let endpoints = Vec::from_iter(ports.iter().map(|port| format!("http://127.0.0.1:{port}"))).join(",");
        let mut command = launch::dying_with_us(&program).expect("the launcher is built");
        command.env("ETCDCTL_API", "3").args(["--write-out=json", "--dial-timeout=1s", "--endpoints", &endpoints]);
        command.arg(format!("--command-timeout={}ms", self.call_timeout.as_millis()));
        command
    }
}

impl Library for Etcdctl {
    type Stream = Watch;

    fn supports(request: &Request) -> bool {
        command::of(request).is_some()
    }

    async fn connect(ports: &[u16], call_timeout: Duration) -> Option<Etcdctl> {
        Some(Etcdctl { ports: ports.to_vec(), call_timeout })
    }

    async fn send(&mut self, request: Request) -> Outcome {
        let (arguments, input) = command::of(&request).expect("it is supported");
        let mut command = self.command(&self.ports[..1]);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let run = move || {
            let mut child = launch::spawn(command).expect("etcdctl can be started");
            // If it has exited before reading this, its stderr says why.
            let _ = child.stdin.take().expect("it is piped").write_all(input.as_bytes());
            output(child, PROCESS_TIMEOUT)
        };
        match tokio::task::spawn_blocking(run).await.expect("the thread does not panic") {
            Ok(text) => Outcome::Ok(response(&request, &text).unwrap_or_else(|| panic!("{request:?} got {text:?}"))),
            // Its client library may log warnings before the error.
            Err(text) => {
                text.lines().find_map(|line| line.strip_prefix("Error: ")).map_or(Outcome::Unknown, outcome_of_error)
            }
        }
    }

    /// The process gets all endpoints, so that etcdctl's own resumption is checked, too.
    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<Watch> {
        Some(Watch::start(self.command(&self.ports), request))
    }

    async fn receive(stream: &mut Watch) -> Option<WatchResponse> {
        stream.receive().await
    }
}

/// Returns the stdout of a process that succeeds, or else its stderr. It is killed after `timeout`.
fn output(mut child: Child, timeout: Duration) -> Result<String, String> {
    let (out, err) = child.stdout.take().zip(child.stderr.take()).expect("they are piped");
    let (sender, stdout) = mpsc::channel();
    std::thread::spawn(move || sender.send(read_to_string(out)));
    let stderr = std::thread::spawn(move || read_to_string(err));
    let text = stdout.recv_timeout(timeout).unwrap_or_else(|_| {
        child.kill().expect("our own child");
        stdout.recv().expect("the pipe ends with the process")
    });
    match child.wait().expect("our own child").success() {
        true => Ok(text.expect("it prints text")),
        false => Err(stderr.join().expect("it only reads").expect("it prints text")),
    }
}

/// Parses what etcdctl has printed for `request`. Returns `None` if it is malformed.
fn response(request: &Request, text: &str) -> Option<Response> {
    let value = serde_json::from_str(text).ok()?;
    match request {
        Request::Put(_) => json::put(&value).map(Response::Put),
        Request::Range(_) => json::range(&value).map(Response::Range),
        Request::DeleteRange(_) => json::delete_range(&value).map(Response::DeleteRange),
        Request::Txn(_) => json::txn(&value).map(Response::Txn),
        _ => None,
    }
}

#[test]
fn a_process_that_does_not_exit_is_killed() {
    let of = |script, timeout| {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped());
        output(launch::spawn(command).expect("there is a shell"), timeout)
    };
    assert_eq!(of("echo yes; echo no >&2", PROCESS_TIMEOUT), Ok("yes\n".into()));
    assert_eq!(of("echo yes; echo no >&2; exit 1", PROCESS_TIMEOUT), Err("no\n".into()));
    assert_eq!(of("exec sleep 60", Duration::from_millis(20)), Err(String::new()));
}
