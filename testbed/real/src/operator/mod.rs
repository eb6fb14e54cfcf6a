//! Takes an operator's steps on real servers, and lets etcd judge detcd.
//!
//! It is a fault if, twice in a row, etcd ends up serving every write that a disk still has, and detcd does not.

mod hosts;

use std::cell::RefCell;
use std::fmt;
use std::path::Path;
use std::rc::Rc;

use detcd_history::Verdict;
use detcd_history::operator::{Operator, Summary};
use detcd_sim::check::Violation;
use detcd_sim::impact::StepResult;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Step;
use detcd_sim::steps::Interpreter;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use self::hosts::Processes;
use crate::support::Setup;

/// How the steps have ended on one server.
struct End {
    server: String,
    is_detcd: bool,
    summary: Summary,
    results: Vec<StepResult>,
    violation: Option<Violation>,
    logs: Vec<Vec<u8>>,
}

impl End {
    fn serves_all(&self) -> bool {
        self.summary.missing == Some(0)
    }
}

async fn run(hosts: Processes, count: usize, server: String, steps: Interpreter) -> Result<End, String> {
    let operator = Rc::new(Operator::new(hosts, count));
    let found = Rc::new(RefCell::new(None));
    let mut writers = tokio::task::JoinSet::new();
    for host in MachineId::first(count) {
        let operator = Rc::clone(&operator);
        let found = Rc::clone(&found);
        let poller = Rc::clone(&operator);
        writers.spawn_local(async move { poller.hosts.poll_status(host).await });
        writers.spawn_local(async move {
            loop {
                let violation = operator.write(host).await;
                found.borrow_mut().get_or_insert(violation);
            }
        });
    }
    let result = tokio::select! {
        result = operator.perform(steps) => result,
        error = operator.hosts.supervise() => return Err(error),
    };
    writers.shutdown().await;
    Ok(End {
        server,
        is_detcd: operator.hosts.is_detcd,
        summary: result.clone().unwrap_or_default(),
        results: operator.hosts.results.take(),
        violation: operator.hosts.crash.take().or(found.take()).or(result.err()),
        logs: operator.hosts.logs(),
    })
}

/// The last attempt at the steps on all servers.
pub struct Comparison {
    steps: Vec<Step>,
    ends: Vec<End>,
}

impl Comparison {
    /// Takes the steps on the servers of all `setups` at once, and again if detcd does worse.
    pub async fn of(setups: &[Setup]) -> Result<Comparison, String> {
        let first = Comparison::once(setups).await?;
        if first.is_worse() && first.violation().is_none() { Comparison::once(setups).await } else { Ok(first) }
    }

    async fn once(setups: &[Setup]) -> Result<Comparison, String> {
        let mut runs = Vec::new();
        for setup in setups {
            let steps = Interpreter::of(&setup.plan).expect("there are steps");
            let server = setup.program.display().to_string();
            runs.push(spawn_local(run(Processes::new(setup)?, setup.flags.len(), server, steps)));
        }
        let mut ends = Vec::new();
        for run in runs {
            ends.push(run.await.map_err(|error| error.to_string())??);
        }
        Ok(Comparison { steps: setups[0].plan.script.steps.clone(), ends })
    }

    fn is_worse(&self) -> bool {
        let has =
            |is_detcd, serves_all| self.ends.iter().any(|it| it.is_detcd == is_detcd && it.serves_all() == serves_all);
        has(false, true) && has(true, false)
    }

    /// Beside detcd, etcd is only the judge.
    fn violation(&self) -> Option<&Violation> {
        let has_detcd = self.ends.iter().any(|end| end.is_detcd);
        self.ends.iter().filter(|end| end.is_detcd == has_detcd).find_map(|end| end.violation.as_ref())
    }

    /// Returns the verdict on detcd or, without one, on the other servers.
    pub fn verdict(&self) -> Verdict {
        let by_comparison = if self.is_worse() { Verdict::Liveness } else { Verdict::Ok };
        self.violation().map_or(by_comparison, |violation| Verdict::of(violation.kind))
    }

    /// Writes the members' logs, in which the steps are marked.
    pub fn save_logs(&self, directory: &Path) -> std::io::Result<()> {
        for (number, end) in (1..).zip(&self.ends) {
            for (member, log) in (1..).zip(&end.logs) {
                std::fs::write(directory.join(format!("server{number}-m{member}.log")), log)?;
            }
        }
        Ok(())
    }

    /// Returns the object of `--json`.
    pub fn json(&self) -> Value {
        let server = |End { server, summary, results, violation, .. }: &End| {
            let serving = Vec::from_iter(summary.serving.iter().map(ToString::to_string));
            let detail = violation.as_ref().map(|it| &it.detail);
            let missing = summary.missing;
            json!({"server": server, "serving": serving, "missing": missing, "detail": detail, "steps": results})
        };
        let servers = Value::from_iter(self.ends.iter().map(server));
        let sequence = Vec::from_iter(self.steps.iter().map(Step::text));
        json!({"verdict": self.verdict().word(), "sequence": sequence, "servers": servers})
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.verdict().word(), if self.is_worse() { "; etcd does better" } else { "" })?;
        for End { server, summary: Summary { serving, missing }, results, violation, .. } in &self.ends {
            match missing {
                None if results.iter().any(|result| result.has_failed) => write!(f, "\n  {server}: a step has failed")?,
                None => write!(f, "\n  {server}: nobody serves")?,
                Some(0) => write!(f, "\n  {server}: {serving:?} serve, with all writes")?,
                Some(count) => write!(f, "\n  {server}: {serving:?} serve, without {count} writes that a disk has")?,
            }
            violation.iter().try_for_each(|it| write!(f, "; {} violated: {}", it.checker, it.detail))?;
            for StepResult { line, step, result, .. } in results.iter().filter(|it| it.is_unexpected_error) {
                write!(f, "\n    line {line}: `{step}` has no `expect`, and got \"{result}\"")?;
            }
        }
        // Drawn steps have no lines.
        if self.verdict() != Verdict::Ok && self.steps[0].line.is_none() {
            write!(
                f,
                "\n  steps = [\n{}  ]",
                String::from_iter(self.steps.iter().map(|step| format!("    {step},\n")))
            )?;
        }
        Ok(())
    }
}
