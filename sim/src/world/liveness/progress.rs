//! The `progress` checker: liveness while faults are active. As long as a connected majority exists, entries must keep
//! being committed.
//!
//! Raft with PreVote and CheckQuorum guarantees the following under a stable partition (Raft thesis, sections 6.2 and
//! 9.6; Howard and Abraham, "Raft does not guarantee liveness in the face of network faults", 2020):
//! * A fully connected quorum elects a leader, or follows a leader outside of it. A member that cannot hear that leader
//!   cannot disrupt it, because members that do hear it ignore pre-votes, and no member raises its term without a
//!   quorum of pre-votes. A leader that cannot reach a quorum steps down.
//! * Without such a quorum there is no guarantee in general. The only member that reaches a quorum may lack entries
//!   that others have, and then no member can be elected ("constrained election" in Ng and others, "Omni-Paxos",
//!   EuroSys 2023). But if every member reaches a quorum, as in a ring of five, then the member with the newest log
//!   does, and it can be elected.
//!
//! So progress is checked only while the running members form one of these two topologies, no other fault is active,
//! and clients can reach all of them. A link that works in only one direction counts as cut, and so does
//! one that `[[links]]` makes very lossy. A snapshot that the quorum needs may wait for bandwidth.
//!
//! Full disks are the other fault under which progress is required, because deletions must still commit (contract,
//! section 1.5 Full disk). That holds for an odd number of voters that are all up and connected, until the WALs of too
//! many of them have used up the space that is reserved for deletions.

use std::collections::BTreeMap;

use detcd_core::effect::FileName;
use detcd_core::types::LogIndex;
use detcd_core::{DiskAction, Effect, NodeStatus};

use crate::check::ViolationKind;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::plan::Plan;
use crate::world::cluster::Cluster;
use crate::world::cluster::host::Host;
use crate::world::faults::nemesis::{ActiveFault, Nemesis};
use crate::world::run::Run;

const MS: u64 = 1_000_000;
/// Below this many operations a second, among them puts, there may be nothing to commit.
const OPS_PER_SECOND_MIN: u64 = 20;
/// An upper bound on the WAL space that a few deletions take. The last sixteenth of a segment is not theirs.
const DELETION_BYTES_MAX: u64 = 1 << 10;

/// The newest commit index, and since when progress has been required.
#[derive(Debug, Default)]
pub(in crate::world) struct Progress {
    pub newest: LogIndex,
    at: u64,
    /// Since when a core holds, as it is now.
    since: Option<u64>,
    /// When the links will have transmitted the snapshot chunks that had to wait for bandwidth.
    snapshot_sent_at: u64,
    /// Whether links have been cut since then.
    is_partitioned: bool,
    /// Whether disks have been full since then.
    has_full_disks: bool,
    /// The segment and the offset at which each member's last WAL write ended.
    wal_ends: BTreeMap<MachineId, (FileName, u64)>,
}

impl Progress {
    /// Something more was committed.
    pub fn progressed(&mut self, run: &mut Run<'_>, cluster: &Cluster, commit: LogIndex) {
        self.check_progress(run, cluster);
        self.newest = commit;
        self.at = run.now();
    }

    /// Members, links or faults are not as they were.
    pub fn core_changes(&mut self, run: &mut Run<'_>, cluster: &Cluster, nemesis: &Nemesis) {
        self.check_progress(run, cluster);
        if let Some(since) = self.since
            && self.is_partitioned
            && run.now() > since + stall_timeout_ns(&run.plan)
        {
            run.mark(Mark::WentOnThroughPartition);
        }
        self.since = has_core(run, cluster, nemesis).then_some(run.now());
        self.is_partitioned = nemesis.present().any(|struck| matches!(struck, ActiveFault::Links(_)));
        self.has_full_disks = nemesis.present().any(|struck| matches!(struck, ActiveFault::FullDisk(_)));
    }

    /// Records that a snapshot chunk occupies its link until `sent_at`. The quorum needs its receiver.
    pub fn wait_for_snapshot(&mut self, sent_at: u64) {
        self.snapshot_sent_at = self.snapshot_sent_at.max(sent_at);
    }

    /// Records where the WAL ends, if `effect` writes to it on a full disk.
    pub fn note_write(&mut self, machine: MachineId, host: &Host, effect: &Effect) {
        if let Effect::Disk { action: DiskAction::Append { file, offset, bytes }, .. } = effect
            && host.drive.no_space > 0
            && file.ends_with(".wal")
        {
            self.wal_ends.insert(machine, (file.clone(), offset + bytes.len() as u64));
        }
    }

    /// Returns the free space in the segment that a member last wrote to, or 0 if that is not known.
    fn wal_free_bytes(&self, machine: MachineId, host: &Host) -> u64 {
        let Some((segment, end)) = self.wal_ends.get(&machine) else { return 0 };
        host.drive.disk.size_of(segment).map_or(0, |size_bytes| size_bytes.saturating_sub(*end))
    }

    /// Returns whether a quorum of voters has all committed entries, and WAL space for a deletion.
    fn has_space_for_deletions(&self, plan: &Plan, cluster: &Cluster) -> bool {
        // Uncommitted entries that several members have may be impossible to overwrite, so the quorum needs them too.
        let lasts = || cluster.membership.voters.iter().map(|voter| cluster[*voter].process.status.last);
        let is_replicated = lasts().filter(|last| *last > self.newest).count() > 1;
        let needed = lasts().max().filter(|_| is_replicated).unwrap_or(self.newest);
        cluster.is_quorum(|machine| {
            let host = &cluster[machine];
            let needed_bytes = plan.nodes[machine].wal_segment_bytes / 16 + DELETION_BYTES_MAX;
            let has_space = host.drive.met.refusals == 0 || self.wal_free_bytes(machine, host) >= needed_bytes;
            // An entry that was accepted just before the disk filled may itself be waiting for space.
            let NodeStatus { last, durable, .. } = host.process.status;
            has_space && durable == last && last >= needed
        })
    }

    fn check_progress(&self, run: &mut Run<'_>, cluster: &Cluster) {
        let Some(since) = self.since else { return };
        let waited_ns = run.now().saturating_sub(since.max(self.at).max(self.snapshot_sent_at));
        if waited_ns > stall_timeout_ns(&run.plan)
            && (!self.has_full_disks || self.has_space_for_deletions(&run.plan, cluster))
        {
            let core: Vec<String> = cluster.reaching_quorum().iter().map(ToString::to_string).collect();
            let (core, waited_ms) = (core.join(", "), waited_ns / MS);
            let detail = format!("{core} form a connected quorum, but nothing was committed for {waited_ms} ms");
            run.fail(ViolationKind::Liveness, "progress", detail);
        }
    }
}

/// Returns how long commits may stall: long enough for a leader to step down, for several election attempts, and for
/// clients to fail over.
fn stall_timeout_ns(plan: &Plan) -> u64 {
    let election_ns = detcd_core::time::nanos(plan.nodes[MachineId::at(0)].election_timeout);
    5_000 * MS + 10 * election_ns + 2 * plan.workload.timeout_ns
}

fn has_core(run: &Run<'_>, cluster: &Cluster, nemesis: &Nemesis) -> bool {
    let workload = &run.plan.workload;
    let has_load = workload.ops_per_second >= OPS_PER_SECOND_MIN && workload.mix.put >= 8;
    has_load
        && run.now() < run.plan.heal_at
        && (is_calm(run.now(), cluster, nemesis) || workload.mix.delete > 0 && has_only_full_disks(cluster, nemesis))
        && (cluster.has_clique() || cluster.is_ring_like())
}

/// Whether nothing is at work but partitions, and members that are down.
fn is_calm(now: u64, cluster: &Cluster, nemesis: &Nemesis) -> bool {
    let harmless = |struck: &ActiveFault| matches!(struck, ActiveFault::Links(_) | ActiveFault::Down(_));
    let is_calm =
        |host: &Host| !host.faults.is_paused() && !host.process.is_stopping && host.drive.stalls(now).is_none();
    nemesis.present().all(harmless) && cluster.hosts.iter().all(is_calm)
}

/// Returns whether full disks are the only fault, in a cluster that can recover from them.
fn has_only_full_disks(cluster: &Cluster, nemesis: &Nemesis) -> bool {
    nemesis.present().all(|struck| matches!(struck, ActiveFault::FullDisk(_)))
        && cluster.membership.voters.len() % 2 == 1
        && cluster.is_ring_like()
}
