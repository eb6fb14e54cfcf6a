//! An in-memory test cluster that steps a few members in one loop. Disks can be instant, stalled or full, and messages
//! can be filtered.

use std::collections::{BTreeMap, VecDeque};

use crate::api::{Request, Response, Status, read};
use crate::effect::HashWork;
use crate::encryption::{Encryption, Entropy, Keyring};
use crate::types::{CallId, ClusterId, DiskOp, NodeId, StreamId};
use crate::{
    DiskAction, DiskError, DiskReply, Effect, HaltReason, Input, Instant, Listing, Mark, Member, Node, NodeConfig,
    Note, Outputs, Role, StoreView,
};
use bytes::Bytes;

/// Returns how many copies of a frame of the given kind are delivered.
type Filter = Box<dyn FnMut(&'static str) -> usize>;

/// A test cluster. Members are addressed by index; the member at index `at` has the ID `at + 1`.
pub struct Cluster {
    pub nodes: Vec<Option<Node>>,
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
    pub caller: crate::api::Caller,
    pub now_ms: u64,
    /// The keyrings with which members are opened.
    pub keyrings: BTreeMap<usize, Keyring>,
    /// The number of starts with a keyring, from which their entropy is made.
    boots: u128,
    /// Completions that are withheld, oldest first.
    pub withheld: Vec<VecDeque<Input>>,
    /// Completions to come, by their time and in the order in which they were asked for.
    later: BTreeMap<(u64, DiskOp, usize), Input>,
    /// Until when the threads of the members' disks have something to do.
    busy_until: BTreeMap<(usize, String), u64>,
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

impl Cluster {
    pub fn new(size: usize, adjust: impl Fn(&mut NodeConfig)) -> Cluster {
        let id = |at: usize| NodeId(at as u64 + 1);
        let member = |at| Member { id: id(at), name: format!("m{at}"), peer_urls: vec![format!("http://m{at}:2380")] };
        let members: Vec<Member> = (0..size).map(member).collect();
        let config = |at| {
            let mut config = NodeConfig::with_etcd_defaults(ClusterId(7), id(at), members.clone(), 42);
            config.wal_segment_bytes = 64 << 10;
            adjust(&mut config);
            config
        };
        let mut cluster = Cluster {
            nodes: (0..size).map(|_| None).collect(),
            disks: vec![BTreeMap::new(); size],
            halted: vec![None; size],
            stopped: vec![false; size],
            notes: vec![Vec::new(); size],
            answers: BTreeMap::new(),
            writes: 0,
            held: vec![false; size],
            full: vec![false; size],
            room_bytes: usize::MAX,
            sync_ms: 0,
            later: BTreeMap::new(),
            busy_until: BTreeMap::new(),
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
        };
        (0..size).for_each(|at| cluster.open(at));
        cluster
    }

    /// Starts a member from the contents of its disk.
    pub fn open(&mut self, at: usize) {
        let files = self.disks[at].iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect();
        let mut out = Outputs::default();
        let now = Instant::from_millis(self.now_ms);
        (self.halted[at], self.stopped[at]) = (None, false);
        let encryption = self.keyrings.get(&at).cloned().map(|keyring| {
            self.boots += 1;
            Encryption { keyring, entropy: Entropy::new(std::array::from_fn(|at| self.boots.to_le_bytes()[at % 16])) }
        });
        self.nodes[at] =
            Some(Node::open_encrypted(self.configs[at].clone(), encryption, Listing { files }, now, &mut out));
        self.perform(at, out);
    }

    /// Adds a joining member with an empty disk, configured with the member list of member `of`. Returns its index; the
    /// caller still has to open it.
    pub fn join(&mut self, of: usize, adjust: impl Fn(&mut NodeConfig)) -> usize {
        let at = self.nodes.len();
        let (id, name) = (NodeId(at as u64 + 1), format!("m{at}"));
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
            let now = Instant::from_millis(self.now_ms);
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
            while let Some((at, input)) = self.inbox.pop_front() {
                steps += 1;
                assert!(steps < 100_000, "the members do not come to rest");
                let Some(node) = &mut self.nodes[at] else { continue };
                if let Input::Peer { from, .. } = &input
                    && self.tells_removed
                    && node.view().has_removed(*from)
                {
                    let by = NodeId(at as u64 + 1);
                    self.inbox.push_back((from.0 as usize - 1, Input::Removed { by }));
                    continue;
                }
                let mut out = Outputs::default();
                node.step(now, input, &mut out);
                self.perform(at, out);
            }
        }
    }

    pub fn call(&mut self, at: usize, request: Request) -> CallId {
        self.last_call += 1;
        let call = CallId(self.last_call);
        let deadline = Instant::from_millis(self.now_ms + 60_000);
        self.inbox.push_back((at, Input::CallBy { caller: self.caller.clone(), call, deadline, request }));
        call
    }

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
        self.nodes[at].as_ref().expect("it lives")
    }

    pub fn marked(&self, at: usize, mark: Mark) -> bool {
        self.marks(at, mark) > 0
    }

    pub fn marks(&self, at: usize, mark: Mark) -> usize {
        self.notes[at].iter().filter(|note| matches!(note, Note::Mark(marked) if *marked == mark.text())).count()
    }

    fn perform(&mut self, at: usize, out: Outputs) {
        self.notes[at].extend(out.notes);
        for effect in out.effects {
            match effect {
                Effect::Send { to, kind, frame } => {
                    let to = to.0 as usize - 1;
                    if to >= self.nodes.len() {
                        continue;
                    }
                    for _ in 0..(self.filter)(kind) {
                        self.inbox.push_back((to, Input::Peer { from: NodeId(at as u64 + 1), frame: frame.clone() }));
                    }
                }
                Effect::Disk { op, action } => {
                    let full = self.lacks_space(at, &action);
                    let done_at_ms = self.done_at_ms(at, &action);
                    let result = if full { Err(DiskError::NoSpace) } else { Ok(self.disk(at, action)) };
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
        let disk = &mut self.disks[at];
        self.writes += usize::from(!matches!(action, DiskAction::Read { .. }));
        match action {
            DiskAction::Allocate { file, size_bytes } => {
                let bytes = disk.entry(file.to_string()).or_default();
                bytes.resize(bytes.len().max(size_bytes as usize), 0);
            }
            DiskAction::Append { file, offset, bytes } => {
                let file = disk.get_mut(&*file).expect("allocated before");
                file[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
            DiskAction::Read { file, offset, len } => {
                let bytes = &disk[&*file];
                let end = bytes.len().min((offset + len) as usize);
                return DiskReply::Data(Bytes::copy_from_slice(&bytes[end.min(offset as usize)..end]));
            }
            DiskAction::Rename { from, to } => {
                let bytes = disk.remove(&*from).expect("written before");
                disk.insert(to.to_string(), bytes);
            }
            DiskAction::Remove { file } => drop(disk.remove(&*file)),
            DiskAction::Sync { .. } | DiskAction::SyncDir { .. } => {}
        }
        DiskReply::Done
    }
}

/// Returns the server's disk thread for a file: there is one per directory, and one for the durability watermark.
fn thread_of(file: &str) -> &str {
    if file.contains("durable.marks") {
        return "marks";
    }
    file.rsplit_once('/').map_or("", |(folder, _)| folder)
}
