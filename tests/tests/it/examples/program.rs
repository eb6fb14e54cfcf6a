//! Starts a three-member cluster and runs the example programs as child processes.

use std::cell::Cell;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;
use rustix::process::{Pid, Signal, kill_process};

/// The timeout for anything that is expected to happen. It allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of three members, and a directory for the output of the examples.
pub struct Stage {
    pub cluster: Cluster,
    started: Cell<usize>,
}

impl Stage {
    pub fn new() -> Stage {
        let cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("three members come up");
        Stage { cluster, started: Cell::new(0) }
    }

    /// Kills a member and restarts it.
    pub fn restart_a_member(&mut self) {
        self.cluster.kill(0);
        self.cluster.restart(0).expect("it comes back");
    }

    /// Starts an example with what a user types after `--bin`.
    pub fn start(&self, line: &str) -> Program {
        let mut words = line.split(' ');
        let program = example(words.next().expect("a name"));
        self.started.set(self.started.get() + 1);
        let output = self.cluster.folder().join(format!("example-{}", self.started.get()));
        let file = File::create(&output).expect("a file");
        let mut command = launch::dying_with_us(&program).expect("the launcher");
        command.args(words).env("ETCDCTL_ENDPOINTS", self.cluster.endpoints().join(","));
        command.stdout(file.try_clone().expect("a second one")).stderr(file);
        let child = launch::spawn(command).expect("it starts");
        Program { line: line.to_owned(), child, output, heard: 0 }
    }

    /// Runs an example until it exits. Returns whether it succeeded, and its output.
    pub fn run(&self, line: &str) -> (bool, String) {
        let mut program = self.start(line);
        let status = program.end();
        (status.success(), program.output())
    }
}

/// A running example program.
pub struct Program {
    line: String,
    child: Child,
    output: PathBuf,
    /// The length of the output that [`Program::hear`] has already consumed.
    heard: usize,
}

impl Program {
    /// Returns the program's output so far.
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.output).expect("lines of text")
    }

    /// Waits for the next occurrence of `words` in the output, and returns the output before it.
    pub fn hear(&mut self, words: &str) -> String {
        let mut before = String::new();
        self.wait(words, |program| {
            let output = program.output();
            let new = &output[program.heard..];
            let at = new.find(words)?;
            new[..at].clone_into(&mut before);
            program.heard += at + words.len();
            Some(())
        });
        before
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("it runs");
        if signal == Signal::STOP {
            launch::wait_until_stopped(&self.child);
        }
    }

    /// Waits until it ends by itself.
    pub fn end(&mut self) -> ExitStatus {
        self.wait("its end", |program| program.child.try_wait().expect("our own child"))
    }

    fn wait<T>(&mut self, what: &str, mut look: impl FnMut(&mut Program) -> Option<T>) -> T {
        let begin = Instant::now();
        loop {
            if let Some(found) = look(self) {
                return found;
            }
            assert!(begin.elapsed() < TIMEOUT, "no {what} of {}:\n{}", self.line, self.output());
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // The program may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn example(name: &str) -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    let folder = || launch::programs(&["config", "leader", "lock", "services"]);
    FOLDER.get_or_init(folder).join(name)
}
