//! The rules for a store that damages objects.

use bytes::Bytes;
use detcd_core::archive::{History, Target};
use detcd_core::types::Revision;

use super::restores::open;
use super::{Archived, Store};
use crate::check::{Excuse, Finding, Source};
use crate::history::Nanos;
use crate::key_file::KEYS;
use crate::machine::MachineId;

fn restores(objects: &Store, history: History, revision: Revision) -> Result<bool, String> {
    Ok(open(objects, history, 1..=KEYS)?.restore(Target::Revision(revision)).is_ok())
}

impl Archived {
    /// Compares a restore of the newest revision with one from a store that has lost the object.
    pub(super) fn check_damaged_restore(&mut self, name: &str, body: &Bytes) -> Result<(), Finding> {
        let history = self.history_of(name)?;
        if self.is_cloned(history) {
            self.excuses.count(Excuse::ArchiveOfClone);
            return Ok(());
        }
        let newest = open(&self.lossless, history, 1..=KEYS)?.spans().last().map(|span| span.last.revision);
        let Some(revision) = newest else { return Ok(()) };
        let mut objects = self.lossless.clone();
        objects.remove(name);
        let is_needed = !restores(&objects, history, revision)?;
        objects.insert(name.into(), body.clone());
        let mut archive = open(&objects, history, 1..=KEYS)?;
        if !is_needed {
            let restored = self.check_revision(&mut archive, revision);
            return restored.map_err(|why| why.although(Source::Archive, format!("it does not need {name}")));
        }
        let wrong = if archive.restore(Target::Revision(revision)).is_ok() {
            "is restored"
        } else if archive.problems().iter().all(|problem| problem.object != name) {
            "is refused without naming the object"
        } else {
            return Ok(());
        };
        Err(finding!("revision {revision} {wrong}")
            .although(Source::Archive, format!("it needs {name}, which is damaged"))
            .about_revision(revision))
    }

    /// Restores `revision` with the damage that the member's read has met, or must have.
    pub(super) fn check_read_through(
        &mut self,
        now: Nanos,
        machine: MachineId,
        history: History,
        revision: Revision,
    ) -> Result<(), Finding> {
        let process = self.processes.entry(machine).or_default();
        let began_after = std::mem::replace(&mut process.verified_at, now).max(process.started_at);
        let served = std::mem::take(&mut process.served);
        let mut met = self
            .damaged
            .iter()
            .filter(|(name, (at, _))| *at < began_after || served.get(*name) == Some(&true))
            .peekable();
        if met.peek().is_none() || self.is_cloned(history) {
            self.excuses.count_if(met.peek().is_some(), Excuse::ArchiveOfClone);
            return Ok(());
        }
        let mut objects = self.lossless.clone();
        objects.extend(met.map(|(name, (_, body))| (name.clone(), body.clone())));
        match open(&objects, history, 1..=KEYS)?.restore(Target::Revision(revision)) {
            Err(error) if restores(&self.lossless, history, revision)? => {
                Err(finding!("revision {revision} cannot be restored: {error}")
                    .although(Source::Archive, format!("{machine} has read the archive through since the damage"))
                    .about_revision(revision)
                    .about(machine))
            }
            _ => Ok(()),
        }
    }
}
