//! The checkers, which verify the invariants of a run. Each has its own module. A checker processes every observation
//! as it happens, at a cost proportional to what changed, and discards state that it no longer needs.
//!
//! Every verdict on a simulated run is made here: the kernel in `world/` only drives the run and reports what happens.
//! The two exceptions are `kernel`, the event loop's limit on the number of events, and `expect`, the comparison of a
//! report with the bounds of its scenario. [`all`] lists the checkers.

#[macro_use]
mod finding;

#[doc(hidden)]
pub mod acknowledgements;
#[doc(hidden)]
pub mod alarms;
mod answers;
mod archive;
mod by_term;
mod cluster_model;
#[doc(hidden)]
pub mod commit_rule;
#[doc(hidden)]
pub mod compactions;
mod config;
mod configurations;
#[doc(hidden)]
pub mod contents;
mod convergence;
mod detail;
#[doc(hidden)]
pub mod dialect;
#[doc(hidden)]
pub mod drills;
#[doc(hidden)]
pub mod durability;
mod elapsed;
#[doc(hidden)]
pub mod elections;
#[doc(hidden)]
pub mod encryption;
mod erasure;
#[doc(hidden)]
pub mod errors;
mod excuses;
mod fsynced_terms;
#[cfg(test)]
mod generated;
#[doc(hidden)]
pub mod hashes;
mod interest;
mod latency;
#[doc(hidden)]
pub mod leases;
mod lineage;
#[doc(hidden)]
pub mod locks;
#[doc(hidden)]
pub mod log_matching;
mod log_terms;
#[doc(hidden)]
pub mod members;
mod model;
#[doc(hidden)]
pub mod monotonic_reads;
mod no_halt;
mod no_panic;
#[cfg(test)]
pub(crate) mod observations;
#[doc(hidden)]
pub mod permissions;
pub(crate) mod progress;
mod raft_messages;
#[doc(hidden)]
pub mod read_quorum;
mod recent;
#[doc(hidden)]
pub mod reconfiguration;
#[doc(hidden)]
pub mod recovery;
mod released;
#[doc(hidden)]
pub mod replicas_agree;
mod reports;
mod requests;
mod responses;
#[doc(hidden)]
pub mod revisions;
#[doc(hidden)]
pub mod serializability;
mod server_excuses;
mod standalone;
#[doc(hidden)]
pub mod storage;
mod suite;
#[doc(hidden)]
pub mod versions;
#[doc(hidden)]
pub mod watches;
mod window;
mod witness;
mod work;

pub use self::released::*;
use std::fmt;

use crate::history::Nanos;
use crate::observe::Observed;
#[doc(hidden)]
pub use cluster_model::ClusterModel;
pub use config::{CheckConfig, RevisionSource, Witness};
#[doc(hidden)]
pub use config::{SimulationConfig, check_config};
#[doc(hidden)]
pub use convergence::Ending;
use detail::Detail;
pub use excuses::{Excuse, ExcuseKind, Excuses};
#[doc(hidden)]
pub use finding::{Expectation, Finding, Source, Subject, Topic};
pub use interest::{Interest, Kind};
pub use model::{KeyRange, has_effect};
pub use serializability::{header_revision, is_linearizable};
#[doc(hidden)]
pub use server_excuses::ServerExcuse;
use standalone::{FromConfig, ModelChecker, Standalone};
pub(crate) use suite::Suite;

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

    /// Like [`Checker::interest`], for [`Checker::check`].
    #[doc(hidden)]
    fn interest_with_model(&self) -> Interest {
        self.interest()
    }

    /// Like [`Checker::observe`], with the model that all checkers of a simulation share.
    #[doc(hidden)]
    fn check(&mut self, seen: &Observed<'_>, _cluster: &ClusterModel) -> Result<(), Violation> {
        self.observe(seen)
    }

    /// Returns why a simulation may end without a violation, once it may.
    #[doc(hidden)]
    fn ending(&self) -> Option<Ending> {
        None
    }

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

    /// Returns how often the checker has used each of its excuses so far, if it has any.
    fn excuses(&self) -> Option<&Excuses> {
        None
    }
}

/// Creates all checkers, for a run that starts with an empty cluster.
///
/// Each checker must receive all observations of the run that it is interested in, in order. Those that check that
/// the cluster as a whole makes progress need observations that only the simulator makes.
pub fn all(config: &CheckConfig) -> Vec<Box<dyn Checker>> {
    let mut all = essential(config);
    let others: Vec<Box<dyn Checker>> = vec![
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
        Box::new(compactions::Compactions::new(config)),
        Box::new(monotonic_reads::MonotonicReads::new(config)),
        Box::new(members::MembersAgree::new(config)),
        Box::new(storage::Storage::new(config)),
        Box::new(reconfiguration::Reconfiguration::new(config)),
        Box::new(versions::Versions::new(config)),
        Box::new(commit_rule::CommitRule::new(config)),
        Box::new(acknowledgements::Acknowledgements::new(config)),
        Box::new(read_quorum::ReadQuorum::new(config)),
        Box::new(encryption::Encryption::new(config)),
        Box::new(erasure::Erasure::new(config)),
        Box::new(errors::Errors::new(config)),
        Box::new(recovery::Recovery::new(config)),
        Box::new(progress::Progress::new(config)),
        // It also reports as `timers` and `failover`.
        Box::new(requests::Requests::new(config)),
        Box::new(answers::Answers::new(config)),
        Box::new(responses::Responses::new(config)),
        Box::new(reports::Reports::new(config)),
        Box::new(raft_messages::RaftMessages::new(config)),
    ];
    all.extend(others);
    all.extend(permissions::Permissions::new(config).map(|checker| Box::new(checker) as Box<dyn Checker>));
    all.push(Box::new(work::Work::new(config)));
    all.extend(latency::Latency::new(config).map(|checker| Box::new(checker) as Box<dyn Checker>));
    all.extend(archive::Archived::new(config).map(|checker| Box::new(checker) as Box<dyn Checker>));
    if config.has_drills {
        all.push(Box::new(drills::Drills::default()));
    }
    all
}

/// Creates the checkers that end a simulation: because it cannot continue, or because it has converged.
pub(crate) fn essential(config: &CheckConfig) -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(no_panic::NoPanic),
        Box::new(no_halt::NoHalt::new(config)),
        Box::new(witness::CompleteHistory::default()),
        Box::new(convergence::Convergence::new(config)),
    ]
}

/// Returns the names under which the checkers of [`all`] report violations.
#[doc(hidden)]
pub fn names() -> Vec<&'static str> {
    let all = all(&CheckConfig { token_ttl: Some(1), has_drills: true, ..CheckConfig::new(1) });
    all.iter()
        .map(|checker| checker.name())
        .chain([requests::TIMERS, requests::FAILOVER, archive::NAME, latency::NAME])
        .collect()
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
    /// The facts and subjects from which `detail` was formatted.
    #[doc(hidden)]
    pub finding: Finding,
}

impl Violation {
    /// Creates a safety violation.
    pub fn safety(checker: &'static str, at: Nanos, detail: String) -> Violation {
        Finding::from(detail).safety(checker, at)
    }

    /// Creates a liveness violation.
    pub fn liveness(checker: &'static str, at: Nanos, detail: String) -> Violation {
        Finding::from(detail).liveness(checker, at)
    }
}

impl Finding {
    /// Makes this the violation that `checker` reports at the time `at`.
    #[cold]
    #[inline(never)]
    pub fn violation(self, kind: ViolationKind, checker: &'static str, at: Nanos) -> Violation {
        Violation { kind, checker, at, detail: self.to_string(), finding: self }
    }

    /// Makes this a safety violation.
    pub fn safety(self, checker: &'static str, at: Nanos) -> Violation {
        self.violation(ViolationKind::Safety, checker, at)
    }

    /// Makes this a liveness violation.
    pub fn liveness(self, checker: &'static str, at: Nanos) -> Violation {
        self.violation(ViolationKind::Liveness, checker, at)
    }

    /// Makes this the violation of a member that panicked, or halted without a valid reason.
    fn crash(self, checker: &'static str, at: Nanos) -> Violation {
        self.violation(ViolationKind::Crash, checker, at)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}.{:06} ms: {}", self.checker, self.at / 1_000_000, self.at % 1_000_000, self.detail)
    }
}
