//! The program under test: a command, or a test in the process that drives `serve`. Also the signals that stop it.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the program is outside the simulation")]

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use detcd_scenarios::usage::UsageError;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Map, Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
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
        for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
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

/// A process group that this process has created. It is killed when this is dropped, also by a panic.
pub(super) struct ProcessGroup(Pid);

impl ProcessGroup {
    /// Returns the group of a child that has just been started as the leader of one.
    pub fn of(leader: &Child) -> ProcessGroup {
        ProcessGroup(pid_of(leader).expect("it has not been waited for"))
    }

    /// Returns whether one of its processes has a child in another group. Without `/proc`, it finds none.
    fn has_stray_child(&self) -> bool {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let processes = entries.filter_map(|entry| Kinship::read(&entry.path()));
        let (own, others): (Vec<_>, Vec<_>) = processes.partition(|it| it.group == self.0.as_raw_pid());
        others.iter().any(|child| own.iter().any(|it| it.pid == child.parent))
    }
}

/// The numbers in `/proc/PID/stat`.
struct Kinship {
    pid: i32,
    parent: i32,
    group: i32,
}

impl Kinship {
    /// Returns `None` if `directory` is not that of a live process.
    fn read(directory: &Path) -> Option<Kinship> {
        let pid = directory.file_name()?.to_str()?.parse().ok()?;
        let stat = fs::read(directory.join("stat")).ok()?;
        // The name, in parentheses, may have any byte.
        let mut fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        let parent = fields.next()?.parse().ok()?;
        let group = fields.next()?.parse().ok()?;
        Some(Kinship { pid, parent, group })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()? as i32)
}

/// How the command is started.
pub(super) struct Launch {
    pub command: Vec<OsString>,
    pub variables: Vec<(&'static str, String)>,
    pub output: Output,
    /// Whether it gets a process group of its own, so that signals reach its children. It then cannot read a terminal.
    pub has_group: bool,
}

pub(super) struct Program {
    runner: Runner,
    tail: Tail,
}

enum Runner {
    Process(Launch, Box<Process>),
    /// The channel has the driver's next line.
    Driver(oneshot::Receiver<String>),
}

/// One start of the command.
struct Process {
    child: Child,
    /// `None` if it shares ours, and once it has been killed.
    group: Option<ProcessGroup>,
    /// The threads that read its output.
    readers: Vec<JoinHandle<()>>,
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

/// Returns an exit status as a shell reports it.
fn end_of(status: ExitStatus) -> End {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    End::Exited(code.map_or(1, |code| code as u8))
}

impl Process {
    fn start(launch: &Launch, tail: &Tail) -> Result<Process, UsageError> {
        let Launch { command, variables, output, has_group } = launch;
        let failed = |error| UsageError(format!("failed to run {}: {error}", command[0].display()));
        let mut process = Command::new(&command[0]);
        let mut readers = Vec::new();
        // With this variable of `cargo sim`, each `detcd-sim fault` in the command would run cargo.
        process.env_remove("CARGO_MANIFEST_DIR");
        if *has_group {
            process.process_group(0);
        }
        if *output == Output::Hidden || *has_group && io::stdin().is_terminal() {
            process.stdin(Stdio::null());
        }
        let mut pipe = |echo| {
            let (reader, writer) = io::pipe().map_err(failed)?;
            readers.push(tee(reader, Arc::clone(tail), echo));
            Ok::<_, UsageError>(writer)
        };
        match output {
            Output::Inherited => {}
            Output::Echoed => _ = process.stdout(pipe(Box::new(io::stdout()))?).stderr(pipe(Box::new(io::stderr()))?),
            Output::ToStderr | Output::Hidden => {
                let both =
                    if *output == Output::Hidden { pipe(Box::new(io::sink())) } else { pipe(Box::new(io::stderr())) }?;
                process.stdout(both.try_clone().map_err(failed)?).stderr(both);
            }
        }
        let child = process.args(&command[1..]).envs(variables.clone()).kill_on_drop(true).spawn().map_err(failed)?;
        let group = has_group.then(|| ProcessGroup::of(&child));
        Ok(Process { child, group, readers })
    }

    fn signal(&self, signal: Signal) {
        if let Some(ProcessGroup(group)) = self.group {
            let _ = kill_process_group(group, signal);
        } else if let Some(pid) = pid_of(&self.child) {
            // It may have created a group itself.
            let _ = kill_process_group(pid, signal).or_else(|_| kill_process(pid, signal));
        }
    }
}

impl Program {
    pub fn spawn(launch: Launch) -> Result<Program, UsageError> {
        let tail = Tail::default();
        let process = Process::start(&launch, &tail)?;
        Ok(Program { runner: Runner::Process(launch, process.into()), tail })
    }

    /// Returns whether it is a command with a process group of its own, which faults can pause and kill.
    pub fn has_group(&self) -> bool {
        matches!(&self.runner, Runner::Process(launch, _) if launch.has_group)
    }

    /// Returns whether a signal to the command's group would miss a process, such as one under `timeout` or `setsid`.
    pub fn has_stray_child(&self) -> bool {
        let Runner::Process(_, process) = &self.runner else { return false };
        process.group.as_ref().is_some_and(ProcessGroup::has_stray_child)
    }

    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        if let Runner::Process(_, process) = &self.runner {
            process.signal(signal);
        }
    }

    /// Kills the command's process group. Returns the command's end if it had just exited by itself.
    pub async fn kill(&mut self) -> Option<End> {
        let Runner::Process(_, process) = &mut self.runner else { unreachable!("a driver's test has no group") };
        process.group = None;
        // It may have left its group.
        let _ = process.child.start_kill();
        let status = process.child.wait().await.expect("a child can be waited for");
        (status.signal() != Some(Signal::KILL.as_raw())).then(|| end_of(status))
    }

    /// Starts the command again after [`Program::kill`]. Its output follows the earlier one.
    pub fn restart(&mut self) -> Result<(), UsageError> {
        let Runner::Process(launch, process) = &mut self.runner else { unreachable!("it has been killed") };
        **process = Process::start(launch, &self.tail)?;
        Ok(())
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
            Runner::Process(_, process) => Some(end_of(process.child.wait().await.expect("a child can be waited for"))),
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
        if let Runner::Process(_, process) = &mut self.runner {
            // A terminal sends Ctrl-C to the command, too.
            if is_interrupted && io::stdin().is_terminal() {
                within(SECOND, process.child.wait()).await;
            }
            process.signal(Signal::TERM);
            // A paused process cannot handle that.
            process.signal(Signal::CONT);
            within(10 * SECOND, process.child.wait()).await;
            // A process that the command has left behind may hold the pipes open.
            let began = Stopwatch::start();
            while !process.readers.iter().all(JoinHandle::is_finished) && began.elapsed() < Duration::from_secs(2) {
                sleep(MS).await;
            }
            process.group = None;
            let _ = process.child.kill().await;
        }
        let bytes = Vec::from(self.tail.lock().unwrap_or_else(PoisonError::into_inner).clone());
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.trim_end().lines().collect();
        console::strip_ansi_codes(&lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")).into()
    }
}
