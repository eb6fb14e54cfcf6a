//! The `key-change` fault, and the operator of a run that has it. The operator discards previous keys as soon as a
//! member reports a complete rewrite, so a report that comes too early makes a later start fail.

use detcd_core::config::CLUSTER_VERSION;
use detcd_core::encryption::{Encryption, EncryptionState, EncryptionStatus};
use detcd_core::{Input, Phase};

use crate::key_file::{KEYS, KeyFile};
use crate::machine::MachineId;
use crate::observe::{IoEvent, Observation};
use crate::prng::{below, nth, permille};
use crate::scenario::{FaultKind, Variant};
use crate::tag;
use crate::world::World;
use crate::world::cluster::start_stop::Death;
use crate::world::event::Event;

/// The time from a change of the key file to its reload.
const RELOAD_NS: u64 = 20_000_000;

/// Draws a key, or plaintext.
fn draw_key(draw: u64) -> Option<u64> {
    permille(draw, 750).then(|| 1 + below(nth(draw, 0), KEYS))
}

impl World<'_> {
    /// Returns the keys and the entropy for a start of the member on `machine`.
    pub(in crate::world) fn encryption_at_start(&mut self, machine: MachineId, draw: u64) -> Option<Encryption> {
        if !self.run.plan.has_encryption() || self.run.plan.nodes[machine].version < CLUSTER_VERSION {
            return None;
        }
        let first = || KeyFile { active: draw_key(nth(draw, 0)), ..KeyFile::default() };
        let keys = &*self.cluster[machine].keys.get_or_insert_with(first);
        self.run.observe(Observation::Io { machine, event: IoEvent::Keys(keys) });
        Some(keys.encryption(nth(draw, 1)))
    }

    /// Puts another key at the top of the member's key file.
    pub(super) fn change_key(&mut self, machine: MachineId, variant: Option<Variant>, draw: u64) {
        let host = &mut self.cluster[machine];
        let Some(keys) = &mut host.keys else { return };
        let turns_off = variant == Some(Variant::Plaintext) && keys.active.is_some();
        let mut numbers = (0..).map(|attempt| 1 + below(nth(draw, 10 + attempt), KEYS));
        let next = if turns_off { None } else { numbers.find(|key| Some(*key) != keys.active) };
        host.hits.record(FaultKind::KeyChange);
        keys.previous.extend(std::mem::replace(&mut keys.active, next));
        keys.is_required &= next.is_some();
        self.run.after(RELOAD_NS, Event::KeysDue { machine });
    }

    /// The member reloads its key file, once it has finished recovery.
    pub(in crate::world) fn reload_keys(&mut self, machine: MachineId) {
        let host = &self.cluster[machine];
        let Some(keys) = host.keys.clone().filter(|_| host.is_up()) else { return };
        if matches!(host.process.status.phase, Phase::Loading { .. }) {
            return self.run.after(RELOAD_NS, Event::KeysDue { machine });
        }
        self.run.begin(tag::KEY_RELOAD, Some(machine));
        self.run.observe(Observation::Io { machine, event: IoEvent::Keys(&keys) });
        self.step(machine, Input::ActiveKey(keys.keyring().active));
    }

    /// Discards the previous keys if `status` says that they are not needed.
    pub(in crate::world) fn retire_keys(&mut self, machine: MachineId, status: EncryptionStatus) {
        let host = &mut self.cluster[machine];
        if status.state == EncryptionState::Complete
            && status != host.process.status.encryption
            && let Some(keys) = host.keys.as_mut().filter(|keys| keys.active_id() == status.key)
        {
            (keys.previous, keys.is_required) = (Vec::new(), keys.active.is_some_and(|number| number % 2 == 0));
        }
    }

    /// Restarts a member without a key, after it has refused one during a held upgrade.
    pub(in crate::world) fn withdraw_key(&mut self, machine: MachineId) {
        self.take_down(machine, Death::Process);
        self.cluster[machine].keys = Some(KeyFile::default());
        self.bring_up(machine);
    }
}
