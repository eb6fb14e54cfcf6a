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
//! A commit index is no mere claim: [`super::commit_rule`] checks that a quorum has fsynced each advance, and
//! [`super::requests`] that an applied write is answered.
//!
//! Full disks are the other fault under which progress is required, because deletions must still commit (contract,
//! section 1.5 Full disk). That holds for an odd number of voters that are all up and connected, until the WALs of too
//! many of them have used up the space that is reserved for deletions.

// `progress` requires: 1 Duration of a write or a linearizable read; 1.5 Full disk; 2 Unavailable

use detcd_core::effect::FileName;
use detcd_core::types::LogIndex;
use detcd_core::{DiskAction, NodeStatus};

use super::alarms::DELETION_BYTES_MAX;
use super::{CheckConfig, Checker, Detail, Excuse, Excuses, Interest, SimulationConfig, Source, Violation};
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::observe::{Conditions, HostState, IoEvent, KernelEvent, Observation, Observed};
use crate::plan::STEADY_OPS_PER_SECOND;
use crate::sorted::SortedMap;

const NAME: &str = "progress";

/// With a lower weight of puts in the mix, there may be nothing to commit.
const PUT_WEIGHT_MIN: u64 = 8;

/// Returns whether entries must keep being committed under these conditions.
pub(crate) fn is_required(config: &SimulationConfig, conditions: &Conditions) -> bool {
    let has_load = config.ops_per_second >= STEADY_OPS_PER_SECOND && config.put_weight >= PUT_WEIGHT_MIN;
    let is_ring_like = conditions.reaching_quorum.len() == conditions.voters;
    let can_free_space =
        conditions.has_only_full_disks && config.has_deletions && conditions.voters % 2 == 1 && is_ring_like;
    has_load
        && !conditions.is_healed
        && (conditions.is_calm || can_free_space)
        && (conditions.has_clique || is_ring_like)
}

/// Returns how long commits may stall: long enough for a leader to step down, for several election attempts, and for
/// clients to fail over.
pub(crate) fn stall_timeout(config: &SimulationConfig) -> Nanos {
    5_000 * MS + 10 * config.election_timeout + 2 * config.client_timeout
}

/// Checks that the commit index keeps advancing while the conditions allow it.
#[derive(Debug, Default)]
pub(super) struct Progress {
    config: SimulationConfig,
    conditions: Conditions,
    /// The newest commit index.
    newest: LogIndex,
    /// The time from which a stall is measured, while progress is required.
    stalls_since: Option<Nanos>,
    /// When the links will have transmitted the snapshot chunks that had to wait for bandwidth.
    snapshot_sent_at: Nanos,
    /// The segment and the offset at which each member's last WAL write to a full disk ended.
    wal_ends: SortedMap<MachineId, (FileName, u64)>,
    excuses: Excuses,
}

impl Progress {
    pub fn new(config: &CheckConfig) -> Progress {
        Progress { config: config.simulation.clone(), ..Progress::default() }
    }

    /// Returns the free space in the segment that a member last wrote to, or 0 if that is not known.
    fn wal_free_bytes(&self, host: &HostState<'_>) -> u64 {
        let Some((segment, end)) = self.wal_ends.get(&host.machine) else { return 0 };
        host.drive.disk.size_of(segment).map_or(0, |size_bytes| size_bytes.saturating_sub(*end))
    }

    /// Returns whether a quorum of voters has all committed entries, and WAL space for a deletion.
    fn has_space_for_deletions(&self, voters: &[HostState<'_>]) -> bool {
        // Uncommitted entries that several members have may be impossible to overwrite, so the quorum needs them too.
        let lasts = || voters.iter().map(|voter| voter.status.last);
        let is_replicated = lasts().filter(|last| *last > self.newest).count() > 1;
        let needed = lasts().max().filter(|_| is_replicated).unwrap_or(self.newest);
        let can_delete = |host: &&HostState<'_>| {
            let needed_bytes = host.config.wal_segment_bytes / 16 + DELETION_BYTES_MAX;
            let has_space = host.drive.met.refusals == 0 || self.wal_free_bytes(host) >= needed_bytes;
            // An entry that was accepted just before the disk filled may itself be waiting for space.
            let NodeStatus { last, durable, .. } = *host.status;
            has_space && durable == last && last >= needed
        };
        voters.iter().filter(can_delete).count() > voters.len() / 2
    }

    /// Checks the time without a commit that ends `now`.
    fn check_stall(&mut self, now: Nanos, voters: &[HostState<'_>]) -> Result<(), Violation> {
        let Some(since) = self.stalls_since else { return Ok(()) };
        let waited_ns = now.saturating_sub(since.max(self.snapshot_sent_at));
        if waited_ns <= stall_timeout(&self.config) {
            self.excuses.count_if(now - since > stall_timeout(&self.config), Excuse::SnapshotWaitsForBandwidth);
            return Ok(());
        }
        if !self.conditions.full_disks.is_empty() && !self.has_space_for_deletions(voters) {
            self.excuses.count(Excuse::NoWalSpace);
            return Ok(());
        }
        let quorum: Vec<String> = self.conditions.reaching_quorum.iter().map(ToString::to_string).collect();
        let (quorum, waited_ms) = (quorum.join(", "), waited_ns / MS);
        let finding = finding!("{quorum} form a connected quorum")
            .but(Source::Log, format!("nothing was committed for {waited_ms} ms"))
            .about(self.newest.next());
        Err(finding.liveness(NAME, now))
    }
}

impl Checker for Progress {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::KERNEL.with(&[Detail::Commit, Detail::DiskIssued])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Kernel(KernelEvent::Committed { index, voters }) => {
                self.check_stall(seen.at, voters)?;
                (self.newest, self.stalls_since) = (index, self.stalls_since.and(Some(seen.at)));
            }
            Observation::Kernel(KernelEvent::ConditionsChanged { conditions, voters }) => {
                self.check_stall(seen.at, voters)?;
                self.stalls_since = is_required(&self.config, conditions).then_some(seen.at);
                self.excuses
                    .count_if(self.stalls_since.is_none() && !conditions.is_healed, Excuse::ProgressNotRequired);
                self.conditions.clone_from(conditions);
            }
            Observation::Kernel(KernelEvent::SnapshotQueued(until)) => {
                self.snapshot_sent_at = self.snapshot_sent_at.max(until);
            }
            Observation::Io {
                machine,
                event: IoEvent::DiskIssued { action: DiskAction::Append { file, offset, bytes }, .. },
            } if self.conditions.full_disks.contains(&machine) && file.ends_with(".wal") => {
                self.wal_ends.insert(machine, (file.clone(), offset + bytes.len() as u64));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::judge;
    use crate::machine::{M1, M2};

    /// Two of three voters are connected, and the next entry is committed after `stall_ms`.
    fn violation(is_calm: bool, stall_ms: u64) -> Option<String> {
        let simulation = SimulationConfig { ops_per_second: 100, put_weight: 50, ..SimulationConfig::default() };
        let conditions = &Conditions {
            is_calm,
            has_clique: true,
            reaching_quorum: vec![M1, M2],
            voters: 3,
            ..Conditions::default()
        };
        let verdict = judge(Progress::new(&CheckConfig { simulation, ..CheckConfig::new(3) }), |run| {
            run.kernel(KernelEvent::ConditionsChanged { conditions, voters: &[] });
            run.at_ms(4_000).kernel(KernelEvent::Committed { index: LogIndex(1), voters: &[] });
            run.at_ms(4_000 + stall_ms).kernel(KernelEvent::Committed { index: LogIndex(2), voters: &[] });
        });
        verdict.err().map(|violation| violation.detail)
    }

    #[test]
    fn a_connected_quorum_must_commit_unless_another_fault_is_active() {
        assert_eq!(violation(true, 5_000), None);
        assert_eq!(violation(false, 9_000), None);
        let expected = "m1, m2 form a connected quorum, but nothing was committed for 5001 ms";
        assert_eq!(violation(true, 5_001).as_deref(), Some(expected));
    }
}
