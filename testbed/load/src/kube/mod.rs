//! `detcd-load kube`: a load in the shape of a large Kubernetes control plane, as a sequence of phases.
//!
//! Clusters are measured one after the other, because a large store keeps working in the background after a phase.

pub mod dump;
mod figures;
mod lists;
mod objects;
mod options;
mod phases;
pub mod readers;
mod requests;
mod search;
mod target;
mod writers;

use std::future::Future;
use std::sync::Arc;

pub use figures::Results;
pub use options::{KubeOptions, Remote};

use crate::run::on_threads;
use objects::Objects;
use phases::Run;
use target::Target;

/// The reason why a run ended early, as a message for the user.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Runs the phases on each cluster, and calls `progress` with the figures of each trial and phase.
///
/// # Errors
/// Fails if the options contradict each other, a cluster cannot start, or a phase cannot be completed.
pub fn run(options: &KubeOptions, progress: &mut dyn FnMut(&str)) -> Result<Results, Error> {
    options.validate()?;
    let mut results = Results::default();
    for (server, program) in options.servers() {
        let objects = Arc::new(Objects::new(options)?);
        let target = Target::start(options, program)?;
        let progress = &mut |line: &str| progress(&format!("{server} {line}"));
        let mut run = Run { options, objects, target, rate: options.rate, progress };
        let mut phases = Vec::new();
        for phase in &options.phases {
            let figures = block_on(run.measure(*phase)).map_err(|error| format!("{server}: {phase}: {error}"))?;
            (run.progress)(&format!("{phase}: {figures}"));
            phases.push((*phase, figures));
        }
        results.servers.push((server, phases));
    }
    Ok(results)
}

/// Uses one worker thread, which takes the least CPU time from members on the same machine.
fn block_on<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    on_threads(1, async { Ok(work.await) })?
}
