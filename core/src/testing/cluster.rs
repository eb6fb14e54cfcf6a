//! An in-memory test cluster that steps a few members in one loop. Disks can be instant, stalled or full, and messages
//! can be filtered.
//!
//! [`Cluster::run_ms`] schedules the members by itself. The drills and the transcripts have their own schedules, and
//! inspect every step: they get its outputs from `boot`, `step` or `step_next`, and pass them on to `perform`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::disk::{self, IMMEDIATE, Journal, Unsynced};
use super::invariants::InvariantPasses;
use crate::api::{Caller, Request, Response, Status, read};
use crate::effect::HashWork;
use crate::encryption::{Encryption, Entropy, Keyring};
use crate::types::{CallId, ClusterId, DiskOp, NodeId, StreamId};
use crate::{
    DiskAction, DiskError, DiskReply, Effect, HaltReason, Input, Instant, Mark, Member, Node, NodeConfig, Note,
    Outputs, Role, StoreView,
};

/// The ID of a test cluster, unless its configuration is adjusted.
#[doc(hidden)]
pub const CLUSTER: ClusterId = ClusterId(7);

/// Returns how many copies of a frame of the given kind are delivered.
type Filter = Box<dyn FnMut(&'static str) -> usize>;

/// A test cluster. Members are addressed by index; the member at index `at` has the ID `at + 1`.
pub struct Cluster {
    pub nodes: Vec<Option<Node>>,
    /// Each member's files, as reads see them.
    pub disks: Vec<BTreeMap<String, Vec<u8>>>,
    pub halted: Vec<Option<HaltReason>>,
    pub stopped: Vec<bool>,
    pub notes: Vec<Vec<Note>>,
    pub answers: BTreeMap<CallId, Result<Response, Status>>,
    pub writes: usize,
    /// Per member, whether disk completions are withheld until [`Cluster::release`].
    pub held: Vec<bool>,
    /// Per member, whether the disk is full.
    pub full: Vec<bool>,
    /// The links that deliver nothing, each from one member to another.
    pub cuts: Vec<(usize, usize)>,
    /// The capacity of each disk, in bytes.
    pub room_bytes: usize,
    /// The duration of every fsync. Later operations on the same disk thread wait for it, as in the server.
    pub sync_ms: u64,
    /// The views that each member has emitted as garbage to be dropped.
    pub discarded: Vec<Vec<StoreView>>,
    /// Whether hash computations are withheld until [`Cluster::release_hashes`].
    pub holds_hashes: bool,
    /// The withheld hash computations, with the index of their member.
    pub hashing: Vec<(usize, HashWork)>,
    /// Whether a removed member is notified of its removal when it sends a message.
    pub tells_removed: bool,
    /// The identity with which requests are made.
    pub caller: Caller,
    pub now_ms: u64,
    /// The keyrings with which members are opened.
    pub keyrings: BTreeMap<usize, Keyring>,
    /// The number of starts with a keyring, from which their entropy is made.
    boots: u128,
    /// Completions that are withheld, oldest first.
    pub withheld: Vec<VecDeque<Input>>,
    /// The pending disk completions, ordered by their time and then by when they were issued.
    later: BTreeMap<(u64, DiskOp, usize), Input>,
    /// The time until which each disk thread of each member is busy.
    busy_until: BTreeMap<(usize, String), u64>,
    /// What is durable on each disk, after [`Cluster::track_durability`].
    journals: BTreeMap<usize, Journal>,
    passes: Vec<InvariantPasses>,
    configs: Vec<NodeConfig>,
    filter: Filter,
    inbox: VecDeque<(usize, Input)>,
    last_call: u64,
}

/// Configures a member to checkpoint early, truncate its log, and send snapshots in many small chunks.
pub fn snapshots_soon(config: &mut NodeConfig) {
    config.checkpoint_entries = 20;
    config.catchup_entries = 5;
    config.checkpoint_chunk_bytes = 200;
}

/// Returns the ID of the member at index `at`.
#[doc(hidden)]
pub fn id(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

/// Returns the initial members of a cluster of `size`.
#[doc(hidden)]
pub fn members(size: usize) -> Vec<Member> {
    let member = |at| Member { id: id(at), name: format!("m{at}"), peer_urls: vec![format!("http://m{at}:2380")] };
    (0..size).map(member).collect()
}

impl Cluster {
    /// Creates a cluster of `size` members with empty disks, and opens them. `adjust` changes each configuration.
    pub fn new(size: usize, adjust: impl Fn(&mut NodeConfig)) -> Cluster {
        let mut cluster = Cluster::unopened(size, adjust);
        (0..size).for_each(|at| cluster.open(at));
        cluster
    }

    /// Like [`Cluster::new`], but all members are down.
    #[doc(hidden)]
    pub fn unopened(size: usize, adjust: impl Fn(&mut NodeConfig)) -> Cluster {
        let config = |at| {
            let mut config = NodeConfig::with_etcd_defaults(CLUSTER, id(at), members(size), 42);
            config.wal_segment_bytes = 64 << 10;
            adjust(&mut config);
            config
        };
        Cluster {
            nodes: (0..size).map(|_| None).collect(),
            disks: vec![BTreeMap::new(); size],
            halted: vec![None; size],
            stopped: vec![false; size],
            passes: vec![InvariantPasses::default(); size],
            notes: vec![Vec::new(); size],
            answers: BTreeMap::new(),
            writes: 0,
            held: vec![false; size],
            full: vec![false; size],
            cuts: Vec::new(),
            room_bytes: usize::MAX,
            sync_ms: 0,
            later: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            journals: BTreeMap::new(),
            discarded: vec![Vec::new(); size],
            holds_hashes: false,
            hashing: Vec::new(),
            withheld: vec![VecDeque::new(); size],
            configs: (0..size).map(config).collect(),
            filter: Box::new(|_| 1),
            inbox: VecDeque::new(),
            tells_removed: true,
            now_ms: 0,
            keyrings: BTreeMap::new(),
            boots: 0,
            caller: Default::default(),
            last_call: 0,
        }
    }

    /// Starts a member from the contents of its disk.
    pub fn open(&mut self, at: usize) {
        let out = self.boot(at, self.now());
        self.perform(at, out);
    }

    /// Like [`Cluster::open`], but returns the member's first outputs instead of performing them.
    #[doc(hidden)]
    pub fn boot(&mut self, at: usize, now: Instant) -> Outputs {
        let (listing, mut out) = (disk::listing(&self.disks[at]), Outputs::default());
        (self.halted[at], self.stopped[at]) = (None, false);
        let encryption = self.keyrings.get(&at).cloned().map(|keyring| {
            self.boots += 1;
            Encryption { keyring, entropy: Entropy::new(std::array::from_fn(|at| self.boots.to_le_bytes()[at % 16])) }
        });
        self.nodes[at] = Some(Node::open_encrypted(self.configs[at].clone(), encryption, listing, now, &mut out));
        out
    }

    /// Adds a joining member with an empty disk, configured with the member list of member `of`. Returns its index; the
    /// caller still has to open it.
    pub fn join(&mut self, of: usize, adjust: impl Fn(&mut NodeConfig)) -> usize {
        let at = self.nodes.len();
        let (id, name) = (id(at), format!("m{at}"));
        let mut members: Vec<Member> = self.node(of).view().members().map(Member::from).collect();
        members.iter_mut().filter(|member| member.id == id).for_each(|own| own.name.clone_from(&name));
        let mut config = NodeConfig { joins: true, may_found: false, node_id: id, members, ..self.configs[of].clone() };
        config.seed += at as u64;
        adjust(&mut config);
        self.configs.push(config);
        self.nodes.push(None);
        self.disks.push(BTreeMap::new());
        self.halted.push(None);
        self.stopped.push(false);
        self.passes.push(InvariantPasses::default());
        self.notes.push(Vec::new());
        self.held.push(false);
        self.full.push(false);
        self.discarded.push(Vec::new());
        self.withheld.push(VecDeque::new());
        at
    }

    /// Kills a member. Its memory is lost, but its disk keeps everything that was written.
    pub fn kill(&mut self, at: usize) {
        self.nodes[at] = None;
        self.inbox.retain(|(to, _)| *to != at);
        self.withheld[at].clear();
        self.later.retain(|(.., of), _| *of != at);
        self.busy_until.retain(|(of, _), _| *of != at);
        if let Some(journal) = self.journals.get_mut(&at) {
            journal.abandon_in_flight();
        }
    }

    /// Takes the files of the present members as durable, and tracks from now on which changes are fsynced. After that,
    /// a test must change files with [`Cluster::put_file`] instead of through [`Cluster::disks`].
    #[doc(hidden)]
    pub fn track_durability(&mut self) {
        self.journals = self.disks.iter().map(Journal::of).enumerate().collect();
    }

    /// Kills a member by a power loss. `survives` decides about each unsynced change to its disk.
    #[doc(hidden)]
    pub fn lose_power(&mut self, at: usize, survives: impl FnMut(Unsynced) -> bool) {
        self.disks[at] = self.journals.get_mut(&at).expect("durability is tracked").lose_power(survives);
        self.kill(at);
    }

    /// Replaces the contents of a member's file, or creates it. The result is durable.
    #[doc(hidden)]
    pub fn put_file(&mut self, at: usize, file: &str, content: Vec<u8>) {
        if let Some(journal) = self.journals.get_mut(&at) {
            journal.put(file, &content);
        }
        self.disks[at].insert(file.to_owned(), content);
    }

    /// Returns the current simulated time.
    #[doc(hidden)]
    pub fn now(&self) -> Instant {
        Instant::from_millis(self.now_ms)
    }

    /// Returns the configuration with which a member is opened.
    #[doc(hidden)]
    pub fn config(&self, at: usize) -> &NodeConfig {
        &self.configs[at]
    }

    pub fn config_mut(&mut self, at: usize) -> &mut NodeConfig {
        &mut self.configs[at]
    }

    pub fn filter(&mut self, filter: impl FnMut(&'static str) -> usize + 'static) {
        self.filter = Box::new(filter);
    }

    /// Delivers the oldest `count` withheld disk completions to a member.
    pub fn release(&mut self, at: usize, count: usize) {
        let released = self.withheld[at].drain(..count).map(|input| (at, input));
        self.inbox.extend(released);
    }

    /// Runs the withheld hash computations, and stops withholding them.
    pub fn release_hashes(&mut self) {
        self.holds_hashes = false;
        self.inbox.extend(self.hashing.drain(..).map(|(at, work)| (at, work.execute())));
    }

    /// Runs the cluster for `ms` milliseconds of simulated time.
    pub fn run_ms(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            let now = self.now();
            for at in 0..self.nodes.len() {
                if self.nodes[at].as_ref().is_some_and(|node| node.next_wakeup().at <= now) {
                    self.inbox.push_back((at, Input::Wakeup));
                }
            }
            while let Some(due) = self.later.first_entry().filter(|due| due.key().0 <= self.now_ms) {
                let ((.., at), done) = due.remove_entry();
                self.inbox.push_back((at, done));
            }
            let mut steps = 0;
            while let Some((at, out)) = self.step_next() {
                steps += 1;
                assert!(steps < 100_000, "the members never become idle");
                self.perform(at, out);
            }
        }
    }

    /// Advances the clock to the earliest wakeup of any member, and queues that wakeup. If none is due by `until_ms`,
    /// advances the clock to that time and returns false. Fsyncs must take no time.
    #[doc(hidden)]
    pub fn wake_next(&mut self, until_ms: u64) -> bool {
        assert!(self.later.is_empty(), "only `run_ms` completes slow fsyncs");
        let due_ms = |node: &Node| node.next_wakeup().at.as_nanos().div_ceil(1_000_000);
        let wakeups = self.nodes.iter().zip(0..).filter_map(|(node, at)| Some((due_ms(node.as_ref()?), at)));
        let next = wakeups.min().filter(|(due_ms, _)| *due_ms <= until_ms);
        self.now_ms = self.now_ms.max(next.map_or(until_ms, |(due_ms, _)| due_ms));
        self.inbox.extend(next.map(|(_, at)| (at, Input::Wakeup)));
        next.is_some()
    }

    /// Passes the oldest queued input to its member, and returns the member's index and outputs. Inputs for members
    /// that are down are dropped. Returns `None` if the queue is empty.
    #[doc(hidden)]
    pub fn step_next(&mut self) -> Option<(usize, Outputs)> {
        loop {
            let (at, input) = self.inbox.pop_front()?;
            if let (Input::Peer { from, .. }, Some(node)) = (&input, &self.nodes[at])
                && self.tells_removed
                && node.view().has_removed(*from)
            {
                self.inbox.push_back((from.0 as usize - 1, Input::Removed { by: id(at) }));
            } else if let Some(out) = self.step(at, self.now(), input) {
                return Some((at, out));
            }
        }
    }

    /// Passes an input to a member whose clock reads `now`, and returns its outputs, or `None` if it is down.
    #[doc(hidden)]
    pub fn step(&mut self, at: usize, now: Instant, input: Input) -> Option<Outputs> {
        let (node, mut out) = (self.nodes[at].as_mut()?, Outputs::default());
        if let (Input::DiskDone { op, result }, Some(journal)) = (&input, self.journals.get_mut(&at)) {
            journal.complete(*op, result.is_ok());
        }
        node.step(now, input, &mut out);
        self.passes[at].after_step(node);
        Some(out)
    }

    /// Queues a request with a deadline of one minute. Its response will be in [`Cluster::answers`].
    pub fn call(&mut self, at: usize, request: Request) -> CallId {
        let (call, input) = self.new_call(request, self.now() + Duration::from_secs(60));
        self.input(at, input);
        call
    }

    /// Returns a new call ID, and the input with which [`Cluster::caller`] makes that call.
    #[doc(hidden)]
    pub fn new_call(&mut self, request: Request, deadline: Instant) -> (CallId, Input) {
        self.last_call += 1;
        let call = CallId(self.last_call);
        match self.caller.clone() {
            Caller::Nobody => (call, Input::Call { call, deadline, request }),
            caller => (call, Input::CallBy { caller, call, deadline, request }),
        }
    }

    /// Queues an input for a member.
    pub fn input(&mut self, at: usize, input: Input) {
        self.inbox.push_back((at, input));
    }

    /// Sends a request to a member, and runs the cluster until the response arrives.
    pub fn ask(&mut self, at: usize, request: Request) -> Result<Response, Status> {
        let call = self.call(at, request);
        for _ in 0..100 {
            self.run_ms(100);
            if let Some(answer) = self.answers.remove(&call) {
                return answer;
            }
        }
        panic!("no answer to call {call}");
    }

    /// Runs the cluster until there is a leader, and returns its index.
    pub fn leader(&mut self) -> usize {
        for _ in 0..200 {
            self.run_ms(50);
            let leads = |node: &Option<Node>| node.as_ref().is_some_and(|node| node.status().role == Role::Leader);
            if let Some(leader) = self.nodes.iter().position(leads) {
                self.run_ms(300);
                return leader;
            }
        }
        panic!("no leader");
    }

    pub fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("the member is running")
    }

    pub fn marked(&self, at: usize, mark: Mark) -> bool {
        self.marks(at, mark) > 0
    }

    pub fn marks(&self, at: usize, mark: Mark) -> usize {
        self.notes[at].iter().filter(|note| matches!(note, Note::Mark(marked) if *marked == mark.text())).count()
    }

    /// Records the notes of a member, and performs its effects. The inputs that result from them are queued.
    #[doc(hidden)]
    pub fn perform(&mut self, at: usize, out: Outputs) {
        self.notes[at].extend(out.notes);
        for job in out.jobs {
            self.inbox.extend(job.completion().map(|input| (at, input)));
            job.run();
        }
        for effect in out.effects {
            match effect {
                Effect::Send { to, kind, frame } => {
                    let to = to.0 as usize - 1;
                    if to >= self.nodes.len() || self.cuts.contains(&(at, to)) {
                        continue;
                    }
                    for _ in 0..(self.filter)(kind) {
                        self.inbox.push_back((to, Input::Peer { from: id(at), frame: frame.clone() }));
                    }
                }
                Effect::Disk { op, action } => {
                    let full = self.lacks_space(at, &action);
                    let done_at_ms = self.done_at_ms(at, &action);
                    let result = if full { Err(DiskError::NoSpace) } else { Ok(self.issue(at, op, &action)) };
                    let done = Input::DiskDone { op, result };
                    if self.held[at] {
                        self.withheld[at].push_back(done);
                    } else if done_at_ms > self.now_ms {
                        self.later.insert((done_at_ms, op, at), done);
                    } else {
                        self.inbox.push_back((at, done));
                    }
                }
                Effect::Reply { call, result } => drop(self.answers.insert(call, result)),
                Effect::Read { call, request, view, header } => {
                    self.answers.insert(call, read::execute(&view, &request, header));
                }
                Effect::Halt(reason) => self.halted[at] = Some(reason),
                Effect::Stopped => self.stopped[at] = true,
                Effect::Push { stream: StreamId(_), .. } | Effect::EndStream { .. } => {}
                Effect::Hash(work) if self.holds_hashes => self.hashing.push((at, work)),
                Effect::Hash(work) => self.inbox.push_back((at, work.execute())),
                Effect::Discard(garbage) => self.discarded[at].push(garbage.0),
            }
        }
    }

    /// Returns the total size of a member's files.
    pub fn used_bytes(&self, at: usize) -> usize {
        self.disks[at].values().map(Vec::len).sum()
    }

    fn lacks_space(&self, at: usize, action: &DiskAction) -> bool {
        let DiskAction::Allocate { file, size_bytes } = action else { return false };
        let grows = (*size_bytes as usize).saturating_sub(self.disks[at].get(&**file).map_or(0, Vec::len));
        self.full[at] || self.used_bytes(at).saturating_add(grows) > self.room_bytes
    }

    /// Returns the time at which an action issued now completes.
    fn done_at_ms(&mut self, at: usize, action: &DiskAction) -> u64 {
        let (thread, takes_ms) = match action {
            DiskAction::Sync { file } => (thread_of(file), self.sync_ms),
            DiskAction::SyncDir { dir } => (&**dir, self.sync_ms),
            DiskAction::Allocate { file, .. }
            | DiskAction::Append { file, .. }
            | DiskAction::Read { file, .. }
            | DiskAction::Rename { from: file, .. }
            | DiskAction::Remove { file } => (thread_of(file), 0),
        };
        let until = self.busy_until.entry((at, thread.to_string())).or_default();
        *until = self.now_ms.max(*until) + takes_ms;
        *until
    }

    /// Performs a disk action on a member's disk.
    pub fn disk(&mut self, at: usize, action: DiskAction) -> DiskReply {
        let reply = self.issue(at, IMMEDIATE, &action);
        if let Some(journal) = self.journals.get_mut(&at) {
            journal.complete(IMMEDIATE, true);
        }
        reply
    }

    fn issue(&mut self, at: usize, op: DiskOp, action: &DiskAction) -> DiskReply {
        self.writes += usize::from(!matches!(action, DiskAction::Read { .. }));
        let reply = disk::apply(&mut self.disks[at], action);
        if let Some(journal) = self.journals.get_mut(&at) {
            journal.issue(op, action);
        }
        reply
    }
}

/// Returns the server's disk thread for a file: there is one per directory, and one for the durability watermark.
fn thread_of(file: &str) -> &str {
    if file.contains("durable.marks") {
        return "marks";
    }
    file.rsplit_once('/').map_or("", |(folder, _)| folder)
}
