//! Upgrades and rollbacks of members, and the cluster version and IDs that a converged cluster has.

use detcd_core::api::Request;
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb::{self as pb, downgrade_request::DowngradeAction};

use super::start_stop::Death;
use crate::check::reconfiguration::CHANGES_SINCE;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::plan::Plan;
use crate::prng::{Domain, permille};
use crate::release::{Open, open_current};
use crate::world::World;

/// A member ID that no simulated member has.
pub(super) const UNKNOWN_ID: u64 = 1_000;

/// Returns the request that finalizes an upgrade.
pub(super) fn finalize() -> Request {
    Request::Downgrade(pb::DowngradeRequest { action: DowngradeAction::Cancel as i32, ..Default::default() })
}

impl World<'_> {
    /// Installs the release with which the member on `machine` starts, having run `boot` times. Returns its core.
    pub(super) fn choose_release(&mut self, machine: MachineId, boot: u32) -> Open {
        let Some(releases) = self.run.plan.rollout.releases else {
            if boot > 0 && self.run.plan.rollout.upgrade_at <= self.run.now() {
                self.upgrade(machine);
            }
            return open_current;
        };
        let draw = self.run.prng.draw(Domain::Node, &[machine.word(), boot.into(), 2]);
        let was_previous = self.cluster[machine].has_previous_release();
        let previous_permille = match was_previous {
            _ if boot == 0 => releases.previous_permille,
            true if self.cluster.is_too_old(machine) => 0,
            true => 1_000 - releases.upgrade_permille,
            false if self.run.now() < self.run.plan.heal_at => releases.rollback_permille,
            false => 0,
        };
        let is_previous = permille(draw, previous_permille);
        if !is_previous {
            self.upgrade(machine);
            return open_current;
        }
        if boot > 0 && !was_previous {
            self.mark_rollback(releases.previous_version);
        }
        self.cluster[machine].previous_release = Some(releases.previous_version);
        let config = &mut self.run.plan.nodes[machine];
        (config.version, config.holds_version) = (releases.previous_version, false);
        self.previous_release.expect("a scenario with `[releases]` requires `RunOptions::previous_release`")
    }

    fn mark_rollback(&mut self, supported: u64) {
        let is_upgraded = self.cluster.membership.listed().all(|member| !self.cluster[member].has_previous_release());
        self.run.mark(Mark::RolledBack);
        if self.cluster.version > supported {
            self.run.mark(Mark::RolledBackTooLate);
        } else if is_upgraded && supported < CLUSTER_VERSION && self.run.plan.rollout.holds_version {
            self.run.mark(Mark::RolledBackWhileHeld);
        }
    }

    /// Installs the current release on `machine`. It takes effect at the next start.
    fn upgrade(&mut self, machine: MachineId) {
        let was_previous = self.cluster[machine].previous_release.take().is_some();
        let Plan { nodes, rollout, .. } = &mut self.run.plan;
        let config = &mut nodes[machine];
        let was_older = std::mem::replace(&mut config.version, CLUSTER_VERSION) < CLUSTER_VERSION;
        if was_older || rollout.releases.is_some() {
            config.holds_version = rollout.holds_version;
        }
        if was_previous {
            self.run.mark(Mark::Upgraded);
        } else if was_older {
            self.run.record.say(|| format!("{machine} is upgraded"));
        }
    }

    /// Records that a member has applied this cluster version.
    pub(super) fn note_cluster_version(&mut self, version: u64) {
        if version <= self.cluster.version {
            return;
        }
        let before = std::mem::replace(&mut self.cluster.version, version);
        let Some(releases) = self.run.plan.rollout.releases else { return };
        if (before..version).contains(&releases.previous_version) {
            self.run.mark(Mark::VersionCrossed);
        }
        if self.cluster.machines().any(|machine| self.cluster.is_too_old(machine)) {
            self.report_conditions();
        }
    }

    /// Upgrades and restarts a member whose release is too old for the cluster version.
    pub(super) fn replace_old_release(&mut self, machine: MachineId) {
        if self.cluster[machine].has_previous_release() {
            self.run.mark(Mark::TooOld);
        }
        self.take_down(machine, Death::Process);
        self.upgrade(machine);
        self.bring_up(machine);
    }

    fn is_present(&self, machine: MachineId) -> bool {
        self.run.plan.core[machine] && self.cluster[machine].is_up()
    }

    /// Returns the request that the prober at `machine` must have answered before it writes, if there is one. It
    /// finalizes an upgrade that all members have, and then tests the path of membership changes without making one.
    /// With mixed versions it reads first, because `requests` does not check the reads of the previous release.
    pub(in crate::world) fn cluster_probe(&self, prober: u32, machine: MachineId) -> Option<Request> {
        if self.run.plan.rollout.releases.is_none() {
            self.run.plan.members.as_ref()?;
        } else if !self.clients.have_read.contains(&prober) {
            return Some(Request::Range(pb::RangeRequest { key: "probe".into(), ..Default::default() }));
        }
        let version = self.cluster[machine].process.node.as_ref()?.view().version();
        let is_upgraded = |member| self.is_present(member) && self.run.plan.nodes[member].version == CLUSTER_VERSION;
        if version < CLUSTER_VERSION && self.cluster.membership.listed().all(is_upgraded) {
            return Some(finalize());
        }
        let is_due = version >= CHANGES_SINCE && !self.clients.have_probed_members.contains(&prober);
        is_due.then_some(Request::MemberPromote(pb::MemberPromoteRequest { id: UNKNOWN_ID }))
    }
}
