//! Draws when the initial members first start, which release they run, and when they are upgraded.

use detcd_core::NodeConfig;

use super::MS;
use crate::machine::{MachineId, PerMachine};
use crate::prng::{Choice, Prng, nth, permille};
use crate::scenario::{MemberSpec, ReleaseSpec};

/// The first cluster version that has users.
pub(crate) const USERS_SINCE: u64 = 4;

/// The late start and the upgrades of the initial members.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rollout {
    /// The initial member that starts late, and the time at which it does.
    pub late_start: Option<(MachineId, u64)>,
    /// The time from which a member of an older release is upgraded when it restarts.
    pub upgrade_at: u64,
    /// Whether upgraded members hold the cluster version.
    pub holds_version: bool,
    /// How members move between the previous release and the current one, if they do.
    pub releases: Option<Releases>,
}

/// The values that a seed has drawn from a [`ReleaseSpec`].
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the fields are those of `ReleaseSpec`")]
pub struct Releases {
    pub previous_permille: u64,
    pub previous_version: u64,
    pub upgrade_permille: u64,
    pub rollback_permille: u64,
    pub finalize_permille: u64,
}

impl Rollout {
    /// Draws the rollout, and sets the release of each of the `founders` initial members in `configs`.
    pub(super) fn draw(
        prng: Prng,
        spec: &MemberSpec,
        (founders, heal_at): (usize, u64),
        configs: &mut PerMachine<NodeConfig>,
    ) -> Rollout {
        let draw = prng.choose(Choice::Changes, [5]);
        let old_members = usize::try_from(spec.old_members.pick(nth(draw, 0))).expect("few members");
        for machine in MachineId::first(founders).skip(founders.saturating_sub(old_members)) {
            configs[machine].version = spec.old_version.pick(nth(draw, 1));
        }
        let late_at = (spec.late_start_ms.pick(nth(draw, 2)) * MS).min(heal_at);
        Rollout {
            late_start: (late_at > 0).then(|| (MachineId::at(founders - 1), late_at)),
            upgrade_at: spec.upgrade_after_ms.pick(nth(draw, 3)) * MS,
            holds_version: old_members > 0 && permille(nth(draw, 4), spec.hold_permille.into()),
            releases: None,
        }
    }

    /// Adds upgrades from the previous release, and rollbacks to it.
    pub(super) fn with_releases(self, prng: Prng, spec: &ReleaseSpec, has_users: bool) -> Rollout {
        let draw = prng.choose(Choice::Releases, []);
        let releases = Releases {
            previous_permille: spec.previous_permille.pick(nth(draw, 0)),
            previous_version: spec.previous_version.pick(nth(draw, 1)).max(if has_users { USERS_SINCE } else { 0 }),
            upgrade_permille: spec.upgrade_permille.pick(nth(draw, 2)),
            rollback_permille: spec.rollback_permille.pick(nth(draw, 3)),
            finalize_permille: spec.finalize_permille.pick(nth(draw, 4)),
        };
        Rollout { holds_version: permille(nth(draw, 5), spec.held_permille.into()), releases: Some(releases), ..self }
    }
}
