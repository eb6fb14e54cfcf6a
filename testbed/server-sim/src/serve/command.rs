//! The program under test: a command, or a test in the process that drives `serve`. Also the signals that stop it.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the program is outside the simulation")]

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use detcd_scenarios::usage::UsageError;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Map, Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use crate::host::world::{MS, SECOND, sleep, within};

/// How much of the end of a program's output is kept.
const TAIL_BYTES: usize = 16 << 10;
const TAIL_LINES: usize = 40;

/// The exit status that the last signal calls for, or 0. It outlives the runtime of one run.
#[derive(Default)]
pub(super) struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    pub fn catch() -> Interrupt {
        let interrupt = Interrupt::default();
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            let _ = signal_hook::flag::register_usize(signal, Arc::clone(&interrupt.0), 128 + signal as usize);
        }
        interrupt
    }

    pub fn status(&self) -> Option<u8> {
        Some(self.0.load(Relaxed) as u8).filter(|status| *status > 0)
    }

    pub async fn wait(&self) {
        while self.status().is_none() {
            sleep(50 * MS).await;
        }
    }
}

/// Measures real time, which a `fast-forward` does not advance.
#[derive(Clone, Copy)]
pub(super) struct Stopwatch(Instant);

impl Stopwatch {
    pub fn start() -> Stopwatch {
        Stopwatch(Instant::now())
    }

    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }

    pub async fn wait_for(self, time: Option<Duration>) {
        while time.is_none_or(|time| self.elapsed() < time) {
            sleep(50 * MS).await;
        }
    }
}

/// Where a command's output goes, besides the report.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    /// To our stdout and stderr.
    Echoed,
    /// To our stderr, because stdout has JSON.
    ToStderr,
    Hidden,
    /// The command has our stdout and stderr, which may be a terminal. The report has no output.
    Inherited,
}

/// How the program ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Exited(u8),
    /// A driver's test has skipped itself.
    Skipped,
    TimedOut(Duration),
    /// By a signal, or because the driver has gone. It has the exit status that this calls for.
    Interrupted(u8),
    /// A checker has failed, and the program was stopped or never started.
    Aborted,
}

type Tail = Arc<Mutex<VecDeque<u8>>>;

pub(super) struct Program {
    runner: Runner,
    tail: Tail,
}

enum Runner {
    /// The command, its process ID, and the threads that read its output.
    Process(Child, Pid, Vec<JoinHandle<()>>),
    /// The channel has the driver's next line.
    Driver(oneshot::Receiver<String>),
}

/// Copies a pipe to `tail` and `echo`, on a thread, so that a slow terminal cannot stall the cluster.
fn tee(mut pipe: impl Read + Send + 'static, tail: Tail, mut echo: Box<dyn Write + Send>) -> JoinHandle<()> {
    thread::spawn(move || {
        let mut buffer = [0; 8 << 10];
        while let Ok(count @ 1..) = pipe.read(&mut buffer) {
            append(&tail, &buffer[..count]);
            let _ = echo.write_all(&buffer[..count]).and_then(|()| echo.flush());
        }
    })
}

fn append(tail: &Tail, bytes: &[u8]) {
    let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
    tail.extend(bytes);
    let excess = tail.len().saturating_sub(TAIL_BYTES);
    tail.drain(..excess);
}

impl Program {
    pub fn spawn(command: &[OsString], variables: &[(&str, String)], output: Output) -> Result<Program, UsageError> {
        let failed = |error| UsageError(format!("failed to run {}: {error}", command[0].display()));
        let (mut process, tail, mut readers) = (Command::new(&command[0]), Tail::default(), Vec::new());
        // With this variable of `cargo sim`, each `detcd-sim fault` in the command would run cargo.
        process.env_remove("CARGO_MANIFEST_DIR");
        // In its own process group, the command can be stopped with its children. But it could not read a terminal.
        if output == Output::Hidden {
            process.stdin(Stdio::null()).process_group(0);
        } else if !io::stdin().is_terminal() {
            process.process_group(0);
        }
        let mut pipe = |echo| {
            let (reader, writer) = io::pipe().map_err(failed)?;
            readers.push(tee(reader, Arc::clone(&tail), echo));
            Ok::<_, UsageError>(writer)
        };
        match output {
            Output::Inherited => {}
            Output::Echoed => _ = process.stdout(pipe(Box::new(io::stdout()))?).stderr(pipe(Box::new(io::stderr()))?),
            Output::ToStderr | Output::Hidden => {
                let both =
                    if output == Output::Hidden { pipe(Box::new(io::sink())) } else { pipe(Box::new(io::stderr())) }?;
                process.stdout(both.try_clone().map_err(failed)?).stderr(both);
            }
        }
        let child = process.args(&command[1..]).envs(variables.to_vec()).kill_on_drop(true).spawn().map_err(failed)?;
        let pid = child.id().and_then(|id| Pid::from_raw(id as i32)).expect("it has not been waited for");
        Ok(Program { runner: Runner::Process(child, pid, readers), tail })
    }

    /// Asks the driver to run its test once.
    pub fn request(name: &str, variables: &[(&str, String)]) -> Program {
        let variables: Map<_, _> = variables.iter().map(|(name, value)| (name.to_string(), json!(value))).collect();
        let _ = writeln!(io::stdout(), "{}", json!({ "run": name, "env": variables }));
        let (sender, line) = oneshot::channel();
        thread::spawn(move || io::stdin().lines().next().and_then(Result::ok).map(|line| sender.send(line)));
        Program { runner: Runner::Driver(line), tail: Tail::default() }
    }

    /// Waits for the exit status, as a shell reports it. Returns `None` if the driver has gone.
    pub async fn wait(&mut self) -> Option<End> {
        match &mut self.runner {
            Runner::Process(child, ..) => {
                let status = child.wait().await.expect("a child can be waited for");
                let code = status.code().or(status.signal().map(|signal| 128 + signal));
                Some(End::Exited(code.map_or(1, |code| code as u8)))
            }
            Runner::Driver(line) => {
                let result: Value = serde_json::from_str(&line.await.ok()?).ok()?;
                append(&self.tail, result["output"].as_str().unwrap_or_default().as_bytes());
                let status = result["status"].as_u64()?.min(255) as u8;
                Some(if status == 0 && result["skipped"] == true { End::Skipped } else { End::Exited(status) })
            }
        }
    }

    /// Stops the command and its process group, with SIGTERM and then SIGKILL. Returns the end of its output.
    pub async fn stop(mut self, is_interrupted: bool) -> String {
        if let Runner::Process(child, pid, readers) = &mut self.runner {
            // A terminal sends Ctrl-C to the command, too.
            if is_interrupted && io::stdin().is_terminal() {
                within(SECOND, child.wait()).await;
            }
            if kill_process_group(*pid, Signal::TERM).is_err() && child.id().is_some() {
                let _ = kill_process(*pid, Signal::TERM);
            }
            within(10 * SECOND, child.wait()).await;
            // A process that the command has left behind may hold the pipes open.
            let began = Stopwatch::start();
            while !readers.iter().all(JoinHandle::is_finished) && began.elapsed() < Duration::from_secs(2) {
                sleep(MS).await;
            }
            let _ = kill_process_group(*pid, Signal::KILL);
            let _ = child.kill().await;
        }
        let bytes = Vec::from(self.tail.lock().unwrap_or_else(PoisonError::into_inner).clone());
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.trim_end().lines().collect();
        console::strip_ansi_codes(&lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")).into()
    }
}
