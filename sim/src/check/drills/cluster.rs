//! A cluster for drills. Its network and disks take no time, and its members share an exact clock.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Response, Status, read};
use detcd_core::effect::HashWork;
use detcd_core::peer::{self, Body};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{CallId, ClusterId, NodeId};
use detcd_core::{Effect, HaltReason, Input, Instant, Member, Node, NodeConfig, Note, Outputs, Role, StoreView};

use crate::disk::Disk;
use crate::prng::{below, nth};

pub(super) const CLUSTER: ClusterId = ClusterId(1);
/// The heartbeat interval, and the election timeout in such intervals.
pub(super) const TICK: Duration = Duration::from_millis(100);
pub(super) const ELECTION_TICKS: u32 = 5;
/// A value that reaches each member with that member's [`Cluster::damage`] added to its first byte.
pub(super) const FRAGILE: &str = "a fragile value";
/// Members that need more steps than this will never become idle.
const STEPS_MAX: u32 = 200_000;

/// The members are addressed by their places, from 0.
#[derive(Default)]
pub(super) struct Cluster {
    pub configs: Vec<NodeConfig>,
    /// `None` for a member that is down.
    pub nodes: Vec<Option<Node>>,
    /// The member that was elected first.
    pub leader: usize,
    /// Who makes the requests.
    pub caller: Caller,
    pub damage: Vec<u8>,
    /// The member to which the network loses all entries.
    pub lagging: Option<usize>,
    /// Whether hashes are computed only when their member calls them urgent, as a busy server nearly does.
    pub defers_hashes: bool,
    /// The hashes that are deferred, each with its member.
    pub hashes: Vec<(usize, HashWork)>,
    /// Whether the network loses the state digests that the leader sends.
    pub loses_digests: bool,
    /// The member that may exit, because it fails the initial corruption check or is too old, and why it has.
    pub may_exit: Option<usize>,
    pub exit: Option<HaltReason>,
    /// The number of hash requests that members have sent.
    pub hash_requests: usize,
    /// The most keys that one step has scanned.
    pub scanned_keys_max: u64,
    /// The largest response to a transaction that a node has built itself, in bytes.
    pub reply_bytes_max: usize,
    /// The largest in-memory log after any step, in bytes.
    pub log_bytes_max: u64,
    pub disks: Vec<Disk>,
    now: Instant,
    inputs: VecDeque<(usize, Input)>,
    calls: u64,
    answer: Option<Result<Response, Status>>,
    steps: u32,
}

/// Draws a number from `min` to `max`.
pub(super) fn between<T: TryFrom<u64, Error: std::fmt::Debug>>(draw: u64, min: u64, max: u64) -> T {
    T::try_from(min + below(draw, max - min + 1)).expect("a small bound")
}

pub(super) fn id(place: usize) -> NodeId {
    NodeId(place as u64 + 1)
}

pub(super) fn members(count: usize) -> Vec<Member> {
    let member = |NodeId(n)| Member { id: NodeId(n), name: format!("m{n}"), peer_urls: vec![format!("http://m{n}")] };
    (0..count).map(id).map(member).collect()
}

pub(super) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_string().into(), value: value.to_string().into(), ..Default::default() }
}

/// Returns a transaction that always executes `operations`.
pub(super) fn txn(operations: impl IntoIterator<Item = pb::request_op::Request>) -> pb::TxnRequest {
    let success = operations.into_iter().map(|operation| pb::RequestOp { request: Some(operation) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

impl Cluster {
    /// Starts a new cluster, and waits until it has a leader and all members have published their attributes.
    pub fn start(size: usize, draw: u64, adjust: impl Fn(&mut NodeConfig)) -> Result<Cluster, String> {
        Cluster::start_some(size, size, draw, adjust)
    }

    /// Like [`Cluster::start`], but starts only the first `started` members.
    pub fn start_some(
        started: usize,
        size: usize,
        draw: u64,
        adjust: impl Fn(&mut NodeConfig),
    ) -> Result<Cluster, String> {
        let mut cluster = Cluster::default();
        for place in 0..size {
            let mut config = NodeConfig::with_etcd_defaults(CLUSTER, id(place), members(size), nth(draw, id(place).0));
            (config.heartbeat_interval, config.election_timeout) = (TICK, TICK * ELECTION_TICKS);
            config.wal_segment_bytes = 32 << 10;
            adjust(&mut config);
            cluster.configs.push(config);
            cluster.nodes.push(None);
            cluster.disks.push(Disk::default());
            cluster.damage.push(0);
        }
        (0..started).try_for_each(|place| cluster.restart(place))?;
        let version = cluster.configs[0].version;
        let is_up = |cluster: &Cluster| cluster.nodes.iter().flatten().all(|node| node.status().version == version);
        cluster.run_until(TICK * 600, is_up)?;
        let leads = |node: &Node| node.status().role == Role::Leader;
        let leader = cluster.nodes.iter().flatten().position(leads).filter(|_| is_up(&cluster));
        cluster.leader = leader.ok_or("a new cluster does not start")?;
        Ok(cluster)
    }

    /// Kills a member if it is running, and starts it from its disk.
    pub fn restart(&mut self, place: usize) -> Result<(), String> {
        let mut out = Outputs::default();
        self.nodes[place] =
            Some(Node::open(self.configs[place].clone(), self.disks[place].listing(), self.now, &mut out));
        self.perform(place, &mut out)
    }

    /// Returns the store of a running member.
    pub fn view(&self, place: usize) -> StoreView {
        self.nodes[place].as_ref().expect("it is running").view()
    }

    /// Returns the IDs for which an alarm of this type is active, according to the leader.
    pub fn alarms(&self, kind: pb::AlarmType) -> Vec<u64> {
        let alarms = self.view(self.leader).alarms();
        alarms.iter().filter(|alarm| alarm.alarm == i32::from(kind)).map(|alarm| alarm.member_id).collect()
    }

    /// Queues a request for a member. Only the response to the last request is kept.
    pub fn call(&mut self, place: usize, request: Request) {
        (self.calls, self.answer) = (self.calls + 1, None);
        let (call, deadline) = (CallId(self.calls), self.now + self.configs[place].request_timeout());
        let input = match self.caller.clone() {
            Caller::Nobody => Input::Call { call, deadline, request },
            caller => Input::CallBy { caller, call, deadline, request },
        };
        self.inputs.push_back((place, input));
    }

    /// Sends a request to a member, and runs the cluster until the response arrives.
    pub fn ask(&mut self, place: usize, request: Request) -> Result<Result<Response, Status>, String> {
        let name = request.name();
        self.call(place, request);
        self.answer().map_err(|why| format!("after a {name} request, {why}"))
    }

    /// Runs the cluster until the response to the last request arrives.
    pub fn answer(&mut self) -> Result<Result<Response, Status>, String> {
        self.run_until(self.configs[0].request_timeout(), |cluster| cluster.answer.is_some())?;
        self.answer.take().ok_or_else(|| "no response arrives".into())
    }

    /// Passes an input to a member, and runs the cluster for two heartbeat intervals.
    pub fn input(&mut self, place: usize, input: Input) -> Result<(), String> {
        self.inputs.push_back((place, input));
        self.wait(2)
    }

    /// Sends a request that must succeed.
    pub fn succeed(&mut self, place: usize, request: Request) -> Result<Response, String> {
        let name = request.name();
        self.ask(place, request)?.map_err(|error| format!("a {name} request fails with \"{error}\""))
    }

    /// Sends a request that must fail with `expected`.
    pub fn fail(&mut self, place: usize, request: Request, expected: Status) -> Result<(), String> {
        let name = request.name();
        match self.ask(place, request)? {
            Err(error) if error == expected => Ok(()),
            Err(error) => Err(format!("a {name} request fails with \"{error}\" instead of \"{expected}\"")),
            Ok(_) => Err(format!("a {name} request succeeds instead of failing with \"{expected}\"")),
        }
    }

    /// Runs the cluster for so many heartbeat intervals.
    pub fn wait(&mut self, ticks: u32) -> Result<(), String> {
        self.run_until(TICK * ticks, |_| false)
    }

    /// Runs `idle`, and checks that the members propose at most `entries_max` entries of their own meanwhile.
    pub fn expect_quiet(
        &mut self,
        entries_max: u64,
        idle: impl FnOnce(&mut Cluster) -> Result<(), String>,
    ) -> Result<(), String> {
        let before = self.view(self.leader).applied();
        idle(self)?;
        match self.view(self.leader).applied().0 - before.0 {
            entries if entries > entries_max => Err(format!("the members propose {entries} entries without a need")),
            _ => Ok(()),
        }
    }

    /// Runs the cluster until `is_done` holds with no input pending, or for `timeout`.
    pub fn run_until(&mut self, timeout: Duration, is_done: impl Fn(&Cluster) -> bool) -> Result<(), String> {
        let (end, mut out) = (self.now + timeout, Outputs::default());
        loop {
            while let Some((place, input)) = self.inputs.pop_front() {
                self.steps += 1;
                if self.steps > STEPS_MAX {
                    return Err("the members never become idle".into());
                }
                let Some(node) = &mut self.nodes[place] else { continue };
                out.clear();
                node.step(self.now, input, &mut out);
                self.log_bytes_max = self.log_bytes_max.max(node.log_in_memory().1);
                self.perform(place, &mut out)?;
            }
            if is_done(self) {
                return Ok(());
            }
            let wakeups =
                self.nodes.iter().zip(0..).flat_map(|(node, place)| Some((node.as_ref()?.next_wakeup().at, place)));
            let Some((at, place)) = wakeups.min().filter(|(at, _)| *at <= end) else {
                self.now = end;
                return Ok(());
            };
            self.now = self.now.max(at);
            self.inputs.push_back((place, Input::Wakeup));
        }
    }

    fn perform(&mut self, place: usize, out: &mut Outputs) -> Result<(), String> {
        let scanned = out.notes.iter().map(|note| if let Note::Scanned { keys } = note { *keys } else { 0 });
        self.scanned_keys_max = self.scanned_keys_max.max(scanned.sum());
        for effect in out.effects.drain(..) {
            if let Effect::Reply { result: Ok(Response::Txn(response)), .. } = &effect {
                self.reply_bytes_max = self.reply_bytes_max.max(prost::Message::encoded_len(response));
            }
            match effect {
                Effect::Send { to, kind: "append", .. } if self.lagging.is_some_and(|place| id(place) == to) => {}
                Effect::Send { to, frame, .. } => self.send(id(place), to, frame),
                Effect::Disk { op, action } => {
                    let result = self.disks[place].perform(action);
                    self.inputs.push_back((place, Input::DiskDone { op, result }));
                }
                Effect::Reply { result: Err(Status::NoSpace), .. }
                    if !self.view(place).alarms().iter().any(|it| it.alarm() == pb::AlarmType::Nospace) =>
                {
                    return Err("a member rejects a write for lack of space before it has applied NOSPACE".into());
                }
                Effect::Reply { call, result } if call.0 == self.calls => self.answer = Some(result),
                Effect::Read { call, request, view, header } if call.0 == self.calls => {
                    self.answer = Some(read::execute(&view, &request, header))
                }
                Effect::Hash(work) => self.hashes.push((place, work)),
                Effect::Halt(why @ (HaltReason::Inconsistent { .. } | HaltReason::TooOld { .. }))
                    if self.may_exit == Some(place) =>
                {
                    (self.nodes[place], self.exit) = (None, Some(why))
                }
                Effect::Halt(why) => return Err(format!("a member halts: {why}")),
                _ => {}
            }
        }
        let is_due = !self.defers_hashes || self.nodes[place].as_ref().is_some_and(Node::is_hash_urgent);
        let due = self.hashes.extract_if(.., |(owner, _)| is_due && *owner == place);
        self.inputs.extend(due.map(|(_, work)| (place, work.execute())));
        Ok(())
    }

    fn send(&mut self, from: NodeId, to: NodeId, mut frame: Bytes) {
        // A member that a drill adds is never started.
        let Some(place) = (0..self.nodes.len()).find(|place| id(*place) == to) else { return };
        match peer::decode(self.configs[0].cluster_id, from, to, frame.clone()) {
            Ok((_, Body::HashRequest(_))) => self.hash_requests += 1,
            Ok((_, Body::Hello(hello))) if hello.applied > 0 && self.loses_digests => return,
            _ => {}
        }
        if self.damage[place] > 0
            && let Some(offset) = frame.windows(FRAGILE.len()).position(|bytes| bytes == FRAGILE.as_bytes())
        {
            let mut damaged = frame.to_vec();
            damaged[offset] += self.damage[place];
            frame = damaged.into();
        }
        self.inputs.push_back((place, Input::Peer { from, frame }));
    }
}
