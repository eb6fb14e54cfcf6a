//! Checkers that get the cluster model as an argument, and the adapter that makes each a [`Checker`].

use super::{CheckConfig, Checker, ClusterModel, Excuses, Interest, Violation};
use crate::history::Nanos;
use crate::observe::Observed;

/// A checker that reads the [`ClusterModel`]. The methods are those of [`Checker`].
pub trait ModelChecker {
    fn name(&self) -> &'static str;

    /// The model follows its own observations, so they need not be among these.
    fn interest(&self) -> Interest;

    /// Processes an observation with which `cluster` has already been updated.
    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation>;

    fn finish(&mut self, _at: Nanos) -> Result<(), Violation> {
        Ok(())
    }

    fn excuses(&self) -> Option<&Excuses> {
        None
    }
}

/// Creates a checker that every run has.
pub trait FromConfig {
    fn new(config: &CheckConfig) -> Self;
}

/// Passes the shared model to `C` in a simulation, and a model of its own to a caller of [`Checker::observe`].
#[derive(Debug)]
pub struct Standalone<C> {
    pub(super) checker: C,
    cluster: ClusterModel,
}

impl<C> Standalone<C> {
    pub(super) fn wrap(config: &CheckConfig, checker: C) -> Standalone<C> {
        Standalone { checker, cluster: ClusterModel::new(&config.members) }
    }
}

impl<C: FromConfig> Standalone<C> {
    /// Creates the checker, for a run that starts with an empty cluster.
    pub fn new(config: &CheckConfig) -> Standalone<C> {
        Standalone::wrap(config, C::new(config))
    }
}

impl<C: ModelChecker> Checker for Standalone<C> {
    fn name(&self) -> &'static str {
        self.checker.name()
    }

    fn interest(&self) -> Interest {
        self.checker.interest().and(Interest::MEMBERS).and(Interest::WALS)
    }

    fn interest_with_model(&self) -> Interest {
        self.checker.interest()
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        self.cluster.update(&seen.what);
        self.checker.check(seen, &self.cluster)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        self.checker.check(seen, cluster)
    }

    fn finish(&mut self, at: Nanos) -> Result<(), Violation> {
        self.checker.finish(at)
    }

    fn excuses(&self) -> Option<&Excuses> {
        self.checker.excuses()
    }
}
