//! Takes an operator's steps on real servers, and lets etcd judge detcd.
//!
//! It is a fault if, twice in a row, etcd ends up serving every write that a disk still has, and detcd does not.

mod hosts;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::rc::Rc;

use detcd_history::Verdict;
use detcd_history::check::EXIT_NOT_JUDGED;
use detcd_history::operator::{Operator, Summary};
use detcd_sim::check::Violation;
use detcd_sim::impact::StepResult;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::{Expect, Step};
use detcd_sim::steps::Interpreter;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use self::hosts::Processes;
use crate::support::Setup;

/// How the steps have ended on one server.
struct End {
    server: String,
    is_detcd: bool,
    has_written: bool,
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
        has_written: operator.has_written(),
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
    /// The sections, fields and flags of the scenario that have no effect on some server.
    left_out: BTreeSet<String>,
    /// Why the steps have not tested what the scenario asks for, whatever the servers did.
    untested: Option<String>,
}

/// An operator's hosts have no relays and no model disks, and nothing is measured.
fn left_out(Setup { scenario, left_out, .. }: &Setup) -> impl Iterator<Item = String> {
    let sections = [
        ("[expect]", scenario.expect != Expect::default()),
        ("[network]", scenario.network.is_some()),
        ("[[links]]", !scenario.links.is_empty()),
        ("[disk]", scenario.disk.is_some()),
    ];
    sections.into_iter().filter(|(_, is_used)| *is_used).map(|(name, _)| name.into()).chain(left_out.iter().cloned())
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
        let scenario = &setups[0].scenario;
        let has_bounds = scenario.expect.upper_bounds() != Expect::default();
        let idle = Vec::from_iter(ends.iter().map(|end| scenario.idle_steps(&end.results)));
        let untested = match has_bounds {
            true => Some("the bounds are untested, because [expect] was left out".into()),
            false => idle.into_iter().reduce(Option::and).flatten(),
        };
        Ok(Comparison {
            steps: setups[0].plan.script.steps.clone(),
            ends,
            left_out: setups.iter().flat_map(left_out).collect(),
            untested,
        })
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

    /// Returns why a run without a violation has tested too little, if it has.
    fn why_inconclusive(&self) -> Option<String> {
        let has_detcd = self.ends.iter().any(|end| end.is_detcd);
        match self.ends.iter().find(|end| has_detcd && !end.is_detcd && !end.has_written) {
            _ if self.verdict() != Verdict::Ok => None,
            Some(End { server, .. }) => Some(format!("{server} has never taken a write, so nothing was compared")),
            None => self.untested.clone(),
        }
    }

    /// Returns the exit status of this run alone.
    pub fn exit_status(&self) -> u8 {
        if self.why_inconclusive().is_some() { EXIT_NOT_JUDGED } else { self.verdict().exit_status() }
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
        let inconclusive = self.why_inconclusive();
        let verdict = if inconclusive.is_some() { "not-judged" } else { self.verdict().word() };
        json!({
            "verdict": verdict, "inconclusive": inconclusive, "left_out": self.left_out,
            "sequence": sequence, "servers": servers,
        })
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.why_inconclusive() {
            Some(why) => write!(f, "inconclusive: {why}")?,
            None => write!(f, "{}{}", self.verdict().word(), if self.is_worse() { "; etcd does better" } else { "" })?,
        }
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
        if !self.left_out.is_empty() {
            let names = Vec::from_iter(self.left_out.iter().cloned()).join(", ");
            write!(f, "\n  not tested, because this level or server leaves them out: {names}")?;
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
