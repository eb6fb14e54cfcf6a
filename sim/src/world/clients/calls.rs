//! How clients make unary calls: they send a request to a member, time out, and retry on another member if that is
//! safe.

use detcd_core::api::{Caller, Request, Status};

use super::ClientSide;
use super::call_state::{ATTEMPTS_MAX, Open, Role};
use crate::balancer::Health;
use crate::describe;
use crate::facts::Io;
use crate::history::{ClientId, HistoryEvent, MS, OpId, Outcome, says_nothing_was_done};
use crate::prng::{below, nth, permille};
use crate::steps::UNREACHABLE;
use crate::tag;
use crate::workload::{self, Boundaries, OpKind};
use crate::world::event::{Answer, Departure, Event};

/// TCP's minimum retransmission timeout on Linux.
const RETRANSMIT_NS: u64 = 200 * MS;

/// Returns whether an error ends an operation as failed. etcd's Go client retries a stranded member's refusal.
fn is_final(status: Status) -> bool {
    says_nothing_was_done(status) && status != Status::NotForwarded
}

impl ClientSide<'_, '_> {
    /// Queues a planned operation that is due.
    pub(in crate::world) fn op_due(&mut self, index: usize) {
        self.run.plan_op(index + 1);
        let op = &self.run.plan.ops[index];
        match op.kind {
            _ if !self.run.throttle.admits(op) => return,
            OpKind::Watch { until } => return self.open_session(index, until),
            OpKind::LockSession { .. } => return self.lock_session_due(index),
            _ => {}
        }
        let client = if self.run.plan.workload.is_open_loop { self.take_lane(op.client) } else { op.client };
        self.clients.all[client as usize].waiting.push_back(index);
        self.begin_next(client);
    }

    /// Starts the client's next queued operation, unless it has an open one.
    fn begin_next(&mut self, client: u32) {
        let state = &mut self.clients.all[client as usize];
        if state.open.is_some() {
            return;
        }
        let owner = state.owner as usize;
        let Some(index) = state.waiting.pop_front() else {
            if self.run.plan.workload.is_open_loop {
                self.clients.all[owner].idle_lanes.push(client);
            }
            return;
        };
        let op = &self.run.plan.ops[index];
        let mut request = match (op.kind, &self.run.plan.users) {
            (OpKind::ChangeMembers, _) => match self.change_of_members(op.draw) {
                Some(request) => request,
                None => return self.begin_next(client),
            },
            (OpKind::EditUsers, Some(users)) => users.edit(op.draw, &self.run.plan.workload, &self.run.reference.auth),
            (OpKind::Admin, _) => self.admin_request(op.draw),
            (OpKind::LogIn, _) => workload::users::login(op),
            _ => workload::request(op, &self.run.plan.workload, &mut self.clients.all[owner].seen),
        };
        let compacted = self.run.reference.compacted;
        let permissions = &self.clients.permissions;
        let boundaries = Boundaries { revision: self.run.reference.reported, compacted, permissions };
        if !self.run.plan.workload.is_plain {
            boundaries.aim(&mut request, nth(op.draw, 202));
        }
        let caller = self.lease_user(op, boundaries).unwrap_or_else(|| self.caller_of(op));
        let id = OpId(op.id);
        let draw = op.draw;
        self.run.record.meter.assign_call(id, op.into());
        if permille(nth(draw, 200), 20) {
            self.hop(client, nth(draw, 201));
        }
        self.begin_as(caller, client, id, draw, request);
    }

    /// Starts an operation with the operator's credentials, which every role check accepts.
    pub(in crate::world) fn begin(&mut self, client: u32, op: OpId, draw: u64, request: Request) {
        self.begin_as(self.run.operator(), client, op, draw, request);
    }

    fn begin_as(&mut self, caller: Caller, client: u32, op: OpId, draw: u64, request: Request) {
        self.run.begin(tag::INVOKE, None);
        self.run.record.number(op.0);
        self.run.record.request(&request);
        self.run.record.say(|| format!("c{client} begins op {}: {}", op.0, describe::request(&request)));
        let invoked = HistoryEvent::Invoke { op, client: ClientId(client), request };
        self.run.history(&invoked);
        let HistoryEvent::Invoke { request, .. } = invoked else { unreachable!("made above") };
        let open = Open { op, caller, request, attempts: 0, draw, may_have_happened: false };
        self.clients.all[client as usize].open = Some(open);
        self.attempt(client);
    }

    /// Sends the client's open operation to its member.
    fn attempt(&mut self, client: u32) {
        let timeout_ns = self.clients.timeout_ns(&self.run.plan, client);
        let is_balanced = self.balancer_of(client).is_some();
        let can_send = !is_balanced || self.balance(client);
        let state = &mut self.clients.all[client as usize];
        let open = state.open.as_mut().expect("an attempt is made at something");
        open.attempts += 1;
        state.attempt += 1;
        state.is_between_attempts = false;
        let attempt = state.attempt;
        let machine = state.machine;
        let asked = Box::new((open.op, open.caller.clone(), open.request.clone()));
        if !is_balanced || open.attempts == 1 {
            state.gives_up_at = self.run.now() + timeout_ns;
        }
        if !can_send {
            return self.retry_until_deadline(client, Status::Stopped);
        }
        self.run.record.meter.attempt(self.run.now(), asked.0, machine);
        if !state.has_timer {
            state.has_timer = true;
            self.run.at(state.gives_up_at, Event::GiveUp { client });
        }
        let delay_ns = self.clients.delay_ns(self.run, client, machine, 0);
        let event = Event::Arrive { client, attempt, machine, asked };
        if self.reaches(client, machine) {
            self.run.after(delay_ns, event)
        } else {
            self.retransmit(client, attempt, event)
        }
    }

    /// Repeats the arrival of a request or response that has met a cut, as TCP would, while its client waits. The
    /// default clients lose it instead, which provokes more bugs.
    pub(in crate::world) fn retransmit(&mut self, client: u32, attempt: u64, arrival: Event) {
        let state = &self.clients.all[client as usize];
        let is_awaited = state.attempt == attempt && state.open.is_some();
        if is_awaited && (matches!(state.role, Role::Step(_)) || self.balancer_of(client).is_some()) {
            self.run.after(RETRANSMIT_NS, arrival);
        }
    }

    /// Delivers the result of an attempt to its client.
    pub(in crate::world) fn answer_arrives(&mut self, client: u32, attempt: u64, from: Departure, answer: Answer) {
        let host = &self.cluster[from.machine];
        let state = &self.clients.all[client as usize];
        if state.attempt != attempt || state.open.is_none() {
            return;
        } else if !self.reaches(client, from.machine) {
            return self.retransmit(client, attempt, Event::Answer { client, attempt, from, answer });
        }
        match answer {
            Answer::Result(result) if host.process.let_go(&from) => {
                self.clients.all[client as usize].connected = Some(from.boot);
                let is_unavailable = matches!(*result, Err(status) if !is_final(status));
                self.report_health(client, if is_unavailable { Health::Unavailable } else { Health::Serving });
                match *result {
                    Ok(response) => self.end(client, Outcome::Ok(response)),
                    Err(status) => self.failed(client, status),
                }
            }
            Answer::Result(_) => {}
            Answer::Refused => {
                self.clients.all[client as usize].error = UNREACHABLE;
                self.report_health(client, Health::Down);
                let open = self.clients.all[client as usize].open.as_mut().expect("checked above");
                let attempts = open.attempts;
                self.try_elsewhere(client, attempts, Status::Stopped);
            }
            Answer::Reset => {
                self.clients.all[client as usize].error = UNREACHABLE;
                self.report_health(client, Health::Down);
                self.lost_connection(client);
            }
        }
    }

    /// Handles an error response.
    fn failed(&mut self, client: u32, status: Status) {
        self.clients.all[client as usize].error = status.message();
        let open = self.clients.all[client as usize].open.as_ref().expect("an answer is for something");
        if is_final(status) {
            self.end(client, Outcome::Failed(status));
        } else if !open.request.is_write() || matches!(status, Status::DeadlineExceeded | Status::NotForwarded) {
            // For a write, this means that there was no leader to forward it to. etcd's Go client relies on that.
            let attempts = open.attempts;
            self.try_elsewhere(client, attempts, status);
        } else {
            self.hop(client, 0);
            self.end(client, Outcome::Unknown);
        }
    }

    /// Handles a connection that broke during an attempt.
    fn lost_connection(&mut self, client: u32) {
        let open = self.clients.all[client as usize].open.as_ref().expect("somebody waits");
        let attempts = open.attempts;
        if !open.request.is_write() {
            self.try_elsewhere(client, attempts, Status::Stopped);
        } else {
            self.hop(client, 0);
            self.end(client, Outcome::Unknown);
        }
    }

    /// Handles the client's timer: either the current attempt has timed out, or a later one needs the timer again.
    pub(in crate::world) fn call_timer_fires(&mut self, client: u32) {
        let state = &mut self.clients.all[client as usize];
        if state.gives_up_at > self.run.now() {
            self.run.at(state.gives_up_at, Event::GiveUp { client });
            return;
        }
        state.has_timer = false;
        let machine = state.machine;
        let attempt = state.attempt;
        if state.open.is_none() || state.is_between_attempts {
            return;
        }
        self.report_health(client, Health::Unavailable);
        if self.reaches(client, machine) {
            let delay_ns = self.clients.delay_ns(self.run, client, machine, 2);
            self.run.after(delay_ns, Event::Hangup { machine, client, attempt });
        }
        self.lost_connection(client);
    }

    /// Retries on another member after a backoff, unless the attempts are used up.
    fn try_elsewhere(&mut self, client: u32, attempts: u32, status: Status) {
        let state = &self.clients.all[client as usize];
        let error = (status != Status::Stopped).then_some(status);
        let failure = state.open.as_ref().map(|open| Io::AttemptFailed(open.op, state.machine, error));
        self.run.record.fact(|facts| facts.io.extend(failure));
        if self.balancer_of(client).is_some() {
            return self.retry_until_deadline(client, status);
        }
        let state = &mut self.clients.all[client as usize];
        let open = state.open.as_ref().expect("somebody waits");
        let draw = nth(open.draw, 300 + u64::from(attempts));
        if attempts >= ATTEMPTS_MAX || matches!(state.role, Role::Step(_)) {
            self.hop(client, draw);
            return self.give_up(client, status);
        }
        let attempt = state.abandon_attempt();
        self.hop(client, draw);
        let pause_ns = 10 * MS + below(draw, 90 * MS);
        self.run.after(pause_ns, Event::Retry { client, attempt });
    }

    /// Ends an operation that is not retried any more.
    pub(super) fn give_up(&mut self, client: u32, status: Status) {
        let open = self.clients.all[client as usize].open.as_ref().expect("somebody waits");
        let happened = open.may_have_happened && matches!(open.request, Request::LeaseKeepAlive(_));
        self.end(client, if happened { Outcome::Unknown } else { Outcome::Failed(status) });
    }

    pub(in crate::world) fn retry(&mut self, client: u32, attempt: u64) {
        let state = &self.clients.all[client as usize];
        if state.attempt == attempt && state.open.is_some() {
            self.attempt(client);
        }
    }

    /// Moves the client to another member.
    fn hop(&mut self, client: u32, draw: u64) {
        let machines = self.cluster.machines().count();
        let state = &mut self.clients.all[client as usize];
        state.connected = None;
        if state.role != Role::Prober && machines > 0 {
            // With a single member left, the client may still be on one that was removed.
            let further = if machines > 1 { 1 + below(draw, machines as u64 - 1) } else { 0 };
            state.machine = self.cluster.behind(state.machine, usize::try_from(further).expect("few machines"));
        }
    }

    /// Ends the client's open operation, and reports its outcome to the history.
    fn end(&mut self, client: u32, outcome: Outcome) {
        self.run.begin(tag::RETURN, None);
        let state = &mut self.clients.all[client as usize];
        let open = state.open.take().expect("what ends was open");
        let role = state.role;
        let owner = state.owner as usize;
        self.run.record.number(open.op.0);
        let is_ok = match &outcome {
            Outcome::Ok(response) => {
                self.clients.all[owner].seen.learn(&open.request, response);
                true
            }
            Outcome::Failed(_) | Outcome::Unknown => false,
        };
        self.run.stats.ops_acknowledged += u64::from(is_ok);
        self.run.record.number(u64::from(is_ok));
        self.run.record.say(|| format!("c{client} ends op {}: {}", open.op.0, describe::outcome(&outcome)));
        self.learn_as_user(&open, &outcome);
        let returned = HistoryEvent::Return { op: open.op, outcome };
        self.run.history(&returned);
        let HistoryEvent::Return { outcome, .. } = &returned else { unreachable!("made above") };
        match role {
            Role::Usual => self.begin_next(client),
            Role::Step(step) => self.end_step_call(step, client, outcome),
            Role::Prober if matches!(outcome, Outcome::Failed(Status::MemberNotFound)) => {
                self.clients.have_probed_members.push(client);
            }
            Role::Prober if matches!(open.request, Request::Downgrade(_)) => {}
            Role::Prober if matches!(open.request, Request::Range(_)) => {
                let is_answered = is_ok || matches!(outcome, Outcome::Failed(Status::Corrupt));
                self.clients.have_read.extend(is_answered.then_some(client));
            }
            Role::Prober if is_ok => self.clients.to_probe.retain(|other| *other != client),
            Role::Prober => {}
            Role::Locker(_) | Role::Keeper(_) => self.answer_to_lock_worker(role, outcome),
        }
    }
}
