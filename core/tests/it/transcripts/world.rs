//! Schedules the test cluster for a transcript, and describes each step. Every member has its own clock, and only the
//! script advances clocks, delivers messages and completes the operations of a held disk.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use detcd_core::api::{Request, read};
use detcd_core::testing::cluster::{CLUSTER, Cluster, id};
use detcd_core::types::{DiskOp, NodeId};
use detcd_core::{DiskAction, DiskError, Effect, Input, Instant, Node, NodeConfig, NodeStatus, Outputs, Role, Wakeup};

use crate::transcripts::agreement::Agreement;
use crate::transcripts::describe;
use crate::transcripts::network::{Flight, Network};

/// Members that take more steps in one command will never become idle.
const STEPS_MAX: usize = 100_000;

/// A disk operation in flight. The cluster withholds its completion.
pub struct Operation {
    /// The node's ID for it.
    pub op: DiskOp,
    /// Its number in the transcript. It has none during a `quiet` command.
    pub label: Option<u64>,
    /// What it does.
    pub action: DiskAction,
}

impl Operation {
    /// Returns its number, or a dash if it has none.
    pub fn name(&self) -> String {
        self.label.map_or("-".to_owned(), |label| label.to_string())
    }

    /// Returns its number and its kind.
    pub fn title(&self) -> String {
        format!("{} {}", self.name(), describe::action_kind(&self.action))
    }
}

/// What the script controls of one member.
#[derive(Default)]
pub struct Host {
    /// The member's ID.
    pub id: NodeId,
    /// Its own clock.
    pub now: Instant,
    /// Whether its disk operations complete only when the script says so.
    pub is_held: bool,
    /// Its disk operations in flight, oldest first.
    pub in_flight: Vec<Operation>,
    last_label: u64,
}

/// The cluster of a transcript, the messages in flight, and the output of the current command.
pub struct World {
    /// The members and their disks. It withholds all disk completions and hashes, and never gets a message to send.
    pub cluster: Cluster,
    /// The script's state for each member of the cluster.
    pub hosts: Vec<Host>,
    /// The messages in flight.
    pub network: Network,
    /// The output of the current command.
    pub lines: Vec<String>,
    /// Whether that output is shown. Only then do messages and disk operations get numbers.
    is_shown: bool,
    agreement: Agreement,
    disagreement: Option<String>,
    /// The operations of disks that are not held, oldest first.
    completing: VecDeque<(usize, DiskOp)>,
    /// The open watch streams, each with the index of its member.
    pub opened: BTreeSet<(usize, u64)>,
    steps: usize,
}

impl World {
    /// Opens the members of a new cluster, and runs them until they are idle.
    pub fn new(size: usize, adjust: impl Fn(&mut NodeConfig)) -> World {
        let mut cluster = Cluster::unopened(size, |config| {
            config.version = 1;
            adjust(config);
        });
        cluster.track_durability();
        cluster.held.fill(true);
        cluster.holds_hashes = true;
        let mut world = World {
            cluster,
            hosts: (0..size).map(|at| Host { id: id(at), ..Host::default() }).collect(),
            network: Network::default(),
            lines: Vec::new(),
            is_shown: false,
            agreement: Agreement::default(),
            disagreement: None,
            completing: VecDeque::new(),
            opened: BTreeSet::new(),
            steps: 0,
        };
        (0..size).for_each(|at| world.open(at));
        world
    }

    /// Begins a command. If its output is shown, the messages and operations in flight get their numbers now.
    pub fn begin(&mut self, is_shown: bool) {
        (self.is_shown, self.steps) = (is_shown, 0);
        self.lines.clear();
        if is_shown {
            self.network.number_all();
            for host in &mut self.hosts {
                for operation in host.in_flight.iter_mut().filter(|operation| operation.label.is_none()) {
                    host.last_label += 1;
                    operation.label = Some(host.last_label);
                }
            }
        }
    }

    /// Returns the first violation of an invariant, if there was one.
    pub fn disagreement(&self) -> Result<(), String> {
        self.disagreement.clone().map_or(Ok(()), Err)
    }

    /// Returns the index of a member.
    pub fn place(&self, id: NodeId) -> Result<usize, String> {
        let none = || format!("there is no member {id}; there are 1 to {}", self.hosts.len());
        self.hosts.iter().position(|host| host.id == id).ok_or_else(none)
    }

    /// Returns the status of a member, or `None` if it is down.
    pub fn status(&self, at: usize) -> Option<NodeStatus> {
        self.cluster.nodes[at].as_ref().map(Node::status)
    }

    /// Returns whether a member is running and has this role.
    pub fn has_role(&self, at: usize, role: Role) -> bool {
        self.status(at).is_some_and(|status| status.role == role)
    }

    fn next_wakeup(&self, at: usize) -> Option<Wakeup> {
        self.cluster.nodes[at].as_ref().map(Node::next_wakeup)
    }

    // ---- inputs ----

    /// Starts a member from the contents of its disk.
    pub fn open(&mut self, at: usize) {
        let out = self.cluster.boot(at, self.hosts[at].now);
        self.record(at, Some("opens".to_owned()), None, out);
        self.drain();
    }

    /// Kills a member. The page cache keeps everything that it has written.
    pub fn kill(&mut self, at: usize) {
        self.cluster.kill(at);
        self.hosts[at].in_flight.clear();
        self.opened.retain(|(place, _)| *place != at);
    }

    /// Passes an input to a member, and then runs everything that needs no command. Unless `shows_title` is set, the
    /// title appears only if the step has outputs.
    pub fn step(&mut self, at: usize, title: String, input: Input, shows_title: bool) {
        self.step_once(at, title, input, shows_title);
        self.drain();
    }

    fn step_once(&mut self, at: usize, title: String, input: Input, shows_title: bool) {
        self.steps += 1;
        assert!(self.steps < STEPS_MAX, "the members never become idle");
        let before = self.status(at);
        let Some(out) = self.cluster.step(at, self.hosts[at].now, input) else { return };
        let is_empty = out.effects.is_empty() && describe::notes(&out.notes).is_empty();
        self.record(at, (shows_title || !is_empty).then_some(title), before, out);
    }

    /// Completes the operations of disks that are not held, computes hashes, and delivers the wakeups that are due.
    fn drain(&mut self) {
        loop {
            if let Some((at, op)) = self.completing.pop_front() {
                self.complete_once(at, op, None, false);
                continue;
            }
            if !self.cluster.hashing.is_empty() {
                let (at, work) = self.cluster.hashing.remove(0);
                self.step_once(at, format!("has hash {}", work.id), work.execute(), false);
                continue;
            }
            let due = |at| Some((at, self.next_wakeup(at).filter(|wakeup| wakeup.at <= self.hosts[at].now)?.why));
            let Some((at, why)) = (0..self.hosts.len()).find_map(due) else { return };
            self.step_once(at, format!("wakes: {why}"), Input::Wakeup, false);
        }
    }

    /// Completes a disk operation of a member if it is in flight, with `failure` instead of its own result.
    pub fn complete(&mut self, at: usize, op: DiskOp, failure: Option<DiskError>) {
        self.complete_once(at, op, failure, true);
        self.drain();
    }

    fn complete_once(&mut self, at: usize, op: DiskOp, failure: Option<DiskError>, shows_title: bool) {
        let Some(position) = self.hosts[at].in_flight.iter().position(|operation| operation.op == op) else { return };
        let operation = self.hosts[at].in_flight.remove(position);
        let result = match self.cluster.withheld[at].remove(position) {
            Some(Input::DiskDone { op: done, result }) if done == op => failure.map_or(result, Err),
            _ => panic!("the cluster withholds completions in the order of their operations"),
        };
        let outcome = match &result {
            Ok(_) => "done".to_owned(),
            Err(DiskError::NoSpace) => "no space".to_owned(),
            Err(DiskError::Io(text)) => format!("failed: {text}"),
            Err(other) => format!("failed: {other:?}"),
        };
        let title = format!("disk {}:{}: {outcome}", id(at), operation.title());
        let shows_title = shows_title || result.is_err();
        self.step_once(at, title, Input::DiskDone { op, result }, shows_title);
    }

    /// Advances a member's clock, and delivers each wakeup when it is due.
    pub fn wait(&mut self, at: usize, duration: Duration) {
        let until = self.hosts[at].now + duration;
        while let Some(wakeup) = self.next_wakeup(at).filter(|wakeup| wakeup.at <= until) {
            self.hosts[at].now = self.hosts[at].now.max(wakeup.at);
            self.drain();
        }
        self.hosts[at].now = until;
    }

    /// Sends a client request to a member. `what` describes it in the transcript.
    pub fn call(&mut self, at: usize, what: &str, request: Request) {
        let (call, input) = self.cluster.new_call(request, self.hosts[at].now + Duration::from_secs(60));
        self.step(at, format!("is called c{call}: {what}"), input, true);
    }

    /// Delivers a message, if its recipient is running.
    pub fn arrive(&mut self, flight: Flight) {
        let (from, to) = flight.link;
        let title = flight.title();
        match self.place(to) {
            Ok(at) if self.cluster.nodes[at].is_some() => {
                self.step(at, format!("receives {title}"), Input::Peer { from, frame: flight.frame }, true);
            }
            _ => self.lines.push(format!("{title} finds nobody")),
        }
    }

    // ---- outputs ----

    /// Checks and describes the outputs of a step. Its messages go to the network, and the cluster performs the rest.
    fn record(&mut self, at: usize, title: Option<String>, before: Option<NodeStatus>, mut out: Outputs) {
        for note in &out.notes {
            if let Err(disagreement) = self.agreement.observe(id(at), note) {
                self.disagreement.get_or_insert(disagreement);
            }
        }
        self.lines.extend(title.map(|title| format!("{} {title}", id(at))));
        if let (Some(before), Some(after)) = (before, self.status(at))
            && before.phase.takes_part()
            && after.phase.takes_part()
            && before.commit != after.commit
        {
            self.lines.push(format!("    commit {} -> {}", before.commit, after.commit));
        }
        self.lines.extend(describe::notes(&out.notes).into_iter().map(|note| format!("    {note}")));
        for effect in &out.effects {
            let line = self.record_effect(at, effect);
            self.lines.extend(line.map(|line| format!("    {line}")));
        }
        out.effects.retain(|effect| !matches!(effect, Effect::Send { .. }));
        self.cluster.perform(at, out);
    }

    /// Returns the line for an effect, and puts a message or disk operation in flight.
    fn record_effect(&mut self, at: usize, effect: &Effect) -> Option<String> {
        Some(match effect {
            Effect::Send { to, frame, .. } => {
                let message = describe::message(CLUSTER, id(at), *to, frame);
                format!("send {}", self.network.send((id(at), *to), message, frame.clone(), self.is_shown))
            }
            Effect::Disk { op, action } => {
                let host = &mut self.hosts[at];
                host.last_label += u64::from(self.is_shown);
                let label = self.is_shown.then_some(host.last_label);
                let operation = Operation { op: *op, label, action: action.clone() };
                let line = format!("disk {}:{} {}", host.id, operation.name(), describe::action(action));
                host.in_flight.push(operation);
                if !host.is_held {
                    self.completing.push_back((at, *op));
                }
                line
            }
            Effect::Reply { call, result } => format!("answer c{call}: {}", describe::answer(result)),
            Effect::Read { call, request, view, header } => {
                let answer = describe::answer(&read::execute(view, request, *header));
                format!("answer c{call}, reading at {}: {answer}", view.applied())
            }
            Effect::Push { stream, batch } => {
                let responses = batch.iter().map(|message| describe::watch_response(&message.clone().into_response()));
                format!("push s{stream}: {}", responses.collect::<Vec<_>>().join("; "))
            }
            Effect::EndStream { stream, status } => format!("end s{stream}: {status}"),
            Effect::Stopped => "stopped".to_owned(),
            Effect::Halt(reason) => format!("halt: {reason}"),
            Effect::Hash(_) | Effect::Discard(_) => return None,
        })
    }
}
