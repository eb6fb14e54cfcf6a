//! The operator of encrypted members. It changes their key files, and discards the previous keys as soon as a member
//! reports a complete rewrite. A report that comes too early therefore makes a later start fail.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use detcd_core::encryption::{EncryptionState, EncryptionStatus};
use detcd_sim::key_file::{KeyFile, key_bytes};
use detcd_sim::prng::{nth, permille};
use detcd_sim::scenario::{FaultKind, Variant};

use super::world::Machine;

const FILE: &str = "master.key";

impl Machine {
    /// Gives the machine its first key file, which may say `plaintext`.
    pub fn provision_keys(&mut self, draw: u64) {
        let active = permille(nth(draw, 0), 750).then_some(draw);
        let is_required = active.is_some() && permille(nth(draw, 1), 300);
        self.write_keys(KeyFile { active, previous: Vec::new(), is_required });
    }

    /// Returns the flag that names the key file, if there is one.
    pub fn key_flag(&self) -> Option<String> {
        self.keys.as_ref().map(|_| format!("--encryption-key-file=/{FILE}"))
    }

    /// Rotates the active key, or turns encryption off. It does the latter only after a complete rewrite, so
    /// that a report about an earlier plaintext phase cannot be mistaken for one about this phase.
    pub fn change_key(&mut self, variant: Option<Variant>, draw: u64) {
        let Some(mut keys) = self.keys.clone() else { return };
        let may_turn_off = keys.active.is_some() && !keys.is_required && self.has_rewritten();
        let next = (!may_turn_off || variant != Some(Variant::Plaintext)).then_some(draw);
        self.hits.record(FaultKind::KeyChange);
        keys.previous.extend(std::mem::replace(&mut keys.active, next));
        self.write_keys(keys);
    }

    /// Returns whether the member reports that all its files match the active key. True without a key file.
    pub fn has_rewritten(&self) -> bool {
        let complete = |keys: &KeyFile| EncryptionStatus { key: keys.active_id(), state: EncryptionState::Complete };
        self.keys.as_ref().is_none_or(|keys| self.status.is_some_and(|status| status.encryption == complete(keys)))
    }

    pub fn retire_keys(&mut self) {
        if let Some(keys) = self.keys.as_ref().filter(|keys| !keys.previous.is_empty() && self.has_rewritten()) {
            self.write_keys(KeyFile { previous: Vec::new(), ..*keys });
        }
    }

    /// Writes the keys in one of the formats that the server reads, which their numbers choose.
    fn write_keys(&mut self, keys: KeyFile) {
        let line = |key: Option<u64>| match key {
            None => "plaintext\n".into(),
            Some(key) if key % 2 == 0 => format!("{}\r\n", BASE64_STANDARD.encode(key_bytes(key))),
            Some(key) => format!("# hex\n{}\n", key_bytes(key).map(|byte| format!("{byte:02x}")).concat()),
        };
        let lines = [keys.active].into_iter().chain(keys.previous.iter().copied().map(Some)).map(line);
        match keys.active.filter(|key| key % 3 == 0 && keys.previous.is_empty()) {
            Some(key) => self.volume.provision(FILE, &key_bytes(key)),
            None => self.volume.provision(FILE, lines.collect::<String>().as_bytes()),
        }
        self.keys = Some(keys);
    }
}
