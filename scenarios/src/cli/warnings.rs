//! Prints why runs are inconclusive, and what they did instead of what their scenarios say.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use crate::campaign::plan::Plan;
use crate::campaign::results::{RunRecord, kind_of_reason};
use crate::catalogue::{self, Source};
use crate::jobs;

/// Prints what is known before the runs of `plan` start.
pub(super) fn print_before_runs(sources: &[Source], plan: &Plan) {
    let at_once = plan.runs().unwrap_or(u64::MAX).min(plan.jobs as u64);
    let limit_bytes = jobs::memory_limit_bytes();
    for source in sources {
        catalogue::warn_about(source);
        if let Some(warning) = jobs::memory_warning(&source.scenario, at_once, limit_bytes) {
            let _ = writeln!(io::stderr(), "warning: {}: {warning}", source.scenario.name);
        }
    }
}

/// The kinds of warnings that were already printed, each with its scenario or variant.
#[derive(Default)]
pub(super) struct Warnings(BTreeSet<(String, String)>);

impl Warnings {
    /// Prints those warnings of a run that no earlier run with this `title` had.
    pub fn print(&mut self, title: &str, record: &RunRecord) {
        let why = record.why_inconclusive();
        for (label, what) in why.iter().map(|why| ("inconclusive", &**why)).chain(record.remarks()) {
            if self.0.insert((title.into(), kind_of_reason(what))) {
                let _ = writeln!(io::stderr(), "{label}: {title} (seed {}): {what}", record.row.seed);
            }
        }
    }
}
