//! Runs the core's test cluster for a drill: without delays, on one exact clock, and with a check of every step.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::peer::{self, Body};
use detcd_core::proto::detcdpeer::Frame;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::{Cluster, id};
use detcd_core::testing::disk::Files;
use detcd_core::types::{CallId, NodeId};
use detcd_core::{DiskAction, Effect, HaltReason, Input, Node, NodeConfig, Note, Outputs, Role, StoreView};

use super::falsifier::{DrillObservation, Falsifier};
use crate::prng::{below, nth};

/// The heartbeat interval, and the election timeout in such intervals.
pub(super) const TICK: Duration = Duration::from_millis(100);
pub(super) const ELECTION_TICKS: u32 = 5;
/// A value that reaches each member with that member's [`CheckedCluster::damage`] added to its first byte.
pub(super) const FRAGILE: &str = "a fragile value";
/// Members that need more steps than this will never become idle.
const STEPS_MAX: u32 = 200_000;

/// The index of a member, and a test for the reasons with which it may halt.
type ExpectedHalt = (usize, fn(&HaltReason) -> bool);

/// A test cluster that reports every unexpected event as an error. Members are addressed by their index, `place`.
///
/// It dereferences to the cluster only for reading, so that no step can bypass the checks.
pub(super) struct CheckedCluster {
    cluster: Cluster,
    /// The member that was elected first.
    pub leader: usize,
    /// What the network adds to the first byte of [`FRAGILE`] on its way to each member.
    pub damage: Vec<u8>,
    /// The member to which the network loses all entries, and the hellos that would strand it.
    pub lagging: Option<usize>,
    /// Whether hashes are computed only when their member calls them urgent, as a busy server nearly does.
    pub defers_hashes: bool,
    /// Whether the network loses the state digests that the leader sends.
    pub loses_digests: bool,
    /// Whether frames arrive without their sender's history, as those of release 0.4.0 do.
    pub strips_histories: bool,
    /// The only halts that do not fail the drill.
    pub may_halt: Vec<ExpectedHalt>,
    /// The number of hash requests that members have sent.
    pub hash_requests: usize,
    /// The number of fsyncs of WAL segments that members have issued.
    pub wal_fsyncs: usize,
    /// The most keys that one step has scanned.
    pub scanned_keys_max: u64,
    /// The largest response to a transaction that a node has built itself, in bytes.
    pub reply_bytes_max: usize,
    /// The largest in-memory log after any step, in bytes.
    pub log_bytes_max: u64,
    /// The responses on all watch streams, without their events.
    pub watched: Vec<pb::WatchResponse>,
    /// Changes nothing, except in the tests of the drills.
    pub falsifier: Falsifier,
    last_call: CallId,
    steps: u32,
}

impl Deref for CheckedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

/// Draws a number from `min` to `max`.
pub(super) fn between<T: TryFrom<u64, Error: std::fmt::Debug>>(draw: u64, min: u64, max: u64) -> T {
    T::try_from(min + below(draw, max - min + 1)).expect("a small bound")
}

pub(super) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_string().into(), value: value.to_string().into(), ..Default::default() }
}

/// Returns a transaction that always executes `operations`.
pub(super) fn txn(operations: impl IntoIterator<Item = pb::request_op::Request>) -> pb::TxnRequest {
    let success = operations.into_iter().map(|operation| pb::RequestOp { request: Some(operation) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

impl CheckedCluster {
    /// Starts a new cluster, and waits until it has a leader and all members have published their attributes.
    pub fn start(
        falsifier: &Falsifier,
        size: usize,
        draw: u64,
        adjust: impl Fn(&mut NodeConfig),
    ) -> Result<Self, String> {
        Self::start_some(falsifier, size, size, draw, adjust)
    }

    /// Like [`CheckedCluster::start`], but starts only the first `started` members.
    pub fn start_some(
        falsifier: &Falsifier,
        started: usize,
        size: usize,
        draw: u64,
        adjust: impl Fn(&mut NodeConfig),
    ) -> Result<Self, String> {
        let mut cluster = Cluster::unopened(size, |config| {
            config.seed = nth(draw, config.node_id.0);
            (config.heartbeat_interval, config.election_timeout) = (TICK, TICK * ELECTION_TICKS);
            config.wal_segment_bytes = 32 << 10;
            adjust(config);
        });
        (cluster.holds_hashes, cluster.tells_removed) = (true, false);
        let mut cluster = CheckedCluster {
            cluster,
            leader: 0,
            damage: vec![0; size],
            lagging: None,
            defers_hashes: false,
            loses_digests: false,
            strips_histories: false,
            may_halt: Vec::new(),
            hash_requests: 0,
            wal_fsyncs: 0,
            scanned_keys_max: 0,
            reply_bytes_max: 0,
            log_bytes_max: 0,
            watched: Vec::new(),
            falsifier: falsifier.clone(),
            last_call: CallId(0),
            steps: 0,
        };
        (0..started).try_for_each(|place| cluster.restart(place))?;
        let version = cluster.config(0).version;
        let is_up = |cluster: &Self| cluster.nodes.iter().flatten().all(|node| node.status().version == version);
        cluster.run_until(TICK * 600, is_up)?;
        let leads = |node: &Node| node.status().role == Role::Leader;
        let leader = cluster.nodes.iter().flatten().position(leads).filter(|_| is_up(&cluster));
        cluster.leader = leader.ok_or("a new cluster does not start")?;
        Ok(cluster)
    }

    /// Kills a member if it is running, and starts it from its disk.
    pub fn restart(&mut self, place: usize) -> Result<(), String> {
        self.kill(place);
        let out = self.cluster.boot(place, self.now());
        self.perform(place, out)
    }

    /// Kills a member. Its disk keeps everything that it has written.
    pub fn kill(&mut self, place: usize) {
        self.cluster.kill(place);
    }

    /// Returns a copy of a member's files, without the temporary ones.
    pub fn files(&self, place: usize) -> Files {
        let files = self.disks[place].iter().filter(|(file, _)| !file.ends_with(".tmp"));
        let mut files = files.map(|(file, bytes)| (file.clone(), bytes.clone())).collect();
        (self.falsifier)(DrillObservation::Files(&mut files));
        files
    }

    /// Kills a member if it is running, and replaces its data directory.
    pub fn replace_files(&mut self, place: usize, files: Files) {
        self.kill(place);
        self.cluster.disks[place] = files;
    }

    /// Withholds the completions of a member's disk actions, or delivers them and ends that.
    pub fn stall_disk(&mut self, place: usize, is_stalled: bool) {
        self.cluster.held[place] = is_stalled;
        self.cluster.release(place, self.withheld[place].len());
    }

    /// Shrinks all disks to what the files of one member take now.
    pub fn fill_disks(&mut self, place: usize) {
        self.cluster.room_bytes = self.used_bytes(place);
    }

    /// Returns the configuration for a member's next start.
    pub fn config_mut(&mut self, place: usize) -> &mut NodeConfig {
        self.cluster.config_mut(place)
    }

    /// Sets who makes the following requests.
    pub fn call_as(&mut self, caller: Caller) {
        self.cluster.caller = caller;
    }

    /// Returns the store of a running member.
    pub fn view(&self, place: usize) -> StoreView {
        self.node(place).view()
    }

    /// Returns the IDs for which an alarm of this type is active, according to a member.
    pub fn alarms(&self, place: usize, kind: pb::AlarmType) -> Vec<u64> {
        let alarms = self.view(place).alarms();
        alarms.iter().filter(|alarm| alarm.alarm == i32::from(kind)).map(|alarm| alarm.member_id).collect()
    }

    /// Queues a request for a member. [`CheckedCluster::answer`] waits for the response to the last one.
    pub fn call(&mut self, place: usize, request: Request) {
        let (call, input) = self.cluster.new_call(request, self.now() + self.config(place).request_timeout());
        self.last_call = call;
        self.cluster.input(place, input);
    }

    /// Sends a request to a member, and runs the cluster until the response arrives.
    pub fn ask(&mut self, place: usize, request: Request) -> Result<Result<Response, Status>, String> {
        let name = request.name();
        self.call(place, request.clone());
        let mut result = self.answer().map_err(|why| format!("after a {name} request, {why}"))?;
        (self.falsifier)(DrillObservation::Answer(&request, &mut result));
        Ok(result)
    }

    /// Runs the cluster until the response to the last request arrives.
    pub fn answer(&mut self) -> Result<Result<Response, Status>, String> {
        self.run_until(self.config(0).request_timeout(), |cluster| cluster.answers.contains_key(&cluster.last_call))?;
        self.cluster.answers.remove(&self.last_call).ok_or_else(|| "no response arrives".into())
    }

    /// Passes an input to a member, and runs the cluster for two heartbeat intervals.
    pub fn input(&mut self, place: usize, input: Input) -> Result<(), String> {
        self.cluster.input(place, input);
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
        idle: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let before = self.view(self.leader).applied();
        idle(self)?;
        match self.view(self.leader).applied().0 - before.0 {
            entries if entries > entries_max => Err(format!("the members propose {entries} entries without a need")),
            _ => Ok(()),
        }
    }

    /// Runs the cluster until `is_done` holds with no input pending, or for `timeout`.
    pub fn run_until(&mut self, timeout: Duration, is_done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end_ms = (self.now() + timeout).as_millis();
        loop {
            while let Some((place, out)) = self.cluster.step_next() {
                self.steps += 1;
                if self.steps > STEPS_MAX {
                    return Err("the members never become idle".into());
                }
                self.log_bytes_max = self.log_bytes_max.max(self.node(place).log_in_memory().1);
                self.perform(place, out)?;
            }
            if is_done(self) || !self.cluster.wake_next(end_ms) {
                return Ok(());
            }
        }
    }

    /// Measures and checks the outputs of a step, and passes them to the cluster.
    fn perform(&mut self, place: usize, mut out: Outputs) -> Result<(), String> {
        (self.falsifier)(DrillObservation::Step(&mut out));
        let scanned = out.notes.drain(..).map(|note| if let Note::Scanned { keys } = note { keys } else { 0 });
        self.scanned_keys_max = self.scanned_keys_max.max(scanned.sum());
        out.effects.iter().try_for_each(|effect| self.check(place, effect))?;
        out.effects.retain_mut(|effect| match effect {
            Effect::Send { to, kind, frame } => self.transmit(id(place), *to, kind, frame),
            _ => true,
        });
        self.cluster.perform(place, out);
        if self.halted[place].is_some() {
            self.kill(place);
        }
        if !self.defers_hashes || self.nodes[place].as_ref().is_some_and(Node::is_hash_urgent) {
            let due: Vec<_> = self.cluster.hashing.extract_if(.., |(owner, _)| *owner == place).collect();
            due.into_iter().for_each(|(_, work)| self.cluster.input(place, work.execute()));
        }
        Ok(())
    }

    fn check(&mut self, place: usize, effect: &Effect) -> Result<(), String> {
        match effect {
            Effect::Reply { result: Ok(Response::Txn(response)), .. } => {
                self.reply_bytes_max = self.reply_bytes_max.max(prost::Message::encoded_len(response));
                Ok(())
            }
            Effect::Reply { result: Err(Status::NoSpace), .. }
                if self.alarms(place, pb::AlarmType::Nospace).is_empty() =>
            {
                Err("a member rejects a write for lack of space before it has applied NOSPACE".into())
            }
            Effect::Disk { action: DiskAction::Sync { file }, .. } => {
                self.wal_fsyncs += usize::from(file.ends_with(".wal"));
                Ok(())
            }
            Effect::Push { batch, .. } => {
                self.watched.extend(batch.iter().map(|message| message.head().clone()));
                Ok(())
            }
            Effect::Halt(why)
                if !self.may_halt.iter().any(|(member, is_expected)| *member == place && is_expected(why)) =>
            {
                Err(format!("a member halts: {why}"))
            }
            _ => Ok(()),
        }
    }

    /// Applies the drill's network faults to a frame, and returns whether it is delivered.
    fn transmit(&mut self, from: NodeId, to: NodeId, kind: &str, frame: &mut Bytes) -> bool {
        // A member that a drill adds is never started.
        let Some(place) = (0..self.nodes.len()).find(|place| id(*place) == to) else { return false };
        match peer::decode(self.config(0).cluster_id, from, to, frame.clone()) {
            Ok((_, Body::HashRequest(_))) => self.hash_requests += 1,
            Ok((_, Body::Hello(hello))) if hello.applied > 0 && self.loses_digests => return false,
            _ => {}
        }
        if self.strips_histories
            && let Ok(decoded) = <Frame as prost::Message>::decode(frame.clone())
        {
            *frame = prost::Message::encode_to_vec(&Frame { history: None, ..decoded }).into();
        }
        if self.damage[place] > 0
            && let Some(offset) = frame.windows(FRAGILE.len()).position(|bytes| bytes == FRAGILE.as_bytes())
        {
            let mut damaged = frame.to_vec();
            damaged[offset] += self.damage[place];
            *frame = damaged.into();
        }
        !["append", "hello"].contains(&kind) || self.lagging != Some(place)
    }
}
