//! The interpreter of a scenario's steps. Like the fault schedule it is pure, and the same at every level: a runner
//! passes in the time and the replies, and implements [`Stage`].

mod hosts;
mod members;
mod requests;
mod result;

use std::collections::BTreeMap;

use detcd_core::NodeConfig;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::WatchResponse;

pub use self::hosts::HostStage;
use self::requests::Batch;
use self::result::Outcome;
use crate::check::Violation;
use crate::faults::{Episode, Strike};
use crate::history::{MS, Nanos};
use crate::impact::StepResult;
use crate::machine::{MachineId, PerMachine};
use crate::plan::{Plan, Script};
pub use crate::scenario::steps::{Act, Disruption, Operation, Setting, WRITER_PREFIX, Watch};
use crate::scenario::steps::{Command, Condition, Variables};
use crate::scenario::{FaultSpec, Step, spell_duration};

/// The checker that a failed step violates.
pub const CHECKER: &str = "steps";
/// The error of a request that got no response in time.
pub const TIMEOUT: &str = "timeout";
/// The error of a request whose connection was refused or has broken.
pub const UNREACHABLE: &str = "unreachable";

/// The interval at which conditions are checked.
const POLL_NS: Nanos = 10 * MS;
/// The pause before a request is repeated.
const RETRY_NS: Nanos = 200 * MS;

/// A response, or the text of an error.
pub type Reply = Result<Response, String>;

/// A request that a runner sends once, with the timeout of the workload.
#[derive(Debug)]
pub struct Call {
    /// The index of the step.
    pub step: usize,
    /// The member that gets it.
    pub machine: MachineId,
    /// The request.
    pub request: Request,
    /// Whether it only tests a condition or fills the store, and so has no part in the impact.
    pub is_probe: bool,
}

/// Returns the response by which etcd's client library reports that a stream has ended with "no leader".
pub fn no_leader() -> WatchResponse {
    WatchResponse { canceled: true, cancel_reason: Status::NoLeader.message().into(), ..WatchResponse::default() }
}

/// How far a step has come once it has begun.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// When it began.
    pub began_at: Nanos,
    /// When it ended, if it has.
    pub ended_at: Option<Nanos>,
    /// What it does to other clients.
    pub disruption: Option<Disruption>,
}

/// What a step has received.
#[derive(Debug)]
pub enum Input {
    /// The end of a [`Call`].
    Reply(Reply),
    /// A response to its watch.
    Watched(WatchResponse),
    /// The end of an [`Operation`]. The error says why it was not possible.
    Operated(Result<(), String>),
}

/// A member, as far as a runner knows.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    /// Its machine.
    pub machine: MachineId,
    /// Its ID.
    pub id: u64,
    /// Whether it is a learner.
    pub is_learner: bool,
}

/// A running cluster, as the steps see and change it. No method waits.
pub trait Stage {
    /// Returns the current members.
    fn members(&self) -> Vec<Listed>;
    /// Returns the leader of the newest term.
    fn leader(&self) -> Option<MachineId>;
    /// Returns whether `machine` has a process.
    fn is_running(&self, machine: MachineId) -> bool;
    /// Returns whether the process on `machine` has been asked to shut down. A simulated one is killed when its
    /// fault ends.
    fn is_stopping(&self, _machine: MachineId) -> bool {
        false
    }
    /// Returns the peer URL with which a member is added for `machine`.
    fn peer_url(&self, machine: MachineId) -> String;
    /// Returns the active strikes.
    fn strikes(&self) -> Vec<Strike>;
    /// Sends a request. Its reply must be passed to [`Interpreter::receive`].
    fn send(&mut self, call: Call);
    /// Watches `machine` for the rest of the run, and passes on the responses likewise.
    fn watch(&mut self, step: usize, machine: MachineId, watch: Watch);
    /// Starts a fault, and returns its targets. The error says why it has had no effect on them.
    fn inject(&mut self, spec: &FaultSpec, fault: Episode) -> Result<Vec<MachineId>, String>;
    /// Ends the strike with this number.
    fn end_strike(&mut self, number: usize);
    /// Gives the next process on `machine` the knobs of `config`.
    fn configure(&mut self, machine: MachineId, config: &NodeConfig);
    /// Lets the member that is added for `machine` start.
    fn join(&mut self, machine: MachineId);
    /// Sets the operations per second of the workload.
    fn set_rate(&mut self, rate: u64);
    /// Reports a step that has ended.
    fn report(&mut self, result: StepResult);
    /// Returns the hosts, if an operator takes the steps.
    fn hosts(&mut self) -> Option<&mut dyn HostStage> {
        None
    }
}

/// What a runner does after [`Interpreter::poll`].
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Poll again at this time, or after the next input.
    WakeAt(Nanos),
    /// End the fault phase.
    Heal,
    /// Fail the run.
    Fail(Box<Violation>),
}

/// A step that has begun.
#[derive(Debug)]
struct Task {
    command: Command,
    began_at: Nanos,
    /// The time of its next attempt.
    due_at: Nanos,
    /// The requests of its current attempt.
    batch: Option<Batch>,
    /// The members that it has struck or asked.
    machines: Vec<MachineId>,
    /// Its latest result. That of a watch or a keepalive changes after the step has ended.
    outcome: Option<Outcome>,
    /// When it fails unless it has ended, and why.
    deadline: Nanos,
    obstacle: String,
    ended_at: Option<Nanos>,
}

/// The state of the steps of one run.
#[derive(Debug)]
pub struct Interpreter {
    script: Script,
    heal_at: Nanos,
    has_inert_faults: bool,
    racks: BTreeMap<String, Vec<String>>,
    configs: PerMachine<NodeConfig>,
    /// One for each step that has begun.
    tasks: Vec<Task>,
    /// Since when the next step has only been waiting for its time.
    idle_since: Option<Nanos>,
    variables: Variables,
    /// The ID of each member that has ever been listed.
    ids: BTreeMap<MachineId, u64>,
    /// The leader when the latest fault began.
    old_leader: Option<MachineId>,
    /// The number of values that `fill` has made.
    values: u64,
}

impl Interpreter {
    /// Returns the interpreter of a plan that has steps.
    pub fn of(plan: &Plan) -> Option<Interpreter> {
        (!plan.script.steps.is_empty()).then(|| Interpreter {
            script: plan.script.clone(),
            heal_at: plan.heal_at,
            has_inert_faults: plan.has_inert_faults,
            racks: plan.racks.clone(),
            configs: plan.nodes.clone(),
            tasks: Vec::new(),
            idle_since: Some(plan.script.begins_at),
            variables: [("rev".into(), 1)].into(),
            ids: BTreeMap::new(),
            old_leader: None,
            values: 0,
        })
    }

    /// Makes the steps and the end of the fault phase later by `delay`. Call it before the first poll.
    pub fn postpone(&mut self, delay: Nanos) {
        self.script.begins_at += delay;
        self.heal_at += delay;
        self.idle_since = Some(self.script.begins_at);
    }

    /// Returns the progress of each step that has begun.
    pub fn progress(&self) -> impl Iterator<Item = Progress> {
        self.tasks.iter().map(|task| Progress {
            began_at: task.began_at,
            ended_at: task.ended_at,
            disruption: Disruption::of(&task.command),
        })
    }

    /// Does all that is due at `now`.
    pub fn poll(&mut self, now: Nanos, stage: &mut dyn Stage) -> Next {
        self.old_leader = self.old_leader.or_else(|| stage.leader());
        let members = stage.members();
        self.ids.extend(members.iter().filter(|member| member.id != 0).map(|member| (member.machine, member.id)));
        let mut index = 0;
        while index < self.tasks.len() || self.next_start(now).is_some_and(|at| at <= now) {
            if let Err(why) = self.advance(index, now, stage) {
                return self.failure(index, now, stage, &why);
            }
            index += 1;
        }
        let is_open = |index: &usize| self.tasks.get(*index).is_none_or(|task| !task.has_ended());
        let mut open = (0..self.script.steps.len()).filter(is_open);
        if now >= self.heal_at {
            let is_awaited = |step: &Step| !step.background || expectation(step).is_some();
            if let Some(index) = open.find(|index| *index >= self.tasks.len() || is_awaited(&self.script.steps[*index]))
            {
                return self.failure(index, now, stage, "the fault phase has ended; raise `phases.faults_ms`");
            }
        } else if open.next().is_some() {
            return Next::WakeAt(self.next_wakeup(now));
        } else if let Some(end) = self.last_fault_end(stage) {
            return Next::WakeAt(self.next_wakeup(now).min(end.max(now + MS)));
        }
        self.release_members(stage);
        if self.script.ends_phase || now >= self.heal_at { Next::Heal } else { Next::WakeAt(self.next_wakeup(now)) }
    }

    fn failure(&self, index: usize, now: Nanos, stage: &mut dyn Stage, why: &str) -> Next {
        let step = &self.script.steps[index];
        if let Some(task) = self.tasks.get(index) {
            stage.report(StepResult { has_failed: true, ..task.result(step, now, "FAILED".into()) });
        }
        let detail = format!("line {}: `{}`: {why}", step.line.unwrap_or(0), result::reported(&Ok(step.text())));
        Next::Fail(Violation::liveness(CHECKER, now, detail).into())
    }

    /// Returns when the next step begins, unless there is none or it waits for its predecessor.
    fn next_start(&mut self, now: Nanos) -> Option<Nanos> {
        let step = self.script.steps.get(self.tasks.len())?;
        if self
            .tasks
            .last()
            .is_some_and(|task| !task.has_ended() && !self.script.steps[self.tasks.len() - 1].background)
        {
            return None;
        }
        let after = *self.idle_since.get_or_insert(now) + step.after_us.unwrap_or(0) * 1_000;
        Some(after.max(self.script.begins_at + step.at_us.unwrap_or(0) * 1_000))
    }

    fn next_wakeup(&mut self, now: Nanos) -> Nanos {
        let start = self.next_start(now);
        let attempts = self.tasks.iter().filter(|task| task.batch.is_none()).map(|task| task.due_at);
        let deadlines = self.tasks.iter().filter(|task| !task.has_ended()).map(|task| task.deadline);
        attempts.chain(deadlines).chain(start).fold(self.heal_at, Nanos::min)
    }

    fn begin(&mut self, now: Nanos) -> Result<(), String> {
        let command = self.script.steps[self.tasks.len()].command(&self.variables, self.script.has_operator);
        let command = command.map_err(|_| "it needs the revision of a request that has not succeeded")?;
        let due_at = now + if let Command::Sleep { us } = command { us * 1_000 } else { 0 };
        let machines = Vec::new();
        self.tasks.push(Task {
            command,
            began_at: now,
            due_at,
            batch: None,
            machines,
            outcome: None,
            deadline: Nanos::MAX,
            obstacle: String::new(),
            ended_at: None,
        });
        self.idle_since = None;
        self.name_lease(self.tasks.len() - 1);
        Ok(())
    }

    /// Begins or continues a step. The error says what happened instead of what it expects.
    fn advance(&mut self, index: usize, now: Nanos, stage: &mut dyn Stage) -> Result<(), String> {
        if index == self.tasks.len() {
            self.begin(now)?;
        }
        let task = &self.tasks[index];
        if !task.has_ended() && now >= task.deadline {
            return self.time_out(index, now, stage);
        } else if task.batch.is_none() && task.due_at > now {
            return Ok(());
        }
        let attempt = self.attempt(index, now, stage)?;
        let step = &self.script.steps[index];
        let task = &mut self.tasks[index];
        task.deadline = (task.began_at + step.timeout_us() * 1_000).max(now + 1);
        let outcome = match attempt {
            Attempt::InFlight if !step.repeats() => {
                task.deadline = Nanos::MAX;
                return Ok(());
            }
            Attempt::InFlight => {
                if task.outcome.is_none() {
                    task.obstacle = "there is no response".into();
                }
                return Ok(());
            }
            Attempt::Blocked(why) => {
                task.obstacle = why;
                task.due_at = now + POLL_NS;
                return Ok(());
            }
            Attempt::Ended(outcome) => outcome,
        };
        let text = result::reported(&outcome);
        let expected = if task.is_condition() { Some("ok") } else { expectation(step) };
        if let Some(expected) = expected
            && !task.has_ended()
            && !result::matches(&result::substitute(expected, &self.variables), &outcome)
        {
            let only_listens = matches!(task.command, Command::Watch(_) | Command::Until(Condition::Step(_)));
            let may_change = step.repeats() || only_listens && outcome.is_ok();
            task.obstacle = format!("expected \"{expected}\", got \"{text}\"");
            task.due_at = now + if only_listens { POLL_NS } else { RETRY_NS };
            task.outcome = Some(outcome);
            return if may_change { Ok(()) } else { Err(task.obstacle.clone()) };
        }
        task.due_at = requests::next_keepalive(&task.command, &outcome, now);
        if !task.has_ended() {
            let is_unexpected_error = outcome.is_err() && step.expect.is_none() && !step.background;
            stage.report(StepResult { is_unexpected_error, ..task.result(step, now, text) });
        }
        task.outcome = Some(outcome);
        task.ended_at.get_or_insert(now);
        Ok(())
    }

    /// Fails a step whose time is up, unless it is a condition that accepts that.
    fn time_out(&mut self, index: usize, now: Nanos, stage: &mut dyn Stage) -> Result<(), String> {
        let step = &self.script.steps[index];
        let task = &mut self.tasks[index];
        let why = format!("after {}, {}", spell_duration(step.timeout_us()), task.obstacle);
        if !task.is_condition() || step.expect.is_none() {
            return Err(why);
        }
        stage.report(task.result(step, now, why.clone()));
        task.outcome = Some(Err(why));
        task.batch = None;
        task.due_at = Nanos::MAX;
        task.ended_at = Some(now);
        Ok(())
    }

    fn attempt(&mut self, index: usize, now: Nanos, stage: &mut dyn Stage) -> Result<Attempt, String> {
        if self.tasks[index].batch.is_some() {
            return Ok(self.continue_batch(index, stage));
        }
        if self.needs_leader(index) && stage.leader().is_none() {
            return Ok(Attempt::Blocked("there is no leader".into()));
        }
        match self.tasks[index].command.clone() {
            Command::Sleep { .. } => {}
            Command::Rate(rate) => stage.set_rate(rate),
            Command::Cancel(name) => {
                let other = self.index_of(&name);
                let keepalive = &mut self.tasks[other];
                keepalive.due_at = Nanos::MAX;
                keepalive.batch = None;
                keepalive.ended_at.get_or_insert(now);
            }
            Command::Fault { spec, is_awaited } => return self.inject(index, *spec, is_awaited, now, stage),
            Command::Heal(place) => self.heal(place.as_ref(), stage)?,
            Command::Start(place, knobs, settings) if self.script.has_operator => {
                return self.start_services(index, &place, (&knobs, &settings), stage);
            }
            Command::Start(place, knobs, _) => return self.start(index, &place, &knobs, stage),
            Command::Host(command) => return self.operate(index, *command, stage),
            Command::Watch(watch) => return self.watch(index, watch, stage),
            Command::Until(Condition::Step(name)) => return Ok(self.result_of(self.index_of(&name), stage)),
            Command::Until(condition) => return self.check(index, &condition, stage),
            request => return self.begin_requests(index, request, stage),
        }
        Ok(Attempt::done())
    }

    fn index_of(&self, name: &str) -> usize {
        self.script.steps.iter().position(|step| step.name.as_deref() == Some(name)).expect("validated: a step has it")
    }

    fn result_of(&self, index: usize, stage: &dyn Stage) -> Attempt {
        let is_active = stage.strikes().iter().any(|strike| strike.fault.id == Script::fault_id(index));
        match &self.tasks[index].outcome {
            Some(outcome) if !is_active && self.tasks[index].has_ended() => Attempt::Ended(outcome.clone()),
            _ => Attempt::Blocked("it has not ended".into()),
        }
    }
}

/// How far one attempt of a step has come.
enum Attempt {
    InFlight,
    /// It has to wait, for this reason.
    Blocked(String),
    Ended(Outcome),
}

impl Task {
    fn has_ended(&self) -> bool {
        self.ended_at.is_some()
    }

    /// Returns whether it waits for a state of the members.
    fn is_condition(&self) -> bool {
        matches!(&self.command, Command::Until(condition) if !matches!(condition, Condition::Step(_)))
    }

    fn result(&self, step: &Step, now: Nanos, text: String) -> StepResult {
        StepResult {
            line: step.line.unwrap_or(0),
            step: result::reported(&Ok(step.text())),
            start_ms: self.began_at / MS,
            duration_ms: (now - self.began_at) / MS,
            machines: self.machines.iter().map(MachineId::to_string).collect(),
            result: text,
            is_disruptive: self.command.is_disruptive(),
            ..StepResult::default()
        }
    }
}

impl Attempt {
    fn done() -> Attempt {
        Attempt::Ended(Ok("ok".into()))
    }
}

/// Returns what a step expects. One that waits expects success by default.
fn expectation(step: &Step) -> Option<&str> {
    step.expect.as_deref().or(step.repeats().then_some("ok"))
}
