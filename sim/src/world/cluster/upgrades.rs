//! Upgrades of members that emulate an older release, and the cluster version and IDs that a converged cluster has.

use detcd_core::api::Request;
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb::{self as pb, downgrade_request::DowngradeAction};
use detcd_core::types::NodeId;
use detcd_core::wal::WAL_DIR;

use super::start_stop::Death;
use crate::check::reconfiguration::CHANGES_SINCE;
use crate::machine::MachineId;
use crate::scenario::FaultKind;
use crate::world::World;

/// A member ID that no simulated member has.
pub(super) const UNKNOWN_ID: u64 = 1_000;

/// Returns the request that finalizes an upgrade.
pub(super) fn finalize() -> Request {
    Request::Downgrade(pb::DowngradeRequest { action: DowngradeAction::Cancel as i32, ..Default::default() })
}

impl World<'_> {
    /// Installs the current release on `machine`. It takes effect at the next start.
    pub(super) fn upgrade(&mut self, machine: MachineId) {
        let config = &mut self.run.plan.nodes[machine];
        if config.version < CLUSTER_VERSION {
            (config.version, config.holds_version) = (CLUSTER_VERSION, self.run.plan.rollout.holds_version);
            self.run.record.say(|| format!("{machine} is upgraded"));
        }
    }

    /// Upgrades and restarts a member that has halted because its release is too old.
    pub(super) fn replace_old_release(&mut self, machine: MachineId) {
        let _ = self.take_down(vec![machine], Death::Process);
        self.upgrade(machine);
        self.bring_up(machine);
    }

    fn is_present(&self, machine: MachineId) -> bool {
        self.run.plan.core[machine] && self.cluster[machine].is_up()
    }

    /// Returns the request that the prober at `machine` must have answered before it writes, if there is one. It
    /// finalizes an upgrade that all members have, and then tests the path of membership changes without making one.
    pub(in crate::world) fn cluster_probe(&self, prober: u32, machine: MachineId) -> Option<Request> {
        self.run.plan.members.as_ref()?;
        let version = self.cluster[machine].process.node.as_ref()?.view().version();
        let is_upgraded = |member| self.is_present(member) && self.run.plan.nodes[member].version == CLUSTER_VERSION;
        if version < CLUSTER_VERSION && self.cluster.membership.listed().all(is_upgraded) {
            return Some(finalize());
        }
        let is_due = version >= CHANGES_SINCE && !self.clients.have_probed_members.contains(&prober);
        is_due.then_some(Request::MemberPromote(pb::MemberPromoteRequest { id: UNKNOWN_ID }))
    }

    /// Describes what is missing of the cluster version and the IDs on a member that has caught up, if anything.
    pub(in crate::world) fn missing_identity(&self, machine: MachineId) -> Option<&'static str> {
        let (host, plan) = (&self.cluster[machine], &self.run.plan);
        let view = host.process.node.as_ref()?.view();
        let listed = || self.cluster.membership.listed();
        let is_complete = listed().all(|member| self.is_present(member));
        // A new cluster does not wait for members that have never served.
        let waits_for = |member: &pb::Member| {
            !member.client_ur_ls.is_empty() && !self.is_present(self.cluster.machine_of(NodeId(member.id)))
        };
        let expected = match listed().map(|member| plan.nodes[member].version).min() {
            _ if plan.rollout.holds_version || view.members().any(waits_for) => 1,
            Some(lowest) if is_complete => lowest,
            _ => 2,
        };
        if view.version() < expected {
            return Some("has a lower cluster version than the members support");
        } else if view.version() == 1 {
            return None;
        } else if is_complete && view.founding() == 0 {
            return Some("has no cluster incarnation ID");
        }
        // A member does without a directory ID if it has no space for the file.
        if plan.faults.iter().any(|fault| fault.kind == FaultKind::NoSpace) {
            return None;
        }
        let published = view.directory_of(self.cluster.members.on(machine));
        let file = format!("{WAL_DIR}/{published:016x}.directory");
        let is_only_file = host.drive.disk.files().filter(|name| name.ends_with(".directory")).eq([file.as_str()]);
        (!is_only_file).then_some("has not published the one ID of its data directory")
    }
}
