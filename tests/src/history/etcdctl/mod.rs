//! Clients that run etcdctl and record their history: one process per operation, and a longer-lived one for watches.

mod command;
mod json;
mod watch;

use std::io::read_to_string;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use detcd_core::api::Response;
use detcd_scenarios::history_file::outcome_of_error;
use detcd_sim::history::{ClientId, Outcome};

use super::workload::{Known, Step, draw_plain_step};
use super::{Endpoints, Recorder};
use crate::launch;

/// After an operation without an answer.
const PAUSE: Duration = Duration::from_millis(20);

/// `etcdctl txn` ignores `--command-timeout`: it would wait for ever for a member that has left.
const TIMEOUT: Duration = Duration::from_secs(10);

/// One client: a loop on a thread of its own.
pub(super) struct Etcdctl {
    pub(super) program: PathBuf,
    pub(super) endpoints: Endpoints,
    pub(super) id: ClientId,
    pub(super) recorder: Arc<Recorder>,
}

impl Etcdctl {
    /// Reads and writes until it has to `stop`, and counts the acknowledged writes.
    pub(super) fn work(self, seed: u64, stop: &AtomicBool, writes: &AtomicU64) {
        let mut known = Known::default();
        let mut turn = usize::try_from(self.id.0).expect("u32 fits");
        for number in 0.. {
            if stop.load(Ordering::Acquire) {
                return;
            }
            let step = draw_plain_step(seed, u64::from(self.id.0), number, &known);
            match self.perform(turn, &step) {
                Outcome::Ok(response) => {
                    known.learn(&step, &response);
                    writes.fetch_add(u64::from(step.writes()), Ordering::AcqRel);
                }
                Outcome::Failed(_) | Outcome::Unknown => {
                    turn += 1;
                    std::thread::sleep(PAUSE);
                }
            }
        }
    }

    /// Does `step` once, whatever comes of it, at the member whose turn it is.
    fn perform(&self, turn: usize, step: &Step) -> Outcome {
        let op = self.recorder.invoke(self.id, step.request());
        let outcome = self.outcome(turn, step);
        self.recorder.finish(op, outcome.clone());
        outcome
    }

    fn outcome(&self, turn: usize, step: &Step) -> Outcome {
        use std::io::Write as _;

        let endpoint = self.endpoints.at(turn);
        let (arguments, input) = command::of(step);
        let mut command = command::etcdctl(&self.program, &endpoint);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = launch::spawn(command).expect("etcdctl can be started");
        let mut stdin = child.stdin.take().expect("it is piped");
        // One that ended before it read says why at its end.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        match printed(child, TIMEOUT) {
            Ok(text) => {
                Outcome::Ok(response(step, &text).unwrap_or_else(|| panic!("{step:?} was answered with {text:?}")))
            }
            // The last line is the error; before it its client library may complain.
            Err(text) => {
                text.lines().find_map(|line| line.strip_prefix("Error: ")).map_or(Outcome::Unknown, outcome_of_error)
            }
        }
    }
}

/// What a process prints if it ends well, and else its complaints. It is killed if it takes too long.
fn printed(mut child: Child, patience: Duration) -> Result<String, String> {
    let (out, err) = child.stdout.take().zip(child.stderr.take()).expect("they are piped");
    let (tell, told) = mpsc::channel();
    std::thread::spawn(move || tell.send(read_to_string(out)));
    let complaints = std::thread::spawn(move || read_to_string(err));
    let text = told.recv_timeout(patience).unwrap_or_else(|_| {
        child.kill().expect("our own child");
        told.recv().expect("the pipe ends with the process")
    });
    match child.wait().expect("our own child").success() {
        true => Ok(text.expect("it prints text")),
        false => Err(complaints.join().expect("it only reads").expect("it prints text")),
    }
}

/// What etcdctl printed as the answer to `step`; `None` if it makes no sense.
fn response(step: &Step, text: &str) -> Option<Response> {
    let told = serde_json::from_str(text).ok()?;
    Some(match step {
        Step::Put { .. } => Response::Put(json::put(&told)?),
        Step::Get { .. } | Step::Scan { .. } => Response::Range(json::range(&told)?),
        Step::Delete { .. } => Response::DeleteRange(json::delete_range(&told)?),
        Step::Swap { .. } => Response::Txn(json::txn(&told)?),
        Step::Grant { .. } | Step::KeepAlive { .. } | Step::Revoke { .. } | Step::Compact { .. } => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_does_not_end_is_ended() {
        let of = |script, patience| {
            let mut command = std::process::Command::new("sh");
            command.args(["-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped());
            printed(launch::spawn(command).expect("there is a shell"), patience)
        };
        assert_eq!(of("echo yes; echo no >&2", TIMEOUT), Ok("yes\n".into()));
        assert_eq!(of("echo yes; echo no >&2; exit 1", TIMEOUT), Err("no\n".into()));
        assert_eq!(of("exec sleep 60", PAUSE), Err(String::new()));
    }
}
