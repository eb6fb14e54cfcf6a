//! `detcd-load shapes`: runs loads and machines that are drawn from seeds on detcd and on etcd. It is a fault if detcd
//! returns an error where etcd returns none, or takes more CPU time or far more memory, in two runs in a row.

mod clients;
mod draw;
mod machine;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use detcd_core::proto::etcdserverpb as pb;
use detcd_harness::cluster::{Cluster, ClusterOptions};
use detcd_rpc::maintenance_client::MaintenanceClient;
use tokio::task::JoinSet;

use self::clients::{Client, Errors};
use self::draw::{Event, Load};
use crate::CpuMeter;
use crate::memory::Memory;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// When the event of a load happens.
const EVENT_DELAY: Duration = Duration::from_millis(300);
/// A load that takes longer counts as an error.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The kernel counts a member's user and system time in ticks of 10 ms.
const CPU_RESOLUTION: Duration = Duration::from_millis(20);
/// A member of detcd may take twice the peak memory of one of etcd, and this much more.
const MEMORY_SLACK_BYTES: u64 = 100_000_000;
/// A follower that misses this many entries needs a snapshot: the log is cut to 5,000 after every 500.
const MISSED_ENTRIES: usize = 6_000;
const MISSED_VALUE_BYTES: usize = 4_000;

/// The options of `detcd-load shapes`.
#[derive(Clone, Debug, clap::Args)]
pub struct ShapesOptions {
    /// The detcd binary. Use an optimised build.
    #[arg(long)]
    detcd: PathBuf,
    /// The etcd binary.
    #[arg(long)]
    etcd: PathBuf,
    /// The seeds from A (inclusive) to B (exclusive).
    #[arg(long, value_name = "A..B", default_value = "0..20", value_parser = parse_seeds)]
    seeds: Range<u64>,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let seeds = text.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    seeds.filter(|seeds| !seeds.is_empty()).ok_or("expected A..B, with A below B".into())
}

/// What one server made of a load.
#[derive(Debug)]
struct Outcome {
    errors: Errors,
    cpu: Duration,
    /// The highest peak RSS of a member.
    peak_bytes: u64,
}

impl Outcome {
    fn describe(&self) -> String {
        format!("{:.2} CPU s, {} MB, errors {:?}", self.cpu.as_secs_f64(), self.peak_bytes / 1_000_000, self.errors)
    }
}

fn fault(members: usize, detcd: &Outcome, etcd: &Outcome) -> Option<&'static str> {
    // After an error, etcd has done less work.
    if !etcd.errors.is_empty() {
        None
    } else if !detcd.errors.is_empty() {
        Some("errors")
    } else if detcd.peak_bytes > 2 * etcd.peak_bytes + MEMORY_SLACK_BYTES {
        Some("more memory")
    } else {
        (detcd.cpu > etcd.cpu + CPU_RESOLUTION * members as u32).then_some("more CPU time")
    }
}

/// Runs the loads, and passes a line about each run to `print`.
///
/// # Errors
/// Fails if a load has a fault, or cannot be set up.
pub fn run(options: &ShapesOptions, print: &mut dyn FnMut(String)) -> Result<(), Error> {
    let mut faults = Vec::new();
    let mut unjudged = 0;
    for seed in options.seeds.clone() {
        let load = &Load::of(seed);
        let mut has_fault = || -> Result<bool, Error> {
            let on = |program: &Path| {
                apply(load, program).map_err(|why| format!("seed {seed}, {}: {why}", program.display()))
            };
            let detcd = on(&options.detcd)?;
            let etcd = on(&options.etcd)?;
            let fault = fault(load.members, &detcd, &etcd);
            unjudged += usize::from(!etcd.errors.is_empty());
            let verdict = fault.unwrap_or(if etcd.errors.is_empty() { "ok" } else { "etcd has errors" });
            print(format!("seed {seed}: {verdict}; detcd {}; etcd {}", detcd.describe(), etcd.describe()));
            Ok(fault.is_some())
        };
        if has_fault()? && has_fault()? {
            print(format!("seed {seed} has a fault: {load:?}"));
            faults.push(seed);
        }
    }
    let loads = options.seeds.clone().count();
    print(format!("{loads} loads: {} with a fault, {unjudged} not judged because etcd has errors", faults.len()));
    if faults.is_empty() { Ok(()) } else { Err(format!("the seeds {faults:?} have a fault").into()) }
}

fn apply(load: &Load, program: &Path) -> Result<Outcome, Error> {
    let mut flags = vec!["--bcrypt-cost=4".into()];
    if load.event == Some(Event::Snapshot) {
        flags.push("--snapshot-count=500".into());
    }
    let mut cluster = Cluster::prepare(&ClusterOptions { program: program.into(), members: load.members, flags })?;
    let _links = machine::emulate(load.machine, &mut cluster)?;
    cluster.start_all()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(measure(load, &mut cluster))
}

async fn find_leader(cluster: &Cluster) -> Result<usize, Error> {
    for (index, member) in cluster.members().iter().enumerate().cycle().take(1_000) {
        let channel = Client::connect(member.client_port()).await?.channel;
        let status = MaintenanceClient::new(channel).status(pb::StatusRequest::default()).await?.into_inner();
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(index);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err("there is no leader".into())
}

/// Applies a load through a follower, if there is one.
async fn measure(load: &Load, cluster: &mut Cluster) -> Result<Outcome, Error> {
    let leader = find_leader(cluster).await?;
    let port = cluster.members()[(leader + 1) % load.members].client_port();
    let users = Client::connect(port).await?.with_users(load.users).await?;
    let root = &users[0];
    let laggard = (leader + 2) % load.members;
    if load.event == Some(Event::Snapshot) {
        cluster.kill(laggard);
        root.fill(MISSED_ENTRIES, MISSED_VALUE_BYTES).await;
    }
    let mut groups = Vec::new();
    for (number, group) in load.groups.iter().enumerate() {
        groups.push(clients::prepare(&users, number, *group).await?);
    }
    // A member that has exited keeps its counters until the cluster is dropped.
    let cpu = |cluster: &Cluster| CpuMeter::new(cluster.pids()).read().ok_or("cannot read the members' CPU time");
    let before = cpu(cluster)?;
    let calls = async {
        let _watchers = root.watch(load.watchers).await?;
        let mut tasks = JoinSet::from_iter(groups);
        tasks.spawn(root.clone().renew_leases(load.leases));
        match load.event {
            Some(Event::Compaction) => root.compact(EVENT_DELAY).await?,
            Some(Event::Election) => {
                tokio::time::sleep(EVENT_DELAY).await;
                cluster.request_stop(leader);
            }
            Some(Event::Snapshot) => {
                cluster.launch(laggard).map_err(|error| tonic::Status::unknown(error.to_string()))?;
                while !cluster.members()[laggard].log().contains("received and saved database snapshot") {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
            None => {}
        }
        tasks.join_all().await;
        Ok(())
    };
    let finished = tokio::time::timeout(LOAD_TIMEOUT, calls).await;
    root.count("load", finished.unwrap_or(Err(tonic::Status::deadline_exceeded("it has not finished"))));
    let peaks = cluster.pids().into_iter().filter_map(Memory::of).map(|memory| memory.peak_bytes);
    let peak_bytes = peaks.max().ok_or("cannot read the members' memory")?;
    Ok(Outcome { errors: root.errors(), cpu: cpu(cluster)? - before, peak_bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_etcd_does_better_is_a_fault() {
        let outcome = |has_error: bool, cpu_ms| Outcome {
            errors: has_error.then(|| ("too many requests".into(), 1)).into_iter().collect(),
            cpu: Duration::from_millis(cpu_ms),
            peak_bytes: 50_000_000,
        };
        for (peak_bytes, expected) in [(200_000_000, None), (200_000_001, Some("more memory"))] {
            assert_eq!(fault(1, &Outcome { peak_bytes, ..outcome(false, 10) }, &outcome(false, 100)), expected);
        }
        assert_eq!(fault(1, &outcome(true, 10), &outcome(false, 100)), Some("errors"));
        assert_eq!(fault(1, &outcome(false, 130), &outcome(false, 100)), Some("more CPU time"));
        assert_eq!(fault(1, &outcome(false, 110), &outcome(false, 100)), None);
        assert_eq!(fault(1, &outcome(true, 200), &outcome(true, 100)), None);
    }
}
