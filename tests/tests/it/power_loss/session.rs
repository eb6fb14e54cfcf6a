//! A cluster of real members whose system calls can be recorded, together with the acknowledgements to its client.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Instant, SystemTime};

use detcd_tests::calls::WITHIN;
use detcd_tests::cluster::{Cluster, ClusterOptions, free_port};
use detcd_tests::{block_on, launch};
use etcd_client::{Client, GetOptions, MemberAddOptions};
use tempfile::TempDir;

use super::strace::{self, Call};
use super::tree::Tree;

/// What has been reported as done, and so must survive a power loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acknowledged {
    /// The number of keys. They are written one after the other.
    pub keys: usize,
    /// Whether the activity's own operation is complete.
    pub is_done: bool,
}

#[derive(Clone)]
pub enum Event {
    Call(Call),
    Acknowledged(Acknowledged),
}

struct Recorder {
    before: Tree,
    traces: TempDir,
    acknowledgements: Vec<(u64, Event)>,
}

pub struct Session {
    pub cluster: Cluster,
    pub acknowledged: Acknowledged,
    /// The members that [`Session::start`] starts. The client calls the first.
    pub members: Vec<usize>,
    pub value_bytes: usize,
    recorder: Option<Recorder>,
}

impl Session {
    pub fn new(members: usize) -> Session {
        let flags = ["--heartbeat-interval=20", "--election-timeout=200"].map(String::from).into();
        let cluster = Cluster::prepare(&ClusterOptions { program: launch::detcd(), members, flags }).expect("ports");
        let (acknowledged, members) = (Acknowledged::default(), (0..members).collect());
        Session { cluster, acknowledged, members, value_bytes: 600, recorder: None }
    }

    /// Returns the directory that loses power.
    pub fn root(&self) -> PathBuf {
        self.cluster.folder().canonicalize().expect("it exists")
    }

    pub fn path(&self, name: &str) -> String {
        self.root().join(name).display().to_string()
    }

    /// Gives every member a flag, or takes it away.
    pub fn set_flag(&mut self, flag: &str, is_set: bool) {
        for index in 0..self.cluster.members().len() {
            let others = self.cluster.members()[index].arguments().iter().filter(|other| *other != flag).cloned();
            self.cluster.set_arguments(index, others.chain(is_set.then(|| flag.into())).collect());
        }
    }

    /// Kills all members, and records all that is started from now on.
    pub fn record(&mut self) {
        self.kill();
        let traces = tempfile::tempdir().expect("a directory");
        self.cluster.set_wrapper(strace::wrapper(traces.path()));
        self.recorder = Some(Recorder { before: Tree::read(&self.root()), traces, acknowledgements: Vec::new() });
        self.acknowledge(self.acknowledged);
    }

    /// Stops the members. Returns the tree before the recording, and the events in order.
    pub fn finish_recording(&mut self) -> (Tree, Vec<Event>) {
        // Not SIGKILL, which could interrupt a call before strace has seen its result.
        for index in 0..self.cluster.members().len() {
            if self.cluster.members()[index].pid().is_some() {
                self.cluster.terminate(index).expect("it stops");
            }
        }
        self.cluster.set_wrapper(Vec::new());
        let Recorder { before, traces, acknowledgements: mut events } = self.recorder.take().expect("a recording");
        let calls = strace::parse(traces.path(), &self.root());
        events.extend(calls.into_iter().map(|(at_us, call)| (at_us, Event::Call(call))));
        events.sort_by_key(|(at_us, _)| *at_us);
        (before, events.into_iter().map(|(_, event)| event).collect())
    }

    pub fn acknowledge(&mut self, acknowledged: Acknowledged) {
        self.acknowledged = acknowledged;
        if let Some(recorder) = &mut self.recorder {
            // strace stamps calls with the same clock.
            let now = SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970").as_micros();
            recorder.acknowledgements.push((now as u64, Event::Acknowledged(acknowledged)));
        }
    }

    pub fn acknowledge_done(&mut self) {
        self.acknowledge(Acknowledged { is_done: true, ..self.acknowledged });
    }

    pub fn start(&mut self) -> Result<(), String> {
        let started = self.members.iter().try_for_each(|index| self.cluster.launch(*index));
        // Wait for the last member first, because one that exits keeps the others from becoming ready.
        let ready = started.and_then(|()| self.members.iter().rev().try_for_each(|at| self.cluster.wait_ready(*at)));
        ready.map_err(|error| error.to_string())
    }

    pub fn kill(&mut self) {
        (0..self.cluster.members().len()).for_each(|index| self.cluster.kill(index));
    }

    /// Runs a subcommand of `detcd`.
    pub fn run(&self, arguments: &[&str]) -> Result<(), String> {
        let mut words = self.recorder.as_ref().map_or(Vec::new(), |recorder| strace::wrapper(recorder.traces.path()));
        words.push(launch::detcd().display().to_string());
        run(Path::new(&words[0]), words[1..].iter().map(String::as_str).chain(arguments.iter().copied())).map(drop)
    }

    /// Calls the first member. Retries, because a busy machine causes elections.
    fn call<T>(&self, call: impl AsyncFn(&mut Client) -> Result<T, etcd_client::Error>) -> Result<T, String> {
        let (url, begin) = (self.cluster.members()[self.members[0]].client_url(), Instant::now());
        loop {
            match block_on(async { call(&mut Client::connect([&url], None).await?).await }) {
                Err(_) if begin.elapsed() < WITHIN => std::thread::sleep(WITHIN / 1_000),
                result => return result.map_err(|error| error.to_string()),
            }
        }
    }

    fn key_value(&self, number: usize) -> (Vec<u8>, Vec<u8>) {
        (format!("key {number:03}").into(), vec![number as u8 + 1; self.value_bytes])
    }

    /// Writes the next `count` keys.
    pub fn put(&mut self, count: usize) -> Result<(), String> {
        for _ in 0..count {
            let (key, value) = self.key_value(self.acknowledged.keys);
            self.call(async |client| client.put(key.clone(), value.clone(), None).await)?;
            self.acknowledge(Acknowledged { keys: self.acknowledged.keys + 1, ..self.acknowledged });
        }
        Ok(())
    }

    /// Checks that all acknowledged keys are there. The keys that it reads are acknowledged from now on.
    pub fn read(&mut self) -> Result<(), String> {
        let found = self.call(async |client| client.get("", Some(GetOptions::new().with_all_keys())).await)?;
        let (keys, wanted) = (found.kvs().len(), self.acknowledged.keys);
        let found = found.kvs().iter().map(|kv| (kv.key().to_vec(), kv.value().to_vec()));
        if keys < wanted || !found.eq((0..keys).map(|number| self.key_value(number))) {
            return Err(format!("{wanted} keys were acknowledged, but the {keys} that are there do not include them"));
        }
        self.acknowledge(Acknowledged { keys, ..self.acknowledged });
        Ok(())
    }

    pub fn count_members(&self) -> Result<usize, String> {
        Ok(self.call(async |client| client.member_list().await)?.members().len())
    }

    pub fn add_member(&self, peer_url: &str, options: &MemberAddOptions) -> Result<(), String> {
        self.call(async |client| match client.member_add([peer_url], Some(options.clone())).await {
            // An earlier attempt has succeeded after its timeout.
            Err(error) if error.to_string().contains("Peer URLs already exists") => Ok(()),
            added => added.map(drop),
        })
    }

    /// Adds a learner that never starts.
    pub fn add_learner(&self) -> Result<(), String> {
        self.add_member(&format!("http://127.0.0.1:{}", free_port()), &MemberAddOptions::new().with_is_learner())
    }
}

/// Runs a program. Returns its stdout, or its stderr if it fails.
pub fn run<'a>(program: &Path, arguments: impl IntoIterator<Item = &'a str>) -> Result<Vec<u8>, String> {
    let output = Command::new(program).args(arguments).output().expect("it starts");
    if output.status.success() { Ok(output.stdout) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}
