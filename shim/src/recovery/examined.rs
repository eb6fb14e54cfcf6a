//! What a stopped member's directory holds, and what is wrong with it.

use std::cell::RefCell;

use bytes::Bytes;
use detcd_core::backup::{Inspected, Source, inspect_within, unreadable_values};
use detcd_core::encryption::{KeyError, Keyring};
use detcd_core::state_machine::parse_value_file_name;
use detcd_core::types::{ClusterId, LogIndex, NodeId, Revision};
use detcd_core::{DiskError, HaltReason, Member, Node, NodeConfig, RecoveryOutcome};

use crate::disk::ReadOnlyDir;
use crate::disk::value_files::for_tool;
use crate::logging::progress::Progress;
use crate::os::host::Host;

/// A problem found in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// The member would refuse to start.
    Refused(HaltReason),
    /// The member would start and fetch the lost data from its peers.
    Repairable(HaltReason),
    /// The member would start, but halt at this entry, which a newer detcd version wrote.
    Unknown(LogIndex),
}

impl Problem {
    /// Describes the problem, with its file and offset.
    pub fn describe(&self) -> String {
        match self.location() {
            (Some((file, offset)), what) => format!("{file} at offset {offset}: {what}"),
            (None, what) => what,
        }
    }

    /// Returns whether a value file is damaged. Unlike other damage, that affects earlier states, too.
    pub(crate) fn is_in_value_file(&self) -> bool {
        self.location().0.is_some_and(|(file, _)| parse_value_file_name(file).is_some())
    }

    /// Returns the file and offset of the problem, if it has them, and its description.
    pub fn location(&self) -> (Option<(&str, u64)>, String) {
        match self {
            Problem::Refused(HaltReason::Damaged { file, offset, what })
            | Problem::Repairable(HaltReason::Damaged { file, offset, what }) => (Some((file, *offset)), what.clone()),
            Problem::Refused(reason) | Problem::Repairable(reason) => (None, reason.to_string()),
            Problem::Unknown(index) => (None, HaltReason::Unknown { index: *index }.to_string()),
        }
    }
}

/// Returns a function that reads the files of `dir`, and reports how much of them it has read.
pub(crate) fn reading(dir: &ReadOnlyDir) -> impl Fn(&str, u64, u64) -> Result<Bytes, DiskError> {
    let is_read = |name: &str| !name.ends_with(".tmp") && !name.ends_with(".val");
    let total = dir.listing.files.iter().filter(|(name, _)| is_read(name)).map(|(_, bytes)| bytes).sum();
    let progress = RefCell::new(Progress::new(&Host::start(), "reading the data directory", total));
    move |file, offset, len| {
        dir.read(file, offset, len).inspect(|read| progress.borrow_mut().advance(read.len() as u64))
    }
}

/// The contents of a detcd data directory, and what is wrong with it.
pub(crate) struct Examined {
    pub(crate) found: Inspected,
    pub(crate) problem: Option<Problem>,
    /// Why it may lack acknowledged writes even without damage.
    pub(crate) doubt: Option<&'static str>,
}

impl Examined {
    /// Reads a directory, and tries a member's recovery on it. Keeps the state of `revision`, if it has one. Fails if a
    /// key is missing.
    pub(crate) fn read(dir: &ReadOnlyDir, keyring: &Keyring, revision: Option<Revision>) -> Result<Examined, KeyError> {
        let keyring = &crate::encryption::with_former_keys(keyring.clone(), dir.path());
        // Both the recovery and the inspection load the store, so each runs while the other holds nothing. Only the
        // recovery of a damaged directory depends on who its member is.
        let mut outcome = recovery_outcome(dir, keyring, lone_member());
        let tool = || for_tool(lone_member(), Some(dir.path()));
        let inspect = || inspect_within(&tool(), &dir.listing, keyring, &reading(dir), revision);
        let mut found = inspect();
        // Without the key, a backup would silently lack data.
        if let Some(missing) = missing_key(&found) {
            return Err(missing.clone());
        }
        if outcome != RecoveryOutcome::GoesOn {
            let config = member_of(&found);
            drop(found);
            outcome = recovery_outcome(dir, keyring, config);
            found = inspect();
        }
        let problem = match (outcome, &found.damage) {
            (RecoveryOutcome::Halts(reason), _) => Some(Problem::Refused(reason)),
            (RecoveryOutcome::BeginsAnew(damage), _) => Some(Problem::Repairable(damage)),
            (RecoveryOutcome::GoesOn, Some(damage)) => Some(Problem::Repairable(damage.clone())),
            (RecoveryOutcome::GoesOn, None) => found.newest.as_ref().and_then(|newest| {
                // Recovery reads no value file.
                let damaged = || unreadable_values(&newest.view).next().map(|value| Problem::Repairable(value.into()));
                newest.unknown.map(Problem::Unknown).or_else(damaged)
            }),
        };
        let doubt = Source::doubt(&dir.listing, &|file, offset, len| dir.read(file, offset, len));
        let doubt = dir.marked_as().or(doubt);
        Ok(Examined { found, problem, doubt })
    }

    /// Frees the state, so that it is not in memory beside that of another directory.
    pub(crate) fn unload(&mut self) {
        self.found.newest = None;
        self.found.wanted = None;
    }

    /// Reads the directory again, if its state was freed. The arguments are those of [`Examined::read`].
    pub(crate) fn reload(
        &mut self,
        dir: &ReadOnlyDir,
        keyring: &Keyring,
        revision: Option<Revision>,
    ) -> Result<(), KeyError> {
        if self.found.newest.is_none() {
            *self = Examined::read(dir, keyring, revision)?;
        }
        Ok(())
    }

    /// Returns why the recoverable state may lack writes that the member has acknowledged, if it may.
    pub(crate) fn loss(&self) -> Option<String> {
        let Some(problem) = &self.problem else { return self.doubt.map(String::from) };
        let applied = self.found.newest.as_ref().map(|newest| newest.view.applied()).unwrap_or_default();
        let last = self.found.log.parts.iter().filter_map(|part| part.entries.last()).map(|entry| entry.index).max();
        let gap = last
            .filter(|last| *last > applied)
            .map(|last| format!("; its WAL reaches entry {last}, but nothing after entry {applied} can be recovered"));
        Some(format!("it is damaged: {}{}", problem.describe(), gap.unwrap_or_default()))
    }
}

/// Returns the error for a master key that the WAL or the newest checkpoint needs, if it was not given.
fn missing_key(found: &Inspected) -> Option<&KeyError> {
    let mut reasons = found.damage.iter().chain(found.checkpoints.first().and_then(|file| file.damage.as_ref()));
    found.log.missing_key.as_ref().or(reasons.find_map(|reason| match reason {
        HaltReason::Encryption { error: missing @ KeyError::Missing { .. }, .. } => Some(missing),
        _ => None,
    }))
}

/// Returns the settings of a member that has no peers to repair it, and a name that conflicts with nobody's.
fn lone_member() -> NodeConfig {
    let member = Member { id: NodeId(0), name: "\0".into(), peer_urls: Vec::new() };
    NodeConfig::with_etcd_defaults(ClusterId(0), member.id, vec![member], 0)
}

/// Returns the settings of the member that the directory belongs to.
fn member_of(found: &Inspected) -> NodeConfig {
    let (id, cluster_id) = found.log.owner.unwrap_or((NodeId(0), ClusterId(0)));
    let mut members: Vec<Member> =
        found.newest.iter().flat_map(|newest| newest.view.members()).map(Member::from).collect();
    if members.iter().all(|member| member.id != id) {
        members.push(Member { id, name: String::new(), peer_urls: Vec::new() });
    }
    NodeConfig::with_etcd_defaults(cluster_id, id, members, 0)
}

/// Runs the member's startup recovery read-only and returns its outcome.
fn recovery_outcome(dir: &ReadOnlyDir, keyring: &Keyring, config: NodeConfig) -> RecoveryOutcome {
    let config = NodeConfig { may_found: false, ..for_tool(config, None) };
    Node::try_open(config, keyring, dir.listing.clone(), &reading(dir))
}
