//! The cluster under load: what its members use, and how long one takes to restart or join.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use detcd_core::proto::etcdserverpb as pb;
use detcd_harness::cluster::{Cluster, ClusterOptions};
use detcd_rpc::cluster_client::ClusterClient;
use tonic::transport::Channel;

use super::figures::Figures;
use super::objects::ROOT;
use super::requests::{RETRY_INTERVAL, TIMEOUT, get, kv, retry, revision};
use super::{Error, KubeOptions, Remote};
use crate::cpu::CpuMeter;
use crate::memory::Memory;

/// 128 GiB. etcd maps as much address space as its quota.
const QUOTA: &str = "--quota-backend-bytes=137438953472";

pub struct Target {
    pub remote: Remote,
    pub pids: Vec<u32>,
    /// The processes, if this run has started them.
    cluster: Option<Cluster>,
}

impl Target {
    /// Starts a cluster of `program`, or else uses the one at `--endpoints`.
    pub fn start(options: &KubeOptions, program: Option<&Path>) -> Result<Target, Error> {
        if !CpuMeter::AVAILABLE {
            eprintln!("server CPU time and memory can only be measured on Linux");
        }
        let Some(program) = program else {
            if CpuMeter::new(options.server_pids.clone()).read().is_none() && !options.server_pids.is_empty() {
                return Err("--server-pids: a process has exited, or its CPU time cannot be read".into());
            }
            return Ok(Target { remote: options.remote.clone(), pids: options.server_pids.clone(), cluster: None });
        };
        let flags = [&[QUOTA.to_owned()], &options.server_flag[..]].concat();
        let cluster =
            Cluster::start(&ClusterOptions { program: program.into(), members: options.members.into(), flags })?;
        let remote = Remote { endpoints: cluster.endpoints(), ..Default::default() };
        Ok(Target { remote, pids: cluster.pids(), cluster: Some(cluster) })
    }

    /// Resets the peak memory of the members that this run has started (proc(5)).
    pub fn reset_peaks(&self) {
        for pid in self.cluster.iter().flat_map(Cluster::pids) {
            // Where this fails, the peak is that since the start, which is an upper bound.
            let _ = std::fs::write(format!("/proc/{pid}/clear_refs"), "5");
        }
    }

    /// Returns the largest memory and disk usage of a member.
    pub fn sizes(&self) -> Figures {
        let members = self.cluster.iter().flat_map(Cluster::members);
        sizes(&self.pids, members.map(|member| disk_bytes(&member.data_dir())).max())
    }

    pub async fn restart(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let cluster = self.cluster.as_mut().expect("the options were validated");
        let revision = revision(channels).await?;
        cluster.kill(0);
        let figures = catch_up(cluster, 0, revision).await?;
        self.pids = cluster.pids();
        Ok(figures)
    }

    pub async fn join(&mut self, channels: &[Channel]) -> Result<Figures, Error> {
        let cluster = self.cluster.as_mut().expect("the options were validated");
        let client = || ClusterClient::new(channels[0].clone());
        let index = cluster.prepare_joining(&Vec::from_iter(0..self.pids.len()));
        let peer_ur_ls = vec![cluster.members()[index].peer_url()];
        let add = pb::MemberAddRequest { peer_ur_ls, is_learner: true, ..Default::default() };
        let added = retry(|| async { client().member_add(add.clone()).await }).await?.into_inner();
        let id = added.member.ok_or("MemberAdd returned no member")?.id;
        let figures = catch_up(cluster, index, revision(channels).await?).await?;
        retry(|| async { client().member_remove(pb::MemberRemoveRequest { id }).await }).await?;
        cluster.kill(index);
        std::fs::remove_dir_all(cluster.members()[index].data_dir())?;
        Ok(figures)
    }
}

/// Starts a member, and measures it once it serves `revision`.
async fn catch_up(cluster: &mut Cluster, index: usize, revision: i64) -> Result<Figures, Error> {
    let remote = Remote { endpoints: vec![cluster.members()[index].client_url()], ..Default::default() };
    // Learners serve only serializable reads.
    let request = pb::RangeRequest { serializable: true, revision, ..get(ROOT) };
    let read = || async { Ok::<_, Error>(kv(&remote.connect(1).await?[0]).range(request.clone()).await?) };
    let begin = Instant::now();
    cluster.launch(index)?;
    while let Err(error) = read().await {
        if let Some(status) = cluster.poll_exit(index)? {
            let log = cluster.members()[index].log();
            return Err(format!("the member exited ({status}): {}", log.lines().last().unwrap_or_default()).into());
        }
        if begin.elapsed() > TIMEOUT {
            return Err(format!("the member did not catch up within {TIMEOUT:?}: {error}").into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let (figures, member) =
        (Figures::default().with("ready_s", begin.elapsed().as_secs_f64()), &cluster.members()[index]);
    Ok(figures.with_all("member_", sizes(member.pid().as_slice(), Some(disk_bytes(&member.data_dir())))))
}

fn sizes(pids: &[u32], disk_bytes: Option<u64>) -> Figures {
    let memory: Vec<Memory> = pids.iter().copied().filter_map(Memory::of).collect();
    let megabytes = |bytes: Option<u64>| bytes.map(|bytes| bytes as f64 / 1e6);
    Figures::default()
        .with("memory_mb", megabytes(memory.iter().map(|memory| memory.resident_bytes).max()))
        .with("peak_mb", megabytes(memory.iter().map(|memory| memory.peak_bytes).max()))
        .with("disk_mb", megabytes(disk_bytes))
}

/// Returns the space allocated under `path`. Files that the member deletes meanwhile count as empty.
fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512),
    }
}
