//! Draws when the initial members first start, which release they run, and when they are upgraded.

use detcd_core::NodeConfig;

use super::MS;
use crate::machine::{MachineId, PerMachine};
use crate::scenario::MemberSpec;
use crate::weather::{Choice, Weather, nth, permille};

/// The late start and the upgrades of the initial members.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rollout {
    /// The initial member that starts late, and the time at which it does.
    pub late_start: Option<(MachineId, u64)>,
    /// The time from which a member of an older release is upgraded when it restarts.
    pub upgrade_at: u64,
    /// Whether upgraded members hold the cluster version.
    pub holds_version: bool,
}

impl Rollout {
    /// Draws the rollout, and sets the release of each of the `founders` initial members in `configs`.
    pub(super) fn draw(
        weather: Weather,
        spec: &MemberSpec,
        (founders, heal_at): (usize, u64),
        configs: &mut PerMachine<NodeConfig>,
    ) -> Rollout {
        let draw = weather.choose(Choice::Changes, [5]);
        let old_members = usize::try_from(spec.old_members.pick(nth(draw, 0))).expect("few members");
        for machine in MachineId::first(founders).skip(founders.saturating_sub(old_members)) {
            configs[machine].version = spec.old_version.pick(nth(draw, 1));
        }
        let late_at = (spec.late_start_ms.pick(nth(draw, 2)) * MS).min(heal_at);
        Rollout {
            late_start: (late_at > 0).then(|| (MachineId::at(founders - 1), late_at)),
            upgrade_at: spec.upgrade_after_ms.pick(nth(draw, 3)) * MS,
            holds_version: old_members > 0 && permille(nth(draw, 4), spec.hold_permille.into()),
        }
    }
}
