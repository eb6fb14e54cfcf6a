//! The steps that make requests.

use std::collections::VecDeque;

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};

use super::result::{self, Outcome};
use super::{Attempt, Call, Input, Interpreter, Operation, RETRY_NS, Stage, Watch};
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::scenario::steps::{Command, FILL_WINDOW};
use crate::scenario::{FaultTarget, Group};
use crate::workload::padded;

/// The ID of the lease that the first step grants, and the number in the first value of a `fill`. The workload uses
/// neither: its IDs of this size are odd.
const FIRST_ID: i64 = 1 << 44;

/// The requests or operations of one attempt of a step. It ends at the first error.
#[derive(Debug, Default)]
pub(super) struct Batch {
    unsent: VecDeque<(MachineId, Request)>,
    operations: VecDeque<Operation>,
    in_flight: u64,
    results: Vec<String>,
    error: Option<String>,
}

/// Returns when a step that has ended with `outcome` is due again. Only keepalives ever are.
pub(super) fn next_keepalive(command: &Command, outcome: &Outcome, now: Nanos) -> Nanos {
    match (command, outcome) {
        (Command::KeepAlive(_), Ok(text)) => {
            let ttl_s = text.trim_start_matches("TTL ").parse::<u64>().expect("a renewal has a TTL");
            now.saturating_add(ttl_s.saturating_mul(1_000 * MS) / 3)
        }
        (Command::KeepAlive(_), Err(error)) if error != Status::LeaseNotFound.message() => now + RETRY_NS,
        _ => Nanos::MAX,
    }
}

impl Interpreter {
    /// Chooses the ID of the lease that a step grants, so that later steps have it even if the response is lost.
    pub(super) fn name_lease(&mut self, index: usize) {
        if let Command::Send(Request::LeaseGrant(grant)) = &mut self.tasks[index].command {
            if grant.id == 0 {
                grant.id = FIRST_ID + 2 * index as i64;
            }
            self.variables.extend(self.script.steps[index].name.clone().map(|name| (name, grant.id)));
        }
    }

    /// Returns the member that gets the requests of a step.
    fn endpoint(&self, index: usize, stage: &dyn Stage) -> Result<MachineId, String> {
        match (&self.script.steps[index].via, &self.tasks[index].command, stage.leader()) {
            (Some(via), ..) => Ok(self.choose(via, stage)?[0]),
            (None, Command::About(_, Request::MoveLeader(_)), Some(leader)) => Ok(leader),
            // A member that is removed may exit before it responds.
            (None, Command::About(place, Request::MemberRemove(_)), _) => {
                let removed = self.choose(place, stage)?;
                let all = self.choose(&FaultTarget::all_of(Group::Any), stage)?;
                Ok(*all.iter().find(|it| !removed.contains(it) && stage.is_running(**it)).unwrap_or(&all[0]))
            }
            _ => Ok(self.choose(&Default::default(), stage)?[0]),
        }
    }

    pub(super) fn watch(&mut self, index: usize, watch: Watch, stage: &mut dyn Stage) -> Result<Attempt, String> {
        if self.tasks[index].machines.is_empty() {
            let machine = self.endpoint(index, stage)?;
            self.tasks[index].machines = vec![machine];
            stage.watch(index, machine, watch);
        }
        Ok(self.tasks[index]
            .outcome
            .clone()
            .map_or(Attempt::Blocked("the watch has no response".into()), Attempt::Ended))
    }

    pub(super) fn begin_requests(
        &mut self,
        index: usize,
        command: Command,
        stage: &mut dyn Stage,
    ) -> Result<Attempt, String> {
        let via = self.endpoint(index, stage)?;
        let requests = match command {
            Command::Send(request) => vec![request],
            Command::SendToAll(request) => {
                let mut calls = Vec::from_iter(stage.members().iter().map(|member| (member.machine, request.clone())));
                calls.sort_by_key(|(machine, _)| *machine);
                return Ok(self.begin_batch(index, calls, stage));
            }
            Command::About(place, request) => {
                if let Request::MoveLeader(_) = request {
                    self.old_leader = stage.leader();
                }
                let about = |machine| self.with_id_of(machine, request.clone());
                self.choose(&place, stage)?.into_iter().map(about).collect::<Result<_, _>>()?
            }
            Command::Add { machine, is_learner } => {
                if self.ids.contains_key(&machine) && stage.members().iter().all(|member| member.machine != machine) {
                    return Err(format!("{machine} was removed, and a new member needs a machine that never had one"));
                }
                let peer_ur_ls = vec![stage.peer_url(machine)];
                vec![Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner, id: machine.number() })]
            }
            Command::Health { of_all: true } => {
                return self.begin_requests(index, Command::SendToAll(Request::Alarm(Default::default())), stage);
            }
            Command::Disarm | Command::Health { .. } => vec![Request::Alarm(Default::default())],
            Command::KeepAlive(id) => vec![Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id })],
            Command::Fill { keys, prefix, .. } => {
                let key = |number| [&prefix, format!("{number:05}").as_bytes()].concat().into();
                (0..keys)
                    .map(|number| Request::Put(pb::PutRequest { key: key(number), ..Default::default() }))
                    .collect()
            }
            other => unreachable!("{other:?} is no request"),
        };
        Ok(self.begin_batch(index, requests.into_iter().map(|request| (via, request)).collect(), stage))
    }

    fn with_id_of(&self, machine: MachineId, mut request: Request) -> Result<Request, String> {
        *match &mut request {
            Request::MemberRemove(it) => &mut it.id,
            Request::MemberPromote(it) => &mut it.id,
            Request::MoveLeader(it) => &mut it.target_id,
            Request::Alarm(it) => &mut it.member_id,
            other => unreachable!("{} names no member", other.name()),
        } = *self.ids.get(&machine).ok_or(format!("{machine} has not been added"))?;
        Ok(request)
    }

    pub(super) fn begin_batch(
        &mut self,
        index: usize,
        calls: Vec<(MachineId, Request)>,
        stage: &mut dyn Stage,
    ) -> Attempt {
        let task = &mut self.tasks[index];
        task.machines = calls.iter().map(|(machine, _)| *machine).collect();
        task.machines.dedup();
        task.batch = Some(Batch { unsent: calls.into(), ..Batch::default() });
        self.continue_batch(index, stage)
    }

    pub(super) fn begin_operations(
        &mut self,
        index: usize,
        hosts: Vec<MachineId>,
        operations: Vec<Operation>,
        stage: &mut dyn Stage,
    ) -> Attempt {
        let task = &mut self.tasks[index];
        task.machines = hosts;
        task.batch = Some(Batch { operations: operations.into(), ..Batch::default() });
        self.continue_batch(index, stage)
    }

    pub(super) fn continue_batch(&mut self, index: usize, stage: &mut dyn Stage) -> Attempt {
        let task = &mut self.tasks[index];
        let batch = task.batch.as_mut().expect("it has begun");
        let window = if let Command::Fill { .. } = task.command { FILL_WINDOW } else { 1 };
        while batch.in_flight < window
            && batch.error.is_none()
            && let Some((machine, mut request)) = batch.unsent.pop_front()
        {
            if let (Command::Fill { value_bytes, .. }, Request::Put(put)) = (&task.command, &mut request) {
                self.values += 1;
                put.value = padded(self.values, FIRST_ID.unsigned_abs(), *value_bytes);
            }
            batch.in_flight += 1;
            let is_probe = matches!(task.command, Command::Until(_) | Command::Fill { .. });
            stage.send(Call { step: index, machine, request, is_probe });
        }
        if batch.in_flight == 0
            && batch.error.is_none()
            && let Some(operation) = batch.operations.pop_front()
        {
            batch.in_flight += 1;
            stage.hosts().expect("validated: there is an operator").operate(index, operation);
        }
        let Some(Batch { mut results, error, .. }) = task.batch.take_if(|batch| batch.in_flight == 0) else {
            return Attempt::InFlight;
        };
        Attempt::Ended(match (&task.command, error) {
            (Command::Fill { .. }, None) => Ok(format!("count {}", results.len())),
            (Command::Fill { .. }, Some(error)) => Err(format!("count {}, {error}", results.len())),
            (_, Some(error)) if task.machines.len() > 1 => Err(format!("{}: {error}", task.machines[results.len()])),
            (_, Some(error)) => Err(error),
            (Command::Until(_), None) => Ok("ok".into()),
            (Command::Disarm, None) => Ok(results.swap_remove(0)),
            (Command::Health { .. }, None) => Ok("healthy".into()),
            (_, None) if results.iter().all(|text| *text == results[0]) => Ok(results.pop().unwrap_or_default()),
            (_, None) => {
                let lines =
                    task.machines.iter().cycle().zip(&results).map(|(machine, text)| format!("{machine}: {text}"));
                Ok(Vec::from_iter(lines).join(";\n"))
            }
        })
    }

    /// Takes an input for the step at `index`. The runner then polls.
    pub fn receive(&mut self, index: usize, input: Input) {
        let task = &mut self.tasks[index];
        let reply = match input {
            Input::Watched(response) => return result::add_watched(&mut task.outcome, &response),
            Input::Operated(result) => {
                let batch = task.batch.as_mut().expect("its step waits for it");
                batch.in_flight -= 1;
                batch.results.extend(result.is_ok().then(|| "ok".into()));
                batch.error = result.err();
                return;
            }
            Input::Reply(reply) => reply,
        };
        if let Some(header) = reply.as_ref().ok().and_then(Response::header) {
            let is_grant = matches!(reply, Ok(Response::LeaseGrant(_)));
            let own = if is_grant { None } else { self.script.steps[index].name.clone() };
            for name in own.into_iter().chain(["rev".into()]) {
                let revision = self.variables.entry(name).or_default();
                *revision = header.revision.max(*revision);
            }
        }
        let Some(batch) = &mut task.batch else { return };
        batch.in_flight -= 1;
        if let (Command::Disarm, Ok(Response::Alarm(listed)), []) = (&task.command, &reply, &batch.results[..]) {
            batch.unsent.extend(listed.alarms.iter().map(|&pb::AlarmMember { member_id, alarm }| {
                let action = AlarmAction::Deactivate.into();
                (task.machines[0], Request::Alarm(pb::AlarmRequest { action, member_id, alarm }))
            }));
        }
        let name = |id| self.ids.iter().find(|(_, own)| **own == id).map_or("none".into(), |(it, _)| it.to_string());
        match result::of_reply(&reply, name) {
            Ok(alarms) if matches!(task.command, Command::Health { .. }) && alarms != "count 0" => {
                batch.error = Some(format!("unhealthy: {alarms}"));
            }
            Ok(text) => batch.results.push(text),
            // A learner that says so is serving.
            Err(error) if matches!(task.command, Command::Until(_)) && error == Status::NotForLearner.message() => {
                batch.results.push(error);
            }
            Err(error) => _ = batch.error.get_or_insert(error),
        }
    }
}
