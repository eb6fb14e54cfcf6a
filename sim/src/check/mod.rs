//! The checkers, which verify the invariants of a run. Each has its own module. A checker processes every observation
//! as it happens, at a cost proportional to what changed, and discards state that it no longer needs.
//!
//! Some checkers need the kernel's own state, so they are in `world/` and do not implement [`Checker`]:
//! * `progress` and `convergence`, the liveness checkers, are in `world/liveness/`.
//! * `requests` and `timers` are in `world/monitor/`, because they need each member's clock and wakeups.
//! * `no-panic` is in `world/cluster/`, around every call into a node.
//! * `no-halt` is in `world/cluster/` (`start_stop.rs`, `step.rs`) and `world/faults/disk_damage.rs`.

pub mod acknowledgements;
pub mod alarms;
mod by_term;
pub mod commit_rule;
pub mod compactions;
mod configurations;
pub mod contents;
pub mod drills;
pub mod durability;
mod elapsed;
pub mod elections;
pub mod encryption;
pub mod errors;
mod excuses;
mod fsynced_terms;
#[cfg(test)]
mod generated;
pub mod hashes;
mod interest;
pub mod leases;
pub mod lives;
pub mod locks;
pub mod log_matching;
mod log_terms;
pub mod members;
mod model;
#[cfg(test)]
pub(crate) mod observations;
pub mod permissions;
pub mod read_quorum;
mod recent;
pub mod reconfiguration;
pub mod recovery;
pub mod replicas_agree;
pub mod revisions;
pub mod serializability;
pub mod storage;
pub mod versions;
pub mod watches;
mod window;

use std::fmt;

use detcd_core::config::AutoCompaction;

use crate::history::Nanos;
use crate::machine::PerMachine;
use crate::members::Members;
use crate::observe::Observed;
pub use excuses::{Excuse, Excuses};
pub use interest::{Interest, Kind};
pub use model::{KeyRange, has_effect};
pub use serializability::{header_revision, is_linearizable};

/// Verifies an invariant over the observations of a run.
pub trait Checker {
    /// Returns the checker's name in verdicts and failure files: lowercase words joined by hyphens.
    fn name(&self) -> &'static str;

    /// Returns the kinds of observations that the checker needs.
    fn interest(&self) -> Interest;

    /// Processes one observation.
    ///
    /// # Errors
    /// Returns the violation that this observation reveals.
    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation>;

    /// Runs the end-of-run checks. Everything that must happen eventually has had time to happen.
    ///
    /// # Errors
    /// Returns the violation that the final state reveals.
    fn finish(&mut self, _at: Nanos) -> Result<(), Violation> {
        Ok(())
    }

    /// Returns a description and the count of the cases that the checker has had to skip so far.
    fn passed_over(&self) -> Option<(&'static str, u64)> {
        None
    }

    /// Returns how often the checker has used each of its excuses so far, if it counts them.
    fn excuses(&self) -> Option<&Excuses> {
        None
    }
}

/// The parameters of a run that the checkers need in advance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckConfig {
    /// The members of the cluster. In a simulation these are all potential members, and the checkers learn the actual
    /// configuration from the members' notes.
    pub members: Members,
    /// The maximum drift of a member's clock, fast or slow, in parts per million.
    pub clock_skew_ppm_max: u64,
    /// The maximum sum of all forward jumps of the members' clocks during the run.
    pub clock_steps: Nanos,
    /// Whether a member's storage quota can be reached, so that it may raise a NOSPACE alarm by itself.
    pub has_quota: bool,
    /// Whether a member's disk may be full.
    pub has_full_disks: bool,
    /// Whether a member may be low on memory, so that it raises and clears a NOMEMORY alarm by itself.
    pub has_low_memory: bool,
    /// Whether members may have encryption keys.
    pub has_encryption: bool,
    /// How long an unused simple token stays valid, or `None` if the run has no users.
    pub token_ttl: Option<Nanos>,
    /// The auto-compaction mode of each member, or `None` if it is unknown.
    pub auto_compactions: Option<PerMachine<AutoCompaction>>,
    /// The smallest `--max-txn-ops` of the members.
    pub txn_ops_max: usize,
    /// The deadline of the liveness checks: how long something that must happen may take, counted from the end of the
    /// faults or from the last event that restarts the wait.
    pub settle: Nanos,
    /// The longest time that a peer message or its duplicate can be in flight.
    pub message_life: Nanos,
    /// The source of the `Revision` events in the history.
    pub witness: RevisionSource,
}

impl CheckConfig {
    /// Returns the configuration for a simulated cluster of `machines` members, with etcd's limits, exact clocks and a
    /// liveness deadline of 30 s.
    pub fn new(machines: usize) -> CheckConfig {
        CheckConfig {
            members: Members::simulated(machines),
            clock_skew_ppm_max: 0,
            clock_steps: 0,
            has_quota: false,
            has_full_disks: false,
            has_low_memory: false,
            has_encryption: false,
            token_ttl: None,
            auto_compactions: Some(PerMachine::new(machines, |_| AutoCompaction::Off)),
            txn_ops_max: 128,
            settle: 30_000_000_000,
            message_life: 0,
            witness: RevisionSource::Live,
        }
    }
}

/// The kind of reference watcher: the trusted source that reports each revision in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionSource {
    /// The first replica to apply a revision reports it immediately, so no client can see the revision earlier.
    Live,
    /// A watcher on a real cluster reports the revisions, possibly after a client has already seen them.
    Recorded,
}

/// The former name of [`RevisionSource`]. History files still call it `witness`.
pub type Witness = RevisionSource;

/// Creates all checkers, for a run that starts with an empty cluster.
///
/// Each checker must receive all observations of the run that it is interested in, in order. None of them checks that
/// the cluster as a whole makes progress.
pub fn all(config: &CheckConfig) -> Vec<Box<dyn Checker>> {
    let mut all: Vec<Box<dyn Checker>> = vec![
        Box::new(elections::Elections::new(config)),
        Box::new(log_matching::LogMatching::new(config)),
        Box::new(replicas_agree::ReplicasAgree::new(config)),
        Box::new(durability::Durability::new(config)),
        Box::new(serializability::Serializability::new(config)),
        Box::new(revisions::Revisions::new(config)),
        Box::new(watches::Watches::new(config)),
        Box::new(leases::Leases::new(config)),
        Box::new(locks::Locks::new(config)),
        Box::new(alarms::Alarms::new(config)),
        Box::new(hashes::Hashes::new(config)),
        Box::new(contents::Contents::default()),
        Box::new(drills::Drills::default()),
        Box::new(compactions::Compactions::new(config)),
        Box::new(lives::Lives::new(config)),
        Box::new(members::MembersAgree::new(config)),
        Box::new(storage::Storage::new(config)),
        Box::new(reconfiguration::Reconfiguration::new(config)),
        Box::new(versions::Versions::new(config)),
        Box::new(commit_rule::CommitRule::new(config)),
        Box::new(acknowledgements::Acknowledgements::new(config)),
        Box::new(read_quorum::ReadQuorum::new(config)),
        Box::new(encryption::Encryption::new(config)),
        Box::new(errors::Errors::new(config)),
        Box::new(recovery::Recovery::new(config)),
    ];
    all.extend(permissions::Permissions::new(config).map(|checker| Box::new(checker) as Box<dyn Checker>));
    all
}

/// The kind of property that was violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ViolationKind {
    /// A safety property: something happened that must never happen.
    Safety,
    /// A liveness property: something that must happen did not happen in time.
    Liveness,
    /// A node panicked, or halted without a valid reason.
    Crash,
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The kind of property that was violated.
    pub kind: ViolationKind,
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// The virtual time at which it was found.
    pub at: Nanos,
    /// A one-line description, which is the same in every replay. Failure signatures are derived from it, so rewording
    /// it changes how failures are grouped.
    pub detail: String,
}

impl Violation {
    /// Creates a safety violation.
    pub fn safety(checker: &'static str, at: Nanos, detail: String) -> Violation {
        Violation { kind: ViolationKind::Safety, checker, at, detail }
    }

    /// Creates a liveness violation.
    pub fn liveness(checker: &'static str, at: Nanos, detail: String) -> Violation {
        Violation { kind: ViolationKind::Liveness, checker, at, detail }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}.{:06} ms: {}", self.checker, self.at / 1_000_000, self.at % 1_000_000, self.detail)
    }
}
