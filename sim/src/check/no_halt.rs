//! The `no-halt` checker: a member exits, or enters repair, if and only if it has a reason (contract, section 7).
//!
//! * It stops only when it is asked to. It halts only after an I/O error, on a corrupt or wiped disk, when it was
//!   removed, or when its release or its held version cannot do what the cluster or its key file requires.
//! * It halts at once after an I/O error that has dropped data. A retry that succeeds proves nothing.
//! * It enters repair only if its disk was corrupted since it last served. No crash can look like corruption.
//! * With a corrupt disk, it repairs itself if its peers can elect a leader without it, and otherwise refuses to start.
//!   What counts is the last configuration that it applied. A repair without such peers discards the only copy of
//!   data, so that violation has the name of [`super::durability`].

// `no-halt` requires: 4 Signals; 7 Encryption at rest; 7 Corruption is never ignored; 7 Checkpoints

use detcd_core::config::CLUSTER_VERSION;
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::voters::Binding;
use detcd_core::{HaltReason, Phase, StoreView};

use super::cluster_model::{ClusterModel, MemberModel};
use super::{
    CheckConfig, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic, Violation,
    durability,
};
use crate::disk::MARKS_FILE;
use crate::history::Nanos;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{HostState, KernelEvent, Observation, Observed};

const NAME: &str = "no-halt";

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// When it last applied a configuration, or a fault on its machine ended.
    quiet_since: Nanos,
    /// Whether its disk was corrupted or wiped since it last served.
    may_lack_data: bool,
    /// Whether its peers can repair the latest corruption, if it had the time to record its configuration.
    is_repairable: Option<bool>,
}

/// Checks the reasons for which members exit or enter repair.
pub(super) type NoHalt = Standalone<NoHaltCheck>;

#[derive(Debug)]
pub(super) struct NoHaltCheck {
    members: PerMachine<Member>,
    /// How long a member may take to record its configuration in the watermark.
    records_within: Nanos,
    excuses: Excuses,
}

impl FromConfig for NoHaltCheck {
    fn new(config: &CheckConfig) -> NoHaltCheck {
        NoHaltCheck {
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            // One watermark may be in flight, and the next takes a write and an fsync.
            records_within: 4 * config.simulation.durable_within,
            excuses: Excuses::default(),
        }
    }
}

impl NoHaltCheck {
    fn stepped(&mut self, now: Nanos, machine: MachineId, model: &MemberModel) -> Result<(), Violation> {
        let member = &mut self.members[machine];
        if !model.applied_confs().is_empty() {
            member.quiet_since = now;
        }
        member.may_lack_data &= model.status.phase != Phase::Serving;
        if model.status.phase != Phase::Repairing {
            return Ok(());
        }
        if !member.may_lack_data {
            let finding = finding!("{machine} is in repair")
                .but(Source::Faults, "nothing was wrong with its disk since it last served")
                .about(machine)
                .about(Topic::Recovery);
            return Err(finding.crash(NAME, now));
        }
        if member.is_repairable.take() == Some(false) {
            let finding = finding!("{machine} discarded data for a repair")
                .although(Source::Faults, "no leader can be elected without it")
                .about(machine);
            return Err(finding.safety(durability::NAME, now));
        }
        Ok(())
    }

    /// Decides how a member must react to the corruption that its disk is about to suffer.
    fn expect_repair_or_refusal(&mut self, now: Nanos, host: &HostState<'_>, has_fault: bool) {
        let member = &mut self.members[host.machine];
        let is_settled = member.quiet_since + self.records_within < now && !member.may_lack_data && !has_fault;
        let view = host.view.as_ref().filter(|view| is_settled && view.applied() > LogIndex(0));
        member.is_repairable = view.map(|view| {
            let (own, voters) = (host.config.node_id, view.conf_state().voters);
            let can_vote = |id: &&NodeId| **id != own && (!view.binds() || view.directory_of(**id) != 0);
            voters.iter().filter(can_vote).count() > voters.len() / 2
        });
    }

    fn check_halt(&mut self, host: &HostState<'_>, reason: &HaltReason, is_removed: bool) -> Result<(), Finding> {
        let damages = &host.drive.damages;
        match reason {
            HaltReason::Damaged { file, offset, .. } if damages.are_there() => {
                return self.check_refusal(host, reason, (file, *offset));
            }
            HaltReason::Removed if is_removed => {}
            HaltReason::EncryptionHeld { .. } if host.config.holds_version => {}
            HaltReason::TooOld { .. } if host.config.version < CLUSTER_VERSION => {}
            HaltReason::Bootstrapped { .. } | HaltReason::LostAcknowledged { .. } if lacks_own_directory(host) => {
                self.excuses.count(Excuse::HaltAfterWipe);
            }
            HaltReason::Disk { .. } if host.has_disk_failed => {}
            // Recovery needs a value that it cannot read, or an entry needs one that the peers have compacted.
            HaltReason::Disk { what, .. }
                if what.strip_prefix("read ").is_some_and(|file| host.drive.disk.was_unreadable(file)) => {}
            _ => return Err(finding!("halted: {reason}")),
        }
        Ok(())
    }

    /// Checks a member that refuses to start on its corrupt disk, and blames this offset of this file.
    fn check_refusal(
        &mut self,
        host: &HostState<'_>,
        reason: &HaltReason,
        (file, offset): (&str, u64),
    ) -> Result<(), Finding> {
        let is_corrupt = |file: &str| host.drive.damages.files.iter().any(|damaged| &**damaged == file);
        // The checksums are one chain, so what is missing at the end of a segment shows at the start of the next.
        let is_segment_start = offset == 0 && file.ends_with(".wal");
        if !is_corrupt(file) && !is_corrupt(MARKS_FILE) && !is_segment_start {
            return Err(finding!("halted").but(Source::Faults, format!("nothing is wrong with that file: {reason}")));
        }
        match self.members[host.machine].is_repairable.take().filter(|_| !is_corrupt(MARKS_FILE)) {
            Some(true) => {
                return Err(finding!("halted").although(Source::Faults, format!("its peers could repair it: {reason}")));
            }
            Some(false) => {}
            None => self.excuses.count(Excuse::RefusalInsteadOfRepair),
        }
        Ok(())
    }
}

/// Returns whether a member's disk was wiped, and it has not applied an entry that binds its new directory.
fn lacks_own_directory(host: &HostState<'_>) -> bool {
    let own = Binding::Bound(host.drive.disk.directory_id());
    let is_bound = |view: &StoreView| view.binds() && view.binding_of(host.config.node_id) == own;
    host.drive.damages.is_emptied && !host.view.as_ref().is_some_and(is_bound)
}

impl ModelChecker for NoHaltCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES.and(Interest::KERNEL)
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        match seen.what {
            Observation::Stepped { machine, .. } => return self.stepped(seen.at, machine, &cluster[machine]),
            Observation::Damaged { machine, .. } => self.members[machine].may_lack_data = true,
            Observation::Kernel(KernelEvent::FaultEnded(machine)) => self.members[machine].quiet_since = seen.at,
            Observation::Kernel(KernelEvent::BeforeDamage { host, has_fault }) => {
                self.expect_repair_or_refusal(seen.at, host, has_fault);
            }
            Observation::Kernel(KernelEvent::Exits { host, reason }) => {
                let checked = match reason {
                    Some(reason) => self
                        .check_halt(host, reason, cluster[host.machine].is_removed)
                        .map_err(|it| it.about_halt(reason)),
                    None if host.is_stopping => Ok(()),
                    None => Err("stopped without being asked".into()),
                };
                return checked.map_err(|what| what.by(host.machine).crash(NAME, seen.at));
            }
            Observation::Kernel(KernelEvent::DiskFailed { machine, op, is_running: true }) => {
                return Err(finding!("{machine} went on after disk {op} had failed")
                    .about(machine)
                    .safety(NAME, seen.at));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::DiskOp;

    use super::*;
    use crate::check::observations::{Host, Script, judge};
    use crate::machine::M1;

    fn violation(script: impl FnOnce(&mut Script)) -> Option<String> {
        judge(NoHalt::new(&CheckConfig::new(3)), script).err().map(|violation| violation.detail)
    }

    #[test]
    fn a_member_stops_only_when_it_is_asked_to() {
        let stop = |is_stopping| {
            let host = Host::new(M1);
            let host = &HostState { is_stopping, ..host.state() };
            violation(|run| _ = run.kernel(KernelEvent::Exits { host, reason: None }))
        };
        assert_eq!(stop(true), None);
        assert_eq!(stop(false).as_deref(), Some("m1 stopped without being asked"));
    }

    #[test]
    fn a_member_that_was_not_removed_may_not_halt_as_removed() {
        let (host, reason) = (Host::new(M1), Some(&HaltReason::Removed));
        let found = violation(|run| _ = run.kernel(KernelEvent::Exits { host: &host.state(), reason }));
        assert!(found.expect("it is a member").starts_with("m1 halted: "));
    }

    #[test]
    fn a_member_does_not_survive_an_io_error() {
        let failed = |is_running| KernelEvent::DiskFailed { machine: M1, op: DiskOp(7), is_running };
        assert_eq!(violation(|run| _ = run.kernel(failed(false))), None);
        assert!(violation(|run| _ = run.kernel(failed(true))).expect("it must halt").contains("went on"));
    }

    #[test]
    fn a_repair_needs_corruption_since_the_member_last_served() {
        let repair = |has_served: bool| {
            violation(|run| {
                run.tell(Observation::Damaged { machine: M1, is_emptied: false, is_known: true });
                if has_served {
                    run.notes(M1, &[]);
                }
                run.status(M1).phase = Phase::Repairing;
                run.notes(M1, &[]);
            })
        };
        assert_eq!(repair(false), None);
        assert!(repair(true).expect("it was intact").contains("nothing was wrong"));
    }
}
